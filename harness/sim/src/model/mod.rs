//! The reference model of a shard: its services implemented with lists and linear search. It defines what the committed log means.
//!
//! # How it works
//!
//! [`Model::step`] applies each committed entry in order, as soon as any node knows that it is committed. It first expires what
//! is due by the entry's time, earliest first, and then executes the entry. The model has no tables, timers, windows or snapshots,
//! and discards nothing. [`compare`] checks replies, replicas and expiry times against it.
//!
//! The model does not predict fencing tokens, ids or versions. It knows which entry created each number, learns the value from
//! the first reply that reveals it, and checks that later entries create higher ones.

mod batches;
mod cache;
mod changes;
pub(crate) mod compare;
mod deadlines;
mod inspection;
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
mod splits;
pub(crate) mod topics;

pub use locks::{Blocked, Closed, Taken};
pub use ownership::OwnedUse;
pub use splits::owner;

use crate::workload;
use crate::workload::calls::Claim;
use changes::Changed;
use engine::entry::{Entry, kind};
use engine::ids::Index;
use engine::time::{Duration, Time};
use inspection::LockWas;
use lock_history::Over;
use ownership::{Lease, Ownership};
use std::collections::{BTreeMap, BTreeSet};
use topics::TopicModel;
use wire::cache::ChangeKind;
use wire::cache::namespaces::Policy;
use wire::layout::Range;
use wire::locks::history::EndReason;
use wire::message::{LockAcquire, LockAcquireIn, LockRequest, QueueRequest, SessionRequest};
use wire::{Call, Code, Request};

pub type Id = [u8; 16];
const NEVER: u64 = u64::MAX;
/// What a line takes of the budget besides its key and its value.
pub const LINE_OVERHEAD_BYTES: usize = 96;
/// From this feature level on an ended session leaves its lines before it gives anything back.
const BOUNDED: u32 = 3;
/// From this level on a refusal says how things stood.
const DETAILS: u32 = 4;
/// From this level on it is known since when somebody holds a lock or waits for it.
const LOCKS: u32 = 6;
/// From this level on who lets others in does not keep them out later.
const MENDED: u32 = 7;
/// From this level on each end of a line has a number.
const WATCHED: u32 = 9;

/// A number that an entry made: the entry's index, and the how manieth of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Token {
    pub index: u64,
    nth: u32,
}

/// What the log says that a call was answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    Waits,
    Done(Option<Token>),
    /// What a number came to.
    Sum(i64),
    Delivered {
        id: Token,
        delivery: u32,
        value: u64,
    },
    Refused(Code, Option<Stood>),
    /// A receipt is refused, as unknown or as stale.
    UnknownOrStale,
}

/// How things stood that a call was refused for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stood {
    Version(Token),
    Holder {
        fence: Token,
        exclusive: bool,
    },
    /// So many permits of a semaphore are taken, of so many.
    Permits {
        taken: u32,
        permits: u32,
    },
    /// So many transactions wait for each other.
    Circle {
        length: u16,
    },
    /// The lock was taken away.
    Taken {
        reason: Option<u64>,
    },
    /// Which of several writes was refused, and the version that its line has, if that is why.
    InBatch {
        place: u16,
        version: Option<Token>,
    },
}

/// Something that ends by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// What was made earlier ends earlier, of all that is due at one moment.
    number: u64,
    /// By the group's clock.
    deadline: u64,
    /// How long it lasts; 0 = for ever.
    pub lasts_ms: u32,
    /// It began between these moments of the world.
    pub earliest: Time,
    pub latest: Time,
    /// How long the group could commit nothing until then.
    pub unable: Duration,
}

#[derive(Clone, Debug)]
pub struct Session {
    pub id: Id,
    pub ttl_ms: u32,
    pub span: Span,
    below: u64,
    /// The same of its calls that are numbered apart.
    below_apart: u64,
}

/// A transaction of a session, and when it began; 0 and 0 is the session itself.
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
    /// Under which fences it was held before it was converted.
    fences_before: Vec<Token>,
    exclusive: bool,
    /// How many permits of a semaphore.
    weight: u32,
    count: u32,
    pub span: Span,
    /// How long it keeps others out at least.
    hold: Span,
    /// When it was granted, if that is known.
    began: Option<Span>,
    note: Vec<u8>,
}

#[derive(Clone, Debug)]
pub struct Wait {
    session: Id,
    sequence: u64,
    pub span: Span,
    /// When it began, if that is known.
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
    /// To have alone what it shares.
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
    /// What comes back at one moment comes back in the order in which it was pushed.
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
pub struct Line {
    pub key: Vec<u8>,
    version: Token,
    value: u64,
    bytes: Vec<u8>,
    /// The namespace whose budget it takes; none = the common one.
    pool: Option<Vec<u8>>,
    /// What it counts, if it is a number.
    count: Option<i64>,
    /// The size of the block that it is charged for; none if it was written below the level.
    block: Option<usize>,
    pub span: Span,
}

/// What is due, by its place in its list.
#[derive(Clone, Copy)]
enum Due {
    Session(usize),
    Grant(usize),
    Closed(usize),
    Wait(usize),
    Message(usize),
    Line(usize),
    Lease(usize),
}

/// What a line was: its version and its value, if it was there.
type Was = Option<(Token, u64)>;

/// A lock or a queue that somebody left.
#[derive(PartialEq)]
enum Left {
    Lock(Vec<u8>),
    Queue(Vec<u8>),
}

/// The services of one shard.
#[derive(Clone)]
pub struct Model {
    /// Its names.
    pub range: Range,
    growth: splits::Growth,
    /// The cells of the coverage table of splits that it has reached.
    pub split_cells: BTreeSet<(&'static str, &'static str)>,
    /// The entry that was done last.
    pub index: Index,
    /// The group's clock.
    clock: u64,
    /// The lead of its expiry clock.
    downtime: u64,
    made: u64,
    tokens: u32,
    /// The group's feature level.
    level: u32,
    pub sessions: Vec<Session>,
    /// When each session that ended did.
    pub ended: BTreeMap<Id, Time>,
    pub grants: Vec<Grant>,
    pub closed: Vec<Closed>,
    pub taken: Vec<Taken>,
    /// The grants and waits that are over.
    over: Vec<Over>,
    /// How many permits each semaphore has.
    permits: BTreeMap<Vec<u8>, u32>,
    /// What their holders left with locks, and under which fence.
    pub values: BTreeMap<Vec<u8>, (Token, u64)>,
    pub waits: Vec<Wait>,
    /// Who may have closed a circle with this entry.
    suspects: Vec<Owner>,
    /// The calls that were refused since a circle went over several shards, until somebody looks.
    pub deadlocks: Vec<(Id, u64)>,
    pub messages: Vec<Message>,
    /// In the order in which they were written.
    pub lines: Vec<Line>,
    policies: BTreeMap<Vec<u8>, Policy>,
    budgets: namespaces::Budgets,
    /// How those were, and from when on.
    policies_past: Vec<(Time, BTreeMap<Vec<u8>, Policy>)>,
    /// The agents that the log named, from when on; none = anybody.
    pub rolls: Vec<(Time, Vec<Id>)>,
    /// Of the lines that are owned.
    pub leases: Vec<Lease>,
    /// Who owns which, or did until a moment ago.
    ownerships: Vec<Ownership>,
    /// All that became of lines, in order.
    changes: Vec<Changed>,
    deadlines: deadlines::Deadlines,
    lists: lists::Lists,
    /// The lines that were evicted last: when, and what they were.
    pub evicted: BTreeMap<Vec<u8>, (Time, u64)>,
    /// When somebody was first told that one of them is gone.
    pub gone: BTreeMap<Vec<u8>, Time>,
    /// What they may take, in bytes.
    lines_bytes_max: usize,
    /// Several are being written together.
    is_batch: bool,
    pub answers: BTreeMap<(Id, u64), Answer>,
    /// What each line was, from when on.
    pub past: BTreeMap<Vec<u8>, Vec<(Time, Was)>>,
    /// The same of each lock.
    locks_past: BTreeMap<Vec<u8>, Vec<(Time, LockWas)>>,
    /// Numbers that somebody was told.
    pub numbers: BTreeMap<Token, u64>,
    pub told: BTreeMap<u64, Token>,
    /// When clients first sent each call.
    pub sent: BTreeMap<(Id, u64), Time>,
    /// When the last frame that a session's client sent arrived, and how long the group could commit nothing until then.
    pub signs: BTreeMap<Id, (Time, Duration)>,
    /// The moment of the world at which the entry was seen to be committed, and one at which it was not yet proposed.
    now: Time,
    earliest: Time,
    /// How long the group could commit nothing so far.
    pub unable: Duration,
    /// How far clocks may be off, in millionths.
    pub off_millionths: u64,
    /// What ended by itself.
    pub ran_out: BTreeSet<&'static str>,
    /// How many there are of everything, once somebody has counted.
    pub sums: Option<[u64; 8]>,
    /// Who judges topics, in the seeds that have them.
    pub judge: Option<Box<TopicModel>>,
}

impl Model {
    /// An empty one. Clocks may be off by so many millionths, and lines may take so many bytes.
    pub fn new(off_millionths: u64, lines_bytes_max: usize) -> Model {
        Model {
            range: Range { shard: 0, modulus: 1 },
            growth: splits::Growth::default(),
            split_cells: BTreeSet::new(),
            index: Index::ZERO,
            clock: 0,
            downtime: 0,
            made: 0,
            tokens: 0,
            level: 1,
            sessions: Vec::new(),
            ended: BTreeMap::new(),
            grants: Vec::new(),
            closed: Vec::new(),
            taken: Vec::new(),
            over: Vec::new(),
            permits: BTreeMap::new(),
            values: BTreeMap::new(),
            waits: Vec::new(),
            suspects: Vec::new(),
            deadlocks: Vec::new(),
            messages: Vec::new(),
            lines: Vec::new(),
            policies: BTreeMap::new(),
            budgets: namespaces::Budgets::default(),
            policies_past: Vec::new(),
            rolls: Vec::new(),
            leases: Vec::new(),
            ownerships: Vec::new(),
            changes: Vec::new(),
            deadlines: Default::default(),
            lists: Default::default(),
            evicted: BTreeMap::new(),
            gone: BTreeMap::new(),
            lines_bytes_max,
            is_batch: false,
            answers: BTreeMap::new(),
            past: BTreeMap::new(),
            locks_past: BTreeMap::new(),
            numbers: BTreeMap::new(),
            told: BTreeMap::new(),
            sent: BTreeMap::new(),
            signs: BTreeMap::new(),
            now: Time(0),
            earliest: Time(0),
            unable: Duration::ZERO,
            off_millionths,
            ran_out: BTreeSet::new(),
            sums: None,
            judge: None,
        }
    }

    /// Does the next entry.
    ///
    /// # Errors
    /// What ended early by the world's time.
    pub fn step(&mut self, at: Time, entry: &Entry<'_>) -> Result<(), String> {
        assert!(entry.header.index == self.index.next(), "entries come in order");
        (self.index, self.now, self.tokens) = (entry.header.index, at, 0);
        self.sums = None;
        if self.growth.is_paused {
            self.step_paused(entry);
            self.note_deadlines(entry);
            return Ok(());
        }
        if let Some(judge) = &mut self.judge {
            judge.begin(entry, self.sessions.iter().map(|it| it.id));
        }
        self.clock = self.clock.max(entry.header.time.0);
        while let Some(due) = self.first_due() {
            self.end_due(due)?;
        }
        self.entry(entry)?;
        self.break_circles();
        self.note_locks();
        self.note_deadlines(entry);
        if let Some(judge) = &mut self.judge {
            judge.step(entry, |id| !self.ended.contains_key(&id))?;
        }
        self.note_lists(entry)
    }

    fn entry(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        if entry.header.kind == kind::RENEW {
            for id in entry.payload.as_chunks::<16>().0 {
                self.renew(*id);
            }
            return Ok(());
        }
        if entry.header.kind == kind::DEADLOCK {
            return self.end_deadlock(entry.payload);
        }
        if entry.header.kind == kind::OUTAGE {
            return self.count_outage(number(entry.payload));
        }
        if entry.header.kind == kind::COPIES {
            self.rolls.push((self.now, entry.payload[8..].as_chunks().0.to_vec()));
        }
        if entry.header.kind == kind::SHARD_SETTINGS {
            return self.take_settings(entry.payload);
        }
        if entry.header.kind == kind::SPLIT_END {
            self.growth.is_splitting = false;
        }
        if entry.header.kind == kind::ADOPT {
            return self.adopt(entry.payload);
        }
        if entry.header.kind == kind::EVICT {
            self.evict_chosen(entry.payload);
            return Ok(());
        }
        self.request(entry)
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
            Request::Session(SessionRequest::SessionClose(it)) => self.end_session(it.session),
            _ => {}
        }
        Ok(())
    }

    /// What a call does, and what it is answered.
    fn answer(&mut self, by: (Id, u64), request: Request<'_>) -> Answer {
        match request {
            // Topics have a judge of their own. The fuzzer's never get a message.
            _ if workload::topics::is_topic_workload(&request)
                || request.facts().level == workload::topics::LEVEL =>
            {
                Answer::Done(None)
            }
            // Only the fuzzer sends these here. It names no owner that exists, and encloses no valid request.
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
            Request::Lock(LockRequest::LockTake(m)) => self.take(&m),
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
            Request::Cache(request) => self.answer_of_lines(by, request),
            // No call, or one that the model has to learn before the clients use it.
            other => unreachable!("the model does not know how to {other}"),
        }
    }

    // ---- What ends by itself ----

    fn spans(&self) -> impl Iterator<Item = (Span, Due)> {
        let sessions = self.sessions.iter().enumerate().map(|(at, s)| (s.span, Due::Session(at)));
        let grants = self.grants.iter().enumerate().map(|(at, g)| (g.span, Due::Grant(at)));
        let closed = self.closed.iter().enumerate().map(|(at, c)| (c.span, Due::Closed(at)));
        let waits = self.waits.iter().enumerate().map(|(at, w)| (w.span, Due::Wait(at)));
        let messages = self.messages.iter().enumerate();
        let messages = messages.filter_map(|(at, m)| Some((m.place.span()?, Due::Message(at))));
        let lines = self.lines.iter().enumerate().map(|(at, l)| (l.span, Due::Line(at)));
        let lines =
            lines.chain(self.leases.iter().enumerate().map(|(at, l)| (l.span, Due::Lease(at))));
        sessions.chain(grants).chain(closed).chain(waits).chain(messages).chain(lines)
    }

    fn first_due(&self) -> Option<Due> {
        let due = self.spans().filter(|(span, _)| span.deadline <= self.clock);
        due.min_by_key(|(span, _)| (span.deadline, span.number)).map(|(_, due)| due)
    }

    fn end_due(&mut self, due: Due) -> Result<(), String> {
        match due {
            Due::Session(at) => {
                self.ends_by_itself("a session", self.sessions[at].span)?;
                self.end_session(self.sessions[at].id);
            }
            Due::Grant(at) => {
                self.ends_by_itself("a lock's lease", self.grants[at].span)?;
                let lock = self.end_grant(at, EndReason::Lapsed).lock;
                self.advance_lock(&lock);
            }
            Due::Closed(at) => {
                self.ends_by_itself("a hold", self.closed[at].span)?;
                let closed = self.closed.remove(at);
                self.advance_lock(&closed.lock);
            }
            Due::Wait(at) => {
                self.ends_by_itself("a wait", self.waits[at].span)?;
                let ask = self.waits[at].ask.clone();
                let answer = match &ask {
                    Ask::Lock { name, .. } | Ask::Upgrade { name, .. } => {
                        self.held(name, ask.timeout())
                    }
                    Ask::Pop { .. } => Answer::Refused(ask.timeout(), None),
                };
                self.answer_wait(at, answer);
                self.advance(ask.left());
            }
            Due::Message(at) => {
                let (place, queue) = (self.messages[at].place, self.messages[at].queue.clone());
                let delayed = matches!(place, Place::Delayed(_));
                let what = if delayed { "a delay" } else { "a visibility" };
                self.ends_by_itself(what, place.span().expect("what is due has a span"))?;
                self.messages[at].place = Place::Ready;
                self.advance_queue(&queue);
            }
            Due::Lease(at) => {
                self.ends_by_itself("an owner's lease", self.leases[at].span)?;
                self.lose(at);
            }
            Due::Line(at) => {
                self.ends_by_itself("a line", self.lines[at].span)?;
                let line = self.lines.remove(at);
                self.note_end(&line.key, ChangeKind::Expired);
            }
        }
        Ok(())
    }

    /// It ended now: by the world's time that must not be early.
    fn ends_by_itself(&mut self, what: &'static str, span: Span) -> Result<(), String> {
        self.ran_out.insert(what);
        let lasts = u64::from(span.lasts_ms) * 1_000_000;
        let shortest = lasts as u128 * 1_000_000 / u128::from(1_000_000 + self.off_millionths);
        let lasted = self.now.since(span.earliest);
        if lasted.as_nanos() < shortest {
            return Err(format!("{what} ended early, after {lasted:?} of {} ms", span.lasts_ms));
        }
        Ok(())
    }

    /// A session's, which lasts a quarter longer than it says.
    fn life(&mut self, ttl_ms: u32) -> Span {
        let span = self.span(ttl_ms);
        Span { deadline: span.deadline + u64::from(ttl_ms) * 250_000, ..span }
    }

    /// A span that begins now.
    fn span(&mut self, lasts_ms: u32) -> Span {
        self.made += 1;
        let deadline = self.clock + u64::from(lasts_ms) * 1_000_000;
        Span {
            number: self.made,
            deadline: if lasts_ms == 0 { NEVER } else { deadline },
            lasts_ms,
            earliest: self.earliest,
            latest: self.now,
            unable: self.unable,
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

    /// Does a call once.
    fn call(
        &mut self,
        Call { session, sequence, answered_below }: Call,
        op: impl FnOnce(&mut Model) -> Answer,
    ) {
        if let Some(sent) = self.sent.get(&(session, sequence)) {
            self.earliest = self.earliest.max(*sent);
        }
        let Some(at) = self.sessions.iter().position(|known| known.id == session) else { return };
        let apart = Call::is_apart(sequence);
        let known = &mut self.sessions[at];
        let known = if apart { &mut known.below_apart } else { &mut known.below };
        let below = answered_below.max(*known);
        *known = below;
        let given_up = |wait: &Wait| {
            let same = wait.session == session && Call::is_apart(wait.sequence) == apart;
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
        // What is told to come again was not done.
        if answer != Answer::Refused(Code::Busy, None) {
            self.answers.insert((session, sequence), answer);
        }
    }

    /// Ends the wait of a session's call, if it waits.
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

    /// When something began, if the level knows that.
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

    /// Why a waiter is not served any more, although it still stands in line.
    fn is_over(&self, wait: &Wait) -> Option<Code> {
        let session = self.sessions.iter().find(|session| session.id == wait.session);
        if session.is_none_or(|session| session.span.deadline <= self.clock) {
            return Some(Code::SessionUnknown);
        }
        (wait.span.deadline <= self.clock).then(|| wait.ask.timeout())
    }

    fn advance(&mut self, left: Left) {
        match left {
            Left::Lock(name) => self.advance_lock(&name),
            Left::Queue(name) => self.advance_queue(&name),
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

    fn left(&self) -> Left {
        match self {
            Ask::Lock { name, .. } | Ask::Upgrade { name, .. } => Left::Lock(name.clone()),
            Ask::Pop { name, .. } => Left::Queue(name.clone()),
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
