//! Every message between a client and a node.
//!
//! A request's `call` fields, present in all that change something, make it exactly-once
//! (Ongaro, Consensus: Bridging Theory and Practice, section 6.3):
//! `session` names the client, `sequence` counts the client's calls to one shard from 1, and every
//! call below `answered_below` has been answered, so that the group may forget its reply.
//! At most [`crate::limits::WINDOW_REPLIES_MAX`] calls are open at a time.
//!
//! Kinds below 0x80 are requests, from 0x80 replies and pushes (`push.rs`), from 0x100 messages between nodes
//! ([`crate::peer`]).

mod queues;

pub use crate::answer::*;
pub use crate::choices::{Back, Eviction, Expect, Listed, LockMode, OnFull, Sharing, Told};
use crate::code::Code;
use crate::declare::requests;
use crate::header::Kind;
use crate::layout::{Field, WireError};
use crate::limits::{
    COPIES_WAIT_MS_MAX, DELAY_MS_MAX, HOLD_MS_MAX, LABEL_BYTES_MAX, LEASE_MS_MAX, LINE_ROWS_MAX,
    LINE_TTL_MS_MAX, LOCK_ROWS_MAX, LOCK_VALUE_BYTES_MAX, NAME_BYTES_MAX, NOTE_BYTES_MAX,
    PARTITIONS_MAX, PUSHES_UNREAD_MAX, RECEIVE_MESSAGES_MAX, SCHEDULE_BYTES_MAX,
    SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, WAIT_MS_MAX,
};
pub use crate::push::TopologyPush;
use crate::queues::{self as rows, Action, Configuring, Fill, Missed, Settlement, Shown, Side};
use crate::request::{call, id};
use alloc::vec::Vec;

// What is asked of queues stands between the two lists: `message/queues.rs`.
queues::requests_around! {[
    /// What is asked of the connection itself.
    Connection ConnectionRequest<'a> {
        /// The first frame of a connection, from whoever opened it. Answered with [`Welcome`].
        0x01 Hello<'a> "greet": level 1 -> Welcome {
            /// The cluster that the client belongs to; all zero = whichever answers.
            cluster: id = id(0x10),
            /// The client's id: the session that its calls will carry, or all zero.
            client: id = id(0x40),
            /// The engine of the node that this connection wants.
            engine: u32 = 3,
            /// The lowest protocol version that the client speaks.
            version_min: u8 = 1,
            /// The highest protocol version that the client speaks.
            version_max: u8 = 2,
            /// A name for people to see in a list of connections, UTF-8, at most 64 bytes.
            name: bytes = b"worker-7",
            /// Opaque credentials; empty for now.
            credentials: bytes = b"",
        }

        /// A sign of life for a session, to each engine that the client uses. Any frame is one too.
        /// Answered with [`Alive`].
        0x02 Heartbeat "send heartbeat": level 1 -> Alive {
            /// The session.
            session: id = id(0x40),
        }

        /// Asks where everything is. Answered with [`TopologyReply`].
        0x03 Topology "ask for the topology": level 1 -> TopologyReply {
            /// The epoch that the client knows; 0 = none.
            known: u64 = 0x0102_0304_0506_0708,
        }

        /// Subscribes to where everything is: what there is now, and then what changes, as [`TopologyPush`] frames that
        /// carry the id of this request. Answered with [`Watching`]. It ends with the connection, or with an error on
        /// the same id.
        0x05 Watch "watch the topology": level 1 -> Watching {
            /// The cursor of the last push that was read, of whichever connection; 0 = none.
            cursor: u64 = 0x0a0b_0c0d_0000_0007,
            /// How many pushes may be unread; the node sends no more before it is told that some were read.
            credit: u32 in (1..=PUSHES_UNREAD_MAX) = 8,
        }

        /// Says how far the pushes of a subscription were read: there is room for as many more. Answered with
        /// [`Watching`]. Who reads nothing for [`crate::limits::PUSH_READ_MS_MAX`] while more waits is cut off.
        0x06 PushesRead "read pushes": level 1 -> Watching {
            /// The id of the request that subscribed.
            subscription: u64 = 5,
            /// The cursor of the last push that was read.
            cursor: u64 = 0x0a0b_0c0d_0000_0009,
        }
    }

    /// What is asked of a session in one shard.
    Session SessionRequest {
        /// Opens a session in one shard; must come before any other call to it. Opening it again is
        /// harmless. Answered with [`Done`], its token 0.
        0x10 SessionOpen "open session": level 1 -> Done {
            /// The session: 128 random bits, never used again once it ended anywhere.
            session: session = id(0x40),
            /// How long the session outlives its last sign of life, in milliseconds.
            ttl_ms: u32 in (SESSION_TTL_MS_MIN..=SESSION_TTL_MS_MAX) = 10_000,
        }

        /// Ends a session in one shard: its locks are released, its waiters leave, its messages
        /// in flight return to their queues. Answered with [`Done`].
        0x11 SessionClose "close session": level 1, gives_back -> Done {
            /// The session.
            session: session = id(0x40),
        }

        /// Ends the wait of another call of the session at once: that one is answered `sequence-stale`. Nothing happens if it
        /// does not wait, or waits no more. Answered with [`Done`], its token 0.
        0x12 CallCancel "cancel call": level 6, gives_back -> Done {
            /// What makes it exactly-once.
            call: call = call(21, 19),
            /// The number of the call that waits.
            waits: u64 = 20,
        }
    }

    /// What is asked of locks.
    Lock LockRequest<'a> {
        /// Acquires a lock. Answered with [`Done`], its token the fence, once it is granted.
        0x20 LockAcquire<'a> "acquire lock": level 1, grants -> Done {
            /// What makes it exactly-once.
            call: call = call(5, 4),
            /// How long to wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// How long the grant lasts, in milliseconds; 0 = as long as the session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Exclusive,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Releases a lock. Answered with [`Done`], its token 0.
        0x21 LockRelease<'a> "release lock": level 1, gives_back -> Done {
            /// What makes it exactly-once.
            call: call = call(6, 5),
            /// The fence that the grant gave.
            fence: u64 = 77,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Acquires a lock for a transaction of the session. Transactions exclude each other, and what one of them holds it
        /// is granted again. Answered with [`Done`], its token the fence, once it is granted.
        0x22 LockAcquireIn<'a> "acquire lock in transaction": level 5, grants -> Done {
            /// What makes it exactly-once.
            call: call = call(16, 15),
            /// The transaction: a number that the session uses for no other one.
            transaction: u64 in (1..=u64::MAX) = 12,
            /// When the transaction began, by the client's clock, in milliseconds since 1970: of those that wait for each
            /// other in a circle the youngest is refused. 0 = it holds one lock at most, and is in no circle.
            begun_ms: u64 = 1_766_000_000_000,
            /// How long to wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// How long the grant lasts, in milliseconds; 0 = as long as the session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// With more callers than that ahead of it, it does not wait.
            ahead_max: u32 = 100,
            /// 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Shared,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Changes how a lock is held. To have alone what it shares the holder waits ahead of the line until all others gave
        /// it back; only one may wait so. Answered with [`Done`], its token the grant's fence from now on.
        0x23 LockConvert<'a> "convert lock": level 5, grants -> Done {
            /// What makes it exactly-once.
            call: call = call(17, 16),
            /// The grant's fence.
            fence: u64 = 81,
            /// How long to wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// How the lock is to be held: 1 = shared, 2 = exclusive.
            mode: LockMode in (LockMode::Shared | LockMode::Exclusive) = LockMode::Exclusive,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Acquires a lock, or permits of a semaphore, and says what for. Otherwise as [`LockAcquireIn`].
        0x24 LockAcquireFor<'a> "acquire lock": level 6, grants, apart -> Done {
            /// What makes it exactly-once.
            call: call = call(18, 17),
            /// The transaction: a number that the session uses for no other one.
            transaction: u64 in (1..=u64::MAX) = 13,
            /// When the transaction began, by the client's clock, in milliseconds since 1970: of those that wait for each
            /// other in a circle the youngest is refused. 0 = it holds one lock at most, and is in no circle.
            begun_ms: u64 = 0,
            /// How long to wait, in milliseconds; 0 = try once.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 2_000,
            /// How long the grant lasts, in milliseconds; 0 = as long as the session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// For how long from its grant on nobody else gets an exclusive lock, even if it is released earlier or its
            /// session ends, in milliseconds. More than 12 hours need feature level 14.
            hold_min_ms: u32 in (0..=HOLD_MS_MAX) = 0,
            /// With more callers than that ahead of it, it does not wait.
            ahead_max: u32 = 100,
            /// Of a semaphore: how many permits there are. What the newest acquire says holds from then on.
            permits: u32 = 5,
            /// Of a semaphore: how many of them are asked for, at least 1 and at most `permits`.
            weight: u32 = 2,
            /// 1 = shared, 2 = exclusive, 3 = counted: permits of a semaphore.
            mode: LockMode = LockMode::Counted,
            /// The name of the lock or semaphore.
            name: name = b"jobs/{nightly}",
            /// Who asks and what for, for people to see: UTF-8.
            note: bytes in (0..=NOTE_BYTES_MAX) = b"web-3 4711 nightly",
        }

        /// Releases a lock that is held exclusively, and leaves a value with it: who holds it next reads that. Answered with
        /// [`Done`], its token 0.
        0x25 LockReleaseWith<'a> "release lock with a value": level 6, gives_back -> Done {
            /// What makes it exactly-once.
            call: call = call(19, 18),
            /// The fence that the grant gave.
            fence: u64 = 82,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The value, in place of the one before; none = the lock keeps none.
            value: bytes in (0..=LOCK_VALUE_BYTES_MAX) = b"up to 4711",
        }

        /// Reads the value that a lock keeps, linearizably. Only who holds the lock exclusively changes it. Answered with
        /// [`Value`], its version the fence of whoever wrote it; 0 = there is none.
        0x26 LockValue<'a> "read value of lock": level 6, reads -> Value {
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Writes something only while a lock is held exclusively under a fence: what a [`CachePut`], [`CacheDelete`],
        /// [`QueuePush`], [`QueueAck`] or [`QueueNack`] writes. Its name and the lock's have one `{tag}`. Answered with
        /// [`Done`], as that request is.
        0x27 LockGuarded<'a> "write under lock": level 6 -> Done {
            /// What makes it exactly-once; that of the write is not looked at.
            call: call = call(20, 19),
            /// The fence under which the lock is held.
            fence: u64 = 83,
            /// The kind of the write.
            kind: u16 = 0x41,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// The body of the write.
            request: bytes = b"",
        }

        /// Shows who holds a lock and who waits for it, linearizably. Answered with [`LockState`].
        0x28 LockShow<'a> "show lock": level 6, reads -> LockState {
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Lists a shard's locks, a page at a time, in no order that means something. The header names the shard. What is
        /// held or waits as long as the list takes stands in it once. Answered with [`LockRows`].
        0x29 LockList<'a> "list locks": level 6, reads -> LockRows {
            /// Where the page before ended; 0 = from the beginning.
            cursor: u64 = 0x0000_0005_0000_0400,
            /// Only what this owner holds or waits for: the number that stands for its session; 0 = whoever's.
            owner: u64 = 0,
            /// How many rows the page has at most. It may have fewer, or none, and not be the last.
            rows_max: u32 in (1..=LOCK_ROWS_MAX) = 256,
            /// 0 = each lock that is held or closed, 1 = those of them that somebody waits for, 2 = each call that waits for a
            /// lock.
            listed: Listed = Listed::Awaited,
            /// Only locks whose names begin so.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"jobs/",
        }

        /// Takes a lock away from whoever holds it; who is next in line is served. As long as the session lives that held it,
        /// a release or a write under that fence is refused with `taken`. Answered with [`Done`], its token the fence that was
        /// taken. From feature level 14 on it also ends a minimum hold time, and reopens a lock that one keeps closed.
        0x2a LockTake<'a> "take lock away": level 6 -> Done {
            /// What makes it exactly-once.
            call: call = call(22, 21),
            /// The fence of the grant, which is among those that [`LockShow`] shows; 0 = the oldest grant.
            fence: u64 = 84,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
            /// Why, for whoever held it: UTF-8.
            reason: bytes in (1..=NOTE_BYTES_MAX) = b"web-3 is being replaced",
        }

        /// Tells the holder of a lock that others wait for it, as soon as it is so. The leader keeps the request until then, and
        /// writes nothing. Answered with [`LockNotice`]. Once the lock is not held so any more, it is refused as a release would
        /// be: with `taken` and the reason, or with `not-holder`.
        0x2b LockWatch<'a> "watch lock": level 7, reads, apart -> LockNotice {
            /// The session that holds the lock.
            session: session = id(0x40),
            /// The fence that the grant gave.
            fence: u64 = 85,
            /// How many have to wait for that to be told; 4,294,967,295 = it is no matter how many do.
            waiters_min: u32 in (1..=u32::MAX) = 1,
            /// How long to wait for something to tell, in milliseconds; 0 = not at all.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 30_000,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Goes on with a lock that another session of the same owner holds, without letting anybody in between. The grant
        /// becomes the caller's, with a fence of its own, and stands for one acquire. The session that had it is told `taken`
        /// from then on, by whatever call names the old fence. Answered with [`Done`], its token the new fence.
        0x2c LockResume<'a> "resume lock": level 7, grants -> Done {
            /// What makes it exactly-once.
            call: call = call(23, 22),
            /// The session that holds the lock: only its owner knows that.
            from: session = id(0x20),
            /// The fence of the grant.
            fence: u64 = 85,
            /// The transaction that holds the lock from now on, as in [`LockAcquireFor`].
            transaction: u64 in (1..=u64::MAX) = 14,
            /// When the transaction began, as there.
            begun_ms: u64 = 0,
            /// How long the grant lasts from now on, in milliseconds; 0 = as long as the caller's session.
            lease_ms: u32 in (0..=LEASE_MS_MAX) = 30_000,
            /// The name of the lock or semaphore.
            name: name = b"jobs/{nightly}",
            /// Who goes on and what for, for people to see: UTF-8.
            note: bytes in (0..=NOTE_BYTES_MAX) = b"web-3 4807 nightly",
        }

        /// Releases a lock that is held exclusively to one of those who wait for it, ahead of the line. If that one does not wait,
        /// the lock is still held. Answered with [`Done`], its token 0.
        0x2d LockHandOver<'a> "hand lock over": level 7 -> Done {
            /// What makes it exactly-once.
            call: call = call(24, 23),
            /// The fence that the grant gave.
            fence: u64 = 86,
            /// Who is to get it: the number that stands for its session, among those who wait as [`LockShow`] shows them. Of its
            /// waits the first one counts.
            to: u64 = 0x0123_4567_89ab_cdef,
            /// The lock's name.
            name: name = b"jobs/{nightly}",
        }

        /// Reads what happened to a shard's locks lately, as far as the node that leads it remembers: no entry waits for that. The
        /// header names the shard. Answered with [`LockPast`].
        0x2e LockJournal<'a> "read journal of locks": level 7, reads -> LockPast {
            /// 0 = what happened to one lock, 1 = the busiest locks, 2 = deadlocks, 3 = locks that were taken away by force.
            told: Told = Told::Lock,
            /// The name of that one lock; else nothing.
            lock: bytes in (0..=NAME_BYTES_MAX) = b"jobs/{nightly}",
        }
    }
] [
    /// What is asked of cache lines.
    Cache CacheRequest<'a> {
        /// Reads a line, linearizably. Answered with [`Value`].
        0x40 CacheGet<'a> "get": level 1, reads -> Value {
            /// The line's key.
            key: name = b"user/1",
        }

        /// Writes a line. Answered with [`Done`], its token the new version.
        0x41 CachePut<'a> "put": level 1 -> Done {
            /// What makes it exactly-once.
            call: call = call(12, 12),
            /// With `expect` 2: the version that the line must have.
            version: u64 = 79,
            /// How long the line lives, in milliseconds; 0 = as its namespace says, or until it is replaced.
            ttl_ms: u32 in (0..=LINE_TTL_MS_MAX) = 60_000,
            /// 0 = whatever is there, 1 = nothing may be there, 2 = `version` must be there.
            expect: Expect = Expect::Version,
            /// The line's key.
            key: name = b"user/1",
            /// The value.
            value: value = b"Ada",
        }

        /// Deletes a line. Answered with [`Done`], its token the version that was deleted.
        0x42 CacheDelete<'a> "delete": level 1 -> Done {
            /// What makes it exactly-once.
            call: call = call(14, 13),
            /// With `expect` 2: the version that the line must have.
            version: u64 = 80,
            /// 0 = whatever is there, 2 = `version` must be there.
            expect: Expect in (Expect::Any | Expect::Version) = Expect::Version,
            /// The line's key.
            key: name = b"user/1",
        }

        /// Gives a line another time to live, and leaves its value. Answered with [`Done`], its token the new version.
        0x43 CacheTouch<'a> "touch": level 9 -> Done {
            /// What makes it exactly-once.
            call: call = call(25, 24),
            /// How long the line lives from now on, in milliseconds; 0 = until it is replaced.
            ttl_ms: u32 in (0..=LINE_TTL_MS_MAX) = 60_000,
            /// The line's key.
            key: name = b"user/1",
        }

        /// Adds to the whole number that a line has, written as decimal digits. A line that is not there counts as 0, and is made;
        /// one that is there keeps its time to live. Answered with [`Done`], its token the sum.
        0x44 CacheIncrement<'a> "increment": level 9 -> Done {
            /// What makes it exactly-once.
            call: call = call(26, 25),
            /// How much to add: a number from -2^63 on, in two's complement, as the sum is.
            by: u64 = 1,
            /// How long a line lives that is made, in milliseconds; 0 = as its namespace says, or until it is replaced.
            ttl_ms: u32 in (0..=LINE_TTL_MS_MAX) = 60_000,
            /// The line's key.
            key: name = b"visits/1",
        }

        /// Lists a shard's lines, a page at a time, in no order that means something. The header names the shard. What is there as
        /// long as the list takes stands in it once. Answered with [`CacheRows`].
        0x45 CacheList<'a> "list lines": level 9, reads -> CacheRows {
            /// Where the page before ended; 0 = from the beginning.
            cursor: u64 = 0x0000_0005_0000_0400,
            /// How many rows the page has at most. It may have fewer, or none, and not be the last.
            rows_max: u32 in (1..=LINE_ROWS_MAX) = 256,
            /// Only lines whose keys begin so.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"user/",
        }

        /// Tells what changed of a shard's lines, in order, from a cursor on: at once, or as soon as something did. The header names
        /// the shard. Answered with [`CacheChanges`]. What the node does not remember any more is refused as `changes-forgotten`,
        /// and never left out.
        0x46 CacheWatch<'a> "watch lines": level 9, reads, apart -> CacheChanges {
            /// Where the changes before ended, whoever told them; 0 = only say where they end now.
            cursor: u64 = 80,
            /// How long to wait for something to tell, in milliseconds; 0 = not at all.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 30_000,
            /// Only lines whose keys begin so.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"user/",
        }

        /// Appends to a line's value. A line that is not there is made; one that is there keeps its time to live. Answered with
        /// [`Done`], its token the new version.
        0x47 CacheAppend<'a> "append": level 11 -> Done {
            /// What makes it exactly-once.
            call: call = call(29, 28),
            /// The line's key.
            key: name = b"user/1",
            /// What is appended.
            value: value = b" Lovelace",
        }

        /// Reads a line, linearizably, for an agent that is to keep a copy of it. Answered with [`CacheCopy`].
        0x48 CacheFill<'a> "fill copy": level 8, reads -> CacheCopy {
            /// The agent, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The epoch of its copies.
            epoch: u64 in (1..=u64::MAX) = 3,
            /// The line's key.
            key: name = b"user/1",
        }

        /// An agent says how far it has dropped its copies of a shard's lines, and waits to be told which ones to drop next. Its
        /// copies are good only as long as it is answered in time. The header names the shard. Answered with [`CacheNews`].
        0x49 CacheFollow "follow copies": level 8, reads, apart -> CacheNews {
            /// Who keeps copies: a random id of its own.
            agent: session = id(0x60),
            /// Of all its copies of the shard. It raises that by one whenever it drops all of them. What is said of an earlier epoch
            /// does nothing.
            epoch: u64 in (1..=u64::MAX) = 3,
            /// The number of the last of the epoch's news that it has carried out; 0 = none.
            dropped: u64 = 17,
            /// How long to wait for something to tell, in milliseconds; 0 = not at all.
            wait_ms: u32 in (0..=COPIES_WAIT_MS_MAX) = 150,
        }

        /// Does nothing, unless a line is not as it is expected to be: then it is refused, and in a [`CacheBatch`] so are the others.
        /// Answered with [`Done`], its token the line's version, or 0 where there is none.
        0x4a CacheCheck<'a> "check": level 10 -> Done {
            /// What makes it exactly-once.
            call: call = call(27, 26),
            /// With `expect` 2: the version that the line must have.
            version: u64 = 80,
            /// 0 = whatever is there, 1 = nothing may be there, 2 = `version` must be there.
            expect: Expect = Expect::Version,
            /// The line's key.
            key: name = b"user/1",
        }

        /// Does several writes together, all of them or none: what a [`CachePut`], [`CacheDelete`], [`CacheTouch`], [`CacheIncrement`],
        /// [`CacheCheck`], [`QueuePush`], [`QueueSend`], [`QueueAck`] or [`QueueNack`] does, or one of them under a lock ([`LockGuarded`]). All their
        /// names have the batch's `{tag}`, and no two are of one line or of one message. Answered with [`Done`], its token 0. The
        /// detail of a refusal says which of them was refused.
        0x4b CacheBatch<'a> "write together": level 10 -> Done {
            /// What makes it exactly-once; those of the writes are not looked at.
            call: call = call(28, 27),
            /// A name with the tag that all of them have.
            name: name = b"cart/{7}",
            /// One to 64 writes, one behind the other: u16 kind, u32 length of its body, body.
            writes: bytes = b"",
        }

        /// Reads up to 64 lines of one `{tag}` as they were at one moment. Any replica answers that has come far enough; another
        /// one says who leads. Answered with [`CacheLines`].
        0x4c CacheRead<'a> "read": level 11, reads -> CacheLines {
            /// A version or a mark of the shard: the moment is not before that. 0 = linearizably, from the leader.
            at_least: u64 = 79,
            /// The first line's key.
            key: name = b"cart/{7}",
            /// The keys of the others, each behind its length, a u16.
            more: bytes = b"\x09\0total/{7}",
        }

        /// Writes a line as [`CachePut`] does. In a write-back namespace the agent owns it from then on, for two seconds: whoever
        /// else wants it is told `busy`, and the agent finds its key among its news. A line that is not given up in time is lost.
        /// Answered with [`Done`], its token the version under which the line is owned; 0 = it is written, and not owned.
        0x4d CacheOwn<'a> "put and own": level 11 -> Done {
            /// What makes it exactly-once.
            call: call = call(30, 29),
            /// The agent, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// With `expect` 2: the version that the line must have.
            version: u64 = 79,
            /// 0 = whatever is there, 1 = nothing may be there, 2 = `version` must be there.
            expect: Expect = Expect::Version,
            /// The line's key.
            key: name = b"visits/1",
            /// The value.
            value: value = b"1",
        }

        /// The owner of a line writes it back, or gives it up, or both. Answered with [`Done`], its token the version under which
        /// the line is owned from now on; 0 = it is not. It may be numbered apart: other calls of its session may wait for it.
        0x4e CacheWriteBack<'a> "write back": level 11, apart -> Done {
            /// What makes it exactly-once.
            call: call = call(31, 30),
            /// The version under which the line is owned.
            version: u64 = 80,
            /// 0 = give it up unchanged, 1 = write it and give it up, 2 = write it and keep it for two more seconds.
            back: Back = Back::Kept,
            /// The line's key.
            key: name = b"visits/1",
            /// The value; with `back` 0 it is not looked at.
            value: value = b"4711",
        }

        /// An agent tells a new leader that it has dropped all copies that earlier leaders gave it. Once all agents did, lines are
        /// written again. The header names the shard. Answered with [`Done`], its token 0.
        0x4f CacheAnnounce "announce agent": level 11, reads -> Done {
            /// The agent, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The new leader, as [`CacheNews`] named it.
            tenure: u64 = 6,
        }

        /// Sets the policy of a namespace in one shard. The header names the shard: send it to each. Answered with [`Done`], its
        /// token 0.
        0x70 CacheConfigure<'a> "configure namespace": level 11 -> Done {
            /// What makes it exactly-once.
            call: call = call(32, 31),
            /// What its lines may take of the shard's budget, in bytes; 0 = they share what is left.
            bytes_max: u64 = 1 << 20,
            /// How long a line lives that is written without a time to live, in milliseconds; 0 = until it is replaced.
            ttl_ms: u32 in (0..=LINE_TTL_MS_MAX) = 60_000,
            /// By how much longer at most, in milliseconds: lines that are written together do not end together.
            jitter_ms: u32 in (0..=LEASE_MS_MAX) = 5_000,
            /// 0 = write-through, 1 = write-back, 2 = no copies.
            sharing: Sharing = Sharing::WriteBack,
            /// Within its own budget: 0 = S3-FIFO, 1 = LRU.
            eviction: Eviction = Eviction::Lru,
            /// What stands before the first `/` of its keys.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"visits",
        }

        /// Lists the namespaces that have a policy in a shard. The header names the shard. Answered with [`CachePolicies`].
        0x71 CacheNamespaces "list namespaces": level 11, reads -> CachePolicies {
            /// Must be zero.
            reserved: u32 in (0..=0) = 0,
        }

        /// Shows who has a line, and what a write of it waits for. Nobody has to give it up for that. Answered with [`CacheState`].
        0x72 CacheShow<'a> "show line": level 11, reads -> CacheState {
            /// The line's key.
            key: name = b"user/1",
        }

        /// Sets the policy of a namespace as [`CacheConfigure`] does, and also what it does when it is full. [`CacheConfigure`] leaves
        /// that as it is. Answered with [`Done`], its token 0.
        0x74 CacheSetPolicy<'a> "set namespace policy": level 14 -> Done {
            /// What makes it exactly-once.
            call: call = call(33, 32),
            /// As in [`CacheConfigure`].
            bytes_max: u64 = 1 << 20,
            /// As in [`CacheConfigure`].
            ttl_ms: u32 in (0..=LINE_TTL_MS_MAX) = 60_000,
            /// As in [`CacheConfigure`].
            jitter_ms: u32 in (0..=LEASE_MS_MAX) = 5_000,
            /// As in [`CacheConfigure`].
            sharing: Sharing = Sharing::WriteThrough,
            /// As in [`CacheConfigure`].
            eviction: Eviction = Eviction::S3Fifo,
            /// 0 = evict, 1 = never evict: a write that would grow the namespace past its budget is refused as `state-full`.
            on_full: OnFull = OnFull::Refuse,
            /// The part of its keys before the first `/`.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"counters",
        }

        /// Lists the namespaces of a shard that never evict. Below level 14 there are none. The header names the shard. Answered
        /// with [`CachePolicies`].
        0x75 CacheNeverEvicting "list namespaces that never evict": level 11, reads -> CachePolicies {
            /// Must be zero.
            reserved: u32 in (0..=0) = 0,
        }

        /// Writes a value as [`CacheOwn`] does, but a key that exists keeps its TTL, also through the write-backs that follow. A key
        /// with at most four seconds left is not owned. Answered with [`Done`], its token as for [`CacheOwn`].
        0x76 CacheUpdate<'a> "update": level 14 -> Done {
            /// What makes it exactly-once.
            call: call = call(34, 33),
            /// The agent, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// With `expect` 2: the version that the key must have.
            version: u64 = 79,
            /// 0 = whatever is there, 1 = nothing may be there, 2 = `version` must be there.
            expect: Expect = Expect::Version,
            /// 0 = only write it, 1 = also own it where the namespace allows that.
            claims: u8 in (0..=1) = 1,
            /// The key.
            key: name = b"visits/1",
            /// The value.
            value: value = b"2",
        }
    }

    /// What is asked of the cluster.
    Admin AdminRequest<'a> {
        /// Asks a node for its state. Answered with [`StatusReply`].
        0x04 Status "ask for the status": level 1 -> StatusReply {
            /// Must be zero.
            reserved: u32 in (0..=0) = 0,
        }

        /// A node joins the cluster, or comes back with another data directory. Goes to the leader of the
        /// cluster's own group, whatever the header's shard; asked again it changes nothing. Answered with [`Done`].
        0x50 NodeAdd<'a> "add node": level 1 -> Done {
            /// The incarnation of its data directory.
            incarnation: id = id(0x80),
            /// Its id.
            node: u32 = 4,
            /// How many engines it has: as many as every node of the cluster.
            engines: u32 = 2,
            /// 0 = a node of this id must be new, 1 = it may take the place of one whose data directory is lost.
            replaces: u8 = 0,
            /// Where it is reached: UTF-8 "host:port".
            address: bytes = b"10.0.0.4:7400",
        }

        /// A node is to keep nothing any more: its replicas move to others, as far as there are any. Sent like
        /// [`NodeAdd`]. Answered with [`Done`] at once; who keeps what stands in each node's status.
        0x51 NodeDrain "drain node": level 1 -> Done {
            /// Its id.
            node: u32 = 4,
        }

        /// A node that was drained belongs to the cluster no more, and nobody speaks with it. Sent like [`NodeAdd`].
        /// Answered with [`Done`].
        0x52 NodeForget "forget node": level 1 -> Done {
            /// Its id.
            node: u32 = 4,
        }

        /// The leader of a group hands leadership over. Answered with [`Done`] once that is under way. Leadership goes
        /// back to where the placement prefers it, in time. Refused as `node-behind` if the replica is not heard or lacks
        /// too much, and as `busy` within a second of the leader's election or of the last hand-over.
        0x53 LeaderMove "move leader": level 1 -> Done {
            /// The group: 0 is the cluster's own, shard `s` is group `s + 1`.
            group: u32 = 3,
            /// The replica that is to lead.
            node: u32 = 2,
        }

        /// Asks the leader of a group for a snapshot of all that is committed now, to be read piece by piece. Answered with
        /// [`BackupReady`] once it is made; asked again for the same backup, by whichever connection, it is the same one.
        0x60 BackupBegin "begin backup": level 1 -> BackupReady {
            /// The backup: 16 random bytes, the same for all its groups.
            backup: id = id(0xb0),
            /// The group: 0 is the cluster's own, shard `s` is group `s + 1`.
            group: u32 = 3,
        }

        /// Asks for a piece of the snapshot that [`BackupBegin`] made, of the node that answered it. Answered with
        /// [`BackupPiece`]. The piece that ends the snapshot is given once: the node keeps the snapshot no longer.
        0x61 BackupRead "read backup": level 1 -> BackupPiece {
            /// The backup.
            backup: id = id(0xb0),
            /// The group.
            group: u32 = 3,
            /// Where the piece begins in the snapshot, in bytes.
            offset: u64 = 262_144,
        }
    }
]}
