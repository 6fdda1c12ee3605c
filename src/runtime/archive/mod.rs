//! Where `backup` keeps objects and scratch files, and the port of its metrics.
//!
//! Invariants:
//! - An object that is listed is whole and durable.
//! - Nothing asks a cloud's metadata address unless the operator has said so.
//!
//! Must not: be used by the server.
//!
//! Tests: in its files, and tests/go/backup_test.go with a real S3 server.

mod directory;
mod metrics_port;
mod s3;
mod scratch;

pub use metrics_port::serve_metrics;
pub use s3::S3Settings;
pub use scratch::{ScratchDir, Spool};

use crate::backup::Archive;

/// Opens `s3://BUCKET/PREFIX`, or a directory. A directory is made only if it `is_written`.
///
/// # Errors
/// A sentence.
pub fn open(
    place: &str,
    s3: &S3Settings,
    is_written: bool,
) -> Result<Box<dyn Archive + Send>, String> {
    match place.split_once("://") {
        Some(("s3", path)) => Ok(Box::new(s3::S3::open(path, s3)?)),
        Some(_) => Err("--archive is a directory, or s3://BUCKET/PREFIX".to_owned()),
        None => Ok(Box::new(directory::DirectoryArchive::open(place, is_written)?)),
    }
}

/// Unpredictable bytes, for keys and salts.
///
/// # Errors
/// A sentence.
pub fn random<const N: usize>() -> Result<[u8; N], String> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes)
        .map(|()| bytes)
        .map_err(|_| "there are no random bytes".into())
}
