//! What a hub tells the other cores about its watchers: their key ranges, and whether they want
//! previous versions.

use std::collections::BTreeMap;

use super::watcher::Watcher;
use crate::base::previous::KeyGroup;
use crate::base::range::KeyRange;
use crate::base::shared::{HubCursor, Shared};

#[derive(Debug)]
enum InterestChange {
    Subscribe(KeyRange),
    Unsubscribe(KeyRange),
    Previous(KeyGroup, i64),
}

#[derive(Debug, Default)]
pub(super) struct HubInterests {
    /// How many watchers each range has, live or not.
    ranges: BTreeMap<KeyRange, usize>,
    unannounced: Vec<InterestChange>,
}

impl HubInterests {
    pub(super) fn add(&mut self, watcher: &Watcher) {
        let count = self.ranges.entry(watcher.range.clone()).or_default();
        *count += 1;
        if *count == 1 {
            self.unannounced.push(InterestChange::Subscribe(watcher.range.clone()));
        }
        self.count_previous(watcher, 1);
    }

    pub(super) fn remove(&mut self, watcher: &Watcher) {
        let count = self.ranges.get_mut(&watcher.range).expect("each watcher was added");
        *count -= 1;
        if *count == 0 {
            self.ranges.remove(&watcher.range);
            self.unannounced.push(InterestChange::Unsubscribe(watcher.range.clone()));
        }
        self.count_previous(watcher, -1);
    }

    /// Makes the changes known. The cursor must not have moved since they were made.
    pub(super) fn announce(&mut self, cursor: &mut HubCursor, shared: &Shared) {
        for change in std::mem::take(&mut self.unannounced) {
            match change {
                InterestChange::Subscribe(range) => cursor.subscribe(&shared.ring, &range),
                InterestChange::Unsubscribe(range) => cursor.unsubscribe(&shared.ring, &range),
                InterestChange::Previous(group, count) => {
                    shared.previous_watchers.add(group, count);
                }
            }
        }
    }

    fn count_previous(&mut self, watcher: &Watcher, count: i64) {
        let change = watcher.previous_group().map(|group| InterestChange::Previous(group, count));
        self.unannounced.extend(change);
    }
}
