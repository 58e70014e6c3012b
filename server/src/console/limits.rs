//! What open pages may cost a node, by name.

use std::time::Duration;

/// The rest between two looks at all nodes.
pub const PULSE_EVERY: Duration = Duration::from_millis(400);
/// How long the pulse outlives the last page, so that who goes from page to page keeps its history.
pub const PULSE_LINGER: Duration = Duration::from_secs(15);
/// How far charts go back.
pub const HISTORY_MAX: Duration = Duration::from_secs(60);
/// Over how long a rate is taken.
pub const RATE_OVER: Duration = Duration::from_secs(2);
/// Over how long percentiles are taken.
pub const PERCENTILES_OVER: Duration = Duration::from_secs(10);
/// Changes of the cluster that are remembered.
pub const CHANGES_MAX: usize = 12;

/// Different pages that are open at a time. Any number may look at each.
pub const PAGES_MAX: usize = 32;
/// The rest between two paintings of a page that asks the shards.
pub const PAGE_EVERY: Duration = Duration::from_secs(1);
/// How long a page outlives who asked for it: the browser comes back for its events.
pub const PAGE_LINGER: Duration = Duration::from_secs(1);
/// How long one part of a page waits for the shards. Then it says what is missing.
pub const ASK_WITHIN: Duration = Duration::from_millis(1500);
/// Answers that one list asks for.
pub const LIST_PAGES_MAX: usize = 128;
/// A list asks for no more once it has so many rows.
pub const LIST_ROWS_MAX: usize = 1000;
/// Rows of a table, and groups of the map.
pub const ROWS_MAX: usize = 100;
/// Rows of a table that stands beside the main one.
pub const ASIDE_ROWS_MAX: usize = 10;
/// Waits that the graph looks at.
pub const WAITS_MAX: usize = 200;
/// Clients that are drawn.
pub const DRAWN_MAX: usize = 40;
/// What is shown of a value or a payload, in bytes.
pub const VALUE_BYTES_MAX: usize = 160;
/// The same on a key's own page.
pub const KEY_VALUE_BYTES_MAX: usize = 4096;
/// Messages of a queue that are shown. With more partitions than that, each shows one.
pub const MESSAGE_ROWS: usize = 12;
/// Payload bytes after which a list of messages reads no further partition.
pub const MESSAGES_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(PERCENTILES_OVER.as_secs() < HISTORY_MAX.as_secs());
const _: () = assert!(ROWS_MAX < LIST_ROWS_MAX);
