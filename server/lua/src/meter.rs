//! Accounting of a Lua script's running time, and of the memory that the script uses outside the
//! Lua heap.

use std::cell::Cell;
use std::time::{Duration, Instant};

use mlua::{Error, LuaString, Result};
use resp::Reply;

use crate::Limits;

/// The number of work steps between time-limit checks. A step is about the cost of examining one
/// byte.
const STEPS_PER_CHECK: usize = 16_384;

/// The number of work steps charged for reading or creating one Lua value.
pub const VALUE_STEPS: usize = 64;

/// The resource limit that a script exceeded.
#[derive(Clone, Copy)]
pub enum Exceeded {
    Time,
    Memory,
}

/// Tracks the time and memory that the current script run uses. Once a limit is exceeded every
/// check fails, so a script cannot catch the error and continue.
pub struct Meter {
    limits: Limits,
    started: Cell<Instant>,
    steps: Cell<usize>,
    bytes: Cell<usize>,
    exceeded: Cell<Option<Exceeded>>,
}

impl Meter {
    pub fn new(limits: Limits) -> Meter {
        Meter {
            limits,
            started: Cell::new(Instant::now()),
            steps: Cell::new(0),
            bytes: Cell::new(0),
            exceeded: Cell::new(None),
        }
    }

    /// Starts a run, and returns its deadline.
    pub fn start(&self) -> Instant {
        self.started.set(Instant::now());
        self.bytes.set(0);
        self.started.get() + self.limits.time
    }

    /// Moves the deadline of the run by the time for which it has waited, and returns it.
    pub fn postpone(&self, waited: Duration) -> Instant {
        self.started.update(|started| started + waited);
        self.started.get() + self.limits.time
    }

    /// Marks the script as aborted for exceeding `limit`, and returns the error that unwinds it.
    pub fn abort(&self, limit: Exceeded) -> Error {
        self.exceeded.set(self.exceeded.get().or(Some(limit)));
        Error::runtime("the script exceeded a limit")
    }

    pub fn exceeded(&self) -> Option<Exceeded> {
        self.exceeded.get()
    }

    pub fn is_aborted(&self) -> bool {
        self.exceeded.get().is_some()
    }

    /// Returns the error reply for a script that exceeded its time or memory limit, or `None` if it
    /// exceeded neither.
    pub fn abort_reply(&self) -> Option<Reply> {
        let limit = match self.exceeded.get()? {
            Exceeded::Time => format!("time limit of {} ms", self.limits.time.as_millis()),
            Exceeded::Memory => format!("memory limit of {} bytes", self.limits.memory_bytes),
        };
        Some(Reply::error(format!("ERR Script exceeded the {limit}; its writes were discarded")))
    }

    /// Reads the clock, and fails if any limit is exceeded.
    pub fn check(&self) -> Result<()> {
        if self.is_aborted() || self.started.get().elapsed() > self.limits.time {
            return Err(self.abort(Exceeded::Time));
        }
        Ok(())
    }

    /// Counts `steps` of work done in Rust, and checks the time limit every `STEPS_PER_CHECK`
    /// steps. Library functions must call it, because Lua's instruction hook does not run inside
    /// them.
    pub fn tick(&self, steps: usize) -> Result<()> {
        let total = self.steps.get().saturating_add(steps);
        if total < STEPS_PER_CHECK {
            self.steps.set(total);
            return Ok(());
        }
        self.steps.set(0);
        self.check()
    }

    /// Charges `bytes` that are about to be allocated against the memory limit, and aborts the run
    /// if they exceed it. Each byte also counts as one step of work.
    pub fn charge(&self, bytes: usize) -> Result<()> {
        let total = self.bytes.get().saturating_add(bytes);
        if total > self.limits.memory_bytes {
            return Err(self.abort(Exceeded::Memory));
        }
        self.tick(bytes)?;
        self.bytes.set(total);
        Ok(())
    }
}

/// A growing byte string that counts against the memory limit until it is dropped.
pub struct Buffer<'a> {
    meter: &'a Meter,
    bytes: Vec<u8>,
}

impl<'a> Buffer<'a> {
    pub fn new(meter: &'a Meter) -> Buffer<'a> {
        Buffer { meter, bytes: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.meter.charge(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    /// Appends `count` copies of `bytes`. The time depends on the total size and not on `count`, so
    /// repeating an empty string is instant.
    pub fn repeat(&mut self, bytes: &[u8], count: usize) -> Result<()> {
        let (start, total) = (self.len(), bytes.len().saturating_mul(count));
        self.meter.charge(total)?;
        self.bytes.reserve(total);
        self.bytes.extend_from_slice(&bytes[..bytes.len().min(total)]);
        while self.len() < start + total {
            let done = self.len() - start;
            self.bytes.extend_from_within(start..start + done.min(total - done));
        }
        Ok(())
    }

    pub fn finish(self, lua: &mlua::Lua) -> Result<LuaString> {
        lua.create_string(&self.bytes)
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.meter.bytes.set(self.meter.bytes.get().saturating_sub(self.bytes.len()));
    }
}
