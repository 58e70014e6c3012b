//! The leader's part in [lending](crate::budget::ledger): it reports the shard's demand, proposes
//! grants, and delays writes while a loan may be on its way.
//!
//! Writes are counted against a *credit*, which is a small part of the room under the limits. Only
//! a write that exhausts the credit is inspected, so the usual write costs one subtraction.

use super::base::Context;
use super::base::stage::{Awaited, Proposal};
use super::pressure::Pressure;
use super::reserving::Reserving;
use crate::budget::{CACHE, Demand, Grant, PerResource, RESOURCES};
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::machine::Machine;
use crate::shard::clients::responder::Hint;
use crate::shard::envelopes::Envelopes;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use wire::Code;
use wire::command::{CacheOp, Command, Configure, Op};
use wire::peer::BudgetReport;

/// The largest credit, in bytes of requests.
const CREDIT_BYTES_MAX: u64 = 64 << 10;
/// The assumed growth of a shard's demand for each byte of a request.
const GROWTH_PER_BYTE: u64 = 8;
/// The assumed growth of the cache for each byte of a write that adds keys which cannot be evicted.
const PINNED_PER_BYTE: u64 = 2;
/// Incoming writes are assumed to add at most 1/`ROWS_PART` of the limit on the queues' rows.
const ROWS_PART: u64 = 4;
/// A demand is reported early once it exceeds the last early report by more than 1/`RISE_PART`.
const RISE_PART: u64 = 8;
/// The longest time for which writes wait for a loan.
const WAIT_MAX: Duration = Duration::from_millis(250);
/// The interval at which the report is repeated while writes wait. It may have been lost, or
/// overtaken by an older one.
const REPEAT_EVERY: Duration = Duration::from_millis(50);
/// The time after which a request for a budget that waits for a loan is retried, in milliseconds.
const BUDGET_RETRY_MS: u32 = 20;
/// The value of `Borrowing::proposed` while no grant is unapplied.
const NONE: Index = Index(u64::MAX);
/// The value of `Borrowing::incoming` while no write is expected to add to any resource.
const NOTHING_INCOMING: PerResource<u64> = [0; 3];

/// The leader's state for borrowing.
pub struct Borrowing {
    /// The bytes of requests that may still pass without inspection.
    credit: i64,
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
    reserving: Reserving,
    pressure: Pressure,
}

/// A shard's need for a loan, which decides whether its writes wait.
enum Loan {
    /// Writes do not wait. The limits have room for `room_bytes` of requests.
    NotNeeded { room_bytes: u64 },
    /// The shard has asked for a loan, and writes wait for it.
    Awaited,
}

/// True if the command may write a cache key, or add a message to a queue.
fn writes_keys_or_messages(command: &Command<'_>) -> bool {
    command.may_push() || command.keys_written().next().is_some()
}

/// True if the data that cannot be evicted is so close to its limit that a write may be refused.
fn is_tight(demand: &Demand) -> bool {
    limit_min(demand) > demand.limit
}

/// The lowest limit that is not [tight](is_tight). It covers the data that cannot be evicted, and
/// half of the room that this data should have for growth.
fn limit_min(demand: &Demand) -> u64 {
    demand.floor.midpoint(demand.need)
}

impl Borrowing {
    pub fn new() -> Borrowing {
        let (reported, incoming, denied) = Default::default();
        Borrowing {
            credit: 0,
            proposed: NONE,
            proposed_limits: [u64::MAX; 3],
            reported,
            incoming,
            wake_at: Time::MAX,
            waits_until: Time::MAX,
            denied,
            reserving: Reserving::default(),
            pressure: Pressure::default(),
        }
    }

    /// Returns true if a write was held back to wait for a loan, or refused as `Busy` because a
    /// node lacks memory or lags, or because it sets a budget that needs a loan.
    #[inline]
    pub fn delays(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        if let Op::Cache(CacheOp::Configure(change)) = &command.op {
            return self.delays_budget(cx.replica, step, proposal, change);
        }

        self.credit -= proposal.body.len() as i64;
        self.credit < 0 && self.inspect(cx, step, proposal, command)
    }

    /// Asks for a loan if a namespace's new budget needs one. Returns true if the request was
    /// refused as `Busy` meanwhile.
    #[cold]
    fn delays_budget(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        change: &Configure<'_>,
    ) -> bool {
        // The new policy can change the demand, so the next write is inspected.
        self.credit = 0;
        let State::Data(machine) = &replica.state else { return false };

        let limit = machine.cache_limit().min(self.proposed_limits[CACHE]);
        let bytes = machine.lacks_claim(change, limit);
        if bytes == 0 {
            self.reserving.on_covered(step.now);
            return false;
        }

        let has_lenders = step.shared.layout.count() > 1;
        let waits = has_lenders && self.reserving.waits(step.now, bytes);
        if waits {
            self.report(step.now, replica, &mut step.shared.envelopes);
            step.responder().error(proposal.caller, Code::Busy, Hint::retry(BUDGET_RETRY_MS));
        }
        waits
    }

    /// Checks whether a write must be refused, or must wait until other shards lend this one more
    /// memory or disk space. Returns true if the write was refused or held back.
    ///
    /// Writes skip this check while they fit into `credit`, a number of request bytes. The credit
    /// is renewed here if the shard has room to spare.
    #[cold]
    fn inspect(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> bool {
        // The next write is inspected too, unless the credit is renewed below.
        self.credit = 0;
        // The meta shard does not borrow.
        let State::Data(machine) = &cx.replica.state else { return false };

        let is_refused = self.pressure.refuses(cx.replica, step, proposal, command);
        if is_refused {
            return true;
        }

        match self.request_loan_if_needed(cx.replica, machine, step, proposal, command) {
            Loan::NotNeeded { room_bytes } => {
                self.renew_credit(cx.replica, step, room_bytes);
                false
            }
            // All writes of keys or messages wait for the loan, so that they keep their order.
            Loan::Awaited if writes_keys_or_messages(command) => {
                cx.hold_back(step, Awaited::Loan, proposal);
                true
            }
            // The loan is for the cache and the queues, so other writes need not wait for it.
            Loan::Awaited => false,
        }
    }

    /// Estimates the shard's demand once the unapplied entries and this write are applied, and asks
    /// for a loan if that demand needs one.
    fn request_loan_if_needed(
        &mut self,
        replica: &Replica,
        machine: &Machine,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Loan {
        let pending_bytes = self.uncounted_log_bytes(replica) + proposal.body.len() as u64;
        self.add_incoming(machine, command, pending_bytes);
        let room_bytes = self.review_demand(replica, step);

        // Writes that wait are not in the log, so the estimate in `incoming` is kept, and later
        // writes add to it. Without a wait, the next inspection starts from the log again.
        if self.is_waiting() {
            return Loan::Awaited;
        }
        self.incoming = NOTHING_INCOMING;

        // The estimate covered only the resources that this command uses. The unapplied entries may
        // use the others, so deduct the pending bytes from the room too.
        Loan::NotNeeded { room_bytes: room_bytes.saturating_sub(pending_bytes) }
    }

    /// The bytes of unapplied log entries that `incoming` does not include yet. During a wait, it
    /// already includes them.
    fn uncounted_log_bytes(&self, replica: &Replica) -> u64 {
        if self.is_waiting() { 0 } else { replica.raft.log().bytes_after(replica.applied) }
    }

    /// Lets up to `spare_bytes` of requests pass without inspection. There is no credit while the
    /// next write may have to be refused, or while a grant is about to change the limits.
    fn renew_credit(&mut self, replica: &Replica, step: &Step<'_>, spare_bytes: u64) {
        let is_grant_unapplied = self.proposed != NONE;
        self.credit = if self.pressure.is_active(replica, step) || is_grant_unapplied {
            0
        } else {
            spare_bytes.min(CREDIT_BYTES_MAX) as i64
        };
    }

    /// Makes writes wait for a loan, for at most [`WAIT_MAX`].
    fn begin_wait(&mut self, now: Time) {
        self.wake_at = now + REPEAT_EVERY;
        self.waits_until = now + WAIT_MAX;
    }

    /// True while writes wait for a loan.
    fn is_waiting(&self) -> bool {
        self.wake_at < Time::MAX
    }

    /// Adds to `incoming` what `request_bytes` of writes like `command` may take of each resource.
    fn add_incoming(&mut self, machine: &Machine, command: &Command<'_>, request_bytes: u64) {
        let pins = command.keys_written().any(|key| machine.may_pin(key));
        let pinned_bytes = if pins { PINNED_PER_BYTE * request_bytes } else { 0 };
        let pushed_bytes = if command.may_push() { request_bytes } else { 0 };

        // A row's size does not depend on the message's body, so many bytes need not mean many
        // rows.
        let (_, queue_limits) = machine.queue_room();
        let rows_max = queue_limits.rows_bytes / ROWS_PART;

        let [cache, rows, bodies] = self.incoming;
        self.incoming =
            [cache + pinned_bytes, (rows + pushed_bytes).min(rows_max), bodies + pushed_bytes];
    }

    /// Makes writes wait for a loan if they need one. Asks for a loan, by reporting the shard's
    /// demand, when such a wait begins or the demand has risen above a limit. Returns the bytes of
    /// requests that the limits have room for, or `u64::MAX` if the shard cannot borrow.
    fn review_demand(&mut self, replica: &Replica, step: &mut Step<'_>) -> u64 {
        let machine = replica.state.machine();
        // There is no report while the shard accepts no grant.
        let Some(report) = machine.budget_report(self.incoming) else { return u64::MAX };

        // A shard whose range covers all names has no other shard to borrow from.
        let is_only_shard = report.modulus <= 1;
        if is_only_shard {
            return u64::MAX;
        }

        // A wait that timed out is a denial, which prevents further waits until it is outdated.
        self.forget_outdated_denials(&report.demands);
        // A high demand that was reported earlier must not hide a new rise from `has_risen`.
        self.forget_reported_peaks(&report.demands);

        let begins_wait = !self.is_waiting() && self.needs_loan(machine);
        if begins_wait {
            self.begin_wait(step.now);
        }

        if begins_wait || self.has_risen(&report.demands) {
            self.reported = report.demands;
            self.report(step.now, replica, &mut step.shared.envelopes);
        }

        // Convert the room from bytes of demand to bytes of requests.
        self.room(&report.demands) / GROWTH_PER_BYTE
    }

    /// Lets writes wait again for a resource whose limit has changed since a wait timed out, or
    /// whose limit now covers the need, including that of incoming writes.
    fn forget_outdated_denials(&mut self, demands: &PerResource<Demand>) {
        for resource in RESOURCES {
            let Some(denied_limit) = self.denied[resource] else { continue };
            let Demand { limit, need, .. } = demands[resource];
            let has_room = self.incoming[resource] > 0 && need <= limit;
            if limit != denied_limit || has_room {
                self.denied[resource] = None;
            }
        }
    }

    /// Keeps `reported` at no more than twice the current demand, so that an old peak cannot hide
    /// the next rise.
    fn forget_reported_peaks(&mut self, demands: &PerResource<Demand>) {
        for (reported, demand) in self.reported.iter_mut().zip(demands) {
            reported.need = reported.need.min(2 * demand.need);
            reported.want = reported.want.min(2 * demand.want);
        }
    }

    /// True if a demand is above its limit, and clearly above what was last reported.
    fn has_risen(&self, demands: &PerResource<Demand>) -> bool {
        demands.iter().zip(&self.reported).any(|(demand, reported)| {
            let threshold = |last: u64| demand.limit.max(last + last / RISE_PART);
            demand.need > threshold(reported.need) || demand.want > threshold(reported.want)
        })
    }

    /// The bytes by which the demand may grow before the first limit is tight. A resource whose
    /// loan was denied does not count, because no write waits for it.
    fn room(&self, demands: &PerResource<Demand>) -> u64 {
        let mut room = u64::MAX;
        for (demand, denied) in demands.iter().zip(&self.denied) {
            if denied.is_none() {
                room = room.min(demand.limit.saturating_sub(limit_min(demand)));
            }
        }
        room
    }

    /// True if incoming writes add to a resource whose limit is tight, and no loan of that resource
    /// was denied.
    fn needs_loan(&self, machine: &Machine) -> bool {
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
            self.report(step.now, replica, &mut step.shared.envelopes);
            self.wake_at = self.waits_until.min(step.now + REPEAT_EVERY);
            return false;
        }

        let demands = replica.state.machine().demands(self.incoming);
        self.denied = demands.map(|it| is_tight(&it).then_some(it.limit));
        self.wake_at = Time::MAX;
        self.incoming = NOTHING_INCOMING;
        true
    }

    /// Sends the shard's report to the meta shard's leader.
    pub fn report(&self, now: Time, replica: &Replica, envelopes: &mut Envelopes) {
        if let State::Data(machine) = &replica.state
            && let Some(report) = machine.budget_report(self.incoming)
        {
            let report = self.reserving.add_to(now, report).encode();
            let message = BudgetReport { group: replica.group.0, report: &report };
            envelopes.put(GroupId::META, BudgetReport::KIND, |b| message.encode(b));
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
        self.proposed = NONE;
        self.credit = 0;
        self.proposed_limits = [u64::MAX; 3];
        self.report(step.now, replica, &mut step.shared.envelopes);
        if self.is_waiting() && !self.needs_loan(replica.state.machine()) {
            self.wake_at = step.now;
            self.waits_until = step.now;
        }
    }
}
