//! The identity file: a few lines of text, so that a person can read it, and their checksum.
//!
//! ```text
//! ringbolt data directory
//! format 1
//! data-dir-id 0f5c...          32 hex digits, drawn when the directory was made
//! cluster-id cdf818194e3a8c32
//! member-id 8e9e05c52164694d
//! peer-urls http://localhost:2380
//! shards 1
//! key-hash-seed 81f0...        16 hex digits
//! founder 8e9e05c52164694d http://localhost:2380 default      format 2: each member of the cluster
//! copied 4be1... 77a0...       format 2, if the store was copied: number of the copy, store's id
//! birth 9c41...                format 2, if the cluster was restored: names the snapshot
//! joined                       format 2, if the member came later: its first store is a copy
//! crc32c 5d2e66aa              of everything above
//! ```
//!
//! A member that is alone has format 1, which releases before this one read too.

use crate::base::MemberId;
use crate::base::crc::crc32c;
use crate::base::limits::SHARDS_MAX;
use crate::config::Founder;

const TITLE: &str = "ringbolt data directory";
/// The format of a member that is alone, and of one that founded its cluster with others.
const ALONE: u32 = 1;
const FOUNDERS: u32 = 2;

/// The identity that a member gets when its directory is made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewMember {
    /// The group's ID.
    pub cluster_id: u64,
    /// The member's ID.
    pub member_id: MemberId,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Shards of its keyspace.
    pub shards: u16,
    /// All members that found the cluster, if there are others.
    pub founders: Vec<Founder>,
    /// Whether the cluster was there before. Then `founders` are members that it had at that time.
    pub has_joined: bool,
}

/// A member's identity. It is stored in its directory and never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// Tells this directory from every other, also from a copy of it made again.
    pub data_dir_id: u128,
    /// The group, the member, its shards.
    pub member: NewMember,
    /// Seed of the hash that gives keys to shards.
    pub key_hash_seed: u64,
    /// Where the store comes from, if it is not this member's own.
    pub copied: Option<Copied>,
    /// Names the snapshot from which the members of the cluster were restored; 0: none.
    pub birth: u64,
}

/// A store that was copied from another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copied {
    /// Names the copy.
    pub(super) number: u64,
    /// The store's id, which is part of each page.
    pub(super) store: u128,
}

impl Identity {
    /// A new identity from random bytes.
    pub(super) fn new(member: NewMember, random: [u8; 24]) -> Identity {
        let mut id = [0; 16];
        id.copy_from_slice(&random[..16]);
        let mut seed = [0; 8];
        seed.copy_from_slice(&random[16..]);
        Identity {
            data_dir_id: u128::from_le_bytes(id),
            member,
            key_hash_seed: u64::from_le_bytes(seed),
            copied: None,
            birth: 0,
        }
    }

    /// The id that the store's pages have.
    #[must_use]
    pub fn store_id(&self) -> u128 {
        self.copied.map_or(self.data_dir_id, |copied| copied.store)
    }

    /// The file's text.
    pub(super) fn text(&self) -> String {
        let NewMember { cluster_id, member_id, peer_urls, shards, founders, has_joined } =
            &self.member;
        let is_alone = founders.is_empty() && self.copied.is_none() && self.birth == 0;
        let format = if is_alone { ALONE } else { FOUNDERS };
        let mut body = format!(
            "{TITLE}\nformat {format}\ndata-dir-id {:032x}\ncluster-id {cluster_id:016x}\n\
             member-id {member_id:016x}\npeer-urls {}\nshards {shards}\nkey-hash-seed {:016x}\n",
            self.data_dir_id,
            peer_urls.join(","),
            self.key_hash_seed,
        );
        for Founder { id, peer_urls, name } in founders {
            body += &format!("founder {id:016x} {} {name}\n", peer_urls.join(","));
        }
        if let Some(Copied { number, store }) = self.copied {
            body += &format!("copied {number:016x} {store:032x}\n");
        }
        if self.birth != 0 {
            body += &format!("birth {:016x}\n", self.birth);
        }
        if *has_joined {
            body += "joined\n";
        }
        let crc = crc32c(body.as_bytes());
        format!("{body}crc32c {crc:08x}\n")
    }

    /// Reads the file's text.
    pub(super) fn read(text: &str) -> Result<Identity, String> {
        let mut lines = text.lines();
        if lines.next() != Some(TITLE) {
            return Err("this is no identity file of Ringbolt".to_owned());
        }
        // The format comes before the checksum: a later one may compute it differently.
        let format: u32 = number(field(&mut lines, "format")?, 10)?;
        if format > FOUNDERS {
            return Err(format!(
                "the data directory has format {format}, and this version of Ringbolt knows none \
                 above {FOUNDERS}: start the newer version"
            ));
        }
        let body_end = text.rfind("crc32c ").ok_or_else(damaged)?;
        let (body, last) = text.split_at(body_end);
        let crc: u32 = number(field(&mut last.lines(), "crc32c")?, 16)?;
        if format < ALONE || crc32c(body.as_bytes()) != crc {
            return Err(damaged());
        }
        let data_dir_id = number(field(&mut lines, "data-dir-id")?, 16)?;
        let cluster_id = number(field(&mut lines, "cluster-id")?, 16)?;
        let member_id = MemberId(number(field(&mut lines, "member-id")?, 16)?);
        let peer_urls = field(&mut lines, "peer-urls")?.split(',').map(str::to_owned).collect();
        let shards: u16 = number(field(&mut lines, "shards")?, 10)?;
        if shards == 0 || shards > SHARDS_MAX {
            return Err(damaged());
        }
        let key_hash_seed = number(field(&mut lines, "key-hash-seed")?, 16)?;
        let mut founders = Vec::new();
        let mut lines = lines.filter(|_| format == FOUNDERS).peekable();
        while let Some(line) = lines.next_if(|line| line.starts_with("founder ")) {
            let mut parts = line.splitn(4, ' ').skip(1);
            let mut part = || parts.next().ok_or_else(damaged);
            let id = MemberId(number(part()?, 16)?);
            let peer_urls = part()?.split(',').map(str::to_owned).collect();
            founders.push(Founder { id, peer_urls, name: part()?.to_owned() });
        }
        let mut optional =
            |name: &str| lines.next_if(|line| line.starts_with(name))?.get(name.len()..);
        let (copied, birth) = (optional("copied "), optional("birth "));
        let has_joined = optional("joined").is_some();
        let birth = birth.map_or(Ok(0), |birth| number(birth, 16))?;
        let copied = copied.map(|line| {
            let (copy, store) = line.split_once(' ').ok_or_else(damaged)?;
            Ok::<Copied, String>(Copied { number: number(copy, 16)?, store: number(store, 16)? })
        });
        let copied = copied.transpose()?;
        let member = NewMember { cluster_id, member_id, peer_urls, shards, founders, has_joined };
        Ok(Identity { data_dir_id, member, key_hash_seed, copied, birth })
    }
}

fn damaged() -> String {
    "the identity file is damaged: restore it from a copy of this data directory".to_owned()
}

/// The value of the next line, which must have this name.
fn field<'a>(lines: &mut std::str::Lines<'a>, name: &str) -> Result<&'a str, String> {
    let line = lines.next().ok_or_else(damaged)?;
    line.strip_prefix(name).and_then(|rest| rest.strip_prefix(' ')).ok_or_else(damaged)
}

fn number<T: TryFrom<u128>>(text: &str, radix: u32) -> Result<T, String> {
    let value = u128::from_str_radix(text, radix).map_err(|_| damaged())?;
    T::try_from(value).map_err(|_| damaged())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        let member = NewMember {
            cluster_id: 0xcdf8_1819_4e3a_8c32,
            member_id: MemberId(7),
            peer_urls: vec!["http://a:1".to_owned(), "http://b:1".to_owned()],
            shards: 4,
            founders: Vec::new(),
            has_joined: false,
        };
        Identity::new(member, *b"0123456789abcdefghijklmn")
    }

    #[test]
    fn what_was_written_reads_back() {
        assert_eq!(Identity::read(&identity().text()), Ok(identity()));
        assert!(identity().text().contains("format 1"));
        let restored = Identity { birth: 9, ..identity() };
        assert_eq!(Identity::read(&restored.text()), Ok(restored));
        let mut founder = identity();
        let name = "of two words".to_owned();
        let one = Founder { id: MemberId(7), peer_urls: vec!["http://a:1".to_owned()], name };
        founder.member.founders =
            vec![one.clone(), Founder { id: MemberId(8), name: String::new(), ..one }];
        assert!(founder.text().contains("format 2"));
        assert_eq!(Identity::read(&founder.text()), Ok(founder.clone()));
        (founder.birth, founder.member.has_joined) = (9, true);
        assert_eq!(Identity::read(&founder.text()), Ok(founder.clone()));
        founder.copied = Some(Copied { number: 5, store: 1 << 100 });
        assert_eq!(Identity::read(&founder.text()), Ok(founder));
    }

    #[test]
    fn every_cut_and_every_changed_byte_is_seen() {
        let text = identity().text();
        for len in 0..text.len() - 1 {
            assert!(Identity::read(&text[..len]).is_err(), "cut to {len}");
        }
        for at in 0..text.len() - 1 {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let changed = String::from_utf8(bytes).expect("ASCII");
            // A hex digit of the sum may change its case and not its value.
            assert_ne!(Identity::read(&changed), Ok(identity()), "byte {at}");
        }
    }

    #[test]
    fn a_newer_format_is_named() {
        let text = identity().text().replace("format 1", "format 3");
        assert!(Identity::read(&text).expect_err("newer").contains("has format 3"));
        assert!(Identity::read("hello").expect_err("foreign").contains("no identity"));
    }
}
