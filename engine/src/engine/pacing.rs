//! Decides when the WAL is written, and when snapshots start that free its segments.
//!
//! Snapshots race the log for the WAL's remaining space. Once half of that space is used, the WAL
//! may grow only at the rate at which the rest lasts as long as the snapshots have run so far. That
//! rule needs no estimate of the state's size or the disk's speed.
//!
//! The [controller](crate::controller) holds clients' data to that rate. It never sees the other
//! bytes of a WAL write: the padding to a whole page, the entries of other nodes' leaders, and
//! entries without data. For those bytes, the engine pauses before its next WAL write.

use super::Engine;
use crate::budget::log::CatchUp;
use crate::controller::Cause;
use crate::effects::{Effects, Note, PieceRead};
use crate::shard::{Shard, Step};
use crate::time::{Duration, Time};
use crate::wal::journal::JournalId;
use crate::wal::{Pin, Sizing};
use alloc::vec::Vec;

/// The idle time after which an empty WAL batch is written, to prove to recovery that the previous
/// batch was synced.
const MARK_AFTER: Duration = Duration::from_millis(200);
/// The interval at which the WAL's high-water mark is raised. Each time, one batch takes two
/// further syncs.
const RAISE_EVERY: Duration = Duration::from_secs(4);
/// The minimum time between writes to a full WAL, unless they free space. Each write takes at least
/// a page, so frequent session renewals could otherwise use space as fast as snapshots free it, and
/// leave none for clients.
pub(super) const FULL_WRITE_EVERY: Duration = Duration::from_millis(20);
/// The maximum number of snapshots that one engine writes concurrently.
const SNAPSHOTS_MAX: usize = 4;
/// The growth of the WAL after which the memory for logs is divided again.
const DIVIDE_EVERY_BYTES: u64 = 1 << 20;
/// All leaders together may write `1 / CRITICAL_PART` of a node's memory while that is critical.
/// The node has at least 1/16 left before it is exhausted, and a stored value takes more memory
/// than its request has bytes.
const CRITICAL_PART: u64 = 64;

/// The timing of an engine's WAL writes.
pub(super) struct Pacing {
    /// True if the WAL is full, and that was reported.
    is_full: bool,
    /// The time at which to write an empty WAL batch, or [`Time::MAX`] if that is already done.
    mark_at: Time,
    /// The time at which to raise the high-water mark.
    raise_at: Time,
    /// The start of the last WAL write.
    written_at: Time,
    /// The bytes of the last WAL write that the controller has not counted.
    uncounted_bytes: u64,
    /// The entries that keep the oldest segment from being freed, if it should be.
    pins: Vec<Pin>,
    /// The segment that is being freed, if any.
    reclaiming: Option<Reclaiming>,
    /// The node's journal, until the WAL uses it.
    offered_journal: Option<JournalId>,
    /// The progress of the lagging followers.
    pub catch_up: CatchUp,
}

/// A WAL segment that is being freed.
#[derive(Clone, Copy)]
struct Reclaiming {
    segment: u64,
    /// The time at which freeing began.
    since: Time,
    /// The bytes that were left for client entries at that time.
    initial_room: u64,
}

impl Reclaiming {
    /// The bytes per second at which `room` lasts as long as the snapshots have run so far, or
    /// `None` until half of the initial room is used.
    fn rate(&self, now: Time, room: u64) -> Option<u64> {
        if room >= self.initial_room / 2 {
            return None;
        }

        let running_micros = now.since(self.since).as_micros() as u64;
        room.saturating_mul(1_000_000).checked_div(running_micros)
    }
}

impl Pacing {
    pub fn new(now: Time) -> Pacing {
        Pacing {
            is_full: false,
            mark_at: Time::MAX,
            raise_at: now + RAISE_EVERY,
            written_at: now,
            uncounted_bytes: 0,
            pins: Vec::new(),
            reclaiming: None,
            offered_journal: None,
            catch_up: CatchUp::default(),
        }
    }

    /// The earliest time of the next write that frees no space, if `room` bytes are left for client
    /// entries.
    fn next_write_at(&self, room: Option<u64>) -> Time {
        let at = self.written_at;
        let Some(room) = room else { return at + FULL_WRITE_EVERY };
        let Some(rate) = self.reclaiming.and_then(|it| it.rate(at, room)) else { return at };

        let nanos = self.uncounted_bytes * 1_000_000_000 / rate.max(1);
        at + Duration::from_nanos(nanos).min(FULL_WRITE_EVERY)
    }
}

impl Engine {
    /// Fits the WAL to the state. The WALs together may take half of the spare disk space.
    pub(super) fn resize_wal_for_state(&mut self, effects: &mut Effects) {
        let room = &self.shared.rooms.own;
        let sizing = Sizing {
            usual: self.config.segments_max,
            ceiling: self.config.segments_ceiling,
            state_bytes: self.footprint().state(),
            spare_bytes: (room.disk_lacking() == 0)
                .then(|| room.disk_spare() / 2 / u64::from(self.config.engines)),
        };

        let has_new_limit = self.shared.wal.fit(sizing);
        if has_new_limit {
            self.update_wal_limits();
        }

        effects.surplus_segments.extend(self.shared.wal.take_surplus_segment());
    }

    /// Frees old WAL segments. Each group that still needs records in the oldest segment makes a
    /// snapshot, or copies the entries that no snapshot can cover to the end of the WAL. At most
    /// one snapshot starts per loop iteration, and at most [`SNAPSHOTS_MAX`] run at a time.
    pub(super) fn reclaim(&mut self, now: Time, effects: &mut Effects) {
        // Snapshots for followers and backups start here too, whether or not they free a segment.
        if self.shared.is_snapshot_awaited {
            self.start_awaited_snapshots();
        }

        // If the WAL's files have been deleted, there is no segment left to free.
        if self.shared.wal.has_lost_files() {
            return;
        }
        self.update_is_full(effects);

        // Collect the entries that keep the oldest segment from being freed.
        self.pacing.pins.clear();
        let pins = &mut self.pacing.pins;
        self.shared.wal.reclaim(&mut |pin| pins.push(pin));
        if pins.is_empty() {
            if self.pacing.reclaiming.is_some() {
                self.end_reclaiming(now);
            }
            return;
        }

        self.limit_wal_growth(now);
        if self.may_start_snapshot() {
            self.release_pins(now, effects);
        }
    }

    /// Gives the controller the rate at which the WAL may grow while its oldest segment is freed.
    fn limit_wal_growth(&mut self, now: Time) {
        let segment = self.shared.wal.oldest_needed();
        let room = self.shared.wal.room_left().unwrap_or(0);
        let begun = self.pacing.reclaiming.filter(|it| it.segment == segment);
        let reclaiming = begun.unwrap_or(Reclaiming { segment, since: now, initial_room: room });

        self.pacing.reclaiming = Some(reclaiming);
        self.shared.controller.set_rate(now, Cause::Wal, reclaiming.rate(now, room));
    }

    #[cold]
    fn end_reclaiming(&mut self, now: Time) {
        self.pacing.reclaiming = None;
        self.shared.controller.set_rate(now, Cause::Wal, None);
    }

    /// Updates the controller's causes that can change while nothing is written. Called about once
    /// a second.
    pub(super) fn review_write_rates(&mut self, now: Time) {
        if self.shared.controller.is_in_effect(Cause::Lag) {
            self.divide_log_budget(now);
        }

        // Any engine of any node may lead a shard that a critical node stores.
        let rooms = &self.shared.rooms;
        let leaders = u64::from(self.config.engines) * self.meta.nodes().count().max(1) as u64;
        let critical = rooms.reports.values().filter(|it| it.is_critical != 0);
        let critical_memory = critical.map(|it| it.memory_bytes).min();
        let smallest_memory = || rooms.reports.values().map(|it| it.memory_bytes).min();

        // The allowance must be ready when a node reports that it is critical.
        let memory = critical_memory.or_else(smallest_memory).unwrap_or(0);
        self.shared.controller.set_allowance(memory / CRITICAL_PART / leaders);
        if critical_memory.is_none() {
            self.shared.controller.on_memory_eased();
        }
    }

    /// Records whether the WAL is full, and reports it once, at the moment when it becomes full.
    #[inline]
    fn update_is_full(&mut self, effects: &mut Effects) {
        // The WAL is full if it has no room even for a client entry of 0 bytes.
        let is_full = !self.shared.wal.has_room(0);
        if is_full && !self.pacing.is_full {
            let segments = self.shared.wal.status().segments_live;
            effects.notes.push(Note::WalFull { segments });
        }
        self.pacing.is_full = is_full;
    }

    /// Asks the groups that pin the oldest segment to release it, until one starts a snapshot.
    fn release_pins(&mut self, now: Time, effects: &mut Effects) {
        for pin_number in 0..self.pacing.pins.len() {
            let pin = self.pacing.pins[pin_number];
            let Some(at) = self.position_of(pin.group) else {
                // The entries belong to a replica that could not be opened, and so has no shard.
                self.unpin_damaged(pin);
                continue;
            };

            // Make room on the disk for the snapshot that `unpin` may start.
            let disk_bytes = self.shards[at].replica.footprint().disk;
            if !self.shared.rooms.fits_on_disk(disk_bytes) {
                self.give_up_installs(now, effects);
            }

            let step = &mut Step { now, shared: &mut self.shared, effects };
            let has_started_snapshot =
                self.shards.touch(at).replica.unpin(step, pin.first, pin.last);
            if has_started_snapshot {
                return;
            }
        }
    }

    /// Abandons the received snapshots that still wait for their pages, to free disk space.
    #[cold]
    fn give_up_installs(&mut self, now: Time, effects: &mut Effects) {
        for at in 0..self.shards.len() {
            if self.shards[at].raft().receiving().is_some() {
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).replica.give_up_install(step);
            }
        }
    }

    /// Starts the snapshots that followers or backups wait for, unless the disk is needed to free
    /// the WAL. The requests for the others are repeated.
    #[cold]
    fn start_awaited_snapshots(&mut self) {
        self.shared.is_snapshot_awaited = false;

        for at in 0..self.shards.len() {
            let replica = &self.shards[at].replica;
            if !replica.is_snapshot_awaited() && !replica.is_backup_file_due() {
                continue;
            }

            let has_disk = self.has_disk_for(replica.footprint().disk, self.snapshots_running());
            if has_disk && !self.pacing.is_full {
                self.shards.touch(at).replica.make_snapshot();
            }
        }
    }

    #[cold]
    pub(super) fn on_piece_read(
        &mut self,
        now: Time,
        read: &PieceRead,
        bytes: Option<&[u8]>,
        effects: &mut Effects,
    ) {
        self.with_shard(now, read.group, effects, |shard, step| {
            shard.replica.on_piece_read(step, read, bytes)
        });
    }

    pub(super) fn may_start_snapshot(&self) -> bool {
        let most = if self.is_disk_tight() { 1 } else { SNAPSHOTS_MAX };
        self.snapshots_running() < most
    }

    fn snapshots_running(&self) -> usize {
        self.shards.iter().filter(|shard| shard.replica.is_snapshotting()).count()
    }

    /// True if the disk may have room only for the one snapshot at a time that its reserve covers.
    fn is_disk_tight(&self) -> bool {
        let room = &self.shared.rooms.own;
        room.disk_spare() <= 2 * (room.used.state() + room.used.snapshots)
    }

    /// True if a snapshot of `bytes` may be written beside `running` others. The disk's reserve
    /// covers only one.
    fn has_disk_for(&self, bytes: u64, running: usize) -> bool {
        let spare = self.shared.rooms.own.disk_spare() / u64::from(self.config.engines);
        running == 0 || (running < SNAPSHOTS_MAX && bytes < spare / 2 / running as u64)
    }

    /// True if the replica at `at` must not begin to receive a snapshot of `bytes`, for lack of
    /// disk space or memory. A snapshot that is too large for the disk may also be recorded as
    /// awaited, so that the node reports the space to free.
    #[cold]
    pub(super) fn defer_snapshot_if_no_room(&mut self, now: Time, at: usize, bytes: u64) -> bool {
        // An engine whose files have been deleted has nowhere to store a snapshot.
        if self.shared.wal.has_lost_files() {
            return true;
        }

        // A transfer that has begun may continue.
        if is_receiving_snapshot(&self.shards[at]) {
            return false;
        }

        // A node that was left behind for lack of memory may have no room for today's state.
        let growth = bytes.saturating_sub(self.shards[at].replica.footprint().state());
        if self.shared.rooms.own.is_overwhelmed_by(growth) {
            return true;
        }

        if self.must_take_turns_on_disk(bytes) || self.must_take_turns_in_memory(bytes) {
            return true;
        }

        // The snapshot need not wait for others, but it may be too large for the disk even alone.
        // In that case, this call records it as awaited.
        let fits_on_disk = self.shared.rooms.request_disk_for_snapshot(now, bytes);
        !fits_on_disk
    }

    /// True if the disk is tight, and has no space for a new snapshot of `bytes` beside those that
    /// are being received or written.
    fn must_take_turns_on_disk(&self, bytes: u64) -> bool {
        let uses_disk =
            |shard: &&Shard| is_receiving_snapshot(shard) || shard.replica.is_snapshotting();
        let running = self.shards.iter().filter(uses_disk).count();
        self.is_disk_tight() && !self.has_disk_for(bytes, running)
    }

    /// True if other snapshots are being received, and a new one of `bytes` would need more than an
    /// equal share of the free memory.
    fn must_take_turns_in_memory(&self, bytes: u64) -> bool {
        let others = self.shards.iter().filter(|it| is_receiving_snapshot(it)).count() as u64;

        // A decoded state is up to twice as large as its snapshot.
        let bytes_max = self.shared.rooms.own.host.memory_free / 2 / (others + 1);
        others > 0 && bytes > bytes_max
    }

    /// Starts to write the pending batch, unless it must wait for snapshots.
    pub(super) fn write_batch(&mut self, now: Time, effects: &mut Effects) {
        if effects.write.is_some() {
            return;
        }

        // A batch that frees no space is paced, so that the snapshots can keep up.
        if self.shared.wal.only_grows() {
            let due = self.pacing.next_write_at(self.shared.wal.room_left());
            if now < due {
                self.wake_at = self.wake_at.min(due);
                return;
            }
        }

        effects.write = self.shared.wal.seal();
        let Some(write) = &effects.write else { return };
        self.pacing.written_at = now;
        let counted_bytes = self.shared.controller.take_admitted_bytes(Cause::Wal);
        self.pacing.uncounted_bytes = (write.length as u64).saturating_sub(counted_bytes);

        // The node's spare disk space, as last measured, limits what its WALs may write before the
        // next measurement. Ask for one once this engine has exceeded its equal share of the limit.
        let rooms = &mut self.shared.rooms;
        rooms.logged_bytes += write.length as u64;
        let exceeds_share =
            rooms.logged_bytes * u64::from(self.config.engines) > rooms.own.log_allowance();
        if exceeds_share {
            effects.wants_footprint = true;
        }

        // The shards' logs grow with the WAL, so divide the memory for logs among the shards again
        // whenever a write reaches a multiple of `DIVIDE_EVERY_BYTES` in its segment.
        let write_end = write.offset + write.length as u64;
        let reaches_multiple = write_end / DIVIDE_EVERY_BYTES > write.offset / DIVIDE_EVERY_BYTES;
        if reaches_multiple {
            self.divide_log_budget(now);
        }
    }

    /// Offers the node's journal. The engine's writes use it once the cluster's feature level
    /// allows that, because an older build could not replay it.
    pub fn offer_journal(&mut self, journal: JournalId) {
        self.pacing.offered_journal = Some(journal);
        self.adopt_journal();
    }

    fn adopt_journal(&mut self) {
        if self.meta.level().rules().group_commit
            && let Some(journal) = self.pacing.offered_journal.take()
        {
            self.shared.wal.use_journal(journal);
        }
    }

    /// Stores the facts that no write waits for, and with which a restart detects losses. Called
    /// about once a second.
    pub(super) fn store_progress(&mut self, now: Time) {
        self.adopt_journal();
        self.store_commits();
        if now >= self.pacing.raise_at {
            self.pacing.raise_at = now + RAISE_EVERY;
            self.shared.wal.raise_high_water_mark();
        }
    }

    /// Stores the replicas' commit indexes. After a restart, a replica needs its own to notice a
    /// leader that lacks committed entries.
    pub(super) fn store_commits(&mut self) {
        let has_peers = self.meta.members().nth(1).is_some();
        if has_peers {
            self.shared.wal.store_commits();
        }
    }

    /// Writes one empty batch once the WAL has been idle for [`MARK_AFTER`]. A batch is written
    /// only after the previous one is synced, so the empty batch proves that the last batch with
    /// data was synced. If that data is damaged later, recovery reports the damage instead of
    /// discarding the batch as a torn write.
    pub(super) fn mark_idle_wal(&mut self, now: Time, effects: &mut Effects) {
        if effects.write.is_some() || self.shared.wal.appended() > self.shared.wal.synced() {
            self.pacing.mark_at = now + MARK_AFTER;
        } else if now >= self.pacing.mark_at {
            self.pacing.mark_at = Time::MAX;
            self.shared.wal.request_empty_batch();
            effects.write = self.shared.wal.seal();
        }

        self.wake_at = self.wake_at.min(self.pacing.mark_at);
    }
}

/// True if the shard's replica has begun to receive a snapshot from another replica.
fn is_receiving_snapshot(shard: &Shard) -> bool {
    shard.raft().receiving().is_some()
}
