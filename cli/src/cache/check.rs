//! `tercet cache check`: tests a running cluster for stale reads.
//!
//! Each shard has one test key, which only this process writes. Each round overwrites the key while
//! the near caches still have the previous round's value. Once the write is acknowledged, every
//! read that promises freshness must return the new value.
//!
//! A missing key is not a violation, because it may have been evicted. It is reported separately,
//! and its shard does not count as checked.

use super::why::explain;
use crate::Done;
use crate::args::{Common, Rounds};
use crate::output::{Failure, Output, exit};
use client::{Cache, Client, Entry, Error, Freshness, NearCache, Pending};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wire::text::Readable;

/// The time by which a test key's TTL exceeds the interval between rounds.
const TTL_MARGIN: Duration = Duration::from_secs(60);
/// The number of replica reads per check. The client picks a random replica for each read, so six
/// reads reach any given replica out of three with 90 % probability.
const REPLICA_READS: usize = 6;
/// The time limit for a lagging replica to catch up. The replica is polled every `LAG_STEP`.
const LAG_MAX: Duration = Duration::from_secs(1);
const LAG_STEP: Duration = Duration::from_millis(1);
/// The lowest version of an entry. A read that asks for at least this version accepts any.
const ANY_VERSION: u64 = 1;
/// The maximum number of events kept in each test key's history.
const EVENTS_MAX: usize = 80;
const NEAR_BYTES_MAX: usize = 4 << 20;

/// Checks one test key per shard in each round. Fails at the first stale read, or at the end if a
/// shard was never checked.
pub fn check(common: &Common, rounds: &Rounds, near_caches: u8, output: &Output) -> Done {
    let client = common.connect()?;
    let near =
        (0..near_caches).map(|_| client.near_cache(NEAR_BYTES_MAX)).collect::<Result<_, _>>()?;
    let readers =
        Readers { cache: client.cache(), near, ttl: rounds.every.saturating_add(TTL_MARGIN) };

    let mut checkers = checker_per_shard(&client);

    for number in rounds.each() {
        let mut round = Round { number, ..Round::default() };
        for checker in &mut checkers {
            match readers.check_key(checker, &mut round) {
                Ok(()) => checker.was_checked = true,
                Err(Stop::Stale(what)) => {
                    return report_stale_read(&readers.cache, checker, what, output);
                }
                // The key may have been evicted, which is not a stale read.
                Err(Stop::KeyMissing) => {
                    round.skip_reasons.push(format!("\"{}\" is gone", checker.key))
                }
                // An invalid request would fail in every round.
                Err(Stop::Failed(error @ Error::Invalid { .. })) => return Err(error.into()),
                Err(Stop::Failed(error)) => {
                    checker.record_event(&error.to_string());
                    round.skip_reasons.push(error.to_string());
                }
            }
        }
        round.print(output)?;
    }
    client.close();

    match checkers.iter().filter(|checker| !checker.was_checked).count() {
        0 => Ok(ExitCode::SUCCESS),
        count => {
            Err(Failure::Other(exit::UNAVAILABLE, format!("{count} shards were never checked")))
        }
    }
}

/// Finds a test key for each shard. The keys contain a number from this session, so that concurrent
/// checks write different keys.
fn checker_per_shard(client: &Client) -> Vec<KeyChecker> {
    let layout = client.layout();
    let own = wire::cache::near_cache_number(client.session());

    let checker_of = |shard| {
        let mut keys = (0_u64..).map(|number| format!("tercet-check/{own:016x}/{number}"));
        let key = keys.find(|key| layout.shard(key.as_bytes()) == shard);
        KeyChecker::new(key.expect("keys fall into all shards"))
    };
    (0..layout.count()).map(checker_of).collect()
}

/// The reason why the check of a key ended early.
#[derive(PartialEq, Debug)]
enum Stop {
    Stale(String),
    KeyMissing,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

/// The reads of a test key that start right after its write.
struct Reads {
    leader: Pending<Option<Entry>>,
    replicas: [Pending<Vec<Option<Entry>>>; REPLICA_READS],
    /// The copy that each near cache had, in the order of [`Readers::near`].
    near_copies: Vec<Option<Entry>>,
}

struct Readers {
    cache: Cache,
    near: Vec<NearCache>,
    ttl: Duration,
}

impl Readers {
    /// Writes a test key, and reads it back through every read path.
    fn check_key(&self, checker: &mut KeyChecker, round: &mut Round) -> Result<(), Stop> {
        let key = checker.key.clone();
        let value = round.number.to_string();

        // Count the cached copies that the write has to invalidate, and then write.
        let begun = Instant::now();
        round.copies += self.near.iter().filter_map(|near| near.get_cached(&key)).count();
        let version = self.cache.put(&key, value.clone()).ttl(self.ttl).wait()?;
        let written_at = Instant::now();

        // Start all reads before anything else, because a value may be stale only briefly.
        let reads = self.start_reads(&key, version);
        checker.on_written(Entry { version, value: value.into() });
        round.write_max = round.write_max.max(written_at - begun);

        self.check_reads(reads, checker, round)?;
        self.measure_lag(&key, version, written_at, &mut round.lag_max)?;

        // Read through each near cache. That also fills it with a copy for the next round.
        for near in &self.near {
            check_read(checker, round, &near_cache_name(near), near.get(&key)?)?;
        }
        Ok(())
    }

    /// Looks `key` up in each near cache, and sends reads to the replicas and the leader without
    /// waiting for them. `version` is that of the write that the reads must show.
    fn start_reads(&self, key: &str, version: u64) -> Reads {
        Reads {
            near_copies: self.near.iter().map(|near| near.get_cached(key)).collect(),
            replicas: self.read_replicas(key, version),
            leader: self.cache.get(key),
        }
    }

    /// Waits for each of `reads`, and checks it against the last write.
    fn check_reads(
        &self,
        reads: Reads,
        checker: &mut KeyChecker,
        round: &mut Round,
    ) -> Result<(), Stop> {
        for (near, copy) in self.near.iter().zip(reads.near_copies) {
            // A near cache without a copy has served nothing that could be stale.
            if copy.is_some() {
                let who = format!("the copy in {}", near_cache_name(near));
                check_read(checker, round, &who, copy)?;
            }
        }

        check_read(checker, round, "the leader", reads.leader.wait()?)?;

        for read in reads.replicas {
            // The result has an element for each key, and this read asked for one key.
            let entry = read.wait()?.pop().flatten();
            check_read(checker, round, "a replica", entry)?;
        }
        Ok(())
    }

    /// Sends reads of `key` to random replicas, without waiting for the results.
    fn read_replicas(
        &self,
        key: &str,
        version_min: u64,
    ) -> [Pending<Vec<Option<Entry>>>; REPLICA_READS] {
        std::array::from_fn(|_| self.cache.read([key], Freshness::AtLeast(version_min)))
    }

    /// Polls the replicas until all reads show `version`, for at most [`LAG_MAX`]. Raises `lag_max`
    /// to the time after the write at which a replica was last seen to lag.
    fn measure_lag(
        &self,
        key: &str,
        version: u64,
        written_at: Instant,
        lag_max: &mut Duration,
    ) -> Result<(), Error> {
        // A reply has one element for the one key, which is `None` if the replica lacks the key.
        let is_current = |reply: &Vec<Option<Entry>>| {
            reply.iter().all(|entry| entry.as_ref().is_some_and(|it| it.version >= version))
        };

        while written_at.elapsed() < LAG_MAX {
            let lag = written_at.elapsed();

            // Accept any version, so that a lagging replica answers with the one that it has.
            let reads = self.read_replicas(key, ANY_VERSION).into_iter();
            let replies = reads.map(|read| read.wait()).collect::<Result<Vec<_>, _>>()?;
            if replies.iter().all(is_current) {
                break;
            }

            *lag_max = lag.max(*lag_max);

            // The pause grows with the lag, so that a long lag takes few polls.
            std::thread::sleep(LAG_STEP.max(lag / 4));
        }
        Ok(())
    }
}

/// Counts a read in `round`, and checks the `entry` that `who` returned against the last write.
fn check_read(
    checker: &mut KeyChecker,
    round: &mut Round,
    who: &str,
    entry: Option<Entry>,
) -> Result<(), Stop> {
    round.reads += 1;
    checker.on_read(who, entry)
}

fn near_cache_name(near: &NearCache) -> String {
    format!("near cache {:016x}", near.id())
}

/// Checks the reads of one test key against its last acknowledged write.
struct KeyChecker {
    key: String,
    /// The last write that was acknowledged.
    written: Option<Entry>,
    events: VecDeque<String>,
    begun: Instant,
    was_checked: bool,
}

impl KeyChecker {
    fn new(key: String) -> KeyChecker {
        KeyChecker {
            key,
            written: None,
            events: VecDeque::new(),
            begun: Instant::now(),
            was_checked: false,
        }
    }

    fn on_written(&mut self, entry: Entry) {
        self.record_event(&format!("{} was acknowledged", shown(&entry)));
        self.written = Some(entry);
    }

    /// Checks the result of a read that began after the last write.
    fn on_read(&mut self, who: &str, entry: Option<Entry>) -> Result<(), Stop> {
        let event = format!("{who} showed {}", entry.as_ref().map_or("no entry".into(), shown));
        self.record_event(&event);

        let entry = entry.ok_or(Stop::KeyMissing)?;
        match &self.written {
            // Accept a version above the last acknowledged one: it comes from an unacknowledged
            // write that was applied late.
            Some(written) if entry.version <= written.version && entry != *written => {
                Err(Stop::Stale(format!("{event} after {} was acknowledged", shown(written))))
            }
            _ => Ok(()),
        }
    }

    fn record_event(&mut self, event: &str) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(format!("{:.6}s {event}", self.begun.elapsed().as_secs_f64()));
    }
}

fn shown(entry: &Entry) -> String {
    format!("version {} (\"{}\")", entry.version, entry.value.readable())
}

/// Prints the history and the coherence state of a key that had a stale read.
fn report_stale_read(cache: &Cache, checker: &KeyChecker, what: String, output: &Output) -> Done {
    let KeyChecker { key, events, .. } = checker;
    let (why, sentences) = match cache.show_state(key).wait() {
        Ok((entry, mesi)) => explain(key.as_bytes(), &entry, mesi),
        Err(error) => (Value::Null, error.to_string()),
    };

    let document = json!({ "key": key, "stale": what, "events": events, "why": why });
    let text: String = events.iter().map(|event| format!("{event}\n")).collect();
    // The exit status must report the stale read even if printing fails.
    let _unprinted = output.result(&document, &(text + &sentences));
    Err(Failure::Other(exit::STALE, format!("stale read of key \"{key}\": {what}")))
}

/// The results of one round, over all shards.
#[derive(Default)]
struct Round {
    number: u64,
    reads: usize,
    /// The number of cached entries that the writes had to invalidate.
    copies: usize,
    write_max: Duration,
    lag_max: Duration,
    /// For each shard that was not checked, the reason.
    skip_reasons: Vec<String>,
}

impl Round {
    fn print(&self, output: &Output) -> Result<(), Failure> {
        let Round { number, reads, copies, write_max, lag_max, skip_reasons } = self;
        let document = json!({
            "round": number,
            "reads": reads,
            "copies": copies,
            "write_us_max": write_max.as_micros(),
            "lag_us_max": lag_max.as_micros(),
            "unchecked": skip_reasons,
        });

        let mut text = format!(
            "round {number}: {reads} reads, none stale; {copies} near-cache entries invalidated; \
            slowest write {write_max:.1?}; replica lag {lag_max:.1?}"
        );
        text.extend(skip_reasons.iter().map(|why| format!("\n  not checked: {why}")));
        output.result(&document, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_checker_catches_a_planted_stale_read() {
        let entry = |version: u64| Entry { version, value: version.to_string().into() };
        let mut checker = KeyChecker::new(String::from("k"));
        for version in 1..=100 {
            checker.on_written(entry(version));
            assert_eq!(checker.on_read("a", Some(entry(version))), Ok(()));
        }
        assert_eq!(checker.on_read("a", Some(entry(101))), Ok(()));
        assert_eq!(checker.on_read("a", None), Err(Stop::KeyMissing));
        for planted in [Entry { version: 100, ..entry(99) }, entry(99)] {
            assert!(matches!(checker.on_read("b", Some(planted)), Err(Stop::Stale(_))));
        }
        assert_eq!(checker.events.len(), EVENTS_MAX);
        assert!(checker.events[EVENTS_MAX - 1].ends_with("b showed version 99 (\"99\")"));
    }
}
