//! One Range answer from the shards' shares.
//!
//! The request is planned into what each shard is asked, a shard answers in slices with a run
//! sorted by key, and the runs are assembled. A page of a list asks each shard for its share and
//! a little more, and asks again where that was not enough. A list from the highest key down is
//! read that way, so it costs what its limit is, too.
//!
//! Order follows etcd, oddities included: a sort target without an order and a filter sorts what
//! the limit has left in key order, and one key more. Every other order and all filters see
//! everything in the range before the limit cuts. Where etcd leaves the order of equal targets
//! open, it is that of the keys, ascending, whichever way the targets are sorted.

use std::sync::Arc;

use super::remaining::Remaining;
use super::run::{Content, Filter, ShardAsk, ShardRun, Sorting};
use super::source::AsOf;
use crate::base::Revision;
use crate::base::answers::Reservation;
use crate::base::range::{Direction, KeyRange};
use crate::base::record::Record;
use crate::base::reject::Reject;
use crate::base::sliced_sort::SlicedSort;
use crate::wire::call::{EncodedKeys, RangeAnswer};
use crate::wire::etcdserverpb::RangeRequest;
use crate::wire::etcdserverpb::range_request::{SortOrder, SortTarget};

/// What is wrong with a request, as far as it tells by itself.
///
/// # Errors
/// An empty key, or an order or a target that does not exist.
pub fn validate(request: &RangeRequest) -> Result<(), Reject> {
    if request.key.is_empty() {
        return Err(Reject::EmptyKey);
    }
    order_of(request).map(|_| ())
}

/// The revision to read at: the one asked for, or the newest one.
///
/// # Errors
/// A revision that does not exist yet or was compacted away.
pub fn revision_of(asked: i64, newest: Revision, compact: Revision) -> Result<Revision, Reject> {
    match Revision(asked) {
        asked if asked > newest => Err(Reject::FutureRevision),
        asked if asked.0 <= 0 => Ok(newest),
        asked if asked < compact => Err(Reject::Compacted),
        asked => Ok(asked),
    }
}

fn order_of(request: &RangeRequest) -> Result<(SortOrder, SortTarget), Reject> {
    let order = SortOrder::try_from(request.sort_order);
    let target = SortTarget::try_from(request.sort_target);
    match (order, target) {
        (Ok(order), Ok(target)) => Ok((order, target)),
        _ => Err(Reject::InvalidSortOption),
    }
}

/// The order in which a request wants its versions.
fn sorting_of(request: &RangeRequest) -> Sorting {
    let direction = match request.sort_order() {
        SortOrder::None | SortOrder::Ascend => Direction::Ascending,
        SortOrder::Descend => Direction::Descending,
    };
    Sorting { target: request.sort_target(), direction }
}

/// Whether the limit leaves what comes first in the order in which the keys are read.
fn is_cut_by_key(request: &RangeRequest) -> bool {
    let is_filtered = Filter::of(request) != Filter::default();
    request.sort_target() == SortTarget::Key
        || (request.sort_order() == SortOrder::None && !is_filtered)
}

/// Versions wanted, one more than the limit, which tells whether there are more; `None` for all.
fn wanted(request: &RangeRequest) -> Option<usize> {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    limit.map(|limit| limit.saturating_add(1))
}

/// Whether a request reads a list from its start, so that another may go on where its limit cuts.
#[must_use]
pub fn is_page(request: &RangeRequest) -> bool {
    is_by_key(request) && request.limit > 0
}

/// Whether a request reads a range from its lowest key up and leaves nothing out.
fn is_by_key(request: &RangeRequest) -> bool {
    let Sorting { target, direction } = sorting_of(request);
    let is_in_order = (target, direction) == (SortTarget::Key, Direction::Ascending);
    is_in_order && Filter::of(request) == Filter::default()
}

/// What a request asks of a shard that has the whole range.
#[must_use]
pub fn ask(request: &RangeRequest, as_of: AsOf) -> ShardAsk {
    let content = match () {
        () if request.count_only => Content::Count,
        () if request.keys_only && request.sort_target() != SortTarget::Value => Content::Keys,
        () => Content::Values,
    };
    let sorting = sorting_of(request);
    let (direction, best_by) = match sorting.target {
        SortTarget::Key => (sorting.direction, None),
        _ => {
            let is_chosen = request.limit > 0 && !is_cut_by_key(request);
            (Direction::Ascending, is_chosen.then_some(sorting))
        }
    };
    let range = KeyRange::from_request(request.key.clone(), request.range_end.clone());
    let (limit, filter) = (wanted(request), Filter::of(request));
    ShardAsk { direction, limit, filter, best_by, ..ShardAsk::all(range, as_of, content) }
}

/// One Range on its way: what was asked of the shards and what came back.
#[derive(Debug)]
pub struct RangeGather {
    request: RangeRequest,
    as_of: AsOf,
    runs: Vec<ShardRun>,
    /// The count of the range, if it need not be asked for.
    known: Option<u64>,
    /// Keys that are gathered at once, if keys alone are wanted, in their order.
    piece_keys: Option<usize>,
    /// What was gathered before.
    encoded: EncodedKeys,
    /// What the account of answers holds for the runs.
    held: Vec<Arc<Reservation>>,
    /// The versions of all runs while they are sorted in slices, and then in their order.
    sort: Option<SlicedSort<Arc<Record>>>,
    sorted: Option<Vec<Arc<Record>>>,
}

impl RangeGather {
    /// A request, checked by [`validate`], to be read at `as_of` from `shards` shards.
    #[must_use]
    pub fn new(request: RangeRequest, as_of: AsOf, shards: usize) -> RangeGather {
        assert!(validate(&request).is_ok(), "a range request was planned unchecked");
        let runs = vec![ShardRun::default(); shards];
        let encoded = EncodedKeys::default();
        let (known, piece_keys, held) = (None, None, Vec::new());
        RangeGather {
            request,
            as_of,
            runs,
            known,
            piece_keys,
            encoded,
            held,
            sort: None,
            sorted: None,
        }
    }

    /// Whether the client could be answered page by page.
    #[must_use]
    pub fn is_by_key(&self) -> bool {
        is_by_key(&self.request)
    }

    /// Keeps a share of the account of answers for what was gathered.
    pub fn hold(&mut self, held: Arc<Reservation>) {
        self.held.push(held);
    }

    /// A list of keys is read in pieces of so many, each of which is encoded before the next is
    /// asked for: a record takes four times as much memory.
    #[must_use]
    pub fn in_pieces_of(self, keys: usize) -> RangeGather {
        RangeGather { piece_keys: Some(keys), ..self }
    }

    /// So many live keys are in the range, if that is known.
    #[must_use]
    pub fn knowing(self, known: Option<u64>) -> RangeGather {
        RangeGather { known, ..self }
    }

    /// What every shard is asked first.
    #[must_use]
    pub fn first_ask(&self) -> ShardAsk {
        let whole = ask(&self.request, self.as_of);
        let limit = match whole.best_by {
            None => {
                let wanted = [whole.limit, self.piece_keys(&whole)].into_iter().flatten().min();
                wanted.map(|wanted| share(wanted, self.runs.len()))
            }
            // One shard may hold all of the best.
            Some(_) => whole.limit,
        };
        ShardAsk { limit, count: self.known.is_none(), ..whole }
    }

    /// How many versions make a piece of the answer, if it is gathered in pieces: a list of keys in
    /// their order.
    fn piece_keys(&self, whole: &ShardAsk) -> Option<usize> {
        let is_by_key = self.request.sort_target() == SortTarget::Key;
        let is_list = whole.content == Content::Keys && is_by_key;
        self.piece_keys.filter(|_| is_list)
    }

    /// Takes in what shard number `shard` answered.
    pub fn add(&mut self, shard: usize, run: ShardRun) {
        let held = &mut self.runs[shard];
        held.records.extend(run.records);
        held.more = run.more;
        held.count += run.count;
    }

    /// What is still to be asked of which shards, once all asks are answered. Empty when
    /// nothing is.
    #[must_use]
    pub fn further_asks(&mut self) -> Vec<(usize, ShardAsk)> {
        let whole = ask(&self.request, self.as_of);
        let in_order = |a: &[u8], b: &[u8]| whole.direction.compare(a, b);
        // Up to the last key of every run that was cut off, everything is known.
        let cut_off = self.runs.iter().filter(|run| run.more);
        let last_keys = cut_off.filter_map(|run| run.records.last()).map(|last| last.key_bytes());
        let Some(known) = last_keys.min_by(|a, b| in_order(a, b)) else { return Vec::new() };
        let is_known = |record: &Arc<Record>| in_order(record.key(), &known).is_le();
        let known_of = |run: &ShardRun| run.records.partition_point(is_known);
        let mut have: usize = self.runs.iter().map(known_of).sum();
        let mut left = whole.limit.map_or(usize::MAX, |wanted| wanted - self.encoded.keys);
        if have >= left {
            return Vec::new();
        }
        let piece_keys = self.piece_keys(&whole);
        // The last key that is shown stays a record: it tells where the next list begins.
        if piece_keys.is_some_and(|keys| have >= keys) && have + 1 < left {
            let piece = self.runs.iter_mut().flat_map(|run| {
                let known = known_of(run);
                run.records.drain(..known)
            });
            let mut piece: Vec<_> = piece.collect();
            piece.sort_by(|a, b| in_order(a.key(), b.key()));
            self.encoded.push(piece);
            left -= have;
            have = 0;
        }
        let wanted = piece_keys.map_or(left, |keys| left.min(keys)).max(have + 1);
        let share = share(wanted - have, self.runs.len());
        let again = |(shard, run): (usize, &ShardRun)| {
            let ahead = run.records.len() - known_of(run);
            let limit = share.checked_sub(ahead).filter(|limit| *limit > 0 && run.more)?;
            let last = run.records.last().map(|last| last.key_bytes());
            let after = Some(last.unwrap_or_else(|| known.clone()));
            Some((shard, ShardAsk { after, limit: Some(limit), count: false, ..whole.clone() }))
        };
        self.runs.iter().enumerate().filter_map(again).collect()
    }

    /// Sorts a slice of a long list, once all asks are answered. Returns whether it is ready for
    /// [`Self::finish`], which sorts a short list by itself.
    pub fn sort_slice(&mut self, slice: usize) -> bool {
        let sorting = sorting_of(&self.request);
        if self.sort.is_none() {
            let is_long = self.runs.iter().map(|run| run.records.len()).sum::<usize>() > 2 * slice;
            if !is_long || cut_before_sorting(&self.request).is_some() {
                return true;
            }
            let lists = self.runs.iter_mut().map(|run| std::mem::take(&mut run.records));
            self.sort = Some(match sorting.target {
                SortTarget::Key => SlicedSort::of_sorted(lists),
                _ => SlicedSort::of_unsorted(lists),
            });
        }
        let step =
            |sort: &mut SlicedSort<Arc<Record>>| sort.step(slice, |a, b| sorting.compare(a, b));
        self.sorted = self.sort.as_mut().and_then(step);
        self.sorted.is_some()
    }

    /// The answer, with the store's `revision` for its header. What it says of the range after it
    /// is noted.
    #[must_use]
    pub fn finish(self, revision: Revision, remaining: &mut Remaining) -> RangeAnswer {
        let RangeGather { mut request, as_of, runs, known, encoded, sorted, .. } = self;
        if request.limit > 0 {
            request.limit -= encoded.keys as i64;
        }
        let mut answer = match sorted {
            Some(records) => {
                cut(&request, revision, records, runs.iter().map(|run| run.count).sum())
            }
            None => assemble(&request, revision, runs),
        };
        answer.count = known.unwrap_or(answer.count);
        answer.encoded = encoded;
        if let AsOf::At(at) = as_of {
            remaining.note(at, &request, &answer);
        }
        answer
    }
}

/// What to ask of each of `shards` so that rarely one has to be asked again: its share and three
/// standard deviations of what a uniform hash gives it.
fn share(wanted: usize, shards: usize) -> usize {
    if shards <= 1 {
        return wanted;
    }
    let even = wanted.div_ceil(shards);
    wanted.min(even + 3 * even.isqrt() + 1)
}

/// The answer to `request` from the shards' complete runs, or from versions that were neither
/// filtered nor cut.
#[must_use]
pub fn assemble(request: &RangeRequest, revision: Revision, runs: Vec<ShardRun>) -> RangeAnswer {
    let count = runs.iter().map(|run| run.count).sum();
    if request.count_only {
        return RangeAnswer { revision, count, ..RangeAnswer::default() };
    }
    let mut records: Vec<Arc<Record>> = match <[ShardRun; 1]>::try_from(runs) {
        Ok([run]) => run.records,
        Err(runs) => runs.into_iter().flat_map(|run| run.records).collect(),
    };
    let filter = Filter::of(request);
    if filter != Filter::default() {
        records.retain(|record| filter.passes(record));
    }
    let sorting = sorting_of(request);
    if let Some(wanted) = cut_before_sorting(request) {
        records.sort_by(|a, b| a.key().cmp(b.key()));
        records.truncate(wanted);
    }
    // The sort finds the sorted runs and merges them.
    records.sort_by(|a, b| sorting.compare(a, b));
    cut(request, revision, records, count)
}

/// Does the work of [`assemble`] in slices.
#[derive(Debug, Default)]
pub struct ListAssembly {
    /// What was added, in sorted runs.
    runs: Vec<Vec<Arc<Record>>>,
    sort: Option<SlicedSort<Arc<Record>>>,
    /// A limit that applies before the order has done so.
    is_cut: bool,
}

impl ListAssembly {
    /// Takes a slice of the versions, before the first step.
    pub fn add(&mut self, request: &RangeRequest, mut records: Vec<Arc<Record>>) {
        let (filter, sorting) = (Filter::of(request), self.sorting(request));
        records.retain(|record| !request.count_only && filter.passes(record));
        records.sort_by(|a, b| sorting.compare(a, b));
        let Some(first) = records.first() else { return };
        match self.runs.last_mut() {
            Some(run) if sorting.compare(&run[run.len() - 1], first).is_le() => run.extend(records),
            _ => self.runs.push(records),
        }
    }

    /// Sorts a slice. Returns the answer after the last, without its revision and its count.
    pub fn step(&mut self, request: &RangeRequest, slice: usize) -> Option<RangeAnswer> {
        let sorting = self.sorting(request);
        let sort = self.sort.get_or_insert_with(|| SlicedSort::of_sorted(self.runs.drain(..)));
        let mut records = sort.step(slice, |a, b| sorting.compare(a, b))?;
        let Some(wanted) = cut_before_sorting(request).filter(|_| !self.is_cut) else {
            return Some(cut(request, Revision(0), records, 0));
        };
        records.truncate(wanted);
        (self.sort, self.is_cut) = (Some(SlicedSort::of_unsorted([records].into_iter())), true);
        None
    }

    fn sorting(&self, request: &RangeRequest) -> Sorting {
        match cut_before_sorting(request).is_some() && !self.is_cut {
            true => Sorting { target: SortTarget::Key, direction: Direction::Ascending },
            false => sorting_of(request),
        }
    }
}

/// How many of the first keys are sorted, if the limit applies before the order does.
fn cut_before_sorting(request: &RangeRequest) -> Option<usize> {
    wanted(request).filter(|_| is_cut_by_key(request) && request.sort_target() != SortTarget::Key)
}

/// The answer to `request` from versions that are filtered and in its order.
fn cut(
    request: &RangeRequest,
    revision: Revision,
    mut records: Vec<Arc<Record>>,
    count: u64,
) -> RangeAnswer {
    let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
    let more = limit.is_some_and(|limit| records.len() > limit);
    records.truncate(limit.unwrap_or(usize::MAX));
    if request.keys_only {
        // Values that were needed for the order, or that the transaction itself has put.
        let needed = request.sort_target() == SortTarget::Value;
        for record in records.iter_mut().filter(|record| needed || !record.value().is_empty()) {
            *record = Arc::new(record.without_value());
        }
    }
    RangeAnswer { revision, records, more, count, ..RangeAnswer::default() }
}
