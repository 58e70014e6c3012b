//! A shard on one node: its [`Replica`], and its [`Leader`] state while it leads.
//!
//! # How it works
//!
//! Every input runs one step of Raft. The shard then carries out Raft's output, and creates or
//! drops the leader state if the role has changed. Writes are proposed as they arrive. At the end
//! of a loop iteration, [`Shard::end_turn`] flushes them as one batch, applies the committed
//! entries, and answers their callers.
//!
//! Imports go one way: [`leader`] uses [`replica`], and both use [`step`] and [`clients`], which
//! have the state that all shards of an engine share.
//!
//! # Invariants
//!
//! - The leader state exists exactly while Raft leads and no [`split`] pauses the shard. It belongs
//!   to Raft's current term.
//! - An entry's time is never earlier than that of the entry before it.

pub mod clients;
pub(crate) mod held;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
mod leader;
pub mod envelopes;
mod replica;
mod rooms;
mod split;
pub mod step;

#[cfg(test)]
mod tests;

pub use clients::caller::{CallId, Caller};
pub use leader::base::reads::Query;
pub use leader::base::stage::{Awaited, Proposal};
pub use replica::pages::{PageFiles, ReplayedPages};
pub use replica::snapshots::Point;
pub use replica::{Replica, balance, checks, moves, salvage, state};
pub(crate) use replica::{codec, snapshots};
pub use step::{Shared, Step};

use crate::budget::Grant;
use crate::budget::accounts::Statement;
use crate::effects::Note;
use crate::effects::ScriptEvent;
use crate::entry::NOOP_BYTES_MAX;
use crate::ids::{ConnId, GroupId, Index, NodeId, Position, SessionId, Term};
use crate::level::Level;
use crate::machine::{self, Phase};
use crate::raft::{Message, Quiet, Raft};
use crate::status::GroupStatus;
use crate::time::{Elapsed, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;
use leader::Leader;
use leader::base::outage::Outage;
use leader::base::{Base, Context};
use replica::balance::Balance;
use replica::lag::Lag;
use replica::moves::Moves;
use replica::state::State;
use replica::status::Counters;
use step::ENTRY_ROOM_BYTES;
use wire::Code;
use wire::auth::Policy;
use wire::command::Command;
use wire::command::Read;
use wire::layout::Range;
use wire::peer::{Mail, MailTaken, OutageReply, PageMissing, Rebuild, Stray};

/// One shard on this node.
pub struct Shard {
    /// The state that exists in every Raft role. Inputs that step Raft must go through `Shard`,
    /// which tracks role changes.
    pub(crate) replica: Replica,
    leader: Option<Box<Leader>>,
    /// The current term, if this replica was the Raft leader after the last Raft step.
    led_term: Option<Term>,
    /// The state with which the leader drives a shard split, while one is in progress.
    driver: Option<Box<split::Driver>>,
    /// The value of [`State::split_stage`] at the end of the last loop iteration.
    split_stage: (Option<Range>, Phase),
    /// The leader's service counters, as they were when this replica last stopped leading.
    counters: Counters,
    /// Received cross-shard probes that no service recognized, each with its sender. Only tests
    /// send such probes.
    #[cfg(any(test, feature = "simulator"))]
    probes: Vec<(GroupId, Box<[u8]>)>,
}

impl Shard {
    /// Creates a shard from its stored state. `snapshot` is the last entry in its durable snapshot.
    pub fn new(
        node: NodeId,
        raft: Raft,
        placement: (Balance, Moves),
        state: State,
        machine_config: machine::MachineConfig,
        snapshot: Point,
    ) -> Shard {
        assert!(!raft.is_leader(), "a replica starts as a follower");
        let (balance, moves) = placement;
        Shard {
            replica: Replica::new(node, raft, balance, moves, state, machine_config, snapshot),
            leader: None,
            led_term: None,
            driver: None,
            split_stage: (None, Phase::Serving),
            counters: Counters::default(),
            #[cfg(any(test, feature = "simulator"))]
            probes: Vec::new(),
        }
    }

    /// The shard's Raft group.
    pub fn group(&self) -> GroupId {
        self.replica.group
    }

    /// Returns the log index of the last durable snapshot. WAL entries up to that index are no
    /// longer needed.
    pub fn snapshot_index(&self) -> Index {
        self.replica.snapshots.durable()
    }

    /// The shard's Raft instance.
    pub fn raft(&self) -> &Raft {
        &self.replica.raft
    }

    /// Returns the state machine, as of the last applied log entry.
    pub fn state(&self) -> &State {
        &self.replica.state
    }

    /// The node that the placement prefers as this shard's leader.
    pub fn preferred(&self) -> NodeId {
        self.replica.preferred()
    }

    /// True while the replica has freed its state to make room for the leader's snapshot.
    pub fn is_unloaded(&self) -> bool {
        self.replica.is_unloaded()
    }

    /// The highest applied index.
    pub fn applied(&self) -> Index {
        self.replica.applied
    }

    /// The shard's status report.
    pub fn status(&self, now: Time) -> GroupStatus {
        let counters = self.leader.as_ref().map_or(self.counters, |it| it.services.counters());
        GroupStatus {
            split_waits_for: self.split_waits_for(now),
            ..self.replica.status(now, counters)
        }
    }

    /// Returns a context with the replica and its leader state, or `None` if there is no leader
    /// state.
    #[inline]
    fn leading(&mut self) -> Option<Context<'_>> {
        Some(self.leader.as_mut()?.base.with(&mut self.replica))
    }

    // ---- Clients ----

    /// Handles a write. `command` is the decoded body of `proposal`.
    pub fn on_write(
        &mut self,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        match &mut self.leader {
            Some(leader) => leader.on_write(&mut self.replica, step, proposal, command),
            None => self.replica.redirect_to_leader(step, proposal.caller),
        }
    }

    /// Handles a read, which is linearizable unless it asks for weaker consistency. `read` is
    /// the decoded body of `query`.
    pub fn on_read(&mut self, step: &mut Step<'_>, query: &Query<'_>, read: &Read<'_>) {
        if let Read::Entries(entries) = read
            && !self.is_unloaded()
            && self.replica.has_level(query.level)
        {
            let is_answered = self.replica.read_as_applied(step, query.caller, entries);
            if is_answered {
                return;
            }
        }

        match &mut self.leader {
            Some(leader) => leader.on_read(&mut self.replica, step, query, read),
            None => self.replica.redirect_to_leader(step, query.caller),
        }
    }

    /// Handles a message from the thread that runs a round of scripts.
    pub fn on_script_event(&mut self, step: &mut Step<'_>, round: u64, event: ScriptEvent<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.on_script_event(&mut self.replica, step, round, event);
        }
    }

    /// Handles a session's heartbeat. True if the session is certain to live for a whole TTL from
    /// now.
    pub fn on_heartbeat(&mut self, now: Time, session: SessionId) -> bool {
        let Some(mut cx) = self.leading() else { return false };
        cx.on_heartbeat(now, session)
    }

    /// Starts a leadership transfer that an operator asked for.
    ///
    /// # Errors
    /// The reason why `to` cannot take over now.
    pub fn on_leader_move(&mut self, step: &mut Step<'_>, to: NodeId) -> Result<(), Code> {
        self.leading().ok_or(Code::NotLeader)?.on_leader_move(step, to)?;
        self.process_output(step);
        Ok(())
    }

    /// True if any reply is deferred until its client reads its pending output.
    pub fn has_deferred(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| !leader.base.deferred.is_empty())
    }

    /// True if this replica leads the shard and has a deferred reply or a watch for any client.
    pub fn has_clients(&self) -> bool {
        self.has_deferred() || self.leader.as_ref().is_some_and(|it| !it.watches.is_empty())
    }

    /// Resumes the deferred replies of a client that has read its pending output.
    pub fn on_drained(&mut self, conn: ConnId) {
        if let Some(leader) = &mut self.leader {
            leader.base.deferred.mark_ready(conn);
        }
    }

    /// Resumes deferred replies, because the total unsent output of all connections has fallen
    /// below its limit.
    pub fn on_congestion_eased(&mut self, step: &mut Step<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.base.deferred.mark_all_ready(&mut step.shared.conns);
        }
    }

    /// Drops the deferred replies and watches of a closed connection.
    pub fn on_closed(&mut self, conn: ConnId) {
        if let Some(leader) = &mut self.leader {
            leader.base.deferred.forget(conn);
            leader.watches.forget(conn);
        }
    }

    // ---- Raft's inputs ----

    /// Handles a peer's Raft message.
    pub fn on_message(&mut self, step: &mut Step<'_>, from: NodeId, message: Message<'_>) {
        self.replica.on_message(step, from, message);
        self.process_output(step);
    }

    /// Answers a replica that has lost contact with the leader and asks whether it is still a
    /// member.
    pub fn on_orphan(&mut self, step: &mut Step<'_>, from: NodeId, orphan: &Stray) {
        self.replica.raft.on_membership_query(step.now, from, orphan, &mut step.shared.out);
        self.process_output(step);
    }

    /// Handles a diverged follower's request to be replaced.
    pub fn on_rebuild(&mut self, step: &mut Step<'_>, from: NodeId, request: &Rebuild) {
        if !self.are_members_frozen() {
            self.replica.on_rebuild(step, from, request);
        }
    }

    /// Handles a new connection to a peer.
    pub fn on_peer_up(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.replica.raft.on_peer_up(step.now, peer, &mut step.shared.out);
        self.process_output(step);
        if let Some(mut cx) = self.leading() {
            cx.replicate_clock(step);
        }
    }

    /// Handles the loss of the connection to a peer.
    pub fn on_peer_down(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.replica.raft.on_peer_down(step.now, peer);
        self.process_output(step);
    }

    /// Handles the completion of a sync that made the WAL durable up to `position`.
    pub fn on_synced(&mut self, step: &mut Step<'_>, position: Position) {
        self.replica.raft.on_synced(step.now, position, &mut step.shared.out);
        self.process_output(step);
        self.replica.on_recorded(step, position);
    }

    /// Handles the end of a pause of this process, which began at `since`.
    pub fn on_resumed(&mut self, step: &mut Step<'_>, since: Time) {
        let bytes = step.shared.proposed_bytes + NOOP_BYTES_MAX + ENTRY_ROOM_BYTES;
        let has_room = step.shared.wal.has_internal_room(bytes);

        // Raft may append a no-op entry, whose room must then be reserved.
        let before = self.raft().last_index();
        self.replica.raft.on_resumed(step.now, since, has_room);
        if self.raft().last_index() > before {
            step.take_room(NOOP_BYTES_MAX);
        }
    }

    /// Fires Raft's timers if they are due.
    pub fn on_tick(&mut self, step: &mut Step<'_>) {
        if step.now >= self.replica.raft.deadline() {
            self.replica.raft.on_tick(step.now, &mut step.shared.out);
            self.process_output(step);
            // A leadership transfer may just have timed out. Propose the writes that waited for it
            // now, so that new writes do not overtake them.
            if let Some(leader) = &mut self.leader {
                leader.maintain_stage(&mut self.replica, step);
            }
        }
    }

    /// Carries out the output of Raft's last step, and creates or drops the leader state if Raft's
    /// role has changed.
    #[inline]
    fn process_output(&mut self, step: &mut Step<'_>) {
        self.replica.process_output(step);
        if self.led_term != self.term_led() {
            self.change_role(step);
        }
    }

    #[inline]
    fn term_led(&self) -> Option<Term> {
        self.raft().is_leader().then(|| self.raft().term())
    }

    #[cold]
    fn change_role(&mut self, step: &mut Step<'_>) {
        self.replica.balance.begin(step.now);
        self.replica.lag = Lag::default();
        self.depose(step);
        self.led_term = self.term_led();
        self.driver = None;
        self.replica.has_caught_up |= self.led_term.is_some();
        self.lead(step);
    }

    fn begin_serving(&mut self, step: &mut Step<'_>) {
        self.leader = Some(Box::new(Leader::new(&mut self.replica, step, self.counters)));
        self.replica.state.set_leading(true);
    }

    fn depose(&mut self, step: &mut Step<'_>) {
        if let Some(leader) = self.leader.take() {
            self.counters = leader.depose(&self.replica, step);
            self.replica.state.set_leading(false);
        }
        self.replica.refuse_backup(step);
        assert!(!self.replica.is_backup_asked(), "no backup waits for a deposed leader");
    }

    /// Removes the replica from this node. Returns its snapshot's index and the numbers of its
    /// pages of message bodies, so that the caller can delete their files.
    pub fn end(mut self, step: &mut Step<'_>) -> (Option<Index>, Vec<u64>) {
        self.depose(step);
        self.replica.end(step)
    }

    // ---- Inputs that only a leader acts on ----

    /// Proposes to raise the shard's feature level to `level`, unless a raise is already in
    /// progress. A failure is not reported, so the caller must retry until the level is applied.
    pub fn raise_level(&mut self, step: &mut Step<'_>, level: Level) {
        if let Some(mut cx) = self.leading() {
            cx.raise_level(step, level);
        }
    }

    /// Proposes an entry with the shard's hash range or the cluster's settings, unless such an
    /// entry is still unapplied. The caller must retry until the value is applied.
    pub(crate) fn propose_setting(
        &mut self,
        step: &mut Step<'_>,
        kind: wire::Kind,
        payload: &[u8],
    ) {
        if let Some(mut cx) = self.leading().filter(|cx| cx.base.configured <= cx.replica.applied)
            && let Some(index) = cx.propose_own(step, kind, payload)
        {
            cx.base.configured = index;
        }
    }

    /// Proposes a meta shard entry that records a node's profile, a finished split, or a redirected
    /// replica move. A refused proposal is ignored, because the report that caused it is repeated.
    pub(crate) fn propose_report(&mut self, step: &mut Step<'_>, kind: wire::Kind, payload: &[u8]) {
        if let Some(mut cx) = self.leading() {
            cx.propose_own(step, kind, payload);
        }
    }

    /// Frees the log's memory that holds no entry, and returns its size in bytes.
    pub(crate) fn shrink_log(&mut self) -> usize {
        self.replica.raft.shrink_log()
    }

    /// Frees log memory that is not needed, and sends the shard's budget report to the meta shard's
    /// leader.
    pub(crate) fn report_budget(&mut self, step: &mut Step<'_>) {
        self.replica.raft.trim_large_entry();
        if let Some(leader) = &mut self.leader {
            leader.admission.report(&mut leader.base.with(&mut self.replica), step);
        }
    }

    /// Proposes new limits from the meta shard's leader.
    pub(crate) fn on_grant(&mut self, step: &mut Step<'_>, grant: Grant) {
        if let Some(leader) = &mut self.leader {
            leader.admission.on_grant(&mut leader.base.with(&mut self.replica), step, grant);
        }
    }

    /// Takes a statement from the meta shard's leader. `policy` has the rights of its tenants.
    pub(crate) fn on_statement(
        &mut self,
        step: &mut Step<'_>,
        statement: Statement,
        policy: &Policy,
    ) {
        if let Some(leader) = &mut self.leader {
            let cx = &mut leader.base.with(&mut self.replica);
            leader.admission.on_statement(cx, step, statement, policy);
        }
    }

    /// True if the shard's voters match its placement, and no learner is waiting for promotion.
    pub fn has_its_voters(&self) -> bool {
        self.replica.moves.has_voters(&self.replica.raft)
    }

    /// Returns the leader's term and the reading of the expiry clock, which measures TTLs. Returns
    /// `None` unless this replica leads a data shard and has added every outage so far to that
    /// clock.
    pub(crate) fn expiry_report(&self, now: Time) -> Option<(Term, Elapsed)> {
        let Base { term, outage, .. } = &self.leader.as_ref()?.base;
        let reports = matches!(outage, Outage::Counted) && self.group().shard().is_some();
        reports.then(|| (*term, self.replica.expiry_clock(now)))
    }

    /// Records a voter's measurement of an outage.
    pub fn on_outage_reply(&mut self, now: Time, from: NodeId, reply: &OutageReply) {
        if let Some(mut cx) = self.leading() {
            cx.on_outage_reply(now, from, reply);
        }
    }

    /// Records another member's report that it cannot read a page.
    pub fn on_page_missing(&mut self, from: NodeId, reply: PageMissing) {
        match &mut self.leader {
            Some(leader) => leader.services.on_page_missing(from, reply),
            None => self.replica.on_page_missing(from, reply.page),
        }
    }

    /// Handles cross-shard messages from another shard's outbox.
    pub fn on_outbox_batch(&mut self, step: &mut Step<'_>, mail: &Mail<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.outbox.on_outbox_batch(&mut leader.base.with(&mut self.replica), step, mail);
        }
    }

    /// Handles another shard's acknowledgement of messages from this shard's outbox.
    pub fn on_outbox_ack(&mut self, step: &mut Step<'_>, taken: &MailTaken) {
        if let Some(leader) = &mut self.leader {
            leader.outbox.on_outbox_ack(&mut leader.base.with(&mut self.replica), step, taken);
        }
    }

    /// Handles a probe from another shard's leader.
    pub fn on_probe(&mut self, step: &mut Step<'_>, probe: &wire::peer::Probe<'_>) {
        let Some(leader) = &mut self.leader else { return };
        let cx = &mut leader.base.with(&mut self.replica);
        if !cx.allows_cross_shard() {
            return;
        }

        let from = GroupId(probe.from);
        let is_recognized = leader.services.on_probe(cx, step, from, probe.bytes);
        if !is_recognized {
            #[cfg(any(test, feature = "simulator"))]
            self.probes.push((from, probe.bytes.into()));
        }
    }

    // ---- The end of a loop iteration ----

    /// Flushes the loop iteration's proposals as one batch, applies the committed entries, and
    /// replies to clients.
    pub fn end_turn(&mut self, step: &mut Step<'_>) {
        assert!(
            self.led_term.is_some() == self.raft().is_leader(),
            "`led_term` matches Raft's role"
        );

        self.flush_proposals(step);

        // Retry the deferred replies before the entries applied below produce new ones.
        if let Some(leader) = &mut self.leader {
            leader.serve_deferred(&mut self.replica, step);
        }

        // A replica that has freed its state for the leader's snapshot cannot apply entries.
        let commit = self.replica.raft.commit();
        if self.replica.applied < commit && !self.replica.is_unloaded() {
            self.apply_to(step, commit);
        }

        // Advance a split first, before the leader serves reads and watches from the new state.
        self.update_split(step);
        self.replica.note_applied(step);
        if let Some(leader) = &mut self.leader {
            leader.after_apply(&mut self.replica, step);
        }

        // The rest also depends on the applied state: a backup may wait for an entry, and entries
        // fill and empty the pages of queue message bodies.
        self.replica.advance_backup(step);
        self.maintain_pages(step);
        self.maintain_snapshots(step);
        self.bar_from_leading_if_diverged(step);
    }

    /// Adds the leader's own entries and membership changes to the clients' writes, and flushes
    /// them all as one batch.
    #[inline]
    fn flush_proposals(&mut self, step: &mut Step<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.before_flush(&mut self.replica, step);
        }
        if !self.are_members_frozen() {
            self.replica.reconcile_members(step);
        }

        self.replica.raft.flush(step.now, &mut step.shared.out);
        self.process_output(step);
    }

    /// Saves, evicts and fetches the pages of queue message bodies, if the shard has any.
    #[inline]
    fn maintain_pages(&mut self, step: &mut Step<'_>) {
        let replica = &mut self.replica;
        if !replica.pages.is_used {
            return;
        }

        if let Some(leader) = &mut self.leader {
            leader.services.maintain_pages(&mut leader.base.with(replica), step);
        } else {
            // Only a leader has replies that wait for pages, and so pin them in memory.
            let pinned = [];
            replica.maintain_pages(step, &pinned);
        }
    }

    /// Finishes a snapshot whose WAL record is synced, and frees those that Raft no longer sends or
    /// receives.
    #[inline]
    fn maintain_snapshots(&mut self, step: &mut Step<'_>) {
        let replica = &mut self.replica;
        replica.on_recorded(step, step.shared.wal.synced());
        if replica.snapshots.is_in_transit() {
            let receiving = replica.raft.receiving().map(|(index, term)| Point { index, term });
            replica.snapshots.retain_only(replica.raft.offered(), receiving);
        }
    }

    /// Forbids Raft to lead while this replica's state differs from the majority's, and lifts the
    /// ban once it no longer does.
    #[inline]
    fn bar_from_leading_if_diverged(&mut self, step: &mut Step<'_>) {
        let has_diverged = self.replica.has_diverged();
        if has_diverged != self.replica.raft.is_barred() {
            self.replica.raft.set_barred(has_diverged, &mut step.shared.out);
            self.process_output(step);
        }
    }

    /// Applies the entries up to `commit`, and reports the deadlocks and session expiries that they
    /// caused. A leader also answers their callers.
    fn apply_to(&mut self, step: &mut Step<'_>, commit: Index) {
        assert!(step.shared.wakes.is_empty(), "the callers that an entry woke were answered");
        let replica = &mut self.replica;
        let mut leader = self.leader.as_deref_mut();
        let (expired_before, deadlocks_before) = replica.state.event_counts();

        while replica.applied < commit {
            match &mut leader {
                Some(leader) => leader.apply_next(replica, step, commit),
                None => replica.apply_next(step, commit, |_, _| {}),
            }
            // A leader has answered the woken calls, and no caller waits on a follower.
            step.shared.wakes.clear();
        }
        assert_eq!(replica.applied, commit, "all of it is applied");

        replica.take_page_updates();
        replica.next_deadline = replica.state.next_deadline();

        let (expired_after, deadlocks_after) = replica.state.event_counts();
        if let Some(leader) = leader {
            leader.on_batch_applied(replica, step);
            if deadlocks_after > deadlocks_before {
                step.effects.notes.push(Note::Deadlocks { group: replica.group });
            }
        }

        let sessions = expired_after - expired_before;
        if sessions > 0 {
            step.effects.notes.push(Note::SessionsExpired { group: replica.group, sessions });
        }
    }

    /// Returns Raft's quiescent state if the shard is idle, or `None` if it has work. The engine
    /// skips a quiescent shard in its loop iterations, and exchanges heartbeats on its behalf.
    pub fn quiet(&self) -> Option<Quiet> {
        let is_busy = self.leader.as_ref().is_some_and(|leader| leader.is_busy(&self.replica));
        if is_busy
            || self.is_splitting()
            || self.replica.is_backup_asked()
            || !self.replica.has_caught_up
        {
            return None;
        }
        self.raft().quiet()
    }

    /// Ends quiescence. `quiet` includes the results of the heartbeats that the engine exchanged on
    /// the shard's behalf.
    pub fn wake(&mut self, quiet: Quiet) {
        self.replica.raft.wake(quiet);
    }

    /// The time by which the shard needs its next tick.
    pub fn wake_at(&self) -> Time {
        self.wake_at_if_suspended().min(self.raft().deadline())
    }

    /// Returns the time at which a quiescent shard next has work. Unlike [`Shard::wake_at`], it
    /// ignores Raft's timers.
    #[inline]
    pub fn wake_at_if_suspended(&self) -> Time {
        let replica = &self.replica;
        let mut at = replica.moves.wake_at(&replica.raft);
        if self.is_splitting() {
            // While membership changes are forbidden, their timer does not count.
            let moves_at = if self.are_members_frozen() { Time::MAX } else { at };
            at = self.split_wake_at().min(moves_at);
        }

        let at = at.min(replica.backup_wake_at()).min(replica.pages.wake_at());
        self.leader.as_ref().map_or(at, |leader| at.min(leader.wake_at(replica)))
    }
}
