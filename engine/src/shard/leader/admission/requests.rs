//! The leader's exchange with the [ledger](crate::budget::ledger): it reports the shard's use, asks
//! for room, and proposes grants.
//!
//! A shard has one open *request*, which lists the limits that lack room. It ends when they all
//! have room, or when a statement denies it. Writes are held back only during its first
//! [`WAIT_MAX`].

use super::limits::{Limit, ROUNDING_BYTES, bounded};
use super::{Admission, NEVER};
use crate::budget::accounts::{Incoming, Statement};
use crate::budget::{CACHE, Demand, Grant, PerResource, QUEUE_MEMORY};
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::machine::{BackfillDemand, Machine};
use crate::shard::leader::base::Context;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::auth::{Policy, PrincipalId};
use wire::peer::BudgetReport;

/// The longest time for which writes wait for room.
pub(super) const WAIT_MAX: Duration = Duration::from_millis(250);
/// The interval at which an open request is repeated. It may have been lost, or overtaken by an
/// older report.
const REPEAT_EVERY: Duration = Duration::from_millis(50);
/// The time after its last write for which a request stays open.
const OPEN_FOR: Duration = Duration::from_secs(1);
/// The time for which a denial holds.
const DENIED_FOR: Duration = Duration::from_millis(200);
/// The shortest interval between the reports for which no write waits.
const EARLY_EVERY: Duration = Duration::from_millis(10);
/// A demand is reported early once it exceeds the last report by more than `1 / RISE_PART`.
const RISE_PART: u64 = 8;

/// The state of the exchange.
pub(super) struct Requests {
    open: Option<Request>,
    /// The number of the last request. It begins at the time of the leader's first, so that it
    /// differs from those of earlier leaders.
    number: u64,
    /// The limits for which no more room was found, and when that may have changed.
    denied: BTreeMap<Limit, Time>,
    /// The grant that is proposed but not applied, with its log index.
    proposed: Option<(Index, Grant)>,
    /// The version of the shard's limits that the leader has seen.
    seen_version: Option<u64>,
    /// The demands in the last report, and its time.
    reported: PerResource<Demand>,
    reported_at: Time,
    is_report_due: bool,
    /// The log index after which the report is outdated.
    report_after: Index,
    /// True if the writes that were held back may go on.
    is_wait_over: bool,
}

/// The room that some writes lack.
struct Request {
    /// The amounts that the writes may add under each limit.
    wanted: BTreeMap<Limit, Incoming>,
    /// The principals whose writes are held back. Empty once the wait is over.
    principals: BTreeSet<PrincipalId>,
    holds_until: Time,
    repeat_at: Time,
    ends_at: Time,
}

/// The room that one write lacks under a limit.
pub(super) struct Wanted {
    /// The write, whose sum includes the earlier writes that are proposed.
    pub incoming: Incoming,
    /// True if it must fit together with the writes that already wait.
    pub is_additive: bool,
}

impl Requests {
    pub fn new() -> Requests {
        Requests {
            open: None,
            number: 0,
            denied: BTreeMap::new(),
            proposed: None,
            seen_version: None,
            reported: Default::default(),
            reported_at: Time::ZERO,
            is_report_due: false,
            report_after: NEVER,
            is_wait_over: false,
        }
    }

    /// Adds a write's lack of room to the open request, or opens one.
    pub fn ask(&mut self, now: Time, principal: PrincipalId, limit: Limit, wanted: Wanted) {
        let request = self.open.get_or_insert_with(|| Request {
            wanted: BTreeMap::new(),
            principals: BTreeSet::new(),
            holds_until: now + WAIT_MAX,
            repeat_at: now + REPEAT_EVERY,
            ends_at: now,
        });
        request.ends_at = now + OPEN_FOR;

        // The writes that waited are being decided. One that still lacks room does not wait again.
        let is_held = now < request.holds_until && !self.is_wait_over;
        if is_held {
            request.principals.insert(principal);
        }

        let Incoming { sum: alone, largest: amount } = wanted.incoming;
        let before = request.wanted.get(&limit).copied();
        let sum = match before {
            Some(before) if is_held && wanted.is_additive => before.sum + amount,
            _ => alone.max(before.map_or(0, |it| it.sum)),
        };
        let largest = amount.max(before.map_or(0, |it| it.largest));
        request.wanted.insert(limit, Incoming { sum, largest });

        // A denial of the request so far would not apply to a further limit.
        if before.is_none() {
            self.number = now.0.max(self.number + 1);
            self.is_report_due = true;
        }
    }

    /// True if a principal's writes must wait behind one that is held back.
    pub fn holds_writes_of(&self, principal: PrincipalId) -> bool {
        self.open.as_ref().is_some_and(|it| it.principals.contains(&principal))
    }

    /// True if the open request has had no answer for as long as writes wait.
    pub fn is_overdue(&self, now: Time) -> bool {
        self.open.as_ref().is_some_and(|it| now >= it.holds_until)
    }

    /// True if the last report may have been lost.
    pub fn is_repeat_due(&self, now: Time) -> bool {
        now >= self.reported_at + REPEAT_EVERY
    }

    pub fn is_denied(&self, now: Time, limit: Limit) -> bool {
        self.denied.get(&limit).is_some_and(|until| now < *until)
    }

    /// True while writes wait, or a grant is about to change the limits.
    pub fn is_changing_limits(&self) -> bool {
        self.proposed.is_some() || self.open.as_ref().is_some_and(|it| !it.principals.is_empty())
    }

    /// The grant under which a write that is proposed now will be applied, if it is still to come.
    pub fn proposed_grant(&self) -> Option<&Grant> {
        self.proposed.as_ref().map(|(_, grant)| grant)
    }

    /// Returns true once for each change of the shard's limits.
    pub fn has_new_limits(&mut self, machine: &Machine) -> bool {
        self.seen_version.replace(machine.accounts_version()) != self.seen_version
    }

    pub fn forget_accounts(&mut self) {
        self.denied.clear();
        if let Some(request) = &mut self.open {
            request.wanted.retain(|limit, _| !matches!(limit, Limit::Total(_) | Limit::Quota(_)));
        }
    }

    /// The limits of the open request, each with its writes.
    pub fn wanted(&self) -> Vec<(Limit, Incoming)> {
        self.open.iter().flat_map(|it| &it.wanted).map(|(limit, it)| (*limit, *it)).collect()
    }

    fn end_wait(&mut self) {
        if let Some(request) = &mut self.open {
            self.is_wait_over |= !request.principals.is_empty();
            request.principals.clear();
        }
    }

    fn close(&mut self) {
        self.end_wait();
        self.open = None;
    }
}

impl Admission {
    /// Sends the shard's report to the meta shard's leader.
    pub fn report(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if matches!(cx.replica.state, State::Data(_)) {
            self.requests.is_report_due = true;
            self.send_due_report(cx, step);
        }
    }

    /// Sends a report if one is due, and sets the time and log index of the next work.
    pub(super) fn send_due_report(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if core::mem::take(&mut self.requests.is_report_due) {
            self.send_report(cx, step);
        }

        let Requests { open, proposed, report_after, is_wait_over, .. } = &self.requests;
        let is_holding = open.as_ref().is_some_and(|it| !it.principals.is_empty());
        let hold_ends_at = open.as_ref().filter(|_| is_holding).map(|it| it.holds_until);
        let repeat_at = open.as_ref().map(|it| it.repeat_at);
        let release_at = is_wait_over.then_some(step.now);
        let times = [hold_ends_at, repeat_at, release_at];
        self.wake_at = times.into_iter().flatten().min().unwrap_or(Time::MAX);

        // Any entry may free the room that writes wait for.
        let next = is_holding.then(|| cx.replica.applied.next());
        let granted = proposed.as_ref().map(|(index, _)| *index);
        let indexes = [next, granted, self.dropping.proposed];
        self.attend_after = indexes.into_iter().flatten().fold(*report_after, Index::min);
    }

    fn send_report(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // The limits may have changed since the tenants' credit was computed.
        self.tenant_credit = 0;

        self.follow_allowances(cx.replica.state.machine());
        self.tenants.count_some(cx.replica, step.now);
        let wanted = self.requests.wanted();
        let is_freeing = self.free_room(cx, step, wanted.iter().copied());

        let machine = cx.replica.state.machine();
        let Some(mut report) = machine.budget_report(incoming(machine, &wanted)) else { return };
        let mut details = machine.budget_details();
        details.request = self.requests.open.as_ref().map_or(0, |_| self.requests.number);
        details.is_freeing = is_freeing;
        details.tenants = self.tenants.report(machine, step.now, &wanted);

        let may_drop = self.dropping.may_drop(machine, step.now);
        for allowed in &mut self.allowed {
            allowed.reported = allowed.balance(machine).map_or(0, |it| it.used);
            if let Some(balance) = details.balances.get_mut(&allowed.account) {
                let droppable = machine.droppable_in(&allowed.account).filter(|_| may_drop);
                balance.droppable = droppable.map_or(0, |it| it.amount);
            }
        }
        self.reserve_for_backfills(machine, step, &mut report.demands[QUEUE_MEMORY]);
        for (limit, incoming) in wanted {
            match limit {
                Limit::Reservation => {
                    let demand = &mut report.demands[CACHE];
                    demand.floor += incoming.sum + ROUNDING_BYTES;
                    demand.need += incoming.sum + ROUNDING_BYTES;
                    demand.want = demand.want.max(demand.need);
                }
                Limit::Total(at) => {
                    let balance = details.balances.get_mut(&self.allowed[at].account);
                    balance.into_iter().for_each(|it| it.incoming = incoming);
                }
                Limit::Shard(_) | Limit::Backfill | Limit::Quota(_) | Limit::Share(..) => {}
            }
        }
        self.requests.reported = report.demands;
        self.requests.reported_at = step.now;

        let mut bytes = report.encode();
        if machine.rules().totals {
            details.write(&mut bytes);
        }
        let message = BudgetReport { group: cx.replica.group.0, report: &bytes };
        step.shared.envelopes.put(GroupId::META, BudgetReport::KIND, |b| message.encode(b));
    }

    /// Adds the backfills to the shard's `demand` for the queues' memory. Room that they have is
    /// not lent. If the cluster has too little for them, they ask for none, and so take none from
    /// writes.
    fn reserve_for_backfills(&self, machine: &Machine, step: &Step<'_>, demand: &mut Demand) {
        let BackfillDemand { bytes, limit } = machine.backfill_demand();
        let Some(fill) = self.tenants.fill(machine, step, QUEUE_MEMORY) else { return };

        if limit <= demand.limit {
            demand.floor += bytes;
        } else if limit > fill.whole.capacity.saturating_sub(fill.used_elsewhere) {
            return;
        }
        demand.need = demand.need.max(limit).max(demand.floor);
        demand.want = demand.want.max(demand.need);
    }

    /// Reports early if the shard should borrow before writes must wait or keys are evicted, or if
    /// other shards need its tenants' use. Returns the bytes by which the demand may grow before a
    /// limit lacks room.
    pub(super) fn review_demand(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) -> u64 {
        let machine = cx.replica.state.machine();
        let demands = machine.demands([0; 3]);

        let exceeds = |now: u64, limit: u64, last: u64| now > limit.max(last + last / RISE_PART);
        let has_risen = demands.iter().zip(&self.requests.reported).any(|(demand, last)| {
            let free = demand.limit.saturating_sub(demand.floor);
            exceeds(demand.need, demand.limit, last.need)
                || exceeds(demand.want, demand.limit, last.want)
                || self.tenants.must_report(demand.floor.saturating_sub(last.floor), free)
        });
        let nears_allowance = self.allowed.iter().any(|allowed| {
            let balance = allowed.balance(machine);
            let limit = balance.and_then(|it| it.limit()).unwrap_or(u64::MAX);
            balance.is_some_and(|it| exceeds(it.used, limit / 2, allowed.reported))
        });

        // A report that must wait keeps the next write inspected.
        let is_due = (has_risen || nears_allowance) && step.shared.layout.count() > 1;
        if is_due && step.now < self.requests.reported_at + EARLY_EVERY {
            return 0;
        }
        if is_due {
            self.report(cx, step);
        }

        let rooms = demands.map(|it| it.limit.saturating_sub(it.edge()));
        rooms.into_iter().min().expect("there are resources")
    }

    /// Proposes a grant. If that fails, the meta shard's leader repeats the grant after the next
    /// report.
    pub fn on_grant(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, grant: Grant) {
        if self.requests.proposed.is_none()
            && matches!(&cx.replica.state, State::Data(it) if it.accepts(&grant))
            && let Some(index) = cx.propose_own(step, kind::BUDGET, &grant.encode())
        {
            // A denial says nothing about a lower limit.
            self.requests.denied.clear();
            self.requests.proposed = Some((index, grant));
            cx.base.stage.on_grant();
            self.credit = 0;
            self.until_review = 0;
            self.send_due_report(cx, step);
        }
    }

    /// Takes the other shards' use, and the answer to the open request. `policy` has the rights of
    /// the tenants that the statement lists.
    pub fn on_statement(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        statement: Statement,
        policy: &Policy,
    ) {
        if !matches!(cx.replica.state, State::Data(_)) {
            return;
        }

        self.tenants.on_statement(step.now, &statement, policy);
        self.tenant_credit = 0;
        for allowed in &mut self.allowed {
            allowed.ceiling = statement.ceilings.get(&allowed.account).copied();
        }
        self.evicting.on_statement(statement.spent);
        self.requests.is_report_due |= statement.wants_report;

        if self.requests.open.is_some() && statement.denied == self.requests.number {
            // A limit that has room for the request may still rise for a later one.
            let lacking = self.still_lacking(cx, step);
            let until = step.now + DENIED_FOR;
            self.requests.denied.retain(|_, until| step.now < *until);
            self.requests.denied.extend(lacking.into_iter().map(|(limit, _)| (limit, until)));
            self.requests.close();
            self.requests.report_after = cx.replica.applied.next();
        }
        self.review_request(cx, step);
    }

    /// The limits of the open request that have no room for its writes.
    fn still_lacking(&mut self, cx: &Context<'_>, step: &Step<'_>) -> Vec<(Limit, Incoming)> {
        self.follow_allowances(cx.replica.state.machine());
        let mut lacking = self.requests.wanted();
        lacking.retain(|(limit, it)| self.lacks(cx.replica, step, *limit, it.sum));
        lacking
    }

    /// Ends the open request if its limits have room, or if no more room is being freed in a shard
    /// that cannot borrow.
    fn review_request(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let lacking = self.still_lacking(cx, step);
        let is_freeing = self.free_room(cx, step, lacking.iter().copied());
        let may_borrow = lacking.iter().any(|(limit, _)| limit.may_rise(step));
        let is_over = lacking.is_empty() || (!is_freeing && !may_borrow);
        if is_over && self.requests.open.is_some() {
            // The last report has the waiting writes, which may never be applied.
            self.requests.close();
            self.requests.report_after = cx.replica.applied.next();
        }
        self.send_due_report(cx, step);
    }

    /// Repeats or ends the open request. Returns true if the caller must decide on the writes that
    /// waited, and then call [`Admission::on_wait_ended`].
    #[cold]
    pub fn on_timer(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) -> bool {
        let requests = &mut self.requests;
        if let Some(request) = &mut requests.open {
            let is_wait_over = step.now >= request.holds_until;
            if step.now >= request.repeat_at {
                request.repeat_at = step.now + REPEAT_EVERY;
                requests.is_report_due = true;
            }

            if step.now >= request.ends_at {
                requests.close();
            } else if is_wait_over {
                requests.end_wait();
            }
        }

        self.review_request(cx, step);
        self.requests.is_wait_over
    }

    /// Notes that the writes that waited have been proposed or refused.
    pub fn on_wait_ended(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.requests.is_wait_over = false;
        if self.requests.report_after != NEVER {
            self.requests.report_after =
                self.requests.report_after.max(cx.replica.raft.last_index());
        }
        self.send_due_report(cx, step);
    }

    #[inline]
    pub fn on_batch_applied(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if self.attend_after <= cx.replica.applied {
            self.on_applied(cx, step);
        }
    }

    #[cold]
    fn on_applied(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let applied = cx.replica.applied;
        let is_granted = self.requests.proposed.take_if(|(index, _)| *index <= applied).is_some();
        let has_dropped = self.dropping.proposed.take_if(|index| *index <= applied).is_some();
        let is_outdated = self.requests.report_after <= applied && !self.requests.is_wait_over;
        if is_outdated {
            self.requests.report_after = NEVER;
        }

        // The report must still have the waiting writes, so that their room is not lent again.
        if is_granted || has_dropped || is_outdated {
            self.credit = 0;
            self.until_review = 0;
            self.report(cx, step);
        }
        self.review_request(cx, step);
    }
}

/// The bytes of each resource that the `wanted` writes may add.
pub(super) fn incoming(machine: &Machine, wanted: &[(Limit, Incoming)]) -> PerResource<u64> {
    let mut bytes = [0; 3];
    for (limit, incoming) in wanted {
        if let Limit::Shard(resource) = limit {
            bytes[*resource] = incoming.sum;
        }
    }
    bounded(machine, bytes)
}

/// Those of the `wanted` writes that lack room in one limit.
pub(super) fn incoming_under(wanted: &[(Limit, Incoming)], limit: Limit) -> Incoming {
    wanted.iter().find(|(it, _)| *it == limit).map(|(_, it)| *it).unwrap_or_default()
}
