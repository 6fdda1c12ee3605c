//! The local etcd, as the translator calls it.

use std::time::Duration;

use prost::Message;

/// A connection to the local etcd. All errors are sentences.
pub trait EtcdApi {
    /// A call of one message each way.
    fn call(&self, path: &'static str, request: &[u8]) -> Result<Vec<u8>, String>;

    /// Saves a snapshot. `told` gets the bytes that have come, and those that are left.
    fn save_snapshot(&self, file: &str, told: &mut dyn FnMut(u64, u64)) -> Result<(), String>;
}

/// Connects, with a time limit for each call.
pub type Connect<'a> = &'a (dyn Fn(Duration) -> Result<Box<dyn EtcdApi>, String> + Sync);

pub(super) fn ask<A: Message + Default>(
    etcd: &dyn EtcdApi,
    path: &'static str,
    request: &impl Message,
) -> Result<A, String> {
    let answer = etcd.call(path, &request.encode_to_vec())?;
    A::decode(&answer[..]).map_err(|why| format!("etcd's answer makes no sense: {why}"))
}
