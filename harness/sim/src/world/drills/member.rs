//! An engine on an instantaneous disk, with one client connection, for the drills.

use crate::world::disk::{Disk, Progress};

use engine::effects::{Effects, FileJob, PageJob, SnapshotRead};
use engine::engine::{Engine, EngineConfig, Input};
use engine::ids::{ConnId, GroupId, NodeId};
use engine::time::Time;
use engine::wal::Write;
use std::collections::BTreeMap;
use std::mem::take;
use wire::header::PROTOCOL_MAX;

use wire::{Header, Request};

pub(super) const CONN: ConnId = ConnId { index: 0, generation: 1 };

/// An engine, which may be down.
pub(super) struct Member {
    pub(super) config: EngineConfig,
    pub(super) disk: Disk,
    pub(super) engine: Option<Engine>,
    pub(super) effects: Effects,
    /// The stored conflicts, each with its leader.
    conflicts: BTreeMap<GroupId, NodeId>,
    /// The number of snapshots that were set aside.
    pub(super) set_aside: u32,
    /// True if the node is partitioned from all others.
    pub(super) is_cut_off: bool,
    /// True while no disk operation completes.
    pub(super) is_disk_hung: bool,
    /// The WAL write that waits for the disk.
    write: Option<Write>,
    /// The time of the node's next crash.
    pub(super) crash_at: Time,
    pub(super) start_at: Time,
}

impl Member {
    pub(super) fn new(config: EngineConfig, seed: u64) -> Member {
        Member {
            disk: Disk::new(seed, config.segment_bytes),
            config,
            engine: None,
            effects: Effects::default(),
            conflicts: BTreeMap::new(),
            set_aside: 0,
            is_cut_off: false,
            is_disk_hung: false,
            write: None,
            crash_at: Time::MAX,
            start_at: Time::ZERO,
        }
    }

    /// Starts the engine from its disk, and connects the client. No write is torn, because none
    /// spans a step.
    pub(super) fn open(&mut self, now: Time) -> Result<(), String> {
        self.config.seed += 1 << 8;
        (self.start_at, self.effects) = (Time::MAX, Effects::default());
        let opened = self.disk.open(self.config.clone(), now, &mut self.effects);
        self.disk.remove_unreferenced(self.engine.insert(opened.map_err(|why| why.to_string())?));
        for (group, leader) in self.conflicts.clone() {
            self.on(now, Input::Conflict { group, leader });
        }
        self.on(now, Input::Opened { conn: CONN, request: 0, version: PROTOCOL_MAX });
        Ok(())
    }

    pub(super) fn request(&mut self, now: Time, shard: u32, id: u64, request: &Request<'_>) {
        let (header, mut body) =
            (Header { shard, ..Header::new(request.facts().kind(), id) }, Vec::new());
        request.encode(&mut body);
        self.on(now, Input::Frame { conn: CONN, header, body: &body });
    }

    pub(super) fn on(&mut self, now: Time, input: Input<'_>) {
        if let Some(engine) = &mut self.engine {
            engine.on(now, input, &mut self.effects);
        }
    }

    /// Starts a snapshot of a group.
    pub(super) fn make_snapshot(&mut self, group: GroupId) {
        self.engine.as_mut().expect("the node is up").make_snapshot(group);
    }

    /// Runs loop iterations until no disk operation is pending.
    pub(super) fn turn(&mut self, now: Time) {
        self.on(now, Input::Tick);
        while let Some(engine) = &mut self.engine {
            engine.end_turn(now, &mut self.effects);
            if engine.has_work() {
                engine.work(now, engine::machine::Slice::WHOLE, &mut self.effects);
            }

            self.write = self.write.or(self.effects.write.take());
            if self.is_disk_hung || !self.use_disk(now) {
                break;
            }
        }
    }

    /// Performs the engine's disk operations. Returns false if there were none.
    fn use_disk(&mut self, now: Time) -> bool {
        let (write, effects) = (self.write.take(), &mut self.effects);
        let (segments, saves) = (take(&mut effects.segments), take(&mut effects.saves));
        let (drops, jobs) = (take(&mut effects.drops), take(&mut effects.pages));
        let is_busy = write.is_some() || segments.len() + saves.len() + jobs.len() > 0;
        if let (Some(write), Some(engine)) = (write, &self.engine) {
            self.disk.begin_write(write, engine.in_flight());
            while self.disk.finish_write(engine.in_flight()) == Progress::HighWater {}
            self.on(now, Input::Synced { position: write.position });
        }
        self.effects.surplus_segments.drain(..).for_each(|slot| self.disk.begin_segment(slot));
        for slot in segments {
            self.disk.begin_segment(slot);
            self.disk.finish_segment(slot);
            self.on(now, Input::SegmentReady { slot });
        }
        drops.into_iter().for_each(|(group, index)| self.disk.drop_snapshot(group, index));
        for part in saves {
            let (group, index, last) = (part.group, part.index, part.last);
            self.disk.write_snapshot(part);
            if last {
                self.disk.finish_snapshot(group, index);
                self.on(now, Input::SnapshotSaved { group, index });
            }
        }

        take(&mut self.effects.reads).into_iter().for_each(|read| self.read_snapshot(now, read));
        jobs.into_iter().for_each(|job| self.do_page_job(now, job));
        take(&mut self.effects.files).into_iter().for_each(|job| self.do_file_job(job));
        is_busy
    }

    fn read_snapshot(&mut self, now: Time, read: SnapshotRead) {
        match read {
            SnapshotRead::Whole(group, index) => {
                let file = self.disk.snapshot(group, index).expect("the snapshot exists").to_vec();
                self.on(now, Input::SnapshotRead { group, piece: &file });
                self.on(now, Input::SnapshotRead { group, piece: &[] });
            }
            SnapshotRead::Piece(read) => {
                let file = self.disk.snapshot(read.group, read.piece.index);
                let bytes = file.map(|file| file[read.piece.range()].to_vec());
                self.on(now, Input::PieceRead { read: &read, bytes: bytes.as_deref() });
            }
        }
    }

    fn do_file_job(&mut self, job: FileJob) {
        match job {
            FileJob::SaveConflict { group, leader: Some(leader) } => {
                self.conflicts.insert(group, leader);
            }
            FileJob::SaveConflict { group, leader: None } => _ = self.conflicts.remove(&group),
            FileJob::SetAside { group, index } => {
                self.disk.drop_snapshot(group, index);
                self.set_aside += 1;
            }
            FileJob::Check(_) => unreachable!("without a wall clock, nothing is scrubbed"),
        }
    }

    fn do_page_job(&mut self, now: Time, job: PageJob) {
        let files = &mut self.disk.pages.files;
        match job {
            PageJob::Save { group, page, file } => {
                files.insert((group, page), file);
                self.on(now, Input::PageSaved { group, page });
            }
            PageJob::Load { group, page } => {
                let file = files.get(&(group, page)).cloned().unwrap_or_default();
                self.on(now, Input::PageLoaded { group, page, file: Some(&file) });
            }
            PageJob::Remove { group, page } | PageJob::SetAside { group, page } => {
                files.remove(&(group, page));
            }
        }
    }
}
