//! The client's limits and timeouts.

use core::time::Duration;

/// The maximum number of open calls per client, including waiting calls.
pub const CALLS_MAX: usize = 16_384;
/// The maximum total size of the names and payloads of a client's open calls, in bytes.
pub const CALL_BYTES_MAX: usize = 64 << 20;
/// The maximum number of shards that a read of the cluster's usage asks at a time.
pub const USAGE_SHARDS_AT_ONCE_MAX: u32 = 64;
/// The maximum number of topics in the cluster's usage. Half are the largest, and half the fullest.
pub const USAGE_TOPICS_MAX: usize = 20;
/// The number of the largest namespaces in the cluster's usage. It also has any other namespace
/// that has a limit, or one of the listed topics.
pub const USAGE_NAMESPACES_MAX: usize = 100;
/// The maximum number of tenants in the cluster's usage. It has those closest to their shares.
pub const USAGE_TENANTS_MAX: usize = 20;
/// The timeout for establishing a connection, and separately for its handshake.
pub const CONNECT_MAX: Duration = Duration::from_secs(1);
/// The timeout for the handshake of a connection with TLS, which takes two round trips.
pub const TLS_HANDSHAKE_MAX: Duration = Duration::from_secs(2);
/// The time for which a node may refuse the client's credential before calls fail. A new token
/// takes up to a second to reach every node.
pub const CREDENTIAL_GRACE: Duration = Duration::from_millis(1_500);
/// The time for which a client caches its own permissions. The client needs them to choose names
/// that it is allowed to use for the locks that guard cache fills, and for reply queues.
pub const GRANTS_TTL: Duration = Duration::from_secs(1);
/// The timeout for a topology request, after which another node is asked.
pub const TOPOLOGY_MAX: Duration = Duration::from_secs(1);
/// The time for which a connection with an outstanding request may stay silent before the client
/// closes it. The client caps this time at one third of the session's TTL.
pub const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The unanswered bytes from which a connection's silence may be due to a slow upload.
pub const UPLOAD_BYTES_MIN: usize = 32 << 10;
/// The slowest upload that keeps a silent connection open, in bytes per second.
pub const UPLOAD_BYTES_PER_SECOND_MIN: usize = 8 << 10;
/// The time after which an unused companion connection is closed.
pub const COMPANION_IDLE_MAX: Duration = Duration::from_secs(30);
/// The time after the loss of a connection from which its node is tried through a relay. If the
/// node has died, its shards have new leaders by then.
pub const RELAY_AFTER: Duration = Duration::from_secs(1);
/// The time within which a relay must have reached the member.
pub const RELAY_MAX: Duration = Duration::from_secs(2);
/// The interval at which the direct way to a node is tried while a relay is in use.
pub const DIRECT_RETRY_EVERY: Duration = Duration::from_secs(5);
/// The time for which a relay is preferred to a direct way that connects, but keeps falling silent.
pub const DIRECT_AVOIDED_FOR: Duration = Duration::from_secs(30);
/// The maximum amount by which a replica's round-trip time may exceed the leader's. A more distant
/// replica is sent no reads.
pub const REPLICA_FARTHER_MAX: Duration = Duration::from_millis(20);
/// The initial delay before a call is retried. It doubles up to [`BACKOFF_MAX`].
pub const BACKOFF_MIN: Duration = Duration::from_millis(5);
/// The maximum delay before a call is retried.
pub const BACKOFF_MAX: Duration = Duration::from_millis(250);
/// The shortest time for which a lock acquire is retried at a quota of locks or waiters, even if it
/// does not wait. A release that is in flight still counts against the quota.
pub const QUOTA_PATIENCE_MIN: Duration = Duration::from_millis(250);
/// How long a call is retried while the cluster's feature level is too low for that call.
pub const LEVEL_RISES_WITHIN: Duration = Duration::from_secs(3);
/// The maximum delay before a failed address is tried again.
pub const REST_MAX: Duration = Duration::from_secs(1);
/// The number of redirects that a call follows immediately. Further redirects wait for the backoff.
pub const REDIRECTS_AT_ONCE: u32 = 3;
/// The maximum time that dropping the last handle waits for the session to close.
pub const DROP_LINGER: Duration = Duration::from_millis(200);
/// The maximum time to wait for the I/O thread to exit when the client closes.
pub const THREADS_END_MAX: Duration = Duration::from_secs(3);
/// The maximum time to wait for a host name lookup to finish when the client closes.
pub const DIALS_END_MAX: Duration = Duration::from_millis(100);
/// The maximum time that a DNS lookup queues behind another host name's lookup before it gets its
/// own thread.
pub const LOOKUP_QUEUE_MAX: Duration = Duration::from_millis(100);
/// A calling thread writes its request to the socket itself while the connection has at most this
/// many unanswered requests. Above that, the I/O thread writes requests in batches.
pub const DIRECT_WRITES_MAX: u32 = 2;
/// The maximum time that a blocked caller busy-polls for its reply before it sleeps.
pub const SPIN_MAX: Duration = Duration::from_micros(50);
/// The time for which a thread stops busy-polling after another thread has taken its CPU.
pub const SPIN_PAUSE: Duration = Duration::from_millis(100);
/// The number of slots reserved for releases and acknowledgements in the window of open calls to a
/// shard. It equals the number of such frames that a server accepts beyond a connection's
/// flow-control credit.
pub const SLOTS_RESERVED: u64 = 64;
/// The maximum wait of one request, in milliseconds, for a long-waiting call that had to take its
/// sequence number from the window for ordinary calls. A window cannot advance past its oldest open
/// call, so a longer wait could block the session's other calls. After this time, the request is
/// sent again with a new number.
pub const WAIT_AMONG_OTHERS_MS_MAX: u32 = 1_000;
/// The TTL of the sessions that a gateway uses for waiting calls. A shard ends such a session at
/// most 2.5 s after its last renewal.
pub const WAIT_SESSION_TTL: Duration = Duration::from_secs(2);
/// The idle time after which a gateway closes a session that it uses for waiting calls.
pub const WAIT_SESSION_IDLE: Duration = Duration::from_secs(10);
/// The maximum number of sessions that a gateway uses for waiting calls.
pub const WAIT_SESSIONS: usize = 16;
/// The number of release and acknowledgement frames that the client may send after a connection's
/// flow-control credit is used up. A server accepts 64 such frames, 64 KiB in total.
pub const CREDIT_GIVE_BACK: usize = 48;
/// The number of extra open calls that releases and acknowledgements may use on top of
/// [`CALLS_MAX`].
pub const GIVE_BACKS_MAX: usize = CALLS_MAX;
/// The minimum interval between topology requests. It doubles up to [`FETCH_PAUSE_MAX`] while the
/// topology is unchanged.
pub const FETCH_PAUSE_MIN: Duration = Duration::from_millis(20);
/// The maximum interval between topology requests.
pub const FETCH_PAUSE_MAX: Duration = Duration::from_millis(500);
/// The time for which a near cache's poll is retried without a growing backoff. Retries must be
/// prompt, because a new leader delays all writes until every near cache has reached it.
pub const POLL_URGENT_FOR: Duration = Duration::from_millis(1_500);
/// The part of a connection's flow-control credit that is reserved for heartbeats and for opening
/// sessions, in frames.
pub const CREDIT_RESERVED: usize = 16;
/// The bytes of a connection's credit that are reserved for heartbeats and for opening sessions.
/// This allows 256 bytes per reserved frame, much more than either request needs.
pub const CREDIT_RESERVED_BYTES: usize = CREDIT_RESERVED * 256;
/// The maximum size of a call frame's header and fixed fields, in bytes. The name and payload are
/// additional.
pub const CALL_FRAME_BYTES_MAX: usize = 128;
/// The deadline of an administrative call, including retries.
pub const ADMIN_CALL_MAX: Duration = Duration::from_secs(20);
/// The timeout of one attempt of an administrative call.
pub const ADMIN_ANSWER_MAX: Duration = Duration::from_secs(5);
/// The timeout for a node to check whether it can reach an address. The check may need a DNS
/// lookup, and connects twice.
pub const REACH_MAX: Duration = Duration::from_secs(20);
/// The maximum number of attempts to read one shard during a backup.
pub const BACKUP_TRIES_MAX: u32 = 20;
/// The number of heartbeats per session TTL. A shard keeps a session for 5/4 of the TTL after the
/// last renewal in its log. So it can promise a heartbeat a full TTL only while that renewal is at
/// most a quarter of the TTL old. Heartbeats trigger the renewals, so there must be more than 4 per
/// TTL.
pub const HEARTBEATS_PER_TTL: u32 = 6;
/// The maximum number of locks in one `acquire_all` or `acquire_any`.
pub const LOCKS_AT_ONCE_MAX: usize = 64;
/// The maximum number of locks for which a client's guards wait for a notification, such as of the
/// lock's loss. Each wait is an open call, so this leaves half of [`CALLS_MAX`] for other calls.
pub const NOTICES_MAX: usize = CALLS_MAX / 2;
/// The duration of one long poll for a lock notification.
pub const NOTICE_WAIT: Duration = Duration::from_secs(60);
/// The delay before retrying a lock notification request that no node accepted.
pub const NOTICE_REST: Duration = Duration::from_secs(1);
/// The interval at which a topic's producers and consumers refresh its policy.
pub const POLICY_READ_EVERY: Duration = Duration::from_millis(500);
/// The maximum number of times that a call is restarted because its topic's policy has changed.
pub const POLICY_CHANGES_MAX: u32 = 16;
/// The duration of one long poll by a consumer.
pub const RECEIVE_WAIT: Duration = Duration::from_secs(20);
/// The time that a consumer waits for one partition's reply before it tries the others.
pub const TAKE_TIMEOUT: Duration = Duration::from_millis(250);
/// The time for which an overflow consumer leaves a new message to other consumers.
pub const OVERFLOW_GRACE: Duration = Duration::from_millis(250);
/// The maximum number of pages fetched in one read of a partition's history of message state
/// changes. That many pages hold more than a leader retains.
pub const TRANSITION_PAGES_MAX: u32 = 6;
/// The maximum number of connections to one engine.
pub const CONNECTIONS_MAX: u32 = 64;
/// The maximum number of I/O threads of a client.
pub const IO_THREADS_MAX: u32 = 16;

// Aliases for the names that earlier releases exported.
#[doc(hidden)]
pub use self::{SLOTS_RESERVED as SEATS_RESERVED, TAKE_TIMEOUT as TAKE_PATIENCE};

const _: () = assert!(HEARTBEATS_PER_TTL > 4);
const _: () = assert!(wire::HEADER_BYTES + wire::message::CachePut::FIXED <= CALL_FRAME_BYTES_MAX);
const _: () = assert!(wire::HEADER_BYTES + wire::message::QueuePush::FIXED <= CALL_FRAME_BYTES_MAX);
const _: () = assert!(SLOTS_RESERVED < wire::limits::WINDOW_REPLIES_MAX);
// `CREDIT_GIVE_BACK` releases, acks or nacks must fit in 64 KiB, even with the longest name.
const _: () =
    assert!(CREDIT_GIVE_BACK * (CALL_FRAME_BYTES_MAX + wire::limits::NAME_BYTES_MAX) <= 64 << 10);
const _: () = assert!(FETCH_PAUSE_MIN.as_nanos() < FETCH_PAUSE_MAX.as_nanos());
const _: () = assert!(BACKOFF_MIN.as_nanos() < BACKOFF_MAX.as_nanos());
const _: () = assert!(CALL_BYTES_MAX > 2 * wire::limits::FRAME_BYTES_MAX);
