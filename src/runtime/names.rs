//! Names of hosts and of services, as the system's resolver knows them.

use std::cell::RefCell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

use socket2::SockAddr;

use crate::base::Tick;
use crate::config::Resolve;
use crate::config::discovery::dns::{self, CLASS_IN, SrvRecord, TYPE_PTR, TYPE_SRV};
use crate::log;
use crate::runtime::clock::{Clock, pause};

/// Time for a name to get an address at a first start, as in etcd. A pod's name gets one late.
const PATIENCE_MS: u64 = 30_000;

/// `res_search` of the C library: name, class, type, a buffer and its length.
/// SAFETY: callers pass a name that ends with a zero, and the true length of the buffer.
type ResolverFunction = unsafe extern "C" fn(*const c_char, c_int, c_int, *mut u8, c_int) -> c_int;

/// The first address of a host's name, if it has one. IPv4 comes before IPv6.
#[must_use]
pub fn resolve(host: &str) -> Option<IpAddr> {
    (host, 0).to_socket_addrs().ok()?.map(|found| found.ip()).min_by_key(IpAddr::is_ipv6)
}

/// Repeats a check while it fails and a name that it looks up has no address.
///
/// # Errors
/// What the check says last.
pub fn patiently<T>(check: impl Fn(Resolve<'_>) -> Result<T, String>) -> Result<T, String> {
    let clock = Clock::new();
    loop {
        let unknown = RefCell::new(None);
        let checked = check(&|host| {
            resolve(host).or_else(|| unknown.replace(Some(host.to_owned())).and(None))
        });
        match (checked, unknown.into_inner()) {
            (Err(why), Some(host)) if clock.now() > Tick(0).plus_ms(PATIENCE_MS) => {
                return Err(format!("{why}; the name {host} has no address"));
            }
            (Err(_), Some(host)) => log!(Warn, "failed to resolve URL Host", "host" => host),
            (checked, _) => return checked,
        }
        pause(Duration::from_secs(1));
    }
}

/// All names of an address, in lower case. The system's resolver tells only the first, so the hosts
/// file and DNS are asked too, when the caller goes on.
pub(super) fn of_address(address: IpAddr) -> impl Iterator<Item = String> {
    let first = name_of(address);
    let has_name = first.is_some();
    let hosts = std::iter::once_with(|| std::fs::read_to_string("/etc/hosts").unwrap_or_default());
    let pointers = std::iter::once_with(move || {
        let answer = has_name.then(|| ask(&reverse_name(address), TYPE_PTR).ok())??;
        dns::pointers(&answer)
    });
    let others =
        hosts.flat_map(move |text| in_hosts(&text, address)).chain(pointers.flatten().flatten());
    first.into_iter().chain(others).map(|name| name.trim_end_matches('.').to_ascii_lowercase())
}

fn in_hosts(text: &str, address: IpAddr) -> Vec<String> {
    let names = text.lines().filter_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        (words.next()?.parse() == Ok(address)).then_some(words)
    });
    names.flatten().map(str::to_owned).collect()
}

/// The name under which DNS has the names of an address.
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(four) => {
            let [a, b, c, d] = four.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa.")
        }
        IpAddr::V6(six) => {
            let digits = format!("{:032x}", six.to_bits());
            digits.chars().rev().flat_map(|digit| [digit, '.']).collect::<String>() + "ip6.arpa."
        }
    }
}

/// The first name of an address.
fn name_of(address: IpAddr) -> Option<String> {
    let address = SockAddr::from(SocketAddr::new(address, 0));
    let mut name = [0_u8; libc::NI_MAXHOST as usize];
    // SAFETY: the address and the buffer have the lengths that are given. No service is asked for.
    #[expect(unsafe_code, reason = "std looks up addresses only")]
    let code = unsafe {
        libc::getnameinfo(
            address.as_ptr().cast(),
            address.len(),
            name.as_mut_ptr().cast(),
            libc::NI_MAXHOST,
            std::ptr::null_mut(),
            0,
            libc::NI_NAMEREQD,
        )
    };
    let name = CStr::from_bytes_until_nul(&name).ok().filter(|_| code == 0)?;
    Some(name.to_str().ok()?.to_owned())
}

/// The SRV records of a name. Servers, search domains and time limits are those of resolv.conf.
///
/// # Errors
/// Why there are none.
pub fn services(name: &str) -> Result<Vec<SrvRecord>, String> {
    let records = dns::records(&ask(name, TYPE_SRV)?);
    records.ok_or_else(|| "the name server's answer is malformed".to_owned())
}

/// The name server's answer about the records of one type.
fn ask(name: &str, kind: u16) -> Result<Vec<u8>, String> {
    let name = CString::new(name).map_err(|_| "the name has a zero byte")?;
    let search = search().ok_or("the C library has no res_search")?;
    // No message of DNS is longer.
    let mut answer = vec![0; usize::from(u16::MAX)];
    let [class, kind, room] = [CLASS_IN, kind, u16::MAX].map(c_int::from);
    // SAFETY: the name ends with a zero, and the buffer has the length that is given.
    #[expect(unsafe_code, reason = "std looks up addresses only")]
    let length = unsafe { search(name.as_ptr(), class, kind, answer.as_mut_ptr(), room) };
    let length = usize::try_from(length).map_err(|_| "no records, or no name server answers")?;
    answer.truncate(length);
    Ok(answer)
}

/// Finds the function at run time, because its name and its library changed with glibc 2.34.
#[expect(unsafe_code, reason = "std loads no libraries")]
fn search() -> Option<ResolverFunction> {
    // SAFETY: the names end with a zero. The library is never closed. Without it the handle is
    // null, which stands for the libraries that are loaded. Both symbols have the type
    // `ResolverFunction`.
    unsafe {
        let library = libc::dlopen(c"libresolv.so.2".as_ptr(), libc::RTLD_NOW);
        [c"res_search", c"__res_search"].into_iter().find_map(|name| {
            std::mem::transmute::<*mut c_void, Option<ResolverFunction>>(libc::dlsym(
                library,
                name.as_ptr(),
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_of_an_address_counts() {
        let hosts = "10.0.0.1 a a.test # old\n10.0.0.10 other\n\n#10.0.0.1 off\n10.0.0.1\tb.test";
        let address = IpAddr::from([10, 0, 0, 1]);
        assert_eq!(in_hosts(hosts, address), ["a", "a.test", "b.test"]);
        assert_eq!(reverse_name(address), "1.0.0.10.in-addr.arpa.");
        let six = reverse_name("2001:db8::1".parse().expect("an address"));
        assert!(
            six.starts_with("1.0.0.0.") && six.ends_with(".8.b.d.0.1.0.0.2.ip6.arpa."),
            "{six}"
        );
    }
}
