//! Who loads a member: totals by resource, the tables of `top`, and the latest slow calls.
//!
//! Invariants:
//! - Memory is bounded, whatever keys clients name.
//! - A core counts into its own part. While no `top` runs, counting takes no lock.
//!
//! Must not: see a value.
//!
//! Tests: here, and tests/go/insight_test.go.

mod subject;
mod top;

pub use subject::{LoadFigure, LoadFigures, Subject};
pub use top::{TopBy, TopCounts, TopQuery, TopRow, TopTable};

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use xxhash_rust::xxh3::xxh3_64;

use super::Tick;
use super::metrics::Counter;

/// Resources with totals of their own. Further ones count as `other`.
const RESOURCES_MAX: usize = 256;
/// Places of their hash table. The place after them is that of `other`.
const PLACES: usize = 4 * RESOURCES_MAX;
/// A resource with a longer name counts as `other`.
const RESOURCE_BYTES_MAX: usize = 128;
const OTHER: &[u8] = b"other";
/// Sessions of `top` at a time. One more ends the one that has not called for longest.
const SESSIONS_MAX: usize = 8;
/// Longest time for which a session is counted without a call.
const SESSION_MS_MAX: u64 = 600_000;
/// Slow calls that each core keeps, and that a member shows.
const SLOW_CALLS_MAX: usize = 128;

/// A slow call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlowEntry {
    /// When it ended.
    pub at: Tick,
    /// How long it took.
    pub took_ns: u64,
    /// The path of its method.
    pub path: &'static str,
    /// Who has made it.
    pub client: Arc<str>,
    /// The request without its values.
    pub request: String,
    /// Bytes of the answer.
    pub response_bytes: u64,
    /// It has ended with an error, or its client has left.
    pub has_failed: bool,
}

#[derive(Debug)]
struct TopSession {
    id: u64,
    query: TopQuery,
    since: Tick,
    until: Tick,
}

/// The place of one resource's name.
type NameSlot = OnceLock<Box<[u8]>>;

/// What all cores of a member count.
#[derive(Debug, Default)]
pub struct MemberLoad {
    names: OnceLock<Box<[NameSlot]>>,
    named: AtomicUsize,
    cores: Mutex<Vec<Arc<CoreTally>>>,
    sessions: Mutex<Vec<TopSession>>,
}

/// What one core counts.
#[derive(Debug)]
pub struct CoreTally {
    totals: Box<[[Counter; LoadFigure::ALL.len()]]>,
    /// When the last session ends.
    counts_until: AtomicU64,
    tables: Mutex<Vec<(u64, TopTable)>>,
    slow: Mutex<VecDeque<SlowEntry>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MemberLoad {
    /// The part of one more core.
    pub fn add_core(&self) -> Arc<CoreTally> {
        let core = Arc::new(CoreTally {
            totals: (0..=PLACES).map(|_| Default::default()).collect(),
            counts_until: AtomicU64::new(0),
            tables: Mutex::default(),
            slow: Mutex::default(),
        });
        lock(&self.cores).push(Arc::clone(&core));
        core
    }

    /// What a call is about, by its first key. Keys of Kubernetes begin with `prefix`.
    pub fn subject(&self, prefix: &str, key: &[u8], is_range: bool) -> Subject {
        // Other programs leave half of the names to Kubernetes.
        let most = RESOURCES_MAX / if key.starts_with(prefix.as_bytes()) { 1 } else { 2 };
        Subject::new(prefix, key, is_range, |it| self.place_of(it, most).unwrap_or(PLACES))
    }

    /// What a call without a key is about: its group, such as `(leases)`, and its method.
    pub fn subject_of_calls(&self, group: &str, method: &str) -> Subject {
        let place = self.place_of(group.as_bytes(), RESOURCES_MAX).unwrap_or(PLACES);
        Subject::of_calls(group, method, place)
    }

    fn place_of(&self, resource: &[u8], most: usize) -> Option<usize> {
        if resource.is_empty() || resource.len() > RESOURCE_BYTES_MAX || resource == OTHER {
            return None;
        }
        let names = self.names.get_or_init(|| (0..PLACES).map(|_| OnceLock::new()).collect());
        let first = xxh3_64(resource) as usize % PLACES;
        for place in (first..PLACES).chain(0..first) {
            let add = |count: usize| (count < most).then_some(count + 1);
            if names[place].get().is_none() {
                self.named.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
            }
            if **names[place].get_or_init(|| resource.into()) == *resource {
                return Some(place);
            }
        }
        None
    }

    /// The totals of each resource since the start, by name. `other` is the last.
    pub fn totals(&self) -> Vec<(String, LoadFigures)> {
        let cores = lock(&self.cores);
        let total = |(place, name): (usize, &[u8])| {
            let sum = |at: usize| cores.iter().map(|core| core.totals[place][at].value()).sum();
            (name.escape_ascii().to_string(), LoadFigures(std::array::from_fn(sum)))
        };
        let names = self.names.get().into_iter().flatten().enumerate();
        let named = names.filter_map(|(place, name)| Some(total((place, name.get()?))));
        let mut totals: Vec<_> = named.collect();
        totals.sort_by(|one, other| one.0.cmp(&other.0));
        totals.push(total((PLACES, OTHER)));
        totals
    }

    /// The rows of a session since its last call, and the nanoseconds since then. The session
    /// lasts for `lifetime_ms` from now.
    pub fn top(
        &self,
        now: Tick,
        (id, lifetime_ms): (u64, u64),
        query: TopQuery,
    ) -> (TopCounts, u64) {
        let mut sessions = lock(&self.sessions);
        sessions.retain(|session| now < session.until);
        let place = match sessions.iter().position(|session| session.id == id) {
            Some(place) => place,
            None => {
                sessions.sort_by_key(|session| std::cmp::Reverse(session.since));
                sessions.truncate(SESSIONS_MAX - 1);
                sessions.push(TopSession { id, query, since: now, until: now });
                sessions.len() - 1
            }
        };
        let session = &mut sessions[place];
        let (query, since) = (session.query.clone(), std::mem::replace(&mut session.since, now));
        session.until = now.plus_ms(lifetime_ms.min(SESSION_MS_MAX));
        let is_new = since == now;
        sessions.retain(|session| now < session.until);
        let until = sessions.iter().map(|session| session.until.0).max().unwrap_or(0);
        let mut taken = Vec::new();
        let cores = lock(&self.cores);
        for core in cores.iter() {
            let mut tables = lock(&core.tables);
            taken.extend(tables.extract_if(.., |(of, _)| *of == id).filter(|_| !is_new));
            tables.push((id, TopTable::for_core(query.clone(), cores.len())));
            tables.retain(|(of, _)| sessions.iter().any(|session| session.id == *of));
            core.counts_until.store(until, Ordering::Relaxed);
        }
        drop(cores);
        let tables = taken.into_iter().map(|(_, table)| table);
        (TopTable::sum(tables, &query), now.0.saturating_sub(since.0))
    }

    /// The latest slow calls, the newest first.
    pub fn slow_calls(&self) -> Vec<SlowEntry> {
        let cores = lock(&self.cores);
        let mut calls: Vec<_> = cores.iter().flat_map(|core| lock(&core.slow).clone()).collect();
        calls.sort_by_key(|call| std::cmp::Reverse(call.at));
        calls.truncate(SLOW_CALLS_MAX);
        calls
    }
}

impl CoreTally {
    /// Counts. `client` is called only for a session that asks for clients.
    #[inline]
    pub fn count(
        &self,
        now: Tick,
        subject: &Subject,
        amounts: &[(LoadFigure, u64)],
        client: &mut dyn FnMut() -> Arc<str>,
    ) {
        let totals = &self.totals[subject.place()];
        amounts.iter().for_each(|(figure, amount)| totals[*figure as usize].add(*amount));
        if now.0 < self.counts_until.load(Ordering::Relaxed) {
            for (_, table) in lock(&self.tables).iter_mut() {
                table.count(subject, amounts, client);
            }
        }
    }

    /// Keeps a slow call, in place of the oldest one.
    pub fn keep_slow(&self, call: SlowEntry) {
        let mut slow = lock(&self.slow);
        slow.truncate(SLOW_CALLS_MAX - 1);
        slow.push_front(call);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(load: &MemberLoad, core: &CoreTally, now: u64, key: &str) {
        let subject = load.subject("/registry", key.as_bytes(), false);
        core.count(Tick(0).plus_ms(now), &subject, &[(LoadFigure::Writes, 1)], &mut || {
            "client".into()
        });
    }

    #[test]
    fn totals_are_exact_and_have_a_bounded_number_of_names() {
        let load = MemberLoad::default();
        let cores = [load.add_core(), load.add_core()];
        for (number, core) in (0..2_000).zip(cores.iter().cycle()) {
            write(&load, core, 1, "/registry/pods/ci/one");
            write(&load, core, 1, &format!("/registry/kind\n{number}/name"));
        }
        write(&load, &cores[0], 1, "/registry/other/name");
        let totals = load.totals();
        let of = |name| totals.iter().find(|it| it.0 == name).map(|it| it.1[LoadFigure::Writes]);
        assert_eq!(totals.len(), RESOURCES_MAX + 1);
        assert_eq!([of("pods"), of("kind\\n0"), of("other")], [2_000, 1, 1_746].map(Some));
    }

    #[test]
    fn a_session_gets_each_call_once_and_ends_without_its_client() {
        let (load, query) = (MemberLoad::default(), TopQuery::default());
        let cores = [load.add_core(), load.add_core()];
        let top = |now, id| {
            let (TopCounts { rows, .. }, ns) =
                load.top(Tick(0).plus_ms(now), (id, 100), query.clone());
            (rows.iter().map(|row| row.figures[LoadFigure::Writes]).sum::<u64>(), ns / 1_000_000)
        };
        write(&load, &cores[0], 1, "/registry/pods/a/before");
        assert_eq!(top(10, 7), (0, 0));
        cores.iter().for_each(|core| write(&load, core, 20, "/registry/pods/a/b"));
        assert_eq!([top(30, 7), top(40, 7)], [(2, 20), (0, 10)]);
        write(&load, &cores[0], 50, "/registry/pods/a/b");
        assert_eq!(top(200, 7), (0, 0), "it begins anew");
        assert!((10..30).all(|id| top(200 + id, id) == (0, 0)));
        assert_eq!([top(240, 29), top(240, 10)], [(0, 11), (0, 0)], "the oldest ones have ended");
        assert_eq!(top(400, 99), (0, 0));
        assert!(cores.iter().all(|core| lock(&core.tables).len() == 1));
    }
}
