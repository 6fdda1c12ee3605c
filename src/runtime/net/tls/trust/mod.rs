//! Trust in certificates: whether a chain leads from a peer's certificate to a trust anchor. The
//! rules are those of Go's crypto/x509, which etcd and its clients follow.
//!
//! Invariants:
//! - Every certificate of an accepted chain is valid today, trust anchors included.
//! - A certificate that is itself a trust anchor is accepted without any other.
//! - A malformed certificate is refused. Only aws-lc verifies signatures.
//!
//! Must not: read files; check revocation.
//!
//! Tests: tests.rs has the verdicts, tests/go/trust_test.go compares them with Go's.

mod certificate;
mod chain;
mod names;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use rustls::{CertificateError, OtherError};

pub(super) use certificate::{Certificate, CertificatePurpose};
pub(super) use chain::{ChainVerifier, TrustAnchors, verify_handshake};
pub(super) use names::{Name, matches_host};

/// Faults of a chain for which rustls has no error.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ChainError {
    NotAuthority,
    PathLength,
    KeyType,
    ShortKey,
    SignatureAlgorithm,
    Policies,
    WorkLimit,
    NameConstraint(String),
}

impl std::fmt::Display for ChainError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            ChainError::NotAuthority => {
                "certificate signed by a certificate that may not sign others (it needs CA:TRUE, \
                 and keyCertSign if it has key usages)"
            }
            ChainError::PathLength => "an authority of the certificate allows only shorter chains",
            ChainError::KeyType => {
                "the certificate's chain has a key of a type that is not supported; use RSA, \
                 ECDSA on P-256, P-384 or P-521, or Ed25519"
            }
            ChainError::ShortKey => {
                "the certificate's chain has an RSA key of less than 2048 bits; use a longer one"
            }
            ChainError::SignatureAlgorithm => {
                "the certificate's chain has a signature whose algorithm is not supported, such \
                 as SHA-1"
            }
            ChainError::Policies => {
                "the certificate's chain requires certificate policies, which are not supported"
            }
            ChainError::WorkLimit => "the certificate's chain takes too much work to verify",
            ChainError::NameConstraint(name) => {
                return write!(f, "an authority of the certificate may not sign for {name}");
            }
        })
    }
}

impl std::error::Error for ChainError {}

fn chain_error(error: ChainError) -> CertificateError {
    CertificateError::Other(OtherError(Arc::new(error)))
}

/// Whether Go accepts a chain that has only this fault.
pub(super) fn is_stricter(error: &CertificateError) -> bool {
    let CertificateError::Other(OtherError(error)) = error else { return false };
    matches!(
        error.downcast_ref(),
        Some(ChainError::KeyType | ChainError::ShortKey | ChainError::Policies)
    )
}
