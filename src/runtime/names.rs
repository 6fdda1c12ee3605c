//! Names of hosts and of services, as the system's resolver knows them.

use std::ffi::{CString, c_char, c_int, c_void};
use std::net::{IpAddr, ToSocketAddrs as _};

use crate::config::discovery::dns::{self, CLASS_IN, SrvRecord, TYPE_SRV};

/// `res_search` of the C library: name, class, type, a buffer and its length.
/// SAFETY: callers pass a name that ends with a zero, and the true length of the buffer.
type ResolverFunction = unsafe extern "C" fn(*const c_char, c_int, c_int, *mut u8, c_int) -> c_int;

/// The first address of a host's name, if it has one. IPv4 comes before IPv6.
#[must_use]
pub fn resolve(host: &str) -> Option<IpAddr> {
    (host, 0).to_socket_addrs().ok()?.map(|found| found.ip()).min_by_key(IpAddr::is_ipv6)
}

/// The SRV records of a name. Servers, search domains and time limits are those of resolv.conf.
///
/// # Errors
/// Why there are none.
pub fn services(name: &str) -> Result<Vec<SrvRecord>, String> {
    let name = CString::new(name).map_err(|_| "the name has a zero byte")?;
    let search = search().ok_or("the C library has no res_search")?;
    // No message of DNS is longer.
    let mut answer = vec![0; usize::from(u16::MAX)];
    let [class, kind, room] = [CLASS_IN, TYPE_SRV, u16::MAX].map(c_int::from);
    // SAFETY: the name ends with a zero, and the buffer has the length that is given.
    #[expect(unsafe_code, reason = "std looks up addresses only")]
    let length = unsafe { search(name.as_ptr(), class, kind, answer.as_mut_ptr(), room) };
    let length = usize::try_from(length).map_err(|_| "no records, or no name server answers")?;
    let records = answer.get(..length).and_then(dns::records);
    records.ok_or_else(|| "the name server's answer is malformed".to_owned())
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
