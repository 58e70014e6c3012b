//! The leader's record of each follower's replication progress.
//!
//! ```text
//!              agrees                     rejects, link down
//!   Probe ----------------> Replicate ----------------------> Probe
//!     |                         |                               ^
//!     |  next is gone from the log                              | the snapshot is installed,
//!     +-----------> Snapshot <--+                               | or the link is down
//!                      +----------------------------------------+
//! ```
//!
//! A new leader optimistically starts each follower in `Replicate`. A newly added member starts in
//! `Probe`.

use super::configuration::{Member, Suffrage};
use crate::ids::{Incarnation, Index, NodeId};
use crate::time::{Duration, Time};

/// The number of consecutive "no such replica" replies after which the leader believes them. The
/// first probe can arrive before the replica is created.
const ABSENT_AFTER: u8 = 3;

/// The replication progress of one follower.
///
/// Invariant: `matched < next`, and `matched` never falls, unless the follower has lost entries
/// (`reverted.rs`).
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The follower.
    pub node: NodeId,
    /// The incarnation with which this follower joined.
    pub(super) incarnation: Incarnation,
    /// Voter or learner.
    pub suffrage: Suffrage,
    /// The match index: up to here, the follower's log is durable and matches the leader's.
    pub matched: Index,
    /// The index of the next entry to send.
    pub next: Index,
    /// The replication state.
    pub state: ProgressState,
    /// In the `Replicate` state, the entries in flight are those after index
    /// `max(sent_after, matched)`.
    pub(super) sent_after: Index,
    /// The newest leader timestamp that the follower has echoed.
    pub echoed: Option<Time>,
    /// The time of the follower's last reply.
    pub heard_at: Option<Time>,
    /// The time at which `matched` last rose, or else of the first reply over the current
    /// connection.
    pub(super) advanced_at: Option<Time>,
    /// A rejection from the follower is ignored if it answers a message sent before this time. The
    /// leader raises it when it changes what it sends, for example after a rejection. Messages
    /// already in flight will be rejected for the same reason, and must not restart the probing.
    pub(super) stale_before: Time,
    /// The number of consecutive "no such replica" replies from the follower's node.
    pub(super) absences: u8,
    /// The value of `matched` when a rejection last raised `stale_before`. Any later rejection must
    /// still have this index.
    pub(super) matched_at_rejection: Index,
    /// True if the follower has lost entries that it acknowledged, and is to be replaced.
    pub(super) is_reverted: bool,
    /// True if the follower has said that it must not lead.
    pub(super) is_barred: bool,
    /// True while earlier messages to the follower wait for its link.
    pub(super) is_queued: bool,
    /// The reason why the follower is left behind, if it is.
    pub left_behind: Option<LeftBehind>,
}

/// The reason why a leader sends a follower only heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeftBehind {
    /// The follower cannot store entries now. The log is kept for it.
    Stalled,
    /// The follower has no room for a larger state. The log is not kept for it, so it catches up
    /// from a snapshot, whose size it can check.
    Full,
}

/// A follower's replication state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgressState {
    /// The last matching index is unknown. The leader searches for it with one append at a time.
    Probe(Due),
    /// New entries are pipelined, without waiting for replies.
    Replicate,
    /// The follower needs entries that are no longer in memory, so it gets a snapshot.
    Snapshot(Sending),
}

/// The point at which the next message to a follower must be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Due {
    /// The message is sent at the next flush.
    Now,
    /// The message is sent at the next flush. It repeats the entry at which the logs seem to match,
    /// so that the follower can compare it (`conflict.rs`).
    NowWithEntry,
    /// The message is sent with the next heartbeat.
    Later,
}

/// The progress of a snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sending {
    /// The follower is waiting for a snapshot to be created.
    Wanted,
    /// The snapshot is being sent in pieces.
    Pieces {
        /// The last index included in the snapshot.
        index: Index,
        /// The number of bytes that the follower has acknowledged.
        received: u64,
        /// The number of bytes sent so far.
        sent: u64,
        /// The time at which the snapshot transfer last advanced or was resumed.
        moved_at: Time,
        /// The leader's knowledge of where the follower is.
        flow: Flow,
    },
}

/// A leader's knowledge of the offset at which a follower needs the next piece. To learn it, the
/// leader sends an empty piece, which arrives after all others. So no piece is sent again unless
/// it is known to be lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flow {
    /// The offset is unknown, and the next flush asks for it.
    Unknown,
    /// The leader has asked, and asks again with each heartbeat.
    Asked,
    /// The offset is known, and pieces are sent.
    Open,
}

impl Progress {
    pub(super) fn new(member: &Member, next: Index) -> Progress {
        Progress {
            node: member.node,
            incarnation: member.incarnation,
            suffrage: member.suffrage,
            matched: Index::ZERO,
            next,
            state: ProgressState::Replicate,
            sent_after: next.prev(),
            echoed: None,
            heard_at: None,
            advanced_at: None,
            stale_before: Time::ZERO,
            absences: 0,
            matched_at_rejection: Index::ZERO,
            is_reverted: false,
            is_barred: false,
            is_queued: false,
            left_behind: None,
        }
    }

    /// The progress of a newly added member, which starts in `Probe`. `stamp` is the newest
    /// timestamp that the leader has put in a message. A reply that echoes `stamp` or an older
    /// timestamp is stale: it answers a message sent to an earlier replica on the same node.
    pub(super) fn joining(member: &Member, next: Index, stamp: Time) -> Progress {
        let stale_before = stamp + Duration::from_nanos(1);
        Progress {
            state: ProgressState::Probe(Due::Now),
            stale_before,
            ..Progress::new(member, next)
        }
    }

    /// Counts a "no such replica" reply, unless it is stale.
    pub(super) fn on_absent(&mut self, sent_at: Time) {
        if sent_at >= self.stale_before {
            self.absences = self.absences.saturating_add(1);
        }
    }

    /// True if the follower's node has replied "no such replica" `ABSENT_AFTER` times in a row, or
    /// the follower is reverted. The follower then no longer counts as reachable, however recently
    /// it acknowledged entries.
    pub fn is_absent(&self) -> bool {
        self.absences >= ABSENT_AFTER || self.is_reverted
    }

    /// True if the follower is waiting for a snapshot or receiving one.
    pub(super) fn needs_snapshot(&self) -> bool {
        matches!(self.state, ProgressState::Snapshot(_))
    }

    /// True if the follower gets only heartbeats.
    #[inline]
    pub(super) fn is_held(&self) -> bool {
        self.is_queued || self.left_behind.is_some()
    }

    /// True if the follower needs a snapshot, and can take one. A snapshot costs CPU and memory,
    /// so a follower that has not replied within `timeout` gets none.
    pub(super) fn awaits_snapshot(&self, now: Time, timeout: Duration) -> bool {
        self.needs_snapshot() && self.left_behind.is_none() && self.is_heard(now, timeout)
    }

    /// The state's display name.
    pub fn state_name(&self) -> &'static str {
        match self.state {
            _ if self.is_absent() => "absent",
            _ if self.left_behind.is_some() => "left-behind",
            ProgressState::Probe(_) => "probe",
            ProgressState::Replicate => "replicate",
            ProgressState::Snapshot(_) => "snapshot",
        }
    }

    /// True if this is the progress of the same incarnation of the same node as `member`.
    pub(super) fn is_of(&self, member: &Member) -> bool {
        self.node == member.node && self.incarnation == member.incarnation
    }

    /// True for a voter, false for a learner.
    pub(super) fn is_voter(&self) -> bool {
        self.suffrage == Suffrage::Voter
    }

    /// Returns the time since the follower's last reply. If it has never replied, returns the time
    /// since `stale_before`, which is set when the follower is added.
    pub fn silence(&self, now: Time) -> Duration {
        now.since(self.heard_at.unwrap_or(self.stale_before))
    }

    /// Whether the follower has replied within the last `timeout`.
    pub(super) fn is_heard(&self, now: Time, timeout: Duration) -> bool {
        self.heard_at.is_some_and(|at| at + timeout >= now)
    }

    /// Starts probing whether the logs match at the index before `next`.
    pub(super) fn probe(&mut self, next: Index, due: Due) {
        self.next = next.max(self.matched.next());
        self.state = ProgressState::Probe(due);
    }

    /// Starts pipelining entries, once the logs are known to match at the index before `next`.
    pub(super) fn replicate(&mut self) {
        assert!(self.matched < self.next, "what is matched is not sent again");
        self.sent_after = self.next.prev();
        self.state = ProgressState::Replicate;
    }

    /// Records a follower's reply. Its echoed timestamp is ignored if it is later than
    /// `stamp_last`, the latest timestamp that the leader has issued.
    pub(super) fn on_echo(&mut self, now: Time, echo: u64, stamp_last: Time) {
        self.absences = 0;

        // Store the request's send time in `echoed`, and not `now`. The reply proves only that the
        // follower still followed this leader when the request was sent. It may have moved on to
        // another leader while the reply was in transit.
        let echo = Time(echo);
        if echo > Time::ZERO && echo <= stamp_last {
            self.echoed = self.echoed.max(Some(echo));
        }

        self.heard_at = Some(now);
        self.advanced_at.get_or_insert(now);
    }

    /// Records that the follower's log is durable and matches the leader's up to `index`.
    pub(super) fn on_matched(&mut self, index: Index) {
        if index > self.matched {
            self.advanced_at = self.heard_at;
        }
        self.matched = self.matched.max(index);
        self.next = self.next.max(self.matched.next());
        assert!(self.matched >= index, "what is matched never falls");
    }
}
