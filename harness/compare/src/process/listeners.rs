//! Reads `/proc` to find the TCP and UDP sockets on which given processes listen.

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// The state codes that the tables in `/proc/net` show for a listening TCP socket and for an
/// unconnected UDP socket.
const LISTENING: [&str; 2] = ["0A", "07"];

/// Returns the addresses other than loopback on which any of the processes listens.
pub fn exposed(pids: &[u32]) -> Vec<SocketAddr> {
    let files = pids.iter().filter_map(|pid| fs::read_dir(format!("/proc/{pid}/fd")).ok());
    let files = files.flatten().filter_map(|file| fs::read_link(file.ok()?.path()).ok());
    let files: Vec<_> = files.collect();
    let tables =
        ["tcp", "tcp6", "udp", "udp6"].map(|it| fs::read_to_string(format!("/proc/net/{it}")));
    let listeners = tables.iter().flatten().flat_map(|table| table.lines()).filter_map(listener);
    listeners
        .filter(|(address, _)| !address.ip().to_canonical().is_loopback())
        .filter(|(_, inode)| files.contains(&format!("socket:[{inode}]").into()))
        .map(|(address, _)| address)
        .collect()
}

/// Parses a line of a socket table. Returns the address and inode of a listening socket.
fn listener(line: &str) -> Option<(SocketAddr, u64)> {
    let fields: Vec<_> = line.split_whitespace().collect();
    if !LISTENING.contains(fields.get(3)?) {
        return None;
    }
    let (ip, port) = fields[1].split_once(':')?;
    // The kernel prints an address as 32-bit words in the host's byte order.
    let mut bytes = Vec::new();
    for at in (0..ip.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(ip.get(at..at + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some((SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?), fields.get(9)?.parse().ok()?))
}

#[cfg(all(test, target_endian = "little"))]
mod tests {
    use super::*;

    fn parse(local: &str, state: &str) -> Option<String> {
        let line = format!("0: {local} 00000000:0000 {state} 0:0 00:0 0 0 0 4711 1");
        listener(&line).map(|(address, inode)| format!("{address} {inode}"))
    }

    #[test]
    fn both_address_families_are_parsed() {
        assert_eq!(parse("0100007F:1CE8", "0A").unwrap(), "127.0.0.1:7400 4711");
        assert_eq!(parse("00000000:1111", "0A").unwrap(), "0.0.0.0:4369 4711");
        let v6 = "00000000000000000000000001000000:0050";
        assert_eq!(parse(v6, "0A").unwrap(), "[::1]:80 4711");
    }

    #[test]
    fn an_established_connection_is_not_a_listener() {
        assert_eq!(parse("00000000:1111", "01"), None);
    }
}
