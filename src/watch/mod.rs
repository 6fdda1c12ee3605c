//! Watch hub of one core: watchers, matching, catch-up and back-pressure.
//!
//! Invariants:
//! - A watcher sees each of its events once and in order. A revision is split only into fragments.
//! - The revision in a header is never ahead of the events that were matched.
//! - A progress notification never overtakes events.
//! - A slow client delays only itself.
//! - Watchers that are behind share their passes through history.
//! - The work of one step does not grow with the size of a revision.
//!
//! Must not: read a clock, wait, copy an event for each watcher, or keep a queue for each watcher.
//!
//! Tests: in each file, tests/rules.rs (the contract), tests/model.rs (a replay of history).

mod bundle;
mod catch_up;
mod delivery;
mod event;
mod hub;
mod interests;
mod matching;
mod migration;
mod replay;
mod request;
mod watcher;
mod windows;

#[cfg(test)]
mod tests;

use std::sync::Arc;

use crate::base::change::HistoryFilter;
use crate::base::memory::MemoryBudget;
use crate::base::metrics::{Counter, Gauge};
use crate::base::{ChangeId, CoreId, Revision};
use crate::wire::call::{CallId, WatchMessage};

pub use hub::Hub;
pub use migration::DetachedWatches;

/// Events times watchers that a hub matches, and as many that it replays, before it yields.
const WATCH_SLICE: usize = 4_096;
/// Events of one revision that are packed at a time.
const PACK_EVENTS: usize = 256;

/// What a hub is told when it is made.
#[derive(Clone, Copy, Debug)]
pub struct HubSettings {
    /// Shards that answer a catch-up ask.
    pub shards: u16,
    /// Time between automatic progress messages.
    pub progress_interval_ms: u64,
    /// A revision of this size goes in pieces to a watcher that asked for fragments.
    pub fragment_bytes: usize,
    /// Bytes queued on a stream above which its watchers lag.
    pub stream_bytes: usize,
    /// Events times watchers that are matched, and as many that are replayed, per
    /// [`Hub::advance`].
    pub slice: usize,
    /// A watcher's events of one revision are packed whenever so many have gathered.
    pub pack_events: usize,
    /// Bytes of the windows that all hubs keep for streams without credit.
    pub kept_bytes: usize,
    /// How many hubs the member has.
    pub cores: usize,
}

impl HubSettings {
    /// The limits of the process, for `shards` shards and the flags' values.
    #[must_use]
    pub fn new(shards: u16, progress_interval_ms: u64, fragment_bytes: usize) -> HubSettings {
        HubSettings {
            shards,
            progress_interval_ms,
            fragment_bytes,
            stream_bytes: MemoryBudget::AMPLE.watch_stream_bytes(),
            slice: WATCH_SLICE,
            pack_events: PACK_EVENTS,
            kept_bytes: MemoryBudget::AMPLE.kept_windows_bytes(),
            cores: 1,
        }
    }
}

/// What a hub has to say; the caller owns it and empties it.
#[derive(Debug, Default)]
pub struct HubOutput {
    /// Messages, in the order in which each stream is to see them.
    pub messages: Vec<(CallId, WatchMessage)>,
    /// Questions, each for every shard.
    pub asks: Vec<CatchUpAsk>,
    /// The hub has made room in the ring, and the orderer waits for that.
    pub wakes_orderer: bool,
    /// Cores whose hubs may now open the catch-up window that they wait for.
    pub wakes: Vec<CoreId>,
}

/// Names a catch-up ask of one hub.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AskId(pub u64);

/// A question for every shard: which changes in the window `(after, upto]` does the filter want?
/// The shard answers with a [`HistoryWindow`](crate::base::change::HistoryWindow), or with
/// [`Compacted`] if it has forgotten some of them. Every shard has applied `upto`.
#[derive(Clone, Debug)]
pub struct CatchUpAsk {
    /// To be named in the answer.
    pub id: AskId,
    /// What the watchers want.
    pub filter: Arc<HistoryFilter>,
    /// The last place that all of them have seen.
    pub after: ChangeId,
    /// The last revision wanted.
    pub upto: Revision,
    /// Once the changes of a shard take this many bytes it ends its window early. A window reaches
    /// beyond `after` in any case.
    pub bytes_max: usize,
}

/// A shard's refusal of a catch-up ask, with its compact revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Compacted(pub Revision);

/// Whether [`Hub::advance`] has more to do without further input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum More {
    /// Call it again, after the core's other work.
    Yes,
    /// Nothing is left.
    No,
}

/// What a hub counts, for the core that scrapes it.
#[derive(Debug, Default)]
pub struct WatchMetrics {
    /// Open streams.
    pub streams: Gauge,
    /// Watchers on them.
    pub watchers: Gauge,
    /// Watchers that are behind the hub.
    pub slow: Gauge,
    /// Events sent.
    pub events: Counter,
    /// Events sent and still queued at the frontend.
    pub pending_events: Gauge,
}
