//! SRV and PTR records in an answer of DNS (RFC 1035 and RFC 2782).

/// The number of the record type.
pub const TYPE_SRV: u16 = 33;
/// The type of an address's names.
pub const TYPE_PTR: u16 = 12;
/// The number of the Internet's class.
pub const CLASS_IN: u16 = 1;
/// Longest name as a text. An answer with a longer one is refused.
const NAME_BYTES_MAX: usize = 253;
/// Most labels and pointers of a name. An answer with more is refused, since pointers can loop.
const NAME_PARTS_MAX: usize = 256;
/// The flag of an answer that lacks records.
const TRUNCATED: u16 = 0x0200;

/// One server. Records sort by their priority first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SrvRecord {
    /// Clients try lower numbers first.
    pub priority: u16,
    /// The host's name, without the last dot.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The SRV records of an answer, sorted. `None` if it is malformed or incomplete.
#[must_use]
pub fn records(message: &[u8]) -> Option<Vec<SrvRecord>> {
    let record = |(data, host)| {
        Some(SrvRecord {
            priority: number_at(message, data)?,
            host,
            port: number_at(message, data + 4)?,
        })
    };
    let records = targets(message, TYPE_SRV, 6)?.into_iter().map(record);
    let mut records = records.collect::<Option<Vec<_>>>()?;
    records.sort_unstable();
    Some(records)
}

/// The names of the PTR records of an answer. `None` if it is malformed or incomplete.
#[must_use]
pub fn pointers(message: &[u8]) -> Option<Vec<String>> {
    Some(targets(message, TYPE_PTR, 0)?.into_iter().map(|(_, host)| host).collect())
}

fn number_at(message: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_be_bytes(*message.get(at..)?.first_chunk()?))
}

/// Of each record of a type: the offset of its data, and the name that stands `skip` bytes into it.
fn targets(message: &[u8], kind: u16, skip: usize) -> Option<Vec<(usize, String)>> {
    let number = |at: usize| number_at(message, at);
    if number(2)? & TRUNCATED != 0 {
        return None;
    }
    let mut at = 12;
    for _ in 0..number(4)? {
        // A question: name, type, class.
        at = name(message, at)?.1 + 4;
    }
    let mut records = Vec::new();
    for _ in 0..number(6)? {
        // An answer: name, type, class, time to live, length, data.
        let head = name(message, at)?.1;
        let data = head + 10;
        at = data + usize::from(number(head + 8)?);
        if (number(head)?, number(head + 2)?) != (kind, CLASS_IN) {
            continue;
        }
        let (host, end) = name(message, data + skip)?;
        let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
        if end != at || !host.iter().all(is_plain) {
            return None;
        }
        // The root as a target says that there is no such service.
        if !host.is_empty() {
            records.push((data, String::from_utf8(host).ok()?));
        }
    }
    Some(records)
}

/// The name that begins at an offset, and the offset of what follows it.
fn name(message: &[u8], mut at: usize) -> Option<(Vec<u8>, usize)> {
    let (mut name, mut end) = (Vec::new(), None);
    for _ in 0..NAME_PARTS_MAX {
        match usize::from(*message.get(at)?) {
            0 => return Some((name, end.unwrap_or(at + 1))),
            length @ 1..0x40 => {
                if !name.is_empty() {
                    name.push(b'.');
                }
                name.extend_from_slice(message.get(at + 1..=at + length)?);
                at += 1 + length;
            }
            high @ 0xc0.. => {
                end.get_or_insert(at + 2);
                at = ((high & 0x3f) << 8) | usize::from(*message.get(at + 1)?);
            }
            _ => return None,
        }
        if name.len() > NAME_BYTES_MAX {
            return None;
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    /// An answer about `_s.test` with an alias, and a record for each target.
    fn answer(targets: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![0, 0, 0x81, 0x80, 0, 1, 0, 1 + targets.len() as u8, 0, 0, 0, 0];
        bytes.extend(b"\x02_s\x04test\0\0\x21\0\x01");
        bytes.extend([0xc0, 12, 0, 5, 0, 1, 0, 0, 0, 0, 0, 2, 0xc0, 15]);
        for target in targets {
            bytes.extend([0xc0, 15, 0, 33, 0, 1, 0, 0, 0, 0, 0, 6 + target.len() as u8]);
            bytes.extend([0, 7, 0, 0, 9, 76]);
            bytes.extend(*target);
        }
        bytes
    }

    #[test]
    fn all_names_of_an_address_are_read() {
        let mut bytes = answer(&[]);
        bytes[7] = 3;
        for label in *b"ab" {
            bytes.extend([0xc0, 15, 0, 12, 0, 1, 0, 0, 0, 0, 0, 4, 1, label, 0xc0, 15]);
        }
        assert_eq!(pointers(&bytes), Some(vec!["a.test".to_owned(), "b.test".to_owned()]));
    }

    #[test]
    fn records_are_read_with_and_without_pointers() {
        let record = |host: &str| SrvRecord { priority: 7, host: host.to_owned(), port: 2380 };
        let whole = answer(&[b"\x01b\xc0\x0f", b"\0", b"\x01a\x04test\0"]);
        assert_eq!(records(&whole), Some(vec![record("a.test"), record("b.test")]));
        assert!((0..whole.len()).all(|end| records(&whole[..end]).is_none()));
    }

    #[test]
    fn loops_odd_names_and_truncated_answers_are_refused() {
        let own = answer(&[b""]).len() as u8;
        let targets: [&[u8]; 4] = [&[0xc0, own], &[1, b'a', 0xc0, own], b"\x03a,b\0", b"\x01a\0\0"];
        for target in targets {
            assert_eq!(records(&answer(&[target])), None, "{target:?}");
        }
        let mut truncated = answer(&[b"\x01a\0"]);
        truncated[2] |= 2;
        assert_eq!(records(&truncated), None);
    }

    #[test]
    fn damaged_answers_cause_no_panic() {
        let whole = answer(&[b"\x01b\xc0\x0f", b"\x01a\x04test\0"]);
        let mut accepted = 0;
        for seed in 0..50_000 {
            let (mut prng, mut bytes) = (Prng::new(seed), whole.clone());
            for _ in 0..=prng.below(5) {
                let at = prng.below(bytes.len() as u64) as usize;
                match prng.below(8) {
                    0 => bytes.truncate(at + 1),
                    1 => bytes.insert(at, 0xc0),
                    2 => bytes[at] = 0xc0,
                    _ => bytes[at] = prng.next_u64() as u8,
                }
            }
            for SrvRecord { host, port, .. } in records(&bytes).unwrap_or_default() {
                let url = crate::config::Url::parse(&format!("http://{host}:{port}"));
                assert!(url.is_ok_and(|url| url.host() == host), "seed {seed}");
                accepted += 1;
            }
        }
        assert!(accepted > 1_000, "only {accepted} records were accepted");
    }
}
