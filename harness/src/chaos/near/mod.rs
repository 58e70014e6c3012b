//! Near caches under faults, and the writers of their keys.
//!
//! # How it works
//!
//! 1. One thread per key writes increasing numbers through an ordinary client.
//! 2. Processes with near caches ([`reader`]) read the keys. No read may return less
//!    than the highest number that was acknowledged or read before it began
//!    ([`RisingCheck`](crate::checks::RisingCheck)).
//! 3. Each process in turn is paused (SIGSTOP) for longer than its lease, while the writes
//!    continue. Every fourth time, it is killed and replaced instead.
//!
//! A write with an unknown outcome may still be applied later. So every write is conditional on the
//! version, which is read again after a failure. A delayed write therefore cannot overwrite a later
//! one.

pub mod owner;
pub mod reader;

use self::reader::{Board, READ, key};
use super::ChaosError;
use crate::cluster::Servers;
use crate::cluster::launch::sibling_program;
use crate::report::grouped;
use client::Client;
use client::namespaces::{NearCacheMode, Policy};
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

/// The number of reader processes.
const READERS: usize = 3;
/// The range of time for which a reader process is paused, in milliseconds. Every pause outlasts
/// the near cache's read lease of 500 ms. Long pauses also outlast the lease on the write-back keys
/// that the process owns.
const STOPPED_MS: std::ops::RangeInclusive<u64> = 550..=2_500;
/// The interval between pauses of the reader processes.
const PAUSE_INTERVAL: Duration = Duration::from_secs(2);
/// One in this many times, a reader process is killed instead of paused.
const KILLED_EACH: usize = 4;
/// The interval between writes of a key, in milliseconds. It is long enough for most reads to be
/// cache hits.
const WRITE_EVERY_MS: std::ops::RangeInclusive<u64> = 10..=200;
/// The pause after a failed read.
const RETRY_EVERY: Duration = Duration::from_millis(50);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The results of the near-cache workload in a chaos run.
#[derive(Clone, Debug, Default, Serialize)]
pub struct NearReport {
    /// The number of reads that were checked.
    pub reads: u64,
    /// The number of reads that a near cache answered from memory.
    pub reads_from_memory: u64,
    /// The number of reads that returned a stale value.
    pub reads_stale: u64,
    /// The number of reads of a value whose write was never attempted.
    pub reads_unasked: u64,
    /// The number of reads of a value that the key's owner had not written back yet.
    pub reads_modified: u64,
    /// The number of reads that found a write-back key missing, because its owner failed before
    /// writing it back.
    pub reads_lost: u64,
    /// The number of reads that found a write-back key with the value that its previous owner had
    /// written.
    pub reads_taken_over: u64,
    /// The number of acknowledged writes.
    pub writes: u64,
    /// The highest write latency, in milliseconds. It includes the effects of node faults.
    pub write_ms_max: f64,
    /// The number of times that a reader was paused for longer than its leases.
    pub stops: u64,
    /// The number of times that a reader was killed.
    pub kills: u64,
    /// Descriptions of the first violations that were found.
    pub violations: Vec<String>,
    /// Other reasons to fail the run.
    pub failures: Vec<String>,
}

impl NearReport {
    /// Returns the number of reads that returned a stale value, or a value that was never written.
    pub fn violations_total(&self) -> u64 {
        self.reads_stale + self.reads_unasked
    }

    /// Formats the report's summary for the terminal.
    pub fn lines(&self) -> String {
        let mut text = format!(
            "near caches: {} reads checked, {} of them from memory: {} stale, {} of what nobody wrote; {} writes, the longest took \
             {:.2} s; readers were stopped {} times and killed {} times",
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
            "\nowned keys: {} writes stayed in memory; {} reads found a key as its owner left it, {} found it gone with its owner",
            grouped(self.reads_modified as f64),
            self.reads_taken_over,
            self.reads_lost
        );
        for violation in &self.violations {
            text += &format!("\nVIOLATION {violation}");
        }
        text
    }

    /// Returns the reasons to fail the run: `failures`, and a message for each expected event that
    /// never happened.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = self.failures.clone();
        for (what, count) in [
            ("read from memory", self.reads_from_memory),
            ("write", self.writes),
            ("write in an owner's memory", self.reads_modified),
            ("key that was taken over", self.reads_taken_over),
        ] {
            if count == 0 {
                missing.push(format!("near caches: there was no {what} at all"));
            }
        }
        missing
    }
}

/// The reader processes and the writer threads, which are stopped on drop.
pub struct NearCaches {
    board: Arc<Board>,
    shared: Arc<Shared>,
    /// The file to which the readers print violations.
    log: PathBuf,
    writers: Vec<JoinHandle<()>>,
    /// The thread that owns the reader processes, and pauses or kills them in turn.
    attacker: Option<JoinHandle<io::Result<()>>>,
}

/// The stop flag and the counters that all threads share.
#[derive(Default)]
struct Shared {
    /// Set to stop all threads.
    over: AtomicBool,
    stops: AtomicU64,
    kills: AtomicU64,
    writes: AtomicU64,
    write_ns_max: AtomicU64,
}

impl Shared {
    fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    fn wait(&self, length: Duration) {
        let until = Instant::now() + length;
        while Instant::now() < until && !self.is_over() {
            sleep(POLL_INTERVAL.min(length));
        }
    }
}

impl NearCaches {
    /// Starts the readers and writers. The readers' output goes to a file in `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if `tercet-bench` is not found or the processes cannot be started.
    pub fn start(servers: &Servers, dir: &Path) -> Result<NearCaches, ChaosError> {
        let failed =
            |why| ChaosError::Tool { what: "starting processes with near caches".into(), why };
        let program = sibling_program("tercet-bench")
            .ok_or_else(|| failed(io::Error::other("no tercet-bench beside this program")))?;
        let client = servers.config().name("near-writer").connect();
        let client = client.map_err(|why| failed(io::Error::other(why)))?;
        let policy = Policy { sharing: NearCacheMode::WriteBack, ..Policy::DEFAULT };
        let set = client.cache().namespaces().set(owner::NAMESPACE, policy).wait();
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
        let mut readers = Readers(Vec::new());
        for _ in 0..READERS {
            readers.0.push(start().map_err(failed)?);
        }
        let shared = Arc::<Shared>::default();
        let write = |index| {
            let (client, board, shared) = (client.clone(), Arc::clone(&board), Arc::clone(&shared));
            std::thread::spawn(move || write(&client, &board, index, &shared))
        };
        let writers = (0..reader::KEYS).map(write).collect();
        let attacked = Arc::clone(&shared);
        let attacker = std::thread::spawn(move || attack(readers, &start, &attacked));
        Ok(NearCaches { board, shared, log, writers, attacker: Some(attacker) })
    }

    /// Stops the readers and writers, and returns the results.
    pub fn end(mut self) -> NearReport {
        let failed = self.stop().map(|why| format!("near caches: {why}"));
        let (reads, shared) = (self.board.reads(), &self.shared);
        let output = fs::read_to_string(&self.log).unwrap_or_default();
        NearReport {
            reads: reads.all,
            reads_from_memory: reads.from_memory,
            reads_stale: reads.stale,
            reads_unasked: reads.unasked,
            reads_modified: reads.modified,
            reads_lost: reads.lost,
            reads_taken_over: reads.taken_over,
            writes: shared.writes.load(Ordering::Relaxed),
            write_ms_max: shared.write_ns_max.load(Ordering::Relaxed) as f64 / 1e6,
            stops: shared.stops.load(Ordering::Relaxed),
            kills: shared.kills.load(Ordering::Relaxed),
            violations: output.lines().map(String::from).collect(),
            failures: failed.into_iter().collect(),
        }
    }

    /// Stops all threads. If the thread that pauses the readers failed, returns its error.
    fn stop(&mut self) -> Option<io::Error> {
        self.shared.over.store(true, Ordering::Relaxed);
        for writer in self.writers.drain(..) {
            // Ignore a panic of the thread, which has already printed it.
            let _ = writer.join();
        }
        let attacked = self.attacker.take()?.join();
        attacked
            .unwrap_or_else(|_| {
                Err(io::Error::other("the thread that stops and kills readers panicked"))
            })
            .err()
    }
}

impl Drop for NearCaches {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The reader processes, which are killed on drop.
struct Readers(Vec<Child>);

impl Drop for Readers {
    fn drop(&mut self) {
        for child in &mut self.0 {
            // Ignore errors, because the process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Pauses or kills each reader in turn, until the run ends.
fn attack(
    mut readers: Readers,
    start: &dyn Fn() -> io::Result<Child>,
    shared: &Shared,
) -> io::Result<()> {
    let mut random = Random::new(1);
    for round in 1.. {
        shared.wait(PAUSE_INTERVAL);
        if shared.is_over() {
            break;
        }
        let reader = &mut readers.0[round % READERS];
        if let Some(status) = reader.try_wait()? {
            return Err(io::Error::other(format!("a reader ended by itself: {status}")));
        }
        if round % KILLED_EACH == 0 {
            reader.kill()?;
            reader.wait()?;
            *reader = start()?;
            shared.kills.fetch_add(1, Ordering::Relaxed);
            continue;
        }
        let pid = Pid::from_child(reader);
        kill_process(pid, Signal::STOP)?;
        shared.stops.fetch_add(1, Ordering::Relaxed);
        shared.wait(Duration::from_millis(random.u64(STOPPED_MS)));
        kill_process(pid, Signal::CONT)?;
    }
    Ok(())
}

/// Writes increasing numbers to a key, until the run ends.
fn write(client: &Client, board: &Board, index: usize, shared: &Shared) {
    let (check, key) = (board.checker(), key(index));
    let mut random = Random::new(index as u64);
    let mut version = None;
    while !shared.is_over() {
        let number = check.begin_write(index);
        let put = client.cache().put(&key, number.to_le_bytes());
        let begun = Instant::now();
        let put = match version {
            Some(version) => put.if_version(version),
            None => put.if_absent(),
        };
        if let Ok(written) = put.wait() {
            check.confirm(index, number);
            let took = begun.elapsed().as_nanos() as u64;
            shared.write_ns_max.fetch_max(took, Ordering::Relaxed);
            shared.writes.fetch_add(1, Ordering::Relaxed);
            version = Some(written);
        } else {
            version = read_version(client, &key, shared);
        }
        shared.wait(Duration::from_millis(random.u64(WRITE_EVERY_MS)));
    }
}

/// Reads the version of a key, retrying until a node answers.
fn read_version(client: &Client, key: &str, shared: &Shared) -> Option<u64> {
    while !shared.is_over() {
        match client.cache().get(key).wait() {
            Ok(found) => return found.map(|entry| entry.version),
            Err(_) => sleep(RETRY_EVERY),
        }
    }
    None
}
