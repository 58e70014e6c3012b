//! Watchers are told what a writer writes: how soon, and whether all of it is told once.
//!
//! Each watcher is a client of its own. The writer writes lines in turn: one after the other, or so many a second. Its last line is
//! of a key that says so, and whoever is told of it is done.

use super::super::record::Record;
use super::{Course, TOGETHER, connect, name_of, since};
use super::{Listener, LoadConfig, LoadError, LoadReport};
use crate::checks::{ChangeCheck, Violations};
use crate::cluster::Servers;
use crate::scenario::{Span, Step};
use client::lines::Watch;
use client::{Cache, Client, Error, Pending};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel, sync_channel};
use std::time::{Duration, Instant};

/// What all watched lines begin with. Its tag puts them in one shard.
const PREFIX: &str = "{watch}/";
/// The last line that is written.
const LAST: &str = "{watch}/last";
/// How long the last changes may be on their way.
const TOLD_MAX: Duration = Duration::from_secs(10);

/// A write, and when.
struct Wrote {
    /// When it began, or was to begin, in nanoseconds.
    begun: u64,
    answered: u64,
    was_measuring: bool,
    version: Result<u64, Error>,
}

/// What a watcher was told.
#[derive(Default)]
struct Heard {
    /// The number of each change, and when it was told, in nanoseconds.
    changes: Vec<(u64, u64)>,
    errors: Vec<Error>,
}

/// Runs it.
pub(super) fn run(
    config: &LoadConfig,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let mut clients = connect(config, servers, config.connections + 1)?;
    let writer = clients.pop().expect("there is the writer");
    let watches = clients.iter().map(|client| client.cache().watch(PREFIX).wait());
    let watches: Vec<Watch> = watches.collect::<Result<_, _>>()?;
    let (course, begun) = (Course::default(), Instant::now());
    let (measured, written, heard) = std::thread::scope(|scope| {
        let (tell, told) = channel();
        for watch in watches {
            let tell = tell.clone();
            // Nobody listens any more only when the load has failed.
            scope.spawn(move || drop(tell.send(listen(watch, begun))));
        }
        drop(tell);
        let writes = scope.spawn(|| write(&writer.cache(), config, &course, begun));
        let measured = course.run(config, progress);
        let written = writes.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let ended = writer.cache().put(LAST, "").wait();
        let wait = if ended.is_ok() { TOLD_MAX } else { Duration::ZERO };
        let mut heard = gather(&told, wait);
        // That ends whoever still waits. What is missing is found by the check.
        clients.into_iter().for_each(Client::close);
        heard.extend(told.iter());
        (ended.map_err(LoadError::from).and(measured), written, heard)
    });
    writer.close();
    let mut report = judge(&written, &heard);
    report.record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    Ok(report)
}

/// What watchers heard, until all are done or none was for so long.
fn gather(told: &Receiver<Heard>, wait: Duration) -> Vec<Heard> {
    let mut heard = Vec::new();
    loop {
        match told.recv_timeout(wait) {
            Ok(it) => heard.push(it),
            Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return heard,
        }
    }
}

fn listen(watch: Watch, begun: Instant) -> Heard {
    let mut heard = Heard::default();
    for change in watch {
        match change {
            Ok(change) if change.key == LAST.as_bytes() => break,
            Ok(change) => heard.changes.push((change.number, since(begun))),
            Err(error) => heard.errors.push(error),
        }
    }
    heard
}

fn write(cache: &Cache, config: &LoadConfig, course: &Course, begun: Instant) -> Vec<Wrote> {
    let put = |number: usize| {
        let key = format!("{PREFIX}{}", number % config.keys);
        cache.put(key, vec![7; config.payload_bytes]).send()
    };
    let mut all = Vec::new();
    let mut done = |(begun_ns, was_measuring, put): (u64, bool, Pending<u64>)| {
        let version = put.wait();
        all.push(Wrote { begun: begun_ns, answered: since(begun), was_measuring, version });
    };
    let Some(rate) = config.rate else {
        for number in (0..).take_while(|_| !course.is_over()) {
            let at = since(begun);
            done((at, course.is_measuring(), put(number)));
        }
        return all;
    };
    let (sent, open) = sync_channel(TOGETHER);
    std::thread::scope(|scope| {
        let first = since(begun);
        scope.spawn(move || {
            for number in (0..).take_while(|_| !course.is_over()) {
                let at = first + (number as f64 * 1e9 / rate) as u64;
                std::thread::sleep(Duration::from_nanos(at.saturating_sub(since(begun))));
                let write = (at, course.is_measuring(), put(number));
                sent.send(write).expect("whoever waits for them does so to the end");
            }
        });
        open.iter().for_each(&mut done);
    });
    all
}

/// Compares what each watcher was told with what was written.
fn judge(written: &[Wrote], heard: &[Heard]) -> LoadReport {
    let (mut record, mut violations) = (Record::default(), Violations::default());
    let measured = written.iter().filter(|write| write.was_measuring);
    record.begin(measured.clone().map(|write| write.begun).min().unwrap_or(0));
    for write in measured {
        match &write.version {
            Ok(_) => record.success(Step::Put, write.begun, write.answered),
            Err(error) => record.error(&name_of(error)),
        }
    }
    let known =
        |write: &Wrote| Some((*write.version.as_ref().ok()?, write.begun, write.was_measuring));
    let mut known: Vec<(u64, u64, bool)> = written.iter().filter_map(known).collect();
    known.sort_unstable();
    let versions: Vec<u64> = known.iter().map(|write| write.0).collect();
    let unsure = written.len() - known.len();
    for watcher in heard {
        watcher.errors.iter().for_each(|error| record.error(&name_of(error)));
        let mut check = ChangeCheck::new(&versions, unsure);
        for (number, at) in &watcher.changes {
            match check.told(*number) {
                Ok(Some(write)) if known[write].2 => record.span(Span::Told, known[write].1, *at),
                Ok(_) => {}
                Err(violation) => violations.take(Err(violation)),
            }
        }
        violations.take(check.ended());
    }
    LoadReport { record, violations, ..LoadReport::default() }
}
