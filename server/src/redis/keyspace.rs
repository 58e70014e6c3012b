//! The commands on a whole database. They visit its shards in turn, so only a flush in the single
//! layout is atomic.

use super::login::Permit;
use super::store::Store;
use super::{cursor, failure};
use client::cache::List;
use resp::staged::Support;
use resp::{Keyspace, Pattern, Reply, Shards, databases, errors, key};
use wire::cache::redis::{self, DATABASES, KeyLayout};
use wire::cache::steps::results::Description;

/// The maximum number of pages that one `SCAN` reads, even if it has found fewer keys than `COUNT`.
const SCAN_PAGES_MAX: usize = 16;
/// The maximum memory of the keys that `KEYS` returns, in bytes.
const KEYS_BYTES_MAX: usize = 64 << 20;
/// The key prefix that all Redis databases share.
const ALL_DATABASES: &[u8] = b"redis";

/// Runs a command on a database.
pub async fn run(
    store: &Store,
    permit: &Permit,
    database: u8,
    command: Keyspace,
) -> Result<Reply, Reply> {
    let epoch = store.view.epoch;
    let has_epochs = store.view.support >= Support::Holds;
    let prefix = store.layout().prefix(database);
    let has_steps = store.view.support >= Support::Steps;
    if command == Keyspace::Size && has_steps && permit.reads_all(prefix) {
        let cluster = store.cluster().await?;
        let count = databases::count_keys(&cluster, || cluster.0.layout(), epoch, database).await?;
        return Ok(Reply::Integer(count.cast_signed()));
    }

    let flushed = match command {
        Keyspace::Flush => {
            Some((database..database + 1, format!("FLUSHDB of database {database}")))
        }
        Keyspace::FlushAll => Some((0..DATABASES, "FLUSHALL".into())),
        _ => None,
    };
    if let Some((numbers, description)) = flushed {
        numbers.clone().try_for_each(|it| permit.flush(store.layout().prefix(it)))?;
        permit.audit(&description);
        if has_steps && store.layout() == KeyLayout::Single {
            databases::flush(&store.cluster().await?, epoch, numbers).await?;
            return Ok(Reply::OK);
        }
    }

    let is_flush = matches!(command, Keyspace::Flush | Keyspace::FlushAll);
    let reply = run_unchecked(store, database, command).await?;
    // A listing carries no epoch, so it would miss keys if a conversion had begun meanwhile.
    if has_epochs {
        let cluster = store.cluster().await?;
        let read = async || Ok(cluster.usage(1, 1 << database).await?);
        let usage = outlast_quota(is_flush, read).await?;
        if usage.iter().any(|(shards_epoch, _)| *shards_epoch > epoch) {
            return Err(errors::CONVERTING);
        }
    }
    Ok(reply)
}

async fn run_unchecked(store: &Store, database: u8, command: Keyspace) -> Result<Reply, Reply> {
    let prefix = store.layout().prefix(database);
    match command {
        Keyspace::Keys(pattern) => keys(store, prefix, &pattern).await,
        Keyspace::Scan(cursor, pattern, count, type_name) => {
            scan(store, prefix, &pattern, type_name.as_deref(), cursor, count).await
        }
        Keyspace::Size => {
            let (mut rest, mut count) = (Some(list(store, prefix).await?), 0);
            while let Some(keys) = next_page(&mut rest).await? {
                count += keys.len() as i64;
            }
            Ok(Reply::Integer(count))
        }
        Keyspace::Flush => delete(store, prefix, |_| true).await,
        Keyspace::FlushAll => {
            let is_redis_key = |key: &[u8]| {
                redis::database_of(key).is_some_and(|it| key.starts_with(store.layout().prefix(it)))
            };
            delete(store, ALL_DATABASES, is_redis_key).await
        }
    }
}

/// Deletes the keys that start with `prefix` and for which `selects` returns true.
pub async fn delete(
    store: &Store,
    prefix: &[u8],
    selects: impl Fn(&[u8]) -> bool,
) -> Result<Reply, Reply> {
    let mut rest = Some(list(store, prefix).await?);
    let mut has_deleted = false;
    let error = loop {
        let Some(list) = rest else { return Ok(Reply::OK) };
        let read = async || list.clone().page().await.map_err(failure::of);
        let page = match outlast_quota(has_deleted, read).await {
            Ok(page) => page,
            Err(error) => break error,
        };
        rest = page.rest;

        let mut keys = Vec::from_iter(page.lines.into_iter().map(|line| line.key));
        keys.retain(|key| selects(key));

        let deletion = store.delete(keys).await?;
        has_deleted |= deletion.has_effect;
        if let Some(error) = deletion.error {
            break error;
        }
    };

    let is_partial = has_deleted && !errors::is_timeout(&error);
    Err(if is_partial { errors::in_part(&error) } else { error })
}

/// Sends a request. If its command `has_started` to write, it is repeated for as long as a rate
/// quota refuses it, so that the command is not left half done.
async fn outlast_quota<T>(
    has_started: bool,
    send: impl AsyncFn() -> Result<T, Reply>,
) -> Result<T, Reply> {
    loop {
        match send().await {
            Err(error) if has_started && errors::is_at_rate_quota(&error) => {}
            result => return result,
        }
    }
}

async fn keys(store: &Store, prefix: &[u8], pattern: &Pattern) -> Result<Reply, Reply> {
    let mut rest = Some(list(store, &key::narrowed(prefix, pattern)).await?);
    let (mut found, mut bytes) = (Vec::new(), 0);
    while let Some(keys) = next_page(&mut rest).await? {
        for key in matching(store, keys, prefix, pattern, None).await? {
            bytes += key.len() + size_of::<Reply>();
            found.push(Reply::bulk(key));
        }
        if bytes > KEYS_BYTES_MAX {
            return Err(Reply::error("ERR the matching keys exceed 64 MiB. Use SCAN"));
        }
    }
    Ok(Reply::Array(found))
}

async fn scan(
    store: &Store,
    prefix: &[u8],
    pattern: &Pattern,
    type_name: Option<&[u8]>,
    cursor: u64,
    count: usize,
) -> Result<Reply, Reply> {
    let start = async |at| {
        let list = list(store, &key::narrowed(prefix, pattern)).await?;
        Ok::<_, Reply>(Some(if cursor > 0 { list.from(at) } else { list }))
    };
    let asked = cursor::unpack(cursor);
    let (mut rest, mut found) = (start(asked).await?, Vec::new());
    for page in 0..SCAN_PAGES_MAX {
        let Some(keys) = next_page(&mut rest).await? else { break };
        if page == 0
            && let Some(at) = rest.as_ref().and_then(|it| cursor::completed(asked, it.cursor()))
        {
            rest = start(at).await?;
            continue;
        }
        let keys = matching(store, keys, prefix, pattern, type_name).await?;
        found.extend(keys.into_iter().map(Reply::bulk));
        if found.len() >= count {
            break;
        }
    }
    let next = rest.map_or(0, |it| cursor::pack(it.cursor()));
    Ok(Reply::Array(vec![Reply::bulk(next.to_string()), Reply::Array(found)]))
}

async fn list(store: &Store, prefix: &[u8]) -> Result<List, Reply> {
    Ok(store.cache().await?.list().prefix(prefix))
}

async fn next_page(rest: &mut Option<List>) -> Result<Option<Vec<Vec<u8>>>, Reply> {
    let Some(list) = rest.take() else { return Ok(None) };
    let page = list.page().await.map_err(failure::of)?;
    *rest = page.rest;
    Ok(Some(page.lines.into_iter().map(|line| line.key).collect()))
}

/// Converts listed cache keys to Redis keys, and returns those that match `pattern`, and have the
/// type with this name if there is one.
async fn matching(
    store: &Store,
    names: Vec<Vec<u8>>,
    prefix: &[u8],
    pattern: &Pattern,
    type_name: Option<&[u8]>,
) -> Result<Vec<Vec<u8>>, Reply> {
    let is_wanted =
        |name: &str| type_name.is_none_or(|it| it.eq_ignore_ascii_case(name.as_bytes()));
    let needs_type = |name: &Vec<u8>| type_name.is_some() || key::may_be_abbreviated(name);
    let has_collections = store.view.support >= Support::Steps;
    let (to_describe, mut names): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|name| has_collections && needs_type(name));

    // A long key is whole only in its entry. A description has the start of a collection's.
    let mut keys = Vec::new();
    let take = |at: usize, description: Option<Description<'_>>| match description {
        Some(it) if !is_wanted(it.type_name) => {}
        Some(it) if it.type_name == Description::STRING => names.push(to_describe[at].clone()),
        Some(it) => keys.push(key::of_entry(prefix, &to_describe[at], it.start).to_vec()),
        None => {}
    };
    databases::describe_each(&store.cluster().await?, store.view.epoch, &to_describe, take).await?;

    for mut name in names.into_iter().filter(|_| is_wanted(Description::STRING)) {
        keys.extend(match key::may_be_abbreviated(&name) {
            true => store.get(&name).await?.map(|it| key::of_entry(prefix, &name, &it).to_vec()),
            false => Some(name.split_off(prefix.len())),
        });
    }

    keys.retain(|key| pattern.matches(key));
    Ok(keys)
}
