//! Turns a backup of one cluster's state machine into the state of a new cluster.
//!
//! Whatever the old cluster issued after the backup is unknown here, and nothing in the new cluster may be mistaken for it.
//!
//! - The counter of fences, versions and ids is raised past anything that can have been issued: above the Unix time in
//!   microseconds, and above its value at the backup plus one for each microsecond since.
//! - Every session ends. Its locks are released, its waiters leave, and its calls are forgotten and refused. Its messages in flight
//!   become ready again, with their positions and delivery counts, and without a recorded failure.
//! - Cross-shard messages are dropped, and their numbers restart in all shards. Each shard was backed up at a different moment, so
//!   senders and receivers may disagree about what was written and what was delivered.
//! - Cache entries and queued messages stay. A TTL continues from where it was at the backup.

use crate::machine::{Corrupt, Machine, MachineConfig, Turn};
use crate::mutant::{self, Mutant};
use alloc::vec::Vec;

/// How far above the highest number that can have been issued the counter goes on.
pub const TOKENS_SKIPPED: u64 = 1 << 32;

/// No counter begins above this: the id of a message has 56 bits.
const TOKENS_BEGUN_MAX: u64 = 1 << 55;

/// When a backup was taken and when it is used: Unix time in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Times {
    /// When it was begun.
    pub taken_us: u64,
    /// Now.
    pub now_us: u64,
}

impl Times {
    /// Above what a counter can have issued until now that stood at `issued` when the backup was taken. A clock that
    /// went back counts for nothing: the later of the two is now. `None`: no counter stands so high.
    fn above(self, issued: u64) -> Option<u64> {
        let now_us = self.now_us.max(self.taken_us);
        let since = issued.checked_add(now_us - self.taken_us)?;
        since.max(now_us).checked_add(TOKENS_SKIPPED).filter(|above| *above < TOKENS_BEGUN_MAX)
    }
}

impl Machine {
    /// The machine that wrote these bytes, unchanged, so that a recovery can inspect its messages.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn of_survivor(config: MachineConfig, bytes: &[u8]) -> Result<Machine, Corrupt> {
        Machine::restore_from(config, config, bytes)
    }

    /// The machine that wrote these bytes when it was made with `origin`, for another cluster: made with `config`,
    /// without sessions, and with a counter above all that was issued.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn reborn(
        origin: MachineConfig,
        config: MachineConfig,
        times: Times,
        bytes: &[u8],
    ) -> Result<Machine, Corrupt> {
        let mut machine = Machine::restore_from(origin, config, bytes)?;
        machine.mails.clear();
        let mut wakes = Vec::new();
        let now = machine.ledger.clock();
        machine.end_sessions(&mut Turn { now, steps: u32::MAX, taken: 0, wakes: &mut wakes });
        let issued = machine.ledger.issued();
        machine.ledger.skip_to(goes_on_above(issued, times).ok_or(Corrupt::Malformed)?);
        machine.queues.reconcile_topics(&mut machine.ledger);
        assert!(machine.ledger.living() == 0, "no session is left");
        assert!(!machine.ledger.has_unfinished(), "all was given back");
        assert!(!machine.ledger.has_waiters() && machine.locks.is_free(), "nobody holds anything");
        Ok(machine)
    }
}

/// No number comes again that was issued before the backup, or can have been issued since.
fn goes_on_above(issued: u64, times: Times) -> Option<u64> {
    if mutant::on(Mutant::NumbersComeAgain) { Some(issued) } else { times.above(issued) }
}
