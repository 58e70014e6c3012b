//! One line is written of which every agent has a copy: how long the write takes, and how long it takes until all have read it.
//!
//! Each agent is a near cache with a directory entry and a thread of its own. Some of them share a client, and so its connections:
//! a thousand clients would have five thousand threads.

use super::super::record::Record;
use super::{Course, connect, since};
use super::{Listener, LoadConfig, LoadError, LoadReport};
use crate::checks::{SeenCheck, Violations};
use crate::cluster::Servers;
use crate::scenario::{Span, Step};
use client::{Cache, Client, Error, NearCache};
use std::time::{Duration, Instant};

/// Agents that share a client.
const AGENTS_A_CLIENT: usize = 64;
/// What the copy of an agent may take beside its value, in bytes. A thousand near caches of a megabyte take minutes to drop: each looks for
/// every slot at every thread of the process.
const COPY_BYTES: usize = 4 << 10;
/// How long it may take until every agent has a copy.
const COPIED_MAX: Duration = Duration::from_secs(20);
/// Between two tries to get a copy for those who were given none.
const TRY_EVERY: Duration = Duration::from_millis(1);
const LINE: &str = "invalidation";

/// Runs it.
pub(super) fn run(
    config: &LoadConfig,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let clients = connect(config, servers, 1 + config.connections.div_ceil(AGENTS_A_CLIENT))?;
    let (writer, readers) = clients.split_first().expect("there is the writer");
    let near = |client: &Client| client.near_cache(COPY_BYTES + config.payload_bytes);
    let agents = readers.iter().cycle().take(config.connections).map(near);
    let agents: Vec<NearCache> = agents.collect::<Result<_, Error>>()?;
    let (course, value) = (Course::default(), vec![7; config.payload_bytes]);
    let (rounds, measured) = std::thread::scope(|scope| {
        let rounds = scope.spawn(|| {
            let outcome = rounds(&writer.cache(), &agents, &value, &course);
            course.end();
            outcome
        });
        let measured = course.run(config, progress);
        (rounds.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), measured)
    });
    drop(agents);
    clients.into_iter().for_each(Client::close);
    let (mut record, violations) = rounds?;
    record.measured_ns = u64::try_from(measured?.as_nanos()).unwrap_or(u64::MAX);
    Ok(LoadReport { record, violations, ..LoadReport::default() })
}

/// Writes the line again and again, each time once all have a copy.
fn rounds(
    cache: &Cache,
    agents: &[NearCache],
    value: &[u8],
    course: &Course,
) -> Result<(Record, Violations), LoadError> {
    let (mut record, mut violations) = (Record::default(), Violations::default());
    let (begun, seen) = (Instant::now(), SeenCheck::new(1));
    let mut was_measuring = false;
    violations.take(seen.wrote(0, 0, cache.put(LINE, value).wait()?));
    while !course.is_over() {
        copy_to_all(agents)?;
        let (is_measuring, floor, asked) = (course.is_measuring(), seen.floor(0), since(begun));
        let written = cache.put(LINE, value).wait()?;
        let answered = since(begun);
        violations.take(seen.wrote(0, floor, written));
        // All ask at once, and whoever still had a copy would read it.
        let had: Vec<_> = agents.iter().map(|agent| agent.copy(LINE)).collect();
        let reads: Vec<_> = agents.iter().map(|agent| agent.fetch(LINE)).collect();
        let read = reads.into_iter().map(client::Pending::wait).collect::<Result<Vec<_>, _>>()?;
        let all_read = since(begun);
        had.into_iter().flatten().for_each(|line| {
            violations.take(seen.saw(0, written, line.version));
        });
        for line in read {
            let verdict = line.map_or_else(
                || seen.missing(0, written),
                |line| seen.saw(0, written, line.version),
            );
            violations.take(verdict);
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

/// Has every agent read the line until it has a copy.
fn copy_to_all(agents: &[NearCache]) -> Result<(), LoadError> {
    let begun = Instant::now();
    loop {
        let without = agents.iter().filter(|agent| agent.copy(LINE).is_none());
        let reads: Vec<_> = without.map(|agent| agent.fetch(LINE)).collect();
        if reads.is_empty() {
            return Ok(());
        }
        let without = reads.len();
        reads.into_iter().try_for_each(|read| read.wait().map(drop))?;
        if begun.elapsed() > COPIED_MAX {
            return Err(LoadError::NoCopies { without, agents: agents.len() });
        }
        // What was fetched before there was a lease is no copy.
        if agents.iter().any(|agent| agent.copy(LINE).is_none()) {
            std::thread::sleep(TRY_EVERY);
        }
    }
}
