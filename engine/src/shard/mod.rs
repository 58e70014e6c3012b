//! A shard on one node: its [`Replica`], and its [`Leader`] state while it leads.
//!
//! # How it works
//!
//! Every input runs one step of Raft. The shard then carries out Raft's output, and creates or drops the leader state
//! if the role has changed. Writes are proposed as they arrive. At the end of a loop iteration, [`Shard::end_turn`]
//! flushes them as one batch, applies the committed entries, and answers.
//!
//! Imports go one way: [`leader`] uses [`replica`], and both use [`step`] and [`clients`], which an engine's shards share.
//!
//! # Invariants
//!
//! - The leader state exists exactly while Raft leads and no [`split`] pauses the shard. It belongs to Raft's current term.
//! - An entry's time is never earlier than that of the entry before it.

pub mod clients;
pub(crate) mod held;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
mod leader;
pub mod envelopes;
mod replica;
mod split;
pub mod step;

#[cfg(test)]
mod tests;

pub use clients::caller::{CallId, Caller};
pub use leader::base::reads::Query;
pub use leader::base::stage::{Awaited, Proposal};
pub use replica::{Replica, balance, checks, moves, salvage, state};
pub(crate) use replica::{codec, snapshots};
pub use step::{Shared, Step};

use crate::effects::Note;
use crate::ids::{ConnId, GroupId, Index, NodeId, Position, SessionId, Term};
use crate::level::Level;
use crate::machine::{self, PREFETCH_MAX, Phase};
use crate::raft::{Message, Quiet, Raft};
use crate::status::GroupStatus;
use crate::time::{Elapsed, Time};
use alloc::boxed::Box;
use alloc::vec::Vec;
use leader::Leader;
use leader::base::outage::Outage;
use leader::base::{Base, Context};
use replica::balance::Balance;
use replica::moves::Moves;
use replica::state::State;
use replica::status::Counters;
use wire::layout::Range;
use wire::message::CacheRequest;
use wire::peer::{Mail, MailTaken, OutageReply, PageMissing, Stray};
use wire::{Code, Request};

/// One shard on this node.
pub struct Shard {
    /// The role-independent part. Inputs that step Raft go through the shard instead, which tracks the role.
    pub(crate) replica: Replica,
    leader: Option<Box<Leader>>,
    /// The term that Raft led after its last step.
    led: Option<Term>,
    /// The leader's part in a split, while there is one.
    driver: Option<Box<split::Driver>>,
    /// The state's [`State::split_stage`] after the last loop iteration.
    stage: (Option<Range>, Phase),
    /// The counters at the end of the last term that this replica led.
    counters: Counters,
    /// Probes of no known kind. Only tests send them.
    #[cfg(any(test, feature = "simulator"))]
    probes: Vec<(GroupId, Box<[u8]>)>,
}

impl Shard {
    /// A shard that continues from its stored state. `applied` is the last entry that `state` includes.
    pub fn new(
        node: NodeId,
        raft: Raft,
        placement: (Balance, Moves),
        state: State,
        machine: machine::MachineConfig,
        applied: (Index, Term),
    ) -> Shard {
        assert!(!raft.is_leader(), "a replica starts as a follower");
        let (balance, moves) = placement;
        Shard {
            replica: Replica::new(node, raft, balance, moves, state, machine, applied),
            leader: None,
            led: None,
            driver: None,
            stage: (None, Phase::Serving),
            counters: Counters::default(),
            #[cfg(any(test, feature = "simulator"))]
            probes: Vec::new(),
        }
    }

    /// The shard's Raft group.
    pub fn group(&self) -> GroupId {
        self.replica.group
    }

    /// The shard's Raft instance.
    pub fn raft(&self) -> &Raft {
        &self.replica.raft
    }

    /// The applied state.
    pub fn state(&self) -> &State {
        &self.replica.state
    }

    /// The node that the placement prefers as this shard's leader.
    pub fn preferred(&self) -> NodeId {
        self.replica.preferred()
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

    /// The replica with its leader state, if it leads.
    #[inline]
    fn leading(&mut self) -> Option<Context<'_>> {
        Some(self.leader.as_mut()?.base.with(&mut self.replica))
    }

    // ---- Clients ----

    /// Handles a write. `request` is the decoded body of `proposal`.
    pub fn on_write(
        &mut self,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        request: &Request<'_>,
    ) {
        if self.driver.is_some() && self.throttles(step, proposal) {
            return;
        }
        match &mut self.leader {
            Some(leader) => leader.on_write(&mut self.replica, step, proposal, request),
            None => self.replica.refuse(step, proposal.caller),
        }
    }

    /// Handles a read, which is linearizable unless it asks for less. `request` is the decoded body of `query`.
    pub fn on_read(&mut self, step: &mut Step<'_>, query: &Query<'_>, request: &Request<'_>) {
        if let Request::Cache(CacheRequest::CacheRead(read)) = request
            && self.replica.is_at(query.level)
            && self.replica.read_as_applied(step, query.caller, read, query.ask)
        {
            return;
        }
        match &mut self.leader {
            Some(leader) => leader.on_read(&mut self.replica, step, query, request),
            None => self.replica.refuse(step, query.caller),
        }
    }

    /// Handles a session's heartbeat. True if the session is certain to live for a whole TTL from now.
    pub fn on_heartbeat(&mut self, now: Time, session: SessionId) -> bool {
        self.leading().is_some_and(|mut cx| cx.on_heartbeat(now, session))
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

    /// True if replies are deferred until their clients have read.
    pub fn has_deferred(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| !leader.base.deferred.is_empty())
    }

    /// True if deferred replies or watches refer to connections.
    pub fn has_clients(&self) -> bool {
        self.has_deferred() || self.leader.as_ref().is_some_and(|it| !it.watches.is_empty())
    }

    /// A client has read what was sent to it.
    pub fn on_drained(&mut self, conn: ConnId) {
        if let Some(leader) = &mut self.leader {
            leader.base.deferred.mark_ready(conn);
        }
    }

    /// The unsent output of all connections together has fallen below its limit.
    pub fn on_congestion_eased(&mut self, step: &mut Step<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.base.deferred.mark_all_ready(&mut step.shared.conns);
        }
    }

    /// A connection has closed.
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

    /// A removed replica asks whether it is still a member.
    pub fn on_orphan(&mut self, step: &mut Step<'_>, from: NodeId, orphan: &Stray) {
        self.replica.raft.on_membership_query(step.now, from, orphan, &mut step.shared.out);
        self.process_output(step);
    }

    /// The link to a peer is up.
    pub fn on_peer_up(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.replica.raft.on_peer_up(step.now, peer, &mut step.shared.out);
        self.process_output(step);
        if let Some(mut cx) = self.leading() {
            cx.replicate_clock(step);
        }
    }

    /// The link to a peer is down.
    pub fn on_peer_down(&mut self, step: &mut Step<'_>, peer: NodeId) {
        self.replica.raft.on_peer_down(step.now, peer);
        self.process_output(step);
    }

    /// The WAL is durable up to `position`.
    pub fn on_synced(&mut self, step: &mut Step<'_>, position: Position) {
        self.replica.raft.on_synced(step.now, position, &mut step.shared.out);
        self.process_output(step);
        self.replica.on_recorded(step, position);
    }

    /// Time has passed.
    pub fn on_tick(&mut self, step: &mut Step<'_>) {
        if step.now >= self.replica.raft.deadline() {
            self.replica.raft.on_tick(step.now, &mut step.shared.out);
            self.process_output(step);
            // A transfer may have timed out. The writes that waited for it go before new ones.
            if let Some(leader) = &mut self.leader {
                leader.maintain_stage(&mut self.replica, step);
            }
        }
    }

    /// Carries out the output of Raft's last step, and follows a change of its role.
    #[inline]
    fn process_output(&mut self, step: &mut Step<'_>) {
        self.replica.process_output(step);
        if self.led != self.term_led() {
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
        self.depose(step);
        (self.led, self.driver) = (self.term_led(), None);
        self.replica.has_caught_up |= self.led.is_some();
        self.lead(step);
    }

    fn begin_serving(&mut self, step: &mut Step<'_>) {
        self.leader = Some(Box::new(Leader::new(&mut self.replica, step, self.counters)));
    }

    fn depose(&mut self, step: &mut Step<'_>) {
        if let Some(leader) = self.leader.take() {
            self.counters = leader.depose(&self.replica, step);
        }
        self.replica.refuse_backup(step);
        assert!(!self.replica.is_backup_asked(), "no backup waits for a deposed leader");
    }

    /// Removes the replica from this node. Returns the snapshot and the pages whose files are left to delete.
    pub fn end(mut self, step: &mut Step<'_>) -> (Option<Index>, Vec<u64>) {
        self.depose(step);
        self.replica.end(step)
    }

    // ---- Inputs that only a leader acts on ----

    /// Proposes a higher feature level, unless that is in progress. If it is refused, the caller tries again.
    pub fn raise_level(&mut self, step: &mut Step<'_>, level: Level) {
        if let Some(mut cx) = self.leading() {
            cx.raise_level(step, level);
        }
    }

    /// Proposes an entry with the shard's range or the cluster's settings, unless one is in progress. The caller tries again.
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

    /// Proposes an entry for a report to the meta shard. If it is refused, the sender repeats the report.
    pub(crate) fn propose_report(&mut self, step: &mut Step<'_>, kind: wire::Kind, payload: &[u8]) {
        self.leading().and_then(|mut cx| cx.propose_own(step, kind, payload));
    }

    /// Whether the voters are those of the placement, and no other replica is about to become one.
    pub fn has_its_voters(&self) -> bool {
        self.replica.moves.has_voters(&self.replica.raft)
    }

    /// The term and the expiry clock, if this replica leads a data shard and has counted every outage.
    pub(crate) fn expiry_report(&self, now: Time) -> Option<(Term, Elapsed)> {
        let Base { term, outage, .. } = &self.leader.as_ref()?.base;
        let reports = matches!(outage, Outage::Counted) && self.group().shard().is_some();
        reports.then(|| (*term, self.replica.expiry_clock(now)))
    }

    /// A voter reports the outage that it measured.
    pub fn on_outage_reply(&mut self, now: Time, from: NodeId, reply: &OutageReply) {
        if let Some(mut cx) = self.leading() {
            cx.on_outage_reply(now, from, reply);
        }
    }

    /// Another member cannot read a page.
    pub fn on_page_missing(&mut self, from: NodeId, reply: PageMissing) {
        if let Some(leader) = &mut self.leader {
            leader.services.on_page_missing(from, reply);
        }
    }

    /// Handles cross-shard messages from another shard's outbox.
    pub fn on_outbox_batch(&mut self, step: &mut Step<'_>, mail: &Mail<'_>) {
        if let Some(leader) = &mut self.leader {
            leader.outbox.on_outbox_batch(&mut leader.base.with(&mut self.replica), step, mail);
        }
    }

    /// Another shard acknowledges messages from this shard's outbox.
    pub fn on_outbox_ack(&mut self, step: &mut Step<'_>, taken: &MailTaken) {
        if let Some(leader) = &mut self.leader {
            leader.outbox.on_outbox_ack(&mut leader.base.with(&mut self.replica), step, taken);
        }
    }

    /// Handles a probe from another shard's leader.
    pub fn on_probe(&mut self, step: &mut Step<'_>, probe: &wire::peer::Probe<'_>) {
        let Some(leader) = &mut self.leader else { return };
        let (cx, from) = (&mut leader.base.with(&mut self.replica), GroupId(probe.from));
        if cx.allows_cross_shard() && !leader.services.on_probe(cx, step, from, probe.bytes) {
            #[cfg(any(test, feature = "simulator"))]
            self.probes.push((from, probe.bytes.into()));
        }
    }

    // ---- The end of a loop iteration ----

    /// Flushes the iteration's proposals as one batch, applies the committed entries, and answers.
    pub fn end_turn(&mut self, step: &mut Step<'_>) {
        assert!(self.led.is_some() == self.raft().is_leader(), "the role was followed");
        if let Some(leader) = &mut self.leader {
            leader.before_flush(&mut self.replica, step);
        }
        if !self.holds_members() {
            self.replica.reconcile_members(step);
        }
        self.replica.raft.flush(step.now, &mut step.shared.out);
        self.process_output(step);
        if let Some(leader) = &mut self.leader {
            leader.serve_deferred(&mut self.replica, step);
        }
        let commit = self.replica.raft.commit();
        if self.replica.applied < commit {
            self.apply_to(step, commit);
        }
        self.update_split(step);
        let replica = &mut self.replica;
        replica.note_applied(step);
        if let Some(leader) = &mut self.leader {
            leader.after_apply(replica, step);
        }
        replica.advance_backup(step);
        match &mut self.leader {
            _ if !replica.pages.is_used => {}
            Some(leader) => leader.services.maintain_pages(&mut leader.base.with(replica), step),
            None => replica.maintain_pages(step, &[]),
        }
        replica.on_recorded(step, step.shared.wal.synced());
        replica.snapshots.retain_only(replica.raft.offered(), replica.raft.receiving());
    }

    fn apply_to(&mut self, step: &mut Step<'_>, commit: Index) {
        assert!(step.shared.wakes.is_empty(), "the callers that an entry woke were answered");
        let (replica, mut leader) = (&mut self.replica, self.leader.as_deref_mut());
        let (expired, mut warm) = (replica.state.sessions_expired(), replica.applied);
        while replica.applied < commit {
            if warm <= replica.applied {
                warm = commit.min(Index(replica.applied.0 + PREFETCH_MAX as u64));
                replica.warm_entries(replica.applied.next(), warm);
            }
            let applied = replica.apply_next(step);
            match &mut leader {
                Some(leader) => leader.on_applied(replica, step, applied),
                None => step.shared.wakes.clear(),
            }
        }
        assert_eq!(replica.applied, commit, "all of it is applied");
        replica.take_page_updates();
        replica.due = replica.state.next_deadline();
        if let Some(leader) = leader {
            leader.on_batch_applied(replica, step);
        }
        let sessions = replica.state.sessions_expired() - expired;
        if sessions > 0 {
            step.effects.notes.push(Note::SessionsExpired { group: replica.group, sessions });
        }
    }

    /// Raft's quiescent state, if the engine may leave this shard alone and send its heartbeats for it.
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

    /// Ends quiescence, with what the engine has heard for the shard meanwhile.
    pub fn wake(&mut self, quiet: Quiet) {
        self.replica.raft.wake(quiet);
    }

    /// The latest time at which the shard needs a tick.
    pub fn wake_at(&self) -> Time {
        self.quiet_until().min(self.raft().deadline())
    }

    /// As [`Shard::wake_at`], but without Raft's timers, for a quiescent shard.
    #[inline]
    pub fn quiet_until(&self) -> Time {
        let replica = &self.replica;
        let mut at = replica.moves.wake_at(&replica.raft);
        if self.is_splitting() {
            at = self.split_wake_at().min(if self.holds_members() { Time::MAX } else { at });
        }
        let at = at.min(replica.backup_ends_at()).min(replica.pages.wake_at());
        self.leader.as_ref().map_or(at, |leader| at.min(leader.wake_at(replica)))
    }
}
