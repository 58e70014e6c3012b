//! A process that has a near cache and trusts it. It is a process, so that it can be stopped with all its threads.
//!
//! Its threads read a few lines again and again, mostly from memory, and judge each read by what all processes know
//! ([`Board`]). They read in bursts and rest in between: the nodes need the CPUs.
//!
//! One more thread owns lines for a while ([`owner`]).
//!
//! It says the first broken promises on its standard output, a line each. The board is its standard input.

use super::owner;
use crate::checks::{RisingCheck, UNASKED, VIOLATIONS_KEPT_MAX, Violation};
use crate::cluster::Servers;
use crate::cluster::launch::end_with;
use client::{Config, Error, NearCache};
use node::bench::shared_memory::SharedNumbers;
use rustix::process::Signal;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The hidden command of `tercet-bench` that reads lines.
pub const READ: &str = "__read";
/// Lines that are read and written.
pub const LINES: usize = 8;

/// Threads of an agent. Each has lines of its own, so that a shard without a leader holds up few others.
const READERS: usize = 4;
/// Reads of a thread in a millisecond, on average: all agents together take a twentieth of a CPU for them. What it missed while no
/// node answered it makes up for.
const READS_A_MS: u64 = 40;
/// Reads at a time, at most, and how long a thread rests then.
const BURST_MAX: u64 = 2_000;
const REST: Duration = Duration::from_millis(5);
/// How long a read may take, and how long to wait when no node answers.
const DEADLINE: Duration = Duration::from_secs(2);
const RETRY_EVERY: Duration = Duration::from_millis(50);
/// What an agent may keep: more than all lines.
const COPIES_BYTES: usize = 1 << 20;

/// Numbers of the board: those of the lines, the owned ones last, and those behind them.
const OF_LINES: usize = 2 * (LINES + owner::LINES);
const COUNTS: usize = 7;

/// What all processes of a run know together.
pub struct Board(SharedNumbers);

/// What agents did.
#[derive(Clone, Copy, Default, Debug)]
pub struct Reads {
    /// Reads that were judged.
    pub all: u64,
    /// Those that were answered from memory.
    pub from_memory: u64,
    /// Those that were older than what was known before they began.
    pub stale: u64,
    /// Those of what nobody had asked for.
    pub unasked: u64,
    /// Those of what their agent had written in its memory alone.
    pub modified: u64,
    /// Those that found a line gone with its owner.
    pub lost: u64,
    /// Those that found a line as its last owner had left it.
    pub taken_over: u64,
}

impl Board {
    /// One on which nothing stands.
    ///
    /// # Errors
    /// As of [`SharedNumbers::new`].
    pub fn new() -> io::Result<Board> {
        SharedNumbers::new(OF_LINES + COUNTS).map(Board)
    }

    /// That of another process.
    fn open(file: File) -> io::Result<Board> {
        let numbers = SharedNumbers::open(file)?;
        match numbers.len() == OF_LINES + COUNTS {
            true => Ok(Board(numbers)),
            false => Err(io::Error::other("the board is of another version of this program")),
        }
    }

    /// What another process opens it by.
    ///
    /// # Errors
    /// As of [`SharedNumbers::file`].
    pub fn file(&self) -> io::Result<File> {
        self.0.file()
    }

    /// What is known of the lines.
    pub fn lines(&self) -> RisingCheck<'_> {
        RisingCheck::new(&self.0[..OF_LINES])
    }

    fn counts(&self) -> &[AtomicU64] {
        &self.0[OF_LINES..]
    }

    /// An agent has read.
    pub fn add(&self, reads: Reads) {
        let Reads { all, from_memory, stale, unasked, modified, lost, taken_over } = reads;
        for (count, more) in
            self.counts().iter().zip([all, from_memory, stale, unasked, modified, lost, taken_over])
        {
            count.fetch_add(more, Ordering::Relaxed);
        }
    }

    /// A read broke a promise. The first ones are said.
    pub fn tell(&self, violation: &Violation) {
        let unasked = u64::from(violation.rule == UNASKED);
        self.add(Reads { unasked, stale: 1 - unasked, ..Reads::default() });
        let seen = self.reads();
        if seen.stale + seen.unasked <= VIOLATIONS_KEPT_MAX as u64 {
            println!("{violation}");
        }
    }

    /// What all agents did so far.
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

/// The key of a line.
pub fn key(line: usize) -> String {
    format!("chaos/near/{line}")
}

/// The number that a line has.
pub fn number(value: &[u8]) -> u64 {
    u64::from_le_bytes(value.try_into().expect("its writer writes eight bytes"))
}

/// Reads lines until it is ended: `PARENT`, with the cluster in [`Servers::VARIABLE`]. Comes back only when it can't begin.
///
/// # Errors
/// When the parent is gone, an argument is missing, or the standard input is no board.
pub fn read_lines(arguments: &[String]) -> io::Result<()> {
    let [parent] = arguments else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "too few arguments"));
    };
    end_with(parent, Signal::KILL)?;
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
            // The nodes may all be down right now.
            Err(_) => sleep(RETRY_EVERY),
        }
    }
}

fn read(near: &NearCache, board: &Board, reader: usize) {
    let lines: Vec<(usize, String)> =
        (reader..LINES).step_by(READERS).map(|line| (line, key(line))).collect();
    let (begun, mut done) = (Instant::now(), 0);
    loop {
        let owed = (begun.elapsed().as_millis() as u64 * READS_A_MS).saturating_sub(done);
        let (reads, broken) = burst(near, board.lines(), &lines, owed.min(BURST_MAX));
        board.add(reads);
        done += reads.all;
        if let Ok(Some(violation)) = &broken {
            board.tell(violation);
        }
        sleep(if broken.is_ok() { REST } else { RETRY_EVERY });
    }
}

/// Reads so often, or until an answer came from the cluster, since others wait there, or a promise was broken.
fn burst(
    near: &NearCache,
    check: RisingCheck<'_>,
    lines: &[(usize, String)],
    reads_max: u64,
) -> (Reads, Result<Option<Violation>, Error>) {
    let mut reads = Reads::default();
    for (line, key) in lines.iter().cycle().take(reads_max as usize) {
        let floor = check.floor(*line);
        let copy = near.copy(key);
        let from_memory = copy.is_some();
        let found = match copy {
            Some(copy) => Some(copy),
            None => match near.get(key) {
                Ok(found) => found,
                Err(error) => return (reads, Err(error)),
            },
        };
        let number = found.map_or(0, |line| number(&line.value));
        reads.all += 1;
        reads.from_memory += u64::from(from_memory);
        if let Err(violation) = check.read(*line, floor, number) {
            return (reads, Ok(Some(violation)));
        }
        if !from_memory {
            break;
        }
    }
    (reads, Ok(None))
}
