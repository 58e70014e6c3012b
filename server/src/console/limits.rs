//! The limits on the work that open console pages cause.

use std::time::Duration;

/// The pause between two polls of all nodes.
pub const OVERVIEW_EVERY: Duration = Duration::from_millis(400);
/// The time for which polling continues after the last page closes, so that navigating keeps the history.
pub const OVERVIEW_LINGER: Duration = Duration::from_secs(15);
/// How far charts go back.
pub const HISTORY_MAX: Duration = Duration::from_secs(60);
/// The window over which a rate is computed.
pub const RATE_OVER: Duration = Duration::from_secs(2);
/// The window over which percentiles are computed.
pub const PERCENTILES_OVER: Duration = Duration::from_secs(10);
/// The number of recent cluster changes that are kept.
pub const CHANGES_MAX: usize = 12;

/// The maximum number of distinct open pages. Each may have any number of viewers.
pub const PAGES_MAX: usize = 32;
/// The pause between two renderings of a page that queries the shards.
pub const PAGE_EVERY: Duration = Duration::from_secs(1);
/// The time for which a page's feed outlives its last request, so that the browser's event stream can reuse it.
pub const PAGE_LINGER: Duration = Duration::from_secs(1);
/// The time for which one part of a page waits for the shards, before it reports their data as missing.
pub const ASK_WITHIN: Duration = Duration::from_millis(1500);
/// The maximum number of requests for one list.
pub const LIST_PAGES_MAX: usize = 128;
/// The number of rows at which a list stops fetching.
pub const LIST_ROWS_MAX: usize = 1000;
/// The maximum number of rows in a table, and of shards in the replica map.
pub const ROWS_MAX: usize = 100;
/// The maximum number of rows in a secondary table.
pub const SECONDARY_ROWS_MAX: usize = 10;
/// The maximum number of edges that are fetched for the wait-for graph.
pub const WAITS_MAX: usize = 200;
/// The maximum number of clients that are drawn in the wait-for graph.
pub const DRAWN_MAX: usize = 40;
/// The number of bytes that are shown of a value or a payload.
pub const VALUE_BYTES_MAX: usize = 160;
/// The number of bytes that are shown of a value on its key's own page.
pub const KEY_VALUE_BYTES_MAX: usize = 4096;
/// The number of messages that are shown for a queue. If it has more partitions than that, one per partition is shown.
pub const MESSAGE_ROWS: usize = 12;
/// Payload bytes after which a list of messages reads no further partition.
pub const MESSAGES_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(PERCENTILES_OVER.as_secs() < HISTORY_MAX.as_secs());
const _: () = assert!(ROWS_MAX < LIST_ROWS_MAX);
