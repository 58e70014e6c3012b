//! The console's cache pages, which show entries, the near caches that have copies, and the cost of
//! invalidations.

use super::{Sources, in_api, with_prefix};
use crate::console::limits::{KEY_VALUE_BYTES_MAX, LIST_ROWS_MAX, ROWS_MAX};
use crate::console::overview::{Counted, Overview};
use crate::console::routes::Page;
use crate::console::sheet::{Action, Card, Care, Cell, Content, Search, Sheet, Square, Tile, Tone};
use crate::console::show;
use client::cache::{List, Listed};
use client::namespaces::{EvictionPolicy, Namespace};
use client::{Cache, Error, MesiState};
use futures_lite::future::zip;
use std::collections::BTreeMap;
use wire::Code;
use wire::message::CacheState;

const MAP: &str = "Keys by near cache";
/// The maximum number of characters of a key that are shown with its square in the map.
const SQUARE_CHARS_MAX: usize = 24;

/// Builds the cache page: the statistics of the whole cache, and the keys with this prefix.
pub async fn list(cx: &Sources<'_>, prefix: &[u8]) -> Sheet {
    let ((map_card, keys_card), namespaces_card) =
        zip(entry_cards(cx, prefix), namespaces(cx)).await;

    // Each is a time series of `(time, events per second)`.
    let overview = cx.overview;
    let hits = overview.rates(Counted::Hits);
    let misses = overview.rates(Counted::Misses);
    let reads = hits.iter().zip(&misses).map(|((at, hit), (_, miss))| (*at, hit + miss));
    let reads: Vec<_> = reads.collect();

    let latest = hits.last().zip(reads.last());
    let hit_rate = latest.map(|((_, hits), (_, reads))| show::percent(*hits, *reads));

    // The counters have their released names: a line is a key, and a copy a near cache's entry.
    let key_count = overview.sum_over_leaders("lines");
    let key_bytes = overview.sum_over_leaders("line_bytes");
    let evictions = overview.sum_over_leaders("evictions");
    let near_cache_entries = overview.sum_over_leaders("copies");
    let owned_keys = overview.sum_over_leaders("lines_owned");

    Sheet {
        lead: String::from(
            "Reads served by a near cache do not reach the cluster, and are not counted.",
        ),
        search: Search::new("Key prefix", prefix),
        tiles: vec![
            Tile::count("Keys", key_count).note(format!(
                "{}, {} evicted",
                show::bytes(key_bytes as f64),
                show::count(evictions)
            )),
            Tile::count("Entries in near caches", near_cache_entries)
                .note(format!("{} owned for write-back", show::count(owned_keys))),
            Tile::new("Hit rate", show::or_nothing(hit_rate)).note("of recent reads"),
            Tile::series("Reads", &reads, show::rate),
            Tile::series("Invalidations", &overview.rates(Counted::Invalidations), show::rate),
        ],
        cards: vec![
            map_card,
            staleness(overview),
            namespaces_card,
            keys_card.cli_command(with_prefix("cache ls", prefix)),
        ],
        ..Sheet::default()
    }
}

/// The version and the formatted value that a key's page last read. The page reads the value again
/// only when the version increases, because each read counts as a hit in the cache statistics.
#[derive(Default)]
pub struct Value {
    last_read: Option<ReadValue>,
}

struct ReadValue {
    version: u64,
    text: String,
    is_collection: bool,
}

impl Value {
    /// Builds the card with the key's value. Reads the value only if `state` has a newer version
    /// than the last read, because each read counts as a hit in the cache statistics.
    async fn card(&mut self, cx: &Sources<'_>, key: &[u8], state: &CacheState) -> Card {
        let is_owned = state.owned_ms > 0;
        if is_owned {
            let why = "A near cache owns this key for write-back. Reading it would revoke that ownership.";
            return Card::new("Value", Content::Empty(why));
        }

        let is_outdated = self.last_read.as_ref().is_none_or(|read| read.version < state.version);
        if !exists(state) {
            self.last_read = None;
        } else if is_outdated {
            let read = cx.query(async |client| read_value(&client.cache(), key, state).await);
            self.last_read = match read.await {
                Ok(value) => value,
                Err(why) => return Card::failed("Value", why),
            };
        }

        let content = match &self.last_read {
            None => Content::Empty("There is no value."),
            Some(read) if read.text.is_empty() => Content::Empty("The value is empty."),
            Some(read) => Content::Text(read.text.clone()),
        };
        let is_collection = self.last_read.as_ref().is_some_and(|read| read.is_collection);
        let verb = if is_collection { "why" } else { "get" };
        Card::new("Value", content).cli_command(format!("cache {verb} {}", show::argument(key)))
    }
}

/// Reads a key's value, or the description of its collection.
async fn read_value(
    cache: &Cache,
    key: &[u8],
    state: &CacheState,
) -> Result<Option<ReadValue>, Error> {
    match cache.get(key).await {
        Err(error) if error.code() == Some(Code::WrongType) => {
            let collection = cache.collection(key).await?;
            let text = collection.map(|it| format!("The key has {it}."));
            Ok(text.map(|text| ReadValue { version: state.version, text, is_collection: true }))
        }
        entry => Ok(entry?.map(|entry| ReadValue {
            version: entry.version,
            text: show::value_up_to(&entry.value, KEY_VALUE_BYTES_MAX),
            is_collection: false,
        })),
    }
}

/// True if the key has a value. A shard reports version 0 for a missing key.
fn exists(state: &CacheState) -> bool {
    state.version > 0
}

/// Builds the page for one key. `remembered_value` keeps the last value read between renderings.
pub async fn one(cx: &Sources<'_>, key: &[u8], remembered_value: &mut Value) -> Sheet {
    let shard = cx.overview.layout.shard(key);
    let sheet = Sheet { kind: Some("Key"), ..Sheet::default() };
    let query = cx.query(async |client| client.cache().show_state(key).await);
    let (key_state, mesi) = match query.await {
        Ok(shown) => shown,
        Err(why) => return Sheet { cards: vec![Card::failed("State", why)], ..sheet },
    };

    let is_write_hot = key_state.restless > 0;
    let time = |ms| Cell::text(show::millis(ms));
    let facts = vec![
        ("State", state_badge(&key_state, mesi)),
        ("Owner, or one near cache that holds it", near_cache_id(&key_state)),
        ("Ownership lease expires in", time(key_state.owned_ms)),
        ("Write waiting for invalidations", time(key_state.waited_ms)),
        ("Sharing mode", Cell::text(show::term(key_state.sharing))),
        ("Write-hot, so not cached", Cell::text(if is_write_hot { "yes" } else { "no" })),
    ];

    let exists = exists(&key_state);
    let subject = if exists { "It is" } else { "The key does not exist. It would be" };
    let actions = match delete_button(key) {
        Some(delete) if exists => vec![delete],
        _ => Vec::new(),
    };
    let why_command = format!("cache why {}", show::argument(key));

    Sheet {
        lead: format!("{subject} in shard {shard}."),
        actions,
        tiles: vec![
            Tile::new("Version", key_state.version.to_string()),
            Tile::count("Near caches", key_state.copies),
            Tile::new("Expires in", show::millis(key_state.left_ms)),
        ],
        cards: vec![
            remembered_value.card(cx, key, &key_state).await,
            Card::new("State", Content::Facts(facts)).cli_command(why_command),
        ],
        ..sheet
    }
}

/// Returns two cards for the keys with this prefix: a map of the near caches that hold them, and a
/// table.
async fn entry_cards(cx: &Sources<'_>, prefix: &[u8]) -> (Card, Card) {
    // List the keys of each shard. A page gives its keys, and the request for the next page.
    let first_request =
        |client: &client::Client, shard| client.cache().list().prefix(prefix).shard(shard);
    let read_page = async |list: List| list.page().await.map(|page| (page.lines, page.rest));
    let mut found = cx.list_all_shards(LIST_ROWS_MAX, first_request, read_page).await;
    found.rows.sort_by(|a, b| a.key.cmp(&b.key));

    let (states, states_error) = read_states(cx, &found.rows).await;

    // `states` is in the order of the rows, but ends early if its query failed.
    let row = |(index, entry): (usize, &Listed)| {
        let [state_cell, near_cache_cell] = match states.get(index) {
            Some((known, mesi)) => [state_badge(known, *mesi), near_cache_id(known)],
            None => [Cell::badge("unknown", Tone::Plain), Cell::text(show::NOTHING)],
        };
        vec![
            Cell::name(&entry.key, Page::Key),
            state_cell,
            near_cache_cell,
            Cell::number(entry.version),
            Cell::number(show::bytes(entry.value_bytes.into())),
            Cell::number(show::span(entry.left)),
            Cell::action(delete_button(&entry.key)),
        ]
    };
    let columns = ["Key", "State", "Near cache", "Version", "Size", "Expires in", "Action"];
    let table = Card::table("Keys", &columns, found.rows.iter().enumerate().map(row));
    let table = table.warn_of_missing(found.missing).or_empty(match prefix {
        [] => "The cache is empty. Try tercet cache put config/colour blue",
        _ => "No key has this prefix.",
    });

    let map = near_cache_map(&found.rows, &states).warn_of_missing(states_error);
    (map, table)
}

/// Reads the states of the entries that fit in the table, in order. If the query fails midway,
/// returns the states read so far, with the error.
async fn read_states(
    cx: &Sources<'_>,
    entries: &[Listed],
) -> (Vec<(CacheState, Option<MesiState>)>, Option<String>) {
    let mut states = Vec::new();
    let query = cx.query(async |client| {
        let shown = entries.iter().take(ROWS_MAX);
        let calls: Vec<_> = shown.map(|entry| client.cache().show_state(&entry.key)).collect();
        for call in calls {
            states.push(call.await?);
        }
        Ok(())
    });
    let error = query.await.err();
    (states, error)
}

/// Builds a card with one row per near cache and one square per key. Each key appears in only one
/// row: even if several near caches hold the key, its shard names just one of them.
fn near_cache_map(entries: &[Listed], states: &[(CacheState, Option<MesiState>)]) -> Card {
    let mut rows = BTreeMap::<_, Vec<Square>>::new();
    for (entry, (state, mesi)) in entries.iter().zip(states) {
        let StateDisplay { symbol, class, what, .. } = state_display(state, *mesi);
        let title = format!("{}: {what}", show::name(&entry.key));
        let square = Square {
            symbol,
            class,
            key: show::short(&show::name(&entry.key), SQUARE_CHARS_MAX),
            title,
            to: Page::Key(entry.key.clone()),
        };

        rows.entry(MapRow::of(state)).or_default().push(square);
    }

    let content = if rows.is_empty() {
        Content::Empty("Each key appears here, in the row of the near cache that holds it.")
    } else {
        Content::Squares(rows.into_iter().map(|(row, squares)| (row.label(), squares)).collect())
    };
    Card::new(MAP, content).note(
        "The keys of the table below. A key in several near caches appears under one of them.",
    )
}

/// A row of [`near_cache_map`]. The rows are shown in the order of the variants.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum MapRow {
    NearCache(u64),
    Uncached,
}

impl MapRow {
    fn of(state: &CacheState) -> MapRow {
        match state.agent {
            0 => MapRow::Uncached,
            id => MapRow::NearCache(id),
        }
    }

    fn label(&self) -> String {
        match self {
            MapRow::NearCache(id) => format!("{id:016x}"),
            MapRow::Uncached => String::from("in no near cache"),
        }
    }
}

/// The display form of a key's near-cache state.
struct StateDisplay {
    /// The symbol of the key's square in `map`.
    symbol: &'static str,
    /// The CSS class of that square.
    class: &'static str,
    /// A description of the state.
    what: String,
    /// The description's colour.
    tone: Tone,
}

/// Describes a key's state in the MESI protocol of the near caches. `mesi` is `None` if a near
/// cache owns the key, but did not report whether it has modified it.
fn state_display(entry: &CacheState, mesi: Option<MesiState>) -> StateDisplay {
    let owned = |symbol, what: &str| StateDisplay {
        symbol,
        class: "owned",
        what: String::from(what),
        tone: Tone::Warn,
    };
    match mesi {
        Some(MesiState::Modified) => owned("M", "Modified: its owner has a newer value"),
        Some(MesiState::Exclusive) => owned("E", "Exclusive: owned for write-back"),
        None => owned("?", "Modified or Exclusive: its owner did not say"),
        Some(MesiState::Shared) => {
            let what = format!("Shared: cached by {}", entry.copies);
            StateDisplay { symbol: "S", class: "shared", what, tone: Tone::Info }
        }
        Some(MesiState::Invalid) => {
            let what = String::from("Invalid: only in the cluster");
            StateDisplay { symbol: "", class: "none", what, tone: Tone::Plain }
        }
    }
}

fn state_badge(entry: &CacheState, mesi: Option<MesiState>) -> Cell {
    let StateDisplay { what, tone, .. } = state_display(entry, mesi);
    Cell::badge(what, tone)
}

fn near_cache_id(entry: &CacheState) -> Cell {
    Cell::code(show::or_nothing((entry.agent > 0).then(|| format!("{:016x}", entry.agent))))
}

fn delete_button(key: &[u8]) -> Option<Action> {
    Some(Action {
        verb: "Delete",
        title: format!("Delete key {}", show::name(key)),
        consequence: "The key is deleted, and near caches drop their entries for it.",
        method: "DELETE",
        url: in_api("cache", key)?,
        command: String::from("cache del"),
        last_words: show::argument(key),
        care: Care::Destroys,
    })
}

/// Builds the card that shows the cost of invalidating near caches, and how far replicas lag.
fn staleness(overview: &Overview) -> Card {
    let lag_max = overview.nodes.values().flat_map(|details| details.lags.values()).max().copied();

    let awaited_invalidations = overview.sum_over_leaders("drops");
    let waited_us = overview.sum_over_leaders("waited_ms") as f64 * 1e3;
    let mean_wait_us = waited_us / awaited_invalidations.max(1) as f64;

    let facts = vec![
        ("Invalidations", Cell::count(overview.sum_over_leaders("invalidations"))),
        (
            "Invalidations that waited for a lease to expire",
            Cell::alarm(overview.sum_over_leaders("timed_out"), Tone::Warn),
        ),
        ("Mean wait of a write for invalidations", Cell::number(show::micros(mean_wait_us))),
        (
            "Write-back keys lost with their owners",
            Cell::alarm(overview.sum_over_leaders("lines_lost"), Tone::Bad),
        ),
        ("Log entries that the slowest replica lacks", Cell::count(lag_max.unwrap_or(0))),
    ];

    Card::new("Staleness", Content::Facts(facts))
        .note("A write waits until all cached entries are invalidated. Only follower reads can see a replica's lag.")
        .cli_command("cache stats")
        .half_width()
}

async fn namespaces(cx: &Sources<'_>) -> Card {
    let row = |(namespace, eviction): &(Namespace, EvictionPolicy)| {
        let Namespace { name, policy, hits, misses, .. } = namespace;
        let keys_page = Page::Cache([&name[..], b"/"].concat());
        vec![
            Cell::with_class("name", show::name(name)).href(keys_page.href()),
            Cell::text(show::term(policy.sharing)),
            Cell::text(eviction.name()),
            Cell::number(show::millis(policy.ttl_ms.into())),
            Cell::number(show::percent(*hits as f64, (hits + misses) as f64)),
        ]
    };

    let listed = cx.query(async |client| client.cache().namespaces().list_with_eviction().await);
    let card = match listed.await {
        Err(why) => Card::failed("Namespaces", why),
        Ok(all) => Card::table(
            "Namespaces",
            &["Name", "Sharing", "Eviction", "Time to live", "Hits"],
            all.iter().map(row),
        )
        .or_empty("No namespace has a policy. A key's namespace is the part before its first /."),
    };
    card.cli_command("cache namespace ls").half_width()
}
