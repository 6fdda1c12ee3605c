//! Commands that messages give the operator, with the member's own paths in them.

use std::fs;
use std::path::Path;

use super::Folders;
use super::log_folder::LOG_ID;
use crate::base::shell::{SET_ASIDE, shell_word};

/// The command with which an operator moves a member's data aside. It works on mount points too.
#[must_use]
pub fn set_aside_command(root: &Path) -> String {
    let member = path_word(&root.join("member"));
    let command = format!("mv {member} {member}.aside-$(date +%s)");
    match fs::read_link(Folders::new(root).at("ringbolt/wal")) {
        Ok(wal_dir) if wal_dir.join(LOG_ID).exists() => {
            let wal_dir = path_word(&wal_dir);
            let log = format!("{wal_dir}/*.seg {wal_dir}/{LOG_ID}");
            format!("mkdir {member}/wal-dir && mv {log} {member}/wal-dir && {command}")
        }
        _ => command,
    }
}

/// Fills the paths into the commands of a message whose author does not know the directory.
#[must_use]
pub fn name_data_dir(text: &str, root: &Path) -> String {
    text.replace("--data-dir DATA_DIR", &format!("--data-dir {}", path_word(root)))
        .replace(SET_ASIDE, &format!("`{}`", set_aside_command(root)))
}

pub(super) fn path_word(path: &Path) -> String {
    shell_word(&std::path::absolute(path).as_deref().unwrap_or(path).to_string_lossy())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shard::disk::REMEDY;

    #[test]
    fn advised_commands_can_be_pasted_into_a_shell() {
        let advice = name_data_dir(REMEDY, Path::new("/a b'c"));
        assert!(advice.contains(r"`mv '/a b'\''c/member' '/a b'\''c/member'.aside-$(date +%s)`"));
        assert!(advice.ends_with(r"--data-dir '/a b'\''c'`"), "{advice}");
    }
}
