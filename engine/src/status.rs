//! An engine's status for operators and metrics: plain data, collected on request.

use crate::ids::{GroupId, Index, NodeId, Term};
use crate::raft::{Member, ReadMode};
use crate::time::{Duration, Elapsed};
pub use crate::wal::WalStatus;
use alloc::vec::Vec;

/// The state of one engine.
#[derive(Clone, PartialEq, Debug)]
pub struct EngineStatus {
    /// The engine's number within its node, starting at 0.
    pub engine: u32,
    /// The engine's measurements, and its verdict on itself.
    pub health: crate::health::Report,
    /// The milliseconds by which the node's wall clock is ahead of the majority's, if they differ.
    pub clock_ahead_ms: Option<i64>,
    /// The status of each replica on this engine.
    pub groups: Vec<GroupStatus>,
    /// The number of Raft groups whose replica on this engine is missing, or does not yet have the
    /// role that the placement assigns to it. On a new node, the engine that runs the meta shard
    /// counts one more until the node has registered its `Profile` with the meta shard.
    pub lacking: usize,
    /// The state of the WAL.
    pub wal: WalStatus,
    /// The progress of verifying the engine's files.
    pub scrub: ScrubStatus,
    /// The whole node's use of memory and disk space.
    pub room: alloc::boxed::Box<crate::budget::node::Room>,
    /// The size to which resident memory limits the node's cache for now, in bytes.
    pub shrunk_cache_bytes: Option<u64>,
    /// The number of open client connections.
    pub connections: u32,
    /// True if the engine has run out of client connection slots, while another voting node has
    /// room.
    pub should_offload_clients: bool,
    /// The links to the other nodes.
    pub peers: Vec<LinkStatus>,
    /// The read mode in effect. While clock drift is detected, it is ReadIndex regardless of the
    /// configuration.
    pub reads: ReadMode,
    /// The latency of each kind of request that was answered.
    pub latencies: Vec<(wire::Kind, Latency)>,
    /// The requests that were refused for lack of room, for every reason.
    pub refusals: Vec<RefusalStatus>,
    /// The state and counters of access control.
    pub access: AccessStatus,
    /// The shard layout, as far as this engine knows it.
    pub layout: wire::layout::Layout,
    /// The connected clients that assume a fixed shard count, and so cannot adapt to a shard split.
    pub fixed_clients: Vec<FixedClient>,
}

/// The progress of verifying an engine's WAL and snapshots in the background.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ScrubStatus {
    /// The time since the last pass ended, or `None` if none has ended since the start.
    pub last_pass: Option<Duration>,
    /// The number of damaged files that were found since the start.
    pub damaged: u64,
    /// True until all of those files are replaced.
    pub is_repairing: bool,
}

/// A set of connections with the same client name and host, whose clients assume a fixed shard
/// count and so cannot adapt to a shard split.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FixedClient {
    /// The client name in the connections' hellos.
    pub name: alloc::string::String,
    /// The clients' IP address, or empty if it is unknown.
    pub address: alloc::string::String,
    /// The number of connections.
    pub connections: u32,
}

/// The status of an engine's access control. The counters start at 0 when the engine is opened.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AccessStatus {
    /// The version of the policy that the engine enforces.
    pub policy_version: u64,
    /// The time since the engine last heard from the meta shard's leader, or since startup if it
    /// has heard nothing. Only the engine that is responsible for the meta shard sets this field.
    pub policy_silence: Option<Duration>,
    /// True from startup until the engine has the current access policy. Meanwhile it accepts no
    /// credential.
    pub awaits_policy: bool,
    /// The clients that recently connected without a credential.
    pub anonymous: Vec<crate::anonymous::AnonymousClient>,
    /// The number of open connections with a credential.
    pub authenticated: u32,
    /// The number of connections that were refused or closed because their credential was not
    /// valid.
    pub credentials_refused: u64,
    /// The number of requests that were refused for lacking a permission, or for using another
    /// principal's session.
    pub denials: u64,
    /// The numbers of connections and requests that were refused because a quota was reached.
    pub quota_refusals: QuotaRefusals,
}

/// The requests that were refused for lack of room, for one reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RefusalStatus {
    /// The slug of an error code, `share` or `node-busy`.
    pub reason: &'static str,
    /// The number of refusals since startup.
    pub count: u64,
    /// The time since the last refusal, if there was one.
    pub since_last: Option<Duration>,
}

/// The number of refusals caused by each kind of quota.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct QuotaRefusals {
    /// Refusals caused by the connection quota.
    pub connections: u64,
    /// Refusals caused by the quota of requests per second.
    pub requests: u64,
    /// Refusals caused by the quota of bytes per second.
    pub bytes: u64,
    /// Refusals caused by the lock quota.
    pub locks: u64,
    /// Refusals caused by the waiter quota.
    pub waiters: u64,
    /// Refusals because a tenant had used up its share of a shared table.
    pub shares: u64,
}

/// A histogram of request latencies, in microseconds. Each is measured from the event loop
/// iteration that received the request to the iteration that answered it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Latency {
    /// Bucket `i` counts latencies from `2^(i-1)` to below `2^i`. The last bucket has no upper
    /// bound.
    pub buckets: [u64; 32],
    /// The sum of all latencies.
    pub sum: u64,
}

/// An engine's view of another node.
#[derive(Clone, PartialEq, Debug)]
pub struct LinkStatus {
    /// The other node's id.
    pub node: NodeId,
    /// True if the link to the node is established.
    pub linked: bool,
    /// The failure detector's suspicion level, `-log10(p)`, where `p` is the probability that a
    /// live node stays silent as long as this one has. For example, 3 means a probability of 1 in
    /// 1,000.
    pub phi: f64,
    /// The last measured round-trip time.
    pub round_trip: Option<Duration>,
    /// How much faster the peer's clock runs than the local clock, in parts per million.
    pub drift_ppm: Option<i64>,
}

/// The state of one group's replica.
#[derive(Clone, PartialEq, Debug)]
pub struct GroupStatus {
    /// The group; 0 is the meta group, shard s is group s + 1.
    pub group: GroupId,
    /// "leader", "candidate", "pre-candidate" or "follower".
    pub role: &'static str,
    /// The replica's current Raft term.
    pub term: Term,
    /// The leader, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// The preferred leader.
    pub preferred: NodeId,
    /// The reason why this replica leads in place of the preferred one, if it does.
    pub leader_reason: Option<crate::health::Reason>,
    /// The time since a majority last confirmed this replica as leader. `None` unless the replica
    /// is the leader and has committed an entry in its term.
    pub confirmed: Option<Duration>,
    /// The time without replies from a majority after which a leader steps down.
    pub quorum_timeout: Duration,
    /// True if the replica has caught up with its group's commit index at least once since it was
    /// opened.
    pub has_caught_up: bool,
    /// True from the decision to give up leadership until the next leader is known.
    pub awaits_new_leader: bool,
    /// True if this replica belongs to the new shard of a split, and is still copying the state of
    /// the shard being split. The new shard may not exist yet, so having no leader is normal.
    pub is_forming: bool,
    /// The phase of a split: "serving", "frozen", "clearing" or "sweeping".
    pub split_phase: &'static str,
    /// The bytes of snapshot and log that the child shard's replica on this node is known to be
    /// missing. Set only while the shard prepares a split.
    pub split_backlog_bytes: Option<u64>,
    /// The voting nodes whose replica of the child shard has not caught up yet. Set only on the
    /// leader of a shard that is preparing a split.
    pub split_waits_for: Vec<NodeId>,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The highest index applied.
    pub applied: Index,
    /// The first index still in the log.
    pub first_index: Index,
    /// The last index in the log.
    pub last_index: Index,
    /// The highest log index that is durable on this replica.
    pub durable: Index,
    /// The group's members, as far as this replica knows.
    pub members: Vec<Member>,
    /// True if the configuration in [`GroupStatus::members`] is not committed yet.
    pub changing: bool,
    /// The nodes that should have a voting replica, according to the placement.
    pub wanted: Vec<NodeId>,
    /// The nodes that should have a non-voting replica, according to the placement.
    pub observers: Vec<NodeId>,
    /// The log index at which this replica last compared its state hash with other replicas; zero
    /// before the first comparison.
    pub checked: Index,
    /// The nodes whose replica's state hash differed from the majority's at its last state check.
    pub diverged: Vec<NodeId>,
    /// The leader that lacks committed entries of this replica, if there is one.
    pub conflict: Option<NodeId>,
    /// The leader's view of the other replicas. Empty unless this replica is the leader.
    pub peers: Vec<PeerStatus>,
    /// The counters of cross-shard deadlock detection.
    pub deadlocks: DeadlockCounts,
    /// The near caches of this shard. Only the leader tracks them.
    pub near_cache: NearCacheStatus,
    /// The pages of message bodies.
    pub pages: PagesStatus,
    /// The sizes and counters of the state machine.
    pub machine: MachineStatus,
}

impl GroupStatus {
    /// True if the replica is a leader that can serve: it has committed an entry in its term, and a
    /// majority has recently confirmed its leadership.
    pub fn serves(&self) -> bool {
        self.confirmed.is_some_and(|ago| ago <= self.quorum_timeout)
    }

    /// True if a follower is healthy: it has replied recently, is in the `Replicate` state, and its
    /// node is not sick.
    pub fn is_follower_healthy(&self, peer: &PeerStatus) -> bool {
        let heard = peer.silent.is_some_and(|silent| silent <= self.quorum_timeout * 2);
        heard && peer.state == "replicate" && !peer.is_sick
    }
}

/// A follower, as its leader sees it.
#[derive(Clone, PartialEq, Debug)]
pub struct PeerStatus {
    /// The follower's node id.
    pub node: NodeId,
    /// The highest index known to be durable on the follower.
    pub match_index: Index,
    /// The next index to send.
    pub next_index: Index,
    /// "probe", "replicate" or "snapshot". It is "absent" if the node reports that it has no such
    /// replica, and "left-behind" while it gets only heartbeats because it is sick.
    pub state: &'static str,
    /// The time since the follower's last reply.
    pub silent: Option<Duration>,
    /// True if the follower's node reports that it is sick.
    pub is_sick: bool,
}

/// A replica's counters of cross-shard deadlock detection, since it was created.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DeadlockCounts {
    /// The number of probes that the replica has sent.
    pub probes: u64,
    /// The number of waits that the replica has proposed to abort.
    pub broken: u64,
}

/// The number and total duration of ended lock grants, or of ended waits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DurationTotals {
    /// The number of grants or waits that have ended.
    pub count: u64,
    /// The total duration of the ended grants or waits.
    pub lasted: Duration,
}

impl DurationTotals {
    /// A count and a duration of zero.
    pub const NONE: DurationTotals = DurationTotals { count: 0, lasted: Duration::ZERO };

    /// Counts a grant or wait that has ended. If its start is unknown (zero), it adds no duration.
    pub fn add(&mut self, since: Elapsed, until: Elapsed) {
        self.count += 1;
        self.lasted += if since == Elapsed::ZERO { Duration::ZERO } else { until.since(since) };
    }
}

/// The state and counters of a shard's near caches.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NearCacheStatus {
    /// The number of registered near caches.
    pub near_caches: u64,
    /// The number of entries that near caches hold.
    pub cached_entries: u64,
    /// The number of completed key invalidations since the replica was created. An invalidation is
    /// complete when no near cache can serve the key any more. It counts once, whether many writes
    /// waited for it or none.
    pub drops: u64,
    /// The total duration of the invalidations counted in `drops`. Writes of a key wait while it is
    /// being invalidated.
    pub waited: Duration,
    /// The longest duration of an invalidation counted in `drops`.
    pub waited_max: Duration,
    /// The number of times that a near cache was allowed to keep an entry.
    pub granted: u64,
    /// The number of times that a near cache was not allowed to keep an entry, because the entry is
    /// written more often than read.
    pub withheld: u64,
    /// The number of invalidations issued to near caches.
    pub invalidations: u64,
    /// The number of invalidations that were acknowledged.
    pub acknowledged: u64,
    /// The number of invalidations that were not acknowledged before the near cache's lease
    /// expired.
    pub timed_out: u64,
    /// The numeric id of the last near cache that failed to acknowledge an invalidation in time.
    pub late_near_cache: Option<u64>,
    /// The number of requests to near caches to give up an entry that they own.
    pub recalls: u64,
    /// The total time for which cache writes were blocked after this replica won elections. A new
    /// leader blocks them until near caches have dropped the entries that earlier leaders allowed
    /// them to keep.
    pub closed: Duration,
}

/// The sizes and counters of a replica's sealed pages of message bodies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PagesStatus {
    /// The size of the pages in memory, in bytes.
    pub memory_bytes: u64,
    /// The size of the page files, in bytes.
    pub file_bytes: u64,
    /// The number of pages that must be fetched from other replicas, because their files are
    /// missing or damaged.
    pub lacking: u64,
    /// The number of messages that were removed because no replica could read their page, since the
    /// shard was created.
    pub messages_lost: u64,
    /// The number of page file reads since startup.
    pub loads: u64,
}

/// The sizes and counters of a state machine.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MachineStatus {
    /// The number of live sessions.
    pub sessions: u64,
    /// The number of locks that are held, or that still have other state.
    pub locks: u64,
    /// The number of current lock grants.
    pub lock_grants: u64,
    /// The number of callers that wait for a lock.
    pub lock_waiters: u64,
    /// The number of lock grants whose lease has expired since startup.
    pub lock_leases_expired: u64,
    /// The number of acquires that were refused because of a deadlock since startup.
    pub lock_deadlocks: u64,
    /// The number and total duration of the lock grants that have ended since startup.
    pub lock_holds: DurationTotals,
    /// The number and total duration of the lock waits that have ended since startup.
    pub lock_waits: DurationTotals,
    /// The number of queues.
    pub queues: u64,
    /// The number of messages that are ready for delivery.
    pub messages_ready: u64,
    /// The number of messages that are delivered but not yet acknowledged.
    pub messages_in_flight: u64,
    /// The number of delayed messages.
    pub messages_delayed: u64,
    /// The number of dead-lettered messages.
    pub messages_dead: u64,
    /// The number of acknowledged messages that are retained.
    pub messages_retained: u64,
    /// The size of all message bodies, in bytes.
    pub message_bytes: u64,
    /// The counters of message events since the start.
    pub message_totals: wire::queues::Totals,
    /// The accounted memory of the queues' rows, in bytes.
    pub queue_memory: u64,
    /// The number of partitions that have stopped delivering because of their circuit breaker or
    /// their dead letters.
    pub queues_halted: u64,
    /// The number of cache entries.
    pub cache_entries: u64,
    /// The size of the cache entries, in bytes.
    pub cache_bytes: u64,
    /// The shard's limits after lending and borrowing, in bytes.
    pub limits: crate::budget::PerResource<u64>,
    /// Cache entries evicted since the start.
    pub evictions: u64,
    /// Cache hits since the start.
    pub cache_hits: u64,
    /// The number of cache misses since the start.
    pub cache_misses: u64,
    /// The number of cache entries that near caches own.
    pub entries_owned: u64,
    /// Write-backs of owned entries since the start.
    pub write_backs: u64,
    /// The number of owned entries that their near caches did not give up in time, since startup.
    pub entries_lost: u64,
    /// The estimated cache hits under the current eviction policy and under the alternative one.
    pub shadow: ShadowStatus,
    /// The number of namespaces in which the eviction policy `auto` has chosen LRU.
    pub auto_lru: u64,
}

/// Hit counts that compare the cache's current eviction policy with the one that is not in use.
/// They are estimated from a sample of the keys. They cover the reads since the current leader
/// first found the cache full.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShadowStatus {
    /// The number of reads, counting hits and misses.
    pub reads: u64,
    /// The hits under the current eviction policy.
    pub hits: u64,
    /// The estimated number of hits under the eviction policy that is not in use.
    pub other_hits: u64,
}
