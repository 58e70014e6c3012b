//! The parts of a scenario whose latencies are measured separately.

/// A kind of request in a scenario's cycle.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Step {
    /// Acquire an exclusive lock.
    Acquire,
    /// Acquire a lock in shared mode.
    AcquireShared,
    /// Acquire a permit of a semaphore.
    AcquirePermit,
    /// Release the lock or permit.
    Release,
    /// Push a message.
    Push,
    /// Pop a message.
    Pop,
    /// Ack the popped message.
    Ack,
    /// Send a batch of messages.
    Send,
    /// Wait for a batch of messages.
    Receive,
    /// Ack a batch of messages.
    AckBatch,
    /// Write a key.
    Put,
    /// Read a key.
    Get,
}

impl Step {
    /// All steps, in the order in which per-step tables are indexed.
    pub const ALL: [Step; 12] = [
        Step::Acquire,
        Step::AcquireShared,
        Step::AcquirePermit,
        Step::Release,
        Step::Push,
        Step::Pop,
        Step::Ack,
        Step::Send,
        Step::Receive,
        Step::AckBatch,
        Step::Put,
        Step::Get,
    ];

    /// Returns the step's name as it appears in reports.
    pub fn name(self) -> &'static str {
        match self {
            Step::Acquire => "acquire",
            Step::AcquireShared => "acquire-shared",
            Step::AcquirePermit => "acquire-permit",
            Step::Release => "release",
            Step::Push => "push",
            Step::Pop => "pop",
            Step::Ack => "ack",
            Step::Send => "send",
            Step::Receive => "receive",
            Step::AckBatch => "settle",
            Step::Put => "put",
            Step::Get => "get",
        }
    }

    /// Returns true if a slot has no lock to release and no message to consume before this step, so
    /// that it may stop here.
    pub fn holds_nothing_before(self) -> bool {
        !matches!(self, Step::Release | Step::Pop | Step::Ack | Step::AckBatch)
    }

    /// Returns true if the step changes state, and so needs a sequence number and a sync.
    pub fn is_write(self) -> bool {
        self != Step::Get
    }
}

/// A kind of latency that spans several requests: it starts at one request and ends at the reply to
/// a different one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Span {
    /// The time from the release of a lock until the next waiter is granted it.
    HandOver,
    /// The time from a transaction's first acquire to the grant of its last lock.
    AllHeld,
    /// The time from the acquire that completes a deadlock cycle until the victim's acquire is
    /// refused.
    Deadlock,
    /// The time from a write until every near cache has read the new value.
    AllRead,
    /// The time from a write until a watcher receives the change.
    Notified,
    /// The time from sending a message until a consumer receives it.
    Dwell,
    /// Like `Dwell`, for the noisy tenant.
    DwellNoisy,
    /// The time from the read of a key until the write that follows it is acknowledged.
    ReadModifyWrite,
}

impl Span {
    /// All spans, in the order in which per-span tables are indexed.
    pub const ALL: [Span; 8] = [
        Span::HandOver,
        Span::AllHeld,
        Span::Deadlock,
        Span::AllRead,
        Span::Notified,
        Span::Dwell,
        Span::DwellNoisy,
        Span::ReadModifyWrite,
    ];

    /// Returns the span's name as it appears in reports.
    pub fn name(self) -> &'static str {
        match self {
            Span::HandOver => "hand-over",
            Span::AllHeld => "all-held",
            Span::Deadlock => "deadlock",
            Span::AllRead => "all-read",
            Span::Notified => "told",
            Span::Dwell => "dwell",
            Span::DwellNoisy => "dwell-noisy",
            Span::ReadModifyWrite => "read-modify-write",
        }
    }
}
