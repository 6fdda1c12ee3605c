//! What goes into a step of a core, what comes out of it, and what its parts share meanwhile.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use super::config::NodeConfig;
use super::copy::{CopyOp, DamagedPage, LentStore};
use super::mail::{Mail, Origin, SharedToken, Submission, ToCore, ToOrderer, ToShard};
use super::peer_message::{Dispute, Greeting, PeerMessage};
use super::reports::member_metrics::Applied;
use super::reports::node_metrics::NodeMetrics;
use super::reports::notice::Notice;
use super::start::marks::Mark;
use super::stop::Stop;
use super::topology::Topology;
use super::work::{PasswordWork, SaveOp};
use super::writes::quota::Fill;
use crate::base::alarms::Alarms;
use crate::base::batch::Batch;
use crate::base::garbage::Garbage;
use crate::base::members::Members;
use crate::base::memory::MemorySizes;
use crate::base::shared::{RingIndex, RingPoint, Shared};
use crate::base::{CopyId, CoreId, MemberId, RaftIndex, ShardId, Term, Tick};
use crate::shard::disk::{DiskFault, Token};
use crate::shard::eval::{Allowance, Write};
use crate::shard::pages;
use crate::shard::wal::{LogOp, LogSpan};
use crate::wire::auth::Caller;
use crate::wire::call::{CallId, Reply, ReplyTo, Request, WatchMessage};

/// What reaches a core.
#[derive(Debug)]
pub enum Input {
    /// A client's call, or one message of its watch stream.
    Call(CallId, Caller, Request),
    /// The client is gone, or has ended its stream.
    Gone(CallId),
    /// So many bytes of a watch stream's messages have left.
    Drained(CallId, usize),
    /// Mail from a core.
    Mail(CoreId, Mail),
    /// What another member says; only the first core takes any.
    Peer(MemberId, PeerMessage),
    /// A member says who it is; only the first core hears of it, and of the next two.
    Greeted(Greeting),
    /// A handshake has failed, because the two members disagree.
    Disputed(Box<Dispute>),
    /// A member that has called is found to run at its peer URL.
    Located {
        /// The member.
        member: MemberId,
        /// Names its start.
        life: u64,
    },
    /// A connection to a member is made.
    Connected(MemberId),
    /// The connection to a member broke. What was sent on it may be lost.
    Disconnected(MemberId),
    /// A part of a large message has come from a member.
    Receiving(MemberId),
    /// Another member wants to copy the store.
    Lend {
        /// That member.
        member: MemberId,
        /// The number of the copy.
        copy: CopyId,
    },
    /// That copy has met a damaged page of this member.
    LentDamage(CopyId, DamagedPage),
    /// That copy has ended, or was given up.
    TakeBack(CopyId),
    /// The memory that the process may use has changed. Every core is told.
    Resized(MemorySizes),
    /// An operation of the log has ended.
    Disk(Token, Result<(), DiskFault>),
    /// A read of the log's files has ended: the bytes of each span.
    LogRead(LogRead, Result<Vec<Bytes>, DiskFault>),
    /// A read of a shard's page file has ended: its bytes.
    PageRead(ShardId, Token, Result<Bytes, DiskFault>),
    /// Any other operation of a shard's page file has ended.
    PageDone(ShardId, Token, Result<(), DiskFault>),
}

/// A read of the log's files, for a member that lags.
#[derive(Debug)]
pub struct LogRead {
    /// What to read.
    pub spans: Vec<LogSpan>,
    /// `None`: the read extends the index of the files.
    pub(super) entries: Option<WantedEntries>,
}

/// Entries that a member lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WantedEntries {
    pub(super) member: MemberId,
    pub(super) after: RaftIndex,
    pub(super) upto: RaftIndex,
}

/// What a step leaves to be done. The caller owns it, empties it and hands it in again.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Answers to calls of this core.
    pub replies: Vec<(CallId, Reply)>,
    /// Messages to watch streams of this core.
    pub watch: Vec<(CallId, WatchMessage)>,
    /// Passwords to be hashed elsewhere, after which their calls come in again.
    pub passwords: Vec<PasswordWork>,
    /// Mail to other cores, in order.
    pub mail: Vec<(CoreId, Mail)>,
    /// Messages to other members; only the orderer's core has any.
    pub peers: Vec<(MemberId, PeerMessage)>,
    /// Operations of the log; only the orderer's core has any.
    pub disk: Vec<LogOp>,
    /// Reads of the log's files; only the orderer's core has any.
    pub log_reads: Vec<LogRead>,
    /// Operations of page files, of shards that are at home on this core.
    pub pages: Vec<(ShardId, pages::PageOp)>,
    /// Pages that another thread may compress or expand. None has to be done, and none is answered.
    pub page_jobs: Vec<pages::PageJob>,
    /// Work on scratch files of snapshots; only the orderer's core has any.
    pub saves: Vec<SaveOp>,
    /// Batches that became visible in this step; only the orderer's core has any.
    pub applied: Vec<Applied>,
    /// What members may copy, by the number of the copy. `None`: not now.
    pub lent: Vec<(CopyId, Option<LentStore>)>,
    /// The members of the group, if that has changed: whom to connect to.
    pub members: Option<Arc<Members>>,
    /// Members whose connections have to end. The next handshake with them fails.
    pub hang_up: Vec<MemberId>,
    /// Changes to the data directory. The runtime makes them durable in order, and reports each.
    pub marks: Vec<Mark>,
    /// Work on the copy of another member's store.
    pub copy: Vec<CopyOp>,
    /// The member cannot stay as it is.
    pub stop: Option<Stop>,
    /// Members that get all simple tokens which this member knows.
    pub token_receivers: Vec<MemberId>,
    /// Tokens of logins at other members. They have to count before any message leaves.
    pub tokens: Vec<SharedToken>,
    /// Events for the log.
    pub notices: Vec<Notice>,
    /// Step again at this tick though nothing arrives.
    pub wake_at: Option<Tick>,
    /// Step again at once: there is more to do than one step takes on.
    pub more: bool,
}

impl Outbox {
    /// Ends the member's present run.
    pub(super) fn stop(&mut self, why: Stop) {
        why.add_to(&mut self.stop);
    }

    /// Makes another core look at the ring.
    pub(super) fn wake_core(&mut self, core: CoreId) {
        self.mail.push((core, Mail::Core(ToCore::Ring)));
    }

    pub(super) fn wake(&mut self, at: Tick) {
        self.wake_at = Some(self.wake_at.map_or(at, |earlier| earlier.min(at)));
    }
}

/// What a core's parts share during a step.
#[derive(Debug)]
pub(crate) struct StepContext {
    pub(crate) core: CoreId,
    pub(crate) now: Tick,
    /// How long this core has not slept, since its start.
    pub(crate) awake_ns: u64,
    pub(crate) topology: Arc<Topology>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) metrics: Arc<NodeMetrics>,
    /// Mail to this very core, delivered within the step.
    pub(crate) own: VecDeque<Mail>,
    pub(crate) garbage: Garbage,
    /// How many more batches this step may publish.
    pub(crate) batches_left: usize,
    /// This core has moved V, and its own replica and hub have yet to see that.
    pub(crate) has_moved_visible: bool,
}

impl StepContext {
    /// Sends mail, to this core too.
    pub(crate) fn send(&mut self, to: CoreId, mail: Mail, out: &mut Outbox) {
        if to == self.core {
            self.own.push_back(mail);
        } else {
            out.mail.push((to, mail));
        }
    }

    /// Whether this member is the only one.
    pub(crate) fn is_alone(&self) -> bool {
        !self.shared.status.has_others()
    }

    /// Sends mail to the orderer's core.
    pub(crate) fn send_orderer(&mut self, mail: ToOrderer, out: &mut Outbox) {
        self.send(Topology::ORDERER, Mail::Orderer(mail), out);
    }

    /// Sends mail to a shard.
    pub(crate) fn send_shard(&mut self, shard: ShardId, mail: ToShard, out: &mut Outbox) {
        self.send(self.topology.home(shard), Mail::Shard(shard, mail), out);
    }

    /// Sends mail to a core.
    pub(crate) fn send_core(&mut self, core: CoreId, mail: ToCore, out: &mut Outbox) {
        self.send(core, Mail::Core(mail), out);
    }

    /// How full the store is.
    pub(super) fn fill(&self) -> Fill {
        let (in_use, is_exact) = self.shared.store.measure();
        Fill { quota: self.config.quota_bytes, in_use, is_exact }
    }

    /// What a write may put while these alarms are in force.
    pub(super) fn room(&self, alarms: &Alarms, write: Write<'_>) -> Allowance {
        self.fill().room(alarms, &self.config.kubernetes_prefix, write)
    }

    /// The point at which a read begins. It has to hold its revision within this step.
    pub(crate) fn begin_read(&self) -> RingPoint {
        self.shared.read_flags.begin_read(self.core, &self.shared.ring)
    }

    /// Whether this step can publish another batch.
    pub(crate) fn can_publish(&self) -> bool {
        self.batches_left > 0
            && self.shared.ring.make_room_with(|batch| self.garbage.add_batch(batch))
    }

    /// Publishes a committed batch, and wakes the other cores that have to apply it or wait for it.
    pub(crate) fn publish(&mut self, batch: &Arc<Batch>, out: &mut Outbox) -> RingIndex {
        self.batches_left -= 1;
        let mut wake = |core| {
            if core != self.core {
                out.wake_core(core);
            }
        };
        batch.shards.iter().for_each(|shard| wake(self.topology.home(shard)));
        self.shared.publish(batch, &mut wake)
    }

    /// Moves V after this core has published or applied a batch. The orderer then has answers to
    /// release, and some hubs have events to send.
    pub(crate) fn advance_visible(&mut self, out: &mut Outbox) {
        let has_moved = self.shared.ring.advance_visible(|core| {
            if core != self.core && core != Topology::ORDERER {
                out.wake_core(core);
            }
        });
        self.has_moved_visible |= has_moved;
        if has_moved && self.core != Topology::ORDERER {
            out.wake_core(Topology::ORDERER);
        }
    }

    /// Answers a call, wherever it was taken.
    pub(crate) fn answer(&mut self, origin: Origin, reply: Reply, out: &mut Outbox) {
        self.reply(origin.reply_to, reply, out);
    }

    /// Sends an answer to a client, to another member, or to this member's replica.
    pub(crate) fn reply(&mut self, to: ReplyTo, reply: Reply, out: &mut Outbox) {
        match to {
            ReplyTo::Client { core, call } if core == self.core => out.replies.push((call, reply)),
            ReplyTo::Client { core, call } => {
                self.send_core(core, ToCore::Answers(vec![(call, reply)]), out);
            }
            ReplyTo::Peer(call) => self.send_orderer(ToOrderer::AnswerPeer(call, reply), out),
            ReplyTo::Internal(call) => {
                self.send_orderer(ToOrderer::AnswerInternal(call, reply), out);
            }
        }
    }

    /// Returns a call that was not evaluated, so that its sender can try the next leader. `ended`
    /// is the term of this member that has ended, if one has.
    pub(crate) fn send_back(
        &mut self,
        ended: Option<Term>,
        submission: Submission,
        out: &mut Outbox,
    ) {
        match submission.origin().reply_to {
            ReplyTo::Client { core, .. } => {
                self.send_core(core, ToCore::Returned(ended, submission), out);
            }
            ReplyTo::Peer(call) => self.send_orderer(ToOrderer::ReturnToPeer(call), out),
            // The next comparison of hashes makes the call again.
            ReplyTo::Internal(_) => {}
        }
    }
}
