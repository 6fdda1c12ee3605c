//! The reports of leaders and followers.

use crate::base::{MemberId, RaftIndex};
use crate::node::copy::CopyOrder;
use crate::node::{FollowerReport, LeaderReport};
use crate::wire::peer as pb;

pub(super) fn encode_leader(report: LeaderReport) -> pb::LeaderReport {
    let order = |CopyOrder { source, peer_urls, least, has_spare }| pb::CopyOrder {
        source: source.0,
        peer_urls,
        least: least.0,
        has_spare,
    };
    let LeaderReport { is_ahead, commit, unneeded, copy } = report;
    pb::LeaderReport { is_ahead, commit: commit.0, unneeded: unneeded.0, copy: copy.map(order) }
}

pub(super) fn decode_leader(report: pb::LeaderReport) -> LeaderReport {
    let order = |pb::CopyOrder { source, peer_urls, least, has_spare }| CopyOrder {
        source: MemberId(source),
        peer_urls,
        least: RaftIndex(least),
        has_spare,
    };
    let [commit, unneeded] = [report.commit, report.unneeded].map(RaftIndex);
    LeaderReport { is_ahead: report.is_ahead, commit, unneeded, copy: report.copy.map(order) }
}

pub(super) fn encode_follower(report: FollowerReport) -> pb::FollowerReport {
    let FollowerReport {
        lacks_store,
        refuses_entries,
        is_stalled,
        was_stalled,
        is_starved,
        reached,
        failed_source,
        has_headroom,
        is_suspect,
    } = report;
    pb::FollowerReport {
        lacks_store,
        refuses_entries,
        is_stalled,
        was_stalled,
        is_starved,
        reached,
        failed_source: MemberId::to_field(failed_source),
        has_headroom,
        is_suspect,
    }
}

pub(super) fn decode_follower(report: pb::FollowerReport) -> FollowerReport {
    let pb::FollowerReport {
        lacks_store,
        refuses_entries,
        is_stalled,
        was_stalled,
        is_starved,
        reached,
        failed_source,
        has_headroom,
        is_suspect,
    } = report;
    FollowerReport {
        lacks_store,
        refuses_entries,
        is_stalled,
        was_stalled,
        is_starved,
        reached,
        failed_source: MemberId::from_field(failed_source),
        has_headroom,
        is_suspect,
    }
}
