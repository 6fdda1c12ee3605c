//! Finds a Debian package whose purge would delete a data directory, as that of `etcd-server` does.

use std::fs;
use std::path::{Path, PathBuf};

use super::advice::path_word;

/// Makes a removal script leave the files and their owner alone. docs/deploy/build-deb has it too.
const DISARM: &str = r"sed -i -E 's/^\s*(rm -rf \/var\/lib\/etcd|deluser)/: &/'";

/// A warning with its remedy, if an installed or removed package would delete this directory.
#[must_use]
pub fn purge_warning(data_dir: &Path) -> Option<String> {
    // dpkg's own variable for a system in a folder.
    let root = std::env::var_os("DPKG_ROOT").filter(|root| !root.is_empty());
    warning_below(&root.map_or_else(|| PathBuf::from("/"), PathBuf::from), data_dir)
}

fn warning_below(root: &Path, data_dir: &Path) -> Option<String> {
    let deleted = root.join("var/lib/etcd");
    // `rm` follows no link, so only the real place of the data counts.
    let place = deleted.canonicalize().ok().filter(|_| !deleted.is_symlink())?;
    let is_below =
        |part: &&str| data_dir.join(part).canonicalize().is_ok_and(|it| it.starts_with(&place));
    if !["", "member/wal", "ringbolt/wal"].iter().any(is_below) {
        return None;
    }
    ["etcd-server", "etcd"].into_iter().find_map(|package| {
        let script = root.join(format!("var/lib/dpkg/info/{package}.postrm"));
        let text = fs::read_to_string(&script).ok()?;
        text.lines().any(|line| line.trim_start().starts_with("rm -rf /var/lib/etcd")).then(|| {
            format!(
                "a purge of the package {package} deletes {}, and with it this member's data; to \
                 prevent that, run `{DISARM} {}`",
                deleted.display(),
                path_word(&script)
            )
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_disarms_the_script_and_ends_the_warning() {
        let folder = tempfile::tempdir().expect("a folder");
        let root = folder.path();
        let (data, info) = (root.join("var/lib/etcd/default"), root.join("var/lib/dpkg/info"));
        [&data, &info].into_iter().try_for_each(fs::create_dir_all).expect("folders");
        assert_eq!(warning_below(root, &data), None);
        let script = info.join("etcd-server.postrm");
        fs::write(&script, "if true; then\n\tdeluser etcd\n\trm -rf /var/lib/etcd || true\nfi\n")
            .expect("a script");
        assert_eq!(warning_below(root, &info), None, "other folders are safe");
        let warning = warning_below(root, &data).expect("a warning");
        let remedy = warning.split('`').nth(1).expect("a command");
        for _ in 0..2 {
            let ran = std::process::Command::new("sh").args(["-c", remedy]).status();
            assert!(ran.expect("a shell").success());
            let expected =
                "if true; then\n: \tdeluser etcd\n: \trm -rf /var/lib/etcd || true\nfi\n";
            assert_eq!(fs::read_to_string(&script).expect("the script"), expected);
            assert_eq!(warning_below(root, &data), None);
        }
        assert!(include_str!("../../../../docs/deploy/build-deb").contains(DISARM));
    }
}
