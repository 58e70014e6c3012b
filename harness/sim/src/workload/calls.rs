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
    CacheShow, CacheState, CacheTouch, CacheUpdate, CacheWatch, CacheWriteBack, CallCancel,
    Delivery, DetailedError, Done, Error, HistoryReport, LockAcquire, LockAcquireFor,
    LockAcquireIn, LockConvert, LockFilter, LockGuarded, LockHandOver, LockJournal, LockList,
    LockMode, LockNotice, LockPast, LockRelease, LockReleaseWith, LockResume, LockRows, LockShow,
    LockState, LockTake, LockValue, LockWatch, QueueAck, QueueNack, QueuePop, QueuePush, QueueRows,
    SessionClose, SessionOpen, Value, WriteBackAction,
};
use wire::{Call, Code, Detail, Kind, Request, batch};

/// The numbers of keys, locks and queues that clients use.
pub const KEYS: u8 = 5;
pub const LOCKS: u8 = 4;
pub const QUEUES: u8 = 2;
/// The locks that are the fill locks of the keys that they guard, one with each form of name.
pub const FILL_LOCKS: [u8; 2] = [1, 3];
/// The key numbers of three additional keys. They share one shard, and are in `NAMESPACE`, whose
/// policy the clients change.
pub const POLICY_KEYS: std::ops::Range<u8> = KEYS..KEYS + 3;
/// The namespace of [`POLICY_KEYS`].
pub const NAMESPACE: &str = "r";
/// The number of cache keys that the workload uses as counters.
pub const COUNTERS: u8 = 2;

/// The number of key pairs that atomic batches write.
pub const PAIRS: u8 = 2;

/// The key prefixes that clients watch.
pub const WATCHED: [&[u8]; 3] = [b"", b"cache/", b"cache/k1"];

/// The page size of a listing. It is small so that the few locks and keys fill several pages.
const ROWS_MAX: u32 = 1;

/// The most permits that a semaphore has.
pub(crate) const PERMITS_MAX: u32 = 3;

/// The note of a filler's grant. On a lock that is no fill lock, it has no effect.
pub(crate) const FILL_NOTE: &[u8] = b"a cache fill";

/// A message kind that the protocol does not define.
pub(crate) const NO_KIND: Kind = Kind(0x7f);

/// True if a lock, a queue or a key belongs to the fuzzer.
pub(crate) fn is_fuzzed(name: &[u8]) -> bool {
    name.starts_with(b"stray/")
}

/// The condition of a cache write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expect {
    Any,
    Absent,
    Version(u64),
}

impl Expect {
    /// Converts the condition to a request's `expect` and `version` fields.
    fn wire(self) -> (wire::message::Expect, u64) {
        match self {
            Expect::Any => (wire::message::Expect::Any, 0),
            Expect::Absent => (wire::message::Expect::Absent, 0),
            Expect::Version(version) => (wire::message::Expect::Version, version),
        }
    }

    /// Builds the condition from a request's `expect` and `version` fields.
    pub fn of(expect: wire::message::Expect, version: u64) -> Expect {
        match expect {
            wire::message::Expect::Any => Expect::Any,
            wire::message::Expect::Absent => Expect::Absent,
            wire::message::Expect::Version => Expect::Version(version),
        }
    }
}

/// A client's lock transaction. Id 0 means no transaction: the session itself owns the lock.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Transaction {
    pub id: u64,
    /// The transaction's start time, in milliseconds.
    pub begun_ms: u64,
}

/// The options of an acquire.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Claim {
    pub exclusive: bool,
    pub lease_ms: u32,
    /// The minimum hold time: for this long after the grant, nobody else gets the lock.
    pub hold_min_ms: u32,
    /// For a semaphore, the number of permits to acquire. The field `permits` is the semaphore's
    /// capacity.
    pub weight: u32,
    pub permits: u32,
    /// The acquire is refused if more than this many waiters are ahead of it.
    pub ahead_max: Option<u32>,
}

impl Claim {
    /// An exclusive acquire without other options.
    pub const EXCLUSIVE: Claim = Claim {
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

/// The operation that a batch applies to the second key of a pair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Second {
    Written,
    Deleted,
    Checked,
}

/// The result of a read of a missing key.
const MISSING: Seen = Seen::Refused(Code::KeyUnknown);

/// A call that a client made.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Wrote a key; the value is unique in the run.
    Put { key: u8, value: u64, ttl_ms: u32, expect: Expect },
    /// Read a key.
    Get { key: u8 },
    /// Read a key into a near cache. With `keeps_absence`, a miss is cached too.
    Fill { key: u8, cache_id: [u8; 16], epoch: u64, keeps_absence: bool },
    /// Polled a shard for near-cache invalidations.
    Poll { shard: u32, cache_id: [u8; 16], epoch: u64, dropped: u64, wait_ms: u32 },
    /// Told a new leader that the near cache has no entries from earlier leaders.
    Announce { shard: u32, cache_id: [u8; 16], tenure: u64 },
    /// Wrote a key to take ownership of it, optionally keeping its TTL.
    Own { key: u8, value: u64, cache_id: [u8; 16], expect: Expect, keeps_ttl: bool },
    /// Wrote back an owned key, or released it.
    WriteBack { key: u8, value: u64, version: u64, back: WriteBackAction },
    /// Read a key, or all of [`POLICY_KEYS`] together if the key is one of them. The values may be
    /// stale, but must be at least as recent as the time `since` and the watermark `at_least`, a
    /// value of the shard's version counter.
    Read { key: u8, at_least: u64, since: Time },
    /// Set the policy of [`NAMESPACE`].
    Configure { policy: Policy, on_full: Option<wire::message::OnFull> },
    /// Set the policy of [`NAMESPACE`], with the eviction policy `auto`.
    ConfigureAuto { policy: Policy },
    /// Listed the policies in the shard of [`POLICY_KEYS`].
    Policies,
    /// Inspected a key's version and ownership.
    InspectKey { key: u8 },
    /// Appended a digit to a counter.
    Append { count: u8 },
    /// Deleted a key.
    Delete { key: u8, expect: Expect },
    /// Changed a key's TTL.
    Touch { key: u8, ttl_ms: u32 },
    /// Incremented a counter.
    Count { count: u8, by: i64, ttl_ms: u32 },
    /// Sent an atomic batch on the two keys of `pair`. It writes `value`, which is unique in the
    /// run, to the first key. Depending on `second`, it writes, deletes or checks the second key.
    Batch { pair: u8, value: u64, second: Second, expect: Expect },
    /// Applied a list of encoded operations.
    Apply { purpose: Purpose, ops: Vec<u8> },
    /// Read keys with their TTLs.
    Fetch { purpose: Purpose, keys: Vec<Vec<u8>> },
    /// Read one key of a pair.
    GetPaired { pair: u8, second: bool },
    /// Polled a shard for changes since `cursor`. `watched` is the index of the key prefix in
    /// [`WATCHED`].
    Changes { shard: u32, cursor: u64, wait_ms: u32, watched: usize },
    /// Asked for a lock.
    Acquire { lock: u8, by: Transaction, wait_ms: u32, claim: Claim },
    /// Asked to upgrade or downgrade a lock.
    Convert { lock: u8, fence: u64, exclusive: bool, wait_ms: u32 },
    /// Released a lock. If `leaves` is set, also stored a value with the lock, derived from the
    /// fencing token.
    Release { lock: u8, fence: u64, leaves: bool },
    /// Handed a lock over to the waiter with the owner number `to`.
    HandOver { lock: u8, fence: u64, to: u64 },
    /// Force-released the grant with the token `fence`, or the oldest grant if `fence` is 0.
    /// `reason` is unique in the run.
    ForceRelease { lock: u8, fence: u64, reason: u64 },
    /// Resumed a lock that the session `from` held under this fencing token, in the same mode.
    Resume { lock: u8, from: [u8; 16], fence: u64, by: Transaction, claim: Claim },
    /// Wrote a key, guarded by a lock and a fencing token; the value is unique in the run.
    GuardedPut { lock: u8, fence: u64, value: u64 },
    /// Wrote the key that a lock guards without that lock, or deleted it if there is no value. This
    /// cancels a fill.
    Overtake { lock: u8, value: Option<u64> },
    /// Read the key that a lock guards.
    GetGuarded { lock: u8 },
    /// Read the value stored with a lock.
    Value { lock: u8 },
    /// Inspected the holders and waiters of a lock.
    Show { lock: u8 },
    /// Read the recent history of a lock, or of its shard's locks.
    History { lock: u8, report: HistoryReport },
    /// Waited up to `wait_ms` for a notification about a held lock.
    Watch { lock: u8, fence: u64, session: [u8; 16], waiters_min: u32, wait_ms: u32 },
    /// Read a page of a shard's locks or keys.
    List { shard: u32, cursor: u64, of_keys: bool },
    /// Pushed a message; the value is unique in the run.
    Push { queue: u8, value: u64, priority: u8 },
    /// Asked for a message.
    Pop { queue: u8, wait_ms: u32, visibility_ms: u32 },
    /// Acknowledged a message.
    Ack { queue: u8, id: u64, delivery: u32 },
    /// Nacked a message.
    Nack { queue: u8, id: u64, delivery: u32, delay_ms: u32 },
    /// Tried to open a session again, with an id that was used before.
    Reopen { shard: u32, session: [u8; 16] },
    /// Cancelled a waiting call.
    Cancel { shard: u32, sequence: u64 },
    /// Closed the client's session in one shard.
    Close { shard: u32 },
}

/// The way in which a client gave up a call, if it did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GivenUp {
    /// The client still waits for the reply.
    No,
    Cancelled,
    Abandoned,
}

/// The result of a call, as its client saw it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seen {
    /// The state of an inspected key.
    KeyState {
        is_owned: bool,
    },
    Done {
        token: u64,
        index: u64,
    },
    Value {
        version: u64,
        value: u64,
    },
    Message {
        id: u64,
        delivery: u32,
        priority: u8,
        value: u64,
    },
    /// The state of an inspected lock.
    Lock {
        holders: u32,
        waiters: u32,
    },
    /// The number of lock history records or key changes that were returned.
    History {
        rows: usize,
    },
    /// A lock notification with the number of waiters; 0 = the watch timed out.
    Notice {
        waiters: u32,
    },
    /// The values of several keys at one watermark.
    Values {
        mark: u64,
    },
    /// The results of a list of operations.
    Results,
    /// Near-cache invalidations. `keys` is the length of the encoded keys.
    Invalidations {
        keys: usize,
    },
    /// A page of a listing, with the cursor of the next page.
    Page {
        cursor: u64,
    },
    Refused(Code),
    /// The session ended or the call was abandoned before an answer came, so the call may or may
    /// not have taken effect.
    Unknown,
}

/// One call in the history.
#[derive(Clone, Debug)]
pub struct Record {
    pub client: u32,
    pub action: Action,
    pub invoked: Time,
    pub replied: Time,
    pub seen: Seen,
}

/// An interval in which a client was entitled to believe that it held a lock.
#[derive(Clone, Debug)]
pub struct Hold {
    pub client: u32,
    /// The id of the transaction that held the lock.
    pub by: u64,
    pub lock: u8,
    pub exclusive: bool,
    /// The number of permits, if the lock is a semaphore.
    pub weight: u32,
    pub fence: u64,
    pub from: Time,
    pub to: Time,
}

/// The fields that make a call exactly-once, and the TTL for opening a session.
#[derive(Clone, Copy)]
pub struct Stamp {
    pub session: [u8; 16],
    pub sequence: u64,
    pub answered_below: u64,
    pub session_ttl_ms: u32,
}

pub fn key_name(key: u8) -> Vec<u8> {
    match POLICY_KEYS.contains(&key) {
        true => format!("{NAMESPACE}/{{r}}/k{key}").into_bytes(),
        false => format!("cache/k{key}").into_bytes(),
    }
}
pub fn count_name(count: u8) -> Vec<u8> {
    format!("count/c{count}").into_bytes()
}
/// The name of one key of a pair. Both keys are in the same shard.
pub fn pair_name(pair: u8, second: bool) -> Vec<u8> {
    format!("pair/{{p{pair}}}/{}", if second { "b" } else { "a" }).into_bytes()
}
pub fn lock_name(lock: u8) -> Vec<u8> {
    // The hash tags `{0}` and `{7}` put locks 0 and 1 in one shard, and locks 2 and 3 in another.
    // Transactions can therefore deadlock both within and across shards. Each doubling of the shard
    // count moves locks 2 and 3 to a new shard.
    match lock {
        1 => [b"fill/", &guarded_name(lock)[..]].concat(),
        3 => [b"mark/.tercet/fill/", &guarded_name(lock)[..]].concat(),
        _ => format!("locks/{{{}}}/l{lock}", lock / 2 * 7).into_bytes(),
    }
}
/// The key that a lock's exclusive holder writes. It needs the same hash tag as the lock.
pub fn guarded_name(lock: u8) -> Vec<u8> {
    format!("mark/{{{}}}/l{lock}", lock / 2 * 7).into_bytes()
}
pub fn queue_name(queue: u8) -> Vec<u8> {
    format!("queue/q{queue}").into_bytes()
}

impl Action {
    /// The name of the key, lock or queue. Empty for a request to a whole shard or about a session.
    pub fn name(&self) -> Vec<u8> {
        match self {
            Action::Put { key, .. }
            | Action::Get { key }
            | Action::InspectKey { key }
            | Action::Fill { key, .. }
            | Action::Touch { key, .. }
            | Action::Own { key, .. }
            | Action::WriteBack { key, .. }
            | Action::Read { key, .. }
            | Action::Delete { key, .. } => key_name(*key),
            Action::Count { count, .. } | Action::Append { count } => count_name(*count),
            Action::Configure { .. } | Action::ConfigureAuto { .. } | Action::Policies => {
                key_name(POLICY_KEYS.start)
            }
            Action::Batch { pair, .. } => pair_name(*pair, false),
            Action::Apply { ops, .. } => operations(ops).next().expect("it has one").key.to_vec(),
            Action::Fetch { keys, .. } => keys[0].clone(),
            Action::GetPaired { pair, second } => pair_name(*pair, *second),
            Action::Acquire { lock, .. }
            | Action::Convert { lock, .. }
            | Action::Release { lock, .. }
            | Action::HandOver { lock, .. }
            | Action::ForceRelease { lock, .. }
            | Action::Resume { lock, .. }
            | Action::GuardedPut { lock, .. }
            | Action::Value { lock }
            | Action::History { lock, .. }
            | Action::Watch { lock, .. }
            | Action::Show { lock } => lock_name(*lock),
            Action::GetGuarded { lock } | Action::Overtake { lock, .. } => guarded_name(*lock),
            Action::Push { queue, .. }
            | Action::Pop { queue, .. }
            | Action::Ack { queue, .. }
            | Action::Nack { queue, .. } => queue_name(*queue),
            Action::List { .. }
            | Action::Poll { .. }
            | Action::Announce { .. }
            | Action::Changes { .. }
            | Action::Cancel { .. }
            | Action::Reopen { .. }
            | Action::Close { .. } => Vec::new(),
        }
    }

    /// The shard that the request is sent to.
    pub fn shard(&self, layout: wire::layout::Layout) -> u32 {
        match self {
            Action::List { shard, .. }
            | Action::Changes { shard, .. }
            | Action::Poll { shard, .. }
            | Action::Announce { shard, .. }
            | Action::Cancel { shard, .. }
            | Action::Reopen { shard, .. }
            | Action::Close { shard } => *shard,
            _ => layout.shard(&self.name()),
        }
    }

    /// True if the request has a sequence number.
    pub fn is_call(&self) -> bool {
        !matches!(
            self,
            Action::Get { .. }
                | Action::GetPaired { .. }
                | Action::Fetch { .. }
                | Action::Read { .. }
                | Action::InspectKey { .. }
                | Action::Policies
                | Action::Fill { .. }
                | Action::Poll { .. }
                | Action::Announce { .. }
                | Action::Changes { .. }
                | Action::Value { .. }
                | Action::GetGuarded { .. }
                | Action::Show { .. }
                | Action::History { .. }
                | Action::Watch { .. }
                | Action::List { .. }
                | Action::Reopen { .. }
                | Action::Close { .. }
        )
    }

    /// True if the call is an acquire or a pop that may wait.
    pub fn waits(&self) -> bool {
        match self {
            Action::Acquire { wait_ms, .. } | Action::Pop { wait_ms, .. } => *wait_ms > 0,
            _ => false,
        }
    }

    /// Builds the request for the object `name`. `payload` is its value, message or enclosed data.
    pub fn request<'a>(&self, stamp: Stamp, name: &'a [u8], payload: &'a [u8]) -> Request<'a> {
        let Stamp { session, sequence, answered_below, session_ttl_ms } = stamp;
        let call = Call { session, sequence, answered_below };
        match *self {
            Action::Acquire { by, wait_ms, claim, .. } => acquire(call, by, wait_ms, claim, name),
            Action::Convert { fence, exclusive, wait_ms, .. } => {
                LockConvert { call, fence, wait_ms, mode: mode(exclusive), name }.into()
            }
            Action::Show { .. } => LockShow { name }.into(),
            Action::History { report, .. } => LockJournal { told: report, lock: name }.into(),
            Action::Watch { fence, session, waiters_min, wait_ms, .. } => {
                LockWatch { session, fence, waiters_min, wait_ms, name }.into()
            }
            Action::List { cursor, of_keys, .. } => list(cursor, of_keys),
            Action::Release { fence, leaves: false, .. } => {
                LockRelease { call, fence, name }.into()
            }
            Action::Release { fence, .. } => {
                LockReleaseWith { call, fence, name, value: payload }.into()
            }
            Action::HandOver { fence, to, .. } => LockHandOver { call, fence, to, name }.into(),
            Action::ForceRelease { fence, .. } => {
                LockTake { call, fence, name, reason: payload }.into()
            }
            Action::Resume { from, fence, by, claim, .. } => {
                let Transaction { id: transaction, begun_ms } = by;
                let (lease_ms, note) = (claim.lease_ms, &b"again"[..]);
                LockResume { call, from, fence, transaction, begun_ms, lease_ms, name, note }.into()
            }
            Action::Value { .. } => LockValue { name }.into(),
            Action::GetGuarded { .. } => CacheGet { key: name }.into(),
            // The payload is the body of the guarded write.
            Action::GuardedPut { fence, .. } => {
                let kind = CachePut::KIND.0;
                LockGuarded { call, fence, kind, name, request: payload }.into()
            }
            Action::Push { priority, .. } => QueuePush { call, priority, name, payload }.into(),
            Action::Pop { wait_ms, visibility_ms, .. } => {
                QueuePop { call, wait_ms, visibility_ms, name }.into()
            }
            Action::Ack { id, delivery, .. } => QueueAck { call, id, delivery, name }.into(),
            Action::Nack { id, delivery, delay_ms, .. } => {
                QueueNack { call, id, delivery, delay_ms, name }.into()
            }
            Action::Cancel { sequence: waits, .. } => CallCancel { call, waits }.into(),
            Action::Reopen { session, .. } => {
                SessionOpen { session, ttl_ms: session_ttl_ms }.into()
            }
            Action::Close { .. } => SessionClose { session }.into(),
            Action::Overtake { value, .. } => {
                let delete = Action::Delete { key: 0, expect: Expect::Any };
                value
                    .map_or(delete, |value| Action::put(0, value))
                    .cache_request(call, name, payload)
            }
            _ => self.cache_request(call, name, payload),
        }
    }

    fn cache_request<'a>(&self, call: Call, name: &'a [u8], payload: &'a [u8]) -> Request<'a> {
        match *self {
            Action::Put { ttl_ms, expect, .. } => {
                let (expect, version) = expect.wire();
                CachePut { call, version, ttl_ms, expect, key: name, value: payload }.into()
            }
            Action::Get { .. } | Action::GetPaired { .. } => CacheGet { key: name }.into(),
            Action::Batch { .. } => CacheBatch { call, name, writes: payload }.into(),
            Action::Apply { .. } => CacheApply { call, name, ops: payload }.into(),
            Action::Fetch { .. } => CacheFetch { key: name, more: payload }.into(),
            Action::Fill { cache_id, epoch, keeps_absence: true, .. } => {
                wire::message::CacheLookup { agent: cache_id, epoch, key: name }.into()
            }
            Action::Fill { cache_id, epoch, .. } => {
                CacheFill { agent: cache_id, epoch, key: name }.into()
            }
            Action::Poll { cache_id, epoch, dropped, wait_ms, .. } => {
                CacheFollow { agent: cache_id, epoch, dropped, wait_ms }.into()
            }
            Action::Delete { expect, .. } => {
                let (expect, version) = expect.wire();
                CacheDelete { call, version, expect, key: name }.into()
            }
            Action::Touch { ttl_ms, .. } => CacheTouch { call, ttl_ms, key: name }.into(),
            Action::Count { by, ttl_ms, .. } => {
                let by = by.cast_unsigned();
                CacheIncrement { call, by, ttl_ms, key: name }.into()
            }
            Action::Changes { cursor, wait_ms, watched, .. } => {
                CacheWatch { cursor, wait_ms, prefix: WATCHED[watched] }.into()
            }
            Action::Announce { cache_id, tenure, .. } => {
                CacheAnnounce { agent: cache_id, tenure }.into()
            }
            Action::InspectKey { .. } => CacheShow { key: name }.into(),
            Action::Policies => CacheNamespaces { reserved: 0 }.into(),
            Action::Own { cache_id, expect, keeps_ttl: true, .. } => {
                let (expect, version) = expect.wire();
                let agent = cache_id;
                CacheUpdate { call, agent, version, expect, claims: 1, key: name, value: payload }
                    .into()
            }
            Action::Own { cache_id, expect, .. } => {
                let (expect, version) = expect.wire();
                CacheOwn { call, agent: cache_id, version, expect, key: name, value: payload }
                    .into()
            }
            Action::WriteBack { version, back, .. } => {
                CacheWriteBack { call, version, back, key: name, value: payload }.into()
            }
            Action::Read { at_least, .. } => {
                CacheRead { at_least, key: name, more: payload }.into()
            }
            Action::Configure { policy, on_full: Some(on_full) } => {
                policy.request_with(on_full, call, NAMESPACE.as_bytes()).into()
            }
            Action::Configure { policy, .. } => policy.request(call, NAMESPACE.as_bytes()).into(),
            Action::ConfigureAuto { policy } => {
                policy.request_auto(call, NAMESPACE.as_bytes()).into()
            }
            Action::Append { .. } => CacheAppend { call, key: name, value: b"1" }.into(),
            _ => unreachable!("{self:?} is not a cache call"),
        }
    }
}

/// Returns the keys that an [`Action::Read`] of `key` reads in addition to `key`.
pub fn other_keys(key: u8) -> impl Iterator<Item = Vec<u8>> {
    POLICY_KEYS.filter(move |other| POLICY_KEYS.contains(&key) && *other != key).map(key_name)
}

/// Builds the request for a page of a shard's keys or locks.
fn list<'a>(cursor: u64, of_keys: bool) -> Request<'a> {
    let (rows_max, prefix) = (ROWS_MAX, &b""[..]);
    match of_keys {
        true => CacheList { cursor, rows_max, prefix }.into(),
        false => LockList { cursor, owner: 0, rows_max, listed: LockFilter::Held, prefix }.into(),
    }
}

/// Builds an acquire, usually with the oldest request kind that supports its options.
fn acquire(call: Call, by: Transaction, wait_ms: u32, claim: Claim, name: &[u8]) -> Request<'_> {
    let Claim { lease_ms, hold_min_ms, weight, permits, .. } = claim;
    let (mode, ahead_max) = (claim.mode(), claim.ahead_max.unwrap_or(u32::MAX));
    let Transaction { id: transaction, begun_ms } = by;
    if transaction == 0 {
        return LockAcquire { call, wait_ms, lease_ms, mode, name }.into();
    }
    // Use `LockAcquireIn` if the acquire needs neither `weight` nor `hold_min_ms`, except in every
    // third transaction. Those use `LockAcquireFor` anyway, because only that request tests the
    // wait window, a session's separate range of sequence numbers for waiting calls.
    if weight == 0 && hold_min_ms == 0 && !transaction.is_multiple_of(3) {
        #[rustfmt::skip]
        let acquire = LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, ahead_max, mode, name };
        return acquire.into();
    }
    let note: &[u8] = match transaction % 4 {
        0 => b"even",
        1 => b"",
        _ => FILL_NOTE,
    };
    #[rustfmt::skip]
    let acquire = LockAcquireFor {
        call, transaction, begun_ms, wait_ms, lease_ms, hold_min_ms, ahead_max, permits, weight, mode, name, note,
    };
    acquire.into()
}

fn mode(exclusive: bool) -> LockMode {
    if exclusive { LockMode::Exclusive } else { LockMode::Shared }
}

/// Encodes the writes of an [`Action::Batch`].
pub fn batch_writes(pair: u8, value: u64, second: Second, expect: Expect) -> Vec<u8> {
    let (keys, value) = ([false, true].map(|half| pair_name(pair, half)), payload(value, 0));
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

/// Encodes the write of an [`Action::GuardedPut`].
pub fn guarded_put(lock: u8, value: u64) -> Vec<u8> {
    let (mut body, key, value) = (Vec::new(), guarded_name(lock), payload(value, 0));
    let (call, version, ttl_ms, expect) = (Call::NONE, 0, 0, wire::message::Expect::Any);
    CachePut { call, version, ttl_ms, expect, key: &key, value: &value }.encode(&mut body);
    body
}

/// Encodes `value` as its eight bytes, followed by padding that is derived from it.
pub fn payload(value: u64, bytes_max: usize) -> Vec<u8> {
    let mut bytes = value.to_le_bytes().to_vec();
    let mixed = value.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    bytes.resize(8.max(mixed as usize % (bytes_max + 1)), value as u8);
    bytes
}

/// Decodes a reply, and the detail of an error that has one.
///
/// # Errors
/// The reply is malformed.
pub fn read_answer(kind: Kind, body: &[u8]) -> Result<(Seen, Option<Detail<'_>>), String> {
    let malformed = |e: wire::WireError| e.to_string();
    let mut detail = None;
    let seen = match kind {
        Done::KIND => {
            let done = Done::decode(body).map_err(malformed)?;
            Seen::Done { token: done.token, index: done.index }
        }
        Value::KIND => {
            let entry = Value::decode(body).map_err(malformed)?;
            let value = if entry.version == 0 { 0 } else { number_in(entry.value)? };
            Seen::Value { version: entry.version, value }
        }
        CacheCopy::KIND => {
            let CacheCopy { version, value, .. } = CacheCopy::decode(body).map_err(malformed)?;
            if version == 0 { MISSING } else { Seen::Value { version, value: number_in(value)? } }
        }
        CacheNews::KIND => {
            let CacheNews { keys, .. } = CacheNews::decode(body).map_err(malformed)?;
            Seen::Invalidations { keys: keys.len() }
        }
        Delivery::KIND => {
            let message = Delivery::decode(body).map_err(malformed)?;
            let Delivery { id, delivery, priority, payload } = message;
            Seen::Message { id, delivery, priority, value: number_in(payload)? }
        }
        LockState::KIND => {
            let LockState { holders, waiters, .. } = LockState::decode(body).map_err(malformed)?;
            Seen::Lock { holders, waiters }
        }
        LockPast::KIND => {
            let history = LockPast::decode(body).map_err(malformed)?;
            Seen::History { rows: Rows::read(history.told, history.rows).map_err(malformed)?.len() }
        }
        LockNotice::KIND => {
            Seen::Notice { waiters: LockNotice::decode(body).map_err(malformed)?.waiters }
        }
        CacheLines::KIND => {
            Seen::Values { mark: CacheLines::decode(body).map_err(malformed)?.mark }
        }
        CacheState::KIND => {
            Seen::KeyState { is_owned: CacheState::decode(body).map_err(malformed)?.owned_ms > 0 }
        }
        QueueRows::KIND => Seen::Results,
        CachePolicies::KIND => Seen::Page { cursor: 0 },
        CacheRows::KIND => {
            Seen::Page { cursor: CacheRows::decode(body).map_err(malformed)?.cursor }
        }
        CacheChanges::KIND => {
            let changes = CacheChanges::decode(body).map_err(malformed)?;
            Seen::History { rows: read_changes(changes.rows).map_err(malformed)?.len() }
        }
        LockRows::KIND => Seen::Page { cursor: LockRows::decode(body).map_err(malformed)?.cursor },
        Error::KIND => {
            let error = Error::decode(body).map_err(malformed)?;
            Seen::Refused(Code::from_number(error.code).ok_or("an unknown error code")?)
        }
        DetailedError::KIND => {
            let error = DetailedError::decode(body).map_err(malformed)?;
            detail = Detail::decode(error.detail).map_err(malformed)?;
            if detail.is_none() {
                return Err("an error with a detail has none".into());
            }
            Seen::Refused(Code::from_number(error.code).ok_or("an unknown error code")?)
        }
        other => return Err(format!("an unexpected answer of kind {other:?}")),
    };
    Ok((seen, detail))
}

/// Checks the padding of a value or payload, and returns the number at its start.
fn number_in(bytes: &[u8]) -> Result<u64, String> {
    let (value, rest) = bytes.split_first_chunk().ok_or("a value is cut short")?;
    let whole = rest.iter().all(|byte| *byte == value[0]);
    if whole { Ok(u64::from_le_bytes(*value)) } else { Err("a value is mangled".into()) }
}
