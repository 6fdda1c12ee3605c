//! What is advertised where nothing was said. The defaults name `localhost`, which other machines
//! cannot use to reach this one.

use super::Config;
use super::url::Url;
use super::validate::DEFAULT_NAME;

const CLIENT: &str = "http://localhost:2379";
pub(super) const PEER: &str = "http://localhost:2380";

impl Config {
    /// Whether a default is advertised although all addresses of the machine are listened on.
    #[must_use]
    pub fn hides_its_address(&self) -> bool {
        hidden(&self.advertise_client, &self.listen_client, CLIENT).is_some()
            || self.hidden_peer().is_some()
    }

    /// Advertises `host`, an address of this machine, in the place of such defaults.
    ///
    /// # Errors
    /// What is wrong with the address.
    pub fn advertise(&mut self, host: &str) -> Result<(), String> {
        let at = |port| Url::parse(&format!("http://{host}:{port}"));
        if let Some(port) = hidden(&self.advertise_client, &self.listen_client, CLIENT) {
            self.advertise_client = vec![at(port)?];
        }
        if let Some(port) = self.hidden_peer() {
            let members = self.group.members.iter_mut().map(|(_, url)| url);
            for url in members.chain(&mut self.group.advertise_peer) {
                if url.as_str() == PEER {
                    *url = at(port)?;
                }
            }
        }
        Ok(())
    }

    /// A member without a name of its own stays the member `default=http://localhost:2380`, which
    /// `--initial-cluster` has by default.
    fn hidden_peer(&self) -> Option<u16> {
        let port = hidden(&self.group.advertise_peer, &self.listen_peer, PEER);
        port.filter(|_| self.name != DEFAULT_NAME)
    }
}

/// The port that is listened on, if only the default is advertised for all addresses.
fn hidden(advertised: &[Url], listen: &[Url], default: &str) -> Option<u16> {
    let [url] = advertised else { return None };
    let first = listen.first()?;
    (url.as_str() == default && first.host() == "0.0.0.0").then_some(first.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What clients and members are told, for a machine at 10.0.0.5.
    fn advertised(file: &str) -> (String, String, String) {
        let args = ["--config-file=c.yml".to_owned()];
        let read = |_: &str| Ok(file.as_bytes().to_vec());
        let mut config = super::super::load(&args, std::iter::empty(), &read).expect("a file").0;
        if config.hides_its_address() {
            config.advertise("10.0.0.5").expect("an address");
            assert!(!config.hides_its_address());
        }
        let first = |urls: &[Url]| urls[0].as_str().to_owned();
        (first(&config.advertise_client), first(&config.group.advertise_peer), config.group.text())
    }

    #[test]
    fn defaults_get_the_machines_address_where_all_of_its_addresses_are_listened_on() {
        let all =
            "listen-client-urls: http://0.0.0.0:12379\nlisten-peer-urls: http://0.0.0.0:12380";
        let (client, peer, group) = advertised(&format!("name: a\n{all}"));
        assert_eq!(client, "http://10.0.0.5:12379");
        assert_eq!((&*peer, &*group), ("http://10.0.0.5:12380", "a=http://10.0.0.5:12380"));
        let (client, peer, group) = advertised(all);
        assert_eq!(client, "http://10.0.0.5:12379");
        assert_eq!((&*peer, &*group), (PEER, "default=http://localhost:2380"));
    }

    #[test]
    fn what_was_said_is_advertised_as_it_was_said() {
        let one = "listen-client-urls: http://127.0.0.1:12379";
        assert_eq!(advertised(one).0, CLIENT);
        let named = "listen-client-urls: http://0.0.0.0:1\nadvertise-client-urls: http://a:1";
        assert_eq!(advertised(named).0, "http://a:1");
    }
}
