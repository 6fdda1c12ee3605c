//! Three members that run as processes.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use ringbolt::wire::etcdserverpb as pb;

use super::{Client, Folder, Member, Ports, STOP_LIMIT, get, put};

pub const ALL: [usize; 3] = [0, 1, 2];

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The members, with all that they are started with.
#[derive(Debug)]
pub struct Cluster {
    pub folders: Vec<Folder>,
    pub ports: Vec<Ports>,
    /// The first one names the founders.
    pub flags: Vec<String>,
    /// By place; those that run.
    pub members: Vec<Option<Member>>,
}

impl Cluster {
    /// A cluster of which no member runs. `scheme` is that of the peer URLs.
    pub fn new(name: &str, scheme: &str, more: &[&str]) -> Cluster {
        let ports: Vec<Ports> = NAMES.iter().map(|_| Ports::free()).collect();
        let url = |(name, ports): (&&str, &Ports)| format!("{name}={scheme}://{}", ports.peer);
        let urls: Vec<String> = NAMES.iter().zip(&ports).map(url).collect();
        let mut flags = vec![format!("--initial-cluster={}", urls.join(","))];
        flags.extend(more.iter().map(|flag| (*flag).to_owned()));
        let folders = NAMES.iter().map(|member| Folder::new(&format!("{name}-{member}")));
        let members = NAMES.iter().map(|_| None);
        Cluster { folders: folders.collect(), ports, flags, members: members.collect() }
    }

    /// A member's peer URL.
    pub fn peer_url(&self, at: usize) -> String {
        format!("http://{}", self.ports[at].peer)
    }

    /// Starts a member that was added to a cluster of these, which runs.
    pub fn join(&mut self, at: usize, others: &[usize]) {
        let all = others.iter().chain([&at]);
        let all: Vec<String> =
            all.map(|at| format!("{}={}", NAMES[*at], self.peer_url(*at))).collect();
        let all = format!("--initial-cluster={}", all.join(","));
        self.launch_with(at, &[&all, "--initial-cluster-state=existing"]);
    }

    /// Starts a member with more flags than the others.
    pub fn launch_more(&mut self, at: usize, flags: &[&str]) {
        let founders = self.flags[0].clone();
        self.launch_with(at, &[&[&founders[..]], flags].concat());
    }

    /// Starts a member with flags in place of those that name the founders.
    pub fn launch_with(&mut self, at: usize, flags: &[&str]) {
        let own = [flags.iter().map(|flag| (*flag).to_owned()).collect(), self.flags[1..].to_vec()];
        let founding = std::mem::replace(&mut self.flags, own.concat());
        self.launch(at);
        self.flags = founding;
    }

    /// Starts a member without waiting for it.
    pub fn launch(&mut self, at: usize) {
        let mut flags = vec![format!("--name={}", NAMES[at])];
        if self.flags[0].contains("https://") {
            let url = format!("https://{}", self.ports[at].peer);
            flags.push(format!("--listen-peer-urls={url}"));
            flags.push(format!("--initial-advertise-peer-urls={url}"));
        }
        flags.extend(self.flags.iter().cloned());
        let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
        let member = Member::launch(&self.folders[at].path, &self.ports[at], &flags);
        self.members[at] = Some(member);
    }

    /// Starts some members and waits until they serve.
    pub fn start(&mut self, places: &[usize]) {
        places.iter().for_each(|at| self.launch(*at));
        places.iter().for_each(|at| self.member(*at).wait_logged(super::READY));
    }

    /// Starts a cluster of which all members serve.
    pub fn started(name: &str) -> Cluster {
        let mut cluster = Cluster::new(name, "http", &[]);
        cluster.start(&[0, 1, 2]);
        cluster
    }

    /// The first member serves alone, and the others are ready to join.
    pub fn alone(name: &str, more: &[&str]) -> Cluster {
        let mut cluster = Cluster::new(name, "http", more);
        cluster.start_alone();
        cluster
    }

    /// Starts the first member with flags that name no other.
    pub fn start_alone(&mut self) {
        self.launch_with(0, &[&format!("--initial-cluster=a={}", self.peer_url(0))]);
        self.member(0).wait_logged(super::READY);
    }

    /// Ringbolt's own folder in a member's data directory.
    pub fn store(&self, at: usize) -> PathBuf {
        self.folders[at].path.join("data/ringbolt")
    }

    /// Writes a key at each of some members, and reads it at all of them.
    pub async fn write_and_read(&self, places: &[usize], mark: &str) {
        for at in places {
            let (key, client, began) =
                (format!("{mark}/{at}"), self.client(*at).await, Instant::now());
            while let Err(status) = client.put(put(&key, mark)).await {
                assert!(began.elapsed() < STOP_LIMIT, "{status}\n{}", self.member(*at).log_text());
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            for other in places {
                let found = self.client(*other).await.range(get(&key)).await.expect("a range");
                assert_eq!(found.count, 1, "{key} is missing at member {other}");
            }
        }
    }

    /// All members that run have the same store.
    pub async fn compare(&self) {
        let (mut first, mut hashes) = (None, BTreeSet::new());
        for member in self.members.iter().flatten() {
            let client = member.client().await;
            let read =
                client.range(get("x")).await.expect("a read that waits until it has caught up");
            let revision = *first.get_or_insert(super::revision(read.header.as_ref()));
            let answer = client
                .unary("/etcdserverpb.Maintenance/HashKV", pb::HashKvRequest { revision })
                .await;
            hashes.insert(answer.map(|answer: pb::HashKvResponse| answer.hash).expect("a hash"));
        }
        assert_eq!(hashes.len(), 1, "members differ at revision {first:?}");
    }

    pub fn member(&self, at: usize) -> &Member {
        self.members[at].as_ref().expect("a member that runs")
    }

    /// Ends a member at once.
    pub fn kill(&mut self, at: usize) {
        self.members[at].take().expect("a member that runs").kill();
    }

    /// Gives a member that does not run an empty disk.
    pub fn wipe(&self, at: usize) {
        fs::remove_dir_all(self.folders[at].path.join("data")).expect("its data directory");
    }

    pub async fn client(&self, at: usize) -> Client {
        self.member(at).client().await
    }

    pub async fn status(&self, at: usize) -> pb::StatusResponse {
        let path = "/etcdserverpb.Maintenance/Status";
        self.client(at).await.unary(path, pb::StatusRequest {}).await.expect("a status")
    }

    /// The place of the member that leads.
    pub async fn leader(&self) -> usize {
        let began = Instant::now();
        loop {
            for at in ALL.into_iter().filter(|at| self.members[*at].is_some()) {
                let status = self.status(at).await;
                if status.header.expect("a header").member_id == status.leader {
                    return at;
                }
            }
            assert!(began.elapsed() < STOP_LIMIT, "no member leads");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}
