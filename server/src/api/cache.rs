//! The cache: a line's version is its `ETag`, and compare-and-set is `If-Match`.

use super::PAGE_ROWS;
use super::events::{self, Stream};
use super::route::{self, Ask, Document, JSON, RAW, RawOr, Reply, Route};
use super::sessions::{self, Key};
use super::values::{Cursor, Decimal, Encoding, Name, Prefix, Span, millis, textual};
use crate::gateway::Problem;
use crate::gateway::events::event;
use crate::http::{Answer, nothing, respond};
use client::Cache;
use client::lines::Change;
use hyper::StatusCode;
use percent_encoding::percent_decode_str;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt;
use std::str::FromStr;
use wire::Code;
use wire::limits::VALUE_BYTES_MAX;

pub fn routes() -> Vec<Route> {
    vec![
        Route::new(
            "GET /v1/cache/{key}",
            "get",
            "Reads a cache entry. The response is the raw value, or a JSON document with Accept: \
             application/json.",
            get,
        ),
        Route::new(
            "PUT /v1/cache/{key}",
            "put",
            "Writes a cache entry. With If-Match or If-None-Match, the write is a compare-and-set.",
            put,
        )
        .leads_to(&["get", "delete", "increment"], Some(("key", "/key"))),
        Route::new("DELETE /v1/cache/{key}", "delete", "Deletes a cache entry.", delete),
        Route::new(
            "POST /v1/cache/{key}/increment",
            "increment",
            "Adds to the integer stored under a key. A missing key counts as 0.",
            increment,
        ),
        Route::new(
            "GET /v1/cache",
            "scan",
            "Lists cache entries, one page at a time. An entry may appear on two pages.",
            scan,
        ),
        Route::new(
            "GET /v1/cache/-/watch",
            "watch",
            "Streams changes to cache entries as server-sent events. Wait for the initial ready \
             event before you read the current values. Each change then arrives as a change \
             event, in order. A problem event ends the stream.",
            watch,
        ),
    ]
}

/// How old what is read may be.
#[derive(Clone, Copy)]
enum Freshness {
    Asked(client::Freshness),
    /// By this node's coherent copy.
    Near,
}
textual!(read Freshness, {
    "pattern": format!("^(linearizable|near|version:[0-9]{{1,20}}|age:{})$", wire::text::DURATION_PATTERN),
    "examples": ["age:1s"],
});

impl FromStr for Freshness {
    type Err = String;

    fn from_str(text: &str) -> Result<Freshness, String> {
        Ok(Freshness::Asked(match text.split_once(':') {
            None if text == "near" => return Ok(Freshness::Near),
            None if text == "linearizable" => client::Freshness::Linearizable,
            Some(("version", version)) => client::Freshness::AtLeast(version.parse::<Decimal>()?.0),
            Some(("age", age)) => client::Freshness::AtMost(client::words::duration(age)?),
            _ => return Err("expected linearizable, near, version:N or age:DURATION".into()),
        }))
    }
}

/// A version in quotes.
#[derive(Clone, Copy)]
struct Tag(u64);

impl Tag {
    /// What `If-Match` says. HTTP allows lists and `*` there, and the cluster compares with one version.
    fn matched(header: Option<String>) -> Result<Option<u64>, Problem> {
        let version =
            |text: &str| text.strip_prefix('"')?.strip_suffix('"')?.parse::<Decimal>().ok();
        let unfit = || Problem::unfit("If-Match must be a single version in double quotes");
        header.map(|text| version(&text).map(|it| it.0).ok_or_else(unfit)).transpose()
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0)
    }
}

#[derive(Deserialize, JsonSchema)]
struct Get {
    /// The cache key.
    #[schemars(example = &"price")]
    key: Name,
    /// The read consistency. `linearizable`, the default, reads from the leader. `near` is equally fresh and reads from this node's near cache, so later writes wait for its invalidation. `version:N` reflects at least that write, and `age:1s` is at most that stale; any replica can answer these two.
    freshness: Option<Freshness>,
    /// A list of quoted versions. The response is 304 if the entry has one of them.
    #[serde(rename = "If-None-Match")]
    if_none_match: Option<String>,
}

/// A cache entry.
#[derive(Serialize, JsonSchema)]
struct Line {
    key: Name,
    /// The entry's version, which is higher than that of any earlier write to the key.
    version: Decimal,
    value: String,
    /// The encoding of the value.
    encoding: Encoding,
}

const ETAG: Option<(&str, &str)> = Some(("ETag", "The entry's version, in double quotes."));

impl Document for Line {
    const HEADER: Option<(&str, &str)> = ETAG;

    fn header(&self) -> String {
        Tag(self.version.0).to_string()
    }
}

enum Got {
    Unchanged(Tag),
    Raw(client::Line),
    Json(Line),
}

impl Reply for Got {
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut replies = Line::describe(schemas);
        replies["200"]["content"][RAW] =
            json!({ "schema": { "type": "string", "format": "binary" } });
        replies["304"] = json!({ "description": "The entry's version matches If-None-Match." });
        replies
    }

    fn answer(self) -> Answer {
        let (mut answer, tag) = match self {
            Got::Json(line) => return line.answer(),
            Got::Unchanged(tag) => (nothing(StatusCode::NOT_MODIFIED), tag),
            Got::Raw(line) => (respond(StatusCode::OK, RAW, line.value), Tag(line.version)),
        };
        route::set(&mut answer, "ETag", tag.to_string());
        answer
    }
}

fn absent(key: &Name) -> Problem {
    Problem::of(Code::KeyUnknown, format!("the cache has no key \"{key}\""))
}

async fn get(ask: Ask, Get { key, freshness, if_none_match }: Get, (): ()) -> Result<Got, Problem> {
    let cache = ask.gateway.client().await?.cache();
    let line = match freshness {
        None => cache.get(&key.0).await?,
        Some(Freshness::Asked(freshness)) => cache.read([&key.0], freshness).await?.pop().flatten(),
        Some(Freshness::Near) => {
            let near = ask.gateway.near_cache().await?;
            match near.copy(&key.0) {
                None => near.fetch(&key.0).await?,
                copy => copy,
            }
        }
    };
    let line = line.ok_or_else(|| absent(&key))?;
    let tag = Tag(line.version).to_string();
    let is_known = |it: &str| it.trim() == "*" || it.trim().trim_start_matches("W/") == tag;
    Ok(match if_none_match {
        Some(known) if known.split(',').any(is_known) => Got::Unchanged(Tag(line.version)),
        _ if !ask.accepts(JSON) => Got::Raw(line),
        _ => {
            let (value, encoding) = Encoding::write(&line.value);
            Got::Json(Line { key, version: Decimal(line.version), value, encoding })
        }
    })
}

#[derive(Deserialize, JsonSchema)]
#[schemars(inline)]
enum Any {
    #[serde(rename = "*")]
    Any,
}

#[derive(Deserialize, JsonSchema)]
struct Put {
    /// The cache key.
    #[schemars(example = &"price")]
    key: Name,
    /// The entry's TTL, at most 30d.
    ttl: Option<Span>,
    /// A version in double quotes. The request fails unless the entry has this version.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// With `*`, the write fails if the key exists.
    #[serde(rename = "If-None-Match")]
    if_none_match: Option<Any>,
    /// The percent-encoded name of a lock with the same {tag} as the key. The request fails unless that lock is held exclusively with the fencing token in `Tercet-Fence`.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fencing token of the lock in `Tercet-Lock`.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// For 2 minutes, a retry with the same key writes nothing and returns the same response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// The value to store.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "value": "19.90" }))]
struct NewValue {
    /// The value, at most 1 MiB.
    value: String,
    /// The encoding of the value, `utf-8` by default.
    encoding: Option<Encoding>,
}

/// The key and the new version of a written entry.
#[derive(Serialize, JsonSchema)]
struct Written {
    key: Name,
    version: Decimal,
}

impl Document for Written {
    const HEADER: Option<(&str, &str)> = ETAG;

    fn header(&self) -> String {
        Tag(self.version.0).to_string()
    }
}

/// The cache, as a write to this key is to use it.
async fn for_write(ask: &Ask, key: &Name) -> Result<Cache, Problem> {
    match sessions::once(ask, &key.0).await? {
        Some(once) => Ok(once.cache()),
        None => Ok(ask.gateway.client().await?.cache()),
    }
}

/// The lock that guards a write, with its fence.
fn guard(lock: Option<String>, fence: Option<Decimal>) -> Result<Option<(Vec<u8>, u64)>, Problem> {
    match (lock, fence) {
        (Some(lock), Some(fence)) => Ok(Some((percent_decode_str(&lock).collect(), fence.0))),
        (None, None) => Ok(None),
        _ => Err(Problem::unfit("send both Tercet-Lock and Tercet-Fence, or neither")),
    }
}

async fn put(ask: Ask, it: Put, body: RawOr<NewValue>) -> Result<Written, Problem> {
    let value = match body {
        RawOr::Raw(value) => value,
        RawOr::Json(new) => Encoding::read(new.encoding, new.value)?,
    };
    if value.len() > VALUE_BYTES_MAX {
        return Err(Problem::of(
            Code::TooLarge,
            format!("the value exceeds {VALUE_BYTES_MAX} bytes. Store a smaller one"),
        ));
    }
    let (version, guard) = (Tag::matched(it.if_match)?, guard(it.lock, it.fence)?);
    let put = for_write(&ask, &it.key).await?.put(&it.key.0, value);
    let put = match (version, it.if_none_match) {
        (None, None) => put,
        (Some(version), None) => put.if_version(version),
        (None, Some(Any::Any)) => put.if_absent(),
        _ => {
            return Err(Problem::of(
                Code::VersionMismatch,
                "If-Match and If-None-Match cannot both be true. Send only one",
            ));
        }
    };
    let put = it.ttl.into_iter().fold(put, |put, ttl| put.ttl(ttl.0));
    let put = guard.into_iter().fold(put, |put, (lock, fence)| put.under_fence(lock, fence));
    Ok(Written { version: Decimal(put.await?), key: it.key })
}

#[derive(Deserialize, JsonSchema)]
struct Delete {
    /// The cache key.
    #[schemars(example = &"price")]
    key: Name,
    /// A version in double quotes. The request fails unless the entry has this version.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// The percent-encoded name of a lock with the same {tag} as the key. The request fails unless that lock is held exclusively with the fencing token in `Tercet-Fence`.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fencing token of the lock in `Tercet-Lock`.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// For 2 minutes, a retry with the same key deletes nothing and returns the same response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

async fn delete(ask: Ask, it: Delete, (): ()) -> Result<(), Problem> {
    let (version, guard) = (Tag::matched(it.if_match)?, guard(it.lock, it.fence)?);
    let delete = for_write(&ask, &it.key).await?.delete(&it.key.0);
    let delete = version.into_iter().fold(delete, client::Delete::if_version);
    let delete = guard.into_iter().fold(delete, |it, (lock, fence)| it.under_fence(lock, fence));
    delete.await?.map(drop).ok_or_else(|| absent(&it.key))
}

/// A whole number with its sign.
struct Signed(i64);
textual!(read Signed, { "pattern": "^-?[0-9]{1,18}$", "examples": ["1"] });

impl FromStr for Signed {
    type Err = String;

    fn from_str(text: &str) -> Result<Signed, String> {
        let is_plain = !text.starts_with('+') && text.trim_start_matches('-').len() <= 18;
        let number = text.parse().ok().filter(|_| is_plain);
        number.map(Signed).ok_or_else(|| format!("{text:?} is not an integer of up to 18 digits"))
    }
}

#[derive(Deserialize, JsonSchema)]
struct Increment {
    /// The cache key.
    #[schemars(example = &"visits")]
    key: Name,
    /// The amount to add, 1 by default. It may be negative.
    by: Option<Signed>,
    /// The entry's TTL, if this request creates the entry.
    ttl: Option<Span>,
    /// For 2 minutes, a retry with the same key adds nothing and returns the same response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// The result of an increment.
#[derive(Serialize, JsonSchema)]
struct Sum {
    /// The new value, a signed decimal integer.
    value: String,
}

impl Document for Sum {}

async fn increment(ask: Ask, it: Increment, (): ()) -> Result<Sum, Problem> {
    let (by, ttl) = (it.by.map_or(1, |by| by.0), it.ttl.map(|ttl| ttl.0));
    let sum = for_write(&ask, &it.key).await?.increment(&it.key.0, by, ttl).await?;
    Ok(Sum { value: sum.to_string() })
}

#[derive(Deserialize, JsonSchema)]
struct Scan {
    /// Selects keys with this prefix.
    prefix: Option<Prefix>,
    /// The `next` value of the previous page.
    cursor: Option<Cursor>,
}

/// A cache entry in a listing.
#[derive(Serialize, JsonSchema)]
struct ListedLine {
    key: Name,
    version: Decimal,
    /// The size of the value in bytes.
    bytes: u32,
    /// The remaining TTL in milliseconds; null if the entry has none.
    left_ms: Option<u64>,
}

/// A page of cache entries.
#[derive(Serialize, JsonSchema)]
struct Lines {
    lines: Vec<ListedLine>,
    /// The cursor of the next page; null on the last page.
    next: Option<Cursor>,
}

impl Document for Lines {}

async fn scan(ask: Ask, scan: Scan, (): ()) -> Result<Lines, Problem> {
    let list = ask.gateway.client().await?.cache().list().prefix(scan.prefix.unwrap_or_default().0);
    let mut rest = Some(scan.cursor.into_iter().fold(list, |list, cursor| list.from(cursor.0)));
    let mut lines = Vec::new();
    while let Some(list) = rest.take_if(|_| lines.len() < PAGE_ROWS) {
        let page = list.page().await?;
        rest = page.rest;
        lines.extend(page.lines.into_iter().map(|it| ListedLine {
            key: Name::of(&it.key),
            version: Decimal(it.version),
            bytes: it.value_bytes,
            left_ms: it.left.map(millis),
        }));
    }
    lines.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(Lines { lines, next: rest.map(|list| Cursor(list.cursor())) })
}

#[derive(Deserialize, JsonSchema)]
struct Watch {
    /// Selects keys with this prefix.
    prefix: Option<Prefix>,
    /// The time after which the stream ends. By default it stays open.
    within: Option<Span>,
}

async fn watch(ask: Ask, it: Watch, (): ()) -> Result<Stream, Problem> {
    use futures_lite::{StreamExt, stream};
    let watch = ask.gateway.client().await?.cache().watch(it.prefix.unwrap_or_default().0).await?;
    let changes = stream::unfold(Some(watch), async |watch| {
        let mut watch = watch?;
        Some(match watch.changed().await {
            Ok(change) => (told(&change), Some(watch)),
            Err(error) => (events::problem(&error.into()), None),
        })
    });
    Stream::new(&ask.gateway, stream::once(event("ready", "{}")).chain(changes), it.within)
}

fn told(Change { key, became, number, value }: &Change) -> hyper::body::Bytes {
    let (value, encoding) = Encoding::write(value);
    let (key, became, version) = (Name::of(key), client::words::word(became), Decimal(*number));
    let change = json!({ "key": key, "became": became, "version": version, "value": value, "encoding": encoding });
    event("change", &change.to_string())
}
