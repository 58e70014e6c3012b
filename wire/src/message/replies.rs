//! The replies that a node sends to clients.

use crate::cache::namespaces;
use crate::choices::{HistoryReport, LockMode, NearCacheMode};
use crate::error::WireError;
use crate::header::Kind;
use crate::locks::history;
#[cfg(doc)]
use crate::message::{CacheFollow, Heartbeat, Hello, LockJournal};
use crate::request::id;
use crate::schema::declare::messages;
use crate::schema::layout::Field;
use crate::{cache, locks};
use alloc::vec::Vec;

messages! { REPLIES:
    /// The reply to [`Hello`].
    0x81 Welcome {
        /// The cluster's id.
        cluster: id = id(0x10),
        /// This node's id.
        node: u32 = 2,
        /// The engine that serves this connection.
        engine: u32 = 3,
        /// The node's number of engines.
        engines: u32 = 4,
        /// The cluster's number of shards. While the shards are being doubled, it is still the
        /// number before the doubling.
        shards: u32 = 12,
        /// The placement epoch.
        epoch: u64 = 9,
        /// The maximum number of unanswered frames on this connection.
        credit_frames: u32 = 1024,
        /// The maximum total size of unanswered frames on this connection, in bytes.
        credit_bytes: u32 = 4_194_304,
        /// The negotiated protocol version.
        version: u8 = 1,
    }

    /// The reply to [`Heartbeat`].
    0x82 Alive<'a> {
        /// The shards in which the session is confirmed, each a little-endian u32. A shard is
        /// listed if this engine leads it, and its replicated state guarantees the session a full
        /// TTL from now. The client may extend the validity of its locks only in these shards.
        shards: bytes = &[0, 0, 0, 0, 11, 0, 0, 0],
    }

    /// The cluster's nodes, and each shard's replicas and leader. For the row format, see
    /// [`crate::topology`].
    0x83 TopologyReply<'a> {
        /// The placement epoch.
        epoch: u64 = 9,
        /// The cluster's id.
        cluster: id = id(0x10),
        /// The cluster's number of shards. While the shards are being doubled, it is still the
        /// number before the doubling.
        shards: u32 = 1,
        /// The nodes, one row each.
        nodes: bytes = b"\x02\0\0\0\x04\0\0\0\x0e\x00127.0.0.1:7001",
        /// The shards with their replicas and leaders, one row each.
        placement: bytes = b"\0\0\0\0\x02\0\0\0\x01\x02\0\0\0",
    }

    /// A node's status: the same JSON document as `GET /status`.
    0x84 StatusReply<'a> {
        /// The document, in UTF-8.
        json: bytes = b"{\"node\":2}",
    }

    /// The confirmation that a subscription is active.
    0x85 Watching {
        /// The cursor of the last notification sent, or the cursor from which the subscription
        /// resumes; 0 = the subscription starts with the full state.
        cursor: u64 = 0x0a0b_0c0d_0000_0007,
    }

    /// The cluster's shard layout. A name's shard is its hash modulo `base`, or modulo twice `base`
    /// if that result is below `split`.
    0x87 ShardLayout {
        /// The number of shards at the cluster's bootstrap or restore.
        birth: u32 = 3,
        /// The number of shards before the doubling in progress began. If no doubling is in
        /// progress, the total number of shards.
        base: u32 = 6,
        /// The number of shards split so far while the count doubles from `base`. The cluster has
        /// `base + split` shards.
        split: u32 = 2,
    }

    /// An error. With a request's id, it is the reply to that request. With request id 0, it
    /// concerns the connection, which is then closed.
    0x8f Error<'a> {
        /// The error number: see [`crate::Code`].
        code: u16 = 7,
        /// The suggested delay before a retry, in milliseconds; 0 = no suggestion.
        retry_ms: u32 = 50,
        /// The node to send the request to instead; 0 = unknown.
        node: u32 = 3,
        /// The engine to use on that node.
        engine: u32 = 1,
        /// A human-readable UTF-8 description of the object, the cause and the remedy.
        text: bytes = b"node 3 leads shard 4",
    }

    /// An [`Error`] with a machine-readable detail about the state that caused it. It is sent only
    /// on connections with protocol version 2 or higher, and only if there is a detail.
    0x8e DetailedError<'a> {
        /// The error number: see [`crate::Code`].
        code: u16 = 41,
        /// The suggested delay before a retry, in milliseconds; 0 = no suggestion.
        retry_ms: u32 = 0,
        /// The node to send the request to instead; 0 = unknown.
        node: u32 = 0,
        /// The engine to use on that node.
        engine: u32 = 0,
        /// A human-readable UTF-8 description of the object, the cause and the remedy.
        text: bytes = b"the line has another version",
        /// The encoded detail: see [`crate::Detail`].
        detail: bytes = b"\x01\x50\0\0\0\0\0\0\0",
    }

    /// The reply to a successful call that changes state.
    0x90 Done {
        /// The call's result, such as a fencing token, a message id or an entry's version; 0 =
        /// none.
        token: u64 = 0x1122_3344_5566_7788,
        /// The shard's applied log index at the time of the reply.
        index: u64 = 0xffff_ffff_ffff_fffe,
    }

    /// The state of a lock at one point in time. For the row format, see [`crate::locks`].
    0xa8 LockState<'a> {
        /// The number of holders; 0 = the lock is free.
        holders: u32 = 1,
        /// The number of waiters.
        waiters: u32 = 1,
        /// The total number of permits of a semaphore; 0 = this is a lock.
        permits: u32 = 0,
        /// The number of permits in use.
        taken: u32 = 0,
        /// The remaining minimum hold time of a lock that has no holder, in milliseconds. It cannot
        /// be acquired until then.
        closed_ms: u64 = 0,
        /// The value stored with the lock.
        value: bytes = b"",
        /// The holders, one row each, oldest grant first. A long list is truncated.
        held: bytes = &locks::example_party(1),
        /// The wait queue, one row per waiter, next waiter first. A long list is truncated.
        line: bytes = &locks::example_party(0),
    }

    /// One page of a shard's locks. For the row format, see [`crate::locks`].
    0xa9 LockRows<'a> {
        /// The cursor of the next page; 0 = this is the last page.
        cursor: u64 = 0x0000_0005_0000_0800,
        /// The restart flag: 1 = the leader has changed since the previous page, so the listing
        /// restarts with this page and repeats earlier rows.
        anew: u8 = 0,
        /// The locks, one row each.
        rows: bytes = &locks::example_row(),
    }

    /// A notification to a lock's holder about its waiters.
    0xab LockNotice {
        /// The number of waiters, excluding the holder itself; 0 = the wait ended with nothing to
        /// report.
        waiters: u32 = 2,
        /// The time for which the next waiter has waited, in milliseconds; 0 = unknown.
        since_ms: u64 = 1_500,
        /// The mode that the next waiter requests.
        mode: LockMode = LockMode::Exclusive,
    }

    /// The recent history of a shard's locks. For the row format, see [`crate::locks::history`].
    0xae LockPast<'a> {
        /// The report that the rows belong to, as in [`LockJournal`].
        told: HistoryReport = HistoryReport::Lock,
        /// The time that the history covers, in milliseconds; 0 = nothing has been recorded yet.
        reaches_ms: u64 = 7_200_000,
        /// The rows, newest first.
        rows: bytes = &history::example(),
    }

    /// A message delivered to the consumer that popped it.
    0xb1 Delivery<'a> {
        /// The message's id.
        id: u64 = 78,
        /// The delivery number: the count of the message's deliveries, including this one.
        delivery: u32 = 1,
        /// The message's priority.
        priority: u8 = 9,
        /// The message's payload.
        payload: bytes = b"hello",
    }

    /// The rows of a reply to a queue request. The request determines their type, and
    /// `docs/reference/protocol-queues.md` gives their formats.
    0xb4 QueueRows<'a> {
        /// The cursor of the next page, if the result has pages.
        cursor: u64 = 0,
        /// The rows, concatenated.
        rows: bytes = &crate::queues::example_receipt(),
    }

    /// The value of a cache entry or a lock.
    0xc0 Value<'a> {
        /// The entry's version, or the fencing token with which the lock's value was written.
        version: u64 = 79,
        /// The value.
        value: bytes = b"Ada",
    }

    /// One page of a shard's cache entries. For the row format, see [`crate::cache`].
    0xc5 CacheRows<'a> {
        /// The cursor of the next page; 0 = this is the last page.
        cursor: u64 = 0x0000_0005_0000_0800,
        /// The restart flag: 1 = the leader has changed since the previous page, so the listing
        /// restarts with this page and repeats earlier rows.
        anew: u8 = 0,
        /// The entries, one row each.
        rows: bytes = &cache::example_row(),
    }

    /// Changes to a shard's cache entries. For the row format, see [`crate::cache`].
    0xc6 CacheChanges<'a> {
        /// The cursor to send with the next request.
        cursor: u64 = 82,
        /// The changes, one row each, oldest first. There may be none.
        rows: bytes = &cache::example_change(),
    }

    /// An entry for a near cache.
    0xc8 CacheCopy<'a> {
        /// The entry's version.
        version: u64 = 79,
        /// The maximum time for which the entry may be cached, in milliseconds from when the
        /// request was sent; 0 = do not cache it. An invalidation of this entry, or of all the near
        /// cache's entries from this shard, ends that time early.
        keep_ms: u64 = 60_000,
        /// The value.
        value: bytes = b"Ada",
    }

    /// Invalidations for a near cache, and a renewal of its lease. The near cache acknowledges them
    /// with its next [`CacheFollow`], and writes to these keys wait for that.
    0xc9 CacheNews<'a> {
        /// An identifier of the sender's leadership. When it changes, all cached entries from this
        /// shard are invalid.
        tenure: u64 = 5,
        /// The lease, in milliseconds from when the request was sent. When it expires, all cached
        /// entries from this shard are invalid.
        lease_ms: u32 = 500,
        /// The sequence number of the last invalidation in this reply. If the reply has none, the
        /// previous sequence number is repeated.
        last: u64 = 18,
        /// The invalidated keys, each preceded by its length as a u16. The near cache's own id
        /// among them asks it for a `CacheReport`, which it need not send.
        keys: bytes = b"\x06\0user/1",
    }

    /// Cache entries read at a single point in time. For the row format, see [`crate::cache`].
    0xcc CacheLines<'a> {
        /// The watermark of the read. A replica that has reached this watermark has applied all
        /// writes that preceded the read.
        mark: u64 = 83,
        /// The entries, one row per key in request order: u64 version (0 = no entry), u32 value
        /// length, value.
        rows: bytes = b"\x4f\0\0\0\0\0\0\0\x03\0\0\0Ada",
    }

    /// The confirmation that a shard's snapshot is ready. The node keeps the snapshot while it is
    /// being read.
    0xe0 BackupReady {
        /// The last log index that the snapshot includes.
        index: u64 = 120_034,
        /// The term of the log entry at that index.
        term: u64 = 5,
        /// The snapshot's size, in bytes.
        total: u64 = 300_000,
        /// The cluster's cache budget per shard, in bytes.
        cache_bytes_max: u64 = 64 << 20,
    }

    /// A chunk of a shard's snapshot.
    0xe1 BackupPiece<'a> {
        /// The chunk's offset in the snapshot, in bytes.
        offset: u64 = 262_144,
        /// The data from that offset: as much as fits, and at least 1 byte.
        bytes: bytes = b"abc",
    }

    /// The namespaces that have a policy in a shard.
    0xf1 CachePolicies<'a> {
        /// The namespaces, one row each: u64 budget, u32 TTL, u32 jitter, u8 sharing, u8 eviction,
        /// u64 bytes used of the budget, u64 hits, u64 misses, u16 name length, name.
        rows: bytes = &namespaces::example_row(),
    }

    /// The state of a cache entry, as its shard's leader sees it.
    0xf2 CacheState {
        /// The entry's version; 0 = the shard has no such entry.
        version: u64 = 79,
        /// The remaining TTL, in milliseconds; 0 = no expiry.
        left_ms: u64 = 58_500,
        /// The remaining ownership lease, in milliseconds; 0 = the entry has no owner.
        owned_ms: u64 = 0,
        /// The public number of the owner, or of one near cache that holds the entry; 0 = none.
        agent: u64 = 0x0123_4567_89ab_cdef,
        /// The time for which a write has waited for invalidations to be acknowledged, in
        /// milliseconds; 0 = no write is waiting.
        waited_ms: u64 = 2,
        /// The maximum remaining time for which writes wait for the previous leader's lease
        /// holders, in milliseconds.
        closed_ms: u64 = 0,
        /// The number of near caches that hold the entry.
        copies: u32 = 3,
        /// The write-hot flag: 1 = the entry is not cacheable, because it has recently been written
        /// more often than fetched.
        restless: u8 = 0,
        /// The near cache mode of the entry's namespace.
        sharing: NearCacheMode = NearCacheMode::WriteThrough,
    }

    /// The policy of principals and roles.
    0xd4 AuthPolicy<'a> {
        /// The encoded policy.
        policy: bytes = b"\x01\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    }

    /// The cluster's settings, layout, node profiles and wanted placement.
    0xd7 ClusterState<'a> {
        /// The encoded state.
        state: bytes = b"\x07\0\0\0\0\0\0\0",
    }

    /// The cost of a change to the cluster.
    0xdb ClusterCost<'a> {
        /// The reason for a refusal, a u32 count of warnings, and the warnings, each text as a u16
        /// length and UTF-8. Then a u32 count of nodes, each with a u32 id and u64 needed memory,
        /// free memory, needed disk and free disk.
        cost: bytes = &[0; 10],
    }

    /// The nodes of a zone.
    0xda ZoneMembers<'a> {
        /// The node ids, a u32 each.
        nodes: bytes = b"\x04\0\0\0\x05\0\0\0",
    }

    /// A connection's principal.
    0xd6 AuthIdentity<'a> {
        /// The principal's number: 0 = anonymous, 1 = the initial admin.
        principal: u32 = 1,
        /// The time at which the credential expires, in milliseconds since the Unix epoch; 0 =
        /// never.
        expires_unix_ms: u64 = 0,
        /// The principal's name, in UTF-8.
        name: bytes = b"admin",
        /// A policy with only this principal and its roles, and without tokens.
        policy: bytes = b"\x01\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
    }
}
