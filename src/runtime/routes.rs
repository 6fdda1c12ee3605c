//! The address by which other machines reach this one, by its routes.

use std::fs;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;

use crate::log;

/// The first address of the interface that the default route leaves by, as URLs have it.
#[must_use]
pub fn default_host() -> Option<String> {
    default_address().map(|address| match address {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => format!("[{address}]"),
    })
}

/// An address of IPv4, if there is a default route for it.
fn default_address() -> Option<IpAddr> {
    let read = |file| fs::read_to_string(file).unwrap_or_default();
    let (fourth, sixth) = (read("/proc/net/route"), read("/proc/net/ipv6_route"));
    let addresses = || {
        let there = getifaddrs().inspect_err(|why| {
            log!(Warn, "cannot list this machine's addresses: allow AF_NETLINK",
      "error" => why.to_string());
        });
        let there = there.into_iter().flatten();
        there.filter_map(|one| {
            let address = one.address?;
            let fourth = address.as_sockaddr_in().map(|address| IpAddr::V4(address.ip()));
            let sixth = || address.as_sockaddr_in6().map(|address| IpAddr::V6(address.ip()));
            Some((one.interface_name, fourth.or_else(sixth)?))
        })
    };
    let first = |interface: Option<&str>, is_right: fn(&IpAddr) -> bool| {
        let own = addresses().filter(|(name, _)| Some(name.as_str()) == interface);
        own.map(|(_, address)| address).find(is_right)
    };
    first(default_of_4(&fourth), IpAddr::is_ipv4).or_else(|| {
        first(
            default_of_6(&sixth),
            |address| matches!(address, IpAddr::V6(address) if !address.is_unicast_link_local()),
        )
    })
}

/// The interface of the default route in `/proc/net/route`.
fn default_of_4(table: &str) -> Option<&str> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_default = fields.get(1) == Some(&"00000000") && fields.get(7) == Some(&"00000000");
        fields.first().filter(|_| is_default).copied()
    })
}

/// The interface of the default route in `/proc/net/ipv6_route`. On `lo` it refuses.
fn default_of_6(table: &str) -> Option<&str> {
    table.lines().find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let is_all = fields.first()?.bytes().all(|digit| digit == b'0');
        let is_default = is_all && fields.get(1) == Some(&"00");
        fields.last().filter(|name| is_default && **name != "lo").copied()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_route_is_found_among_others() {
        let table = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n\
            eth1\t000200C0\t00000000\t0001\t0\t0\t0\t00FFFFFF\t0\t0\t0\n\
            eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0\n";
        assert_eq!(default_of_4(table), Some("eth0"));
        assert_eq!(default_of_4("Iface\tDestination\n"), None);
        let (none, some) = ("0".repeat(32), "fd000000000000000000000000000001");
        let table = format!(
            "{none} 00 {none} 00 {none} ffffffff 00000001 00000000 00200200       lo\n\
             {some} 40 {none} 00 {none} 00000100 00000001 00000000 00000001     eth1\n\
             {none} 00 {none} 00 {some} 00000400 00000002 00000000 00000003     eth0\n"
        );
        assert_eq!(default_of_6(&table), Some("eth0"));
        assert_eq!(default_of_6(""), None);
    }

    #[test]
    fn this_machine_has_no_loopback_for_others() {
        assert!(default_address().is_none_or(|address| !address.is_loopback()));
    }
}
