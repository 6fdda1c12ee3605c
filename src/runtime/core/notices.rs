//! Puts events of the node into words. Tools and log alerts match most of these texts.

use crate::base::format::StorageFormat;
use crate::base::shell::SET_ASIDE;
use crate::base::{MemberId, RaftIndex, Revision};
use crate::log;
use crate::node::audit::{AuditFinding, Standpoint};
use crate::node::{HashCheck, Mismatch, Notice, Obstacle, QuotaAlarmEvent};

const SALVAGE: &str = "start any member that is down; if none has an intact store, stop all, copy \
    their data directories to one machine, run `ringbolt utl snapshot salvage salvaged.db \
    --data-dir DIR1 --data-dir DIR2 ...`, and restore the cluster from that snapshot";
const EXPELLED: &str =
    "a quorum of voters contradicts this member a second time; it waits for its turn to rejoin";

pub(super) fn log(own: MemberId, notice: Notice) {
    match notice {
        Notice::Elected(leader, term) => {
            if leader == own {
                log!(Info, &format!("{own:x} became leader at term {}", term.0));
            }
            log!(Info, &format!("raft.node: {own:x} elected leader {leader:x} at term {}", term.0));
        }
        Notice::LeaderLost(leader, term) => {
            log!(Info, &format!("raft.node: {own:x} lost leader {leader:x} at term {}", term.0));
        }
        Notice::Compacted(revision) => {
            log!(Info, "finished scheduled compaction", "compact-revision" => revision.0);
        }
        Notice::DiskFull(true) => log!(Warn, "the disk is full: free some space for --data-dir"),
        Notice::DiskFull(false) => log!(Info, "the disk has space again"),
        Notice::QuotaAlarm(event) => log_quota_alarm(event),
        Notice::HashesCompared(check, revision, members) => log_hashes(check, revision, members),
        Notice::HashDiffers(member, revision) => log_other_hash(member, revision),
        Notice::Mismatch(mismatch) => log_mismatch(mismatch),
        Notice::Forked(member, index) => log_fork(member, index),
        Notice::Expelled => log!(Error, EXPELLED),
        Notice::Cleared => log!(Warn, "this member agrees with a quorum again, and may serve"),
        Notice::Unverified(member) => log_unverified(member),
        Notice::AuditDiffers(finding, revision) => log_difference(&finding, revision),
        Notice::CopyBegins(source) => {
            log!(Info, "copying the store of another member",
                 "remote-peer-id" => format!("{source:x}"));
        }
        Notice::CopyUnneeded => log!(Info, "the log has reached this member; it copies no store"),
        Notice::LastStoreDamaged(page) => {
            log!(Error, "the store is damaged, and no other member has one; this member serves \
                         on, but cannot be copied",
                 "error" => page.to_string(), "remedy" => SALVAGE);
        }
        Notice::NoSource => {
            log!(Error, "the store is damaged, and no member offers another", "remedy" => SALVAGE);
        }
        Notice::Lagging(true) => {
            log!(Warn, "this member cannot apply what the cluster commits; it sends clients away");
        }
        Notice::Lagging(false) => log!(Info, "this member has caught up and serves clients again"),
        Notice::NoProgress(obstacle) => {
            let reason = match obstacle {
                Obstacle::Log => "a write of its log does not end: check the disk",
                Obstacle::Pages => "an operation of its page files does not end: check the disk",
                Obstacle::Links => "its entries do not reach the followers: check the MTU",
            };
            log!(Warn, "this leader makes no progress and hands over", "reason" => reason);
        }
        Notice::HeldLogReleased(bytes) => {
            log!(Warn, "the disk is full; releasing the log that is held for other members",
                 "bytes" => bytes);
        }
        Notice::EntryUnreadable(index) => {
            log!(Error, "cannot read an entry from the log's files: check the disk; members that \
                         lack the entry copy a store", "index" => index.0);
        }
        Notice::Upgraded(format) => log!(Info, "set the storage format", "format" => format as u64),
        Notice::FormatTooOld(format) => log_format_too_old(format),
        Notice::Converting(shard, is_under_way) => {
            let verb = if is_under_way { "converting" } else { "converted" };
            log!(Info, &format!("{verb} the pages of a shard"), "shard" => u64::from(shard.0));
        }
        Notice::Admitted(leader) => {
            log!(Info, "the leader has admitted this member", "leader-id" => format!("{leader:x}"));
        }
    }
}

fn log_hashes(check: HashCheck, revision: Revision, members: usize) {
    let text = match check {
        HashCheck::Initial => "finished initial corruption check",
        HashCheck::Periodic => "finished peer corruption check",
        HashCheck::Compaction => "finished compaction hash check",
        HashCheck::Audit => return,
    };
    log!(Info, text, "revision" => revision.0, "number-of-peers-checked" => members);
}

fn log_other_hash(member: MemberId, revision: Revision) {
    log!(Error, "found different hash values from remote peer",
        "member-id" => format!("{member:x}"), "revision" => revision.0,
        "remedy" => format!("stop the member that differs, move its data aside with \
            {SET_ASIDE}, start it, and then disarm the CORRUPT alarm"));
}

fn log_fork(member: MemberId, index: RaftIndex) {
    log!(Error, "the log of a member has forked from this member's; the two do not talk",
         "remote-peer-id" => format!("{member:x}"), "index" => index.0);
}

fn log_unverified(member: MemberId) {
    log!(Warn, "a member is connected, but does not answer at its peer URL; it does not count for \
                the quorum",
         "remote-peer-id" => format!("{member:x}"),
         "remedy" => "if it has moved, run `etcdctl member update`; if it is a clone, stop it; \
             otherwise let this member reach that URL");
}

fn log_difference(finding: &AuditFinding, revision: Revision) {
    let compare = "save a snapshot of each side with `etcdctl snapshot save`, and compare them \
        with `ringbolt utl diff`";
    let (text, remedy) = match finding.standpoint {
        Standpoint::WithQuorum => (
            "the audit has found a member whose data differs; this member agrees with a quorum",
            "read the log of that member",
        ),
        Standpoint::Contradicted => (
            "the audit has found that this member's data differs from that of a quorum",
            "none: this member stops serving, and rejoins if it differs again",
        ),
        Standpoint::AgainstOtherRelease => (
            "the audit has found that this member's data differs from that of a quorum; it goes \
             on, since they do not all run the same release",
            compare,
        ),
        Standpoint::Undecided => (
            "the audit has found that members differ, and no quorum agrees; all keep their data",
            compare,
        ),
    };
    let ids = |ids: &[MemberId]| ids.iter().map(|id| format!("{id:x}")).collect::<Vec<_>>();
    let parts: Vec<String> = finding.parts.iter().map(|part| part.name().to_owned()).collect();
    log!(Error, text, "revision" => revision.0, "differs-in" => parts,
         "same-as-this-member" => ids(&finding.agreeing), "different" => ids(&finding.differing),
         "remedy" => remedy);
}

fn log_mismatch(mismatch: Mismatch) {
    let text = "a committed change does not fit this member's data, so the leader had other data; \
                the change is applied as the leader made it";
    match mismatch {
        Mismatch::Key(revision) => log!(Error, text, "revision" => revision.0),
        Mismatch::Lease(id) => log!(Error, text, "lease-id" => format!("{:x}", id.0)),
    }
}

fn log_format_too_old(format: StorageFormat) {
    log!(Warn, "--max-request-bytes is more than the storage format holds: larger writes are \
                refused until you run `ringbolt ctl storage upgrade`",
         "format" => format as u64, "largest-write-bytes" => format.request_bytes_max() as u64);
}

fn log_quota_alarm(event: QuotaAlarmEvent) {
    match event {
        QuotaAlarmEvent::Raised => log!(
            Warn,
            "raised the NOSPACE alarm: the store has reached --quota-backend-bytes; `ringbolt ctl \
             du` shows what fills it"
        ),
        QuotaAlarmEvent::Held(member) => log!(
            Warn,
            "the NOSPACE alarm waits for a member that does not report less than 90 % of its \
             quota; if it runs an earlier release, check its size and run `etcdctl alarm disarm`",
            "member-id" => format!("{member:x}")
        ),
        QuotaAlarmEvent::Cleared(member) => log!(
            Info,
            "cleared the NOSPACE alarm: all reachable members have stayed below 90 % of the quota \
             for 30 s",
            "member-id" => format!("{member:x}")
        ),
    }
}
