//! Verifies certificates of clients: the chain, revocation and the names that flags allow.
//! A member applies the last two to those that it calls as well.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use webpki::CertRevocationList;

use super::files;
use super::trust::{
    Certificate, CertificatePurpose, ChainVerifier, TrustAnchors, matches_host, verify_handshake,
};
use crate::config::Tls;

/// Why a certificate with a valid chain is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
enum NameRefusal {
    /// It has none of the allowed host names. The text is what the flag begins with.
    Host(&'static str),
    /// Its common name is not allowed.
    CommonName(&'static str, String),
    /// The serial number of a member's certificate is revoked.
    Revoked(Vec<u8>),
}

impl std::fmt::Display for NameRefusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Tools match how these texts begin.
        match self {
            NameRefusal::Host(side) => write!(
                f,
                "client certificate authentication failed: the certificate holds none of the \
                 allowed host names; add one to --{side}-cert-allowed-hostname, or replace it"
            ),
            NameRefusal::CommonName(side, name) => write!(
                f,
                "client certificate authentication failed: the common name {name:?} is not \
                 allowed; add it to --{side}-cert-allowed-cn, or replace the certificate"
            ),
            NameRefusal::Revoked(serial) => {
                f.write_str("transport: certificate serial ")?;
                for byte in serial.iter().skip_while(|byte| **byte == 0) {
                    write!(f, "{byte:02x}")?;
                }
                f.write_str(" revoked by --peer-crl-file; give that member a new certificate")
            }
        }
    }
}

impl std::error::Error for NameRefusal {}

/// Verifies the certificates of clients.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) anchors: TrustAnchors,
    /// Subjects of the trust anchors. Clients choose a certificate by them.
    pub(super) subjects: Vec<DistinguishedName>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
    pub(super) rules: Rules,
}

/// What flags demand of a certificate with a valid chain.
#[derive(Debug, Default)]
pub(super) struct Rules {
    is_for_peers: bool,
    /// A revoked serial number applies to every certificate that is presented. As in etcd, the
    /// list's issuer and its date are not checked.
    revoked: Option<CertRevocationList<'static>>,
    /// The certificate must have one of these names. Empty: any certificate.
    hosts: Vec<ServerName<'static>>,
    /// The common name must be one of these. Empty: any certificate.
    common_names: Vec<String>,
}

impl Rules {
    /// The rules as the flags and the list of revoked certificates stand now.
    pub(super) fn load(tls: &Tls) -> Result<Rules, String> {
        let mut rules = Rules {
            is_for_peers: tls.is_for_peers(),
            revoked: tls.revoked.as_deref().map(|path| files::revoked(tls, path)).transpose()?,
            hosts: Vec::new(),
            common_names: tls.allowed_names.clone(),
        };
        let side = rules.side();
        for host in &tls.allowed_hosts {
            rules.hosts.push(host.clone().try_into().map_err(|_| {
                format!(
                    "\"{host}\" is neither a host name nor an address that a certificate can \
                     hold; correct --{side}-cert-allowed-hostname"
                )
            })?);
        }
        Ok(rules)
    }

    fn side(&self) -> &'static str {
        if self.is_for_peers { "peer" } else { "client" }
    }

    /// Checks a certificate and those that came with it.
    pub(super) fn check<'a>(
        &self,
        leaf: &Certificate<'a>,
        others: &[Certificate<'a>],
    ) -> Result<(), CertificateError> {
        let refused = |why: NameRefusal| CertificateError::Other(OtherError(Arc::new(why)));
        for certificate in std::iter::once(leaf).chain(others) {
            if self.is_revoked(certificate)? {
                return Err(match self.is_for_peers {
                    true => refused(NameRefusal::Revoked(certificate.serial.to_vec())),
                    false => CertificateError::Revoked,
                });
            }
        }
        self.check_names(leaf).map_err(refused)
    }

    fn is_revoked(&self, certificate: &Certificate<'_>) -> Result<bool, CertificateError> {
        let Some(list) = &self.revoked else { return Ok(false) };
        let found = list.find_serial(certificate.serial);
        found.map(|found| found.is_some()).map_err(|_| CertificateError::UnknownRevocationStatus)
    }

    fn check_names(&self, certificate: &Certificate<'_>) -> Result<(), NameRefusal> {
        let is_match = |host: &ServerName<'_>| matches_host(certificate.names(), host);
        if !self.hosts.is_empty() && !self.hosts.iter().any(is_match) {
            return Err(NameRefusal::Host(self.side()));
        }
        match certificate.common_name() {
            _ if self.common_names.is_empty() => Ok(()),
            Some(name) if self.common_names.contains(&name) => Ok(()),
            name => Err(NameRefusal::CommonName(self.side(), name.unwrap_or_default())),
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let read = |der| Certificate::read(der).ok_or(CertificateError::BadEncoding);
        let leaf = read(end_entity)?;
        let others = intermediates.iter().map(|der| read(der)).collect::<Result<Vec<_>, _>>()?;
        let (anchors, algorithms) = (&self.anchors, &self.algorithms);
        let verifier =
            ChainVerifier { anchors, purpose: CertificatePurpose::Client, now, algorithms };
        verifier.verify(&leaf, &others)?;
        self.rules.check(&leaf, &others)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, cert, dss, &self.algorithms, false)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_handshake(message, cert, dss, &self.algorithms, true)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
