//! Authentication of callers: tokens, and bcrypt on threads of its own,
//! where it delays no other call.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;

use crate::base::fair_queue::FairQueue;
use crate::base::reject::{AuthReject, Reject};
use crate::base::secret::Secret;
use crate::log;
use crate::node::{Input, PasswordWork, SharedToken};
use crate::runtime::auth::tokens::TokenProvider;
use crate::runtime::clock::Clock;
use crate::runtime::core::bell::Promise;
use crate::runtime::core::event_loop::EventLoop;
use crate::runtime::core::reactor::{self, Reactor};
use crate::runtime::process::signals;
use crate::wire::auth::{AuthRequest, Caller, Credentials, Login, Password, Proof};
use crate::wire::call::Request;

/// Passwords that wait for their hash, for each thread, without --max-waiting-logins. With one
/// more, a call of the address that has most of them is refused.
const PASSWORDS_WAITING_MAX: usize = 64;
/// There is one thread that hashes passwords for each core, up to this many.
const HASHING_THREADS_MAX: u16 = 16;

/// What all cores know of logins.
pub(in crate::runtime) struct Logins {
    clock: Clock,
    bcrypt_cost: u32,
    tokens: TokenProvider,
}

impl Logins {
    pub(in crate::runtime) fn new(clock: Clock, bcrypt_cost: u32, tokens: TokenProvider) -> Logins {
        Logins { clock, bcrypt_cost, tokens }
    }

    /// A client has logged in at another member.
    pub(in crate::runtime) fn learn(&self, shared: SharedToken) {
        self.tokens.learn(shared, self.clock.now());
    }

    /// The valid simple tokens, for a member that has connected.
    pub(in crate::runtime) fn live(&self) -> Vec<SharedToken> {
        self.tokens.live(self.clock.now())
    }

    /// The user of a call. Asked only while access is controlled.
    pub(in crate::runtime) fn caller(&self, credentials: &Credentials) -> Caller {
        match credentials {
            Credentials::None => Caller::Anonymous,
            Credentials::Member => Caller::Member,
            Credentials::CommonName(name) => Caller::User(Arc::clone(name), Proof::Certificate),
            Credentials::Token(token) => {
                let found = self.tokens.find(token, self.clock.now());
                found.map_or(Caller::Impostor, |(name, proof)| Caller::User(name, proof))
            }
        }
    }

    /// Does what was asked, in its own time. The request as it goes on.
    fn work(&self, work: PasswordWork, index: u64) -> Result<AuthRequest, Reject> {
        match (work.request, work.against) {
            (AuthRequest::Authenticate { name, login }, Some((hash, revision))) => {
                let Login::Unchecked(plain) = login else {
                    unreachable!("a login is checked once");
                };
                let token = match fits(&plain, &hash) {
                    true => Some(self.tokens.give(&name, revision, index, self.clock.now())?),
                    false => None,
                };
                Ok(AuthRequest::Authenticate { name, login: Login::Checked(revision, token) })
            }
            (AuthRequest::UserAdd { name, password }, _) => {
                Ok(AuthRequest::UserAdd { name, password: self.hashed(password)? })
            }
            (AuthRequest::UserChangePassword { name, password }, _) => {
                Ok(AuthRequest::UserChangePassword { name, password: self.hashed(password)? })
            }
            (other, _) => unreachable!("{other:?} has no password"),
        }
    }

    fn hashed(&self, password: Password) -> Result<Password, Reject> {
        let Password::Plain(plain) = password else { return Ok(password) };
        let salt = random()?.to_le_bytes();
        match bcrypt::hash_with_salt(plain.reveal(), self.bcrypt_cost, salt) {
            Ok(hash) => Ok(Password::Hashed(Secret::new(hash.to_string()))),
            Err(error) => {
                log!(Error, "a password cannot be hashed", "error" => error.to_string());
                Err(AuthReject::PasswordTooLong.into())
            }
        }
    }
}

/// Whether a password is the one of a hash. A hash that is none fits nothing.
fn fits(plain: &Secret, hash: &Secret) -> bool {
    let hash = std::str::from_utf8(hash.reveal()).unwrap_or("");
    bcrypt::verify(plain.reveal(), hash).unwrap_or(false)
}

/// Unpredictable bytes. Without them there is no login.
pub(in crate::runtime) fn random() -> Result<u128, Reject> {
    let mut bytes = [0; 16];
    match File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes)) {
        Ok(()) => Ok(u128::from_le_bytes(bytes)),
        Err(error) => {
            log!(Error, "no random bytes for a login", "error" => error.to_string());
            Err(Reject::Stopped)
        }
    }
}

/// Where a client calls from, as far as places are shared: its address, or its network of IPv6.
/// All Unix sockets are one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::runtime) struct ClientNetwork(u64);

impl ClientNetwork {
    fn of(address: Option<SocketAddr>) -> ClientNetwork {
        match address.map(|address| address.ip().to_canonical()) {
            Some(IpAddr::V4(address)) => ClientNetwork(u32::from(address).into()),
            Some(IpAddr::V6(address)) => ClientNetwork((u128::from(address) >> 64) as u64),
            None => ClientNetwork::default(),
        }
    }
}

/// Peers of a core's connections, by slot, with their addresses.
pub(in crate::runtime) type Peers = Rc<RefCell<BTreeMap<u32, Option<SocketAddr>>>>;

/// Where all cores bring their passwords: threads of their own, which come after everything else
/// that the machine has to do.
pub(in crate::runtime) struct PasswordHasher {
    logins: Logins,
    queue: Mutex<FairQueue<ClientNetwork, HashJob>>,
    /// With more waiting, the client that has most loses its newest one.
    places: usize,
    called: Condvar,
}

/// A password that waits, and the receiver of the result.
struct HashJob {
    work: PasswordWork,
    index: u64,
    ticket: Arc<Promise<Result<AuthRequest, Reject>>>,
}

impl PasswordHasher {
    /// Starts the threads, which end with the process.
    pub(in crate::runtime) fn open(
        logins: Logins,
        cores: u16,
        places: Option<usize>,
    ) -> io::Result<Arc<PasswordHasher>> {
        let threads = cores.min(HASHING_THREADS_MAX);
        let places = places.unwrap_or(PASSWORDS_WAITING_MAX * usize::from(threads));
        let queue = Mutex::new(FairQueue::default());
        let hasher = Arc::new(PasswordHasher { logins, queue, places, called: Condvar::new() });
        for _ in 0..threads {
            let hasher = Arc::clone(&hasher);
            let work = move || hasher.serve();
            thread::Builder::new().name("ringbolt-login".to_owned()).spawn(work)?;
        }
        Ok(hasher)
    }

    fn serve(&self) {
        signals::lower_priority();
        loop {
            let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
            let HashJob { work, index, ticket } = loop {
                if let Some((_, job)) = queue.pop() {
                    break job;
                }
                queue = self.called.wait(queue).unwrap_or_else(PoisonError::into_inner);
            };
            drop(queue);
            ticket.give(self.logins.work(work, index));
        }
    }

    fn enter(&self, peer: ClientNetwork, job: HashJob) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.push(peer, 1, job);
        let refused = (queue.len() > self.places).then(|| queue.pop_longest()).flatten();
        drop(queue);
        self.called.notify_one();
        if let Some((_, job)) = refused {
            job.ticket.give(Err(Reject::TooManyRequests));
        }
    }
}

/// One core's way to the counter.
pub(in crate::runtime) struct Passwords {
    hasher: Arc<PasswordHasher>,
    peers: Peers,
}

impl Passwords {
    pub(in crate::runtime) fn new(hasher: Arc<PasswordHasher>, peers: Peers) -> Passwords {
        Passwords { hasher, peers }
    }

    pub(in crate::runtime) fn logins(&self) -> &Logins {
        &self.hasher.logins
    }

    /// The address of a connection's client, for the log.
    pub(in crate::runtime) fn address(&self, connection: u32) -> String {
        let peers = self.peers.borrow();
        let address = peers.get(&connection).copied().flatten();
        address.map_or_else(|| "unix".to_owned(), |address| address.to_string())
    }

    /// The name of a connection's client: `user@address`, or the address alone.
    pub(in crate::runtime) fn client(&self, connection: u32, credentials: &Credentials) -> String {
        let address = self.peers.borrow().get(&connection).copied().flatten();
        let address =
            address.map_or_else(|| "unix".into(), |it| it.ip().to_canonical().to_string());
        match self.logins().caller(credentials) {
            Caller::User(name, _) => format!("{name:.128}@{address}"),
            _ => address,
        }
    }

    /// Takes work on. Its call comes in again, or is answered, through the event loop.
    pub(in crate::runtime) fn take(&self, event_loop: &Rc<EventLoop>, work: PasswordWork) {
        let (call, caller) = (work.call, work.caller.clone());
        let peer = self.peers.borrow().get(&call.connection).copied().flatten();
        let ticket = Promise::new(Reactor::current().bell());
        let job = HashJob { work, index: event_loop.index(), ticket: Arc::clone(&ticket) };
        self.hasher.enter(ClientNetwork::of(peer), job);
        let event_loop = Rc::clone(event_loop);
        reactor::spawn(async move {
            match ticket.given().await {
                Ok(request) => event_loop.take(Input::Call(call, caller, Request::Auth(request))),
                Err(reject) => event_loop.answer(call, Err(reject)),
            }
        })
        .detach();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::limits::PASSWORD_BYTES_MAX;

    #[test]
    fn a_password_fits_its_own_hash_and_no_other() {
        let logins = Logins::new(Clock::new(), 4, TokenProvider::simple(300));
        let long = "x".repeat(PASSWORD_BYTES_MAX);
        for plain in ["", "r", "päss", &long] {
            let secret = |text: &str| Secret::new(text.as_bytes().to_vec());
            let hashed = logins.hashed(Password::Plain(secret(plain)));
            let Ok(Password::Hashed(hash)) = hashed else { panic!("{hashed:?}") };
            assert!(fits(&secret(plain), &hash), "{plain:?}");
            assert!(!fits(&secret("other"), &hash), "{plain:?}");
            assert!(!fits(&secret(plain), &Secret::default()), "an empty hash fits nothing");
        }
    }

    /// A hash that Go's library made, as one that was taken over from etcd.
    #[test]
    fn hashes_of_others_are_read() {
        let hash =
            Secret::new(&b"$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga"[..]);
        assert!(fits(&Secret::new(&b"allmine"[..]), &hash));
    }
}
