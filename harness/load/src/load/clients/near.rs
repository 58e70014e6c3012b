//! Agents read and write the same lines. Few lines are wanted by all, and most by hardly anyone.
//!
//! Each agent is a client with a near cache of its own, which its threads share. The same load runs without near caches, for
//! comparison.
//!
//! # How many hits there can be
//!
//! A write drops the line from every near cache. So an agent hits if it read the line after the last write of anybody. Of `a` agents
//! each does `r / a` of the reads and all together do `w` writes, on whatever line. So at most `r / (r + a w)` of all reads are
//! hits, however large the near caches are and whatever is wanted most ([`hit_rate_max`]).

use super::super::names::Names;
use super::super::record::Record;
use super::{Course, TOGETHER, connect, name_of, since};
use super::{Listener, LoadConfig, LoadError, LoadReport};
use crate::checks::{SeenCheck, Violation, Violations};
use crate::cluster::Servers;
use crate::scenario::{Scenario, Step};
use crate::zipf::Zipf;
use client::{Client, Error, NearCache};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use wire::random::Random;

/// What the copies of a near cache may take in all, in bytes.
pub const NEAR_BYTES_MAX: usize = 16 << 20;
/// Writes in a hundred operations; the others read.
pub const WRITES_IN_HUNDRED: u64 = 5;
/// How much more some lines are wanted than others.
pub const SKEW: f64 = 0.99;
/// The number of most popular keys that are preloaded. Each near cache gets the share of them that it would have after a long run.
const READ_BEFORE: usize = 10_000;
/// The maximum number of attempts to obtain leases before preloading, 1 ms apart.
const LEASE_TRIES_MAX: usize = 1_000;

/// The share of writes in a load.
#[derive(Clone, Copy, Debug)]
pub struct Mix {
    /// The number of writes in 1,000 operations.
    pub writes_in_thousand: u32,
}

impl Mix {
    /// The mix of the scenarios `near-cache` and `near-cache-off`.
    pub const DEFAULT: Mix = Mix { writes_in_thousand: 10 * WRITES_IN_HUNDRED as u32 };

    /// Returns the highest possible hit rate of this many near caches.
    pub fn hit_rate_max(self, agents: usize) -> f64 {
        let writes = f64::from(self.writes_in_thousand);
        (1_000.0 - writes) / (1_000.0 - writes + agents as f64 * writes)
    }
}

/// What near caches were good for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Hits {
    /// Reads that were answered from memory.
    pub hits: u64,
    /// All reads.
    pub reads: u64,
}

impl Hits {
    /// Hits in all reads; 0 when nothing was read.
    pub fn rate(self) -> f64 {
        if self.reads == 0 { 0.0 } else { self.hits as f64 / self.reads as f64 }
    }

    fn add(&mut self, other: Hits) {
        self.hits += other.hits;
        self.reads += other.reads;
    }
}

/// Hits in all reads, at most, of so many agents.
pub fn hit_rate_max(agents: usize) -> f64 {
    Mix::DEFAULT.hit_rate_max(agents)
}

/// What all threads share.
struct Field<'a> {
    config: &'a LoadConfig,
    mix: Mix,
    course: Course,
    begun: Instant,
    keys: Names,
    wanted: Zipf,
    seen: SeenCheck,
}

/// What one thread did.
#[derive(Default)]
struct Work {
    record: Record,
    hits: Hits,
    violations: Violations,
}

/// Runs it, with near caches or without.
///
/// # Errors
/// [`LoadError`].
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
    let field = Field {
        config,
        mix,
        course: Course::default(),
        begun: Instant::now(),
        keys,
        wanted: Zipf::new(config.keys, SKEW),
        seen: SeenCheck::new(config.keys),
    };
    let is_on = config.scenario == Scenario::NearCache;
    let near = |client: &Client| is_on.then(|| client.near_cache(NEAR_BYTES_MAX)).transpose();
    let agents = clients.iter().map(|client| Ok((client, near(client)?)));
    let agents: Vec<(&Client, Option<NearCache>)> = agents.collect::<Result<_, Error>>()?;
    field.prepare(&agents)?;
    let (work, measured) = std::thread::scope(|scope| {
        let mut chance = Random::new(config.seed);
        let mut threads = Vec::new();
        for (client, near) in &agents {
            for _ in 0..config.depth {
                let (field, chance) = (&field, chance.fork());
                threads.push(scope.spawn(move || field.work(client, near.as_ref(), chance)));
            }
        }
        let measured = field.course.run(config, progress);
        let join = |thread: std::thread::ScopedJoinHandle<'_, Work>| {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        };
        (threads.into_iter().map(join).collect::<Vec<Work>>(), measured)
    });
    drop(agents);
    clients.into_iter().for_each(Client::close);
    let mut report = LoadReport::default();
    let (mut hits, mut records) = (Hits::default(), Vec::new());
    for work in work {
        hits.add(work.hits);
        records.push(work.record);
        report.violations.add(work.violations);
    }
    report.record = Record::together(records);
    report.record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    report.hits = is_on.then_some(hits);
    Ok(report)
}

impl Field<'_> {
    /// All lines are written once. Then each agent reads those that are wanted most.
    fn prepare(&self, agents: &[(&Client, Option<NearCache>)]) -> Result<(), LoadError> {
        let all = |part: &(dyn Fn(usize) -> Result<(), Error> + Sync)| {
            std::thread::scope(|scope| {
                let threads = (0..agents.len()).map(|at| scope.spawn(move || part(at)));
                let threads: Vec<_> = threads.collect();
                threads.into_iter().try_for_each(|thread| {
                    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
                })
            })
        };
        all(&|at| {
            let cache = agents[at].0.cache();
            let mine = (at..self.config.keys).step_by(agents.len());
            let put = |key: u32| cache.put(self.keys.get(key), self.value()).send();
            together(mine, put, |key, version| {
                self.seen.saw(key, 0, version).expect("it was not there before");
            })
        })?;
        all(&|at| {
            let Some(near) = &agents[at].1 else { return Ok(()) };
            self.preload(near, at, self.mix.hit_rate_max(agents.len()))
        })?;
        Ok(())
    }

    /// Caches a random `share` of the most popular keys.
    fn preload(&self, near: &NearCache, agent: usize, share: f64) -> Result<(), Error> {
        let fetch = |key| near.fetch(self.keys.get(key));
        // Nothing is cached from a shard before its first lease has arrived.
        for _ in 0..LEASE_TRIES_MAX {
            let is_missing = |key: &usize| near.get_cached(self.keys.get(*key as u32)).is_none();
            let missing: Vec<_> = (0..TOGETHER.min(self.config.keys)).filter(is_missing).collect();
            if missing.is_empty() {
                break;
            }
            together(missing.into_iter(), fetch, |_, _| ())?;
            std::thread::sleep(Duration::from_millis(1));
        }
        let mut chance = Random::new(agent as u64);
        let popular = 0..READ_BEFORE.min(self.config.keys);
        let chosen = popular.filter(|_| (chance.below(1_000_000) as f64) < share * 1e6);
        together(chosen, fetch, |_, _| ())
    }

    fn value(&self) -> Vec<u8> {
        vec![7; self.config.payload_bytes]
    }

    /// Reads and writes until the load is over.
    fn work(&self, client: &Client, near: Option<&NearCache>, mut chance: Random) -> Work {
        let (cache, mut work) = (client.cache(), Work::default());
        let mut was_measuring = false;
        while !self.course.is_over() {
            let key = self.wanted.draw(&mut chance);
            let writes = chance.below(1_000) < u64::from(self.mix.writes_in_thousand);
            let (name, floor) = (self.keys.get(key), self.seen.floor(key));
            let is_measuring = self.course.is_measuring();
            let (begun, mut hit) = (since(self.begun), 0);
            let outcome = if writes {
                cache.put(name, self.value()).wait().map(Some)
            } else if let Some(line) = near.and_then(|near| near.get_cached(name)) {
                hit = 1;
                Ok(Some(line.version))
            } else {
                let read = near.map_or_else(|| cache.get(name).wait(), |near| near.get(name));
                read.map(|line| line.map(|line| line.version))
            };
            let ended = since(self.begun);
            work.violations.take(self.judge(key, floor, &outcome, writes));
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

/// Makes a call for each key, some of them at a time.
fn together<T>(
    keys: impl Iterator<Item = usize>,
    call: impl Fn(u32) -> client::Pending<T>,
    done: impl Fn(u32, T),
) -> Result<(), Error> {
    let mut open = VecDeque::new();
    for key in keys {
        let key = u32::try_from(key).expect("keys are counted in a u32");
        open.push_back((key, call(key)));
        if open.len() >= TOGETHER {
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
        assert_eq!(hit_rate_max(1), 0.95);
        for agents in [1, 2, 16] {
            let (wanted, mut chance) = (Zipf::new(50, SKEW), Random::new(1));
            let (mut copies, mut hits) = (vec![false; 50 * agents], Hits::default());
            for _ in 0..400_000 {
                let line = wanted.draw(&mut chance) as usize;
                if chance.below(100) < WRITES_IN_HUNDRED {
                    copies[line * agents..(line + 1) * agents].fill(false);
                    continue;
                }
                let copy = &mut copies[line * agents + chance.usize(..agents)];
                hits.add(Hits { hits: u64::from(*copy), reads: 1 });
                *copy = true;
            }
            let (rate, most) = (hits.rate(), hit_rate_max(agents));
            assert!((rate - most).abs() < 0.01, "{agents} agents: {rate}, and {most} at most");
        }
    }
}
