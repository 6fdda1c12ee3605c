//! Explains why a handshake failed, for the server's log and for the tools' messages.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error, InvalidMessage};

use crate::runtime::log::put_time;

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TlsSide {
    Client,
    Server,
    /// Another member, whichever of the two has called.
    Member,
}

/// Seconds since 1970 as a date.
pub(super) struct Date(pub(super) i64);

impl std::fmt::Display for Date {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let seconds = u64::try_from(self.0).unwrap_or(0);
        let mut text = String::new();
        put_time(&mut text, std::time::Duration::from_secs(seconds));
        write!(f, "{}Z", text.trim_end_matches(".000000Z"))
    }
}

/// Explains a failed handshake with `peer`.
pub(crate) fn reason(error: &Error, peer: TlsSide) -> String {
    match (error, peer) {
        (Error::InvalidCertificate(why), TlsSide::Member) => member_refusal(why),
        (Error::AlertReceived(alert), TlsSide::Member) => member_alert(*alert),
        (Error::InvalidCertificate(why), _) => refusal(why),
        (Error::AlertReceived(alert), TlsSide::Server) => server_alert(*alert),
        (Error::AlertReceived(alert), TlsSide::Client) => client_alert(*alert),
        (Error::NoCertificatesPresented, TlsSide::Client | TlsSide::Member) => {
            "the client gave no certificate, and has to".to_owned()
        }
        (Error::InvalidMessage(InvalidMessage::InvalidContentType), TlsSide::Server) => {
            "the server does not speak TLS there; http:// may reach it".to_owned()
        }
        (Error::InvalidMessage(InvalidMessage::InvalidContentType), TlsSide::Member) => {
            "it does not speak TLS; use the scheme of its --listen-peer-urls".to_owned()
        }
        _ => error.to_string(),
    }
}

/// Explains an error of a socket with TLS.
pub(crate) fn reason_of_io(error: &io::Error, peer: TlsSide) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    match (inner, error.kind()) {
        (Some(error), _) => reason(error, peer),
        // A socket reports a timeout like this.
        (None, io::ErrorKind::WouldBlock) => "no answer in time".to_owned(),
        _ => error.to_string(),
    }
}

/// Explains why the peer's certificate is refused. Errors without a date are those of its issuers.
fn refusal(why: &CertificateError) -> String {
    let date = |at: &rustls::pki_types::UnixTime| Date(at.as_secs().try_into().unwrap_or(i64::MAX));
    match why {
        CertificateError::UnknownIssuer => "certificate signed by unknown authority".to_owned(),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("certificate has expired: it was valid until {}", date(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("certificate is not yet valid: it will be from {}", date(not_before))
        }
        CertificateError::Expired => "an authority of the certificate has expired".to_owned(),
        CertificateError::NotValidYet => {
            "an authority of the certificate is not yet valid".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = match presented.as_slice() {
                [] => "any name (a common name does not count)".to_owned(),
                [first, rest @ ..] => {
                    rest.iter().take(10).fold(first.clone(), |text, name| text + ", " + name)
                }
            };
            let only = if presented.is_empty() { "nor for" } else { "but for" };
            format!("certificate is not valid for {}, {only} {names}", expected.to_str())
        }
        CertificateError::Revoked => "certificate was revoked".to_owned(),
        CertificateError::InvalidPurpose => {
            "the extended key usages in the certificate's chain do not allow this use".to_owned()
        }
        CertificateError::UnhandledCriticalExtension => {
            "a certificate has a critical extension that is not understood".to_owned()
        }
        CertificateError::BadEncoding => "certificate is malformed".to_owned(),
        CertificateError::BadSignature => {
            "the handshake is not signed with the certificate's key".to_owned()
        }
        CertificateError::Other(other) => other.to_string(),
        other => other.to_string(),
    }
}

/// Explains why a member's certificate is refused. Tools match how these texts begin.
fn member_refusal(why: &CertificateError) -> String {
    match why {
        CertificateError::UnknownIssuer => {
            "x509: certificate signed by unknown authority; add it to --peer-trusted-ca-file"
                .to_owned()
        }
        CertificateError::InvalidPurpose => {
            "x509: certificate specifies an incompatible key usage; a --peer-cert-file needs \
             serverAuth, and clientAuth too unless there is a --peer-client-cert-file"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let fault = wrong_name(presented, &expected.to_str());
            format!("{fault}; give that member a --peer-cert-file with this name")
        }
        other => refusal(other),
    }
}

/// Says in Go's words that a certificate lacks a name.
pub(super) fn wrong_name(presented: &[String], expected: &str) -> String {
    let names = if presented.is_empty() { "no name".to_owned() } else { presented.join(", ") };
    format!("x509: certificate is valid for {names}, not {expected}")
}

/// Explains an alert of a member. Tools match how these texts begin.
fn member_alert(alert: Alert) -> String {
    match alert {
        Alert::BadCertificate
        | Alert::UnknownCA
        | Alert::UnsupportedCertificate
        | Alert::CertificateUnknown
        | Alert::CertificateExpired
        | Alert::CertificateRevoked => {
            "remote error: tls: bad certificate: the other side refuses this member's \
             --peer-cert-file or --peer-client-cert-file; its log says why"
                .to_owned()
        }
        Alert::ProtocolVersion | Alert::HandshakeFailure => {
            "remote error: tls: handshake failure: give all members the same --tls-min-version, \
             --tls-max-version and --cipher-suites"
                .to_owned()
        }
        other => format!("remote error: tls: {other:?}"),
    }
}

/// Explains an alert of the server.
fn server_alert(alert: Alert) -> String {
    match alert {
        Alert::CertificateRequired => {
            "the server demands a client certificate; give --cert and --key".to_owned()
        }
        Alert::UnknownCA => {
            "the server refuses the client certificate: signed by unknown authority".to_owned()
        }
        Alert::CertificateExpired => {
            "the server refuses the client certificate: it, or an authority of it, is not valid \
             today"
                .to_owned()
        }
        Alert::CertificateRevoked => {
            "the server refuses the client certificate: it was revoked".to_owned()
        }
        Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateUnknown
        | Alert::DecryptError => {
            "the server refuses the client certificate; its log says why".to_owned()
        }
        Alert::HandshakeFailure => {
            "the server refuses the handshake: it demands a client certificate (--cert, --key), or \
             there is no cipher suite in common"
                .to_owned()
        }
        Alert::ProtocolVersion => "the server speaks neither TLS 1.2 nor TLS 1.3".to_owned(),
        other => format!("the server ended the handshake: {other:?}"),
    }
}

/// Explains an alert of a client.
fn client_alert(alert: Alert) -> String {
    match alert {
        Alert::UnknownCA
        | Alert::BadCertificate
        | Alert::UnsupportedCertificate
        | Alert::CertificateUnknown
        | Alert::CertificateExpired => {
            format!("the client does not trust this server's certificate: {alert:?}")
        }
        other => format!("the client ended the handshake: {other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_a_certificate_are_listed() {
        let explain = |presented: &[&str]| {
            let expected = "etcd-0".try_into().expect("a name");
            let presented = presented.iter().map(ToString::to_string).collect();
            let error = CertificateError::NotValidForNameContext { expected, presented };
            reason(&error.into(), TlsSide::Server)
        };
        assert_eq!(
            explain(&["localhost", "127.0.0.1"]),
            "certificate is not valid for etcd-0, but for localhost, 127.0.0.1"
        );
        assert_eq!(
            explain(&[]),
            "certificate is not valid for etcd-0, nor for any name (a common name does not count)"
        );
    }

    #[test]
    fn errors_of_sockets_are_explained() {
        let explain = |error| reason_of_io(&error, TlsSide::Server);
        let alert = Error::AlertReceived(Alert::CertificateRequired);
        let alert = explain(io::Error::new(io::ErrorKind::InvalidData, alert));
        assert!(alert.starts_with("the server demands a client certificate"), "{alert}");
        assert_eq!(explain(io::ErrorKind::WouldBlock.into()), "no answer in time");
    }
}
