//! The model of rate quotas. The checker cannot know the exact level of an engine's token bucket,
//! so it tracks an upper and a lower bound. The engine may admit a request only if the upper bound
//! has tokens left, and may refuse one only if the lower bound is exhausted.

use crate::workload::lists::operations;
use engine::time::Time;
use wire::Request;
use wire::auth::Quota;
use wire::message::{
    CacheAnnounce, CacheApply, CacheExecute, CacheFetch, CacheFetchIn, CacheFollow, CacheHold,
    CacheRequest, CacheWriteBack, LockCancelAs, LockHandOver, LockWatch, OwnerRenew,
};
use wire::request::{Facts, Family};

/// The checker's tolerance for clock drift. A node's clock rate may be off by 5 %.
const DRIFT: f64 = 0.06;
/// The checker's tolerance, in seconds, because an engine refills its token buckets in discrete
/// steps.
const STEP: f64 = 0.02;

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
pub(super) fn weight_of(request: &Request<'_>) -> u32 {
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
    /// A lower bound on the tokens in the engine's token bucket. All traffic is charged to this
    /// bound, whether admitted or not.
    least: f64,
    /// The largest charge in this loop iteration. The checker does not know the order in which the
    /// engine admitted the iteration's requests, and the last one may leave the bucket in debt.
    largest: f64,
}

impl Meter {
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
        self.rate > 0.0 && self.least <= self.rate * STEP
    }
}

/// The model of one principal's request and byte rate limits at one engine.
pub(super) struct Rates {
    at: Time,
    quota: Quota,
    requests: Meter,
    bytes: Meter,
}

impl Rates {
    pub(super) fn new(at: Time) -> Rates {
        Rates { at, quota: Quota::default(), requests: Meter::default(), bytes: Meter::default() }
    }

    /// Refills the token buckets for the time elapsed until `now`, and then switches to `quota`. A
    /// new quota starts with full buckets.
    pub(super) fn advance(&mut self, now: Time, quota: Quota) {
        let seconds = now.since(std::mem::replace(&mut self.at, now)).as_secs_f64();
        let rates = [f64::from(quota.requests_per_second), quota.bytes_per_second as f64];
        for (meter, rate) in [&mut self.requests, &mut self.bytes].into_iter().zip(rates) {
            meter.advance(seconds);
            if quota != self.quota {
                *meter = Meter { rate, most: rate, least: rate, largest: 0.0 };
            }
        }
        self.quota = quota;
    }

    /// Raises the upper bounds to a full bucket, because the engine may have refilled its buckets,
    /// as it does when a quota changes. For example, if the quota changes from A to B and back to A
    /// within one loop iteration, the checker cannot tell whether the engine saw B.
    pub(super) fn on_possible_refill(&mut self) {
        (self.requests.most, self.bytes.most) = (self.requests.rate, self.bytes.rate);
    }

    /// Subtracts traffic from the lower bounds, because the engine may have charged it to the
    /// quota.
    pub(super) fn on_traffic(&mut self, requests: u32, bytes: usize) {
        // Limit how far `requests.least` goes negative. The engine refuses requests once its token
        // bucket is empty, so the real level is never more than one request's cost below zero.
        let (least, cost) = (self.requests.least, f64::from(requests));
        self.requests.least = (least - cost).max(least.min(-cost));
        self.bytes.least -= bytes as f64;
    }

    /// Subtracts a reply from the lower bound. The refill comes first, because a bucket that was
    /// full gained nothing while the request waited.
    pub(super) fn on_reply(&mut self, now: Time, bytes: usize) {
        self.advance(now, self.quota);
        self.on_traffic(0, bytes);
    }

    /// Checks that a request which the engine admitted was within the quota.
    pub(super) fn on_admitted(&mut self, requests: u32, bytes: usize) -> Result<(), String> {
        hold!(
            self.requests.admit(requests.into()),
            "exceeds {} requests a second",
            self.requests.rate
        );
        hold!(self.bytes.admit(bytes as f64), "exceeds {} bytes a second", self.bytes.rate);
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
        let admitted = (0..20).take_while(|_| rates.on_admitted(1, 100).is_ok()).count();
        assert_eq!(admitted, 11);
        rates.on_traffic(12, 1_200);
        assert_eq!(rates.exhausted(), Some("requests"));
        rates.advance(Time(3_000_000_000), quota);
        assert_eq!((rates.exhausted(), rates.on_admitted(1, 100)), (None, Ok(())));
    }
}
