//! `utl move --check`: whether a move can begin beside the etcd that serves. It writes no file, and
//! makes no call that etcd puts into its log, except for a login if access control is on.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use nix::sys::statvfs::{FsFlags, statvfs};

use super::etcd_process::{EtcdProcess, api_server_certificates, read_certificate};
use super::etcd_state::{RaftState, of_store};
use super::fence::Fence;
use super::local_etcd::{self, Environment, LocalEtcd};
use super::log_files::LogFiles;
use super::{gauges, outlook, rendezvous};
use crate::base::MemberId;
use crate::base::members::Members;
use crate::bolt::copy::BucketCopy;
use crate::client::endpoint::Endpoint;
use crate::client::{ApiSettings, CallFailure, Client, scrape};
use crate::config::{self, Config, EtcdRelease, Exit, Pair, Tls};
use crate::migrate::crossing::PeerStage;
use crate::migrate::findings::{Findings, Severity};
use crate::offline::import::EtcdFile;
use crate::offline::shell::etcd_files::read_running_bolt;
use crate::runtime::clock::pause;
use crate::runtime::net::tls::{CertificateRefusal, refuse_client};
use crate::runtime::peers::check_credentials;
use crate::runtime::process::machine;
use crate::runtime::process::memory::{FreeMemory, MemoryGauge};
use crate::runtime::storage::datadir::purge_warning;
use crate::wire::client::message::path;
use crate::wire::etcdserverpb as pb;

/// The oldest release of 3.5 with which the move is tested.
const OLDEST_PATCH: u32 = 16;
const FILE_VARIABLES: [&str; 3] = ["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"];

/// Checks the etcd of this data directory, or the only one. `client_files` hold certificates of
/// its clients. Afterwards this process sees the files that etcd sees.
pub(crate) fn check(data_dir: Option<&Path>, client_files: &[String]) -> Result<Findings, String> {
    if data_dir.is_some_and(|dir| Fence(dir.into()).has_decoy()) {
        return Err("this is a data directory of Ringbolt, so there is nothing to move".to_owned());
    }
    let (process, mut own_env) = (EtcdProcess::find(data_dir)?, local_etcd::own_environment());
    for (_, file) in own_env.iter_mut().filter(|(name, _)| FILE_VARIABLES.contains(&&name[..])) {
        *file = std::path::absolute(&file).unwrap_or_default().display().to_string();
    }
    let mut clients = api_server_certificates();
    for file in client_files.iter().chain(own_env.get("ETCDCTL_CERT")).filter(|it| !it.is_empty()) {
        let pem = read_certificate(Path::new(file));
        clients.push((file.clone(), pem.map_err(|why| format!("cannot read {file}: {why}"))?));
    }
    let (memory, size) = (MemoryGauge::of(process.pid).read(), machine::size());
    // The packages are those of this machine, also if etcd runs in a container.
    let purge =
        data_dir.into_iter().chain(process.folders.iter().map(Path::new)).find_map(purge_warning);
    process.enter()?;

    let mut findings = Findings::default();
    purge.into_iter().for_each(|text| findings.add(Severity::Warning, "packages", text));
    let Some(config) = read_flags(&process, &mut findings) else { return Ok(findings) };
    let fence = Fence::of(&config);
    let head = LogFiles::open(fence.log_folder()).and_then(|files| files.head())?;
    let shards =
        config.shards.unwrap_or(config::shards_by_rule(config.cores.choose(size, None).cores));
    let ids = (head.cluster, head.member);
    let mut check = MoveCheck { config: &config, process: &process, ids, findings };
    check.folders();
    check.resources(shards, memory);
    let file = read_settled_store(&fence)?;
    check.certificates(file.facts().has_peers, &clients);
    let state = check.findings.require("v2 data", RaftState::of_running(&fence, &file));
    if let Some((settings, etcd)) = check.access(&own_env) {
        check.version(&etcd, &file);
        if let Some(state) = &state {
            let members = etcd.members().and_then(|listed| state.members(&file, Some(listed)));
            check.findings.require("members", members).inspect(|members| check.members(members));
        }
        check.v2_api(&settings);
        outlook::add_findings(&etcd, &settings, &file, &mut check.findings);
    }
    if let Some(state) = state {
        check.findings.require("v2 data", state.refuse_v2_keys());
        check.findings.conclude("v2 data", "there is none");
    }
    Ok(check.findings)
}

/// A new cluster needs some seconds to agree on its version.
fn read_settled_store(fence: &Fence<'_>) -> Result<EtcdFile<BucketCopy>, String> {
    let is_settled = |file: &EtcdFile<BucketCopy>| {
        file.minor_version().is_ok_and(|version| !["", "3.0."].contains(&&version[..]))
    };
    for _ in 0..40 {
        let file = read_running_bolt(&fence.bolt_file())?;
        if is_settled(&file) {
            return Ok(file);
        }
        pause(Duration::from_millis(250));
    }
    read_running_bolt(&fence.bolt_file())
}

fn read_flags(process: &EtcdProcess, findings: &mut Findings) -> Option<Config> {
    let (args, unknown) = config::split_unknown_flags(&process.args);
    for name in unknown {
        let text = format!("Ringbolt does not start with --{name}: remove that flag");
        findings.add(Severity::Problem, "flags", text);
    }
    let loaded = config::load(&args, process.env.clone().into_iter(), &|path| fs::read(path));
    let loaded = loaded.map_err(|exit| {
        let why = match &exit {
            Exit::Print { text, .. } => text.lines().next().unwrap_or_default().to_owned(),
            Exit::Refuse { message, fields } => {
                fields.iter().fold(message.clone(), |text, (_, value)| format!("{text} ({value})"))
            }
        };
        format!("Ringbolt does not start: {why}; correct or remove that setting, and check again")
    });
    let (config, _) = findings.require("flags", loaded)?;
    if config.membership.is_forced {
        let text = "etcd runs with --force-new-cluster: remove that flag";
        findings.add(Severity::Problem, "flags", text);
    }
    findings.conclude("flags", format!("Ringbolt accepts those of process {}", process.pid));
    Some(config)
}

struct MoveCheck<'a> {
    config: &'a Config,
    process: &'a EtcdProcess,
    /// Of the cluster and of this member.
    ids: (u64, MemberId),
    findings: Findings,
}

impl MoveCheck<'_> {
    fn folders(&mut self) {
        let (fence, user) = (Fence::of(self.config), self.process.user);
        let (root, member) = (self.config.data_dir.clone(), fence.at("member"));
        for folder in [&root, &member, &fence.snapshot_folder(), &fence.log_folder()] {
            let shown = folder.display();
            let why = if statvfs(folder).is_ok_and(|it| it.flags().contains(FsFlags::ST_RDONLY)) {
                format!("{shown} is read-only for etcd: mount it writable")
            } else if !fs::metadata(folder).is_ok_and(|found| self.process.may_write(&found)) {
                format!("etcd's user may not write to {shown}: run `chown {user} {shown}`")
            } else {
                continue;
            };
            self.findings.add(Severity::Problem, "disks", why);
        }
        let folders =
            [fence.snapshot_folder(), fence.log_folder()].map(|it| fs::canonicalize(it).ok());
        for mount in self.process.mounts.iter().filter(|mount| mount.is_file()) {
            if folders.contains(&mount.parent().map(Path::to_owned)) {
                let why = format!("{} is a mount point: mount its folder instead", mount.display());
                self.findings.add(Severity::Problem, "disks", why);
            }
        }
        self.findings.require("disks", fence.refuse_obstacles(user));
        let disk_of = |folder: &Path| fs::metadata(folder).ok().map(|found| found.dev());
        if self.config.wal_dir.is_none() && disk_of(&fence.log_folder()) != disk_of(&member) {
            let log = fs::canonicalize(fence.log_folder()).unwrap_or_else(|_| fence.log_folder());
            let text = format!(
                "etcd's log is on another disk than its store: add --wal-dir={} at the swap, or \
                 Ringbolt's log will share the disk of the store",
                log.display()
            );
            self.findings.add(Severity::Warning, "disks", self.config.advice(text));
        }
    }

    fn resources(&mut self, shards: u16, memory: FreeMemory) {
        let free = gauges::measure(self.config, shards, memory);
        for why in free.disks.iter().filter_map(|disk| free.disk_shortage(disk, true)) {
            self.findings.add(Severity::Problem, "disks", why);
        }
        let store_mib = free.store_bytes >> 20;
        let text =
            format!("all folders are writable, with space to copy a store of {store_mib} MiB");
        self.findings.conclude("disks", text);
        self.findings.require("memory", free.memory_shortage(true).map_or(Ok(()), Err));
        self.findings.conclude("memory", format!("{} MiB are free", memory.free_bytes >> 20));
    }

    fn certificates(&mut self, has_peers: bool, clients: &[(String, Vec<u8>)]) {
        // To load the certificates of --auto-tls could write new ones.
        let mut config = self.config.clone();
        config.client_tls.take_if(|tls| is_made(tls));
        let has_peers = config.peer_tls.take_if(|tls| is_made(tls)).is_none() && has_peers;
        self.findings.require("certificates", check_credentials(&config, has_peers));
        let Some(tls) = self.config.client_tls.as_ref().filter(|tls| tls.demands_certificate)
        else {
            return self.findings.conclude("certificates", "Ringbolt accepts the TLS settings");
        };
        let folder = tls.trusted_ca.as_deref().and_then(Path::parent);
        let nearby =
            folder.into_iter().flat_map(|it| fs::read_dir(Path::new(".").join(it))).flatten();
        let nearby = nearby.flatten().filter_map(|file| {
            Some((file.path().display().to_string(), read_certificate(&file.path()).ok()?))
        });
        let nearby: Vec<_> =
            nearby.filter(|it| clients.iter().all(|known| known.1 != it.1)).collect();
        for (severity, files) in [(Severity::Problem, clients), (Severity::Warning, &nearby)] {
            for (name, pem) in files {
                if let Some(CertificateRefusal { why, is_stricter: true }) = refuse_client(tls, pem)
                {
                    let text =
                        format!("a client with {name} would be refused after the switch: {why}");
                    self.findings.add(severity, "certificates", text);
                }
            }
        }
        let text = "Ringbolt accepts those of the member; to check other clients, name their \
                    certificate files after --check";
        self.findings.conclude("certificates", text);
    }

    /// The move gets the variables of the server. The operator may plan to add some.
    fn access(&mut self, own_env: &Environment) -> Option<(ApiSettings, LocalEtcd)> {
        let why = match self.connect(&self.process.env) {
            Ok(connected) => {
                self.findings.conclude("access", "the move can call etcd with all rights");
                return Some(connected);
            }
            Err(why) => why,
        };
        let is_added = |name: &&String| name.starts_with("ETCDCTL_") && *name != "ETCDCTL_API";
        let names: Vec<&str> = own_env.keys().filter(is_added).map(String::as_str).collect();
        let mut env = self.process.env.clone();
        env.extend(own_env.clone());
        let again = if names.is_empty() { Err(why.clone()) } else { self.connect(&env) };
        match again {
            Ok(connected) => {
                let text = format!(
                    "at the swap, give the server {} as they are set here; without them: {why}",
                    names.join(", ")
                );
                self.findings.add(Severity::Warning, "access", text);
                Some(connected)
            }
            Err(why) => {
                let text = format!(
                    "the move cannot call etcd as root: {why}; set ETCDCTL_USER=name:password, or \
                     ETCDCTL_CACERT, ETCDCTL_CERT and ETCDCTL_KEY, for this check and the server"
                );
                self.findings.add(Severity::Problem, "access", text);
                None
            }
        }
    }

    fn connect(&self, env: &Environment) -> Result<(ApiSettings, LocalEtcd), String> {
        let settings = local_etcd::settings(self.config, env)?;
        for file in FILE_VARIABLES.iter().filter_map(|name| env.get(*name)) {
            if fs::metadata(file).is_ok_and(|found| !self.process.may_read(&found)) {
                return Err(format!("etcd's user may not read {file}"));
            }
        }
        let etcd = LocalEtcd::connect(&settings, self.ids)?;
        if etcd.status().is_ok_and(|status| status.is_learner) {
            return Ok((settings, etcd));
        }
        // Only root gets as far as the revision, and no hash is computed.
        let request = pb::HashKvRequest { revision: i64::MAX };
        match etcd.0.ask::<pb::HashKvResponse>(path::HASH_KV, &request) {
            Err(why) if why.failure != CallFailure::OutOfRange => Err(why.text),
            _ => Ok((settings, etcd)),
        }
    }

    fn version(&mut self, etcd: &LocalEtcd, file: &EtcdFile<BucketCopy>) {
        let status = etcd.status().map_err(|why| why.text);
        let Some(status) = self.findings.require("version", status) else { return };
        let cluster = self.findings.require("version", file.minor_version().map_err(of_store));
        let (version, cluster) = (status.version, cluster.unwrap_or_default());
        let patch = version.strip_prefix("3.5.").and_then(|patch| patch.parse::<u32>().ok());
        let (severity, text) = match EtcdRelease::of(&version) {
            None => (Severity::Problem, " cannot move: run all members with 3.5, 3.6 or 3.7"),
            release if release != EtcdRelease::of(&cluster) => {
                (Severity::Problem, " is not the version of the cluster: finish the upgrade first")
            }
            _ if patch.is_some_and(|patch| patch < OLDEST_PATCH) => {
                (Severity::Warning, " is not tested: upgrade it to 3.5.16 or later")
            }
            _ => (Severity::Fine, ""),
        };
        self.findings.add(severity, "version", format!("etcd {version}{text}"));
    }

    fn members(&mut self, members: &Members) {
        let makes_pair = self.config.peer_dial_tls.as_ref().is_ok_and(is_made);
        for (id, member) in members.iter().filter(|(id, _)| *id != self.ids.1) {
            let (name, urls) = (&member.name, &member.peer_urls);
            // To load the certificates of --peer-auto-tls could write new ones.
            let stage = if makes_pair {
                knock(urls)
            } else {
                rendezvous::probe(self.config, self.ids, id, urls)
            };
            if let PeerStage::Absent(why) = stage {
                let text = format!(
                    "Ringbolt cannot reach {name} ({id:x}): {why}; all members have to run for a \
                     move, so start it or remove it"
                );
                self.findings.add(Severity::Problem, "members", text);
            }
        }
        let names: Vec<&str> = members.iter().map(|(_, member)| &member.name[..]).collect();
        self.findings.conclude("members", format!("{}; run this check on each", names.join(", ")));
    }

    fn v2_api(&mut self, settings: &ApiSettings) {
        let (endpoint, tls) = &settings.endpoints[0];
        if scrape::get(endpoint, "/v2/keys/", tls.as_ref()).is_ok() {
            let text = "etcd serves the v2 API, which ends with the switch: make sure that no \
                        client uses it";
            self.findings.add(Severity::Warning, "v2 data", text);
        }
    }
}

/// Whether anything listens at one of these URLs.
fn knock(urls: &[String]) -> PeerStage {
    let patience = ApiSettings::new(Duration::ZERO).patience;
    let dial = |url: &String| {
        Client::connect(&Endpoint::parse(url, None)?, None, patience).map_err(|it| it.why)
    };
    match urls.iter().map(dial).reduce(Result::or) {
        Some(Err(why)) => PeerStage::Absent(why),
        connected => {
            connected.into_iter().flatten().for_each(Client::close);
            PeerStage::Etcd
        }
    }
}

fn is_made(tls: &Tls) -> bool {
    matches!(tls.pair, Pair::Made { .. })
}
