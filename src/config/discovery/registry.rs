//! The keys of a discovery service. The members that register first found the cluster.

use crate::config::{InitialCluster, Url};
use crate::wire::etcdserverpb as pb;
use crate::wire::mvccpb::KeyValue;

/// Keys of a token that are read. With more the token is refused.
const KEYS_MAX: i64 = 1_024;

/// One member's entry at a discovery service.
#[derive(Debug)]
pub struct Registration {
    /// The group with this member alone.
    own: InitialCluster,
    /// What the token's keys begin with, without the last slash.
    folder: String,
    key: String,
}

/// How far the founding is.
#[derive(Debug, PartialEq, Eq)]
pub enum FoundingState {
    /// There is room for this member, which has to register.
    Unregistered,
    /// So many other members have not registered yet.
    Missing(usize),
    /// All have.
    Complete(InitialCluster),
}

impl Registration {
    /// The entry of the member that `own` describes. The token also goes into all IDs.
    ///
    /// # Errors
    /// A sentence, if other members could not read the entry.
    pub fn new(own: &InitialCluster, token: &str) -> Result<Registration, String> {
        let members = own.advertise_peer.iter().map(|url| (own.name.clone(), url.clone()));
        let own =
            InitialCluster { members: members.collect(), token: token.to_owned(), ..own.clone() };
        if member(own.text().as_bytes()).as_ref() != Some(&own.members) {
            return Err("choose a --name without commas, equals signs and spaces".to_owned());
        }
        let (id, _) = own.ids(&|_| None)?;
        let folder = format!("/_etcd/registry/{}", token.trim_matches('/'));
        Ok(Registration { key: format!("{folder}/members/{id:x}"), own, folder })
    }

    /// The request for all keys of the token.
    #[must_use]
    pub fn list(&self) -> pb::RangeRequest {
        let [key, range_end] = ['/', '0'].map(|last| format!("{}{last}", self.folder).into());
        pb::RangeRequest { key, range_end, limit: KEYS_MAX, ..Default::default() }
    }

    /// The request that registers this member. Sending it again keeps the member's place.
    #[must_use]
    pub fn put(&self) -> pb::PutRequest {
        let (key, value) = (self.key.clone().into(), self.own.text().into());
        pb::PutRequest { key, value, ..Default::default() }
    }

    /// What the answer to `list` means for this member.
    ///
    /// # Errors
    /// A sentence, if this member cannot be one of the founders.
    pub fn standing(&self, listed: &pb::RangeResponse) -> Result<FoundingState, String> {
        let size = self.size(&listed.kvs)?;
        let prefix = format!("{}/members/", self.folder);
        let entries = listed.kvs.iter().filter(|kv| kv.key.starts_with(prefix.as_bytes()));
        let mut entries: Vec<_> = entries.filter_map(|kv| Some((kv, member(&kv.value)?))).collect();
        entries.sort_by_key(|(kv, _)| kv.create_revision);
        entries.truncate(size);
        let own = entries.iter().find(|(kv, _)| kv.key == self.key);
        if listed.more || (own.is_none() && entries.len() == size) {
            let remedy = "this --discovery-token was already used; take a new one, or add this \
                          member with etcdctl member add";
            return Err(refusal("cluster is full", remedy));
        }
        let others = entries.iter().filter(|(kv, _)| kv.key != self.key);
        let mut group = self.own.clone();
        for (_, urls) in others {
            let name = &urls[0].0;
            if group.members.iter().any(|(known, _)| known == name) {
                let remedy = format!("two members are called {name:?}; give each its own --name");
                return Err(refusal("found duplicate name", &remedy));
            }
            group.members.extend_from_slice(urls);
        }
        Ok(match size - entries.len() {
            _ if own.is_none_or(|(_, urls)| *urls != self.own.members) => {
                FoundingState::Unregistered
            }
            0 => FoundingState::Complete(group),
            missing => FoundingState::Missing(missing),
        })
    }

    fn size(&self, kvs: &[KeyValue]) -> Result<usize, String> {
        let key = format!("{}/_config/size", self.folder);
        let remedy = format!("put the number of members into {key}, or correct --discovery-token");
        let found = kvs.iter().find(|kv| kv.key == key);
        let found = found.ok_or_else(|| refusal("size key not found", &remedy))?;
        let size = String::from_utf8_lossy(&found.value).trim().parse().ok();
        size.filter(|size| *size > 0).ok_or_else(|| refusal("size key is bad", &remedy))
    }
}

/// The URLs of an entry, at least one. `None` if it does not describe one member.
fn member(value: &[u8]) -> Option<Vec<(String, Url)>> {
    let urls = InitialCluster::parse_members(std::str::from_utf8(value).ok()?).ok()?;
    let (name, _) = urls.first()?;
    urls.iter().all(|(other, _)| other == name).then_some(urls)
}

fn refusal(what: &str, remedy: &str) -> String {
    format!("failed to join discovery cluster (discovery: {what}): {remedy}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: (&str, &str) = ("members/d433dfc4c701a375", "a=http://127.0.0.1:32001");
    const B: (&str, &str) = ("members/f", "b=http://b:1,b=http://b:2");
    const C: (&str, &str) = ("members/1", "c=http://c:1");
    const TWO: (&str, &str) = ("_config/size", "2");

    /// The keys are given in the order of their creation.
    fn standing(keys: &[(&str, &str)]) -> Result<FoundingState, String> {
        let own = InitialCluster {
            name: "a".to_owned(),
            members: Vec::new(),
            token: String::new(),
            advertise_peer: Url::parse_list("http://127.0.0.1:32001")?,
            existing: false,
        };
        let kvs = keys.iter().zip(1..).map(|((key, value), create_revision)| KeyValue {
            key: format!("/_etcd/registry/tok/{key}").into(),
            value: (*value).to_owned().into(),
            create_revision,
            ..Default::default()
        });
        let mut listed = pb::RangeResponse { kvs: kvs.collect(), ..Default::default() };
        listed.kvs.sort_by_key(|kv| kv.key.clone());
        Registration::new(&own, "tok")?.standing(&listed)
    }

    #[test]
    fn the_first_to_register_are_the_founders() {
        assert_eq!(standing(&[TWO, B]), Ok(FoundingState::Unregistered));
        let renamed = (OWN.0, "old=http://127.0.0.1:32001");
        assert_eq!(standing(&[TWO, B, renamed]), Ok(FoundingState::Unregistered));
        let odd = [TWO, ("members/2", ""), ("members/3", "x"), OWN];
        assert_eq!(standing(&odd), Ok(FoundingState::Missing(1)));
        let Ok(FoundingState::Complete(group)) = standing(&[TWO, B, OWN, C]) else { panic!("two") };
        assert_eq!(group.text(), format!("{},{}", OWN.1, B.1));
    }

    #[test]
    fn a_member_without_a_place_is_told_why() {
        let cases: [(&[(&str, &str)], &str); 5] = [
            (&[B], "size key not found"),
            (&[(TWO.0, "0")], "size key is bad"),
            (&[TWO, B, C], "cluster is full"),
            (&[TWO, B, C, OWN], "cluster is full"),
            (&[TWO, (B.0, "a=http://b:1")], "found duplicate name"),
        ];
        for (keys, expect) in cases {
            assert!(standing(keys).expect_err(expect).contains(expect), "{keys:?}");
        }
    }
}
