//! The queue requests.
//!
//! All requests must be declared in one invocation of `requests!`. The macro here inserts the queue
//! requests into that invocation, so that they can have their own file.

/// Declares all requests, in this order: those in `$before`, the queue requests below, and those in
/// `$after`.
macro_rules! requests_around { ([$($before:tt)*] [$($after:tt)*]) => { requests! { REQUESTS:
    $($before)*

    /// A queue request.
    Queue QueueRequest<'a> {
        /// Appends a message to a queue. Answered with [`Done`], whose token is the message's id.
        0x30 QueuePush<'a> "push to queue": level 1 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(7, 6),
            /// The priority: 0 is delivered first and 255 last.
            priority: u8 = 9,
            /// The queue's name.
            name: name = b"mail",
            /// The message's payload.
            payload: value = b"hello",
        }

        /// Receives the first ready message, which is then hidden from other consumers until its
        /// visibility timeout expires. Answered with [`Delivery`].
        0x31 QueuePop<'a> "pop from queue": level 1, grants -> Delivery {
            /// The identity of this call, which makes retries safe.
            call: call = call(9, 8),
            /// The maximum wait for a message, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 500,
            /// The visibility timeout, in milliseconds.
            visibility_ms: u32 in (1..=LEASE_MS_MAX) = 30_000,
            /// The queue's name.
            name: name = b"mail",
        }

        /// Acknowledges a delivery, which removes the message from the queue. Answered with
        /// [`Done`], whose token is 0.
        0x32 QueueAck<'a> "ack in queue": level 1, gives_back -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(10, 9),
            /// The message's id.
            id: u64 = 78,
            /// The number of the delivery to acknowledge.
            delivery: u32 = 1,
            /// The queue's name.
            name: name = b"mail",
        }

        /// Negatively acknowledges a delivery, so that the message becomes ready again after a
        /// delay. Answered with [`Done`].
        0x33 QueueNack<'a> "nack in queue": level 1, gives_back -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(11, 9),
            /// The message's id.
            id: u64 = 78,
            /// The number of the delivery that failed.
            delivery: u32 = 1,
            /// The delay before the message becomes ready, in milliseconds.
            delay_ms: u32 in (0..=LEASE_MS_MAX) = 1_000,
            /// The queue's name.
            name: name = b"mail",
        }

        /// Appends up to 1,000 messages. If there is not enough space for all of them, none is
        /// appended. Answered with
        /// [`QueueRows`]: a `Receipt` for each message, with its id and its `SendStatus`.
        0x34 QueueSend<'a> "send to queue": level 12 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(33, 32),
            /// The version of the topic policy that was used to choose the partition; 0 = do not
            /// check.
            version: u64 = 70,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The messages, as one `Draft` row each.
            drafts: bytes = &rows::example_draft(),
        }

        /// Receives ready messages, which are then hidden from other consumers until their
        /// visibility timeout expires. Answered with [`QueueRows`]: an `Envelope` for each message.
        /// A reply without rows means that a message is ready, and must be requested with `most` 1
        /// and `ahead` 0.
        0x35 QueueReceive<'a> "receive from queue": level 12, grants, apart -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(34, 33),
            /// The maximum wait for a message, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 500,
            /// The visibility timeout, in milliseconds.
            visibility_ms: u32 in (1..=LEASE_MS_MAX) = 30_000,
            /// The maximum number of messages; 0 = only report when a message is ready.
            most: u32 in (0..=RECEIVE_MESSAGES_MAX) = 64,
            /// The sub-queue: 0 = live messages, 1 = dead letters.
            side: SubQueue in (SubQueue::Live | SubQueue::Dead) = SubQueue::Live,
            /// The selection: 0 = from the message groups in turn, 1 = only from the first
            /// message's group.
            fill: Fill = Fill::Spread,
            /// The prefetch flag: 1 = the consumer is prefetching, so it gets no message whose
            /// earlier delivery ended in a timeout or session loss.
            ahead: u8 in (0..=1) = 1,
            /// The overflow flag: 1 = the consumer gets only the messages that no other consumer
            /// takes.
            overflow: u8 in (0..=1) = 0,
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Acknowledges, returns, extends or dead-letters up to 256 of this session's deliveries.
        /// Answered with [`QueueRows`]: a `Receipt` for each, with the message's id and either 0 or
        /// an error code.
        0x36 QueueSettle<'a> "ack or nack in queue": level 12, gives_back -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(35, 34),
            /// The delay of a nack, or the new visibility timeout of an extension, in milliseconds
            /// from now.
            time_ms: u32 in (0..=LEASE_MS_MAX) = 0,
            /// The action: 0 = ack, 1 = nack, 2 = nack with the policy's backoff, 3 = return
            /// without counting a failure, 4 = extend, 5 = dead-letter.
            how: Settlement = Settlement::Ack,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The deliveries, as one `Receipt` row each, with the message's id and the delivery
            /// number.
            receipts: bytes = &rows::example_receipt(),
        }

        /// Receives messages like [`QueueReceive`] without a wait, for another session or a lease.
        /// Answered with [`QueueRows`].
        0x18 QueueReceiveAs<'a> "receive from queue": level 15, grants -> QueueRows {
            /// The identity of this call, in the gateway's own session.
            call: call = call(46, 45),
            /// The id of the session or lease that the deliveries will belong to.
            owner: session = id(0x20),
            /// The lease flag: 1 = if the owner does not exist, create a lease that lasts as long
            /// as it has deliveries.
            leases: u8 in (0..=1) = 1,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The encoded body of a [`QueueReceive`] with the same name. Its call fields and its
            /// wait are ignored.
            request: bytes = b"",
        }

        /// Ends or extends an owner's deliveries like [`QueueSettle`]. Answered with [`QueueRows`].
        0x19 QueueSettleAs<'a> "ack or nack in queue": level 15, gives_back -> QueueRows {
            /// The identity of this call, in the gateway's own session.
            call: call = call(47, 46),
            /// The id of the session or lease that received the messages.
            owner: session = id(0x20),
            /// The lease flag: 1 = if the owner does not exist, answer as for a lease without
            /// deliveries.
            leases: u8 in (0..=1) = 1,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The encoded body of a [`QueueSettle`] with the same name. Its call fields are
            /// ignored.
            request: bytes = b"",
        }

        /// Applies an action to one page of messages, in id order. Answered with [`QueueRows`]: one
        /// `Receipt`, with the id at which to continue (0 = finished) and the number of messages
        /// changed.
        0x37 QueueChange<'a> "modify messages in queue": level 12 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(36, 35),
            /// The lowest message id to include.
            from: u64 = 1,
            /// The highest message id to include.
            to: u64 = 78,
            /// The maximum number of messages to change.
            most: u32 in (1..=RECEIVE_MESSAGES_MAX) = 256,
            /// The delay in milliseconds if `action` is 2, or the priority if it is 3.
            amount: u32 in (0..=DELAY_MS_MAX) = 0,
            /// The action: 0 = remove, 1 = redrive, 2 = delay from now, 3 = set the priority. Only
            /// removal applies to messages in flight.
            action: Action = Action::Redrive,
            /// The sub-queue: 0 = live messages, 1 = dead letters, 2 = retained messages.
            side: SubQueue = SubQueue::Dead,
            /// A filter on the message state, as a bit mask: 1 = ready, 2 = in flight, 4 = delayed.
            states: u8 in (1..=7) = 5,
            /// A filter: only messages of this group; empty = any group.
            group: bytes in (0..=LABEL_BYTES_MAX) = b"tenant-7",
            /// A filter: only messages with this tag; empty = any tag.
            tag: bytes in (0..=LABEL_BYTES_MAX) = b"",
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Sets or removes a queue's policy. Partition 0 has the topic's name and holds the
        /// authoritative policy, which the other partitions adopt. Answered with [`Done`], whose
        /// token is the policy's version.
        0x38 QueueConfigure<'a> "configure topic": level 12 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(37, 36),
            /// The version to replace when setting a policy (0 = none), or the version of the
            /// policy to adopt.
            version: u64 = 70,
            /// The number of this partition, when adopting a policy.
            partition: u32 in (0..=PARTITIONS_MAX) = 0,
            /// The action: 0 = open, which applies the namespace's policy if the queue has none, 1
            /// = set, 2 = adopt, 3 = delete if empty.
            how: PolicyAction = PolicyAction::Set,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// A `Policy` row, when setting or adopting a policy.
            policy: bytes = &rows::example_policy(),
        }

        /// Reads a queue's state, linearizably. Answered with [`QueueRows`].
        0x39 QueueShow<'a> "show queue": level 12, reads -> QueueRows {
            /// The cursor returned with the previous page of consumers, groups, schedules or
            /// transitions; 0 = start at the beginning. Add up a consumer's tallies across pages. A
            /// tally of 0 messages means that the leader has changed: discard the tallies before
            /// it. For priorities, a cursor above 0 counts only the messages that can be delivered
            /// now, up to that many per priority and at most 256. Release 0.2.0 ignores the cursor
            /// for priorities.
            cursor: u64 = 0,
            /// The report: 0 = the queue's `QueueState`, 1 = a `Tally` per priority, 2 = a `Tally`
            /// per consumer, 3 = a `Tally` per group, 4 = each `Schedule`, 5 = each `Transition`, 6
            /// = the namespace's `Quota`.
            shown: QueueReport = QueueReport::Standing,
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Reads one page of messages in id order, without consuming them. Answered with
        /// [`QueueRows`]: an `Envelope` for each message, and a cursor with the id at which to
        /// continue (0 = finished).
        0x3a QueuePeek<'a> "peek at queue": level 12, reads -> QueueRows {
            /// The lowest message id to include.
            from: u64 = 1,
            /// A filter: only messages that arrived within this many milliseconds; 0 = any age.
            within_ms: u32 = 0,
            /// The maximum number of messages. A page with fewer, or none, is not necessarily the
            /// last.
            most: u32 in (1..=RECEIVE_MESSAGES_MAX) = 64,
            /// The sub-queue: 0 = live messages, 1 = dead letters, 2 = retained messages.
            side: SubQueue = SubQueue::Dead,
            /// A filter on the message state, as a bit mask: 1 = ready, 2 = in flight, 4 = delayed.
            states: u8 in (1..=7) = 5,
            /// A filter: only messages of this group; empty = any group.
            group: bytes in (0..=LABEL_BYTES_MAX) = b"tenant-7",
            /// A filter: only messages with this tag; empty = any tag.
            tag: bytes in (0..=LABEL_BYTES_MAX) = b"",
            /// A filter: only messages after this reader's position ([`QueueMark`]).
            reader: bytes in (0..=LABEL_BYTES_MAX) = b"",
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Lists one page of a shard's queues and partitions. The header selects the shard. The
        /// listing restarts if the leader changes. Answered with [`QueueRows`]: a `QueueState` for
        /// each queue, and the cursor of the next page (0 = finished).
        0x3b QueueList<'a> "list queues": level 12, reads -> QueueRows {
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 0,
            /// A filter: only queues whose names start with this prefix.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"ma",
        }

        /// Sets a schedule that pushes a message at each tick, replacing any schedule with the same
        /// label. Answered with [`Done`], whose token is 0.
        0x3c QueueSchedule<'a> "change schedule of queue": level 12 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(38, 37),
            /// The priority of the messages.
            priority: u8 = 128,
            /// The handling of missed ticks: 0 = no message, 1 = one message for all of them, 2 =
            /// one message for each.
            missed: Missed = Missed::Once,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The schedule's name.
            label: bytes in (0..=LABEL_BYTES_MAX) = b"digest",
            /// A cron expression of 5 fields, or `@every` and an interval in milliseconds; empty =
            /// remove the schedule. Feature level 14 adds nicknames such as `@daily`, and `@every`
            /// with a unit.
            when: bytes in (0..=LABEL_BYTES_MAX) = b"30 6 * * mon-fri",
            /// The time zone, as a POSIX `TZ` rule or, from feature level 14 on, an IANA name;
            /// empty = UTC.
            zone: bytes in (0..=LABEL_BYTES_MAX) = b"CET-1CEST,M3.5.0,M10.5.0/3",
            /// The payload of the messages.
            payload: bytes in (0..=SCHEDULE_BYTES_MAX) = b"hello",
        }

        /// Stores a named reader's position in a partition's retained messages. Answered with
        /// [`Done`], whose token is 0.
        0x3d QueueMark<'a> "commit offset in queue": level 12 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(39, 38),
            /// The id of the last message that the reader has read.
            id: u64 = 78,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The reader's name, which must not be empty.
            reader: bytes in (0..=LABEL_BYTES_MAX) = b"audit",
        }

        /// Sets the quota for a namespace's queues in one shard. The header selects the shard, so
        /// send the request to every shard. Answered with [`Done`], whose token is 0.
        0x3e QueueQuota<'a> "set queue quota": level 12 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(40, 39),
            /// The namespace: the part of a queue's name before the first `/`.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"billing",
            /// A `Quota` row; empty = remove the quota.
            quota: bytes = b"",
        }

        /// Like [`QueueSend`], but keeps a batch of deduplicated messages in one partition. The
        /// batch consists of the messages that have no group and whose deduplication id starts with
        /// `prefix`. They are routed by `key` instead of their own ids. If the partition already
        /// remembers `key` as a deduplication id, the request is a retry, and no message of the
        /// batch is queued. Each is then reported as a duplicate or as moved. Send the moved ones
        /// again with [`QueueSend`].
        0x3f QueueSendKeyed<'a> "send keyed batch to queue": level 15 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(41, 40),
            /// The version of the topic policy that was used to choose the partition; 0 = do not
            /// check.
            version: u64 = 70,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// The common prefix of the deduplication ids of the messages that stay together.
            prefix: bytes in (0..=LABEL_BYTES_MAX) = b"order-7/",
            /// The routing key, which must not be empty: the deduplication id of the first of the
            /// messages that share `prefix`.
            key: bytes in (0..=LABEL_BYTES_MAX) = b"order-7/0",
            /// The messages, as one `Draft` row each.
            drafts: bytes = &rows::example_draft(),
        }

        /// Creates, changes or deletes a subscription in partition 0, or waits until another
        /// partition has followed. Answered with [`Done`], whose token is the version of the
        /// change.
        0x1c QueueSubscribe<'a> "change subscription": level 23 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(48, 47),
            /// The subscription's version to replace (0 = none) when setting, or the version of the
            /// change to wait for.
            version: u64 = 0,
            /// The action: 0 = set, 1 = delete, 2 = wait.
            how: SubscriptionAction = SubscriptionAction::Set,
            /// The name of the subscription's partition.
            name: name = b"mail@audit{mail}",
            /// A `Subscription` row. A deletion reads only its session flag, and a wait ignores it.
            subscription: bytes = &rows::example_subscription(),
        }

        /// Reads one partition of a subscription, linearizably. Answered with [`QueueRows`]: a
        /// `SubscriptionState`, or no row if the subscription does not exist.
        0x1d SubscriptionShow<'a> "show subscription": level 23, reads -> QueueRows {
            /// The name of the subscription's partition.
            name: name = b"mail@audit{mail}",
        }

        /// Lists one page of a shard's partitions of subscriptions, like [`QueueList`]. A default
        /// subscription is listed once its topic has had another. Answered with [`QueueRows`]: a
        /// `SubscriptionState` for each partition.
        0x1e SubscriptionList<'a> "list subscriptions": level 23, reads -> QueueRows {
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 0,
            /// A filter: only partitions whose names start with this prefix.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"mail",
        }

        /// Reads one page of the use and the limits of the shard that the header names, and of its
        /// namespaces and its largest and fullest topics. Answered with [`QueueRows`] that contains
        /// `UsageRow`s. A page with rows of the shard itself is the first, and replaces any earlier
        /// pages.
        0x1f UsageList "list usage": level 24, reads -> QueueRows {
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 0,
        }
    }

    $($after)*
}}}
pub(super) use requests_around;
