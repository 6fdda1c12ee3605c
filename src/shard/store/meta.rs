//! What the first shard keeps for the whole member: keys and values of the tree `meta`.
//!
//! ```text
//! lease   key: 1 u8, lease i64                 value: ttl_s i64
//! alarm   key: 2 u8, member u64, kind u8       value: none, or its cause u8
//! access  keys from 3 u8 to 5 u8: `base::access`
//! member  keys of 6 u8: `base::members`
//! ```
//!
//! Numbers in keys are big-endian, a lease's with its sign turned; those in values little-endian.

use bytes::Bytes;

use crate::base::access::AccessChange;
use crate::base::alarms::AlarmCause;
use crate::base::effect::AlarmKind;
use crate::base::members::MemberChange;
use crate::base::record::Malformed;
use crate::base::{LeaseId, MemberId};

const LEASE: u8 = 1;
const ALARM: u8 = 2;

/// One entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaEntry {
    /// A lease that exists.
    Lease {
        /// Its name.
        id: LeaseId,
        /// Its TTL as granted, in seconds.
        ttl_s: i64,
    },
    /// An alarm in force.
    Alarm {
        /// The member that it is about.
        member: MemberId,
        /// Its kind.
        kind: AlarmKind,
        /// What has raised it.
        cause: AlarmCause,
    },
    /// Something about users and roles.
    Access(AccessChange),
    /// A member of the group, or one that was removed.
    Member(MemberChange),
}

/// The key of a lease.
#[must_use]
pub fn lease_key(id: LeaseId) -> Bytes {
    let mut key = vec![LEASE];
    key.extend_from_slice(&(id.0 ^ i64::MIN).to_be_bytes());
    key.into()
}

/// The value of a lease.
#[must_use]
pub fn lease_value(ttl_s: i64) -> Bytes {
    Bytes::copy_from_slice(&ttl_s.to_le_bytes())
}

/// The key of an alarm.
#[must_use]
pub fn alarm_key(member: MemberId, kind: AlarmKind) -> Bytes {
    let mut key = vec![ALARM];
    key.extend_from_slice(&member.0.to_be_bytes());
    key.push(kind.tag());
    key.into()
}

/// The value of an alarm. Earlier releases do not read it, and write an empty one.
#[must_use]
pub fn alarm_value(cause: AlarmCause) -> Bytes {
    match cause {
        AlarmCause::Other => Bytes::new(),
        cause => Bytes::copy_from_slice(&[cause.tag()]),
    }
}

/// Reads an entry back.
///
/// # Errors
/// [`Malformed`] says what is wrong with it.
pub fn decode(key: &[u8], value: &[u8]) -> Result<MetaEntry, Malformed> {
    match key {
        [LEASE, rest @ ..] => {
            let id = <[u8; 8]>::try_from(rest).map_err(|_| Malformed("a lease without its ID"))?;
            let ttl = value.try_into().map_err(|_| Malformed("a lease without its TTL"))?;
            let id = LeaseId(i64::from_be_bytes(id) ^ i64::MIN);
            let ttl_s = i64::from_le_bytes(ttl);
            if id == LeaseId::NONE || ttl_s <= 0 {
                return Err(Malformed("a lease that was never granted"));
            }
            Ok(MetaEntry::Lease { id, ttl_s })
        }
        [ALARM, rest @ ..] => {
            let (member, kind) = match rest {
                [member @ .., kind] => (<[u8; 8]>::try_from(member), *kind),
                [] => return Err(Malformed("an alarm without its member")),
            };
            let member = member.map_err(|_| Malformed("an alarm without its member"))?;
            let kind = AlarmKind::of_tag(kind).ok_or(Malformed("an alarm of unknown kind"))?;
            let cause = value.first().map_or(AlarmCause::Other, |tag| AlarmCause::of_tag(*tag));
            Ok(MetaEntry::Alarm { member: MemberId(u64::from_be_bytes(member)), kind, cause })
        }
        key if AccessChange::is_key(key) => {
            Ok(MetaEntry::Access(AccessChange::decode(key, Some(value))?))
        }
        key if MemberChange::is_key(key) => {
            Ok(MetaEntry::Member(MemberChange::decode(key, value)?))
        }
        _ => Err(Malformed("an entry of meta of unknown kind")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_read_back() {
        for id in [i64::MIN, -1, 1, i64::MAX].map(LeaseId) {
            let found = decode(&lease_key(id), &lease_value(60));
            assert_eq!(found, Ok(MetaEntry::Lease { id, ttl_s: 60 }));
            assert!(decode(&lease_key(id), &lease_value(0)).is_err());
        }
        let member = MemberId(u64::MAX - 3);
        for (kind, cause, value) in [
            (AlarmKind::Corrupt, AlarmCause::Other, &b""[..]),
            (AlarmKind::NoSpace, AlarmCause::Other, b""),
            (AlarmKind::NoSpace, AlarmCause::Quota, &[2]),
            (AlarmKind::NoSpace, AlarmCause::Disk, &[3]),
        ] {
            assert_eq!(alarm_value(cause), value);
            let found = decode(&alarm_key(member, kind), value);
            assert_eq!(found, Ok(MetaEntry::Alarm { member, kind, cause }));
        }
        let state = AccessChange::State { enabled: true, revision: 7 };
        let found = decode(&state.key(), &state.value().expect("a state stays"));
        assert_eq!(found, Ok(MetaEntry::Access(state)));
        assert!(decode(&lease_key(LeaseId::NONE), &lease_value(60)).is_err());
        let lease = lease_key(LeaseId(1));
        for (key, value) in [(&b""[..], &b""[..]), (&lease, b"1"), (&lease[..5], b""), (&[3], b"")]
        {
            assert!(decode(key, value).is_err());
        }
        assert!(decode(&[ALARM], b"").is_err());
        assert!(decode(&alarm_key(MemberId(1), AlarmKind::Corrupt)[..9], b"").is_err());
    }
}
