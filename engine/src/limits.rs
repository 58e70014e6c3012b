//! Every limit of the engine, by name.

use crate::entry::ENTRY_HEADER_BYTES;

/// The longest payload of an entry, in bytes: any client's body, or a batch of renewals.
pub const ENTRY_PAYLOAD_BYTES_MAX: usize = wire::limits::FRAME_BYTES_MAX;
/// Entries of one group that are not committed yet, in bytes. Past it a leader answers `Busy`.
pub const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;
/// The additional uncommitted bytes reserved for a leader's internal entries: renewals, ticks and membership changes.
pub const UNCOMMITTED_INTERNAL_BYTES_MAX: usize = 1 << 20;
/// Requests that wait in a group's leader before they are proposed. Past it a leader answers `Busy`.
pub const STAGED_MAX: usize = 4096;
/// The size of the requests that wait in a group's leader, in bytes.
pub const STAGED_BYTES_MAX: usize = 4 << 20;
/// The additional waiting requests reserved for those that free resources: release, ack, nack, close.
pub const STAGED_RESERVED: usize = 256;
/// Log that a group keeps in memory for followers that lag a little, in bytes. One that lags further
/// gets a snapshot. The log is trimmed to this size in steps, so it may be about 6 % larger.
pub const LOG_KEPT_BYTES_MAX: usize = 1 << 20;
/// Log that a leader keeps in memory while a follower that answers is being caught up, in bytes.
pub const LOG_PINNED_BYTES_MAX: usize = 64 << 20;
/// Log that the parent of a split keeps in memory for its child, in bytes. Past it the child gets another snapshot.
pub const LOG_FORKED_BYTES_MAX: usize = 512 << 20;
/// Entries in one frame from the parent of a split to its child, in bytes.
pub const FEED_BYTES_MAX: usize = 2 << 20;
/// The bytes of entries by which a split's child may lag and still be ready for the cut. It applies them while writes
/// pause.
pub const FEED_READY_BYTES_MAX: usize = 4 << 20;
/// The parent's write rate halves for each multiple of this many bytes of log that is pinned for a split's child.
pub const FEED_PRESSURE_BYTES: u64 = 32 << 20;
/// Entries on their way to one follower and not answered yet, in bytes.
pub const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;
/// Entries in one message to a follower, in bytes.
pub const APPEND_BYTES_MAX: usize = 1 << 20;
/// A piece of a snapshot in one message, in bytes.
pub const SNAPSHOT_PIECE_BYTES_MAX: usize = 256 << 10;
/// Pieces of a snapshot on their way to one follower and not answered yet, in bytes.
pub const SNAPSHOT_IN_FLIGHT_BYTES_MAX: usize = 1 << 20;
/// Voters of a group.
pub const VOTERS_MAX: usize = 9;
/// Members of a group: voters and learners.
pub const MEMBERS_MAX: usize = 16;
/// The default time between two checks in which the replicas of a shard compare their state.
pub const CHECK_EVERY: crate::time::Duration = crate::time::Duration::from_secs(600);
/// How many entries a learner may lack when it is promoted.
pub const LEARNER_LAG_ENTRIES_MAX: u64 = 256;
/// The time after which a leader drops an unused snapshot, and a follower a stalled transfer, in milliseconds.
pub const SNAPSHOT_IDLE_MS_MAX: u64 = 10_000;
/// Rows that one slice of snapshot work visits, restores or frees. Each row costs a few CPU cache misses.
pub const SLICE_ROWS_MAX: usize = 128;
/// Bytes that one slice of snapshot work writes or reads. Its last row may exceed the limit.
pub const SLICE_BYTES_MAX: usize = 64 << 10;
/// Snapshot bytes that may wait for the disk, per thread. Beyond this, snapshot creation pauses.
pub const SNAPSHOT_UNWRITTEN_BYTES_MAX: u64 = 16 << 20;
/// The time for which a backup's snapshot is kept without being read, in milliseconds.
pub const BACKUP_IDLE_MS_MAX: u64 = 10_000;
/// Snapshots for backups that an engine keeps in memory at a time.
pub const BACKUPS_MAX: usize = 1;
/// The size of a WAL batch, in bytes.
pub const WAL_BATCH_BYTES_MAX: usize = 16 << 20;
/// Frames of one connection that may be unanswered.
pub const CREDIT_FRAMES: u32 = 1024;
/// Bytes of one connection's frames that may be unanswered.
pub const CREDIT_BYTES: u32 = 4 << 20;
/// Near caches that hold entries of one shard.
pub const NEAR_CACHES_MAX: usize = 4096;
/// Entries of one shard in all near caches together.
pub const NEAR_CACHE_ENTRIES_TOTAL_MAX: usize = 1 << 20;
/// Entries of one shard in one near cache. They are all dropped in one iteration when the near cache goes away.
pub const NEAR_CACHE_ENTRIES_MAX: usize = 1 << 16;
/// The time for which a near cache's entries stay valid after its poll, in milliseconds. A dead near cache delays a
/// write by little more than this.
pub const NEAR_CACHE_LEASE_MS: u32 = 500;
/// The time for which one log entry allows the leader to grant near-cache leases, in milliseconds.
pub const NEAR_CACHE_HORIZON_MS: u32 = 30_000;
/// Near caches that the log lists as lease holders. If there are more, a new leader waits until all leases have
/// expired.
pub const LEASE_HOLDERS_MAX: usize = 2048;
/// Cache entries of one shard that near caches own. Further entries are written through.
pub const OWNED_ENTRIES_MAX: usize = 1 << 16;
/// Owned entries that are being recalled from one near cache at a time. A request that needs another recall must retry.
pub const OWNED_RECALLS_MAX: usize = 128;
/// Namespaces that have a policy.
pub const NAMESPACES_MAX: usize = 128;
/// The keys in one update to a near cache, in bytes.
pub const NEAR_CACHE_UPDATE_BYTES_MAX: usize = 64 << 10;
/// The size of one page of listed or changed cache entries, in bytes. A single larger entry may exceed it.
pub const CACHE_LIST_BYTES_MAX: usize = 256 << 10;
/// Cache entries or changes that one read scans.
pub const CACHE_SCANNED_MAX: usize = 1024;
/// Reads of many cache entries that a group answers in one iteration. Further ones must retry.
pub const CACHE_SCANS_TURN_MAX: usize = 64;
/// The size of a replica's history of recent cache changes, in bytes.
pub const CACHE_CHANGES_BYTES_MAX: usize = 2 << 20;
/// The keys in one eviction entry, in bytes. The last key may exceed the limit.
pub const EVICTED_KEYS_BYTES_MAX: usize = 32 << 10;
/// Cache writes in one batch.
pub const BATCH_WRITES_MAX: usize = 64;
/// Status requests that wait in one engine at a time.
pub const STATUS_WAITERS_MAX: usize = 64;
/// Subscriptions of an engine's clients.
pub const SUBSCRIPTIONS_MAX: usize = 1024;
/// Subscriptions of one connection.
pub const SUBSCRIPTIONS_CLIENT_MAX: usize = 16;
/// Frames beyond the credit that are reserved for requests that free resources: release, ack, nack, close.
pub const CREDIT_FRAMES_RESERVED: u32 = 64;
/// Bytes beyond the credit that are reserved for those requests.
pub const CREDIT_BYTES_RESERVED: u32 = 64 << 10;
/// The largest value of a small reply, in bytes. Small replies are never deferred, because the credit bounds their
/// total.
pub const ANSWER_SMALL_BYTES_MAX: usize = 4 << 10;
/// The size of an error with its text and detail, in bytes. No reply to an acquire is longer.
pub const REFUSAL_BYTES_MAX: usize =
    wire::limits::ERROR_TEXT_BYTES_MAX + wire::limits::DETAIL_BYTES_MAX + 128;
/// Replies to one client in one iteration, in bytes. Further large replies are deferred.
pub const ANSWERS_CLIENT_BYTES_MAX: usize = 1 << 20;
/// Large replies to all clients of an engine in one iteration, in bytes. The last reply may exceed the limit.
pub const ANSWERS_TURN_BYTES_MAX: usize = 4 << 20;
/// The size of a client's output buffer beyond which large replies are deferred until it has read half, in bytes.
pub const CLIENT_FULL_BYTES: usize = 4 << 20;
/// The value of [`CLIENT_FULL_BYTES`] while the output buffers of all clients together are large.
pub const CLIENT_FULL_BYTES_CROWDED: usize = 256 << 10;
/// The size of a client's output buffer beyond which it is disconnected, in bytes. Only a client that exceeds its
/// credit and does not read reaches it.
pub const CLIENT_OUTBOX_BYTES_MAX: usize = 32 << 20;
/// Bytes that wait for a peer; past it messages to it are dropped, as a network would.
pub const PEER_OUTBOX_BYTES_MAX: usize = 32 << 20;
/// Timers that one entry fires, below [`Level::BOUNDED_WORK`](crate::level::Level::BOUNDED_WORK).
pub const TIMERS_PER_ENTRY_MAX: usize = 256;
/// Steps that an entry spends on due timers and unfinished work, from feature level 3 on. A step fires a timer, returns
/// a grant or a message, makes a grant, or ends a wait.
pub const STEPS_PER_ENTRY_MAX: u32 = 256;
/// Steps that a tick entry spends on due timers and unfinished work, which is its only purpose.
pub const STEPS_PER_TICK_MAX: u32 = 1024;
/// Steps that one timer may take. The rest becomes unfinished work.
pub const STEPS_PER_TIMER_MAX: u32 = 64;
/// Steps that an entry spends on its own request. The rest becomes unfinished work.
pub const STEPS_PER_CALL_MAX: u32 = 256;
/// Lock holders that one entry visits in its search for a deadlock cycle.
pub const CYCLE_VISITS_MAX: u32 = 1024;
/// Items of unfinished work that one entry continues, each with an equal share of its steps.
pub const UNFINISHED_AT_ONCE: usize = 16;
/// Sessions in one group.
pub const SESSIONS_MAX: usize = 100_000;
/// Ended sessions that a group remembers below feature level 3, so that none is opened twice.
pub const SESSIONS_ENDED_MAX: usize = 4096;
/// Sessions in one group, those included that ended within [`SESSION_ENDED_MS`](wire::limits::SESSION_ENDED_MS): past
/// it none is opened.
pub const SESSIONS_REMEMBERED_MAX: usize = 500_000;
/// Leases in one shard: the owners of locks and deliveries that have no session.
pub const LEASES_MAX: usize = 1_000_000;
/// Idempotency records in one shard. Each takes about 32 bytes.
pub const IDEMPOTENCY_RECORDS_MAX: usize = 8_000_000;
/// Calls with the separate numbering for waits that one group remembers, whether or not they still wait.
pub const WAIT_CALLS_MAX: usize = 4_000_000;
/// Waiting calls of one transaction in one group.
pub const TRANSACTION_WAITS_MAX: usize = 256;
/// Waiters on one lock or queue.
pub const WAITERS_MAX: usize = 65_536;
/// Nodes of a cluster.
pub const NODES_MAX: usize = 1024;
/// The most engines of a node.
pub const ENGINES_MAX: u32 = 256;
/// The most non-voting replicas of a shard, one in each zone.
pub const OBSERVERS_MAX: usize = 6;
/// The smallest cache budget of one shard, in bytes.
pub const CACHE_BYTES_MIN: u64 = 1 << 20;
/// The largest cache budget of one shard, in bytes.
pub const CACHE_BYTES_MAX: u64 = 1 << 40;
/// The share of a node's memory up to which a change of the settings may raise its cache, in percent. Queues take a quarter by default.
pub const CACHE_MEMORY_PERCENT_MAX: u64 = 70;
/// Grants in one group, and calls that wait for one.
pub const GRANTS_MAX: usize = 4_000_000;
/// Locks in one group.
pub const LOCKS_MAX: usize = 1_000_000;
/// The highest value of the setting that replaces [`LOCKS_MAX`]. [`GRANTS_MAX`] rises in proportion.
pub const LOCKS_SETTING_MAX: usize = 16_000_000;
/// The highest value of the setting that replaces [`QUEUES_MAX`].
pub const QUEUES_SETTING_MAX: usize = 1_000_000;
/// The highest value of the setting that replaces [`WAITERS_MAX`].
pub const WAITERS_SETTING_MAX: usize = 1_000_000;
/// The slots that a leader inspects at a time for the rows that a split has given away.
pub const SPLIT_SLOTS_MAX: usize = 4096;
/// The names in one entry that drops rows after a split, in bytes. The last name may exceed the limit.
pub const SPLIT_DROP_BYTES_MAX: usize = 32 << 10;
/// Holders that one read of a lock lists. It lists as many waiters.
pub const LOCK_PARTIES_SHOWN_MAX: usize = 64;
/// The most recent revoked grants that a session remembers.
pub const REVOKED_GRANTS_REMEMBERED_MAX: usize = 16;
/// Pending watches of locks or cache entries in one group.
pub const WATCHES_MAX: usize = 65_536;
/// Pending watches of one connection.
pub const WATCHES_CLIENT_MAX: usize = 8_192;
/// Watches that a leader checks in one iteration.
pub const WATCHES_TURN_MAX: usize = 1024;
/// Slots of the lock table that one page of a listing scans.
pub const LOCK_LIST_SLOTS_MAX: u32 = 1024;
/// The size of one page of a lock listing, in bytes. Its last row may exceed the limit.
pub const LOCK_LIST_BYTES_MAX: usize = 64 << 10;
/// Ring buffers for a group's history of ended grants and waits. A lock's hash selects the ring.
pub const LOCK_HISTORY_RINGS: usize = 32;
/// Rows in one ring of the lock history.
pub const LOCK_HISTORY_ROWS: usize = 32;
/// The busiest locks of a group that a read shows.
pub const LOCK_BUSY_SHOWN_MAX: usize = 32;
/// The most recent deadlocks that a group records.
pub const LOCK_HISTORY_DEADLOCKS_MAX: usize = 16;
/// The most recent lock revocations that a group records.
pub const LOCK_HISTORY_REVOCATIONS_MAX: usize = 64;
/// Plain queues in one group. Below feature level 14 each partition counts as three.
pub const QUEUES_MAX: usize = 100_000;
/// Partitions of topics in one group.
pub const SHARD_PARTITIONS_MAX: usize = 200_000;
/// Creations, growths and deletions of topics that one group coordinates at a time.
pub const TOPIC_CHANGES_MAX: usize = 256;
/// How long such a change waits for the next vote or for its caller's retry before it is aborted, in milliseconds.
pub const TOPIC_CHANGE_MS_MAX: u32 = 3_000;
/// How often a partition asks whether its topic still has it, in milliseconds.
pub const TOPIC_INQUIRY_MS: u32 = 1_000;
/// The interval of those inquiries for a partition that its topic has dropped but that still has messages, in
/// milliseconds.
pub const ORPHAN_INQUIRY_MS: u32 = 10_000;
/// Topics and partitions whose cross-shard messages one entry sends.
pub const TOPICS_PER_ENTRY_MAX: usize = 256;
/// Message groups with dead letters that a read of a partition scans. With more, the partition is assumed to have
/// unmigrated groups.
pub const DEAD_GROUPS_SCANNED_MAX: usize = 4_096;
/// The size of one group's messages below [`Level::TOPICS`](crate::level::Level::TOPICS), including overhead, in bytes.
pub const INLINE_BYTES_MAX: u64 = 2 << 30;
/// Queue rows that a group keeps for reuse.
pub const QUEUES_SPARE_MAX: usize = 256;
/// A queue may use this multiple of the memory that is still free for its group's queues.
pub const QUEUE_SHARE_OF_FREE: u64 = 8;
/// A queue delivers new messages while it uses less than this multiple of the free memory.
pub const DELIVERY_SHARE_OF_FREE: u64 = 4 * QUEUE_SHARE_OF_FREE;
/// A queue delivers regardless of memory while fewer messages than this are in flight or waiting for a retry.
pub const QUEUE_IN_FLIGHT_MIN: u64 = 256;
/// Messages and grants that a session has in one group, past which it receives no more.
pub const SESSION_IN_FLIGHT_MAX: usize = 16_384;
/// The most recent failures that a message's history records.
pub const FAILURES_KEPT_MAX: usize = 8;
/// How much longer than its retention a message may be kept, in milliseconds.
pub const RETENTION_LATE_MS_MAX: u64 = 100;
/// Retained messages that expire in one step.
pub const RETAINED_EXPIRED_STEP_MAX: usize = 8;
/// Messages or transitions that one call or read looks at.
pub const MESSAGES_SCANNED_MAX: usize = 1024;
/// Schedules that one read shows.
pub const QUEUE_ROWS_SHOWN_MAX: usize = 64;
/// The most recent message transitions that a replica remembers.
pub const TRANSITIONS_MAX: usize = 4096;
/// Schedules in one group.
pub const SCHEDULES_MAX: usize = 10_000;
/// Ticks of schedules that a leader proposes at a time.
pub const FIRINGS_AT_ONCE_MAX: usize = 16;
/// A schedule's tick that is later than this was missed, in milliseconds.
pub const TICK_LATE_MS_MAX: u64 = 2_000;
/// The size of a page of message bodies, in bytes. A page with a single body may be larger.
pub const PAGE_BYTES_MAX: u32 = 1 << 20;
/// The smallest size of a page, in bytes.
pub const PAGE_BYTES_MIN: u32 = 256;
/// Bodies in one page.
pub const PAGE_BODIES_MAX: usize = 8192;
/// Pages from which one reply takes message bodies.
pub const ANSWER_PAGES_MAX: usize = 8;
/// Pages of one replica that are being written at a time; as many are being read, and half as many fetched.
pub const PAGES_AT_ONCE_MAX: usize = 8;
/// The bytes by which a replica's unsaved pages may exceed their memory budget. Beyond this, it accepts no messages.
pub const PAGES_UNSAVED_BYTES_MAX: u64 = 32 << 20;
/// How long an answer waits for its pages, and a snapshot for the next of its pages, in milliseconds.
pub const PAGE_WAIT_MS_MAX: u32 = 2_000;
/// Unacknowledged cross-shard messages in one group's outbox.
pub const OUTBOX_MESSAGES_MAX: usize = 1024;
/// The size of one group's outbox, in bytes.
pub const OUTBOX_BYTES_MAX: usize = 1 << 20;
/// The size of one cross-shard message, in bytes.
pub const OUTBOX_MESSAGE_BYTES_MAX: usize = 16 << 10;
/// Cross-shard messages that are sent together and delivered by one entry.
pub const OUTBOX_BATCH_MAX: usize = 256;
/// The size of a batch of cross-shard messages, in bytes. The last message may exceed the limit.
pub const OUTBOX_BATCH_BYTES_MAX: usize = 64 << 10;
/// The payload of one cross-shard probe, in bytes.
pub const PROBE_BYTES_MAX: usize = 4 << 10;
/// Transactions in the longest cross-shard deadlock cycle that is detected. The waits of a longer cycle end by timeout.
pub const CYCLE_MEMBERS_MAX: usize = 32;
/// Probes that one search for a cross-shard deadlock may cause.
pub const CYCLE_PROBES_MAX: u16 = 1024;
/// Holders of one lock that a deadlock search follows. If there are more, the next search follows others.
pub const CYCLE_HOLDERS_MAX: usize = 64;
/// Deadlock searches that a leader starts in one iteration.
pub const CYCLE_SEARCHES_TURN_MAX: usize = 256;
/// Deadlock cycles that wait in a leader for their confirmation.
pub const CYCLES_UNCONFIRMED_MAX: usize = 256;
/// Waits that a leader tracks for the transactions whose home shard it leads.
pub const CYCLE_WAITS_MAX: usize = 65_536;
/// The maximum age of the evidence for a deadlock cycle when one of its waits is aborted, in milliseconds.
pub const CYCLE_AGE_MS_MAX: u32 = 1_000;
/// The bytes that an engine's groups send to other groups in one iteration. Further envelopes are dropped, as by a
/// network.
pub const ENVELOPES_TURN_BYTES_MAX: usize = 2 << 20;
/// Session ids in one renewal entry.
pub const RENEWALS_PER_ENTRY_MAX: usize = 4096;
/// The releases and renewals that a principal may send for each request of its quota.
pub const QUOTA_RESERVE_FACTOR: u64 = 4;
/// The releases and renewals a second that a principal may send in addition.
pub const QUOTA_RESERVE_REQUESTS: u64 = 1_000;
/// The longest delay that a refusal at a rate quota suggests, in milliseconds.
pub const QUOTA_RETRY_MS_MAX: u32 = 1_000;
/// The slots of a table that one request inspects to count its principal's rows.
pub const SHARE_SLOTS_MAX: u32 = 4096;
/// The denials a second that an engine reports to the audit log. Further ones are only counted.
pub const AUDIT_DENIALS_PER_SECOND_MAX: u32 = 10;
/// The bytes a second with which the meta shard's leader repeats its state to each peer. A larger state is repeated less often.
pub const META_REPEATED_BYTES_PER_SECOND: usize = 8 << 10;

// A client that stays within its credit is never disconnected, however much it requests at once.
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
// Watches cannot use up a connection's window of waiting requests, so acquires always have room.
const _: () = assert!(WATCHES_CLIENT_MAX * 2 <= wire::limits::WINDOW_WAITS_MAX as usize);
const _: () = assert!(STAGED_BYTES_MAX <= UNCOMMITTED_BYTES_MAX);
const _: () = assert!(STAGED_BYTES_MAX > 2 * wire::limits::FRAME_BYTES_MAX);
const _: () = assert!(LOG_KEPT_BYTES_MAX <= LOG_PINNED_BYTES_MAX);
const _: () = assert!(VOTERS_MAX + OBSERVERS_MAX < MEMBERS_MAX);
const _: () = assert!(OUTBOX_MESSAGE_BYTES_MAX <= OUTBOX_BATCH_BYTES_MAX);
// Half an outbox holds a message of under 1 KiB for each partition of a topic.
const _: () = assert!(wire::limits::PARTITIONS_MAX as usize <= OUTBOX_MESSAGES_MAX / 2);
const _: () = assert!((wire::limits::PARTITIONS_MAX as usize) << 10 <= OUTBOX_BYTES_MAX / 2);
// A repeated inquiry commits the change that the one before it started.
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

/// The time after its welcome within which a client that follows splits has said so.
pub const FOLLOWS_WITHIN: crate::time::Duration = crate::time::Duration::from_secs(1);
/// The clients that cannot follow a split which one engine's status names.
pub const FIXED_CLIENTS_LISTED_MAX: usize = 64;
