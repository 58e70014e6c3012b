//! What the fields of queues offer to choose from.

use crate::declare::choice;
use crate::layout::{Field, WireError};
use alloc::vec::Vec;

choice! {
    /// One of the three lists of messages that a partition has.
    Side {
        /// Those that are to be handled.
        0 Live level 12,
        /// Its dead letters.
        1 Dead level 12,
        /// Those that were acknowledged, and are kept to be read again.
        2 Kept level 12,
    }
}

choice! {
    /// Which messages are received together.
    Fill {
        /// Those of the groups in their turn.
        0 Spread level 12,
        /// Those of the first one's group, in their order.
        1 Group level 12,
    }
}

choice! {
    /// What a consumer does with a delivery.
    Settlement {
        /// It was handled.
        0 Ack level 12,
        /// It failed, and is ready again after a delay.
        1 Nack level 12,
        /// The same, after the policy's backoff.
        2 Backoff level 12,
        /// It was not begun: it is ready again, and has not failed.
        3 GiveBack level 12,
        /// It stays hidden for a time from now on.
        4 Extend level 12,
        /// It is a dead letter at once.
        5 Reject level 12,
    }
}

choice! {
    /// What is done to messages.
    Action {
        /// They are gone.
        0 Remove level 12,
        /// Dead letters go to the end of their queue.
        1 Redrive level 12,
        /// They are ready after a time from now on.
        2 Delay level 12,
        /// They have another priority.
        3 Prioritize level 12,
    }
}

choice! {
    /// What is done about a policy.
    Configuring {
        /// The queue takes its namespace's, unless it has one.
        0 Open level 12,
        /// A first partition takes another one, and gives it a version.
        1 Set level 12,
        /// A partition takes that of the first one, unless it has a newer one.
        2 Adopt level 12,
        /// An empty queue has none any more.
        3 Delete level 12,
    }
}

choice! {
    /// What is shown of a queue.
    Shown {
        /// Its policy and its sums.
        0 Standing level 12,
        /// What is ready, by priority.
        1 Priorities level 12,
        /// What is in flight, by consumer.
        2 Consumers level 12,
        /// Its groups that have messages.
        3 Groups level 12,
        /// Its schedules.
        4 Schedules level 12,
        /// What happened to its messages lately.
        5 Transitions level 12,
        /// What holds for its namespace.
        6 Quota level 12,
    }
}

choice! {
    /// What a schedule pushes for ticks that nobody was there for.
    Missed {
        /// Nothing.
        0 Skip level 12,
        /// One message for all of them.
        1 Once level 12,
        /// One message for each.
        2 All level 12,
    }
}

choice! {
    /// What becomes of a message whose group has one that was not delivered yet.
    Unique {
        /// It is queued behind that one.
        0 No level 12,
        /// It is refused.
        1 Refuse level 12,
        /// It is queued, and that one is gone.
        2 Replace level 12,
        /// That one stands for both.
        3 Coalesce level 12,
    }
}

choice! {
    /// What became of a message that was sent.
    Fate {
        /// It is in the queue.
        0 Queued level 12,
        /// Its deduplication id was seen before. The receipt has the first one's id.
        1 Duplicate level 12,
        /// A queued one stands for it. The receipt has that one's id.
        2 Coalesced level 12,
        /// It is not unique. The receipt has the other one's id.
        3 Refused level 12,
        /// Its key belongs to a later partition now: send it there.
        4 Moved level 12,
    }
}

choice! {
    /// What a message that failed does to its group.
    OnFailure {
        /// The others wait for it, until it is acknowledged or a dead letter.
        0 Block level 12,
        /// The others pass it while it is delayed.
        1 Skip level 12,
        /// They wait, and follow it when it becomes a dead letter.
        2 Bury level 12,
    }
}

choice! {
    /// What a producer is told whose queue is full.
    WhenFull {
        /// It is refused.
        0 Reject level 12,
        /// It is told `busy`, and its client tries until its deadline.
        1 Wait level 12,
    }
}

choice! {
    /// Why a queue delivers nothing.
    Halt {
        /// It delivers.
        0 No level 12,
        /// Its policy says so.
        1 Paused level 12,
        /// Too many deliveries failed.
        2 Breaker level 12,
        /// Its dead letters are at their limit.
        3 DeadFull level 12,
    }
}

choice! {
    /// What a message waits for.
    Stage {
        /// A consumer.
        0 Ready level 12,
        /// Its acknowledgement.
        1 InFlight level 12,
        /// Its time.
        2 Delayed level 12,
    }
}

choice! {
    /// What happens to a message.
    Event {
        /// It came.
        0 Pushed level 12,
        /// It went to a consumer.
        1 Delivered level 12,
        /// It was handled.
        2 Acked level 12,
        /// Its consumer said that it failed.
        3 Nacked level 12,
        /// Its visibility ran out.
        4 TimedOut level 12,
        /// Its consumer's session ended.
        5 Orphaned level 12,
        /// Its consumer did not begin it.
        6 GivenBack level 12,
        /// Its consumer asked for more time.
        7 Extended level 12,
        /// Its consumer called it a dead letter.
        8 Rejected level 12,
        /// Its delay ran out.
        9 Due level 12,
        /// Its time to live ran out, or its retention.
        10 Expired level 12,
        /// An earlier message of its group became a dead letter.
        11 Followed level 12,
        /// It became a dead letter.
        12 Buried level 12,
        /// It was a dead letter, and is in its queue again.
        13 Redriven level 12,
        /// It was cancelled, purged or replaced.
        14 Removed level 12,
        /// It got another delay or priority.
        15 Changed level 12,
    }
}

/// Those that stand in rows, with their numbers: what documents are written from.
pub static CHOICES: &[(&str, &[(u8, &str)])] = &[
    ("Unique", Unique::ROWS),
    ("Fate", Fate::ROWS),
    ("Stage", Stage::ROWS),
    ("Event", Event::ROWS),
    ("OnFailure", OnFailure::ROWS),
    ("WhenFull", WhenFull::ROWS),
    ("Halt", Halt::ROWS),
    ("Missed", Missed::ROWS),
];

impl Stage {
    /// All of them, in a request's `states`.
    pub const ANY: u8 = 7;

    /// This one there.
    pub fn bit(self) -> u8 {
        1 << self.number()
    }
}
