//! What a write leaves behind: effects, never requests. The log holds these and nothing else.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::access::AccessChange;
use super::alarms::AlarmCause;
use super::crc::crc32c;
use super::format::StorageFormat;
use super::members::MemberChange;
use super::record::{Malformed, Record};
use super::{LeaseId, MemberId, Revision};

const KIND_GRANT: u8 = 16;
const KIND_REVOKE: u8 = 17;
const KIND_COMPACT: u8 = 18;
const KIND_ALARM: u8 = 19;
const KIND_ACCESS: u8 = 20;
const KIND_MEMBER: u8 = 21;
const KIND_UPGRADE: u8 = 22;

/// Bytes of the key of a member's entry.
const MEMBER_KEY_BYTES: usize = 9;

/// Why a member is in alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum AlarmKind {
    /// The quota is used up.
    NoSpace,
    /// The store is damaged.
    Corrupt,
}

/// The alarm by which `move-back` stops all changes. No member has this ID. Lists of alarms, probes
/// and snapshots leave it out, so that no runbook disarms it and no etcd inherits it.
pub const MOVE_BACK_ALARM: (MemberId, AlarmKind) = (MemberId(u64::MAX), AlarmKind::Corrupt);

impl AlarmKind {
    /// The byte that stands for it on disk.
    #[must_use]
    pub fn tag(self) -> u8 {
        match self {
            AlarmKind::NoSpace => 1,
            AlarmKind::Corrupt => 2,
        }
    }

    /// The kind that a byte on disk stands for.
    #[must_use]
    pub fn of_tag(tag: u8) -> Option<AlarmKind> {
        [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().find(|kind| kind.tag() == tag)
    }
}

/// One change to the replicated state. Redoing it needs nothing but the shard's own state.
#[derive(Clone, Debug)]
pub enum Effect {
    /// A version of a key; concerns the shard that owns the key.
    Record(Arc<Record>),
    /// A lease exists from here on; concerns every shard.
    Grant {
        /// Its name.
        id: LeaseId,
        /// Its time to live in seconds, as granted.
        ttl_s: i64,
    },
    /// A lease is gone from here on; concerns every shard. Its keys' tombstones stand before it.
    Revoke {
        /// Its name.
        id: LeaseId,
    },
    /// History before this revision may be forgotten; concerns every shard.
    Compact {
        /// The oldest revision that stays readable.
        at: Revision,
    },
    /// An alarm goes on or off; concerns every shard.
    Alarm {
        /// The member in alarm.
        member: MemberId,
        /// Which alarm.
        kind: AlarmKind,
        /// Why it is raised. `None`: it is cleared.
        raised: Option<AlarmCause>,
    },
    /// Users and roles; concerns every shard.
    Access(Arc<AccessChange>),
    /// The members of the group; concerns every shard.
    Member(Arc<MemberChange>),
    /// Pages are written in this format from here on; concerns every shard.
    Upgrade(StorageFormat),
}

impl Effect {
    /// The log form and its CRC-32C. A record's was made when the record was.
    #[must_use]
    pub fn log(&self) -> (Bytes, u32) {
        let mut out = BytesMut::with_capacity(32);
        match self {
            Effect::Record(record) => return (record.log().clone(), record.crc()),
            Effect::Grant { id, ttl_s } => {
                out.put_u8(KIND_GRANT);
                out.put_i64_le(id.0);
                out.put_i64_le(*ttl_s);
            }
            Effect::Revoke { id } => {
                out.put_u8(KIND_REVOKE);
                out.put_i64_le(id.0);
            }
            Effect::Compact { at } => {
                out.put_u8(KIND_COMPACT);
                out.put_i64_le(at.0);
            }
            Effect::Alarm { member, kind, raised } => {
                out.put_u8(KIND_ALARM);
                out.put_u64_le(member.0);
                out.put_u8(kind.tag());
                out.put_u8(raised.map_or(0, AlarmCause::tag));
            }
            Effect::Access(change) => {
                let (key, value) = (change.key(), change.value());
                out.put_u8(KIND_ACCESS);
                out.put_u8(u8::from(value.is_some()));
                out.put_u32_le(u32::try_from(key.len()).expect("a name is short"));
                out.put_slice(&key);
                out.put_slice(&value.unwrap_or_default());
            }
            Effect::Member(change) => {
                out.put_u8(KIND_MEMBER);
                out.put_slice(&change.key());
                out.put_slice(&change.value());
            }
            Effect::Upgrade(format) => out.put_slice(&[KIND_UPGRADE, *format as u8]),
        }
        let crc = crc32c(&out);
        (out.freeze(), crc)
    }

    /// Bytes of the log form.
    #[must_use]
    pub fn log_len(&self) -> usize {
        match self {
            Effect::Record(record) => record.log().len(),
            Effect::Grant { .. } => 17,
            Effect::Revoke { .. } | Effect::Compact { .. } => 9,
            Effect::Alarm { .. } => 11,
            Effect::Upgrade(_) => 2,
            Effect::Access(change) => {
                6 + change.key().len() + change.value().map_or(0, |value| value.len())
            }
            Effect::Member(change) => 1 + change.key().len() + change.value().len(),
        }
    }

    /// Reads the log form back.
    ///
    /// # Errors
    /// [`Malformed`] when the bytes are no effect of this format.
    pub fn decode(log: Bytes) -> Result<Effect, Malformed> {
        if Record::is_record(&log) {
            return Ok(Effect::Record(Arc::new(Record::decode(log)?)));
        }
        let mut rest = &log[..];
        let kind = rest.try_get_u8().map_err(|_| Malformed("an empty effect"))?;
        let effect = match (kind, rest.len()) {
            (KIND_GRANT, 16) => {
                Effect::Grant { id: LeaseId(rest.get_i64_le()), ttl_s: rest.get_i64_le() }
            }
            (KIND_REVOKE, 8) => Effect::Revoke { id: LeaseId(rest.get_i64_le()) },
            (KIND_COMPACT, 8) => Effect::Compact { at: Revision(rest.get_i64_le()) },
            (KIND_ALARM, 10) => {
                let member = rest.get_u64_le();
                let kind = AlarmKind::of_tag(rest.get_u8());
                let kind = kind.ok_or(Malformed("an alarm of unknown kind"))?;
                let raised = Some(rest.get_u8()).filter(|tag| *tag != 0).map(AlarmCause::of_tag);
                Effect::Alarm { member: MemberId(member), kind, raised }
            }
            (KIND_ACCESS, 5..) => {
                let (has_value, key_len) = (rest.get_u8() == 1, rest.get_u32_le());
                let entry = rest.split_at_checked(usize::try_from(key_len).unwrap_or(usize::MAX));
                let (key, value) = entry.ok_or(Malformed("an access entry cut off"))?;
                if !has_value && !value.is_empty() {
                    return Err(Malformed("a value of an access entry that is gone"));
                }
                let change = AccessChange::decode(key, has_value.then_some(value))?;
                Effect::Access(Arc::new(change))
            }
            (KIND_MEMBER, MEMBER_KEY_BYTES..) => {
                let (key, value) = rest.split_at(MEMBER_KEY_BYTES);
                Effect::Member(Arc::new(MemberChange::decode(key, value)?))
            }
            (KIND_UPGRADE, 1) => {
                let format = StorageFormat::of(rest.get_u8().into());
                Effect::Upgrade(format.ok_or(Malformed("a storage format of a later release"))?)
            }
            _ => return Err(Malformed("an effect of unknown kind or length")),
        };
        Ok(effect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::Sub;
    use crate::base::members::Member;

    #[test]
    fn every_effect_reads_back_and_states_its_length() {
        let alarm = |kind, raised| Effect::Alarm { member: MemberId(5), kind, raised };
        let effects = [
            Effect::Record(Arc::new(Record::tombstone(b"k", Revision(3), Sub(0)))),
            Effect::Grant { id: LeaseId(-7), ttl_s: 60 },
            Effect::Revoke { id: LeaseId(9) },
            Effect::Upgrade(StorageFormat::Separated),
            Effect::Compact { at: Revision(44) },
            alarm(AlarmKind::NoSpace, Some(AlarmCause::Quota)),
            alarm(AlarmKind::NoSpace, Some(AlarmCause::Other)),
            alarm(AlarmKind::NoSpace, Some(AlarmCause::Disk)),
            alarm(AlarmKind::Corrupt, None),
            Effect::Access(Arc::new(AccessChange::State { enabled: true, revision: 9 })),
            Effect::Member(Arc::new(MemberChange {
                id: MemberId(5),
                member: Some(Member::default()),
            })),
            Effect::Member(Arc::new(MemberChange { id: MemberId(5), member: None })),
        ];
        for effect in effects {
            let (log, crc) = effect.log();
            assert_eq!(log.len(), effect.log_len());
            assert_eq!(crc, crc32c::crc32c(&log));
            let back = Effect::decode(log.clone()).expect("own encoding");
            assert_eq!(format!("{back:?}"), format!("{effect:?}"));
            assert!(Effect::decode(log.slice(..log.len() - 1)).is_err());
        }
        for change in [AccessChange::User("ada".into(), None), AccessChange::Role("r".into(), None)]
        {
            let effect = Effect::Access(Arc::new(change));
            let back = Effect::decode(effect.log().0).expect("own encoding");
            assert_eq!(format!("{back:?}"), format!("{effect:?}"));
        }
        assert!(Effect::decode(Bytes::new()).is_err());
        assert!(Effect::decode(Bytes::from_static(&[99, 0, 0])).is_err());
    }
}
