//! The enumerations used in queue requests and rows.

use crate::error::WireError;
use crate::schema::declare::choice;
use crate::schema::layout::Field;
use alloc::vec::Vec;

choice! {
    /// One of a partition's 3 sub-queues.
    SubQueue {
        /// The messages that have yet to be processed.
        0 Live level 12,
        /// The dead letters.
        1 Dead level 12,
        /// The acknowledged messages that are retained for replay.
        2 Kept level 12,
    }
}

choice! {
    /// The way in which a receive selects several messages.
    Fill {
        /// Messages are taken from the message groups in round-robin order.
        0 Spread level 12,
        /// Messages come from the first message's group, in order.
        1 Group level 12,
    }
}

choice! {
    /// A consumer's action on a delivery.
    Settlement {
        /// Acknowledges the message as processed.
        0 Ack level 12,
        /// Records a failure. The message becomes ready again after the given delay.
        1 Nack level 12,
        /// Records a failure. The message becomes ready again after the policy's backoff.
        2 Backoff level 12,
        /// Returns an unprocessed message. It becomes ready again, and no failure is recorded.
        3 GiveBack level 12,
        /// Restarts the visibility timeout with the given duration.
        4 Extend level 12,
        /// Dead-letters the message immediately.
        5 Reject level 12,
    }
}

choice! {
    /// An administrative action on selected messages.
    Action {
        /// Removes the messages.
        0 Remove level 12,
        /// Moves dead letters back to the end of their queue for redelivery.
        1 Redrive level 12,
        /// Makes the messages ready after the given time, counted from now.
        2 Delay level 12,
        /// Sets the messages' priority.
        3 Prioritize level 12,
    }
}

choice! {
    /// An action on a queue's policy.
    PolicyAction {
        /// Applies the namespace's policy, unless the queue already has a policy.
        0 Open level 12,
        /// Sets a new policy on partition 0. That partition assigns the policy a version.
        1 Set level 12,
        /// Copies partition 0's policy to another partition, unless the target partition already
        /// has a newer policy.
        2 Adopt level 12,
        /// Removes the policy of an empty queue.
        3 Delete level 12,
    }
}

choice! {
    /// An action on a subscription.
    SubscriptionAction {
        /// Creates the subscription, or replaces its settings.
        0 Set level 23,
        /// Deletes the subscription and its messages.
        1 Delete level 23,
        /// Waits until a partition has applied a change.
        2 Await level 23,
    }
}

choice! {
    /// The kinds of report that can be requested for a queue.
    QueueReport {
        /// The queue's policy and totals.
        0 Standing level 12,
        /// The ready messages, by priority.
        1 Priorities level 12,
        /// The messages in flight, by consumer.
        2 Consumers level 12,
        /// The message groups that are not empty.
        3 Groups level 12,
        /// The queue's schedules.
        4 Schedules level 12,
        /// The recent state transitions of the queue's messages.
        5 Transitions level 12,
        /// The quota of the queue's namespace.
        6 Quota level 12,
    }
}

choice! {
    /// A schedule's handling of ticks that it missed, for example during an outage.
    Missed {
        /// Pushes no message for the missed ticks.
        0 Skip level 12,
        /// Pushes a single message, however many ticks were missed.
        1 Once level 12,
        /// Pushes one message for each missed tick.
        2 All level 12,
    }
}

choice! {
    /// The handling of a new message whose group already has an undelivered message.
    Unique {
        /// The new message is queued after the existing one.
        0 No level 12,
        /// The new message is rejected.
        1 Refuse level 12,
        /// The new message is queued, and the existing one is removed.
        2 Replace level 12,
        /// The new message is dropped as redundant, and only the existing one is delivered.
        3 Coalesce level 12,
    }
}

choice! {
    /// The send status of a message.
    SendStatus {
        /// The message was added to the queue.
        0 Queued level 12,
        /// The deduplication id was seen before. The receipt has the original message's id.
        1 Duplicate level 12,
        /// The message was coalesced with a queued one. The receipt has the queued message's id.
        2 Coalesced level 12,
        /// The message was rejected because its group already has an undelivered message. The
        /// receipt has the existing message's id.
        3 Refused level 12,
        /// The message's key has moved to a later partition. Send the message there.
        4 Moved level 12,
    }
}

choice! {
    /// The policy for the rest of a message group when one of its messages fails.
    OnFailure {
        /// The rest of the group waits until the message is acknowledged or dead-lettered.
        0 Block level 12,
        /// The rest of the group overtakes the message while it is delayed.
        1 Skip level 12,
        /// The rest of the group waits. If the failed message is dead-lettered, the rest is
        /// dead-lettered too.
        2 Bury level 12,
    }
}

choice! {
    /// The policy for handling a send to a full queue.
    WhenFull {
        /// The send is rejected.
        0 Reject level 12,
        /// The send is refused with the error `busy`, and the client retries until its deadline.
        1 Wait level 12,
    }
}

choice! {
    /// The reason why a queue has stopped delivering.
    Halt {
        /// The queue is delivering.
        0 No level 12,
        /// The queue is paused by its policy.
        1 Paused level 12,
        /// The circuit breaker is open, because too many deliveries failed.
        2 Breaker level 12,
        /// The number of dead letters has reached its limit.
        3 DeadFull level 12,
    }
}

choice! {
    /// The state of a queued message.
    MessageState {
        /// The message is waiting for a consumer.
        0 Ready level 12,
        /// The message was delivered and is waiting for its acknowledgement.
        1 InFlight level 12,
        /// The message is waiting for its delay to end.
        2 Delayed level 12,
    }
}

choice! {
    /// An event in the life of a message.
    Event {
        /// The message was pushed.
        0 Pushed level 12,
        /// The message was delivered to a consumer.
        1 Delivered level 12,
        /// The consumer acknowledged the message.
        2 Acked level 12,
        /// The consumer reported a failure.
        3 Nacked level 12,
        /// The visibility timeout expired.
        4 TimedOut level 12,
        /// The consumer's session ended.
        5 Orphaned level 12,
        /// The consumer returned the message unprocessed.
        6 GivenBack level 12,
        /// The consumer extended the visibility timeout.
        7 Extended level 12,
        /// The consumer dead-lettered the message.
        8 Rejected level 12,
        /// The message's delay ended.
        9 Due level 12,
        /// The message's TTL or retention time expired.
        10 Expired level 12,
        /// The message was dead-lettered together with an earlier message of its group.
        11 Followed level 12,
        /// The message became a dead letter.
        12 Buried level 12,
        /// The dead letter was returned to its queue.
        13 Redriven level 12,
        /// The message was cancelled, purged or replaced.
        14 Removed level 12,
        /// The message's delay or priority was changed.
        15 Changed level 12,
    }
}

/// The enumerations that appear in rows, with their numbers. The protocol reference is generated
/// from this list.
pub static CHOICES: &[(&str, &[(u8, &str)])] = &[
    ("Unique", Unique::ROWS),
    ("SendStatus", SendStatus::ROWS),
    ("MessageState", MessageState::ROWS),
    ("Event", Event::ROWS),
    ("OnFailure", OnFailure::ROWS),
    ("WhenFull", WhenFull::ROWS),
    ("Halt", Halt::ROWS),
    ("Missed", Missed::ROWS),
];

impl MessageState {
    /// The bit mask of all states, for a request's `states` field.
    pub const ANY: u8 = 7;

    /// Returns this state's bit in a request's `states` field.
    pub fn bit(self) -> u8 {
        1 << self.number()
    }
}
