//! The Insight service between frontend and node.

use super::ringbolt as pb;
use crate::base::load::{SlowEntry, TopCounts, TopQuery, TopRow};
use crate::base::usage::{Usage, UsageQuery, UsageTable};
use crate::base::{Revision, Tick};

/// What an operator asks.
#[derive(Clone, Debug)]
pub enum InsightRequest {
    /// Who loads the member.
    Top {
        /// The client's number for what is counted.
        session: u64,
        /// How long to count on.
        lifetime_ms: u64,
        /// What to count.
        query: TopQuery,
    },
    /// What fills the store.
    Usage(UsageQuery),
    /// Which calls were slow.
    Slow,
}

/// The answer.
#[derive(Clone, Debug)]
pub struct InsightAnswer {
    /// For the header.
    pub revision: Revision,
    /// The rest.
    pub finding: InsightFinding,
}

/// What was found.
#[derive(Clone, Debug)]
pub enum InsightFinding {
    /// To `Top`.
    Top {
        /// The rows and their total.
        counts: TopCounts,
        /// The time in which they were counted.
        interval_ns: u64,
        /// Members of the cluster.
        members: usize,
    },
    /// To `Usage`.
    Usage {
        /// The groups.
        table: UsageTable,
        /// The compact revision.
        compact: Revision,
    },
    /// To `Slow`.
    Slow {
        /// The newest first.
        calls: Vec<SlowEntry>,
        /// For their ages.
        now: Tick,
    },
}

impl From<TopCounts> for pb::TopResponse {
    fn from(TopCounts { rows, total }: TopCounts) -> pb::TopResponse {
        let rows = rows.into_iter().map(pb::TopRow::from).collect();
        pb::TopResponse { rows, total: total.0.into(), ..pb::TopResponse::default() }
    }
}

impl From<TopRow> for pb::TopRow {
    fn from(TopRow { resource, name, figures, is_estimate }: TopRow) -> pb::TopRow {
        let (resource, name) = (resource.into(), name.into());
        pb::TopRow { resource, name, figures: figures.0.into(), is_estimate }
    }
}

/// Single keys whose history an answer names.
const HISTORY_KEYS: usize = 20;

fn usage_row((name, Usage { keys, bytes }): (Vec<u8>, Usage)) -> pb::UsageRow {
    pb::UsageRow { name: name.into(), keys, bytes }
}

impl From<UsageTable> for pb::UsageResponse {
    fn from(mut table: UsageTable) -> pb::UsageResponse {
        let (rows, total, is_estimate) = std::mem::take(&mut table.history).finish();
        let (keys, ..) = std::mem::take(&mut table.history_by_key).finish();
        let history = Some(pb::UsageHistory {
            rows: rows.into_iter().map(usage_row).collect(),
            total: Some(usage_row((Vec::new(), total))),
            is_estimate,
            keys: keys.into_iter().take(HISTORY_KEYS).map(usage_row).collect(),
        });
        let (rows, total, is_estimate) = table.finish();
        let (rows, total) =
            (rows.into_iter().map(usage_row).collect(), Some(usage_row((Vec::new(), total))));
        pb::UsageResponse { rows, total, is_estimate, history, ..pb::UsageResponse::default() }
    }
}
