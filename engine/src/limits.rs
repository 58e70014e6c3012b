//! Every limit of the engine, by name.

use crate::entry::ENTRY_HEADER_BYTES;

/// The longest payload of an entry, in bytes: any client's body, or a batch of renewals.
pub const ENTRY_PAYLOAD_BYTES_MAX: usize = wire::limits::FRAME_BYTES_MAX;
/// Entries of one group that are not committed yet, in bytes. Past it a leader answers `Busy`.
pub const UNCOMMITTED_BYTES_MAX: usize = 8 << 20;
/// Beside those, for a leader's own entries alone, in bytes: renewals, ticks, changes of members.
pub const UNCOMMITTED_OWN_BYTES_MAX: usize = 1 << 20;
/// Requests that wait in a group's leader before they are proposed. Past it a leader answers `Busy`.
pub const STAGED_MAX: usize = 4096;
/// The same in bytes.
pub const STAGED_BYTES_MAX: usize = 4 << 20;
/// Requests beside those that give something back: release, acknowledge, nack, close.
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
/// Entries that a child may lack and be ready for the cut, in bytes. It applies them while writes pause.
pub const FEED_READY_BYTES_MAX: usize = 4 << 20;
/// Log that is pinned for a child, in bytes, for each halving of the parent's rate of writes.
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
/// How long a leader keeps a snapshot that no follower takes, and a follower the pieces of one that does not go on, in
/// milliseconds.
pub const SNAPSHOT_IDLE_MS_MAX: u64 = 10_000;
/// Rows that one slice of a snapshot walks, restores or frees. A row costs a few waits for memory.
pub const SLICE_ROWS_MAX: usize = 128;
/// Bytes that one slice of a snapshot makes or reads, but for its last row.
pub const SLICE_BYTES_MAX: usize = 64 << 10;
/// Bytes of snapshots that wait to be written, of one thread; past it none is made further.
pub const SNAPSHOT_UNWRITTEN_BYTES_MAX: u64 = 16 << 20;
/// How long a snapshot for a backup is kept that nobody reads, in milliseconds.
pub const BACKUP_IDLE_MS_MAX: u64 = 10_000;
/// Snapshots for backups that an engine keeps in memory at a time.
pub const BACKUPS_MAX: usize = 1;
/// A sync unit of the journal, in bytes.
pub const UNIT_BYTES_MAX: usize = 16 << 20;
/// Frames of one connection that may be unanswered.
pub const CREDIT_FRAMES: u32 = 1024;
/// Bytes of one connection's frames that may be unanswered.
pub const CREDIT_BYTES: u32 = 4 << 20;
/// Agents that keep copies of a shard's lines.
pub const COPIES_AGENTS_MAX: usize = 4096;
/// Copies that agents have of a shard's lines.
pub const COPIES_MAX: usize = 1 << 20;
/// Those of one agent: they are forgotten in one turn when it is gone.
pub const COPIES_AGENT_MAX: usize = 1 << 16;
/// For how long an agent's copies are good after it asked, in milliseconds. A dead one delays a write by little more.
pub const COPIES_LEASE_MS: u32 = 500;
/// For how long it is agreed in advance that there may be copies, in milliseconds.
pub const COPIES_SAID_MS: u32 = 30_000;
/// Agents that the log names. Where there are more, a new leader waits until all leases are over.
pub const ROLL_AGENTS_MAX: usize = 2048;
/// Lines of a shard that agents own. Others are written through.
pub const OWNED_LINES_MAX: usize = 1 << 16;
/// Lines that one agent is told at a time to give up. Whoever wants another one asks again.
pub const OWNED_RECALLS_MAX: usize = 128;
/// Namespaces that have a policy.
pub const NAMESPACES_MAX: usize = 128;
/// What an agent is told at a time, in bytes of keys.
pub const COPIES_NEWS_BYTES_MAX: usize = 64 << 10;
/// What a page of lines has, and what is told of changes at a time, in bytes: but for one line that is larger alone.
pub const LINES_TOLD_BYTES_MAX: usize = 256 << 10;
/// Lines or changes that one read looks at.
pub const LINES_LOOKED_MAX: usize = 1024;
/// Reads of many lines that a group answers in one turn; more are told to come again.
pub const LINES_READS_TURN_MAX: usize = 64;
/// What a replica remembers of the last changes of a shard's lines, in bytes.
pub const LINE_CHANGES_BYTES_MAX: usize = 2 << 20;
/// What a leader names at a time of lines that are to be evicted, in bytes, but for the last one.
pub const LINES_EVICTED_BYTES_MAX: usize = 32 << 10;
/// Writes that are done together.
pub const BATCH_WRITES_MAX: usize = 64;
/// Clients of one engine that wait for the node's state at a time.
pub const REPORT_ASKERS_MAX: usize = 64;
/// Subscriptions of an engine's clients.
pub const SUBSCRIPTIONS_MAX: usize = 1024;
/// Those of one connection.
pub const SUBSCRIPTIONS_CLIENT_MAX: usize = 16;
/// Frames past the credit that may still give something back: release, acknowledge, nack, close.
pub const CREDIT_FRAMES_RESERVED: u32 = 64;
/// The same in bytes.
pub const CREDIT_BYTES_RESERVED: u32 = 64 << 10;
/// An answer that is given whatever waits for its client, in bytes of its value: such answers are bounded by the credit.
pub const ANSWER_SMALL_BYTES_MAX: usize = 4 << 10;
/// A refusal with its text and its detail, in bytes: no answer to an acquire is longer.
pub const REFUSAL_BYTES_MAX: usize =
    wire::limits::ERROR_TEXT_BYTES_MAX + wire::limits::DETAIL_BYTES_MAX + 128;
/// Answers to one client in one turn, in bytes; what is larger than small comes in a later turn.
pub const ANSWERS_CLIENT_BYTES_MAX: usize = 1 << 20;
/// Answers larger than small to all clients of an engine in one turn, in bytes, but for the last.
pub const ANSWERS_TURN_BYTES_MAX: usize = 4 << 20;
/// Bytes that wait for one client, past which it gets no answer larger than small until it has read half of them.
pub const CLIENT_FULL_BYTES: usize = 4 << 20;
/// The same while much waits for all clients together.
pub const CLIENT_FULL_BYTES_CROWDED: usize = 256 << 10;
/// Bytes that wait for a client, past which it is disconnected: it sends past its credit and does not read.
pub const CLIENT_OUTBOX_BYTES_MAX: usize = 32 << 20;
/// Bytes that wait for a peer; past it messages to it are dropped, as a network would.
pub const PEER_OUTBOX_BYTES_MAX: usize = 32 << 20;
/// Timers that one entry fires, below [`Level::BOUNDED`](crate::level::Level::BOUNDED).
pub const TIMERS_PER_ENTRY_MAX: usize = 256;
/// Steps that an entry takes of what is due and of what is unfinished, from that level on. A step is a timer that
/// fires, a grant or a message that is given back, a grant that is made, a wait that ends.
pub const STEPS_PER_ENTRY_MAX: u32 = 256;
/// The same of a tick, which is there for nothing else.
pub const STEPS_PER_TICK_MAX: u32 = 1024;
/// The same of one timer that fires; what is left is unfinished.
pub const STEPS_PER_TIMER_MAX: u32 = 64;
/// Steps that an entry takes of what it brings about itself; what is left is unfinished.
pub const STEPS_PER_CALL_MAX: u32 = 256;
/// At how many holders of locks an entry looks, to see whether transactions wait for each other in a circle.
pub const CIRCLE_LOOKS_MAX: u32 = 1024;
/// Unfinished things that an entry goes on with, each with an equal share.
pub const UNFINISHED_AT_ONCE: usize = 16;
/// Sessions in one group.
pub const SESSIONS_MAX: usize = 100_000;
/// Ended sessions that a group remembers below that level, so that none is opened twice.
pub const SESSIONS_ENDED_MAX: usize = 4096;
/// Sessions in one group, those included that ended within [`SESSION_ENDED_MS`](wire::limits::SESSION_ENDED_MS): past
/// it none is opened.
pub const SESSIONS_REMEMBERED_MAX: usize = 500_000;
/// Leases in one shard: the owners of locks and deliveries that have no session.
pub const LEASES_MAX: usize = 1_000_000;
/// Idempotency records in one shard. Each takes about 32 bytes.
pub const IDEMPOTENCY_RECORDS_MAX: usize = 8_000_000;
/// Calls of one group's sessions that are numbered apart and remembered, waiting or not.
pub const CALLS_APART_MAX: usize = 4_000_000;
/// Calls by which one transaction waits in a group.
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
/// The same of [`QUEUES_MAX`].
pub const QUEUES_SETTING_MAX: usize = 1_000_000;
/// The same of [`WAITERS_MAX`].
pub const WAITERS_SETTING_MAX: usize = 1_000_000;
/// The slots that a leader inspects at a time for the rows that a split has given away.
pub const SPLIT_SLOTS_MAX: usize = 4096;
/// The names of such rows in one entry, in bytes, but for the last one.
pub const SPLIT_DROP_BYTES_MAX: usize = 32 << 10;
/// Grants that one look at a lock shows, and of those who wait as many.
pub const LOCK_PARTIES_SHOWN_MAX: usize = 64;
/// Grants taken away from a session that it remembers: the last ones.
pub const GRANTS_TAKEN_REMEMBERED_MAX: usize = 16;
/// Requests to one group that wait for something to be told: of a lock, or of lines.
pub const WATCHES_MAX: usize = 65_536;
/// Those of one connection.
pub const WATCHES_CLIENT_MAX: usize = 8_192;
/// At how many of them a leader looks in one turn.
pub const WATCHES_TURN_MAX: usize = 1024;
/// Rows of the locks' tables at which one page of a list looks.
pub const LOCK_LIST_SLOTS_MAX: u32 = 1024;
/// What a page of a list says, in bytes, but for its last row.
pub const LOCK_LIST_BYTES_MAX: usize = 64 << 10;
/// Rings in which a group notes which grants and waits are over, by lock.
pub const LOCK_PAST_RINGS: usize = 32;
/// Rows of one ring: the last.
pub const LOCK_PAST_ROWS: usize = 32;
/// The busiest locks of a group that a read shows.
pub const LOCK_BUSY_SHOWN_MAX: usize = 32;
/// Deadlocks that a group notes: the last.
pub const LOCK_DEADLOCKS_NOTED_MAX: usize = 16;
/// Locks that were taken away by force, as many as a group notes: the last.
pub const LOCK_TAKEN_NOTED_MAX: usize = 64;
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
/// The same after the answer was no, while it has messages.
pub const ORPHAN_INQUIRY_MS: u32 = 10_000;
/// Topics and partitions whose mail one entry writes.
pub const TOPICS_TENDED_MAX: usize = 256;
/// Groups with dead letters that a read of a partition looks at. With more, its topic does not settle.
pub const DEAD_GROUPS_LOOKED_MAX: usize = 4_096;
/// What the messages of one group may take below [`Level::TOPICS`](crate::level::Level::TOPICS), overhead included, in bytes.
pub const INLINE_BYTES_MAX: u64 = 2 << 30;
/// Rows of queues that a group keeps to be used again.
pub const QUEUES_SPARE_MAX: usize = 256;
/// A queue may take so many times the memory that is still free for its group's queues.
pub const QUEUE_SHARE_OF_FREE: u64 = 8;
/// A queue delivers new messages while it has less than so many times the memory that is free.
pub const DELIVERY_SHARE_OF_FREE: u64 = 4 * QUEUE_SHARE_OF_FREE;
/// It does so too while fewer of its messages are in flight, or delayed after a delivery.
pub const QUEUE_FLIGHTS_MIN: u64 = 256;
/// Messages and grants that a session has in one group, past which it receives no more.
pub const SESSION_FLIGHTS_MAX: usize = 16_384;
/// Failures that a message's history has: the last.
pub const FAILURES_KEPT_MAX: usize = 8;
/// How much longer than its retention a message may be kept, in milliseconds.
pub const KEPT_LATE_MS_MAX: u64 = 100;
/// Kept messages that end in one step.
pub const KEPT_ENDED_STEP_MAX: usize = 8;
/// Messages or transitions that one call or read looks at.
pub const MESSAGES_LOOKED_MAX: usize = 1024;
/// Schedules that one read shows.
pub const QUEUE_ROWS_SHOWN_MAX: usize = 64;
/// Transitions of messages that a replica remembers: the last.
pub const TRANSITIONS_MAX: usize = 4096;
/// Schedules in one group.
pub const SCHEDULES_MAX: usize = 10_000;
/// Ticks of schedules that a leader proposes at a time.
pub const STRIKES_AT_ONCE_MAX: usize = 16;
/// A schedule's tick that is later than this was missed, in milliseconds.
pub const TICK_LATE_MS_MAX: u64 = 2_000;
/// A page of bodies, in bytes, but for one with a single body.
pub const PAGE_BYTES_MAX: u32 = 1 << 20;
/// The smallest that a page is made.
pub const PAGE_BYTES_MIN: u32 = 256;
/// Bodies in one page.
pub const PAGE_BODIES_MAX: usize = 8192;
/// Pages that one answer has bodies of.
pub const ANSWER_PAGES_MAX: usize = 8;
/// Pages of one replica that are being written at a time; as many are being read, and half as many fetched.
pub const PAGES_AT_ONCE_MAX: usize = 8;
/// How far a replica's pages may be past their memory while they wait for the disk, in bytes. Past it no message is taken.
pub const PAGES_UNSAVED_BYTES_MAX: u64 = 32 << 20;
/// How long an answer waits for its pages, and a snapshot for the next of its pages, in milliseconds.
pub const PAGE_WAIT_MS_MAX: u32 = 2_000;
/// Mail of one group to others that was not taken there yet.
pub const MAIL_MAX: usize = 1024;
/// The same in bytes.
pub const MAIL_WAITING_BYTES_MAX: usize = 1 << 20;
/// One mail, in bytes.
pub const MAIL_BYTES_MAX: usize = 16 << 10;
/// Mails that are carried together, and taken by one entry.
pub const MAIL_BATCH_MAX: usize = 256;
/// The same in bytes, but for the last one.
pub const MAIL_BATCH_BYTES_MAX: usize = 64 << 10;
/// What one probe says, in bytes.
pub const PROBE_BYTES_MAX: usize = 4 << 10;
/// Transactions of a circle over several shards, at most. The waits of a longer one end by their time.
pub const CIRCLE_MEMBERS_MAX: usize = 32;
/// Probes that a search for such a circle may become.
pub const CIRCLE_PROBES_MAX: u16 = 1024;
/// Holders of one lock with whom a search goes on; of more, others come next time.
pub const CIRCLE_HOLDERS_MAX: usize = 64;
/// Waits with which a leader begins a search in one turn.
pub const CIRCLE_SEARCHES_TURN_MAX: usize = 256;
/// Circles that wait in a leader to be seen a second time.
pub const CIRCLE_ASKED_MAX: usize = 256;
/// Waits of transactions whose home a group is that its leader remembers.
pub const CIRCLE_WAITS_MAX: usize = 65_536;
/// How long ago a circle stood for which a wait ends, at most, in milliseconds.
pub const CIRCLE_AGE_MS_MAX: u32 = 1_000;
/// What the groups of an engine send to other groups in one turn, in bytes. Past it a parcel is dropped, as a network
/// would.
pub const PARCELS_TURN_BYTES_MAX: usize = 2 << 20;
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

// Whoever keeps to its credit is never disconnected, however much it asks for at once.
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
const _: () = assert!(LINES_TOLD_BYTES_MAX + 1024 < wire::limits::VALUE_BYTES_MAX);
// Some of the requests that a connection may have waiting are left to acquires.
const _: () = assert!(WATCHES_CLIENT_MAX * 2 <= wire::limits::WINDOW_WAITS_MAX as usize);
const _: () = assert!(STAGED_BYTES_MAX <= UNCOMMITTED_BYTES_MAX);
const _: () = assert!(STAGED_BYTES_MAX > 2 * wire::limits::FRAME_BYTES_MAX);
const _: () = assert!(LOG_KEPT_BYTES_MAX <= LOG_PINNED_BYTES_MAX);
const _: () = assert!(VOTERS_MAX + OBSERVERS_MAX < MEMBERS_MAX);
const _: () = assert!(MAIL_BYTES_MAX <= MAIL_BATCH_BYTES_MAX);
// Half an outbox takes a mail of under 1 KiB to each partition of a topic.
const _: () = assert!(wire::limits::PARTITIONS_MAX as usize <= MAIL_MAX / 2);
const _: () = assert!((wire::limits::PARTITIONS_MAX as usize) << 10 <= MAIL_WAITING_BYTES_MAX / 2);
// A repeated inquiry commits the change that the one before it started.
const _: () = assert!(2 * TOPIC_INQUIRY_MS < TOPIC_CHANGE_MS_MAX);
const _: () = assert!(MAIL_BATCH_BYTES_MAX + MAIL_BYTES_MAX <= ENTRY_PAYLOAD_BYTES_MAX);
const _: () = assert!(MAIL_BATCH_BYTES_MAX + MAIL_BYTES_MAX <= PARCELS_TURN_BYTES_MAX);
const _: () = assert!(PROBE_BYTES_MAX <= PARCELS_TURN_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES_MAX <= SNAPSHOT_IN_FLIGHT_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES_MAX as u64 <= SNAPSHOT_UNWRITTEN_BYTES_MAX);
const _: () = assert!(SLICE_BYTES_MAX <= SNAPSHOT_PIECE_BYTES_MAX);
const _: () = assert!(SNAPSHOT_PIECE_BYTES_MAX + 1024 < wire::limits::PEER_FRAME_BYTES_MAX);
const _: () = assert!(CREDIT_BYTES as usize >= 2 * wire::limits::FRAME_BYTES_MAX);
const _: () = assert!(UNIT_BYTES_MAX > 2 * (ENTRY_PAYLOAD_BYTES_MAX + ENTRY_HEADER_BYTES));
const _: () = assert!(UNCOMMITTED_BYTES_MAX + UNCOMMITTED_OWN_BYTES_MAX < UNIT_BYTES_MAX);
const _: () = assert!(UNCOMMITTED_OWN_BYTES_MAX >= 2 * RENEWALS_PER_ENTRY_MAX * 16);
const _: () = assert!(ENTRY_PAYLOAD_BYTES_MAX + 1024 < wire::limits::PEER_FRAME_BYTES_MAX);
const _: () = assert!(RENEWALS_PER_ENTRY_MAX * 16 <= ENTRY_PAYLOAD_BYTES_MAX);

/// The time after its welcome within which a client that follows splits has said so.
pub const FOLLOWS_WITHIN: crate::time::Duration = crate::time::Duration::from_secs(1);
/// The clients that cannot follow a split which one engine's status names.
pub const FIXED_CLIENTS_LISTED_MAX: usize = 64;
