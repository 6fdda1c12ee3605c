//! Builds and checks the chain from a certificate to a trust anchor.

use std::time::Duration;

use rustls::CertificateError as Error;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, SubjectPublicKeyInfoDer, UnixTime, alg_id};
use rustls::{DigitallySignedStruct, DistinguishedName, PeerMisbehaved};
use webpki::RawPublicKeyEntity;

use super::certificate::{Certificate, CertificatePurpose, content};
use super::{ChainError, chain_error};

/// Certificates tried as the issuer of another one in a handshake. One more: the chain is refused.
const ISSUERS_TRIED_MAX: u32 = 100;

/// Shorter RSA keys are refused.
const RSA_BYTES_MIN: usize = 256;

/// Certificates that are trusted: authorities, and certificates of single servers or clients.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct TrustAnchors(Vec<TrustAnchor>);

#[derive(Clone, Debug)]
struct TrustAnchor {
    der: CertificateDer<'static>,
    subject: Vec<u8>,
}

impl TrustAnchors {
    /// Adds a certificate. Returns false if it is malformed.
    pub(in super::super) fn add(&mut self, der: CertificateDer<'static>) -> bool {
        let Some(certificate) = Certificate::read(&der) else { return false };
        let subject = certificate.subject.to_vec();
        if !self.0.iter().any(|anchor| anchor.der == der) {
            self.0.push(TrustAnchor { der, subject });
        }
        true
    }

    pub(in super::super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The subjects. A server sends them, so that the client can choose a certificate.
    pub(in super::super) fn subjects(&self) -> Vec<DistinguishedName> {
        let contents = self.0.iter().filter_map(|anchor| content(&anchor.subject));
        contents.map(DistinguishedName::in_sequence).collect()
    }

    fn contains(&self, certificate: &Certificate<'_>) -> bool {
        self.0.iter().any(|anchor| anchor.der.as_ref() == certificate.der)
    }

    fn with_subject<'a>(&'a self, subject: &'a [u8]) -> impl Iterator<Item = Certificate<'a>> {
        let found = self.0.iter().filter(move |anchor| anchor.subject == subject);
        found.filter_map(|anchor| Certificate::read(&anchor.der))
    }
}

/// Verifies certificates for one purpose at one time.
#[derive(Clone, Copy, Debug)]
pub(in super::super) struct ChainVerifier<'a> {
    pub(in super::super) anchors: &'a TrustAnchors,
    pub(in super::super) purpose: CertificatePurpose,
    pub(in super::super) now: UnixTime,
    pub(in super::super) algorithms: &'a WebPkiSupportedAlgorithms,
}

impl<'a> ChainVerifier<'a> {
    /// Verifies a peer's certificate. The peer also sends intermediate certificates: in any order,
    /// and with others that the chain does not need.
    pub(in super::super) fn verify(
        &self,
        leaf: &Certificate<'a>,
        intermediates: &[Certificate<'a>],
    ) -> Result<(), Error> {
        self.check_certificate(leaf, false)?;
        self.check_key(leaf)?;
        let mut search = ChainSearch { verifier: self, intermediates, tried: 0, error: None };
        let mut chain = vec![leaf.clone()];
        let is_found = if self.anchors.contains(leaf) {
            search.accepts_chain(&chain)
        } else {
            search.extend(&mut chain)
        };
        if is_found { Ok(()) } else { Err(search.error.unwrap_or(Error::UnknownIssuer)) }
    }

    /// Checks what must hold for a certificate at any place of a chain.
    fn check_certificate(&self, found: &Certificate<'_>, is_issuer: bool) -> Result<(), Error> {
        if found.extensions.has_unknown {
            return Err(Error::UnhandledCriticalExtension);
        }
        let date = |seconds: i64| {
            let seconds = u64::try_from(seconds).unwrap_or(0);
            UnixTime::since_unix_epoch(Duration::from_secs(seconds))
        };
        let now = i64::try_from(self.now.as_secs()).unwrap_or(i64::MAX);
        // The errors without a date are those of issuers.
        if now < found.not_before {
            let (time, not_before) = (self.now, date(found.not_before));
            let of_leaf = Error::NotValidYetContext { time, not_before };
            return Err(if is_issuer { Error::NotValidYet } else { of_leaf });
        }
        if now > found.not_after {
            let (time, not_after) = (self.now, date(found.not_after));
            let of_leaf = Error::ExpiredContext { time, not_after };
            return Err(if is_issuer { Error::Expired } else { of_leaf });
        }
        Ok(())
    }

    /// Checks that signatures of this key can be verified.
    fn check_key(&self, found: &Certificate<'_>) -> Result<(), Error> {
        let mut known = self.algorithms.all.iter();
        if !known.any(|known| known.public_key_alg_id().as_ref() == found.key_algorithm) {
            return Err(chain_error(ChainError::KeyType));
        }
        let is_rsa = found.key_algorithm == alg_id::RSA_ENCRYPTION.as_ref();
        if is_rsa && found.rsa_bytes().unwrap_or(0) < RSA_BYTES_MIN {
            return Err(chain_error(ChainError::ShortKey));
        }
        Ok(())
    }

    /// Checks that the issuer signed the certificate, and that it may sign certificates.
    fn check_signature(
        &self,
        certificate: &Certificate<'_>,
        issuer: &Certificate<'_>,
    ) -> Result<(), Error> {
        self.check_key(issuer)?;
        let known = self.algorithms.all.iter();
        let mut known = known
            .filter(|known| known.signature_alg_id().as_ref() == certificate.signature_algorithm)
            .peekable();
        if known.peek().is_none() {
            return Err(chain_error(ChainError::SignatureAlgorithm));
        }
        let algorithm =
            known.find(|known| known.public_key_alg_id().as_ref() == issuer.key_algorithm);
        let is_signed = algorithm.is_some_and(|algorithm| {
            let (signed, signature) = (certificate.signed_part, certificate.signature);
            algorithm.verify_signature(issuer.key, signed, signature).is_ok()
        });
        if !is_signed {
            return Err(Error::UnknownIssuer);
        }
        let extensions = &issuer.extensions;
        // Versions before 3 have no extension that could say it.
        let is_authority = extensions.is_authority.unwrap_or(issuer.version < 2);
        if is_authority && !extensions.excludes_signing {
            Ok(())
        } else {
            Err(chain_error(ChainError::NotAuthority))
        }
    }
}

/// The search for a chain.
struct ChainSearch<'v, 'a> {
    verifier: &'v ChainVerifier<'a>,
    intermediates: &'v [Certificate<'a>],
    tried: u32,
    /// The first error that says more than "unknown authority".
    error: Option<Error>,
}

impl<'a> ChainSearch<'_, 'a> {
    /// Extends the chain until it ends at a trust anchor. Each step counts as a try, so the limit
    /// of tries also limits the depth.
    fn extend(&mut self, chain: &mut Vec<Certificate<'a>>) -> bool {
        let Some(last) = chain.last().cloned() else { return false };
        let (anchors, intermediates) = (self.verifier.anchors, self.intermediates);
        for issuer in anchors.with_subject(last.issuer) {
            if self.accepts_issuer(chain, &last, &issuer, true) {
                chain.push(issuer);
                if self.accepts_chain(chain) {
                    return true;
                }
                chain.pop();
            }
        }
        for issuer in intermediates.iter().filter(|issuer| issuer.subject == last.issuer) {
            if self.accepts_issuer(chain, &last, issuer, false) {
                chain.push(issuer.clone());
                if self.extend(chain) {
                    return true;
                }
                chain.pop();
            }
        }
        false
    }

    fn accepts_issuer(
        &mut self,
        chain: &[Certificate<'a>],
        last: &Certificate<'a>,
        issuer: &Certificate<'a>,
        is_anchor: bool,
    ) -> bool {
        self.tried += 1;
        if self.tried > ISSUERS_TRIED_MAX {
            self.error = Some(chain_error(ChainError::WorkLimit));
            return false;
        }
        // Authorities that sign each other would make an endless chain.
        let is_same = |other: &Certificate<'_>| {
            other.subject == issuer.subject
                && other.key_info == issuer.key_info
                && other.extensions.encoded_names == issuer.extensions.encoded_names
        };
        if chain.iter().any(is_same) {
            return false;
        }
        let between = chain.len() - 1;
        let is_too_long = issuer.extensions.intermediates_max.is_some_and(|max| between > max);
        let result = self.verifier.check_signature(last, issuer).and_then(|()| {
            self.verifier.check_certificate(issuer, true)?;
            if !is_anchor && issuer.extensions.is_authority != Some(true) {
                return Err(chain_error(ChainError::NotAuthority));
            }
            if is_too_long { Err(chain_error(ChainError::PathLength)) } else { Ok(()) }
        });
        self.accepts(result)
    }

    /// Whether a complete chain may be used for the purpose and for the names in it.
    fn accepts_chain(&mut self, chain: &[Certificate<'a>]) -> bool {
        let result = self.check_chain(chain);
        self.accepts(result)
    }

    fn check_chain(&self, chain: &[Certificate<'a>]) -> Result<(), Error> {
        // The trust anchor's policies do not count.
        let below_anchor = &chain[..chain.len() - 1];
        if below_anchor.iter().any(|found| found.extensions.requires_policies) {
            return Err(chain_error(ChainError::Policies));
        }
        if !chain.iter().all(|found| found.extensions.allow(self.verifier.purpose)) {
            return Err(Error::InvalidPurpose);
        }
        for (at, found) in chain.iter().enumerate() {
            for issuer in &chain[at + 1..] {
                if let Some(name) = issuer.extensions.constraints.first_forbidden(found.names()) {
                    return Err(chain_error(ChainError::NameConstraint(name.to_string())));
                }
            }
        }
        Ok(())
    }

    fn accepts(&mut self, result: Result<(), Error>) -> bool {
        match result {
            Ok(()) => return true,
            Err(Error::UnknownIssuer) => {}
            Err(error) => self.error = self.error.take().or(Some(error)),
        }
        false
    }
}

/// Verifies the signature that proves that the peer has the key of its certificate.
pub(in super::super) fn verify_handshake(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
    is_tls13: bool,
) -> Result<HandshakeSignatureValid, rustls::Error> {
    let certificate = Certificate::read(certificate).ok_or(Error::BadEncoding)?;
    let key = SubjectPublicKeyInfoDer::from(certificate.key_info);
    if is_tls13 {
        return verify_tls13_signature_with_raw_key(message, &key, signed, algorithms);
    }
    // In TLS 1.2 a signature scheme does not determine the curve.
    let known = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, known) = known.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    let key = RawPublicKeyEntity::try_from(&key).map_err(|_| Error::BadEncoding)?;
    let mut known = known.iter();
    if known.any(|known| key.verify_signature(*known, message, signed.signature()).is_ok()) {
        return Ok(HandshakeSignatureValid::assertion());
    }
    Err(Error::BadSignature.into())
}
