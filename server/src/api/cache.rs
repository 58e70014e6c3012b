//! The cache routes. An entry's version is its `ETag`, and compare-and-set uses `If-Match`.

mod batch;
mod bulk;
mod watch;

use super::PAGE_ROWS;
use super::conditions::{Guard, Preconditions, Tags};
use super::route::{self, Document, JSON, RAW, RawOr, Reply, RequestContext, Route};
use super::sessions::{self, Key};
use super::values::{Cursor, Decimal, Encoding, Name, Prefix, Span, millis, textual};
use crate::gateway::Problem;
use crate::http::{Answer, nothing, respond};
use crate::security::Access;
use client::Cache;
use hyper::StatusCode;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::fmt;
use std::str::FromStr;
use wire::Code;
use wire::limits::VALUE_BYTES_MAX;

/// The maximum number of attempts for a request that is retried when the entry changes
/// concurrently.
const ATTEMPTS_MAX: usize = 16;

pub fn routes() -> Vec<Route> {
    let mut routes = vec![
        Route::new(
            "GET /v1/cache/{key}",
            "get",
            Access::Engine,
            "Reads a cache entry. The response is the raw value, or a JSON document with Accept: \
             application/json.",
            get,
        ),
        Route::new(
            "PUT /v1/cache/{key}",
            "put",
            Access::Engine,
            "Writes a cache entry. With If-Match or If-None-Match, the write is a compare-and-set. \
             An Idempotency-Key can be combined only with one version in If-Match, or with \
             If-None-Match: *.",
            put,
        )
        .leads_to(&["get", "delete", "increment"], Some(("key", "/key"))),
        Route::new(
            "DELETE /v1/cache/{key}",
            "delete",
            Access::Engine,
            "Deletes a cache entry.",
            delete,
        ),
        Route::new(
            "POST /v1/cache/{key}/increment",
            "increment",
            Access::Engine,
            "Adds to the integer stored under a key. A missing key counts as 0.",
            increment,
        ),
        Route::new(
            "POST /v1/cache/{key}/append",
            "append",
            Access::Engine,
            "Appends to an entry's value. A missing entry is created, and an existing one keeps \
             its TTL.",
            append,
        ),
        Route::new(
            "POST /v1/cache/{key}/touch",
            "touch",
            Access::Engine,
            "Replaces an entry's TTL without changing its value. The entry gets a new version.",
            touch,
        ),
        Route::new(
            "GET /v1/cache",
            "scan",
            Access::Engine,
            "Lists cache entries, one page at a time. An entry may appear on two pages.",
            scan,
        ),
    ];

    routes.extend(bulk::routes());
    routes.extend([batch::route(), watch::route()]);
    routes
}

/// The consistency of a read.
#[derive(Clone, Copy)]
enum Freshness {
    Asked(client::Freshness),
    /// Read through this node's near cache.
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
            Some(("age", age)) => client::Freshness::AtMost(client::text::parse_duration(age)?),
            _ => return Err("expected linearizable, near, version:N or age:DURATION".into()),
        }))
    }
}

/// An entity tag: a version in quotes.
#[derive(Clone, Copy)]
struct Tag(u64);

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
    /// The read consistency. `linearizable`, the default, reads from the leader. `near` is equally
    /// fresh and reads from this node's near cache, so later writes wait until the cached copy is
    /// invalidated. `version:N` reflects at least the write with version N, and `age:1s` is at most
    /// 1s stale; any replica can answer these two.
    freshness: Option<Freshness>,
    /// If true, the response includes the remaining TTL. Such a read is always linearizable, and
    /// costs the shard's leader 2 reads.
    with_ttl: Option<bool>,
    /// `*` or a list of quoted versions. The response is 412 unless the entry has one of them.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// `*` or a list of quoted versions. The response is 304 if the entry has one of them.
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
    /// The remaining TTL in milliseconds. It is present only with `with_ttl`, and only if the entry
    /// has a TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    left_ms: Option<u64>,
}

impl Line {
    fn of(key: Name, entry: &client::Entry, left_ms: Option<u64>) -> Line {
        let (value, encoding) = Encoding::write(&entry.value);
        Line { key, version: Decimal(entry.version), value, encoding, left_ms }
    }
}

const LEFT_MS: &str = "Tercet-Left-Ms";

const ETAG: Option<(&str, &str)> = Some(("ETag", "The entry's version, in double quotes."));

impl Document for Line {
    const HEADER: Option<(&str, &str)> = ETAG;

    fn header(&self) -> String {
        Tag(self.version.0).to_string()
    }
}

/// The response to a read, and the remaining TTL in milliseconds if that was requested.
struct Got(Form, Option<u64>);

enum Form {
    Unchanged(Tag),
    Raw(client::Line),
    Json(Line),
}

impl Reply for Got {
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut replies = Line::describe(schemas);
        replies["200"]["content"][RAW] =
            json!({ "schema": { "type": "string", "format": "binary" }, "x-default": true });
        replies["200"]["headers"][LEFT_MS] = json!({
            "description": "With with_ttl: the remaining TTL in milliseconds, if the entry has one.",
            "schema": { "type": "string" },
        });
        replies["304"] = json!({ "description": "The entry's version matches If-None-Match." });
        replies
    }

    fn answer(self) -> Answer {
        let Got(form, left_ms) = self;
        let (tag, mut answer) = match form {
            Form::Json(line) => (Tag(line.version.0), line.answer()),
            Form::Unchanged(tag) => (tag, nothing(StatusCode::NOT_MODIFIED)),
            Form::Raw(line) => (Tag(line.version), respond(StatusCode::OK, RAW, line.value)),
        };

        route::set(&mut answer, "ETag", tag.to_string());
        if let Some(left_ms) = left_ms {
            route::set(&mut answer, LEFT_MS, left_ms.to_string());
        }
        answer
    }
}

fn absent(key: &Name) -> Problem {
    Problem::of(Code::KeyUnknown, format!("the cache has no key \"{key}\""))
}

async fn get(ctx: RequestContext, it: Get, (): ()) -> Result<Got, Problem> {
    let Get { key, freshness, with_ttl, if_match, if_none_match } = it;
    let preconditions = Preconditions::parse(if_match.as_deref(), None)?;

    let (line, left_ms) = match with_ttl {
        Some(true) => read_with_ttl(&ctx, &key).await?,
        _ => (read(&ctx, &key, freshness).await?.ok_or_else(|| absent(&key))?, None),
    };
    preconditions.check(Some(line.version))?;

    let tag = Tag(line.version).to_string();
    let is_known =
        |given: &str| given.trim() == "*" || given.trim().trim_start_matches("W/") == tag;
    let form = match if_none_match {
        Some(known) if known.split(',').any(is_known) => Form::Unchanged(Tag(line.version)),
        _ if !ctx.accepts(JSON) => Form::Raw(line),
        _ => Form::Json(Line::of(key, &line, left_ms)),
    };
    Ok(Got(form, left_ms))
}

async fn read(
    ctx: &RequestContext,
    key: &Name,
    freshness: Option<Freshness>,
) -> Result<Option<client::Entry>, Problem> {
    let cache = ctx.gateway.client().await?.cache();
    Ok(match freshness {
        None => cache.get(&key.0).await?,
        Some(Freshness::Asked(freshness)) => cache.read([&key.0], freshness).await?.pop().flatten(),
        Some(Freshness::Near) => match ctx.gateway.near_cache().await? {
            Some(near) => near.get_async(&key.0).await?,
            // A read from the leader is just as fresh.
            None => cache.get(&key.0).await?,
        },
    })
}

/// Reads an entry and its remaining TTL in milliseconds. No protocol message returns both, so this
/// sends 2 reads at once. If they return different versions, the entry changed in between, and both
/// are repeated.
async fn read_with_ttl(
    ctx: &RequestContext,
    key: &Name,
) -> Result<(client::Entry, Option<u64>), Problem> {
    let cache = ctx.gateway.client().await?.cache();
    for _ in 0..ATTEMPTS_MAX {
        let entry = cache.get(&key.0);
        let state = cache.show(&key.0);

        let entry = entry.await?.ok_or_else(|| absent(key))?;
        let state = state.await?;
        if state.version == entry.version {
            return Ok((entry, (state.left_ms > 0).then_some(state.left_ms)));
        }
    }
    Err(contended(key))
}

#[derive(Deserialize, JsonSchema)]
struct Put {
    /// The cache key.
    #[schemars(example = &"price")]
    key: Name,
    /// The entry's TTL, at most 30d. By default the TTL of the key's namespace applies.
    ttl: Option<Span>,
    /// `*` or a list of quoted versions. The response is 412 unless the entry exists and has one of
    /// them.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// With `*`, the response is 412 if the key exists. With a list of quoted versions, it is 412
    /// if the entry has one of them.
    #[serde(rename = "If-None-Match")]
    #[schemars(extend("anyOf" = [{ "enum": ["*"] }, { "type": "string" }]))]
    if_none_match: Option<String>,
    /// The percent-encoded name of a lock with the same {tag} as the key. The request fails unless
    /// that lock is held exclusively with the fencing token in `Tercet-Fence`.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fencing token of the lock in `Tercet-Lock`.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// For 22 minutes, a retry with the same idempotency key writes nothing and returns the same
    /// response.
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

/// A condition on an entry that a shard checks atomically with a write.
#[derive(Clone, Copy)]
enum Expect {
    Anything,
    Absent,
    Version(u64),
}

impl Expect {
    /// Converts HTTP preconditions to a condition that a shard can check. Returns `None` if there
    /// is no equivalent.
    fn if_shard_can_check(preconditions: &Preconditions) -> Option<Expect> {
        match (&preconditions.if_match, &preconditions.if_none_match) {
            (None, None) => Some(Expect::Anything),
            (None, Some(Tags::Any)) => Some(Expect::Absent),
            (Some(Tags::Versions(all)), None) if all.len() == 1 => Some(Expect::Version(all[0])),
            _ => None,
        }
    }
}

/// Writes under HTTP preconditions that a shard cannot check itself, using a compare-and-set loop:
///
/// 1. Read the entry's version, which is `None` if the entry is missing.
/// 2. Pass it to `check`, which fails if the preconditions do not hold. Otherwise `check` returns
///    the condition under which the entry is still as it was read.
/// 3. Call `write`, which must write under that condition.
/// 4. If the entry changed in between, start again, for at most `ATTEMPTS_MAX` attempts.
async fn compare_and_write<Condition, T>(
    ctx: &RequestContext,
    key: &Name,
    preconditions: &Preconditions,
    check: impl Fn(Option<u64>) -> Result<Condition, Problem>,
    write: impl AsyncFn(&Cache, Condition) -> Result<T, client::Error>,
) -> Result<T, Problem> {
    // Refuse an `Idempotency-Key`: a retry would evaluate the preconditions against the result of
    // the first attempt.
    if ctx.has_idempotency_key() {
        return Err(idempotency_key_refusal(preconditions));
    }

    let cache = ctx.gateway.client().await?.cache();
    for _ in 0..ATTEMPTS_MAX {
        let version = cache.get(&key.0).await?.map(|entry| entry.version);
        let if_unchanged = check(version)?;
        match write(&cache, if_unchanged).await {
            Ok(written) => return Ok(written),
            // The entry was changed or deleted after the read, so try again.
            Err(error)
                if matches!(error.code(), Some(Code::VersionMismatch | Code::KeyUnknown)) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Err(contended(key))
}

/// Returns the error for a request that combines an `Idempotency-Key` with preconditions that a
/// shard cannot check.
fn idempotency_key_refusal(preconditions: &Preconditions) -> Problem {
    match (&preconditions.if_match, &preconditions.if_none_match) {
        // No entry satisfies both headers. The request would fail without the `Idempotency-Key`
        // too, so report the failed precondition.
        (Some(_), Some(Tags::Any)) => {
            let why = "If-Match and If-None-Match: * cannot both be true. Send only one";
            Problem::of(Code::VersionMismatch, why)
        }
        _ => Problem::invalid(
            "Idempotency-Key cannot be combined with these preconditions. Send one version in \
             If-Match, or remove the key",
        ),
    }
}

fn contended(key: &Name) -> Problem {
    let why = format!("the key \"{key}\" changed during each of {ATTEMPTS_MAX} attempts. Retry");
    Problem::of(Code::Busy, why)
}

/// Extracts the cache value from a request's body.
fn value_of(body: RawOr<NewValue>) -> Result<Vec<u8>, Problem> {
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
    Ok(value)
}

impl Put {
    /// Builds the write of `value`, without sending it. The shard applies it only if `guard`'s lock
    /// is held and the entry is as `expect` says.
    fn prepare(
        &self,
        cache: &Cache,
        value: Vec<u8>,
        guard: Option<&Guard>,
        expect: Expect,
    ) -> client::cache::Put {
        let mut put = cache.put(&self.key.0, value);
        if let Some(ttl) = self.ttl {
            put = put.ttl(ttl.0);
        }
        if let Some(guard) = guard {
            put = put.under_fence(&guard.lock, guard.fence);
        }
        match expect {
            Expect::Anything => put,
            Expect::Absent => put.if_absent(),
            Expect::Version(version) => put.if_version(version),
        }
    }
}

/// Writes an entry, subject to the HTTP preconditions and to the lock that must be held, if any.
async fn put(ctx: RequestContext, params: Put, body: RawOr<NewValue>) -> Result<Written, Problem> {
    let value = value_of(body)?;
    let preconditions =
        Preconditions::parse(params.if_match.as_deref(), params.if_none_match.as_deref())?;
    let lock_condition = Guard::parse(params.lock.as_deref(), params.fence)?;

    let version = match Expect::if_shard_can_check(&preconditions) {
        // The shard can check the preconditions itself.
        Some(expect) => {
            let cache = sessions::cache_for_write(&ctx, &params.key.0).await?;
            let request = params.prepare(&cache, value, lock_condition.as_ref(), expect);
            let shard_answer = request.await;

            // The shard reports a missing key as 404, but under `If-Match` the response must be
            // 412. Checking the preconditions against no entry (`None`) returns that error.
            let is_key_missing =
                shard_answer.as_ref().is_err_and(|error| error.code() == Some(Code::KeyUnknown));
            if is_key_missing {
                preconditions.check(None)?;
            }
            shard_answer?
        }
        // Check the preconditions here, and write only if the entry has not changed since.
        None => {
            let check = |version: Option<u64>| {
                preconditions.check(version)?;
                Ok(version.map_or(Expect::Absent, Expect::Version))
            };
            let write = async |cache: &Cache, expect: Expect| {
                params.prepare(cache, value.clone(), lock_condition.as_ref(), expect).await
            };
            compare_and_write(&ctx, &params.key, &preconditions, check, write).await?
        }
    };

    Ok(Written { version: Decimal(version), key: params.key })
}

#[derive(Deserialize, JsonSchema)]
struct Delete {
    /// The cache key.
    #[schemars(example = &"price")]
    key: Name,
    /// `*` or a list of quoted versions. The response is 412 if the entry has another version, and
    /// 404 if it is missing.
    #[serde(rename = "If-Match")]
    if_match: Option<String>,
    /// `*` or a list of quoted versions. The response is 412 if the entry has one of them.
    #[serde(rename = "If-None-Match")]
    if_none_match: Option<String>,
    /// The percent-encoded name of a lock with the same {tag} as the key. The request fails unless
    /// that lock is held exclusively with the fencing token in `Tercet-Fence`.
    #[serde(rename = "Tercet-Lock")]
    lock: Option<String>,
    /// The fencing token of the lock in `Tercet-Lock`.
    #[serde(rename = "Tercet-Fence")]
    fence: Option<Decimal>,
    /// For 22 minutes, a retry with the same idempotency key deletes nothing and returns the same
    /// response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// Deletes an entry, subject to the HTTP preconditions and to the lock that must be held, if any.
async fn delete(ctx: RequestContext, params: Delete, (): ()) -> Result<(), Problem> {
    let mut preconditions =
        Preconditions::parse(params.if_match.as_deref(), params.if_none_match.as_deref())?;
    // Drop `If-Match: *`, because a deletion already requires an existing entry.
    if preconditions.if_match == Some(Tags::Any) {
        preconditions.if_match = None;
    }
    let lock_condition = Guard::parse(params.lock.as_deref(), params.fence)?;

    // Builds the deletion, which is sent when it is awaited.
    let prepare = |cache: &Cache| {
        let delete = cache.delete(&params.key.0);
        match &lock_condition {
            Some(Guard { lock, fence }) => delete.under_fence(lock, *fence),
            None => delete,
        }
    };

    let deleted = match Expect::if_shard_can_check(&preconditions) {
        Some(Expect::Anything) => {
            let cache = sessions::cache_for_write(&ctx, &params.key.0).await?;
            prepare(&cache).await?
        }
        Some(Expect::Version(version)) => {
            let cache = sessions::cache_for_write(&ctx, &params.key.0).await?;
            prepare(&cache).if_version(version).await?
        }
        // A shard can check only a deletion's version, so check all other preconditions here.
        Some(Expect::Absent) | None => {
            let check = |version: Option<u64>| {
                let version = version.ok_or_else(|| absent(&params.key))?;
                preconditions.check(Some(version))?;
                Ok(version)
            };
            let write =
                async |cache: &Cache, version: u64| prepare(cache).if_version(version).await;
            compare_and_write(&ctx, &params.key, &preconditions, check, write).await?
        }
    };

    if deleted.is_some() { Ok(()) } else { Err(absent(&params.key)) }
}

/// A signed integer.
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
    /// For 22 minutes, a retry with the same idempotency key adds nothing and returns the same
    /// response.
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

async fn increment(ctx: RequestContext, it: Increment, (): ()) -> Result<Sum, Problem> {
    let by = it.by.map_or(1, |by| by.0);
    let ttl = it.ttl.map(|ttl| ttl.0);

    let cache = sessions::cache_for_write(&ctx, &it.key.0).await?;
    let sum = cache.increment(&it.key.0, by, ttl).await?;
    Ok(Sum { value: sum.to_string() })
}

#[derive(Deserialize, JsonSchema)]
struct Append {
    /// The cache key.
    #[schemars(example = &"log")]
    key: Name,
    /// For 22 minutes, a retry with the same idempotency key appends nothing and returns the same
    /// response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

async fn append(
    ctx: RequestContext,
    it: Append,
    body: RawOr<NewValue>,
) -> Result<Written, Problem> {
    let value = value_of(body)?;
    let cache = sessions::cache_for_write(&ctx, &it.key.0).await?;
    let version = cache.append(&it.key.0, value).await?;
    Ok(Written { key: it.key, version: Decimal(version) })
}

#[derive(Deserialize, JsonSchema)]
struct Touch {
    /// The cache key.
    #[schemars(example = &"price")]
    key: Name,
    /// The new TTL, counted from now: 1ms to 30d. Without it, the entry no longer expires.
    ttl: Option<Span>,
    /// For 22 minutes, a retry with the same idempotency key changes nothing and returns the same
    /// response.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

async fn touch(ctx: RequestContext, it: Touch, (): ()) -> Result<Written, Problem> {
    let cache = sessions::cache_for_write(&ctx, &it.key.0).await?;
    let touched = cache.touch(&it.key.0, it.ttl.map(|ttl| ttl.0)).await?;
    let version = Decimal(touched.ok_or_else(|| absent(&it.key))?);
    Ok(Written { key: it.key, version })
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

async fn scan(ctx: RequestContext, scan: Scan, (): ()) -> Result<Lines, Problem> {
    let prefix = scan.prefix.unwrap_or_default().0;
    let mut list = ctx.gateway.client().await?.cache().list().prefix(prefix);
    if let Some(cursor) = scan.cursor {
        list = list.from(cursor.0);
    }

    // Each fetch reads from one shard, so a response may need several to reach `PAGE_ROWS`.
    let mut rest = Some(list);
    let mut lines = Vec::new();
    while lines.len() < PAGE_ROWS
        && let Some(list) = rest
    {
        let page = list.page().await?;
        rest = page.rest;
        lines.extend(page.lines.into_iter().map(|entry| ListedLine {
            key: Name::of(&entry.key),
            version: Decimal(entry.version),
            bytes: entry.value_bytes,
            left_ms: entry.left.map(millis),
        }));
    }

    // The shards do not list their keys in order. Only this response is sorted, not the listing.
    lines.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(Lines { lines, next: rest.map(|list| Cursor(list.cursor())) })
}
