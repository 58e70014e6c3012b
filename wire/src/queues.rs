//! The rows that requests to queues and their answers carry, and which partition a message goes to.
//!
//! ```
//! use wire::queues::{Draft, Row};
//! let bytes = Draft { group: b"tenant-7", ..Draft::of(b"hello") }.to_bytes();
//! assert_eq!(Draft::only(&bytes).map(|draft| draft.payload), Ok(&b"hello"[..]));
//! ```

mod choices;
pub mod partition;
mod row;

pub use choices::*;
pub use row::{Layout, Row};

use crate::Code;
use crate::bytes::Reader;
use crate::layout::WireError;
use crate::limits::{
    DELAY_MS_MAX, HEADERS_BYTES_MAX, LABEL_BYTES_MAX, PARTITIONS_MAX, VALUE_BYTES_MAX,
};
use crate::request::{vet_length, vet_range};
use alloc::vec::Vec;

row::rows! {
    /// A message that is to be sent.
    Draft<'a> {
        /// 0 is delivered first, 255 last.
        priority: u8,
        /// How many messages its group is given in each round from now on; at least 1.
        weight: u8,
        /// What becomes of it beside a queued message of its group.
        unique: Unique,
        /// When it becomes ready, in milliseconds from now.
        delay_ms: u32,
        /// For how long from then on it may be delivered, in milliseconds; 0 = as the policy says.
        ttl_ms: u32,
        /// Its group, or nothing.
        group: &'a [u8],
        /// Its deduplication id, or nothing.
        dedup: &'a [u8],
        /// By what it is found to be changed, or nothing.
        tag: &'a [u8],
        /// Rows of `Header`.
        headers: &'a [u8],
        /// The message.
        payload: &'a [u8],
    }

    /// What a message says beside its payload.
    Header<'a> {
        /// What it is called.
        name: &'a [u8],
        /// What it says.
        value: &'a [u8],
    }

    /// A message, and a number that the request explains.
    Receipt {
        /// The message's id.
        id: u64,
        /// Its delivery, its `Fate`, a code, or a count.
        number: u32,
    }

    /// What never changes of a message.
    Body<'a> {
        /// The id under which it was pushed. It gets another one on each side.
        first: u64,
        /// Its group, or nothing.
        group: &'a [u8],
        /// Rows of `Header`.
        headers: &'a [u8],
        /// The message.
        payload: &'a [u8],
    }

    /// How things stand with a message.
    Label<'a> {
        /// Its id.
        id: u64,
        /// How many times it was delivered on this side.
        delivery: u32,
        /// How many deliveries failed.
        failures: u32,
        /// Its priority.
        priority: u8,
        /// What it waits for.
        stage: Stage,
        /// For how long it has been on this side, in microseconds; 0 = not known.
        age_us: u64,
        /// When its delay or its visibility ends, in milliseconds from now.
        due_ms: u32,
        /// Its tag, or nothing.
        tag: &'a [u8],
        /// Its last eight failures, as rows of `Failure`. The last one says why it is a dead letter.
        history: &'a [u8],
    }

    /// A message, as it is delivered or read.
    Envelope<'a> {
        /// How things stand with it.
        label: Label<'a>,
        /// What was pushed.
        body: Body<'a>,
    }

    /// A delivery that failed, or what else made a dead letter.
    Failure {
        /// What happened.
        event: Event,
        /// How long after the push, in milliseconds.
        after_ms: u64,
        /// Stands for the consumer's session; 0 = none had it.
        consumer: u64,
    }

    /// What holds for a topic. Its limits are those of each partition.
    Policy {
        /// How many partitions there are. It only rises.
        partitions: u32,
        /// How many there were when no key was left in a partition that it had moved from.
        settled: u32,
        /// Nothing is delivered.
        paused: bool,
        /// After so many failures a message is a dead letter; 0 = never.
        deliveries_max: u32,
        /// The backoff after the first failure, in milliseconds. It doubles with each.
        backoff_ms: u32,
        /// The longest backoff.
        backoff_ms_max: u32,
        /// A message gains one priority for each so many milliseconds that it waits; 0 = never.
        ageing_ms: u32,
        /// For how long from its push on a deduplication id is remembered, in milliseconds.
        dedup_ms: u32,
        /// The time to live of a message that names none, in milliseconds; 0 = for ever.
        ttl_ms: u32,
        /// For how long an acknowledged message is kept, in milliseconds; 0 = not at all.
        retain_ms: u32,
        /// How many messages of a group may be in flight; at least 1.
        group_flights: u32,
        /// The least time between two deliveries of a group, in microseconds.
        group_gap_us: u32,
        /// What a message that failed does to its group.
        on_failure: OnFailure,
        /// What a producer is told at a limit.
        when_full: WhenFull,
        /// Messages that are not acknowledged.
        messages_max: u64,
        /// What their bodies take, in bytes.
        bytes_max: u64,
        /// With so many failed dead letters nothing is delivered, and only so many expired ones are kept; at least 1.
        dead_max: u64,
        /// Delivery pauses when more than so many in a hundred fail; 0 = never.
        breaker_percent: u8,
        /// Of so many deliveries at least.
        breaker_min: u32,
        /// Within so many milliseconds.
        breaker_window_ms: u32,
        /// For so many milliseconds.
        breaker_pause_ms: u32,
        /// Overflow consumers are served while so many messages are ready.
        overflow_min: u32,
        /// What happens is noted of one message in so many; 0 = of none.
        trace_one_in: u32,
    }

    /// What holds for the queues of a namespace in one shard.
    Quota {
        /// Messages of all of them, dead and kept ones too.
        messages_max: u64,
        /// What their bodies take, in bytes.
        bytes_max: u64,
        /// Whether a queue or a topic is made by its first use.
        creates: bool,
        /// That of a topic that is made so.
        policy: Policy,
    }

    /// What a replica counted of a queue, since it knows it.
    Totals {
        /// Messages that came.
        pushed: u64,
        /// Deliveries.
        delivered: u64,
        /// Those that were not the first of their message.
        redelivered: u64,
        /// Messages that were handled.
        acked: u64,
        /// Messages that became dead letters.
        buried: u64,
        /// Messages whose time to live ran out.
        expired: u64,
        /// Messages that were not queued for their deduplication id.
        duplicates: u64,
        /// How long all waited for their first delivery, in microseconds.
        dwell_us: u64,
    }

    /// How things stand with a queue or a partition.
    Standing<'a> {
        /// Of its policy; 0 = it has none, and is a plain queue.
        version: u64,
        /// Which partition of its topic it is.
        partition: u32,
        /// What holds for it.
        policy: Policy,
        /// Why it delivers nothing.
        halt: Halt,
        /// Whether it may still have a key that has moved to a later partition.
        has_strays: bool,
        /// No message has a higher id.
        mark: u64,
        /// Messages that wait for a consumer, or for their group.
        ready: u64,
        /// Messages that wait for their acknowledgement.
        in_flight: u64,
        /// Messages that wait for their time.
        delayed: u64,
        /// Dead letters.
        dead: u64,
        /// Acknowledged messages that are kept.
        kept: u64,
        /// What the bodies of the first three take.
        bytes: u64,
        /// Groups.
        groups: u64,
        /// Calls that wait for a message.
        waiters: u64,
        /// The age of the oldest message, in milliseconds.
        oldest_ms: u64,
        /// What the replica that tells it counted.
        totals: Totals,
        /// Its name.
        name: &'a [u8],
    }

    /// The messages of a priority, a consumer or a group.
    Tally<'a> {
        /// The priority, or what stands for the consumer's session.
        number: u64,
        /// How many there are.
        messages: u64,
        /// The age of a consumer's oldest, or of the first that waits in a group, in milliseconds.
        oldest_ms: u64,
        /// Of a group: how long its messages waited lately, in microseconds.
        dwell_us: u64,
        /// The group's name.
        name: &'a [u8],
    }

    /// A schedule.
    Schedule<'a> {
        /// Its next tick, in milliseconds since 1970; 0 = not worked out yet.
        next_ms: u64,
        /// Messages that it pushed.
        pushed: u64,
        /// Times that it pushed nothing, for a full queue or by its policy.
        skipped: u64,
        /// That of its messages.
        priority: u8,
        /// What it pushes for missed ticks.
        missed: Missed,
        /// What it is called.
        label: &'a [u8],
        /// When it ticks.
        when: &'a [u8],
        /// In which time zone.
        zone: &'a [u8],
        /// That of its messages.
        payload: &'a [u8],
    }

    /// Something happened to a message.
    Transition {
        /// By which entry of its shard's log.
        index: u64,
        /// How long ago, in microseconds.
        ago_us: u64,
        /// The message's id.
        id: u64,
        /// What happened.
        event: Event,
        /// Of a delivery: what stands for the consumer's session. Else the message's id on its next side, or 0.
        other: u64,
    }
}

impl<'a> Draft<'a> {
    /// A message that says nothing but its payload.
    pub const fn of(payload: &'a [u8]) -> Draft<'a> {
        let (group, dedup, tag, headers) = (&[], &[], &[], &[]);
        let (priority, weight, unique) = (128, 1, Unique::No);
        Draft {
            priority,
            weight,
            unique,
            delay_ms: 0,
            ttl_ms: 0,
            group,
            dedup,
            tag,
            headers,
            payload,
        }
    }

    /// What decides its partition; nothing = any will do.
    pub fn key(&self) -> &'a [u8] {
        if self.group.is_empty() { self.dedup } else { self.group }
    }

    /// What never changes of it, under an id.
    pub fn body(&self, first: u64) -> Body<'a> {
        Body { first, group: self.group, headers: self.headers, payload: self.payload }
    }

    /// Whether each field is within its range.
    ///
    /// # Errors
    /// [`Code::TooLarge`] and [`Code::BadMessage`].
    #[inline]
    pub fn vet(&self) -> Result<(), Code> {
        vet_length(self.group.len().max(self.dedup.len()).max(self.tag.len()) <= LABEL_BYTES_MAX)?;
        vet_length(self.headers.len() <= HEADERS_BYTES_MAX)?;
        vet_length(self.headers.len() + self.payload.len() <= VALUE_BYTES_MAX)?;
        vet_range(self.weight > 0 && self.delay_ms.max(self.ttl_ms) <= DELAY_MS_MAX)?;
        vet_range(self.unique == Unique::No || !self.group.is_empty())?;
        vet_range(Header::each(self.headers).all(|header| header.is_ok()))
    }
}

impl Body<'_> {
    /// What one takes beside its group, its headers and its payload, in bytes.
    pub const FIXED: usize = 8 + 3 * 4;

    /// What it takes, in bytes.
    pub fn bytes(&self) -> usize {
        Body::FIXED + self.group.len() + self.headers.len() + self.payload.len()
    }
}

impl Policy {
    /// That of a topic of which nothing was said.
    pub const DEFAULT: Policy = Policy {
        partitions: 16,
        settled: 16,
        deliveries_max: 16,
        trace_one_in: 1,
        ..Policy::PLAIN
    };

    /// What holds for a queue that has none.
    pub const PLAIN: Policy = Policy {
        partitions: 1,
        settled: 1,
        paused: false,
        deliveries_max: 0,
        backoff_ms: 1_000,
        backoff_ms_max: 300_000,
        ageing_ms: 0,
        dedup_ms: 300_000,
        ttl_ms: 0,
        retain_ms: 0,
        group_flights: 1,
        group_gap_us: 0,
        on_failure: OnFailure::Block,
        when_full: WhenFull::Reject,
        messages_max: 10_000_000,
        bytes_max: 2 << 30,
        dead_max: 100_000,
        breaker_percent: 0,
        breaker_min: 20,
        breaker_window_ms: 10_000,
        breaker_pause_ms: 30_000,
        overflow_min: 0,
        trace_one_in: 0,
    };

    /// Whether each field is within its range.
    pub fn is_fit(&self) -> bool {
        let times = [
            self.backoff_ms,
            self.backoff_ms_max,
            self.ageing_ms,
            self.dedup_ms,
            self.ttl_ms,
            self.retain_ms,
        ];
        let breaker = [self.breaker_window_ms, self.breaker_pause_ms];
        (1..=PARTITIONS_MAX).contains(&self.partitions)
            && times.iter().all(|time| *time <= DELAY_MS_MAX)
            && breaker.iter().all(|time| (1..=DELAY_MS_MAX).contains(time))
            && self.breaker_percent < 100
            && self.settled > 0
            && self.group_flights > 0
            && self.dead_max > 0
    }

    /// The backoff after so many failures, in milliseconds.
    pub fn backoff_after(&self, failures: u32) -> u32 {
        let doubled = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.backoff_ms.saturating_mul(doubled).min(self.backoff_ms_max)
    }
}

impl Quota {
    /// That of a namespace of which nothing was said.
    pub const NONE: Quota = Quota {
        messages_max: u64::MAX,
        bytes_max: u64::MAX,
        creates: true,
        policy: Policy::DEFAULT,
    };
}

impl Tally<'_> {
    /// Of nothing. In a page it says that the leader has changed: the list begins anew behind it.
    pub const NONE: Tally<'static> =
        Tally { number: 0, messages: 0, oldest_ms: 0, dwell_us: 0, name: &[] };
}

impl Totals {
    /// Nothing was counted.
    pub const NONE: Totals = Totals {
        pushed: 0,
        delivered: 0,
        redelivered: 0,
        acked: 0,
        buried: 0,
        expired: 0,
        duplicates: 0,
        dwell_us: 0,
    };

    /// Adds what was counted elsewhere.
    pub fn add(&mut self, other: &Totals) {
        self.pushed += other.pushed;
        self.delivered += other.delivered;
        self.redelivered += other.redelivered;
        self.acked += other.acked;
        self.buried += other.buried;
        self.expired += other.expired;
        self.duplicates += other.duplicates;
        self.dwell_us = self.dwell_us.wrapping_add(other.dwell_us);
    }
}

impl Default for Totals {
    fn default() -> Totals {
        Totals::NONE
    }
}

impl Receipt {
    /// Its size, in bytes.
    pub const BYTES: usize = 8 + 4;

    /// What became of the message that was sent.
    pub fn fate(&self) -> Option<Fate> {
        Fate::from_number(u8::try_from(self.number).ok()?)
    }
}

pub(crate) fn example_draft() -> Vec<u8> {
    Draft { group: b"tenant-7", ..Draft::of(b"hello") }.to_bytes()
}

pub(crate) fn example_receipt() -> Vec<u8> {
    Receipt { id: 78, number: 1 }.to_bytes()
}

pub(crate) fn example_policy() -> Vec<u8> {
    Policy::DEFAULT.to_bytes()
}
