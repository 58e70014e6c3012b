//! A fast path for idle replicas, which exchange only heartbeats.
//!
//! Visiting 1,000 idle groups 20 times per second each is expensive. So an idle replica is
//! *suspended*, and a small [`Quiet`] value sends heartbeats, answers them and counts the replies
//! in its place. The `Quiet` values of all groups are stored next to each other.
//!
//! Before the replica gets any other input, [`Raft::wake`] brings it up to date. A follower learns
//! of the last heartbeat, and a leader of each follower's last reply. To the replica, that is as if
//! the earlier messages had been lost.
//!
//! # Invariants
//!
//! - The replica gets no requests or inputs between [`Raft::quiet`] and [`Raft::wake`].
//! - The fast path replies exactly as the replica would, because the whole log is durable,
//!   committed and applied.

use super::Raft;
use super::follow::ACKNOWLEDGED;
use super::progress::ProgressState;
use super::role::{Follower, Leader, Role};
use crate::ids::{GroupId, Incarnation, Index, NodeId, Term};
use crate::limits::VOTERS_MAX;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use core::cmp::Reverse;
use wire::peer::{Append, AppendReply};

/// The heartbeat state of a suspended replica.
pub enum Quiet {
    /// The replica is a follower.
    Follows(QuietFollower),
    /// The replica is the leader.
    Leads(QuietLeader),
}

/// The state with which a suspended follower answers heartbeats.
pub struct QuietFollower {
    leader: NodeId,
    /// The end of this follower's log. The leader's log ends at the same entry.
    log: LogEnd,
    incarnation: Incarnation,
    /// The newest timestamp received from the leader.
    stamp_to_echo: u64,
    heard_at: Option<Time>,
    campaign_delay: Duration,
    campaign_at: Time,
}

/// The state with which a suspended leader sends heartbeats and counts the replies.
pub struct QuietLeader {
    log: LogEnd,
    /// The newest timestamp that the leader has put on a message to its followers.
    last_stamp: Time,
    heartbeat_at: Time,
    heartbeat: Duration,
    followers: Vec<Replies>,
    /// The number of followers that form a majority together with the leader.
    followers_needed: usize,
    /// The leader steps down if a majority has not replied for this long.
    quorum_timeout: Duration,
    /// The time at which the leader steps down, unless a majority replies before then.
    step_down_at: Time,
    /// The send time of the newest heartbeat that a majority has acknowledged while the replica was
    /// suspended, or zero if there is none yet.
    pub(super) confirmed_while_quiet: Time,
}

/// The index and term of a group's last entry, and the leader's term.
#[derive(Clone, Copy)]
struct LogEnd {
    group: GroupId,
    term: Term,
    index: Index,
    index_term: Term,
}

/// A suspended leader's record of one follower's heartbeat replies.
struct Replies {
    node: NodeId,
    incarnation: Incarnation,
    /// True for a voter. A learner's replies do not count towards the quorum.
    is_voter: bool,
    echoed: u64,
    heard_at: Option<Time>,
}

impl Quiet {
    /// The time by which the replica must be woken, because its election timeout or quorum timeout
    /// expires.
    pub fn deadline(&self) -> Time {
        match self {
            Quiet::Follows(quiet) => quiet.campaign_at,
            Quiet::Leads(quiet) => quiet.step_down_at,
        }
    }
}

impl QuietFollower {
    /// Answers a heartbeat in place of the suspended replica. Returns `None` for any other append,
    /// for which the caller must wake the replica.
    pub fn on_append(&mut self, now: Time, from: NodeId, m: &Append<'_>) -> Option<AppendReply> {
        let LogEnd { term, index, index_term, .. } = self.log;
        let is_from_leader = from == self.leader && Term(m.term) == term;
        let starts_at_log_end = Index(m.prev_index) == index && Term(m.prev_term) == index_term;
        let brings_nothing_new = m.count == 0 && m.entries.is_empty() && Index(m.commit) <= index;
        let is_idle_heartbeat = is_from_leader && starts_at_log_end && brings_nothing_new;
        if !is_idle_heartbeat {
            return None;
        }

        self.stamp_to_echo = self.stamp_to_echo.max(m.sent_at);
        self.heard_at = Some(now);
        self.campaign_at = now + self.campaign_delay;

        // Acknowledge the heartbeat. The leader reads `index_term` only in a rejection.
        Some(AppendReply {
            term: term.0,
            index: index.0,
            index_term: 0,
            sent_at: self.stamp_to_echo,
            incarnation: self.incarnation.0,
            reject: ACKNOWLEDGED,
        })
    }
}

impl QuietLeader {
    /// Returns the id of the Raft group.
    pub fn group(&self) -> GroupId {
        self.log.group
    }

    /// The time of a follower's last reply, if it has replied during the suspension.
    pub fn heard_at(&self, node: NodeId) -> Option<Time> {
        self.followers.iter().find(|it| it.node == node)?.heard_at
    }

    /// The time at which the next heartbeats are due.
    pub fn beat_at(&self) -> Time {
        self.heartbeat_at
    }

    /// Returns the next heartbeat and its recipients.
    pub fn beat(&mut self, now: Time) -> (Append<'static>, impl Iterator<Item = NodeId>) {
        self.last_stamp = now.max(self.last_stamp + Duration::from_nanos(1));
        self.heartbeat_at = super::lead::next_heartbeat_at(now, self.heartbeat);

        let LogEnd { term, index, index_term, .. } = self.log;
        let heartbeat = Append {
            term: term.0,
            prev_index: index.0,
            prev_term: index_term.0,
            commit: index.0,
            sent_at: self.last_stamp.0,
            count: 0,
            entries: &[],
        };
        (heartbeat, self.followers.iter().map(|follower| follower.node))
    }

    /// Counts a heartbeat reply. Returns false for any other reply, which the replica itself must
    /// handle.
    pub fn on_reply(&mut self, now: Time, from: NodeId, m: &AppendReply) -> bool {
        let Some(follower) = self.followers.iter_mut().find(|it| it.node == from) else {
            return false;
        };
        let is_same_incarnation = follower.incarnation == Incarnation(m.incarnation);
        let acknowledges_log_end = m.reject == ACKNOWLEDGED
            && Term(m.term) == self.log.term
            && Index(m.index) == self.log.index;
        let echoes_sent_stamp = Time(m.sent_at) <= self.last_stamp;
        let is_heartbeat_reply = is_same_incarnation && acknowledges_log_end && echoes_sent_stamp;
        if !is_heartbeat_reply {
            return false;
        }

        follower.echoed = follower.echoed.max(m.sent_at);
        follower.heard_at = Some(now);
        if !follower.is_voter {
            return true;
        }

        // A voter's reply may complete a majority, which postpones the leader's stepping down.
        self.confirmed_while_quiet = self.newest_stamp_echoed_by_majority();
        let deadline = quorum_lost_at(self.confirmed_while_quiet, self.quorum_timeout);
        self.step_down_at = self.step_down_at.max(deadline);
        true
    }

    /// Returns the newest timestamp that a majority has echoed. With the leader's own vote, that
    /// takes `followers_needed` followers.
    #[inline]
    fn newest_stamp_echoed_by_majority(&self) -> Time {
        let mut echoes = [0; VOTERS_MAX];
        let voters = self.followers.iter().filter(|it| it.is_voter);
        for (echo, voter) in echoes.iter_mut().zip(voters) {
            *echo = voter.echoed;
        }
        echoes.sort_unstable_by_key(|echo| Reverse(*echo));
        assert!(self.followers_needed > 0, "a sole voter gets no voter's reply");
        assert!(self.followers_needed <= self.followers.len(), "there are enough followers");

        Time(echoes[self.followers_needed - 1])
    }
}

/// Returns the time at which a leader must step down, given that a majority last confirmed its
/// leadership at `confirmed`.
pub(super) fn quorum_lost_at(confirmed: Time, quorum_timeout: Duration) -> Time {
    confirmed + quorum_timeout + Duration::from_nanos(1)
}

impl Raft {
    /// Returns the heartbeat state with which this replica can be suspended, or `None` if it has
    /// work in progress.
    pub fn quiet(&self) -> Option<Quiet> {
        let index = self.log.last_index();
        let at_rest = [self.commit, self.applied, self.durability.durable()] == [index; 3];
        let is_busy = self.durability.awaits_sync() || self.installing.is_some();
        if !at_rest || is_busy || self.conflict.is_some() || self.pause.is_some() {
            return None;
        }

        let log =
            LogEnd { group: self.group, term: self.term, index, index_term: self.log.last_term() };
        match &self.role {
            Role::Follower(follower) => self.quiet_follower(follower, log).map(Quiet::Follows),
            Role::Leader(leader) => self.quiet_leader(leader, log).map(Quiet::Leads),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    fn quiet_follower(&self, follower: &Follower, log: LogEnd) -> Option<QuietFollower> {
        let leader = follower.leader?;
        let is_acknowledged = follower.last_matching == log.index
            && follower.acknowledged == log.index
            && follower.due.is_nothing();
        if !is_acknowledged || follower.receiving.is_some() {
            return None;
        }

        Some(QuietFollower {
            leader,
            log,
            incarnation: self.incarnation,
            stamp_to_echo: follower.stamp_to_echo,
            heard_at: None,
            campaign_delay: self.campaign_delay(),
            campaign_at: self.campaign_at,
        })
    }

    /// Returns the small state that sends heartbeats and counts their replies while this leader is
    /// suspended, or `None` if the leader has anything else to do.
    fn quiet_leader(&self, leader: &Leader, log: LogEnd) -> Option<QuietLeader> {
        let has_entry_of_term = leader.term_first_index <= log.index;
        let is_serving_snapshot = leader.offer.is_some() || leader.snapshot_asked_at.is_some();
        let has_work = leader.is_heartbeat_due || leader.transfer.is_some() || is_serving_snapshot;
        let all_caught_up = leader.followers.iter().all(|follower| {
            follower.state == ProgressState::Replicate
                && follower.matched == log.index
                && follower.next == log.index.next()
        });
        let may_suspend = self.is_voter() && has_entry_of_term && all_caught_up && !has_work;
        if !may_suspend {
            return None;
        }

        let followers = leader.followers.iter().map(|follower| Replies {
            node: follower.node,
            incarnation: follower.incarnation,
            is_voter: follower.is_voter(),
            echoed: follower.echoed.map_or(0, |at| at.0),
            heard_at: None,
        });

        // The leader is part of each majority. A sole voter needs no follower, and so never loses
        // its quorum.
        let followers_needed = self.configuration().majority() - 1;
        Some(QuietLeader {
            log,
            last_stamp: leader.last_stamp,
            heartbeat_at: leader.heartbeat_at,
            heartbeat: self.heartbeat,
            followers: followers.collect(),
            followers_needed,
            confirmed_while_quiet: Time::ZERO,
            quorum_timeout: self.election_timeout_max,
            step_down_at: if followers_needed == 0 {
                Time::MAX
            } else {
                self.quorum_lost_at(leader)
            },
        })
    }

    /// Like [`Raft::lease_until`], but for a leader that is suspended because its group is idle.
    #[cfg(any(test, feature = "simulator"))]
    pub fn quiet_lease_until(&self, quiet: &QuietLeader) -> Option<Time> {
        self.lease_from(self.leased_at().map(|at| at.max(quiet.confirmed_while_quiet)))
    }

    /// Resumes the replica, updating it with the heartbeats or replies received during the
    /// suspension.
    pub fn wake(&mut self, quiet: Quiet) {
        match (quiet, &mut self.role) {
            (Quiet::Follows(quiet), Role::Follower(follower)) => {
                follower.stamp_to_echo = quiet.stamp_to_echo;

                // The last heartbeat restarts the timers that keep it from voting and campaigning.
                if let Some(heard_at) = quiet.heard_at {
                    self.sticky_until = heard_at + self.stickiness();
                    self.campaign_at = heard_at + self.campaign_delay();
                }
            }
            (Quiet::Leads(quiet), Role::Leader(leader)) => {
                leader.last_stamp = quiet.last_stamp;
                leader.heartbeat_at = quiet.heartbeat_at;

                // Apply each follower's last reply, as if the earlier ones had been lost.
                for (follower, replies) in leader.followers.iter_mut().zip(&quiet.followers) {
                    assert_eq!(follower.node, replies.node, "the members did not change meanwhile");
                    if let Some(heard_at) = replies.heard_at {
                        follower.on_echo(heard_at, replies.echoed, quiet.last_stamp);
                    }
                }
                self.update_confirmation();
            }
            _ => panic!("a suspended replica keeps its role"),
        }
    }
}
