//! Names in certificates: whether they match a host, and whether an authority may sign for them.

use std::net::IpAddr;

use rustls::pki_types::ServerName;
use x509_parser::asn1_rs::Tag;
use x509_parser::extensions::{GeneralName, GeneralSubtree};

/// Names of a certificate times constraints of an authority above it. More: it is refused.
const NAME_COMPARISONS_MAX: usize = 250_000;

/// A name in a certificate, or a subtree of names in a constraint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in super::super) enum Name<'a> {
    Mail(&'a str),
    Dns(&'a str),
    Uri(&'a str),
    /// 4 or 16 bytes. In a constraint the mask follows.
    Address(&'a [u8]),
}

impl std::fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Name::Mail(text) | Name::Dns(text) | Name::Uri(text) => f.write_str(text),
            Name::Address(bytes) => match address(bytes) {
                Some(address) => address.fmt(f),
                None => f.write_str("an address"),
            },
        }
    }
}

impl<'a> Name<'a> {
    /// Returns `None` for a malformed name, and `Some(None)` for one of an unsupported type.
    fn read(name: &GeneralName<'a>) -> Option<Option<Name<'a>>> {
        let ascii = |text: &'a str| text.is_ascii().then_some(text);
        Some(Some(match *name {
            GeneralName::RFC822Name(text) => Name::Mail(ascii(text)?),
            GeneralName::DNSName(text) => Name::Dns(ascii(text)?),
            GeneralName::URI(text) => Name::Uri(ascii(text)?),
            GeneralName::IPAddress(bytes) => Name::Address(bytes),
            // One of the three kinds of text, and no UTF-8.
            GeneralName::Invalid(Tag(1 | 2 | 6), _) => return None,
            _ => return Some(None),
        }))
    }
}

/// The supported ones of a certificate's names. Returns `None` if one is malformed.
pub(super) fn read_names<'a>(list: &[GeneralName<'a>]) -> Option<Vec<Name<'a>>> {
    let mut names = Vec::new();
    for name in list {
        match Name::read(name)? {
            Some(Name::Address(bytes)) if !matches!(bytes.len(), 4 | 16) => return None,
            Some(name) => names.push(name),
            None => {}
        }
    }
    Some(names)
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    four.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether one of the names matches the host. Common names do not count.
pub(in super::super) fn matches_host(names: &[Name<'_>], host: &ServerName<'_>) -> bool {
    let host = match host {
        ServerName::DnsName(host) => host.as_ref(),
        ServerName::IpAddress(host) => {
            let host = IpAddr::from(*host).to_canonical();
            return names.iter().any(|name| {
                let Name::Address(bytes) = name else { return false };
                address(bytes).is_some_and(|address| address.to_canonical() == host)
            });
        }
        _ => return false,
    };
    let host = host.strip_suffix('.').unwrap_or(host);
    names.iter().any(|name| match name {
        Name::Dns(name) => is_match(name, host),
        _ => false,
    })
}

/// Whether a name matches the host. Its first label may be `*`.
fn is_match(name: &str, host: &str) -> bool {
    if name.eq_ignore_ascii_case(host) {
        return true;
    }
    let (Some(below), Some((first, rest))) = (name.strip_prefix("*."), host.split_once('.')) else {
        return false;
    };
    !first.is_empty() && below.eq_ignore_ascii_case(rest)
}

/// The names for which an authority may sign.
#[derive(Clone, Debug, Default)]
pub(super) struct Constraints<'a> {
    permitted: Vec<Name<'a>>,
    excluded: Vec<Name<'a>>,
    /// There are constraints of an unsupported type.
    pub(super) has_unsupported: bool,
}

impl<'a> Constraints<'a> {
    pub(super) fn read(
        permitted: &[GeneralSubtree<'a>],
        excluded: &[GeneralSubtree<'a>],
    ) -> Option<Constraints<'a>> {
        let mut constraints = Constraints::default();
        constraints.permitted = constraints.subtrees(permitted)?;
        constraints.excluded = constraints.subtrees(excluded)?;
        (constraints.has_unsupported || !constraints.is_empty()).then_some(constraints)
    }

    fn subtrees(&mut self, list: &[GeneralSubtree<'a>]) -> Option<Vec<Name<'a>>> {
        let mut subtrees = Vec::new();
        for subtree in list {
            match Name::read(&subtree.base)? {
                Some(subtree) if is_subtree(subtree) => subtrees.push(subtree),
                Some(_) => return None,
                None => self.has_unsupported = true,
            }
        }
        Some(subtrees)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.permitted.is_empty() && self.excluded.is_empty()
    }

    /// The first of the names for which the authority may not sign.
    pub(super) fn first_forbidden<'n>(&self, names: &[Name<'n>]) -> Option<Name<'n>> {
        if self.is_empty() {
            return None;
        }
        let subtrees = self.permitted.len() + self.excluded.len();
        if names.len().saturating_mul(subtrees) > NAME_COMPARISONS_MAX {
            return names.first().copied();
        }
        names.iter().copied().find(|name| !self.allow(*name))
    }

    fn allow(&self, name: Name<'_>) -> bool {
        if !is_comparable(name) {
            return false;
        }
        let is_alike =
            |subtree: &&Name<'_>| std::mem::discriminant(*subtree) == std::mem::discriminant(&name);
        let mut permitted = self.permitted.iter().filter(is_alike).peekable();
        let is_permitted =
            permitted.peek().is_none() || permitted.any(|subtree| is_within(name, *subtree));
        is_permitted
            && !self
                .excluded
                .iter()
                .any(|subtree| is_within(name, *subtree) || includes(name, *subtree))
    }
}

/// Whether a constraint is well-formed.
fn is_subtree(subtree: Name<'_>) -> bool {
    match subtree {
        Name::Dns(domain) => is_domain_subtree(domain),
        Name::Uri(domain) => is_domain_subtree(domain) && domain.parse::<IpAddr>().is_err(),
        Name::Mail(text) if text.contains('@') => mailbox(text).is_some(),
        Name::Mail(domain) => is_domain_subtree(domain),
        Name::Address(bytes) => {
            let mask = &bytes[bytes.len() / 2..];
            let ones: u32 = mask.iter().map(|byte| byte.leading_ones()).sum();
            let all: u32 = mask.iter().map(|byte| byte.count_ones()).sum();
            // After the first zero bit all others are zero.
            let first_zero = mask.iter().position(|byte| *byte != 0xff).unwrap_or(mask.len());
            let is_mask = ones == all && mask.iter().skip(first_zero + 1).all(|byte| *byte == 0);
            matches!(bytes.len(), 8 | 32) && is_mask
        }
    }
}

/// A domain in a constraint may be empty: it includes all. If it begins with a dot, it includes
/// only the names below it.
fn is_domain_subtree(domain: &str) -> bool {
    domain.is_empty() || is_domain(domain.strip_prefix('.').unwrap_or(domain))
}

fn is_domain(domain: &str) -> bool {
    domain.split('.').all(|label| !label.is_empty() && label.bytes().all(|b| b.is_ascii_graphic()))
}

/// Whether a name can be compared with constraints. If it cannot, no authority may sign for it.
fn is_comparable(name: Name<'_>) -> bool {
    match name {
        Name::Dns(domain) => is_domain(domain),
        Name::Uri(uri) => host_of(uri).is_some(),
        Name::Mail(text) => mailbox(text).is_some(),
        Name::Address(_) => true,
    }
}

/// The local part and the domain of an address. Quoted local parts are not supported.
fn mailbox(text: &str) -> Option<(&str, &str)> {
    let (local, domain) = text.split_once('@')?;
    let is_plain = !local.is_empty() && !local.contains(['"', '\\', ' ']);
    (is_plain && is_domain(domain)).then_some((local, domain))
}

/// The host of a URI, if it is a domain.
fn host_of(uri: &str) -> Option<String> {
    let uri: http::Uri = uri.parse().ok()?;
    let host = uri.host().filter(|_| uri.scheme().is_some())?;
    let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
    (!is_address && is_domain(host)).then(|| host.to_owned())
}

fn is_within(name: Name<'_>, subtree: Name<'_>) -> bool {
    match (name, subtree) {
        (Name::Dns(name), Name::Dns(subtree)) => is_below(name, subtree),
        (Name::Uri(uri), Name::Uri(subtree)) => {
            host_of(uri).is_none_or(|host| is_below(&host, subtree))
        }
        (Name::Mail(name), Name::Mail(subtree)) => match (mailbox(name), mailbox(subtree)) {
            (Some((local, domain)), Some((of_subtree, domain_of_subtree))) => {
                local == of_subtree && domain.eq_ignore_ascii_case(domain_of_subtree)
            }
            (Some((_, domain)), None) => is_below(domain, subtree),
            (None, _) => true,
        },
        (Name::Address(name), Name::Address(subtree)) if subtree.len() == 2 * name.len() => {
            let (net, mask) = subtree.split_at(name.len());
            name.iter().zip(net).zip(mask).all(|((a, b), mask)| a & mask == b & mask)
        }
        _ => false,
    }
}

/// Whether a domain is the one of the constraint, or below it.
fn is_below(domain: &str, subtree: &str) -> bool {
    let Some(at) = domain.len().checked_sub(subtree.len()) else { return false };
    let (head, tail) = domain.as_bytes().split_at(at);
    let is_whole_label = subtree.is_empty() || subtree.starts_with('.') || head.is_empty();
    tail.eq_ignore_ascii_case(subtree.as_bytes()) && (is_whole_label || head.ends_with(b"."))
}

/// Whether a wildcard name also matches the domain of the constraint.
fn includes(name: Name<'_>, subtree: Name<'_>) -> bool {
    let (Name::Dns(name), Name::Dns(subtree)) = (name, subtree) else { return false };
    let (Some(below), Some((_, rest))) = (name.strip_prefix("*."), subtree.split_once('.')) else {
        return false;
    };
    below.eq_ignore_ascii_case(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_or_an_address_matches_the_host() {
        for (name, host, expect) in [
            ("a.example.org", "A.example.org", true),
            ("a.example.org", "a.example.org.", true),
            ("a.example.org", "b.example.org", false),
            ("*.example.org", "a.example.org", true),
            ("*.example.org", "b.a.example.org", false),
            ("*.example.org", "example.org", false),
            ("a*.example.org", "ab.example.org", false),
            ("a.*.org", "a.example.org", false),
            ("*", "localhost", false),
            ("my_host", "my_host", true),
        ] {
            let server = ServerName::try_from(host).expect("a name");
            assert_eq!(matches_host(&[Name::Dns(name)], &server), expect, "{name} for {host}");
        }
        let address =
            |text: &str| ServerName::IpAddress(text.parse::<IpAddr>().expect("one").into());
        let names = [Name::Dns("10.0.0.1"), Name::Address(&[10, 0, 0, 2])];
        assert!(matches_host(&names, &address("10.0.0.2")));
        assert!(matches_host(&names, &address("::ffff:10.0.0.2")));
        assert!(!matches_host(&names, &address("10.0.0.1")), "a text is no address");
    }

    #[test]
    fn constraints_apply_to_names_of_their_type() {
        let (org, dotted) = (Name::Dns("example.org"), Name::Dns(".example.org"));
        let (net, mail) =
            (Name::Address(&[10, 0, 0, 0, 255, 0, 0, 0]), Name::Mail("a@example.org"));
        let uri = Name::Uri("example.org");
        for (subtree, name, is_permitted, is_excluded) in [
            (org, Name::Dns("example.org"), true, true),
            (org, Name::Dns("a.Example.org"), true, true),
            (org, Name::Dns("an-example.org"), false, false),
            (org, Name::Dns("*.org"), false, true),
            (org, Name::Dns("trailing.example.org."), false, true),
            (dotted, Name::Dns("a.example.org"), true, true),
            (dotted, Name::Dns("example.org"), false, false),
            (Name::Dns(""), Name::Dns("a"), true, true),
            (net, Name::Address(&[10, 1, 2, 3]), true, true),
            (net, Name::Address(&[11, 1, 2, 3]), false, false),
            (net, Name::Address(&[10; 16]), false, false),
            (org, Name::Address(&[10, 1, 2, 3]), true, false),
            (mail, Name::Mail("a@EXAMPLE.org"), true, true),
            (mail, Name::Mail("b@example.org"), false, false),
            (mail, Name::Mail("\"a\"@example.org"), false, true),
            (Name::Mail("example.org"), Name::Mail("b@example.org"), true, true),
            (uri, Name::Uri("spiffe://a.example.org/x"), true, true),
            (uri, Name::Uri("spiffe://example.com/x"), false, false),
            (uri, Name::Uri("https://10.0.0.1/"), false, true),
            (uri, Name::Uri("urn:x"), false, true),
        ] {
            assert!(is_subtree(subtree), "{subtree:?}");
            let permits = Constraints { permitted: vec![subtree], ..Constraints::default() };
            assert_eq!(
                permits.first_forbidden(&[name]).is_none(),
                is_permitted,
                "{subtree:?}: {name:?}"
            );
            let excludes = Constraints { excluded: vec![subtree], ..Constraints::default() };
            assert_eq!(
                excludes.first_forbidden(&[name]).is_some(),
                is_excluded,
                "not {subtree:?}: {name:?}"
            );
        }
        let many = Constraints { permitted: vec![org; 1_000], ..Constraints::default() };
        assert!(many.first_forbidden(&[org; 1_000]).is_some(), "too much work");
    }

    #[test]
    fn ambiguous_constraints_are_malformed() {
        for subtree in [
            Name::Dns("example.org."),
            Name::Dns("a..b"),
            Name::Dns("a b"),
            Name::Uri("10.0.0.1"),
            Name::Mail("@example.org"),
            Name::Address(&[10, 0, 0, 0]),
            Name::Address(&[10, 0, 0, 0, 255, 0, 255, 0]),
            Name::Address(&[10, 0, 0, 0, 0xfd, 0, 0, 0]),
        ] {
            assert!(!is_subtree(subtree), "{subtree:?}");
        }
    }
}
