//! The operations. Where one kind of request is the general form of an operation, its struct
//! serves as the operands.

use crate::cache::namespaces::{EvictionPolicy, Policy};
use crate::cache::redis::Epoch;
use crate::message::*;
use crate::{Call, Kind};

/// An operation, whichever kind of request asked for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
// With a tag byte of its own, a `match` need not compute the variant from an inner enum's tag.
#[repr(u8)]
pub enum Op<'a> {
    /// A request that concerns the connection itself.
    Connection(ConnectionRequest<'a>),
    /// A request that concerns the cluster.
    Admin(AdminRequest<'a>),
    /// A read of a shard, which is not logged.
    Read(Read<'a>),
    /// A change of a session.
    Session(SessionOp),
    /// A change of a lock.
    Lock(LockOp<'a>),
    /// A change of a queue.
    Queue(QueueOp<'a>),
    /// A change of the cache.
    Cache(CacheOp<'a>),
    /// Several writes, which are applied together or not at all.
    Batch(Batch<'a>),
    /// An enclosed request that is malformed, or that its envelope may not enclose. The envelope or
    /// its guard then has a flaw.
    Invalid(Encoded<'a>),
}

/// A request that is not decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Encoded<'a> {
    /// The request's kind.
    pub kind: Kind,
    /// The request's encoded body.
    pub body: &'a [u8],
}

/// The writes of an atomic batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Batch<'a> {
    /// A name with the hash tag that all writes must have.
    pub name: &'a [u8],
    pub(super) writes: &'a [u8],
}

/// A change of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the fields are described with the requests")]
pub enum SessionOp {
    /// Opens a session. Only a leader may name its principal.
    Open { session: [u8; 16], ttl_ms: u32, principal: Option<u32> },
    /// Ends a session.
    Close { session: [u8; 16] },
    /// Cancels the session's waiting call with this sequence number.
    Cancel { sequence: u64 },
    /// Does nothing but renew the envelope's owner, as every call with an owner does.
    RenewOwner,
}

/// A change of a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the fields are described with the requests")]
#[repr(u8)]
pub enum LockOp<'a> {
    /// Acquires a lock or permits.
    Acquire(LockAcquireFor<'a>),
    /// Cancels the owner's acquire that has the envelope's idempotency key.
    CancelAcquire { name: &'a [u8], transaction: u64 },
    /// Converts a grant to another mode.
    Convert(LockConvert<'a>),
    /// Releases a grant.
    Release(Release<'a>),
    /// Revokes another session's grant.
    Revoke(LockTake<'a>),
    /// Releases a lock to a chosen waiter.
    HandOver(LockHandOver<'a>),
    /// Takes a grant over from another session of the same application.
    Resume(LockResume<'a>),
}

/// The operands of a release.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release<'a> {
    /// The lock's name.
    pub name: &'a [u8],
    /// The grant's fencing token.
    pub fence: u64,
    /// The value to store with the lock, if it is to be replaced.
    pub value: Option<&'a [u8]>,
    /// The scope. Without an owner, it is one reentrant acquire.
    pub scope: ReleaseScope,
}

/// A change of a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum QueueOp<'a> {
    /// Appends one plain message.
    Push(QueuePush<'a>),
    /// Appends messages. A key keeps some of them together in one partition.
    Send(QueueSend<'a>, Option<SendKey<'a>>),
    /// Takes one plain message.
    Pop(QueuePop<'a>),
    /// Takes messages.
    Receive(QueueReceive<'a>),
    /// Acknowledges one delivery, which may be another session's.
    Ack(QueueAck<'a>),
    /// Gives one delivery back, which may be another session's.
    Nack(QueueNack<'a>),
    /// Ends or extends the session's own deliveries.
    Settle(QueueSettle<'a>),
    /// Removes, redrives, delays or reprioritizes messages.
    Change(QueueChange<'a>),
    /// Changes a topic's policy.
    Configure(QueueConfigure<'a>),
    /// Changes a subscription.
    Subscribe(QueueSubscribe<'a>),
    /// Changes a schedule.
    Schedule(QueueSchedule<'a>),
    /// Commits a reader's offset.
    Mark(QueueMark<'a>),
    /// Sets a namespace's quota.
    Quota(QueueQuota<'a>),
}

/// The deduplication ids of the messages that stay together, as in [`QueueSendKeyed`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SendKey<'a> {
    /// The prefix of the ids.
    pub prefix: &'a [u8],
    /// The id of the first of the messages.
    pub key: &'a [u8],
}

/// A change of the cache.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum CacheOp<'a> {
    /// Stores a value.
    Put(CachePut<'a>),
    /// Removes an entry.
    Delete(CacheDelete<'a>),
    /// Sets an entry's TTL.
    Touch(CacheTouch<'a>),
    /// Adds to a number.
    Increment(CacheIncrement<'a>),
    /// Appends to a value.
    Append(CacheAppend<'a>),
    /// Checks an entry's version, and changes nothing.
    Check(CacheCheck<'a>),
    /// Stores a value with the default TTL, and makes a near cache its owner.
    Own(CacheOwn<'a>),
    /// Stores a near cache's value, and keeps the entry's TTL.
    Update(CacheUpdate<'a>),
    /// Stores the value of an entry that a near cache owns.
    WriteBack(CacheWriteBack<'a>),
    /// Sets a namespace's policy.
    Configure(Configure<'a>),
    /// Applies a list of operations.
    Execute(Execute<'a>),
    /// Takes a step of a staged group of operations.
    Hold(CacheHold<'a>),
    /// Runs groups of steps.
    Commands(CacheCommands<'a>),
    /// Has the leader run groups of steps with scripts. It is never logged.
    Scripts(CacheScripts<'a>),
}

/// The operands of a change of a cache namespace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Configure<'a> {
    /// The call, whose principal is recorded as the setter of the budget.
    pub call: Call,
    /// The namespace.
    pub namespace: &'a [u8],
    /// The new policy.
    pub policy: Policy,
    /// The way in which the namespace makes room. With `None`, the request cannot express `Never`
    /// or `Auto`, and leaves them as they are.
    pub eviction: Option<EvictionPolicy>,
}

/// A list of cache operations, as in [`CacheExecute`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Execute<'a> {
    /// The encoded operations.
    pub ops: &'a [u8],
    /// The encoded conditions on values.
    pub conditions: &'a [u8],
    /// The epoch of the Redis databases' layout that the sender assumes, if it knows of layouts.
    pub epoch: Option<Epoch>,
    /// The sequence number of the call that must have been applied before; 0 = none.
    pub after: u64,
}

/// A read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the fields are described with the requests")]
#[repr(u8)]
pub enum Read<'a> {
    /// One cache entry.
    Entry { key: &'a [u8] },
    /// One cache entry, which a near cache wants to keep.
    Fill { fill: CacheFill<'a>, keeps_absence: bool },
    /// Several cache entries, from any replica that is recent enough.
    Entries(CacheRead<'a>),
    /// Several cache entries, with their TTLs.
    Fetch(Fetch<'a>),
    /// The results of steps that only read.
    Queries(CacheQueries<'a>),
    /// The readiness of collections for a blocked command.
    Ready(CacheAwait<'a>),
    /// The messages of channels.
    Channels(ChannelWatch),
    /// A page of cache keys.
    Keys(CacheList<'a>),
    /// The changes of cache keys.
    Changes(CacheWatch<'a>),
    /// The policies of all cache namespaces, or of those with one eviction policy.
    Namespaces { only: Option<EvictionPolicy> },
    /// The sizes of Redis databases.
    Usage { databases: u32 },
    /// A read of the leader's directory of near caches.
    Directory(DirectoryRead<'a>),
    /// The value that is stored with a lock.
    LockValue { name: &'a [u8] },
    /// A lock's holders and waiters.
    Lock { name: &'a [u8] },
    /// A page of locks.
    Locks(LockList<'a>),
    /// A page of one owner's grants.
    OwnedLocks(LockListOwned),
    /// The recent history of locks.
    LockHistory(LockJournal<'a>),
    /// A holder's notice of waiters, or of the end of its grant.
    LockNotice(LockWatch<'a>),
    /// A queue's state.
    Queue(QueueShow<'a>),
    /// A page of a queue's messages.
    Messages(QueuePeek<'a>),
    /// A page of queues.
    Queues(QueueList<'a>),
    /// A subscription's state.
    Subscription { name: &'a [u8] },
    /// A page of subscriptions.
    Subscriptions(SubscriptionList<'a>),
    /// A page of the shard's use of its resources.
    UsageList { cursor: u64 },
    /// The access policy, which the meta shard keeps.
    Policy,
}

/// The operands of a read of cache entries with their TTLs, as in [`CacheFetchIn`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetch<'a> {
    /// The first key.
    pub key: &'a [u8],
    /// The other keys, encoded.
    pub more: &'a [u8],
    /// The epoch of the Redis databases' layout that the sender assumes, if it knows of layouts.
    pub epoch: Option<Epoch>,
    /// The hold under which the keys are read; 0 = none.
    pub hold: u64,
}

/// A read that only a shard's leader can answer, because it knows the near caches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[allow(missing_docs, reason = "the fields are described with the requests")]
pub enum DirectoryRead<'a> {
    /// A near cache's poll for invalidations.
    Follow(CacheFollow),
    /// A near cache's registration with a new leader.
    Announce(CacheAnnounce),
    /// The state of an entry and of its copies.
    Show { key: &'a [u8] },
    /// The question whether an entry's owner has modified it.
    AskOwner { key: &'a [u8] },
    /// An owner's answer to that question.
    Report(CacheReport<'a>),
}

impl<'a> Read<'a> {
    /// The name that selects the shard, if the read has one.
    #[inline]
    pub fn name(&self) -> Option<&'a [u8]> {
        use DirectoryRead::{Announce, AskOwner, Follow, Report, Show};
        match *self {
            Read::Entry { key }
            | Read::Fill { fill: CacheFill { key, .. }, .. }
            | Read::Entries(CacheRead { key, .. })
            | Read::Fetch(Fetch { key, .. })
            | Read::Directory(Show { key } | AskOwner { key }) => Some(key),
            Read::Queries(CacheQueries { name, .. })
            | Read::Ready(CacheAwait { name, .. })
            | Read::LockValue { name }
            | Read::Lock { name }
            | Read::LockNotice(LockWatch { name, .. })
            | Read::Queue(QueueShow { name, .. })
            | Read::Messages(QueuePeek { name, .. })
            | Read::Subscription { name } => Some(name),
            Read::Keys(_)
            | Read::Changes(_)
            | Read::Channels(_)
            | Read::Namespaces { .. }
            | Read::Usage { .. }
            | Read::Directory(Follow(_) | Announce(_) | Report(_))
            | Read::Locks(_)
            | Read::OwnedLocks(_)
            | Read::LockHistory(_)
            | Read::Queues(_)
            | Read::Subscriptions(_)
            | Read::UsageList { .. }
            | Read::Policy => None,
        }
    }

    /// The key of a read of one cache entry. Empty for any other read.
    #[inline]
    pub fn key(&self) -> &'a [u8] {
        match *self {
            Read::Entry { key } | Read::Fill { fill: CacheFill { key, .. }, .. } => key,
            _ => &[],
        }
    }
}
