//! Downloads a snapshot into a file.

use super::{Api, CallFailure, ClientError};
use crate::runtime::storage::file::TempFile;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// A snapshot is whole blocks, and then its checksum.
const DISK_BLOCK_BYTES: u64 = 512;
const SHA256_BYTES: u64 = 32;

impl Api {
    /// Saves a snapshot, and returns the server's version. `progress` gets the bytes that have
    /// come, and those that are left. If `is_short`, each piece has the time limit of a short call.
    pub fn save_snapshot(
        &self,
        file: &str,
        is_short: bool,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<String, ClientError> {
        let failed = |why: String| ClientError::new(CallFailure::Other, why);
        let mut draft = TempFile::create(file).map_err(failed)?;
        let request = pb::SnapshotRequest {};
        let pieces = self.stream::<pb::SnapshotResponse>(path::SNAPSHOT, &request, true)?;
        let (mut bytes, mut version) = (0, String::new());
        while let Some(piece) = if is_short { pieces.next_soon() } else { pieces.next() }? {
            draft.write(&piece.blob).map_err(failed)?;
            bytes += piece.blob.len() as u64;
            progress(bytes, piece.remaining_bytes);
            version = piece.version;
        }
        if bytes % DISK_BLOCK_BYTES != SHA256_BYTES {
            return Err(failed(format!("sha256 checksum not found [bytes: {bytes}]")));
        }
        draft.finish().map_err(failed)?;
        Ok(version)
    }
}
