//! Mail between cores: one bounded queue per core, and its bell.

use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::queue::ArrayQueue;

use crate::base::CoreId;
use crate::base::limits::MAIL_MAX;
use crate::node::Mail;
use crate::peers::Channel;
use crate::runtime::core::bell::Bell;
use crate::runtime::net::tls::Secure;

/// Connections on their way to one core. One more is closed.
const ARRIVALS_MAX: usize = 1_024;

/// A connection on its way to the core that will serve it.
pub(in crate::runtime) struct Arrival {
    /// A stream socket, of either family.
    pub(in crate::runtime) stream: TcpStream,
    /// What may be asked on it.
    pub(in crate::runtime) serves: Serves,
    /// Its TLS, if it has any.
    pub(in crate::runtime) secure: Option<Box<Secure>>,
}

/// What a listener is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::runtime) enum Serves {
    /// The whole client API: gRPC and HTTP.
    Clients,
    /// gRPC alone, because HTTP has sockets of its own.
    Grpc,
    /// HTTP alone.
    Http,
    /// Probes and metrics only.
    Metrics,
    /// Other members, and HTTP about the cluster.
    Peers,
    /// A member that this one has dialed: its ID, and which of the connections to it.
    Dialed(u64, Channel),
}

impl Serves {
    /// Whether HTTP/2 is spoken there.
    pub(in crate::runtime) fn speaks_http2(self) -> bool {
        matches!(self, Serves::Clients | Serves::Grpc)
    }
}

/// One core's box.
struct Mailbox {
    mail: ArrayQueue<(CoreId, Mail)>,
    arrivals: ArrayQueue<Arrival>,
    bell: Arc<Bell>,
}

/// All cores' boxes.
pub(in crate::runtime) struct Mailboxes {
    boxes: Vec<Mailbox>,
    /// The process stops: no new calls, those under way are answered.
    stopping: AtomicBool,
    /// The orderer's core is done: so is everyone.
    ended: AtomicBool,
}

impl Mailboxes {
    pub(in crate::runtime) fn new(cores: u16) -> Mailboxes {
        let boxes = (0..cores).map(|_| Mailbox {
            mail: ArrayQueue::new(MAIL_MAX),
            arrivals: ArrayQueue::new(ARRIVALS_MAX),
            bell: Arc::default(),
        });
        Mailboxes {
            boxes: boxes.collect(),
            stopping: AtomicBool::new(false),
            ended: AtomicBool::new(false),
        }
    }

    /// Posts mail without waking its reader; gives it back if the box is full.
    #[expect(clippy::result_large_err, reason = "a full box gives the mail back, as it was")]
    pub(in crate::runtime) fn post(
        &self,
        from: CoreId,
        to: CoreId,
        mail: Mail,
    ) -> Result<(), Mail> {
        self.at(to).mail.push((from, mail)).map_err(|(_, mail)| mail)
    }

    /// Hands a connection over; false if the core has too many to look at.
    pub(in crate::runtime) fn arrive(&self, to: CoreId, arrival: Arrival) -> bool {
        let fits = self.at(to).arrivals.push(arrival).is_ok();
        self.wake(to);
        fits
    }

    /// Makes a core look at its mail.
    pub(in crate::runtime) fn wake(&self, core: CoreId) {
        self.at(core).bell.ring();
    }

    /// What other threads ring to reach a core.
    pub(in crate::runtime) fn bell(&self, core: CoreId) -> &Arc<Bell> {
        &self.at(core).bell
    }

    /// The next mail of a core, oldest first.
    pub(in crate::runtime) fn take(&self, core: CoreId) -> Option<(CoreId, Mail)> {
        self.at(core).mail.pop()
    }

    /// The next connection for a core.
    pub(in crate::runtime) fn take_arrival(&self, core: CoreId) -> Option<Arrival> {
        self.at(core).arrivals.pop()
    }

    /// Tells all cores that the process stops.
    pub(in crate::runtime) fn stop(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    /// Tells all cores to end.
    pub(in crate::runtime) fn end(&self) {
        self.stopping.store(true, Ordering::SeqCst);
        self.ended.store(true, Ordering::SeqCst);
        self.wake_all();
    }

    fn wake_all(&self) {
        for core in 0..self.boxes.len() as u16 {
            self.wake(CoreId(core));
        }
    }

    pub(in crate::runtime) fn is_ended(&self) -> bool {
        self.ended.load(Ordering::SeqCst)
    }

    pub(in crate::runtime) fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::SeqCst)
    }

    fn at(&self, core: CoreId) -> &Mailbox {
        &self.boxes[core.0 as usize]
    }
}
