//! The cache: a line's version is its `ETag`, and compare-and-set is `If-Match`.

use super::events::{self, Stream};
use super::route::{self, Ask, Document, JSON, RAW, RawOr, Reply, Route};
use super::sessions::{self, Key};
use super::values::{Cursor, Decimal, Encoding, Name, Prefix, Span, millis, textual};
use super::{PAGE_ROWS, Problem};
use client::Cache;
use client::lines::Change;
use engine::edge::http::{Answer, nothing, respond};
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
            "Reads a line. It gives the value as it is, or a document with Accept: \
             application/json.",
            get,
        ),
        Route::new(
            "PUT /v1/cache/{key}",
            "put",
            "Writes a line. With If-Match or If-None-Match that is compare-and-set.",
            put,
        )
        .leads_to(&["get", "delete", "increment"], Some(("key", "/key"))),
        Route::new("DELETE /v1/cache/{key}", "delete", "Deletes a line.", delete),
        Route::new(
            "POST /v1/cache/{key}/increment",
            "increment",
            "Adds to the whole number that a line has. One that is not there counts as 0.",
            increment,
        ),
        Route::new(
            "GET /v1/cache",
            "scan",
            "Lists lines, a page at a time. One may stand in two pages.",
            scan,
        ),
        Route::new(
            "GET /v1/cache/-/watch",
            "watch",
            "Tells each change of some lines, as server-sent events. The event ready comes first: \
             read what you need after it. Then change follows, in order. The event problem is the \
             last one.",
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
            _ => return Err("it is linearizable, near, version:N or age:DURATION".into()),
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
        let unfit = || Problem::unfit("If-Match takes one version, in double quotes");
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
    /// The line's key.
    #[schemars(example = &"price")]
    key: Name,
    /// `linearizable`, the default, asks the leader. `near` is as fresh, from this node's memory; writers then wait until that copy is dropped. `version:N` is not from before that write, and `age:1s` at most so old: any replica answers those.
    freshness: Option<Freshness>,
    /// 304 if the line has one of these versions.
    #[serde(rename = "If-None-Match")]
    if_none_match: Option<String>,
}

/// A line.
#[derive(Serialize, JsonSchema)]
struct Line {
    key: Name,
    /// Higher than that of any earlier write to its key.
    version: Decimal,
    value: String,
    /// How the value is written.
    encoding: Encoding,
}

const ETAG: Option<(&str, &str)> = Some(("ETag", "The line's version, in quotes."));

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
        replies["304"] =
            json!({ "description": "The line has a version that If-None-Match names." });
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
    Problem::of(Code::KeyUnknown, format!("the cache has no line \"{key}\""))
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
    /// The line's key.
    #[schemars(example = &"price")]
    key: Name,
    /// How long it lives, 30d at most.
    ttl: Option<Span>,
    /// Only if the line has this version, in double quotes.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// Only if there is no such line.
    #[serde(rename = "If-None-Match")]
    if_none_match: Option<Any>,
    /// Only while this lock is held alone, under `Tercet-Fence`. It is percent-encoded, and has the key's {tag}.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fence of that lock.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// A repetition with this key writes nothing, and has the same answer, for 2m.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// A line's value.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "value": "19.90" }))]
struct NewValue {
    /// Up to 1 MiB.
    value: String,
    /// How it is written.
    encoding: Option<Encoding>,
}

/// A line that was written.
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
        _ => Err(Problem::unfit("Tercet-Lock and Tercet-Fence go together")),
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
            format!("a value has {VALUE_BYTES_MAX} bytes at most"),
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
                "a line is not there and absent at once",
            ));
        }
    };
    let put = it.ttl.into_iter().fold(put, |put, ttl| put.ttl(ttl.0));
    let put = guard.into_iter().fold(put, |put, (lock, fence)| put.under_fence(lock, fence));
    Ok(Written { version: Decimal(put.await?), key: it.key })
}

#[derive(Deserialize, JsonSchema)]
struct Delete {
    /// The line's key.
    #[schemars(example = &"price")]
    key: Name,
    /// Only if the line has this version, in double quotes.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// Only while this lock is held alone, under `Tercet-Fence`. It is percent-encoded, and has the key's {tag}.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fence of that lock.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// A repetition with this key deletes nothing, and has the same answer, for 2m.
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
        number.map(Signed).ok_or_else(|| format!("{text:?} is no whole number of up to 18 digits"))
    }
}

#[derive(Deserialize, JsonSchema)]
struct Increment {
    /// The line's key.
    #[schemars(example = &"visits")]
    key: Name,
    /// How much: 1 by default.
    by: Option<Signed>,
    /// How long the line lives if this makes it.
    ttl: Option<Span>,
    /// A repetition with this key adds nothing, and has the same answer, for 2m.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// What a line has after an increment.
#[derive(Serialize, JsonSchema)]
struct Sum {
    /// A whole number, with its sign.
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
    /// Only lines whose keys begin so.
    prefix: Option<Prefix>,
    /// What the page before gave as `next`.
    cursor: Option<Cursor>,
}

/// A line in a list.
#[derive(Serialize, JsonSchema)]
struct ListedLine {
    key: Name,
    version: Decimal,
    /// How long its value is.
    bytes: u32,
    /// What is left of its time to live.
    left_ms: Option<u64>,
}

/// A page of lines.
#[derive(Serialize, JsonSchema)]
struct Lines {
    lines: Vec<ListedLine>,
    /// The cursor of the next page; null behind the last one.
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
    /// Only lines whose keys begin so.
    prefix: Option<Prefix>,
    /// The stream ends after so long.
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
    Stream::new(&ask.gateway, stream::once(events::event("ready", "{}")).chain(changes), it.within)
}

fn told(Change { key, became, number, value }: &Change) -> hyper::body::Bytes {
    let (value, encoding) = Encoding::write(value);
    let (key, became, version) = (Name::of(key), client::words::word(became), Decimal(*number));
    let change = json!({ "key": key, "became": became, "version": version, "value": value, "encoding": encoding });
    events::event("change", &change.to_string())
}
