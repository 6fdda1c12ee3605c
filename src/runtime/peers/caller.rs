//! Where a member runs that calls this one. That tells it from a clone if this member cannot call
//! back, for example because of a firewall or of its own certificate.

use std::net::{IpAddr, SocketAddr};

use crate::peers::Hello;

/// What a connection shows of the address of the member that has dialed it.
#[derive(Clone, Debug)]
pub(super) struct CallerAddress {
    source: IpAddr,
    /// `None`: it runs an earlier release, which does not say.
    listens_at: Option<Vec<SocketAddr>>,
}

impl CallerAddress {
    /// Of a member that has sent this hello from this address.
    pub(super) fn new(hello: &Hello, source: IpAddr) -> CallerAddress {
        let listens_at = hello.listens_at.iter().filter_map(|text| text.parse().ok());
        let listens_at = (hello.version >= 3).then(|| listens_at.collect());
        CallerAddress { source: source.to_canonical(), listens_at }
    }

    /// Whether the member calls from the host of an address, and listens at that address.
    pub(super) fn is_at(&self, address: SocketAddr) -> bool {
        let covers = |listener: &SocketAddr| {
            listener.port() == address.port()
                && (listener.ip() == self.source || listener.ip().is_unspecified())
        };
        address.ip() == self.source
            && self.listens_at.as_ref().is_none_or(|listeners| listeners.iter().any(covers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_is_at_an_address_if_it_calls_from_there_and_listens_there() {
        let is_at = |source: &str, listener: &str| {
            let hello = Hello { version: 3, listens_at: vec![listener.into()], ..Hello::default() };
            let caller = CallerAddress::new(&hello, source.parse().expect("an IP address"));
            caller.is_at("10.0.0.1:2380".parse().expect("an address"))
        };
        assert!(is_at("10.0.0.1", "10.0.0.1:2380") && is_at("::ffff:10.0.0.1", "[::]:2380"));
        assert!(!is_at("10.0.0.2", "0.0.0.0:2380"), "a clone on another machine");
        assert!(!is_at("10.0.0.1", "10.0.0.1:2381") && !is_at("10.0.0.1", "10.0.0.2:2380"));
    }
}
