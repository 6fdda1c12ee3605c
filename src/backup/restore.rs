//! Makes the contents of a snapshot from a state of the archive.

use std::collections::{BTreeMap, BTreeSet};

use super::ArchiveFault::{Damaged, Missing};
use super::contents::{AccessState, BaseHead, Segment};
use super::moments::{Plan, exact_time};
use super::name::Object;
use super::reader::{ArchiveReader, OpenBase};
use super::replay::{RecordVisit, ReplayRoute, ReplayVisitor};
use super::{ArchiveError, Catalog};
use crate::base::access::Directory;
use crate::base::record::Record;
use crate::base::{LeaseId, RaftIndex, Revision};
use crate::node::{Bucket, Contents};

/// The TTL of a lease that was gone before anyone asked for it.
pub(super) const UNKNOWN_TTL_S: i64 = 60;
/// Later bases in which users and roles are looked for.
const LATER_BASES_MAX: usize = 3;

/// A restore whose base is read.
pub struct Restoration<'a> {
    reader: ArchiveReader<'a>,
    route: ReplayRoute,
    base: OpenBase,
    later_bases: Vec<Object>,
    until_ms: u64,
    /// What is not as the operator may expect.
    pub warnings: Vec<String>,
}

/// What the segments say beside their changes.
#[derive(Default)]
struct SideState {
    /// The TTLs of all leases that were ever named.
    ttls: BTreeMap<i64, i64>,
    alive: BTreeSet<i64>,
    access: Option<AccessState>,
}

impl SideState {
    fn add(&mut self, segment: Segment, is_current: bool) {
        // The TTL of an event's lease was asked for after the event, so it is the newer one.
        let named = segment.granted.iter().chain(&segment.leases);
        self.ttls.extend(named.filter(|(_, ttl_s)| **ttl_s > 0));
        if is_current {
            self.access = segment.access.or(self.access);
            self.alive.retain(|_| !segment.lists_all_leases);
            self.alive.extend(segment.granted.keys());
            segment.ended.iter().for_each(|id| _ = self.alive.remove(id));
        }
    }
}

impl<'a> ArchiveReader<'a> {
    /// Reads the newest intact base that leads to a state. `begin` is told its bytes in the archive
    /// and its head, and may refuse it.
    ///
    /// # Errors
    /// The first one, if no base does.
    pub fn begin_restore(
        &self,
        catalog: &mut Catalog,
        plan: &Plan,
        begin: &mut dyn FnMut(u64, &BaseHead) -> Result<(), String>,
    ) -> Result<Restoration<'a>, ArchiveError> {
        let bases = catalog.bases(plan.timeline).to_vec();
        let mut earlier: Vec<_> =
            bases.iter().filter(|it| it.mark.revision <= plan.revision).collect();
        // A base has the time at which its download has ended.
        let count =
            earlier.iter().rposition(|it| it.mark.time_ms <= plan.until_ms).unwrap_or(0) + 1;
        earlier[..count].reverse();
        let mut failures: Vec<ArchiveError> = Vec::new();
        for base in earlier {
            let mut open = || {
                let route = self.route(catalog, base, plan.revision, plan.between_ms.1)?;
                begin(base.bytes, &self.base_head(base)?)?;
                Ok::<_, ArchiveError>((self.base(base)?, route))
            };
            match open() {
                Ok((file, route)) => {
                    let passed =
                        |why: &ArchiveError| format!("{why}; the restore uses {base} instead");
                    return Ok(Restoration {
                        reader: *self,
                        route,
                        base: file,
                        later_bases: bases.iter().copied().filter(|it| it > base).collect(),
                        until_ms: plan.until_ms,
                        warnings: failures.iter().map(passed).collect(),
                    });
                }
                Err(why) if why.is_of_object() => failures.push(why),
                Err(why) => return Err(why),
            }
        }
        Err(failures.into_iter().next().unwrap_or_else(|| Missing.because("there is no base")))
    }
}

impl Restoration<'_> {
    /// Bytes of segments that `finish` reads at most.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.route.bytes().saturating_mul(2)
    }

    /// Visits the records of the base, and then each change.
    pub(super) fn each_record(&self, visit: &mut RecordVisit<'_>) -> Result<(), ArchiveError> {
        let (segment, record) = (&mut |_: &Object, _| (), &mut |record: &Record| visit(record));
        let visitor = &mut ReplayVisitor { is_wanted: &|_| true, idle_ms: 0..0, segment, record };
        self.reader.replay(&self.route, &self.base, visitor)
    }

    /// Visits the live records. Returns the other buckets of a snapshot that is compacted at
    /// `compact`.
    ///
    /// # Errors
    /// Those of the archive, and of `visit`.
    pub fn finish(
        &mut self,
        compact: Revision,
        visit: &mut RecordVisit<'_>,
    ) -> Result<Vec<Bucket>, ArchiveError> {
        let (reader, route, base) = (self.reader, &self.route, self.route.base);
        let damaged = |why| Damaged.because(why).of(&base);
        let ttls = self.base.lease_ttls().map_err(damaged)?;
        let ttls: BTreeMap<i64, i64> = ttls.into_iter().map(|(id, ttl_s)| (id.0, ttl_s)).collect();
        let mut side = SideState { alive: ttls.keys().copied().collect(), ttls, access: None };
        let since_base = base.mark.time_ms..self.until_ms.saturating_add(1);
        let mut note = |it: &Object, segment| {
            let is_current = since_base.contains(&it.mark.time_ms);
            side.add(segment, is_current && it.revisions().1 <= route.revision);
        };
        let mut live = Vec::new();
        reader.each_live(route, &self.base, since_base.clone(), &mut note, &mut |at, _| {
            live.push(at)
        })?;
        live.sort_unstable();

        let is_wanted = |segment: &Object| {
            let (first, last) = segment.revisions();
            live.get(live.partition_point(|at| at.0.0 < first)).is_some_and(|at| at.0.0 <= last)
        };
        let record = &mut |record: &Record| {
            if live.binary_search(&record.at()).is_err() {
                return Ok(());
            }
            side.alive.extend(Some(record.lease.0).filter(|id| *id != LeaseId::NONE.0));
            visit(record)
        };
        let (is_wanted, segment) = (&is_wanted, &mut |_: &Object, _| ());
        let visitor = &mut ReplayVisitor { is_wanted, idle_ms: 0..0, segment, record };
        reader.replay(route, &self.base, visitor)?;

        let ttl_of = |id: &i64| (LeaseId(*id), side.ttls.get(id).copied().unwrap_or(UNKNOWN_TTL_S));
        let leases = side.alive.iter().map(ttl_of).collect();
        let mut directory = self.base.directory().map_err(damaged)?;
        if let Some(access) = side.access {
            self.update_access(&mut directory, access)?;
        } else if !directory.enabled
            && directory.users.contains_key("root")
            && self.route.revision > base.mark.revision
        {
            self.warnings.push(format!(
                "access control is off, as it was at {}. The archive does not say whether it was \
                 turned on later",
                exact_time(base.mark.time_ms)
            ));
        }
        let applied = (RaftIndex(self.base.facts().consistent_index), self.base.facts().term);
        Ok(Contents::of_backup(applied, directory, leases, compact).buckets())
    }

    /// Only a snapshot shows password hashes. So users and roles that have changed since the base
    /// come from the base that the change has caused.
    fn update_access(
        &mut self,
        directory: &mut Directory,
        wanted: AccessState,
    ) -> Result<(), ArchiveError> {
        let mut source = self.route.base;
        for later in self.later_bases.iter().take(LATER_BASES_MAX) {
            if directory.revision >= wanted.revision {
                break;
            }
            let read = |file: OpenBase| file.directory().map_err(|why| Damaged.because(why));
            match self.reader.base(later).and_then(read) {
                Ok(newer) => (*directory, source) = (newer, *later),
                Err(why) if why.is_of_object() => {}
                Err(why) => return Err(why),
            }
        }
        if directory.revision != wanted.revision {
            self.warnings.push(format!(
                "users or roles were being changed. The snapshot has those of {}: check them",
                exact_time(source.mark.time_ms)
            ));
        }
        directory.enabled = wanted.is_enabled && directory.users.contains_key("root");
        if directory.enabled != wanted.is_enabled {
            let why = "access control was on, but no base has the user root yet. THE RESTORED \
                       CLUSTER SERVES EVERYONE until you add users and run `etcdctl auth enable`";
            self.warnings.push(why.to_owned());
        }
        Ok(())
    }
}
