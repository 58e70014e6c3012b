//! The state that all data threads share, and the assignment of engines to threads.

use super::counters::Counters;
use super::plan::Plan;
use crate::fatal::{Fatal, Latch};
use crate::mailbox::{AcrossAllowance, Post, ToCore};
use crate::net::links::AddressBook;
use crate::storage::stamps;
use crossbeam::atomic::AtomicCell;
use crossbeam::channel::Sender;
use crossbeam::queue::ArrayQueue;
use engine::budget::node::Footprint;
use engine::timing::Timing;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

/// The state shared by all data threads.
pub(super) struct Common {
    pub plan: Plan,
    pub addresses: AddressBook,
    pub mailboxes: Vec<Post<ToCore>>,
    /// For each data thread, the byte budget for the frames in its mailbox that engines on other
    /// threads have sent.
    pub cross_engine_budgets: Vec<AcrossAllowance>,
    pub counters: Vec<Arc<Counters>>,
    /// Each engine's use of memory and disk space at the last measurement.
    pub footprints: Vec<AtomicCell<Footprint>>,
    /// The memory for the input and output of all threads' clients, in bytes.
    pub buffer_bytes_max: AtomicUsize,
    /// Request timings for the control plane, each with its engine.
    pub timings: ArrayQueue<(u32, Timing)>,
    /// The job queue of the thread that writes each engine's `stamp` file. The file contains clock
    /// readings, from which a restarted engine computes how long it was down.
    pub stamps: Sender<stamps::Job>,
    /// True once [`Common::stop`] was called. This is a flag rather than a message, so that a full
    /// mailbox cannot lose it.
    pub stopping: AtomicBool,
    /// The first fatal error.
    pub first_fatal: Latch,
    /// Set once the data directory is known to be deleted.
    pub lost_files: OnceLock<Fatal>,
}

impl Common {
    /// The sum of all engines' footprints.
    pub fn footprint(&self) -> Footprint {
        self.footprints.iter().fold(Footprint::default(), |sum, it| sum + it.load())
    }

    /// Asks every thread to end.
    pub fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
        for mailbox in &self.mailboxes {
            mailbox.ring();
        }
    }

    /// Records a fatal error and wakes the control plane. This works even if the control plane's
    /// mailbox is full.
    pub fn fail(&self, engine: u32, reason: Fatal) {
        tracing::error!(engine, "{reason}");
        self.first_fatal.set(engine, reason);
        self.plan.to_control.ring();
    }
}

/// The thread that serves an engine.
pub(super) fn thread_of(engine: u32, threads: u32) -> usize {
    (engine % threads) as usize
}
