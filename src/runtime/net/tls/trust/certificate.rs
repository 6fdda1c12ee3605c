//! Reads one X.509 certificate with x509-parser. That crate is lenient, so this file adds the
//! refusals of Go's parser. A malformed certificate is refused as a whole.

use std::collections::BTreeSet;

use x509_parser::asn1_rs::{Any, FromDer as _, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{ParsedExtension, X509Extension};
use x509_parser::public_key::RSAPublicKey;
use x509_parser::x509::X509Name;

use super::names::{Constraints, Name, read_names};

/// Object identifiers of the standard's extensions: 2.5.29 and one more number.
const STANDARD: [u8; 2] = [0x55, 0x1d];
/// 1.3.6.1.5.5.7.1.1
const AUTHORITY_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum CertificatePurpose {
    /// To authenticate a server.
    Server,
    /// To authenticate a client.
    Client,
}

/// A certificate.
#[derive(Clone, Debug, Default)]
pub(in super::super) struct Certificate<'a> {
    /// The whole certificate.
    pub(super) der: &'a [u8],
    /// The part that is signed.
    pub(super) signed_part: &'a [u8],
    pub(super) signature: &'a [u8],
    pub(super) signature_algorithm: &'a [u8],
    /// As encoded: 0 for version 1, 2 for version 3.
    pub(super) version: u32,
    pub(in super::super) serial: &'a [u8],
    pub(super) issuer: &'a [u8],
    pub(in super::super) subject: &'a [u8],
    /// Seconds since 1970.
    pub(super) not_before: i64,
    /// Seconds since 1970.
    pub(in super::super) not_after: i64,
    /// The public key with its algorithm.
    pub(super) key_info: &'a [u8],
    pub(super) key_algorithm: &'a [u8],
    pub(super) key: &'a [u8],
    pub(super) extensions: Extensions<'a>,
}

/// The extensions of a certificate.
#[derive(Clone, Debug, Default)]
pub(super) struct Extensions<'a> {
    /// `CA` of the basic constraints, if there are any.
    pub(super) is_authority: Option<bool>,
    /// Largest number of intermediate certificates below this one.
    pub(super) intermediates_max: Option<usize>,
    /// The key usages do not include the signing of certificates.
    pub(super) excludes_signing: bool,
    /// The purposes that the extended key usages do not include.
    excluded_purposes: Vec<CertificatePurpose>,
    pub(super) names: Vec<Name<'a>>,
    /// The extension that holds the names.
    pub(super) encoded_names: Option<&'a [u8]>,
    pub(super) constraints: Constraints<'a>,
    /// The chain must have valid policies.
    pub(super) requires_policies: bool,
    /// There is a critical extension that is not supported.
    pub(super) has_unknown: bool,
}

impl<'a> Certificate<'a> {
    /// Reads a certificate. Returns `None` if it is malformed.
    pub(in super::super) fn read(der: &'a [u8]) -> Option<Certificate<'a>> {
        let (rest, parsed) = X509Certificate::from_der(der).ok()?;
        let body = &parsed.tbs_certificate;
        // rustls names an algorithm by its encoding, which the crate does not keep.
        let [_, signature_algorithm, signature] = elements(der)?[..] else { return None };
        let [key_algorithm, key] = elements(body.subject_pki.raw)?[..] else { return None };
        let (version, serial) = (body.version.0, body.raw_serial());
        // Programs disagree about the value of a negative serial number.
        let is_sound = rest.is_empty()
            && version < 3
            && body.signature == parsed.signature_algorithm
            && serial.first().is_some_and(|first| *first < 0x80);
        if !is_sound {
            return None;
        }
        Some(Certificate {
            der,
            signed_part: content(der)?.get(..body.as_ref().len())?,
            signature: whole_bytes(signature)?,
            signature_algorithm,
            version,
            serial,
            issuer: body.issuer.as_raw(),
            subject: body.subject.as_raw(),
            not_before: body.validity.not_before.timestamp(),
            not_after: body.validity.not_after.timestamp(),
            key_info: body.subject_pki.raw,
            key_algorithm,
            key: whole_bytes(key)?,
            extensions: Extensions::read(if version == 2 { body.extensions() } else { &[] })?,
        })
    }

    /// Bytes of the modulus, if the key is one of RSA.
    pub(super) fn rsa_bytes(&self) -> Option<usize> {
        let (_, key) = RSAPublicKey::from_der(self.key).ok()?;
        Some(key.modulus.iter().skip_while(|byte| **byte == 0).count())
    }

    pub(in super::super) fn names(&self) -> &[Name<'a>] {
        &self.extensions.names
    }

    /// The common name of the subject, if there is exactly one and it is text.
    pub(in super::super) fn common_name(&self) -> Option<String> {
        let (_, subject) = X509Name::from_der(self.subject).ok()?;
        let mut names = subject.iter_common_name();
        let (name, None) = (names.next()?.attr_value(), names.next()) else { return None };
        let is_text = match name.tag() {
            Tag::Utf8String => true,
            // These encodings agree with UTF-8 only in ASCII.
            Tag::PrintableString | Tag::Ia5String | Tag::T61String => name.data.is_ascii(),
            _ => false,
        };
        String::from_utf8(name.data.to_vec()).ok().filter(|name| is_text && !name.is_empty())
    }
}

impl<'a> Extensions<'a> {
    fn read(list: &[X509Extension<'a>]) -> Option<Extensions<'a>> {
        let (mut extensions, mut seen) = (Extensions::default(), BTreeSet::new());
        for extension in list {
            if !seen.insert(extension.oid.as_bytes()) {
                return None;
            }
            let is_known = extensions.add(extension)?;
            extensions.has_unknown |= extension.critical && !is_known;
        }
        Some(extensions)
    }

    /// Takes one extension. Returns whether it is supported, and `None` if it is malformed.
    fn add(&mut self, extension: &X509Extension<'a>) -> Option<bool> {
        let kind = match extension.oid.as_bytes() {
            AUTHORITY_ACCESS => return (!extension.critical).then_some(true),
            [first, second, kind] if [*first, *second] == STANDARD => *kind,
            _ => return Some(false),
        };
        match (kind, extension.parsed_extension()) {
            (_, ParsedExtension::KeyUsage(usage)) => {
                self.excludes_signing = usage.flags != 0 && !usage.key_cert_sign();
            }
            (_, ParsedExtension::SubjectAlternativeName(names)) => {
                self.encoded_names = Some(extension.value);
                self.names = read_names(&names.general_names)?;
                return Some(!self.names.is_empty());
            }
            (_, ParsedExtension::BasicConstraints(basic)) => {
                self.is_authority = Some(basic.ca);
                self.intermediates_max = basic.path_len_constraint.map(|most| most as usize);
            }
            (_, ParsedExtension::NameConstraints(lists)) => {
                let lists = [&lists.permitted_subtrees, &lists.excluded_subtrees];
                // The crate drops a malformed list without an error.
                let written = elements(extension.value)?;
                let filled = written.iter().filter(|list| !list.is_empty()).count();
                if filled != lists.iter().copied().flatten().count() {
                    return None;
                }
                let [permitted, excluded] = lists.map(|list| list.as_deref().unwrap_or_default());
                self.constraints = Constraints::read(permitted, excluded)?;
                return Some(!self.constraints.has_unsupported);
            }
            (_, ParsedExtension::PolicyConstraints(policies)) => {
                self.requires_policies = policies.require_explicit_policy.is_some();
            }
            (_, ParsedExtension::ExtendedKeyUsage(usage)) => {
                let allows_any = usage.any || elements(extension.value)?.is_empty();
                let named = [
                    (CertificatePurpose::Server, usage.server_auth),
                    (CertificatePurpose::Client, usage.client_auth),
                ];
                let excluded = named.into_iter().filter(|(_, is_named)| !allows_any && !is_named);
                self.excluded_purposes = excluded.map(|(purpose, _)| purpose).collect();
            }
            // One of the extensions above, which the crate could not parse.
            (15 | 17 | 19 | 30 | 36 | 37, _) => return None,
            // Key identifiers must not be critical.
            (14 | 35, _) if extension.critical => return None,
            // Key identifiers, revocation lists and policies do not change the result.
            (14 | 31..=33 | 35 | 54, _) => {}
            _ => return Some(false),
        }
        Some(true)
    }

    pub(super) fn allow(&self, purpose: CertificatePurpose) -> bool {
        !self.excluded_purposes.contains(&purpose)
    }
}

/// The content of a DER element, without its tag and length.
pub(super) fn content(der: &[u8]) -> Option<&[u8]> {
    Any::from_der(der).ok().map(|(_, element)| element.data)
}

/// The contents of the elements of a sequence.
fn elements(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut all) = (content(sequence)?, Vec::new());
    while !rest.is_empty() {
        let (after, element) = Any::from_der(rest).ok()?;
        all.push(element.data);
        rest = after;
    }
    Some(all)
}

/// The bytes of a bit string that has whole bytes.
fn whole_bytes(content: &[u8]) -> Option<&[u8]> {
    content.strip_prefix(&[0])
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, DistinguishedName, DnType, DnValue, IsCa, KeyPair, date_time_ymd,
    };

    use super::*;
    use crate::base::prng::Prng;

    fn certificate(change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.distinguished_name = DistinguishedName::new();
        params.not_before = date_time_ymd(2024, 2, 29);
        params.not_after = date_time_ymd(2051, 1, 2);
        change(&mut params);
        let key = KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("a certificate").der().to_vec()
    }

    const OBJECT_IDENTIFIER: u8 = 0x06;
    const UTF8_STRING: u8 = 0x0c;
    const SEQUENCE: u8 = 0x30;
    const SET: u8 = 0x31;
    /// Object identifier 2.5.4.3.
    const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];

    fn element(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, content.len() as u8], content].concat()
    }

    fn common_name(der: &[u8]) -> Option<String> {
        Certificate::read(der).expect("a certificate").common_name()
    }

    #[test]
    fn names_and_dates_are_read() {
        let der = certificate(|params| {
            params.distinguished_name.push(DnType::OrganizationName, "system:masters");
            params.distinguished_name.push(DnType::CommonName, "kube-apiserver-etcd-client");
        });
        let read = Certificate::read(&der).expect("a certificate");
        assert_eq!((read.not_before, read.not_after), (1_709_164_800, 2_556_230_400));
        assert_eq!(read.common_name().as_deref(), Some("kube-apiserver-etcd-client"));
        assert_eq!(common_name(&certificate(|_| ())), None);
        let printable = certificate(|params| {
            let name = DnValue::PrintableString("root".try_into().expect("printable"));
            params.distinguished_name.push(DnType::CommonName, name);
        });
        assert_eq!(common_name(&printable).as_deref(), Some("root"));
    }

    #[test]
    fn a_subject_with_several_common_names_has_none() {
        let name = |text: &str| {
            let kind = element(OBJECT_IDENTIFIER, COMMON_NAME);
            let part = [kind, element(UTF8_STRING, text.as_bytes())].concat();
            element(SET, &element(SEQUENCE, &part))
        };
        let read = |names: &[u8]| {
            let subject = element(SEQUENCE, names);
            Certificate { subject: &subject, ..Certificate::default() }.common_name()
        };
        assert_eq!(read(&name("a")), Some("a".to_owned()));
        assert_eq!(read(&[name("a"), name("root")].concat()), None);
        assert_eq!(read(&[name(""), name("root")].concat()), None);
    }

    #[test]
    fn a_malformed_list_of_excluded_names_is_refused() {
        let subtree = element(SEQUENCE, &element(0x82, b"example.org"));
        for (excluded, is_read) in [(subtree.clone(), true), (element(SET, b"x"), false)] {
            let lists = [element(0xa0, &subtree), element(0xa1, &excluded)].concat();
            let value = element(SEQUENCE, &lists);
            let extension = rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 30], value);
            let der = certificate(|params| params.custom_extensions.push(extension));
            assert_eq!(Certificate::read(&der).is_some(), is_read);
        }
    }

    #[test]
    fn malformed_bytes_are_refused_without_a_panic() {
        let der = certificate(|params| {
            params.distinguished_name.push(DnType::CommonName, "x");
            params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(3));
            let names = ["a.example.org", "10.0.0.1"].map(str::to_owned);
            params.subject_alt_names =
                CertificateParams::new(names.to_vec()).expect("names").subject_alt_names;
            let part = rcgen::GeneralSubtree::DnsName("example.org".to_owned());
            params.name_constraints = Some(rcgen::NameConstraints {
                permitted_subtrees: vec![part],
                excluded_subtrees: Vec::new(),
            });
        });
        for end in 0..der.len() {
            assert!(Certificate::read(&der[..end]).is_none(), "cut at {end}");
        }
        assert!(Certificate::read(&[der.as_slice(), &[0]].concat()).is_none(), "trailing bytes");
        let mut prng = Prng::new(7);
        for _ in 0..100_000 {
            let mut hostile = der.clone();
            for _ in 0..=prng.below(3) {
                let at = prng.below(der.len() as u64) as usize;
                hostile[at] = prng.below(256) as u8;
            }
            if let Some(read) = Certificate::read(&hostile) {
                let _ = read.common_name();
                let _ = read.extensions.constraints.first_forbidden(read.names());
            }
        }
    }
}
