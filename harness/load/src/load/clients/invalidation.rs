//! Writes a key that every near cache holds. Measures the write, and the time until all near caches
//! have read the new value.
//!
//! Each near cache has its own lease and thread. Several share one client and its connections,
//! because a thousand clients would have five thousand threads.

use super::super::record::Record;
use super::{Listener, LoadConfig, LoadError, LoadReport};
use super::{SharedPhase, connect, since};
use crate::checks::{SeenCheck, Violations};
use crate::cluster::Servers;
use crate::scenario::{Span, Step};
use client::{Cache, Client, Error, NearCache};
use std::time::{Duration, Instant};

/// The number of near caches that share a client.
const NEAR_CACHES_PER_CLIENT: usize = 64;
/// Each near cache's capacity is the size of the value plus this many bytes.
///
/// The capacity is kept small because the time to drop a near cache grows with its capacity times
/// the number of threads in the process. Dropping a thousand near caches of one megabyte takes
/// minutes.
const COPY_BYTES: usize = 4 << 10;
/// The time limit for all near caches to cache the key.
const COPIED_MAX: Duration = Duration::from_secs(20);
/// The pause between attempts to cache the key.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
const KEY: &str = "invalidation";

pub(super) fn run(
    config: &LoadConfig,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let clients =
        connect(config, servers, 1 + config.connections.div_ceil(NEAR_CACHES_PER_CLIENT))?;
    let (writer, readers) = clients.split_first().expect("there is the writer");
    let near = |client: &Client| client.near_cache(COPY_BYTES + config.payload_bytes);
    let near_caches = readers.iter().cycle().take(config.connections).map(near);
    let near_caches: Vec<NearCache> = near_caches.collect::<Result<_, Error>>()?;
    let (shared_phase, value) = (SharedPhase::default(), vec![7; config.payload_bytes]);
    let (rounds, measured) = std::thread::scope(|scope| {
        let rounds = scope.spawn(|| {
            let outcome = rounds(&writer.cache(), &near_caches, &value, &shared_phase);
            shared_phase.end();
            outcome
        });
        let measured = shared_phase.run(config, progress);
        (rounds.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), measured)
    });
    drop(near_caches);
    clients.into_iter().for_each(Client::close);
    let (mut record, violations) = rounds?;
    record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    Ok(LoadReport { record, violations, ..LoadReport::default() })
}

/// Writes the key repeatedly, each time after all near caches have cached it.
fn rounds(
    cache: &Cache,
    near_caches: &[NearCache],
    value: &[u8],
    shared_phase: &SharedPhase,
) -> Result<(Record, Violations), LoadError> {
    let (mut record, mut violations) = (Record::default(), Violations::default());
    let (begun, seen) = (Instant::now(), SeenCheck::new(1));
    let mut was_measuring = false;
    violations.take(seen.wrote(0, 0, cache.put(KEY, value).wait()?));
    while !shared_phase.is_over() {
        copy_to_all(near_caches)?;
        let (is_measuring, floor, asked) =
            (shared_phase.is_measuring(), seen.floor(0), since(begun));
        let written = cache.put(KEY, value).wait()?;
        let answered = since(begun);
        violations.take(seen.wrote(0, floor, written));
        // The write has been acknowledged, so no near cache may still return the old value. Collect
        // the cached entries to check that, then fetch the key through all near caches
        // concurrently.
        let had: Vec<_> = near_caches.iter().map(|near_cache| near_cache.get_cached(KEY)).collect();
        let reads: Vec<_> = near_caches.iter().map(|near_cache| near_cache.fetch(KEY)).collect();
        let read = reads.into_iter().map(client::Pending::wait).collect::<Result<Vec<_>, _>>()?;
        let all_read = since(begun);
        had.into_iter().flatten().for_each(|entry| {
            violations.take(seen.saw(0, written, entry.version));
        });
        for entry in read {
            let verdict = entry.map_or_else(
                || seen.missing(0, written),
                |entry| seen.saw(0, written, entry.version),
            );
            violations.take_for_key(0, verdict);
        }
        if is_measuring {
            if !was_measuring {
                record.begin(asked);
                was_measuring = true;
            }
            record.success(Step::Put, asked, answered);
            record.span(Span::AllRead, asked, all_read);
        }
    }
    Ok((record, violations))
}

/// Reads the key through every near cache until all have cached it.
fn copy_to_all(near_caches: &[NearCache]) -> Result<(), LoadError> {
    let begun = Instant::now();
    loop {
        let without = near_caches.iter().filter(|near_cache| near_cache.get_cached(KEY).is_none());
        let reads: Vec<_> = without.map(|near_cache| near_cache.fetch(KEY)).collect();
        if reads.is_empty() {
            return Ok(());
        }
        let without = reads.len();
        reads.into_iter().try_for_each(|read| read.wait().map(drop))?;
        if begun.elapsed() > COPIED_MAX {
            return Err(LoadError::NoCopies { without, near_caches: near_caches.len() });
        }
        // A near cache stores nothing until its first lease arrives, so pause before fetching
        // again.
        if near_caches.iter().any(|near_cache| near_cache.get_cached(KEY).is_none()) {
            std::thread::sleep(RETRY_INTERVAL);
        }
    }
}
