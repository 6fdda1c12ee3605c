//! Members and endpoints as the SRV records of a domain name them.

use super::dns::SrvRecord;
use crate::config::{InitialCluster, Resolve, Url};

/// Finds the SRV records of a name, or says why there are none.
pub type Lookup<'a> = &'a dyn Fn(&str) -> Result<Vec<SrvRecord>, String>;

/// Where the records of one cluster are.
#[derive(Clone, Debug)]
pub struct Domain {
    name: String,
    /// What follows the name of each service, with its dash.
    suffix: String,
}

impl Domain {
    /// From `--discovery-srv` and `--discovery-srv-name`. `None` if the first is empty.
    #[must_use]
    pub fn new(name: &str, service: &str) -> Option<Domain> {
        let suffix = if service.is_empty() { String::new() } else { format!("-{service}") };
        (!name.is_empty()).then(|| Domain { name: name.to_owned(), suffix })
    }

    /// Where clients reach the members, those with TLS first. Never empty.
    ///
    /// # Errors
    /// A sentence, if there are no records.
    pub fn endpoints(&self, lookup: Lookup<'_>) -> Result<Vec<Url>, String> {
        self.urls("etcd-client", lookup)
    }

    /// The group with the members that the records name. The others get numbers as names.
    ///
    /// # Errors
    /// A sentence, if there are no records or none leads to this member.
    pub fn group(
        &self,
        own: &InitialCluster,
        lookup: Lookup<'_>,
        resolve: Resolve<'_>,
    ) -> Result<InitialCluster, String> {
        let urls = self.urls("etcd-server", lookup)?;
        let mut numbers = (0..=urls.len()).map(|n| n.to_string()).filter(|n| *n != own.name);
        let mut members: Vec<(String, Url)> = Vec::new();
        for url in urls {
            if members.iter().any(|(_, other)| other.is_same_socket(&url)) {
                return Err(format!(
                    "the SRV records of --discovery-srv name {}:{} with and without TLS: remove \
                     one of the two",
                    url.host(),
                    url.port()
                ));
            }
            // A host without an address stays a member. Leaving it out would found another cluster.
            let is_own = own.advertise_peer.iter().any(|own| own.is_same_address(&url, resolve));
            let name = if is_own { own.name.clone() } else { numbers.next().unwrap_or_default() };
            members.push((name, url));
        }
        let group = InitialCluster { members, ..own.clone() };
        if group.own_urls().is_empty() {
            return Err(format!(
                "cannot find local etcd member {:?} in SRV records: --initial-advertise-peer-urls \
                 needs the scheme, address and port of one of {}",
                own.name,
                group.text()
            ));
        }
        Ok(group)
    }

    fn urls(&self, service: &str, lookup: Lookup<'_>) -> Result<Vec<Url>, String> {
        let (mut urls, mut faults) = (Vec::<Url>::new(), Vec::new());
        for (scheme, tls) in [("https", "-ssl"), ("http", "")] {
            let name = format!("_{service}{tls}{}._tcp.{}", self.suffix, self.name);
            let found = lookup(&name);
            let why = found.as_ref().err().map_or("no server is named", String::as_str);
            faults.push(format!("{name} ({why})"));
            for SrvRecord { host, port, .. } in found.unwrap_or_default() {
                let url = Url::parse(&format!("{scheme}://{host}:{port}"))?;
                if !urls.contains(&url) {
                    urls.push(url);
                }
            }
        }
        if urls.is_empty() {
            return Err(format!(
                "error querying DNS SRV records for {}: publish the records, or correct \
                 --discovery-srv and --discovery-srv-name",
                faults.join(" and ")
            ));
        }
        Ok(urls)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(service: &str, name: &str, advertised: &str) -> Result<String, String> {
        let lookup = |name: &str| {
            let hosts: &[&str] = match name {
                "_etcd-server-ssl._tcp.test" => &["a", "b", "b"],
                "_etcd-server._tcp.test" => &["c"],
                "_etcd-server-x._tcp.test" | "_etcd-server-both._tcp.test" => &["b"],
                "_etcd-server-ssl-both._tcp.test" => &["a", "b"],
                _ => return Err("no such name".to_owned()),
            };
            let record = |host: &&str| SrvRecord { priority: 0, host: (*host).to_owned(), port: 1 };
            Ok(hosts.iter().map(record).collect())
        };
        let own = InitialCluster {
            name: name.to_owned(),
            members: Vec::new(),
            token: String::new(),
            advertise_peer: Url::parse_list(advertised)?,
            existing: false,
        };
        let resolve = |host: &str| (host == "b").then_some([10, 0, 0, 2].into());
        Ok(Domain::new("test", service).expect("a name").group(&own, &lookup, &resolve)?.text())
    }

    #[test]
    fn a_member_finds_itself_by_its_address_and_numbers_the_others() {
        let found = members("", "1", "https://10.0.0.2:1");
        assert_eq!(found.as_deref(), Ok("0=https://a:1,1=https://b:1,2=http://c:1"));
        assert_eq!(members("x", "me", "http://b:1").as_deref(), Ok("me=http://b:1"));
    }

    #[test]
    fn records_that_do_not_fit_are_refused() {
        for (service, advertised, expect) in [
            ("", "http://b:1", "cannot find local etcd member \"me\" in SRV records"),
            ("", "https://b:2", "cannot find local etcd member"),
            ("both", "https://a:1", "b:1 with and without TLS"),
            ("y", "http://b:1", "error querying DNS SRV records for _etcd-server-ssl-y._tcp.test"),
        ] {
            let why = members(service, "me", advertised).expect_err(expect);
            assert!(why.contains(expect), "{why}");
        }
    }
}
