//! The greeting on a connection between members. `peers/handshake.rs` judges it.

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;

use prost::Message as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::dialer::PeerAddress;
use crate::base::MemberId;
use crate::config::{Tls, Url};
use crate::peers::{Hello, Preamble};
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::net::tls::{TlsSide, reason_of_io};
use crate::runtime::process::metrics::PeerMetrics;
use crate::wire::peer::Digests;

/// What connections to other members are made with.
#[derive(Clone)]
pub(in crate::runtime) struct Setup {
    /// How this member describes itself.
    pub(super) hello: Hello,
    /// The command that moves its data aside, for messages.
    pub(super) set_aside: String,
    /// What it has imported from etcd, for members that take over later.
    pub(super) digests: Option<Digests>,
    pub(super) tls: Result<Tls, String>,
    pub(super) data_dir: PathBuf,
    /// The address that this member dials from.
    pub(super) local: Option<IpAddr>,
    /// The folder of the page files.
    pub(super) shards: PathBuf,
    pub(super) metrics: PeerMetrics,
    pub(super) election_ms: u64,
}

impl Setup {
    /// How a member is dialed.
    pub(super) fn address(&self, member: MemberId, urls: &[String]) -> Result<PeerAddress, String> {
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
