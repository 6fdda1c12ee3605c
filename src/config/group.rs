//! The members of a new data directory, and the IDs that follow from them.

use std::collections::BTreeSet;

use sha1::{Digest, Sha1};

use super::url::{Resolve, Url, join};
use crate::base::MemberId;

/// A member that founds a cluster with others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    /// Its ID.
    pub id: MemberId,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Its name.
    pub name: String,
}

/// The group as the flags describe it. It counts once, when the data directory is made; from
/// then on the directory says who this member is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialCluster {
    /// This member's name.
    pub name: String,
    /// Members by name, in the order given; a name may stand several times.
    pub members: Vec<(String, Url)>,
    /// Goes into every ID.
    pub token: String,
    /// This member's peer URLs, sorted.
    pub advertise_peer: Vec<Url>,
    /// Whether the group exists already and this member joins it.
    pub existing: bool,
}

impl InitialCluster {
    /// Whether the operator has left `--initial-cluster-token` as it is.
    #[must_use]
    pub fn has_default_token(&self) -> bool {
        self.token == "etcd-cluster"
    }

    /// A hash of the token, which members compare. It is never 0.
    #[must_use]
    pub fn token_hash(&self) -> u64 {
        first_eight(Sha1::new_with_prefix(&self.token)) | 1
    }

    /// Whether `--initial-advertise-peer-urls` has its default, which says little about the member.
    #[must_use]
    pub fn advertises_default(&self) -> bool {
        matches!(&self.advertise_peer[..], [url] if url.as_str() == super::advertise::PEER)
    }

    /// Reads `name=URL,name=URL`.
    pub(super) fn parse_members(text: &str) -> Result<Vec<(String, Url)>, String> {
        let mut members = Vec::new();
        for part in text.split(',').filter(|part| !part.is_empty()) {
            let (name, url) = part.split_once('=').unwrap_or((part, ""));
            if url.is_empty() {
                return Err(format!("empty URL given for \"{name}\""));
            }
            members.push((name.trim().to_owned(), Url::parse(url)?));
        }
        Ok(members)
    }

    /// This member's ID and the cluster's, for a data directory about to be made.
    ///
    /// # Errors
    /// A sentence, when the flags do not describe a group with this member.
    pub fn ids(&self, resolve: Resolve<'_>) -> Result<(MemberId, u64), String> {
        if self.members.is_empty() {
            return Err("initial cluster unset and no discovery endpoints found".to_owned());
        }
        let own = self.own_urls();
        if own.is_empty() {
            return Err(format!(
                "couldn't find local name \"{}\" in the initial cluster configuration",
                self.name
            ));
        }
        self.check_advertised(&own, resolve)?;
        let is_again = |(index, (_, url)): (usize, &(String, Url))| {
            self.members[..index].iter().any(|(_, other)| other.is_same_place(url))
        };
        if self.members.iter().enumerate().any(is_again) {
            return Err(format!("initial cluster {} has duplicate url", self.text()));
        }
        if let Some((name, _)) = self.members.iter().find(|(name, _)| name.contains(['\n', '\r'])) {
            return Err(format!(
                "--initial-cluster names a member {name:?}: no name has two lines"
            ));
        }
        let members: Vec<MemberId> = self.founders().iter().map(|founder| founder.id).collect();
        Ok((member_id(&own, &self.token), cluster_id(&members)))
    }

    /// All members, by ID.
    #[must_use]
    pub fn founders(&self) -> Vec<Founder> {
        let names: BTreeSet<&String> = self.members.iter().map(|(name, _)| name).collect();
        let founder = |name: &String| {
            let urls = self.urls_of(name);
            let id = member_id(&urls, &self.token);
            let peer_urls = urls.into_iter().map(|url| url.as_str().to_owned()).collect();
            Founder { id, peer_urls, name: name.clone() }
        };
        let mut founders: Vec<Founder> = names.into_iter().map(founder).collect();
        founders.sort_unstable_by_key(|founder| founder.id);
        founders
    }

    /// This member's URLs in `--initial-cluster`, which clients see.
    #[must_use]
    pub fn own_urls(&self) -> Vec<&Url> {
        self.urls_of(&self.name)
    }

    fn urls_of(&self, name: &str) -> Vec<&Url> {
        let all = self.members.iter().filter(|(known, _)| known == name);
        let mut urls: Vec<&Url> = all.map(|(_, url)| url).collect();
        urls.sort_unstable_by_key(|url| url.as_str());
        urls
    }

    /// The peer URLs must be those that the group knows this member by.
    fn check_advertised(&self, own: &[&Url], resolve: Resolve<'_>) -> Result<(), String> {
        let advertised = join(&self.advertise_peer);
        let is_same = |a: &Url, b: &Url| a.is_same_address(b, resolve);
        let missing: Vec<String> = own
            .iter()
            .filter(|url| !self.advertise_peer.iter().any(|other| is_same(url, other)))
            .map(|url| format!("{}={}", self.name, url.as_str()))
            .collect();
        if !missing.is_empty() {
            return Err(format!(
                "--initial-cluster has {} but missing from \
                 --initial-advertise-peer-urls={advertised}",
                missing.join(",")
            ));
        }
        let is_unknown = |url: &&Url| !own.iter().any(|other| is_same(url, other));
        let unknown: Vec<&str> =
            self.advertise_peer.iter().filter(is_unknown).map(Url::as_str).collect();
        if !unknown.is_empty() {
            return Err(format!(
                "--initial-advertise-peer-urls has {} but missing from --initial-cluster={}",
                unknown.join(","),
                self.text()
            ));
        }
        Ok(())
    }

    /// The members as `--initial-cluster` would give them.
    #[must_use]
    pub fn text(&self) -> String {
        let parts = self.members.iter().map(|(name, url)| format!("{name}={}", url.as_str()));
        let mut parts: Vec<String> = parts.collect();
        parts.sort_unstable();
        parts.join(",")
    }
}

/// The first eight bytes of SHA-1 over the sorted peer URLs and the token.
fn member_id(urls: &[&Url], token: &str) -> MemberId {
    let mut texts: Vec<&str> = urls.iter().map(|url| url.as_str()).collect();
    texts.sort_unstable();
    let mut hash = Sha1::new();
    for text in texts {
        hash.update(text);
    }
    hash.update(token);
    MemberId(first_eight(hash))
}

/// The first eight bytes of SHA-1 over the sorted member IDs.
fn cluster_id(members: &[MemberId]) -> u64 {
    let mut sorted = members.to_vec();
    sorted.sort_unstable();
    let mut hash = Sha1::new();
    for id in sorted {
        hash.update(id.0.to_be_bytes());
    }
    first_eight(hash)
}

fn first_eight(hash: Sha1) -> u64 {
    let sum = hash.finalize();
    let mut first = [0; 8];
    first.copy_from_slice(&sum[..8]);
    u64::from_be_bytes(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(name: &str, members: &str, advertise: &str) -> InitialCluster {
        InitialCluster {
            name: name.to_owned(),
            members: InitialCluster::parse_members(members).expect("members"),
            token: "etcd-cluster".to_owned(),
            advertise_peer: Url::parse_list(advertise).expect("URLs"),
            existing: false,
        }
    }

    #[test]
    fn ids_are_those_that_etcd_gives() {
        let url = "http://localhost:2380";
        let ids = group("default", "default=http://localhost:2380", url).ids(&|_| None);
        assert_eq!(ids, Ok((MemberId(0x8e9e_05c5_2164_694d), 0xcdf8_1819_4e3a_8c32)));
    }

    #[test]
    fn ids_of_a_cluster_are_those_that_etcd_gives() {
        let urls = ["http://127.0.0.1:32001", "http://127.0.0.1:32011", "http://127.0.0.1:32021"];
        let members = format!("c={},a={},b={}", urls[2], urls[0], urls[1]);
        let group = InitialCluster { token: "tok".to_owned(), ..group("a", &members, urls[0]) };
        assert_eq!(
            group.ids(&|_| None),
            Ok((MemberId(0xd433_dfc4_c701_a375), 0xd6a5_f979_1974_8c0b))
        );
        let known: Vec<(u64, &str)> = [
            (0x0489_9b4b_896d_8a68, "c"),
            (0xd1d2_0b59_5598_6e01, "b"),
            (0xd433_dfc4_c701_a375, "a"),
        ]
        .to_vec();
        let founders = group.founders();
        assert_eq!(founders.iter().map(|one| (one.id.0, &one.name[..])).collect::<Vec<_>>(), known);
    }

    #[test]
    fn groups_that_do_not_fit_are_refused_in_etcds_words() {
        let a = "http://127.0.0.1:1";
        let b = "http://127.0.0.1:2";
        let cases = [
            ("x", format!("a={a}"), a, "couldn't find local name \"x\" in the initial cluster"),
            ("a", format!("a={a}"), b, "--initial-cluster has a=http://127.0.0.1:1 but missing"),
            ("a", format!("a={a},b={a}"), a, "has duplicate url"),
            ("a", format!("a={a},b\nc={b}"), a, "no name has two lines"),
            ("a", String::new(), a, "initial cluster unset"),
        ];
        for (name, members, advertise, expect) in cases {
            let why = group(name, &members, advertise).ids(&|_| None).expect_err(expect);
            assert!(why.contains(expect), "{why}");
        }
        let two = format!("{a},{b}");
        let why = group("a", &format!("a={a}"), &two).ids(&|_| None);
        let why = why.expect_err("one URL too many");
        assert!(why.starts_with("--initial-advertise-peer-urls has http://127.0.0.1:2"), "{why}");
    }

    #[test]
    fn urls_that_lead_to_one_place_fit() {
        let resolve = |name: &str| (name == "etcd-0").then_some([10, 0, 0, 1].into());
        for (member, advertise) in
            [("http://LOCALHOST:1", "http://localhost:1"), ("http://etcd-0:1", "http://10.0.0.1:1")]
        {
            let group = group("a", &format!("a={member}"), advertise);
            assert!(group.ids(&resolve).is_ok(), "{member} {advertise}");
            assert_eq!(group.own_urls()[0].as_str(), member, "clients see it as in etcd");
        }
        let group = group("a", "a=http://etcd-1:1", "http://10.0.0.1:1");
        assert!(group.ids(&resolve).expect_err("no such name").contains("missing from"));
    }

    #[test]
    fn members_need_urls() {
        assert_eq!(
            InitialCluster::parse_members("foo"),
            Err("empty URL given for \"foo\"".to_owned())
        );
    }
}
