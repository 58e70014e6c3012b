//! The Raft roles, and the state that is specific to each.

use super::configuration::VoterSet;
use super::progress::Progress;
use crate::ids::{Index, NodeId, Term};
use crate::time::Time;
use alloc::vec::Vec;

#[cfg_attr(test, derive(Clone))]
pub(super) enum Role {
    Follower(Follower),
    /// Runs a pre-vote, without incrementing the term.
    PreCandidate(Tally),
    /// The replica is requesting votes to become leader of its current term.
    Candidate(Candidate),
    Leader(Leader),
}

/// The state of a replica that follows a leader, or waits for one.
#[cfg_attr(test, derive(Clone))]
pub(super) struct Follower {
    pub leader: Option<NodeId>,
    /// The last index known to match the leader's log. It is at least the commit index, because
    /// every leader has the committed entries.
    pub last_matching: Index,
    /// The newest timestamp received from this leader, which the follower echoes in its replies.
    pub stamp_to_echo: u64,
    /// The last index that was acknowledged to this leader.
    pub acknowledged: Index,
    pub due: Answer,
    pub receiving: Option<Receiving>,
}

/// The replies to send to the leader at the next flush.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Answer {
    pub acknowledge: bool,
    /// A rejection, with the index and term that the leader should probe next.
    pub reject: Option<(Index, Term)>,
    /// A snapshot's index, and the number of its bytes received so far.
    pub snapshot_progress: Option<(Index, u64)>,
}

impl Answer {
    pub fn is_nothing(&self) -> bool {
        !self.acknowledge && self.reject.is_none() && self.snapshot_progress.is_none()
    }
}

/// The progress of a snapshot that is being received in pieces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Receiving {
    pub index: Index,
    pub term: Term,
    pub total: u64,
    pub received: u64,
    /// The arrival time of the most recent piece.
    pub last_piece_at: Time,
}

impl Follower {
    pub fn new(leader: Option<NodeId>, commit: Index) -> Follower {
        Follower {
            leader,
            last_matching: commit,
            stamp_to_echo: 0,
            acknowledged: Index::ZERO,
            due: Answer::default(),
            receiving: None,
        }
    }

    /// Asserts the follower's invariants. `last` is the log's last index.
    pub fn check(&self, last: Index) {
        assert!(self.last_matching <= last, "what agrees with the leader's log is here");
        assert!(self.acknowledged <= self.last_matching, "nothing else is acknowledged");
        if let Some(receiving) = &self.receiving {
            assert!(receiving.received <= receiving.total, "pieces stay within the snapshot");
        }
    }
}

/// The votes granted so far.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    pub granted: VoterSet,
}

#[cfg_attr(test, derive(Clone))]
pub(super) struct Candidate {
    pub tally: Tally,
}

#[cfg_attr(test, derive(Clone))]
pub(super) struct Leader {
    /// The other members, in the order of their ids.
    pub followers: Vec<Progress>,
    /// The index of the term's first entry. Once that entry is committed, so are all earlier ones.
    pub term_first_index: Index,
    /// The time of the election, or of the change that ended this leader's time as the sole voter.
    /// The quorum timeout counts from no earlier than this.
    pub quorum_needed_since: Time,
    /// The newest leader timestamp that a majority has echoed in its replies.
    pub confirmed: Option<Time>,
    /// A log index at or after the entry that set the stickiness period, for which followers refuse
    /// to vote. A follower's replies count towards the lease only once its match index has reached
    /// this index, because it may use a shorter period until then.
    pub stickiness_index: Index,
    /// Like `confirmed`, but counts only the followers whose match index has reached
    /// `stickiness_index`. The leader lease is based on this time.
    pub confirmed_for_lease: Option<Time>,
    /// The newest timestamp issued. Timestamps come from this node's clock, and strictly increase.
    pub last_stamp: Time,
    /// The time at which the next round of heartbeats is due.
    pub heartbeat_at: Time,
    /// True if the next flush must send a round of heartbeats.
    pub is_heartbeat_due: bool,
    /// True once this leader has sent `TimeoutNow`. Voters may then elect the transfer's target
    /// even if they have just heard from this leader. The messages may be delayed for any length of
    /// time, so the lease is unsafe for the rest of the term.
    pub lease_given_up: bool,
    pub transfer: Option<Transfer>,
    pub offer: Option<Offer>,
    /// The time at which Raft asked its caller to create a snapshot. `None` if no such request is
    /// outstanding.
    pub snapshot_asked_at: Option<Time>,
    /// The index of the snapshot being created. Its recipients will need the entries after that
    /// index.
    pub snapshot_begun_index: Option<Index>,
}

/// A leadership transfer in progress.
#[derive(Clone, Copy)]
pub(super) struct Transfer {
    pub to: NodeId,
    pub expires_at: Time,
    pub asked: bool,
}

/// A snapshot that the leader has available to send to followers.
#[derive(Clone, Copy)]
pub(super) struct Offer {
    pub index: Index,
    pub term: Term,
    pub total: u64,
    /// The last time at which a follower needed this snapshot.
    pub needed_at: Time,
}

impl Leader {
    /// Issues a timestamp that is greater than all earlier ones.
    pub fn take_stamp(&mut self, now: Time) -> Time {
        let stamp = self.next_stamp(now);
        assert!(stamp > self.last_stamp, "no stamp is given out twice");
        self.last_stamp = stamp;
        stamp
    }

    /// Asserts the leader's invariants. `last` is the log's last index.
    pub fn check(&self, last: Index) {
        assert!(self.term_first_index <= last, "a term begins with an entry");
        assert!(self.stickiness_index <= last, "the stickiness entry is in the log");
        assert!(self.confirmed <= Some(self.last_stamp), "no echo is newer than what was sent");

        for follower in &self.followers {
            assert!(follower.matched < follower.next, "what is matched is not sent again");
            assert!(follower.matched <= last, "a match index is within the log");
        }
    }

    /// A lower bound on the next timestamp.
    pub fn next_stamp(&self, now: Time) -> Time {
        now.max(Time(self.last_stamp.0 + 1))
    }
}
