//! `GET /metrics`: what a node counts, as Prometheus reads it.
//!
//! Names are `tercet_<area>_<what>_<unit>`. Labels are numbers of the node's own parts (`core`,
//! `engine`, `group`, `peer`) and words of a fixed set; a user's name is never one, since that would
//! make a time series for each. Who wants that asks for [`topics`].

mod exposition;
pub mod topics;

pub use exposition::Exposition;

use super::counters::{Count, Counters, FAMILIES, Histogram, STEPS};
use super::report::{Facts, Gathered, Phase};
use crate::status::{EngineStatus, GroupStatus};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::fmt;

/// All metrics, as OpenMetrics.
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
        self.cores(&mut families)?;
        self.requests(&mut families)?;
        self.journals(&mut families)?;
        self.groups(&mut families)
    }
}

/// Where metric families are written.
struct Families<'a>(DescriptorEncoder<'a>);

impl Families<'_> {
    /// A family of counters; `rows` gives labels and numbers. The format adds `_total`.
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

    /// A family of gauges.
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

    /// One gauge without labels.
    fn number(&mut self, name: &str, help: &str, number: f64) -> fmt::Result {
        self.0.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&number)
    }

    /// One counter without labels.
    fn total(&mut self, name: &str, help: &str, number: f64) -> fmt::Result {
        let mut counter = self.0.encode_descriptor(name, help, None, MetricType::Counter)?;
        counter.encode_counter::<NoLabelSet, _, f64>(&number, None)
    }

    /// A family of histograms, whose numbers are divided by `per`.
    fn histogram<'h, L: EncodeLabelSet>(
        &mut self,
        name: &str,
        help: &str,
        per: f64,
        rows: impl IntoIterator<Item = (L, &'h Histogram)>,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        for (labels, histogram) in rows {
            // Step s holds the whole numbers up to 2^s - 1, the last one all that are left.
            let bound = |step: usize| {
                let open = step + 1 == STEPS;
                if open { f64::INFINITY } else { ((1u64 << step) - 1) as f64 / per }
            };
            let counts = histogram.steps.iter().map(Count::get);
            let buckets: Vec<_> = counts.enumerate().map(|(s, n)| (bound(s), n)).collect();
            let count = buckets.iter().map(|(_, n)| n).sum();
            let sum = histogram.sum.get() as f64 / per;
            let mut row = family.encode_family(&labels)?;
            row.encode_histogram::<NoLabelSet>(sum, count, &buckets, None)?;
        }
        Ok(())
    }
}

type CoreCount = (&'static str, &'static str, fn(&Counters) -> &Count);

const CORE_COUNTERS: [CoreCount; 17] = [
    ("core_turns", "Turns of the loop", |c| &c.turns),
    ("core_completions", "Completions of the ring", |c| &c.completions),
    ("core_enters", "System calls of the ring", |c| &c.enters),
    ("core_sleeps", "System calls that were ready to block", |c| &c.sleeps),
    ("core_received_bytes", "Bytes that came in", |c| &c.bytes_in),
    ("core_sent_bytes", "Bytes that went out", |c| &c.bytes_out),
    ("core_sends", "Sends that were submitted", |c| &c.sends),
    ("core_buffers_exhausted", "Times that no receive buffer was free", |c| &c.buffers_exhausted),
    ("core_connections_opened", "Client connections that were opened", |c| &c.connections_opened),
    ("core_connections_refused", "Connections refused at the limit", |c| &c.connections_refused),
    ("core_accepts_failed", "Connections not accepted for want of descriptors", |c| {
        &c.accepts_failed
    }),
    ("core_connections_idle", "Clients disconnected after a long silence", |c| &c.connections_idle),
    ("core_links_silent", "Links made anew because they were silent", |c| &c.links_silent),
    ("core_connections_bad", "Connections closed for what they sent", |c| &c.connections_bad),
    ("core_connections_slow", "Connections closed as too slow", |c| &c.connections_slow),
    ("core_notes_dropped", "Notes for the log that were dropped", |c| &c.notes_dropped),
    ("core_slow_requests", "Requests that took as long as --slow-ms", |c| &c.requests_slow),
];

type GroupNumber = (&'static str, &'static str, fn(&GroupStatus) -> u64);

const GROUP_GAUGES: [GroupNumber; 26] = [
    ("raft_leader", "1 where this node leads the group", |g| u64::from(g.role == "leader")),
    ("raft_serves", "1 where this node leads the group and a majority follows it", |g| {
        u64::from(g.serves())
    }),
    ("raft_leader_known", "1 where the group's leader is known", |g| u64::from(g.leader.is_some())),
    ("raft_term", "The term", |g| g.term.0),
    ("raft_commit_index", "The highest index known to be committed", |g| g.commit.0),
    ("raft_applied_index", "The highest index applied", |g| g.applied.0),
    ("raft_first_index", "The first index still in the log", |g| g.first_index.0),
    ("raft_last_index", "The last index in the log", |g| g.last_index.0),
    ("raft_durable_index", "The highest index durable here", |g| g.durable.0),
    ("session_live", "Live sessions", |g| g.machine.sessions),
    ("lock_live", "Locks that are held, or keep a value or a time", |g| g.machine.locks),
    ("lock_grants", "Grants of locks: one for each holder", |g| g.machine.lock_grants),
    ("lock_waiters", "Callers that wait for a lock", |g| g.machine.lock_waiters),
    ("queue_live", "Queues", |g| g.machine.queues),
    ("cache_lines", "Cache lines", |g| g.machine.lines),
    ("cache_lines_bytes", "What the cache lines take", |g| g.machine.line_bytes),
    ("cache_agents", "Near caches that follow their copies, where the shard is led", |g| {
        g.copies.agents
    }),
    ("cache_copies", "Copies that they have", |g| g.copies.copies),
    ("cache_lines_owned", "Lines that near caches own", |g| g.machine.lines_owned),
    ("queue_message_bytes", "What the bodies of all messages take", |g| g.machine.message_bytes),
    ("queue_memory_bytes", "What the rows of queues are counted as", |g| g.machine.queue_memory),
    ("queue_halted", "Partitions halted by their breaker or their dead letters", |g| {
        g.machine.queues_halted
    }),
    ("queue_page_memory_bytes", "Pages of bodies in memory", |g| g.pages.memory_bytes),
    ("queue_page_file_bytes", "Pages of bodies in files", |g| g.pages.file_bytes),
    ("queue_pages_lacking", "Pages of bodies that are asked of other nodes", |g| g.pages.lacking),
    ("queue_messages_lost", "Messages removed because no replica could read their page", |g| {
        g.pages.messages_lost
    }),
];

type GroupCount = (&'static str, &'static str, fn(&GroupStatus) -> f64);

/// What every replica counts, whoever leads.
const GROUP_COUNTERS: [GroupCount; 30] = [
    ("lock_leases_expired", "Grants that ended with their lease, by replica", |g| {
        g.machine.lock_leases_expired as f64
    }),
    ("lock_probes", "Probes for deadlocks over several shards", |g| g.circles.probes as f64),
    ("lock_deadlocks", "Waits for locks that ended as a deadlock, by replica", |g| {
        g.machine.lock_deadlocks as f64
    }),
    ("cache_evictions", "Lines that were evicted, by replica", |g| g.machine.evictions as f64),
    ("lock_holds", "Grants of locks that are over, by replica", |g| {
        g.machine.lock_holds.count as f64
    }),
    ("lock_held_seconds", "How long these lasted", |g| g.machine.lock_holds.lasted.as_secs_f64()),
    ("lock_waits", "Waits for locks that are over, by replica", |g| {
        g.machine.lock_waits.count as f64
    }),
    ("lock_waited_seconds", "How long these lasted", |g| g.machine.lock_waits.lasted.as_secs_f64()),
    ("cache_hits", "Reads of lines that were there, by replica", |g| g.machine.line_hits as f64),
    ("cache_misses", "Reads of lines that were not there", |g| g.machine.line_misses as f64),
    ("cache_copies_dropped", "Times that a line was written once its copies were dropped", |g| {
        g.copies.drops as f64
    }),
    ("cache_copies_waited_seconds", "How long writes waited for that", |g| {
        g.copies.waited.as_secs_f64()
    }),
    ("cache_copies_granted", "Copies that were given out", |g| g.copies.granted as f64),
    ("cache_copies_withheld", "Copies that were not, since their lines were restless", |g| {
        g.copies.withheld as f64
    }),
    ("cache_invalidations", "Times that a near cache was to drop a copy", |g| {
        g.copies.invalidations as f64
    }),
    ("cache_invalidations_acknowledged", "Those that it carried out", |g| {
        g.copies.acknowledged as f64
    }),
    ("cache_invalidations_timed_out", "Those that its lease did not outlast", |g| {
        g.copies.timed_out as f64
    }),
    ("cache_recalls", "Times that an owner was told to give a line up", |g| {
        g.copies.recalls as f64
    }),
    ("cache_closed_seconds", "How long a new leader waited for the near caches of before", |g| {
        g.copies.closed.as_secs_f64()
    }),
    ("cache_write_backs", "Times that an owner wrote a line back, by replica", |g| {
        g.machine.write_backs as f64
    }),
    ("cache_lines_lost", "Lines that their owners did not give up in time, by replica", |g| {
        g.machine.lines_lost as f64
    }),
    ("queue_pushed", "Messages that came", |g| g.machine.message_totals.pushed as f64),
    ("queue_delivered", "Deliveries", |g| g.machine.message_totals.delivered as f64),
    ("queue_redelivered", "Deliveries that were not the first", |g| {
        g.machine.message_totals.redelivered as f64
    }),
    ("queue_acked", "Messages that were handled", |g| g.machine.message_totals.acked as f64),
    ("queue_buried", "Messages that became dead letters", |g| {
        g.machine.message_totals.buried as f64
    }),
    ("queue_expired", "Messages whose time to live ran out", |g| {
        g.machine.message_totals.expired as f64
    }),
    ("queue_duplicates", "Messages that were seen before", |g| {
        g.machine.message_totals.duplicates as f64
    }),
    ("queue_dwell_seconds", "How long messages waited for their first delivery", |g| {
        g.machine.message_totals.dwell_us as f64 / 1e6
    }),
    ("queue_page_loads", "Files of pages that were read", |g| g.pages.loads as f64),
];

type JournalNumber = (&'static str, &'static str, fn(&EngineStatus) -> u64);

const JOURNAL_GAUGES: [JournalNumber; 5] = [
    ("journal_synced_position", "The last sync unit that is durable", |e| e.journal.synced),
    ("journal_appended_position", "The sync unit that records go to", |e| e.journal.appended),
    ("journal_live_segments", "Segments in use", |e| e.journal.segments_live.into()),
    ("journal_free_segments", "Segments ready to be used", |e| e.journal.segments_free.into()),
    ("journal_segment_bytes", "The size of a segment", |e| e.journal.segment_bytes),
];

impl Scrape {
    fn node(&self, out: &mut Families<'_>) -> fmt::Result {
        let (facts, gathered) = (&self.facts, &self.gathered);
        let info = [
            ("node", facts.node.to_string()),
            ("cluster", facts.cluster.to_string()),
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("writer", facts.writer.to_owned()),
        ];
        out.gauge("node_info", "Who this node is; always 1", [(info, 1.0)])?;
        let uptime = facts.started.elapsed().as_secs_f64();
        out.number("node_uptime_seconds", "Since the process began", uptime)?;
        let startup = facts.startup.as_secs_f64();
        out.number("node_startup_seconds", "From its begin until it served", startup)?;
        let ready = gathered.unready(facts).is_none();
        out.number("node_ready", "1 when /readyz says so", f64::from(u8::from(ready)))?;
        let stopping = gathered.phase == Phase::Stopping;
        out.number("node_stopping", "1 while the node stops", f64::from(u8::from(stopping)))?;
        let anon = self.process.anon_bytes as f64;
        out.number("process_resident_anon_bytes", "Anonymous memory in use", anon)?;
        out.total(
            "process_cpu_seconds",
            "CPU time that the process took",
            self.process.cpu_seconds,
        )?;
        let what = "Log lines dropped because the standard error was blocked or failed";
        out.total("node_log_lines_dropped", what, super::logs::dropped() as f64)?;
        let n = &gathered.notes;
        let notes = [
            ("leader_changed", n.leader_changes),
            ("campaign_begun", n.campaigns),
            ("snapshot_made", n.snapshots_made),
            ("snapshot_installed", n.snapshots_installed),
            ("snapshot_sent", n.snapshots_sent),
            ("snapshot_backed_up", n.snapshots_backed_up),
            ("session_expired", n.sessions_expired),
            ("journal_full", n.journal_full),
            ("segment_made", n.segments_made),
        ];
        let rows = notes.into_iter().map(|(what, n)| ([("event", what)], n as f64));
        out.counter("node_events", "What happened, by kind", rows)?;
        let spans = [("exported", n.spans_exported), ("dropped", n.spans_dropped)];
        let rows = spans.map(|(state, n)| ([("state", state)], n as f64));
        out.counter("node_spans", "Spans that the collector took, and that were dropped", rows)
    }

    fn cores(&self, out: &mut Families<'_>) -> fmt::Result {
        let cores = || self.gathered.counters.iter().enumerate();
        let label = |core: usize| [("core", core.to_string())];
        for (name, help, read) in CORE_COUNTERS {
            out.counter(name, help, cores().map(|(n, c)| (label(n), read(c).get() as f64)))?;
        }
        let frames = cores().flat_map(|(core, c)| {
            FAMILIES.into_iter().zip(&c.frames_in).map(move |(family, count)| {
                ([("core", core.to_string()), ("family", family.to_owned())], count.get() as f64)
            })
        });
        out.counter("core_received_frames", "Frames that came in, by family", frames)?;
        let open = cores().map(|(n, c)| (label(n), c.connections.get() as f64));
        out.gauge("core_connections", "Client connections that are open", open)?;
        let links = cores().map(|(n, c)| (label(n), c.links_up.get() as f64));
        out.gauge("peer_links", "Links to peers that stand", links)?;
        let dropped = cores().map(|(n, c)| (label(n), c.peer_bytes_dropped.get() as f64));
        out.counter("peer_dropped_bytes", "Bytes for peers that were dropped", dropped)?;
        let syncs = cores().map(|(n, c)| (label(n), &c.sync_us));
        out.histogram("journal_sync_seconds", "Syncs of the journal", 1e6, syncs)?;
        let writes = cores().map(|(n, c)| (label(n), &c.write_bytes));
        out.histogram("journal_write_bytes", "Writes of the journal", 1.0, writes)?;
        let slices = cores().map(|(n, c)| (label(n), &c.snapshot_us));
        let what = "Slices of snapshots, by the CPU time of their thread";
        out.histogram("core_snapshot_slice_seconds", what, 1e6, slices)?;
        let batches = cores().map(|(n, c)| (label(n), &c.batch_frames));
        out.histogram("core_batch_frames", "Frames that one turn brought", 1.0, batches)
    }

    fn requests(&self, out: &mut Families<'_>) -> fmt::Result {
        let kinds = self.gathered.latencies();
        let what = "From the turn that brought a request to the one that answered or refused it, with its wait";
        out.histogram(
            "request_duration_seconds",
            what,
            1e6,
            kinds.iter().map(|(&(family, kind), it)| ([("family", family), ("kind", kind)], it)),
        )
    }

    fn journals(&self, out: &mut Families<'_>) -> fmt::Result {
        for (name, help, read) in JOURNAL_GAUGES {
            let rows = self.gathered.engines.iter();
            let rows = rows.map(|e| ([("engine", e.engine.to_string())], read(e) as f64));
            out.gauge(name, help, rows)?;
        }
        let twins = self.gathered.engines.iter().flat_map(|e| e.peers.iter().map(move |t| (e, t)));
        let suspicion = twins.map(|(e, twin)| {
            let peer = ("peer", twin.node.to_string());
            ([("engine", e.engine.to_string()), peer], twin.phi)
        });
        out.gauge(
            "peer_suspicion_phi",
            "How surely a peer is dead: 8 is wrong once in 10^8",
            suspicion,
        )
    }

    fn groups(&self, out: &mut Families<'_>) -> fmt::Result {
        let groups = || self.gathered.engines.iter().flat_map(|e| &e.groups);
        let label = |g: &GroupStatus| ("group", g.group.to_string());
        for (name, help, read) in GROUP_GAUGES {
            out.gauge(name, help, groups().map(|g| ([label(g)], read(g) as f64)))?;
        }
        for (name, help, read) in GROUP_COUNTERS {
            out.counter(name, help, groups().map(|g| ([label(g)], read(g))))?;
        }
        let evictions = groups().map(|g| ([label(g)], g.machine.evictions as f64));
        let what = "The older name of tercet_cache_evictions_total";
        out.gauge("cache_evictions_since_start", what, evictions)?;
        let messages = groups().flat_map(|g| {
            let m = &g.machine;
            let rows = [
                ("ready", m.messages_ready),
                ("in_flight", m.messages_in_flight),
                ("delayed", m.messages_delayed),
                ("dead", m.messages_dead),
                ("kept", m.messages_kept),
            ];
            rows.map(|(state, n)| ([label(g), ("state", state.to_owned())], n as f64))
        });
        out.gauge("queue_messages", "Messages, by state", messages)?;
        let peers = || groups().flat_map(move |g| g.peers.iter().map(move |p| (g, p)));
        let labels = |g: &GroupStatus, node: u32| [label(g), ("peer", node.to_string())];
        let matched = peers().map(|(g, p)| (labels(g, p.node.0), p.match_index.0 as f64));
        out.gauge("raft_peer_match_index", "What a leader knows to be durable there", matched)?;
        let silent =
            peers().filter_map(|(g, p)| Some((labels(g, p.node.0), p.silent?.as_secs_f64())));
        out.gauge("raft_peer_silence_seconds", "How long ago a follower was heard", silent)
    }
}

/// What the kernel says of this process.
#[derive(Default, Debug)]
struct Process {
    anon_bytes: u64,
    cpu_seconds: f64,
}

impl Process {
    /// Now; what can't be read is zero.
    fn now() -> Process {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let anon = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
        let anon_kib = anon.and_then(|a| a.split_whitespace().next()?.parse::<u64>().ok());
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        // The command's name, in brackets, may hold anything; the rest is numbers (proc_pid_stat(5)).
        let fields: Vec<_> =
            stat.rsplit_once(") ").map_or(vec![], |(_, rest)| rest.split(' ').collect());
        let ticks = |at: usize| fields.get(at).and_then(|f| f.parse::<u64>().ok()).unwrap_or(0);
        let per_second = rustix::param::clock_ticks_per_second();
        Process {
            anon_bytes: anon_kib.unwrap_or(0) << 10,
            cpu_seconds: (ticks(11) + ticks(12)) as f64 / per_second as f64,
        }
    }
}
