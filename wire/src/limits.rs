//! Every limit of the wire, by name. Each is enforced where a frame is split or a request vetted.

/// The longest name of a lock, queue or cache key, in bytes.
pub const NAME_BYTES_MAX: usize = 512;
/// The longest payload of a message or value of a cache line, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The longest frame that a client may send or receive, header included, in bytes.
pub const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX + NAME_BYTES_MAX + 1024;
/// The longest frame between nodes, header included, in bytes.
pub const PEER_FRAME_BYTES_MAX: usize = 4 << 20;
/// The shortest session time to live, in milliseconds.
pub const SESSION_TTL_MS_MIN: u32 = 1_000;
/// The longest session time to live, in milliseconds.
pub const SESSION_TTL_MS_MAX: u32 = 600_000;
/// How long a group refuses the id of a session that ended, in milliseconds (20 minutes). Whoever opens one sends it
/// again for half as long at most.
pub const SESSION_ENDED_MS: u32 = 1_200_000;
/// How many replies a group remembers for a session: how far a sequence may run ahead of
/// `answered_below`.
pub const WINDOW_REPLIES_MAX: u64 = 256;
/// The same of the calls that are numbered apart, since they may wait for long: also how many of them a connection may
/// have unanswered.
pub const WINDOW_WAITS_MAX: u64 = 16_384;
/// Frames that a connection may have unanswered beyond [`WINDOW_WAITS_MAX`], if they keep a near cache's leases: write-backs and follows.
pub const CREDIT_NEAR_FRAMES: u32 = 2_048;
/// The same in bytes.
pub const CREDIT_NEAR_BYTES: u32 = 2 << 20;
/// The longest wait of an acquire or a pop, in milliseconds.
pub const WAIT_MS_MAX: u32 = 600_000;
/// The longest lease, visibility timeout or delay, in milliseconds (12 hours).
pub const LEASE_MS_MAX: u32 = 43_200_000;
/// The longest minimum hold time of a lock, in milliseconds (30 days). Below feature level 14 it is [`LEASE_MS_MAX`].
pub const HOLD_MS_MAX: u32 = 2_592_000_000;
/// The longest time to live of a cache line, in milliseconds (30 days).
pub const LINE_TTL_MS_MAX: u32 = 2_592_000_000;
/// The longest note of an acquire, in bytes.
pub const NOTE_BYTES_MAX: usize = 128;
/// The longest value that a lock keeps, in bytes.
pub const LOCK_VALUE_BYTES_MAX: usize = 256;
/// The locks that a page of a list has at most.
pub const LOCK_ROWS_MAX: u32 = 1024;
/// The lines that a page of a list has at most.
pub const LINE_ROWS_MAX: u32 = 1024;
/// Pushes of one subscription that may be unread.
pub const PUSHES_UNREAD_MAX: u32 = 256;
/// How long a subscription may read nothing while more waits for it, in milliseconds. Then it is cut off.
pub const PUSH_READ_MS_MAX: u32 = 10_000;
/// How long an agent's request to be told which copies to drop waits at most, in milliseconds.
pub const COPIES_WAIT_MS_MAX: u32 = 200;
/// For how long an agent owns a line after it wrote it to its shard, in milliseconds. That outlasts a change of leaders.
pub const OWNED_LEASE_MS: u32 = 2_000;
/// Lines that are read together.
pub const READ_LINES_MAX: usize = 64;
/// Messages that are sent together.
pub const SEND_MESSAGES_MAX: usize = 1_000;
/// Messages that are received, settled, changed or read together.
pub const RECEIVE_MESSAGES_MAX: u32 = 256;
/// The longest group, deduplication id or tag of a message, and the longest name of a schedule or a reader, in bytes.
pub const LABEL_BYTES_MAX: usize = 128;
/// A message's headers, in bytes. With its payload they are [`VALUE_BYTES_MAX`] at most.
pub const HEADERS_BYTES_MAX: usize = 16 << 10;
/// The longest delay or time to live of a message, and any time of a policy, in milliseconds (30 days).
pub const DELAY_MS_MAX: u32 = 2_592_000_000;
/// Partitions of a topic.
pub const PARTITIONS_MAX: u32 = 256;
/// The payload of a schedule, in bytes.
pub const SCHEDULE_BYTES_MAX: usize = 4 << 10;
/// The longest text of an error, in bytes.
pub const ERROR_TEXT_BYTES_MAX: usize = 512;
/// The longest detail of a refusal, in bytes.
pub const DETAIL_BYTES_MAX: usize = 512;

const _: () = assert!(FRAME_BYTES_MAX > VALUE_BYTES_MAX + NAME_BYTES_MAX + crate::HEADER_BYTES);
const _: () = assert!(PEER_FRAME_BYTES_MAX > 2 * FRAME_BYTES_MAX);
const _: () = assert!(SESSION_ENDED_MS >= 2 * SESSION_TTL_MS_MAX);
const _: () = assert!(SESSION_TTL_MS_MIN < SESSION_TTL_MS_MAX);
