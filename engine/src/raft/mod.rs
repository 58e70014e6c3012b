//! Raft for one group: messages in, outputs out. Commands are opaque bytes.
//!
//! [`Raft`] owns the term, the vote, the log and the role. It does no I/O: each call fills an
//! [`Output`] with records for the caller to append to the write-ahead log (WAL) and messages to
//! send. It reads no clock: the caller passes `now`, and [`Raft::deadline`] says when the next tick
//! is due. All randomness derives from one seed.
//!
//! # How it works
//!
//! *Batching.* In each event loop iteration, the caller passes in its inputs ([`Raft::on_message`],
//! [`Raft::propose`], ...) and then calls [`Raft::flush`], which batches the proposals into one WAL
//! record and one message per follower. The leader writes to its disk in parallel with the
//! followers, so only the durable part of its own log counts towards a commit.
//!
//! *Election.* When a follower's randomized election timeout expires, it runs a pre-vote before the
//! real election, so that a partitioned node does not depose the leader when it returns. A replica
//! neither votes nor campaigns during the *stickiness period* after a leader's last message. The
//! same period follows a restart, because the replica may have heard from a leader just before it
//! stopped. A leader that does not hear from a majority for the maximum election timeout steps
//! down. A term and a vote are durable before they are announced.
//!
//! *Replication.* The leader probes each follower, streams entries to it, or sends it a snapshot:
//! see [`progress`]. Messages may be lost, duplicated and reordered. A heartbeat carries the index
//! of the last entry sent. A follower that lacks that entry rejects the heartbeat, which reveals
//! the loss. A rejection includes an index and a term, which let both sides skip entries that
//! cannot match.
//!
//! *Commit.* A leader commits by counting replicas only for entries of its own term. Earlier
//! entries are committed with them (figure 8 of the paper), so a new leader starts its term with an
//! empty entry.
//!
//! *Membership.* A configuration is a log entry that takes effect when it is appended
//! ([`configuration`]). Each change affects one replica ([`change`]). A learner receives the log
//! but is not part of any quorum. Every replica answers a candidate, even an unknown one, because
//! the replica may lack the change that added the candidate. The candidate decides which votes
//! count, by node and incarnation. A learner campaigns in only one case: a candidate considers it a
//! voter, and the learner refused the vote because its own log is newer. If elected, the learner
//! leads only until its first entry is committed.
//!
//! *Reads.* A leader's messages carry a timestamp from its own clock, and each reply echoes the
//! newest one. The newest timestamp that a majority has echoed, [`Raft::confirmed_at`], is the last
//! time at which the leader is known to have led. The lease lasts from then for the stickiness
//! period, less a margin for clock drift. ReadIndex waits until that timestamp reaches the read's
//! arrival time. See [`Raft::read`].
//!
//! *Leader stickiness.* Nodes may have different election timeouts, so the stickiness period is
//! replicated in the configuration entry. It is the minimum election timeout of the leader that set
//! it. A replica with that entry honours the period, even after a restart, and only replicas known
//! to have the entry count towards a lease. See [`reads`].
//!
//! *Durability* is tracked by WAL position: see `durability.rs`.
//!
//! # Invariants
//!
//! - Election safety (at most one leader per term), log matching and leader completeness hold.
//! - Committed entries are never truncated. A follower acknowledges an index only when it is
//!   durable and matches the leader's log.
//! - A leader that has sent `TimeoutNow` serves no more lease reads in that term.
//! - Each role owns its state: for example, only a leader has follower progress.
//! - Every wait has a timeout.
//! - The log is the only record of the group's membership.
//!
//! # Not implemented
//!
//! - Reading old entries back from the WAL. A follower that needs entries which are no longer in
//!   memory gets a snapshot, even if a few megabytes of log would be enough.
//! - Announcing a commit immediately. Followers learn the commit index from the next append or
//!   heartbeat. They apply entries later, but each write saves a message.
//! - Measuring clock drift. This module assumes that it is at most 10 %.
//!
//! # Sources
//!
//! Ongaro and Ousterhout, In Search of an Understandable Consensus Algorithm, 2014. Ongaro,
//! Consensus: Bridging Theory and Practice, 2014: 3.10 (transfer), 4 (membership), 6.4 (reads), 9.6
//! (pre-vote). etcd-io/raft for the design of the interface and of follower progress.

pub mod change;
mod clock;
mod conflict;
pub mod configuration;
mod durability;
mod election;
mod follow;
mod fork;
mod lead;
mod log;
mod output;
mod pauses;
mod persistent;
pub mod progress;
mod quiet;
mod reads;
mod reverted;
mod role;
mod send;
mod snapshot;

#[cfg(test)]
mod tests;

pub use change::{ChangeError, MemberChange};
pub use configuration::{Configuration, Member, Suffrage};
pub use log::{CHUNK_BYTES, Log};
pub use output::{
    AppendRange, Body, Event, Hold, Install, Outgoing, Output, Persist, SnapshotPiece,
};
pub use persistent::{PersistentState, RestoreError};
pub use progress::{LeftBehind, Progress};
pub use quiet::Quiet;
pub use reads::{Read, ReadMode};

use crate::ids::{GroupId, Incarnation, Index, NodeId, Position, Term};
use crate::level::Level;
use crate::limits;
use crate::time::{Duration, Elapsed, Time};
use alloc::vec::Vec;
use clock::Clock;
use configuration::VoterSet;
use durability::Durability;
use pauses::Pause;
use role::{Follower, Role};
use wire::peer;
use wire::random::Random;

/// A replica's startup settings.
#[derive(Clone, Debug)]
pub struct RaftConfig {
    /// The id of the Raft group.
    pub group: GroupId,
    /// This node's id.
    pub node: NodeId,
    /// The id that distinguishes this replica from earlier replicas of the group on the same node.
    /// It normally equals the data directory's incarnation, but a replica created to join an
    /// existing group gets a new one.
    pub incarnation: Incarnation,
    /// The group's initial members, or [`Configuration::UNKNOWN`] for a replica that joins later.
    pub initial_members: Configuration,
    /// The shortest time without a leader after which a follower campaigns.
    pub election_timeout_min: Duration,
    /// The longest time without a leader after which a follower campaigns.
    pub election_timeout_max: Duration,
    /// The heartbeat interval. It is at most half of the minimum election timeout.
    pub heartbeat: Duration,
    /// The mechanism that makes reads linearizable.
    pub reads: ReadMode,
    /// Whether this node is the group's preferred first leader.
    pub preference: Preference,
    /// The maximum bytes of entries in one message. Every member's WAL must accept that much in one
    /// append.
    pub append_bytes_max: usize,
    /// The maximum bytes of uncommitted entries. A single entry may exceed it.
    pub uncommitted_bytes_max: usize,
    /// The highest feature level that this build supports. The replica ignores an append that
    /// raises the group's level above it.
    pub level_max: Level,
    /// The random seed, which must differ at each start.
    pub seed: u64,
}

/// Whether this node is preferred as the first leader of a new Raft group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Preference {
    /// The node campaigns as soon as a majority is connected.
    Preferred,
    /// The node waits for its election timeout.
    Ordinary,
}

/// A message from a peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Message<'a> {
    /// Asks for a vote.
    Vote(peer::Vote),
    /// The reply to a vote request.
    VoteReply(peer::VoteReply),
    /// Entries, or a heartbeat.
    Append(peer::Append<'a>),
    /// The reply to an append.
    AppendReply(peer::AppendReply),
    /// A piece of a snapshot.
    Snapshot(peer::Snapshot<'a>),
    /// The reply to a snapshot piece.
    SnapshotReply(peer::SnapshotReply),
    /// Asks this node to campaign.
    TimeoutNow(peer::TimeoutNow),
}

/// A replica's Raft role.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleName {
    /// Follows a leader, or waits for one.
    Follower,
    /// The replica is running a pre-vote, to learn whether it could win an election.
    PreCandidate,
    /// The replica is requesting votes in an election.
    Candidate,
    /// Leads the group.
    Leader,
}

impl RoleName {
    /// The role's display name.
    pub fn as_str(self) -> &'static str {
        match self {
            RoleName::Follower => "follower",
            RoleName::PreCandidate => "pre-candidate",
            RoleName::Candidate => "candidate",
            RoleName::Leader => "leader",
        }
    }
}

/// The reason why a proposal was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refused {
    /// This replica is not the leader.
    #[error("this replica is not the shard's leader")]
    NotLeader,
    /// The limit on uncommitted bytes is reached, or a leadership transfer is in progress.
    #[error("the shard cannot accept more entries right now; try again")]
    Busy,
}

/// The Raft state of one replica of one group.
#[cfg_attr(test, derive(Clone))]
pub struct Raft {
    group: GroupId,
    node: NodeId,
    incarnation: Incarnation,
    election_timeout_min: Duration,
    election_timeout_max: Duration,
    heartbeat: Duration,
    level_max: Level,
    reads: ReadMode,
    preference: Preference,
    random: Random,
    clock: Clock,
    term: Term,
    vote: Option<NodeId>,
    log: Log,
    commit: Index,
    applied: Index,
    /// The last index included in this replica's newest snapshot.
    snapshot: Index,
    durability: Durability,
    role: Role,
    /// The end of the stickiness period. Until then a leader's lease may depend on this replica not
    /// voting.
    sticky_until: Time,
    /// The current election timeout, randomized again for each campaign.
    election_timeout: Duration,
    campaign_at: Time,
    /// The index and term of a fully received snapshot that is being saved and restored.
    installing: Option<(Index, Term)>,
    /// The entries after this index stay in memory, because a shard split still needs them.
    split_needs_after: Option<Index>,
    /// True if the log may have lost its last entries, and no entry records that yet. See
    /// [`Raft::suspect_loss`].
    may_have_lost: bool,
    /// The pause that this replica suspects, and that no entry records yet. See `pauses.rs`.
    pause: Option<Pause>,
    /// The leader that lacks committed entries of this replica. See `conflict.rs`.
    conflict: Option<NodeId>,
    /// The last term in which a second leader was reported.
    second_leader_term: Term,
    /// True if this replica must not lead. See [`Raft::set_barred`].
    is_barred: bool,
    /// True if another replica should win an election. See [`Raft::set_reluctant`].
    is_reluctant: bool,
    /// The connected peers.
    links: Vec<NodeId>,
    /// The term and leader last reported in an `Event::Leader`.
    reported: (Term, Option<NodeId>),
    /// The latest time that the caller has passed in.
    now: Time,
    limits: Limits,
}

/// Returns how long a replica refuses votes after a leader's message: the longer of the
/// configuration's stickiness period and `own`, the replica's minimum election timeout.
fn stickiness(own: Duration, agreed: &Configuration) -> Duration {
    own.max(agreed.stickiness())
}

/// Returns the restored log. If the log starts at index 1, `initial_members` becomes the
/// configuration before its first entry.
fn restored_log(restored: PersistentState, initial_members: Configuration) -> Log {
    let mut log = restored.log;
    if log.first_index() == Index::ZERO.next() {
        log.init_configuration(initial_members);
    }
    log
}

/// Returns the replica's random number generator. Replicas that get the same seed still draw
/// different timeouts.
fn replica_random(config: &RaftConfig) -> Random {
    let place = (u64::from(config.group.0) << 32) | u64::from(config.node.0);
    Random::new(config.seed ^ place.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Returns true if a restarted node may vote immediately: its term is zero and its log is empty, so
/// it has never followed a leader. Any other node must wait, because a leader's lease may still
/// rely on it not voting.
fn may_vote_at_once(term: Term, last: Index) -> bool {
    term == Term::ZERO && last == Index::ZERO
}

/// The per-group limits from [`crate::limits`], in bytes except for `learner_lag`, which counts
/// entries. Tests use smaller values.
#[derive(Clone, Copy)]
struct Limits {
    /// The maximum bytes of uncommitted client entries. The leader's internal entries may use
    /// `uncommitted_own` bytes more.
    uncommitted: usize,
    uncommitted_own: usize,
    log_kept: usize,
    log_pinned: usize,
    log_tail: Option<usize>,
    in_flight: usize,
    append: usize,
    piece: usize,
    piece_bytes_in_flight: usize,
    learner_lag: u64,
}

/// At most `1 / OWN_SHARE_DIVISOR` of the limit on uncommitted bytes is reserved for the leader's
/// internal entries.
const OWN_SHARE_DIVISOR: usize = 8;

const LIMITS: Limits = Limits {
    uncommitted: limits::UNCOMMITTED_BYTES_MAX,
    uncommitted_own: limits::UNCOMMITTED_INTERNAL_BYTES_MAX,
    log_kept: limits::LOG_KEPT_BYTES_MAX,
    log_pinned: limits::LOG_PINNED_BYTES_MAX,
    log_tail: None,
    in_flight: limits::IN_FLIGHT_BYTES_MAX,
    append: limits::APPEND_BYTES_MAX,
    piece: limits::SNAPSHOT_PIECE_BYTES_MAX,
    piece_bytes_in_flight: limits::SNAPSHOT_IN_FLIGHT_BYTES_MAX,
    learner_lag: limits::LEARNER_LAG_ENTRIES_MAX,
};

impl Limits {
    /// The limits for a group whose WALs accept `append_max` bytes per append and `uncommitted_max`
    /// uncommitted bytes.
    fn of(append_max: usize, uncommitted_max: usize) -> Limits {
        let most = (LIMITS.uncommitted + LIMITS.uncommitted_own).min(uncommitted_max);
        let own = LIMITS.uncommitted_own.min(most / OWN_SHARE_DIVISOR);
        Limits {
            append: LIMITS.append.min(append_max),
            uncommitted: most - own,
            uncommitted_own: own,
            ..LIMITS
        }
    }
}

impl Raft {
    /// Creates a replica from its restored state.
    pub fn new(config: RaftConfig, restored: PersistentState, now: Time) -> Raft {
        assert!(config.election_timeout_min <= config.election_timeout_max);
        assert!(config.heartbeat > Duration::ZERO);
        assert!(
            config.heartbeat * 2 <= config.election_timeout_min,
            "a lost heartbeat is survived"
        );
        restored.check().expect("the caller checked what it restored");

        let mut random = replica_random(&config);
        let election_timeout = election::draw_timeout(
            &mut random,
            config.election_timeout_min,
            config.election_timeout_max,
        );

        let restored_term = restored.term;
        let PersistentState { vote, commit, applied, snapshot, .. } = restored;
        let log = restored_log(restored, config.initial_members);
        let knows_members = *log.configuration() != Configuration::UNKNOWN;
        assert!(knows_members || snapshot == Index::ZERO, "a snapshot names the members");

        // If a log entry has a later term than the stored one, the stored vote does not apply to
        // that term.
        let term = restored_term.max(log.last_term());
        let vote = if term == restored_term { vote } else { None };

        let mut raft = Raft {
            group: config.group,
            node: config.node,
            incarnation: config.incarnation,
            election_timeout_min: config.election_timeout_min,
            election_timeout_max: config.election_timeout_max,
            heartbeat: config.heartbeat,
            level_max: config.level_max,
            reads: config.reads,
            preference: config.preference,
            random,
            clock: Clock::new(log.last_time(), now),
            term,
            vote,
            durability: Durability::new(log.last_index()),
            log,
            commit,
            applied,
            snapshot,
            role: Role::Follower(Follower::new(None, commit)),
            sticky_until: now,
            election_timeout,
            campaign_at: now,
            installing: None,
            split_needs_after: None,
            may_have_lost: false,
            pause: Some(Pause::from_start(now)),
            conflict: None,
            second_leader_term: Term::ZERO,
            is_barred: false,
            is_reluctant: false,
            links: Vec::new(),
            reported: (Term::ZERO, None),
            now,
            limits: Limits::of(config.append_bytes_max, config.uncommitted_bytes_max),
        };
        raft.delay_first_vote_and_campaign();
        raft
    }

    /// Sets the times from which a replica that has just started may vote and campaign.
    ///
    /// A replica that has never known a leader (term zero, empty log) may vote immediately. Any
    /// other replica first refuses votes for one stickiness period, as if it had just heard from a
    /// leader. It may have replied to a leader just before the restart, and that leader's read
    /// lease relies on it not voting.
    fn delay_first_vote_and_campaign(&mut self) {
        let is_new = may_vote_at_once(self.term, self.log.last_index());
        let vote_delay = if is_new { Duration::ZERO } else { self.stickiness() };
        self.sticky_until = self.now + vote_delay;

        // A sole voter needs no election timeout, but still waits for `vote_delay`. The previous
        // leader may have just removed itself from the group, and may still serve reads under its
        // lease.
        let configuration = self.configuration();
        let is_sole_voter = *configuration != Configuration::UNKNOWN
            && configuration.voters().all(|voter| voter.node == self.node);
        let campaign_delay = if is_sole_voter { vote_delay } else { self.campaign_delay() };
        self.campaign_at = self.now + campaign_delay;
    }

    /// Reports that the restored log may lack its last entries, although they were durable. If this
    /// replica next leads as the sole voter, its first entry records that, because no other replica
    /// is sure to have them.
    pub fn suspect_loss(&mut self) {
        self.may_have_lost = true;
    }

    /// True if a suspected loss has yet to be recorded in the log.
    pub fn has_unrecorded_loss(&self) -> bool {
        self.may_have_lost && self.configuration().voters().all(|it| it.node == self.node)
    }

    /// Replaces [`RaftConfig::append_bytes_max`] and [`RaftConfig::uncommitted_bytes_max`].
    pub fn set_limits(&mut self, append_bytes_max: usize, uncommitted_bytes_max: usize) {
        let Limits { log_pinned, log_tail, .. } = self.limits;
        self.limits =
            Limits { log_pinned, log_tail, ..Limits::of(append_bytes_max, uncommitted_bytes_max) };
    }

    /// Limits the log that a leader keeps in memory for a responsive follower. A follower that lags
    /// further gets a snapshot.
    ///
    /// With a `tail`, the log is *long*: it is also kept for a follower that is silent for as long
    /// as a restart takes. Any replica then keeps that many bytes of large entries, so that a
    /// change of leader causes no snapshot.
    pub fn set_log_limit(&mut self, bytes: u64, tail: Option<usize>) {
        self.limits.log_tail = tail;
        self.limits.log_pinned = (bytes as usize).max(limits::LOG_PINNED_BYTES_MIN);
    }

    /// Handles expired timers. Call it no later than [`Raft::deadline`], and then call
    /// [`Raft::flush`] to send the resulting messages.
    pub fn on_tick(&mut self, now: Time, out: &mut Output) {
        self.advance(now);

        if self.is_leader() {
            self.tick_leader(out);
        } else if now >= self.campaigns_at() {
            self.on_election_timeout(now, out);
        }

        self.report_leader(out);
        self.check();
    }

    /// Starts a pre-vote. If this replica cannot become leader now, only restarts the timer.
    fn on_election_timeout(&mut self, now: Time, out: &mut Output) {
        if !self.may_campaign() {
            self.campaign_at = now + self.election_timeout;
            match &mut self.role {
                Role::Follower(follower) => follower.leader = None,
                // This is a learner whose campaign (see `must_campaign_as_learner`) has timed out.
                // A learner does not retry by itself, so become a follower again.
                _ => self.become_follower(self.term, None),
            }
        } else if self.installing.is_some() {
            // A replica must not become leader while it installs a snapshot.
            self.campaign_at = now + self.election_timeout;
        } else {
            self.start_pre_vote(out);
        }
    }

    /// The time by which [`Raft::on_tick`] must be called.
    pub fn deadline(&self) -> Time {
        match &self.role {
            Role::Leader(leader) => self.deadline_leader(leader),
            _ => self.campaigns_at(),
        }
    }

    /// Handles a peer's message. Messages may be delayed, lost or duplicated, but must be
    /// authentic.
    pub fn on_message(&mut self, now: Time, from: NodeId, message: Message<'_>, out: &mut Output) {
        self.advance(now);
        assert!(from != self.node, "nobody sends to itself");

        match message {
            Message::Vote(m) => self.on_vote(from, &m, out),
            Message::VoteReply(m) => self.on_vote_reply(from, &m, out),
            Message::Append(m) => self.on_append(from, &m, out),
            Message::AppendReply(m) => self.on_append_reply(from, &m, out),
            Message::Snapshot(m) => self.on_snapshot(from, &m, out),
            Message::SnapshotReply(m) => self.on_snapshot_reply(from, &m, out),
            Message::TimeoutNow(m) => self.on_timeout_now(from, &m, out),
        }

        self.report_leader(out);
        self.check();
    }

    /// Reports that a peer has connected or reconnected. Messages in flight may have been lost.
    pub fn on_peer_up(&mut self, now: Time, peer: NodeId, out: &mut Output) {
        self.advance(now);
        self.links.retain(|node| *node != peer);
        self.links.push(peer);
        self.reprobe(peer);

        // The preferred leader of a new group campaigns as soon as a majority is connected.
        let is_preferred = self.preference == Preference::Preferred;
        if is_preferred && self.never_led() && self.may_campaign() && self.is_majority_linked() {
            self.start_pre_vote(out);
        }

        self.report_leader(out);
        self.check();
    }

    /// Reports that a peer has disconnected.
    pub fn on_peer_down(&mut self, now: Time, peer: NodeId) {
        self.advance(now);
        self.links.retain(|node| *node != peer);
        self.reprobe(peer);
    }

    /// Returns the stickiness period: how long this replica refuses votes after a leader's message.
    /// It is the longer of the period in the group's configuration and this replica's minimum
    /// election timeout.
    fn stickiness(&self) -> Duration {
        stickiness(self.election_timeout_min, self.configuration())
    }

    /// The time from a leader's last message until this replica campaigns. A replica must not
    /// campaign sooner than it would vote, so the random timeout is shifted to a range that starts
    /// at the stickiness period.
    fn campaign_delay(&self) -> Duration {
        let delay = self.election_timeout + (self.stickiness() - self.election_timeout_min);
        if self.is_reluctant { delay + self.election_timeout_max } else { delay }
    }

    /// The time of the next campaign, which is never within the stickiness period.
    fn campaigns_at(&self) -> Time {
        self.campaign_at.max(self.sticky_until)
    }

    /// Ends a loop iteration. A leader emits new entries to the WAL and to each follower that can
    /// accept them. A follower emits its pending replies.
    pub fn flush(&mut self, now: Time, out: &mut Output) {
        self.advance(now);

        match self.role {
            Role::Leader(_) => {
                self.expire_offer();
                self.flush_leader(out);
            }
            Role::Follower(_) => {
                self.expire_partial_snapshot();
                self.flush_follower(out);
            }
            Role::PreCandidate(_) | Role::Candidate(_) => {}
        }

        self.report_leader(out);
        self.check();
    }

    /// Reports that all records of the last [`Output::persist`] are in WAL batches up to
    /// `position`.
    pub fn on_appended(&mut self, position: Position) {
        assert!(position > Position::ZERO, "what is appended is in a batch");
        self.durability.on_appended(position);
    }

    /// Reports that all WAL batches up to `position` are durable.
    pub fn on_synced(&mut self, now: Time, position: Position, out: &mut Output) {
        self.advance(now);
        self.durability.on_synced(position);

        match &mut self.role {
            Role::Leader(_) => self.advance_commit(out),
            Role::Candidate(_) => self.count_own_vote(out),
            Role::Follower(follower) => {
                let index = self.durability.durable().min(follower.last_matching);
                follower.due.acknowledge |= index > follower.acknowledged;
            }
            Role::PreCandidate(_) => {}
        }

        self.report_leader(out);
        self.check();
    }

    /// Whether this replica has emitted WAL records that are not durable yet.
    pub fn awaits_sync(&self) -> bool {
        self.durability.awaits_sync()
    }

    /// Reports that a local snapshot at `index` and its WAL record are durable. The WAL no longer
    /// needs the entries up to `index`.
    pub fn snapshot_made(&mut self, index: Index, term: Term) {
        assert!(index <= self.applied, "a snapshot has only applied entries");
        if let Some(there) = self.log.term_at(index) {
            assert_eq!(there, term, "a snapshot and the log agree");
        }
        self.snapshot = self.snapshot.max(index);
    }

    /// Raises the group's replicated clock to at least `time`, which comes from the snapshot just
    /// restored.
    pub fn raise_time(&mut self, time: Elapsed) {
        self.log.raise_time(time);
        self.clock.follow(self.now, self.log.last_time());
    }

    /// This replica's reading of the group's replicated clock.
    pub fn clock(&self, now: Time) -> Elapsed {
        self.clock.read(now)
    }

    /// The local time at which the replicated clock reaches `elapsed`.
    pub fn clock_moment(&self, elapsed: Elapsed) -> Time {
        self.clock.moment(elapsed)
    }

    /// The highest index known to be committed.
    pub fn commit(&self) -> Index {
        self.commit
    }

    /// Returns this replica's current term.
    pub fn term(&self) -> Term {
        self.term
    }

    /// The highest feature level that this replica supports.
    pub fn level_max(&self) -> Level {
        self.level_max
    }

    /// Returns the id of this replica's Raft group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// This replica's incarnation.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The newest configuration in the log. [`Raft::change_in_flight`] says whether it is
    /// committed.
    pub fn configuration(&self) -> &Configuration {
        self.log.configuration()
    }

    /// Returns the log index of the newest configuration entry, or `None` once that entry is known
    /// to be committed.
    pub fn change_in_flight(&self) -> Option<Index> {
        Some(self.log.configuration_index()).filter(|index| *index > self.commit)
    }

    /// Returns this replica's current Raft role.
    pub fn role(&self) -> RoleName {
        match self.role {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// The current leader, if known.
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(_) => Some(self.node),
            Role::Follower(follower) => follower.leader,
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Whether this replica leads.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The log in memory.
    pub fn log(&self) -> &Log {
        &self.log
    }

    /// The index of the oldest log entry that is still in memory.
    pub fn first_index(&self) -> Index {
        self.log.first_index()
    }

    /// The last index of the log. It decreases when a leader steps down with unflushed proposals,
    /// and when a follower truncates its log.
    pub fn last_index(&self) -> Index {
        self.log.last_index()
    }

    /// The highest log index that is durable on this replica.
    pub fn durable(&self) -> Index {
        self.durability.durable()
    }

    /// The highest log index that this replica has applied.
    pub fn applied(&self) -> Index {
        self.applied
    }

    /// The index of this replica's newest snapshot; zero if there is none.
    #[cfg(test)]
    pub fn snapshot_index(&self) -> Index {
        self.snapshot
    }

    /// The replication progress of each follower. Empty unless this replica is the leader.
    pub fn progress(&self) -> &[Progress] {
        match &self.role {
            Role::Leader(leader) => &leader.followers,
            _ => &[],
        }
    }

    /// Asserts the invariants that hold between any two inputs.
    fn check(&self) {
        let last = self.log.last_index();
        assert!(self.snapshot <= self.applied, "a snapshot has only applied entries");
        assert!(self.applied <= self.commit, "only what is committed is applied");
        assert!(self.commit <= last, "committed entries are in the log");
        assert!(self.log.first_index() <= self.applied.next(), "what is not applied is in memory");
        assert!(self.log.last_term() <= self.term, "no entry is of a term to come");
        assert!(self.durability.durable() <= self.durability.emitted(), "durable implies emitted");
        assert!(self.durability.emitted() <= last, "emitted entries are in the log");

        match &self.role {
            Role::Follower(follower) => follower.check(last),
            Role::PreCandidate(_) => assert!(self.installing.is_none(), "no install in progress"),
            Role::Candidate(_) => assert_eq!(self.vote, Some(self.node), "it votes for itself"),
            Role::Leader(leader) => leader.check(last),
        }
    }

    fn advance(&mut self, now: Time) {
        assert!(now >= self.now, "time does not go back");
        self.now = now;
    }

    fn is_voter(&self) -> bool {
        self.configuration().is_voter(self.node, self.incarnation)
    }

    /// Whether this replica is the only voter.
    fn is_sole_voter(&self) -> bool {
        self.configuration().majority() == 1 && self.is_voter()
    }

    /// Whether this replica and its connected peers include a majority of the voters.
    fn is_majority_linked(&self) -> bool {
        let is_linked = |m: &&Member| m.node == self.node || self.links.contains(&m.node);
        self.configuration().voters().filter(is_linked).count() >= self.configuration().majority()
    }

    fn never_led(&self) -> bool {
        let waits = match &self.role {
            Role::Follower(f) => f.leader.is_none(),
            Role::PreCandidate(_) => true,
            Role::Candidate(_) | Role::Leader(_) => false,
        };
        waits && self.term == Term::ZERO && self.log.last_index() == Index::ZERO
    }

    fn report_leader(&mut self, out: &mut Output) {
        let term = self.term;
        let leader = self.leader();
        if (term, leader) != self.reported {
            self.reported = (term, leader);
            out.events.push(Event::Leader { term, leader });
        }
    }
}
