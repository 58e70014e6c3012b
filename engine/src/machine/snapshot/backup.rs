//! Turns a backup of one cluster's state machine into the state of a new cluster.
//!
//! The old cluster may have issued more fences, versions and ids after the backup, and clients may
//! still have them. The new cluster must never issue the same numbers again.
//!
//! - The counter of fences, versions and ids is raised past anything that can have been issued:
//!   above the Unix time in microseconds, and above its value at the backup plus one for each
//!   microsecond since.
//! - Every session ends. Its locks are released, its waiters leave, and its calls are forgotten and
//!   refused. Its messages in flight become ready again, with their positions and delivery counts,
//!   and without a recorded failure.
//! - Cross-shard messages are dropped, and their numbers restart in all shards. Each shard was
//!   backed up at a different moment, so senders and receivers may disagree about what was written
//!   and what was delivered.
//! - Staged writes are applied if they were committed, and otherwise dropped.
//! - Cache entries and queued messages stay. A TTL continues from where it was at the backup.

use crate::machine::{ApplyContext, Corrupt, Machine, MachineConfig};
use alloc::vec::Vec;

/// The safety margin by which a restored token counter exceeds the highest token that the old
/// cluster can have issued. It is also far more than one WAL batch can issue.
pub const TOKENS_SKIPPED: u64 = 1 << 32;

/// The maximum value to which a token counter skips. It leaves headroom in the 56 bits of a message
/// id.
pub(in crate::machine) const TOKENS_BEGUN_MAX: u64 = 1 << 55;

/// The times of a backup and of its restore, as Unix time in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Times {
    /// The time at which the backup started.
    pub taken_us: u64,
    /// The time of the restore.
    pub now_us: u64,
}

impl Times {
    /// Returns a number above every token that the old cluster can have issued by now. `issued` is
    /// that cluster's token counter at the backup. If the current time is earlier than the
    /// backup's, the backup's time is used instead. Returns `None` if the result is too large.
    fn above(self, issued: u64) -> Option<u64> {
        let now_us = self.now_us.max(self.taken_us);
        let since = issued.checked_add(now_us - self.taken_us)?;
        since.max(now_us).checked_add(TOKENS_SKIPPED).filter(|above| *above < TOKENS_BEGUN_MAX)
    }
}

impl Machine {
    /// Loads a snapshot unchanged, so that a recovery can inspect its messages.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn of_survivor(config: MachineConfig, bytes: &[u8]) -> Result<Machine, Corrupt> {
        Machine::restore_from(config, config, bytes)
    }

    /// Loads a snapshot that was written with the configuration `origin` into a new cluster with
    /// `config`. All sessions end, and the token counter is raised above every token that the old
    /// cluster can have issued.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn from_backup(
        origin: MachineConfig,
        config: MachineConfig,
        times: Times,
        bytes: &[u8],
    ) -> Result<Machine, Corrupt> {
        Machine::restore_from(origin, config, bytes)?.into_new_cluster(times)
    }

    /// Does the work of [`Machine::from_backup`] on a state that is already loaded.
    pub(crate) fn into_new_cluster(self, times: Times) -> Result<Machine, Corrupt> {
        let mut machine = self;

        // The shards were backed up at different moments, so their cross-shard messages are void.
        machine.outbox.clear();

        // Waiting calls were made to the old cluster, so their answers (`wakes`) are dropped.
        let mut wakes = Vec::new();
        let now = machine.registry.clock();
        machine.end_sessions(&mut ApplyContext::unlimited(now, &mut wakes));

        // Skip the tokens that the old cluster may have issued since the backup, so none repeats.
        let issued = machine.registry.issued();
        let above_old_tokens = times.above(issued).ok_or(Corrupt::Malformed)?;
        machine.registry.skip_to(above_old_tokens);

        // Finish or drop the staged writes, and make the partitions of each topic agree again.
        machine.cache.finish_or_drop_holds(&mut machine.registry);
        machine.queues.reconcile_topics(&mut machine.registry);

        assert!(machine.registry.live_count() == 0, "no session is left");
        assert!(!machine.registry.has_unfinished(), "all was given back");
        assert!(
            !machine.registry.has_waiters() && machine.locks.is_free(),
            "nobody holds anything"
        );
        Ok(machine)
    }
}
