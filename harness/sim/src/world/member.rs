//! An engine on an instantaneous disk, with one client connection, for the small clusters that run in fixed steps.

use super::disk::{Disk, Progress};
use engine::effects::SnapshotRead;
use engine::effects::{Effects, PageJob};
use engine::engine::{Engine, EngineConfig, Input};
use engine::ids::ConnId;
use engine::time::Time;
use std::mem::take;
use wire::header::PROTOCOL_MAX;
use wire::limits::PEER_FRAME_BYTES_MAX;
use wire::{Header, Request};

pub(super) const CONN: ConnId = ConnId { index: 0, generation: 1 };

/// An engine, which may be down.
pub(super) struct Member {
    pub(super) config: EngineConfig,
    pub(super) disk: Disk,
    pub(super) engine: Option<Engine>,
    pub(super) effects: Effects,
    /// True once a replica has read its snapshot again.
    pub(super) has_reloaded: bool,
    /// True once a follower was sent a piece of a snapshot file.
    pub(super) has_streamed: bool,
    /// True if the node is partitioned from all others.
    pub(super) is_cut_off: bool,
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
            has_reloaded: false,
            has_streamed: false,
            is_cut_off: false,
            crash_at: Time::MAX,
            start_at: Time::ZERO,
        }
    }

    /// Starts the engine from its disk, and connects the client. No write is torn, because none spans a step.
    pub(super) fn open(&mut self, now: Time) -> Result<(), String> {
        (self.start_at, self.effects) = (Time::MAX, Effects::default());
        let opened = self.disk.open(self.config.clone(), now, &mut self.effects);
        self.disk.remove_unreferenced(self.engine.insert(opened.map_err(|why| why.to_string())?));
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

    /// Runs loop iterations until no disk operation is pending.
    pub(super) fn turn(&mut self, now: Time) {
        self.on(now, Input::Tick);
        while let Some(engine) = &mut self.engine {
            engine.end_turn(now, &mut self.effects);
            if engine.has_work() {
                engine.work(now, engine::machine::Slice::WHOLE, &mut self.effects);
            }
            if !self.use_disk(now) {
                break;
            }
        }
    }

    /// Performs the engine's disk operations. Returns false if there were none.
    fn use_disk(&mut self, now: Time) -> bool {
        let (write, effects) = (self.effects.write.take(), &mut self.effects);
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
        is_busy
    }

    fn read_snapshot(&mut self, now: Time, read: SnapshotRead) {
        match read {
            SnapshotRead::Whole(group, index) => {
                let file = self.disk.snapshot(group, index).expect("the snapshot exists").to_vec();
                file.chunks(16 << 10)
                    .chain([&[][..]])
                    .for_each(|piece| self.on(now, Input::SnapshotRead { group, piece }));
                self.has_reloaded = true;
            }
            SnapshotRead::Piece(read) => {
                // Every fifth file is unreadable.
                let file = self
                    .disk
                    .snapshot(read.group, read.piece.index)
                    .filter(|_| !read.piece.index.0.is_multiple_of(5));
                let bytes = file.map(|it| it[read.piece.range()].to_vec());
                self.has_streamed |= bytes.is_some();
                self.on(now, Input::PieceRead { read: &read, bytes: bytes.as_deref() });
            }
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

/// Splits an engine's output into the header and body of each frame.
pub(super) fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (Header, &[u8])> {
    std::iter::from_fn(move || {
        let frame = wire::split(bytes, PEER_FRAME_BYTES_MAX).expect("an engine sends frames")?;
        bytes = &bytes[frame.used..];
        Some((frame.header, frame.body))
    })
}
