//! The limits of the protocol. They are enforced when a frame is split from the stream or a request
//! is validated.

/// The maximum length of a lock name, queue name or cache key, in bytes.
pub const NAME_BYTES_MAX: usize = 512;
/// The maximum size of a message payload or cache value, in bytes (1 MiB).
pub const VALUE_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a frame to or from a client, including its header, in bytes.
pub const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX + NAME_BYTES_MAX + 1024;
/// The maximum size of a frame between nodes, including its header, in bytes (4 MiB).
pub const PEER_FRAME_BYTES_MAX: usize = 4 << 20;
/// The minimum session TTL, in milliseconds (1 s).
pub const SESSION_TTL_MS_MIN: u32 = 1_000;
/// The maximum session TTL, in milliseconds (10 min).
pub const SESSION_TTL_MS_MAX: u32 = 600_000;
/// The time for which a shard rejects the id of an ended session, in milliseconds (20 min). A
/// client may retry opening a session for at most half this time, so that a late retry cannot
/// reopen a session that has ended.
pub const SESSION_ENDED_MS: u32 = 1_200_000;
/// The minimum time for which a shard remembers an idempotency key, in milliseconds (22 min).
pub const IDEMPOTENCY_MS: u32 = 1_320_000;
/// The number of replies that a shard remembers per session. `sequence - answered_below` must be
/// less than this.
pub const WINDOW_REPLIES_MAX: u64 = 256;
/// The size of the wait window: a session's separate range of sequence numbers for calls that may
/// wait for a long time. It is also the maximum number of such requests that may be unanswered on a
/// connection.
pub const WINDOW_WAITS_MAX: u64 = 16_384;
/// The number of frames by which `CacheWriteBack` and `CacheFollow` may exceed a connection's limit
/// of [`WINDOW_WAITS_MAX`] unanswered long waits. These two requests renew a near cache's leases,
/// so other waits must not crowd them out.
pub const CREDIT_NEAR_FRAMES: u32 = 2_048;
/// The extra bytes of unanswered frames that a connection may have for renewing a near cache's
/// leases (2 MiB).
pub const CREDIT_NEAR_BYTES: u32 = 2 << 20;
/// The maximum wait of an acquire or a pop, in milliseconds (10 min).
pub const WAIT_MS_MAX: u32 = 600_000;
/// The maximum lease, visibility timeout or nack delay, in milliseconds (12 h).
pub const LEASE_MS_MAX: u32 = 43_200_000;
/// The upper limit of a lock's minimum hold time, in milliseconds (30 days). Below feature level 14
/// it is [`LEASE_MS_MAX`].
pub const HOLD_MS_MAX: u32 = 2_592_000_000;
/// The maximum TTL of a cache entry, in milliseconds (30 days).
pub const CACHE_TTL_MS_MAX: u32 = 2_592_000_000;
/// The maximum length of an acquire's note, in bytes.
pub const NOTE_BYTES_MAX: usize = 128;
/// The maximum size of the value stored with a lock, in bytes.
pub const LOCK_VALUE_BYTES_MAX: usize = 256;
/// The maximum number of rows in one page of a lock listing.
pub const LOCK_ROWS_MAX: u32 = 1024;
/// The maximum number of rows in one page of a cache listing.
pub const CACHE_ROWS_MAX: u32 = 1024;
/// The maximum number of unread notifications per subscription.
pub const NOTIFICATIONS_UNREAD_MAX: u32 = 256;
/// The time for which a client may leave pending notifications unread before its subscription is
/// ended, in milliseconds (10 s).
pub const NOTIFICATION_READ_MS_MAX: u32 = 10_000;
/// The maximum time that a near cache's poll waits for invalidations, in milliseconds.
pub const INVALIDATION_WAIT_MS_MAX: u32 = 200;
/// The time for which a write-back near cache keeps its ownership of an entry after writing the
/// entry to the shard, in milliseconds (2 s). This lease survives a leader change.
pub const OWNED_LEASE_MS: u32 = 2_000;
/// The maximum number of keys in a multi-key read.
pub const READ_KEYS_MAX: usize = 64;
/// The maximum number of operations in a `CacheApply`, and of keys in a `CacheFetch`.
pub const APPLY_OPS_MAX: usize = 256;
/// The maximum size of the encoded operations of a `CacheApply`, in bytes. It has room for one put
/// of the largest value.
pub const APPLY_BYTES_MAX: usize = VALUE_BYTES_MAX + 768;
/// The maximum number of steps in a `CacheCommands`. Their size is at most [`APPLY_BYTES_MAX`].
pub const STEPS_MAX: usize = 16_384;
/// The size of the rows in a reply to steps after which no further group runs, in bytes. It has
/// room for the largest value.
pub const RESULTS_BYTES_MAX: usize = VALUE_BYTES_MAX + 256;
/// The time after its last step at which a `CacheHold` ends without effect, in milliseconds.
pub const HOLD_IDLE_MS: u32 = 2_000;
/// The time after its first step at which a `CacheHold` ends without effect, in milliseconds.
pub const HOLD_TOTAL_MS: u32 = 60_000;
/// The maximum size of the writes that a shard's holds have staged, in bytes. It has room for
/// 64 MiB of commands.
pub const STAGED_BYTES_MAX: usize = 72 << 20;
/// The maximum size of the steps of a group that a shard runs under a hold, in bytes.
pub const STAGED_STEPS_BYTES_MAX: usize = 16 << 20;
/// The maximum number of those steps.
pub const STAGED_STEPS_MAX: usize = 65_536;
/// The maximum size of that group's results, in bytes.
pub const STAGED_RESULTS_BYTES_MAX: usize = 32 << 20;
/// The maximum number of keys in a `CacheAwait`.
pub const AWAITED_KEYS_MAX: usize = 1024;
/// The maximum TTL in a `CacheApply`, in milliseconds (100 years).
pub const APPLY_TTL_MS_MAX: u64 = 3_155_760_000_000;
/// The maximum number of messages in one send.
pub const SEND_MESSAGES_MAX: usize = 1_000;
/// The maximum number of messages that one request receives, acks, nacks, changes or reads.
pub const RECEIVE_MESSAGES_MAX: u32 = 256;
/// The maximum length of a message group, deduplication id, message tag, schedule name or reader
/// name, in bytes.
pub const LABEL_BYTES_MAX: usize = 128;
/// The maximum size of a message's headers, in bytes (16 KiB). Headers and payload together are
/// limited to [`VALUE_BYTES_MAX`].
pub const HEADERS_BYTES_MAX: usize = 16 << 10;
/// The maximum delay or TTL of a message, and the maximum of any duration in a topic policy, in
/// milliseconds (30 days).
pub const DELAY_MS_MAX: u32 = 2_592_000_000;
/// The maximum number of partitions of a topic.
pub const PARTITIONS_MAX: u32 = 256;
/// The maximum number of named subscriptions of a topic.
pub const SUBSCRIPTIONS_MAX: usize = 1_000;
/// The maximum length of a subscription's name, in bytes.
pub const SUBSCRIPTION_NAME_BYTES_MAX: usize = 64;
/// The maximum number of conditions in a subscription's filter.
pub const FILTER_CONDITIONS_MAX: usize = 16;
/// The maximum size of a subscription's encoded filter, in bytes.
pub const FILTER_BYTES_MAX: usize = 1_024;
/// The maximum of a request's messages multiplied by their topic's named subscriptions.
pub const FAN_OUT_MAX: usize = 32_000;
/// The maximum size of a schedule's payload, in bytes (4 KiB).
pub const SCHEDULE_BYTES_MAX: usize = 4 << 10;
/// The maximum size of the encoded policy of principals and roles, in bytes (256 KiB).
pub const POLICY_BYTES_MAX: usize = 256 << 10;
/// The maximum length of an error's text, in bytes.
pub const ERROR_TEXT_BYTES_MAX: usize = 512;
/// The maximum size of an error's detail, in bytes.
pub const DETAIL_BYTES_MAX: usize = 512;

const _: () = assert!(FRAME_BYTES_MAX > VALUE_BYTES_MAX + NAME_BYTES_MAX + crate::HEADER_BYTES);
const _: () = assert!(FRAME_BYTES_MAX > APPLY_BYTES_MAX + NAME_BYTES_MAX + 3 * crate::HEADER_BYTES);
const _: () = assert!(PEER_FRAME_BYTES_MAX > 2 * FRAME_BYTES_MAX);
const _: () = assert!(SESSION_ENDED_MS >= 2 * SESSION_TTL_MS_MAX);
const _: () = assert!(SESSION_TTL_MS_MIN < SESSION_TTL_MS_MAX);

// Aliases for the names that earlier releases used. See `compat.rs`.
#[doc(hidden)]
pub use self::{
    CACHE_ROWS_MAX as LINE_ROWS_MAX, CACHE_TTL_MS_MAX as LINE_TTL_MS_MAX,
    INVALIDATION_WAIT_MS_MAX as COPIES_WAIT_MS_MAX, NOTIFICATION_READ_MS_MAX as PUSH_READ_MS_MAX,
    NOTIFICATIONS_UNREAD_MAX as PUSHES_UNREAD_MAX, READ_KEYS_MAX as READ_LINES_MAX,
};
