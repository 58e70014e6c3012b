//! The validation of a complete configuration: the range of each setting, and conflicts between
//! settings.

use super::{
    CACHE_BYTES_MAX, CACHE_BYTES_MIN, Config, ConfigError, ENGINES_MAX, INITIAL_MEMBERS_MAX, Pin,
    QUEUE_DISK_MIN, QUEUE_MEMORY_MAX, QUEUE_MEMORY_MIN, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN,
    SEGMENTS_MIN, SHARDS_MAX, invalid,
};
use crate::descriptors::CONNECTIONS_MIN;
use engine::level::Level;
use std::time::Duration;
use wire::text::{Address, PORT};

impl Config {
    /// Checks the range of each setting, and the conflicts between settings.
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        self.check_ranges()?;

        // The WAL is written in whole pages.
        if !self.segment_bytes.is_multiple_of(4096) {
            let why = format!(
                "segment-size is {}; it must be a multiple of 4096, such as any whole number of MiB",
                self.segment_bytes
            );
            return Err(invalid("segment-size", why));
        }

        if let Pin::Cpus(cpus) = &self.pin {
            let threads = self.cores.min(self.engines) as usize;
            if cpus.len() < threads {
                let why = format!(
                    "pin lists {} CPUs for {threads} threads; list one CPU per thread",
                    cpus.len()
                );
                return Err(invalid("pin", why));
            }
        }

        if !self.is_voting && self.zone.is_none() {
            let why = "non-voting is set without a zone. Set --zone, by which clients in that region find this node";
            return Err(invalid("non-voting", why.into()));
        }

        self.security.check_outside(&self.data_dir)?;
        self.check_addresses()
    }

    /// Checks that each numeric setting is within its inclusive range.
    fn check_ranges(&self) -> Result<(), ConfigError> {
        let within = |name: &'static str, value: u64, min: u64, max: u64| {
            if (min..=max).contains(&value) {
                return Ok(());
            }
            Err(invalid(name, format!("{name} is {value}; it must be {min} to {max}")))
        };

        within("node", u64::from(self.node.0), 1, u64::from(u32::MAX))?;
        within("engines", u64::from(self.engines), 1, u64::from(ENGINES_MAX))?;
        within("cores", u64::from(self.cores), 1, u64::from(ENGINES_MAX))?;
        within("shards", u64::from(self.shards), 1, u64::from(SHARDS_MAX))?;
        if self.engines > self.shards {
            return Err(invalid(
                "engines",
                format!(
                    "engines is {}, but shards is {}, and each engine needs at least one shard. Lower --engines or raise --shards",
                    self.engines, self.shards
                ),
            ));
        }

        within("segment-size", self.segment_bytes, SEGMENT_BYTES_MIN, SEGMENT_BYTES_MAX)?;
        within("segments-max", u64::from(self.segments_max), u64::from(SEGMENTS_MIN), 4096)?;

        if let Some(connections) = self.http_connections {
            within("http-connections", connections.into(), CONNECTIONS_MIN.into(), 1_000_000)?;
        }
        if let Some(connections) = self.resp_connections {
            within("resp-connections", connections.into(), 1, 1_000_000)?;
        }

        within("queue-memory", self.queue_bytes(), QUEUE_MEMORY_MIN, QUEUE_MEMORY_MAX)?;
        if let Some(bytes) = self.queue_disk {
            within("queue-disk", bytes, QUEUE_DISK_MIN, u64::MAX)?;
        }
        within("cache-size", self.cache_bytes(), CACHE_BYTES_MIN, CACHE_BYTES_MAX)?;

        let millis = |d: Duration| u64::try_from(d.as_millis()).expect("it came from a u32");
        within("heartbeat-ms", millis(self.heartbeat), 1, 60_000)?;
        within("state-check-ms", millis(self.check_every), 1_000, u32::MAX.into())?;
        let min = millis(self.election_timeout_min);
        let max = millis(self.election_timeout_max);
        // An election timeout spans at least two heartbeats, and its maximum exceeds its minimum.
        within("election-timeout-min-ms", min, 2 * millis(self.heartbeat), 600_000)?;
        within("election-timeout-max-ms", max, min + 1, 1_200_000)?;

        let newest = u64::from(Level::NEWEST.0);
        within("level-max", u64::from(self.level_max.0), u64::from(Level::OLDEST.0), newest)
    }

    /// Checks the list of peers, that the ports differ, and that the advertised address is usable.
    fn check_addresses(&self) -> Result<(), ConfigError> {
        let refuse = |key, why| Err(invalid(key, why));

        if self.peers.len() > INITIAL_MEMBERS_MAX {
            return refuse(
                "peers",
                format!(
                    "peers lists {} nodes, but a cluster has at most {INITIAL_MEMBERS_MAX} initial members. Bootstrap it with {INITIAL_MEMBERS_MAX} or fewer. Then start each further node with --peers listing itself and some of the members, and run: tercet cluster add-node HOST:PORT",
                    self.peers.len()
                ),
            );
        }
        if !self.peers.is_empty() && self.peers.address(self.node).is_none() {
            return refuse(
                "peers",
                format!(
                    "peers does not name this node, {}. List this node with all other initial members or, to join an existing cluster, with some of its nodes",
                    self.node
                ),
            );
        }

        // Port 0 stands for any free port, so it never conflicts.
        if self.listen == self.http && self.listen.port() != 0 {
            return refuse(
                "http",
                format!("listen and http are both {}; give them different ports", self.http),
            );
        }
        if let Some(resp) = self.resp
            && resp.port() != 0
            && [self.listen, self.http].contains(&resp)
        {
            return refuse(
                "resp",
                format!("{resp} is also the address of listen or http; give resp its own port"),
            );
        }

        // Clients are redirected to the advertised address, so it cannot be a wildcard such as
        // 0.0.0.0.
        let advertised = self.advertised(self.listen);
        if let Ok(address) = Address::parse(&advertised)
            && address.ip().is_some_and(|ip| ip.is_unspecified())
        {
            // Blame the setting that the address came from.
            let key = if self.advertise.is_some() { "advertise" } else { "peers" };
            let port = address.port().unwrap_or(PORT);
            return refuse(
                key,
                format!(
                    "{advertised} is a wildcard address, which clients cannot connect to. Set --advertise HOST:{port}, or --advertise 127.0.0.1:{port} if all clients and nodes run on this host"
                ),
            );
        }

        Ok(())
    }
}
