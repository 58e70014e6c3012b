//! The engine's part in splitting a shard (the parent) to create a new one (the child).
//!
//! On each node, the parent's replica copies its state and log entries to the child's replica. That
//! stream is called the feed. When the meta shard orders a split, the engine starts the feed,
//! creates the child's replica, routes the feed's frames, and reports completion. `shard/split`
//! describes the protocol.

use super::Engine;
use crate::effects::Effects;
use crate::ids::{GroupId, Incarnation, NodeId};
use crate::shard::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::bytes::{Put, put_u64_at};
use wire::layout::Range;
use wire::peer::{FeedAsk, FeedEntries, FeedOffer, FeedPiece, PageAsk, PageGive};
use wire::peer::{SplitAsk, SplitDone, SplitLive, SplitReady};
use wire::{Header, Kind, WireError};

/// The interval between calls of `drive_split` while a split is in progress.
const SPLIT_EVERY: Duration = Duration::from_millis(25);

impl Engine {
    /// The position of a group's replica in `shards`. `None` if there is no replica, or if it is a
    /// split's child that is still copying from its parent.
    #[inline]
    pub(super) fn serving_position_of(&self, group: GroupId) -> Option<usize> {
        self.position_of(group).filter(|at| !self.shards[*at].is_forming())
    }

    /// Advances the split that the meta shard has ordered: the parent's replica prepares it, and
    /// the child's leader reports its completion.
    #[cold]
    pub(super) fn drive_split(&mut self, now: Time, effects: &mut Effects) {
        self.drive_split_at = Time::MAX;
        let Some(range) = self.meta.splitting() else { return };
        if self.meta.is_split_paused() {
            return;
        }

        let [parent, child] = range.halves().map(|half| GroupId::of_shard(half.shard));
        if self.belongs_to_this_engine(parent) || self.belongs_to_this_engine(child) {
            self.drive_split_at = now + SPLIT_EVERY;
        }

        self.with_shard(now, parent, effects, |it, _| it.replica.prepare_split(now, range));

        let led = self.led_position_of(child);
        if led.is_some_and(|at| self.shards[at].has_ended_split(range)) {
            let done = SplitDone { shard: range.shard, modulus: range.modulus };
            self.shared.envelopes.put(GroupId::META, SplitDone::KIND, |b| done.encode(b));
        }
    }

    /// Handles a frame sent between two replicas on this node: that of a splitting shard, and that
    /// of its child shard.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the body cannot be decoded.
    pub(super) fn on_feed(
        &mut self,
        now: Time,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let group = GroupId(header.shard);
        let node = self.config.node;
        let Some(at) = self.position_of(group) else {
            // The parent's offer creates the child's replica. Any other frame needs a replica.
            if header.kind == FeedOffer::KIND {
                self.create_child(now, group, GroupId(FeedOffer::view(body)?.parent), effects);
            }
            return Ok(());
        };

        if header.kind == FeedEntries::KIND {
            // Drop the entries if the WAL is full or too many queue pages are unsaved. The child
            // requests them again after its next sync.
            let entries = FeedEntries::view(body)?.entries;
            if !self.has_room(entries) || self.has_page_backlog(at, entries) {
                return Ok(());
            }
        }

        let replica = &mut self.shards.touch(at).replica;
        let step = &mut Step { now, shared: &mut self.shared, effects };
        match header.kind {
            FeedAsk::KIND => replica.on_feed_ask(now, &FeedAsk::view(body)?),
            FeedPiece::KIND => replica.on_feed_piece(step, &FeedPiece::view(body)?),
            FeedEntries::KIND => replica.on_feed_entries(step, &FeedEntries::view(body)?),
            PageAsk::KIND => replica.on_page_ask(step, node, PageAsk::view(body)?.page),
            PageGive::KIND => replica.on_parents_page(step, PageGive::view(body)?),
            _ => {}
        }
        Ok(())
    }

    /// Handles a peer's message about a shard split.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the body cannot be decoded.
    pub(super) fn on_split_message(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        if header.kind != SplitReady::KIND {
            return self.on_envelope(now, header, body, effects);
        }

        let group = GroupId(header.shard);
        let report = SplitReady::view(body)?;
        self.with_shard(now, group, effects, |it, _| it.on_split_ready(now, peer, report));
        Ok(())
    }

    /// Handles a child shard's report to the meta leader that its split is complete.
    pub(super) fn on_split_report(&mut self, now: Time, done: SplitDone, effects: &mut Effects) {
        let reported = Range { shard: done.shard, modulus: done.modulus };
        if self.meta.splitting() == Some(reported) {
            self.on_split_done(now, reported.layout_after_split(), effects);
        }
    }

    fn create_child(&mut self, now: Time, child: GroupId, parent: GroupId, effects: &mut Effects) {
        self.create_replica(now, child, self.draw_incarnation(now, child), effects);
        self.with_shard(now, child, effects, |it, _| it.replica.begin_forming(parent));
    }

    /// Generates a unique incarnation (id) for a new replica of `group`, by hashing inputs that
    /// never repeat. `config.seed` differs at each start of the engine. Two replicas created
    /// without a restart in between have different WAL positions, because removing the first one
    /// appends a record.
    fn draw_incarnation(&self, now: Time, group: GroupId) -> Incarnation {
        let mut parts = Vec::new();
        parts.put_u32(group.0);
        parts.put_u32(self.config.node.0);
        for part in [self.config.seed, now.0, self.shared.wal.appended().0] {
            parts.put_u64(part);
        }

        let mut bytes = [0; 16];
        for half in 0..2 {
            put_u64_at(&mut bytes, 8 * half, xxhash_rust::xxh64::xxh64(&parts, half as u64));
        }
        Incarnation(bytes)
    }
}

/// True for the frame kinds that copy a splitting shard's data to its child shard on the same node.
/// Use this only for frames from this node: other nodes also send `PageAsk` and `PageGive`, outside
/// any split.
pub(super) fn is_feed(kind: Kind) -> bool {
    let feed = [FeedOffer::KIND, FeedAsk::KIND, FeedPiece::KIND, FeedEntries::KIND];
    feed.contains(&kind) || kind == PageAsk::KIND || kind == PageGive::KIND
}

/// Returns true if this kind of peer message belongs to the shard split protocol.
pub(super) fn is_split_message(kind: Kind) -> bool {
    matches!(kind, SplitReady::KIND | SplitAsk::KIND | SplitLive::KIND | SplitDone::KIND)
}

/// Returns the group that splits to create `child`, or `None` if `child` is the meta shard or an
/// initial shard.
pub(super) fn parent_of(child: GroupId, bootstrap_shards: u32) -> Option<GroupId> {
    let shard = child.shard()?;
    let modulus = bootstrap_shards << (shard / bootstrap_shards).checked_ilog2()?;
    Some(GroupId::of_shard(shard - modulus))
}
