//! The state of an engine for people to look at: plain data, made on request.

use crate::ids::{GroupId, Index, NodeId, Term};
use crate::raft::{Member, ReadMode};
use crate::time::{Duration, Elapsed};
pub use crate::wal::JournalStatus;
use alloc::vec::Vec;

/// The state of one engine.
#[derive(Clone, PartialEq, Debug)]
pub struct EngineStatus {
    /// This engine, from 0.
    pub engine: u32,
    /// Its groups.
    pub groups: Vec<GroupStatus>,
    /// How many groups it is to keep and does not vote in yet.
    pub lacking: usize,
    /// Its journal.
    pub journal: JournalStatus,
    /// Client connections.
    pub connections: u32,
    /// Whether it has run out of client connections, while another voting node has room.
    pub sheds_clients: bool,
    /// Its twins on the other nodes.
    pub peers: Vec<TwinStatus>,
    /// How reads are made just now: by index while clocks drift, whatever is configured.
    pub reads: ReadMode,
    /// Of each kind of request that was answered: how long that took.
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

/// How long requests took from the turn that brought them to the one that answered them, in microseconds.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Latency {
    /// Step `i` counts those below `2^i` and not below `2^(i-1)`; the last one is open.
    pub steps: [u64; 32],
    /// All together.
    pub sum: u64,
}

/// An engine's twin on another node.
#[derive(Clone, PartialEq, Debug)]
pub struct TwinStatus {
    /// The node.
    pub node: NodeId,
    /// Whether a link to it stands.
    pub linked: bool,
    /// How surely it is dead: the negative decimal logarithm of the chance that it is not.
    pub phi: f64,
    /// How long the last word to it and back took.
    pub round_trip: Option<Duration>,
    /// By how much its clock is faster than ours, in millionths.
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
    /// Who leads, as far as this replica knows.
    pub leader: Option<NodeId>,
    /// Who leads when nothing speaks against it.
    pub preferred: NodeId,
    /// When a majority was last known to follow this leader, so long ago; nothing unless it leads and has committed
    /// in its term.
    pub confirmed: Option<Duration>,
    /// How long a majority may be silent before its leader gives up.
    pub patience: Duration,
    /// Whether it has once had all that its group had committed, since it was opened.
    pub has_caught_up: bool,
    /// Whether it is to hand over, does, or has and knows no new leader yet.
    pub awaits_heir: bool,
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
    /// Who belongs to the group, as far as this replica knows.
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
    /// What it did about transactions that wait for each other over several shards.
    pub circles: CircleCounts,
    /// Copies of its lines that near caches have, as the leader knows them; none elsewhere.
    pub copies: CopiesStatus,
    /// Where the bodies of its messages are.
    pub pages: PagesStatus,
    /// What the machine holds.
    pub machine: MachineStatus,
}

impl GroupStatus {
    /// Whether it leads and can serve: it has committed in its term, and a majority followed it just now.
    pub fn serves(&self) -> bool {
        self.confirmed.is_some_and(|ago| ago <= self.patience)
    }

    /// Whether a follower is there: it is heard, and takes the entries as they come.
    pub fn has(&self, peer: &PeerStatus) -> bool {
        let heard = peer.silent.is_some_and(|silent| silent <= self.patience * 2);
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
    /// "probe", "replicate" or "snapshot"; "absent": its node says that it keeps no such replica.
    pub state: &'static str,
    /// How long ago it was heard.
    pub silent: Option<Duration>,
}

/// What a replica did about transactions that wait for each other over several shards, since it was made.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CircleCounts {
    /// Probes that it sent.
    pub probes: u64,
    /// Waits that it proposed to end.
    pub broken: u64,
}

/// Grants of locks that are over, or waits for them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Stays {
    /// How many there were.
    pub count: u64,
    /// How long they lasted, all together.
    pub lasted: Duration,
}

impl Stays {
    /// There were none.
    pub const NONE: Stays = Stays { count: 0, lasted: Duration::ZERO };

    /// One is over. One of which nobody knows when it began counts as if it had begun just now.
    pub fn add(&mut self, since: Elapsed, until: Elapsed) {
        self.count += 1;
        self.lasted += if since == Elapsed::ZERO { Duration::ZERO } else { until.since(since) };
    }
}

/// Copies of a shard's lines that near caches have.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct CopiesStatus {
    /// Near caches that follow their copies.
    pub agents: u64,
    /// Copies that they have.
    pub copies: u64,
    /// Times that lines were written once their copies were dropped, since the replica was made.
    pub drops: u64,
    /// How long writes waited for that, all together.
    pub waited: Duration,
    /// The longest that one did.
    pub waited_max: Duration,
    /// Copies that were given out.
    pub granted: u64,
    /// Copies that were not, since their lines were written more often than asked for.
    pub withheld: u64,
    /// Times that an agent was to drop a copy.
    pub invalidations: u64,
    /// Those that it carried out.
    pub acknowledged: u64,
    /// Those that its lease did not outlast.
    pub timed_out: u64,
    /// The last agent for which writers waited so long, by its number.
    pub late_agent: Option<u64>,
    /// Times that an owner was told to give a line up.
    pub recalls: u64,
    /// How long no line was written after this replica was elected, all together.
    pub closed: Duration,
}

/// A replica's sealed pages of bodies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct PagesStatus {
    /// What those take that are in memory, in bytes.
    pub memory_bytes: u64,
    /// What their files take, in bytes.
    pub file_bytes: u64,
    /// Those that are in use and neither here nor there.
    pub lacking: u64,
    /// Messages that were removed because no replica could read their page, in the whole life of the shard.
    pub messages_lost: u64,
    /// Times that a file was read, since the start.
    pub loads: u64,
}

/// What a machine holds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct MachineStatus {
    /// Live sessions.
    pub sessions: u64,
    /// Locks that are held, or of which something remains.
    pub locks: u64,
    /// Grants of locks.
    pub lock_grants: u64,
    /// Callers that wait for a lock.
    pub lock_waiters: u64,
    /// Grants that ended with their lease, since the start.
    pub lock_leases_expired: u64,
    /// Acquires that were refused as a deadlock, since the start.
    pub lock_deadlocks: u64,
    /// Grants that are over, since the start.
    pub lock_holds: Stays,
    /// Waits for locks that are over, since the start.
    pub lock_waits: Stays,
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
    /// Acknowledged messages that are kept.
    pub messages_kept: u64,
    /// What the bodies of all messages take, in bytes.
    pub message_bytes: u64,
    /// What happened to messages, since the start.
    pub message_totals: wire::queues::Totals,
    /// What the rows of queues are counted as, in bytes.
    pub queue_memory: u64,
    /// Partitions that deliver nothing for their breaker or their dead letters.
    pub queues_halted: u64,
    /// Cache lines.
    pub lines: u64,
    /// What the lines take, in bytes.
    pub line_bytes: u64,
    /// Lines that were evicted since the start.
    pub evictions: u64,
    /// Reads of a line that was there, since the start.
    pub line_hits: u64,
    /// Reads of one that was not.
    pub line_misses: u64,
    /// Lines that agents own.
    pub lines_owned: u64,
    /// Times that an owner wrote a line back, since the start.
    pub write_backs: u64,
    /// Lines whose owners did not give them up in time, since the start.
    pub lines_lost: u64,
    /// What the other policy of eviction would have served.
    pub shadow: ShadowStatus,
}

/// Reads since room ran out under this leader, estimated from a sample of the keys.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct ShadowStatus {
    /// All of them.
    pub reads: u64,
    /// Those that found their line.
    pub hits: u64,
    /// Those that would have under the other policy.
    pub other_hits: u64,
}
