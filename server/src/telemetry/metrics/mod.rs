//! `GET /metrics`: the node's metrics in the Prometheus format.
//!
//! Names have the form `tercet_<area>_<what>_<unit>`. Label values are numbers of the node's parts
//! (`core`, `engine`, `group`, `peer`, `replica`) or words from a fixed set. They are never
//! user-chosen names, since each would create a time series. Metrics with such names are in
//! [`topics`] and [`usage`].

mod exposition;
mod growth;
mod health;
mod redis;
mod resources;
mod security;
pub mod topics;
pub mod usage;

pub use exposition::Exposition;

use super::status::{Facts, Gathered, Phase};
use engine::status::{EngineStatus, GroupStatus};
use node::data_plane::counters::{BUCKETS, Count, Counters, FAMILIES, Histogram};
use node::host::process::Process;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt;

/// The divisor for a histogram that is recorded in microseconds and exposed in seconds.
const MICROS_PER_SECOND: f64 = 1e6;
/// The divisor for a histogram that is exposed in the unit in which it is recorded.
const SAME_UNIT: f64 = 1.0;

/// Renders all metrics in the OpenMetrics text format.
pub fn text(facts: &Facts, gathered: &Gathered) -> String {
    written(Scrape { facts: facts.clone(), gathered: gathered.clone(), process: Process::now() })
}

fn written(metrics: impl Collector) -> String {
    let mut registry = Registry::with_prefix("tercet");
    registry.register_collector(Box::new(metrics));
    let mut out = String::with_capacity(32 << 10);
    encode(&mut out, &registry).expect("a String takes all that is written");
    out
}

#[derive(Debug)]
struct Scrape {
    facts: Facts,
    gathered: Gathered,
    process: Process,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut families = Families(encoder);
        self.node(&mut families)?;
        health::encode(&self.facts, &self.gathered, &mut families)?;
        self.events(&mut families)?;
        resources::encode(&self.facts, &self.gathered, &mut families)?;
        self.cores(&mut families)?;
        self.requests(&mut families)?;
        redis::encode(&self.facts, &self.gathered.redis, &mut families)?;
        self.wals(&mut families)?;
        self.groups(&mut families)?;
        growth::encode(&self.facts, &self.gathered, &mut families)?;
        security::encode(&self.gathered, &mut families)
    }
}

/// The largest value that a histogram's bucket counts. Bucket `n` counts integers up to `2^n - 1`,
/// and the last bucket is unbounded.
fn upper_bound(bucket: usize) -> f64 {
    let is_last = bucket + 1 == BUCKETS;
    if is_last { f64::INFINITY } else { ((1u64 << bucket) - 1) as f64 }
}

/// An encoder of metric families.
struct Families<'a>(DescriptorEncoder<'a>);

impl Families<'_> {
    /// Encodes a family of counters from `rows` of labels and values. The encoder appends `_total`
    /// to the name.
    fn counter<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, f64)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        for (labels, number) in rows {
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, f64>(&number, None)?;
        }
        Ok(())
    }

    /// Writes a family of gauges.
    fn gauge<L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        rows: impl IntoIterator<Item = (L, f64)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Gauge)?;
        for (labels, number) in rows {
            family.encode_family(&labels)?.encode_gauge(&number)?;
        }
        Ok(())
    }

    /// Writes one gauge without labels.
    fn single_gauge(&mut self, name: &str, help: &str, number: f64) -> fmt::Result {
        self.0.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&number)
    }

    /// Writes one counter without labels.
    fn single_counter(&mut self, name: &str, help: &str, number: f64) -> fmt::Result {
        let mut counter = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        counter.encode_counter::<NoLabelSet, _, f64>(&number, None)
    }

    /// Encodes a family of histograms. Bucket bounds and sums are divided by `unit_divisor` to
    /// convert their unit.
    fn histogram<'h, L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        unit_divisor: f64,
        rows: impl IntoIterator<Item = (L, &'h Histogram)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, histogram) in rows {
            let counts = histogram.buckets.iter().map(Count::get).enumerate();
            let buckets: Vec<(f64, u64)> =
                counts.map(|(bucket, count)| (upper_bound(bucket) / unit_divisor, count)).collect();

            let count = buckets.iter().map(|(_, count)| count).sum();
            let sum = histogram.sum.get() as f64 / unit_divisor;
            let mut row = family.encode_family(&labels)?;
            row.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

type CoreCount = (&'static str, &'static str, fn(&Counters) -> &Count);

const CORE_COUNTERS: [CoreCount; 17] = [
    ("core_turns", "Event loop iterations", |c| &c.turns),
    ("core_completions", "Completed I/O operations", |c| &c.completions),
    ("core_enters", "System calls made for I/O: to io_uring, or to epoll and sockets", |c| {
        &c.enters
    }),
    ("core_sleeps", "System calls for I/O that were allowed to block", |c| &c.sleeps),
    ("core_received_bytes", "Bytes received from the network", |c| &c.bytes_in),
    ("core_sent_bytes", "Bytes sent to the network", |c| &c.bytes_out),
    ("core_sends", "Socket sends submitted", |c| &c.sends),
    ("core_buffers_exhausted", "Times that no receive buffer was free", |c| &c.buffers_exhausted),
    ("core_connections_opened", "Client connections opened", |c| &c.connections_opened),
    ("core_connections_refused", "Connections refused at the connection limit", |c| {
        &c.connections_refused
    }),
    ("core_accepts_failed", "Failed accepts, usually for lack of file descriptors", |c| {
        &c.accepts_failed
    }),
    ("core_connections_idle", "Client connections closed by the idle timeout", |c| {
        &c.connections_idle
    }),
    ("core_links_silent", "Peer connections reopened because the peer was silent", |c| {
        &c.links_silent
    }),
    ("core_connections_bad", "Connections closed for bad or incomplete input", |c| {
        &c.connections_bad
    }),
    ("core_connections_slow", "Connections closed because the other end was too slow", |c| {
        &c.connections_slow
    }),
    (
        "core_notes_dropped",
        "Events dropped because the control plane could not keep up with logging them",
        |c| &c.notes_dropped,
    ),
    ("core_slow_requests", "Requests that took at least --slow-ms", |c| &c.requests_slow),
];

type GroupNumber = (&'static str, &'static str, fn(&GroupStatus) -> u64);

const GROUP_GAUGES: [GroupNumber; 26] = [
    ("raft_leader", "1 if this node leads the shard", |g| u64::from(g.role == "leader")),
    ("raft_serves", "1 if this node leads the shard and a majority confirms it", |g| {
        u64::from(g.serves())
    }),
    ("raft_leader_known", "1 if this replica knows the shard's leader", |g| {
        u64::from(g.leader.is_some())
    }),
    ("raft_term", "Current Raft term", |g| g.term.0),
    ("raft_commit_index", "Highest log index known to be committed", |g| g.commit.0),
    ("raft_applied_index", "Highest log index applied to the state machine", |g| g.applied.0),
    ("raft_first_index", "First index in the Raft log", |g| g.first_index.0),
    ("raft_last_index", "Last index in the Raft log", |g| g.last_index.0),
    ("raft_durable_index", "Highest log index that is durable on this node", |g| g.durable.0),
    ("session_live", "Open sessions", |g| g.machine.sessions),
    ("lock_live", "Locks that are held, or that retain a value or a timer", |g| g.machine.locks),
    ("lock_grants", "Current lock grants, one per holder", |g| g.machine.lock_grants),
    ("lock_waiters", "Callers waiting for a lock", |g| g.machine.lock_waiters),
    ("queue_live", "Queues in the shard", |g| g.machine.queues),
    ("cache_lines", "Cache entries", |g| g.machine.cache_entries),
    ("cache_lines_bytes", "Size of the cache entries, in bytes", |g| g.machine.cache_bytes),
    ("cache_agents", "Near caches subscribed to invalidations; leader only", |g| {
        g.near_cache.near_caches
    }),
    ("cache_copies", "Entries held by near caches; leader only", |g| g.near_cache.cached_entries),
    ("cache_lines_owned", "Cache entries owned by a near cache for writing", |g| {
        g.machine.entries_owned
    }),
    ("queue_message_bytes", "Size of all message bodies, in bytes", |g| g.machine.message_bytes),
    ("queue_memory_bytes", "Queue metadata counted against --queue-memory, in bytes", |g| {
        g.machine.queue_memory
    }),
    (
        "queue_halted",
        "Partitions halted by an open circuit breaker or a full dead-letter queue",
        |g| g.machine.queues_halted,
    ),
    (
        "queue_page_memory_bytes",
        "Size of the sealed pages of message bodies in memory, in bytes",
        |g| g.pages.memory_bytes,
    ),
    ("queue_page_file_bytes", "Size of the pages of message bodies on disk, in bytes", |g| {
        g.pages.file_bytes
    }),
    (
        "queue_pages_lacking",
        "Pages of message bodies that are missing here and requested from other nodes",
        |g| g.pages.lacking,
    ),
    (
        "queue_messages_lost",
        "Messages removed because no replica could read their page, over the shard's lifetime",
        |g| g.pages.messages_lost,
    ),
];

type GroupCount = (&'static str, &'static str, fn(&GroupStatus) -> f64);

/// The counters that every replica has, leader or not.
const GROUP_COUNTERS: [GroupCount; 30] = [
    ("lock_leases_expired", "Lock grants ended by lease expiry; counted on every replica", |g| {
        g.machine.lock_leases_expired as f64
    }),
    ("lock_probes", "Probes sent to detect cross-shard deadlocks", |g| g.deadlocks.probes as f64),
    (
        "lock_deadlocks",
        "Lock requests refused to break a deadlock; counted on every replica",
        |g| g.machine.lock_deadlocks as f64,
    ),
    ("cache_evictions", "Cache entries evicted; counted on every replica", |g| {
        g.machine.evictions as f64
    }),
    ("lock_holds", "Lock grants that have ended; counted on every replica", |g| {
        g.machine.lock_holds.count as f64
    }),
    (
        "lock_held_seconds",
        "Total duration of the lock grants that have ended; counted on every replica",
        |g| g.machine.lock_holds.lasted.as_secs_f64(),
    ),
    ("lock_waits", "Lock waits that have ended; counted on every replica", |g| {
        g.machine.lock_waits.count as f64
    }),
    (
        "lock_waited_seconds",
        "Total duration of the lock waits that have ended; counted on every replica",
        |g| g.machine.lock_waits.lasted.as_secs_f64(),
    ),
    ("cache_hits", "Cache reads on this replica that found the key", |g| {
        g.machine.cache_hits as f64
    }),
    ("cache_misses", "Cache reads on this replica that did not find the key", |g| {
        g.machine.cache_misses as f64
    }),
    (
        "cache_copies_dropped",
        "Key invalidations in near caches that the leader had to wait for",
        |g| g.near_cache.drops as f64,
    ),
    ("cache_copies_waited_seconds", "Total time spent waiting for key invalidations", |g| {
        g.near_cache.waited.as_secs_f64()
    }),
    ("cache_copies_granted", "Entries granted to near caches", |g| g.near_cache.granted as f64),
    (
        "cache_copies_withheld",
        "Entries not granted to near caches because the key was write-hot",
        |g| g.near_cache.withheld as f64,
    ),
    ("cache_invalidations", "Invalidations issued to near caches", |g| {
        g.near_cache.invalidations as f64
    }),
    ("cache_invalidations_acknowledged", "Invalidations acknowledged by near caches", |g| {
        g.near_cache.acknowledged as f64
    }),
    (
        "cache_invalidations_timed_out",
        "Invalidations not acknowledged before the near cache's lease expired",
        |g| g.near_cache.timed_out as f64,
    ),
    ("cache_recalls", "Requests to a near cache to give up ownership of an entry", |g| {
        g.near_cache.recalls as f64
    }),
    (
        "cache_closed_seconds",
        "Total time that a new leader delayed writes for near caches of earlier leaders",
        |g| g.near_cache.closed.as_secs_f64(),
    ),
    ("cache_write_backs", "Write-backs of owned entries; counted on every replica", |g| {
        g.machine.write_backs as f64
    }),
    (
        "cache_lines_lost",
        "Owned entries lost because the owner did not return them in time; counted on every replica",
        |g| g.machine.entries_lost as f64,
    ),
    ("queue_pushed", "Messages pushed; counted on every replica", |g| {
        g.machine.message_totals.pushed as f64
    }),
    ("queue_delivered", "Deliveries, including redeliveries; counted on every replica", |g| {
        g.machine.message_totals.delivered as f64
    }),
    ("queue_redelivered", "Deliveries after a message's first; counted on every replica", |g| {
        g.machine.message_totals.redelivered as f64
    }),
    ("queue_acked", "Messages acknowledged; counted on every replica", |g| {
        g.machine.message_totals.acked as f64
    }),
    ("queue_buried", "Messages dead-lettered; counted on every replica", |g| {
        g.machine.message_totals.buried as f64
    }),
    ("queue_expired", "Messages whose TTL expired; counted on every replica", |g| {
        g.machine.message_totals.expired as f64
    }),
    ("queue_duplicates", "Messages dropped as duplicates; counted on every replica", |g| {
        g.machine.message_totals.duplicates as f64
    }),
    (
        "queue_dwell_seconds",
        "Total time from push to first delivery; counted on every replica",
        |g| g.machine.message_totals.dwell_us as f64 / 1e6,
    ),
    ("queue_page_loads", "Pages of message bodies read from disk", |g| g.pages.loads as f64),
];

type WalNumber = (&'static str, &'static str, fn(&EngineStatus) -> u64);

const WAL_GAUGES: [WalNumber; 5] = [
    ("journal_synced_position", "Sequence number of the last durable WAL batch", |e| e.wal.synced),
    ("journal_appended_position", "Sequence number of the WAL batch being filled", |e| {
        e.wal.appended
    }),
    ("journal_live_segments", "WAL segments in use", |e| e.wal.segments_live.into()),
    ("journal_free_segments", "WAL segments ready for use", |e| e.wal.segments_free.into()),
    ("journal_segment_bytes", "Size of a WAL segment, in bytes", |e| e.wal.segment_bytes),
];

impl Scrape {
    /// Encodes the node's identity, its readiness and the resource use of its process.
    fn node(&self, out: &mut Families<'_>) -> fmt::Result {
        let Self { facts, gathered, .. } = self;
        let info = [
            ("node", facts.node.to_string()),
            ("cluster", facts.cluster.to_string()),
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("writer", facts.writer.to_owned()),
        ];
        out.gauge(
            "node_info",
            "Node id, cluster id, version and WAL write method, as labels; always 1",
            [(info, 1.0)],
        )?;

        let uptime = facts.started.elapsed().as_secs_f64();
        out.single_gauge("node_uptime_seconds", "Time since the process started", uptime)?;
        let startup = facts.startup.as_secs_f64();
        out.single_gauge(
            "node_startup_seconds",
            "Time from process start until the node began serving",
            startup,
        )?;

        let ready = gathered.why_not_ready(facts).is_none();
        out.single_gauge(
            "node_ready",
            "1 if the node is ready, as reported by /readyz",
            f64::from(ready),
        )?;
        let stopping = gathered.phase == Phase::Stopping;
        out.single_gauge(
            "node_stopping",
            "1 while the node is shutting down",
            f64::from(stopping),
        )?;

        let anon = self.process.anon_bytes as f64;
        out.single_gauge(
            "process_resident_anon_bytes",
            "Resident anonymous memory of the process, in bytes",
            anon,
        )?;
        out.single_counter(
            "process_cpu_seconds",
            "User and system CPU time of the process",
            self.process.cpu_seconds,
        )?;

        let what = "Log lines dropped because standard error was blocked or failed";
        out.single_counter("node_log_lines_dropped", what, super::logs::dropped() as f64)
    }

    /// Encodes the control plane's counts of events, waits and trace spans.
    fn events(&self, out: &mut Families<'_>) -> fmt::Result {
        let counts = &self.gathered.notes;
        let events = [
            ("leader_changed", counts.leader_changes),
            ("campaign_begun", counts.campaigns),
            ("snapshot_made", counts.snapshots_made),
            ("snapshot_installed", counts.snapshots_installed),
            ("snapshot_sent", counts.snapshots_sent),
            ("snapshot_backed_up", counts.snapshots_backed_up),
            ("session_expired", counts.sessions_expired),
            ("journal_full", counts.journal_full),
            ("segment_made", counts.segments_made),
            ("replica_diverged", counts.replicas_diverged),
        ];
        let rows = events.into_iter().map(|(event, count)| ([("event", event)], count as f64));
        out.counter(
            "node_events",
            "Events by kind, such as leader changes, snapshots and expired sessions",
            rows,
        )?;

        out.single_counter(
            "node_background_write_wait_seconds",
            "Time for which snapshots, pages and new WAL segments have waited, to leave the disk's bandwidth to the WAL",
            counts.background_wait_ms as f64 / 1e3,
        )?;

        let spans = [("exported", counts.spans_exported), ("dropped", counts.spans_dropped)];
        let rows = spans.map(|(state, count)| ([("state", state)], count as f64));
        out.counter("node_spans", "Trace spans by state: exported or dropped", rows)
    }

    /// Encodes the counters and histograms of each data thread.
    fn cores(&self, out: &mut Families<'_>) -> fmt::Result {
        let cores = || self.gathered.counters.iter().enumerate();
        let label = |core: usize| [("core", core.to_string())];

        for (name, help, read) in CORE_COUNTERS {
            out.counter(
                name,
                help,
                cores().map(|(core, counters)| (label(core), read(counters).get() as f64)),
            )?;
        }

        let frames = cores().flat_map(|(core, counters)| {
            FAMILIES.into_iter().zip(&counters.frames_in).map(move |(family, count)| {
                ([("core", core.to_string()), ("family", family.to_owned())], count.get() as f64)
            })
        });
        out.counter("core_received_frames", "Frames received, by request family", frames)?;

        let open = cores().map(|(core, counters)| (label(core), counters.connections.get() as f64));
        out.gauge("core_connections", "Open client connections", open)?;
        let links = cores().map(|(core, counters)| (label(core), counters.links_up.get() as f64));
        out.gauge("peer_links", "Established peer connections", links)?;
        let dropped =
            cores().map(|(core, counters)| (label(core), counters.peer_bytes_dropped.get() as f64));
        out.counter(
            "peer_dropped_bytes",
            "Bytes for peers dropped because the connection was down or too slow",
            dropped,
        )?;

        let syncs = cores().map(|(core, counters)| (label(core), &counters.sync_us));
        out.histogram("journal_sync_seconds", "Duration of WAL syncs", MICROS_PER_SECOND, syncs)?;
        let writes = cores().map(|(core, counters)| (label(core), &counters.write_bytes));
        out.histogram("journal_write_bytes", "Size of WAL writes", SAME_UNIT, writes)?;

        let slices = cores().map(|(core, counters)| (label(core), &counters.snapshot_us));
        let help = "CPU time of each step of creating, installing or freeing a snapshot";
        out.histogram("core_snapshot_slice_seconds", help, MICROS_PER_SECOND, slices)?;
        let batches = cores().map(|(core, counters)| (label(core), &counters.batch_frames));
        out.histogram(
            "core_batch_frames",
            "Frames received per event loop iteration, for iterations that received any",
            SAME_UNIT,
            batches,
        )
    }

    fn requests(&self, out: &mut Families<'_>) -> fmt::Result {
        let kinds = self.gathered.latencies();
        let what = "Time from receiving a request to answering or refusing it, including any wait that it asked for";
        out.histogram(
            "request_duration_seconds",
            what,
            MICROS_PER_SECOND,
            kinds.iter().map(|(&(family, kind), it)| ([("family", family), ("kind", kind)], it)),
        )
    }

    fn wals(&self, out: &mut Families<'_>) -> fmt::Result {
        for (name, help, read) in WAL_GAUGES {
            let rows = self.gathered.engines.iter();
            let rows = rows.map(|e| ([("engine", e.engine.to_string())], read(e) as f64));
            out.gauge(name, help, rows)?;
        }

        let peers = self.gathered.engines.iter().flat_map(|e| e.peers.iter().map(move |t| (e, t)));
        let suspicion = peers.map(|(e, link)| {
            let peer = ("peer", link.node.to_string());
            ([("engine", e.engine.to_string()), peer], link.phi)
        });
        out.gauge(
            "peer_suspicion_phi",
            "The failure detector's suspicion level for a peer; at 8 the peer counts as down",
            suspicion,
        )
    }

    /// Encodes the metrics of each Raft group's replica on this node, and of a leader's followers.
    fn groups(&self, out: &mut Families<'_>) -> fmt::Result {
        let groups = || self.gathered.engines.iter().flat_map(|engine| &engine.groups);
        let label = |group: &GroupStatus| ("group", group.group.to_string());

        for (name, help, read) in GROUP_GAUGES {
            out.gauge(name, help, groups().map(|group| ([label(group)], read(group) as f64)))?;
        }
        for (name, help, read) in GROUP_COUNTERS {
            out.counter(name, help, groups().map(|group| ([label(group)], read(group))))?;
        }

        let evictions = groups().map(|group| ([label(group)], group.machine.evictions as f64));
        let help = "Older name of tercet_cache_evictions_total";
        out.gauge("cache_evictions_since_start", help, evictions)?;

        let messages = groups().flat_map(|group| {
            let machine = &group.machine;
            let rows = [
                ("ready", machine.messages_ready),
                ("in_flight", machine.messages_in_flight),
                ("delayed", machine.messages_delayed),
                ("dead", machine.messages_dead),
                ("kept", machine.messages_retained),
            ];
            rows.map(|(state, count)| ([label(group), ("state", state.to_owned())], count as f64))
        });
        out.gauge("queue_messages", "Messages by state: ready, in_flight, delayed, dead (dead-lettered) or kept (retained after an ack)", messages)?;

        let peers =
            || groups().flat_map(move |group| group.peers.iter().map(move |peer| (group, peer)));
        let labels = |group: &GroupStatus, node: u32| [label(group), ("peer", node.to_string())];
        let matched =
            peers().map(|(group, peer)| (labels(group, peer.node.0), peer.match_index.0 as f64));
        out.gauge(
            "raft_peer_match_index",
            "Highest log index known to be durable on a follower; leader only",
            matched,
        )?;

        let silent = peers().filter_map(|(group, peer)| {
            Some((labels(group, peer.node.0), peer.silent?.as_secs_f64()))
        });
        out.gauge(
            "raft_peer_silence_seconds",
            "Time since the last message from a follower; leader only",
            silent,
        )
    }
}
