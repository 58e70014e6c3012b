//! Limits on the server work caused by console pages that are open in browsers.

use std::time::Duration;

/// The pause between two polls of all nodes.
pub const OVERVIEW_EVERY: Duration = Duration::from_millis(400);
/// The time for which the console keeps polling the nodes after its last page closes. This
/// preserves the charts' history while the user moves from one page to another.
pub const OVERVIEW_LINGER: Duration = Duration::from_secs(15);
/// The length of the history that charts show.
pub const HISTORY_MAX: Duration = Duration::from_secs(3600);
/// The pause between two samples of the history.
pub const RECORD_EVERY: Duration = Duration::from_secs(15);
/// The time for which an open page keeps each of its more frequent samples.
pub const DETAILED_FOR: Duration = Duration::from_secs(60);
/// The number of queues, and of subscriptions, whose depths the history has at each time.
pub const DEPTHS_RECORDED_MAX: usize = 200;
/// The number of topics whose subscriptions are read for the history.
pub const TOPICS_RECORDED_MAX: usize = 20;
/// The history lists the queues at an interval of at least this many times the duration of the last
/// listing.
pub const LISTING_INTERVAL_FACTOR: u32 = 100;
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
/// The time for which a page's feed outlives its last request, so that the browser's event stream
/// can reuse it.
pub const PAGE_LINGER: Duration = Duration::from_secs(1);
/// A slow page pauses for this many times as long as its rendering took.
pub const PAGE_PAUSE_FACTOR: u32 = 4;
/// The time for which a list of the whole cluster waits for the shards.
pub const LIST_WITHIN: Duration = Duration::from_secs(10);
/// The maximum number of names that a list of the whole cluster fetches.
pub const NAMES_LISTED_MAX: usize = 20_000;
/// The maximum number of connections that the list of clients fetches.
pub const CONNECTIONS_LISTED_MAX: usize = 20_000;
/// The maximum number of locks, and of queues, that are shown for one client.
pub const HOLDINGS_SHOWN_MAX: usize = 5;
/// The time for which one part of a page waits for the shards, before it reports their data as
/// missing.
pub const ASK_WITHIN: Duration = Duration::from_millis(1500);
/// The maximum number of paginated requests that are sent to the shards to fill one list.
pub const LIST_PAGES_MAX: usize = 512;
/// The maximum number of cache keys that the console fetches for a list.
pub const LIST_ROWS_MAX: usize = 1000;
/// The maximum number of rows shown in a table.
pub const ROWS_MAX: usize = 100;
/// The maximum number of shards shown in the replica map.
pub const MAP_SHARDS_MAX: usize = ROWS_MAX;
/// The maximum number of rows in the tables of the busiest locks and of broken deadlocks.
pub const SECONDARY_ROWS_MAX: usize = 10;
/// The maximum number of edges that are fetched for the wait-for graph.
pub const WAITS_MAX: usize = 200;
/// The maximum number of clients that are drawn in the wait-for graph.
pub const DRAWN_MAX: usize = 40;
/// The maximum number of bytes of a value or payload that are shown.
pub const VALUE_BYTES_MAX: usize = 160;
/// The maximum number of bytes of a value that are shown on the key's detail page.
pub const KEY_VALUE_BYTES_MAX: usize = 4096;
/// The number of messages that are shown for a queue. A queue with more partitions than this shows
/// one message per partition.
pub const MESSAGE_ROWS: usize = 12;
/// The total payload size, in bytes, after which a list of messages stops reading further
/// partitions.
pub const MESSAGES_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(PERCENTILES_OVER.as_secs() < DETAILED_FOR.as_secs());
const _: () = assert!(ROWS_MAX < LIST_ROWS_MAX);

// An open page shows a change of the cluster within 2 s.
const _: () = assert!(OVERVIEW_EVERY.as_millis() + PAGE_EVERY.as_millis() < 2_000);
