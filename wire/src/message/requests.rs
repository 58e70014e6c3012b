//! The requests that a client sends to a node.

#[cfg(doc)]
use super::TopologyPush;
use super::replies::*;
use crate::choices::{
    Eviction, Expect, HistoryReport, HoldStep, LockFilter, LockMode, NearCacheMode, OnFull,
    ReleaseScope, WriteBackAction,
};
use crate::code::Code;
use crate::error::WireError;
use crate::header::Kind;
use crate::limits::{
    CACHE_ROWS_MAX, CACHE_TTL_MS_MAX, DELAY_MS_MAX, HOLD_MS_MAX, INVALIDATION_WAIT_MS_MAX,
    LABEL_BYTES_MAX, LEASE_MS_MAX, LOCK_ROWS_MAX, LOCK_VALUE_BYTES_MAX, NAME_BYTES_MAX,
    NOTE_BYTES_MAX, NOTIFICATIONS_UNREAD_MAX, PARTITIONS_MAX, POLICY_BYTES_MAX,
    RECEIVE_MESSAGES_MAX, SCHEDULE_BYTES_MAX, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, WAIT_MS_MAX,
};
use crate::queues::{
    self as rows, Action, Fill, Missed, PolicyAction, QueueReport, Settlement, SubQueue,
    SubscriptionAction,
};
use crate::request::{call, id};
use crate::schema::declare::requests;
use crate::schema::layout::Field;
use alloc::vec::Vec;

// The requests in `queues.rs`, `cache.rs` and `admin.rs` follow these.
super::cache::requests_first! {[
    /// A request that concerns the connection itself.
    Connection ConnectionRequest<'a> {
        /// Starts a connection. It must be the first frame that the connecting side sends. Answered
        /// with [`Welcome`].
        0x01 Hello<'a> "open connection": level 1 -> Welcome {
            /// The id of the cluster that the client expects; all zero = any cluster.
            cluster: id = id(0x10),
            /// The client's id: the session id that its calls will carry, or all zero.
            client: id = id(0x40),
            /// The index of the engine, within the node, that should serve this connection.
            engine: u32 = 3,
            /// The lowest protocol version that the client supports.
            version_min: u8 = 1,
            /// The highest protocol version that the client supports.
            version_max: u8 = 2,
            /// The client's name: UTF-8, at most 64 bytes. `probe` and `admin` mark an operator's
            /// connection.
            name: bytes = b"worker-7",
            /// A token or a JWT, in UTF-8; empty = use the connection's client certificate, if any.
            /// Send credentials only over TLS.
            credentials: bytes = b"",
        }

        /// Keeps a session alive. Send it to each engine that the client uses. Other frames of the
        /// session also count as heartbeats. Answered with [`Alive`].
        0x02 Heartbeat "send heartbeat": level 1 -> Alive {
            /// The session id.
            session: id = id(0x40),
        }

        /// Requests the topology: the nodes, and each shard's replicas and leader. Answered with
        /// [`TopologyReply`].
        0x03 Topology "get topology": level 1 -> TopologyReply {
            /// The placement epoch that the client knows; 0 = none.
            known: u64 = 0x0102_0304_0506_0708,
        }

        /// Subscribes to the topology. The node sends the current state and then each change as
        /// [`TopologyPush`] notifications, which carry this request's id. The subscription ends
        /// with the connection, or with an error on the same id. Answered with [`Watching`].
        0x05 Watch "watch topology": level 1 -> Watching {
            /// The cursor of the last notification that the client read, on any connection; 0 =
            /// none.
            cursor: u64 = 0x0a0b_0c0d_0000_0007,
            /// The maximum number of unread notifications. At this limit, the node sends no more
            /// until the client acknowledges some.
            credit: u32 in (1..=NOTIFICATIONS_UNREAD_MAX) = 8,
        }

        /// Acknowledges a subscription's notifications up to a cursor, which returns their credit.
        /// A subscription is ended if the client reads nothing for
        /// [`crate::limits::NOTIFICATION_READ_MS_MAX`] while more notifications are pending.
        /// Answered with [`Watching`].
        0x06 PushesRead "acknowledge notifications": level 1 -> Watching {
            /// The id of the request that created the subscription.
            subscription: u64 = 5,
            /// The cursor of the last notification that the client read.
            cursor: u64 = 0x0a0b_0c0d_0000_0009,
        }

        /// Declares that the client follows shard splits. Answered with [`ShardLayout`], which the
        /// node sends again with this request's id whenever the layout grows, before any reply that
        /// depends on the new layout.
        0x07 LayoutFollow "follow shard layout": level 1 -> ShardLayout {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }
    }

    /// A request that concerns a session in one shard.
    Session SessionRequest {
        /// Opens a session in one shard. It must precede the session's calls to that shard, and is
        /// idempotent. Answered with [`Done`], whose token is 0.
        0x10 SessionOpen "open session": level 1 -> Done {
            /// The session id: 128 random bits. Never reuse an id after the session has ended in
            /// any shard.
            session: session = id(0x40),
            /// The session's time to live (TTL) after its last heartbeat, in milliseconds.
            ttl_ms: u32 in (SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX) = 10_000,
        }

        /// Ends a session in one shard. Its locks are released, its waiting calls are cancelled,
        /// and its messages in flight return to their queues. Answered with [`Done`].
        0x11 SessionClose "close session": level 1, gives_back -> Done {
            /// The session id.
            session: session = id(0x40),
        }

        /// Cancels another waiting call of the same session immediately. That call fails with
        /// `sequence-stale`. The request has no effect if the call is not waiting. Answered with
        /// [`Done`], whose token is 0.
        0x12 CallCancel "cancel call": level 6, gives_back -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(21, 19),
            /// The sequence number of the waiting call.
            waits: u64 = 20,
        }

        /// Renews an *owner*: another session, or a lease, on whose behalf a gateway makes calls.
        /// Every call that names an owner also renews it, or fails with `owner-unknown` if it does
        /// not exist. The header selects the shard. Answered with [`Done`], whose token is the
        /// owner's TTL in milliseconds.
        0x13 OwnerRenew "renew session": level 15 -> Done {
            /// The identity of this call, in the gateway's own session.
            call: call = call(41, 40),
            /// The id of the session or lease.
            owner: session = id(0x20),
        }

        /// The log entry that a leader writes for a [`SessionOpen`] from an authenticated client. A
        /// client that sends it gets `bad-message`.
        0x1a SessionOpenFor "open session": level 16 -> Done {
            /// The session id.
            session: session = id(0x40),
            /// The session's TTL, as in [`SessionOpen`].
            ttl_ms: u32 in (SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX) = 10_000,
            /// The number of the principal that owns the session.
            principal: u32 in (1..=u32::MAX) = 2,
        }
    }

    /// A lock request.
    Lock LockRequest<'a> {
        /// Acquires a lock. Answered with [`Done`] once the lock is granted. The reply's token is
        /// the fencing token.
        0x20 LockAcquire<'a> "acquire lock": level 1, grants -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(5, 4),
            /// The maximum wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// The grant's lease, in milliseconds; 0 = the grant lasts as long as the session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// The mode: 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Exclusive,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Releases a lock. Answered with [`Done`], whose token is 0.
        0x21 LockRelease<'a> "release lock": level 1, gives_back -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(6, 5),
            /// The grant's fencing token.
            fence: u64 = 77,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Acquires a lock for one of the session's transactions. Transactions exclude each other,
        /// and locks are reentrant within a transaction. Answered with [`Done`] once the lock is
        /// granted; its token is the fencing token.
        0x22 LockAcquireIn<'a> "acquire lock in transaction": level 5, grants -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(16, 15),
            /// The transaction's number, which is unique within the session.
            transaction: u64 in (1..=u64::MAX) = 12,
            /// The transaction's start time by the client's clock, in milliseconds since the Unix
            /// epoch. The youngest transaction in a deadlock cycle is rejected. 0 = the transaction
            /// holds at most one lock, so it is in no cycle.
            begun_ms: u64 = 1_766_000_000_000,
            /// The maximum wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// The grant's lease, in milliseconds; 0 = the grant lasts as long as the session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// The maximum number of waiters ahead of this call. If there are more, the call fails
            /// with `waiters-full`.
            ahead_max: u32 = 100,
            /// The mode: 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Shared,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Converts a grant to another mode. An upgrade from shared to exclusive waits at the front
        /// of the wait queue until all other holders have released the lock. Only one upgrade may
        /// wait at a time. Answered with [`Done`], whose token is the grant's fencing token after
        /// the conversion.
        0x23 LockConvert<'a> "convert lock": level 5, grants -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(17, 16),
            /// The grant's fencing token.
            fence: u64 = 81,
            /// The maximum wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// The new mode: 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Exclusive,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Acquires a lock or semaphore permits, with a note that describes the caller. In other
        /// respects it behaves like [`LockAcquireIn`].
        0x24 LockAcquireFor<'a> "acquire lock": level 6, grants, apart -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(18, 17),
            /// The transaction's number, which is unique within the session.
            transaction: u64 in (1..=u64::MAX) = 13,
            /// The transaction's start time by the client's clock, in milliseconds since the Unix
            /// epoch. The youngest transaction in a deadlock cycle is rejected. 0 = the transaction
            /// holds at most one lock, so it is in no cycle.
            begun_ms: u64 = 0,
            /// The maximum wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// The grant's lease, in milliseconds; 0 = the grant lasts as long as the session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// The minimum hold time of an exclusive lock, in milliseconds from the grant. Nobody
            /// else is granted the lock during this time, even if it is released or the session
            /// ends. More than 12 h needs feature level 14.
            hold_min_ms: u32 in (0..=HOLD_MS_MAX) = 0,
            /// The maximum number of waiters ahead of this call. If there are more, the call fails
            /// with `waiters-full`.
            ahead_max: u32 = 100,
            /// The total number of permits of a semaphore. The most recent acquire sets this
            /// number.
            permits: u32 = 5,
            /// The number of semaphore permits requested, from 1 to `permits`.
            weight: u32 = 2,
            /// The mode: 1 = shared, 2 = exclusive, 3 = counted (semaphore permits).
            mode: LockMode = LockMode::Counted,
            /// The name of the lock or semaphore.
            name: name = b"jobs/{nightly}",
            /// A UTF-8 description of the caller and its purpose, shown when the lock is inspected.
            note: bytes in (0..=NOTE_BYTES_MAX) = b"web-3 4711 nightly",
        }

        /// Releases an exclusive lock and stores a value with it for later holders to read.
        /// Answered with [`Done`], whose token is 0.
        0x25 LockReleaseWith<'a> "release lock with a value": level 6, gives_back -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(19, 18),
            /// The grant's fencing token.
            fence: u64 = 82,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The value, which replaces any earlier one; empty = remove the value.
            value: bytes in (0..=LOCK_VALUE_BYTES_MAX) = b"up to 4711",
        }

        /// Reads the value stored with a lock, linearizably. Only an exclusive holder can change
        /// the value. Answered with [`Value`], whose version is the writer's fencing token, or 0 if
        /// there is no value.
        0x26 LockValue<'a> "read value of lock": level 6, reads -> Value {
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Applies a write only if a lock is held exclusively with the given fencing token. The
        /// write is a [`CachePut`], [`CacheDelete`], [`QueuePush`], [`QueueAck`] or [`QueueNack`],
        /// and its name must have the same `{tag}` as the lock's. Answered with [`Done`], as the
        /// write itself would be.
        0x27 LockGuarded<'a> "write under lock": level 6 -> Done {
            /// The identity of this call. The call fields of the enclosed write are ignored.
            call: call = call(20, 19),
            /// The fencing token with which the lock must be held.
            fence: u64 = 83,
            /// The message kind of the write.
            kind: u16 = 0x41,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The encoded body of the write.
            request: bytes = b"",
        }

        /// Reads a lock's holders and waiters, linearizably. Answered with [`LockState`].
        0x28 LockShow<'a> "show lock": level 6, reads -> LockState {
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Lists one page of a shard's locks, in no particular order. The header selects the shard.
        /// A lock or wait that exists throughout the listing appears exactly once. Answered with
        /// [`LockRows`].
        0x29 LockList<'a> "list locks": level 6, reads -> LockRows {
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 0x0000_0005_0000_0400,
            /// A filter: only the grants and waits of the session with this owner number; 0 = all.
            owner: u64 = 0,
            /// The maximum number of rows. A page with fewer rows, or none, is not necessarily the
            /// last.
            rows_max: u32 in (1..=LOCK_ROWS_MAX) = 256,
            /// The rows to list: 0 = each lock that is held or closed by a minimum hold time, 1 =
            /// those of them that have waiters, 2 = each waiting call.
            listed: LockFilter = LockFilter::Awaited,
            /// A filter: only locks whose names start with this prefix.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"jobs/",
        }

        /// Revokes a grant and admits the next waiter. While the former holder's session lives, a
        /// release or write with that fencing token fails with `taken`. From feature level 14 on,
        /// the request also ends a minimum hold time, and reopens a lock that is closed by one.
        /// Answered with [`Done`], whose token is the revoked fencing token.
        0x2a LockTake<'a> "revoke lock": level 6 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(22, 21),
            /// The fencing token of a grant that [`LockShow`] lists; 0 = the oldest grant.
            fence: u64 = 84,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The reason, in UTF-8, which is reported to the former holder.
            reason: bytes in (1..=NOTE_BYTES_MAX) = b"web-3 is being replaced",
        }

        /// Notifies a lock's holder as soon as others wait for the lock. The leader keeps the
        /// request until then, and writes nothing to the log. If the grant ends, the request fails
        /// as a release would: with `taken` and the reason, or with `not-holder`. Answered with
        /// [`LockNotice`].
        0x2b LockWatch<'a> "watch lock": level 7, reads, apart -> LockNotice {
            /// The session that holds the lock.
            session: session = id(0x40),
            /// The grant's fencing token.
            fence: u64 = 85,
            /// The number of waiters that triggers the notification; 4,294,967,295 = ignore
            /// waiters, and report only the end of the grant.
            waiters_min: u32 in (1..=u32::MAX) = 1,
            /// The maximum wait for something to report, in milliseconds; 0 = do not wait.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 30_000,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Transfers a grant from another session of the same application to the caller, without
        /// admitting any waiter in between. The grant gets a new fencing token and counts as 1
        /// acquire. Calls of the old session that use the old token then fail with `taken`.
        /// Answered with [`Done`], whose token is the new fencing token.
        0x2c LockResume<'a> "resume lock": level 7, grants -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(23, 22),
            /// The id of the session that holds the lock. This id is known only to that session's
            /// client.
            from: session = id(0x20),
            /// The grant's current fencing token.
            fence: u64 = 85,
            /// The transaction that takes over the grant, as in [`LockAcquireFor`].
            transaction: u64 in (1..=u64::MAX) = 14,
            /// The transaction's start time, as in [`LockAcquireFor`].
            begun_ms: u64 = 0,
            /// The new lease, in milliseconds from now; 0 = the grant lasts as long as the caller's
            /// session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// The name of the lock or semaphore.
            name: name = b"jobs/{nightly}",
            /// A UTF-8 description of the caller and its purpose, shown when the lock is inspected.
            note: bytes in (0..=NOTE_BYTES_MAX) = b"web-3 4807 nightly",
        }

        /// Releases an exclusive lock to a chosen waiter, ahead of the rest of the wait queue. If
        /// that waiter is not waiting, the caller keeps the lock. Answered with [`Done`], whose
        /// token is 0.
        0x2d LockHandOver<'a> "transfer lock": level 7 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(24, 23),
            /// The grant's fencing token.
            fence: u64 = 86,
            /// The recipient's owner number, which must be among the waiters that [`LockShow`]
            /// lists. If it has several waiting calls, the first is granted.
            to: u64 = 0x0123_4567_89ab_cdef,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Reads the recent history of a shard's locks. The history is what the current leader has
        /// in memory; no log entry waits for it to be recorded. The header selects the shard.
        /// Answered with [`LockPast`].
        0x2e LockJournal<'a> "read lock history": level 7, reads -> LockPast {
            /// The report: 0 = the history of one lock, 1 = the busiest locks, 2 = deadlocks, 3 =
            /// revocations.
            told: HistoryReport = HistoryReport::Lock,
            /// The lock's name if `told` is 0, otherwise empty.
            lock: bytes in (0..=NAME_BYTES_MAX) = b"jobs/{nightly}",
        }

        /// Acquires a lock on behalf of `owner`, which is another session or a lease. The grant
        /// belongs to `owner`. The wait, however, ends with this call or with the calling session.
        /// Answered with [`Done`], whose token is the fencing token.
        0x14 LockAcquireAs<'a> "acquire lock": level 15, grants, apart -> Done {
            /// The identity of this call, in the gateway's own session.
            call: call = call(42, 41),
            /// The id of the session or lease that will hold the lock.
            owner: session = id(0x20),
            /// The idempotency key, required if the call may wait. A call with the same owner and
            /// key takes over the earlier wait or grant. All zero = none.
            key: id = id(0x90),
            /// The key's origin: 0 = the gateway, 1 = the gateway's caller, who may retry at
            /// another gateway. With 1, a lease that has ended is not created again.
            is_callers_key: u8 in (0..=1) = 1,
            /// The TTL of the lease to create if the owner does not exist, in milliseconds; 0 =
            /// create none.
            ttl_ms: u32 in (0..=SESSION_TTL_MS_MAX) = 30_000,
            /// The time for which the waiter keeps its place in the wait queue after this call has
            /// ended, in milliseconds.
            keep_ms: u32 in (0..=WAIT_MS_MAX) = 10_000,
            /// The maximum wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The encoded body of a [`LockAcquireFor`] with the same name. Its call fields and its
            /// wait are ignored.
            request: bytes = b"",
        }

        /// Converts an owner's grant like [`LockConvert`]. Answered with [`Done`], whose token is
        /// the fencing token afterwards.
        0x15 LockConvertAs<'a> "convert lock": level 15, grants, apart -> Done {
            /// The identity of this call, in the gateway's own session.
            call: call = call(43, 42),
            /// The id of the session or lease that holds the lock.
            owner: session = id(0x20),
            /// The idempotency key, as in [`LockAcquireAs`].
            key: id = id(0x90),
            /// The grant's fencing token.
            fence: u64 = 81,
            /// The maximum wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// The new mode: 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Exclusive,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Releases an owner's grant. Answered with [`Done`], whose token is 0.
        0x16 LockReleaseAs<'a> "release lock": level 15, gives_back -> Done {
            /// The identity of this call, in the gateway's own session.
            call: call = call(44, 43),
            /// The id of the session or lease that holds the lock.
            owner: session = id(0x20),
            /// The grant's fencing token.
            fence: u64 = 82,
            /// The scope: 0 = one reentrant acquire, 1 = the whole grant, 2 = the whole grant and
            /// its owner.
            scope: ReleaseScope = ReleaseScope::Owner,
            /// The value flag: 1 = store `value` as [`LockReleaseWith`] does.
            stores: u8 in (0..=1) = 1,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The value to store.
            value: bytes in (0..=LOCK_VALUE_BYTES_MAX) = b"up to 4711",
        }

        /// Lists one page of an owner's grants, ordered by fencing token. The header selects the
        /// shard. Answered with [`LockRows`].
        0x17 LockListOwned "list locks of session": level 15, reads -> LockRows {
            /// The id of the session or lease.
            owner: session = id(0x20),
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 77,
        }

        /// Cancels the [`LockAcquireAs`] with this idempotency key, so that the key cannot be used
        /// again. This ends its wait, or its provisional grant: a grant that was made between two
        /// calls, and that no call has claimed yet. Answered with [`Done`], whose token is 0. If a
        /// call has already claimed the grant, the lock stays held, and the token is the grant's
        /// fencing token.
        0x1b LockCancelAs<'a> "cancel acquire": level 19 -> Done {
            /// The identity of this call, in the gateway's own session.
            call: call = call(45, 44),
            /// The id of the session or lease that the acquire named.
            owner: session = id(0x20),
            /// The acquire's idempotency key.
            key: id = id(0x90),
            /// The number of the acquire's transaction.
            transaction: u64 in (1..=u64::MAX) = 13,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }
    }
]}
