//! The near-cache benchmark: clients read and write the same keys, with a Zipf distribution.
//!
//! Each client has one near cache, which its threads share. The same load also runs without near
//! caches, for comparison.
//!
//! # The highest possible hit rate
//!
//! A write invalidates the key in every near cache. So a read hits only if its client has read the
//! key since the last write by any client.
//!
//! Suppose that `a` clients together make `r` reads and `w` writes of a key. Each near cache then
//! sees `r / a` reads, but is invalidated by all `w` writes. Its hit rate is therefore at most
//! `r / (r + a * w)`, whatever its capacity and the key distribution ([`Mix::hit_rate_max`]).

use super::super::names::Names;
use super::super::record::Record;
use super::{Listener, LoadConfig, LoadError, LoadReport};
use super::{PIPELINE_DEPTH, SharedPhase, connect, name_of, since};
use crate::checks::{SeenCheck, Violation, Violations};
use crate::cluster::Servers;
use crate::scenario::{Distribution, Scenario, Step};
use crate::zipf::Zipf;
use client::{Client, Error, NearCache};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use wire::random::Random;

/// The capacity of each near cache, in bytes.
pub const NEAR_BYTES_MAX: usize = 16 << 20;
/// The number of keys that are candidates for preloading, starting with the most popular. Each near
/// cache preloads a random subset of them, so that it starts near its steady-state hit rate.
const READ_BEFORE: usize = 10_000;
/// The maximum number of attempts to obtain leases before preloading, 1 ms apart.
const LEASE_TRIES_MAX: usize = 1_000;

/// The proportion of a workload's operations that are writes.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The number of writes in 1,000 operations.
    pub writes_in_thousand: u32,
}

impl Mix {
    /// Returns the mix that is closest to a load's read ratio.
    pub fn of(config: &LoadConfig) -> Mix {
        let writes = 1.0 - config.read_ratio().unwrap_or(1.0);
        Mix { writes_in_thousand: (writes * 1_000.0).round() as u32 }
    }

    /// Returns the highest hit rate that this mix allows when there are `near_caches` near caches.
    pub fn hit_rate_max(self, near_caches: usize) -> f64 {
        let writes = f64::from(self.writes_in_thousand);
        (1_000.0 - writes) / (1_000.0 - writes + near_caches as f64 * writes)
    }
}

/// The hit counts of near caches.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Hits {
    /// Reads that were answered from memory.
    pub hits: u64,
    /// The total number of reads, both hits and misses.
    pub reads: u64,
}

impl Hits {
    /// Returns the hit rate, or 0 if there were no reads.
    pub fn rate(self) -> f64 {
        if self.reads == 0 { 0.0 } else { self.hits as f64 / self.reads as f64 }
    }

    fn add(&mut self, other: Hits) {
        self.hits += other.hits;
        self.reads += other.reads;
    }
}

/// The state that all threads share.
struct Workload<'a> {
    config: &'a LoadConfig,
    mix: Mix,
    shared_phase: SharedPhase,
    begun: Instant,
    keys: Names,
    wanted: Zipf,
    seen: SeenCheck,
}

/// The results of one thread.
#[derive(Default)]
struct Work {
    record: Record,
    hits: Hits,
    violations: Violations,
}

/// Runs the load, with or without near caches.
///
/// # Errors
/// [`LoadError`] if the load cannot start or finish.
pub fn run(
    config: &LoadConfig,
    mix: Mix,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let clients = connect(config, servers, config.connections)?;
    let mut keys = Names::new(1);
    for key in 0..config.keys {
        keys.add(format!("near/{key}").as_bytes());
    }
    let field = Workload {
        config,
        mix,
        shared_phase: SharedPhase::default(),
        begun: Instant::now(),
        keys,
        wanted: Zipf::new(config.keys, config.distribution().map_or(0.0, Distribution::skew)),
        seen: SeenCheck::new(config.keys),
    };
    let is_on = config.scenario == Scenario::NearCache;
    let near = |client: &Client| is_on.then(|| client.near_cache(NEAR_BYTES_MAX)).transpose();
    let near_caches = clients.iter().map(|client| Ok((client, near(client)?)));
    let near_caches: Vec<(&Client, Option<NearCache>)> =
        near_caches.collect::<Result<_, Error>>()?;
    field.prepare(&near_caches)?;
    let (work, measured) = std::thread::scope(|scope| {
        let mut random = Random::new(config.seed);
        let mut threads = Vec::new();
        for (client, near) in &near_caches {
            for _ in 0..config.depth {
                let (field, random) = (&field, random.fork());
                threads.push(scope.spawn(move || field.work(client, near.as_ref(), random)));
            }
        }
        let measured = field.shared_phase.run(config, progress);
        let join = |thread: std::thread::ScopedJoinHandle<'_, Work>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        (threads.into_iter().map(join).collect::<Vec<Work>>(), measured)
    });
    drop(near_caches);
    clients.into_iter().for_each(Client::close);
    let mut report = LoadReport::default();
    let (mut hits, mut records) = (Hits::default(), Vec::new());
    for work in work {
        hits.add(work.hits);
        records.push(work.record);
        report.violations.add(work.violations);
    }
    report.record = Record::merge(records);
    report.record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    report.hits = is_on.then_some(hits);
    Ok(report)
}

impl Workload<'_> {
    /// Writes every key once, then preloads each near cache with popular keys.
    fn prepare(&self, near_caches: &[(&Client, Option<NearCache>)]) -> Result<(), LoadError> {
        let all = |part: &(dyn Fn(usize) -> Result<(), Error> + Sync)| {
            std::thread::scope(|scope| {
                let threads = (0..near_caches.len()).map(|at| scope.spawn(move || part(at)));
                let threads: Vec<_> = threads.collect();
                threads.into_iter().try_for_each(|thread| {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
            })
        };
        all(&|at| {
            let cache = near_caches[at].0.cache();
            let mine = (at..self.config.keys).step_by(near_caches.len());
            let put = |key: u32| cache.put(self.keys.get(key), self.value()).send();
            pipelined(mine, put, |key, version| {
                self.seen.saw(key, 0, version).expect("it was not there before");
            })
        })?;
        all(&|at| {
            let Some(near) = &near_caches[at].1 else { return Ok(()) };
            self.preload(near, at, self.mix.hit_rate_max(near_caches.len()))
        })?;
        Ok(())
    }

    /// Caches a random `share` of the most popular keys.
    fn preload(&self, near: &NearCache, near_cache: usize, share: f64) -> Result<(), Error> {
        let fetch = |key| near.fetch(self.keys.get(key));
        // A near cache stores nothing from a shard until it has a lease from that shard. Wait for
        // the leases by fetching the first few keys until they are all cached.
        for _ in 0..LEASE_TRIES_MAX {
            let is_missing = |key: &usize| near.get_cached(self.keys.get(*key as u32)).is_none();
            let missing: Vec<_> =
                (0..PIPELINE_DEPTH.min(self.config.keys)).filter(is_missing).collect();
            if missing.is_empty() {
                break;
            }
            pipelined(missing.into_iter(), fetch, |_, _| ())?;
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut random = Random::new(near_cache as u64);
        let popular = 0..READ_BEFORE.min(self.config.keys);
        let chosen = popular.filter(|_| (random.below(1_000_000) as f64) < share * 1e6);
        pipelined(chosen, fetch, |_, _| ())
    }

    fn value(&self) -> Vec<u8> {
        vec![7; self.config.payload_bytes]
    }

    /// Reads and writes until the load is over.
    fn work(&self, client: &Client, near: Option<&NearCache>, mut random: Random) -> Work {
        let cache = client.cache();
        let mut work = Work { record: Record::for_load(self.config), ..Work::default() };
        let mut was_measuring = false;
        while !self.shared_phase.is_over() {
            let key = self.wanted.draw(&mut random);
            let writes = random.below(1_000) < u64::from(self.mix.writes_in_thousand);
            let (name, floor) = (self.keys.get(key), self.seen.floor(key));
            let is_measuring = self.shared_phase.is_measuring();
            let (begun, mut hit) = (since(self.begun), 0);
            let outcome = if writes {
                cache.put(name, self.value()).wait().map(Some)
            } else if let Some(entry) = near.and_then(|near| near.get_cached(name)) {
                hit = 1;
                Ok(Some(entry.version))
            } else {
                let read = near.map_or_else(|| cache.get(name).wait(), |near| near.get(name));
                read.map(|entry| entry.map(|entry| entry.version))
            };
            let ended = since(self.begun);
            work.violations.take_for_key(key, self.judge(key, floor, &outcome, writes));
            if !is_measuring {
                continue;
            }
            if !was_measuring {
                work.record.begin(begun);
                was_measuring = true;
            }
            match outcome {
                Ok(_) => {
                    let step = if writes { Step::Put } else { Step::Get };
                    work.record.success(step, begun, ended);
                    work.hits.add(Hits { hits: hit, reads: u64::from(!writes) });
                }
                Err(error) => work.record.error(&name_of(&error)),
            }
        }
        work
    }

    fn judge(
        &self,
        key: u32,
        floor: u64,
        outcome: &Result<Option<u64>, Error>,
        writes: bool,
    ) -> Result<(), Violation> {
        match outcome {
            Ok(Some(version)) if writes => self.seen.wrote(key, floor, *version),
            Ok(Some(version)) => self.seen.saw(key, floor, *version),
            Ok(None) => self.seen.missing(key, floor),
            Err(_) => Ok(()),
        }
    }
}

/// Makes one call for each key, with several in flight.
fn pipelined<T>(
    keys: impl Iterator<Item = usize>,
    call: impl Fn(u32) -> client::Pending<T>,
    done: impl Fn(u32, T),
) -> Result<(), Error> {
    let mut open = VecDeque::new();
    for key in keys {
        let key = u32::try_from(key).expect("keys are counted in a u32");
        open.push_back((key, call(key)));
        if open.len() >= PIPELINE_DEPTH {
            let (key, first) = open.pop_front().expect("there are some");
            done(key, first.wait()?);
        }
    }
    open.into_iter().try_for_each(|(key, call)| call.wait().map(|it| done(key, it)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hit_rate_is_hits_in_all_reads() {
        let mut hits = Hits::default();
        assert_eq!(hits.rate(), 0.0);
        hits.add(Hits { hits: 3, reads: 4 });
        hits.add(Hits { hits: 0, reads: 4 });
        assert_eq!((hits, hits.rate()), (Hits { hits: 3, reads: 8 }, 0.375));
    }

    #[test]
    fn no_near_caches_hit_more_often_than_their_writes_allow() {
        let mix = Mix::of(&LoadConfig::new(Scenario::NearCache, (1, 1)));
        assert_eq!(mix.hit_rate_max(1), 0.95);
        for near_caches in [1, 2, 16] {
            let wanted = Zipf::new(50, 0.99);
            let mut random = Random::new(1);
            let (mut copies, mut hits) = (vec![false; 50 * near_caches], Hits::default());
            for _ in 0..400_000 {
                let key = wanted.draw(&mut random) as usize;
                if random.below(1_000) < u64::from(mix.writes_in_thousand) {
                    copies[key * near_caches..(key + 1) * near_caches].fill(false);
                    continue;
                }
                let copy = &mut copies[key * near_caches + random.usize(..near_caches)];
                hits.add(Hits { hits: u64::from(*copy), reads: 1 });
                *copy = true;
            }
            let rate = hits.rate();
            let most = mix.hit_rate_max(near_caches);
            assert!(
                (rate - most).abs() < 0.01,
                "{near_caches} near caches: {rate}, and {most} at most"
            );
        }
    }
}
