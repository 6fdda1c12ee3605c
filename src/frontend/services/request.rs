//! What all requests have in common: they are decoded, and a write has a largest size.

use bytes::Bytes;

use crate::base::reject::Reject;
use crate::frontend::settings::FrontendSettings;
use crate::frontend::status::Status;

/// Bytes that etcd's raft request adds to a write: its header, the field's tag and length.
const RAFT_REQUEST_BYTES: usize = 2 + 1 + 11 + 1 + 4;

/// Decodes a message of the client.
///
/// # Errors
/// The status that says what is wrong with the bytes.
pub fn decode<M: prost::Message + Default>(message: Bytes) -> Result<M, Status> {
    M::decode(message).map_err(|error| Status::undecodable(&error))
}

/// Refuses a write that is larger than a write may be.
///
/// # Errors
/// [`Reject::RequestTooLarge`].
pub fn check_size(bytes: usize, settings: &FrontendSettings) -> Result<(), Reject> {
    if bytes + RAFT_REQUEST_BYTES > settings.request_bytes_max {
        return Err(Reject::RequestTooLarge);
    }
    Ok(())
}
