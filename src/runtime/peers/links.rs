//! All connections of this member to others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::mpsc::Sender;

use super::dialer::Dialer;
use super::greeting::{Setup, check, is_empty, read_hello, write_hello};
use super::lender::Lender;
use super::link::{Link, WAITING_BYTES_MAX};
use crate::base::limits::{PEER_FRAME_BYTES_MAX, PEER_GREETING_MS};
use crate::base::members::Members;
use crate::frontend::http::metrics::PeerMeters;
use crate::log;
use crate::node::{Greeting, Input, PeerMessage, described};
use crate::peers::{Channel, Hello, PeerFrame};
use crate::runtime::clock::Clock;
use crate::runtime::core::event_loop::{EventLoop, Leaving};
use crate::runtime::core::mailbox::{Arrival, Mailboxes};
use crate::runtime::core::reactor;
use crate::runtime::net::pipe::SocketPipe;
use crate::runtime::net::tls::Session;
use crate::runtime::storage::datadir::{mark_lost, note_peers};
use crate::shard::pages::HeldPages;

/// Time between two questions whether a member is there.
const PING_MS: u64 = 1_000;
/// Silence of a member after which a connection to it ends.
const SILENCE_MS: u64 = 3_500;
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
}

/// The thread that dials a member. It ends when this is dropped.
struct Dialing {
    urls: Vec<String>,
    ask: Sender<Channel>,
    _alive: Arc<()>,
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
    others: RefCell<BTreeMap<u64, Rc<Other>>>,
    lender: Lender,
}

impl Links {
    /// No connections yet.
    pub(in crate::runtime) fn new(
        setup: Setup,
        event_loop: &Rc<EventLoop>,
        clock: Clock,
        mailboxes: &Arc<Mailboxes>,
    ) -> Rc<Links> {
        let links = Rc::new(Links {
            event_loop: Rc::downgrade(event_loop),
            clock,
            mailboxes: Arc::clone(mailboxes),
            members: RefCell::default(),
            others: RefCell::default(),
            lender: Lender::new(setup.shards.clone(), clock, Arc::clone(&event_loop.shared)),
            setup,
        });
        reactor::spawn(Rc::clone(&links).ping()).detach();
        links
    }

    /// These belong to the group: begins to dial those that are new, and ends connections to those
    /// that were removed. A member that the log does not name yet may lead already, so it stays.
    pub(in crate::runtime) fn set_members(self: &Rc<Links>, members: &Arc<Members>) {
        let own = self.setup.hello.from;
        for (id, member) in members.iter().filter(|(id, _)| *id != own) {
            if let Err(why) = self.dial(id, &member.peer_urls) {
                log!(Error, "cannot dial a member", "error" => why,
                    "remote-peer-id" => format!("{id:x}"));
            }
        }
        if let Err(why) = note_peers(&self.setup.data_dir, members, own) {
            log!(Warn, "cannot note the addresses of the other members", "error" => why);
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

    /// Notes in the data directory whether this member is lost.
    pub(in crate::runtime) fn set_lost(&self, is_lost: bool) -> Result<(), String> {
        mark_lost(&self.setup.data_dir, is_lost)
    }

    /// Dials a member at these addresses from now on. Connections that stand go on.
    fn dial(&self, member: u64, urls: &[String]) -> Result<Rc<Other>, String> {
        let known = self.other(member);
        if let Some(other) = known.as_ref().filter(|other| other.dialing.borrow().urls == urls) {
            return Ok(Rc::clone(other));
        }
        let (address, alive) = (self.setup.address(member, urls)?, Arc::new(()));
        let mailboxes = Arc::clone(&self.mailboxes);
        let dialer = Dialer { address, mailboxes, member: Arc::downgrade(&alive) };
        let ask = dialer.start().map_err(|error| error.to_string())?;
        let dialing = RefCell::new(Dialing { urls: urls.to_vec(), ask, _alive: alive });
        let other = known.inspect(|other| other.dialing.swap(&dialing)).unwrap_or_else(|| {
            let meters = self.setup.metrics.of(member);
            Rc::new(Other { dialing, links: RefCell::default(), meters })
        });
        Channel::ALL.into_iter().for_each(|channel| other.dial(channel));
        self.others.borrow_mut().insert(member, Rc::clone(&other));
        Ok(other)
    }

    fn other(&self, member: u64) -> Option<Rc<Other>> {
        self.others.borrow().get(&member).map(Rc::clone)
    }

    /// Sends a message, if there is a connection. Raft sends again what is lost; a client that
    /// waits for the answer to a call hears that the member is disconnected.
    pub(in crate::runtime) fn send(&self, to: u64, message: PeerMessage) {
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
    pub(in crate::runtime) fn lent(&self, copy: u64, held: Option<Vec<HeldPages>>) {
        self.lender.lent(copy, held);
    }

    fn tell(&self, input: Input) {
        if let Some(event_loop) = self.event_loop.upgrade() {
            event_loop.take(input);
        }
    }

    fn leave(&self, why: Leaving) {
        if let Some(event_loop) = self.event_loop.upgrade() {
            event_loop.leave(why);
        }
    }

    /// Asks all members every second whether they are there, and ends silent connections.
    async fn ping(self: Rc<Links>) {
        loop {
            reactor::sleep(PING_MS).await;
            let now = self.clock.now();
            for other in self.others.borrow().values() {
                for link in other.links.borrow().iter() {
                    if link.heard.get().plus_ms(SILENCE_MS) < now {
                        link.end();
                    } else if link.is_dialed || !other.has_dialed(link.channel) {
                        link.push(PeerFrame::Ping(now.0));
                    }
                }
                if other.route(Channel::Talk).is_none() {
                    other.meters.sent_failures.one();
                }
            }
        }
    }

    /// A connection that this member has dialed is made.
    pub(in crate::runtime) fn dialed(
        self: &Rc<Links>,
        member: u64,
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
                    links.carry(hello, (channel, true), pipe).await;
                }
                Some(Err(why)) => {
                    log!(Warn, "a member refuses this one, or is another than expected",
                        "remote-peer-id" => format!("{member:x}"), "error" => why);
                    reactor::sleep(REFUSED_MS).await;
                }
                _ => {}
            }
            other.dial(channel);
        })
        .detach();
    }

    /// Says who calls, and looks who answers.
    async fn greet(
        &self,
        pipe: &mut SocketPipe,
        member: u64,
        channel: Channel,
    ) -> Result<Hello, String> {
        let own = Hello { is_talk: channel == Channel::Talk, ..self.hello_to(member) };
        write_hello(pipe, &own).await?;
        let hello = read_hello(pipe).await?;
        if hello.cluster != own.cluster {
            // Tools wait for these texts.
            log!(Warn, "request sent was ignored by remote peer due to cluster ID mismatch",
                "remote-peer-id" => format!("{member:x}"), "error" => "cluster ID mismatch");
        } else if hello.birth != 0 && is_empty(&own) {
            // The log of a restored cluster does not have what the snapshot held.
            self.leave(Leaving::Behind);
        } else if hello.removed && hello.birth == own.birth {
            self.leave(Leaving::Removed);
        }
        check(&own, &hello)?;
        if (hello.from, hello.to) != (member, own.from) {
            return Err(format!("member {:x} answers at its address", hello.from));
        }
        Ok(hello)
    }

    /// Serves a connection that another member has dialed, until it ends.
    pub(in crate::runtime) async fn accept(&self, mut pipe: SocketPipe) {
        let hello = match reactor::within(PEER_GREETING_MS, self.answer(&mut pipe)).await {
            Some(Ok(hello)) if !hello.asks_members => hello,
            Some(Err(why)) => return log!(Warn, "a member is not let in", "error" => why),
            _ => return,
        };
        if hello.copies_store {
            let meters = self.setup.metrics.of(hello.from);
            return self.lender.lend(&hello, pipe, &meters, |input| self.tell(input)).await;
        }
        let channel = if hello.is_talk { Channel::Talk } else { Channel::Load };
        self.carry(hello, (channel, false), pipe).await;
    }

    /// Looks who calls, and says who answers.
    async fn answer(&self, pipe: &mut SocketPipe) -> Result<Hello, String> {
        let (hello, members) = (read_hello(pipe).await?, self.members.borrow().clone());
        let verdict = if hello.asks_members { Ok(()) } else { self.admit(&hello, &members) };
        let mut answer = self.hello_to(hello.from);
        answer.removed = members.is_removed(hello.from);
        answer.refusal = verdict.clone().err().unwrap_or_default();
        if verdict.is_ok() && (hello.asks_members || hello.copies_store) {
            answer.members = described(&members);
        }
        write_hello(pipe, &answer).await?;
        verdict.map(|()| hello)
    }

    /// Why a member that calls is refused, if it is.
    fn admit(&self, hello: &Hello, members: &Members) -> Result<(), String> {
        let (own, from) = (self.setup.hello.from, hello.from);
        check(&self.setup.hello, hello)?;
        if members.is_removed(from) {
            return Err(format!("member {from:x} was removed from the cluster"));
        }
        if hello.to != own || [0, own].contains(&from) {
            return Err(format!("member {from:x} calls member {:x} and reaches {own:x}", hello.to));
        }
        // A member that is alone would know of every other. Each one takes a thread.
        let takes_strangers = members.len() > 1 && self.others.borrow().len() < OTHERS_MAX;
        let is_known = members.get(from).is_some();
        let other = match self.other(from) {
            Some(other) if is_known || !hello.copies_store => other,
            // It was added while this member was away, and may lead.
            None if takes_strangers && !hello.copies_store => self.dial(from, &hello.peer_urls)?,
            _ => return Err(format!("member {own:x} knows no member {from:x}")),
        };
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

    fn hello_to(&self, member: u64) -> Hello {
        let has_entries = self.event_loop.upgrade().is_some_and(|event_loop| {
            event_loop.look(|core| core.replica().is_some_and(|log| log.last_index().0 > 0))
        });
        Hello { to: member, has_entries, ..self.setup.hello.clone() }
    }

    /// Uses a connection until it ends.
    async fn carry(&self, hello: Hello, kind: (Channel, bool), pipe: SocketPipe) {
        let Some(other) = self.other(hello.from) else { return };
        let link = Rc::new(Link::new(&hello, kind, &other.meters, self.clock));
        let Hello { from: member, life, name, client_urls, has_entries, .. } = hello;
        other.links.borrow().iter().filter(|old| old.life != life).for_each(|old| old.end());
        other.links.borrow_mut().push(Rc::clone(&link));
        self.tell(Input::Greeted(Greeting { member, life, name, client_urls, has_entries }));
        self.note_reach(member, &other);
        link.run(pipe, |message| self.tell(Input::Peer(member, message))).await;
        other.links.borrow_mut().retain(|one| !Rc::ptr_eq(one, &link));
        if link.channel == Channel::Load {
            // Calls or their answers may have been on their way.
            self.tell(Input::Disconnected(member));
        }
        self.note_reach(member, &other);
    }

    /// Tells the node, the metrics and the log whether calls reach a member.
    fn note_reach(&self, member: u64, other: &Other) {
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
