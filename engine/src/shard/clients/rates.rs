//! A principal's quotas of requests and bytes per second, at one engine.
//!
//! Each quota is a token bucket with a capacity of one second's tokens. A request is admitted while
//! the bucket is not empty, and may leave the bucket in debt. So even a request or reply that
//! exceeds the capacity can pass, and the debt keeps the average rate within the quota.
//!
//! A principal at its quota must still be able to keep and release its locks. So a heartbeat is
//! never refused, and releases and renewals are charged to a separate reserve bucket.

use crate::limits::{QUOTA_RESERVE_FACTOR, QUOTA_RESERVE_REQUESTS, QUOTA_RETRY_MS_MAX};
use crate::time::Time;
use wire::auth::Quota;
use wire::cache::ops::Keyed;
use wire::cache::read_keys;
use wire::command::Command;
use wire::command::{Keys, Op, Read};
use wire::message::ConnectionRequest;
use wire::request::Facts;

const SECOND_NS: u64 = 1_000_000_000;
/// The number of fractional bits in the fixed-point `Bucket::price`, so that a byte can cost less
/// than 1 ns.
const PRICE_BITS: u32 = 16;

/// The rate quota that a request exceeded, with the time until the quota admits another request, in
/// milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exceeded {
    /// The request rate quota was exceeded.
    Requests(u32),
    /// The byte rate quota was exceeded.
    Bytes(u32),
}

/// The token buckets that enforce one principal's rate quotas.
#[derive(Default)]
pub(super) struct Rates {
    requests: Bucket,
    reserve: Bucket,
    bytes: Bucket,
}

/// A token bucket, represented by the time at which it will be full again. The default bucket
/// imposes no limit.
#[derive(Default)]
struct Bucket {
    full_at_ns: u64,
    /// The time needed to refill one token, in fixed-point nanoseconds with [`PRICE_BITS`]
    /// fractional bits.
    price: u64,
}

impl Bucket {
    fn new(per_second: u64) -> Bucket {
        let price =
            if per_second == 0 { 0 } else { (SECOND_NS << PRICE_BITS).div_ceil(per_second) };
        Bucket { full_at_ns: 0, price }
    }

    /// Checks that the bucket has a token. The error is the time until it has one, in milliseconds.
    #[inline]
    fn check(&self, now: Time) -> Result<(), u32> {
        match self.full_at_ns.checked_sub(now.0 + SECOND_NS) {
            None => Ok(()),
            Some(debt_ns) => Err((debt_ns / 1_000_000 + 1).min(QUOTA_RETRY_MS_MAX.into()) as u32),
        }
    }

    #[inline]
    fn take(&mut self, now: Time, tokens: u64) {
        let cost_ns = tokens.saturating_mul(self.price).div_ceil(1 << PRICE_BITS);
        self.full_at_ns = self.full_at_ns.max(now.0).saturating_add(cost_ns);
    }
}

impl Rates {
    /// Creates full token buckets for the rates in `quota`.
    pub(super) fn new(quota: &Quota) -> Rates {
        let requests = u64::from(quota.requests_per_second);
        let reserve = requests * QUOTA_RESERVE_FACTOR + QUOTA_RESERVE_REQUESTS;
        Rates {
            requests: Bucket::new(requests),
            reserve: Bucket::new(if requests == 0 { 0 } else { reserve }),
            bytes: Bucket::new(quota.bytes_per_second),
        }
    }

    /// Whether any rate is limited.
    #[inline]
    pub(super) fn is_limited(&self) -> bool {
        self.requests.price | self.bytes.price != 0
    }

    /// Charges a request of `bytes` bytes to the rate quotas. Returns whether its reply must be
    /// charged too. A refused request costs nothing.
    #[inline]
    pub(super) fn admit(&mut self, now: Time, class: Class, bytes: u32) -> Result<bool, Exceeded> {
        if class == Class::Ordinary {
            self.requests.check(now).map_err(Exceeded::Requests)?;
            self.bytes.check(now).map_err(Exceeded::Bytes)?;
            self.requests.take(now, 1);
        } else if class == Class::Free {
            return Ok(false);
        } else {
            self.reserve.check(now).map_err(Exceeded::Requests)?;
            self.reserve.take(now, 1);
        }

        let counts_bytes = self.bytes.price > 0;
        if counts_bytes {
            self.bytes.take(now, bytes.into());
        }
        Ok(counts_bytes)
    }

    /// Charges a list of operations, or a read with TTLs, one more request for each operation or
    /// key after the first. A gateway combines its callers' commands into such lists, so each item
    /// must count as a request.
    #[inline]
    pub(super) fn charge_list(&mut self, now: Time, command: &Command<'_>) {
        let more = match (&command.op, command.op.footprint().keys) {
            (Op::Read(Read::Fetch(fetch)), _) => read_keys(fetch.more).map_or(0, |keys| keys.len()),
            (_, Keys::List(ops)) => Keyed::each(ops).skip(1).count(),
            _ => return,
        };
        self.requests.take(now, more as u64);
    }

    /// Charges a reply's size to the byte rate quota.
    pub(super) fn on_reply(&mut self, now: Time, bytes: usize) {
        assert!(bytes >= wire::HEADER_BYTES, "the reply was sent");
        self.bytes.take(now, bytes as u64);
    }
}

/// The token bucket to which a request is charged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Ordinary,
    /// The reserve is for releases, renewals, and the leader lookups that they need. It lets a
    /// principal at its quota keep its locks, and release those that other principals wait for.
    Reserve,
    /// A heartbeat costs nothing.
    Free,
}

impl Class {
    #[inline]
    pub(super) fn of(command: &Command<'_>, facts: &Facts) -> Class {
        match &command.op {
            Op::Connection(ConnectionRequest::Heartbeat(_)) => Class::Free,
            op if facts.gives_back || op.footprint().renews => Class::Reserve,
            _ => Class::Ordinary,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Time = Time(7 * SECOND_NS);

    fn burst(rates: &mut Rates, now: Time, class: Class) -> usize {
        (0..10_000).take_while(|_| rates.admit(now, class, 100).is_ok()).count()
    }

    #[test]
    fn a_burst_is_one_second_of_the_rate_however_long_the_principal_was_idle() {
        for rate in [1, 3, 7, 1000] {
            let mut rates = Rates::new(&Quota { requests_per_second: rate, ..Quota::default() });
            for now in [START, Time(100 * SECOND_NS)] {
                assert_eq!(burst(&mut rates, now, Class::Ordinary), rate as usize);
            }
        }
    }

    #[test]
    fn releases_are_bounded_by_their_own_bucket_and_heartbeats_by_none() {
        let mut rates = Rates::new(&Quota { requests_per_second: 10, ..Quota::default() });
        assert_eq!(burst(&mut rates, START, Class::Ordinary), 10);
        assert_eq!(burst(&mut rates, START, Class::Reserve), 1040);
        assert_eq!(burst(&mut rates, START, Class::Free), 10_000);
    }

    #[test]
    fn a_reply_that_is_larger_than_the_bucket_is_paid_off_before_the_next_request() {
        let mut rates = Rates::new(&Quota { bytes_per_second: 1000, ..Quota::default() });
        assert_eq!(rates.admit(START, Class::Ordinary, 100), Ok(true));
        rates.on_reply(START, 3000);
        let mut after = |ms: u64| rates.admit(Time(START.0 + ms * 1_000_000), Class::Ordinary, 100);
        assert_eq!(after(0), Err(Exceeded::Bytes(QUOTA_RETRY_MS_MAX)));
        assert_eq!(after(2000), Err(Exceeded::Bytes(101)));
        assert_eq!(after(2101), Ok(true));
    }
}
