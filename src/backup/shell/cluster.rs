//! Calls to the cluster beside the watch: snapshots, leases and access control.

use std::collections::BTreeMap;
use std::io::Write;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};

use crate::backup::{AccessState, Observation, Scratch, ScratchFile};
use crate::client::{Api, ApiSettings, CallFailure, ClientError};
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

const AUTH_STATUS: &str = "/etcdserverpb.Auth/AuthStatus";
/// Time for the next piece of a snapshot. Ringbolt sorts its store before the first one.
const SNAPSHOT_TIME: Duration = Duration::from_secs(1_800);
const SHA256_BYTES: usize = 32;

/// A linearizable read, for the newest revision.
pub(super) fn newest_request() -> pb::RangeRequest {
    pb::RangeRequest { key: "backup".into(), count_only: true, ..pb::RangeRequest::default() }
}

/// A connection that ends when it is dropped.
pub(super) struct BackupConnection(pub(super) Api);

impl Drop for BackupConnection {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// Reads the endpoints and the certificates, which may have changed since the last time.
type SettingsSource = dyn Fn() -> Result<ApiSettings, ClientError> + Send + Sync;

/// How the cluster is reached.
pub struct ClusterAccess {
    settings: Box<SettingsSource>,
    /// The leases that were alive at the last look, or were named since.
    ttls: Mutex<BTreeMap<i64, KnownTtl>>,
}

/// The cluster's answer about a lease.
#[derive(Clone, Copy)]
struct KnownTtl {
    /// 0 if it was gone.
    granted_s: i64,
    /// The cluster had reached this revision by then.
    revision: i64,
}

impl ClusterAccess {
    pub fn new(settings: Box<SettingsSource>) -> ClusterAccess {
        ClusterAccess { settings, ttls: Mutex::default() }
    }

    pub(super) fn connect(&self) -> Result<BackupConnection, ClientError> {
        Api::connect((self.settings)()?).map(BackupConnection)
    }

    fn ttls(&self) -> MutexGuard<'_, BTreeMap<i64, KnownTtl>> {
        self.ttls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The granted TTL of a lease; 0 if it is gone. A client may grant an ID again, with another
    /// TTL, so an answer from before `revision` does not count.
    pub(super) fn ttl_of(&self, api: &Api, id: i64, revision: i64) -> Result<i64, ClientError> {
        if let Some(known) = self.ttls().get(&id).filter(|known| known.revision >= revision) {
            return Ok(known.granted_s);
        }
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let lease: pb::LeaseTimeToLiveResponse = api.ask(path::LEASE_TIME_TO_LIVE, &request)?;
        let revision = revision.max(lease.header.unwrap_or_default().revision);
        self.ttls().insert(id, KnownTtl { granted_s: lease.granted_ttl, revision });
        Ok(lease.granted_ttl)
    }

    pub(super) fn observe(&self, api: &Api, cluster: u64) -> Result<Observation, ClientError> {
        let status: pb::AuthStatusResponse = api.ask(AUTH_STATUS, &pb::AuthStatusRequest {})?;
        let listed: pb::LeaseLeasesResponse =
            api.ask(path::LEASE_LEASES, &pb::LeaseLeasesRequest {})?;
        let header = listed.header.unwrap_or_default();
        if header.cluster_id != cluster {
            return Err(another_cluster());
        }
        // A lease that was gone may have been granted again.
        self.ttls().retain(|_, known| known.granted_s > 0);
        let leases =
            listed.leases.iter().map(|lease| Ok((lease.id, self.ttl_of(api, lease.id, 0)?)));
        let mut leases = leases.collect::<Result<BTreeMap<_, _>, ClientError>>()?;
        leases.retain(|_, ttl_s| *ttl_s > 0);
        self.ttls().retain(|id, _| leases.contains_key(id));
        let access = AccessState { is_enabled: status.enabled, revision: status.auth_revision };
        Ok(Observation { revision: header.revision, access, leases })
    }

    /// A snapshot is work, so it comes from a follower if there is one.
    fn connect_to_follower(&self, cluster: u64) -> Result<BackupConnection, ClientError> {
        let settings = (self.settings)()?;
        for endpoint in &settings.endpoints {
            let alone = ApiSettings { endpoints: vec![endpoint.clone()], ..settings.clone() };
            let Ok(connection) = Api::connect(alone).map(BackupConnection) else { continue };
            let status =
                connection.0.ask::<pb::StatusResponse>(path::STATUS, &pb::StatusRequest {});
            let status = status.unwrap_or_default();
            let header = status.header.unwrap_or_default();
            let is_follower = ![0, header.member_id].contains(&status.leader) && !status.is_learner;
            if is_follower && header.cluster_id == cluster {
                return Ok(connection);
            }
        }
        self.connect()
    }

    /// Saves a snapshot that holds all that was committed before, and compares its checksum.
    pub(super) fn download(
        &self,
        cluster: u64,
        scratch: &dyn Scratch,
    ) -> Result<(Box<dyn ScratchFile>, u64), String> {
        let mut connection = self.connect_to_follower(cluster).map_err(|why| why.text)?;
        let newest = connection.0.ask::<pb::RangeResponse>(path::RANGE, &newest_request());
        if newest.map_err(|why| why.text)?.header.unwrap_or_default().cluster_id != cluster {
            return Err(another_cluster().text);
        }
        connection.0.allow(SNAPSHOT_TIME);
        let pieces = connection.0.stream(path::SNAPSHOT, &pb::SnapshotRequest {}, true);
        let pieces = pieces.map_err(|why| why.text)?;
        let (mut file, mut hash, mut tail, mut bytes) =
            (None, Context::new(&SHA256), Vec::new(), 0);
        while let Some(pb::SnapshotResponse { blob, remaining_bytes, .. }) =
            pieces.next_soon().map_err(|why| why.text)?
        {
            let file = match &mut file {
                Some(file) => file,
                none => none.insert(scratch.file(remaining_bytes)?),
            };
            file.write_all(&blob).map_err(|why| format!("cannot write to --scratch-dir: {why}"))?;
            bytes += blob.len() as u64;
            tail.extend_from_slice(&blob);
            let hashed = tail.len().saturating_sub(SHA256_BYTES);
            hash.update(tail.drain(..hashed).as_slice());
        }
        let file = file.filter(|_| hash.finish().as_ref() == tail);
        Ok((file.ok_or("the snapshot has a wrong checksum")?, bytes))
    }
}

fn another_cluster() -> ClientError {
    ClientError::new(CallFailure::Other, "another cluster answers too: check --endpoints")
}
