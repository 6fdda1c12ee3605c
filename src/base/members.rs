//! The members of the group as data: what the log and the pages hold of each, and all of them as of
//! one change.
//!
//! ```text
//! member  key: 6 u8, id u64     value: role u8, name, peer URLs, client URLs; none: removed
//! ```
//!
//! A text is its length u32 and its bytes, a list its length u16 and its texts. The id is
//! big-endian, other numbers little-endian. The keys stand in the tree `meta`.
//!
//! The **history ID** tells two clusters apart that were founded with the same flags. A leader
//! draws it once. It is stored as the ID of a removed member, so log, pages and copies carry it,
//! also through releases that do not know it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::MemberId;
use super::canary::{Canary, is_planted};
use super::record::Malformed;

const MEMBER: u8 = 6;
/// IDs with these upper 32 bits are history IDs.
const HISTORY: u64 = 0x6869_7374 << 32;

/// How a member takes part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MemberRole {
    /// It votes.
    #[default]
    Voter,
    /// It follows without a vote, until an operator promotes it.
    Learner,
    /// It follows, and is to vote as soon as it has caught up. Clients see a voter.
    Joining,
}

impl MemberRole {
    const ALL: [MemberRole; 3] = [MemberRole::Voter, MemberRole::Learner, MemberRole::Joining];
}

/// What is known of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// How it takes part.
    pub role: MemberRole,
    /// Its name; empty before its first start.
    pub name: String,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
}

/// One change: a member as it is from here on, or that it is gone for good.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberChange {
    /// The member's ID.
    pub id: MemberId,
    /// `None`: it was removed. Its ID never returns.
    pub member: Option<Member>,
}

impl MemberChange {
    /// The change that gives a cluster its history ID.
    #[must_use]
    pub fn history(random: u32) -> MemberChange {
        MemberChange { id: MemberId(HISTORY | u64::from(random)), member: None }
    }

    /// Whether a member was removed.
    #[must_use]
    pub fn is_removal(&self) -> bool {
        self.member.is_none() && self.id.0 >> 32 != HISTORY >> 32
    }

    /// The entry's key in the tree `meta`.
    #[must_use]
    pub fn key(&self) -> Bytes {
        let mut key = BytesMut::with_capacity(9);
        key.put_u8(MEMBER);
        key.put_u64(self.id.0);
        key.freeze()
    }

    /// The entry's value there.
    #[must_use]
    pub fn value(&self) -> Bytes {
        let mut out = BytesMut::new();
        if let Some(Member { role, name, peer_urls, client_urls }) = &self.member {
            out.put_u8(*role as u8);
            put_text(&mut out, name);
            for urls in [peer_urls, client_urls] {
                out.put_u16_le(u16::try_from(urls.len()).expect("a member has few addresses"));
                urls.iter().for_each(|url| put_text(&mut out, url));
            }
        }
        out.freeze()
    }

    /// Whether a key of `meta` is one of these.
    #[must_use]
    pub fn is_key(key: &[u8]) -> bool {
        key.first() == Some(&MEMBER)
    }

    /// Reads an entry back.
    ///
    /// # Errors
    /// [`Malformed`] says what is wrong with it.
    pub fn decode(key: &[u8], mut value: &[u8]) -> Result<MemberChange, Malformed> {
        let id = key.strip_prefix(&[MEMBER]).and_then(|id| id.try_into().ok());
        let id = MemberId(u64::from_be_bytes(id.ok_or(Malformed("a member without its ID"))?));
        if value.is_empty() {
            return Ok(MemberChange { id, member: None });
        }
        let role = MemberRole::ALL.get(usize::from(value.get_u8()));
        let role = *role.ok_or(Malformed("a member of a role that there is not"))?;
        let name = take_text(&mut value)?;
        let (peer_urls, client_urls) = (take_texts(&mut value)?, take_texts(&mut value)?);
        if !value.is_empty() {
            return Err(Malformed("a member with more than it can have"));
        }
        Ok(MemberChange { id, member: Some(Member { role, name, peer_urls, client_urls }) })
    }
}

/// Whether two history IDs prove that their members are of different clusters.
#[must_use]
pub fn histories_differ(one: u64, other: u64) -> bool {
    one != other && one != 0 && other != 0 && !is_planted(Canary::HistoriesMix)
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u32_le(u32::try_from(text.len()).expect("texts are bounded where they come in"));
    out.put_slice(text.as_bytes());
}

fn take_text(from: &mut &[u8]) -> Result<String, Malformed> {
    let cut = Malformed("a member that is cut off");
    let len = from.try_get_u32_le().map_err(|_| cut)?;
    let (text, rest) = from.split_at_checked(len as usize).ok_or(cut)?;
    *from = rest;
    String::from_utf8(text.to_vec()).map_err(|_| Malformed("a member whose name is no text"))
}

fn take_texts(from: &mut &[u8]) -> Result<Vec<String>, Malformed> {
    let count = from.try_get_u16_le().map_err(|_| Malformed("a member that is cut off"))?;
    (0..count).map(|_| take_text(from)).collect()
}

/// All members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    known: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    /// Whether the log names them. If not, they are those that founded the cluster.
    is_recorded: bool,
}

impl Members {
    /// Those that found a cluster.
    #[must_use]
    pub fn founding(members: impl IntoIterator<Item = (MemberId, Member)>) -> Members {
        Members { known: members.into_iter().collect(), ..Members::default() }
    }

    /// Takes a change.
    pub fn apply(&mut self, change: &MemberChange) {
        self.is_recorded = true;
        match &change.member {
            Some(member) => drop(self.known.insert(change.id, member.clone())),
            None => {
                self.known.remove(&change.id);
                self.removed.insert(change.id);
            }
        }
    }

    /// Forgets all others: they are lost, and this member goes on with what it has.
    pub fn stay_alone(&mut self, own: MemberId) {
        self.known.retain(|id, _| *id == own);
        self.known.entry(own).or_default().role = MemberRole::Voter;
    }

    /// The same members, but for one whose removal must not be announced yet.
    pub fn hide_removal(&mut self, id: MemberId) {
        self.removed.remove(&id);
    }

    /// The cluster's history ID; 0: it has none yet.
    #[must_use]
    pub fn history(&self) -> u64 {
        let histories = MemberId(HISTORY)..MemberId(HISTORY + (1 << 32));
        self.removed.range(histories).next().map_or(0, |id| id.0)
    }

    /// The changes that make these members out of none.
    pub fn changes(&self) -> impl Iterator<Item = MemberChange> {
        let known = self.iter().map(|(id, member)| (id, Some(member.clone())));
        let removed = self.removed.iter().map(|id| (*id, None));
        known.chain(removed).map(|(id, member)| MemberChange { id, member })
    }

    /// How many voters are a quorum.
    #[must_use]
    pub fn quorum(&self) -> usize {
        self.voters().count() / 2 + 1
    }

    /// Whether one more voter leaves the quorum as it is.
    #[must_use]
    pub fn has_free_vote(&self) -> bool {
        self.voters().count().is_multiple_of(2)
    }

    /// Whether the log names them.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// A member.
    #[must_use]
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.known.get(&id)
    }

    /// Whether a member was removed for good.
    #[must_use]
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Each member with its ID, in the order of IDs.
    pub fn iter(&self) -> impl Iterator<Item = (MemberId, &Member)> {
        self.known.iter().map(|(id, member)| (*id, member))
    }

    /// Those that vote.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> {
        let votes = |(_, member): &(MemberId, &Member)| member.role == MemberRole::Voter;
        self.iter().filter(votes).map(|(id, _)| id)
    }

    /// Those that follow without a vote.
    pub fn learners(&self) -> impl Iterator<Item = MemberId> {
        let learns = |(_, member): &(MemberId, &Member)| member.role != MemberRole::Voter;
        self.iter().filter(learns).map(|(id, _)| id)
    }

    /// How many there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.known.len()
    }

    /// Whether none is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_read_back() {
        let member = Member {
            role: MemberRole::Joining,
            name: "b".to_owned(),
            peer_urls: vec!["http://b:2380".to_owned(), "http://c:2380".to_owned()],
            client_urls: Vec::new(),
        };
        for member in [Some(member), Some(Member::default()), None] {
            let change = MemberChange { id: MemberId(u64::MAX - 1), member };
            let (key, value) = (change.key(), change.value());
            assert!(MemberChange::is_key(&key));
            assert_eq!(MemberChange::decode(&key, &value), Ok(change));
            for len in 1..value.len() {
                assert!(MemberChange::decode(&key, &value[..len]).is_err(), "cut to {len}");
            }
        }
        assert!(MemberChange::decode(&[MEMBER, 1], b"").is_err());
    }

    #[test]
    fn a_removed_member_is_remembered() {
        let mut members = Members::founding([1, 2].map(|id| (MemberId(id), Member::default())));
        assert!(!members.is_recorded());
        members.apply(&MemberChange { id: MemberId(2), member: None });
        let learner = Member { role: MemberRole::Learner, ..Member::default() };
        members.apply(&MemberChange { id: MemberId(3), member: Some(learner) });
        assert!(
            members.is_recorded()
                && members.is_removed(MemberId(2))
                && members.get(MemberId(2)).is_none()
        );
        assert_eq!(members.voters().collect::<Vec<_>>(), [MemberId(1)]);
        assert_eq!(members.learners().collect::<Vec<_>>(), [MemberId(3)]);
    }
}
