//! Near caches under faults, and those who write what they keep.
//!
//! # How it works
//!
//! 1. A thread for each line writes ever higher numbers to it, by an ordinary client.
//! 2. Processes with near caches ([`agent`](super::agent)) read the lines. Each read is judged: it gives no less than what was known when
//!    it began ([`RisingCheck`](crate::checks::RisingCheck)).
//! 3. In turn such a process is stopped (SIGSTOP) for longer than its lease, while writes go on. Each fourth time it is killed instead,
//!    and another one takes its place.
//!
//! A write whose outcome is not known may still be done later. So each names the version that it replaces, and the next one is
//! written to the version that is read then: only one of both can be done.

use super::ChaosError;
use super::agent::{Board, READ, key};
use crate::cluster::Servers;
use crate::cluster::launch::beside_us;
use crate::report::grouped;
use client::Client;
use client::namespaces::{Policy, Sharing};
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};
use wire::random::Random;

/// Processes with near caches.
const AGENTS: usize = 3;
/// One is stopped for so long, in milliseconds: its leases of 500 ms are over, some just so, and at times those of what it owns.
const STOPPED_MS: std::ops::RangeInclusive<u64> = 550..=2_500;
/// Between two such stops.
const GOING: Duration = Duration::from_secs(2);
/// Each so many times it is killed instead.
const KILLED_EACH: usize = 4;
/// Between two writes of a line, in milliseconds: long enough that it is read from memory, mostly.
const WRITE_EVERY_MS: std::ops::RangeInclusive<u64> = 10..=200;
/// After a read that failed, and between two looks at whether all is over.
const RETRY_EVERY: Duration = Duration::from_millis(50);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// What became of it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NearReport {
    /// Reads that were judged.
    pub reads: u64,
    /// Those that were answered from memory.
    pub reads_from_memory: u64,
    /// Those that were older than what was known before they began.
    pub reads_stale: u64,
    /// Those of what nobody had asked for.
    pub reads_unasked: u64,
    /// Those of what their agent, which owned the line, had written in its memory alone.
    pub reads_modified: u64,
    /// Those that found a line gone with its owner.
    pub reads_lost: u64,
    /// Those that found a line as its last owner had left it.
    pub reads_taken_over: u64,
    /// Writes that were acknowledged.
    pub writes: u64,
    /// The longest that one of them took, in milliseconds: the nodes' faults are in it.
    pub write_ms_max: f64,
    /// How often an agent was stopped for longer than its leases.
    pub stops: u64,
    /// How often one was killed.
    pub kills: u64,
    /// The first broken promises, in words.
    pub violations: Vec<String>,
    /// What else went wrong.
    pub failures: Vec<String>,
}

impl NearReport {
    /// Broken promises.
    pub fn violations_total(&self) -> u64 {
        self.reads_stale + self.reads_unasked
    }

    /// A few lines for people.
    pub fn lines(&self) -> String {
        let mut text = format!(
            "near caches: {} reads checked, {} of them from memory: {} stale, {} of what nobody wrote; {} writes, the longest took \
             {:.2} s; agents were stopped {} times and killed {} times",
            grouped(self.reads as f64),
            grouped(self.reads_from_memory as f64),
            self.reads_stale,
            self.reads_unasked,
            grouped(self.writes as f64),
            self.write_ms_max / 1e3,
            self.stops,
            self.kills
        );
        text += &format!(
            "\nowned lines: {} writes stayed in memory; {} reads found a line as its owner left it, {} found it gone with its owner",
            grouped(self.reads_modified as f64),
            self.reads_taken_over,
            self.reads_lost
        );
        for violation in &self.violations {
            text += &format!("\nVIOLATION {violation}");
        }
        text
    }

    /// What should have happened and did not, in words.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = self.failures.clone();
        for (what, count) in [
            ("read from memory", self.reads_from_memory),
            ("write", self.writes),
            ("write in an owner's memory", self.reads_modified),
            ("line that was taken over", self.reads_taken_over),
        ] {
            if count == 0 {
                missing.push(format!("near caches: there was no {what} at all"));
            }
        }
        missing
    }
}

/// The processes that have near caches, and who writes what they read. Dropping it ends them.
pub struct NearCaches {
    board: Arc<Board>,
    turns: Arc<Deeds>,
    /// Where agents say what promises were broken.
    log: PathBuf,
    writers: Vec<JoinHandle<()>>,
    /// Stops and kills agents in turn, and ends them.
    attacker: Option<JoinHandle<io::Result<()>>>,
}

/// What is done, for all threads.
#[derive(Default)]
struct Deeds {
    /// All is to end.
    over: AtomicBool,
    stops: AtomicU64,
    kills: AtomicU64,
    writes: AtomicU64,
    write_ns_max: AtomicU64,
}

impl Deeds {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn wait(&self, length: Duration) {
        let until = Instant::now() + length;
        while Instant::now() < until && !self.is_over() {
            sleep(LOOK_EVERY.min(length));
        }
    }
}

impl NearCaches {
    /// Starts them. What agents say goes to a file in `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`].
    pub fn start(servers: &Servers, dir: &Path) -> Result<NearCaches, ChaosError> {
        let failed =
            |why| ChaosError::Tool { what: "starting processes with near caches".into(), why };
        let program = beside_us("tercet-bench")
            .ok_or_else(|| failed(io::Error::other("no tercet-bench beside this program")))?;
        let client = servers.config().name("near-writer").connect();
        let client = client.map_err(|why| failed(io::Error::other(why)))?;
        let policy = Policy { sharing: Sharing::WriteBack, ..Policy::DEFAULT };
        let set = client.cache().namespaces().set(super::owner::NAMESPACE, policy).wait();
        set.map_err(|why| failed(io::Error::other(why)))?;
        let (board, log) = (Arc::new(Board::new().map_err(failed)?), dir.join("near.log"));
        let (input, output) = (board.file(), File::create(&log));
        let (input, output) = (input.map_err(failed)?, output.map_err(failed)?);
        let servers = servers.connection_string();
        let start = move || {
            let mut command = Command::new(&program);
            command.args([READ, &std::process::id().to_string()]).env(Servers::VARIABLE, &servers);
            command.stdin(input.try_clone()?).stdout(output.try_clone()?).spawn()
        };
        let mut agents = Agents(Vec::new());
        for _ in 0..AGENTS {
            agents.0.push(start().map_err(failed)?);
        }
        let turns = Arc::<Deeds>::default();
        let write = |line| {
            let (client, board, turns) = (client.clone(), Arc::clone(&board), Arc::clone(&turns));
            std::thread::spawn(move || write(&client, &board, line, &turns))
        };
        let writers = (0..super::agent::LINES).map(write).collect();
        let attacked = Arc::clone(&turns);
        let attacker = std::thread::spawn(move || attack(agents, &start, &attacked));
        Ok(NearCaches { board, turns, log, writers, attacker: Some(attacker) })
    }

    /// Ends them, and says what was seen.
    pub fn end(mut self) -> NearReport {
        let failed = self.stop().map(|why| format!("near caches: {why}"));
        let (reads, turns) = (self.board.reads(), &self.turns);
        let said = fs::read_to_string(&self.log).unwrap_or_default();
        NearReport {
            reads: reads.all,
            reads_from_memory: reads.from_memory,
            reads_stale: reads.stale,
            reads_unasked: reads.unasked,
            reads_modified: reads.modified,
            reads_lost: reads.lost,
            reads_taken_over: reads.taken_over,
            writes: turns.writes.load(Ordering::Relaxed),
            write_ms_max: turns.write_ns_max.load(Ordering::Relaxed) as f64 / 1e6,
            stops: turns.stops.load(Ordering::Relaxed),
            kills: turns.kills.load(Ordering::Relaxed),
            violations: said.lines().map(String::from).collect(),
            failures: failed.into_iter().collect(),
        }
    }

    /// Gives why the agents could not be attacked to the end.
    fn stop(&mut self) -> Option<io::Error> {
        self.turns.over.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            // A panic there was printed there.
            let _ = writer.join();
        }
        let attacked = self.attacker.take()?.join();
        attacked.unwrap_or_else(|_| Err(io::Error::other("who attacks agents panicked"))).err()
    }
}

impl Drop for NearCaches {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Processes that end with this.
struct Agents(Vec<Child>);

impl Drop for Agents {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // One that ended by itself has nothing to hear.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Stops or kills one agent after the other, until all is over.
fn attack(
    mut agents: Agents,
    start: &dyn Fn() -> io::Result<Child>,
    turns: &Deeds,
) -> io::Result<()> {
    let mut chance = Random::new(1);
    for turn in 1.. {
        turns.wait(GOING);
        if turns.is_over() {
            break;
        }
        let agent = &mut agents.0[turn % AGENTS];
        if let Some(status) = agent.try_wait()? {
            return Err(io::Error::other(format!("an agent ended by itself: {status}")));
        }
        if turn % KILLED_EACH == 0 {
            agent.kill()?;
            agent.wait()?;
            *agent = start()?;
            turns.kills.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let pid = Pid::from_child(agent);
        kill_process(pid, Signal::STOP)?;
        turns.stops.fetch_add(1, Ordering::Relaxed);
        turns.wait(Duration::from_millis(chance.u64(STOPPED_MS)));
        kill_process(pid, Signal::CONT)?;
    }
    Ok(())
}

/// Writes ever higher numbers to a line, until all is over.
fn write(client: &Client, board: &Board, line: usize, turns: &Deeds) {
    let (check, key) = (board.lines(), key(line));
    let mut chance = Random::new(line as u64);
    let mut version = None;
    while !turns.is_over() {
        let number = check.ask(line);
        let put = client.cache().put(&key, number.to_le_bytes());
        let begun = Instant::now();
        let put = match version {
            Some(version) => put.if_version(version),
            None => put.if_absent(),
        };
        if let Ok(written) = put.wait() {
            check.know(line, number);
            let took = begun.elapsed().as_nanos() as u64;
            turns.write_ns_max.fetch_max(took, Ordering::Relaxed);
            turns.writes.fetch_add(1, Ordering::Relaxed);
            version = Some(written);
        } else {
            version = look(client, &key, turns);
        }
        turns.wait(Duration::from_millis(chance.u64(WRITE_EVERY_MS)));
    }
}

/// The version of a line, once somebody says it.
fn look(client: &Client, key: &str, turns: &Deeds) -> Option<u64> {
    while !turns.is_over() {
        match client.cache().get(key).wait() {
            Ok(found) => return found.map(|line| line.version),
            Err(_) => sleep(RETRY_EVERY),
        }
    }
    None
}
