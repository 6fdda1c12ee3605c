//! What each member keeps of the log beside the shards: leases, alarms, users and roles.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Stop;
use super::reports::member_metrics::MemberMetrics;
use super::{Boot, Mismatch, NodeConfig, Outbox, Roster, StepContext, StoreState};
use crate::base::access::Directory;
use crate::base::alarms::Alarms;
use crate::base::canary::{Canary, is_planted};
use crate::base::effect::{AlarmKind, Effect};
use crate::base::format::StorageFormat;
use crate::base::members::{MemberChange, Members};
use crate::base::record::Malformed;
use crate::base::{LeaseId, MemberId, RaftIndex, Revision, Term, Tick};
use crate::lease::{LeaseMetrics, LeaseTable};

/// Election timeouts under a leader after which a removed member is told so in any case.
const LEAVING_TIMEOUTS: usize = 4;

const REMOVED_AND_FORCED: &str = "this member was removed from its cluster, so \
    --force-new-cluster cannot start it: force another survivor, or save this member's data with \
    `ringbolt utl snapshot save saved.db --data-dir DATA_DIR`, and restore that snapshot";

/// The member's own state as of the newest published entry.
#[derive(Debug)]
pub(super) struct MemberState {
    /// Leases. They have deadlines while this member leads.
    pub(super) leases: LeaseTable,
    pub(super) alarms: Alarms,
    /// Users and roles.
    pub(super) directory: Arc<Directory>,
    /// The directory has changed since all cores were told.
    has_new_access: bool,
    /// The members of the group.
    pub(super) members: Arc<Members>,
    has_new_members: bool,
    /// Removed members that are not told so yet. Each has an entry that has to be committed first,
    /// and the ticks that have passed with a leader.
    leaving: BTreeMap<MemberId, (RaftIndex, usize)>,
    /// With `--force-new-cluster`: members that the start found, which have to go.
    pub(super) forced_out: BTreeSet<MemberId>,
    /// The last entry that may name them.
    forced_upto: RaftIndex,
    /// This member's ID.
    pub(super) own: MemberId,
    /// Members by ID, and since when this one has a connection to each.
    pub(super) connected: BTreeMap<MemberId, Tick>,
    /// Name and client URLs that members say they have, this one too.
    pub(super) introduced: BTreeMap<MemberId, (String, Vec<String>)>,
    /// Members that have nearly all of the log, while this one leads.
    pub(super) in_sync: BTreeSet<MemberId>,
    /// Members without a vote that this leader has admitted and hears.
    pub(super) present: BTreeSet<MemberId>,
    /// The cluster's history ID; 0: not known.
    pub(super) history: u64,
    /// The last entry that `members` covers. `None`: a member without a store knows only addresses.
    members_as_of: Option<RaftIndex>,
    pub(super) compact: Revision,
    pub(super) format: StorageFormat,
    /// The newest storage format that the release of each other member reads.
    pub(super) readable: BTreeMap<MemberId, StorageFormat>,
    /// The cluster is new: the first entry of the log is of a term of this process, or this process
    /// has taken over from etcd.
    pub(super) has_founded: bool,
    /// The newest format of the earliest release that has greeted this process. That release has to
    /// be able to come back.
    pub(super) oldest_met: StorageFormat,
    /// A committed change has not fitted this member's state, and that was not reported yet.
    pub(super) mismatch: Option<Mismatch>,
    pub(super) metrics: Arc<MemberMetrics>,
    pub(super) lease_metrics: Arc<LeaseMetrics>,
    /// The start was forced, and the log has this member's own removal.
    is_forced_after_removal: bool,
    /// What the checkpoint of the start covers.
    covered: RaftIndex,
}

/// What a snapshot has beside the records.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotMeta {
    /// Leases and their TTLs.
    pub(crate) leases: Vec<(LeaseId, i64)>,
    /// Alarms by member.
    pub(crate) alarms: Vec<(MemberId, AlarmKind)>,
    /// The entry as of which this is.
    pub(crate) applied: (RaftIndex, Term),
}

impl MemberState {
    /// As of the first shard's checkpoint.
    pub(super) fn new(
        boot: &Boot,
        config: &NodeConfig,
        compact: Revision,
        now: Tick,
    ) -> Result<MemberState, Malformed> {
        let first = &boot.starts[0];
        let own = config.founders.get(config.member).expect("a member is one of its group");
        let own = (config.member, (own.name.clone(), own.client_urls.clone()));
        // A member that has joined knows its founders from a list, which says nothing of votes.
        let is_recorded = first.members().next().is_some();
        let mut members = if is_recorded { Members::default() } else { config.founders.clone() };
        first.members().for_each(|change| members.apply(change));
        let mut members_as_of = Some(first.meta_index);
        let roster = boot.marks.roster.clone().unwrap_or_default();
        let is_unread = !is_recorded && boot.covered > RaftIndex(0);
        if boot.store == StoreState::Missing || boot.store == StoreState::Damaged && is_unread {
            members_as_of = roster.as_of.filter(|_| boot.store == StoreState::Damaged);
            if !roster.members.is_empty() {
                members = Members::clone(&roster.members);
            }
        }
        let history = Some(members.history()).filter(|id| *id != 0).unwrap_or(roster.history);
        let is_forced = config.membership.is_forced;
        let mut forced_out = BTreeSet::new();
        if is_forced {
            forced_out =
                members.iter().map(|(id, _)| id).filter(|id| *id != config.member).collect();
            members.stay_alone(config.member);
        }
        let lease_metrics = Arc::new(LeaseMetrics::default());
        let mut leases = LeaseTable::new(Arc::clone(&lease_metrics));
        boot.leases().try_for_each(|(id, ttl_s)| grant(&mut leases, id, ttl_s, now))?;
        let alarms = first.alarms();
        let metrics = Arc::new(MemberMetrics::starting_with(&alarms));
        let formats = boot.starts.iter().map(|start| start.superblock.state.roots.format());
        let format = formats.max().unwrap_or_default();
        metrics.storage_format.set(format as i64);
        Ok(MemberState {
            leases,
            metrics,
            format,
            readable: BTreeMap::new(),
            has_founded: config.has_moved,
            oldest_met: StorageFormat::NEWEST,
            mismatch: None,
            alarms,
            directory: Arc::new(first.directory()),
            has_new_access: true,
            is_forced_after_removal: is_forced && members.is_removed(config.member),
            members: Arc::new(members),
            has_new_members: true,
            leaving: BTreeMap::new(),
            forced_out,
            forced_upto: if is_forced { boot.recovered.last().index } else { RaftIndex(0) },
            own: config.member,
            connected: BTreeMap::new(),
            introduced: BTreeMap::from([own]),
            in_sync: BTreeSet::new(),
            present: BTreeSet::new(),
            history,
            members_as_of,
            compact,
            lease_metrics,
            covered: first.meta_index,
        })
    }

    /// Takes an effect of a committed entry. False if the start's checkpoint has it.
    pub(super) fn apply(
        &mut self,
        index: RaftIndex,
        effect: &Effect,
        now: Tick,
    ) -> Result<bool, Malformed> {
        match effect {
            Effect::Record(_) => {}
            Effect::Compact { at } => self.compact = self.compact.max(*at),
            Effect::Upgrade(format) => {
                self.format = self.format.max(*format);
                self.metrics.storage_format.set(self.format as i64);
            }
            Effect::Member(_) if self.members_as_of.is_none_or(|as_of| index <= as_of) => {
                return Ok(false);
            }
            _ if index <= self.covered => return Ok(false),
            Effect::Access(change) => {
                Arc::make_mut(&mut self.directory).apply(change);
                self.has_new_access = true;
            }
            Effect::Member(change) => {
                let members = Arc::make_mut(&mut self.members);
                members.apply(change);
                if members.history() != 0 {
                    self.history = members.history();
                }
                self.forced_out.remove(&change.id);
                if index <= self.forced_upto {
                    self.is_forced_after_removal |= members.is_removed(self.own);
                    let others = members.iter().map(|(id, _)| id).filter(|id| *id != self.own);
                    self.forced_out.extend(others);
                    members.stay_alone(self.own);
                }
            }
            // The leader's leases may be others than this member's. Its changes count all the same.
            Effect::Grant { id, ttl_s } => {
                if self.leases.contains(*id) {
                    self.mismatch = Some(Mismatch::Lease(*id));
                    self.leases.revoke(*id);
                }
                grant(&mut self.leases, *id, *ttl_s, now)?;
            }
            Effect::Revoke { id } if !self.leases.contains(*id) => {
                self.mismatch = Some(Mismatch::Lease(*id));
            }
            Effect::Revoke { id } => self.leases.revoke(*id),
            Effect::Alarm { member, kind, raised } => {
                self.alarms.set((*member, *kind), *raised);
                self.metrics.set_alarms(&self.alarms);
            }
        }
        Ok(true)
    }

    /// Whether the members are named as this one describes itself. A lone member writes nothing.
    pub(super) fn is_published(&self) -> bool {
        let known = self.members.get(self.own).map(|own| (&own.name, &own.client_urls));
        known == self.introduced.get(&self.own).map(|(name, urls)| (name, urls))
            && (self.members.is_recorded() || self.members.len() == 1)
            && self.forced_out.is_empty()
    }

    /// Whether `members` says who votes. If not, this member must not ask for votes.
    pub(super) fn knows_voters(&self) -> bool {
        self.members_as_of.is_some()
    }

    /// The members for the data directory, now that the log is applied up to `applied`.
    pub(super) fn roster(&self, applied: RaftIndex) -> Roster {
        let as_of = self.members_as_of.map(|as_of| as_of.max(applied));
        Roster { members: Arc::clone(&self.members), as_of, history: self.history }
    }

    /// Takes the history ID of the leader that has admitted this member, if it knows none.
    pub(super) fn adopt_history(&mut self, history: u64) {
        if self.history == 0 {
            (self.history, self.has_new_members) = (history, true);
        }
    }

    /// Whether a member is this one, or connected to it.
    pub(super) fn reaches(&self, member: MemberId) -> bool {
        member == self.own || self.connected.contains_key(&member)
    }

    /// The newest storage format that another member is known to read.
    pub(super) fn readable_by(&self, member: MemberId) -> StorageFormat {
        self.readable.get(&member).copied().unwrap_or_default()
    }

    /// The members that are not connected, or whose release does not read this format.
    pub(super) fn unready_for(&self, format: StorageFormat) -> impl Iterator<Item = MemberId> {
        let is_ready = move |id: &MemberId| {
            *id == self.own || self.reaches(*id) && self.readable_by(*id) >= format
        };
        self.members.iter().map(|(id, _)| id).filter(move |id| !is_ready(id))
    }

    /// Gives all cores the users and roles, if they have changed.
    pub(super) fn publish_access(&mut self, ctx: &StepContext) {
        if std::mem::take(&mut self.has_new_access) {
            ctx.shared.access.set_directory(Arc::clone(&self.directory));
        }
    }

    /// A change of members is committed while the log ends at `last`. A removed member keeps voting
    /// until a later entry is committed: that one tells a quorum of the removal.
    pub(super) fn member_changed(&mut self, change: &MemberChange, last: RaftIndex) {
        assert!(self.knows_voters(), "a membership change was applied to an unknown membership");
        if change.is_removal() && !is_planted(Canary::RemovedAtOnce) {
            self.leaving.insert(change.id, (last.next(), 0));
        }
        self.has_new_members = true;
    }

    /// Whether a member was removed and is not told so yet.
    pub(super) fn has_leavers(&self) -> bool {
        !self.leaving.is_empty()
    }

    /// Counts a tick. A follower may get no later entry, but a leader that lasts has told a quorum.
    pub(super) fn tick(&mut self, has_leader: bool) {
        for (_, ticks) in self.leaving.values_mut() {
            *ticks = if has_leader { *ticks + 1 } else { 0 };
        }
    }

    /// Tells all cores and the runtime who belongs to the group. True if that has changed.
    pub(super) fn publish_members(
        &mut self,
        ctx: &StepContext,
        committed: RaftIndex,
        out: &mut Outbox,
    ) -> bool {
        if std::mem::take(&mut self.is_forced_after_removal) {
            out.stop(Stop::Fault(REMOVED_AND_FORCED.to_owned()));
        }
        let before = self.leaving.len();
        let ticks_max = LEAVING_TIMEOUTS * ctx.config.election_ticks;
        self.leaving.retain(|_, (after, ticks)| *after > committed && *ticks < ticks_max);
        let has_changed = std::mem::take(&mut self.has_new_members);
        if has_changed || self.leaving.len() < before {
            ctx.shared.status.set_members(Arc::clone(&self.members), ctx.config.member);
            let mut told = Members::clone(&self.members);
            self.leaving.keys().for_each(|id| told.hide_removal(*id));
            out.members = Some(Arc::new(told));
        }
        has_changed
    }

    pub(super) fn kept(&self, applied: (RaftIndex, Term)) -> SnapshotMeta {
        SnapshotMeta {
            leases: self.leases.iter().collect(),
            alarms: self.alarms.iter().collect(),
            applied,
        }
    }
}

/// Adds a lease that comes from the log or from the pages.
fn grant(leases: &mut LeaseTable, id: LeaseId, ttl_s: i64, now: Tick) -> Result<(), Malformed> {
    if id == LeaseId::NONE || ttl_s <= 0 {
        return Err(Malformed("a lease without an ID or a TTL"));
    }
    if leases.contains(id) {
        return Err(Malformed("a grant of a lease that exists already"));
    }
    leases.grant(id, ttl_s, now);
    Ok(())
}
