//! The alarms in force, each with its cause.

use std::collections::BTreeMap;

use super::MemberId;
use super::effect::AlarmKind;

/// An alarm as clients name it.
pub type Alarm = (MemberId, AlarmKind);

/// What has raised an alarm. If it is raised again for another cause, the greater one counts.
///
/// The cause is stored where earlier releases accept any byte. They never write one, so what they
/// raise is `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AlarmCause {
    /// The quota alone. The cluster clears this alarm when the store has room again.
    Quota,
    /// A client, or something unknown.
    Other,
    /// A full disk.
    Disk,
}

impl AlarmCause {
    /// The byte that stands for it on disk. It is never zero.
    #[must_use]
    pub fn tag(self) -> u8 {
        match self {
            AlarmCause::Other => 1,
            AlarmCause::Quota => 2,
            AlarmCause::Disk => 3,
        }
    }

    /// The cause that a byte on disk stands for.
    #[must_use]
    pub fn of_tag(tag: u8) -> AlarmCause {
        let known = [AlarmCause::Quota, AlarmCause::Disk].into_iter().find(|it| it.tag() == tag);
        known.unwrap_or(AlarmCause::Other)
    }
}

/// The alarms in force.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms(BTreeMap<Alarm, AlarmCause>);

impl Alarms {
    /// Raises an alarm for a cause, or clears it.
    pub fn set(&mut self, alarm: Alarm, raised: Option<AlarmCause>) {
        match raised {
            Some(cause) => self.0.insert(alarm, cause),
            None => self.0.remove(&alarm),
        };
    }

    /// The cause of an alarm, if it is raised.
    #[must_use]
    pub fn cause(&self, alarm: Alarm) -> Option<AlarmCause> {
        self.0.get(&alarm).copied()
    }

    /// The greatest cause among all members' alarms of a kind, if there is one.
    #[must_use]
    pub fn worst(&self, kind: AlarmKind) -> Option<AlarmCause> {
        self.0.iter().filter(|(alarm, _)| alarm.1 == kind).map(|(_, cause)| *cause).max()
    }

    /// Whether any member has an alarm of this kind.
    #[must_use]
    pub fn has(&self, kind: AlarmKind) -> bool {
        self.worst(kind).is_some()
    }

    /// All of them, by member.
    pub fn iter(&self) -> impl Iterator<Item = Alarm> {
        self.0.keys().copied()
    }

    /// The members whose NOSPACE alarm only the quota has raised.
    pub fn raised_by_quota(&self) -> impl Iterator<Item = MemberId> {
        let by_quota = |alarm: &Alarm| self.cause(*alarm) == Some(AlarmCause::Quota);
        self.iter().filter(by_quota).filter(|it| it.1 == AlarmKind::NoSpace).map(|it| it.0)
    }
}

impl FromIterator<(Alarm, AlarmCause)> for Alarms {
    fn from_iter<I: IntoIterator<Item = (Alarm, AlarmCause)>>(alarms: I) -> Alarms {
        Alarms(alarms.into_iter().collect())
    }
}
