//! `DBSIZE` and the flushes, where their time does not depend on the number of keys, and the types
//! of listed keys. They need feature level 24.

use crate::{Fault, Reply, Shards, errors, lone_step, next_result};
use std::ops::Range;
use wire::Call;
use wire::bytes::Reader;
use wire::cache::redis::{Epoch, KeyLayout, Usage};
use wire::cache::steps::Action;
use wire::cache::steps::results::{Description, Row, Status};
use wire::layout::Layout;
use wire::limits::APPLY_OPS_MAX;
use wire::message::{CacheCommands, CacheQueries, CacheRequest, CacheUsage};

/// Returns the number of a database's keys, as its shards have counted them. `layout` returns the
/// client's present knowledge of the shards.
///
/// # Errors
/// The reply if a shard does not answer, or a conversion has begun since `epoch`.
pub async fn count_keys(
    shards: &impl Shards,
    layout: impl Fn() -> Layout,
    epoch: Epoch,
    database: u8,
) -> Result<u64, Reply> {
    let name = epoch.layout().prefix(database);
    let owners = || match epoch.layout() {
        KeyLayout::Single => layout().shard(name)..layout().shard(name) + 1,
        KeyLayout::Spread => 0..layout().count(),
    };

    loop {
        let asked = owners();
        let count = count_in(shards, asked.clone(), epoch, database).await?;

        // A request for usage names no key, so it is not redirected after a split. This one is.
        if epoch.layout() == KeyLayout::Single {
            let steps = &lone_step(name, Action::Mark);
            let request = CacheQueries { epoch: epoch.0, name, steps };
            shards.request(None, CacheRequest::CacheQueries(request)).await?;
        }
        if owners() == asked {
            return Ok(count);
        }
    }
}

/// Passes the index of each of a shard's stored keys to `each`, with its description if it exists.
///
/// # Errors
/// If a request fails.
pub async fn describe_each(
    shards: &impl Shards,
    epoch: Epoch,
    names: &[impl AsRef<[u8]>],
    mut each: impl FnMut(usize, Option<Description<'_>>),
) -> Result<(), Fault> {
    let mut at = 0;
    while let Some(first) = names.get(at) {
        let asked = names[at..].iter().take(APPLY_OPS_MAX);
        let steps = &Vec::from_iter(asked.flat_map(|it| lone_step(it.as_ref(), Action::Describe)));
        let request = CacheQueries { epoch: epoch.0, name: first.as_ref(), steps };
        let (_, rows) = shards.request(None, CacheRequest::CacheQueries(request)).await?;

        for row in Row::each(&rows) {
            let row = row.map_err(|_| Fault::unreadable())?;
            each(at, Description::of(next_result(&mut Reader::new(row.results))));
            at += 1;
        }
    }
    Ok(())
}

async fn count_in(
    shards: &impl Shards,
    asked: Range<u32>,
    epoch: Epoch,
    database: u8,
) -> Result<u64, Reply> {
    let request = CacheRequest::CacheUsage(CacheUsage { databases: 1 << database });
    let calls = Vec::from_iter(asked.map(|shard| shards.request(Some(shard), request)));

    let mut count = 0;
    for call in calls {
        let (shards_epoch, rows) = call.await?;
        if Epoch(shards_epoch) > epoch {
            return Err(errors::CONVERTING);
        }
        count += Usage::read_all(&rows).iter().map(|it| it.keys).sum::<u64>();
    }
    Ok(count)
}

/// Has the shard of each database delete all of its keys at one moment. `epoch` must be of the
/// single layout.
///
/// # Errors
/// The reply if any of them has not done so.
pub async fn flush(shards: &impl Shards, epoch: Epoch, databases: Range<u8>) -> Result<(), Reply> {
    let send = |database| {
        let name = KeyLayout::Single.prefix(database);
        let steps = &lone_step(name, Action::Flush);
        let request =
            CacheCommands { call: Call::NONE, epoch: epoch.0, after: 0, round: 0, name, steps };
        shards.request(None, CacheRequest::CacheCommands(request))
    };

    let mut has_flushed = false;
    let mut errors = Vec::new();
    for call in Vec::from_iter(databases.map(send)) {
        match call.await {
            Ok((_, rows)) if Row::each(&rows).flatten().any(|it| it.status == Status::Done) => {
                has_flushed = true;
            }
            Ok(_) => errors.push(errors::OOM),
            Err(fault) => errors.push(fault.into()),
        }
    }

    match errors.into_iter().max_by_key(errors::is_timeout) {
        None => Ok(()),
        Some(error) if has_flushed && !errors::is_timeout(&error) => Err(errors::in_part(&error)),
        Some(error) => Err(error),
    }
}
