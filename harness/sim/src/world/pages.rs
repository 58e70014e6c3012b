//! Simulates the page files that store message bodies. Their I/O can be slow, their disk may be
//! full, and on one node reads sometimes fail. Two invariants are checked:
//!
//! - Each page that a recorded snapshot refers to, and that is still in use, is on that node's
//!   disk.
//! - At the end of the run, no file remains for a page that is not in use.
//!
//! Permanent damage loses messages by design, which the other checkers forbid, so it is tested
//! separately (`drills/pages.rs`).

use super::World;
use super::events::{Event, Incoming};
use super::hosts::tight_budget;
use crate::layout::{EngineId, INITIAL_MEMBERS, Layout};
use crate::{Feature, Options};
use engine::effects::PageJob;
use engine::engine::{PageFile, PageFiles, QueueBudget};
use engine::ids::GroupId;
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, VecDeque};
use wire::random::Random;

/// On the node with an unreliable disk, one in this many reads fails, and about as many return a
/// flipped bit.
const FAILS_ONE_IN: u32 = 10;
/// On average, one in this many disk operations on queue pages is slow.
const SLOW_ONE_IN: u32 = 16;
/// The longest duration of a normal (not slowed) disk operation on a queue page, in microseconds.
const QUICK_MICROS_MAX: u64 = 1_000;

/// The queue page files on one simulated disk.
#[derive(Clone, Default)]
pub(super) struct Pages {
    pub(super) files: BTreeMap<(GroupId, u64), Vec<u8>>,
    /// The pending saves and removals, in order.
    jobs: VecDeque<PageJob>,
    /// The completion time of the last pending job.
    busy_until: Option<Time>,
}

/// The queue budgets of one simulation run, and the faults that it injects into page files.
pub(super) struct Paging {
    pub(super) memory: QueueBudget,
    slow_micros_max: u64,
    reads_badly: u32,
    rng: Random,
}

impl Paging {
    pub(super) fn new(options: &Options, layout: Layout) -> Paging {
        let mut rng = Random::new(options.seed ^ 0x7061_6765_7300_0000);
        let mut memory = QueueBudget::AMPLE;
        if options.has(Feature::Tight) {
            let disk_bytes = tight_budget(layout);
            memory = QueueBudget {
                rows_bytes: disk_bytes / 3 * 2,
                pages_bytes: disk_bytes / 6,
                disk_bytes,
            };
        } else if options.has(Feature::Topics) {
            memory.pages_bytes = [0, 2 << 10, 8 << 10, 24 << 10][rng.usize(..4)];
            match rng.u32(..6) {
                0 => memory.rows_bytes = [16 << 10, 48 << 10][rng.usize(..2)],
                1 => memory.disk_bytes = [4 << 10, 12 << 10][rng.usize(..2)],
                _ => {}
            }
        }
        let slow_micros_max = [2_000, 40_000, 300_000][rng.usize(..3)];
        Paging { memory, slow_micros_max, reads_badly: rng.u32(..INITIAL_MEMBERS), rng }
    }
}

/// The page files of an engine that opens. Half of the operations fail.
pub(super) struct Opening<'a> {
    pages: &'a mut Pages,
    rng: Random,
}

impl PageFiles for Opening<'_> {
    fn load(&mut self, group: GroupId, page: u64) -> Option<Vec<u8>> {
        self.pages.files.get(&(group, page)).filter(|_| self.rng.bool()).cloned()
    }

    fn save(&mut self, group: GroupId, page: u64, file: Vec<u8>) -> bool {
        self.rng.bool().then(|| self.pages.files.insert((group, page), file)).is_some()
    }

    fn remove(&mut self, group: GroupId, page: u64) -> bool {
        self.rng.bool().then(|| self.pages.files.remove(&(group, page))).is_some()
    }
}

impl Pages {
    pub(super) fn while_opening(&mut self, seed: u64) -> Opening<'_> {
        Opening { pages: self, rng: Random::new(seed) }
    }

    /// The page files that a node finds at startup.
    pub(super) fn found(&self) -> Vec<PageFile> {
        let files = self.files.iter();
        files
            .map(|(&(group, page), file)| PageFile { group, page, bytes: file.len() as u32 })
            .collect()
    }

    /// Simulates a power failure: a random prefix of the pending jobs completes.
    pub(super) fn crash(&mut self, rng: &mut Random) {
        while !self.jobs.is_empty() && rng.bool() {
            self.finish();
        }
        self.jobs.clear();
        self.busy_until = None;
    }

    /// Completes the oldest job. Returns the input for the engine, if there is one.
    fn finish(&mut self) -> Option<Incoming> {
        match self.jobs.pop_front()? {
            PageJob::Save { group, page, file } => {
                self.files.insert((group, page), file);
                Some(Incoming::PageSaved(group, page))
            }
            PageJob::Remove { group, page } | PageJob::SetAside { group, page } => {
                self.files.remove(&(group, page)).and(None)
            }
            PageJob::Load { .. } => unreachable!("a read waits for nothing"),
        }
    }
}

impl World {
    pub(super) fn begin_page_job(&mut self, engine_id: EngineId, job: PageJob) {
        let (now, incarnation) = (self.now, self.nodes[engine_id.node as usize].incarnation);
        let is_slow = self.paging.rng.u32(..SLOW_ONE_IN) == 0 && self.is_faulty();
        let most = if is_slow { self.paging.slow_micros_max } else { QUICK_MICROS_MAX };
        let takes = Duration::from_micros(self.paging.rng.u64(20..most));
        if let PageJob::Load { group, page } = job {
            return self.schedule(takes, Event::PageRead { engine_id, incarnation, group, page });
        }
        let pages = &mut self.slot_mut(engine_id).disk.pages;
        let done = pages.busy_until.unwrap_or(now).max(now + takes);
        pages.busy_until = Some(done);
        pages.jobs.push_back(job);
        self.schedule(done.since(now), Event::PageWritten { engine_id, incarnation });
    }

    pub(super) fn on_page_written(&mut self, at: EngineId, incarnation: u64) {
        let saves = matches!(self.slot(at).disk.pages.jobs.front(), Some(PageJob::Save { .. }));
        if self.nodes[at.node as usize].incarnation == incarnation
            && (!saves || self.has_space(at.node))
            && let Some(saved) = self.slot_mut(at).disk.pages.finish()
        {
            self.cells.add("page", "saved");
            self.deliver(at, saved);
        }
    }

    pub(super) fn read_page(&mut self, at: EngineId, incarnation: u64, group: GroupId, page: u64) {
        let mut file = self.slot(at).disk.pages.files.get(&(group, page)).cloned();
        let may_fail = self.is_faulty() && at.node == self.paging.reads_badly;
        let rng = &mut self.paging.rng;
        let how = match (rng.u32(..FAILS_ONE_IN), &mut file) {
            (0, file) if may_fail => {
                *file = None;
                "unreadable"
            }
            (1, Some(bytes)) if may_fail => {
                let at = rng.usize(..bytes.len());
                bytes[at] ^= 1 << rng.u32(..8);
                "damaged"
            }
            _ => "read",
        };
        self.cells.add("page", how);
        self.arrive(at, incarnation, Incoming::PageLoaded(group, page, file));
    }

    /// Returns a group's pages that are in use, each with the index of the log entry that sealed
    /// it.
    fn pages_of(&self, group: GroupId) -> Option<&BTreeMap<u64, engine::ids::Index>> {
        Some(&self.invariants.models.get(group.shard()? as usize)?.topics.pages)
    }

    /// Checks that an engine has the page files that its snapshots refer to.
    pub(super) fn check_pages(&self, at: EngineId) -> Result<(), String> {
        let files = &self.slot(at).disk.pages.files;
        for shard in self.engine(at).into_iter().flat_map(|engine| engine.shards()) {
            let (group, index, node) = (shard.group(), shard.snapshot_index(), at.node + 1);
            // Until its split takes effect, a child shard uses its parent's pages. So fall back to
            // the parent's pages in use.
            let used =
                self.pages_of(group).or(self.pages_of(self.invariants.splits.source(group, index)));
            for (page, sealed) in used.into_iter().flatten() {
                if *sealed <= index && !files.contains_key(&(group, *page)) {
                    return Err(format!(
                        "group {group}: node {node} lacks page {page} of its snapshot at {index}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Describes a leftover file of an unused page, if any. Files of pages that are still in use
    /// may remain at the end of a run, because nobody drains the fuzzer's queues.
    pub(super) fn page_left(&self) -> Option<String> {
        self.engines().find_map(|(at, _)| {
            let is_spent = |(group, page): &&(GroupId, u64)| {
                self.pages_of(*group).is_none_or(|used| !used.contains_key(page))
            };
            let (group, page) = self.slot(at).disk.pages.files.keys().find(is_spent)?;
            Some(format!("\n  group {group}: node {} keeps page {page}", at.node + 1))
        })
    }
}
