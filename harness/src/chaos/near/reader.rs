//! A reader process, which checks that its near cache returns no stale value during a chaos run. It
//! is a separate process so that SIGSTOP can pause all its threads.
//!
//! Its threads read a few keys repeatedly, mostly from memory. They check each read against the
//! [`Board`], shared memory that has the range of valid values for each key. They read in bursts,
//! to leave CPU time for the nodes. One more thread takes ownership of write-back keys ([`owner`]).
//!
//! The process gets the file that backs the `Board` as its standard input. It prints the first
//! violations to standard output, one per line.

use super::owner;
use crate::checks::{RisingCheck, UNASKED, VIOLATIONS_KEPT_MAX, Violation};
use crate::cluster::Servers;
use crate::cluster::launch::exit_with_parent;
use client::{Config, Error, NearCache};
use node::bench::shared_memory::SharedNumbers;
use rustix::process::Signal;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The hidden command of `tercet-bench` that runs a reader process.
pub const READ: &str = "__read";
/// The number of keys that are read and written.
pub const KEYS: usize = 8;

/// The number of reading threads per process. A cache miss blocks its thread while the key's shard
/// has no leader. Each thread has its own keys, so the other threads can keep reading meanwhile.
const READERS: usize = 4;
/// A thread's target number of reads per millisecond. After an outage, the thread makes up the
/// missed reads. At this rate, all readers together use about 5 % of a CPU.
const READS_A_MS: u64 = 40;
/// The maximum number of reads in a burst. A pause of `REST` follows each burst.
const BURST_MAX: u64 = 2_000;
const REST: Duration = Duration::from_millis(5);
/// The deadline of a read. `RETRY_EVERY` is the pause before a retry when no node answers.
const DEADLINE: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(50);
/// The capacity of a near cache, which is enough for all keys.
const COPIES_BYTES: usize = 1 << 20;

/// The number of shared-memory cells at the start of a `Board` that belong to `RisingCheck`. Each
/// key has two: the lower and the upper bound of a valid read. The write-back keys have the highest
/// indices. The board's remaining `COUNTS` cells are the counters of `Reads`.
const KEY_CELLS: usize = 2 * (KEYS + owner::KEYS);
const COUNTS: usize = 7;

/// The checker state and counters that all processes of a run share in memory.
pub struct Board(SharedNumbers);

/// The read counts of the reader processes.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reads {
    /// The number of reads that were checked.
    pub all: u64,
    /// The number of reads that a near cache answered from memory.
    pub from_memory: u64,
    /// The number of reads that returned a stale value.
    pub stale: u64,
    /// The number of reads of a value whose write was never attempted.
    pub unasked: u64,
    /// The number of reads of a value that the key's owner had not written back yet.
    pub modified: u64,
    /// The number of reads that found a write-back key missing, because its owner failed before
    /// writing it back.
    pub lost: u64,
    /// The number of reads that found a write-back key with the value that its previous owner had
    /// written.
    pub taken_over: u64,
}

impl Board {
    /// Creates an empty board.
    ///
    /// # Errors
    /// The same as for [`SharedNumbers::new`].
    pub fn new() -> io::Result<Board> {
        SharedNumbers::new(KEY_CELLS + COUNTS).map(Board)
    }

    /// Opens the shared-memory board that another process created.
    fn open(file: File) -> io::Result<Board> {
        let numbers = SharedNumbers::open(file)?;
        match numbers.len() == KEY_CELLS + COUNTS {
            true => Ok(Board(numbers)),
            false => Err(io::Error::other("the board is of another version of this program")),
        }
    }

    /// Returns the file through which another process can open the board.
    ///
    /// # Errors
    /// The same as for [`SharedNumbers::file`].
    pub fn file(&self) -> io::Result<File> {
        self.0.file()
    }

    /// Returns the checker that detects stale reads. Its state is in this board, so all processes
    /// share it.
    pub fn checker(&self) -> RisingCheck<'_> {
        RisingCheck::new(&self.0[..KEY_CELLS])
    }

    fn counts(&self) -> &[AtomicU64] {
        &self.0[KEY_CELLS..]
    }

    /// Adds to the read counts.
    pub fn add(&self, reads: Reads) {
        let Reads { all, from_memory, stale, unasked, modified, lost, taken_over } = reads;
        for (count, more) in
            self.counts().iter().zip([all, from_memory, stale, unasked, modified, lost, taken_over])
        {
            count.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// Counts a violation. Only the first `VIOLATIONS_KEPT_MAX` violations are printed.
    pub fn report(&self, violation: &Violation) {
        let unasked = u64::from(violation.rule == UNASKED);
        self.add(Reads { unasked, stale: 1 - unasked, ..Reads::default() });
        let seen = self.reads();
        if seen.stale + seen.unasked <= VIOLATIONS_KEPT_MAX as u64 {
            println!("{violation}");
        }
    }

    /// Returns the read counts of all processes so far.
    pub fn reads(&self) -> Reads {
        let count = |at: usize| self.counts()[at].load(Ordering::Relaxed);
        Reads {
            all: count(0),
            from_memory: count(1),
            stale: count(2),
            unasked: count(3),
            modified: count(4),
            lost: count(5),
            taken_over: count(6),
        }
    }
}

/// Returns the key with this index.
pub fn key(index: usize) -> String {
    format!("chaos/near/{index}")
}

/// Decodes a cache value as a little-endian `u64`.
pub fn number(value: &[u8]) -> u64 {
    u64::from_le_bytes(value.try_into().expect("its writer writes eight bytes"))
}

/// Reads keys until the process is killed. The only argument is the parent's process id, and
/// [`Servers::VARIABLE`] names the cluster. Returns only if it cannot start.
///
/// # Errors
/// When the parent has exited, an argument is missing, or standard input is not the file of a
/// `Board`.
pub fn read_keys(arguments: &[String]) -> io::Result<()> {
    let [parent] = arguments else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too few arguments"));
    };
    exit_with_parent(parent, Signal::KILL)?;
    let board = &Board::open(File::from(io::stdin().as_fd().try_clone_to_owned()?))?;
    let near = &connect(&Servers::inherited()?);
    std::thread::scope(|scope| {
        for reader in 0..READERS {
            scope.spawn(move || read(near, board, reader));
        }
        owner::write(near, board);
    });
    Ok(())
}

fn connect(servers: &str) -> NearCache {
    let config = Config::new([servers]).deadline(DEADLINE).name("agent");
    loop {
        match config.clone().connect().and_then(|client| client.near_cache(COPIES_BYTES)) {
            Ok(near) => return near,
            // Keep trying, because a fault may have taken all nodes down.
            Err(_) => sleep(RETRY_EVERY),
        }
    }
}

fn read(near: &NearCache, board: &Board, reader: usize) {
    let keys: Vec<(usize, String)> =
        (reader..KEYS).step_by(READERS).map(|index| (index, key(index))).collect();
    let (begun, mut done) = (Instant::now(), 0);
    loop {
        let owed = (begun.elapsed().as_millis() as u64 * READS_A_MS).saturating_sub(done);
        let (reads, broken) = burst(near, board.checker(), &keys, owed.min(BURST_MAX));
        board.add(reads);
        done += reads.all;
        if let Ok(Some(violation)) = &broken {
            board.report(violation);
        }
        sleep(if broken.is_ok() { REST } else { RETRY_EVERY });
    }
}

/// Makes up to `reads_max` reads. Stops early at a violation. Also stops after a near-cache miss,
/// because each miss is a request that loads the cluster.
fn burst(
    near: &NearCache,
    check: RisingCheck<'_>,
    keys: &[(usize, String)],
    reads_max: u64,
) -> (Reads, Result<Option<Violation>, Error>) {
    let mut reads = Reads::default();
    for (index, key) in keys.iter().cycle().take(reads_max as usize) {
        let floor = check.floor(*index);
        let copy = near.get_cached(key);
        let from_memory = copy.is_some();
        let found = match copy {
            Some(copy) => Some(copy),
            None => match near.get(key) {
                Ok(found) => found,
                Err(error) => return (reads, Err(error)),
            },
        };
        let number = found.map_or(0, |entry| number(&entry.value));
        reads.all += 1;
        reads.from_memory += u64::from(from_memory);
        if let Err(violation) = check.read(*index, floor, number) {
            return (reads, Ok(Some(violation)));
        }
        if !from_memory {
            break;
        }
    }
    (reads, Ok(None))
}
