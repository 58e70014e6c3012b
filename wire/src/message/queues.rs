//! What is asked of queues. All requests are one declaration, and this is a part of it.

/// Declares all requests: some families, that of queues, and the others.
macro_rules! requests_around { ([$($before:tt)*] [$($after:tt)*]) => { requests! { REQUESTS:
    $($before)*

    /// What is asked of queues.
    Queue QueueRequest<'a> {
        /// Appends a message to a queue. Answered with [`Done`], its token the message's id.
        0x30 QueuePush<'a> "push to queue": level 1 -> Done {
            /// What makes it exactly-once.
            call: call = call(7, 6),
            /// 0 is delivered first, 255 last.
            priority: u8 = 9,
            /// The queue's name.
            name: name = b"mail",
            /// The message.
            payload: value = b"hello",
        }

        /// Takes the first ready message, hidden from others until its visibility runs out. Answered
        /// with [`Delivery`].
        0x31 QueuePop<'a> "pop from queue": level 1, grants -> Delivery {
            /// What makes it exactly-once.
            call: call = call(9, 8),
            /// How long to wait for a message, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 500,
            /// How long the message stays hidden, in milliseconds.
            visibility_ms: u32 in (1..=LEASE_MS_MAX) = 30_000,
            /// The queue's name.
            name: name = b"mail",
        }

        /// The message was handled: forget it. Answered with [`Done`], its token 0.
        0x32 QueueAck<'a> "acknowledge in queue": level 1, gives_back -> Done {
            /// What makes it exactly-once.
            call: call = call(10, 9),
            /// The message's id.
            id: u64 = 78,
            /// The delivery that is acknowledged.
            delivery: u32 = 1,
            /// The queue's name.
            name: name = b"mail",
        }

        /// The message was not handled: make it ready again, after a delay. Answered with [`Done`].
        0x33 QueueNack<'a> "give back to queue": level 1, gives_back -> Done {
            /// What makes it exactly-once.
            call: call = call(11, 9),
            /// The message's id.
            id: u64 = 78,
            /// The delivery that is given back.
            delivery: u32 = 1,
            /// When it becomes ready, in milliseconds from now.
            delay_ms: u32 in (0..=LEASE_MS_MAX) = 1_000,
            /// The queue's name.
            name: name = b"mail",
        }

        /// Appends up to 1,000 messages. Where there is no room for all of them, none is appended. Answered with [`QueueRows`]: a
        /// `Receipt` for each, with its id and its fate.
        0x34 QueueSend<'a> "send to queue": level 12 -> QueueRows {
            /// What makes it exactly-once.
            call: call = call(33, 32),
            /// The version of the topic's policy by which the partition was chosen; 0 = it is no matter.
            version: u64 = 70,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// One `Draft` for each message.
            drafts: bytes = &rows::example_draft(),
        }

        /// Takes ready messages, hidden from others until their visibility runs out. Answered with [`QueueRows`]: an `Envelope` for
        /// each. No row says that something is ready, and is to be asked for with `most` 1 and `ahead` 0.
        0x35 QueueReceive<'a> "receive from queue": level 12, grants, apart -> QueueRows {
            /// What makes it exactly-once.
            call: call = call(34, 33),
            /// How long to wait for a message, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 500,
            /// How long the messages stay hidden, in milliseconds.
            visibility_ms: u32 in (1..=LEASE_MS_MAX) = 30_000,
            /// The credit: how many messages at most. 0 = only tell when one is ready.
            most: u32 in (0..=RECEIVE_MESSAGES_MAX) = 64,
            /// 0 = the queue itself, 1 = its dead letters.
            side: Side in (Side::Live | Side::Dead) = Side::Live,
            /// 0 = of the groups in their turn, 1 = of the first message's group.
            fill: Fill = Fill::Spread,
            /// 1 = the consumer fetches ahead of its work. It gets no message that was lost with a consumer before.
            ahead: u8 in (0..=1) = 1,
            /// 1 = it gets only what other consumers leave.
            overflow: u8 in (0..=1) = 0,
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Ends or extends up to 256 deliveries of this session. Answered with [`QueueRows`]: a `Receipt` for each, with its id
        /// and 0, or the code that it was refused with.
        0x36 QueueSettle<'a> "settle in queue": level 12, gives_back -> QueueRows {
            /// What makes it exactly-once.
            call: call = call(35, 34),
            /// The delay of a nack, or the visibility from now on, in milliseconds.
            time_ms: u32 in (0..=LEASE_MS_MAX) = 0,
            /// 0 = ack, 1 = nack, 2 = nack with the policy's backoff, 3 = give back uncounted, 4 = extend, 5 = to the dead letters.
            how: Settlement = Settlement::Ack,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// One `Receipt` for each: the message's id and its delivery.
            receipts: bytes = &rows::example_receipt(),
        }

        /// Does something to messages, in the order of their ids, a page at a time. Answered with [`QueueRows`]: one `Receipt`,
        /// with the id from which to go on, or 0, and how many were changed.
        0x37 QueueChange<'a> "change queue": level 12 -> QueueRows {
            /// What makes it exactly-once.
            call: call = call(36, 35),
            /// The first id.
            from: u64 = 1,
            /// The last id.
            to: u64 = 78,
            /// How many at most.
            most: u32 in (1..=RECEIVE_MESSAGES_MAX) = 256,
            /// The delay in milliseconds, or the priority.
            amount: u32 in (0..=DELAY_MS_MAX) = 0,
            /// 0 = remove, 1 = redrive, 2 = delay from now on, 3 = give a priority. What is in flight is only removed.
            action: Action = Action::Redrive,
            /// 0 = the queue itself, 1 = its dead letters, 2 = what it keeps after the acknowledgement.
            side: Side = Side::Dead,
            /// Only messages in these states, as a sum: 1 = ready, 2 = in flight, 4 = delayed.
            states: u8 in (1..=7) = 5,
            /// Only messages of this group; none = of any.
            group: bytes in (0..=LABEL_BYTES_MAX) = b"tenant-7",
            /// Only messages with this tag; none = with any.
            tag: bytes in (0..=LABEL_BYTES_MAX) = b"",
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Gives a queue a policy, or takes it away. A topic's first partition has the topic's name and decides; the others adopt
        /// what it decided. Answered with [`Done`], its token the policy's version.
        0x38 QueueConfigure<'a> "configure topic": level 12 -> Done {
            /// What makes it exactly-once.
            call: call = call(37, 36),
            /// To set a policy: the version that it replaces, 0 = none. To adopt one: its version.
            version: u64 = 70,
            /// To adopt a policy: which partition this is.
            partition: u32 in (0..=PARTITIONS_MAX) = 0,
            /// 0 = open: take the namespace's policy unless there is one, 1 = set, 2 = adopt, 3 = delete what is empty.
            how: Configuring = Configuring::Set,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// To set or adopt one: a `Policy`.
            policy: bytes = &rows::example_policy(),
        }

        /// Shows how things stand with a queue, linearizably. Answered with [`QueueRows`].
        0x39 QueueShow<'a> "show queue": level 12, reads -> QueueRows {
            /// Of consumers, groups, schedules and transitions: where the page before ended; 0 = from the beginning. A consumer's
            /// tallies add up over pages. A tally of no messages voids those before it: the leader has changed.
            cursor: u64 = 0,
            /// 0 = its `Standing`; a `Tally` for each 1 = priority, 2 = consumer, 3 = group; 4 = each `Schedule`; 5 = each
            /// `Transition`; 6 = the `Quota` of its namespace.
            shown: Shown = Shown::Standing,
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Reads messages and leaves them, in the order of their ids, a page at a time. Answered with [`QueueRows`]: an `Envelope`
        /// for each, and as cursor the id from which to go on, or 0.
        0x3a QueuePeek<'a> "peek into queue": level 12, reads -> QueueRows {
            /// The first id.
            from: u64 = 1,
            /// Only messages that came within so many milliseconds; 0 = whenever.
            within_ms: u32 = 0,
            /// How many at most. The page may have fewer, or none, and not be the last.
            most: u32 in (1..=RECEIVE_MESSAGES_MAX) = 64,
            /// 0 = the queue itself, 1 = its dead letters, 2 = what it keeps after the acknowledgement.
            side: Side = Side::Dead,
            /// Only messages in these states, as a sum: 1 = ready, 2 = in flight, 4 = delayed.
            states: u8 in (1..=7) = 5,
            /// Only messages of this group; none = of any.
            group: bytes in (0..=LABEL_BYTES_MAX) = b"tenant-7",
            /// Only messages with this tag; none = with any.
            tag: bytes in (0..=LABEL_BYTES_MAX) = b"",
            /// Only messages behind the position of this reader ([`QueueMark`]).
            reader: bytes in (0..=LABEL_BYTES_MAX) = b"",
            /// The name of the queue or partition.
            name: name = b"mail",
        }

        /// Lists a shard's queues and partitions, a page at a time. The header names the shard. Under another leader the list
        /// begins anew. Answered with [`QueueRows`]: a `Standing` for each, and where the next page begins, or 0.
        0x3b QueueList<'a> "list queues": level 12, reads -> QueueRows {
            /// Where the page before ended; 0 = from the beginning.
            cursor: u64 = 0,
            /// Only queues whose names begin so.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"ma",
        }

        /// Has a message pushed at each tick of a schedule, in place of the schedule of the same label. Answered with [`Done`], its
        /// token 0.
        0x3c QueueSchedule<'a> "schedule in queue": level 12 -> Done {
            /// What makes it exactly-once.
            call: call = call(38, 37),
            /// The priority of the messages.
            priority: u8 = 128,
            /// For ticks that were missed: 0 = no message, 1 = one for all of them, 2 = one for each.
            missed: Missed = Missed::Once,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// What the schedule is called.
            label: bytes in (0..=LABEL_BYTES_MAX) = b"digest",
            /// Five fields of cron, or `@every` and milliseconds; none = the schedule ends. From level 14 on also a nickname such as
            /// `@daily`, and `@every` with a unit.
            when: bytes in (0..=LABEL_BYTES_MAX) = b"30 6 * * mon-fri",
            /// The time zone, as the rule of a POSIX `TZ`, or from level 14 on its IANA name; none = UTC.
            zone: bytes in (0..=LABEL_BYTES_MAX) = b"CET-1CEST,M3.5.0,M10.5.0/3",
            /// The payload of the messages.
            payload: bytes in (0..=SCHEDULE_BYTES_MAX) = b"hello",
        }

        /// Keeps how far a reader has read what a partition keeps. Answered with [`Done`], its token 0.
        0x3d QueueMark<'a> "mark position in queue": level 12 -> Done {
            /// What makes it exactly-once.
            call: call = call(39, 38),
            /// The id of the last message that it has read.
            id: u64 = 78,
            /// The name of the queue or partition.
            name: name = b"mail",
            /// What the reader is called.
            reader: bytes in (0..=LABEL_BYTES_MAX) = b"audit",
        }

        /// Sets what holds for the queues of a namespace in one shard. The header names the shard: send it to each. Answered with
        /// [`Done`], its token 0.
        0x3e QueueQuota<'a> "set quota of queues": level 12 -> Done {
            /// What makes it exactly-once.
            call: call = call(40, 39),
            /// What stands before the first `/` of their names.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"billing",
            /// A `Quota`; none = it has none any more.
            quota: bytes = b"",
        }
    }

    $($after)*
}}}
pub(super) use requests_around;
