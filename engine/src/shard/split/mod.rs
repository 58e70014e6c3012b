//! A shard's part in an online split: the shard pauses and resumes when its state machine does, and
//! its leader proposes the split's log entries.
//!
//! A split moves half of the hash range of a shard, the *parent*, to a new shard, the *child*. The
//! *cut* is the `SPLIT` entry, at which their logs part.
//!
//! # How it works
//!
//! 1. **Prepare.** Each replica of the parent copies its state and log to a replica of the child on
//!    its own node (`replica/feed`). The parent keeps serving.
//! 2. **Cut.** Once the child of every voter is durable and has nearly caught up, the leader
//!    proposes `SPLIT`, which names those replicas. Applying it freezes the state, in the parent
//!    and in each child. Each child then appends its configuration (`raft/fork.rs`), and the
//!    children elect a leader.
//! 3. **Take.** The child's leader proposes `SPLIT_TAKE`. This entry narrows a shard to its half of
//!    the range. The parent's leader polls the child until the child has applied it, then proposes
//!    the parent's own `SPLIT_TAKE`.
//! 4. **Resume.** Each half drops the other's rows and resumes by itself (`machine/split`).
//!
//! The state is copied before the cut, so the pause from 2 to 4 is an election and three commits,
//! whatever the state's size.
//!
//! # Safety
//!
//! - **There is one child.** A range is cut once, and the cut names the child's replicas by
//!   incarnation. A replica that is created again has a new random incarnation, so it can neither
//!   vote in place of the old replica nor start a second group.
//! - **No name has two owners.** The child serves only after the cut is committed. The parent
//!   serves nothing from the cut until it has given the child's names up. A leader that inherits an
//!   unapplied cut serves nothing either, not even heartbeats: the child may already be serving,
//!   and this leader's clock may be behind the child's.
//! - **Nothing is lost.** A frozen state equals the state at the cut, so every parent replica can
//!   still initialize a child replica from it. The parent stays frozen, with the same members,
//!   until the child has committed an entry of its own. By then a majority of the child's replicas
//!   has everything up to the cut.
//! - **No leader state survives.** A paused shard has no [`Leader`](super::leader::Leader), and the
//!   leader that proposed the cut starts a new term. So near caches, list cursors and waiting
//!   callers see an ordinary change of leader, in both halves.
//!
//! A child's replica that the cut does not name is an orphan, which the child's leader tells to
//! delete itself. Nothing else deletes such a replica.

mod driver;
mod readiness;

pub(super) use driver::Driver;

use super::{Shard, Step};
use crate::entry::kind;
use crate::ids::{GroupId, Index, NodeId};
use crate::machine::Phase;
use crate::time::Time;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::layout::Range;
use wire::peer::{SplitAsk, SplitLive, SplitReady};

impl Shard {
    /// True if this replica belongs to the child of a split, and is still copying its parent.
    pub fn is_forming(&self) -> bool {
        self.replica.is_forming()
    }

    /// Whether this replica takes part in a split, which must be advanced in every loop iteration.
    #[inline]
    pub(super) fn is_splitting(&self) -> bool {
        self.driver.is_some() || self.replica.feeder.is_some() || self.replica.is_forming()
    }

    /// Advances a split after entries were applied. Must run before any request is answered from
    /// the new state.
    #[inline]
    pub(super) fn update_split(&mut self, step: &mut Step<'_>) {
        if self.is_splitting() || self.split_stage != self.state().split_stage() {
            self.advance_split(step);
        }
    }

    /// Takes this replica's next steps in a split: it feeds the child or copies the parent, and
    /// pauses or resumes the shard as the applied state requires. A leader also proposes the
    /// split's next entry.
    #[cold]
    fn advance_split(&mut self, step: &mut Step<'_>) {
        // Remember the stage, so that `update_split` notices its next change.
        self.split_stage = self.state().split_stage();

        // Announce the new layout to this engine's clients as soon as `SPLIT` is applied, without
        // waiting for the meta shard.
        if let Some(layout) = self.replica.state.machine().layout() {
            step.shared.raise_layout(layout, step.effects);
        }

        // The feed copies the parent to the child. A parent sends it, and a forming child asks for
        // it. Each call does nothing on any other replica.
        self.replica.advance_feed(step);
        self.replica.advance_forming(step);

        let is_in_feed = self.replica.feeder.is_some() || self.replica.is_forming();
        if self.is_paused() {
            // A paused shard has no leader state.
            self.depose(step);
        } else if !is_in_feed {
            // No child needs this log's entries, so remove the pin that keeps them in memory.
            self.replica.raft.pin_log(None);
        }

        self.end_term_after_cut(step);

        // On the Raft leader, create `self.leader` if the shard may serve, and create or drop
        // `self.driver`, which proposes the split's entries.
        self.lead(step);

        self.propose_next_split_entry(step);
    }

    /// Ends this leader's term if the cut was made in it, so that clients see an ordinary change of
    /// leader.
    fn end_term_after_cut(&mut self, step: &mut Step<'_>) {
        if self.raft().is_leader() && self.has_cut_in_this_term() {
            self.replica.raft.renew_term(step.now, &mut step.shared.out);
            let still_leads = self.raft().is_leader() && self.has_cut_in_this_term();
            assert!(!still_leads, "a cut ends the term of its leader");
            self.process_output(step);
        }
    }

    /// Lets the driver, if there is one, propose the split's next entry. It must wait while a new
    /// leader is still measuring how long the shard was down.
    fn propose_next_split_entry(&mut self, step: &mut Step<'_>) {
        // A paused shard has no leader state to measure with, so it need not wait.
        let may_propose = self.leader.as_ref().is_none_or(|it| !it.base.outage.is_pending());
        if let Some(driver) = &mut self.driver {
            driver.drive(&mut self.replica, step, may_propose);
        }
    }

    fn is_paused(&self) -> bool {
        self.state().is_paused()
    }

    fn has_cut_in_this_term(&self) -> bool {
        let cut = self.replica.state.machine().cut();
        cut.is_some_and(|cut| cut.epoch == self.raft().term().0)
    }

    /// On the Raft leader, sets up the state that leading needs. On other replicas, does nothing.
    ///
    /// The `Leader` state is created once the shard is not paused and every `SPLIT` entry is
    /// applied. The `Driver` is created while a split is in progress, and dropped afterwards.
    pub(super) fn lead(&mut self, step: &mut Step<'_>) {
        if !self.raft().is_leader() {
            return;
        }

        if self.leader.is_none() && !self.is_paused() && !self.has_unapplied_cut() {
            self.begin_serving(step);
        }

        let (_, phase) = self.state().split_stage();
        let is_in_split = self.replica.feeder.is_some() || phase != Phase::Serving;
        if self.leader.is_none() || is_in_split {
            self.driver.get_or_insert_with(Box::default);
        } else {
            self.driver = None;
        }
    }

    fn has_unapplied_cut(&self) -> bool {
        assert!(self.leader.is_none(), "the log is searched only before a leader serves");
        let log = self.raft().log();
        let unapplied = (self.applied().0 + 1..=log.last_index().0).map(Index);
        unapplied.filter_map(|index| log.entry(index)).any(|it| it.header.kind == kind::SPLIT)
    }

    /// True if membership changes are forbidden: from the proposal of the `SPLIT` entry until the
    /// shard serves again.
    #[inline]
    pub(super) fn are_members_frozen(&self) -> bool {
        let is_cutting = |it: &Driver| self.leader.is_none() || it.is_cutting(&self.replica);
        self.driver.as_deref().is_some_and(is_cutting)
    }

    /// Returns the time at which the split's next timer is due.
    #[cold]
    pub(super) fn split_wake_at(&self) -> Time {
        let replica = &self.replica;
        let at = replica.feeder.as_ref().map_or(Time::MAX, |it| it.report_at);
        let at = replica.forming.as_ref().map_or(at, |it| at.min(it.ask_at));
        self.driver.as_ref().map_or(at, |it| at.min(it.wake_at))
    }

    /// Records a parent replica's report of whether the child replica on its node is ready.
    pub fn on_split_ready(&mut self, now: Time, from: NodeId, report: SplitReady) {
        if let Some(driver) = &mut self.driver {
            driver.readiness.note(now, from, report);
        }
    }

    /// Handles a query from a frozen parent's leader, and replies if this child has applied its
    /// `SPLIT_TAKE` entry.
    pub fn on_split_ask(&self, step: &mut Step<'_>, ask: SplitAsk) {
        let Some(shard) = self.group().shard() else { return };
        let (range, _) = self.state().split_stage();
        if range.is_some_and(|range| range.shard == shard) {
            let live = SplitLive { child: self.group().0 };
            step.shared.envelopes.put(GroupId(ask.parent), SplitLive::KIND, |b| live.encode(b));
        }
    }

    /// Records that a child has applied its `SPLIT_TAKE` entry.
    pub fn on_split_live(&mut self, live: SplitLive) {
        if let Some(driver) = &mut self.driver {
            driver.live_child = driver.live_child.max(Some(GroupId(live.child)));
        }
    }

    /// True if this shard is the child that results from splitting `range`, and has finished the
    /// split.
    pub fn has_ended_split(&self, range: Range) -> bool {
        self.state().split_stage() == (Some(range.halves()[1]), Phase::Serving)
    }

    /// The voters that delay the split, because the child replica on their node is not ready.
    pub(super) fn split_waits_for(&self, now: Time) -> Vec<NodeId> {
        let driver = self.driver.as_ref().filter(|_| self.replica.feed_backlog().is_some());
        driver.map_or(Vec::new(), |it| it.readiness.unready(&self.replica, now).collect())
    }
}
