//! Measures how soon watchers receive changes, and checks that each receives every change once.
//!
//! Each watcher is a separate client. One writer cycles through the keys, one write at a time or at
//! a fixed rate. Finally it writes a sentinel key, at which the watchers stop.

use super::super::record::Record;
use super::{Listener, LoadConfig, LoadError, LoadReport};
use super::{PIPELINE_DEPTH, SharedPhase, connect, name_of, since};
use crate::checks::{ChangeCheck, Violations};
use crate::cluster::Servers;
use crate::scenario::{Span, Step};
use client::cache::Watch;
use client::{Cache, Client, Error, Pending};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel, sync_channel};
use std::time::{Duration, Instant};

/// The prefix of all watched keys. Its hash tag puts them in one shard.
const PREFIX: &str = "{watch}/";
/// The sentinel key, which is written last.
const LAST: &str = "{watch}/last";
/// The time limit for the last changes to arrive.
const DELIVERY_MAX: Duration = Duration::from_secs(10);

/// A write and its timing.
struct TimedWrite {
    /// The time at which the write started or was scheduled to start, in nanoseconds.
    begun: u64,
    answered: u64,
    was_measuring: bool,
    version: Result<u64, Error>,
}

/// The changes and errors that one watcher received.
#[derive(Default)]
struct Received {
    /// Each change's sequence number, and its arrival time in nanoseconds.
    changes: Vec<(u64, u64)>,
    errors: Vec<Error>,
}

pub(super) fn run(
    config: &LoadConfig,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let mut clients = connect(config, servers, config.connections + 1)?;
    let writer = clients.pop().expect("there is the writer");
    let watches = clients.iter().map(|client| client.cache().watch(PREFIX).wait());
    let watches: Vec<Watch> = watches.collect::<Result<_, _>>()?;
    let (shared_phase, begun) = (SharedPhase::default(), Instant::now());
    let (measured, written, received) = std::thread::scope(|scope| {
        let (sender, results) = channel();
        for watch in watches {
            let sender = sender.clone();
            // Ignore a send error, because the channel closes early only if the load has already
            // failed.
            scope.spawn(move || drop(sender.send(listen(watch, begun))));
        }
        drop(sender);
        let writes = scope.spawn(|| write(&writer.cache(), config, &shared_phase, begun));
        let measured = shared_phase.run(config, progress);
        let written = writes.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let ended = writer.cache().put(LAST, "").wait();
        let wait = if ended.is_ok() { DELIVERY_MAX } else { Duration::ZERO };
        let mut received = gather(&results, wait);
        // Closing the clients stops the watchers that still wait. The checker reports the changes
        // that they missed.
        clients.into_iter().for_each(Client::close);
        received.extend(results.iter());
        (ended.map_err(LoadError::from).and(measured), written, received)
    });
    writer.close();
    let mut report = judge(&written, &received);
    report.record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    Ok(report)
}

/// Collects the watchers' results. Stops when all watchers have finished, or when no result arrives
/// for `wait`.
fn gather(results: &Receiver<Received>, wait: Duration) -> Vec<Received> {
    let mut received = Vec::new();
    loop {
        match results.recv_timeout(wait) {
            Ok(it) => received.push(it),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return received,
        }
    }
}

fn listen(watch: Watch, begun: Instant) -> Received {
    let mut received = Received::default();
    for change in watch {
        match change {
            Ok(change) if change.key == LAST.as_bytes() => break,
            Ok(change) => received.changes.push((change.number, since(begun))),
            Err(error) => received.errors.push(error),
        }
    }
    received
}

fn write(
    cache: &Cache,
    config: &LoadConfig,
    shared_phase: &SharedPhase,
    begun: Instant,
) -> Vec<TimedWrite> {
    let put = |number: usize| {
        let key = format!("{PREFIX}{}", number % config.keys);
        cache.put(key, vec![7; config.payload_bytes]).send()
    };
    let mut all = Vec::new();
    let mut done = |(begun_ns, was_measuring, put): (u64, bool, Pending<u64>)| {
        let version = put.wait();
        all.push(TimedWrite { begun: begun_ns, answered: since(begun), was_measuring, version });
    };
    let Some(rate) = config.rate else {
        for number in (0..).take_while(|_| !shared_phase.is_over()) {
            let at = since(begun);
            done((at, shared_phase.is_measuring(), put(number)));
        }
        return all;
    };
    let (sent, open) = sync_channel(PIPELINE_DEPTH);
    std::thread::scope(|scope| {
        let first = since(begun);
        scope.spawn(move || {
            for number in (0..).take_while(|_| !shared_phase.is_over()) {
                let at = first + (number as f64 * 1e9 / rate) as u64;
                std::thread::sleep(Duration::from_nanos(at.saturating_sub(since(begun))));
                let write = (at, shared_phase.is_measuring(), put(number));
                sent.send(write).expect("whoever waits for them does so to the end");
            }
        });
        open.iter().for_each(&mut done);
    });
    all
}

/// Compares the changes that each watcher received with the writes.
fn judge(written: &[TimedWrite], received: &[Received]) -> LoadReport {
    let (mut record, mut violations) = (Record::default(), Violations::default());
    let measured = written.iter().filter(|write| write.was_measuring);
    record.begin(measured.clone().map(|write| write.begun).min().unwrap_or(0));
    for write in measured {
        match &write.version {
            Ok(_) => record.success(Step::Put, write.begun, write.answered),
            Err(error) => record.error(&name_of(error)),
        }
    }
    let known = |write: &TimedWrite| {
        Some((*write.version.as_ref().ok()?, write.begun, write.was_measuring))
    };
    let mut known: Vec<(u64, u64, bool)> = written.iter().filter_map(known).collect();
    known.sort_unstable();
    let versions: Vec<u64> = known.iter().map(|write| write.0).collect();
    let unsure = written.len() - known.len();
    for watcher in received {
        watcher.errors.iter().for_each(|error| record.error(&name_of(error)));
        let mut check = ChangeCheck::new(&versions, unsure);
        for (number, at) in &watcher.changes {
            match check.received(*number) {
                Ok(Some(write)) if known[write].2 => {
                    record.span(Span::Notified, known[write].1, *at)
                }
                Ok(_) => {}
                Err(violation) => violations.take(Err(violation)),
            }
        }
        violations.take(check.ended());
    }
    LoadReport { record, violations, ..LoadReport::default() }
}
