//! The I/O of the backup: archives, scratch files, connections and threads. It feeds the daemon,
//! and carries out what that says.
//!
//! Invariants:
//! - An object that is listed is whole and durable.
//! - Nothing asks a cloud's metadata address unless the operator has said so.
//! - No message holds a credential.
//!
//! Must not: be used by the server.
//!
//! Tests: in its files; tests/go/backup_test.go and backup_s3_test.go.

mod cluster;
mod directory;
mod metrics_port;
mod runner;
mod running;
mod s3;
mod scratch;
mod telling;
mod watch;

pub use cluster::ClusterAccess;
pub use runner::run;
pub use running::RunningCluster;
pub use s3::S3Settings;
pub use scratch::ScratchDir;

use super::{Archive, ArchiveReader, Keys};

/// An archive, with its keys and scratch space.
pub struct BackupStorage {
    pub archive: Box<dyn Archive + Send>,
    /// Where it is, for people.
    pub place: String,
    pub keys: Keys,
    pub scratch: ScratchDir,
}

impl BackupStorage {
    /// `progress` hears of bytes that were fetched.
    pub fn reader<'a>(&'a self, progress: &'a (dyn Fn(u64) + Sync)) -> ArchiveReader<'a> {
        ArchiveReader {
            archive: &*self.archive,
            keys: &self.keys,
            scratch: &self.scratch,
            progress,
        }
    }
}

/// Opens `s3://BUCKET/PREFIX`, or a directory, and says where that is. A directory is made only if
/// it `is_written`.
///
/// # Errors
/// What is wrong with the flags or the variables.
pub fn open(
    place: &str,
    s3: &S3Settings,
    is_written: bool,
) -> Result<(Box<dyn Archive + Send>, String), String> {
    if let Some(path) = place.strip_prefix("s3://") {
        return Ok((Box::new(s3::S3::open(path, s3)?), place.to_owned()));
    }
    let is_path = place.starts_with(['/', '.']);
    let has_scheme = place.get(..3).is_some_and(|it| it.eq_ignore_ascii_case("s3:"))
        || place.contains("://")
        || place.split('/').next().is_some_and(|first| first.ends_with(':'));
    if !is_path && (has_scheme || !s3.endpoint.is_empty()) {
        return Err(
            "--archive looks like a bucket, and is none: write s3://BUCKET/PREFIX, or begin \
                    a directory with / or ./"
                .to_owned(),
        );
    }
    let directory = directory::DirectoryArchive::open(place, is_written)?;
    let place = format!("the directory {}", directory.root().display());
    Ok((Box::new(directory), place))
}

/// Unpredictable bytes, for keys and salts.
///
/// # Errors
/// The system has none.
pub fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)
        .map(|()| bytes)
        .map_err(|_| "there are no random bytes".into())
}
