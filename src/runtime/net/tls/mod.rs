//! TLS: certificates, verification of clients, and sessions over a socket.
//!
//! Invariants:
//! - A new handshake uses the current files. If those are invalid, it uses the last valid ones.
//!   Only a list of revoked members that is invalid refuses every handshake.
//! - Sessions are not resumed, so a revoked certificate cannot open a connection.
//! - Keys never reach the log.
//!
//! Must not: run handshakes on a core that serves requests.
//!
//! Tests: at the end of each file, tests/server/tls.rs, tests/cluster/peer_tls.rs.

pub(crate) mod client;
mod files;
mod made;
pub(super) mod origin;
mod reason;
mod session;
mod system;
mod trust;
mod verifier;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::ClientCertVerifier as _;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{Error, ServerConfig, ServerConnection, SupportedProtocolVersion, version};

use crate::config::{Pair, Tls, TlsVersion};
use crate::log;
use crate::runtime::clock::Clock;
pub(in crate::runtime) use files::read as read_file;
use files::{Stamp, stamps};
pub(crate) use reason::{TlsSide, reason, reason_of_io};
pub(in crate::runtime) use session::{Secure, Session};
use trust::{Certificate, TrustAnchors};
use verifier::{ClientVerifier, Rules};

const SUITES: &str = "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, \
                      TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, \
                      TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256, \
                      TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384, \
                      TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, \
                      TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256";

/// What a listener speaks above TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Speaks {
    /// HTTP/2, and HTTP/1 if a client knows no better.
    Both,
    /// HTTP/1 alone.
    Http1,
}

/// How hands are shaken now.
#[derive(Clone)]
struct Loaded {
    both: Arc<ServerConfig>,
    http1: Arc<ServerConfig>,
}

/// The TLS of one kind of port, as its files stand.
pub(in crate::runtime) struct PortTls {
    tls: Tls,
    stamps: Vec<Option<Stamp>>,
    loaded: Loaded,
}

impl PortTls {
    /// Reads the files for the first time. A certificate that has to be made goes below `dir`.
    ///
    /// # Errors
    /// A sentence that names the flag and the file.
    pub(in crate::runtime) fn load(tls: &Tls, dir: &Path) -> Result<PortTls, String> {
        let mut tls = tls.clone();
        let (cert, key) = pair_files(&tls, dir)?;
        tls.pair = Pair::Files { cert, key };
        let stamps = stamps(&tls);
        let loaded = load(&tls)?;
        Ok(PortTls { tls, stamps, loaded })
    }

    /// What counts for a handshake that begins now.
    ///
    /// # Errors
    /// The list of revoked members cannot be read.
    pub(in crate::runtime) fn current(
        &mut self,
        speaks: Speaks,
    ) -> Result<Arc<ServerConfig>, String> {
        let stamps = stamps(&self.tls);
        if stamps != self.stamps {
            if let Some(path) = self.tls.revoked.as_ref().filter(|_| self.tls.is_for_peers()) {
                files::revoked(&self.tls, path)?;
            }
            // Taken before the files are read: a change meanwhile is seen the next time.
            self.stamps = stamps;
            match load(&self.tls) {
                Ok(loaded) => {
                    log!(Info, "the files of TLS have changed; new connections get what they hold",
                         "flag" => self.tls.flag("cert-file"));
                    self.loaded = loaded;
                }
                Err(why) => log!(Error, "the files of TLS have changed and are of no use; what \
                                         they held before goes on counting", "error" => why),
            }
        }
        Ok(Arc::clone(match speaks {
            Speaks::Both => &self.loaded.both,
            Speaks::Http1 => &self.loaded.http1,
        }))
    }

    /// Whether a client's certificate must name the address that it calls from.
    pub(in crate::runtime) fn checks_address(&self) -> bool {
        self.tls.checks_address
    }

    /// Whether a client's common name says which user calls.
    pub(in crate::runtime) fn names_users(&self) -> bool {
        self.tls.names_users
    }
}

/// The common name of the client's certificate, which the handshake has verified.
pub(in crate::runtime) fn common_name(tls: &ServerConnection) -> Option<Arc<str>> {
    let leaf = tls.peer_certificates()?.first()?;
    Some(Certificate::read(leaf)?.common_name()?.into())
}

/// The files of the certificate and its key. If they have to be made, they are, below `dir`.
fn pair_files(tls: &Tls, dir: &Path) -> Result<(PathBuf, PathBuf), String> {
    match &tls.pair {
        Pair::Files { cert, key } => Ok((cert.clone(), key.clone())),
        Pair::Made { hosts, years } => {
            let folder = if tls.is_for_peers() { "fixtures/peer" } else { "fixtures/client" };
            made::pair(&tls.flag("auto-tls"), &dir.join(folder), hosts, *years)
        }
        Pair::Absent => unreachable!("a port with TLS has a certificate"),
    }
}

fn load(tls: &Tls) -> Result<Loaded, String> {
    let provider = Arc::new(provider(&tls.cipher_suites)?);
    let Pair::Files { cert, key } = &tls.pair else {
        unreachable!("missing certificates were made at the start");
    };
    let own = own_pair(tls, ("cert-file", cert), ("key-file", key), &provider)?;
    if let Some((cert, key)) = &tls.calling {
        own_pair(tls, ("client-cert-file", cert), ("client-key-file", key), &provider)?;
    }
    let broken = |error: Error| format!("TLS cannot be set up: {error}");
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(&versions(tls))
        .map_err(broken)?;
    let builder = match verifier(tls, &provider)? {
        Some(verifier) => builder.with_client_cert_verifier(Arc::new(verifier)),
        None => builder.with_no_client_auth(),
    };
    let mut config = builder.with_cert_resolver(resolver(own));
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let http1 = config.clone();
    config.alpn_protocols.insert(0, b"h2".to_vec());
    Ok(Loaded { both: Arc::new(config), http1: Arc::new(http1) })
}

/// A certificate and its key from the files that flags of this kind of port name.
fn own_pair(
    tls: &Tls,
    (cert_flag, cert): (&str, &Path),
    (key_flag, key): (&str, &Path),
    provider: &CryptoProvider,
) -> Result<CertifiedKey, String> {
    files::pair((&tls.flag(cert_flag), cert), (&tls.flag(key_flag), key), provider)
}

fn resolver(own: CertifiedKey) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(own))
}

fn versions(tls: &Tls) -> Vec<&'static SupportedProtocolVersion> {
    let both = [(TlsVersion::V13, &version::TLS13), (TlsVersion::V12, &version::TLS12)];
    let is_served = |version: TlsVersion| tls.oldest <= version && version <= tls.newest;
    both.into_iter().filter(|(version, _)| is_served(*version)).map(|(_, served)| served).collect()
}

/// The ciphers: of TLS 1.2 those that are wanted, of TLS 1.3 all, as in Go.
fn provider(wanted: &[String]) -> Result<CryptoProvider, String> {
    let mut provider = aws_lc_rs::default_provider();
    // The library gathers entropy at its first use. No peer should wait for that in a handshake.
    let _ = provider.secure_random.fill(&mut [0]);
    if wanted.is_empty() {
        return Ok(provider);
    }
    // Go leaves the hash away in two old names.
    let is_named = |suite: &str, name: &String| {
        name == suite
            || suite
                .strip_suffix("_SHA256")
                .is_some_and(|short| short.ends_with("POLY1305") && name == short)
    };
    let name_of = |suite: &rustls::SupportedCipherSuite| format!("{:?}", suite.suite());
    let known: Vec<String> = provider.cipher_suites.iter().map(name_of).collect();
    let is_known = |name: &&String| known.iter().any(|suite| is_named(suite, name));
    let (served, others): (Vec<_>, Vec<_>) = wanted.iter().partition(is_known);
    if let Some(strange) = others.iter().find(|name| !name.starts_with("TLS_")) {
        return Err(format!("unexpected TLS cipher suite \"{strange}\""));
    }
    provider.cipher_suites.retain(|suite| {
        suite.tls13().is_some() || served.iter().any(|name| is_named(&name_of(suite), name))
    });
    if provider.cipher_suites.iter().all(|suite| suite.tls13().is_some()) {
        return Err(format!(
            "--cipher-suites names none that is served; name some of {SUITES}, or leave the flag \
             out"
        ));
    }
    Ok(provider)
}

fn verifier(tls: &Tls, provider: &CryptoProvider) -> Result<Option<ClientVerifier>, String> {
    if !tls.demands_certificate {
        return Ok(None);
    }
    let anchors = trust_anchors(tls)?;
    Ok(Some(ClientVerifier {
        // Those of the system are too many to list in a handshake.
        subjects: if tls.trusted_ca.is_some() { anchors.subjects() } else { Vec::new() },
        anchors,
        algorithms: provider.signature_verification_algorithms,
        rules: Rules::load(tls)?,
    }))
}

/// Why the certificate of a client is refused.
pub(crate) struct CertificateRefusal {
    pub(crate) why: String,
    /// Whether that is for a rule that etcd does not have.
    pub(crate) is_stricter: bool,
}

/// Verifies a chain in PEM as a port with these settings would. `None` also if it is no chain.
pub(crate) fn refuse_client(tls: &Tls, pem: &[u8]) -> Option<CertificateRefusal> {
    let chain: Vec<_> = CertificateDer::pem_slice_iter(pem).map_while(Result::ok).collect();
    let (leaf, others) = chain.split_first()?;
    let verifier = verifier(tls, &aws_lc_rs::default_provider()).ok()??;
    let error = verifier.verify_client_cert(leaf, others, UnixTime::now()).err()?;
    let is_stricter = matches!(&error, Error::InvalidCertificate(why) if trust::is_stricter(why));
    Some(CertificateRefusal { why: reason(&error, TlsSide::Client), is_stricter })
}

fn trust_anchors(tls: &Tls) -> Result<TrustAnchors, String> {
    let Some(path) = &tls.trusted_ca else { return Ok(system::trust_anchors()) };
    let flag = tls.flag("trusted-ca-file");
    let mut anchors = TrustAnchors::default();
    for certificate in files::certificates(&flag, path)? {
        files::warn_if_expired(&flag, path, &certificate);
        if !anchors.add(certificate) {
            return Err(format!(
                "{}, the value of {flag}, holds a certificate that is malformed",
                path.display()
            ));
        }
    }
    Ok(anchors)
}

/// When a certificate expires, in seconds since 1970.
pub(crate) fn expiry_s(certificate: &[u8]) -> Option<u64> {
    Some(Certificate::read(certificate)?.not_after.try_into().unwrap_or(0))
}

/// When the first of the certificates in a file expires.
pub(crate) fn first_expiry_s(path: &Path) -> Option<u64> {
    files::certificates("", path).ok()?.iter().filter_map(|it| expiry_s(it)).min()
}

/// Now, as the dates of certificates are read: seconds since 1970.
fn now_seconds() -> i64 {
    i64::try_from(Clock::unix_ms() / 1_000).unwrap_or(i64::MAX)
}
