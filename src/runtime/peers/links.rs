//! All connections of this member to others.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex};
use std::thread::Thread;

use super::caller::CallerAddress;
use super::copier::Copier;
use super::dialer::Dialer;
use super::greeting::{Setup, read_hello, write_hello};
use super::lender::Lender;
use super::link::{Link, WAITING_BYTES_MAX};
use super::link_driver::LinkDriver;
use crate::base::limits::{PEER_FRAME_BYTES_MAX, PEER_GREETING_MS};
use crate::base::members::{Members, histories_differ};
use crate::base::shared::Shared;
use crate::base::{CopyId, MemberId};
use crate::frontend::http::metrics::PeerMeters;
use crate::log;
use crate::node::copy::{CopyOp, LentStore};
use crate::node::{Core, Input, PeerMessage};
use crate::peers::{Channel, Handshake, Hello, PeerFrame, Verdict, greeting};
use crate::runtime::clock::Clock;
use crate::runtime::core::event_loop::EventLoop;
use crate::runtime::core::mailbox::{Arrival, Mailboxes};
use crate::runtime::core::reactor;
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::net::tls::Session;

/// Time between two questions whether a member is there.
const PING_MS: u64 = 1_000;
/// Silence of a member that ends a connection to it: 3.5 election timeouts, and at least this.
const SILENCE_MS: u64 = 3_500;
/// Pings after which a member is dropped that the log does not name, while that log is current.
const UNNAMED_PINGS_MAX: u32 = 10;
/// Pause before a member is dialed again that has refused this one.
const REFUSED_MS: u64 = 1_000;
/// Time for a removed member to answer the client that has removed it.
const FAREWELL_MS: u64 = 300;
/// Members that are dialed. One more is refused unless the log names it.
const OTHERS_MAX: usize = 64;
/// Connections to one member. It takes four, and as many may be broken unnoticed.
const LINKS_MAX: usize = 8;

/// Another member.
struct Other {
    dialing: RefCell<Dialing>,
    links: RefCell<Vec<Rc<Link>>>,
    meters: Arc<PeerMeters>,
    unnamed_pings: Cell<u32>,
}

/// The thread that dials a member. It ends when this is dropped.
struct Dialing {
    urls: Vec<String>,
    ask: Sender<Channel>,
    thread: Thread,
    /// The addresses that it has tried last.
    resolved: Arc<Mutex<Vec<SocketAddr>>>,
}

impl Other {
    /// The connection to send on: the one that this member has dialed, else the other member's.
    fn route(&self, channel: Channel) -> Option<Rc<Link>> {
        let links = self.links.borrow();
        let open = links.iter().filter(|link| link.channel == channel && !link.is_over());
        open.max_by_key(|link| link.is_dialed).cloned()
    }

    fn has_dialed(&self, channel: Channel) -> bool {
        self.route(channel).is_some_and(|link| link.is_dialed)
    }

    /// Whether a connection that the member has dialed turns out to come from its peer URL.
    fn locates(&self, link: &Link) -> bool {
        let dialing = self.dialing.borrow();
        let resolved = dialing.resolved.lock().expect("no panic");
        let is_there = |caller: &mut CallerAddress| resolved.iter().any(|at| caller.is_at(*at));
        link.caller.borrow_mut().take_if(is_there).is_some()
    }

    fn dial(&self, channel: Channel) {
        if !self.has_dialed(channel) {
            // The thread lives as long as this end of the queue.
            let _ = self.dialing.borrow().ask.send(channel);
        }
    }
}

/// The connections.
pub(in crate::runtime) struct Links {
    event_loop: Weak<EventLoop>,
    clock: Clock,
    setup: Setup,
    mailboxes: Arc<Mailboxes>,
    members: RefCell<Arc<Members>>,
    others: RefCell<BTreeMap<MemberId, Rc<Other>>>,
    lender: Lender,
    copier: Copier,
}

impl Links {
    /// No connections yet.
    pub(super) fn new(
        setup: Setup,
        copier: Copier,
        event_loop: &Weak<EventLoop>,
        shared: Arc<Shared>,
        clock: Clock,
        mailboxes: &Arc<Mailboxes>,
    ) -> Rc<Links> {
        let links = Rc::new(Links {
            event_loop: Weak::clone(event_loop),
            clock,
            mailboxes: Arc::clone(mailboxes),
            members: RefCell::default(),
            others: RefCell::default(),
            lender: Lender::new(setup.shards.clone(), clock, shared),
            copier,
            setup,
        });
        reactor::spawn(Rc::clone(&links).ping()).detach();
        links
    }

    /// These belong to the group: begins to dial those that are new, and ends connections to those
    /// that were removed. A member that the log does not name yet may lead already, so it stays
    /// for now.
    pub(in crate::runtime) fn set_members(self: &Rc<Links>, members: &Arc<Members>) {
        let own = self.setup.hello.sender();
        for (id, member) in members.iter().filter(|(id, _)| *id != own) {
            if let Err(why) = self.dial(id, &member.peer_urls) {
                log!(Error, "cannot dial a member", "error" => why,
                    "remote-peer-id" => format!("{id:x}"));
            }
        }
        *self.members.borrow_mut() = Arc::clone(members);
        let (links, members) = (Rc::clone(self), Arc::clone(members));
        reactor::spawn(async move {
            reactor::sleep(FAREWELL_MS).await;
            let mut others = links.others.borrow_mut();
            for (_, other) in others.extract_if(.., |id, _| members.is_removed(*id)) {
                other.links.borrow().iter().for_each(|link| link.end());
            }
        })
        .detach();
    }

    /// Ends the connections to a member.
    pub(in crate::runtime) fn hang_up(&self, member: MemberId) {
        if let Some(other) = self.other(member) {
            other.links.borrow().iter().for_each(|link| link.end());
        }
    }

    /// Begins an operation of a copy.
    pub(in crate::runtime) fn copy(&self, mut op: CopyOp) {
        if let CopyOp::Begin(_, order) = &mut op
            && let Some(other) = self.other(order.source)
        {
            // A leader of version 1 names no address, and this member's log may lack it.
            let known = other.dialing.borrow().urls.clone();
            let more: Vec<String> =
                known.into_iter().filter(|url| !order.peer_urls.contains(url)).collect();
            order.peer_urls.extend(more);
        }
        self.copier.begin(op, self.handshake(|handshake| handshake.hello(MemberId(0))));
    }

    /// Dials a member at these addresses from now on. Connections that stand go on.
    fn dial(&self, member: MemberId, urls: &[String]) -> Result<Rc<Other>, String> {
        let known = self.other(member);
        if let Some(other) = known.as_ref().filter(|other| other.dialing.borrow().urls == urls) {
            return Ok(Rc::clone(other));
        }
        let (address, resolved) = (self.setup.address(member, urls)?, Arc::default());
        let mailboxes = Arc::clone(&self.mailboxes);
        let dialer = Dialer { address, mailboxes, resolved: Arc::downgrade(&resolved) };
        let (ask, thread) = dialer.start().map_err(|error| error.to_string())?;
        let dialing = RefCell::new(Dialing { urls: urls.to_vec(), ask, thread, resolved });
        let other = known.inspect(|other| other.dialing.swap(&dialing)).unwrap_or_else(|| {
            let meters = self.setup.metrics.of(member);
            Rc::new(Other {
                dialing,
                links: RefCell::default(),
                meters,
                unnamed_pings: Cell::new(0),
            })
        });
        Channel::ALL.into_iter().for_each(|channel| other.dial(channel));
        self.others.borrow_mut().insert(member, Rc::clone(&other));
        Ok(other)
    }

    fn other(&self, member: MemberId) -> Option<Rc<Other>> {
        self.others.borrow().get(&member).map(Rc::clone)
    }

    /// Sends a message, if there is a connection. Raft sends again what is lost; a client that
    /// waits for the answer to a call hears that the member is disconnected.
    pub(in crate::runtime) fn send(&self, to: MemberId, message: PeerMessage) {
        let Some(other) = self.other(to) else { return };
        let is_repeated = matches!(message, PeerMessage::Raft(_));
        match other.route(Channel::of(&message)) {
            // A member that takes so little gets no answers either: its calls end.
            Some(link) if link.waiting() > PEER_FRAME_BYTES_MAX => link.end(),
            Some(link) if link.waiting() <= WAITING_BYTES_MAX || !is_repeated => {
                link.push(PeerFrame::Message(message));
            }
            _ => other.meters.sent_failures.one(),
        }
    }

    /// The member lends the pages of a checkpoint, or does not now.
    pub(in crate::runtime) fn lent(&self, copy: CopyId, held: Option<LentStore>) {
        self.lender.lent(copy, held);
    }

    fn tell(&self, input: Input) {
        if let Some(event_loop) = self.event_loop.upgrade() {
            event_loop.take(input);
        }
    }

    /// Looks at this member's side of a handshake.
    fn handshake<T>(&self, look: impl FnOnce(Handshake<'_>) -> T) -> T {
        let members = Arc::clone(&self.members.borrow());
        let with = |core: Option<&Core>| {
            look(Handshake {
                fixed: &self.setup.hello,
                own: core.and_then(Core::introduction).unwrap_or_default(),
                core,
                members: &members,
                set_aside: &self.setup.set_aside,
            })
        };
        match self.event_loop.upgrade() {
            Some(event_loop) => event_loop.look(|core| with(Some(core))),
            None => with(None),
        }
    }

    /// Acts on the verdict about a member. Fails if the two do not talk.
    fn obey(&self, verdict: Verdict, member: MemberId) -> Result<(), String> {
        let refusal = verdict.refusal(member);
        match (verdict, self.event_loop.upgrade()) {
            (Verdict::Stop(why), Some(event_loop)) => event_loop.supervisor.stop(why),
            (Verdict::Dispute(_, dispute), _) => self.tell(Input::Disputed(dispute)),
            _ => {}
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Asks all members every second whether they are there. Ends silent connections, and those
    /// that a handshake would refuse by now.
    async fn ping(self: Rc<Links>) {
        let silence_ms = SILENCE_MS.max(self.setup.election_ms.saturating_mul(7) / 2);
        loop {
            reactor::sleep(PING_MS).await;
            let (now, own) = (self.clock.now(), self.handshake(|handshake| handshake.own));
            self.locate_callers();
            self.others.borrow_mut().retain(|id, other| {
                let is_named = own.takes_strangers || self.members.borrow().get(*id).is_some();
                other.unnamed_pings.set(if is_named { 0 } else { other.unnamed_pings.get() + 1 });
                let stays = other.unnamed_pings.get() < UNNAMED_PINGS_MAX;
                for link in other.links.borrow().iter() {
                    let is_silent = link.heard.get().plus_ms(silence_ms) < now;
                    if !stays || is_silent || histories_differ(own.history, link.history) {
                        link.end();
                    } else if link.is_dialed
                        || !other.has_dialed(link.channel)
                        || link.is_receiving.get()
                    {
                        link.push(PeerFrame::Ping(now.0));
                    }
                }
                if other.route(Channel::Talk).is_none() {
                    other.meters.sent_failures.one();
                }
                stays
            });
            self.tell_round_trip();
        }
    }

    /// Verifies the members that this one cannot call back, but that call from their peer URLs.
    fn locate_callers(&self) {
        let mut located = Vec::new();
        for (id, other) in self.others.borrow().iter() {
            let links = other.links.borrow();
            let found = links.iter().filter(|link| !link.is_over() && other.locates(link));
            located.extend(found.map(|link| Input::Located { member: *id, life: link.life }));
        }
        located.into_iter().for_each(|input| self.tell(input));
    }

    /// Tells the shards how far away the farthest member is.
    fn tell_round_trip(&self) {
        let others = self.others.borrow();
        let trips = others.values().filter_map(|it| it.route(Channel::Talk)?.round_trip_ns.get());
        if let Some(event_loop) = self.event_loop.upgrade() {
            event_loop.shared.status.set_round_trip_ns(trips.max().unwrap_or(0));
        }
    }

    /// A connection that this member has dialed is made.
    pub(in crate::runtime) fn dialed(
        self: &Rc<Links>,
        member: MemberId,
        channel: Channel,
        arrival: Arrival,
    ) {
        let Arrival { stream, secure, .. } = arrival;
        let session = secure.map(|secure| Session::new(secure.tls));
        let (links, mut pipe) = (Rc::clone(self), SocketPipe::new(stream, session));
        let Some(other) = self.other(member) else { return };
        reactor::spawn(async move {
            match reactor::within(PEER_GREETING_MS, links.greet(&mut pipe, member, channel)).await {
                Some(Ok(hello)) if !other.has_dialed(channel) => {
                    links.carry(hello, (channel, true), None, pipe).await;
                }
                Some(Err(why)) => {
                    log!(Warn, "a member refuses this one, hangs up, or is another than expected",
                        "remote-peer-id" => format!("{member:x}"), "error" => why);
                    reactor::sleep(REFUSED_MS).await;
                }
                _ => {}
            }
            other.dial(channel);
        })
        .detach();
    }

    /// Sends our `Hello`, and checks the reply.
    async fn greet(
        &self,
        pipe: &mut SocketPipe,
        member: MemberId,
        channel: Channel,
    ) -> Result<Hello, String> {
        let own = self.handshake(|handshake| handshake.hello(member));
        let own = Hello { is_talk: channel == Channel::Talk, ..own };
        write_hello(pipe, &own).await?;
        let hello = read_hello(pipe).await?;
        if hello.cluster != own.cluster {
            // Tools wait for these texts.
            log!(Warn, "request sent was ignored by remote peer due to cluster ID mismatch",
                "remote-peer-id" => format!("{member:x}"), "error" => "cluster ID mismatch");
        }
        self.obey(self.handshake(|handshake| handshake.judge(member, &hello)), member)?;
        Ok(hello)
    }

    /// Serves a connection that another member has dialed, until it ends.
    pub(in crate::runtime) async fn accept(
        &self,
        mut pipe: SocketPipe,
        source: Option<SocketAddr>,
    ) {
        let hello = match reactor::within(PEER_GREETING_MS, self.answer(&mut pipe)).await {
            Some(Ok(hello)) if !hello.asks_members => hello,
            Some(Err(why)) => return log!(Warn, "a member is not let in", "error" => why),
            _ => return,
        };
        if hello.copies_store {
            let meters = self.setup.metrics.of(hello.sender());
            return self.lender.lend(&hello, pipe, &meters, |input| self.tell(input)).await;
        }
        let channel = if hello.is_talk { Channel::Talk } else { Channel::Load };
        let caller = source.map(|source| CallerAddress::new(&hello, source.ip()));
        self.carry(hello, (channel, false), caller, pipe).await;
    }

    /// Reads the caller's `Hello`, checks it and replies with ours.
    async fn answer(&self, pipe: &mut SocketPipe) -> Result<Hello, String> {
        let hello = read_hello(pipe).await?;
        let mut verdict = self.handshake(|handshake| handshake.judge_caller(&hello));
        if verdict == Verdict::Accept && !hello.asks_members && !hello.copies_store {
            verdict = self.make_room_for(&hello).map_or_else(Verdict::Refuse, |()| verdict);
        }
        let mut answer = self.handshake(|handshake| handshake.answer(&hello, &verdict));
        answer.digests = self.setup.digests.as_ref().filter(|_| hello.takes_over).cloned();
        let accepted = self.obey(verdict, hello.sender());
        write_hello(pipe, &answer).await?;
        accepted.map(|()| hello)
    }

    /// Checks the limits for one more connection of a member, and calls that member back.
    fn make_room_for(&self, hello: &Hello) -> Result<(), String> {
        let from = hello.sender();
        // A stranger was added while this member was away, and may lead. Each one takes a thread.
        if self.other(from).is_none() && self.others.borrow().len() >= OTHERS_MAX {
            return Err(format!("member {from:x} is one of too many unknown members"));
        }
        let other = self.dial(from, &self.handshake(|handshake| handshake.address_of(hello)))?;
        other.dialing.borrow().thread.unpark();
        let links = other.links.borrow();
        if links.iter().any(|link| link.life != hello.life && !link.is_over()) {
            return Err(format!(
                "member {from:x} runs already: its data directory may have been copied"
            ));
        }
        if links.len() >= LINKS_MAX {
            return Err(format!("member {from:x} has too many connections"));
        }
        Ok(())
    }

    /// Uses a connection until it ends.
    async fn carry(
        &self,
        hello: Hello,
        kind: (Channel, bool),
        caller: Option<CallerAddress>,
        pipe: SocketPipe,
    ) {
        let Some(other) = self.other(hello.sender()) else { return };
        let link = Rc::new(Link::new(&hello, kind, &other.meters, self.clock));
        link.caller.replace(caller);
        let (member, life) = (hello.sender(), hello.life);
        other.links.borrow().iter().filter(|old| old.life != life).for_each(|old| old.end());
        other.links.borrow_mut().push(Rc::clone(&link));
        self.tell(Input::Greeted(greeting(&hello, !link.is_dialed)));
        self.note_reach(member, &other);
        let driver = LinkDriver::new(link.io(pipe), Arc::clone(&self.mailboxes), self.clock);
        driver.run(&link, |input| self.tell(input)).await;
        other.links.borrow_mut().retain(|one| !Rc::ptr_eq(one, &link));
        if link.channel == Channel::Load {
            // Calls or their answers may have been on their way.
            self.tell(Input::Disconnected(member));
        }
        self.note_reach(member, &other);
    }

    /// Tells the node, the metrics and the log whether calls reach a member.
    fn note_reach(&self, member: MemberId, other: &Other) {
        let is_active = other.route(Channel::Load).is_some();
        if is_active {
            self.tell(Input::Connected(member));
        }
        if other.meters.is_active.value() == i64::from(is_active) {
            return;
        }
        other.meters.is_active.set(i64::from(is_active));
        let id = format!("{member:x}");
        if is_active {
            // Tools wait for this text.
            log!(Info, "established TCP streaming connection with remote peer",
                "remote-peer-id" => id);
        } else {
            other.meters.disconnections.one();
            log!(Warn, "lost the connection to a member", "remote-peer-id" => id);
        }
    }
}
