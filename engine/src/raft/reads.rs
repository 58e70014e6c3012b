//! Linearizable reads on the leader, by a lease or by ReadIndex.
//!
//! Each message from the leader carries a timestamp, which the reply echoes. A follower that echoes
//! `s` received the message at or after the leader's time `s`. It then grants no vote for a fixed
//! time, the *stickiness period*. So once a majority has echoed `s`, no other leader is elected
//! before `s + period`, provided that clocks run at nearly the same rate. The lease is 10 % shorter
//! than the period, to allow for drift.
//!
//! The leader cannot derive its followers' stickiness period from its own settings:
//!
//! 1. Node 1 has election timeouts of 3 s, nodes 2 and 3 the default. Node 1 leads, and is cut off.
//! 2. After 0.3 s node 2 is elected, and acknowledges a write.
//! 3. Going by its own setting, node 1 would serve stale reads for another 2 s.
//!
//! So the period is replicated in the log ([`Configuration::stickiness`](super::Configuration)).
//! Each leader sets it to its own minimum election timeout, if it differs. A follower counts
//! towards the lease only once it has that configuration entry on disk, because it then honours the
//! period even after a restart with other settings. A follower may lack the entry because it lags,
//! is joining, or runs a build without the feature. Unless a majority has it, there is no lease and
//! reads use ReadIndex. A later leader may safely shorten the period, because it is elected only
//! after the previous lease has ended.

use super::Raft;
use super::quiet::{QuietLeader, quorum_lost_at};
use super::role::{Leader, Role};
use crate::time::{Duration, Time};

/// The read lease is shorter than the stickiness period (the time for which followers refuse to
/// vote) by `1 / LEASE_DRIFT_DIVISOR` of that period, to allow for clock drift.
const LEASE_DRIFT_DIVISOR: u32 = 10;

/// The mechanism that makes reads linearizable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadMode {
    /// The leader answers at once while its lease is valid.
    Lease,
    /// The leader confirms its leadership with a majority before it answers (Raft thesis, section
    /// 6.4).
    ReadIndex,
}

/// Raft's decision on a linearizable read: serve it now, wait, or refuse it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read {
    /// Serve the read now, from state that is applied at least up to [`Raft::commit`].
    Ready,
    /// Wait until [`Raft::confirmed_at`] reaches this time, then proceed as for `Ready`.
    After(Time),
    /// This replica is not the leader, and cannot serve the read.
    NotLeader,
}

impl Raft {
    /// The latest local time at which a majority is known to have followed this leader. It never
    /// decreases within a term. It is `None` until an entry of the term is committed, because the
    /// leader's commit index may be stale until then.
    pub fn confirmed_at(&self) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        if !self.has_committed_in_term(leader) {
            return None;
        }
        if self.is_sole_voter() { Some(self.now) } else { leader.confirmed }
    }

    /// The time since [`Raft::confirmed_at`], taking into account replies received while the leader
    /// is suspended.
    pub fn confirmed_ago(&self, now: Time, quiet: Option<&QuietLeader>) -> Option<Duration> {
        let meanwhile = quiet.map_or(Time::ZERO, |quiet| quiet.confirmed_while_quiet);
        let at = self.confirmed_at()?.max(meanwhile);
        Some(if self.is_sole_voter() { Duration::ZERO } else { now.since(at) })
    }

    /// Returns how long a leader may go without replies from a majority before it steps down.
    pub fn quorum_timeout(&self) -> Duration {
        self.election_timeout_max
    }

    /// The time at which this leader's lease expires, if it has one.
    pub fn lease_until(&self) -> Option<Time> {
        self.lease_from(self.leased_at())
    }

    /// True if this leader has committed an entry of its term, and a majority has confirmed its
    /// leadership within the minimum election timeout.
    pub fn is_confirmed(&self, now: Time) -> bool {
        let recent = |at: Time| self.is_sole_voter() || now < at + self.election_timeout_min;
        self.confirmed_at().is_some_and(recent)
    }

    /// Like [`Raft::confirmed_at`], but counts only voters known to have the entry that set the
    /// stickiness period.
    pub(super) fn leased_at(&self) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        if self.is_sole_voter() {
            return self.confirmed_at();
        }
        leader.confirmed_for_lease.filter(|_| self.has_committed_in_term(leader))
    }

    pub(super) fn lease_from(&self, confirmed: Option<Time>) -> Option<Time> {
        let Role::Leader(leader) = &self.role else { return None };
        if self.reads != ReadMode::Lease || leader.lease_given_up {
            return None;
        }
        let lasts = self.lease_duration()?;
        confirmed.map(|at| at + lasts)
    }

    /// Returns the read lease's duration: the stickiness period (for which followers refuse to
    /// vote) minus a margin for clock drift. Returns `None` if the log sets no stickiness period.
    fn lease_duration(&self) -> Option<Duration> {
        let stickiness = self.configuration().stickiness();
        let margin = stickiness / LEASE_DRIFT_DIVISOR;
        assert!(margin <= stickiness, "the margin is within the period");
        (stickiness > Duration::ZERO).then(|| stickiness - margin)
    }

    /// Decides when a read that arrived at `now` may be served. The lease is used only if `reads`
    /// allows it. [`Read::After`] schedules a round of heartbeats for the next [`Raft::flush`], and
    /// that one round confirms all reads of the loop iteration.
    pub fn read(&mut self, now: Time, reads: ReadMode) -> Read {
        self.advance(now);
        let valid = reads == ReadMode::Lease && self.lease_until().is_some_and(|until| now < until);
        if valid || self.reads_without_quorum() {
            return Read::Ready;
        }

        let is_sole_voter = self.is_sole_voter();
        let Role::Leader(leader) = &mut self.role else { return Read::NotLeader };
        leader.is_heartbeat_due |= !is_sole_voter;

        // A sole voter needs no confirmation. Other leaders need replies to a message sent after
        // the read arrived.
        Read::After(if is_sole_voter { now } else { leader.next_stamp(now) })
    }

    /// True if reads need neither a lease nor a heartbeat round. This applies only to a sole voter
    /// that has committed an entry of its term.
    fn reads_without_quorum(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.is_sole_voter() && self.has_committed_in_term(leader)
    }

    /// Returns the later of two times: when a majority last confirmed this leader, and when the
    /// leader was elected.
    pub(super) fn heard_majority_at(&self, leader: &Leader) -> Time {
        if self.is_sole_voter() {
            self.now
        } else {
            leader.confirmed.unwrap_or(leader.quorum_needed_since).max(leader.quorum_needed_since)
        }
    }

    /// Recomputes the newest timestamps that a majority has echoed, for ReadIndex and for the
    /// lease.
    pub(super) fn update_confirmation(&mut self) {
        if self.is_sole_voter() {
            // A sole voter needs no replies, so leave `leader.confirmed` unchanged. The code below
            // would store `Time::MAX`, and the leader would then stay confirmed even after another
            // voter is added.
            return;
        }

        // Each voter contributes its newest echo, or `None` if it has none. The leader confirms
        // every timestamp itself, so it contributes `Time::MAX`, but only if it is a voter.
        let leader_if_voter = self.is_voter().then_some(Some(Time::MAX));
        let Role::Leader(leader) = &mut self.role else { return };

        let voters = leader.followers.iter().filter(|f| f.is_voter());
        let echoes = voters.map(|f| f.echoed).chain(leader_if_voter);
        let confirmed = self.log.configuration().majority_reaches(echoes);
        leader.confirmed = leader.confirmed.max(confirmed);

        // The lease relies on followers refusing votes for the whole stickiness period. So an echo
        // counts towards it only if the follower has the log entry that set this period.
        let stickiness_index = leader.stickiness_index;
        let voters = leader.followers.iter().filter(|f| f.is_voter());
        let echoes = voters.map(|f| if f.matched >= stickiness_index { f.echoed } else { None });
        let leased = self.log.configuration().majority_reaches(echoes.chain(leader_if_voter));
        leader.confirmed_for_lease = leader.confirmed_for_lease.max(leased);
        assert!(leader.confirmed_for_lease <= leader.confirmed, "a lease implies confirmation");
    }

    pub(super) fn quorum_lost_at(&self, leader: &Leader) -> Time {
        quorum_lost_at(self.heard_majority_at(leader), self.election_timeout_max)
    }
}
