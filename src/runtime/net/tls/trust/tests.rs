//! Which chains are accepted, for clients and for servers. tests/go/trust_test.go compares the same
//! cases with Go.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, CidrSubnet, CustomExtension, DnType,
    ExtendedKeyUsagePurpose as Usage, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose,
    NameConstraints, date_time_ymd,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, UnixTime};

use super::super::reason::{TlsSide, reason};
use super::*;

type Issued = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);
/// Name, changes of the authority, changes of the leaf, and why it is refused as a client's and as
/// a server's certificate.
type Row = (&'static str, &'static [Change], &'static [Change], &'static str, &'static str);

/// When the certificates are looked at, in seconds since 1970.
const NOW: u64 = 1_893_456_000;
const UNKNOWN: &str = "certificate signed by unknown authority";
const PURPOSE: &str = "the extended key usages in the certificate's chain do not allow this use";
const NO_AUTHORITY: &str = "signed by a certificate that may not sign others";

fn issue(by: Option<&Issued>, changes: &[Change]) -> Issued {
    let names = ["a.example.org", "10.0.0.1"].map(str::to_owned);
    let mut params = CertificateParams::new(names.to_vec()).expect("names");
    params.not_before = date_time_ymd(2025, 1, 1);
    params.not_after = date_time_ymd(2035, 1, 1);
    changes.iter().for_each(|change| change(&mut params));
    let key = KeyPair::generate().expect("a key");
    // Every certificate has its own subject.
    let serial = u64::from_be_bytes(*key.public_key_raw().last_chunk().expect("a key"));
    params.distinguished_name.push(DnType::OrganizationName, serial.to_string());
    let issued = match by {
        Some(by) => CertifiedIssuer::signed_by(params, key, by),
        None => CertifiedIssuer::self_signed(params, key),
    };
    issued.expect("a certificate")
}

fn authority(params: &mut CertificateParams) {
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.subject_alt_names.clear();
}

fn expired(params: &mut CertificateParams) {
    params.not_after = date_time_ymd(2029, 12, 31);
}

fn early(params: &mut CertificateParams) {
    params.not_before = date_time_ymd(2030, 1, 2);
}

fn for_servers(params: &mut CertificateParams) {
    params.extended_key_usages = vec![Usage::ServerAuth];
}

fn unknown_extension(params: &mut CertificateParams) {
    let mut extension = CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]);
    extension.set_criticality(true);
    params.custom_extensions.push(extension);
}

/// Why the first certificate of `sent` is refused. Empty: it is accepted.
fn refusal(
    sent: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
    purpose: CertificatePurpose,
) -> String {
    let mut anchors = TrustAnchors::default();
    for one in trusted {
        assert!(anchors.add(one.clone().into_owned()), "an authority");
    }
    let sent: Vec<_> =
        sent.iter().map(|one| Certificate::read(one).expect("a certificate")).collect();
    let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
    let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(NOW));
    let verifier = ChainVerifier { anchors: &anchors, purpose, now, algorithms: &algorithms };
    let result = verifier.verify(&sent[0], &sent[1..]);
    result.err().map(|why| reason(&why.into(), TlsSide::Client)).unwrap_or_default()
}

#[track_caller]
fn expect(name: &str, (sent, trusted): (&[&Issued], &[&Issued]), client: &str, server: &str) {
    let ders = |all: &[&Issued]| all.iter().map(|one| one.der().clone()).collect::<Vec<_>>();
    for (purpose, expect) in
        [(CertificatePurpose::Client, client), (CertificatePurpose::Server, server)]
    {
        let why = refusal(&ders(sent), &ders(trusted), purpose);
        let is_right = if expect.is_empty() { why.is_empty() } else { why.contains(expect) };
        assert!(is_right, "{name}, {purpose:?}: {why:?}, not {expect:?}");
    }
}

#[test]
fn a_certificate_below_an_authority() {
    const ROWS: [Row; 16] = [
        ("plain", &[], &[], "", ""),
        ("marked as an authority", &[], &[authority], "", ""),
        ("expired", &[], &[expired], "has expired: it was valid until 2029-12-31T00:00:00Z", "exp"),
        ("early", &[], &[early], "not yet valid: it will be from 2030-01-02T00:00:00Z", "not yet"),
        (
            "expired authority",
            &[expired],
            &[],
            "an authority of the certificate has exp",
            "has exp",
        ),
        ("early authority", &[early], &[], "an authority of the certificate is not yet", "not yet"),
        ("for servers", &[], &[for_servers], PURPOSE, ""),
        ("authority for servers", &[for_servers], &[], PURPOSE, ""),
        ("for anything", &[], &[|params| params.extended_key_usages = vec![Usage::Any]], "", ""),
        (
            "for code",
            &[],
            &[|params| params.extended_key_usages = vec![Usage::CodeSigning]],
            PURPOSE,
            PURPOSE,
        ),
        ("no authority", &[|params| params.is_ca = IsCa::NoCa], &[], NO_AUTHORITY, NO_AUTHORITY),
        ("not one", &[|params| params.is_ca = IsCa::ExplicitNoCa], &[], NO_AUTHORITY, NO_AUTHORITY),
        (
            "a key for other things",
            &[|params| params.key_usages = vec![KeyUsagePurpose::DigitalSignature]],
            &[],
            NO_AUTHORITY,
            NO_AUTHORITY,
        ),
        ("unknown extension", &[], &[unknown_extension], "critical extension", "critical"),
        ("the authority's", &[unknown_extension], &[], "critical extension", "critical"),
        (
            "length 0",
            &[|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0))],
            &[],
            "",
            "",
        ),
    ];
    for (name, above, own, client, server) in ROWS {
        let ca = issue(None, &[&[authority as Change], above].concat());
        let leaf = issue(Some(&ca), own);
        expect(name, (&[&leaf], &[&ca]), client, server);
    }
}

#[test]
fn names_that_an_authority_may_sign_for() {
    let domain = |name: &str| GeneralSubtree::DnsName(name.to_owned());
    let network = CidrSubnet::V4([10, 1, 0, 0], [255, 255, 0, 0]);
    for (part, why) in [
        (domain("example.org"), ""),
        (domain("example.com"), "may not sign for a.example.org"),
        (GeneralSubtree::IpAddress(network), "may not sign for 10.0.0.1"),
        (GeneralSubtree::DirectoryName(rcgen::DistinguishedName::new()), "critical extension"),
    ] {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        authority(&mut params);
        let permitted_subtrees = vec![part];
        let constraints = NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() };
        params.name_constraints = Some(constraints);
        let ca = Issued::self_signed(params, KeyPair::generate().expect("a key")).expect("a CA");
        expect("constrained", (&[&issue(Some(&ca), &[])], &[&ca]), why, why);
    }
}

#[test]
fn a_certificate_that_signs_itself() {
    let rows: [(&str, &[Change], &str, &str); 4] = [
        ("plain", &[], "", ""),
        ("as openssl makes it", &[authority], "", ""),
        ("as etcd --auto-tls makes it", &[authority, for_servers], PURPOSE, ""),
        ("expired", &[expired], "has expired", "has expired"),
    ];
    for (name, own, client, server) in rows {
        let own = issue(None, own);
        expect(name, (&[&own], &[&own]), client, server);
        let why = if name == "expired" { "has expired" } else { UNKNOWN };
        expect(name, (&[&own], &[&issue(None, &[authority])]), why, why);
    }
}

#[test]
fn chains_are_found_in_any_order() {
    let root = issue(None, &[authority]);
    let upper = issue(Some(&root), &[authority]);
    let lower = issue(Some(&upper), &[authority]);
    let leaf = issue(Some(&lower), &[]);
    let other = issue(None, &[authority]);
    expect("in order", (&[&leaf, &lower, &upper], &[&root]), "", "");
    expect("in disorder", (&[&leaf, &other, &upper, &root, &lower], &[&other, &root]), "", "");
    expect("from the middle", (&[&leaf, &lower], &[&upper]), "", "");
    expect("a gap", (&[&leaf, &upper], &[&root]), UNKNOWN, UNKNOWN);
    expect("another root", (&[&leaf, &lower, &upper], &[&other]), UNKNOWN, UNKNOWN);
    let short: Change = |params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    let root = issue(None, &[authority, short]);
    let middle = issue(Some(&root), &[authority]);
    let leaf = issue(Some(&middle), &[]);
    expect("too long", (&[&leaf, &middle], &[&root]), "only shorter chains", "only shorter chains");
    let plain = issue(Some(&other), &[]);
    let leaf = issue(Some(&plain), &[]);
    expect("no authority", (&[&leaf, &plain], &[&other]), NO_AUTHORITY, NO_AUTHORITY);
}

/// Certificates that sign each other cost a limited number of signature checks.
#[test]
fn the_search_for_a_chain_is_limited() {
    let same_name: Change = |params| {
        authority(params);
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "same");
    };
    let keys: Vec<KeyPair> = (0..12).map(|_| KeyPair::generate().expect("a key")).collect();
    let mut params = CertificateParams::new(Vec::new()).expect("no names");
    same_name(&mut params);
    let mut sent = Vec::new();
    for signer in &keys {
        let issuer = rcgen::Issuer::from_params(&params, signer);
        for key in &keys {
            sent.push(params.signed_by(key, &issuer).expect("a certificate").der().clone());
        }
    }
    let root = issue(None, &[authority]).der().clone();
    let why = refusal(&sent, &[root], CertificatePurpose::Client);
    assert_eq!(why, "the certificate's chain takes too much work to verify");
}

#[test]
fn odd_keys_signatures_and_versions() {
    let all: Vec<CertificateDer<'_>> = CertificateDer::pem_slice_iter(include_bytes!("odd.pem"))
        .map(|one| one.expect("PEM"))
        .collect();
    let (trusted, sent) = all.split_at(4);
    let expect = [
        "a key of a type that is not supported",
        "a key of a type that is not supported",
        "RSA key of less than 2048 bits",
        "RSA key of less than 2048 bits",
        "algorithm is not supported, such as SHA-1",
        "",
        "",
    ];
    assert_eq!(sent.len(), expect.len());
    for (one, expect) in sent.iter().zip(expect) {
        let why = refusal(std::slice::from_ref(one), trusted, CertificatePurpose::Client);
        let is_right = if expect.is_empty() { why.is_empty() } else { why.contains(expect) };
        assert!(is_right, "{why:?}, not {expect:?}");
    }
}
