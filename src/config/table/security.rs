//! Flags of transport security and of users.

use super::super::flag::Flag;
use super::super::flag::FlagKind::{Bool, List, Origins, Text, Uint};
use super::super::flag::Support::{Built, Hidden};

#[rustfmt::skip]
pub(super) const SECURITY: [Flag; 27] = [
    Flag::new("cert-file", Text, "", Built,
        "Certificate shown to clients."),
    Flag::new("key-file", Text, "", Built,
        "Key of that certificate."),
    Flag::new("client-cert-auth", Bool, "false", Built,
        "Ask clients for a certificate; its common name says which user calls."),
    Flag::new("client-cert-file", Text, "", Built,
        "Certificate shown when this member calls itself as a client."),
    Flag::new("client-key-file", Text, "", Built,
        "Key of that certificate."),
    Flag::new("client-crl-file", Text, "", Built,
        "Certificates of clients that were revoked: a CRL, of which the serial numbers count."),
    Flag::new("client-cert-allowed-hostname", List, "", Built,
        "Host names of which a client's certificate must hold one."),
    // In etcd this one stands in configuration files alone.
    Flag::new("client-cert-allowed-cn", List, "", Hidden,
        "Common names of which a client's certificate must have one."),
    Flag::new("trusted-ca-file", Text, "", Built,
        "Authorities that may sign certificates of clients. With it every client needs one."),
    Flag::new("auto-tls", Bool, "false", Built,
        "Make the certificate that is shown to clients, if no file holds one."),
    Flag::new("peer-cert-file", Text, "", Built,
        "Certificate shown to other members."),
    Flag::new("peer-key-file", Text, "", Built,
        "Key of that certificate."),
    Flag::new("peer-client-cert-auth", Bool, "false", Built,
        "Ask other members for a certificate."),
    Flag::new("peer-client-cert-file", Text, "", Built,
        "Certificate shown when calling other members."),
    Flag::new("peer-client-key-file", Text, "", Built,
        "Key of that certificate."),
    Flag::new("peer-trusted-ca-file", Text, "", Built,
        "Authorities that may sign certificates of members."),
    Flag::new("peer-cert-allowed-cn", List, "", Built,
        "Common names of which a member's certificate must have one."),
    Flag::new("peer-cert-allowed-hostname", List, "", Built,
        "Names of which a member's certificate must hold one."),
    Flag::new("peer-auto-tls", Bool, "false", Built,
        "Make a certificate for other members at start."),
    Flag::new("peer-crl-file", Text, "", Built,
        "Certificates of members that were revoked."),
    Flag::new("peer-skip-client-san-verification", Bool, "false", Built,
        "Do not compare a member's certificate with its address."),
    Flag::new("self-signed-cert-validity", Uint, "1", Built,
        "Years that a certificate made at start is good for."),
    Flag::new("cipher-suites", List, "", Built,
        "Cipher suites of TLS 1.2 that may be used, by Go's names."),
    Flag::new("tls-min-version", Text, "TLS1.2", Built,
        "Oldest version of TLS: TLS1.2 or TLS1.3."),
    Flag::new("tls-max-version", Text, "", Built,
        "Newest version of TLS; empty: TLS1.3."),
    Flag::new("cors", Origins, "*", Built,
        "Origins whose pages may read this member's HTTP; only if given may they call the API. \
         Empty or *: all."),
    Flag::new("host-whitelist", List, "*", Built,
        "Host names that HTTP requests in the clear may be for. Empty or *: all."),
];

#[rustfmt::skip]
pub(super) const AUTH: [Flag; 3] = [
    Flag::new("auth-token", Text, "simple", Built,
        "Kind of token that users get: simple, or \
         jwt,sign-method=ES256,pub-key=FILE,priv-key=FILE,ttl=10m."),
    Flag::new("bcrypt-cost", Uint, "10", Built,
        "Cost of a password's hash, as a power of two: 4 to 31."),
    Flag::new("auth-token-ttl", Uint, "300", Built,
        "Seconds that an unused simple token lives."),
];
