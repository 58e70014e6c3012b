//! Reads or deletes many cache entries in one request. Neither operation is atomic across keys with
//! different `{tag}`s.

use super::{Freshness, Line};
use crate::api::PAGE_ROWS;
use crate::api::route::{Document, Json, RequestContext, Route};
use crate::api::values::{Cursor, Name};
use crate::gateway::Problem;
use crate::security::Access;
use client::Cache;
use client::cache::{List, Listed};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use wire::Code;
use wire::limits::{READ_KEYS_MAX, VALUE_BYTES_MAX};

/// The maximum number of deletions that one request has in flight. All requests share the node's
/// limit on in-flight calls per shard, so a bulk delete must leave room for the rest.
const DELETES_AT_ONCE: usize = 64;

pub fn routes() -> [Route; 2] {
    [
        Route::new(
            "POST /v1/cache/-/get",
            "get_many",
            Access::Engine,
            "Reads up to 64 cache entries. Their values may total 1 MiB. Keys with the same {tag} \
             are read as one snapshot.",
            get_many,
        ),
        Route::new(
            "DELETE /v1/cache",
            "delete_prefix",
            Access::Engine,
            "Deletes the cache entries with a prefix, about 1,000 per request. Repeat it with the \
             returned cursor until that is null. It is not atomic: an entry that is written \
             meanwhile may be deleted or may remain.",
            delete_prefix,
        ),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct GetMany {
    /// The read consistency, as for a single key. For this request, `near` reads from the leader,
    /// which is just as fresh as a near cache.
    freshness: Option<Freshness>,
}

/// The keys to read.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = serde_json::json!({ "keys": ["price", "visits"] }))]
struct Keys {
    #[schemars(length(min = 1, max = READ_KEYS_MAX))]
    keys: Vec<Name>,
}

/// The result of reading several keys.
#[derive(Serialize, JsonSchema)]
struct Entries {
    /// One entry for each key, in order; null for a missing key.
    lines: Vec<Option<Line>>,
}

impl Document for Entries {}

async fn get_many(
    ctx: RequestContext,
    it: GetMany,
    Json(Keys { keys }): Json<Keys>,
) -> Result<Entries, Problem> {
    if !(1..=READ_KEYS_MAX).contains(&keys.len()) {
        let why = format!("keys must have 1 to {READ_KEYS_MAX} items; got {}", keys.len());
        return Err(Problem::malformed(why));
    }
    ctx.gateway.check_room_for_answers()?;

    let freshness = match it.freshness {
        Some(Freshness::Asked(freshness)) => freshness,
        // A read from the leader is just as fresh as one from a near cache.
        Some(Freshness::Near) | None => client::Freshness::Linearizable,
    };

    // Keys with the same tag are read together, as one snapshot.
    let mut indexes_by_tag = BTreeMap::<&[u8], Vec<usize>>::new();
    for (index, key) in keys.iter().enumerate() {
        indexes_by_tag.entry(wire::name::tag(&key.0)).or_default().push(index);
    }

    // Start one read per tag before awaiting any.
    let cache = ctx.gateway.client().await?.cache();
    let start_read =
        |indexes: &Vec<usize>| cache.read(indexes.iter().map(|index| &keys[*index].0), freshness);
    let reads: Vec<_> = indexes_by_tag.values().map(start_read).collect();

    // Put each entry at the index of its key in the request.
    let mut entries: Vec<_> = keys.iter().map(|_| None).collect();
    let mut total_bytes = 0;
    for (indexes, read) in indexes_by_tag.values().zip(reads) {
        for (index, entry) in indexes.iter().zip(read.await?) {
            total_bytes += entry.as_ref().map_or(0, |entry| entry.value.len());
            entries[*index] = entry.map(|entry| Line::of(keys[*index].clone(), &entry, None));
        }

        if total_bytes > VALUE_BYTES_MAX {
            let why =
                format!("the values exceed {VALUE_BYTES_MAX} bytes in total. Read fewer keys");
            return Err(Problem::of(Code::TooLarge, why));
        }
    }
    Ok(Entries { lines: entries })
}

#[derive(Deserialize, JsonSchema)]
struct DeletePrefix {
    /// Selects keys with this prefix, which cannot be empty.
    #[schemars(example = &"drafts/")]
    prefix: Name,
    /// The `next` value of the previous response.
    cursor: Option<Cursor>,
}

/// The result of a deletion by prefix.
#[derive(Serialize, JsonSchema)]
struct Deleted {
    /// The number of entries that this request deleted.
    count: u64,
    /// The cursor at which to continue; null if the deletion is complete.
    next: Option<Cursor>,
}

impl Document for Deleted {}

async fn delete_prefix(ctx: RequestContext, it: DeletePrefix, (): ()) -> Result<Deleted, Problem> {
    let cache = ctx.gateway.client().await?.cache();
    let mut list = cache.list().prefix(it.prefix.0);
    if let Some(cursor) = it.cursor {
        list = list.from(cursor.0);
    }

    let mut count = 0;
    match delete_pages(&cache, list, &mut count).await.map_err(Problem::from) {
        Ok(next) => Ok(Deleted { count, next }),
        Err(problem) if count > 0 => Err(problem.partly_applied()),
        Err(problem) => Err(problem),
    }
}

/// Deletes the keys of `list` page by page, and stops once at least [`PAGE_ROWS`] keys have been
/// listed. Returns the cursor at which to continue, or `None` if no page remains. Each deletion
/// increments `count`, so the caller knows the progress even after an error.
async fn delete_pages(
    cache: &Cache,
    list: List,
    count: &mut u64,
) -> Result<Option<Cursor>, client::Error> {
    let mut rest = Some(list);
    let mut listed = 0;
    while listed < PAGE_ROWS
        && let Some(list) = rest
    {
        let page = list.page().await?;
        rest = page.rest;
        listed += page.lines.len();

        for chunk in page.lines.chunks(DELETES_AT_ONCE) {
            delete_concurrently(cache, chunk, count).await?;
        }
    }

    Ok(rest.map(|list| Cursor(list.cursor())))
}

/// Sends the deletions of all `entries` at once, and increments `count` for each key that existed.
async fn delete_concurrently(
    cache: &Cache,
    entries: &[Listed],
    count: &mut u64,
) -> Result<(), client::Error> {
    let calls: Vec<_> = entries.iter().map(|entry| cache.delete(&entry.key).send()).collect();

    // Await every call even after an error, so that `count` includes all deletions.
    let mut errors = Vec::new();
    for call in calls {
        match call.await {
            Ok(deleted) => *count += u64::from(deleted.is_some()),
            Err(error) => errors.push(error),
        }
    }

    // Prefer an error with an unknown outcome, because that deletion may have been applied.
    match errors.into_iter().max_by_key(client::Error::is_outcome_unknown) {
        Some(worst) => Err(worst),
        None => Ok(()),
    }
}
