//! An engine's status for operators and metrics: plain data, collected on request.

use crate::ids::{GroupId, Index, NodeId, Term};
use crate::raft::{Member, ReadMode};
use crate::time::{Duration, Elapsed};
pub use crate::wal::WalStatus;
use alloc::vec::Vec;

/// The state of one engine.
#[derive(Clone, PartialEq, Debug)]
pub struct EngineStatus {
    /// This engine, from 0.
    pub engine: u32,
    /// Its groups.
    pub groups: Vec<GroupStatus>,
    /// The number of groups in which this engine should have a replica, but has none yet or does not vote yet.
    pub lacking: usize,
    /// The state of the WAL.
    pub wal: WalStatus,
    /// Client connections.
    pub connections: u32,
    /// Whether it has run out of client connections, while another voting node has room.
    pub should_offload_clients: bool,
    /// The links to the other nodes.
    pub peers: Vec<LinkStatus>,
    /// The read mode in effect. It is ReadIndex while clocks drift, whatever is configured.
    pub reads: ReadMode,
    /// The latency of each kind of request that was answered.
    pub latencies: Vec<(wire::Kind, Latency)>,
    /// Its access control.
    pub access: AccessStatus,
    /// The shard layout, as far as it knows it.
    pub layout: wire::layout::Layout,
    /// Its connected clients that cannot follow a split.
    pub fixed_clients: Vec<FixedClient>,
}

/// The connections of clients with one name and host that do not follow splits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FixedClient {
    /// The name in their hello.
    pub name: alloc::string::String,
    /// Their IP address; empty = unknown.
    pub address: alloc::string::String,
    /// The number of connections.
    pub connections: u32,
}

/// An engine's access control. The counters start at 0 when the engine is opened.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AccessStatus {
    /// The version of the policy that the engine enforces.
    pub policy_version: u64,
    /// The time since the meta shard's leader was last heard, or since the start if it never was. Only the engine that is
    /// responsible for the meta shard reports it.
    pub policy_silence: Option<Duration>,
    /// Whether the engine has just started, and admits no credential until it has the current policy.
    pub awaits_policy: bool,
    /// The recent clients without a credential.
    pub anonymous: Vec<crate::anonymous::AnonymousClient>,
    /// Open connections with a credential.
    pub authenticated: u32,
    /// Connections that were refused or closed because their credential was not valid.
    pub credentials_refused: u64,
    /// Requests that were refused for a missing permission, or for another principal's session.
    pub denials: u64,
    /// Connections and requests that were refused at a quota.
    pub quota_refusals: QuotaRefusals,
}

/// The number of refusals at each kind of quota.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct QuotaRefusals {
    /// At the quota of connections.
    pub connections: u64,
    /// At the quota of requests a second.
    pub requests: u64,
    /// At the quota of bytes a second.
    pub bytes: u64,
    /// At the quota of locks.
    pub locks: u64,
    /// At the quota of waiters.
    pub waiters: u64,
    /// At the share of a table.
    pub shares: u64,
}

/// A histogram of the time from the iteration that received a request to the one that answered it, in microseconds.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Latency {
    /// Bucket `i` counts latencies from `2^(i-1)` to below `2^i`. The last bucket has no upper bound.
    pub buckets: [u64; 32],
    /// The sum of all latencies.
    pub sum: u64,
}

/// An engine's view of another node.
#[derive(Clone, PartialEq, Debug)]
pub struct LinkStatus {
    /// The node.
    pub node: NodeId,
    /// True if the link to the node is established.
    pub linked: bool,
    /// The failure detector's suspicion: the negative decimal logarithm of the probability that a live node is silent
    /// for this long.
    pub phi: f64,
    /// The last measured round-trip time.
    pub round_trip: Option<Duration>,
    /// The rate by which the node's clock is faster than this one's, in parts per million.
    pub drift_ppm: Option<i64>,
}

/// The state of one group's replica.
#[derive(Clone, PartialEq, Debug)]
pub struct GroupStatus {
    /// The group; 0 is the meta group, shard s is group s + 1.
    pub group: GroupId,
    /// "leader", "candidate", "pre-candidate" or "follower".
    pub role: &'static str,
    /// The term.
    pub term: Term,
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The preferred leader.
    pub preferred: NodeId,
    /// The time since a majority last confirmed this leader. `None` unless it leads and has committed an entry in its
    /// term.
    pub confirmed: Option<Duration>,
    /// The time without replies from a majority after which a leader steps down.
    pub quorum_timeout: Duration,
    /// True if the replica has caught up with its group's commit index at least once since it was opened.
    pub has_caught_up: bool,
    /// True from the decision to give up leadership until the next leader is known.
    pub awaits_new_leader: bool,
    /// True for a child's replica that its parent is still feeding. Its shard may not exist yet, and it has no leader to miss.
    pub is_forming: bool,
    /// The phase of a split: "serving", "frozen", "clearing" or "sweeping".
    pub split_phase: &'static str,
    /// While the shard prepares a split: the bytes of snapshot and log that its child on this node is known to lack.
    pub split_backlog_bytes: Option<u64>,
    /// On the leader of such a shard: the voters whose child is not ready for the cut.
    pub split_waits_for: Vec<NodeId>,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The highest index applied.
    pub applied: Index,
    /// The first index still in the log.
    pub first_index: Index,
    /// The last index in the log.
    pub last_index: Index,
    /// The highest index durable here.
    pub durable: Index,
    /// The group's members, as far as this replica knows.
    pub members: Vec<Member>,
    /// Whether the newest of [`GroupStatus::members`] is not committed yet.
    pub changing: bool,
    /// The nodes that are to have a voter.
    pub wanted: Vec<NodeId>,
    /// The nodes that are to have a non-voting replica.
    pub observers: Vec<NodeId>,
    /// The last index at which this replica compared hashes of the state; zero if it has not yet.
    pub checked: Index,
    /// The nodes whose replica had another hash than the majority at its last check.
    pub diverged: Vec<NodeId>,
    /// The other replicas, as the leader sees them; empty elsewhere.
    pub peers: Vec<PeerStatus>,
    /// The counters of cross-shard deadlock detection.
    pub deadlocks: DeadlockCounts,
    /// The near caches of this shard. Only the leader tracks them.
    pub near_cache: NearCacheStatus,
    /// The pages of message bodies.
    pub pages: PagesStatus,
    /// The contents of the state machine.
    pub machine: MachineStatus,
}

impl GroupStatus {
    /// True if the replica leads and can serve: it has committed in its term, and a majority has confirmed it recently.
    pub fn serves(&self) -> bool {
        self.confirmed.is_some_and(|ago| ago <= self.quorum_timeout)
    }

    /// True if a follower is healthy: it has replied recently, and is in the `Replicate` state.
    pub fn is_follower_healthy(&self, peer: &PeerStatus) -> bool {
        let heard = peer.silent.is_some_and(|silent| silent <= self.quorum_timeout * 2);
        heard && peer.state == "replicate"
    }
}

/// A follower, as its leader sees it.
#[derive(Clone, PartialEq, Debug)]
pub struct PeerStatus {
    /// The follower.
    pub node: NodeId,
    /// The highest index known to be durable there.
    pub match_index: Index,
    /// The next index to send.
    pub next_index: Index,
    /// "probe", "replicate", "snapshot", or "absent" if the node reports that it has no such replica.
    pub state: &'static str,
    /// The time since the follower's last reply.
    pub silent: Option<Duration>,
}

/// A replica's counters of cross-shard deadlock detection, since it was created.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DeadlockCounts {
    /// Probes that it sent.
    pub probes: u64,
    /// Waits that the replica proposed to abort.
    pub broken: u64,
}

/// The number and total duration of ended lock grants, or of ended waits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DurationTotals {
    /// The number that have ended.
    pub count: u64,
    /// Their total duration.
    pub lasted: Duration,
}

impl DurationTotals {
    /// The totals before any has ended.
    pub const NONE: DurationTotals = DurationTotals { count: 0, lasted: Duration::ZERO };

    /// Counts one that has ended. If its start is unknown (zero), it adds no duration.
    pub fn add(&mut self, since: Elapsed, until: Elapsed) {
        self.count += 1;
        self.lasted += if since == Elapsed::ZERO { Duration::ZERO } else { until.since(since) };
    }
}

/// The state and counters of a shard's near caches.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NearCacheStatus {
    /// The registered near caches.
    pub near_caches: u64,
    /// The entries that near caches hold.
    pub cached_entries: u64,
    /// Writes that went ahead after waiting for invalidations, since the replica was created.
    pub drops: u64,
    /// The total time that writes waited for invalidations.
    pub waited: Duration,
    /// The longest time that a write waited for invalidations.
    pub waited_max: Duration,
    /// Entries that near caches were allowed to keep.
    pub granted: u64,
    /// Entries that near caches were not allowed to keep, because they are written more often than read.
    pub withheld: u64,
    /// Invalidations for near caches.
    pub invalidations: u64,
    /// Invalidations that were acknowledged.
    pub acknowledged: u64,
    /// Invalidations that were not acknowledged before the near cache's lease expired.
    pub timed_out: u64,
    /// The number of the last near cache whose invalidation timed out.
    pub late_near_cache: Option<u64>,
    /// Requests to a near cache to give up an entry that it owns.
    pub recalls: u64,
    /// The total time for which cache writes were blocked after this replica's elections.
    pub closed: Duration,
}

/// A replica's sealed pages of bodies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PagesStatus {
    /// The size of the pages in memory, in bytes.
    pub memory_bytes: u64,
    /// The size of the page files, in bytes.
    pub file_bytes: u64,
    /// Pages that are in use, but are neither in memory nor on the disk.
    pub lacking: u64,
    /// Messages that were removed because no replica could read their page, since the shard was created.
    pub messages_lost: u64,
    /// Times that a file was read, since the start.
    pub loads: u64,
}

/// The sizes and counters of a state machine.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MachineStatus {
    /// Live sessions.
    pub sessions: u64,
    /// Locks that are held, or that still have other state.
    pub locks: u64,
    /// Grants of locks.
    pub lock_grants: u64,
    /// Callers that wait for a lock.
    pub lock_waiters: u64,
    /// Grants that ended with their lease, since the start.
    pub lock_leases_expired: u64,
    /// Acquires that were refused as a deadlock, since the start.
    pub lock_deadlocks: u64,
    /// Grants that have ended since the start.
    pub lock_holds: DurationTotals,
    /// Waits for locks that have ended since the start.
    pub lock_waits: DurationTotals,
    /// Queues.
    pub queues: u64,
    /// Messages that are ready.
    pub messages_ready: u64,
    /// Messages that are in flight.
    pub messages_in_flight: u64,
    /// Messages that are delayed.
    pub messages_delayed: u64,
    /// Dead letters.
    pub messages_dead: u64,
    /// Acknowledged messages that are retained.
    pub messages_retained: u64,
    /// The size of all message bodies, in bytes.
    pub message_bytes: u64,
    /// The counters of message events since the start.
    pub message_totals: wire::queues::Totals,
    /// The accounted memory of the queues' rows, in bytes.
    pub queue_memory: u64,
    /// Partitions that have stopped delivering because of their circuit breaker or their dead letters.
    pub queues_halted: u64,
    /// Cache entries.
    pub cache_entries: u64,
    /// The size of the cache entries, in bytes.
    pub cache_bytes: u64,
    /// Cache entries evicted since the start.
    pub evictions: u64,
    /// Cache hits since the start.
    pub cache_hits: u64,
    /// Cache misses since the start.
    pub cache_misses: u64,
    /// Cache entries that near caches own.
    pub entries_owned: u64,
    /// Write-backs of owned entries since the start.
    pub write_backs: u64,
    /// Owned entries that their owners did not give up in time, since the start.
    pub entries_lost: u64,
    /// A comparison with the eviction policy that is not in use.
    pub shadow: ShadowStatus,
}

/// Cache reads since the cache became full under this leader, estimated from a sample of the keys.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShadowStatus {
    /// All reads.
    pub reads: u64,
    /// The hits under the current eviction policy.
    pub hits: u64,
    /// The hits that the other eviction policy would have had.
    pub other_hits: u64,
}
