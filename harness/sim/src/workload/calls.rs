//! The calls that clients make, with all their options, and the results that they record.

use super::lists::{Purpose, operations};
use engine::time::Time;
use wire::cache::namespaces::Policy;
use wire::cache::read_changes;
use wire::locks::history::Rows;
use wire::message::{
    CacheAnnounce, CacheAppend, CacheApply, CacheBatch, CacheChanges, CacheCheck, CacheCopy,
    CacheDelete, CacheFetch, CacheFill, CacheFollow, CacheGet, CacheIncrement, CacheLines,
    CacheList, CacheNamespaces, CacheNews, CacheOwn, CachePolicies, CachePut, CacheRead, CacheRows,
    CacheShow, CacheState, CacheTouch, CacheWatch, CacheWriteBack, CallCancel, Delivery,
    DetailedError, Done, Error, HistoryReport, LockAcquire, LockAcquireFor, LockAcquireIn,
    LockConvert, LockFilter, LockGuarded, LockHandOver, LockJournal, LockList, LockMode,
    LockNotice, LockPast, LockRelease, LockReleaseWith, LockResume, LockRows, LockShow, LockState,
    LockTake, LockValue, LockWatch, QueueAck, QueueNack, QueuePop, QueuePush, QueueRows,
    SessionClose, SessionOpen, Value, WriteBackAction,
};
use wire::{Call, Code, Detail, Kind, Request, batch};

/// Lines, locks and queues that clients use.
pub const KEYS: u8 = 5;
pub const LOCKS: u8 = 4;
pub const QUEUES: u8 = 2;
/// The lines behind those: they live together, in a namespace whose policy clients set.
pub const RULED: std::ops::Range<u8> = KEYS..KEYS + 3;
/// That namespace.
pub const NAMESPACE: &str = "r";
/// Lines in which clients count.
pub const COUNTS: u8 = 2;

/// Pairs of lines that are written together.
pub const PAIRS: u8 = 2;

/// What the keys of watched lines begin with.
pub const WATCHED: [&[u8]; 3] = [b"", b"cache/", b"cache/k1"];

/// The rows of a page of a list, at most: there are few locks and lines, and lists are to have several pages.
const ROWS_MAX: u32 = 1;

/// The most permits that a semaphore has.
pub(crate) const PERMITS_MAX: u32 = 3;

/// A kind that no message has.
pub(crate) const NO_KIND: Kind = Kind(0x7f);

/// Whether a lock, a queue or a line is the fuzzer's.
pub(crate) fn is_fuzzed(name: &[u8]) -> bool {
    name.starts_with(b"stray/")
}

/// What a write expects of its line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expect {
    Any,
    Absent,
    Version(u64),
}

impl Expect {
    /// As a request says it: the choice, and the version that goes with it.
    fn wire(self) -> (wire::message::Expect, u64) {
        match self {
            Expect::Any => (wire::message::Expect::Any, 0),
            Expect::Absent => (wire::message::Expect::Absent, 0),
            Expect::Version(version) => (wire::message::Expect::Version, version),
        }
    }

    /// The same, read.
    pub fn of(expect: wire::message::Expect, version: u64) -> Expect {
        match expect {
            wire::message::Expect::Any => Expect::Any,
            wire::message::Expect::Absent => Expect::Absent,
            wire::message::Expect::Version => Expect::Version(version),
        }
    }
}

/// A transaction of a client; 0 = the session itself.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Transaction {
    pub id: u64,
    /// When it began, in milliseconds.
    pub begun_ms: u64,
}

/// How a lock is asked for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Claim {
    pub exclusive: bool,
    pub lease_ms: u32,
    /// For how long from its grant on nobody else gets the lock.
    pub hold_min_ms: u32,
    /// As a semaphore: so many permits, of so many.
    pub weight: u32,
    pub permits: u32,
    /// It waits behind so many at most.
    pub ahead_max: Option<u32>,
}

impl Claim {
    /// To be held by nobody else.
    pub const ALONE: Claim = Claim {
        exclusive: true,
        lease_ms: 0,
        hold_min_ms: 0,
        weight: 0,
        permits: 0,
        ahead_max: None,
    };

    pub fn mode(&self) -> LockMode {
        if self.weight > 0 { LockMode::Counted } else { mode(self.exclusive) }
    }
}

/// What becomes of the second line of a pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Second {
    Written,
    Deleted,
    Checked,
}

/// The result of a read of a missing key.
const MISSING: Saw = Saw::Refused(Code::KeyUnknown);

/// What a client did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Did {
    /// Wrote a line; the value is unique in the run.
    Put { key: u8, value: u64, ttl_ms: u32, expect: Expect },
    /// Read a line.
    Get { key: u8 },
    /// Read a line to keep a copy of it, or with `keeps_absence` also that it is missing.
    Fill { key: u8, agent: [u8; 16], epoch: u64, keeps_absence: bool },
    /// Followed the copies that it keeps of a shard.
    Follow { shard: u32, agent: [u8; 16], epoch: u64, dropped: u64, wait_ms: u32 },
    /// Told a new leader that it has no copies of before.
    Announce { shard: u32, agent: [u8; 16], tenure: u64 },
    /// Wrote a line to own it, perhaps as an update that keeps its TTL.
    Own { key: u8, value: u64, agent: [u8; 16], expect: Expect, keeps_ttl: bool },
    /// Wrote back what it owns, or gave it up.
    WriteBack { key: u8, value: u64, version: u64, back: WriteBackAction },
    /// Read a line, or all of [`RULED`], as they were at a moment that is neither before a mark nor before `since`.
    Read { key: u8, at_least: u64, since: Time },
    /// Set the policy of [`NAMESPACE`].
    Configure { policy: Policy, on_full: Option<wire::message::OnFull> },
    /// Listed the policies of the shard of [`RULED`].
    Policies,
    /// Asked how things stand with a line.
    Why { key: u8 },
    /// Appended a digit to a number.
    Append { count: u8 },
    /// Deleted a line.
    Delete { key: u8, expect: Expect },
    /// Gave a line another time to live.
    Touch { key: u8, ttl_ms: u32 },
    /// Added to a number.
    Count { count: u8, by: i64, ttl_ms: u32 },
    /// Wrote the first line of a pair, and something of the second: both, or neither. The value is unique in the run.
    Together { pair: u8, value: u64, second: Second, expect: Expect },
    /// Applied a list of encoded operations.
    Apply { purpose: Purpose, ops: Vec<u8> },
    /// Read keys with their TTLs.
    Fetch { purpose: Purpose, keys: Vec<Vec<u8>> },
    /// Read a line of a pair.
    Half { pair: u8, second: bool },
    /// Asked what changed of a shard's lines, those of [`WATCHED`], since a cursor.
    Changes { shard: u32, cursor: u64, wait_ms: u32, watched: usize },
    /// Asked for a lock.
    Acquire { lock: u8, by: Transaction, wait_ms: u32, claim: Claim },
    /// Asked to have alone what it shares, or to share what it has alone.
    Convert { lock: u8, fence: u64, exclusive: bool, wait_ms: u32 },
    /// Gave a lock back, and perhaps left a value that follows from its fence.
    Release { lock: u8, fence: u64, leaves: bool },
    /// Gave a lock to whoever waits with a session that this number stands for.
    HandOver { lock: u8, fence: u64, to: u64 },
    /// Took a lock away from whoever held it, or held it under this fence; the reason is unique in the run.
    Take { lock: u8, fence: u64, reason: u64 },
    /// Went on with a lock that another session held under this fence, as that one had it.
    Resume { lock: u8, from: [u8; 16], fence: u64, by: Transaction, claim: Claim },
    /// Wrote a line as whoever holds a lock under this fence; the value is unique in the run.
    Mark { lock: u8, fence: u64, value: u64 },
    /// Read that line.
    Marked { lock: u8 },
    /// Read the value that a lock keeps.
    Value { lock: u8 },
    /// Looked at who holds a lock and who waits for it.
    Show { lock: u8 },
    /// Read what happened to it and to others lately.
    Journal { lock: u8, told: HistoryReport },
    /// Waited for something to be told of a lock that it holds, up to so long.
    Watch { lock: u8, fence: u64, session: [u8; 16], waiters_min: u32, wait_ms: u32 },
    /// Read a page of the locks that a shard has, or of its lines.
    List { shard: u32, cursor: u64, lines: bool },
    /// Pushed a message; the value is unique in the run.
    Push { queue: u8, value: u64, priority: u8 },
    /// Asked for a message.
    Pop { queue: u8, wait_ms: u32, visibility_ms: u32 },
    /// Acknowledged a message.
    Ack { queue: u8, id: u64, delivery: u32 },
    /// Gave a message back.
    Nack { queue: u8, id: u64, delivery: u32, delay_ms: u32 },
    /// Opened a session that was used before.
    Reopen { shard: u32, session: [u8; 16] },
    /// Gave up a call that waited.
    Cancel { shard: u32, sequence: u64 },
    /// Ended its session.
    Close { shard: u32 },
}

/// How a client left a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Left {
    /// It waits for its answer.
    No,
    Cancelled,
    Abandoned,
}

/// What it was told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Saw {
    /// How things stand with a line.
    Standing {
        is_owned: bool,
    },
    Done {
        token: u64,
        index: u64,
    },
    Line {
        version: u64,
        value: u64,
    },
    Message {
        id: u64,
        delivery: u32,
        priority: u8,
        value: u64,
    },
    /// A lock.
    Lock {
        holders: u32,
        waiters: u32,
    },
    /// So many things that happened to locks or lines.
    Past {
        rows: usize,
    },
    /// So many wait for what it holds; 0 = nothing came up.
    Notice {
        waiters: u32,
    },
    /// Lines at one moment.
    Lines {
        mark: u64,
    },
    /// The results of a list of operations.
    Results,
    /// It is to drop so many copies.
    News {
        keys: usize,
    },
    /// Some of a shard's locks or lines, and where the others begin.
    Page {
        cursor: u64,
    },
    Refused(Code),
    /// The session ended, or the call was given up, before an answer came: it may have happened or not.
    Unknown,
}

/// One thing that a client did.
#[derive(Clone, Debug)]
pub struct Record {
    pub client: u32,
    pub did: Did,
    pub invoked: Time,
    pub replied: Time,
    pub saw: Saw,
}

/// A stretch in which a client had reason to believe that it held a lock.
#[derive(Clone, Debug)]
pub struct Hold {
    pub client: u32,
    /// Its transaction.
    pub by: u64,
    pub lock: u8,
    pub exclusive: bool,
    /// How many permits, if it is a semaphore.
    pub weight: u32,
    pub fence: u64,
    pub from: Time,
    pub to: Time,
}

/// What makes a call exactly-once, and what a session's opening says.
#[derive(Clone, Copy)]
pub struct Stamp {
    pub session: [u8; 16],
    pub sequence: u64,
    pub answered_below: u64,
    pub session_ttl_ms: u32,
}

pub fn key_name(key: u8) -> Vec<u8> {
    match RULED.contains(&key) {
        true => format!("{NAMESPACE}/{{r}}/k{key}").into_bytes(),
        false => format!("cache/k{key}").into_bytes(),
    }
}
pub fn count_name(count: u8) -> Vec<u8> {
    format!("count/c{count}").into_bytes()
}
/// A line of a pair: both live together.
pub fn half_name(pair: u8, second: bool) -> Vec<u8> {
    format!("pair/{{p{pair}}}/{}", if second { "b" } else { "a" }).into_bytes()
}
pub fn lock_name(lock: u8) -> Vec<u8> {
    // Two live together, and the other two in another shard, whatever the number of shards: transactions wait for each
    // other within a shard and over both. Every doubling moves the second two.
    format!("locks/{{{}}}/l{lock}", lock / 2 * 7).into_bytes()
}
/// The line that only whoever holds a lock alone writes.
pub fn mark_name(lock: u8) -> Vec<u8> {
    format!("mark/{{{}}}/l{lock}", lock / 2).into_bytes()
}
pub fn queue_name(queue: u8) -> Vec<u8> {
    format!("queue/q{queue}").into_bytes()
}

impl Did {
    /// What it is about; nothing for a session's own messages.
    pub fn name(&self) -> Vec<u8> {
        match self {
            Did::Put { key, .. }
            | Did::Get { key }
            | Did::Why { key }
            | Did::Fill { key, .. }
            | Did::Touch { key, .. }
            | Did::Own { key, .. }
            | Did::WriteBack { key, .. }
            | Did::Read { key, .. }
            | Did::Delete { key, .. } => key_name(*key),
            Did::Count { count, .. } | Did::Append { count } => count_name(*count),
            Did::Configure { .. } | Did::Policies => key_name(RULED.start),
            Did::Together { pair, .. } => half_name(*pair, false),
            Did::Apply { ops, .. } => operations(ops).next().expect("it has one").key.to_vec(),
            Did::Fetch { keys, .. } => keys[0].clone(),
            Did::Half { pair, second } => half_name(*pair, *second),
            Did::Acquire { lock, .. }
            | Did::Convert { lock, .. }
            | Did::Release { lock, .. }
            | Did::HandOver { lock, .. }
            | Did::Take { lock, .. }
            | Did::Resume { lock, .. }
            | Did::Mark { lock, .. }
            | Did::Value { lock }
            | Did::Journal { lock, .. }
            | Did::Watch { lock, .. }
            | Did::Show { lock } => lock_name(*lock),
            Did::Marked { lock } => mark_name(*lock),
            Did::Push { queue, .. }
            | Did::Pop { queue, .. }
            | Did::Ack { queue, .. }
            | Did::Nack { queue, .. } => queue_name(*queue),
            Did::List { .. }
            | Did::Follow { .. }
            | Did::Announce { .. }
            | Did::Changes { .. }
            | Did::Cancel { .. }
            | Did::Reopen { .. }
            | Did::Close { .. } => Vec::new(),
        }
    }

    /// The shard that it is for.
    pub fn shard(&self, layout: wire::layout::Layout) -> u32 {
        match self {
            Did::List { shard, .. }
            | Did::Changes { shard, .. }
            | Did::Follow { shard, .. }
            | Did::Announce { shard, .. }
            | Did::Cancel { shard, .. }
            | Did::Reopen { shard, .. }
            | Did::Close { shard } => *shard,
            _ => layout.shard(&self.name()),
        }
    }

    /// Whether it has a sequence.
    pub fn is_call(&self) -> bool {
        !matches!(
            self,
            Did::Get { .. }
                | Did::Half { .. }
                | Did::Fetch { .. }
                | Did::Read { .. }
                | Did::Why { .. }
                | Did::Policies
                | Did::Fill { .. }
                | Did::Follow { .. }
                | Did::Announce { .. }
                | Did::Changes { .. }
                | Did::Value { .. }
                | Did::Marked { .. }
                | Did::Show { .. }
                | Did::Journal { .. }
                | Did::Watch { .. }
                | Did::List { .. }
                | Did::Reopen { .. }
                | Did::Close { .. }
        )
    }

    /// Whether it may wait in a line.
    pub fn waits(&self) -> bool {
        match self {
            Did::Acquire { wait_ms, .. } | Did::Pop { wait_ms, .. } => *wait_ms > 0,
            _ => false,
        }
    }

    /// The request. `name` is what it is about, `payload` what a push or a put carries.
    pub fn request<'a>(&self, stamp: Stamp, name: &'a [u8], payload: &'a [u8]) -> Request<'a> {
        let Stamp { session, sequence, answered_below, session_ttl_ms } = stamp;
        let call = Call { session, sequence, answered_below };
        match *self {
            Did::Acquire { by, wait_ms, claim, .. } => acquire(call, by, wait_ms, claim, name),
            Did::Convert { fence, exclusive, wait_ms, .. } => {
                LockConvert { call, fence, wait_ms, mode: mode(exclusive), name }.into()
            }
            Did::Show { .. } => LockShow { name }.into(),
            Did::Journal { told, .. } => LockJournal { told, lock: name }.into(),
            Did::Watch { fence, session, waiters_min, wait_ms, .. } => {
                LockWatch { session, fence, waiters_min, wait_ms, name }.into()
            }
            Did::List { cursor, lines, .. } => list(cursor, lines),
            Did::Release { fence, leaves: false, .. } => LockRelease { call, fence, name }.into(),
            Did::Release { fence, .. } => {
                LockReleaseWith { call, fence, name, value: payload }.into()
            }
            Did::HandOver { fence, to, .. } => LockHandOver { call, fence, to, name }.into(),
            Did::Take { fence, .. } => LockTake { call, fence, name, reason: payload }.into(),
            Did::Resume { from, fence, by, claim, .. } => {
                let Transaction { id: transaction, begun_ms } = by;
                let (lease_ms, note) = (claim.lease_ms, &b"again"[..]);
                LockResume { call, from, fence, transaction, begun_ms, lease_ms, name, note }.into()
            }
            Did::Value { .. } => LockValue { name }.into(),
            Did::Marked { .. } => CacheGet { key: name }.into(),
            // What it carries is the body of the write.
            Did::Mark { fence, .. } => {
                let kind = CachePut::KIND.0;
                LockGuarded { call, fence, kind, name, request: payload }.into()
            }
            Did::Push { priority, .. } => QueuePush { call, priority, name, payload }.into(),
            Did::Pop { wait_ms, visibility_ms, .. } => {
                QueuePop { call, wait_ms, visibility_ms, name }.into()
            }
            Did::Ack { id, delivery, .. } => QueueAck { call, id, delivery, name }.into(),
            Did::Nack { id, delivery, delay_ms, .. } => {
                QueueNack { call, id, delivery, delay_ms, name }.into()
            }
            Did::Cancel { sequence: waits, .. } => CallCancel { call, waits }.into(),
            Did::Reopen { session, .. } => SessionOpen { session, ttl_ms: session_ttl_ms }.into(),
            Did::Close { .. } => SessionClose { session }.into(),
            _ => self.request_of_lines(call, name, payload),
        }
    }

    fn request_of_lines<'a>(&self, call: Call, name: &'a [u8], payload: &'a [u8]) -> Request<'a> {
        match *self {
            Did::Put { ttl_ms, expect, .. } => {
                let (expect, version) = expect.wire();
                CachePut { call, version, ttl_ms, expect, key: name, value: payload }.into()
            }
            Did::Get { .. } | Did::Half { .. } => CacheGet { key: name }.into(),
            Did::Together { .. } => CacheBatch { call, name, writes: payload }.into(),
            Did::Apply { .. } => CacheApply { call, name, ops: payload }.into(),
            Did::Fetch { .. } => CacheFetch { key: name, more: payload }.into(),
            Did::Fill { agent, epoch, keeps_absence: true, .. } => {
                wire::message::CacheLookup { agent, epoch, key: name }.into()
            }
            Did::Fill { agent, epoch, .. } => CacheFill { agent, epoch, key: name }.into(),
            Did::Follow { agent, epoch, dropped, wait_ms, .. } => {
                CacheFollow { agent, epoch, dropped, wait_ms }.into()
            }
            Did::Delete { expect, .. } => {
                let (expect, version) = expect.wire();
                CacheDelete { call, version, expect, key: name }.into()
            }
            Did::Touch { ttl_ms, .. } => CacheTouch { call, ttl_ms, key: name }.into(),
            Did::Count { by, ttl_ms, .. } => {
                let by = by.cast_unsigned();
                CacheIncrement { call, by, ttl_ms, key: name }.into()
            }
            Did::Changes { cursor, wait_ms, watched, .. } => {
                CacheWatch { cursor, wait_ms, prefix: WATCHED[watched] }.into()
            }
            Did::Announce { agent, tenure, .. } => CacheAnnounce { agent, tenure }.into(),
            Did::Why { .. } => CacheShow { key: name }.into(),
            Did::Policies => CacheNamespaces { reserved: 0 }.into(),
            Did::Own { agent, expect, keeps_ttl: true, .. } => {
                let ((expect, version), claims, key, value) = (expect.wire(), 1, name, payload);
                wire::message::CacheUpdate { call, agent, version, expect, claims, key, value }
                    .into()
            }
            Did::Own { agent, expect, .. } => {
                let (expect, version) = expect.wire();
                CacheOwn { call, agent, version, expect, key: name, value: payload }.into()
            }
            Did::WriteBack { version, back, .. } => {
                CacheWriteBack { call, version, back, key: name, value: payload }.into()
            }
            Did::Read { at_least, .. } => CacheRead { at_least, key: name, more: payload }.into(),
            Did::Configure { policy, on_full: Some(on_full) } => {
                policy.request_with(on_full, call, NAMESPACE.as_bytes()).into()
            }
            Did::Configure { policy, .. } => policy.request(call, NAMESPACE.as_bytes()).into(),
            Did::Append { .. } => CacheAppend { call, key: name, value: b"1" }.into(),
            _ => unreachable!("{self:?} is of something else"),
        }
    }
}

/// The other lines of a [`Did::Read`].
pub fn read_beside(key: u8) -> impl Iterator<Item = Vec<u8>> {
    RULED.filter(move |other| RULED.contains(&key) && *other != key).map(key_name)
}

/// A page of all lines or locks of a shard.
fn list<'a>(cursor: u64, lines: bool) -> Request<'a> {
    let (rows_max, prefix) = (ROWS_MAX, &b""[..]);
    match lines {
        true => CacheList { cursor, rows_max, prefix }.into(),
        false => LockList { cursor, owner: 0, rows_max, listed: LockFilter::Held, prefix }.into(),
    }
}

/// An acquire: of the oldest kind that can say it.
fn acquire(call: Call, by: Transaction, wait_ms: u32, claim: Claim, name: &[u8]) -> Request<'_> {
    let Claim { lease_ms, hold_min_ms, weight, permits, .. } = claim;
    let (mode, ahead_max) = (claim.mode(), claim.ahead_max.unwrap_or(u32::MAX));
    let Transaction { id: transaction, begun_ms } = by;
    if transaction == 0 {
        return LockAcquire { call, wait_ms, lease_ms, mode, name }.into();
    }
    // What is numbered apart, and what is not.
    if weight == 0 && hold_min_ms == 0 && !transaction.is_multiple_of(3) {
        #[rustfmt::skip]
        let acquire = LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
        return acquire.into();
    }
    let note = if transaction.is_multiple_of(2) { &b"even"[..] } else { b"" };
    #[rustfmt::skip]
    let acquire = LockAcquireFor {
        call, transaction, begun_ms, wait_ms, lease_ms, hold_min_ms, ahead_max, permits, weight, mode, name, note,
    };
    acquire.into()
}

fn mode(exclusive: bool) -> LockMode {
    if exclusive { LockMode::Exclusive } else { LockMode::Shared }
}

/// The writes of a [`Did::Together`].
pub fn together(pair: u8, value: u64, second: Second, expect: Expect) -> Vec<u8> {
    let (keys, value) = ([false, true].map(|half| half_name(pair, half)), payload(value, 0));
    let (mut writes, call, ttl_ms, value) = (Vec::new(), Call::NONE, 0, &value[..]);
    let mut write = |request: Request<'_>| {
        let mut body = Vec::new();
        request.encode(&mut body);
        batch::put(request.facts().kind(), &body, &mut writes);
    };
    let (first, any) = (&keys[0], wire::message::Expect::Any);
    write(CachePut { call, version: 0, ttl_ms, expect: any, key: first, value }.into());
    let ((expect, version), key) = (expect.wire(), &keys[1]);
    write(match second {
        Second::Written => CachePut { call, version, ttl_ms, expect, key, value }.into(),
        Second::Deleted => CacheDelete { call, version, expect, key }.into(),
        Second::Checked => CacheCheck { call, version, expect, key }.into(),
    });
    writes
}

/// The body of the write of a [`Did::Mark`].
pub fn mark(lock: u8, value: u64) -> Vec<u8> {
    let (mut body, key, value) = (Vec::new(), mark_name(lock), payload(value, 0));
    let (call, version, ttl_ms, expect) = (Call::NONE, 0, 0, wire::message::Expect::Any);
    CachePut { call, version, ttl_ms, expect, key: &key, value: &value }.encode(&mut body);
    body
}

/// What is written as `value`: its eight bytes, and behind them bytes that follow from it.
pub fn payload(value: u64, bytes_max: usize) -> Vec<u8> {
    let mut bytes = value.to_le_bytes().to_vec();
    let mixed = value.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    bytes.resize(8.max(mixed as usize % (bytes_max + 1)), value as u8);
    bytes
}

/// Reads an answer, and how things stood for a refusal that says so.
///
/// # Errors
/// What is wrong with it.
pub fn read_answer(kind: Kind, body: &[u8]) -> Result<(Saw, Option<Detail<'_>>), String> {
    let number = |bytes: &[u8]| -> Result<u64, String> {
        let (value, rest) = bytes.split_first_chunk().ok_or("a value is cut short")?;
        let whole = rest.iter().all(|byte| *byte == value[0]);
        if whole { Ok(u64::from_le_bytes(*value)) } else { Err("a value is mangled".into()) }
    };
    let malformed = |e: wire::WireError| e.to_string();
    let mut stood = None;
    let saw = match kind {
        Done::KIND => {
            let done = Done::decode(body).map_err(malformed)?;
            Saw::Done { token: done.token, index: done.index }
        }
        Value::KIND => {
            let line = Value::decode(body).map_err(malformed)?;
            let value = if line.version == 0 { 0 } else { number(line.value)? };
            Saw::Line { version: line.version, value }
        }
        CacheCopy::KIND => {
            let CacheCopy { version, value, .. } = CacheCopy::decode(body).map_err(malformed)?;
            if version == 0 { MISSING } else { Saw::Line { version, value: number(value)? } }
        }
        CacheNews::KIND => {
            let CacheNews { keys, .. } = CacheNews::decode(body).map_err(malformed)?;
            Saw::News { keys: keys.len() }
        }
        Delivery::KIND => {
            let message = Delivery::decode(body).map_err(malformed)?;
            let Delivery { id, delivery, priority, payload } = message;
            Saw::Message { id, delivery, priority, value: number(payload)? }
        }
        LockState::KIND => {
            let LockState { holders, waiters, .. } = LockState::decode(body).map_err(malformed)?;
            Saw::Lock { holders, waiters }
        }
        LockPast::KIND => {
            let past = LockPast::decode(body).map_err(malformed)?;
            Saw::Past { rows: Rows::read(past.told, past.rows).map_err(malformed)?.len() }
        }
        LockNotice::KIND => {
            Saw::Notice { waiters: LockNotice::decode(body).map_err(malformed)?.waiters }
        }
        CacheLines::KIND => Saw::Lines { mark: CacheLines::decode(body).map_err(malformed)?.mark },
        CacheState::KIND => {
            Saw::Standing { is_owned: CacheState::decode(body).map_err(malformed)?.owned_ms > 0 }
        }
        QueueRows::KIND => Saw::Results,
        CachePolicies::KIND => Saw::Page { cursor: 0 },
        CacheRows::KIND => Saw::Page { cursor: CacheRows::decode(body).map_err(malformed)?.cursor },
        CacheChanges::KIND => {
            let changes = CacheChanges::decode(body).map_err(malformed)?;
            Saw::Past { rows: read_changes(changes.rows).map_err(malformed)?.len() }
        }
        LockRows::KIND => Saw::Page { cursor: LockRows::decode(body).map_err(malformed)?.cursor },
        Error::KIND => {
            let error = Error::decode(body).map_err(malformed)?;
            Saw::Refused(Code::from_number(error.code).ok_or("an unknown error code")?)
        }
        DetailedError::KIND => {
            let error = DetailedError::decode(body).map_err(malformed)?;
            stood = Detail::decode(error.detail).map_err(malformed)?;
            if stood.is_none() {
                return Err("an error with a detail has none".into());
            }
            Saw::Refused(Code::from_number(error.code).ok_or("an unknown error code")?)
        }
        other => return Err(format!("an unexpected answer of kind {other:?}")),
    };
    Ok((saw, stood))
}
