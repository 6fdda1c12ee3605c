//! Puts events of the node into words. Tools and log alerts match most of these texts.

use crate::log;
use crate::node::{HashCheck, Notice};

pub(super) fn log(own: u64, notice: Notice) {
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
        Notice::HashesCompared(check, revision, members) => {
            let text = match check {
                HashCheck::Initial => "finished initial corruption check",
                HashCheck::Periodic => "finished peer corruption check",
                HashCheck::Compaction => "finished compaction hash check",
            };
            log!(Info, text, "revision" => revision.0, "number-of-peers-checked" => members);
        }
        Notice::HashDiffers(member, revision) => {
            log!(Error, "found different hash values from remote peer",
                "member-id" => format!("{member:x}"), "revision" => revision.0,
                "remedy" => "start the member that differs with an empty --data-dir, then disarm \
                             the CORRUPT alarm");
        }
        Notice::StoreDiffers(revision) => {
            log!(Fatal, "checkInitialHashKV failed", "revision" => revision.0,
                "error" => format!("{own:x} found data inconsistency with peers: find the member \
                    that differs (etcdctl endpoint hashkv) and start it with an empty --data-dir"));
        }
    }
}
