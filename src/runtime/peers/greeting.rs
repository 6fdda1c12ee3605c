//! The greeting on a connection between members, and the reasons to refuse one.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::dialer::PeerAddress;
use crate::config::{Tls, Url};
use crate::peers::{Hello, Preamble};
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::net::tls::{TlsSide, reason_of_io};
use crate::runtime::process::metrics::PeerMetrics;

/// What connections to other members are made with.
#[derive(Clone)]
pub(in crate::runtime) struct Setup {
    /// How this member describes itself.
    pub(super) hello: Hello,
    pub(super) tls: Option<Tls>,
    pub(super) data_dir: PathBuf,
    /// The address that this member dials from.
    pub(super) local: Option<IpAddr>,
    /// The folder of the page files.
    pub(super) shards: PathBuf,
    pub(super) metrics: PeerMetrics,
}

impl Setup {
    /// How a member is dialed.
    pub(super) fn address(&self, member: u64, urls: &[String]) -> Result<PeerAddress, String> {
        let urls = urls.iter().map(|url| Url::parse(url)).collect::<Result<_, _>>()?;
        Ok(PeerAddress {
            member,
            urls,
            tls: self.tls.clone(),
            data_dir: self.data_dir.clone(),
            local: self.local,
        })
    }
}

pub(super) async fn write_hello(pipe: &mut SocketPipe, hello: &Hello) -> Result<(), String> {
    pipe.write_all(&Preamble::encode(hello)).await.map_err(failed)?;
    pipe.flush().await.map_err(failed)
}

pub(super) async fn read_hello(pipe: &mut SocketPipe) -> Result<Hello, String> {
    let mut head = [0; Preamble::BYTES];
    pipe.read_exact(&mut head).await.map_err(failed)?;
    let preamble = Preamble::decode(&head).map_err(|malformed| malformed.0.to_owned())?;
    let mut hello = vec![0; preamble.hello_len];
    pipe.read_exact(&mut hello).await.map_err(failed)?;
    Hello::decode(&hello[..]).map_err(|_| "its first message is malformed".to_owned())
}

/// With TLS 1.3 a caller learns only at its first read that its certificate is refused.
pub(super) fn failed(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "it hangs up; its log may say why".to_owned(),
        _ => reason_of_io(&error, TlsSide::Member),
    }
}

/// Refuses a member of another cluster, and one that refuses this member.
pub(super) fn check(own: &Hello, hello: &Hello) -> Result<(), String> {
    if hello.cluster != own.cluster {
        return Err(format!(
            "request cluster ID mismatch: member {:x} is of cluster {:x}, this one of {:x}: give \
             all members the same --initial-cluster and --initial-cluster-token, and each an \
             empty --data-dir",
            hello.from, hello.cluster, own.cluster
        ));
    }
    let adopts_birth = |one: &Hello| one.copies_store && is_empty(one);
    if hello.birth != own.birth && !adopts_birth(own) && !adopts_birth(hello) {
        return Err(format!(
            "members {:x} and {:x} were not restored from the same snapshot: restore all members \
             from one file with the same flags, or start one with an empty --data-dir",
            own.from, hello.from
        ));
    }
    if hello.refusal.is_empty() { Ok(()) } else { Err(hello.refusal.clone()) }
}

/// Whether a member has neither entries nor a restored store.
pub(super) fn is_empty(hello: &Hello) -> bool {
    hello.birth == 0 && !hello.has_entries
}
