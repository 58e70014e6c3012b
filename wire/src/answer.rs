//! What a node answers.

use crate::choices::{LockMode, Sharing, Told};
use crate::declare::messages;
use crate::header::Kind;
use crate::layout::{Field, WireError};
#[cfg(doc)]
use crate::message::{CacheFollow, Heartbeat, Hello, LockJournal};
use crate::request::id;
use crate::{lines, locks, namespaces, past};
use alloc::vec::Vec;

messages! { ANSWERS:
    /// The answer to [`Hello`].
    0x81 Welcome {
        /// The cluster's id.
        cluster: id = id(0x10),
        /// This node's id.
        node: u32 = 2,
        /// The engine that this connection speaks to from now on.
        engine: u32 = 3,
        /// How many engines the node has.
        engines: u32 = 4,
        /// How many shards the cluster has.
        shards: u32 = 12,
        /// The placement epoch.
        epoch: u64 = 9,
        /// How many frames may be unanswered on this connection.
        credit_frames: u32 = 1024,
        /// How many bytes may be unanswered on this connection.
        credit_bytes: u32 = 4_194_304,
        /// The protocol version that both speak from now on.
        version: u8 = 1,
    }

    /// The answer to [`Heartbeat`].
    0x82 Alive<'a> {
        /// The shards that this engine leads and whose state gives the session a whole time to
        /// live from now on, each a little-endian u32. Only their guards move on in the client.
        shards: bytes = &[0, 0, 0, 0, 11, 0, 0, 0],
    }

    /// Where everything is. The rows are read with [`crate::topology`].
    0x83 TopologyReply<'a> {
        /// The placement epoch.
        epoch: u64 = 9,
        /// The cluster's id.
        cluster: id = id(0x10),
        /// How many shards the cluster has.
        shards: u32 = 1,
        /// The nodes, one row after the other.
        nodes: bytes = b"\x02\0\0\0\x04\0\0\0\x0e\x00127.0.0.1:7001",
        /// The shards' replicas and leaders, one row after the other.
        placement: bytes = b"\0\0\0\0\x02\0\0\0\x01\x02\0\0\0",
    }

    /// A node's state: the same JSON document as `GET /status`.
    0x84 StatusReply<'a> {
        /// UTF-8 JSON.
        json: bytes = b"{\"node\":2}",
    }

    /// A subscription stands.
    0x85 Watching {
        /// The cursor of the newest push that was sent to it, or from which it goes on; 0 = it begins anew.
        cursor: u64 = 0x0a0b_0c0d_0000_0007,
    }

    /// Something went wrong. On a request's id it answers that request; on request id 0 it is
    /// about the connection, which closes after it.
    0x8f Error<'a> {
        /// What happened, by number: [`crate::Code`].
        code: u16 = 7,
        /// When to try again, in milliseconds; 0 = no advice.
        retry_ms: u32 = 50,
        /// The node to go to instead; 0 = not known.
        node: u32 = 3,
        /// The engine of that node.
        engine: u32 = 1,
        /// What happened, to what, and what to do: UTF-8 for people.
        text: bytes = b"node 3 leads shard 4",
    }

    /// [`Error`] with a detail for programs: how things stood that the request was refused for. Only on connections of
    /// protocol version 2, and only with a detail.
    0x8e DetailedError<'a> {
        /// What happened, by number: [`crate::Code`].
        code: u16 = 41,
        /// When to try again, in milliseconds; 0 = no advice.
        retry_ms: u32 = 0,
        /// The node to go to instead; 0 = not known.
        node: u32 = 0,
        /// The engine of that node.
        engine: u32 = 0,
        /// What happened, to what, and what to do: UTF-8 for people.
        text: bytes = b"the line has another version",
        /// A detail: read with [`crate::Detail`].
        detail: bytes = b"\x01\x50\0\0\0\0\0\0\0",
    }

    /// The answer to a call that changed something.
    0x90 Done {
        /// What the call made: a lock's fence, a pushed message's id, a line's version; 0 = nothing.
        token: u64 = 0x1122_3344_5566_7788,
        /// The index up to which the shard's log was applied when this was answered.
        index: u64 = 0xffff_ffff_ffff_fffe,
    }

    /// A lock as it is at one moment. The rows are read with [`crate::locks`].
    0xa8 LockState<'a> {
        /// How many hold it; 0 = it is free.
        holders: u32 = 1,
        /// How many wait for it.
        waiters: u32 = 1,
        /// Of a semaphore: how many permits it has; 0 = it is a lock.
        permits: u32 = 0,
        /// How many of them are taken.
        taken: u32 = 0,
        /// For how long nobody is granted it although nobody holds it, in milliseconds.
        closed_ms: u64 = 0,
        /// The value that it keeps.
        value: bytes = b"",
        /// Who holds it, the oldest grant first, one row after the other: as many as are shown.
        held: bytes = &locks::example_party(1),
        /// Who waits for it, the next one first: as many as are shown.
        line: bytes = &locks::example_party(0),
    }

    /// Some of a shard's locks. The rows are read with [`crate::locks`].
    0xa9 LockRows<'a> {
        /// Where the next page begins; 0 = this was the last.
        cursor: u64 = 0x0000_0005_0000_0800,
        /// 1 = another node leads since the page before, and the list begins anew with this one: what stood in earlier pages
        /// comes again.
        anew: u8 = 0,
        /// The locks, one row after the other.
        rows: bytes = &locks::example_row(),
    }

    /// What the holder of a lock is told.
    0xab LockNotice {
        /// How many wait for the lock, beside the holder itself; 0 = nothing came up in the time to wait.
        waiters: u32 = 2,
        /// For how long the next of them has waited, in milliseconds; 0 = not known.
        since_ms: u64 = 1_500,
        /// How that one wants to hold it.
        mode: LockMode = LockMode::Exclusive,
    }

    /// What happened to locks lately. The rows are read with [`crate::past`].
    0xae LockPast<'a> {
        /// What is told: as in [`LockJournal`].
        told: Told = Told::Lock,
        /// How far back it goes, in milliseconds; 0 = nothing was noted yet.
        reaches_ms: u64 = 7_200_000,
        /// One row after the other, the last that happened first.
        rows: bytes = &past::example(),
    }

    /// A message, on its way to whoever popped it.
    0xb1 Delivery<'a> {
        /// The message's id.
        id: u64 = 78,
        /// How many times it has been delivered, this time included.
        delivery: u32 = 1,
        /// Its priority.
        priority: u8 = 9,
        /// The message.
        payload: bytes = b"hello",
    }

    /// Rows of queues. The request says which; `docs/reference/protocol-queues.md` draws them.
    0xb4 QueueRows<'a> {
        /// Of what comes in pages: where the next one begins.
        cursor: u64 = 0,
        /// One row after the other.
        rows: bytes = &crate::queues::example_receipt(),
    }

    /// The value of a line or a lock.
    0xc0 Value<'a> {
        /// The line's version; of a lock's value the fence under which it was written.
        version: u64 = 79,
        /// The value.
        value: bytes = b"Ada",
    }

    /// Some of a shard's lines. The rows are read with [`crate::lines`].
    0xc5 CacheRows<'a> {
        /// Where the next page begins; 0 = this was the last.
        cursor: u64 = 0x0000_0005_0000_0800,
        /// 1 = another node leads since the page before, and the list begins anew with this one: what stood in earlier pages
        /// comes again.
        anew: u8 = 0,
        /// The lines, one row after the other.
        rows: bytes = &lines::example_row(),
    }

    /// What changed of a shard's lines. The rows are read with [`crate::lines`].
    0xc6 CacheChanges<'a> {
        /// Where the next changes begin.
        cursor: u64 = 82,
        /// The changes, one row after the other, the first one first; perhaps none.
        rows: bytes = &lines::example_change(),
    }

    /// A line, for an agent that is to keep a copy of it.
    0xc8 CacheCopy<'a> {
        /// The line's version.
        version: u64 = 79,
        /// For how long the copy may be used, in milliseconds from when the line was asked for; 0 = it is not to be kept. It is void
        /// earlier if the agent's copies are, or if it is told to drop this one.
        keep_ms: u64 = 60_000,
        /// The value.
        value: bytes = b"Ada",
    }

    /// Which copies an agent has to drop. It says so with its next [`CacheFollow`]: whoever writes such a line waits for that.
    0xc9 CacheNews<'a> {
        /// Stands for the leader that tells it. If it is another one than before, all copies of the shard are void.
        tenure: u64 = 5,
        /// For how long its copies are good, in milliseconds from when it sent the request. Then all of them are void.
        lease_ms: u32 = 500,
        /// The number of the last of these news; that of before if there are none.
        last: u64 = 18,
        /// The keys of the lines, each behind its length, a u16.
        keys: bytes = b"\x06\0user/1",
    }

    /// Lines as they were at one moment. The rows are read with [`crate::lines`].
    0xcc CacheLines<'a> {
        /// Stands for that moment: a replica that has come so far knows all that was written before it.
        mark: u64 = 83,
        /// One row for each key, in their order: u64 version, which is 0 where there is no line; u32 length of the value; value.
        rows: bytes = b"\x4f\0\0\0\0\0\0\0\x03\0\0\0Ada",
    }

    /// A group's snapshot is there, and is kept as long as it is read.
    0xe0 BackupReady {
        /// The index of the group's log that it stands for.
        index: u64 = 120_034,
        /// The term of the entry at that index.
        term: u64 = 5,
        /// Its size, in bytes.
        total: u64 = 300_000,
        /// What the cache lines of one shard may take in this cluster, in bytes.
        cache_bytes_max: u64 = 64 << 20,
    }

    /// A piece of a group's snapshot.
    0xe1 BackupPiece<'a> {
        /// Where it begins in the snapshot, in bytes.
        offset: u64 = 262_144,
        /// As much from there as fits, at least a byte.
        bytes: bytes = b"abc",
    }

    /// The namespaces that have a policy in a shard. The rows are read with [`crate::namespaces`].
    0xf1 CachePolicies<'a> {
        /// One row after the other: u64 budget, u32 time to live, u32 jitter, u8 sharing, u8 eviction, u64 bytes taken of the
        /// budget, u64 hits, u64 misses, u16 length of the name, name.
        rows: bytes = &namespaces::example_row(),
    }

    /// How things stand with a line, as the leader of its shard knows.
    0xf2 CacheState {
        /// The line's version; 0 = the shard has no such line.
        version: u64 = 79,
        /// When its time to live is over, in milliseconds from now; 0 = it has none.
        left_ms: u64 = 58_500,
        /// When the lease of its owner is over, in milliseconds from now; 0 = nobody owns it.
        owned_ms: u64 = 0,
        /// Stands for its owner, or for one of those who have a copy; 0 = nobody.
        agent: u64 = 0x0123_4567_89ab_cdef,
        /// For how long a write has waited for its copies to be dropped, in milliseconds; 0 = none waits.
        waited_ms: u64 = 2,
        /// For how much longer writes wait at most for agents of the leader before, in milliseconds.
        closed_ms: u64 = 0,
        /// How many agents have a copy.
        copies: u32 = 3,
        /// 1 = no copy is given out, since it was written more often than asked for lately.
        restless: u8 = 0,
        /// What its namespace lets agents do.
        sharing: Sharing = Sharing::WriteThrough,
    }
}
