//! The leader's part in [lending](crate::budget::ledger): it reports the shard's demand, proposes
//! grants, and delays writes while a loan may be on its way.
//!
//! Writes are counted against a *credit*, which is a small part of the room under the limits. Only
//! a write that exhausts the credit is inspected, so the usual write costs one subtraction.

use super::base::Context;
use super::base::stage::{Awaited, Proposal};
use crate::budget::node::Shortage;
use crate::budget::{Demand, Grant, PerResource, RESOURCES, Report};
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::machine::Machine;
use crate::shard::envelopes::Envelopes;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use wire::command::Command;
use wire::command::{Op, SessionOp};
use wire::peer::BudgetReport;

/// The largest credit, in bytes of requests.
const CREDIT_BYTES_MAX: u64 = 64 << 10;
/// The assumed growth of a shard's demand for each byte of a request.
const GROWTH_PER_BYTE: u64 = 8;
/// The longest time for which writes wait for a loan.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The interval at which the report is repeated while writes wait. It may have been lost, or
/// overtaken by an older one.
const REPEAT_EVERY: Duration = Duration::from_millis(50);
/// The interval between new sessions while they are short of room.
const OPEN_EVERY: Duration = Duration::from_millis(100);
/// The value of `Borrowing::proposed` while no grant is unapplied.
const NONE: Index = Index(u64::MAX);

/// The leader's state for borrowing.
pub struct Borrowing {
    credit: i64,
    /// The earliest time for a new session, while sessions are short of room.
    open_at: Time,
    /// The index of the grant that is proposed but not applied.
    proposed: Index,
    /// The limits of that grant. A later write is applied under them, so it must wait if they may
    /// be too low.
    proposed_limits: PerResource<u64>,
    /// The demands that were last reported ahead of the periodic report.
    reported: PerResource<Demand>,
    /// The bytes that unapplied and waiting writes may add.
    incoming: PerResource<u64>,
    /// The time to repeat the report or to end the current wait, or [`Time::MAX`] if no write
    /// waits.
    pub wake_at: Time,
    /// The end of the current wait.
    waits_until: Time,
    /// The limits at which a wait has timed out. Writes do not wait again until the limit changes
    /// or has room.
    denied: PerResource<Option<u64>>,
}

/// True if the data that cannot be evicted is so close to its limit that a write may be refused.
fn is_tight(demand: &Demand) -> bool {
    demand.floor.midpoint(demand.need) > demand.limit
}

impl Borrowing {
    pub fn new() -> Borrowing {
        let (reported, incoming, denied) = Default::default();
        Borrowing {
            credit: 0,
            open_at: Time::ZERO,
            proposed: NONE,
            proposed_limits: [u64::MAX; 3],
            reported,
            incoming,
            wake_at: Time::MAX,
            waits_until: Time::MAX,
            denied,
        }
    }

    /// Returns true if a write was staged to wait for a loan, or refused as `Busy` because a node
    /// lacks memory or lags.
    #[inline]
    pub fn delays(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        self.credit -= proposal.body.len() as i64;
        self.credit < 0 && self.inspect(cx, step, proposal, command)
    }

    #[cold]
    fn inspect(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        self.credit = 0;
        let State::Data(machine) = &cx.replica.state else { return false };
        let critical = cx.replica.storing_nodes().find(|node| step.shared.rooms.is_critical(*node));
        if let Some(node) =
            critical.filter(|_| command.carries_data() && !machine.adds_nothing(command))
        {
            let text = alloc::format!(
                "node {node} is close to its memory budget, and nothing was done. Retry, lower the load, or raise --memory"
            );
            step.responder().busy(proposal.caller, &text);
            return true;
        }
        let is_slowed = step.shared.throttle.rate.is_some();
        if is_slowed
            && command.carries_data()
            && !step.shared.throttle.admits(step.now, proposal.body.len())
        {
            let text =
                "large writes are slowed while a replica catches up, and nothing was done. Retry";
            step.responder().busy(proposal.caller, text);
            return true;
        }
        let lacks_sessions = machine.shortage().has(Shortage::SESSIONS);
        if lacks_sessions && matches!(command.op, Op::Session(SessionOp::Open { .. })) {
            let is_refused = self.refuses_session(machine, step, proposal);
            if is_refused {
                return true;
            }
        }

        let pushes = command.may_push();
        let is_waiting = self.wake_at < Time::MAX;
        let pins = command.keys_written().any(|key| machine.may_pin(key));
        let unapplied =
            if is_waiting { 0 } else { cx.replica.raft.log().bytes_after(cx.replica.applied) };
        let bytes = unapplied + proposal.body.len() as u64;
        let ([cache, rows, bodies], pushed) = (self.incoming, u64::from(pushes) * bytes);
        // A row's size does not depend on the message's body, so many bytes need not mean many
        // rows.
        let rows = (rows + pushed).min(machine.queue_room().1.rows_bytes / 4);
        self.incoming = [cache + u64::from(pins) * 2 * bytes, rows, bodies + pushed];
        let credit = self.review(cx.replica, step).saturating_sub(bytes).min(CREDIT_BYTES_MAX);
        if self.wake_at == Time::MAX {
            let inspects_all =
                critical.is_some() || is_slowed || lacks_sessions || self.proposed != NONE;
            self.credit = if inspects_all { 0 } else { credit as i64 };
            self.incoming = [0; 3];
            return false;
        }
        // Later writes of keys and messages wait too, so that they keep their order.
        let waits = pushes || command.keys_written().next().is_some();
        if waits {
            cx.hold_back(step, Awaited::Loan, proposal);
        }
        waits
    }

    /// Refuses a new session as `Busy`, unless [`OPEN_EVERY`] has passed since the last one.
    fn refuses_session(
        &mut self,
        machine: &Machine,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
    ) -> bool {
        if machine.session_ttl(proposal.call.session).is_some() {
            return false;
        }
        if step.now >= self.open_at {
            self.open_at = step.now + OPEN_EVERY;
            return false;
        }
        step.responder().busy(proposal.caller, &machine.shortage().explain("a node of this shard"));
        true
    }

    /// Reports demand that has risen above a limit, and starts a wait if one is needed. Returns the
    /// bytes of requests that the limits have room for.
    fn review(&mut self, replica: &Replica, step: &mut Step<'_>) -> u64 {
        let machine = replica.state.machine();
        let Some(report) = machine.budget_report(self.incoming).filter(|it| it.modulus > 1) else {
            return u64::MAX;
        };
        let mut has_risen = false;
        for it in RESOURCES {
            let (demand, last) = (report.demands[it], &mut self.reported[it]);
            self.denied[it].take_if(|limit| {
                *limit != demand.limit || (self.incoming[it] > 0 && demand.need <= *limit)
            });
            (last.need, last.want) =
                (last.need.min(2 * demand.need), last.want.min(2 * demand.want));
            let exceeds = |now: u64, last: u64| now > demand.limit.max(last + last / 8);
            has_risen |= exceeds(demand.need, last.need) || exceeds(demand.want, last.want);
        }
        if self.wake_at == Time::MAX && self.awaits_loan(machine) {
            self.wake_at = step.now + REPEAT_EVERY;
            self.waits_until = step.now + WAIT_MAX;
            has_risen = true;
        }
        if has_risen {
            self.reported = report.demands;
            send(replica.group, &report, &mut step.shared.envelopes);
        }
        let room = |it: usize| match (report.demands[it], self.denied[it]) {
            (_, Some(_)) => u64::MAX,
            (Demand { limit, floor, need, .. }, None) => limit.saturating_sub(floor.midpoint(need)),
        };
        RESOURCES.map(room).into_iter().fold(u64::MAX, u64::min) / GROWTH_PER_BYTE
    }

    fn awaits_loan(&self, machine: &Machine) -> bool {
        let mut demands = machine.demands(self.incoming);
        for it in RESOURCES {
            demands[it].limit = demands[it].limit.min(self.proposed_limits[it]);
        }
        RESOURCES
            .into_iter()
            .any(|it| self.incoming[it] > 0 && self.denied[it].is_none() && is_tight(&demands[it]))
    }

    /// Repeats the report, or ends the wait. Returns true if it has ended: the caller must then
    /// propose the writes that waited.
    #[cold]
    pub fn on_timer(&mut self, replica: &Replica, step: &mut Step<'_>) -> bool {
        if step.now < self.waits_until {
            self.report(replica, &mut step.shared.envelopes);
            self.wake_at = self.waits_until.min(step.now + REPEAT_EVERY);
            return false;
        }

        let demands = replica.state.machine().demands(self.incoming);
        self.denied = demands.map(|it| is_tight(&it).then_some(it.limit));
        (self.wake_at, self.incoming) = (Time::MAX, [0; 3]);
        true
    }

    /// Sends the shard's report to the meta shard's leader.
    pub fn report(&self, replica: &Replica, envelopes: &mut Envelopes) {
        if let State::Data(machine) = &replica.state
            && let Some(report) = machine.budget_report(self.incoming)
        {
            send(replica.group, &report, envelopes);
        }
    }

    /// Proposes a grant. If that fails, the meta shard's leader repeats the grant after the next
    /// report.
    pub fn on_grant(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, grant: &Grant) {
        if self.proposed == NONE
            && matches!(&cx.replica.state, State::Data(it) if it.accepts(grant))
            && let Some(index) = cx.propose_own(step, kind::BUDGET, &grant.encode())
        {
            self.proposed = index;
            self.proposed_limits = grant.limits;
            self.credit = 0;
        }
    }

    #[inline]
    pub fn on_batch_applied(&mut self, replica: &Replica, step: &mut Step<'_>) {
        if self.proposed <= replica.applied {
            self.on_granted(replica, step);
        }
    }

    #[cold]
    fn on_granted(&mut self, replica: &Replica, step: &mut Step<'_>) {
        (self.proposed, self.credit) = (NONE, 0);
        self.proposed_limits = [u64::MAX; 3];
        self.report(replica, &mut step.shared.envelopes);
        if self.wake_at < Time::MAX && !self.awaits_loan(replica.state.machine()) {
            self.wake_at = step.now;
            self.waits_until = step.now;
        }
    }
}

fn send(from: GroupId, report: &Report, envelopes: &mut Envelopes) {
    let message = BudgetReport { group: from.0, report: &report.encode() };
    envelopes.put(GroupId::META, BudgetReport::KIND, |b| message.encode(b));
}
