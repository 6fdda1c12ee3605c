//! Whether a member calls from an address that its certificate names.
//!
//! Host names are looked up on threads of their own, and only those of verified certificates.

use std::collections::BTreeMap;

use std::net::{IpAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use mio::Waker;
use rustls::ServerConnection;

use super::reason::wrong_name;
use super::trust::{Certificate, Name, matches_host};
use crate::base::Tick;
use crate::runtime::clock::Clock;
use crate::runtime::names;

/// Claims that are looked up at a time. Each one takes a thread.
const LOOK_UPS_MAX: usize = 16;
/// Time for DNS to confirm a claim.
const LOOK_UP_MS: u64 = 5_000;

const REMEDY: &str = "add the caller's address to its certificate, or give this member \
                      --peer-skip-client-san-verification";

/// That an address belongs to one of some host names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in super::super) struct AddressClaim {
    from: IpAddr,
    hosts: Vec<String>,
}

/// Decides what needs no DNS, and returns the rest. A certificate that names neither addresses nor
/// hosts is good for every address.
pub(in super::super) fn check(
    tls: &ServerConnection,
    from: IpAddr,
) -> Result<Option<AddressClaim>, String> {
    let Some([leaf, ..]) = tls.peer_certificates() else { return Ok(None) };
    let leaf = Certificate::read(leaf).ok_or("certificate is malformed")?;
    if matches_host(leaf.names(), &from.into()) {
        return Ok(None);
    }
    let (mut hosts, mut addresses) = (Vec::new(), Vec::new());
    for name in leaf.names() {
        match name {
            Name::Dns(host) => hosts.push(host.to_ascii_lowercase()),
            Name::Address(_) => addresses.push(name.to_string()),
            Name::Mail(_) | Name::Uri(_) => {}
        }
    }
    match (&hosts[..], &addresses[..]) {
        ([], []) => Ok(None),
        ([], _) => Err(format!("{}; {REMEDY}", wrong_name(&addresses, &from.to_string()))),
        _ => Ok(Some(AddressClaim { from, hosts })),
    }
}

impl AddressClaim {
    /// Asks DNS, which blocks. No question begins after `until`.
    fn is_true(&self, clock: Clock, until: Tick) -> bool {
        let leads_here = |host: &String| {
            let mut found = (host.as_str(), 0).to_socket_addrs().into_iter().flatten();
            found.any(|address| address.ip().to_canonical() == self.from)
        };
        let exact = self.hosts.iter().filter(|host| !host.starts_with("*."));
        names::of_address(self.from).any(|name| self.covers(&name))
            || exact.take_while(|_| clock.now() < until).any(leads_here)
    }

    /// As in etcd, a wildcard stands for any number of labels here.
    fn covers(&self, name: &str) -> bool {
        self.hosts.iter().any(|host| match host.strip_prefix('*') {
            Some(domain) => domain.starts_with('.') && name.ends_with(domain),
            None => host == name,
        })
    }

    fn refusal(&self, note: &str) -> String {
        let AddressClaim { from, hosts } = self;
        format!("tls: \"{from}\" does not match any of DNSNames {hosts:?}{note}; {REMEDY}")
    }
}

/// The claims that DNS is asked about. Equal ones share a thread, so that a member that calls again
/// and again takes only one.
pub(in super::super) struct LookUps {
    /// With their deadlines. None: that has passed, and the thread still waits for the resolver.
    running: BTreeMap<AddressClaim, Option<Tick>>,
    answer: Sender<(AddressClaim, bool)>,
    answers: Receiver<(AddressClaim, bool)>,
    waker: Arc<Waker>,
    clock: Clock,
}

impl LookUps {
    /// The waker is called for each answer.
    pub(in super::super) fn new(waker: Arc<Waker>, clock: Clock) -> LookUps {
        let (answer, answers) = channel();
        LookUps { running: BTreeMap::new(), answer, answers, waker, clock }
    }

    /// Sees to it that a verdict on the claim follows.
    pub(in super::super) fn begin(&mut self, claim: &AddressClaim) -> Result<(), String> {
        let (clock, until) = (self.clock, self.clock.now().plus_ms(LOOK_UP_MS));
        if let Some(deadline) = self.running.get_mut(claim) {
            deadline.get_or_insert(until);
            return Ok(());
        }
        if self.running.len() >= LOOK_UPS_MAX {
            return Err(claim.refusal(" (too many look-ups wait for DNS)"));
        }
        let (own, answer, waker) = (claim.clone(), self.answer.clone(), Arc::clone(&self.waker));
        let thread = std::thread::Builder::new().name("ringbolt-dns".to_owned()).spawn(move || {
            let is_true = own.is_true(clock, until);
            // The port may have closed meanwhile.
            let _ = answer.send((own, is_true));
            let _ = waker.wake();
        });
        thread.map_err(|error| claim.refusal(&format!(" (cannot start a thread: {error})")))?;
        self.running.insert(claim.clone(), Some(until));
        Ok(())
    }

    /// The next claim that is answered or overdue.
    pub(in super::super) fn verdict(&mut self) -> Option<(AddressClaim, Result<(), String>)> {
        if let Ok((claim, is_true)) = self.answers.try_recv() {
            self.running.remove(&claim);
            let verdict = if is_true { Ok(()) } else { Err(claim.refusal("")) };
            return Some((claim, verdict));
        }
        self.running.iter_mut().find_map(|(claim, deadline)| {
            deadline.take_if(|until| *until <= self.clock.now())?;
            Some((claim.clone(), Err(claim.refusal(" (DNS does not answer in time)"))))
        })
    }
}
