//! The v2 store of etcd 3.5, rebuilt from its newest raft snapshot and the log after it.
//!
//! That store holds the keys of the v2 API, which Ringbolt does not have. It is also where etcd 3.5
//! keeps its members: early patch releases do not save every change of them in the bolt file.
//!
//! ```text
//! /0/members/ID/raftAttributes   JSON: peer URLs, and whether it is a learner
//! /0/members/ID/attributes       JSON: name and client URLs
//! /0/removed_members/ID
//! /1/KEY                         a key of the v2 API
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::base::MemberId;
use crate::base::members::{MemberChange, Members};
use crate::offline::import::{EtcdEntry, member_of};

const KEYS: &str = "/1/";

// The kinds of a change of members.
const ADD_VOTER: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;
const ADD_LEARNER: i32 = 3;

/// A request to the v2 store. An entry of the v3 API has no method.
#[derive(Clone, PartialEq, Message)]
struct V2Request {
    #[prost(string, tag = "2")]
    method: String,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(bytes = "vec", tag = "4")]
    value: Vec<u8>,
    #[prost(bool, tag = "5")]
    is_folder: bool,
    #[prost(bytes = "vec", tag = "6")]
    previous_value: Vec<u8>,
    #[prost(uint64, tag = "7")]
    previous_index: u64,
    #[prost(bool, optional, tag = "8")]
    must_exist: Option<bool>,
    #[prost(int64, tag = "9")]
    expires_ns: i64,
    #[prost(bool, tag = "12")]
    is_recursive: bool,
    #[prost(int64, tag = "15")]
    now_ns: i64,
    #[prost(bool, tag = "17")]
    keeps_value: bool,
}

#[derive(Clone, PartialEq, Message)]
struct ConfChange {
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    member: u64,
    #[prost(bytes = "bytes", tag = "4")]
    context: Bytes,
}

#[derive(Debug)]
struct V2Value {
    bytes: Vec<u8>,
    /// Nanoseconds since 1970; `None`: never.
    expires_ns: Option<i64>,
}

/// The keys by their paths, without folders. Where a request's result is unknown, the key stays.
#[derive(Debug, Default)]
pub struct V2Store(BTreeMap<String, V2Value>);

impl V2Store {
    /// Reads the JSON of a raft snapshot, which may be empty. `None`: it is none.
    #[must_use]
    pub fn read(json: &[u8]) -> Option<V2Store> {
        let tree = if json.is_empty() { Value::Null } else { serde_json::from_slice(json).ok()? };
        let (mut store, mut open) = (V2Store::default(), vec![&tree["Root"]]);
        while let Some(node) = open.pop() {
            match (node["Children"].as_object(), node["Path"].as_str()) {
                (Some(children), _) => open.extend(children.values()),
                (None, Some(path)) => {
                    let expires = node["ExpireTime"].as_str().unwrap_or_default();
                    let expires = OffsetDateTime::parse(expires, &Rfc3339).ok();
                    // Go's zero time stands for never, and does not fit.
                    let expires_ns =
                        expires.and_then(|it| it.unix_timestamp_nanos().try_into().ok());
                    let bytes = node["Value"].as_str().unwrap_or_default().into();
                    store.0.insert(path.to_owned(), V2Value { bytes, expires_ns });
                }
                (None, None) => {}
            }
        }
        Some(store)
    }

    /// Applies the next entry. etcd ignores what it cannot apply, and so does this.
    pub fn apply(&mut self, entry: &EtcdEntry) {
        if entry.changes_members {
            ConfChange::decode(entry.data.clone()).ok().and_then(|it| self.change_members(&it));
        } else if let Ok(request) = V2Request::decode(entry.data.clone()) {
            self.write(request, entry.index.0);
        }
    }

    /// A key of the v2 API, if there is any.
    #[must_use]
    pub fn any_key(&self) -> Option<&str> {
        self.below(KEYS).next().map(|(path, _)| &path[KEYS.len() - 1..])
    }

    /// The members, and those that were removed. `None`: one of them is malformed.
    #[must_use]
    pub fn members(&self) -> Option<Members> {
        let mut members = Members::default();
        let id_of = |hex: &str| u64::from_str_radix(hex, 16).ok();
        for (path, _) in self.below("/0/removed_members/") {
            let id = MemberId(id_of(path.rsplit('/').next()?)?);
            members.apply(&MemberChange { id, member: None });
        }
        for (path, _) in self.below("/0/members/").filter(|it| it.0.ends_with("/raftAttributes")) {
            let id = id_of(path.rsplit('/').nth(1)?)?;
            let mut member = self.json(path)?.as_object()?.clone();
            let named = self.json(&format!("/0/members/{id:x}/attributes")).unwrap_or_default();
            member.extend(named.as_object().cloned().unwrap_or_default());
            member.insert("id".to_owned(), id.into());
            members.apply(&member_of(Value::Object(member).to_string().as_bytes())?);
        }
        Some(members)
    }

    fn below<'s>(&'s self, prefix: &'s str) -> impl Iterator<Item = (&'s String, &'s V2Value)> {
        self.0.range(prefix.to_owned()..).take_while(move |(path, _)| path.starts_with(prefix))
    }

    fn json(&self, path: &str) -> Option<Value> {
        serde_json::from_slice(&self.0.get(path)?.bytes).ok()
    }

    fn remove_below(&mut self, folder: &str) {
        let prefix = format!("{}/", folder.trim_end_matches('/'));
        let paths: Vec<String> = self.below(&prefix).map(|(path, _)| path.clone()).collect();
        paths.iter().for_each(|path| drop(self.0.remove(path)));
    }

    fn write(&mut self, request: V2Request, index: u64) {
        let old = self.0.get(&request.path);
        let is_unconditional = request.previous_value.is_empty();
        let matches = is_unconditional || old.is_some_and(|it| it.bytes == request.previous_value);
        let expires_ns = Some(request.expires_ns).filter(|ns| *ns != 0);
        match &request.method[..] {
            "SYNC" => self.0.retain(|_, it| it.expires_ns.is_none_or(|ns| ns > request.now_ns)),
            "DELETE" if matches && request.previous_index == 0 => {
                self.0.remove(&request.path);
                if request.is_recursive {
                    self.remove_below(&request.path);
                }
            }
            "POST" if !request.is_folder => {
                // etcd numbers such a key by its own count, so only its folder can delete this one.
                let path = format!("{}/(entry {index})", request.path);
                self.0.insert(path, V2Value { bytes: request.value, expires_ns });
            }
            "PUT" if matches && !request.is_folder => {
                let must_exist =
                    request.must_exist.or((request.previous_index > 0).then_some(true));
                if must_exist.is_none_or(|must| must == old.is_some()) {
                    let kept = old.filter(|_| request.keeps_value).map(|it| it.bytes.clone());
                    let value = V2Value { bytes: kept.unwrap_or(request.value), expires_ns };
                    self.0.insert(request.path, value);
                }
            }
            _ => {}
        }
    }

    /// `None`: etcd refuses the change.
    fn change_members(&mut self, change: &ConfChange) -> Option<()> {
        let (id, members) = (MemberId(change.member), self.members()?);
        let (own, folder) = (members.get(id), format!("/0/members/{id:x}"));
        let put = |store: &mut V2Store, path: String, value: Value| {
            store.0.insert(path, V2Value { bytes: value.to_string().into(), expires_ns: None });
        };
        if change.kind == REMOVE {
            own?;
            self.remove_below(&folder);
            put(self, format!("/0/removed_members/{id:x}"), Value::Null);
            return Some(());
        }
        let context: Value = serde_json::from_slice(&change.context).ok()?;
        let urls: Vec<String> =
            serde_json::from_value(context["peerURLs"].clone()).unwrap_or_default();
        let mut others = members.iter().filter(|(other, _)| *other != id);
        let is_taken =
            others.any(|(_, other)| other.peer_urls.iter().any(|url| urls.contains(url)));
        let is_learner = context["isLearner"] == true;
        let (urls, is_learner) = match (change.kind, own) {
            (ADD_VOTER, Some(own)) if context["isPromote"] == true => {
                (own.peer_urls.clone(), false)
            }
            _ if is_taken || members.is_removed(id) || context["isPromote"] == true => return None,
            (UPDATE, Some(_)) => (urls, is_learner),
            (ADD_VOTER | ADD_LEARNER, None) if !is_learner || members.learners().count() == 0 => {
                let named = json!({"name": context["name"].as_str().unwrap_or_default()});
                put(self, format!("{folder}/attributes"), named);
                (urls, is_learner)
            }
            _ => return None,
        };
        let attributes = json!({"peerURLs": urls, "isLearner": is_learner});
        put(self, format!("{folder}/raftAttributes"), attributes);
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;
    use crate::base::{RaftIndex, Term};

    fn entry(changes_members: bool, data: Vec<u8>) -> EtcdEntry {
        EtcdEntry { index: RaftIndex(1), term: Term(1), changes_members, data: data.into() }
    }

    fn request(method: &str, path: &str) -> V2Request {
        let (method, path) = (method.to_owned(), path.to_owned());
        V2Request { method, path, value: b"new".into(), ..V2Request::default() }
    }

    fn change(kind: i32, member: u64, context: &Value) -> EtcdEntry {
        entry(
            true,
            ConfChange { kind, member, context: context.to_string().into() }.encode_to_vec(),
        )
    }

    #[test]
    fn keys_come_and_go_as_in_etcd() {
        let node = r#"{"Path":"/1/a/b","Value":"old","ExpireTime":"0001-01-01T00:00:00Z"}"#;
        let json = format!(r#"{{"Root":{{"Children":{{"1":{{"Children":{{"b":{node}}}}}}}}}}}"#);
        let mut store = V2Store::read(json.as_bytes()).expect("a store");
        let mut after = |request: V2Request| {
            store.apply(&entry(false, request.encode_to_vec()));
            store.any_key().map(str::to_owned).unwrap_or_default()
        };
        assert_eq!(after(V2Request { now_ns: i64::MAX, ..request("SYNC", "") }), "/a/b");
        let previous_value = b"other".to_vec();
        assert_eq!(after(V2Request { previous_value, ..request("DELETE", "/1/a/b") }), "/a/b");
        assert_eq!(after(request("DELETE", "/1/a")), "/a/b");
        assert_eq!(after(V2Request { is_recursive: true, ..request("DELETE", "/1/a") }), "");
        assert_eq!(after(V2Request { must_exist: Some(true), ..request("PUT", "/1/c") }), "");
        assert_eq!(after(V2Request { expires_ns: 9, ..request("PUT", "/1/c") }), "/c");
        assert_eq!(after(V2Request { now_ns: 9, ..request("SYNC", "") }), "");
    }

    #[test]
    fn members_are_promoted_and_updated_unless_etcd_refuses() {
        let mut store = V2Store::default();
        for entry in [
            change(ADD_VOTER, 1, &json!({"peerURLs": ["http://a"], "name": "m1"})),
            change(ADD_LEARNER, 2, &json!({"peerURLs": ["http://b"], "isLearner": true})),
            change(ADD_LEARNER, 3, &json!({"peerURLs": ["http://c"], "isLearner": true})),
            change(ADD_VOTER, 2, &json!({"isPromote": true})),
            change(UPDATE, 2, &json!({"peerURLs": ["http://new"]})),
            change(UPDATE, 1, &json!({"peerURLs": ["http://new"]})),
            change(ADD_VOTER, 4, &json!({"peerURLs": ["http://d"]})),
            change(REMOVE, 4, &Value::Null),
            change(ADD_VOTER, 4, &json!({"peerURLs": ["http://d"]})),
        ] {
            store.apply(&entry);
        }
        let members = store.members().expect("members");
        let urls: Vec<_> = members.iter().map(|(_, member)| &member.peer_urls[0][..]).collect();
        assert_eq!((urls, members.voters().count()), (vec!["http://a", "http://new"], 2));
        assert!(members.is_removed(MemberId(4)));
    }

    #[test]
    fn changed_bytes_cause_no_panic() {
        let valid = [
            change(ADD_VOTER, 1, &json!({"peerURLs": ["http://a"], "name": "m1"})),
            entry(false, request("PUT", "/0/members/1/raftAttributes").encode_to_vec()),
            entry(false, request("PUT", "/1/key").encode_to_vec()),
        ];
        let (mut prng, mut readable) = (Prng::new(5), 0);
        for _ in 0..2_000 {
            let mut store = V2Store::default();
            for valid in &valid {
                let mut data = valid.data.to_vec();
                data[prng.below(valid.data.len() as u64) as usize] = prng.next_u64() as u8;
                store.apply(&entry(valid.changes_members, data));
            }
            readable += usize::from(store.any_key().is_some() && store.members().is_some());
        }
        assert!((1..2_000).contains(&readable), "{readable}");
    }
}
