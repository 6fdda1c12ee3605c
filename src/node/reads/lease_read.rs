//! A call about leases that needs their keys or their order. The caller's rights to the keys are
//! checked in slices, and then the answer is sorted in slices.

use bytes::Bytes;

use crate::auth::Right;
use crate::base::garbage::Garbage;
use crate::base::reject::AuthReject;
use crate::base::sliced_sort::SlicedSort;
use crate::base::{LeaseId, Revision, Tick};
use crate::node::access::cover_keys;
use crate::node::mail::{Guard, LeaseAsk, LeaseLeft};
use crate::shard::eval::{ReadKey, ReadValue};
use crate::wire::call::{Answer, Reply};

/// Keys or leases of one slice.
const SLICE_ITEMS: usize = 2_000;

/// What the last slice comes to.
pub(in crate::node) enum LeaseReadEnd {
    Reply(Reply),
    /// The caller may renew the lease.
    Renew(LeaseId),
}

/// Such a call under way.
#[derive(Debug)]
pub(in crate::node) struct LeaseRead {
    ask: LeaseAsk,
    guard: Guard,
    /// The keys of each lease on each shard, ascending.
    lists: Vec<Vec<Bytes>>,
    /// The caller has a right to so many lists, and to so many keys of the next.
    checked_lists: usize,
    checked_keys: usize,
    keys: Option<SlicedSort<Bytes>>,
    leases: Option<SlicedSort<(Tick, LeaseId)>>,
}

impl LeaseRead {
    pub(in crate::node) fn new(ask: LeaseAsk, guard: Guard) -> LeaseRead {
        let (lists, keys, leases) = Default::default();
        LeaseRead { ask, guard, lists, checked_lists: 0, checked_keys: 0, keys, leases }
    }

    /// What each shard has to read, if anything.
    pub(in crate::node) fn asks(&self) -> Option<Vec<ReadKey>> {
        match &self.ask {
            LeaseAsk::Left(LeaseLeft { id, .. }) | LeaseAsk::Renewal(id) => {
                Some(vec![ReadKey::LeaseKeys(*id)])
            }
            LeaseAsk::List(_) if self.guard.is_none() => None,
            LeaseAsk::List(all) => {
                Some(all.iter().map(|(_, id)| ReadKey::LeaseKeys(*id)).collect())
            }
        }
    }

    /// Takes a shard's answer to one ask.
    pub(in crate::node) fn give(&mut self, given: ReadValue) {
        let ReadValue::Keys(keys) = given else { unreachable!("{given:?} are no keys") };
        self.lists.extend(Some(keys).filter(|keys| !keys.is_empty()));
    }

    /// Goes on for a slice, once all shards have answered.
    pub(in crate::node) fn step(&mut self, revision: Revision) -> Option<LeaseReadEnd> {
        if !self.check_slice()? {
            return Some(LeaseReadEnd::Reply(Err(AuthReject::PermissionDenied.into())));
        }
        let answer = match self.ask {
            LeaseAsk::Renewal(id) => return Some(LeaseReadEnd::Renew(id)),
            LeaseAsk::Left(LeaseLeft { id, ttl_s, granted_s }) => {
                let lists = std::mem::take(&mut self.lists);
                let keys = sort_slice(&mut self.keys, lists, SlicedSort::of_sorted)?;
                Answer::LeaseTimeToLive { revision, id, ttl_s, granted_s, keys }
            }
            LeaseAsk::List(ref mut all) => {
                let lists = vec![std::mem::take(all)];
                let all = sort_slice(&mut self.leases, lists, SlicedSort::of_unsorted)?;
                Answer::LeaseLeases { revision, ids: all.into_iter().map(|(_, id)| id).collect() }
            }
        };
        Some(LeaseReadEnd::Reply(Ok(answer)))
    }

    /// Whether the caller has a right to all keys, once that is known.
    fn check_slice(&mut self) -> Option<bool> {
        let Some(rights) = &self.guard else { return Some(true) };
        let right =
            if matches!(self.ask, LeaseAsk::Renewal(_)) { Right::Write } else { Right::Read };
        let mut budget = SLICE_ITEMS;
        while let Some(list) = self.lists.get(self.checked_lists) {
            let rest = &list[self.checked_keys..];
            if !cover_keys(rights, right, &rest[..rest.len().min(budget)]) {
                return Some(false);
            }
            if rest.len() > budget {
                self.checked_keys += budget;
                return None;
            }
            budget -= rest.len();
            (self.checked_lists, self.checked_keys) = (self.checked_lists + 1, 0);
        }
        Some(true)
    }

    /// Has its memory freed in slices.
    pub(in crate::node) fn discard(self, garbage: &Garbage) {
        garbage
            .add_counted(self.lists.iter().map(Vec::len).sum(), self.lists.into_iter().flatten());
    }
}

/// Goes on with a sort, or begins one of `lists`. Short lists are sorted at once.
fn sort_slice<T: Ord>(
    sort: &mut Option<SlicedSort<T>>,
    lists: Vec<Vec<T>>,
    begin: impl FnOnce(std::vec::IntoIter<Vec<T>>) -> SlicedSort<T>,
) -> Option<Vec<T>> {
    if sort.is_none() && lists.iter().map(Vec::len).sum::<usize>() <= SLICE_ITEMS {
        let mut all: Vec<T> = lists.into_iter().flatten().collect();
        all.sort();
        return Some(all);
    }
    sort.get_or_insert_with(|| begin(lists.into_iter())).step(SLICE_ITEMS, T::cmp)
}
