//! The page files that store message bodies. They are slow, their disk may be full, and on one node reads sometimes fail.
//!
//! - Each page that a recorded snapshot refers to, and that is still in use, is on that node's disk.
//! - At the end of the run, no file remains for a page that is not in use.
//!
//! Permanent damage loses messages by design, which the other checkers forbid, so it is tested separately
//! ([`super::page_damage`]).

use super::World;
use super::events::{Event, Incoming};
use crate::Options;
use crate::layout::{EngineId, FOUNDERS};
use crate::workload::topics;
use engine::effects::PageJob;
use engine::engine::{PageFile, QueueBudget};
use engine::ids::GroupId;
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, VecDeque};
use wire::random::Random;

/// On the node that reads badly, one read of so many fails, and one has a bit flipped.
const FAILS_ONE_IN: u32 = 10;
/// One job of so many is slow.
const SLOW_ONE_IN: u32 = 16;
/// The longest that the others take, in microseconds.
const QUICK_MICROS_MAX: u64 = 1_000;

/// The pages on one disk.
#[derive(Default)]
pub(super) struct Pages {
    pub(super) files: BTreeMap<(GroupId, u64), Vec<u8>>,
    /// What is to be saved or removed, in order.
    jobs: VecDeque<PageJob>,
    /// When the last of those is done.
    busy_until: Option<Time>,
}

/// How pages fare in one seed.
pub(super) struct Paging {
    pub(super) memory: QueueBudget,
    slow_micros_max: u64,
    reads_badly: u32,
    chance: Random,
}

impl Paging {
    pub(super) fn new(options: &Options) -> Paging {
        let mut chance = Random::new(options.seed ^ 0x7061_6765_7300_0000);
        let mut memory = QueueBudget::AMPLE;
        if topics::are_used(options) {
            memory.pages_bytes = [0, 2 << 10, 8 << 10, 24 << 10][chance.usize(..4)];
            match chance.u32(..6) {
                0 => memory.rows_bytes = [16 << 10, 48 << 10][chance.usize(..2)],
                1 => memory.disk_bytes = [4 << 10, 12 << 10][chance.usize(..2)],
                _ => {}
            }
        }
        let slow_micros_max = [2_000, 40_000, 300_000][chance.usize(..3)];
        Paging { memory, slow_micros_max, reads_badly: chance.u32(..FOUNDERS), chance }
    }
}

impl Pages {
    /// What a node finds when it starts.
    pub(super) fn found(&self) -> Vec<PageFile> {
        let files = self.files.iter();
        files
            .map(|(&(group, page), file)| PageFile { group, page, bytes: file.len() as u32 })
            .collect()
    }

    /// The power fails: some of the first jobs were done.
    pub(super) fn crash(&mut self, chance: &mut Random) {
        while !self.jobs.is_empty() && chance.bool() {
            self.finish();
        }
        self.jobs.clear();
        self.busy_until = None;
    }

    /// Does the first job, and gives what the engine is to be told.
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
    pub(super) fn begin_page_job(&mut self, seat: EngineId, job: PageJob) {
        let (now, life) = (self.now, self.nodes[seat.node as usize].life);
        let is_slow = self.paging.chance.u32(..SLOW_ONE_IN) == 0 && self.is_faulty();
        let most = if is_slow { self.paging.slow_micros_max } else { QUICK_MICROS_MAX };
        let takes = Duration::from_micros(self.paging.chance.u64(20..most));
        if let PageJob::Load { group, page } = job {
            return self.plan(takes, Event::PageRead { seat, life, group, page });
        }
        let pages = &mut self.seat_mut(seat).disk.pages;
        let done = pages.busy_until.unwrap_or(now).max(now + takes);
        pages.busy_until = Some(done);
        pages.jobs.push_back(job);
        self.plan(done.since(now), Event::PageWritten { seat, life });
    }

    pub(super) fn on_page_written(&mut self, at: EngineId, life: u64) {
        let saves = matches!(self.seat(at).disk.pages.jobs.front(), Some(PageJob::Save { .. }));
        if self.nodes[at.node as usize].life == life
            && (!saves || self.has_space(at.node))
            && let Some(saved) = self.seat_mut(at).disk.pages.finish()
        {
            self.clients.history.cells.add("page", "saved");
            self.deliver(at, saved);
        }
    }

    pub(super) fn read_page(&mut self, at: EngineId, life: u64, group: GroupId, page: u64) {
        let mut file = self.seat(at).disk.pages.files.get(&(group, page)).cloned();
        let may_fail = self.is_faulty() && at.node == self.paging.reads_badly;
        let chance = &mut self.paging.chance;
        let how = match (chance.u32(..FAILS_ONE_IN), &mut file) {
            (0, file) if may_fail => {
                *file = None;
                "unreadable"
            }
            (1, Some(bytes)) if may_fail => {
                let at = chance.usize(..bytes.len());
                bytes[at] ^= 1 << chance.u32(..8);
                "damaged"
            }
            _ => "read",
        };
        self.clients.history.cells.add("page", how);
        self.arrive(at, life, Incoming::PageLoaded(group, page, file));
    }

    /// The pages of a group that are in use, each with the index that sealed it.
    fn pages_of(&self, group: GroupId) -> Option<&BTreeMap<u64, engine::ids::Index>> {
        Some(&self.watch.models.get(group.shard()? as usize)?.judge.as_ref()?.pages)
    }

    /// Holds that an engine has the pages of its snapshots.
    pub(super) fn check_pages(&self, at: EngineId) -> Result<(), String> {
        let files = &self.seat(at).disk.pages.files;
        for shard in self.engine(at).into_iter().flat_map(|engine| engine.shards()) {
            let (group, index, node) = (shard.group(), shard.snapshot_index(), at.node + 1);
            // Before its cut, a child uses its parent's pages.
            let used =
                self.pages_of(group).or(self.pages_of(self.watch.splits.source(group, index)));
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

    /// A file that is still there, of a page that is not in use. One may be: nobody drains the fuzzer's queues.
    pub(super) fn page_left(&self) -> Option<String> {
        self.engines().find_map(|(at, _)| {
            let is_spent = |(group, page): &&(GroupId, u64)| {
                self.pages_of(*group).is_none_or(|used| !used.contains_key(page))
            };
            let (group, page) = self.seat(at).disk.pages.files.keys().find(is_spent)?;
            Some(format!("\n  group {group}: node {} keeps page {page}", at.node + 1))
        })
    }
}
