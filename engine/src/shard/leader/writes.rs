//! The write path, which is the same for all services: admit, propose, and answer when the entry is
//! applied.

use super::Leader;
use super::admission::Verdict;
use super::base::deferred::Wanted;
use super::base::stage::{Awaited, Proposal};
use super::principals::Refusal;
use super::shares::Write;
use crate::entry::kind;
use crate::ids::Index;
use crate::machine::{Applied, Completion, Holder, Outcome, SharedTable, Wake};
use crate::shard::clients::access::{Sender, ShareLimit};
use crate::shard::clients::caller::{CallId, Caller};
use crate::shard::clients::responder::Hint;
use crate::shard::clients::timings::Timings;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::share::Fill;
use wire::Code;
use wire::auth::rules::TOPIC_SUBSCRIBED;
use wire::auth::{Denial, Need, Scope};
use wire::command::Command;
use wire::command::{CacheOp, Op, QueueOp, SessionOp};
use wire::message::QueueSubscribe;
use wire::queues::SubscriptionAction;
use wire::queues::subscription::Address;

/// The time after which a principal at its quota of locks or waiters may try again, in
/// milliseconds.
const QUOTA_RETRY_MS: u32 = 20;

impl Leader {
    /// Proposes a client's write, stages it to be proposed later, or refuses it.
    #[inline]
    pub fn on_write(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        if !replica.has_level(proposal.level) {
            return replica.refuse_for_level(step, proposal.caller, proposal.level);
        }

        // A write that lingers is checked in full when it is proposed. Any other write lets those
        // go first, so that its quotas count them.
        let may_linger = self.may_linger(replica, proposal, command);
        if !may_linger {
            self.end_lingering(replica, step);
            let is_refused = proposal.sender.is_authenticated()
                && self.refuses_for_principal(replica, step, proposal, command);
            if is_refused {
                return;
            }
        }

        // Some of a session's calls also count as its heartbeats.
        let session = proposal.call.session;
        let conn = proposal.caller.conn;
        let renews =
            step.shared.conns.counts_as_heartbeat(conn, (replica.group, session), step.now);
        if renews {
            self.base.with(replica).touch(step.now, session);
        }

        // A new leader proposes nothing until it has added any outage to the expiry clock.
        if self.base.outage.is_pending() {
            return step.responder().error(proposal.caller, Code::Busy, Hint::retry(5));
        }

        if let Op::Cache(CacheOp::Scripts(request)) = &command.op {
            return self.on_scripts(replica, step, proposal, request);
        }
        if self.scripts.is_active()
            && let Some(awaited) = self.scripts.awaited_by(command, None)
        {
            return self.base.with(replica).hold_back(step, awaited, proposal);
        }
        self.admit_and_propose(replica, step, proposal, command, may_linger);
    }

    /// Continues with the effects of scripts that have run in `round`.
    pub(super) fn on_effects(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
        round: u64,
    ) {
        self.end_lingering(replica, step);
        match self.scripts.awaited_by(command, Some(round)) {
            Some(awaited) => self.base.with(replica).hold_back(step, awaited, proposal),
            None => self.admit_released(replica, step, proposal, command),
        }
    }

    /// Continues with a write that has waited for scripts, and so is checked again.
    #[inline(never)]
    fn admit_released(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        let is_refused = proposal.sender.is_authenticated()
            && self.refuses_for_principal(replica, step, proposal, command);
        if !is_refused {
            let may_linger = false;
            self.admit_and_propose(replica, step, proposal, command, may_linger);
        }
    }

    /// Continues with the writes that waited for a round of scripts, in their order of arrival.
    pub(super) fn release_reservation(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        round: u64,
    ) {
        while let Some(staged) = self.base.stage.take(Awaited::Reservation(round)) {
            let proposal = &staged.proposal();
            let command = &Command::view(proposal.kind, proposal.body).expect("it was validated");
            self.end_lingering(replica, step);
            self.admit_released(replica, step, proposal, command);
        }
    }

    #[inline(always)]
    fn admit_and_propose(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
        may_linger: bool,
    ) {
        // The write may have to wait for room, or for a service. Whichever of them stages or
        // refuses the write is responsible for its reply.
        match self.admission.admit(&mut self.base.with(replica), step, proposal, command) {
            Verdict::Admitted => {}
            Verdict::AtShare => return self.on_write_at_share(replica, step, proposal, command),
            Verdict::Intercepted => return,
        }
        let is_intercepted =
            self.services.intercepts(&mut self.base.with(replica), step, proposal, command);
        if is_intercepted {
            return;
        }

        if may_linger {
            return self.linger(replica, step, proposal);
        }

        // A proposed write is answered when its entry is applied.
        let is_proposed = self.propose(replica, step, proposal, command);
        if !is_proposed {
            self.on_unproposed(replica, step, proposal);
        }
    }

    /// Continues with an admitted write whose tenant has used its share.
    #[cold]
    fn on_write_at_share(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        let proposal = &at_share(proposal);
        let is_intercepted =
            self.services.intercepts(&mut self.base.with(replica), step, proposal, command);
        if is_intercepted {
            return;
        }

        let is_proposed = self.propose_at_share(replica, step, proposal, command);
        if !is_proposed {
            self.on_unproposed(replica, step, proposal);
        }
    }

    /// Handles a refused proposal. A leadership transfer is worth waiting for. After any other
    /// cause, such as a full WAL, the client must retry.
    #[cold]
    fn on_unproposed(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
    ) {
        if replica.raft.is_transferring() {
            return self.base.with(replica).hold_back(step, Awaited::Transfer, proposal);
        }
        step.responder().error(proposal.caller, Code::Busy, Hint::retry(5));
    }

    /// Refuses an authenticated write that refers to another principal's object, or that exceeds
    /// the principal's quota or its share of a table's capacity. Returns true if the write was
    /// refused.
    #[inline(never)]
    fn refuses_for_principal(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let caller = proposal.caller;
        if let Op::Queue(QueueOp::Subscribe(subscribe)) = &command.op {
            let is_refused = refuses_wider_filter(replica, step, caller, subscribe);
            if is_refused {
                return true;
            }
        }

        let Err(refusal) = self.check_principal(replica, step, proposal, command) else {
            return false;
        };
        let mut responder = step.responder();
        match refusal {
            Refusal::Foreign => responder.deny_foreign(caller),
            Refusal::Undecided => responder.error(caller, Code::Busy, Hint::retry(5)),
            Refusal::Quota(limit) => responder.over_quota(caller, limit, QUOTA_RETRY_MS),
            Refusal::Share(table) => responder.over_share_of(caller, table, QUOTA_RETRY_MS),
            Refusal::ForeignLimit => responder.deny_raise(caller),
        }
        true
    }

    #[inline]
    fn check_principal(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Result<(), Refusal> {
        self.principals.check(replica, proposal, command)?;
        if self
            .services
            .names_foreign_near_cache(&command.op.footprint(), proposal.sender.principal)
        {
            return Err(Refusal::Foreign);
        }

        if proposal.sender.share_limit == ShareLimit::Unrestricted {
            return Ok(());
        }
        self.check_shares(replica, step, proposal, command).map_err(Refusal::Share)
    }

    /// Checks a tenant's write against its share of each table. The error is a table that has no
    /// room for the write.
    fn check_shares(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Result<(), SharedTable> {
        if opens_gateway_session(step, proposal, command) {
            return Ok(());
        }
        self.admission.charge_tenant(proposal, command);

        let rights = &step.shared.conns.tenant_of(proposal.caller.conn).rights;
        let holder = Holder { principal: proposal.sender.principal, rights };
        let fill_of = |table| attainable_fill(replica, step, table);
        self.shares.admit(step.now, replica, &Write { holder, command }, fill_of)
    }

    /// Proposes a write between two [`AT_SHARE`](kind::AT_SHARE) entries, so that the state machine
    /// refuses only the parts of it that claim more room.
    #[cold]
    fn propose_at_share(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let Proposal { kind, body, .. } = *proposal;
        let entries = [(kind::AT_SHARE, &[1][..]), (kind, body), (kind::AT_SHARE, &[0])];
        let Some(first) = replica.propose_together(step, &entries) else { return false };
        self.on_proposed(step, first.next(), proposal, command);
        true
    }

    /// Proposes a write. Returns false, without replying to the client, if the WAL has no room or
    /// Raft refuses the entry.
    #[inline(always)]
    fn propose(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        let Some(index) = self.run.propose(replica, step, proposal, command) else { return false };
        assert!(index > replica.applied, "what is proposed is still to be applied");
        self.on_proposed(step, index, proposal, command);
        true
    }

    #[inline(always)]
    fn on_proposed(
        &mut self,
        step: &mut Step<'_>,
        index: Index,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        self.services.on_proposed(command, index);
        if self.scripts.is_active() {
            self.scripts.on_proposed(command, index);
        }
        if proposal.sender.is_authenticated() && !matches!(command.op, Op::Cache(_)) {
            self.principals.on_proposed(index, proposal.sender.principal, command);
        }

        let caller = step.shared.conns.timings.on_proposed(step.now, proposal.caller);
        self.base.calls.propose(index, caller, proposal.call);
    }

    /// Refuses staged writes whose deadline has passed. If a leadership transfer has failed,
    /// proposes the writes that were waiting for it.
    #[inline]
    pub fn maintain_stage(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        if !self.base.stage.is_empty() {
            self.review_stage(replica, step);
        }
    }

    #[cold]
    fn review_stage(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        while let Some(staged) = self.base.stage.take_due(step.now) {
            step.responder().error(staged.proposal().caller, Code::DeadlineExceeded, Hint::NONE);
        }
        if !replica.raft.is_transferring() {
            self.propose_staged(replica, step, Awaited::Transfer);
        }
    }

    /// Proposes the staged writes that were waiting for the event `awaited`, in their order of
    /// arrival.
    #[inline(never)]
    pub(super) fn propose_staged(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        awaited: Awaited,
    ) {
        assert!(replica.raft.term() == self.base.term, "a write is proposed in its own term");
        assert!(
            awaited != Awaited::Transfer || !replica.raft.is_transferring(),
            "the transfer is over"
        );

        let mut has_room = true;
        while let Some(staged) = self.base.stage.take(awaited) {
            let proposal = &staged.proposal();
            let command = &Command::view(proposal.kind, proposal.body).expect("it was validated");

            // Check the write again. While it was staged, another principal may have opened a
            // session with the session id that this write uses, or the sender may have used up its
            // quota.
            let is_refused = proposal.sender.is_authenticated()
                && self.refuses_for_principal(replica, step, proposal, command);
            if is_refused {
                continue;
            }

            let needs_decision =
                awaited == Awaited::Loan || self.base.stage.was_overtaken_by_grant(&staged);
            let cx = &mut self.base.with(replica);
            let verdict = match needs_decision {
                true => self.admission.admit_after_wait(cx, step, proposal, command),
                false => Verdict::Admitted,
            };
            let proposal = match verdict {
                Verdict::Admitted => proposal,
                Verdict::AtShare => &at_share(proposal),
                Verdict::Intercepted => continue,
            };

            // The write may have to wait again, for a leadership transfer or for a service.
            if cx.replica.raft.is_transferring() {
                cx.hold_back(step, Awaited::Transfer, proposal);
                continue;
            }
            let is_intercepted =
                self.services.intercepts_again(cx, step, proposal, command, awaited);
            if is_intercepted {
                continue;
            }

            // Once one write is refused for lack of room, refuse all later ones so that none
            // overtakes it.
            if has_room && proposal.sender.share_limit == ShareLimit::Reached {
                has_room = self.propose_at_share(replica, step, proposal, command);
            } else if has_room {
                has_room = self.propose(replica, step, proposal, command);
            }
            if !has_room {
                step.responder().error(proposal.caller, Code::Busy, Hint::retry(5));
            }
        }
    }

    /// Applies the next committed entries, and replies to their callers and to the waiting callers
    /// that they wake.
    #[inline]
    pub fn apply_next(&mut self, replica: &mut Replica, step: &mut Step<'_>, commit: Index) {
        let mut results = core::mem::take(&mut self.results);
        replica.apply_next(step, commit, |command, result| {
            if let Some(command) = command
                && !self.watches.is_empty()
            {
                self.watches.on_call(command, &result.applied);
            }
            results.push(result);
        });

        // `wakes` lists the waiting calls that the entries have completed, in order. Answer each
        // result, and then the `woken_count` calls that belong to it.
        let mut wakes = core::mem::take(&mut step.shared.wakes);
        let mut woken = wakes.drain(..);
        for Completion { index, applied, wakes: woken_count, is_repeat } in results.drain(..) {
            self.on_applied(replica, step, index, applied, is_repeat);
            for Wake { session, sequence, outcome } in woken.by_ref().take(woken_count) {
                if let Some(caller) = self.base.calls.wake(CallId { session, sequence }) {
                    self.answer(replica, step, caller, outcome);
                }
            }
        }
        drop(woken);

        // Both buffers are reused.
        self.results = results;
        step.shared.wakes = wakes;
    }

    /// Replies to the next caller of the entry at `index`. An entry may pack several calls, whose
    /// results arrive here in order.
    #[inline(always)]
    fn on_applied(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        index: Index,
        applied: Applied,
        is_repeat: bool,
    ) {
        let Some((caller, call)) = self.base.calls.take(index) else { return };
        let caller = if is_repeat { step.shared.conns.on_repeat(caller) } else { caller };

        // A `Caller` contains its request's timing state, so the timing hooks return a new one.
        let caller = step.shared.conns.timings.on_applied(step.now, caller, (replica.group, index));

        match applied {
            Applied::Done(Outcome::Done { token }) => {
                step.responder().done(caller, token, replica.applied)
            }
            Applied::Done(Outcome::Refused { code, detail: None }) if is_for_lack_of_room(code) => {
                match self.admission.explain(replica, step, (caller, call, index), code) {
                    Some(text) => step.responder().explain(caller, code, &text),
                    None => step.responder().error(caller, code, Hint::NONE),
                }
            }
            Applied::Done(Outcome::Receipts(receipts)) => {
                step.reply_with_receipts(caller, &receipts, |step| {
                    self.admission.explain(replica, step, (caller, call, index), Code::StateFull)
                });
            }
            Applied::Done(Outcome::Results(results)) => {
                step.reply_with_results(caller, results.rows(), |step| {
                    self.admission.explain(replica, step, (caller, call, index), Code::StateFull)
                });
            }
            Applied::Done(outcome) => self.answer(replica, step, caller, outcome),
            Applied::Waiting => {
                // A retry replaces the earlier request, which gets no reply.
                if let Some(replaced) = self.base.calls.wait(call, Timings::on_waiting(caller)) {
                    step.shared.conns.abandon(replaced);
                }
            }
            Applied::Nothing => panic!("a call's entry has an outcome"),
        }
    }

    /// Replies with a call's outcome. Queue messages go through the services, because their bodies
    /// may have to be loaded first.
    fn answer(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        caller: Caller,
        outcome: Outcome,
    ) {
        let mut responder = step.responder();
        let messages = match outcome {
            // These outcomes have no message bodies, so they are answered at once.
            Outcome::Done { token } => return responder.done(caller, token, replica.applied),
            Outcome::Refused { code, detail: None } => {
                // Suggest a quick retry after `Busy`. The request conflicted with an operation that
                // the state machine finishes within a few more entries.
                let hint = if code == Code::Busy { Hint::retry(5) } else { Hint::NONE };
                return responder.error(caller, code, hint);
            }
            Outcome::Refused { code, detail: Some(detail) } => {
                return responder.detailed_error(caller, code, &detail);
            }
            Outcome::Receipts(receipts) => {
                return step.reply_with_receipts(caller, &receipts, |_| None);
            }
            Outcome::Results(results) => {
                return step.reply_with_results(caller, results.rows(), |_| None);
            }

            // These name queue messages, which the services send.
            Outcome::Delivered { id, delivery } => Wanted::Popped((id, delivery)),
            Outcome::Deliveries(all) => Wanted::Received(all),
        };
        self.services.answer_with(&mut self.base.with(replica), step, caller, messages);
    }
}

/// True if a gateway (the server's client for HTTP and Redis callers) opens its own session for a
/// principal. That write is exempt from the principal's share of the session table, because without
/// the session the gateway could not renew or release anything. The exemption is bounded: each
/// gateway thread has only one such session per principal.
#[inline]
fn opens_gateway_session(step: &Step<'_>, proposal: &Proposal<'_>, command: &Command<'_>) -> bool {
    matches!(command.op, Op::Session(SessionOp::Open { principal: Some(_), .. }))
        && step.shared.conns.access.is_gateway_session(proposal.caller.conn, proposal.call.session)
}

/// Returns the fill against which shares of `table` are measured. Its capacity is the one that the
/// table can really reach on this node, which may differ from the replicated limit.
#[inline]
fn attainable_fill(replica: &Replica, step: &Step<'_>, table: SharedTable) -> Fill {
    let fill = replica.state.machine().fill_of(table);

    // A test can substitute a small capacity.
    #[cfg(test)]
    if let Some((_, capacity)) = step.shared.conns.access.small_table.filter(|it| it.0 == table) {
        return Fill { capacity, ..fill };
    }
    attainable(step, table, fill)
}

/// The capacity that a table can really have. It is at most what this node's memory holds, so that
/// one tenant cannot cause a shortage for all.
fn attainable(step: &Step<'_>, table: SharedTable, fill: Fill) -> Fill {
    let room = &step.shared.rooms.own;
    let used = match table {
        SharedTable::Locks | SharedTable::Grants => room.used.locks,
        SharedTable::RecentSessions => room.used.sessions,
        SharedTable::Records => room.used.records,
        _ => return fill,
    };

    let rows = room.table_room(used) / table.row_bytes() / u64::from(step.shared.layout.count());
    Fill { capacity: fill.capacity.min(fill.used + rows), ..fill }
}

fn is_for_lack_of_room(code: Code) -> bool {
    use Code::*;
    matches!(code, StateFull | QueueMemory | QueueDisk | NamespaceFull | OverBudget | BudgetUnfit)
}

/// Marks the write of a tenant that has used its share.
fn at_share<'a>(proposal: &Proposal<'a>) -> Proposal<'a> {
    let sender = Sender { share_limit: ShareLimit::Reached, ..proposal.sender };
    Proposal { sender, ..*proposal }
}

/// Refuses to widen a subscription's filter for a caller who may not create subscriptions. Returns
/// true if it did.
///
/// The subscription may change between this check and the time when the request is applied. That is
/// safe: the request names the version that it replaces, and does nothing if the version differs.
#[cold]
fn refuses_wider_filter(
    replica: &Replica,
    step: &mut Step<'_>,
    caller: Caller,
    request: &QueueSubscribe<'_>,
) -> bool {
    if request.how != SubscriptionAction::Set {
        return false;
    }
    let Some(address) = Address::parse(request.name) else { return false };

    // A caller who may subscribe to the topic may set any filter.
    let need = Need { verbs: TOPIC_SUBSCRIBED, scope: Scope::Name(address.topic) };
    if step.shared.conns.tenant_of(caller.conn).rights.meets(need) {
        return false;
    }

    let Some(is_wider) = replica.state.machine().widens_filter(request) else {
        // The request names another version than the current one, so it cannot be checked.
        step.responder().error(caller, Code::TopicChanged, Hint::NONE);
        return true;
    };
    if is_wider {
        step.responder().deny(caller, &Denial::Lacks(need));
    }
    is_wider
}
