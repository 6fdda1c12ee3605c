//! Commands that messages give the operator, with the member's own paths in them.

use std::path::Path;

use crate::base::shell::{SET_ASIDE, shell_word};

/// The command with which an operator moves a member's data aside.
#[must_use]
pub fn set_aside_command(root: &Path) -> String {
    name_data_dir(SET_ASIDE.trim_matches('`'), root)
}

/// Fills the paths into the commands of a message whose author does not know the directory.
#[must_use]
pub fn name_data_dir(text: &str, root: &Path) -> String {
    text.replace("--data-dir DATA_DIR", &format!("--data-dir {}", path_word(root)))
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
        assert!(advice.contains(r"`ringbolt utl set-aside --data-dir '/a b'\''c'`"), "{advice}");
        assert!(advice.ends_with(r"--data-dir '/a b'\''c'`"), "{advice}");
    }
}
