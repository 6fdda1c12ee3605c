//! From an event to a message: the same way for watchers that are live and for those that are
//! behind.

use super::HubOutput;
use super::bundle::Cut;
use super::event::Event;
use super::hub::Hub;
use super::watcher::{WatchObstacle, WatcherState};
use crate::base::Revision;
use crate::base::change::{end_of, just_before};

impl Hub {
    /// Adds an event of its range to a watcher's bundle, if it wants it. True if that is the first
    /// event there. After an obstacle, the watcher's place says where it has to go on.
    #[inline]
    pub(super) fn show(
        &mut self,
        slot: usize,
        event: &Event<'_>,
        out: &mut HubOutput,
    ) -> Result<bool, WatchObstacle> {
        let (watcher, record) = (&mut self.watchers[slot], event.record);
        if !watcher.wants(record) {
            return Ok(false);
        }
        watcher.seen = just_before(record.at());
        let is_first = watcher.bundle.is_empty();
        if is_first && !self.streams.has_credit(watcher.stream) {
            return Err(WatchObstacle::NoCredit);
        }
        let Some(bytes) = event.bytes(watcher.with_previous) else {
            self.send_upto(slot, record.revision.before(), out)?;
            return Err(WatchObstacle::NoPrevious);
        };
        watcher.seen = record.at();
        if let Some(cut) = watcher.bundle.push(record.revision, bytes, &mut self.packer) {
            self.deliver(slot, cut, out)?;
        }
        Ok(is_first)
    }

    /// Sends what a watcher's bundle holds up to a revision, which is complete.
    pub(super) fn send_upto(
        &mut self,
        slot: usize,
        revision: Revision,
        out: &mut HubOutput,
    ) -> Result<(), WatchObstacle> {
        let cut = self.watchers[slot].bundle.take_upto(revision);
        cut.map_or(Ok(()), |cut| self.deliver(slot, cut, out))
    }

    /// Sends a cut, if the stream has credit. If not, the watcher goes back to find these events
    /// again later. Only a large revision is held, since that would take long.
    pub(super) fn deliver(
        &mut self,
        slot: usize,
        cut: Cut,
        out: &mut HubOutput,
    ) -> Result<(), WatchObstacle> {
        let revision = self.revision();
        let watcher = &mut self.watchers[slot];
        if self.streams.has_credit(watcher.stream) {
            // The header says where the store stands.
            let is_live = watcher.standing == WatcherState::Live;
            let header = if is_live { cut.last } else { revision };
            watcher.seen = watcher.seen.max(end_of(cut.last));
            self.streams.send_events(watcher, (header, cut), &self.metrics, out);
            return Ok(());
        }
        watcher.bundle.clear();
        if cut.is_large {
            watcher.seen = end_of(cut.last);
            watcher.held = Some(Box::new(cut));
        } else {
            watcher.seen = end_of(cut.first.before());
        }
        Err(WatchObstacle::NoCredit)
    }
}
