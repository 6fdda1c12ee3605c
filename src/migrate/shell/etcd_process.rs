//! Finds the etcd that serves on this machine, and looks at the files as that process does.

use std::fs::{self, Metadata};
use std::os::unix::fs::{MetadataExt as _, chroot};
use std::path::{Path, PathBuf};

use super::local_etcd::Environment;
use super::once_settled;
use crate::runtime::storage::datadir::BOLT;

/// An etcd that runs.
pub(super) struct EtcdProcess {
    pub(super) pid: u32,
    /// Its flags.
    pub(super) args: Vec<String>,
    pub(super) env: Environment,
    /// The folders of its store and of its log, as it sees them.
    pub(super) folders: Vec<PathBuf>,
    pub(super) user: u32,
    groups: Vec<u32>,
    /// The mount points that it sees.
    pub(super) mounts: Vec<PathBuf>,
}

impl EtcdProcess {
    /// The one that has locked the store of this data directory, or else the only one.
    pub(super) fn find(data_dir: Option<&Path>) -> Result<EtcdProcess, String> {
        // A defragmentation closes the store, and opens another file in its place.
        let pid = once_settled(|| {
            let store = data_dir.map(|dir| dir.join(BOLT)).map(|path| {
                fs::metadata(&path).map_err(|why| {
                    let remedy = "name etcd's --data-dir, and run as root";
                    format!("cannot find {}: {why}; {remedy}", path.display())
                })
            });
            let store = store.transpose()?;
            match Vec::from_iter(all_pids().filter(|pid| holds_store(*pid, store.as_ref())))[..] {
                [pid] => Ok(pid),
                [] => {
                    Err("no etcd runs there: start it, and run this as root on its node".to_owned())
                }
                _ => Err("several etcds run on this machine: name one with --data-dir".to_owned()),
            }
        })?;
        EtcdProcess::read(pid).map_err(|why| format!("cannot read process {pid}: {why}"))
    }

    fn read(pid: u32) -> std::io::Result<EtcdProcess> {
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let ids = |name: &str| -> Vec<u32> {
            let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.split_whitespace().filter_map(|id| id.parse().ok()).collect()
        };
        let variables = words_of(pid, "environ")?;
        let variables = variables.iter().filter_map(|variable| variable.split_once('='));
        let mounts = fs::read_to_string(format!("/proc/{pid}/mountinfo"))?;
        let mounts = mounts.lines().filter_map(|line| line.split(' ').nth(4));
        let files = fs::read_dir(format!("/proc/{pid}/fd"))?.flatten();
        let files = files.filter_map(|file| fs::read_link(file.path()).ok());
        let own = files.filter(|it| it.ends_with(BOLT) || it.extension() == Some("wal".as_ref()));
        Ok(EtcdProcess {
            pid,
            folders: own.filter_map(|file| Some(file.parent()?.to_owned())).collect(),
            args: words_of(pid, "cmdline")?.into_iter().skip(1).collect(),
            env: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
            user: ids("Uid:").last().copied().unwrap_or(0),
            groups: [ids("Gid:"), ids("Groups:")].concat(),
            mounts: mounts.map(|path| path.replace("\\040", " ").into()).collect(),
        })
    }

    /// From now on paths mean to this process what they mean to etcd, which may run in a container.
    pub(super) fn enter(&self) -> Result<(), String> {
        let own = |name: &str| format!("/proc/{}/{name}", self.pid);
        let is_elsewhere = fs::read_link(own("ns/mnt")).ok()
            != fs::read_link("/proc/self/ns/mnt").ok()
            || fs::read_link(own("root")).is_ok_and(|root| root != Path::new("/"));
        let entered = std::env::set_current_dir(own("cwd"));
        let entered =
            entered.and_then(|()| if is_elsewhere { chroot(own("root")) } else { Ok(()) });
        entered.map_err(|why| format!("cannot see the files of etcd: {why}; run this as root"))
    }

    /// Whether the mode of a folder lets etcd's user make files in it.
    pub(super) fn may_write(&self, folder: &Metadata) -> bool {
        self.rights(folder) == 0o7
    }

    pub(super) fn may_read(&self, file: &Metadata) -> bool {
        self.rights(file) & 0o4 != 0
    }

    fn rights(&self, file: &Metadata) -> u32 {
        let shift = match self.user {
            0 => return 0o7,
            user if user == file.uid() => 6,
            _ if self.groups.contains(&file.gid()) => 3,
            _ => 0,
        };
        file.mode() >> shift & 0o7
    }
}

/// The certificates with which the Kubernetes API servers of this machine call etcd.
pub(super) fn api_server_certificates() -> Vec<(String, Vec<u8>)> {
    let of_process = |pid: u32| {
        let words = words_of(pid, "cmdline").ok()?.join("=");
        let path = words.split_once("=--etcd-certfile=")?.1.split('=').next()?;
        let base = if path.starts_with('/') { "root" } else { "cwd" };
        let file = format!("/proc/{pid}/{base}/{path}");
        Some((path.to_owned(), read_certificate(Path::new(&file)).ok()?))
    };
    all_pids().filter_map(of_process).collect()
}

/// Reads a file unless it is too long, or too special, for a certificate.
pub(super) fn read_certificate(path: &Path) -> std::io::Result<Vec<u8>> {
    const BYTES_MAX: u64 = 1 << 20;
    match fs::metadata(path)? {
        file if file.is_file() && file.len() <= BYTES_MAX => fs::read(path),
        _ => Err(std::io::Error::other("it is no certificate")),
    }
}

fn all_pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn words_of(pid: u32, file: &str) -> std::io::Result<Vec<String>> {
    let bytes = fs::read(format!("/proc/{pid}/{file}"))?;
    Ok(String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect())
}

/// Whether a process has locked this store, or any store of etcd.
fn holds_store(pid: u32, store: Option<&Metadata>) -> bool {
    let mut files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files.any(|file| {
        let is_meant = |store: &Metadata| {
            fs::metadata(file.path())
                .is_ok_and(|it| (it.dev(), it.ino()) == (store.dev(), store.ino()))
        };
        let info = format!("/proc/{pid}/fdinfo/{}", file.file_name().display());
        let is_locked = || fs::read_to_string(&info).is_ok_and(|info| info.contains("FLOCK"));
        let is_etcds = || fs::read_link(file.path()).is_ok_and(|path| path.ends_with(BOLT));
        store.map_or_else(is_etcds, is_meant) && is_locked()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_that_is_replacing_its_store_is_found() {
        let dir = tempfile::tempdir().expect("a folder");
        let (store, next) = (dir.path().join(BOLT), dir.path().join("next"));
        fs::create_dir_all(store.parent().expect("a parent")).expect("a folder");
        fs::write(&store, "").expect("a file");
        let defragmentation = std::thread::spawn(move || {
            crate::runtime::clock::pause(std::time::Duration::from_millis(50));
            let file = fs::File::create(&next).expect("a file");
            fs::rename(next, store).expect("a rename");
            file.lock().map(|()| file)
        });
        let found = EtcdProcess::find(Some(dir.path())).expect("this process");
        assert_eq!(found.pid, std::process::id());
        defragmentation.join().expect("a thread").expect("a lock");
    }
}
