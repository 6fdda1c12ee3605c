//! Reads one X.509 certificate. A malformed one is refused as a whole.

use std::collections::BTreeSet;

use super::der::{
    BIT_STRING, BOOLEAN, DerReader, IA5_STRING, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING,
    PRINTABLE_STRING, SEQUENCE, SET, T61_STRING, UTF8_STRING, boolean, date, field, group, number,
    whole_bytes,
};
use super::names::{Constraints, Name, read_names};

/// Object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// Object identifiers of the standard's extensions: 2.5.29 and one more number.
const STANDARD: [u8; 2] = [0x55, 0x1d];
/// 1.3.6.1.5.5.7.1.1
const AUTHORITY_ACCESS: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 1, 1];
/// 2.5.29.37.0
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 37, 0];

/// What a certificate is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum CertificatePurpose {
    /// To authenticate a server.
    Server,
    /// To authenticate a client.
    Client,
}

impl CertificatePurpose {
    /// Object identifiers 1.3.6.1.5.5.7.3.1 and 1.3.6.1.5.5.7.3.2.
    fn identifier(self) -> &'static [u8] {
        match self {
            CertificatePurpose::Server => &[0x2b, 6, 1, 5, 5, 7, 3, 1],
            CertificatePurpose::Client => &[0x2b, 6, 1, 5, 5, 7, 3, 2],
        }
    }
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
    pub(super) version: usize,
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
    /// Object identifiers of the extended key usages. Empty: any use.
    purposes: Vec<&'a [u8]>,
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
        let mut outer = DerReader(der);
        let mut parts = DerReader(outer.take(SEQUENCE)?);
        let signed_part = parts.element(SEQUENCE)?;
        let signature_algorithm = parts.take(SEQUENCE)?;
        let signature = whole_bytes(parts.take(BIT_STRING)?)?;
        let mut body = DerReader(signed_part.content);
        let version = match body.take_if(group(0))? {
            Some(version) => {
                number(DerReader(version).take(INTEGER)?).filter(|version| *version < 3)?
            }
            None => 0,
        };
        let serial = body.take(INTEGER)?;
        let is_same = body.take(SEQUENCE)? == signature_algorithm;
        // Programs disagree about the value of a negative serial number.
        if !outer.is_empty() || !is_same || serial.first().is_none_or(|first| *first > 0x7f) {
            return None;
        }
        let issuer = body.element(SEQUENCE)?.whole;
        let mut validity = DerReader(body.take(SEQUENCE)?);
        let (not_before, not_after) = (date(validity.next()?)?, date(validity.next()?)?);
        let subject = body.element(SEQUENCE)?.whole;
        let key_info = body.element(SEQUENCE)?;
        let mut key_parts = DerReader(key_info.content);
        Some(Certificate {
            der,
            signed_part: signed_part.whole,
            signature,
            signature_algorithm,
            version,
            serial,
            issuer,
            subject,
            not_before,
            not_after,
            key_info: key_info.whole,
            key_algorithm: key_parts.take(SEQUENCE)?,
            key: whole_bytes(key_parts.take(BIT_STRING)?)?,
            extensions: Extensions::read(body, version)?,
        })
    }

    pub(in super::super) fn names(&self) -> &[Name<'a>] {
        &self.extensions.names
    }

    /// The common name of the subject, if there is exactly one and it is text.
    pub(in super::super) fn common_name(&self) -> Option<String> {
        let mut subject = DerReader(DerReader(self.subject).take(SEQUENCE)?);
        let mut found = None;
        while !subject.is_empty() {
            let mut parts = DerReader(subject.take(SET)?);
            while !parts.is_empty() {
                let mut part = DerReader(parts.take(SEQUENCE)?);
                if part.take(OBJECT_IDENTIFIER)? != COMMON_NAME {
                    continue;
                }
                if found.is_some() {
                    return None;
                }
                let name = part.next()?;
                let is_text = match name.tag {
                    UTF8_STRING => true,
                    // These encodings agree with UTF-8 only in ASCII.
                    PRINTABLE_STRING | IA5_STRING | T61_STRING => name.content.is_ascii(),
                    _ => false,
                };
                found = Some(name.content).filter(|name| is_text && !name.is_empty());
                found?;
            }
        }
        String::from_utf8(found?.to_vec()).ok()
    }
}

impl<'a> Extensions<'a> {
    /// Reads the fields after the public key.
    fn read(mut body: DerReader<'a>, version: usize) -> Option<Extensions<'a>> {
        let mut extensions = Extensions::default();
        if version > 0 {
            // Unique identifiers of issuer and subject.
            body.take_if(field(1))?;
            body.take_if(field(2))?;
        }
        let list = if version == 2 { body.take_if(group(3))? } else { None };
        let Some(list) = list else { return Some(extensions) };
        let mut list = DerReader(DerReader(list).take(SEQUENCE)?);
        let mut seen = BTreeSet::new();
        while !list.is_empty() {
            let mut extension = DerReader(list.take(SEQUENCE)?);
            let identifier = extension.take(OBJECT_IDENTIFIER)?;
            let is_critical = extension.take_if(BOOLEAN)?.map_or(Some(false), boolean)?;
            let value = extension.take(OCTET_STRING)?;
            if !seen.insert(identifier) {
                return None;
            }
            let is_known = extensions.add(identifier, is_critical, value)?;
            extensions.has_unknown |= is_critical && !is_known;
        }
        Some(extensions)
    }

    /// Reads one extension. Returns whether it is supported.
    fn add(&mut self, identifier: &[u8], is_critical: bool, value: &'a [u8]) -> Option<bool> {
        let kind = match identifier {
            AUTHORITY_ACCESS => return (!is_critical).then_some(true),
            [first, second, kind] if [*first, *second] == STANDARD => *kind,
            _ => return Some(false),
        };
        let mut value = DerReader(value);
        match kind {
            // Key identifiers must not be critical.
            14 | 35 if is_critical => return None,
            15 => {
                let bits = value.take(BIT_STRING)?.get(1..)?;
                let signs = bits.first().is_some_and(|first| first & 0x04 != 0);
                self.excludes_signing = !signs && bits.iter().any(|byte| *byte != 0);
            }
            17 => {
                self.encoded_names = Some(value.0);
                self.names = read_names(value.0)?;
                return Some(!self.names.is_empty());
            }
            19 => {
                let mut parts = DerReader(value.take(SEQUENCE)?);
                self.is_authority = Some(parts.take_if(BOOLEAN)?.map_or(Some(false), boolean)?);
                if let Some(digits) = parts.take_if(INTEGER)? {
                    self.intermediates_max = Some(number(digits)?);
                }
            }
            30 => {
                self.constraints = Constraints::read(value.0)?;
                return Some(!self.constraints.has_unsupported);
            }
            36 => {
                let mut parts = DerReader(value.take(SEQUENCE)?);
                self.requires_policies = parts.take_if(field(0))?.is_some();
            }
            37 => {
                let mut list = DerReader(value.take(SEQUENCE)?);
                while !list.is_empty() {
                    self.purposes.push(list.take(OBJECT_IDENTIFIER)?);
                }
            }
            // Key identifiers, revocation lists and policies do not change the result.
            14 | 31..=33 | 35 | 54 => {}
            _ => return Some(false),
        }
        Some(true)
    }

    pub(super) fn allow(&self, purpose: CertificatePurpose) -> bool {
        let fits = |found: &&[u8]| *found == ANY_PURPOSE || *found == purpose.identifier();
        self.purposes.is_empty() || self.purposes.iter().any(fits)
    }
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
        let element = |tag: u8, content: &[u8]| [&[tag, content.len() as u8], content].concat();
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
