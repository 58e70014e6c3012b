//! Chooses the address that a node advertises, if it listens on all interfaces and has no
//! advertised address configured.
//!
//! The choice uses only the kernel's lists of interfaces and routes. No packet is sent, and no name
//! is resolved.

use std::ffi::CStr;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Guesses the IP address at which other hosts can reach a listener bound to `wildcard` (0.0.0.0 or
/// `::`).
pub fn detect(wildcard: IpAddr) -> IpAddr {
    let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
    choose(wildcard, &addresses(), default_interface(&routes))
}

/// Chooses one of the host's addresses. Prefers the interface of the default route, then the
/// listener's address family. Loopback is the last resort.
fn choose(wildcard: IpAddr, addresses: &[(String, IpAddr)], default: Option<&str>) -> IpAddr {
    let usable = addresses.iter().filter(|(_, ip)| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => wildcard.is_ipv6() && !ip.is_loopback() && !ip.is_unicast_link_local(),
    });

    // `false` sorts first, so each part of the key is true for the less preferred address.
    let best = usable.min_by_key(|(interface, ip)| {
        (Some(interface.as_str()) != default, ip.is_ipv6() != wildcard.is_ipv6())
    });
    match best {
        Some((_, ip)) => *ip,
        None if wildcard.is_ipv6() => Ipv6Addr::LOCALHOST.into(),
        None => Ipv4Addr::LOCALHOST.into(),
    }
}

/// Parses the text of /proc/net/route, and returns the interface of the default route with the
/// lowest metric.
fn default_interface(routes: &str) -> Option<&str> {
    let defaults =
        routes.lines().filter_map(|route| match route.split_whitespace().collect::<Vec<_>>()[..] {
            [interface, "00000000", _, _, _, _, metric, "00000000", ..] => {
                Some((metric.parse::<u32>().ok()?, interface))
            }
            _ => None,
        });
    defaults.min().map(|(_, interface)| interface)
}

/// Returns the name and address of each running network interface, or an empty list if `getifaddrs`
/// fails.
fn addresses() -> Vec<(String, IpAddr)> {
    let mut first = std::ptr::null_mut();
    // SAFETY: `first` is a valid place for the list's head.
    let result = unsafe { libc::getifaddrs(&raw mut first) };
    if result != 0 {
        return Vec::new();
    }

    let mut found = Vec::new();
    let mut next = first;
    // SAFETY: each link is null or points to an entry, which lives until `freeifaddrs`.
    while let Some(entry) = unsafe { next.as_ref() } {
        next = entry.ifa_next;
        if entry.ifa_addr.is_null() || entry.ifa_flags & libc::IFF_RUNNING as u32 == 0 {
            continue;
        }

        // SAFETY: the name is a C string, and the address is of the type that its family names.
        let (name, ip) = unsafe {
            let ip = match i32::from((*entry.ifa_addr).sa_family) {
                libc::AF_INET => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in>().read_unaligned();
                    IpAddr::from(address.sin_addr.s_addr.to_ne_bytes())
                }
                libc::AF_INET6 => {
                    let address = entry.ifa_addr.cast::<libc::sockaddr_in6>().read_unaligned();
                    IpAddr::from(address.sin6_addr.s6_addr)
                }
                _ => continue,
            };
            (CStr::from_ptr(entry.ifa_name), ip)
        };
        found.push((name.to_string_lossy().into_owned(), ip));
    }

    // SAFETY: the list came from `getifaddrs`, and nothing refers to it any more.
    unsafe { libc::freeifaddrs(first) };
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn the_default_route_decides_and_loopback_is_the_last_resort() {
        let all = [
            ("lo", "127.0.0.1"),
            ("eth0", "169.254.0.9"),
            ("eth0", "fe80::1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "2001:db8::5"),
            ("eth0", "10.0.0.5"),
        ];
        let all = all.map(|(interface, address)| (interface.to_owned(), ip(address)));
        assert_eq!(choose(ip("0.0.0.0"), &all, Some("eth0")), ip("10.0.0.5"));
        assert_eq!(choose(ip("::"), &all, Some("eth0")), ip("2001:db8::5"));
        assert_eq!(choose(ip("0.0.0.0"), &all, None), ip("172.17.0.1"));
        assert_eq!(choose(ip("0.0.0.0"), &all[..3], Some("eth0")), ip("127.0.0.1"));
    }

    #[test]
    fn the_default_route_with_the_lowest_metric_counts() {
        let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\n\
            eth0\t00000000\t0100000A\t0003\t0\t0\t600\t00000000\t0\n\
            eth1\t00000000\t0101000A\t0003\t0\t0\t100\t00000000\t0\n\
            docker0\t000011AC\t00000000\t0001\t0\t0\t0\t0000FFFF\t0\n";
        assert_eq!(default_interface(routes), Some("eth1"));
        assert_eq!(default_interface(""), None);
    }

    #[test]
    fn the_kernel_lists_the_loopback_address() {
        assert!(addresses().iter().any(|(_, address)| *address == ip("127.0.0.1")));
    }
}
