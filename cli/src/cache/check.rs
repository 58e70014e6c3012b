//! `tercet cache check`: tests a running cluster for stale reads.
//!
//! Each shard has a test key that only this process writes, and that near caches hold from the previous round. Once the next write is
//! acknowledged, every read that promises freshness must return it.
//!
//! A missing key is no violation, because it may have been evicted. It is reported separately, and its shard does not count as checked.

use super::why::explain;
use crate::Done;
use crate::args::{Common, Rounds};
use crate::output::{Failure, Output, exit};
use client::{Cache, Error, Freshness, Line, NearCache};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wire::text::Readable;

/// By how much a line outlives its round.
const OUTLIVES: Duration = Duration::from_secs(60);
/// The client draws a replica for each read. So many reads meet each of three nine times in ten.
const REPLICA_READS: usize = 6;
/// For how long a replica that lags is asked again, and how often.
const LAG_MAX: Duration = Duration::from_secs(1);
const LAG_STEP: Duration = Duration::from_millis(1);
/// Events of a line that are remembered.
const EVENTS_MAX: usize = 80;
const NEAR_BYTES_MAX: usize = 4 << 20;

pub fn check(common: &Common, rounds: &Rounds, near_caches: u8, output: &Output) -> Done {
    let client = common.connect()?;
    let near =
        (0..near_caches).map(|_| client.near_cache(NEAR_BYTES_MAX)).collect::<Result<_, _>>()?;
    let readers =
        Readers { cache: client.cache(), near, ttl: rounds.every.saturating_add(OUTLIVES) };
    let layout = client.layout();
    let own = wire::lines::agent_number(client.session());
    let mut judges: Vec<_> = (0..layout.count())
        .map(|shard| {
            let mut keys = (0_u64..).map(|number| format!("tercet-check/{own:016x}/{number}"));
            let key = keys.find(|key| layout.shard(key.as_bytes()) == shard);
            Judge::new(key.expect("keys fall into all shards"))
        })
        .collect();
    for number in rounds.each() {
        let mut round = Round { number, ..Round::default() };
        for judge in &mut judges {
            match readers.visit(judge, &mut round) {
                Ok(()) => judge.was_checked = true,
                Err(Stop::Stale(what)) => return accuse(&readers.cache, judge, what, output),
                Err(Stop::Gone) => round.unchecked.push(format!("\"{}\" is gone", judge.key)),
                Err(Stop::Failed(error @ Error::Invalid { .. })) => return Err(error.into()),
                Err(Stop::Failed(error)) => {
                    judge.note(&error.to_string());
                    round.unchecked.push(error.to_string());
                }
            }
        }
        round.print(output)?;
    }
    client.close();
    match judges.iter().filter(|judge| !judge.was_checked).count() {
        0 => Ok(ExitCode::SUCCESS),
        some => Err(Failure::Other(exit::UNAVAILABLE, format!("{some} shards were never checked"))),
    }
}

/// Why a line's round did not come to its end.
#[derive(PartialEq, Debug)]
enum Stop {
    Stale(String),
    Gone,
    Failed(Error),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Stop {
        Stop::Failed(error)
    }
}

struct Readers {
    cache: Cache,
    near: Vec<NearCache>,
    ttl: Duration,
}

impl Readers {
    /// Writes a line, and reads it in every way.
    fn visit(&self, judge: &mut Judge, round: &mut Round) -> Result<(), Stop> {
        let (key, value, begun) = (judge.key.clone(), round.number.to_string(), Instant::now());
        round.copies += self.near.iter().filter_map(|near| near.copy(&key)).count();
        let version = self.cache.put(&key, value.clone()).ttl(self.ttl).wait()?;
        let written = Instant::now();
        // All are asked before one is waited for: what is stale may be so for a moment only.
        let copies: Vec<_> = self.near.iter().map(|near| near.copy(&key)).collect();
        let ask = |at_least| {
            [(); REPLICA_READS].map(|()| self.cache.read([&key], Freshness::AtLeast(at_least)))
        };
        let (replicas, leader) = (ask(version), self.cache.get(&key));
        judge.on_written(Line { version, value: value.into() });
        round.write_max = round.write_max.max(written - begun);
        let mut on_read = |who: &str, line| {
            round.reads += 1;
            judge.on_read(who, line)
        };
        let name = |near: &NearCache| format!("near cache {:016x}", near.agent());
        for (near, copy) in self.near.iter().zip(copies).filter(|(_, copy)| copy.is_some()) {
            on_read(&format!("the copy in {}", name(near)), copy)?;
        }
        on_read("the leader", leader.wait()?)?;
        for read in replicas {
            on_read("a replica", read.wait()?.pop().flatten())?;
        }
        while written.elapsed() < LAG_MAX {
            let lag = written.elapsed();
            let lines = ask(1).into_iter().map(|it| it.wait()).collect::<Result<Vec<_>, _>>()?;
            if lines.iter().flatten().all(|it| it.as_ref().is_some_and(|it| it.version >= version))
            {
                break;
            }
            round.lag_max = round.lag_max.max(lag);
            std::thread::sleep(LAG_STEP.max(lag / 4));
        }
        self.near.iter().try_for_each(|near| on_read(&name(near), near.get(&key)?))
    }
}

/// Knows what may be read of one line.
struct Judge {
    key: String,
    /// The last write that was acknowledged.
    written: Option<Line>,
    events: VecDeque<String>,
    begun: Instant,
    was_checked: bool,
}

impl Judge {
    fn new(key: String) -> Judge {
        let (events, begun) = (VecDeque::new(), Instant::now());
        Judge { key, written: None, events, begun, was_checked: false }
    }

    fn on_written(&mut self, line: Line) {
        self.note(&format!("{} was acknowledged", shown(&line)));
        self.written = Some(line);
    }

    /// A read came to its end that began after the last write.
    fn on_read(&mut self, who: &str, line: Option<Line>) -> Result<(), Stop> {
        let event = format!("{who} showed {}", line.as_ref().map_or("no entry".into(), shown));
        self.note(&event);
        let line = line.ok_or(Stop::Gone)?;
        match &self.written {
            // A higher version is of a write that got no answer, and came late.
            Some(written) if line.version <= written.version && line != *written => {
                Err(Stop::Stale(format!("{event} after {} was acknowledged", shown(written))))
            }
            _ => Ok(()),
        }
    }

    fn note(&mut self, event: &str) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(format!("{:.6}s {event}", self.begun.elapsed().as_secs_f64()));
    }
}

fn shown(line: &Line) -> String {
    format!("version {} (\"{}\")", line.version, line.value.readable())
}

/// Tells what happened to a line that was read stale, and how things stand with it.
fn accuse(cache: &Cache, judge: &Judge, what: String, output: &Output) -> Done {
    let Judge { key, events, .. } = judge;
    let (why, sentences) = match cache.show(key).wait() {
        Ok(line) => explain(key.as_bytes(), &line),
        Err(error) => (Value::Null, error.to_string()),
    };
    let document = json!({ "key": key, "stale": what, "events": events, "why": why });
    let text: String = events.iter().map(|event| format!("{event}\n")).collect();
    // The exit status is to say "stale", whatever else goes wrong.
    let _unprinted = output.result(&document, &(text + &sentences));
    Err(Failure::Other(exit::STALE, format!("stale read of key \"{key}\": {what}")))
}

/// What one round found, over all shards.
#[derive(Default)]
struct Round {
    number: u64,
    reads: usize,
    /// That the writes had to have dropped.
    copies: usize,
    write_max: Duration,
    lag_max: Duration,
    /// Why, for each such shard.
    unchecked: Vec<String>,
}

impl Round {
    fn print(&self, output: &Output) -> Result<(), Failure> {
        let Round { number, reads, copies, write_max, lag_max, unchecked } = self;
        let document = json!({
            "round": number,
            "reads": reads,
            "copies": copies,
            "write_us_max": write_max.as_micros(),
            "lag_us_max": lag_max.as_micros(),
            "unchecked": unchecked,
        });
        let mut text = format!(
            "round {number}: {reads} reads, none stale; {copies} near-cache entries invalidated; \
            slowest write {write_max:.1?}; replica lag {lag_max:.1?}"
        );
        text.extend(unchecked.iter().map(|why| format!("\n  not checked: {why}")));
        output.result(&document, &text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_judge_catches_a_planted_stale_read() {
        let line = |version: u64| Line { version, value: version.to_string().into() };
        let mut judge = Judge::new(String::from("k"));
        for version in 1..=100 {
            judge.on_written(line(version));
            assert_eq!(judge.on_read("a", Some(line(version))), Ok(()));
        }
        assert_eq!(judge.on_read("a", Some(line(101))), Ok(()));
        assert_eq!(judge.on_read("a", None), Err(Stop::Gone));
        for planted in [Line { version: 100, ..line(99) }, line(99)] {
            assert!(matches!(judge.on_read("b", Some(planted)), Err(Stop::Stale(_))));
        }
        assert_eq!(judge.events.len(), EVENTS_MAX);
        assert!(judge.events[EVENTS_MAX - 1].ends_with("b showed version 99 (\"99\")"));
    }
}
