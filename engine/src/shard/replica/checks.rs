//! State checks: the replicas of a shard compare a hash of their state, to detect one that has
//! diverged.
//!
//! The leader proposes a [`STATE_CHECK`](kind::STATE_CHECK) entry periodically. Each replica
//! incrementally hashes its state as of that entry, and sends the hash to the other members. A
//! replica that is making a snapshot skips the check, and a lost hash is not sent again. In both
//! cases, a divergence is found by the next check.
//!
//! A replica has *diverged* if a majority of the voters agrees on another hash. It is then rebuilt:
//!
//! 1. It stops leading and serving. Its log is still valid, so it goes on storing entries and
//!    voting.
//! 2. It saves its state in a snapshot, and asks its leader for a [`Rebuild`].
//! 3. The leader removes it once no other replica is missing or moving, and [adds a new
//!    one](super::moves).
//! 4. Its files are set aside.
//!
//! Any other mismatch is only reported. A replica with another log than its leader's is in
//! [conflict](crate::raft::Raft::conflict) instead, and is never rebuilt.

use super::Replica;
use super::state::State;
use crate::effects::Note;
use crate::ids::{Incarnation, Index, NodeId};
use crate::machine::{Digest, Slice};
use crate::raft::{Member, MemberChange, Suffrage};
use crate::shard::step::Step;
use crate::time::Time;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Header;
use wire::peer::{Rebuild, StateHash};
use xxhash_rust::xxh64::xxh64;

#[cfg(doc)]
use crate::entry::kind;

/// Each shard's first state check is delayed, so that an engine's shards do not all hash their
/// state at once. This is the number of possible delays, which range from half a check period to a
/// whole one.
const STAGGER_STEPS: u32 = 64;

/// A replica's progress in hashing its state and comparing the hash with those of the other
/// members.
#[derive(Default)]
pub struct Checks {
    /// The time at which this replica proposes the next state check, if it is the leader. `None`
    /// until it first becomes leader.
    due_at: Option<Time>,
    /// The hash that is being computed, with the log index of the state that it covers.
    running: Option<(Index, Box<Digest>)>,
    /// The latest state hash reported by each member, including this replica.
    reports: BTreeMap<NodeId, Report>,
    /// The last log index at which the state hashes of at least two replicas were compared.
    compared: Index,
    /// The log index at which this replica was found to have diverged, until its state agrees
    /// again.
    diverged_at: Option<Index>,
}

struct Report {
    incarnation: Incarnation,
    index: Index,
    hash: u64,
    /// True if this member's hash differed from the majority's when it was last compared.
    differs: bool,
}

impl Checks {
    /// Returns the time at which the leader should propose the next state check.
    pub fn due_at(&self) -> Time {
        self.due_at.unwrap_or(Time::ZERO)
    }

    /// True while the state hash is being computed. No snapshot can begin during that time.
    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Abandons the state hash that is being computed, because the state has been replaced.
    pub fn abandon(&mut self) {
        self.running = None;
    }

    /// Returns the last log index at which the replicas' state hashes were compared, or zero if
    /// they never were.
    pub fn compared(&self) -> Index {
        self.compared
    }

    /// Returns the members whose state hash differed from the majority's when it was last compared.
    pub fn diverged(&self, members: &[Member]) -> Vec<NodeId> {
        let differs = |member: &&Member| {
            let report = self.reports.get(&member.node);
            report.is_some_and(|it| it.differs && it.incarnation == member.incarnation)
        };
        members.iter().filter(differs).map(|member| member.node).collect()
    }

    /// Records a member's hash, and compares all hashes reported for the same log index. Returns
    /// the members that are newly found to differ.
    ///
    /// If no hash has a majority of the voters, nothing is decided until all members have reported.
    /// All of them then count as differing.
    fn record(&mut self, members: &[Member], node: NodeId, index: Index, hash: u64) -> Vec<NodeId> {
        self.forget_former_members(members);
        let Some(member) = members.iter().find(|it| it.node == node) else { return Vec::new() };

        // The member keeps its last verdict until the new hash is compared.
        let differs = self.reports.get(&node).is_some_and(|it| it.differs);
        self.reports.insert(node, Report { incarnation: member.incarnation, index, hash, differs });
        assert!(self.reports.len() <= members.len(), "only the hashes of members are kept");

        let reported = self.reports.values().filter(|it| it.index == index).count();
        let majority_hash = self.majority_hash(members, index);
        let can_compare = reported >= 2;
        let is_decided = majority_hash.is_some() || reported >= members.len();
        if !can_compare || !is_decided {
            return Vec::new();
        }

        self.compared = self.compared.max(index);
        self.mark_differing(index, majority_hash)
    }

    /// Forgets the reports of replicas that have been removed or replaced.
    fn forget_former_members(&mut self, members: &[Member]) {
        self.reports.retain(|node, report| {
            members.iter().any(|it| it.node == *node && it.incarnation == report.incarnation)
        });
    }

    /// Records for each report at `index` whether it differs from `majority_hash`. Without a
    /// majority, every report differs. Returns the members that did not differ before.
    fn mark_differing(&mut self, index: Index, majority_hash: Option<u64>) -> Vec<NodeId> {
        let mut newly_differing = Vec::new();
        for (node, report) in self.reports.iter_mut().filter(|(_, it)| it.index == index) {
            let differs = Some(report.hash) != majority_hash;
            if differs && !report.differs {
                newly_differing.push(*node);
            }
            report.differs = differs;
        }
        newly_differing
    }

    /// The hash that a majority of the voters has reported for a log index.
    fn majority_hash(&self, members: &[Member], index: Index) -> Option<u64> {
        let voters = members.iter().filter(|it| it.suffrage == Suffrage::Voter);
        let reports = voters.clone().filter_map(|it| self.reports.get(&it.node));
        let hashes = Vec::from_iter(reports.filter(|it| it.index == index).map(|it| it.hash));
        let count = |hash| hashes.iter().filter(|it| **it == hash).count();
        hashes.iter().copied().find(|hash| 2 * count(*hash) > voters.clone().count())
    }

    /// Compares the latest hash of `own`, this replica's node, with the majority's.
    fn judge_own(&mut self, members: &[Member], own: NodeId) {
        let Some(report) = self.reports.get(&own) else { return };
        match self.majority_hash(members, report.index) {
            Some(hash) if hash == report.hash => self.diverged_at = None,
            Some(_) => self.diverged_at = self.diverged_at.or(Some(report.index)),
            None => {}
        }
    }
}

impl Replica {
    /// Schedules the next state check. Called when [`Checks::due_at`] is reached. Returns true if
    /// the leader should propose a check now.
    #[cold]
    pub(in crate::shard) fn plan_check(&mut self, step: &Step<'_>) -> bool {
        assert!(step.now >= self.checks.due_at(), "a check is not planned early");
        let period = step.shared.check_every;
        let is_first = self.checks.due_at.is_none();

        // Stagger the shards' first checks over the second half of the period.
        let steps_early = if is_first { self.group.0 % STAGGER_STEPS } else { 0 };
        let early = period / (2 * STAGGER_STEPS) * steps_early;
        self.checks.due_at = Some(step.now + (period - early));

        !is_first && self.raft.configuration().members().len() > 1
    }

    /// Starts hashing the state. Called right after a state check entry has been applied.
    #[cold]
    pub(super) fn begin_check(&mut self, step: &mut Step<'_>) {
        assert!(!self.is_forming(), "a child takes no part in the checks of its parent");
        match &mut self.state {
            State::Meta(meta, _) => {
                let mut bytes = Vec::new();
                meta.snapshot(&mut bytes);
                self.finish_check(step, self.applied, xxh64(&bytes, 0));
            }
            State::Data(machine) => {
                if let Some(digest) = machine.digest_begin() {
                    self.checks.running = Some((self.applied, Box::new(digest)));
                }
            }
        }
    }

    /// Runs any state hash in progress to completion and discards the result. A snapshot cannot
    /// begin while a hash is in progress.
    pub(super) fn discard_check(&mut self) {
        if let Some((_, mut digest)) = self.checks.running.take() {
            let mut hash = None;
            while hash.is_none() {
                hash = self.state.machine_mut().digest_slice(&mut digest, Slice::WHOLE);
            }
        }
    }

    /// Continues the running state hash by one slice of work, and finishes the check once the hash
    /// is complete.
    pub(super) fn continue_check(&mut self, step: &mut Step<'_>, slice: Slice) {
        let Some((index, mut digest)) = self.checks.running.take() else { return };
        match self.state.machine_mut().digest_slice(&mut digest, slice) {
            Some(hash) => self.finish_check(step, index, hash),
            None => self.checks.running = Some((index, digest)),
        }
    }

    fn finish_check(&mut self, step: &mut Step<'_>, index: Index, hash: u64) {
        assert!(index <= self.applied, "a hash is of an applied state");
        let report = StateHash { index: index.0, hash, incarnation: self.raft.incarnation().0 };
        if !self.is_member(self.node, &report) {
            return;
        }

        let header = Header { shard: self.group.0, ..Header::new(StateHash::KIND, 0) };
        for member in self.raft.configuration().members().iter().filter(|it| it.node != self.node) {
            wire::frame(step.effects.peers.to(member.node.0), &header, |b| report.encode(b));
        }
        self.on_state_hash(step, self.node, &report);
    }

    /// Handles the state hash that a replica has reported.
    pub fn on_state_hash(&mut self, step: &mut Step<'_>, from: NodeId, report: &StateHash) {
        if !self.is_member(from, report) {
            return;
        }

        let members = self.raft.configuration().members();
        let index = Index(report.index);
        for node in self.checks.record(members, from, index, report.hash) {
            step.effects.notes.push(Note::StateDiffers { group: self.group, node, index });
        }
        self.checks.judge_own(members, self.node);
    }

    /// True if a majority of the voters has reached another state than this replica.
    #[inline]
    pub fn has_diverged(&self) -> bool {
        self.checks.diverged_at.is_some()
    }

    /// Takes a diverged replica's next step towards its rebuild.
    #[cold]
    pub fn ask_for_rebuild(&mut self, step: &mut Step<'_>) {
        if Some(self.snapshots.durable()) < self.checks.diverged_at {
            self.make_snapshot();
        } else if let Some(leader) = self.raft.leader().filter(|it| *it != self.node)
            && self.raft.conflict().is_none()
        {
            let request = Rebuild { incarnation: self.raft.incarnation().0 };
            let header = Header { shard: self.group.0, ..Header::new(Rebuild::KIND, 0) };
            wire::frame(step.effects.peers.to(leader.0), &header, |b| request.encode(b));
        }
    }

    /// Handles a diverged follower's request to be replaced. The follower repeats it until it is
    /// removed.
    pub(in crate::shard) fn on_rebuild(
        &mut self,
        step: &mut Step<'_>,
        node: NodeId,
        request: &Rebuild,
    ) {
        let incarnation = Incarnation(request.incarnation);
        if !self.raft.configuration().has_replica(node, incarnation) {
            return;
        }
        self.raft.on_follower_barred(node);

        let change = MemberChange::Remove { node, incarnation };
        if self.moves.is_done(&self.raft)
            && let Ok(index) = self.on_change(step, change)
        {
            let group = self.group;
            step.effects.notes.push(Note::ChangeAnswered { group, change, answer: Ok(index) });
        }
    }

    fn is_member(&self, node: NodeId, report: &StateHash) -> bool {
        let member = self.raft.configuration().member(node);
        member.is_some_and(|it| it.incarnation.0 == report.incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(count: u8) -> Vec<Member> {
        let member = |n: u8| Member {
            node: NodeId(n.into()),
            incarnation: Incarnation([n; 16]),
            suffrage: Suffrage::Voter,
        };
        (1..=count).map(member).collect()
    }

    /// Records the hashes of nodes 1, 2, and so on. Returns, for each hash, the nodes that are
    /// newly found to differ.
    fn check(checks: &mut Checks, members: &[Member], index: u64, hashes: &[u64]) -> Vec<Vec<u32>> {
        let record = |(node, hash): (u32, &u64)| {
            let found = checks.record(members, NodeId(node), Index(index), *hash);
            found.iter().map(|it| it.0).collect()
        };
        (1..).zip(hashes).map(record).collect()
    }

    #[test]
    fn the_minority_is_named_once_and_until_it_agrees_or_is_replaced() {
        let (mut checks, mut members) = (Checks::default(), members(3));
        assert_eq!(check(&mut checks, &members, 5, &[9, 7, 7]), [vec![], vec![], vec![1]]);
        assert!(check(&mut checks, &members, 6, &[1, 2, 2]).concat().is_empty());
        assert_eq!((checks.diverged(&members), checks.compared()), (vec![NodeId(1)], Index(6)));
        assert_eq!(check(&mut checks, &members, 7, &[3, 3, 4]).concat(), [3]);
        assert_eq!(checks.diverged(&members), [NodeId(3)]);
        members[2].incarnation = Incarnation([99; 16]);
        assert!(checks.diverged(&members).is_empty());
    }

    #[test]
    fn without_a_majority_all_are_named_but_only_once_all_have_reported() {
        let (mut checks, members) = (Checks::default(), members(3));
        assert!(check(&mut checks, &members, 5, &[1, 2]).concat().is_empty());
        assert_eq!(checks.compared(), Index::ZERO);
        assert_eq!(check(&mut checks, &members, 6, &[1, 2, 3]).concat(), [1, 2, 3]);
    }
}
