//! `GET /status`: the node's state as one JSON document, for people and scripts.
//!
//! The structs in this file define the document. The manual and the `tercet` tool must match them.
//! Once released, a field keeps its name and meaning.

mod brief;
mod growth;
mod health;
mod redis;
mod resources;
mod scrub;
mod security;

pub use redis::{CommandCounts, CommandTotals, RedisCounters};
pub use security::{Certificate, GATEWAY_NAME, HttpCounts, SecurityStatus};

use crate::config::Settings;
use engine::health::Reason;
use engine::ids::{ClusterId, Incarnation, NodeId};
use engine::level::Level;
use engine::machine::meta::{self, Meta};
use engine::raft::ReadMode;
use engine::raft::{Member, Suffrage};
use engine::status::{EngineStatus, GroupStatus, LinkStatus, MachineStatus, WalStatus};
use node::data_plane::counters::{Counters, FAMILIES, Histogram};
use node::fatal::Fatal;
use node::host::environment::disk_free_bytes;
use node::host::process::Process;
pub use resources::{PoolStatus, describe_shortage};
use serde::Serialize;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The properties of a node that are fixed while it runs.
#[derive(Clone, Debug)]
pub struct Facts {
    /// The node's ID.
    pub node: NodeId,
    /// The ID of the node's cluster.
    pub cluster: ClusterId,
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// The number of engines.
    pub engines: u32,
    /// The number of data-plane threads.
    pub threads: u32,
    /// The CPU to which each thread is pinned, or `None` without pinning.
    pub cpus: Option<Vec<usize>>,
    /// The engines that were rebuilt after damage.
    pub renewed: Vec<u32>,
    /// The number of shards at bootstrap or restore. [`Gathered::layout`] has the current number.
    pub shards: u32,
    /// The I/O backend.
    pub io: &'static str,
    /// The reason why the I/O backend was chosen.
    pub io_why: String,
    /// The WAL write method.
    pub writer: &'static str,
    /// The reason why the WAL write method was chosen.
    pub writer_why: String,
    /// True if the engines commit in groups, once the feature level allows it.
    pub has_group_commit: bool,
    /// The reason for `has_group_commit`.
    pub group_commit_why: String,
    /// The listen address for clients and peers.
    pub listen: String,
    /// The advertised address.
    pub advertise: String,
    /// The listen address for HTTP.
    pub http: String,
    /// The address of the Redis port, or `None` if that port is disabled.
    pub resp: Option<String>,
    /// The time at which the process started.
    pub started: Instant,
    /// The time from the start of the process until the node began serving.
    pub startup: Duration,
    /// The configuration.
    pub settings: Settings,
}

/// The phase of a node's lifecycle.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The node is serving.
    Running,
    /// The node is finishing its work before it exits.
    Stopping,
}

/// The node's state at one point in time.
#[derive(Clone, Debug)]
pub struct Gathered {
    /// The status reports of the engines that answered, in order.
    pub engines: Vec<EngineStatus>,
    /// The counters of each data thread.
    pub counters: Vec<Arc<Counters>>,
    /// The event counts since the node started.
    pub notes: NoteCounts,
    /// The node's lifecycle phase.
    pub phase: Phase,
    /// The fatal error that is stopping the node, or that keeps it from acknowledging writes.
    pub fatal: Option<Fatal>,
    /// The number of damaged files that scrubbing has found since the start.
    pub damaged_files: u64,
    /// Advice for a node whose disk has become its limit.
    pub disk_advice: Option<String>,
    /// The size and the use of the memory for buffers and scripts.
    pub pool: PoolStatus,
    /// The cluster's nodes, as known to the local node.
    pub nodes: Meta,
    /// The number of replicas placed on this node that are missing or catching up. Once it has
    /// reached 0, it stays 0 until the node restarts.
    pub lacking: usize,
    /// The security mode, the certificates, and the counters of the HTTP port.
    pub security: SecurityStatus,
    /// The counters of the Redis port.
    pub redis: Arc<RedisCounters>,
}

/// Counts of the events that were reported to the control plane.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize)]
pub struct NoteCounts {
    /// The number of leader changes, over all of this node's shards.
    pub leader_changes: u64,
    /// The number of elections that this node started.
    pub campaigns: u64,
    /// The number of snapshots that this node created.
    pub snapshots_made: u64,
    /// The number of snapshots installed from a leader.
    pub snapshots_installed: u64,
    /// The number of snapshots sent to followers.
    pub snapshots_sent: u64,
    /// The number of snapshots created for backups.
    pub snapshots_backed_up: u64,
    /// The number of sessions that expired instead of being closed. Each replica counts a session
    /// separately.
    pub sessions_expired: u64,
    /// The number of times that a WAL had no free segment.
    pub journal_full: u64,
    /// The number of times that this node's replica of a shard differed from the others.
    pub replicas_diverged: u64,
    /// The number of WAL segments that were created.
    pub segments_made: u64,
    /// The total time for which background writes have waited for the write budget, in
    /// milliseconds.
    pub background_wait_ms: u64,
    /// The number of trace spans that the OpenTelemetry collector accepted.
    pub spans_exported: u64,
    /// The number of spans dropped because the collector did not accept them or a queue was full.
    pub spans_dropped: u64,
}

impl Gathered {
    /// The reason why the node is not ready, or `None` if it is. A node is ready if each engine
    /// answers, is healthy and accepts clients, and all replicas placed on the node have caught up
    /// once since the start.
    pub fn why_not_ready(&self, facts: &Facts) -> Option<String> {
        if self.phase == Phase::Stopping {
            return Some("the node is stopping".into());
        }
        if let Some(fatal) = &self.fatal {
            return Some(fatal.to_string());
        }
        if self.engines.len() < facts.engines as usize {
            let unanswered = facts.engines as usize - self.engines.len();
            return Some(format!("{unanswered} of {} engines did not answer", facts.engines));
        }

        if let Some(why) = self.why_sick(facts.node) {
            return Some(why);
        }
        if self.security.awaits_policy {
            return Some("the node is fetching the current access policy".into());
        }
        if self.engines.iter().any(|engine| engine.should_offload_clients) {
            return Some("no free client connections. Raise ulimit -n, or close clients".into());
        }

        // Health covers only the replicas that exist. A node that lost its disk, or an engine that
        // is being rebuilt, starts with none.
        let lacking = self.lacking;
        (lacking > 0).then(|| {
            format!("{lacking} shards placed on this node are still being copied or catching up")
        })
    }

    /// Maps (request family, request kind) to a latency histogram in microseconds, summed over all
    /// engines.
    pub fn latencies(&self) -> BTreeMap<(&'static str, &'static str), Histogram> {
        let mut kinds = BTreeMap::<_, Histogram>::new();
        for (kind, latency) in self.engines.iter().flat_map(|engine| &engine.latencies) {
            let Some(facts) = wire::Request::facts_of(*kind) else { continue };
            let all = kinds.entry((facts.family.slug(), facts.message.name)).or_default();
            for (step, count) in all.buckets.iter().zip(latency.buckets) {
                step.add(count);
            }
            all.sum.add(latency.sum);
        }
        kinds
    }
}

/// The complete `/status` document.
#[derive(Serialize, Debug)]
pub struct Report<'a> {
    node: u32,
    version: &'static str,
    cluster: String,
    incarnation: String,
    pid: u32,
    phase: Phase,
    ready: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    not_ready_because: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fatal: Option<String>,
    health: health::HealthRow,
    uptime_ms: u64,
    startup_ms: u64,
    listen: &'a str,
    advertise: &'a str,
    http: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    resp: Option<&'a str>,
    engines: u32,
    /// The engines that have ever been rebuilt after damage.
    renewed_engines: &'a [u32],
    threads: u32,
    cpus: Option<&'a [usize]>,
    #[serde(flatten)]
    growth: growth::GrowthRow,
    io: &'a str,
    io_why: &'a str,
    writer: &'a str,
    writer_why: &'a str,
    group_commit: bool,
    group_commit_why: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    disk_advice: Option<String>,
    /// The free space of the data directory's file system.
    disk_free_bytes: Option<u64>,
    resident_anon_bytes: u64,
    resources: resources::ResourcesRow,
    scrub: scrub::ScrubRow,
    /// User and system CPU time since the start.
    cpu_ms: u64,
    /// The cluster's nodes.
    members: Vec<MemberRow>,
    /// This node's `topology_epoch` minus 1. The CLI, including older releases, compares it with
    /// the epoch of the topology that the CLI has fetched, to detect a node whose view of the
    /// cluster is out of date.
    nodes_epoch: u64,
    level: u32,
    level_max: u32,
    security: security::SecurityRow,
    /// Each engine's view of each peer node.
    twins: Vec<PeerLinkRow>,
    groups: Vec<GroupRow>,
    journals: Vec<WalRow>,
    cores: Vec<CoreRow>,
    /// The latency statistics of each request kind that was answered since the node started.
    requests: Vec<RequestRow>,
    notes: NoteCounts,
    config: Settings,
}

#[derive(Serialize, Debug)]
struct MemberRow {
    node: u32,
    address: String,
    incarnation: String,
    standing: &'static str,
    engines: u32,
    zone: Option<String>,
    voting: bool,
    /// True if an operator keeps leadership off the node.
    cordoned: bool,
    /// The groups whose leadership an operator has transferred to the node.
    pinned_groups: Vec<u32>,
}

#[derive(Serialize, Debug)]
struct PeerLinkRow {
    engine: u32,
    node: u32,
    linked: bool,
    phi: f64,
    round_trip_us: Option<f64>,
    drift_ppm: Option<i64>,
}

#[derive(Serialize, Debug)]
struct GroupRow {
    group: u32,
    shard: Option<u32>,
    engine: u32,
    role: &'static str,
    leader: Option<u32>,
    preferred: u32,
    /// On a leader, the reason why it leads in place of the preferred node.
    #[serde(skip_serializing_if = "Option::is_none")]
    leader_reason: Option<&'static str>,
    /// True if this replica leads, has committed in its term, and has recently heard from a
    /// majority.
    serves: bool,
    /// The time since a majority last confirmed this leader.
    confirmed_ms: Option<u64>,
    term: u64,
    commit: u64,
    applied: u64,
    first_index: u64,
    last_index: u64,
    durable_index: u64,
    members: Vec<GroupMemberRow>,
    changing: bool,
    wanted: Vec<u32>,
    /// The nodes that should have a non-voting replica.
    observers: Vec<u32>,
    split_phase: &'static str,
    /// The bytes that are still to be copied for a split on this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    split_backlog_bytes: Option<u64>,
    /// On a leader, the voters that are not ready for the split yet.
    split_waits_for: Vec<u32>,
    /// The last log index at which the replicas compared hashes of their state, or 0 if they have
    /// not.
    checked_index: u64,
    /// The nodes whose replica's state hash differed from the majority's.
    diverged: Vec<u32>,
    /// The leader that lacks committed entries of this replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    conflicts_with: Option<u32>,
    peers: Vec<PeerRow>,
    copies: CopiesRow,
    pages: PagesRow,
    machine: MachineRow,
}

#[derive(Serialize, Debug)]
struct PagesRow {
    memory_bytes: u64,
    file_bytes: u64,
    lacking: u64,
    messages_lost: u64,
    loads: u64,
}

#[derive(Serialize, Debug)]
struct GroupMemberRow {
    node: u32,
    /// The incarnation of the member's replica.
    incarnation: String,
    standing: &'static str,
}

#[derive(Serialize, Debug)]
struct PeerRow {
    node: u32,
    match_index: u64,
    next_index: u64,
    state: &'static str,
    silent_ms: Option<u64>,
    /// True if the follower responds and keeps up with the log.
    there: bool,
}

#[derive(Serialize, Debug)]
struct MachineRow {
    sessions: u64,
    locks: u64,
    lock_grants: u64,
    lock_waiters: u64,
    lock_leases_expired: u64,
    lock_deadlocks: u64,
    lock_holds: u64,
    lock_held_ms: u64,
    lock_waits: u64,
    lock_waited_ms: u64,
    queues: u64,
    messages_ready: u64,
    messages_in_flight: u64,
    messages_delayed: u64,
    messages_dead: u64,
    messages_kept: u64,
    message_bytes: u64,
    queue_memory: u64,
    queues_halted: u64,
    lines: u64,
    line_bytes: u64,
    evictions: u64,
    line_hits: u64,
    line_misses: u64,
    lines_owned: u64,
    write_backs: u64,
    lines_lost: u64,
    shadow_reads: u64,
    shadow_hits: u64,
    shadow_other_hits: u64,
    auto_lru: u64,
}

/// A shard's near-cache counters: the copies of entries that clients hold, and their invalidations.
#[derive(Serialize, Debug)]
struct CopiesRow {
    agents: u64,
    copies: u64,
    drops: u64,
    waited_ms: u64,
    waited_ms_max: u64,
    granted: u64,
    withheld: u64,
    invalidations: u64,
    acknowledged: u64,
    timed_out: u64,
    late_agent: Option<String>,
    recalls: u64,
    closed_ms: u64,
}

#[derive(Serialize, Debug)]
struct WalRow {
    engine: u32,
    connections: u32,
    /// The method currently used for linearizable reads: "lease" or "read-index".
    reads: &'static str,
    synced: u64,
    appended: u64,
    segments_live: u32,
    segments_free: u32,
    segment_bytes: u64,
}

#[derive(Serialize, Debug)]
struct CoreRow {
    core: usize,
    turns: u64,
    completions: u64,
    enters: u64,
    sleeps: u64,
    frames_in: BTreeMap<&'static str, u64>,
    bytes_in: u64,
    bytes_out: u64,
    sends: u64,
    buffers_exhausted: u64,
    connections: u64,
    connections_opened: u64,
    connections_refused: u64,
    connections_bad: u64,
    connections_slow: u64,
    links_up: u64,
    peer_bytes_dropped: u64,
    notes_dropped: u64,
    syncs: u64,
    sync_us_mean: u64,
    write_bytes: u64,
    batch_frames_mean: u64,
    snapshot_us_max: u64,
    requests_slow: u64,
    sync_us: HistogramRow,
    batch_frames: HistogramRow,
}

#[derive(Serialize, Debug)]
struct RequestRow {
    family: &'static str,
    kind: &'static str,
    duration_us: HistogramRow,
}

/// A cumulative histogram since the node started. Subtracting an earlier sample gives the histogram
/// of the interval between the two.
#[derive(Serialize, Debug)]
struct HistogramRow {
    /// Bucket `i` counts values in `2^(i-1)..2^i`. Trailing empty buckets are omitted.
    steps: Vec<u64>,
    sum: u64,
}

impl<'a> Report<'a> {
    /// Builds the `/status` document from the node's state.
    pub fn new(facts: &'a Facts, gathered: &Gathered) -> Report<'a> {
        let not_ready_because = gathered.why_not_ready(facts);
        let engines = &gathered.engines;
        let process = Process::now();

        let links =
            engines.iter().flat_map(|e| e.peers.iter().map(|peer| peer_link_row(e.engine, peer)));
        let groups = engines.iter().flat_map(|e| e.groups.iter().map(|g| group_row(e.engine, g)));
        let cores = gathered.counters.iter().enumerate().map(|(core, c)| core_row(core, c));

        Report {
            node: facts.node.0,
            version: env!("CARGO_PKG_VERSION"),
            cluster: facts.cluster.to_string(),
            incarnation: facts.incarnation.to_string(),
            pid: std::process::id(),
            phase: gathered.phase,
            ready: not_ready_because.is_none(),
            not_ready_because,
            fatal: gathered.fatal.as_ref().map(Fatal::to_string),
            health: health::HealthRow::of(facts.node, gathered),
            uptime_ms: millis(facts.started.elapsed()),
            startup_ms: millis(facts.startup),
            listen: &facts.listen,
            advertise: &facts.advertise,
            http: &facts.http,
            resp: facts.resp.as_deref(),
            engines: facts.engines,
            renewed_engines: &facts.renewed,
            threads: facts.threads,
            cpus: facts.cpus.as_deref(),
            growth: growth::GrowthRow::of(facts, gathered),
            io: facts.io,
            io_why: &facts.io_why,
            writer: facts.writer,
            writer_why: &facts.writer_why,
            group_commit: facts.has_group_commit && gathered.nodes.level().rules().group_commit,
            group_commit_why: &facts.group_commit_why,
            disk_advice: gathered.disk_advice.clone(),
            disk_free_bytes: facts.settings.data_dir.as_deref().and_then(disk_free_bytes),
            resident_anon_bytes: process.anon_bytes,
            resources: resources::ResourcesRow::of(gathered),
            scrub: scrub::ScrubRow::of(gathered),
            cpu_ms: (process.cpu_seconds * 1e3).round() as u64,
            members: gathered.nodes.nodes().map(|it| member_row(it, &gathered.nodes)).collect(),
            // The field is defined as 1 less than the epoch, and the CLI relies on that.
            nodes_epoch: gathered.topology_epoch(facts) - 1,
            level: gathered.nodes.level().0,
            level_max: facts.settings.level_max.unwrap_or(Level::NEWEST.0),
            security: security::SecurityRow::of(gathered),
            // `twins` and `journals` are the released JSON keys for peer links and WALs.
            twins: links.collect(),
            groups: groups.collect(),
            journals: engines.iter().map(wal_row).collect(),
            cores: cores.collect(),
            requests: request_rows(gathered),
            notes: gathered.notes,
            config: Settings {
                // Report the actual number of engines if none was configured.
                engines: facts.settings.engines.or(Some(facts.engines)),
                ..facts.settings.clone()
            },
        }
    }

    /// Encodes the report as indented JSON.
    pub fn json(&self) -> Vec<u8> {
        serde_json::to_vec_pretty(self).expect("numbers, texts and lists are all that it holds")
    }
}

fn member_row(node: &meta::Node, meta: &Meta) -> MemberRow {
    let profile = meta.profile(node.node);
    let leadership = meta.leadership();
    let pins = leadership.pins.iter().filter(|(_, pinned)| **pinned == node.node);

    MemberRow {
        cordoned: leadership.cordoned.contains(&node.node),
        pinned_groups: pins.map(|(group, _)| group.0).collect(),
        engines: node.engines,
        zone: profile.map(|it| it.zone.clone()).filter(|zone| !zone.is_empty()),
        voting: profile.is_none_or(|it| it.is_voting),
        node: node.node.0,
        address: node.address.clone(),
        incarnation: node.incarnation.to_string(),
        standing: match node.standing {
            meta::Standing::In => "in",
            meta::Standing::Drained => "drained",
        },
    }
}

/// Builds the `/status` row of this node's replica of a Raft group. The row's field names are
/// released JSON keys, so some differ from the engine's names.
fn group_row(engine: u32, group: &GroupStatus) -> GroupRow {
    let peer_row = |peer: &engine::status::PeerStatus| PeerRow {
        node: peer.node.0,
        match_index: peer.match_index.0,
        next_index: peer.next_index.0,
        state: peer.state,
        silent_ms: peer.silent.map(millis),
        there: group.is_follower_healthy(peer),
    };
    let member_row = |member: &Member| GroupMemberRow {
        node: member.node.0,
        incarnation: member.incarnation.to_string(),
        standing: match member.suffrage {
            Suffrage::Voter => "voter",
            Suffrage::Learner => "learner",
        },
    };
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();

    GroupRow {
        group: group.group.0,
        shard: group.group.shard(),
        engine,
        role: group.role,
        leader: group.leader.map(|n| n.0),
        preferred: group.preferred.0,
        leader_reason: group.leader_reason.map(Reason::name),
        serves: group.serves(),
        confirmed_ms: group.confirmed.map(millis),
        term: group.term.0,
        commit: group.commit.0,
        applied: group.applied.0,
        first_index: group.first_index.0,
        last_index: group.last_index.0,
        durable_index: group.durable.0,
        members: group.members.iter().map(member_row).collect(),
        changing: group.changing,
        wanted: ids(&group.wanted),
        observers: ids(&group.observers),
        split_phase: group.split_phase,
        split_backlog_bytes: group.split_backlog_bytes,
        split_waits_for: ids(&group.split_waits_for),
        checked_index: group.checked.0,
        diverged: ids(&group.diverged),
        conflicts_with: group.conflict.map(|leader| leader.0),
        peers: group.peers.iter().map(peer_row).collect(),
        copies: copies_row(&group.near_cache),
        pages: PagesRow {
            memory_bytes: group.pages.memory_bytes,
            file_bytes: group.pages.file_bytes,
            lacking: group.pages.lacking,
            messages_lost: group.pages.messages_lost,
            loads: group.pages.loads,
        },
        machine: machine_row(&group.machine),
    }
}

fn copies_row(copies: &engine::status::NearCacheStatus) -> CopiesRow {
    CopiesRow {
        agents: copies.near_caches,
        copies: copies.cached_entries,
        drops: copies.drops,
        waited_ms: millis(copies.waited),
        waited_ms_max: millis(copies.waited_max),
        granted: copies.granted,
        withheld: copies.withheld,
        invalidations: copies.invalidations,
        acknowledged: copies.acknowledged,
        timed_out: copies.timed_out,
        late_agent: copies.late_near_cache.map(|near_cache| format!("{near_cache:016x}")),
        recalls: copies.recalls,
        closed_ms: millis(copies.closed),
    }
}

/// Builds the `/status` row of a shard's state machine. In its released JSON keys, a "line" is a
/// cache entry.
fn machine_row(machine: &MachineStatus) -> MachineRow {
    MachineRow {
        sessions: machine.sessions,
        locks: machine.locks,
        lock_grants: machine.lock_grants,
        lock_waiters: machine.lock_waiters,
        lock_leases_expired: machine.lock_leases_expired,
        lock_deadlocks: machine.lock_deadlocks,
        lock_holds: machine.lock_holds.count,
        lock_held_ms: millis(machine.lock_holds.lasted),
        lock_waits: machine.lock_waits.count,
        lock_waited_ms: millis(machine.lock_waits.lasted),
        queues: machine.queues,
        messages_ready: machine.messages_ready,
        messages_in_flight: machine.messages_in_flight,
        messages_delayed: machine.messages_delayed,
        messages_dead: machine.messages_dead,
        messages_kept: machine.messages_retained,
        message_bytes: machine.message_bytes,
        queue_memory: machine.queue_memory,
        queues_halted: machine.queues_halted,
        lines: machine.cache_entries,
        line_bytes: machine.cache_bytes,
        evictions: machine.evictions,
        line_hits: machine.cache_hits,
        line_misses: machine.cache_misses,
        lines_owned: machine.entries_owned,
        write_backs: machine.write_backs,
        lines_lost: machine.entries_lost,
        shadow_reads: machine.shadow.reads,
        shadow_hits: machine.shadow.hits,
        shadow_other_hits: machine.shadow.other_hits,
        auto_lru: machine.auto_lru,
    }
}

fn wal_row(e: &EngineStatus) -> WalRow {
    let WalStatus { synced, appended, segments_live, segments_free, segment_bytes } = e.wal;
    WalRow {
        engine: e.engine,
        connections: e.connections,
        reads: match e.reads {
            ReadMode::Lease => "lease",
            ReadMode::ReadIndex => "read-index",
        },
        synced,
        appended,
        segments_live,
        segments_free,
        segment_bytes,
    }
}

fn peer_link_row(engine: u32, peer: &LinkStatus) -> PeerLinkRow {
    PeerLinkRow {
        engine,
        node: peer.node.0,
        linked: peer.linked,
        // Round to three decimal places.
        phi: (peer.phi * 1e3).round() / 1e3,
        round_trip_us: peer.round_trip.map(|trip| trip.as_secs_f64() * 1e6),
        drift_ppm: peer.drift_ppm,
    }
}

/// Builds the `/status` row of the data thread with index `core`.
fn core_row(core: usize, counters: &Counters) -> CoreRow {
    let mean =
        |histogram: &Histogram| histogram.sum.get().checked_div(histogram.count()).unwrap_or(0);
    CoreRow {
        core,
        turns: counters.turns.get(),
        completions: counters.completions.get(),
        enters: counters.enters.get(),
        sleeps: counters.sleeps.get(),
        frames_in: FAMILIES.into_iter().zip(counters.frames_in.iter().map(|f| f.get())).collect(),
        bytes_in: counters.bytes_in.get(),
        bytes_out: counters.bytes_out.get(),
        sends: counters.sends.get(),
        buffers_exhausted: counters.buffers_exhausted.get(),
        connections: counters.connections.get(),
        connections_opened: counters.connections_opened.get(),
        connections_refused: counters.connections_refused.get(),
        connections_bad: counters.connections_bad.get(),
        connections_slow: counters.connections_slow.get(),
        links_up: counters.links_up.get(),
        peer_bytes_dropped: counters.peer_bytes_dropped.get(),
        notes_dropped: counters.notes_dropped.get(),
        syncs: counters.sync_us.count(),
        sync_us_mean: mean(&counters.sync_us),
        write_bytes: counters.write_bytes.sum.get(),
        batch_frames_mean: mean(&counters.batch_frames),
        snapshot_us_max: counters.snapshot_us_max.get(),
        requests_slow: counters.requests_slow.get(),
        sync_us: histogram_row(&counters.sync_us),
        batch_frames: histogram_row(&counters.batch_frames),
    }
}

fn request_rows(gathered: &Gathered) -> Vec<RequestRow> {
    let latencies = gathered.latencies();
    let rows = latencies.iter().map(|(&(family, kind), histogram)| RequestRow {
        family,
        kind,
        duration_us: histogram_row(histogram),
    });
    rows.collect()
}

fn histogram_row(histogram: &Histogram) -> HistogramRow {
    let mut steps: Vec<u64> = histogram.buckets.iter().map(|step| step.get()).collect();
    steps.truncate(steps.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
    HistogramRow { steps, sum: histogram.sum.get() }
}

fn millis(d: Duration) -> u64 {
    u64::try_from(d.as_millis()).unwrap_or(u64::MAX)
}
