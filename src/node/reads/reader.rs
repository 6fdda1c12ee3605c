//! Reads that this core has taken on: each at one committed revision, assembled from the shards'
//! shares, and held against compaction until it ends.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::audit_read::AuditRead;
use super::lease_read::{LeaseRead, LeaseReadEnd};
use super::txn_read::{TxnRead, TxnReadStep};
use crate::base::audit::{AuditSpan, SpanSum};
use crate::base::kv_hashes::KvHash;
use crate::base::limits::LIST_PIECE_KEYS;
use crate::base::range::KeyRange;
use crate::base::reject::Reject;
use crate::base::shared::{ReadHolds, RingIndex, RingPoint};
use crate::base::usage::{UsageQuery, UsageTable};
use crate::base::{LeaseId, Revision, ShardId, Tick};
use crate::node::mail::{
    AuditAsk, Guard, LeaseAsk, Origin, ReadAsk, ReadId, ReadShare, ReadWhat, Submission, ToOrderer,
    ToShard,
};
use crate::node::shards::shards_of_ask;
use crate::node::{Outbox, StepContext};
use crate::shard::eval::{self, ReadKey};
use crate::shard::mvcc::hash::{HashOf, HashSum, HashedVersion};
use crate::shard::mvcc::range::{self, RangeGather};
use crate::shard::mvcc::remaining::Remaining;
use crate::shard::mvcc::run::{Content, ShardAsk, ShardRun};
use crate::shard::mvcc::source::AsOf;
use crate::wire::call::{Answer, CallId, InternalCall, Reply, ReplyTo, Request};
use crate::wire::etcdserverpb::request_op::Request as Op;
use crate::wire::etcdserverpb::{RangeRequest, TxnRequest};
use crate::wire::insight::{InsightAnswer, InsightFinding};

/// Versions that one slice of a hash sums up.
const HASH_SLICE_RECORDS: usize = 200;

/// What is read and what has come of it so far.
#[derive(Debug)]
enum ReadKind {
    Range(Option<Box<RangeGather>>),
    /// A long list that is complete, and is put in order in slices.
    Sort(Box<RangeGather>),
    Txn(Box<TxnRead>),
    Leases(Box<LeaseRead>),
    /// Counts first: whether anything is live decides what counts.
    HashKv(HashOf, u64),
    HashList(HashOf, WhichHash, Vec<Vec<HashedVersion>>),
    HashSum(HashOf, WhichHash, Box<HashSum>),
    Usage(Box<UsageTable>),
    Audit(Box<AuditRead>),
    /// A shard has no room for its share.
    NoRoom,
}

/// Which hash is made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WhichHash {
    /// What etcd's HashKV sums up.
    Kv,
    /// Every version held.
    Everything,
}

#[derive(Debug)]
struct OpenRead {
    origin: Origin,
    kind: ReadKind,
    /// K when it began: the header, and what `newest` means for it.
    at: Revision,
    position: RingIndex,
    /// The compact revision when it began: compared with once, and good until the end.
    compact: Revision,
    /// Oldest revision that it reads.
    held: Revision,
    awaited: usize,
    begun: Tick,
}

/// This core's reads.
#[derive(Debug, Default)]
pub(in crate::node) struct Reader {
    readings: BTreeMap<u64, OpenRead>,
    next: u64,
    holds: ReadHolds,
    /// Reads that have all their shares, and go on with the next step.
    finishing: Vec<u64>,
    /// What is left of lists that are read page by page.
    remaining: Remaining,
    /// For each list and transaction: whether its client has left.
    gone: BTreeMap<CallId, Arc<AtomicBool>>,
}

impl Reader {
    /// Reads, revisions that they hold, and compactions that wait for these.
    pub(in crate::node) fn under_way(&self) -> usize {
        self.readings.len() + self.holds.outstanding() + self.gone.len()
    }

    /// The client of a call has left, so the shards stop reading for it.
    pub(in crate::node) fn cancel(&self, call: CallId) {
        self.gone.get(&call).inspect(|is_gone| is_gone.store(true, Ordering::Relaxed));
    }

    /// Reads a range.
    pub(in crate::node) fn range(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        request: RangeRequest,
        out: &mut Outbox,
    ) {
        let RingPoint { revision: newest, position, compact, .. } = ctx.begin_read();
        let at = match range::revision_of(request.revision, newest, compact) {
            Ok(at) => at,
            Err(reject) => return ctx.answer(origin, Err(reject), out),
        };
        let router = ctx.topology.router();
        let shards = router.shards_of(&eval::request_range(&request));
        if !request.range_end.is_empty() {
            self.gone.extend(origin.call_on(ctx.core).map(|call| (call, Arc::default())));
        }
        let known = self.remaining.of(at, &request);
        let gather = RangeGather::new(request, AsOf::At(at), usize::from(router.shards()));
        let gather = gather.knowing(known).in_pieces_of(LIST_PIECE_KEYS);
        let ask = gather.first_ask();
        let what = ReadWhat::Range(ask, gather.is_by_key());
        let asks = shards.iter().map(|shard| (shard, what.clone())).collect();
        let kind = ReadKind::Range(Some(Box::new(gather)));
        let begun = ctx.now;
        let reading =
            OpenRead { origin, kind, at: newest, position, compact, held: at, awaited: 0, begun };
        self.begin(ctx, reading, asks, out);
    }

    /// Reads by a Txn that cannot write: compares and ranges as of one revision.
    pub(in crate::node) fn txn(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        txn: TxnRequest,
        out: &mut Outbox,
    ) {
        let RingPoint { revision: at, position, compact, .. } = ctx.begin_read();
        let held = oldest_read(&txn, compact).unwrap_or(at).min(at);
        self.gone.extend(origin.call_on(ctx.core).map(|call| (call, Arc::default())));
        let kind = ReadKind::Txn(Box::new(TxnRead::new(txn, at, compact)));
        let begun = ctx.now;
        let reading = OpenRead { origin, kind, at, position, compact, held, awaited: 0, begun };
        self.begin(ctx, reading, Vec::new(), out);
    }

    /// Reads the keys of leases.
    pub(in crate::node) fn lease_keys(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        (ask, guard): (LeaseAsk, Guard),
        out: &mut Outbox,
    ) {
        let RingPoint { revision: at, position, compact, .. } = ctx.begin_read();
        let read = Box::new(LeaseRead::new(ask, guard));
        let shards = ctx.topology.router().all().iter();
        let asks = shards.filter_map(|shard| Some((shard, ReadWhat::Asks(read.asks()?)))).collect();
        let kind = ReadKind::Leases(read);
        let begun = ctx.now;
        let reading = OpenRead { origin, kind, at, position, compact, held: at, awaited: 0, begun };
        self.begin(ctx, reading, asks, out);
    }

    /// Hashes all records up to a revision, 0 for the newest, as etcd does.
    pub(in crate::node) fn hash_kv(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        asked: Revision,
        out: &mut Outbox,
    ) {
        let RingPoint { revision: newest, position, compact, .. } = ctx.begin_read();
        let revision = match range::revision_of(asked.0, newest, compact) {
            Ok(revision) => revision,
            Err(reject) => return ctx.answer(origin, Err(reject), out),
        };
        if asked.0 < 0 {
            // Nothing stands at or below a negative revision: the sum of an empty list.
            let hash = HashSum::new(Vec::new()).step(1).expect("an empty list is summed at once");
            let answer = Answer::HashKv { revision: newest, hash, compact, hashed: asked };
            return ctx.answer(origin, Ok(answer), out);
        }
        let known = ctx.shared.kv_hashes.before_compaction(asked);
        if let Some(KvHash { compact, hash, .. }) = known.filter(|_| asked == compact) {
            let answer = Answer::HashKv { revision: newest, hash, compact, hashed: asked };
            return ctx.answer(origin, Ok(answer), out);
        }
        let of = HashOf { revision, compact, any_live: false };
        // What a later compaction forgets counts, so all of it is held.
        let held = compact.max(Revision(0));
        let ask = ShardAsk::all(KeyRange::all(), AsOf::At(revision), Content::Count);
        let shards = ctx.topology.router().all().iter();
        let asks = shards.map(|shard| (shard, ReadWhat::Range(ask.clone(), true))).collect();
        let kind = ReadKind::HashKv(of, 0);
        let begun = ctx.now;
        let reading =
            OpenRead { origin, kind, at: newest, position, compact, held, awaited: 0, begun };
        self.begin(ctx, reading, asks, out);
    }

    /// Hashes every version held, in etcd's record form, up to the newest revision.
    pub(in crate::node) fn hash(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        out: &mut Outbox,
    ) {
        let RingPoint { revision: at, position, .. } = ctx.begin_read();
        let of = HashOf { revision: at, compact: Revision(-1), any_live: true };
        let shards = ctx.topology.router().all().iter();
        let asks = shards.map(|shard| (shard, ReadWhat::Hash(of))).collect();
        let kind = ReadKind::HashList(of, WhichHash::Everything, Vec::new());
        let (compact, held) = (of.compact, Revision(0));
        let begun = ctx.now;
        let reading = OpenRead { origin, kind, at, position, compact, held, awaited: 0, begun };
        self.begin(ctx, reading, asks, out);
    }

    /// Sums up a span for an audit.
    pub(in crate::node) fn audit(
        &mut self,
        ctx: &mut StepContext,
        ask: AuditAsk,
        out: &mut Outbox,
    ) {
        let RingPoint { revision: at, position, compact, .. } = ctx.begin_read();
        let held = ask.span.floor(ask.revision);
        let is_future = matches!(ask.span, AuditSpan::History { upto, .. } if upto.0 > at);
        if held < compact || held.max(ask.revision) > at || is_future {
            return ctx.send_orderer(ToOrderer::Audited(None), out);
        }
        let reply_to = ReplyTo::Internal(InternalCall::Audit);
        let origin = Origin { reply_to, access: ctx.shared.access.committed() };
        let kind = ReadKind::Audit(Box::new(AuditRead::new(ask)));
        let begun = ctx.now;
        let reading = OpenRead { origin, kind, at, position, compact, held, awaited: 0, begun };
        self.begin(ctx, reading, Vec::new(), out);
    }

    /// Counts keys and bytes by prefix. Each key counts as it is when its shard comes to it.
    pub(in crate::node) fn usage(
        &mut self,
        ctx: &mut StepContext,
        origin: Origin,
        query: UsageQuery,
        out: &mut Outbox,
    ) {
        let RingPoint { revision: at, position, compact, .. } = ctx.begin_read();
        self.gone.extend(origin.call_on(ctx.core).map(|call| (call, Arc::default())));
        let shards = ctx.topology.router().all().iter();
        let asks = shards.map(|shard| (shard, ReadWhat::Usage(query.clone()))).collect();
        let (kind, begun) = (ReadKind::Usage(Box::default()), ctx.now);
        let reading = OpenRead { origin, kind, at, position, compact, held: at, awaited: 0, begun };
        self.begin(ctx, reading, asks, out);
    }

    /// A shard has answered.
    pub(in crate::node) fn share(
        &mut self,
        ctx: &mut StepContext,
        id: ReadId,
        shard: ShardId,
        share: ReadShare,
        out: &mut Outbox,
    ) {
        let mut reading = self.readings.remove(&id.number).expect("a share of a read under way");
        match (&mut reading.kind, share) {
            (ReadKind::Range(Some(gather)), ReadShare::Run(run, held)) => {
                gather.add(usize::from(shard.0), run);
                held.into_iter().for_each(|held| gather.hold(held));
            }
            (ReadKind::HashKv(_, count), ReadShare::Run(ShardRun { count: more, .. }, _)) => {
                *count += more
            }
            (ReadKind::HashList(_, _, lists), ReadShare::Hash(list)) => lists.push(list),
            (ReadKind::Txn(txn), ReadShare::Values(given, held)) => {
                given.into_iter().for_each(|(ask, given)| txn.read.give(ask, given));
                held.into_iter().for_each(|held| txn.read.hold(held));
            }
            (ReadKind::Leases(read), ReadShare::Values(given, _)) => {
                given.into_iter().for_each(|(_, given)| read.give(given));
            }
            (ReadKind::Usage(sum), ReadShare::Usage(table)) => sum.merge(*table),
            (ReadKind::Audit(read), ReadShare::Audit(share)) => read.add(*share),
            (kind, ReadShare::NoRoom) => *kind = ReadKind::NoRoom,
            (ReadKind::NoRoom, _) => {}
            (kind, share) => unreachable!("{kind:?} was answered with {share:?}"),
        }
        reading.awaited -= 1;
        self.go_on(ctx, id.number, reading, out);
    }

    /// Says when nothing below `below` is held on this core any more: at once, or later.
    pub(in crate::node) fn release_readers(
        &mut self,
        ctx: &mut StepContext,
        below: Revision,
        out: &mut Outbox,
    ) {
        self.holds.request_pruning(below, |below| allow_pruning(ctx, below, out));
    }

    /// Whether a read goes on with the next step.
    pub(in crate::node) fn has_work(&self) -> bool {
        !self.finishing.is_empty()
    }

    /// Goes on for a slice with a read that has all its shares. True if there is more of it.
    pub(in crate::node) fn background(&mut self, ctx: &mut StepContext, out: &mut Outbox) -> bool {
        let Some(number) = self.finishing.pop() else { return false };
        let mut reading = self.readings.remove(&number).expect("a read that is under way");
        let answer = match std::mem::replace(&mut reading.kind, ReadKind::NoRoom) {
            ReadKind::Sort(gather) => self.sort_slice(ctx, &mut reading, gather),
            ReadKind::HashSum(of, hashed, mut sum) => {
                let hash = sum.step(HASH_SLICE_RECORDS);
                reading.kind = ReadKind::HashSum(of, hashed, sum);
                hash.map(|hash| hash_answer(ctx, &reading, (of, hashed), hash))
            }
            kind => {
                self.go_on(ctx, number, OpenRead { kind, ..reading }, out);
                return self.has_work();
            }
        };
        match answer {
            Some(answer) => self.end(ctx, reading, Ok(answer), out),
            None => {
                self.readings.insert(number, reading);
                self.finishing.insert(0, number);
            }
        }
        self.has_work()
    }

    /// Returns the answer if the list is in order. Otherwise the read keeps the list.
    fn sort_slice(
        &mut self,
        ctx: &StepContext,
        reading: &mut OpenRead,
        mut gather: Box<RangeGather>,
    ) -> Option<Answer> {
        if gather.sort_slice(ctx.config.read_slice_records) {
            return Some(Answer::Range(gather.finish(reading.at, &mut self.remaining)));
        }
        reading.kind = ReadKind::Sort(gather);
        None
    }

    fn begin(
        &mut self,
        ctx: &mut StepContext,
        mut reading: OpenRead,
        asks: Vec<(ShardId, ReadWhat)>,
        out: &mut Outbox,
    ) {
        self.hold(ctx, reading.held);
        let number = self.number();
        self.ask(ctx, number, &mut reading, asks, out);
        self.go_on(ctx, number, reading, out);
    }

    fn ask(
        &self,
        ctx: &mut StepContext,
        number: u64,
        reading: &mut OpenRead,
        asks: Vec<(ShardId, ReadWhat)>,
        out: &mut Outbox,
    ) {
        let id = ReadId { core: ctx.core, number };
        for (shard, what) in asks {
            reading.awaited += 1;
            let call = reading.origin.call_on(ctx.core);
            let is_gone = call.and_then(|call| self.gone.get(&call)).cloned();
            let ask = ReadAsk { id, position: reading.position, at: reading.at, what, is_gone };
            ctx.send_shard(shard, ToShard::Read(ask), out);
        }
    }

    /// Everything asked for is there, or the reading waits on.
    fn go_on(
        &mut self,
        ctx: &mut StepContext,
        number: u64,
        mut reading: OpenRead,
        out: &mut Outbox,
    ) {
        while reading.awaited == 0 {
            let asks = match self.next_asks(ctx, number, &mut reading) {
                ReadStep::Ask(asks) => asks,
                ReadStep::Sliced => break,
                ReadStep::Paused => {
                    self.finishing.insert(0, number);
                    break;
                }
                ReadStep::End(reply) => return self.end(ctx, reading, reply, out),
                ReadStep::Audited(sum) => {
                    ctx.send_orderer(ToOrderer::Audited(Some(Box::new(sum))), out);
                    return self.let_go(ctx, reading, out);
                }
                ReadStep::Renew(id) => {
                    let request = Request::LeaseKeepAlive(id);
                    let submission = Submission::Coordinate(reading.origin, request);
                    ctx.send_orderer(ToOrderer::Submit(submission), out);
                    return self.let_go(ctx, reading, out);
                }
            };
            self.ask(ctx, number, &mut reading, asks, out);
        }
        self.readings.insert(number, reading);
    }

    fn next_asks(&mut self, ctx: &StepContext, number: u64, reading: &mut OpenRead) -> ReadStep {
        let router = ctx.topology.router();
        let (at, compact) = (reading.at, reading.compact);
        match &mut reading.kind {
            ReadKind::Range(held) => {
                let mut gather = held.take().expect("a range is finished once");
                let further = gather.further_asks();
                if further.is_empty() {
                    let answer = self.sort_slice(ctx, reading, gather);
                    self.finishing.extend(answer.is_none().then_some(number));
                    return answer.map_or(ReadStep::Sliced, |answer| ReadStep::End(Ok(answer)));
                }
                let is_by_key = gather.is_by_key();
                *held = Some(gather);
                let shard = |shard: usize| ShardId(u16::try_from(shard).expect("few shards"));
                let further = further.into_iter();
                let what = |(s, ask)| (shard(s), ReadWhat::Range(ask, is_by_key));
                ReadStep::Ask(further.map(what).collect())
            }
            ReadKind::Txn(txn) => match txn.step() {
                TxnReadStep::Done(reply) => ReadStep::End(reply),
                TxnReadStep::Paused => ReadStep::Paused,
                TxnReadStep::Ask(asks) => {
                    let mut by_shard: BTreeMap<ShardId, Vec<ReadKey>> = BTreeMap::new();
                    for ask in asks {
                        for shard in shards_of_ask(&ask, router).iter() {
                            by_shard.entry(shard).or_default().push(ask.clone());
                        }
                    }
                    let asks = by_shard.into_iter();
                    ReadStep::Ask(asks.map(|(shard, asks)| (shard, ReadWhat::Asks(asks))).collect())
                }
            },
            ReadKind::Leases(read) => match read.step(at) {
                Some(LeaseReadEnd::Reply(reply)) => ReadStep::End(reply),
                Some(LeaseReadEnd::Renew(id)) => ReadStep::Renew(id),
                None => ReadStep::Paused,
            },
            ReadKind::HashKv(of, count) => {
                let of = HashOf { any_live: *count > 0, ..*of };
                reading.kind = ReadKind::HashList(of, WhichHash::Kv, Vec::new());
                let shards = router.all().iter();
                ReadStep::Ask(shards.map(|shard| (shard, ReadWhat::Hash(of))).collect())
            }
            ReadKind::HashList(of, hashed, lists) => {
                let sum = HashSum::new(std::mem::take(lists));
                reading.kind = ReadKind::HashSum(*of, *hashed, Box::new(sum));
                self.finishing.push(number);
                ReadStep::Sliced
            }
            ReadKind::HashSum(..) | ReadKind::Sort(_) => ReadStep::Sliced,
            ReadKind::Usage(table) => {
                let finding = InsightFinding::Usage { table: std::mem::take(table), compact };
                ReadStep::End(Ok(Answer::Insight(Box::new(InsightAnswer {
                    revision: at,
                    finding,
                }))))
            }
            ReadKind::Audit(read) => match read.next_ask(ctx) {
                Some(ask) => ReadStep::Ask(vec![ask]),
                None => ReadStep::Audited(read.finish(reading.begun, ctx.now)),
            },
            ReadKind::NoRoom => ReadStep::End(Err(Reject::NoRoom)),
        }
    }

    fn end(&mut self, ctx: &mut StepContext, reading: OpenRead, reply: Reply, out: &mut Outbox) {
        ctx.answer(reading.origin, reply, out);
        self.let_go(ctx, reading, out);
    }

    fn let_go(&mut self, ctx: &mut StepContext, reading: OpenRead, out: &mut Outbox) {
        if let Some(call) = reading.origin.call_on(ctx.core) {
            self.gone.remove(&call);
        }
        self.release(ctx, reading.held, out);
        match reading.kind {
            ReadKind::Txn(txn) => txn.discard(&ctx.garbage),
            ReadKind::Leases(read) => read.discard(&ctx.garbage),
            _ => {}
        }
    }

    /// A number for a read of shards.
    pub(in crate::node) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    /// Keeps compactions from what can be seen at `revision` and later, until it is released.
    pub(in crate::node) fn hold(&mut self, ctx: &StepContext, revision: Revision) {
        ctx.metrics.reads.add(1);
        self.holds.hold(revision);
    }

    pub(in crate::node) fn holds(&self) -> &ReadHolds {
        &self.holds
    }

    /// Ends one hold.
    pub(in crate::node) fn release(
        &mut self,
        ctx: &mut StepContext,
        revision: Revision,
        out: &mut Outbox,
    ) {
        ctx.metrics.reads.add(-1);
        self.holds.release(revision, |below| allow_pruning(ctx, below, out));
    }
}

fn hash_answer(
    ctx: &StepContext,
    reading: &OpenRead,
    (of, which): (HashOf, WhichHash),
    hash: u32,
) -> Answer {
    let (revision, took_ns) = (reading.at, ctx.now.since(reading.begun));
    match which {
        WhichHash::Everything => {
            ctx.metrics.hashes.observe_ns(took_ns);
            Answer::Hash { revision, hash }
        }
        WhichHash::Kv => {
            ctx.metrics.kv_hashes.observe_ns(took_ns);
            let HashOf { revision: hashed, compact, .. } = of;
            ctx.shared.kv_hashes.remember(KvHash { revision: hashed, compact, hash });
            Answer::HashKv { revision, hash, compact, hashed }
        }
    }
}

fn allow_pruning(ctx: &mut StepContext, below: Revision, out: &mut Outbox) {
    ctx.send_orderer(ToOrderer::ReadersReleased(ctx.core, below), out);
}

enum ReadStep {
    Ask(Vec<(ShardId, ReadWhat)>),
    /// It goes on in slices.
    Sliced,
    /// It has had its slice, and the other reads come first.
    Paused,
    End(Reply),
    /// The caller may renew the lease.
    Renew(LeaseId),
    /// The orderer gets this sum.
    Audited(SpanSum),
}

/// The oldest revision that a transaction's ranges name and may read; one below the compact
/// revision may stand in the branch that is not taken.
fn oldest_read(txn: &TxnRequest, compact: Revision) -> Option<Revision> {
    let ops = txn.success.iter().chain(&txn.failure);
    let named = ops.filter_map(|op| match &op.request {
        Some(Op::RequestRange(range)) if range.revision > 0 => Some(Revision(range.revision)),
        _ => None,
    });
    named.filter(|named| *named >= compact).min()
}
