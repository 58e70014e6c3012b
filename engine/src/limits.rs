//! Named constants for all of the engine's limits.

use crate::entry::ENTRY_HEADER_BYTES;

/// The maximum payload of a log entry, in bytes. It fits any client request body, or a batch of
/// session renewals.
pub const ENTRY_PAYLOAD_BYTES_MAX: usize = wire::limits::FRAME_BYTES_MAX;
/// The maximum size of a run's entry, in bytes.
pub const RUN_BYTES_MAX: usize = 8 << 10;
/// The largest request body that joins a run, in bytes. A larger one gets an entry of its own.
pub const RUN_BODY_BYTES_MAX: usize = 1 << 10;
/// The maximum size of one group's uncommitted entries, in bytes. Beyond it, the leader answers
/// `Busy`.
pub const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;
/// The additional uncommitted bytes reserved for a leader's internal entries: renewals, ticks and
/// membership changes.
pub const UNCOMMITTED_INTERNAL_BYTES_MAX: usize = 1 << 20;
/// The maximum number of requests that wait in a group's leader to be proposed. Beyond it, the
/// leader answers `Busy`.
pub const STAGED_MAX: usize = 4096;
/// The maximum total size of the requests that wait in a group's leader to be proposed, in bytes.
pub const STAGED_BYTES_MAX: usize = 4 << 20;
/// The number of requests that may wait in a leader beyond `STAGED_MAX`. This extra room is only
/// for requests that free resources: release, ack, nack, close.
pub const STAGED_RESERVED: usize = 256;
/// The maximum number of acquires that wait in a leader to share the commit of another write.
pub const LINGERING_MAX: usize = 64;
/// The bytes of log that a group keeps in memory for followers that lag a little. A follower that
/// lags further gets a snapshot. The log is trimmed to this size in steps, so it may be about 6 %
/// larger.
pub const LOG_KEPT_BYTES_MAX: usize = 1 << 20;
/// The maximum bytes of log that a leader keeps in memory while a responsive follower catches up,
/// unless the state is larger.
pub const LOG_PINNED_BYTES_MAX: usize = 64 << 20;
/// The value to which a small memory budget may lower [`LOG_PINNED_BYTES_MAX`]. A follower that
/// keeps up can lag by the uncommitted entries and those in flight, and must not need a snapshot
/// for that.
pub const LOG_PINNED_BYTES_MIN: usize = UNCOMMITTED_BYTES_MAX + IN_FLIGHT_BYTES_MAX;
/// The maximum bytes of log that a node keeps in memory for a split, however much memory it has.
pub const LOG_FORKED_BYTES_MAX: usize = 512 << 20;
/// The maximum bytes of entries in one frame from the parent of a split to its child.
pub const FEED_BYTES_MAX: usize = 2 << 20;
/// The maximum bytes of log entries by which a split's child shard may lag behind its parent, and
/// still count as ready to take over its names. The child applies those entries while writes are
/// paused, so this limits the pause.
pub const FEED_READY_BYTES_MAX: usize = 4 << 20;
/// The maximum bytes of entries that were sent to one follower and are not acknowledged yet.
pub const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// The maximum bytes of entries in one message to a follower.
pub const APPEND_BYTES_MAX: usize = 1 << 20;
/// The maximum size of the snapshot piece in one message, in bytes.
pub const SNAPSHOT_PIECE_BYTES_MAX: usize = 256 << 10;
/// The maximum bytes of a snapshot that were sent to one follower and are not acknowledged yet.
pub const SNAPSHOT_IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// The maximum number of voters in a group.
pub const VOTERS_MAX: usize = 9;
/// The maximum number of members in a group, counting voters and learners.
pub const MEMBERS_MAX: usize = 16;
/// The default time between two checks in which the replicas of a shard compare their state.
pub const CHECK_EVERY: crate::time::Duration = crate::time::Duration::from_secs(600);
/// The maximum number of entries by which a learner may lag when it is promoted.
pub const LEARNER_LAG_ENTRIES_MAX: u64 = 256;
/// The idle timeout of snapshots, in milliseconds. After this time, a leader drops an unused
/// snapshot, and a follower abandons a stalled snapshot transfer.
pub const SNAPSHOT_IDLE_MS_MAX: u64 = 10_000;
/// The maximum number of rows that one slice of snapshot work visits, restores or frees. A slice
/// runs between two event loop iterations and delays requests, and each row costs a few CPU cache
/// misses.
pub const SLICE_ROWS_MAX: usize = 128;
/// The maximum number of bytes that one slice of snapshot work writes or reads. The slice's last
/// row may exceed the limit.
pub const SLICE_BYTES_MAX: usize = 64 << 10;
/// The maximum number of snapshot bytes per thread that may be waiting to be written to disk. Above
/// this limit, snapshot creation pauses.
pub const SNAPSHOT_UNWRITTEN_BYTES_MAX: u64 = 4 << 20;
/// The time for which a backup's snapshot is kept without being read, in milliseconds.
pub const BACKUP_IDLE_MS_MAX: u64 = 10_000;
/// The maximum number of backup snapshots that an engine keeps in memory at a time.
pub const BACKUPS_MAX: usize = 1;
/// The maximum size of a WAL batch, in bytes.
pub const WAL_BATCH_BYTES_MAX: usize = 16 << 20;
/// A connection's credit in frames: the maximum number of its requests that may be unanswered.
pub const CREDIT_FRAMES: u32 = 1024;
/// A connection's credit in bytes: the maximum total size of its unanswered requests.
pub const CREDIT_BYTES: u32 = 4 << 20;
/// The maximum number of near caches that hold entries of one shard.
pub const NEAR_CACHES_MAX: usize = 4096;
/// The maximum number of one shard's entries in all near caches together.
pub const NEAR_CACHE_ENTRIES_TOTAL_MAX: usize = 1 << 20;
/// The maximum number of one shard's entries in one near cache. When a near cache goes away, the
/// leader stops tracking all of its entries in one loop iteration, so this bounds that work.
pub const NEAR_CACHE_ENTRIES_MAX: usize = 1 << 16;
/// The time for which a near cache's entries stay valid after it polls the leader for
/// invalidations, in milliseconds. If a near cache dies, a write to a key that it has cached waits
/// little longer than this.
pub const NEAR_CACHE_LEASE_MS: u32 = 500;
/// The period that one `NEAR_CACHE_LEASE` entry covers, in milliseconds. The entry records that
/// near caches may hold leases until that period ends.
pub const NEAR_CACHE_HORIZON_MS: u32 = 30_000;
/// The maximum number of near caches that the log lists as lease holders. If there are more, none
/// is listed. A new leader then does not know which near caches to wait for, and waits until all
/// earlier leases have expired.
pub const LEASE_HOLDERS_MAX: usize = 2048;
/// The maximum number of one shard's cache entries that near caches own. Beyond it, a near cache
/// gets no ownership and sends its writes to the shard.
pub const OWNED_ENTRIES_MAX: usize = 1 << 16;
/// The maximum number of entries whose ownership the leader is asking one near cache to give up at
/// a time. At the limit, a request for another entry owned by that near cache must retry.
pub const OWNED_RECALLS_MAX: usize = 128;
/// The maximum number of cache namespaces that have a policy.
pub const NAMESPACES_MAX: usize = 128;
/// The maximum number of namespaces that a shard lists for the cache or for queues, with those that
/// only have a total.
pub const NAMESPACE_ROWS_MAX: usize = 250;
/// The maximum total size of the keys in one update to a near cache, in bytes.
pub const NEAR_CACHE_UPDATE_BYTES_MAX: usize = 64 << 10;
/// The size of one page of listed or changed cache entries, in bytes. A single larger entry may
/// exceed it.
pub const CACHE_LIST_BYTES_MAX: usize = 256 << 10;
/// The maximum number of cache entries or changes that one read scans.
pub const CACHE_SCANNED_MAX: usize = 1024;
/// The number of slots that one page of a script's `KEYS` inspects.
pub const SCRIPT_SCANNED_MAX: u32 = 16_384;
/// The maximum number of multi-entry cache reads that a group answers in one iteration. Further
/// ones must retry.
pub const CACHE_SCANS_TURN_MAX: usize = 64;
/// The size of a replica's history of recent cache changes, in bytes.
pub const CACHE_CHANGES_BYTES_MAX: usize = 2 << 20;
/// The limit on the total size of the keys in one eviction entry, in bytes. The last key may exceed
/// it.
pub const EVICTED_KEYS_BYTES_MAX: usize = 32 << 10;
/// The maximum number of cache writes in one batch.
pub const BATCH_WRITES_MAX: usize = 64;
/// The maximum number of status requests that wait in one engine at a time.
pub const STATUS_WAITERS_MAX: usize = 64;
/// The maximum number of topology subscriptions in one engine.
pub const SUBSCRIPTIONS_MAX: usize = 1024;
/// The maximum number of topology subscriptions of one connection.
pub const SUBSCRIPTIONS_CLIENT_MAX: usize = 16;
/// The number of frames beyond `CREDIT_FRAMES` that are reserved for requests that free resources:
/// release, ack, nack, close.
pub const CREDIT_FRAMES_RESERVED: u32 = 64;
/// The bytes beyond `CREDIT_BYTES` that are reserved for requests that free resources.
pub const CREDIT_BYTES_RESERVED: u32 = 64 << 10;
/// The maximum size of the value in a reply that counts as small, in bytes. Small replies are never
/// deferred when a client's output buffer is full. Flow control limits a connection's outstanding
/// requests, which bounds the total size of its small replies.
pub const ANSWER_SMALL_BYTES_MAX: usize = 4 << 10;
/// The maximum size of an error with its text and detail, in bytes. No reply to an acquire is
/// longer.
pub const REFUSAL_BYTES_MAX: usize =
    wire::limits::ERROR_TEXT_BYTES_MAX + wire::limits::DETAIL_BYTES_MAX + 128;
/// Once one loop iteration has produced this many bytes of replies to a client, further large
/// replies to that client are deferred.
pub const ANSWERS_CLIENT_BYTES_MAX: usize = 1 << 20;
/// The limit on the total size of large replies to all clients of an engine in one iteration, in
/// bytes. The last reply may exceed it.
pub const ANSWERS_TURN_BYTES_MAX: usize = 4 << 20;
/// The size of a client's output buffer, in bytes, beyond which large replies are deferred until
/// the buffer has drained to half this size.
pub const CLIENT_FULL_BYTES: usize = 4 << 20;
/// The lower limit that replaces [`CLIENT_FULL_BYTES`] while the total size of all clients' output
/// buffers is over half of the thread's output limit.
pub const CLIENT_FULL_BYTES_CROWDED: usize = 256 << 10;
/// The size of a client's output buffer beyond which the client is disconnected, in bytes. Only a
/// client that exceeds its flow-control credit and does not read its replies reaches this limit.
pub const CLIENT_OUTBOX_BYTES_MAX: usize = 32 << 20;
/// The maximum size of a peer's output buffer, in bytes. Further messages to the peer are dropped,
/// which looks like network loss.
pub const PEER_OUTBOX_BYTES_MAX: usize = 32 << 20;
/// The maximum number of timers that one log entry fires, in a group whose feature level is below
/// [`Level::BOUNDED_WORK`](crate::level::Level::BOUNDED_WORK).
pub const TIMERS_PER_ENTRY_MAX: usize = 256;
/// The maximum number of steps that applying one log entry spends on due timers and on work left
/// over from earlier entries, from feature level 3 on. A step fires a timer, releases a lock,
/// requeues a message, grants a lock, or ends a wait.
pub const STEPS_PER_ENTRY_MAX: u32 = 256;
/// The maximum number of steps that a tick entry spends on due timers and unfinished work. A tick
/// entry does nothing else.
pub const STEPS_PER_TICK_MAX: u32 = 1024;
/// The maximum number of steps that one timer takes. Later entries continue the remaining work.
pub const STEPS_PER_TIMER_MAX: u32 = 64;
/// The maximum number of steps that an entry spends on its own request. Later entries continue the
/// remaining work.
pub const STEPS_PER_CALL_MAX: u32 = 256;
/// The maximum number of lock holders that one entry visits in its search for a deadlock cycle.
pub const CYCLE_VISITS_MAX: u32 = 1024;
/// The maximum number of unfinished jobs, such as releasing an ended session's locks, that applying
/// one log entry continues. Each job gets an equal share of the entry's step budget.
pub const UNFINISHED_AT_ONCE: usize = 16;
/// The maximum number of live sessions in one group.
pub const SESSIONS_MAX: usize = 100_000;
/// The maximum number of ended sessions that a group remembers, so that none is opened twice. It
/// applies while the group's feature level is below 3.
pub const SESSIONS_ENDED_MAX: usize = 4096;
/// The maximum number of sessions in one group, including those that ended within the last
/// [`SESSION_ENDED_MS`](wire::limits::SESSION_ENDED_MS). At the limit, no new session is opened.
pub const SESSIONS_REMEMBERED_MAX: usize = 500_000;
/// The maximum number of leases in one shard. A lease owns locks and deliveries for a caller that
/// has no session.
pub const LEASES_MAX: usize = 1_000_000;
/// The maximum number of idempotency records in one shard. Each takes about 32 bytes.
pub const IDEMPOTENCY_RECORDS_MAX: usize = 8_000_000;
/// The maximum number of wait calls that one group remembers, including those that have finished. A
/// wait call is a call that may block, and that is numbered separately from its session's other
/// calls.
pub const WAIT_CALLS_MAX: usize = 4_000_000;
/// The maximum number of waiting calls of one transaction in one group.
pub const TRANSACTION_WAITS_MAX: usize = 256;
/// The default limit on the number of waiters on one lock or queue.
pub const WAITERS_MAX: usize = 65_536;
/// The maximum number of nodes in a cluster.
pub const NODES_MAX: usize = 1024;
/// The maximum number of engines on a node.
pub const ENGINES_MAX: u32 = 256;
/// The maximum number of non-voting replicas of a shard. A zone has at most one.
pub const OBSERVERS_MAX: usize = 6;
/// The smallest cache budget of one shard, in bytes.
pub const CACHE_BYTES_MIN: u64 = 1 << 20;
/// The largest cache budget of one shard, in bytes.
pub const CACHE_BYTES_MAX: u64 = 1 << 40;
pub use wire::cluster::CACHE_MEMORY_PERCENT_MAX;
/// The default limit on the number of lock grants plus waiting acquires in one group.
pub const GRANTS_MAX: usize = 4_000_000;
/// The default limit on the number of locks in one group.
pub const LOCKS_MAX: usize = 1_000_000;
/// The highest allowed value of the cluster setting that overrides [`LOCKS_MAX`]. [`GRANTS_MAX`]
/// rises in proportion.
pub const LOCKS_SETTING_MAX: usize = 16_000_000;
/// The highest allowed value of the cluster setting that overrides [`QUEUES_MAX`].
pub const QUEUES_SETTING_MAX: usize = 1_000_000;
/// The highest allowed value of the cluster setting that overrides [`WAITERS_MAX`].
pub const WAITERS_SETTING_MAX: usize = 1_000_000;
/// The maximum number of table slots that a leader scans at a time for rows that the shard no
/// longer owns after a split.
pub const SPLIT_SLOTS_MAX: usize = 4096;
/// The limit on the total size of the names in one `SPLIT_DROP` entry, in bytes. The last name may
/// exceed it.
pub const SPLIT_DROP_BYTES_MAX: usize = 32 << 10;
/// The maximum number of holders, and also of waiters, that one read of a lock lists.
pub const LOCK_PARTIES_SHOWN_MAX: usize = 64;
/// The number of most recently revoked grants that a session remembers.
pub const REVOKED_GRANTS_REMEMBERED_MAX: usize = 16;
/// The maximum number of pending watches of locks or cache entries in one group.
pub const WATCHES_MAX: usize = 65_536;
/// The maximum number of pending watches of one connection.
pub const WATCHES_CLIENT_MAX: usize = 8_192;
/// The maximum number of watches that a leader checks in one iteration.
pub const WATCHES_TURN_MAX: usize = 1024;
/// The maximum number of lock table slots that are scanned for one page of a listing.
pub const LOCK_LIST_SLOTS_MAX: u32 = 1024;
/// The size of one page of a lock listing, in bytes. Its last row may exceed the limit.
pub const LOCK_LIST_BYTES_MAX: usize = 64 << 10;
/// The number of ring buffers for a group's history of ended grants and waits. A lock's hash
/// selects the ring.
pub const LOCK_HISTORY_RINGS: usize = 32;
/// The number of rows in one ring buffer of the lock history.
pub const LOCK_HISTORY_ROWS: usize = 32;
/// The maximum number of locks in a report of a group's busiest locks.
pub const LOCK_BUSY_SHOWN_MAX: usize = 32;
/// The number of most recent deadlocks that a group records.
pub const LOCK_HISTORY_DEADLOCKS_MAX: usize = 16;
/// The number of most recent lock revocations that a group records.
pub const LOCK_HISTORY_REVOCATIONS_MAX: usize = 64;
/// The default limit on the number of plain queues in one group. Below feature level 14 each
/// partition of a topic counts as three queues.
pub const QUEUES_MAX: usize = 100_000;
/// The maximum number of topics of one namespace in a page of a shard's usage. Half are the
/// largest, and half are the fullest.
pub const USAGE_TOPICS_MAX: usize = 32;
/// The maximum number of tenants for each resource in one page of a shard's usage.
pub const USAGE_TENANTS_MAX: usize = 100;
/// The maximum number of topic partitions in one group.
pub const SHARD_PARTITIONS_MAX: usize = 200_000;
/// The maximum number of topic changes (creating, adding partitions or deleting) that one group
/// coordinates at a time.
pub const TOPIC_CHANGES_MAX: usize = 256;
/// The timeout for creating, growing or deleting a topic, in milliseconds. Such a change is a
/// two-phase commit: the partitions vote, and the client's retried call then commits it. The change
/// is aborted if it waits this long for a vote or for the retry.
pub const TOPIC_CHANGE_MS_MAX: u32 = 3_000;
/// The interval at which a partition asks whether it still belongs to its topic, in milliseconds.
pub const TOPIC_INQUIRY_MS: u32 = 1_000;
/// The interval, in milliseconds, that replaces `TOPIC_INQUIRY_MS` for an orphaned partition: one
/// that was removed from its topic but still has messages.
pub const ORPHAN_INQUIRY_MS: u32 = 10_000;
/// The maximum number of topics and partitions for which one entry sends cross-shard messages.
pub const TOPICS_PER_ENTRY_MAX: usize = 256;
/// After a topic gains partitions, each partition checks whether it has dead letters of a message
/// group that now belongs in another partition. This is the maximum number of groups that it
/// checks. With more groups, it assumes that the answer is yes.
pub const DEAD_GROUPS_SCANNED_MAX: usize = 4_096;
/// The maximum total size of one shard's queue messages, including overhead, in bytes. It applies
/// while the shard's feature level is below [`Level::TOPICS`](crate::level::Level::TOPICS).
pub const INLINE_BYTES_MAX: u64 = 2 << 30;
/// The maximum number of unused queue rows that a group keeps for reuse.
pub const QUEUES_SPARE_MAX: usize = 256;
/// Limits one queue's share of memory and disk. A queue refuses new messages once it uses this many
/// times the space that is still free in its shard's budget. So a single queue can fill 8/9 of the
/// budget.
pub const QUEUE_SHARE_OF_FREE: u64 = 8;
/// Like `QUEUE_SHARE_OF_FREE`, for deliveries: a queue stops delivering new messages once it uses
/// this many times the unused part of the memory budget.
pub const DELIVERY_SHARE_OF_FREE: u64 = 4 * QUEUE_SHARE_OF_FREE;
/// A queue ignores the memory budget for deliveries while fewer than this many messages are in
/// flight or waiting for a retry.
pub const QUEUE_IN_FLIGHT_MIN: u64 = 256;
/// Deliveries and their dead letters may add `1 / DELIVERED_PART` to the memory of a queue or a
/// tenant that has used its share.
pub const DELIVERED_PART: u64 = 16;
/// A session receives no more messages from a shard once it holds this many in-flight messages and
/// lock grants there, counted together.
pub const SESSION_IN_FLIGHT_MAX: usize = 16_384;
/// The maximum number of subscriptions that belong to one session in one shard.
pub const SESSION_SUBSCRIPTIONS_MAX: usize = 256;
/// The number of most recent failures that a message's history records.
pub const FAILURES_KEPT_MAX: usize = 8;
/// The maximum time for which a message may be kept beyond its retention period, in milliseconds.
pub const RETENTION_LATE_MS_MAX: u64 = 100;
/// The maximum number of retained messages that expire in one step.
pub const RETAINED_EXPIRED_STEP_MAX: usize = 8;
/// The maximum number of messages or message transitions that one call or read scans.
pub const MESSAGES_SCANNED_MAX: usize = 1024;
/// The maximum number of schedules that one read lists.
pub const QUEUE_ROWS_SHOWN_MAX: usize = 64;
/// The number of most recent message transitions that a replica remembers.
pub const TRANSITIONS_MAX: usize = 4096;
/// The maximum number of schedules in one group.
pub const SCHEDULES_MAX: usize = 10_000;
/// The maximum number of schedule firings that a leader proposes at a time.
pub const FIRINGS_AT_ONCE_MAX: usize = 16;
/// The delay beyond which a schedule's firing counts as missed, in milliseconds.
pub const TICK_LATE_MS_MAX: u64 = 2_000;
/// The size of a page of message bodies, in bytes. A page with a single body may be larger.
pub const PAGE_BYTES_MAX: u32 = 1 << 20;
/// The smallest size of a page of message bodies, in bytes.
pub const PAGE_BYTES_MIN: u32 = 256;
/// The maximum number of message bodies in one page.
pub const PAGE_BODIES_MAX: usize = 8192;
/// The maximum number of pages from which one reply takes message bodies.
pub const ANSWER_PAGES_MAX: usize = 8;
/// The maximum number of concurrent page writes of one replica. The same limit applies to page
/// reads, and half of it to fetches from other replicas.
pub const PAGES_AT_ONCE_MAX: usize = 8;
/// The number of bytes by which a replica's unsaved pages may exceed their memory budget before the
/// replica refuses new messages.
pub const PAGES_UNSAVED_BYTES_MAX: u64 = 32 << 20;
/// The maximum time that a reply waits for its pages, or a snapshot for its next page, in
/// milliseconds.
pub const PAGE_WAIT_MS_MAX: u32 = 2_000;
/// The maximum number of unacknowledged cross-shard messages in one group's outbox.
pub const OUTBOX_MESSAGES_MAX: usize = 1024;
/// The maximum size of one group's outbox, in bytes.
pub const OUTBOX_BYTES_MAX: usize = 1 << 20;
/// The maximum size of one cross-shard message, in bytes.
pub const OUTBOX_MESSAGE_BYTES_MAX: usize = 16 << 10;
/// The maximum number of cross-shard messages that are sent together and delivered by one entry.
pub const OUTBOX_BATCH_MAX: usize = 256;
/// The size of a batch of cross-shard messages, in bytes. The last message may exceed the limit.
pub const OUTBOX_BATCH_BYTES_MAX: usize = 64 << 10;
/// The maximum payload size of one cross-shard probe, in bytes.
pub const PROBE_BYTES_MAX: usize = 4 << 10;
/// The number of transactions in the longest cross-shard deadlock cycle that is detected. The waits
/// of a longer cycle end by timeout.
pub const CYCLE_MEMBERS_MAX: usize = 32;
/// The maximum number of probes that one search for a cross-shard deadlock causes.
pub const CYCLE_PROBES_MAX: u16 = 1024;
/// The maximum number of one lock's holders whose waits a deadlock search follows. If the lock has
/// more holders, the next search follows a different subset of them.
pub const CYCLE_HOLDERS_MAX: usize = 64;
/// The maximum number of deadlock searches that a leader starts in one iteration.
pub const CYCLE_SEARCHES_TURN_MAX: usize = 256;
/// The maximum number of suspected deadlock cycles that await confirmation in a leader.
pub const CYCLES_UNCONFIRMED_MAX: usize = 256;
/// The maximum number of reported lock waits that a leader stores for cross-shard deadlock
/// detection. All waits of a transaction are reported to the same shard's leader, so that a search
/// can look them up there.
pub const CYCLE_WAITS_MAX: usize = 65_536;
/// The maximum age of the evidence for a deadlock cycle, in milliseconds. Older evidence is not
/// used to abort a wait.
pub const CYCLE_AGE_MS_MAX: u32 = 1_000;
/// The maximum bytes that an engine's groups send to other groups in one loop iteration. Further
/// messages are dropped, as if the network had lost them.
pub const ENVELOPES_TURN_BYTES_MAX: usize = 2 << 20;
/// The maximum number of session ids in one renewal entry.
pub const RENEWALS_PER_ENTRY_MAX: usize = 4096;
/// A principal may send releases and renewals at this multiple of its request rate quota. It may
/// also retry at this multiple of each rate quota.
pub const QUOTA_RESERVE_FACTOR: u64 = 4;
/// The number of releases and renewals per second, and also of retries, that a principal may send
/// beyond what `QUOTA_RESERVE_FACTOR` allows.
pub const QUOTA_RESERVE_REQUESTS: u64 = 1_000;
/// The bytes of retries per second that a principal may send beyond what `QUOTA_RESERVE_FACTOR`
/// allows.
pub const QUOTA_RESERVE_BYTES: u64 = 1 << 20;
/// The longest retry delay suggested to a client that exceeds a rate quota, in milliseconds.
pub const QUOTA_RETRY_MS_MAX: u32 = 1_000;
/// The maximum number of table slots that one request scans to count its principal's rows.
pub const SHARE_SLOTS_MAX: u32 = 4096;
/// The maximum number of tenants whose use all shards count at one time.
pub const TENANTS_COUNTED_MAX: usize = 1024;
/// The maximum number of denials per second that an engine reports to the audit log. Further ones
/// are only counted.
pub const AUDIT_DENIALS_PER_SECOND_MAX: u32 = 10;
/// The bandwidth that the meta shard's leader uses to resend its state to each peer, in bytes per
/// second. A larger state is resent less often.
pub const META_REPEATED_BYTES_PER_SECOND: usize = 8 << 10;

// A client's output buffer must fit all the replies that the client can request within its
// flow-control credit. A client that respects its credit is then never disconnected for a full
// buffer.

/// The maximum number of holds in one shard.
pub const HOLDS_MAX: usize = 64;
/// The maximum number of a hold's staged lists that one entry applies.
pub const STAGED_LISTS_PER_ENTRY_MAX: usize = 8;
/// The size of staged lists after which an entry applies no further one, in bytes.
pub const STAGED_BYTES_PER_ENTRY_MAX: usize = 1 << 20;
/// The maximum number of flushed cache entries that one log entry removes.
pub const FLUSHED_PER_ENTRY_MAX: usize = 4096;
/// The bytes of stored values that the steps of one request may copy.
pub const STEPS_WORK_BYTES_MAX: usize = 8 << 20;
/// The effort that one request's operations on collections may take. It suffices to change 50,000
/// fields of a hash, or to pass over a million elements. That must take far less than an election
/// timeout.
pub const EFFORT_MAX: usize = 4_250_000;
/// The effort that a request may take even while large operations keep its shard busy. It suffices
/// for 256 operations on one element each.
pub const EFFORT_FREE: usize = 50_000;
/// The bytes by which the consumers of a full Redis database may exceed its limit in one shard.
pub const OVERDRAFT_BYTES_MAX: u64 = 1 << 20;
/// The size of the recent messages of channels that a replica keeps, in bytes.
pub const CHANNELS_BYTES_MAX: usize = 8 << 20;
/// The size of results that a call with steps may always leave in its session, in bytes. That is
/// enough for 256 numbers.
pub const REMEMBERED_FREE_BYTES: usize = 4 << 10;

const _: () = assert!(
    CLIENT_FULL_BYTES
        + ANSWERS_CLIENT_BYTES_MAX
        + wire::limits::FRAME_BYTES_MAX
        + (CREDIT_FRAMES + CREDIT_FRAMES_RESERVED) as usize * (ANSWER_SMALL_BYTES_MAX + 256)
        + wire::limits::WINDOW_WAITS_MAX as usize * REFUSAL_BYTES_MAX
        <= CLIENT_OUTBOX_BYTES_MAX
);
const _: () = assert!(CLIENT_FULL_BYTES_CROWDED < CLIENT_FULL_BYTES);
const _: () = assert!(APPEND_BYTES_MAX > ENTRY_HEADER_BYTES + 64);
const _: () = assert!(STEPS_PER_ENTRY_MAX >= UNFINISHED_AT_ONCE as u32);
const _: () = assert!(STEPS_PER_TIMER_MAX <= STEPS_PER_ENTRY_MAX);
const _: () = assert!(SESSIONS_MAX + SESSIONS_ENDED_MAX < SESSIONS_REMEMBERED_MAX);
const _: () = assert!(LOCKS_MAX <= GRANTS_MAX);
const _: () = assert!(LOCK_LIST_BYTES_MAX + 1024 < wire::limits::VALUE_BYTES_MAX);
const _: () = assert!(CACHE_LIST_BYTES_MAX + 1024 < wire::limits::VALUE_BYTES_MAX);
// Watches may take at most half of a connection's limit on waiting requests, so that they leave
// room for acquires.
const _: () = assert!(WATCHES_CLIENT_MAX * 2 <= wire::limits::WINDOW_WAITS_MAX as usize);
const _: () = assert!(STAGED_BYTES_MAX <= UNCOMMITTED_BYTES_MAX);
const _: () = assert!(STAGED_BYTES_MAX > 2 * wire::limits::FRAME_BYTES_MAX);
const _: () = assert!(LOG_KEPT_BYTES_MAX <= LOG_PINNED_BYTES_MAX);
const _: () = assert!(VOTERS_MAX + OBSERVERS_MAX < MEMBERS_MAX);
const _: () = assert!(OUTBOX_MESSAGE_BYTES_MAX <= OUTBOX_BATCH_BYTES_MAX);
// A topic change sends one control message, of under 1 KiB, to each partition. Before sending them
// all, it checks only that half of the cross-shard outbox is free. So half an outbox must fit one
// such message per partition.
const _: () = assert!(wire::limits::PARTITIONS_MAX as usize <= OUTBOX_MESSAGES_MAX / 2);
const _: () = assert!((wire::limits::PARTITIONS_MAX as usize) << 10 <= OUTBOX_BYTES_MAX / 2);
// A partition periodically asks partition 0 whether it still belongs to the topic. If it was
// removed but has messages, one inquiry starts a topic change that adds it back, and the next
// inquiry commits the change. So a topic change must not time out between two inquiries.
const _: () = assert!(2 * TOPIC_INQUIRY_MS < TOPIC_CHANGE_MS_MAX);
const _: () = assert!(OUTBOX_BATCH_BYTES_MAX + OUTBOX_MESSAGE_BYTES_MAX <= ENTRY_PAYLOAD_BYTES_MAX);
const _: () =
    assert!(OUTBOX_BATCH_BYTES_MAX + OUTBOX_MESSAGE_BYTES_MAX <= ENVELOPES_TURN_BYTES_MAX);
const _: () = assert!(PROBE_BYTES_MAX <= ENVELOPES_TURN_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES_MAX <= SNAPSHOT_IN_FLIGHT_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES_MAX as u64 <= SNAPSHOT_UNWRITTEN_BYTES_MAX);
const _: () = assert!(SLICE_BYTES_MAX <= SNAPSHOT_PIECE_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES_MAX + 1024 < wire::limits::PEER_FRAME_BYTES_MAX);
const _: () = assert!(CREDIT_BYTES as usize >= 2 * wire::limits::FRAME_BYTES_MAX);
const _: () = assert!(WAL_BATCH_BYTES_MAX > 2 * (ENTRY_PAYLOAD_BYTES_MAX + ENTRY_HEADER_BYTES));
const _: () = assert!(UNCOMMITTED_BYTES_MAX + UNCOMMITTED_INTERNAL_BYTES_MAX < WAL_BATCH_BYTES_MAX);
const _: () = assert!(UNCOMMITTED_INTERNAL_BYTES_MAX >= 2 * RENEWALS_PER_ENTRY_MAX * 16);
const _: () = assert!(ENTRY_PAYLOAD_BYTES_MAX + 1024 < wire::limits::PEER_FRAME_BYTES_MAX);
const _: () = assert!(RENEWALS_PER_ENTRY_MAX * 16 <= ENTRY_PAYLOAD_BYTES_MAX);

/// The time after the `Welcome` message within which a client must send `LayoutFollow`, to declare
/// that it can reroute its requests after a shard split. A client that has not done so by then is
/// listed as unable to follow splits.
pub const FOLLOWS_WITHIN: crate::time::Duration = crate::time::Duration::from_secs(1);
/// The shortest pause of a shard that extends its sessions and deliveries. An ordinary failover is
/// shorter.
pub const PAUSE_MIN: crate::time::Duration = crate::time::Duration::from_secs(1);
/// The maximum number of clients that an engine's status lists as unable to follow a split.
pub const FIXED_CLIENTS_LISTED_MAX: usize = 64;
