//! A principal's quotas of requests and bytes per second, at one engine.
//!
//! Each quota is a token bucket with a capacity of one second's tokens. A request is admitted while
//! the bucket is not empty, and may leave the bucket in debt. So even a request or reply that
//! exceeds the capacity can pass, and the debt keeps the average rate within the quota.
//!
//! A principal at its quota must still be able to keep and release its locks. So a heartbeat is
//! never refused, and releases and renewals are charged to a separate reserve bucket.
//!
//! # Retries
//!
//! A quota charges a call once. Its other attempts are charged to the separate *retry* buckets:
//!
//! - An attempt whose reply asks for a retry is charged when it arrives, and refunded with that
//!   reply.
//! - Steps before which a shard has stopped are refunded with the reply to the others.
//! - An attempt that repeats an applied call, because the reply was lost, is not charged to the
//!   quota, and passes even if the quota is used up.
//! - An attempt that arrives before an earlier one is applied is charged, because that one may yet
//!   fail. It is refunded if the state machine then finds that its call has run.
//!
//! While a retry bucket is empty, every attempt counts against the quota. So a principal cannot get
//! unlimited work by repeating calls or provoking refusals. Retries never use the reserve, so they
//! cannot cost a principal its locks.

use super::caller::{Caller, CallerFlags};
use crate::limits::{
    QUOTA_RESERVE_BYTES, QUOTA_RESERVE_FACTOR, QUOTA_RESERVE_REQUESTS, QUOTA_RETRY_MS_MAX,
};
use crate::time::Time;
use wire::Code;
use wire::auth::Quota;
use wire::bytes::Reader;
use wire::cache::ops::Keyed;
use wire::cache::steps::results::{Row, Status, Value};
use wire::cache::{read_keys, steps};
use wire::command::Command;
use wire::command::{Keys, Op, Read};
use wire::message::ConnectionRequest;
use wire::request::Facts;

const SECOND_NS: u64 = 1_000_000_000;
/// The number of fractional bits in the fixed-point `Bucket::price`, so that a byte can cost less
/// than 1 ns.
const PRICE_BITS: u32 = 16;
/// The refill time up to which a bucket counts as full, in nanoseconds. A request that leaves the
/// buckets this full is charged whether or not it is a retry. That saves a principal far below its
/// quota the lookup of each call, and never costs it more than 0.1 % of a bucket.
const NEGLIGIBLE_NS: u64 = 1_000_000;
/// The number of conditional steps that belong to one request. A script's shortcut has that many.
const FREE_STEPS_MAX: usize = 2;

/// The rate quota that a request exceeded, with the time until the quota admits another request, in
/// milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exceeded {
    /// The request rate quota was exceeded.
    Requests(u32),
    /// The byte rate quota was exceeded.
    Bytes(u32),
}

/// The amount by which a request counts against the rate quotas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Charge {
    /// The number of requests.
    pub requests: u32,
    /// The size of the request's frame, in bytes.
    pub bytes: u32,
}

/// The result of admitting a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Admitted {
    /// The flags that the request's caller must carry to its reply.
    pub flags: CallerFlags,
    /// The number of requests that a refund must return, if it is more than one.
    pub list_requests: Option<u32>,
}

impl Admitted {
    /// A request whose reply needs no accounting.
    pub const FREE: Admitted = Admitted::with(CallerFlags::NONE);

    const fn with(flags: CallerFlags) -> Admitted {
        Admitted { flags, list_requests: None }
    }
}

/// A reply to a request that was admitted.
#[derive(Clone, Copy)]
pub(super) struct Reply {
    pub to: Caller,
    /// The request's [`Admitted::list_requests`].
    pub list_requests: Option<u32>,
    /// The error code, if the reply is an error.
    pub refusal: Option<Code>,
    /// The size of the reply's frame, in bytes.
    pub bytes: usize,
}

/// The token buckets that enforce one principal's rate quotas.
#[derive(Default)]
pub(super) struct Rates {
    quota: Buckets,
    reserve: Bucket,
    retries: Buckets,
}

/// A limit on requests and a limit on bytes, which are charged together.
#[derive(Default)]
struct Buckets {
    requests: Bucket,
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

    /// The time needed to refill `tokens`, in nanoseconds.
    #[inline]
    fn cost_ns(&self, tokens: u64) -> u64 {
        tokens.saturating_mul(self.price).div_ceil(1 << PRICE_BITS)
    }

    /// The value of `full_at_ns` after `tokens` are taken.
    #[inline]
    fn full_after(&self, now: Time, tokens: u64) -> u64 {
        self.full_at_ns.max(now.0).saturating_add(self.cost_ns(tokens))
    }

    #[inline]
    fn take(&mut self, now: Time, tokens: u64) {
        self.full_at_ns = self.full_after(now, tokens);
    }

    fn give_back(&mut self, tokens: u64) {
        self.full_at_ns = self.full_at_ns.saturating_sub(self.cost_ns(tokens));
    }
}

impl Buckets {
    fn check(&self, now: Time) -> Result<(), Exceeded> {
        self.requests.check(now).map_err(Exceeded::Requests)?;
        self.bytes.check(now).map_err(Exceeded::Bytes)
    }

    fn take(&mut self, now: Time, charge: Charge) {
        self.requests.take(now, charge.requests.into());
        self.bytes.take(now, charge.bytes.into());
    }

    /// Takes `charge` if both buckets then still count as full. Returns true if it did.
    #[inline]
    fn take_if_negligible(&mut self, now: Time, charge: Charge) -> bool {
        let requests_full_at_ns = self.requests.full_after(now, charge.requests.into());
        let bytes_full_at_ns = self.bytes.full_after(now, charge.bytes.into());
        if requests_full_at_ns.max(bytes_full_at_ns) > now.0 + NEGLIGIBLE_NS {
            return false;
        }

        self.requests.full_at_ns = requests_full_at_ns;
        self.bytes.full_at_ns = bytes_full_at_ns;
        true
    }

    /// Takes `charge` unless a bucket is empty. Returns true if it did.
    fn try_take(&mut self, now: Time, charge: Charge) -> bool {
        let has_tokens = self.check(now).is_ok();
        if has_tokens {
            self.take(now, charge);
        }
        has_tokens
    }
}

impl Rates {
    /// Creates full token buckets for the rates in `quota`.
    pub(super) fn new(quota: &Quota) -> Rates {
        let requests = u64::from(quota.requests_per_second);
        let bytes = quota.bytes_per_second;
        let generous = |rate: u64, extra: u64| match rate {
            0 => Bucket::default(),
            _ => Bucket::new(rate.saturating_mul(QUOTA_RESERVE_FACTOR).saturating_add(extra)),
        };

        Rates {
            quota: Buckets { requests: Bucket::new(requests), bytes: Bucket::new(bytes) },
            reserve: generous(requests, QUOTA_RESERVE_REQUESTS),
            retries: Buckets {
                requests: generous(requests, QUOTA_RESERVE_REQUESTS),
                bytes: generous(bytes, QUOTA_RESERVE_BYTES),
            },
        }
    }

    /// Whether any rate is limited.
    #[inline]
    pub(super) fn is_limited(&self) -> bool {
        self.quota.requests.price | self.quota.bytes.price != 0
    }

    /// Charges a request to the rate quotas. `is_repeated` returns true if the request repeats an
    /// applied call. A refused request costs nothing.
    #[inline]
    pub(super) fn admit(
        &mut self,
        now: Time,
        class: Class,
        mut charge: Charge,
        is_repeated: impl FnOnce() -> bool,
    ) -> Result<Admitted, Exceeded> {
        match class {
            Class::Ordinary => {}
            Class::Free => return Ok(Admitted::FREE),
            Class::Reserve => {
                self.reserve.check(now).map_err(Exceeded::Requests)?;
                self.reserve.take(now, 1);
                charge.requests = 0;
            }
        }

        let is_charged = self.quota.take_if_negligible(now, charge);
        if is_charged {
            return Ok(Admitted::with(self.reply_flags()));
        }
        self.admit_once(now, class, charge, is_repeated())
    }

    /// Charges a request so that the quota pays for only one attempt of its call.
    #[inline(never)]
    fn admit_once(
        &mut self,
        now: Time,
        class: Class,
        charge: Charge,
        is_repeated: bool,
    ) -> Result<Admitted, Exceeded> {
        let is_charged_as_retry = is_repeated && self.retries.try_take(now, charge);
        if is_charged_as_retry {
            return Ok(Admitted::with(self.reply_flags().and(CallerFlags::REPEATED)));
        }

        if class == Class::Ordinary {
            self.quota.check(now)?;
        }
        Ok(self.admit_in_debt(now, charge))
    }

    /// Charges a request even if the quota is used up. The principal's later requests wait for the
    /// debt, unless this one is refunded.
    pub(super) fn admit_in_debt(&mut self, now: Time, charge: Charge) -> Admitted {
        self.quota.take(now, charge);

        let flags = self.reply_flags();
        match charge.requests {
            0 => Admitted::with(flags.and(CallerFlags::REFUNDABLE).and(CallerFlags::RESERVED)),
            1 => Admitted::with(flags.and(CallerFlags::REFUNDABLE)),
            // A list becomes refundable when its connection has recorded its length.
            requests => Admitted { flags, list_requests: Some(requests) },
        }
    }

    /// The flag that has a reply's size charged, if bytes are limited.
    #[inline]
    fn reply_flags(&self) -> CallerFlags {
        if self.quota.bytes.price > 0 { CallerFlags::METERED } else { CallerFlags::NONE }
    }

    /// Refunds the request if its reply asks for a retry. Otherwise charges the reply's size.
    #[inline]
    pub(super) fn on_reply(&mut self, now: Time, reply: &Reply) {
        assert!(reply.bytes >= wire::HEADER_BYTES, "the reply was sent");
        if reply.refusal.is_some_and(asks_for_retry) {
            self.refund(now, reply.to, reply.list_requests);
            return;
        }

        let is_repeated = reply.to.has(CallerFlags::REPEATED);
        let buckets = if is_repeated { &mut self.retries } else { &mut self.quota };
        buckets.bytes.take(now, reply.bytes as u64);
    }

    /// Moves a request's charge from the quota to the retry buckets, unless one of those is empty.
    /// Returns true if it did. `list_requests` is the request's [`Admitted::list_requests`].
    #[cold]
    pub(super) fn refund(&mut self, now: Time, caller: Caller, list_requests: Option<u32>) -> bool {
        if !caller.has(CallerFlags::REFUNDABLE) {
            return false;
        }

        let single = if caller.has(CallerFlags::RESERVED) { 0 } else { 1 };
        let requests = list_requests.unwrap_or(single);
        let charge = Charge { requests, bytes: caller.bytes };

        let is_charged_as_retry = self.retries.try_take(now, charge);
        if is_charged_as_retry {
            self.quota.requests.give_back(charge.requests.into());
            self.quota.bytes.give_back(charge.bytes.into());
        }
        is_charged_as_retry
    }
}

/// True if a client that gets this error sends its call again.
fn asks_for_retry(code: Code) -> bool {
    matches!(
        code,
        Code::Busy
            | Code::NotLeader
            | Code::WrongShard
            | Code::Unavailable
            | Code::NotReady
            | Code::Stopping
            | Code::LevelTooLow
            | Code::DeadlineExceeded
            | Code::SessionUnknown
    )
}

impl Charge {
    /// The charge for a command whose frame has `bytes` bytes. A gateway combines its callers'
    /// commands into lists, so each operation of a list, and each key of a read with TTLs, counts
    /// as a request.
    #[inline]
    pub(super) fn of(command: &Command<'_>, bytes: u32) -> Charge {
        let more = match (&command.op, command.op.footprint().keys) {
            (Op::Read(Read::Fetch(fetch)), _) => read_keys(fetch.more).map_or(0, |keys| keys.len()),
            (_, Keys::List(ops)) => Keyed::each(ops).skip(1).count(),
            (Op::Read(Read::Queries(it)), _) => count_requests(it.steps).saturating_sub(1),
            (_, Keys::Steps(encoded)) => count_requests(encoded).saturating_sub(1),
            _ => 0,
        };
        Charge { requests: 1 + more as u32, bytes }
    }
}

/// The number of requests that encoded steps count as. A step that only serves another is free:
/// a script's key, and up to two conditional steps on the key of the step before them.
fn count_requests(encoded: &[u8]) -> usize {
    let mut count = 0;
    let mut paid_key = &[][..];
    let mut free_steps = 0;
    for step in steps::each(encoded).map_while(Result::ok) {
        let is_script = matches!(step.action, steps::Action::Script(_));
        let continues = step.is_conditional && step.key.name == paid_key && !is_script;
        if continues && free_steps > 0 {
            free_steps -= 1;
        } else if step.action != steps::Action::Declare {
            count += 1;
            paid_key = step.key.name;
            free_steps = FREE_STEPS_MAX;
        }
    }
    count
}

/// The number of requests that the rows of a reply to steps answer. The sender repeats the others.
pub(super) fn count_answered(rows: &[u8]) -> usize {
    let count_results = |row: Row<'_>| {
        let mut from = Reader::new(row.results);
        core::iter::from_fn(|| Value::read(&mut from).ok()).count()
    };
    let of_row = |row: Row<'_>| match row.status {
        Status::Done => count_results(row).max(1),
        Status::Changed | Status::Full | Status::Failed => 1,
        Status::Declined => 0,
    };
    Row::each(rows).map_while(Result::ok).map(of_row).sum()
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
    use crate::ids::ConnId;
    use alloc::vec::Vec;

    const START: Time = Time(7 * SECOND_NS);
    const ONE: Charge = Charge { requests: 1, bytes: 100 };

    fn burst(rates: &mut Rates, now: Time, class: Class) -> usize {
        (0..10_000).take_while(|_| rates.admit(now, class, ONE, || false).is_ok()).count()
    }

    /// The reply, of 100 bytes, to a request that was admitted with the charge `ONE`.
    fn reply(admitted: Admitted, refusal: Option<Code>) -> Reply {
        let caller = Caller::of(ConnId { index: 0, generation: 0 }, 1);
        let to = Caller { bytes: ONE.bytes, flags: admitted.flags, ..caller };
        Reply { to, list_requests: None, refusal, bytes: 100 }
    }

    /// Sends up to 100,000 attempts that get `refusal`, and returns how many the quota admits.
    fn attempts(rates: &mut Rates, is_repeated: bool, refusal: Option<Code>) -> usize {
        for count in 0..100_000 {
            let admitted = rates.admit(START, Class::Ordinary, ONE, || is_repeated);
            let Ok(admitted) = admitted else { return count };
            rates.on_reply(START, &reply(admitted, refusal));
        }
        100_000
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
        let admitted = rates.admit(START, Class::Ordinary, ONE, || false).unwrap();
        assert!(reply(admitted, None).to.has(CallerFlags::METERED));
        rates.on_reply(START, &Reply { bytes: 3000, ..reply(admitted, None) });

        let mut refusal_after = |ms: u64| {
            let now = Time(START.0 + ms * 1_000_000);
            rates.admit(now, Class::Ordinary, ONE, || false).err()
        };
        assert_eq!(refusal_after(0), Some(Exceeded::Bytes(QUOTA_RETRY_MS_MAX)));
        assert_eq!(refusal_after(2000), Some(Exceeded::Bytes(101)));
        assert_eq!(refusal_after(2101), None);
    }

    #[test]
    fn retries_are_bounded_and_leave_the_reserve_to_releases() {
        for (is_repeated, refusal) in [(true, None), (false, Some(Code::Busy))] {
            let mut rates = Rates::new(&Quota { requests_per_second: 10, ..Quota::default() });
            assert_eq!(attempts(&mut rates, is_repeated, refusal), 1040 + 10);
            assert_eq!(burst(&mut rates, START, Class::Reserve), 1040);
        }
    }

    #[test]
    fn the_bytes_of_retries_and_of_repeated_replies_are_bounded() {
        let quota = Quota { bytes_per_second: 1000, ..Quota::default() };
        let refused = attempts(&mut Rates::new(&quota), false, Some(Code::Busy));
        let repeated = attempts(&mut Rates::new(&quota), true, None);
        assert_eq!([refused, repeated], [10_526 + 10, 5_263 + 5]);
    }

    #[test]
    fn conditional_steps_are_free_only_as_a_part_of_one_command() {
        let count = |keys: &[&[u8]]| {
            let mut encoded = Vec::new();
            for (at, key) in keys.iter().enumerate() {
                let step = steps::Step::joined(steps::Key::named(key), steps::Action::Add(1));
                steps::Step { is_conditional: at > 0, ..step }.write(&mut encoded);
            }
            count_requests(&encoded)
        };
        assert_eq!(count(&[&b"a"[..]; 3]), 1);
        assert_eq!(count(&[&b"a"[..]; 300]), 100);
        assert_eq!(count(&[b"a", b"b", b"c"]), 3);
    }

    #[test]
    fn a_retried_request_that_was_admitted_in_debt_leaves_no_debt() {
        let mut rates = Rates::new(&Quota { requests_per_second: 10, ..Quota::default() });
        assert_eq!(burst(&mut rates, START, Class::Ordinary), 10);
        for _ in 0..20 {
            let admitted = rates.admit_in_debt(START, ONE);
            rates.on_reply(START, &reply(admitted, Some(Code::Busy)));
        }

        assert_eq!(burst(&mut rates, Time(START.0 + SECOND_NS), Class::Ordinary), 10);
    }

    #[test]
    fn a_final_refusal_is_charged() {
        let mut rates = Rates::new(&Quota { requests_per_second: 10, ..Quota::default() });
        assert_eq!(attempts(&mut rates, false, Some(Code::KeyUnknown)), 10);
    }

    #[test]
    fn a_call_is_not_looked_up_while_the_buckets_stay_nearly_full() {
        let quota = Quota { requests_per_second: 100_000, ..Quota::default() };
        let mut rates = Rates::new(&quota);
        let mut lookups = 0;
        for _ in 0..150 {
            let is_repeated = || {
                lookups += 1;
                false
            };
            rates.admit(START, Class::Ordinary, ONE, is_repeated).unwrap();
        }
        assert_eq!(lookups, 50);
    }
}
