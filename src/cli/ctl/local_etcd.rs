//! The connection of a live move to the etcd that runs beside it.

use std::path::Path;
use std::time::Duration;

use super::args::{CtlArgs, CtlInvocation};
use super::commands;
use crate::client::Api;
use crate::config::{Config, Pair, Tls, Url};
use crate::runtime::moving::EtcdApi;

struct LocalEtcd(Api);

/// Connects as the `ETCDCTL_` variables say, and else as the flags of the member suggest.
///
/// # Errors
/// A sentence.
pub fn connect_to_local_etcd(config: &Config, time: Duration) -> Result<Box<dyn EtcdApi>, String> {
    let Ok(CtlInvocation::Run(mut args)) = CtlInvocation::parse(&commands(), [b"version".to_vec()])
    else {
        unreachable!("it is a command")
    };
    let texts = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.into_string().ok()?))
    };
    args.read_env(std::env::vars_os().filter_map(texts)).map_err(|why| why.text)?;
    args.flags.set("command-timeout", format!("{}ms", time.as_millis()));
    fill_in(&mut args, config);
    Ok(Box::new(LocalEtcd(args.connect().map_err(|why| why.text)?)))
}

fn fill_in(args: &mut CtlArgs, config: &Config) {
    if !args.is_given("endpoints") {
        let urls = config.advertise_client.iter().chain(&config.listen_client);
        args.flags.set("endpoints", urls.map(Url::as_str).collect::<Vec<_>>().join(","));
    }
    let Some(clients) = &config.client_tls else { return };
    let (peers, text) = (config.peer_tls.as_ref(), |path: &Path| path.display().to_string());
    let authority = clients.trusted_ca.as_ref().or(peers.and_then(|tls| tls.trusted_ca.as_ref()));
    match (&clients.pair, authority) {
        _ if args.is_given("cacert") => {}
        (Pair::Made { .. }, _) => args.flags.set("insecure-skip-tls-verify", "true".to_owned()),
        (_, Some(file)) => args.flags.set("cacert", text(file)),
        (_, None) => {}
    }
    let pair = peers.and_then(calling_pair).or_else(|| calling_pair(clients));
    if let Some((cert, key)) = pair.filter(|_| !args.is_given("cert")) {
        args.flags.set("cert", text(cert));
        args.flags.set("key", text(key));
    }
}

/// The certificate and the key with which a member calls.
fn calling_pair(tls: &Tls) -> Option<(&Path, &Path)> {
    match (&tls.calling, &tls.pair) {
        (Some((cert, key)), _) | (None, Pair::Files { cert, key }) => Some((cert, key)),
        (None, Pair::Made { .. } | Pair::Absent) => None,
    }
}

impl EtcdApi for LocalEtcd {
    fn call(&self, path: &'static str, request: &[u8]) -> Result<Vec<u8>, String> {
        self.0.call(path, request).map_err(|why| why.text)
    }

    fn save_snapshot(&self, file: &str, told: &mut dyn FnMut(u64, u64)) -> Result<(), String> {
        self.0.save_snapshot(file, true, told).map(drop).map_err(|why| why.text)
    }
}

impl Drop for LocalEtcd {
    fn drop(&mut self) {
        self.0.close();
    }
}
