//! The types of the settings' values. Each has the same syntax in a flag, in the environment and in
//! a file.

use engine::cluster::PeerAddresses;
use engine::ids::NodeId;
use engine::raft;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::str::FromStr;
use std::time::Duration;
use wire::text::{self, Address, PORT};

/// The initial members of a cluster and their addresses: `1=a:7400,2=b:7400,3=c:7400`.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
#[serde(into = "String")]
pub struct Peers(BTreeMap<NodeId, String>);

impl Peers {
    /// The number of listed nodes.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// True if no peers are listed, which is the case for a single-node cluster.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A node's address.
    pub fn address(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// All addresses, by node id.
    pub fn addresses(&self) -> PeerAddresses {
        self.0.clone()
    }
}

impl FromStr for Peers {
    type Err = String;
    /// Parses a list of `ID=HOST:PORT` items, in which the port is optional.
    fn from_str(text: &str) -> Result<Peers, String> {
        // White space separates peers, so first remove it around each `=`, to keep `1 = a` as one
        // item.
        let text = text.split('=').map(str::trim).collect::<Vec<_>>().join("=");

        let mut peers = BTreeMap::new();
        for row in text::items(&text) {
            let (id, address) = row
                .split_once('=')
                .ok_or_else(|| format!("{row:?} has no node id; write ID=HOST:PORT"))?;
            let id: u32 = id
                .parse()
                .ok()
                .filter(|id| *id > 0)
                .ok_or_else(|| format!("{id:?} is not a node id; ids are numbers from 1"))?;
            let address = &text::address(address, PORT)?;

            // Skip a repeated `ID=ADDRESS` pair. A deployment template can then list the initial
            // members followed by the node itself, even if the node is one of them.
            if peers.get(&NodeId(id)).is_some_and(|known| known == address) {
                continue;
            }
            if peers.values().any(|known| known == address) {
                return Err(format!("{address} is listed for two nodes"));
            }

            let earlier = peers.insert(NodeId(id), address.to_owned());
            if earlier.is_some() {
                return Err(format!("node {id} is listed twice with different addresses"));
            }
        }
        Ok(Peers(peers))
    }
}

impl fmt::Display for Peers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (node, address)) in self.0.iter().enumerate() {
            write!(f, "{}{node}={address}", if at == 0 { "" } else { "," })?;
        }
        Ok(())
    }
}

/// Parses a listen address. A host name must resolve to a single address, or have exactly one IPv4
/// address.
pub(super) fn listen<const DEFAULT_PORT: u16>(text: &str) -> Result<SocketAddr, String> {
    let address = Address::parse(text)?;
    let port = address.port().unwrap_or(DEFAULT_PORT);
    if address.host().eq_ignore_ascii_case("localhost") {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }

    let found = (address.host(), port).to_socket_addrs();
    let mut found =
        Vec::from_iter(found.map_err(|why| format!("{text:?} cannot be resolved: {why}"))?);

    if found.iter().any(SocketAddr::is_ipv4) {
        found.retain(SocketAddr::is_ipv4);
    }
    found.sort_unstable();
    found.dedup();

    match found[..] {
        [only] => Ok(only),
        _ => Err(format!("{text:?} resolves to {found:?}; write one of these addresses")),
    }
}

/// Parses the name of a zone.
pub(super) fn zone(text: &str) -> Result<String, String> {
    wire::cluster::check_zone(text.trim()).map(|()| text.trim().to_owned())
}

/// Parses the layout of the Redis databases, and returns its name.
pub(super) fn resp_layout(text: &str) -> Result<String, String> {
    Ok(text.parse::<wire::cache::redis::KeyLayout>()?.to_string())
}

/// Parses a count or an ID.
pub(super) fn number(text: &str) -> Result<u32, String> {
    text.trim()
        .parse()
        .map_err(|_| format!("{text:?} is not a whole number from 0 to {}", u32::MAX))
}

/// Parses a duration in whole milliseconds, such as `1500`, `1500ms` or `1.5s`.
pub(super) fn millis(text: &str) -> Result<u32, String> {
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    let duration = text::duration_in(unsigned, Duration::from_millis(1))?;
    if !duration.subsec_nanos().is_multiple_of(1_000_000) {
        return Err(format!("{text:?} is not a whole number of milliseconds"));
    }
    u32::try_from(duration.as_millis()).map_err(|_| format!("{text:?} is longer than 49 days"))
}

/// A number of bytes, as [`text::size`] reads it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(into = "String")]
pub struct Bytes(pub u64);

impl FromStr for Bytes {
    type Err = String;
    fn from_str(text: &str) -> Result<Bytes, String> {
        text::size(text).map(Bytes)
    }
}

impl fmt::Display for Bytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
        match units.iter().find(|(shift, _)| self.0 > 0 && self.0.is_multiple_of(1 << shift)) {
            Some((shift, unit)) => write!(f, "{}{unit}", self.0 >> shift),
            None => write!(f, "{}", self.0),
        }
    }
}

/// The CPU pinning of the data-plane threads.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize)]
#[serde(into = "String")]
pub enum Pin {
    /// Pins one thread to each CPU if there are as many threads as CPUs and no CPU quota applies.
    /// Otherwise threads are not pinned.
    #[default]
    Auto,
    /// Threads are not pinned to CPUs.
    None,
    /// Threads are assigned to these CPUs in order.
    Cpus(Vec<u32>),
}

impl FromStr for Pin {
    type Err = String;
    fn from_str(text: &str) -> Result<Pin, String> {
        let wrong = || format!("\"{text}\" is not auto, none or a list of CPUs such as 0,2,4-7");
        match text.trim() {
            "auto" => return Ok(Pin::Auto),
            "none" => return Ok(Pin::None),
            _ => {}
        }

        let mut cpus = Vec::new();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let first: u32 = first.trim().parse().map_err(|_| wrong())?;
            let last: u32 = last.trim().parse().map_err(|_| wrong())?;
            if first > last || last - first > 4096 {
                return Err(wrong());
            }
            cpus.extend(first..=last);
        }
        Ok(Pin::Cpus(cpus))
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Pin::Auto => f.write_str("auto"),
            Pin::None => f.write_str("none"),
            Pin::Cpus(cpus) => {
                for (at, cpu) in cpus.iter().enumerate() {
                    write!(f, "{}{cpu}", if at == 0 { "" } else { "," })?;
                }
                Ok(())
            }
        }
    }
}

macro_rules! words {
    ($($(#[$doc:meta])* $ty:ident { $($(#[$vdoc:meta])* $word:literal $variant:ident,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
        #[serde(into = "String")]
        pub enum $ty { $($(#[$vdoc])* $variant,)* }

        impl FromStr for $ty {
            type Err = String;
            fn from_str(text: &str) -> Result<$ty, String> {
                match text.trim() {
                    $($word => Ok($ty::$variant),)*
                    _ => Err(format!("\"{text}\" is not one of: {}", [$($word),*].join(", "))),
                }
            }
        }
        impl fmt::Display for $ty {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self { $($ty::$variant => $word,)* })
            }
        }
        as_text!($ty);
    )*};
}
macro_rules! as_text {
    ($ty:ident) => {
        impl From<$ty> for String {
            fn from(it: $ty) -> String {
                it.to_string()
            }
        }
    };
}
as_text!(Peers);
as_text!(Pin);
as_text!(Bytes);

words! {
    /// The security mode of a node's ports.
    SecurityMode {
        /// No TLS and no credentials.
        #[default]
        "open" Open,
        /// TLS and credentials are accepted, but not required.
        "optional" Optional,
        /// Only TLS with a credential is accepted.
        "required" Required,
    }
}

words! {
    /// The I/O backend.
    Io {
        /// io_uring where it is available, otherwise epoll.
        #[default]
        "auto" Auto,
        /// Always use the io_uring backend.
        "uring" Uring,
        /// Always use the epoll backend.
        "epoll" Epoll,
    }
}

words! {
    /// The WAL write method.
    Wal {
        /// Use whichever WAL write method is faster in a short benchmark.
        #[default]
        "auto" Auto,
        /// Copies WAL data into a memory-mapped file, and then calls fdatasync.
        "mapped" Mapped,
        /// One `O_DIRECT` write with `RWF_DSYNC`.
        "direct" Direct,
    }
    /// Whether a node's engines commit in groups.
    GroupCommit {
        /// They do if the disk limits the writes per second.
        #[default]
        "auto" Auto,
        /// They share the writes of one journal.
        "on" On,
        /// Each engine syncs its own WAL.
        "off" Off,
    }
    /// The method that makes reads linearizable.
    ReadMode {
        /// The leader answers locally while its lease is valid.
        #[default]
        "lease" Lease,
        /// The leader first confirms its leadership with a majority.
        "read-index" ReadIndex,
    }
    /// The format of log lines.
    LogFormat {
        /// Human-readable text.
        #[default]
        "human" Human,
        /// One JSON object per line.
        "json" Json,
    }
}

impl From<ReadMode> for raft::ReadMode {
    fn from(mode: ReadMode) -> raft::ReadMode {
        match mode {
            ReadMode::Lease => raft::ReadMode::Lease,
            ReadMode::ReadIndex => raft::ReadMode::ReadIndex,
        }
    }
}
impl From<raft::ReadMode> for ReadMode {
    fn from(reads: raft::ReadMode) -> ReadMode {
        match reads {
            raft::ReadMode::Lease => ReadMode::Lease,
            raft::ReadMode::ReadIndex => ReadMode::ReadIndex,
        }
    }
}
