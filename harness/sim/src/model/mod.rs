//! The reference model of a shard: its services implemented with lists and linear search. It
//! defines what the committed log means.
//!
//! # How it works
//!
//! [`Model::step`] applies each committed entry in order, as soon as any node knows that it is
//! committed. It first expires what is due by the entry's time, earliest first, and then executes
//! the entry. The model has no tables, timers, windows or snapshots, and discards nothing.
//! [`compare`] checks replies, replicas and expiry times against it.
//!
//! Some features have checkers of their own, and the model ignores their calls and names
//! ([`sharing`]).
//!
//! The model does not predict fencing tokens, ids or versions. It knows which entry created each
//! number, learns the value from the first reply that reveals it, and checks that later entries
//! create higher ones.

mod batches;
mod cache;
mod changes;
pub(crate) mod compare;
mod deadlines;
mod expiry;
mod inspection;
mod lending;
mod lists;
mod lock_history;
mod locks;
mod multi_reads;
mod namespaces;
mod notifications;
mod outages;
mod ownership;
mod queues;
mod sessions;
mod sharing;
mod splits;
pub(crate) mod topics;

pub use locks::{Blocked, Closed, Taken};
pub use ownership::OwnedUse;
pub use sharing::Origin;
pub use splits::owner;

use crate::workload;
use crate::workload::calls::Claim;
use changes::Changed;
use engine::entry::{Entry, kind};
use engine::ids::Index;
use engine::machine::{Machine, MachineConfig};
use engine::time::{Duration, Time};
use inspection::LockSnapshot;
use lock_history::Ended;
use ownership::{Lease, Ownership};
use std::collections::{BTreeMap, BTreeSet};
use topics::TopicModel;

use wire::cache::namespaces::Policy;
use wire::layout::Range;

use wire::message::{LockAcquire, LockAcquireIn, LockRequest, QueueRequest, SessionRequest};
use wire::{Call, Code, Request};

pub type Id = [u8; 16];
const NEVER: u64 = u64::MAX;
/// The bytes that a cache entry is charged in addition to its key and its value.
pub const ENTRY_OVERHEAD_BYTES: usize = 96;
/// From this feature level on, an ended session is removed from all wait queues before its locks
/// and deliveries are released.
const BOUNDED: u32 = 3;
/// From this feature level on, errors have details.
const DETAILS: u32 = 4;
/// From this feature level on, grants and waits record their start times.
const LOCKS: u32 = 6;
/// From this feature level on, a downgrade cancels the minimum hold time.
const DOWNGRADE_ENDS_HOLD: u32 = 7;
/// From this feature level on, each removal of a key has a sequence number.
const WATCHED: u32 = 9;

/// A symbolic fencing token, id or version: the `nth` number that the log entry at `index` created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token {
    pub index: u64,
    nth: u32,
}

/// The expected reply to a call, which the model derives from the committed log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    Waits,
    Done(Option<Token>),
    /// The result of an increment.
    Sum(i64),
    Delivered {
        id: Token,
        delivery: u32,
        value: u64,
    },
    Refused(Code, Option<ErrorDetail>),
    /// A write is refused for lack of room that it shares with other features. The error's detail
    /// is not checked.
    NoRoom(Code),
    /// An ack or nack is refused, with either `MessageUnknown` or `StaleDelivery`.
    UnknownOrStale,
}

/// The detail that an error reply must have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorDetail {
    Version(Token),
    Holder {
        fence: Token,
        exclusive: bool,
    },
    /// The used and the total permits of a semaphore.
    Permits {
        taken: u32,
        permits: u32,
    },
    /// The number of transactions in a deadlock cycle.
    Cycle {
        length: u16,
    },
    /// The lock was revoked from its holder.
    Taken {
        reason: Option<u64>,
    },
    /// A write in a batch was refused. `place` is its position in the batch. For a version
    /// mismatch, `version` is the key's version.
    InBatch {
        place: u16,
        version: Option<Token>,
    },
}

/// The lifetime of an object that can expire, such as a session or a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// The creation order, which breaks ties between equal deadlines.
    number: u64,
    /// The deadline by the shard's clock, in nanoseconds.
    deadline: u64,
    /// The duration; 0 = unlimited.
    pub lasts_ms: u32,
    /// The earliest possible start of the span, in the simulator's true time. `latest` is the
    /// latest possible start.
    pub earliest: Time,
    pub latest: Time,
    /// The total time for which the shard had been unavailable before this span began.
    pub unavailable: Duration,
}

#[derive(Clone, Debug)]
pub struct Session {
    pub id: Id,
    pub ttl_ms: u32,
    pub span: Span,
    below: u64,
    /// Like `below`, but for the session's wait window: a separate range of sequence numbers for
    /// calls that may wait (see `Call::is_in_wait_window`). It is the highest `answered_below` that
    /// a call in that range has carried.
    below_waits: u64,
}

/// The owner of a lock: a transaction of a session. If the session itself is the owner,
/// `transaction` and `begun_ms` are 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Owner {
    begun_ms: u64,
    session: Id,
    transaction: u64,
}

#[derive(Clone, Debug)]
pub struct Grant {
    pub lock: Vec<u8>,
    owner: Owner,
    fence: Token,
    /// The grant's earlier fencing tokens. Each upgrade to exclusive mode issues a new token.
    fences_before: Vec<Token>,
    exclusive: bool,
    /// The number of permits, if the lock is a semaphore.
    weight: u32,
    count: u32,
    pub span: Span,
    /// The minimum hold time.
    hold: Span,
    /// The time at which the lock was granted, or `None` at feature levels that do not record it.
    began: Option<Span>,
    note: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct Wait {
    session: Id,
    sequence: u64,
    pub span: Span,
    /// The time at which the wait began, or `None` at feature levels that do not record it.
    began: Option<Span>,
    pub ask: Ask,
    note: Vec<u8>,
}

#[derive(Clone, Debug)]
pub enum Ask {
    Lock {
        name: Vec<u8>,
        owner: Owner,
        claim: Claim,
    },
    /// An upgrade from shared to exclusive.
    Upgrade {
        name: Vec<u8>,
        owner: Owner,
    },
    Pop {
        name: Vec<u8>,
        visibility_ms: u32,
    },
}

#[derive(Clone, Debug)]
pub struct Message {
    pub queue: Vec<u8>,
    pub id: Token,
    /// The message's position in push order. It breaks ties between messages that become ready at
    /// the same time.
    number: u64,
    pub priority: u8,
    value: u64,
    delivery: u32,
    pub place: Place,
}

#[derive(Clone, Copy, Debug)]
pub enum Place {
    Ready,
    InFlight { session: Id, span: Span },
    Delayed(Span),
}

#[derive(Clone, Debug)]
pub struct CacheEntry {
    pub key: Vec<u8>,
    version: Token,
    value: u64,
    bytes: Vec<u8>,
    /// The namespace whose budget is charged; `None` = the common budget.
    pool: Option<Vec<u8>>,
    /// The value as an integer, if it is one.
    count: Option<i64>,
    /// The size of the memory block that is charged to the cache budget, or `None` if the feature
    /// level was below 14 when the entry was written.
    block: Option<usize>,
    pub span: Span,
}

/// A key's version and value at one moment; `None` if it did not exist.
type KeyState = Option<(Token, u64)>;

/// A lock or a queue whose waiters must be reconsidered, because a holder or a waiter left.
#[derive(PartialEq)]
enum Vacated {
    Lock(Vec<u8>),
    Queue(Vec<u8>),
}

/// The reference model of one shard's services.
#[derive(Clone)]
pub struct Model {
    /// The range of names that the shard owns.
    pub range: Range,
    growth: splits::Growth,
    /// The split-related cases of the coverage table that this shard has exercised.
    pub split_cells: BTreeSet<(&'static str, &'static str)>,
    /// The index of the last applied log entry.
    pub index: Index,
    /// The shard's clock, in nanoseconds.
    clock: u64,
    /// The total duration of all cluster outages, which `clock` does not include. TTLs and message
    /// delays keep running during an outage, so the state machine measures them on
    /// `clock + downtime`, its *expiry clock*.
    downtime: u64,
    /// The total duration of the pauses that the log records.
    pub paused: u64,
    made: u64,
    tokens: u32,
    /// The group's feature level.
    level: u32,
    pub sessions: Vec<Session>,
    /// The end time of each ended session.
    pub ended: BTreeMap<Id, Time>,
    pub grants: Vec<Grant>,
    pub closed: Vec<Closed>,
    pub taken: Vec<Taken>,
    /// The lock grants and waits that have ended.
    lock_history: Vec<Ended>,
    /// The total permits of each semaphore.
    permits: BTreeMap<Vec<u8>, u32>,
    /// The value stored with each lock, and the fencing token of its writer.
    pub values: BTreeMap<Vec<u8>, (Token, u64)>,
    pub waits: Vec<Wait>,
    /// The lock owners whose waits may have formed a deadlock cycle in the current log entry.
    suspects: Vec<Owner>,
    /// The keys that the current log entry has written or deleted.
    written_keys: Vec<Vec<u8>>,
    /// The calls that were aborted to break cross-shard deadlocks. The deadlock checker drains this
    /// list.
    pub deadlocks: Vec<(Id, u64)>,
    pub messages: Vec<Message>,
    /// The cache entries, in write order.
    pub entries: Vec<CacheEntry>,
    policies: BTreeMap<Vec<u8>, Policy>,
    budgets: namespaces::Budgets,
    loan: lending::Loan,
    /// The history of `policies`, with the time of each change.
    policy_history: Vec<(Time, BTreeMap<Vec<u8>, Policy>)>,
    /// The commit time and the near cache ids of each `NEAR_CACHE_LEASE` entry. An empty list means
    /// that any near cache may hold a lease.
    pub lease_holders: Vec<(Time, Vec<Id>)>,
    /// The leases of owned cache entries.
    pub leases: Vec<Lease>,
    /// The near caches' current ownerships of cache entries, and those that have ended but are not
    /// checked yet.
    ownerships: Vec<Ownership>,
    /// Every change of a key, in order.
    changes: Vec<Changed>,
    deadlines: deadlines::Deadlines,
    lists: lists::Lists,
    /// The time and the value of each key's last eviction.
    pub evicted: BTreeMap<Vec<u8>, (Time, u64)>,
    /// The values of all evicted entries.
    pub evicted_values: BTreeSet<u64>,
    /// The time at which a client first saw each evicted key missing.
    pub gone: BTreeMap<Vec<u8>, Time>,
    /// The shard's cache budget, in bytes.
    cache_bytes_max: usize,
    /// True while a batch is being applied. Eviction is deferred until the batch ends.
    is_batch: bool,
    pub answers: BTreeMap<(Id, u64), Answer>,
    /// The history of each key and stored lock value, with the time of each change.
    pub history: BTreeMap<Vec<u8>, Vec<(Time, KeyState)>>,
    /// The history of each lock, with the time of each change.
    lock_states: BTreeMap<Vec<u8>, Vec<(Time, LockSnapshot)>>,
    /// Maps each symbolic token to the actual number that a reply has revealed. `by_number` is the
    /// inverse.
    pub numbers: BTreeMap<Token, u64>,
    pub by_number: BTreeMap<u64, Token>,
    /// Maps (session, sequence number) to the time at which the call was first sent.
    pub sent: BTreeMap<(Id, u64), Time>,
    /// For each session: the arrival time of its last frame, and the shard's total unavailable time
    /// at that moment.
    pub heartbeats: BTreeMap<Id, (Time, Duration)>,
    /// The true time at which the log entry being applied was seen to be committed. `earliest` is a
    /// time before that entry was proposed.
    now: Time,
    earliest: Time,
    /// The total time for which the shard could not commit.
    pub unavailable: Duration,
    /// The maximum clock rate error, in parts per million.
    pub off_millionths: u64,
    /// The kinds of expiry and eviction that have occurred, for the coverage table.
    pub expired: BTreeSet<&'static str>,
    /// The model's object counts, which each replica's counts must match. Cached until the next log
    /// entry.
    pub counts: Option<[u64; 8]>,
    /// The topic model, which also has the shard's shadow state machine.
    pub topics: TopicModel,
    sharing: sharing::Sharing,
    /// The highest log index in any reply to a native client.
    pub acknowledged_index: u64,
    /// The highest fencing token, message id or version in any reply to a native client.
    pub acknowledged_token: u64,
}

impl Model {
    /// Creates the empty model of a shard that has `range` at bootstrap. `off_millionths` is the
    /// maximum clock rate error.
    pub fn new(config: MachineConfig, range: Range, off_millionths: u64) -> Model {
        let cache_bytes_max = usize::try_from(config.cache_bytes_max).expect("it fits memory");
        Model {
            range,
            growth: splits::Growth::new(cache_bytes_max * range.modulus as usize),
            split_cells: BTreeSet::new(),
            index: Index::ZERO,
            clock: 0,
            downtime: 0,
            paused: 0,
            made: 0,
            tokens: 0,
            level: 1,
            sessions: Vec::new(),
            ended: BTreeMap::new(),
            grants: Vec::new(),
            closed: Vec::new(),
            taken: Vec::new(),
            lock_history: Vec::new(),
            permits: BTreeMap::new(),
            values: BTreeMap::new(),
            waits: Vec::new(),
            suspects: Vec::new(),
            written_keys: Vec::new(),
            deadlocks: Vec::new(),
            messages: Vec::new(),
            entries: Vec::new(),
            policies: BTreeMap::new(),
            budgets: namespaces::Budgets::default(),
            loan: lending::Loan::default(),
            policy_history: Vec::new(),
            lease_holders: Vec::new(),
            leases: Vec::new(),
            ownerships: Vec::new(),
            changes: Vec::new(),
            deadlines: Default::default(),
            lists: Default::default(),
            evicted: BTreeMap::new(),
            evicted_values: BTreeSet::new(),
            gone: BTreeMap::new(),
            cache_bytes_max,
            is_batch: false,
            answers: BTreeMap::new(),
            history: BTreeMap::new(),
            lock_states: BTreeMap::new(),
            numbers: BTreeMap::new(),
            by_number: BTreeMap::new(),
            sent: BTreeMap::new(),
            heartbeats: BTreeMap::new(),
            now: Time(0),
            earliest: Time(0),
            unavailable: Duration::ZERO,
            off_millionths,
            expired: BTreeSet::new(),
            counts: None,
            topics: TopicModel::new(config, range),
            sharing: Default::default(),
            acknowledged_index: 0,
            acknowledged_token: 0,
        }
    }

    /// The shard's *shadow*: a production state machine that applies the same log, and never
    /// restarts.
    pub fn shadow(&self) -> &Machine {
        &self.topics.shadow
    }

    /// Applies the next committed log entry.
    ///
    /// # Errors
    /// Something expired early in true time, or another check of the entry failed.
    pub fn step(&mut self, at: Time, entry: &Entry<'_>, origin: Origin) -> Result<(), String> {
        // The calls of a run share an index.
        if entry.header.index != self.index {
            assert!(entry.header.index == self.index.next(), "entries come in order");
            (self.index, self.now, self.tokens) = (entry.header.index, at, 0);
        }
        self.counts = None;
        if self.growth.is_paused {
            self.step_paused(entry);
            self.note_deadlines(entry);
            return Ok(());
        }

        self.topics.begin(entry, self.sessions.iter().map(|it| it.id));
        self.note_sharing(entry, origin);
        self.topics.step(entry)?;

        self.count_pause(outages::pause_in(entry, self.level));
        self.clock = self.clock.max(entry.header.time.0);
        while let Some(due) = self.first_due() {
            self.end_due(due)?;
        }
        if origin == Origin::Modelled {
            self.entry(entry)?;
        }
        self.cancel_fills(entry);
        self.break_cycles();

        self.note_locks();
        self.note_deadlines(entry);
        self.note_lists(entry)
    }

    fn entry(&mut self, apply_entry: &Entry<'_>) -> Result<(), String> {
        if apply_entry.header.kind == kind::RENEW {
            for id in apply_entry.payload.as_chunks::<16>().0 {
                self.renew(*id);
            }
            return Ok(());
        }
        if apply_entry.header.kind == kind::DEADLOCK {
            return self.end_deadlock(apply_entry.payload);
        }
        if apply_entry.header.kind == kind::OUTAGE {
            return self.count_outage(number(apply_entry.payload));
        }
        if apply_entry.header.kind == kind::NEAR_CACHE_LEASE {
            self.lease_holders.push((self.now, apply_entry.payload[8..].as_chunks().0.to_vec()));
        }
        if apply_entry.header.kind == kind::SHARD_SETTINGS {
            return self.take_settings(apply_entry.payload);
        }
        match apply_entry.header.kind {
            kind::SPLIT_END => self.end_split(),
            kind::BUDGET => self.take_budget(apply_entry.payload),
            _ => {}
        }
        if apply_entry.header.kind == kind::ADOPT {
            return self.adopt(apply_entry.payload);
        }
        if apply_entry.header.kind == kind::EVICT {
            self.evict_chosen(apply_entry.payload);
            return Ok(());
        }
        self.request(apply_entry)
    }

    fn request(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        if entry.header.kind == kind::LEVEL {
            let level = entry.payload.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
            self.level = self.level.max(level);
        }
        if Request::facts_of(entry.header.kind).is_none() {
            return Ok(());
        }
        let request = Request::decode(entry.header.kind, entry.payload);
        let request = request.map_err(|code| format!("{}: {}", entry.header.index, code.slug()))?;
        if request.name().is_some_and(|name| !self.range.contains(name)) {
            return Ok(());
        }
        if let Some(call) = request.call() {
            self.call(call, |model| model.answer((call.session, call.sequence), request));
            return Ok(());
        }
        match request {
            Request::Session(SessionRequest::SessionOpen(it)) => self.open(it.session, it.ttl_ms),
            Request::Session(SessionRequest::SessionOpenFor(it)) => {
                self.open(it.session, it.ttl_ms)
            }
            Request::Session(SessionRequest::SessionClose(it)) => self.end_session(it.session),
            _ => {}
        }
        Ok(())
    }

    /// Executes a call, and returns its reply.
    fn answer(&mut self, by: (Id, u64), request: Request<'_>) -> Answer {
        match request {
            // Ignore topic requests. The topic model checks those of the topic workload, and the
            // topics that the fuzzer creates never get a message.
            _ if workload::topics::is_topic_workload(&request)
                || workload::topics::is_topic_request(request.facts()) =>
            {
                Answer::Done(None)
            }
            // Ignore gateway requests. Of the modelled clients only the fuzzer sends them, and its
            // requests have no effect: they name no existing owner and enclose no valid request.
            _ if workload::gateways::KINDS.contains(&request.facts().kind()) => Answer::Done(None),
            Request::Lock(LockRequest::LockAcquire(m)) => {
                let LockAcquire { call, wait_ms, lease_ms, mode, name } = m;
                let (transaction, begun_ms, ahead_max) = (0, 0, u32::MAX);
                #[rustfmt::skip]
                let m = LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
                self.acquire_in(by, &m)
            }
            Request::Lock(LockRequest::LockAcquireIn(m)) => self.acquire_in(by, &m),
            Request::Lock(LockRequest::LockAcquireFor(m)) => self.acquire(by, &m),
            Request::Lock(LockRequest::LockRelease(m)) => self.release(by.0, m.name, m.fence, None),
            Request::Lock(LockRequest::LockReleaseWith(m)) => {
                self.release(by.0, m.name, m.fence, Some(m.value))
            }
            Request::Lock(LockRequest::LockConvert(m)) => self.convert(by, &m),
            Request::Lock(LockRequest::LockTake(m)) => self.force_release(&m),
            Request::Lock(LockRequest::LockHandOver(m)) => self.hand_over(by.0, &m),
            Request::Lock(LockRequest::LockResume(m)) => self.resume(by, &m),
            Request::Lock(LockRequest::LockGuarded(m)) => match self.guarded(&m) {
                Ok(write) => self.answer(by, write),
                Err(code @ Code::GuardStale) => self.refused_under(by.0, m.fence, code),
                Err(code) => Answer::Refused(code, None),
            },
            Request::Session(SessionRequest::CallCancel(m)) => self.cancel(by.0, m.waits),
            Request::Queue(QueueRequest::QueuePush(m)) => self.push(&m),
            Request::Queue(QueueRequest::QueuePop(m)) => {
                self.pop(by, m.name.to_vec(), m.wait_ms, m.visibility_ms)
            }
            Request::Queue(QueueRequest::QueueAck(m)) => self.ack(m.name, m.id, m.delivery),
            Request::Queue(QueueRequest::QueueNack(m)) => {
                self.nack(m.name, m.id, m.delivery, m.delay_ms)
            }
            Request::Cache(request) => self.answer_cache(by, request),
            // Reads never reach the log. A new kind of write must be added to this match before
            // clients use it.
            other => unreachable!("the model does not know how to {other}"),
        }
    }

    fn token(&mut self) -> Token {
        self.tokens += 1;
        Token { index: self.index.0, nth: self.tokens }
    }

    fn is(&self, token: Token, number: u64) -> bool {
        self.numbers.get(&token) == Some(&number)
    }

    // ---- Calls ----

    /// Executes a call, unless it is a duplicate.
    fn call(
        &mut self,
        Call { session, sequence, answered_below }: Call,
        op: impl FnOnce(&mut Model) -> Answer,
    ) {
        if let Some(sent) = self.sent.get(&(session, sequence)) {
            self.earliest = self.earliest.max(*sent);
        }
        let Some(at) = self.sessions.iter().position(|known| known.id == session) else { return };
        let in_wait_window = Call::is_in_wait_window(sequence);
        let known = &mut self.sessions[at];
        let known = if in_wait_window { &mut known.below_waits } else { &mut known.below };
        let below = answered_below.max(*known);
        *known = below;
        let given_up = |wait: &Wait| {
            let same =
                wait.session == session && Call::is_in_wait_window(wait.sequence) == in_wait_window;
            same && wait.sequence < below
        };
        let mut left = Vec::new();
        while let Some(wait) = self.waits.iter().position(given_up) {
            left.push(self.waits[wait].ask.left());
            self.end_wait(wait, Code::SequenceStale);
        }
        left.into_iter().for_each(|left| self.advance(left));
        if sequence < below || self.answers.contains_key(&(session, sequence)) {
            return;
        }
        let answer = op(self);
        // Do not store a `Busy` refusal as the call's answer. The call had no effect, so its retry
        // must be executed.
        if answer != Answer::Refused(Code::Busy, None) {
            self.answers.insert((session, sequence), answer);
        }
    }

    /// Cancels a session's call, if that call is waiting.
    fn cancel(&mut self, session: Id, sequence: u64) -> Answer {
        let waits = |wait: &Wait| (wait.session, wait.sequence) == (session, sequence);
        if let Some(at) = self.waits.iter().position(waits) {
            let left = self.waits[at].ask.left();
            self.end_wait(at, Code::SequenceStale);
            self.advance(left);
        }
        Answer::Done(None)
    }

    fn wait(
        &mut self,
        (session, sequence): (Id, u64),
        wait_ms: u32,
        ask: Ask,
        note: &[u8],
    ) -> Answer {
        let (span, note) = (self.span(wait_ms), note.to_vec());
        let began = self.known(span);
        self.waits.push(Wait { session, sequence, span, began, ask, note });
        Answer::Waits
    }

    /// Returns `span` for use as the start time of a grant or a wait, or `None` if the feature
    /// level records no start times.
    fn known(&self, span: Span) -> Option<Span> {
        (self.level >= LOCKS).then_some(span)
    }

    fn end_wait(&mut self, at: usize, code: Code) {
        self.answer_wait(at, Answer::Refused(code, None));
    }
    fn answer_wait(&mut self, at: usize, answer: Answer) {
        let wait = self.waits.remove(at);
        self.note_waited(&wait, answer);
        self.answers.insert((wait.session, wait.sequence), answer);
    }

    /// Returns the error code for a queued waiter whose session or wait has expired, or `None` if
    /// neither has expired.
    fn is_over(&self, wait: &Wait) -> Option<Code> {
        let session = self.sessions.iter().find(|session| session.id == wait.session);
        if session.is_none_or(|session| session.span.deadline <= self.clock) {
            return Some(Code::SessionUnknown);
        }
        (wait.span.deadline <= self.clock).then(|| wait.ask.timeout())
    }

    fn advance(&mut self, left: Vacated) {
        match left {
            Vacated::Lock(name) => self.advance_lock(&name),
            Vacated::Queue(name) => self.advance_queue(&name),
        }
    }
}

impl Ask {
    fn timeout(&self) -> Code {
        match self {
            Ask::Lock { .. } | Ask::Upgrade { .. } => Code::LockTimeout,
            Ask::Pop { .. } => Code::QueueEmpty,
        }
    }

    fn name(&self) -> &[u8] {
        let (Ask::Lock { name, .. } | Ask::Upgrade { name, .. } | Ask::Pop { name, .. }) = self;
        name
    }

    fn left(&self) -> Vacated {
        match self {
            Ask::Lock { name, .. } | Ask::Upgrade { name, .. } => Vacated::Lock(name.clone()),
            Ask::Pop { name, .. } => Vacated::Queue(name.clone()),
        }
    }

    pub fn is_for_lock(&self, name: &[u8]) -> bool {
        matches!(self, Ask::Lock { name: of, .. } | Ask::Upgrade { name: of, .. } if of == name)
    }
}

impl Place {
    pub fn span(&self) -> Option<Span> {
        match self {
            Place::Ready => None,
            Place::InFlight { span, .. } | Place::Delayed(span) => Some(*span),
        }
    }
}

fn number(payload: &[u8]) -> u64 {
    payload.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}
