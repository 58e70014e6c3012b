//! The model of rate quotas. The checker cannot know the exact level of an engine's token bucket,
//! so it tracks an upper and a lower bound. The engine may admit a request only if the upper bound
//! has tokens left, and may refuse one only if the lower bound is exhausted.
//!
//! A quota charges a call once, and each bound allows for that in its own direction:
//!
//! | Attempt | Upper bound | Lower bound |
//! |---|---|---|
//! | It is asked to retry in the loop iteration in which it arrives | Free | Free |
//! | It is asked to retry later | Refunded | Charged |
//! | It may repeat an applied call | Free, and refunded if it is answered later | Charged |
//! | The shard stops before some of its steps | Refunded | Charged |
//! | It continues a hold | Free | Charged, even into debt |
//!
//! A late refund raises the upper bound even for a free attempt, because the bucket may have
//! refilled since the charge.
//!
//! The lower bound is charged for every attempt while the allowance for retries may be used up.

use crate::workload::lists::operations;
use engine::limits::{QUOTA_RESERVE_BYTES, QUOTA_RESERVE_FACTOR, QUOTA_RESERVE_REQUESTS};
use engine::time::Time;
use wire::auth::Quota;
use wire::cache::steps::results::{Row, Status};
use wire::cache::steps::{self, Action, Step};
use wire::message::{
    CacheAnnounce, CacheApply, CacheExecute, CacheFetch, CacheFetchIn, CacheFollow, CacheHold,
    CacheRequest, CacheWriteBack, LockCancelAs, LockHandOver, LockWatch, OwnerRenew, QueueRows,
};
use wire::request::{Facts, Family};
use wire::{Code, HEADER_BYTES, Request};

/// The checker's tolerance for clock drift. A node's clock rate may be off by 5 %.
const DRIFT: f64 = 0.06;
/// The checker's tolerance, in seconds, because an engine refills its token buckets in discrete
/// steps.
const STEP: f64 = 0.02;
/// The errors after which a client sends its call again.
pub(super) const RETRIED: [Code; 9] = [
    Code::Busy,
    Code::NotLeader,
    Code::WrongShard,
    Code::Unavailable,
    Code::NotReady,
    Code::Stopping,
    Code::LevelTooLow,
    Code::DeadlineExceeded,
    Code::SessionUnknown,
];

/// The amount by which a request counts against the rate quotas.
#[derive(Clone, Copy)]
pub(super) struct Cost {
    requests: f64,
    /// The size of the request's frame.
    bytes: f64,
    /// True if the request names a hold, so that no quota may refuse it.
    pub(super) continues_hold: bool,
}

impl Cost {
    pub(super) fn of(request: &Request<'_>, body_bytes: usize) -> Cost {
        let continues_hold = matches!(
            request,
            Request::Cache(
                CacheRequest::CacheHold(CacheHold { hold: 1.., .. })
                    | CacheRequest::CacheFetchIn(CacheFetchIn { hold: 1.., .. })
            )
        );
        let bytes = (HEADER_BYTES + body_bytes) as f64;
        Cost { requests: weight_of(request).into(), bytes, continues_hold }
    }
}

/// True if a request has groups of steps that the body of its reply leaves to the next request.
pub(super) fn is_cut_short(request: &Request<'_>, reply: &[u8]) -> bool {
    let Some(steps) = super::rules::steps_of(request) else { return false };
    let Ok(reply) = QueueRows::decode(reply) else { return false };

    let groups = steps::each(steps).flatten().filter(|step| !step.joins);
    let rows = Row::each(reply.rows).flatten().filter(|row| row.status == Status::Done);
    rows.count() < groups.count()
}

/// Returns true if this kind of request is charged to a separate reserve instead of the principal's
/// rate quota. The reserve is for requests that keep sessions alive or release resources.
pub(super) fn is_reserved(facts: &Facts) -> bool {
    let renewals = [OwnerRenew::KIND, CacheFollow::KIND, CacheWriteBack::KIND, CacheAnnounce::KIND];
    facts.gives_back
        || [LockHandOver::KIND, LockCancelAs::KIND, LockWatch::KIND].contains(&facts.kind())
        || facts.family == Family::Connection
        || renewals.contains(&facts.kind())
}

/// The number of requests that `request` is charged as: one for each operation or key in a list,
/// and at least one.
fn weight_of(request: &Request<'_>) -> u32 {
    match request {
        Request::Cache(
            CacheRequest::CacheApply(CacheApply { ops, .. })
            | CacheRequest::CacheExecute(CacheExecute { ops, .. })
            | CacheRequest::CacheHold(CacheHold { ops, .. }),
        ) => operations(ops).count().max(1) as u32,
        Request::Cache(
            CacheRequest::CacheFetch(CacheFetch { more, .. })
            | CacheRequest::CacheFetchIn(CacheFetchIn { more, .. }),
        ) => 1 + wire::cache::read_keys(more).map_or(0, |keys| keys.len() as u32),
        _ if let Some(steps) = super::rules::steps_of(request) => {
            let is_charged =
                |step: &Step<'_>| !step.is_conditional && step.action != Action::Declare;
            steps::each(steps).flatten().filter(is_charged).count().max(1) as u32
        }
        _ => 1,
    }
}

/// Bounds on an engine's token bucket for one of a principal's rate quotas. The bucket holds one
/// second's worth of tokens.
#[derive(Default)]
struct Meter {
    /// The refill rate per second; 0 = unlimited.
    rate: f64,
    /// An upper bound on the tokens in the engine's token bucket. Only admitted requests are
    /// charged to this bound.
    most: f64,
    /// The refunds that are not yet added to `most`. The checker does not know whether they came
    /// before or after the iteration's charges, so the bucket's capacity must not cut them off.
    refunded: f64,
    /// A lower bound on the tokens in the engine's token bucket, before the requests that have
    /// arrived in this loop iteration.
    least: f64,
    /// The cost of those requests. Even one that is refunded lowers the bucket for a moment.
    arriving: f64,
    /// The largest charge in this loop iteration. The checker does not know the order in which the
    /// engine admitted the iteration's requests, and the last one may leave the bucket in debt.
    largest: f64,
}

impl Meter {
    fn full(rate: f64) -> Meter {
        Meter { rate, most: rate, least: rate, ..Meter::default() }
    }

    /// The full bucket for the retries under a quota of `rate`.
    fn for_retries(rate: f64, extra: u64) -> Meter {
        let generous = rate * QUOTA_RESERVE_FACTOR as f64 + extra as f64;
        Meter::full(if rate == 0.0 { 0.0 } else { generous })
    }

    fn advance(&mut self, seconds: f64) {
        if seconds > 0.0 {
            self.largest = 0.0;
        }

        let rate = self.rate;
        self.most = (self.most + seconds * rate * (1.0 + DRIFT)).min(rate);
        self.least = (self.least + seconds * rate * (1.0 - DRIFT)).min(rate);
    }

    /// Charges an admitted request. Returns false if earlier requests had already used up the
    /// quota.
    fn admit(&mut self, amount: f64) -> bool {
        self.most -= amount;
        self.largest = self.largest.max(amount);

        let had_room = self.most + self.largest + self.rate * STEP >= 0.0;
        self.rate == 0.0 || had_room
    }

    fn may_be_empty(&self) -> bool {
        self.rate > 0.0 && self.least - self.arriving <= self.rate * STEP
    }
}

/// The model of one principal's request and byte rate limits at one engine.
pub(super) struct Rates {
    at: Time,
    quota: Quota,
    requests: Meter,
    bytes: Meter,
    /// The allowance for retries. Only its lower bounds are used, and all traffic is charged to
    /// them.
    retried_requests: Meter,
    retried_bytes: Meter,
}

impl Rates {
    pub(super) fn new(at: Time) -> Rates {
        Rates::full(at, Quota::default())
    }

    fn full(at: Time, quota: Quota) -> Rates {
        let requests = f64::from(quota.requests_per_second);
        let bytes = quota.bytes_per_second as f64;
        Rates {
            at,
            quota,
            requests: Meter::full(requests),
            bytes: Meter::full(bytes),
            retried_requests: Meter::for_retries(requests, QUOTA_RESERVE_REQUESTS),
            retried_bytes: Meter::for_retries(bytes, QUOTA_RESERVE_BYTES),
        }
    }

    /// Refills the token buckets for the time elapsed until `now`, and then switches to `quota`. A
    /// new quota starts with full buckets.
    pub(super) fn advance(&mut self, now: Time, quota: Quota) {
        if quota != self.quota {
            *self = Rates::full(now, quota);
        }

        let seconds = now.since(std::mem::replace(&mut self.at, now)).as_secs_f64();
        self.requests.advance(seconds);
        self.bytes.advance(seconds);
        self.retried_requests.advance(seconds);
        self.retried_bytes.advance(seconds);
    }

    /// Raises the upper bounds to a full bucket, because the engine may have refilled its buckets,
    /// as it does when a quota changes. For example, if the quota changes from A to B and back to A
    /// within one loop iteration, the checker cannot tell whether the engine saw B.
    pub(super) fn on_possible_refill(&mut self) {
        (self.requests.most, self.bytes.most) = (self.requests.rate, self.bytes.rate);
    }

    /// Notes a request that has arrived in this loop iteration.
    pub(super) fn on_arrival(&mut self, cost: Cost) {
        self.requests.arriving += cost.requests;
        self.bytes.arriving += cost.bytes;
        self.charge_retries(cost);
    }

    /// Notes that a request of an earlier iteration may have been refunded.
    pub(super) fn on_possible_refund(&mut self, cost: Cost) {
        self.requests.refunded += cost.requests;
        self.bytes.refunded += cost.bytes;
        self.charge_retries(cost);
    }

    fn charge_retries(&mut self, cost: Cost) {
        self.retried_requests.least -= cost.requests;
        self.retried_bytes.least -= cost.bytes;
    }

    /// True if the engine must refund an attempt that it asks to retry.
    pub(super) fn must_refund(&self) -> bool {
        !self.retried_requests.may_be_empty() && !self.retried_bytes.may_be_empty()
    }

    /// Ends a loop iteration, whose arrivals must then be passed to [`Rates::on_possible_charge`]
    /// and [`Rates::on_admitted`], as their outcomes require.
    pub(super) fn end_iteration(&mut self) {
        for meter in [&mut self.requests, &mut self.bytes] {
            meter.most += std::mem::take(&mut meter.refunded);
            meter.arriving = 0.0;
        }
    }

    /// Subtracts a request from the lower bounds, because the engine may have charged it to the
    /// quota.
    pub(super) fn on_possible_charge(&mut self, cost: Cost) {
        // Limit how far `requests.least` goes negative. The engine refuses requests once its token
        // bucket is empty, so the real level is never more than one request's cost below zero.
        let least = self.requests.least;
        let lowest = if cost.continues_hold { f64::MIN } else { least.min(-cost.requests) };
        self.requests.least = (least - cost.requests).max(lowest);
        self.bytes.least -= cost.bytes;
    }

    /// Subtracts a reply from the lower bounds. The refill comes first, because a bucket that was
    /// full gained nothing while the request waited.
    pub(super) fn on_reply(&mut self, now: Time, bytes: usize) {
        self.advance(now, self.quota);
        self.bytes.least -= bytes as f64;
        self.retried_bytes.least -= bytes as f64;
    }

    /// Checks that a request which the engine admitted was within the quota.
    pub(super) fn on_admitted(&mut self, cost: Cost) -> Result<(), String> {
        let has_requests = self.requests.admit(cost.requests);
        hold!(has_requests, "exceeds {} requests a second", self.requests.rate);

        let has_bytes = self.bytes.admit(cost.bytes - HEADER_BYTES as f64);
        hold!(has_bytes, "exceeds {} bytes a second", self.bytes.rate);
        Ok(())
    }

    /// Returns "requests" or "bytes" if the engine's bucket for that quota may be empty, or `None`
    /// if neither can be.
    pub(super) fn exhausted(&self) -> Option<&'static str> {
        let requests = self.requests.may_be_empty().then_some("requests");
        requests.or(self.bytes.may_be_empty().then_some("bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: Cost = Cost { requests: 1.0, bytes: 100.0, continues_hold: false };

    #[test]
    fn a_late_reply_is_not_paid_for_by_the_time_before_it() {
        let quota = Quota { bytes_per_second: 1_000, ..Quota::default() };
        let second = Time(1_000_000_000);
        let mut rates = Rates::new(Time(0));
        rates.advance(Time(0), quota);

        rates.on_reply(second, 1_000);
        rates.advance(second, quota);

        assert_eq!(rates.exhausted(), Some("bytes"));
    }

    #[test]
    fn a_burst_beyond_one_second_is_caught_and_a_pause_restores_the_quota() {
        let (quota, mut rates) =
            (Quota { requests_per_second: 10, ..Quota::default() }, Rates::new(Time(0)));
        rates.advance(Time(0), quota);
        let admitted = (0..20).take_while(|_| rates.on_admitted(ONE).is_ok()).count();
        assert_eq!(admitted, 11);
        (0..12).for_each(|_| rates.on_possible_charge(ONE));
        assert_eq!(rates.exhausted(), Some("requests"));
        rates.advance(Time(3_000_000_000), quota);
        assert_eq!((rates.exhausted(), rates.on_admitted(ONE)), (None, Ok(())));
    }

    #[test]
    fn a_refund_admits_one_more_request_even_from_a_full_bucket() {
        let mut rates = Rates::full(Time(0), Quota { requests_per_second: 10, ..Quota::default() });
        rates.on_possible_refund(ONE);
        rates.on_reply(Time(0), 100);
        rates.end_iteration();

        let admitted = (0..20).take_while(|_| rates.on_admitted(ONE).is_ok()).count();
        assert_eq!(admitted, 12);
    }

    #[test]
    fn attempts_excuse_a_refusal_only_in_their_own_iteration_unless_they_are_charged() {
        let mut rates = Rates::full(Time(0), Quota { requests_per_second: 10, ..Quota::default() });
        (0..10).for_each(|_| rates.on_arrival(ONE));
        assert_eq!(rates.exhausted(), Some("requests"));

        rates.end_iteration();
        assert_eq!(rates.exhausted(), None);
        assert!(rates.must_refund());

        (0..1_030).for_each(|_| rates.on_arrival(ONE));
        assert!(!rates.must_refund());
    }
}
