//! The leader's one decision on room: whether a write is proposed, waits, or is refused.
//!
//! A write must fit three kinds of [`Limit`]: the shard's part of each resource, the shard's part
//! of its namespace's quota and totals, and its tenant's share of the cluster. If one lacks room:
//!
//! 1. The shard finishes removing expired data, and asks the meta shard's leader for a loan
//!    ([`requests`]). That leader takes the room from unused limits, and then from keys that can be
//!    evicted.
//! 2. Subscriptions that drop their oldest messages give way ([`dropping`]).
//! 3. The write waits for that. So do the later writes of its principal, which keep their order.
//! 4. Once the request is denied, the write is proposed, and the state machine refuses it if it
//!    does not fit. So a retry gets the same answer as the first attempt. [`explain`] words the
//!    refusal.
//! 5. If no answer arrives in time, the write gets `Busy`, because room may still be found.
//!
//! Keys that can be evicted need no room in advance, but their shard borrows first ([`evicting`]).
//!
//! Writes are counted against a *credit*, which is a small part of the room under the limits. Only
//! a write that exhausts the credit is inspected, so the usual write costs one subtraction.

mod dropping;
mod evicting;
mod explain;
mod limits;
mod requests;
mod tenants;
mod unapplied;

pub use dropping::is_nearly_full;

use super::base::Context;
use super::base::stage::{Awaited, Proposal};
use super::pressure::Pressure;
use crate::budget::CACHE;
use crate::budget::accounts::Incoming;
use crate::ids::Index;
use crate::limits::STEPS_WORK_BYTES_MAX;
use crate::machine::{MESSAGE_ROW_BYTES, SharedTable};
use crate::shard::clients::access::ShareLimit;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::Time;
use alloc::vec::Vec;
use dropping::Dropping;
use evicting::Evicting;
use explain::Explanations;
use limits::{Allowed, Limit};
use requests::Requests;
use tenants::Tenants;
use wire::cache::steps;
use wire::cache::steps::collections::Access;
use wire::command::{CacheOp, Command, Op, QueueOp};
use wire::limits::VALUE_BYTES_MAX;

/// The largest credit, in bytes of requests.
const CREDIT_BYTES_MAX: u64 = 64 << 10;
/// The assumed growth of a shard's demand for each byte of a request.
const GROWTH_PER_BYTE: u64 = 8;
/// The time after which a tenant at its share may try again, in milliseconds.
const SHARE_RETRY_MS: u32 = 20;
/// An index that is never applied.
const NEVER: Index = Index(u64::MAX);

/// The leader's state for admitting writes.
pub struct Admission {
    /// The bytes of requests that may still pass without inspection.
    credit: i64,
    /// The bytes of tenants' requests that may still pass without a check of their shares.
    tenant_credit: i64,
    /// The bytes of inspected requests after which the shard's demand is reviewed again.
    until_review: i64,
    /// The log index after which [`Admission::on_applied`] has work.
    attend_after: Index,
    /// The time at which [`Admission::on_timer`] has work.
    pub wake_at: Time,
    pressure: Pressure,
    requests: Requests,
    /// The shard's accounts that have an allowance, or a quota at which subscriptions give way.
    allowed: Vec<Allowed>,
    tenants: Tenants,
    dropping: Dropping,
    evicting: Evicting,
    explanations: Explanations,
    /// The limits that the inspected write adds to, each with the amount. Empty between writes.
    claims: Vec<(Limit, u64)>,
    /// True if the inspected write is a receive that may get only its first message.
    delivers_one: bool,
}

/// The decision on a write.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The write goes on.
    Admitted,
    /// The write goes on, but may claim no more of the cache and receive only one message, because
    /// its tenant has used its share.
    AtShare,
    /// The write was held back or refused.
    Intercepted,
}

impl Admission {
    pub fn new() -> Admission {
        Admission {
            credit: 0,
            tenant_credit: 0,
            until_review: 0,
            attend_after: NEVER,
            wake_at: Time::MAX,
            pressure: Pressure::default(),
            requests: Requests::new(),
            allowed: Vec::new(),
            tenants: Tenants::default(),
            dropping: Dropping::default(),
            evicting: Evicting::default(),
            explanations: Explanations::default(),
            claims: Vec::new(),
            delivers_one: false,
        }
    }

    /// Counts a tenant's write, so that [`Admission::admit`] inspects it if its share may be near.
    #[inline]
    pub fn charge_tenant(&mut self, proposal: &Proposal<'_>, command: &Command<'_>) {
        self.tenant_credit -= weight(proposal, command);
        if self.tenant_credit < 0 {
            self.credit = 0;
        }
    }

    /// Decides on a write that has just arrived.
    #[inline]
    pub fn admit(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Verdict {
        self.credit -= written_bytes(proposal, command) as i64;
        if self.credit >= 0 && !changes_limits(command) {
            return Verdict::Admitted;
        }
        self.inspect(cx, step, proposal, command)
    }

    /// Decides on a write whose wait for room has ended, or whose limits have changed while it
    /// waited for something else. It does not wait again.
    #[cold]
    pub fn admit_after_wait(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Verdict {
        self.collect_claims(cx.replica, step, proposal, command);
        let awaits_room = self.seek_room(cx, step, proposal);
        self.decide(cx, step, proposal, command, awaits_room)
    }

    #[cold]
    fn inspect(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) -> Verdict {
        // The next write is inspected too, unless the credit is renewed below.
        self.credit = 0;
        if !matches!(cx.replica.state, State::Data(_)) {
            return Verdict::Admitted;
        }

        let is_slowed = self.pressure.refuses(cx.replica, step, proposal, command);
        if is_slowed {
            return Verdict::Intercepted;
        }

        self.collect_claims(cx.replica, step, proposal, command);
        let awaits_room = self.seek_room(cx, step, proposal);

        let must_keep_order = command.may_push() || command.keys_written().next().is_some();
        let waits = awaits_room || must_keep_order;
        if waits && self.requests.holds_writes_of(proposal.sender.principal) {
            self.claims.clear();
            cx.hold_back(step, Awaited::Loan, proposal);
            return Verdict::Intercepted;
        }

        let verdict = self.decide(cx, step, proposal, command, awaits_room);
        self.renew_credit(cx, step, proposal, command);
        verdict
    }

    /// Asks for the room that the claims lack, and frees what can be freed. Returns true if some of
    /// that room may still be found.
    fn seek_room(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
    ) -> bool {
        let mut lacking = Vec::new();
        for at in 0..self.claims.len() {
            let (limit, amount) = self.claims[at];
            let sum = amount + self.unapplied(cx.replica, limit);
            let lacks_room = self.lacks(cx.replica, step, limit, sum);
            if lacks_room {
                lacking.push((limit, Incoming { sum, largest: amount }));
            }
        }
        self.explanations.lacking.clear();
        if lacking.is_empty() {
            return false;
        }

        let may_get_more =
            |limit: Limit| limit.may_rise(step) && !self.requests.is_denied(step.now, limit);
        let may_borrow = lacking.iter().any(|(limit, _)| may_get_more(*limit));
        let awaits_room = self.free_room(cx, step, lacking.iter().copied()) || may_borrow;

        // The request has the denied limits too. A grant for one limit ends all denials, so
        // separate requests could take turns forever.
        for (limit, incoming) in lacking {
            if awaits_room {
                let is_additive = self.is_additive(cx.replica, limit);
                let wanted = requests::Wanted { incoming, is_additive };
                self.requests.ask(step.now, proposal.sender.principal, limit, wanted);
            }
            self.explanations.lacking.push(limit);
        }

        self.send_due_report(cx, step);
        awaits_room
    }

    /// Decides on a write that does not wait, although it may still `awaits_room`.
    fn decide(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
        awaits_room: bool,
    ) -> Verdict {
        let verdict = self.refuse_if_lacking(cx, step, proposal, command, awaits_room);

        // Each retry of a write that a full WAL or log refuses would otherwise count again, and
        // borrow room that other shards need.
        let bytes = proposal.body.len();
        let is_proposable = step.has_room(bytes) && cx.replica.raft.has_room(bytes);
        if verdict == Verdict::Intercepted || !is_proposable {
            self.claims.clear();
        } else {
            self.explanations.note_lacking(proposal.call);
            self.charge_claims(cx.replica);
        }
        if verdict == Verdict::Admitted && self.delivers_one { Verdict::AtShare } else { verdict }
    }

    /// Refuses a write as `Busy` if the state machine's answer would be premature, or if only the
    /// leader knows the limit that it exceeds.
    fn refuse_if_lacking(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
        awaits_room: bool,
    ) -> Verdict {
        let machine = cx.replica.state.machine();
        if self.explanations.lacking.is_empty() || machine.adds_nothing(command) {
            return Verdict::Admitted;
        }

        // Below this level, the meta shard's leader denies no request.
        if awaits_room && machine.rules().totals {
            step.responder().busy(proposal.caller, explain::UNANSWERED);
            return Verdict::Intercepted;
        }

        let mut verdict = Verdict::Admitted;
        for limit in &self.explanations.lacking {
            match *limit {
                Limit::Share(_, CACHE) => verdict = Verdict::AtShare,
                Limit::Share(principal, resource) => {
                    let caller = proposal.caller;
                    let table = SharedTable::of_queue_resource(resource);
                    match self.explain_filled_by_others(machine, step, principal, resource) {
                        Some(text) => step.responder().lacks_share(caller, &text, SHARE_RETRY_MS),
                        None => step.responder().over_share_of(caller, table, SHARE_RETRY_MS),
                    }
                    return Verdict::Intercepted;
                }
                _ => {}
            }
        }
        verdict
    }

    /// Reviews the shard's demand if that is due, and lets further requests pass without inspection
    /// if the limits have room to spare.
    fn renew_credit(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        let replica = &*cx.replica;
        let request_bytes = written_bytes(proposal, command);
        let credit_for = |room: u64| (room / GROWTH_PER_BYTE).min(CREDIT_BYTES_MAX) as i64;

        if self.tenant_credit < 0 && proposal.sender.share_limit != ShareLimit::Unrestricted {
            let room = self.tenants.room_for_any(replica, step);
            self.tenant_credit = credit_for(room.saturating_sub(request_bytes));
        }

        // A new policy can change the demand, so the write after it reviews that again.
        let changes_policy = changes_limits(command);
        self.until_review -= weight(proposal, command);
        if self.until_review >= 0 && !changes_policy {
            return;
        }

        let pending_bytes = replica.raft.log().bytes_after(replica.applied) + request_bytes;
        let room = self.review_demand(cx, step).saturating_sub(pending_bytes * GROWTH_PER_BYTE);
        self.until_review = if changes_policy { 0 } else { credit_for(room) };

        // Allowances are too small for a credit, so their writes are counted one by one.
        let must_inspect = !self.allowed.is_empty()
            || self.requests.is_changing_limits()
            || self.pressure.is_active(cx.replica, step);
        if !must_inspect {
            self.credit = core::mem::take(&mut self.until_review);
        }
    }
}

/// The size that a collection is assumed to have if a step derives it from others, in bytes.
const DERIVED_BYTES: u64 = 64 << 10;

/// The credit that a write uses. Each delivery takes memory that the request's size does not show.
#[inline]
fn weight(proposal: &Proposal<'_>, command: &Command<'_>) -> i64 {
    let deliveries = match &command.op {
        Op::Queue(QueueOp::Receive(receive)) => i64::from(receive.most),
        _ => 0,
    };
    written_bytes(proposal, command) as i64
        + deliveries * MESSAGE_ROW_BYTES / GROWTH_PER_BYTE as i64
}

/// The size of a request, plus the zeros with which it may pad values, and what it may derive.
#[inline(always)]
fn written_bytes(proposal: &Proposal<'_>, command: &Command<'_>) -> u64 {
    let padding = match &command.op {
        Op::Cache(CacheOp::Commands(request)) => padding_bytes(request.steps),
        _ => 0,
    };
    proposal.body.len() as u64 + padding
}

#[inline(never)]
fn padding_bytes(encoded: &[u8]) -> u64 {
    let offsets = steps::each(encoded).map_while(Result::ok).map(|step| match step.action {
        steps::Action::Overwrite(offset, _) => offset.min(VALUE_BYTES_MAX as u64),
        steps::Action::Collection(call) if call.op.access() == Access::Derive => DERIVED_BYTES,
        _ => 0,
    });
    offsets.sum::<u64>().min(STEPS_WORK_BYTES_MAX as u64)
}

/// True if a command may claim far more than its request's size, or change what others may claim.
#[inline]
fn changes_limits(command: &Command<'_>) -> bool {
    matches!(
        command.op,
        Op::Cache(CacheOp::Configure(_)) | Op::Queue(QueueOp::Subscribe(_) | QueueOp::Quota(_))
    )
}
