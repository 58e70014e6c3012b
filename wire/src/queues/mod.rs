//! The rows carried by queue requests and replies, and the mapping of messages to partitions.
//!
//! ```
//! use wire::queues::{Draft, Row};
//! let bytes = Draft { group: b"tenant-7", ..Draft::of(b"hello") }.to_bytes();
//! assert_eq!(Draft::only(&bytes).map(|draft| draft.payload), Ok(&b"hello"[..]));
//! ```

mod choices;
pub mod partition;
mod row;
pub mod subscription;

pub use choices::*;
pub use row::{Layout, Row};

use crate::Code;
use crate::bytes::Reader;
use crate::error::WireError;
use crate::limits::{
    DELAY_MS_MAX, HEADERS_BYTES_MAX, LABEL_BYTES_MAX, PARTITIONS_MAX, VALUE_BYTES_MAX,
};
use crate::request::{validate_length, validate_range};
use alloc::vec::Vec;

row::rows! {
    /// A message to be sent.
    Draft<'a> {
        /// The priority: 0 is delivered first and 255 last.
        priority: u8,
        /// The group's new scheduling weight: the number of deliveries that it gets per round; at
        /// least 1.
        weight: u8,
        /// Selects what happens to this message if its group already has an undelivered message.
        unique: Unique,
        /// The delay before the message becomes ready, in milliseconds.
        delay_ms: u32,
        /// The TTL, in milliseconds from the end of the delay; 0 = the policy's default.
        ttl_ms: u32,
        /// The message group; empty = none.
        group: &'a [u8],
        /// The deduplication id; empty = none.
        dedup: &'a [u8],
        /// A label by which later requests can select the message to change it; empty = none.
        tag: &'a [u8],
        /// The headers, as `Header` rows.
        headers: &'a [u8],
        /// The payload.
        payload: &'a [u8],
    }

    /// A message header.
    Header<'a> {
        /// The header's name.
        name: &'a [u8],
        /// The header's value.
        value: &'a [u8],
    }

    /// A message id with a number whose meaning depends on the request.
    Receipt {
        /// The message's id.
        id: u64,
        /// A delivery number, a `SendStatus`, an error code or a count, depending on the request.
        number: u32,
    }

    /// The immutable part of a message.
    Body<'a> {
        /// The message's original id, assigned when it was pushed. A message gets a new id whenever
        /// it moves to another sub-queue.
        first: u64,
        /// The message group; empty = none.
        group: &'a [u8],
        /// The headers, as `Header` rows.
        headers: &'a [u8],
        /// The payload.
        payload: &'a [u8],
    }

    /// The mutable state of a message.
    Label<'a> {
        /// The message's id.
        id: u64,
        /// The number of times that the message has been delivered from its current sub-queue.
        delivery: u32,
        /// The number of failed deliveries.
        failures: u32,
        /// The priority.
        priority: u8,
        /// The state: ready, in flight or delayed.
        stage: MessageState,
        /// The time spent in this sub-queue, in microseconds; 0 = unknown.
        age_us: u64,
        /// The remaining delay or visibility timeout, in milliseconds.
        due_ms: u32,
        /// The tag; empty = none.
        tag: &'a [u8],
        /// The last 8 failures, as `Failure` rows. For a dead letter, the last row gives the cause.
        history: &'a [u8],
    }

    /// A message as it is delivered or read.
    Envelope<'a> {
        /// The message's mutable state.
        label: Label<'a>,
        /// The message as it was pushed.
        body: Body<'a>,
    }

    /// A failed delivery, or another event that dead-lettered a message.
    Failure {
        /// The kind of event that occurred.
        event: Event,
        /// The time from the push to the event, in milliseconds.
        after_ms: u64,
        /// The owner number of the consumer's session; 0 = the message was not in flight.
        consumer: u64,
    }

    /// The policy of a topic. Its limits apply to each partition separately.
    Policy {
        /// The number of partitions, which can only increase.
        partitions: u32,
        /// The number of partitions at the last completed repartitioning, when every key had moved
        /// to its new partition. Producers use this count to choose the first partition to try for
        /// a key.
        settled: u32,
        /// The pause flag: if set, nothing is delivered.
        paused: bool,
        /// The number of failures after which a message is dead-lettered; 0 = unlimited.
        deliveries_max: u32,
        /// The backoff after the first failure, in milliseconds. It doubles with each further
        /// failure.
        backoff_ms: u32,
        /// The maximum backoff, in milliseconds.
        backoff_ms_max: u32,
        /// The ageing interval in milliseconds: a waiting message gains 1 priority level per
        /// interval; 0 = no ageing.
        ageing_ms: u32,
        /// The deduplication window, in milliseconds from the push.
        dedup_ms: u32,
        /// The default TTL of messages sent without one, in milliseconds; 0 = no expiry.
        ttl_ms: u32,
        /// The retention time of acknowledged messages, in milliseconds; 0 = no retention.
        retain_ms: u32,
        /// The maximum number of messages in flight per group; at least 1.
        group_flights: u32,
        /// The minimum interval between a group's deliveries, in microseconds.
        group_gap_us: u32,
        /// The effect of a failed message on its group.
        on_failure: OnFailure,
        /// The reply that a producer gets when the queue is full.
        when_full: WhenFull,
        /// The maximum number of live messages: ready, in flight or delayed.
        messages_max: u64,
        /// The maximum total size of message bodies, including dead letters and retained messages,
        /// in bytes.
        bytes_max: u64,
        /// A partition stops delivering once it holds this many messages dead-lettered for failure.
        /// Separately, it keeps at most this many expired messages. At least 1.
        dead_max: u64,
        /// The failure percentage above which the circuit breaker pauses delivery; 0 = no circuit
        /// breaker.
        breaker_percent: u8,
        /// The minimum number of delivery outcomes in a window before the circuit breaker can open.
        breaker_min: u32,
        /// The circuit breaker's measurement window, in milliseconds.
        breaker_window_ms: u32,
        /// The time for which an open circuit breaker pauses delivery, in milliseconds.
        breaker_pause_ms: u32,
        /// The minimum number of ready messages at which overflow consumers are served. Such
        /// consumers get only the messages that other consumers leave.
        overflow_min: u32,
        /// The trace sampling interval: transitions are recorded for 1 in this many messages; 0 =
        /// no tracing.
        trace_one_in: u32,
    }

    /// The limits and defaults for a namespace's queues in one shard.
    Quota {
        /// The maximum number of messages in all of the namespace's queues, including dead letters
        /// and retained messages.
        messages_max: u64,
        /// The maximum total size of the message bodies in the namespace's queues, in bytes.
        bytes_max: u64,
        /// The auto-creation flag: if set, a queue or topic is created on first use.
        creates: bool,
        /// The policy of topics that are created on first use.
        policy: Policy,
    }

    /// A queue's counters at one replica. They start when that replica first sees the queue.
    Totals {
        /// The number of messages pushed.
        pushed: u64,
        /// The number of deliveries.
        delivered: u64,
        /// The number of redeliveries: deliveries of a message that was delivered before.
        redelivered: u64,
        /// The number of messages acknowledged.
        acked: u64,
        /// The number of messages dead-lettered.
        buried: u64,
        /// The number of messages whose TTL expired.
        expired: u64,
        /// The number of messages dropped by deduplication.
        duplicates: u64,
        /// The sum of all dwell times, from push to first delivery, in microseconds.
        dwell_us: u64,
    }

    /// The state of a queue or partition.
    QueueState<'a> {
        /// The policy's version; 0 = a plain queue, which has no policy.
        version: u64,
        /// The partition's number within its topic.
        partition: u32,
        /// The policy in effect.
        policy: Policy,
        /// The reason why delivery has stopped, if it has.
        halt: Halt,
        /// True if the partition may still hold messages whose key now belongs to a higher-numbered
        /// partition.
        has_strays: bool,
        /// An upper bound on the ids of the partition's messages.
        mark: u64,
        /// The number of messages waiting for a consumer, or for earlier messages of their group.
        ready: u64,
        /// The number of messages waiting for an acknowledgement.
        in_flight: u64,
        /// The number of messages waiting for their delay to end.
        delayed: u64,
        /// The number of dead letters.
        dead: u64,
        /// The number of acknowledged messages that are retained.
        kept: u64,
        /// The total size of the bodies of ready, in-flight and delayed messages, in bytes.
        bytes: u64,
        /// The number of message groups.
        groups: u64,
        /// The number of calls waiting for a message.
        waiters: u64,
        /// The age of the oldest message, in milliseconds.
        oldest_ms: u64,
        /// The counters of the replica that answered.
        totals: Totals,
        /// The name of the queue or partition.
        name: &'a [u8],
    }

    /// A test of one header, as part of a subscription's filter.
    Condition<'a> {
        /// The prefix flag: if set, the header's value must start with `value`. Otherwise it must
        /// equal `value`.
        is_prefix: bool,
        /// The header's name, which must not be empty.
        header: &'a [u8],
        /// The value or prefix.
        value: &'a [u8],
    }

    /// The settings of a subscription.
    Subscription<'a> {
        /// The policy. Its `partitions`, `settled` and `dedup_ms` are ignored, because the topic's
        /// apply.
        policy: Policy,
        /// The start: if set, the subscription begins with the messages that the topic retains, and
        /// those that the default subscription has yet to acknowledge. It has an effect only at
        /// creation.
        from_retained: bool,
        /// The handling of a full partition: if set, the oldest waiting messages are dropped.
        /// Otherwise the policy's `when_full` applies to the whole send.
        drops_oldest: bool,
        /// The session flag: if set, the subscription belongs to the session that created it, and
        /// ends with it.
        is_temporary: bool,
        /// The filter, as up to 16 `Condition` rows; empty = all messages. A message matches if,
        /// for each header that the filter names, one of that header's conditions holds.
        filter: &'a [u8],
    }

    /// The state of one partition of a subscription.
    SubscriptionState<'a> {
        /// The subscription's settings.
        subscription: Subscription<'a>,
        /// True while the partition copies the retained messages. It delivers nothing until it has
        /// finished.
        is_loading: bool,
        /// The number of messages dropped because the partition was full, as counted by the replica
        /// that answered.
        dropped: u64,
        /// The number of sends refused because the partition was full, as counted by the replica
        /// that answered.
        refused: u64,
        /// The partition's state. For the default subscription, this is the state of the topic's
        /// own partition.
        state: QueueState<'a>,
    }

    /// The message statistics of one priority, consumer or group.
    Tally<'a> {
        /// For a priority, its value. For a consumer, the owner number of its session. For a
        /// group, 0.
        number: u64,
        /// The number of messages.
        messages: u64,
        /// The age of one message, in milliseconds: a consumer's oldest, a priority's next
        /// deliverable, or a group's first waiting message.
        oldest_ms: u64,
        /// The recent dwell time (from push to delivery) of a group's messages, in microseconds.
        dwell_us: u64,
        /// The group's name.
        name: &'a [u8],
    }

    /// A client's connection to an engine.
    Connection<'a> {
        /// The owner number of the session whose heartbeat last came over the connection; 0 = none.
        owner: u64,
        /// The name in the client's hello.
        name: &'a [u8],
        /// The client's IP address; empty = unknown.
        address: &'a [u8],
        /// The name of the client's principal.
        principal: &'a [u8],
        /// Up to 16 `Holding` rows, of the shards that the engine leads.
        holdings: &'a [u8],
    }

    /// A lock that a session holds, or a queue that it consumes.
    Holding<'a> {
        /// True for a lock. Otherwise the session owns this queue as a temporary subscription,
        /// waits in it, or has one of its messages.
        is_lock: bool,
        /// The name of the lock, queue or partition.
        name: &'a [u8],
    }

    /// The use of one resource by a shard, or by a namespace or a topic in it.
    UsageRow<'a> {
        /// 0 = the shard, 1 = a namespace, 2 = a topic or plain queue, 3 = a namespace whose name
        /// the caller may not see, 4 = any namespace that never evicts, has no budget, and has no
        /// row in this shard, 5 = a namespace's total, 6 = an automatic size, 7 = a tenant, whose
        /// id is in `used` and whose use is in `counted`, 8 = the room that the tenants share,
        /// 9 = like 7, for a caller that may see no other tenant.
        scope: u8,
        /// The number of a `usage::Resource`. 0 = cache memory, 1 = its unevictable part, 2 = queue
        /// memory, 3 = queue disk space, 4 = messages. Higher numbers are the shard's tables.
        resource: u8,
        /// True if reaching the limit evicts keys, and refuses no write.
        evicts: bool,
        /// True if the shards lend this limit to each other, so that only the sums over all shards
        /// matter. Otherwise the limit is a cap.
        is_lent: bool,
        /// The use, in bytes or as a count. Rows with the same scope, name and resource add up.
        used: u64,
        /// The use that counts towards the limit. For a topic, it is that of its fullest partition.
        counted: u64,
        /// The limit; 2^64 - 1 = none.
        limit: u64,
        /// The value of `counted` from which writes are refused, or keys are evicted.
        full_at: u64,
        /// The name of the namespace, topic or tenant.
        name: &'a [u8],
    }

    /// A schedule that pushes messages to a queue.
    Schedule<'a> {
        /// The time of the next tick, in milliseconds since the Unix epoch; 0 = not computed yet.
        next_ms: u64,
        /// The number of messages pushed.
        pushed: u64,
        /// The number of ticks that pushed no message, because of a full queue or the `missed`
        /// setting.
        skipped: u64,
        /// The priority of the messages.
        priority: u8,
        /// Selects what the schedule does about ticks that it has missed.
        missed: Missed,
        /// The schedule's name.
        label: &'a [u8],
        /// The cron or interval expression.
        when: &'a [u8],
        /// The time zone.
        zone: &'a [u8],
        /// The payload of each message that the schedule pushes.
        payload: &'a [u8],
    }

    /// A recorded state transition of a message.
    Transition {
        /// The index of the log entry that caused the transition, in the shard's log.
        index: u64,
        /// The time since the transition, in microseconds.
        ago_us: u64,
        /// The message's id.
        id: u64,
        /// The kind of transition.
        event: Event,
        /// For a delivery, the owner number of the consumer's session. For other events, the
        /// message's id in its next sub-queue, or 0.
        other: u64,
    }
}

impl<'a> Draft<'a> {
    /// Creates a message with this payload and default options.
    pub const fn of(payload: &'a [u8]) -> Draft<'a> {
        Draft {
            priority: 128,
            weight: 1,
            unique: Unique::No,
            delay_ms: 0,
            ttl_ms: 0,
            group: &[],
            dedup: &[],
            tag: &[],
            headers: &[],
            payload,
        }
    }

    /// Returns the key that selects the message's partition: its group, or its deduplication id if
    /// it has no group. A message with neither has an empty key, and may go to any partition.
    pub fn key(&self) -> &'a [u8] {
        if self.group.is_empty() { self.dedup } else { self.group }
    }

    /// True if, in a `QueueSendKeyed` with this `prefix`, the message's partition is selected by
    /// the request's key instead of `self.key()`. That is the case if the message has no group, and
    /// has a deduplication id that starts with `prefix`.
    pub fn follows_batch_key(&self, prefix: &[u8]) -> bool {
        self.group.is_empty() && !self.dedup.is_empty() && self.dedup.starts_with(prefix)
    }

    /// Returns the immutable part of the message, with `first` as its original id.
    pub fn body(&self, first: u64) -> Body<'a> {
        Body { first, group: self.group, headers: self.headers, payload: self.payload }
    }

    /// Checks that each field is within its range.
    ///
    /// # Errors
    /// [`Code::TooLarge`] if a field is too long, and [`Code::BadMessage`] for any other invalid
    /// field.
    #[inline]
    pub fn validate(&self) -> Result<(), Code> {
        let label_bytes = self.group.len().max(self.dedup.len()).max(self.tag.len());
        validate_length(label_bytes <= LABEL_BYTES_MAX)?;
        validate_length(self.headers.len() <= HEADERS_BYTES_MAX)?;
        validate_length(self.headers.len() + self.payload.len() <= VALUE_BYTES_MAX)?;

        validate_range(self.weight > 0 && self.delay_ms.max(self.ttl_ms) <= DELAY_MS_MAX)?;
        validate_range(self.unique == Unique::No || !self.group.is_empty())?;
        validate_range(Header::each(self.headers).all(|header| header.is_ok()))
    }
}

impl Body<'_> {
    /// The size of a body excluding its group, headers and payload, in bytes.
    pub const FIXED: usize = 8 + 3 * 4;

    /// Returns the encoded size, in bytes.
    pub fn bytes(&self) -> usize {
        Body::FIXED + self.group.len() + self.headers.len() + self.payload.len()
    }
}

impl Policy {
    /// The default policy of a topic.
    pub const DEFAULT: Policy = Policy {
        partitions: 16,
        settled: 16,
        deliveries_max: 16,
        trace_one_in: 1,
        ..Policy::PLAIN
    };

    /// The settings of a plain queue, which has no policy of its own.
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

    /// Returns whether each field is within its range.
    pub fn is_valid(&self) -> bool {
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

    /// Returns the backoff after this number of failures, in milliseconds.
    pub fn backoff_after(&self, failures: u32) -> u32 {
        let doubled = 2_u32.saturating_pow(failures.saturating_sub(1));
        self.backoff_ms.saturating_mul(doubled).min(self.backoff_ms_max)
    }
}

impl Quota {
    /// The quota of a namespace that has none configured: no limits, and creation on first use.
    pub const NONE: Quota = Quota {
        messages_max: u64::MAX,
        bytes_max: u64::MAX,
        creates: true,
        policy: Policy::DEFAULT,
    };
}

impl Tally<'_> {
    /// An empty tally. In a page of results, it marks a leader change: the rows after it restart
    /// the listing.
    pub const NONE: Tally<'static> =
        Tally { number: 0, messages: 0, oldest_ms: 0, dwell_us: 0, name: &[] };
}

impl Totals {
    /// Counters that are all 0.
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

    /// Adds the counters of `other` to these.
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
    /// The encoded size of a receipt, in bytes.
    pub const BYTES: usize = 8 + 4;

    /// Returns the send status, if this is the receipt of a send.
    pub fn send_status(&self) -> Option<SendStatus> {
        SendStatus::from_number(u8::try_from(self.number).ok()?)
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

pub(crate) fn example_subscription() -> Vec<u8> {
    let filter = &Condition { is_prefix: true, header: b"type", value: b"order." }.to_bytes();
    Subscription { filter, ..Subscription::DEFAULT }.to_bytes()
}

// Aliases for the names that earlier releases used. See `compat.rs`.
#[doc(hidden)]
pub use self::{
    MessageState as Stage, PolicyAction as Configuring, QueueReport as Shown,
    QueueState as Standing, SendStatus as Fate, SubQueue as Side,
};
