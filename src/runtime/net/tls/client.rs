//! TLS as a client speaks it: the one place where flags become rustls' configuration.

use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme,
};

use super::reason::{TlsSide, reason};
use super::trust::{
    Certificate, CertificatePurpose, ChainVerifier, TrustAnchors, matches_host, verify_handshake,
};
use super::verifier::Rules;
use super::{files, system};
use crate::config::{Pair, Tls};

/// Values of the flags of a client; empty where none was given.
#[derive(Clone, Copy, Debug, Default)]
pub struct Files<'f> {
    /// `--cacert`: authorities that a server's certificate is verified with; none: the system's.
    pub cacert: &'f str,
    /// `--cert`: the client's own certificate.
    pub cert: &'f str,
    /// `--key`: its key.
    pub key: &'f str,
    /// `--insecure-skip-tls-verify`: any certificate will do.
    pub is_unverified: bool,
}

impl Files<'_> {
    /// The configuration for connections that speak HTTP/2.
    ///
    /// # Errors
    /// A sentence that names the flag and the file.
    pub fn load(self) -> Result<Arc<ClientConfig>, String> {
        self.load_for("", None)
    }

    /// The same for flags that begin with `prefix`. With a domain, certificates must name it in
    /// place of the server's host.
    ///
    /// # Errors
    /// A sentence that names the flag and the file.
    pub fn load_for(self, prefix: &str, domain: Option<&str>) -> Result<Arc<ClientConfig>, String> {
        let [ca_flag, cert_flag, key_flag] =
            ["cacert", "cert", "key"].map(|name| format!("--{prefix}{name}"));
        let broken = |error: Error| format!("TLS cannot be set up: {error}");
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider));
        let builder = builder.with_safe_default_protocol_versions().map_err(broken)?;
        let verifier = ServerVerifier {
            anchors: (!self.is_unverified).then(|| self.trust_anchors(&ca_flag)).transpose()?,
            domain: domain.map(domain_name).transpose()?,
            rules: Rules::default(),
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match (self.cert, self.key) {
            ("", "") => builder.with_no_client_auth(),
            ("", _) | (_, "") => {
                return Err(format!("{cert_flag} and {key_flag} are given together"));
            }
            (cert, key) => {
                let own = ((&cert_flag[..], Path::new(cert)), (&key_flag[..], Path::new(key)));
                let own = files::pair(own.0, own.1, &provider)?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
        };
        config.alpn_protocols = vec![b"h2".to_vec()];
        Ok(Arc::new(config))
    }

    fn trust_anchors(self, flag: &str) -> Result<TrustAnchors, String> {
        if self.cacert.is_empty() {
            return Ok(system::trust_anchors());
        }
        let mut anchors = TrustAnchors::default();
        for certificate in files::certificates(flag, Path::new(self.cacert))? {
            anchors.add(certificate);
        }
        if anchors.is_empty() {
            return Err(format!("{flag} {} holds no certificate of an authority", self.cacert));
        }
        Ok(anchors)
    }
}

/// What this member shows and trusts when it calls another, as its files stand now.
///
/// # Errors
/// A sentence that names the flag and the file.
pub(in crate::runtime) fn for_peers(tls: &Tls, dir: &Path) -> Result<Arc<ClientConfig>, String> {
    let broken = |error: Error| format!("TLS cannot be set up: {error}");
    let provider = Arc::new(super::provider(&tls.cipher_suites)?);
    let own_pair = |cert: (&str, &Path), key: (&str, &Path)| {
        super::own_pair(tls, cert, key, &provider).map(Some)
    };
    let own = match (&tls.calling, &tls.pair) {
        (Some((cert, key)), _) => own_pair(("client-cert-file", cert), ("client-key-file", key))?,
        (None, Pair::Absent) => None,
        (None, _) => {
            let (cert, key) = super::pair_files(tls, dir)?;
            own_pair(("cert-file", &cert), ("key-file", &key))?
        }
    };
    let anchors = match (&tls.pair, &tls.trusted_ca) {
        // No authority has signed the certificates that members make for themselves.
        (Pair::Made { .. }, _) => None,
        (_, None) => Some(system::trust_anchors()),
        (_, Some(path)) => {
            let mut anchors = TrustAnchors::default();
            for certificate in files::certificates(&tls.flag("trusted-ca-file"), path)? {
                anchors.add(certificate);
            }
            Some(anchors)
        }
    };
    let domain = tls.domain.as_deref().map(domain_name).transpose()?;
    let verifier = ServerVerifier {
        anchors,
        domain,
        rules: Rules::load(tls)?,
        algorithms: provider.signature_verification_algorithms,
    };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&super::versions(tls))
        .map_err(broken)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Arc::new(match own {
        Some(own) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => builder.with_no_client_auth(),
    }))
}

fn domain_name(domain: &str) -> Result<ServerName<'static>, String> {
    let name = ServerName::try_from(domain.trim_end_matches('.').to_owned());
    name.map_err(|_| format!("--discovery-srv must name a domain, not {domain:?}"))
}

/// Whom a connection is made to, as certificates name it: the host of `host:port`.
pub(crate) fn server_name(authority: &str) -> io::Result<ServerName<'static>> {
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
    name.map_err(|error| io::Error::other(format!("{host:?} is no name of a server: {error}")))
}

/// Adds to `plain` what the server said in `bytes`.
pub(crate) fn decrypt(
    tls: &mut ClientConnection,
    mut bytes: &[u8],
    plain: &mut Vec<u8>,
) -> io::Result<()> {
    loop {
        let state = tls.process_new_packets();
        let state = state.map_err(|error| io::Error::other(reason(&error, TlsSide::Server)))?;
        let (from, length) = (plain.len(), state.plaintext_bytes_to_read());
        plain.resize(from + length, 0);
        tls.reader().read_exact(&mut plain[from..])?;
        // The library takes nothing after the server's farewell.
        if bytes.is_empty() || tls.read_tls(&mut bytes)? == 0 {
            return Ok(());
        }
    }
}

/// Verifies the certificates of servers.
#[derive(Debug)]
struct ServerVerifier {
    /// `None`: any certificate is accepted, if the server has its key.
    anchors: Option<TrustAnchors>,
    /// What a certificate must name in place of the server's host.
    domain: Option<ServerName<'static>>,
    rules: Rules,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(anchors) = &self.anchors else {
            return Ok(ServerCertVerified::assertion());
        };
        let read = |der| Certificate::read(der).ok_or(CertificateError::BadEncoding);
        let leaf = read(end_entity)?;
        let others = intermediates.iter().map(|der| read(der)).collect::<Result<Vec<_>, _>>()?;
        let algorithms = &self.algorithms;
        let verifier =
            ChainVerifier { anchors, purpose: CertificatePurpose::Server, now, algorithms };
        verifier.verify(&leaf, &others)?;
        let server_name = self.domain.as_ref().unwrap_or(server_name);
        if !matches_host(leaf.names(), server_name) {
            let presented = leaf.names().iter().map(ToString::to_string).collect();
            let expected = server_name.to_owned();
            return Err(CertificateError::NotValidForNameContext { expected, presented }.into());
        }
        self.rules.check(&leaf, &others)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, certificate, signed, &self.algorithms, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, certificate, signed, &self.algorithms, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_wrong_with_a_file_is_said() {
        let load = |files: Files<'_>| files.load().expect_err("refused");
        let missing = load(Files { cacert: "/no/such/file", ..Files::default() });
        let expect = "cannot read /no/such/file, the value of --cacert: ";
        assert!(missing.starts_with(expect), "{missing}");
        let empty = load(Files { cacert: "/dev/null", ..Files::default() });
        let expect = "/dev/null, the value of --cacert, holds no certificate in PEM";
        assert!(empty.starts_with(expect), "{empty}");
        let half = load(Files { cert: "a", is_unverified: true, ..Files::default() });
        assert_eq!(half, "--cert and --key are given together");
        assert!(Files { is_unverified: true, ..Files::default() }.load().is_ok());
    }

    #[test]
    fn servers_are_named_by_their_host() {
        for (authority, host) in
            [("a.b:1", "a.b"), ("127.0.0.1:2379", "127.0.0.1"), ("[::1]:1", "::1")]
        {
            assert_eq!(server_name(authority).expect("a name").to_str(), host);
        }
        assert!(server_name("a b:1").is_err());
    }
}
