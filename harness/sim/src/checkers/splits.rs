//! Follows the shard splits in the committed logs, and checks the order of their steps. The *cut*
//! is the committed `SPLIT` entry, at which the new shard (the child) forks from its parent.
//!
//! - Shards split one at a time and in order, so every name has exactly one owner.
//! - The parent drops the child's half of the names only after the child has committed the entry
//!   that takes them over.
//! - Up to the cut, a child's history is its parent's. So [`super::invariants`] compares a child's
//!   entries and states with those of the group that [`Splits::source`] returns.
//!
//! The checker also reports each step to the fault injector. It counts rare cases in the coverage
//! table, such as a replica that passes the cut by installing a snapshot.

use crate::workload::coverage::Coverage;
use engine::entry::{Entry, is_internal, kind};
use engine::ids::{GroupId, Incarnation, Index};
use engine::machine::{Machine, Phase};
use engine::raft::Configuration;
use engine::shard::Shard;
use std::collections::{BTreeMap, BTreeSet};
use wire::Header;
use wire::layout::Layout;
use wire::peer::{SplitDone, SplitLive, SplitReady};

/// A step of a shard split.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Step {
    /// A replica of the child shard exists.
    Feeding,
    /// A follower reports that its replica of the child shard is ready.
    Ready,
    /// The `SPLIT` entry is in a log, but not committed.
    Proposed,
    Cut,
    /// The child shard has elected a leader.
    Elected,
    ChildTaken,
    /// The child shard's leader reports to the parent's leader that the child has taken over its
    /// half of the range.
    Live,
    ParentTaken,
    Resumed,
    Ended,
    /// The child shard's leader reports the split to the meta shard.
    Done,
}

/// The first time that a Raft group reached a given step of a split.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    pub(crate) step: Step,
    pub(crate) node: u32,
    pub(crate) group: GroupId,
}

/// The record of a committed `SPLIT` entry.
pub(crate) struct Fork {
    parent: u32,
    pub(crate) child: u32,
    pub(crate) index: Index,
    /// The child shard's initial Raft configuration.
    pub(crate) members: Configuration,
}

pub(crate) struct Splits {
    bootstrap_shards: u32,
    /// The shard layout that results from the committed `SPLIT` entries.
    pub(crate) layout: Layout,
    /// The committed splits, ordered by the child's shard number.
    forks: Vec<Fork>,
    /// Each shard's current phase in the split protocol.
    phases: Vec<Phase>,
    /// The split steps reached so far, each with its shard layout and Raft group.
    reached: BTreeSet<(Layout, Step, GroupId)>,
    /// The split steps that the fault injector has not seen yet.
    pub(crate) new_steps: Vec<Progress>,
    /// The incarnation of each child replica, by (node, child group), as last seen before its split
    /// was committed. A change shows that the replica was created again, which the coverage table
    /// counts.
    forming: BTreeMap<(u32, GroupId), Incarnation>,
    /// The replicas of child shards that had a durable copy of the parent's state before the split
    /// took effect.
    seeded: BTreeSet<Incarnation>,
    /// The child replicas, as (node, group), that may have applied entries of their parent's log
    /// since `takes_own_messages` was last called for them.
    were_inheriting: BTreeSet<(u32, GroupId)>,
    pub(crate) cells: Coverage,
}

impl Splits {
    pub(crate) fn new(bootstrap_shards: u32) -> Splits {
        let (forks, reached, new_steps, forming, were_inheriting, cells) = Default::default();
        let (layout, phases) =
            (Layout::even(bootstrap_shards), vec![Phase::Serving; bootstrap_shards as usize]);
        Splits {
            bootstrap_shards,
            seeded: BTreeSet::new(),
            layout,
            forks,
            phases,
            reached,
            new_steps,
            forming,
            were_inheriting,
            cells,
        }
    }

    /// The most recently committed split.
    pub(crate) fn last(&self) -> Option<&Fork> {
        self.forks.last()
    }

    pub(crate) fn is_paused(&self, shard: u32) -> bool {
        matches!(self.phases[shard as usize], Phase::Frozen | Phase::Clearing)
    }

    /// The first shard that has not finished its part of a split.
    pub(crate) fn unfinished(&self) -> Option<(usize, Phase)> {
        self.phases.iter().copied().enumerate().find(|(_, phase)| *phase != Phase::Serving)
    }

    /// Returns the group that originally committed the entry at `index` in `group`'s log: `group`
    /// itself, or an ancestor from which it was split.
    pub(crate) fn source(&self, group: GroupId, index: Index) -> GroupId {
        let Some(shard) = group.shard().filter(|shard| *shard >= self.bootstrap_shards) else {
            return group;
        };
        match self.forks.get((shard - self.bootstrap_shards) as usize) {
            Some(fork) if index > fork.index => group,
            _ => {
                let modulus = self.bootstrap_shards << (shard / self.bootstrap_shards).ilog2();
                self.source(GroupId::of_shard(shard - modulus), index)
            }
        }
    }

    /// Checks a committed entry. `after` is the shard's shadow state machine with the entry
    /// applied. Returns the new `Fork` if it was a `SPLIT` entry.
    pub(crate) fn on_entry(
        &mut self,
        node: u32,
        shard: u32,
        entry: &Entry<'_>,
        after: &Machine,
    ) -> Result<Option<&Fork>, String> {
        let (group, kind, phase) = (GroupId::of_shard(shard), entry.header.kind, after.phase());
        let before = std::mem::replace(&mut self.phases[shard as usize], phase);
        match (before, phase) {
            (Phase::Serving, Phase::Serving) if kind == kind::SPLIT => {
                self.cells.add("cut", "ignored, and tried again");
            }
            (Phase::Frozen, Phase::Frozen) if !is_internal(kind) => {
                self.cells.add("request", "committed while frozen");
            }
            _ if before == phase => {}
            (Phase::Serving, Phase::Frozen) => {
                self.on_cut(shard, entry.header.index, after)?;
                self.note(Step::Cut, node, group);
                return Ok(self.last());
            }
            (Phase::Frozen, Phase::Clearing) => {
                let is_new_term = after.cut().is_some_and(|cut| cut.epoch < entry.header.term.0);
                hold!(is_new_term, "the shard takes its half in the term of the cut");
                let step = self.on_take(shard, after)?;
                self.note(step, node, group);
            }
            (Phase::Clearing, Phase::Sweeping) => self.note(Step::Resumed, node, group),
            (Phase::Sweeping, Phase::Serving) => {
                after.verify();
                self.note(Step::Ended, node, group);
            }
            _ => return Err(format!("the shard goes from {before:?} to {phase:?}")),
        }
        Ok(None)
    }

    fn on_cut(&mut self, parent: u32, index: Index, after: &Machine) -> Result<(), String> {
        let (cut, layout) = (after.cut().ok_or("a frozen state has no cut")?, self.layout);
        hold!(
            parent == layout.split() && cut.range == layout.range(parent),
            "{:?} is cut in {layout:?}",
            cut.range
        );
        hold!(cut.index == index.0, "the cut is recorded at {}", cut.index);
        hold!(!after.has_outbox_messages(), "the shard is cut with messages in its outbox");
        let members = Configuration::decode(&cut.members).ok_or("the cut names no members")?;
        let is_ready = members.voters().all(|voter| self.seeded.contains(&voter.incarnation));
        hold!(is_ready, "the cut names a voter whose copy of the state is not durable");
        self.forks.push(Fork { parent, child: layout.count(), index, members });
        self.phases.push(Phase::Frozen);
        self.layout = layout.next();
        Ok(())
    }

    fn on_take(&self, shard: u32, after: &Machine) -> Result<Step, String> {
        let range = self.layout.range(shard);
        hold!(after.range() == Some(range), "the shard takes {:?}, not {range:?}", after.range());
        let fork = self.forks.iter().rfind(|fork| [fork.parent, fork.child].contains(&shard));
        let child = fork.expect("a frozen shard was cut").child;
        hold!(
            self.phases[child as usize] != Phase::Frozen,
            "the parent drops names before its child is durable"
        );
        Ok(if shard == child { Step::ChildTaken } else { Step::ParentTaken })
    }

    /// Records the split steps and coverage cases that a replica shows after a loop iteration.
    /// `applied` is the replica's applied index before that iteration.
    pub(crate) fn on_replica(&mut self, node: u32, shard: &Shard, applied: Index) {
        let (group, raft) = (shard.group(), shard.raft());
        let Some(number) = group.shard() else { return };
        if self.source(group, applied) != group {
            self.were_inheriting.insert((node, group));
        }
        if number >= self.layout.count() {
            self.note(Step::Feeding, node, group);
            self.seeded.extend((raft.durable() > Index::ZERO).then(|| raft.incarnation()));
            let earlier = self.forming.insert((node, group), raft.incarnation());
            if earlier.is_some_and(|it| it != raft.incarnation()) {
                self.cells.add("child replica", "created again before the cut");
            }
            return;
        }
        let last = raft.log().entry(raft.last_index()).filter(|_| raft.is_leader());
        if last.is_some_and(|it| it.header.kind == kind::SPLIT && it.header.index > raft.commit()) {
            self.note(Step::Proposed, node, group);
        }
        if raft.is_leader() && self.last().is_some_and(|fork| fork.child == number) {
            self.note(Step::Elected, node, group);
        }
        let is_skipped = |fork: &&Fork| {
            (applied.next()..=shard.applied()).contains(&fork.index)
                && raft.log().entry(fork.index).is_none()
        };
        // Count the splits that this replica passed by installing a snapshot, instead of applying
        // the `SPLIT` entry. Ignore a newly started replica (`applied` is zero).
        for fork in self.forks.iter().filter(is_skipped).filter(|_| applied > Index::ZERO) {
            match number {
                _ if number == fork.parent => self.cells.add("cut", "skipped by a snapshot"),
                _ if number == fork.child => self.cells.add("child replica", "gets a snapshot"),
                _ => {}
            }
        }
    }

    /// Returns false if this child replica may have applied entries of its parent's log since the
    /// last call. The cross-shard messages in those entries were for the parent, so the caller must
    /// not count them for the child.
    pub(crate) fn takes_own_messages(&mut self, node: u32, group: GroupId) -> bool {
        !self.were_inheriting.remove(&(node, group))
    }

    /// Notes that a group has committed a new Raft configuration.
    pub(crate) fn on_members(&mut self, group: GroupId, members: &Configuration) {
        let Some(fork) = self.forks.iter().find(|it| group.shard() == Some(it.child)) else {
            return;
        };
        let is_replaced = members.members().iter().any(|member| {
            fork.members.member(member.node).is_some_and(|it| it.incarnation != member.incarnation)
        });
        if is_replaced {
            self.cells.add("child replica", "replaced after the cut");
        }
    }

    /// Records the progress of a split, if this peer frame shows that the split has reached a step.
    pub(crate) fn on_frame(&mut self, node: u32, header: &Header) {
        let step = match header.kind {
            SplitReady::KIND => Step::Ready,
            SplitLive::KIND => Step::Live,
            SplitDone::KIND => Step::Done,
            _ => return,
        };
        self.note(step, node, GroupId(header.shard));
    }

    fn note(&mut self, step: Step, node: u32, group: GroupId) {
        if self.reached.insert((self.layout, step, group)) {
            self.new_steps.push(Progress { step, node, group });
        }
    }
}
