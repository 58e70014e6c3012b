//! The memory and disk of the nodes' hosts, in the runs that measure them, and the reads of
//! snapshots by which a node saves memory.

use super::World;
use super::events::{Event, Incoming};
use crate::layout::{EngineId, Layout};
use crate::{Feature, Options, event_log};
use engine::budget::node::{Footprint, Measurement, Room, Shortage};
use engine::effects::SnapshotRead;
use engine::ids::{GroupId, Index};
use engine::time::{Duration, Time};
use wire::random::Random;

/// As in the server, a poll leads to a measurement only if free memory or disk space has moved, or
/// the last one is old.
const POLL_EVERY: Duration = Duration::from_millis(20);
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// The size of a WAL segment in a tight run, in bytes.
pub(super) const TIGHT_SEGMENT_BYTES: u64 = 64 << 10;
/// The budget of a small cluster in a tight run, in bytes.
const TIGHT_BUDGET_MIN: u64 = 384 << 10;
/// The least share of one shard in the budget of a tight run, in bytes. It fits a few of the
/// largest items.
const TIGHT_SHARE_MIN: u64 = 24 << 10;
/// The number of snapshot bytes that are read at a time.
const SNAPSHOT_PIECE: usize = 16 << 10;

/// The memory and the disk size of each node, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Host {
    pub memory: u64,
    pub disk: u64,
}

/// The size of a node's files, in bytes.
pub(super) struct DiskUse {
    /// The WALs and the snapshots.
    pub own: u64,
    /// All files, including the pages of queues.
    pub all: u64,
}

/// The cluster's budget for the cache in a tight run, which is also that for message bodies, in
/// bytes.
pub(super) fn tight_budget(layout: Layout) -> u64 {
    TIGHT_BUDGET_MIN.max(TIGHT_SHARE_MIN * u64::from(layout.target))
}

impl Host {
    /// Draws the host of a run, or returns `None` if the run does not measure its nodes.
    pub(super) fn draw(options: &Options, layout: Layout) -> Option<Host> {
        if !options.has(Feature::Tight) {
            return options.has(Feature::Redis).then_some(Host { memory: 4 << 30, disk: 64 << 30 });
        }

        let roomy = Host::roomy(layout);
        let little_memory = Host { memory: tight_budget(layout) / 6 * 5, ..roomy };
        let little_disk = Host { disk: roomy.disk / 16, ..roomy };
        Random::new(options.seed ^ 0x7469_6768_7400_0000).choice([
            roomy,
            little_memory,
            little_disk,
        ])
    }

    /// A host on which only the budgets of a tight run limit its data.
    pub(super) fn roomy(layout: Layout) -> Host {
        Host { memory: tight_budget(layout) * 11, disk: (16 << 20) * u64::from(layout.engines) }
    }

    /// The most segments to which an engine's WAL may grow in a tight run. All WALs together take a
    /// third of the disk.
    pub(super) fn segments_ceiling(self, layout: Layout) -> u32 {
        (self.disk / 3 / TIGHT_SEGMENT_BYTES / u64::from(layout.engines)).min(12) as u32
    }
}

impl World {
    /// The memory and disk space that a node's engines account for.
    pub(super) fn footprint(&self, node: u32) -> Footprint {
        let engines = self.layout.engine_ids(node).filter_map(|at| self.engine(at));
        engines.fold(Footprint::default(), |sum, engine| sum + engine.footprint())
    }

    pub(super) fn disk_use(&self, node: u32) -> DiskUse {
        let disks = || self.layout.engine_ids(node).map(|at| &self.slot(at).disk);
        let own = disks().map(|disk| disk.allocated_bytes()).sum();
        let pages = disks().flat_map(|disk| disk.pages.files.values());
        DiskUse { own, all: own + pages.map(|file| file.len() as u64).sum::<u64>() }
    }

    /// The size of a group's snapshots and pages on a node.
    pub(super) fn disk_use_of_group(&self, node: u32, group: GroupId) -> u64 {
        self.layout.engine_ids(node).map(|at| self.slot(at).disk.bytes_of_group(group)).sum()
    }

    /// The group, the index and the size of each snapshot on a node.
    pub(super) fn snapshot_files(&self, node: u32) -> Vec<(GroupId, Index, usize)> {
        self.layout.engine_ids(node).flat_map(|at| self.slot(at).disk.snapshot_files()).collect()
    }

    /// The size of a node's state at its last measurement.
    pub(super) fn measured_state(&self, node: u32) -> Option<u64> {
        let (host, _) = self.nodes[node as usize].measured?;
        Some(host.memory - host.memory_free)
    }

    /// True if a node has less than its reserve of disk space, by its last measurement.
    pub(super) fn lacks_disk(&self, node: u32) -> bool {
        let Some((host, _)) = self.nodes[node as usize].measured else { return false };
        Room::assess(host, self.footprint(node), 0, Shortage::NONE).disk_lacking() > 0
    }

    /// Polls every node's memory and disk, and schedules the next poll.
    pub(super) fn poll_hosts(&mut self) {
        self.all().for_each(|node| self.poll_host(node));
        self.schedule(POLL_EVERY, Event::PollHosts);
    }

    /// Gives a node's engines a measurement, if one is due.
    pub(super) fn poll_host(&mut self, node: u32) {
        let Some(Host { memory, disk }) = self.host.filter(|_| self.is_up(node)) else { return };
        let used = self.footprint(node);
        let files = self.disk_use(node);
        let disk_free =
            if self.filled.contains(&node) { 0 } else { disk.saturating_sub(files.all) };
        let memory_free = memory.saturating_sub(used.state());
        let resident = if self.swollen == Some(node) { memory / 8 * 7 } else { 0 };
        let host =
            Measurement { memory, resident, memory_free, disk, disk_free, disk_own: files.own };

        let has_moved = |before: u64, now: u64| before.abs_diff(now) > before / 32;
        let is_outdated = |(last, at): (Measurement, Time)| {
            has_moved(last.memory_free, memory_free)
                || has_moved(last.disk_free, disk_free)
                || last.resident != resident
                || self.now >= at + MEASURE_EVERY
        };
        if !self.nodes[node as usize].measured.is_none_or(is_outdated) {
            return;
        }

        event_log::line(self.now, format_args!("node {} measures {host:?}: {used:?}", node + 1));
        self.nodes[node as usize].measured = Some((host, self.now));
        for at in self.layout.engine_ids(node) {
            self.deliver(at, Incoming::Measured(Box::new((host, used))));
        }
    }

    /// Completes the read of a snapshot file.
    pub(super) fn read_snapshot(&mut self, at: EngineId, incarnation: u64, read: SnapshotRead) {
        if self.nodes[at.node as usize].incarnation != incarnation {
            return;
        }

        let disk = &self.slot(at).disk;
        match read {
            SnapshotRead::Whole(group, index) => {
                let file = disk.snapshot(group, index).expect("the snapshot exists").to_vec();
                for piece in file.chunks(SNAPSHOT_PIECE).chain([&[][..]]) {
                    self.deliver(at, Incoming::SnapshotRead(group, piece.to_vec()));
                }
                self.cells.add("tight", "a reloaded state");
            }
            SnapshotRead::Piece(read) => {
                // Every fifth file is unreadable, and so is a range that a rewritten file lacks.
                let file = disk
                    .snapshot(read.group, read.piece.index)
                    .filter(|_| !read.piece.index.0.is_multiple_of(5));
                let mut bytes =
                    file.and_then(|file| file.get(read.piece.range())).map(<[u8]>::to_vec);
                match (&mut bytes, read.to) {
                    (None, _) => {}
                    (Some(_), Some(_)) => self.cells.add("tight", "a snapshot sent from its file"),
                    // The disk also returns wrong bytes of every seventh file to a backup.
                    (Some(bytes), None) if read.piece.index.0.is_multiple_of(7) => bytes[0] ^= 1,
                    (Some(_), None) => self.cells.add("tight", "a backup read from its file"),
                }
                self.deliver(at, Incoming::PieceRead(Box::new(read), bytes));
            }
        }
    }
}
