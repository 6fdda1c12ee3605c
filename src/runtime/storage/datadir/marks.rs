//! Small files that say what a member knows besides its log and its pages.
//!
//! ```text
//! lost     empty, or `admitted <term> <index>` with the barrier entry
//! behind   `damaged`, and the shard and the reference of the page if one page is to blame
//! repairs  a line for each repair: seconds since 1970
//! scrubbed when the last check of all pages has ended: seconds since 1970
//! peers    `<id> <peer URLs>` for each other voter; `history <id>`; `member <record>` for each
//!          member; `as-of <index> <CRC-32C of the member lines>`
//! log-digests  CRC-32C of the rest u32, checksum of a frame u32, `peer.LogDigests`
//! suspect  `fork`, or `audit <peer.AuditSpan in base64>`: why a quorum has contradicted the member
//! rejoined when it has last set its data aside for that: seconds since 1970
//! ```
//!
//! Earlier releases look only whether `lost` and `behind` exist. They read the first kind of line
//! in `peers`, and drop the others at their start. So those lines are never out of date.

use std::fmt::Write as _;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Buf as _;
use prost::Message as _;

use super::copied::free_bytes;
use super::{DataDir, Folders, sync_folder};
use crate::base::audit::AuditSpan;
use crate::base::crc::{crc32c, crc32c_append};
use crate::base::members::{Member, MemberChange, MemberRole, Members};
use crate::base::{MemberId, RaftIndex, ShardId, Term};
use crate::node::audit::{decode_span, encode_span};
use crate::node::{Damage, Loss, Mark, Marks, Roster, SavedDigests, Suspicion};
use crate::orderer::LogDigests;
use crate::shard::pages::PageRef;
use crate::wire::peer as pb;

pub(super) const DAMAGED: &str = "behind";
pub(super) const LOST: &str = "lost";
pub(super) const PEERS: &str = "peers";
pub(super) const DIGESTS: &str = "log-digests";
pub(super) const SUSPECT: &str = "suspect";
pub(super) const REJOINED: &str = "rejoined";
const REPAIRS: &str = "repairs";
const SCRUBBED: &str = "scrubbed";

const DAY_S: u64 = 86_400;
/// Bytes of the key in a member's record.
const MEMBER_KEY_BYTES: usize = 9;

/// Makes a mark of the member `own` durable. `now_s` counts from 1970.
///
/// # Errors
/// The file cannot be written.
pub fn save_mark(root: &Path, own: MemberId, mark: &Mark, now_s: u64) -> Result<(), String> {
    let folders = Folders::new(root);
    match mark {
        Mark::Loss(Loss::None) => folders.set_mark(LOST, None),
        Mark::Loss(Loss::Unadmitted) => folders.set_mark(LOST, Some("")),
        Mark::Loss(Loss::Admitted(term, index)) => {
            folders.set_mark(LOST, Some(&format!("admitted {} {}\n", term.0, index.0)))
        }
        Mark::Roster(roster) => {
            let saved = folders.set_mark(PEERS, Some(&roster_text(roster, own)));
            // A file that misses a change must not say who votes. A full disk still allows this.
            saved.inspect_err(|_| drop(folders.forget_roster_index()))
        }
        Mark::Repair => {
            let times = folders.repairs(now_s).into_iter().chain([now_s]);
            let lines: Vec<String> = times.map(|at| format!("{at}\n")).collect();
            folders.set_mark(REPAIRS, Some(&lines.concat()))
        }
        Mark::Scrubbed => folders.set_mark(SCRUBBED, Some(&format!("{now_s}\n"))),
        Mark::Digests(saved) => folders.write_atomically("ringbolt", DIGESTS, &digests_file(saved)),
        Mark::Suspicion(suspicion) => {
            folders.set_mark(SUSPECT, suspicion.as_ref().map(suspicion_text).as_deref())
        }
    }
}

/// Notes, durably, that the pages are damaged.
///
/// # Errors
/// The file cannot be written.
pub fn mark_damaged(root: &Path, damage: Damage) -> Result<(), String> {
    // Several cores may find damage at once, and they would share the temporary file.
    static WRITER: Mutex<()> = Mutex::new(());
    let _turn = WRITER.lock();
    let page =
        damage.page.map(|(shard, page)| format!(" {shard} {}", BASE64.encode(page.encode())));
    Folders::new(root).set_mark(DAMAGED, Some(&format!("damaged{}\n", page.unwrap_or_default())))
}

fn suspicion_text(suspicion: &Suspicion) -> String {
    match suspicion {
        Suspicion::Fork => "fork\n".to_owned(),
        Suspicion::Audit(span) => {
            format!("audit {}\n", BASE64.encode(encode_span(span).encode_to_vec()))
        }
    }
}

impl DataDir {
    /// What the marks say. `now_s` counts from 1970.
    #[must_use]
    pub fn marks(&self, now_s: u64) -> Marks {
        let (folders, member) = (Folders::new(&self.root), &self.identity.member);
        let roster = folders.read_mark(PEERS).map(|text| read_roster(&text, member.member_id));
        let has_peers = match &roster {
            Some(roster) => roster.members.voters().any(|id| id != member.member_id),
            None => member.founders.iter().any(|founder| founder.id != member.member_id),
        };
        Marks {
            lacks_store: member.has_joined && self.identity.copied.is_none(),
            has_peers,
            owns_log: self.owns_log(),
            loss: folders.read_mark(LOST).map_or(Loss::None, |text| read_loss(&text)),
            roster,
            damage: folders.read_mark(DAMAGED).and_then(|text| read_damage(&text)),
            has_partial_copy: folders.copies().is_ok_and(|copies| !copies.is_empty()),
            repairs: folders.repairs(now_s).len(),
            digests: fs::read(folders.store().join(DIGESTS)).ok().and_then(|it| read_digests(&it)),
            suspicion: folders.read_mark(SUSPECT).map(|text| read_suspicion(&text)),
            rejoin_wait_ms: folders.rejoin_wait_s(now_s) * 1_000,
            free_bytes: free_bytes(&folders.store()).ok(),
            ..Marks::default()
        }
    }

    /// Time since all pages were last known to be intact. `now_ms` counts from 1970. If the clock
    /// was set back, that may be any time ago.
    #[must_use]
    pub fn ms_since_scrub(&self, now_ms: u64) -> u64 {
        let folders = Folders::new(&self.root);
        let scrubbed_s = folders.read_mark(SCRUBBED).and_then(|text| text.trim().parse().ok());
        // The identity is written with each new set of page files.
        let identity = fs::metadata(folders.at("ringbolt/identity")).ok();
        let written_s = identity.and_then(|file| u64::try_from(file.mtime()).ok());
        let since = |at_s: u64| now_ms.checked_sub(at_s.checked_mul(1_000)?);
        scrubbed_s.into_iter().chain(written_s).filter_map(since).min().unwrap_or(u64::MAX)
    }

    /// The member has a whole store, whatever an earlier run has noted.
    ///
    /// # Errors
    /// The mark cannot be removed.
    pub fn clear_damage(&self) -> Result<(), String> {
        Folders::new(&self.root).set_mark(DAMAGED, None)
    }
}

impl Folders<'_> {
    /// The text of a mark. One that exists and cannot be read is empty.
    pub(super) fn read_mark(&self, name: &str) -> Option<String> {
        let path = self.at("ringbolt").join(name);
        path.exists().then(|| fs::read_to_string(path).unwrap_or_default())
    }

    /// Writes a mark, or removes it.
    pub(super) fn set_mark(&self, name: &str, text: Option<&str>) -> Result<(), String> {
        match text {
            Some(text) => self.write_atomically("ringbolt", name, text.as_bytes()),
            None if self.read_mark(name).is_some() => self.remove_file(&format!("ringbolt/{name}")),
            None => Ok(()),
        }
    }

    /// Cuts the last line off the roster, so that it gives only addresses.
    pub(super) fn forget_roster_index(&self) -> Result<(), String> {
        let Some(len) = self.read_mark(PEERS).and_then(|text| text.rfind("as-of ")) else {
            return Ok(());
        };
        let file = fs::File::options().write(true).open(self.at("ringbolt").join(PEERS));
        file.and_then(|file| file.set_len(len as u64).and_then(|()| file.sync_all()))
            .and_then(|()| sync_folder(&self.at("ringbolt")))
            .map_err(|why| self.failed("shorten", "ringbolt/peers", &why))
    }

    /// Seconds until a day has passed since the member has last rejoined because it differed. If
    /// the clock was set back by more than a day, it has.
    fn rejoin_wait_s(&self, now_s: u64) -> u64 {
        let at_s = self.read_mark(REJOINED).and_then(|text| text.trim().parse::<u64>().ok());
        at_s.map_or(0, |at_s| DAY_S.saturating_sub(at_s.abs_diff(now_s)))
    }

    /// The times of the repairs within the last day.
    fn repairs(&self, now_s: u64) -> Vec<u64> {
        let text = self.read_mark(REPAIRS).unwrap_or_default();
        let times = text.lines().filter_map(|line| line.parse().ok());
        times.filter(|at: &u64| at.abs_diff(now_s) < DAY_S).collect()
    }
}

pub(super) fn digests_file(saved: &SavedDigests) -> Vec<u8> {
    let mut rest = saved.frame_checksum.to_le_bytes().to_vec();
    rest.extend(saved.digests.encode().encode_to_vec());
    [&crc32c(&rest).to_le_bytes()[..], &rest].concat()
}

/// A damaged file counts as none.
fn read_digests(mut file: &[u8]) -> Option<SavedDigests> {
    file.try_get_u32_le().ok().filter(|checksum| *checksum == crc32c(file))?;
    let frame_checksum = file.try_get_u32_le().ok()?;
    let digests = LogDigests::decode(&pb::LogDigests::decode(file).ok()?).ok()?;
    Some(SavedDigests { digests, frame_checksum })
}

/// A mark that cannot be read is cleared only by a whole audit.
fn read_suspicion(text: &str) -> Suspicion {
    if text.trim() == "fork" {
        return Suspicion::Fork;
    }
    let span = text.strip_prefix("audit ").and_then(|span| {
        let span = pb::AuditSpan::decode(&BASE64.decode(span.trim()).ok()?[..]).ok()?;
        decode_span(span).ok()
    });
    Suspicion::Audit(span.unwrap_or(AuditSpan::Nothing))
}

fn read_loss(text: &str) -> Loss {
    let admitted = text.strip_prefix("admitted ").and_then(|rest| {
        let (term, index) = rest.strip_suffix('\n')?.split_once(' ')?;
        Some(Loss::Admitted(Term(term.parse().ok()?), RaftIndex(index.parse().ok()?)))
    });
    admitted.unwrap_or(Loss::Unadmitted)
}

/// An empty mark is of an earlier release. This start finds its cause again, if that still holds.
fn read_damage(text: &str) -> Option<Damage> {
    let page = text.strip_prefix("damaged")?.trim().split_once(' ').and_then(|(shard, page)| {
        Some((ShardId(shard.parse().ok()?), PageRef::decode(&BASE64.decode(page).ok()?).ok()?))
    });
    Some(Damage { page })
}

fn roster_text(roster: &Roster, own: MemberId) -> String {
    let mut text = String::new();
    for (id, member) in roster.members.iter() {
        if id != own && member.role == MemberRole::Voter {
            let _ = writeln!(text, "{id:016x} {}", member.peer_urls.join(","));
        }
    }
    let _ = writeln!(text, "history {:016x}", roster.history);
    let Some(as_of) = roster.as_of else { return text };
    let line = |one: MemberChange| {
        format!("member {}\n", BASE64.encode([one.key(), one.value()].concat()))
    };
    let lines: String = roster.members.changes().map(line).collect();
    format!("{text}{lines}as-of {} {:08x}\n", as_of.0, crc32c(lines.as_bytes()))
}

fn read_roster(text: &str, own: MemberId) -> Roster {
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
    let history = value("history ").and_then(|id| u64::from_str_radix(id, 16).ok()).unwrap_or(0);
    let recorded = value("as-of ").and_then(|rest| {
        let (as_of, crc) = rest.split_once(' ')?;
        let (mut members, mut sum) = (Members::default(), 0);
        for line in text.split_inclusive('\n').filter(|line| line.starts_with("member ")) {
            sum = crc32c_append(sum, line.as_bytes());
            let record = BASE64.decode(line["member ".len()..].trim_end()).ok()?;
            let (key, value) = record.split_at_checked(MEMBER_KEY_BYTES)?;
            members.apply(&MemberChange::decode(key, value).ok()?);
        }
        let as_of = RaftIndex(as_of.parse().ok()?);
        (u32::from_str_radix(crc, 16) == Ok(sum)).then_some((members, Some(as_of)))
    });
    let (members, as_of) = recorded.unwrap_or_else(|| {
        let voter = |line: &str| {
            let (id, urls) = line.split_once(' ')?;
            let peer_urls = urls.split(',').map(str::to_owned).collect();
            Some((
                MemberId(u64::from_str_radix(id, 16).ok()?),
                Member { peer_urls, ..Member::default() },
            ))
        };
        let voters = text.lines().filter_map(voter);
        (Members::founding(voters.chain([(own, Member::default())])), None)
    });
    Roster { members: Arc::new(members), as_of, history }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{Scratch, member};
    use super::*;

    fn roster(own: MemberId) -> Roster {
        let mut members = Members::default();
        let peer_urls = vec!["http://a:1".to_owned(), "http://b:1".to_owned()];
        for (id, role) in [
            (own, MemberRole::Voter),
            (MemberId(22), MemberRole::Voter),
            (MemberId(33), MemberRole::Learner),
        ] {
            let member = Member { role, peer_urls: peer_urls.clone(), ..Member::default() };
            members.apply(&MemberChange { id, member: Some(member) });
        }
        members.apply(&MemberChange::history(7));
        Roster { history: members.history(), members: Arc::new(members), as_of: Some(RaftIndex(9)) }
    }

    #[test]
    fn marks_read_back() {
        let scratch = Scratch::new("marks");
        let dir = DataDir::open(&scratch.data(), || Ok(member())).expect("a new directory");
        let own = dir.identity.member.member_id;
        let save = |mark| save_mark(&dir.root, own, &mark, 1_000).expect("a mark");
        for loss in [Loss::Unadmitted, Loss::Admitted(Term(3), RaftIndex(8)), Loss::None] {
            save(Mark::Loss(loss));
            assert_eq!(dir.marks(0).loss, loss);
        }
        let page = PageRef { unit: 9, units: 1, stored: 100, logical: 100, checksum: 5 };
        for damage in [Damage::default(), Damage { page: Some((ShardId(1), page)) }] {
            mark_damaged(&dir.root, damage).expect("a mark");
            assert_eq!(dir.marks(0).damage, Some(damage));
        }
        let span = AuditSpan::Keys { after: "a".into(), upto: "b".into() };
        for suspicion in
            [Suspicion::Fork, Suspicion::Audit(span), Suspicion::Audit(AuditSpan::Nothing)]
        {
            save(Mark::Suspicion(Some(suspicion.clone())));
            assert_eq!(dir.marks(0).suspicion, Some(suspicion));
        }
        save(Mark::Suspicion(None));
        assert!(dir.marks(0).suspicion.is_none() && !dir.marks(0).has_peers);
        save(Mark::Roster(roster(own)));
        assert_eq!((dir.marks(0).roster, dir.marks(0).has_peers), (Some(roster(own)), true));
        (0..3).for_each(|_| save(Mark::Repair));
        assert_eq!((dir.marks(2_000).repairs, dir.marks(1_000 + DAY_S).repairs), (3, 0));
    }

    #[test]
    fn the_scrub_rests_since_its_last_pass_or_since_the_store_was_made() {
        let scratch = Scratch::new("scrubbed");
        let dir = DataDir::open(&scratch.data(), || Ok(member())).expect("a new directory");
        let identity = fs::metadata(dir.root.join("ringbolt/identity")).expect("an identity");
        let made_s = identity.mtime().cast_unsigned();
        let rested_ms = |now_s: u64| dir.ms_since_scrub(now_s * 1_000);
        assert_eq!(rested_ms(made_s + 50), 50_000);
        save_mark(&dir.root, MemberId(1), &Mark::Scrubbed, made_s + 30).expect("a mark");
        assert_eq!(rested_ms(made_s + 50), 20_000);
        assert_eq!(rested_ms(made_s + 10), 10_000, "a pass in the future does not count");
        assert_eq!(rested_ms(made_s - 10), u64::MAX);
    }

    #[test]
    fn a_roster_that_is_cut_or_changed_does_not_say_who_votes() {
        let text = roster_text(&roster(MemberId(1)), MemberId(1));
        let first = text.find("member ").expect("a line");
        let second = first + text[first..].find('\n').expect("its end") + 1;
        let cut = &text[..text.rfind("as-of ").expect("a line")];
        for text in [cut, &[&text[..first], &text[second..]].concat()] {
            let found = read_roster(text, MemberId(1));
            assert_eq!((found.as_of, found.history), (None, roster(MemberId(1)).history));
            assert_eq!(found.members.voters().collect::<Vec<_>>(), [1, 22].map(MemberId));
        }
    }

    #[test]
    fn damaged_digests_count_as_none() {
        let digests = LogDigests::new(crate::orderer::LogPoint::unknown(RaftIndex(8), Term(3)));
        let saved = SavedDigests { digests, frame_checksum: 5 };
        let file = digests_file(&saved);
        assert_eq!(read_digests(&file), Some(saved));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!((read_digests(&changed), read_digests(&file[..at])), (None, None));
        }
    }

    #[test]
    fn marks_of_an_earlier_release_are_understood() {
        assert_eq!((read_loss(""), read_damage("")), (Loss::Unadmitted, None));
        let found = read_roster("0000000000000002 http://a:1,http://b:1\n", MemberId(1));
        assert_eq!((found.as_of, found.history), (None, 0));
        assert_eq!(found.members.get(MemberId(2)).map(|member| member.peer_urls.len()), Some(2));
    }
}
