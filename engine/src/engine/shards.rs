//! An engine's shards, and the schedule that selects those which a loop iteration must visit.
//!
//! An iteration skips each shard that had no input and has no timer due, so idle shards cost almost
//! nothing. All mutable access goes through the `touch` methods, which mark the shard as due.

use crate::effects::PeerOutbox;
use crate::health::Fitness;
use crate::ids::{self, GroupId, NodeId};
use crate::raft::{Message, Quiet};
use crate::shard::Shard;
use crate::status::GroupStatus;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use core::ops::Index;
use wire::Header;
use wire::peer::{Append, AppendReply};

/// The time without a new log entry after which a shard is suspended: loop iterations skip the
/// shard, and only its heartbeats are handled.
const SUSPEND_AFTER: Duration = Duration::from_millis(500);

/// The scheduling state of one shard.
struct Schedule {
    /// The time by which the engine must next process the shard. The `touch` methods set it to
    /// [`Time::ZERO`].
    due: Time,
    /// True if the shard may be waiting for a WAL sync. The `touch` methods always set this,
    /// because their caller may append to the WAL. `reschedule` then replaces it with the exact
    /// value.
    awaits_sync: bool,
    /// True if the shard is a leader with a learner that is catching up.
    has_catch_up: bool,
    /// True if the shard has background work.
    has_work: bool,
    /// The commit index at the end of the shard's last iteration. `has_new_commit` is true if that
    /// iteration raised it.
    commit: ids::Index,
    has_new_commit: bool,
    /// The log's last index.
    last_index: ids::Index,
    /// The time at which `last_index` last changed.
    last_index_at: Time,
    /// The state that handles heartbeats while the shard is suspended.
    suspension: Option<Quiet>,
}

impl Schedule {
    const NOW: Schedule = Schedule {
        due: Time::ZERO,
        awaits_sync: true,
        has_catch_up: false,
        has_work: false,
        commit: ids::Index::ZERO,
        has_new_commit: false,
        last_index: ids::Index::ZERO,
        last_index_at: Time::ZERO,
        suspension: None,
    };

    /// The time by which the engine must next process the shard.
    fn due(&self) -> Time {
        self.suspension.as_ref().map_or(self.due, |quiet| self.due.min(quiet.deadline()))
    }

    /// The time at which the shard next needs processing, or the time of a suspended leader's next
    /// heartbeat if that is earlier.
    fn wake_at(&self) -> Time {
        match &self.suspension {
            Some(Quiet::Leads(quiet)) => self.due().min(quiet.beat_at()),
            _ => self.due(),
        }
    }

    /// Marks the shard as due for processing, and resumes it if it is suspended.
    #[inline]
    fn touch(&mut self, shard: &mut Shard) {
        if let Some(quiet) = self.suspension.take() {
            shard.wake(quiet);
        }
        self.due = Time::ZERO;
        self.awaits_sync = true;
    }
}

/// An engine's shards, addressed by their position in the list.
pub(super) struct Shards {
    shards: Vec<Shard>,
    /// The scheduling state of each shard, in the same order as `shards`.
    schedules: Vec<Schedule>,
    /// Maps each group id to the position of its shard in `shards`.
    at: Vec<Option<usize>>,
}

impl Shards {
    /// Creates the list, with every shard scheduled for immediate processing.
    pub fn new(shards: Vec<Shard>) -> Shards {
        let schedules = shards.iter().map(|_| Schedule::NOW).collect();
        let mut shards = Shards { shards, schedules, at: Vec::new() };
        shards.index_positions();
        shards
    }

    /// The position of a group's shard, if the group has a replica here.
    pub fn position_of(&self, group: GroupId) -> Option<usize> {
        self.at.get(group.0 as usize).copied().flatten()
    }

    pub fn len(&self) -> usize {
        self.shards.len()
    }

    pub fn as_slice(&self) -> &[Shard] {
        &self.shards
    }

    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter()
    }

    /// The shards that are not suspended.
    pub fn awake(&self) -> impl Iterator<Item = &Shard> {
        let pairs = self.schedules.iter().zip(&self.shards);
        pairs.filter(|(schedule, _)| schedule.suspension.is_none()).map(|(_, shard)| shard)
    }

    /// Marks a shard as due for processing, and returns it for modification.
    #[inline]
    pub fn touch(&mut self, at: usize) -> &mut Shard {
        let shard = &mut self.shards[at];
        self.schedules[at].touch(shard);
        shard
    }

    /// Returns a shard without marking it as due, so that the simulator's inspection does not
    /// affect scheduling.
    #[cfg(any(test, feature = "simulator"))]
    pub fn get_untouched(&mut self, at: usize) -> &mut Shard {
        &mut self.shards[at]
    }

    /// Frees about `bytes_max` bytes at most of the logs' memory that holds no entry. That gives no
    /// shard any work, so none is resumed.
    pub fn shrink_logs(&mut self, bytes_max: usize) {
        let mut freed = 0;
        for shard in &mut self.shards {
            freed += shard.shrink_log();
            if freed >= bytes_max {
                break;
            }
        }
    }

    /// Marks every shard as due for processing, resuming any that is suspended, and returns them.
    pub fn touch_all(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.touch_where(|_| true)
    }

    /// Returns the shards that are due for processing at `now`, resuming any that is suspended.
    pub fn touch_due(&mut self, now: Time) -> impl Iterator<Item = &mut Shard> {
        self.touch_where(move |schedule| schedule.due() <= now)
    }

    /// Marks the shards that may be waiting for a WAL sync as due for processing, and returns them.
    pub fn touch_awaiting(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.touch_where(|schedule| schedule.awaits_sync)
    }

    fn touch_where(
        &mut self,
        which: impl Fn(&Schedule) -> bool,
    ) -> impl Iterator<Item = &mut Shard> {
        let pairs = self.schedules.iter_mut().zip(&mut self.shards);
        pairs.filter(move |(schedule, _)| which(schedule)).map(|(schedule, shard)| {
            schedule.touch(shard);
            shard
        })
    }

    pub fn is_due(&self, at: usize, now: Time) -> bool {
        self.schedules[at].due() <= now
    }

    /// Called at the end of a shard's iteration. Schedules when the shard is next processed, and
    /// suspends the shard if it is idle.
    pub fn reschedule(&mut self, at: usize, now: Time) {
        let shard = &self.shards[at];
        let schedule = &mut self.schedules[at];
        assert!(schedule.suspension.is_none(), "a visited shard is not suspended");

        let last_index = shard.raft().last_index();
        if last_index != schedule.last_index {
            schedule.last_index = last_index;
            schedule.last_index_at = now;
        }

        let commit = shard.raft().commit();
        schedule.has_new_commit = commit > schedule.commit;
        schedule.commit = commit;

        schedule.awaits_sync = shard.replica.awaits_sync();
        schedule.has_catch_up = shard.replica.is_catching_up_learner(now);
        schedule.has_work = shard.replica.has_work();

        // Suspend a shard whose log has stopped changing. `Shard::quiet` returns the state that
        // handles heartbeats during the suspension, or `None` if the shard still has work.
        if now.since(schedule.last_index_at) >= SUSPEND_AFTER {
            schedule.suspension = shard.quiet();
        }

        // A suspended shard is not woken for Raft's timers, because `suspension` has its own.
        let is_suspended = schedule.suspension.is_some();
        schedule.due = if is_suspended { shard.wake_at_if_suspended() } else { shard.wake_at() };
    }

    /// True if a shard's commit index rose in its last iteration.
    pub fn has_new_commit(&self, at: usize) -> bool {
        self.schedules[at].has_new_commit
    }

    /// The earliest time at which any shard needs processing or must send a heartbeat.
    pub fn wake_at(&self) -> Time {
        self.schedules.iter().map(Schedule::wake_at).min().unwrap_or(Time::MAX)
    }

    /// Handles a heartbeat or its reply for a suspended shard, without resuming the shard. Returns
    /// false if the shard itself must handle the message.
    pub fn on_quiet_message(
        &mut self,
        group: GroupId,
        at: usize,
        now: Time,
        from: NodeId,
        message: &Message<'_>,
        out: &mut PeerOutbox,
    ) -> bool {
        match (&mut self.schedules[at].suspension, message) {
            (Some(Quiet::Follows(quiet)), Message::Append(append)) => {
                let Some(reply) = quiet.on_append(now, from, append) else { return false };
                let header = Header { shard: group.0, ..Header::new(AppendReply::KIND, 0) };
                wire::frame(out.to(from.0), &header, |b| reply.encode(b));
                true
            }
            (Some(Quiet::Leads(quiet)), Message::AppendReply(reply)) => {
                quiet.on_reply(now, from, reply)
            }
            _ => false,
        }
    }

    /// The time at which a leader's read lease ends. This also works while the shard is suspended.
    #[cfg(any(test, feature = "simulator"))]
    pub fn lease_until(&self, at: usize) -> Option<Time> {
        match &self.schedules[at].suspension {
            Some(Quiet::Leads(quiet)) => self.shards[at].raft().quiet_lease_until(quiet),
            _ => self.shards[at].raft().lease_until(),
        }
    }

    /// The status of every shard.
    pub fn status(&self, now: Time, fitness: &Fitness) -> Vec<GroupStatus> {
        let each = self.schedules.iter().zip(&self.shards).map(|(schedule, shard)| {
            let mut status = shard.status(now);
            shard.replica.add_health(&mut status, fitness);
            if let Some(Quiet::Leads(quiet)) = &schedule.suspension {
                status.confirmed = shard.raft().confirmed_ago(now, Some(quiet));
                for peer in &mut status.peers {
                    let heard_at = quiet.heard_at(peer.node);
                    peer.silent = heard_at.map(|at| now.since(at)).or(peer.silent);
                }
            }
            status
        });
        each.collect()
    }

    /// Sends a heartbeat for each suspended shard that this engine leads and whose heartbeat is
    /// due.
    pub fn send_quiet_heartbeats(&mut self, now: Time, out: &mut PeerOutbox) {
        for schedule in &mut self.schedules {
            let Some(Quiet::Leads(quiet)) = &mut schedule.suspension else { continue };
            if quiet.beat_at() > now {
                continue;
            }

            let header = Header { shard: quiet.group().0, ..Header::new(Append::KIND, 0) };
            let (heartbeat, followers) = quiet.beat(now);
            for follower in followers {
                wire::frame(out.to(follower.0), &header, |b| heartbeat.encode(b));
            }
        }
    }

    /// True if any shard is a leader with a learner that is catching up.
    pub fn has_catch_up(&self) -> bool {
        self.schedules.iter().any(|schedule| schedule.has_catch_up)
    }

    /// True if any shard has background work.
    pub fn has_work(&self) -> bool {
        let mut pairs = self.schedules.iter().zip(&self.shards);
        pairs.any(|(schedule, shard)| {
            schedule.has_work || (schedule.due == Time::ZERO && shard.replica.has_work())
        })
    }

    pub fn push(&mut self, shard: Shard) {
        self.shards.push(shard);
        self.schedules.push(Schedule::NOW);
        self.index_positions();
    }

    /// Removes and returns the shard at position `at`. Later shards move down by one position.
    pub fn remove(&mut self, at: usize) -> Shard {
        let shard = self.shards.remove(at);
        self.schedules.remove(at);
        self.index_positions();
        shard
    }

    fn index_positions(&mut self) {
        let groups = self.shards.iter().map(|shard| shard.group().0 as usize + 1).max();
        self.at.clear();
        self.at.resize(groups.unwrap_or(0), None);
        for (at, shard) in self.shards.iter().enumerate() {
            self.at[shard.group().0 as usize] = Some(at);
        }
    }
}

impl Index<usize> for Shards {
    type Output = Shard;

    fn index(&self, at: usize) -> &Shard {
        &self.shards[at]
    }
}
