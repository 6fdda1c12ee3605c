//! Digests of the log, with which two members find out whether their logs have forked.
//!
//! Raft takes two entries with the same index and term for equal. After a rollback they may not be.
//! So each entry gets a **digest**: a hash of its checksums and of the digest before it. The chain
//! begins anew with each term, so a member that has lost its digests has them again with the next.
//! Until then it still knows the store's revision after each entry, and compares that.
//!
//! A member cannot keep all digests. It keeps these:
//!
//! ```text
//!  | term 2                 | term 3
//!  ++-+---+-------+--------+++-+---+-------+------+++++++-----------+------------++++++
//!  milestones: the 1st, 2nd, 4th ... and last     around the end of the log      the newest
//!  entry of each term                             of a member that is away
//! ```

use std::collections::BTreeSet;

use super::{Descriptor, RAFT_NUMBER_MAX};
use crate::base::canary::{Canary, is_planted};
use crate::base::log::Entry;
use crate::base::record::Malformed;
use crate::base::{MemberId, RaftIndex, Revision, Term};
use crate::wire::peer as pb;

/// The newest entries that are all kept. Older ones are thinned out after as many more.
const RECENT_ENTRIES: u64 = 1_024;
/// Entries that are kept before the last position of another member. A crash may have cost it the
/// news of their commit.
const ENTRIES_BEFORE_POSITION: u64 = 256;
/// The same after that position: the entries that may have been on their way to it.
const ENTRIES_AFTER_POSITION: u64 = 8_192;
/// Positions of one member. Each start adds one, until the member tells where it is.
const POSITIONS_MAX: usize = 3;
/// Milestones that are kept. They have to fit a hello. The oldest ones go first.
pub const MILESTONES_MAX: usize = 512;

/// An entry, as members compare it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPoint {
    /// Its index.
    pub index: RaftIndex,
    /// Its term.
    pub term: Term,
    /// Its digest; 0: this member has not seen the beginning of that term.
    pub digest: u64,
    /// The store's revision after it. It is not known within an operation of several entries.
    pub revision: Option<Revision>,
}

impl LogPoint {
    /// An entry of which only the place is known.
    #[must_use]
    pub fn unknown(index: RaftIndex, term: Term) -> LogPoint {
        LogPoint { index, term, digest: 0, revision: None }
    }

    /// The point of the entry that follows this one.
    #[must_use]
    pub fn then(self, entry: &Entry) -> LogPoint {
        let Entry { index, term, .. } = *entry;
        let before = if term == self.term { self.digest } else { term.0 };
        let checksums = entry.chunks.iter().map(|(_, checksum)| u64::from(*checksum));
        let checksums = checksums.filter(|_| !is_planted(Canary::DigestIgnoresEffects));
        let digest = match before {
            0 => 0,
            _ => [index.0].into_iter().chain(checksums).fold(mix(before), fold).max(1),
        };
        let revision = Descriptor::of(entry).map_or(self.revision, |batch| batch.revision());
        LogPoint { index, term, digest, revision }
    }

    /// Whether two entries have the same place in raft's log, and are known to differ.
    #[must_use]
    pub fn differs_from(self, other: LogPoint) -> bool {
        let has_other_digest = self.digest != 0 && other.digest != 0 && self.digest != other.digest;
        let has_other_revision = self.revision.zip(other.revision).is_some_and(|(a, b)| a != b);
        (self.index, self.term) == (other.index, other.term)
            && (has_other_digest || has_other_revision)
    }

    /// Reads a point that another member has sent.
    #[must_use]
    pub fn decode(point: &pb::LogPoint) -> LogPoint {
        LogPoint {
            index: RaftIndex(point.index),
            term: Term(point.term),
            digest: point.digest,
            revision: decode_revision(point.revision),
        }
    }

    /// The point for another member.
    #[must_use]
    pub fn encode(self) -> pb::LogPoint {
        let revision = self.revision.map_or(0, |revision| revision.0);
        pb::LogPoint { index: self.index.0, term: self.term.0, digest: self.digest, revision }
    }
}

fn decode_revision(revision: i64) -> Option<Revision> {
    (revision > 0).then_some(Revision(revision))
}

fn fold(digest: u64, word: u64) -> u64 {
    mix(digest ^ word)
}

/// One step of `SplitMix64`. Members of all releases have to compute the same.
fn mix(word: u64) -> u64 {
    let word = word.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct KeptPoint {
    point: LogPoint,
    is_milestone: bool,
}

/// What a member remembers of its committed entries.
#[derive(Clone, PartialEq, Eq)]
pub struct LogDigests {
    /// In order, and never empty.
    points: Vec<KeptPoint>,
    /// Where the logs of other members may end.
    positions: BTreeSet<(MemberId, RaftIndex)>,
    /// The member has agreed with a quorum on all of its state at this entry, so earlier digests
    /// need not be known. `None`: an audit has found a difference since, and no quorum on its side.
    pub audited: Option<RaftIndex>,
    /// The store goes back to a copy of this member's, and no audit has confirmed it since. So it
    /// has any error that the original had.
    pub copy_of: Option<MemberId>,
}

impl std::fmt::Debug for LogDigests {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "LogDigests({} up to {:?})", self.points.len(), self.head())
    }
}

impl LogDigests {
    /// Of a log of which only this entry is known.
    #[must_use]
    pub fn new(point: LogPoint) -> LogDigests {
        let points = vec![KeptPoint { point, is_milestone: true }];
        LogDigests {
            points,
            positions: BTreeSet::new(),
            audited: Some(RaftIndex(0)),
            copy_of: None,
        }
    }

    /// The same for a store whose log no longer has these entries. Doubts about the store stay.
    #[must_use]
    pub fn begin_anew(&self, point: LogPoint) -> LogDigests {
        let audited = self.audited.and(Some(RaftIndex(0)));
        LogDigests { audited, copy_of: self.copy_of, ..LogDigests::new(point) }
    }

    /// The newest committed entry.
    #[must_use]
    pub fn head(&self) -> LogPoint {
        self.points.last().expect("there is always a point").point
    }

    /// The entry at an index, if it is kept.
    #[must_use]
    pub fn at(&self, index: RaftIndex) -> Option<LogPoint> {
        let place = self.points.binary_search_by_key(&index, |kept| kept.point.index);
        place.ok().map(|place| self.points[place].point)
    }

    /// Takes the next committed entry. After a start, it may know that entry already.
    pub(super) fn push(&mut self, point: LogPoint) {
        let head = self.head();
        if point.index <= head.index {
            return;
        }
        if point.term != head.term {
            self.points.last_mut().expect("there is always a point").is_milestone = true;
        }
        let first = self.points.partition_point(|kept| kept.point.term < point.term);
        let first = self.points.get(first).map_or(point.index, |kept| kept.point.index);
        let is_milestone = (point.index.0 - first.0 + 1).is_power_of_two();
        self.points.push(KeptPoint { point, is_milestone });
        if point.index.0.is_multiple_of(RECENT_ENTRIES) {
            self.thin_out();
        }
    }

    fn thin_out(&mut self) {
        let head = self.head().index.0;
        let mut milestones = self.points.iter().filter(|kept| kept.is_milestone).count();
        self.points.retain_mut(|kept| {
            if kept.is_milestone && milestones > MILESTONES_MAX {
                kept.is_milestone = false;
                milestones -= 1;
            }
            let index = kept.point.index.0;
            let is_near = |(_, at): &(MemberId, RaftIndex)| {
                at.0 <= index + ENTRIES_BEFORE_POSITION && index <= at.0 + ENTRIES_AFTER_POSITION
            };
            kept.is_milestone || index + RECENT_ENTRIES > head || self.positions.iter().any(is_near)
        });
    }

    /// Whether a log that has committed this entry cannot be this log.
    #[must_use]
    pub fn contradicts(&self, theirs: LogPoint) -> bool {
        let after = self.points.partition_point(|kept| kept.point.index < theirs.index);
        let before = self.points.partition_point(|kept| kept.point.index <= theirs.index);
        let before = before.checked_sub(1).map(|place| self.points[place].point);
        let after = self.points.get(after).map(|kept| kept.point);
        // Terms never fall along a log.
        before.is_some_and(|own| own.term > theirs.term || own.differs_from(theirs))
            || after.is_some_and(|own| own.term < theirs.term)
    }

    /// What other members are told: the newest milestones, and the newest entry.
    pub fn milestones(&self) -> impl Iterator<Item = LogPoint> {
        let earlier = self.points.iter().rev().skip(1).filter(|kept| kept.is_milestone);
        let earlier: Vec<LogPoint> = earlier.take(MILESTONES_MAX).map(|kept| kept.point).collect();
        earlier.into_iter().rev().chain([self.head()])
    }

    /// Another member has committed this entry. If it goes away, the digests around it stay.
    pub fn note_position(&mut self, member: MemberId, index: RaftIndex) {
        self.positions.retain(|(other, _)| *other != member);
        self.positions.insert((member, index.min(RaftIndex(RAFT_NUMBER_MAX))));
    }

    /// The log of another member may also end near this entry.
    pub fn guess_position(&mut self, member: MemberId, index: RaftIndex) {
        if self.positions.iter().filter(|(other, _)| *other == member).count() < POSITIONS_MAX {
            self.positions.insert((member, index));
        }
    }

    /// Forgets the positions of all members but some.
    pub fn keep_positions(&mut self, is_kept: impl Fn(MemberId) -> bool) {
        self.positions.retain(|(member, _)| is_kept(*member));
    }

    /// The digests of a store that covers the log up to an entry.
    #[must_use]
    pub fn as_of(&self, index: RaftIndex, term: Term) -> LogDigests {
        let last = self.at(index).unwrap_or(LogPoint::unknown(index, term));
        let is_milestone = self.points.iter().any(|kept| kept.point == last && kept.is_milestone);
        let earlier = self.points.iter().copied().take_while(|kept| kept.point.index < index);
        let points = earlier.chain([KeptPoint { point: last, is_milestone }]).collect();
        let audited = self.audited.map(|audited| audited.min(index));
        LogDigests { points, positions: self.positions.clone(), audited, copy_of: self.copy_of }
    }

    /// The digests for a file, or for a member that copies the store.
    #[must_use]
    pub fn encode(&self) -> pb::LogDigests {
        let list =
            |field: fn(LogPoint) -> u64| self.points.iter().map(|kept| field(kept.point)).collect();
        pb::LogDigests {
            indexes: list(|point| point.index.0),
            terms: list(|point| point.term.0),
            digests: list(|point| point.digest),
            revisions: self.points.iter().map(|kept| kept.point.encode().revision).collect(),
            is_milestone: self.points.iter().map(|kept| kept.is_milestone).collect(),
            members: self.positions.iter().map(|(member, _)| member.0).collect(),
            positions: self.positions.iter().map(|(_, index)| index.0).collect(),
            audited: self.audited.map(|index| index.0),
            copy_of: MemberId::to_field(self.copy_of),
        }
    }

    /// Reads them back.
    ///
    /// # Errors
    /// [`Malformed`]: the lists are empty, out of order, or out of range.
    pub fn decode(digests: &pb::LogDigests) -> Result<LogDigests, Malformed> {
        let pb::LogDigests {
            indexes,
            terms,
            digests,
            revisions,
            is_milestone,
            members,
            positions,
            audited,
            copy_of,
        } = digests;
        let lengths = [terms.len(), digests.len(), revisions.len(), is_milestone.len()];
        let is_valid = !indexes.is_empty()
            && lengths == [indexes.len(); 4]
            && indexes.is_sorted_by(|one, next| one < next)
            && terms.is_sorted()
            && indexes.iter().chain(positions).all(|index| *index <= RAFT_NUMBER_MAX);
        if !is_valid {
            return Err(Malformed("digests of a log that are incomplete or out of order"));
        }
        let point = |place: usize| KeptPoint {
            point: LogPoint {
                index: RaftIndex(indexes[place]),
                term: Term(terms[place]),
                digest: digests[place],
                revision: decode_revision(revisions[place]),
            },
            is_milestone: is_milestone[place],
        };
        let members = members.iter().copied().map(MemberId);
        Ok(LogDigests {
            points: (0..indexes.len()).map(point).collect(),
            positions: members.zip(positions.iter().copied().map(RaftIndex)).collect(),
            audited: audited.map(RaftIndex),
            copy_of: MemberId::from_field(*copy_of),
        })
    }
}

/// The newest milestone of another log up to which this log is proven to be the same. The chain
/// begins anew with each term, so the end of every term after `audited` has to match. `own` looks
/// an entry up in this log.
pub fn proven_equal(
    theirs: &[LogPoint],
    audited: RaftIndex,
    own: impl Fn(RaftIndex) -> Option<LogPoint>,
) -> RaftIndex {
    let mut proven = RaftIndex(0);
    if theirs.first().is_none_or(|oldest| oldest.index > audited) {
        return proven;
    }
    for (place, point) in theirs.iter().enumerate().filter(|(_, point)| point.index >= audited) {
        let ends_term = theirs.get(place + 1).is_some_and(|next| next.term != point.term);
        let is_same = |own: LogPoint| (own.term, own.digest) == (point.term, point.digest);
        if point.digest != 0 && own(point.index).is_some_and(is_same) {
            proven = point.index;
        } else if ends_term && point.index > audited {
            break;
        }
    }
    proven
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Appends entries of a term, each with one chunk of this checksum.
    fn grow(digests: &mut LogDigests, term: u64, count: u64, checksum: u32) {
        for _ in 0..count {
            let head = digests.head();
            let chunks = vec![(Bytes::new(), checksum)];
            digests.push(head.then(&Entry { index: head.index.next(), term: Term(term), chunks }));
        }
    }

    /// A log of runs of entries: the term, the number of entries and their checksum.
    fn log(runs: &[(u64, u64, u32)]) -> LogDigests {
        let mut digests = LogDigests::new(LogPoint::unknown(RaftIndex(0), Term(0)));
        runs.iter().for_each(|(term, count, sum)| grow(&mut digests, *term, *count, *sum));
        digests
    }

    fn have_forked(one: &LogDigests, other: &LogDigests) -> bool {
        one.milestones().any(|point| other.contradicts(point))
            || other.milestones().any(|point| one.contradicts(point))
    }

    #[test]
    fn the_digest_is_that_of_all_releases() {
        assert_eq!(log(&[(2, 3, 7)]).head().digest, 0xd9a7_5458_a6be_4b5d);
    }

    #[test]
    fn a_log_never_contradicts_its_own_past() {
        let long = log(&[(2, 5_000, 1), (4, 1, 1), (7, 9_000, 1)]);
        let pasts = [&[][..], &[(2, 1, 1)], &[(2, 4_999, 1)], &[(2, 5_000, 1), (4, 1, 1)]];
        assert!(pasts.iter().all(|past| !have_forked(&long, &log(past))));
        assert!(long.points.len() < 2 * RECENT_ENTRIES as usize + 50);
    }

    #[test]
    fn forks_are_found_with_equal_and_with_different_terms() {
        let own = log(&[(2, 10, 1), (3, 20_000, 1)]);
        for other in [
            log(&[(2, 10, 1), (3, 1, 1), (3, 19_999, 2)]),
            log(&[(2, 10, 1), (3, 1, 1), (3, 1, 2)]),
            log(&[(2, 11, 1)]),
            log(&[(2, 10, 1), (3, 7_000, 1), (4, 1, 1)]),
            log(&[(2, 9, 1), (2, 1, 2), (3, 20_000, 1)]),
        ] {
            assert!(have_forked(&own, &other), "{other:?}");
        }
    }

    #[test]
    fn a_late_fork_within_a_term_is_found_near_the_position_of_a_member() {
        let other = log(&[(2, 5_000, 1), (2, 1, 2)]);
        for is_noted in [false, true] {
            let mut own = log(&[(2, 4_990, 1)]);
            if is_noted {
                own.note_position(MemberId(2), own.head().index);
            }
            grow(&mut own, 2, 20_000, 1);
            assert_eq!(have_forked(&own, &other), is_noted);
        }
    }

    #[test]
    fn digests_are_unknown_until_the_next_term() {
        let mut digests = LogDigests::new(LogPoint::unknown(RaftIndex(5), Term(2)));
        grow(&mut digests, 2, 5, 9);
        assert!(!have_forked(&digests, &log(&[(2, 10, 1)])));
        grow(&mut digests, 3, 2, 1);
        assert_eq!(digests.head(), log(&[(2, 10, 1), (3, 2, 1)]).head());
    }

    #[test]
    fn milestones_are_bounded_and_read_back() {
        let digests = log(&Vec::from_iter((2..3_000).map(|term| (term, 3, 1))));
        assert_eq!(digests.milestones().count(), MILESTONES_MAX + 1);
        let mut encoded = digests.encode();
        assert_eq!(LogDigests::decode(&encoded), Ok(digests));
        encoded.indexes.swap(0, 1);
        assert!(LogDigests::decode(&encoded).is_err());
        assert!(LogDigests::decode(&pb::LogDigests::default()).is_err());
    }

    #[test]
    fn a_term_with_unknown_digests_is_proven_only_by_an_audit() {
        let mut digests = LogDigests::new(LogPoint::unknown(RaftIndex(5), Term(2)));
        grow(&mut digests, 2, 3, 7);
        grow(&mut digests, 3, 4, 7);
        let milestones: Vec<LogPoint> = digests.milestones().collect();
        let proven = |audited| proven_equal(&milestones, RaftIndex(audited), |at| digests.at(at));
        assert_eq!([0, 7, 8, 12].map(|audited| proven(audited).0), [0, 0, 12, 12]);
        let newest = &milestones[milestones.len() - 2..];
        assert_eq!(proven_equal(newest, RaftIndex(8), |at| digests.at(at)), RaftIndex(0));
    }
}
