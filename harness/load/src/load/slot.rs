//! The load generator's request slots. A connection with pipeline depth N has N slots. Each slot
//! has at most one request in flight, and keeps the state needed to resend that request.

use super::Dataset;
use super::batches::Batch;
use super::locks::LockSet;
use super::names::Names;
use crate::checks::PERMITS;
use crate::scenario::Step;
use wire::message::{
    CacheGet, CachePut, Expect, LockAcquire, LockAcquireFor, LockMode, LockRelease, QueueAck,
    QueuePop, QueuePush,
};
use wire::{Call, Header, Kind, Request};

/// The time for which an acquire waits for its lock, in milliseconds.
pub(super) const ACQUIRE_WAIT_MS: u32 = 10_000;
/// The time for which a pop waits for a message, in milliseconds.
pub(super) const POP_WAIT_MS: u32 = 1_000;
/// The visibility timeout of a popped message, in milliseconds.
pub const VISIBILITY_MS: u32 = 60_000;
/// The size of the markers at the start of a value: its key index or message number, and its stamp.
pub const MARKS_BYTES: usize = 16;

/// The state of a slot.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    /// No request is in flight.
    Idle,
    /// The request cannot be sent yet, because its session's window of unanswered calls is full.
    Parked,
    /// The request awaits its reply, or is queued for sending on its connection.
    Asked,
    /// The request was temporarily refused, and will be retried at this time, in nanoseconds.
    Later(u64),
    /// The next step begins at this time, in nanoseconds.
    Pauses(u64),
}

/// The state of one request in flight.
#[derive(Clone, Debug)]
pub struct Slot {
    /// The index of the slot's connection.
    pub conn: u32,
    /// The index of the slot's session.
    pub session: u32,
    /// The progress of the current request.
    pub state: State,
    /// The step that is under way, or the next one.
    pub step: Step,
    /// A counter that is incremented at each send, so that replies to earlier attempts can be
    /// recognized.
    pub generation: u32,
    /// The step's sequence number, or 0 if it has none.
    pub sequence: u64,
    /// The number of times that the step's request has been sent.
    pub attempts: u32,
    /// The step's scheduled start, in nanoseconds. Latency counts from here.
    pub begun_ns: u64,
    /// The `begun_ns` of the slot's previous step.
    pub previous_begun_ns: u64,
    /// The time at which the slot took up the step. It is later than `begun_ns` if an open loop is
    /// behind its schedule.
    pub started_ns: u64,
    /// The time of the step's first send, in nanoseconds.
    pub sent_ns: u64,
    /// The index of the slot's own lock, or of the current step's lock if locks are contended.
    pub lock: u32,
    /// The fencing token of the held lock.
    pub fence: u64,
    /// The checker's number for the message that is being pushed.
    pub message: u64,
    /// The last popped message, as (the checker's number, message id, delivery number).
    pub popped: (u64, u64, u32),
    /// The key index of the current step.
    pub key: u32,
    /// The key index of the next step. It is chosen early so that the key's state can be prefetched
    /// into the CPU cache.
    pub key_next: u32,
    /// The unique stamp in the value of the current put.
    pub stamp: u64,
    /// The highest known version of the key when the step began.
    pub floor: u64,
}

impl Slot {
    /// Creates an idle slot.
    pub fn new(conn: u32, session: u32, step: Step, lock: u32) -> Slot {
        Slot {
            conn,
            session,
            state: State::Idle,
            step,
            generation: 0,
            sequence: 0,
            attempts: 0,
            begun_ns: 0,
            previous_begun_ns: 0,
            started_ns: 0,
            sent_ns: 0,
            lock,
            fence: 0,
            message: 0,
            popped: (0, 0, 0),
            key: 0,
            key_next: 0,
            stamp: 0,
            floor: 0,
        }
    }

    /// Returns the request id of the slot's current attempt.
    pub fn request(&self, index: u32) -> u64 {
        u64::from(self.generation) << 32 | u64::from(index)
    }

    /// Returns the lock mode of the slot's acquire.
    pub fn mode(&self) -> LockMode {
        match self.step {
            Step::AcquireShared => LockMode::Shared,
            Step::AcquirePermit => LockMode::Counted,
            _ => LockMode::Exclusive,
        }
    }

    /// Returns the message kind that a successful reply to the current step has.
    pub fn answer(&self) -> Kind {
        match self.step {
            Step::Pop => wire::message::Delivery::KIND,
            Step::Get => wire::message::Value::KIND,
            Step::Send | Step::Receive | Step::AckBatch => wire::message::QueueRows::KIND,
            _ => wire::message::Done::KIND,
        }
    }
}

/// The inputs for encoding a request, other than its slot.
pub(super) struct RequestInputs<'a> {
    /// The session's id.
    pub session: [u8; 16],
    /// All of the session's calls below this sequence number have been answered.
    pub answered_below: u64,
    /// The shard to which the request is addressed.
    pub shard: u32,
    /// The locks' names.
    pub locks: &'a Names,
    /// The transaction's start time, in milliseconds since the Unix epoch. It is used only for
    /// acquires without a `lock_set`. Zero declares that the transaction takes no other lock.
    pub begun_ms: u64,
    /// The note attached to an acquire: the host name and process id.
    pub note: &'a [u8],
    /// The slot's lock set, if it acquires several locks in one transaction.
    pub lock_set: Option<&'a LockSet>,
    /// The slot's message batch, if it has one.
    pub batch: Option<&'a Batch>,
    /// The name of the plain queue or topic.
    pub queue: &'a [u8],
    /// The name of the queue from which a batch is received.
    pub source: &'a [u8],
    /// The keys and the payload buffer.
    pub dataset: &'a mut Dataset,
}

/// Appends the slot's request to `out`.
#[inline]
pub(super) fn encode(slot: &Slot, index: u32, inputs: &mut RequestInputs<'_>, out: &mut Vec<u8>) {
    let shard = inputs.shard;
    let request = request(slot, inputs);
    let header = Header { shard, ..Header::new(request.facts().kind(), slot.request(index)) };
    wire::frame(out, &header, |out| request.encode(out));
}

#[inline]
fn request<'a>(slot: &Slot, inputs: &'a mut RequestInputs<'_>) -> Request<'a> {
    let RequestInputs { session, answered_below, locks, lock_set, queue, dataset, .. } = inputs;
    let (session, answered_below) = (*session, *answered_below);
    let call = Call { session, sequence: slot.sequence, answered_below };
    match slot.step {
        Step::Acquire | Step::AcquireShared | Step::AcquirePermit => {
            let (wait_ms, lease_ms, mode) = (ACQUIRE_WAIT_MS, 0, slot.mode());
            let name = locks.get(slot.lock);
            if !Call::is_in_wait_window(slot.sequence) {
                return LockAcquire { call, wait_ms, lease_ms, mode, name }.into();
            }
            let (transaction, begun_ms) = match lock_set {
                Some(lock_set) => (lock_set.transaction, lock_set.begun_ms),
                None => (slot.sequence, inputs.begun_ms),
            };
            let (permits, weight) = if mode == LockMode::Counted { (PERMITS, 1) } else { (0, 0) };
            LockAcquireFor {
                call,
                transaction,
                begun_ms,
                wait_ms,
                lease_ms,
                hold_min_ms: 0,
                ahead_max: u32::MAX,
                permits,
                weight,
                mode,
                name,
                note: inputs.note,
            }
            .into()
        }
        Step::Release => LockRelease { call, fence: slot.fence, name: locks.get(slot.lock) }.into(),
        Step::Push => {
            let payload = dataset.stamped(slot.message, dataset.run);
            QueuePush { call, priority: 128, name: queue, payload }.into()
        }
        Step::Pop => {
            let (wait_ms, visibility_ms, name) = (POP_WAIT_MS, VISIBILITY_MS, *queue);
            QueuePop { call, wait_ms, visibility_ms, name }.into()
        }
        Step::Ack => {
            let (_, id, delivery) = slot.popped;
            QueueAck { call, id, delivery, name: queue }.into()
        }
        Step::Send | Step::Receive | Step::AckBatch => {
            let name = if slot.step == Step::Send { *queue } else { inputs.source };
            inputs.batch.expect("a sending slot has a batch").request(slot.step, call, name)
        }
        Step::Put => {
            dataset.stamp(u64::from(slot.key), slot.stamp);
            let (key, value) = (dataset.keys.name(slot.key), dataset.payload());
            CachePut { call, version: 0, ttl_ms: 0, expect: Expect::Any, key, value }.into()
        }
        Step::Get => CacheGet { key: dataset.keys.name(slot.key) }.into(),
    }
}
