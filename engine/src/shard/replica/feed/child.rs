//! The receiving side of the feed: the replica of a split's new shard (the child) copies the
//! parent's replica on the same node.

use super::{ACCEPTS_ALL, ACCEPTS_ENTRIES, ACCEPTS_NOTHING, ASK_EVERY};
use crate::ids::{GroupId, Index};
use crate::limits::FEED_BYTES_MAX;
use crate::machine::Phase;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::Time;
use alloc::boxed::Box;
use wire::peer::{FeedAsk, FeedEntries, FeedPiece};

/// The state of a replica of a split's child shard, before the replica becomes a member of the
/// child's Raft group.
pub(in crate::shard) struct Forming {
    pub parent: GroupId,
    /// The last `FeedAsk` that was sent to the parent.
    asked: Option<FeedAsk>,
    /// The time at which the `FeedAsk` is sent again.
    pub ask_at: Time,
    /// True if the parent's replica on this node is a leader or a candidate. If so, this replica
    /// starts an election soon after it joins its own group.
    is_beside_leader: bool,
}

impl Replica {
    /// Starts copying `parent`'s replica on this node. Copying continues until this replica joins
    /// its own group.
    pub fn begin_forming(&mut self, parent: GroupId) {
        let forming = Forming { parent, asked: None, ask_at: Time::ZERO, is_beside_leader: false };
        self.forming = Some(Box::new(forming));
    }

    /// True if this replica belongs to the child of a split, and is still copying its parent. Such
    /// a replica answers no client, and does not count towards its shard's health.
    #[inline]
    pub fn is_forming(&self) -> bool {
        self.forming.is_some()
    }

    /// Handles a piece of the parent's snapshot.
    pub fn on_feed_piece(&mut self, step: &mut Step<'_>, piece: &FeedPiece<'_>) {
        let Some(forming) = &mut self.forming else { return };
        forming.is_beside_leader = piece.leads == 1;

        // Ignore the piece while this replica's old state is being freed or reloaded. The child
        // keeps asking, so an ignored piece is sent again.
        if self.defers_pieces() {
            return;
        }

        let has_room = self.request_disk_if_first_piece(step, piece);
        if has_room {
            self.store_parent_piece(step, piece);
            self.process_output(step);
        }
    }

    /// Requests disk space for the whole snapshot if `piece` begins one. Returns false if that
    /// snapshot does not fit. Any other piece needs no request.
    fn request_disk_if_first_piece(&self, step: &mut Step<'_>, piece: &FeedPiece<'_>) -> bool {
        let begins_snapshot = piece.offset == 0 && self.raft.receiving().is_none();
        if begins_snapshot {
            step.shared.rooms.request_disk_for_snapshot(step.now, piece.total)
        } else {
            true
        }
    }

    /// Offers a piece of the parent's snapshot to Raft, and stores its bytes if Raft accepts it.
    fn store_parent_piece(&mut self, step: &mut Step<'_>, piece: &FeedPiece<'_>) {
        let accepted = self.raft.adopt_piece(step.now, piece, &mut step.shared.out);
        let Some(install) = accepted else { return };

        // The parent's snapshot seeds only a replica that has not joined its own group yet.
        assert!(!self.raft.is_member(), "a member takes no seed");
        self.on_piece(&install, piece.bytes);
    }

    /// Appends entries from the parent's log. The WAL must have room for them.
    pub fn on_feed_entries(&mut self, step: &mut Step<'_>, feed: &FeedEntries<'_>) {
        let Some(forming) = &mut self.forming else { return };
        forming.is_beside_leader = feed.leads == 1;
        if self.is_unloaded {
            return self.begin_reload(step);
        }

        let before = self.raft.last_index();
        self.raft.adopt_entries(step.now, feed.entries, &mut step.shared.out);
        assert!(self.raft.last_index() >= before, "the feed never shortens the log");
        self.raft.pin_log_tail(step.shared.rooms.own.split_log().child_tail_bytes() as usize);
        self.process_output(step);
    }

    /// Joins the child's Raft group once the `SPLIT` entry is applied. Until then, asks the parent
    /// for more data.
    pub(in crate::shard) fn advance_forming(&mut self, step: &mut Step<'_>) {
        let Some(mut forming) = self.forming.take() else { return };
        self.adopt_members(step);
        if self.raft.is_member() {
            if forming.is_beside_leader {
                self.raft.campaign_soon();
            }
            return;
        }

        // Ask whenever the position has changed, and periodically in case a frame was lost.
        let ask = self.position(step, forming.asked.map_or(0, |it| it.number));
        if forming.asked != Some(ask) || step.now >= forming.ask_at {
            let ask = FeedAsk { number: ask.number + 1, ..ask };
            step.shared.envelopes.put_local(forming.parent, FeedAsk::KIND, |b| ask.encode(b));
            forming.asked = Some(ask);
            forming.ask_at = step.now + ASK_EVERY;
        }
        self.forming = Some(forming);
    }

    /// Appends the child's initial Raft configuration, if the log ends with the `SPLIT` entry that
    /// creates this shard.
    fn adopt_members(&mut self, step: &mut Step<'_>) {
        let machine = self.state.machine();
        let Some(cut) = machine.cut().filter(|_| machine.phase() == Phase::Frozen) else { return };

        if GroupId::of_shard(cut.range.halves()[1].shard) == self.group
            && Index(cut.index) == self.raft.last_index()
            && !self.raft.is_installing()
        {
            // Append the entry that names the child's members. Each replica builds this entry
            // itself, and all copies must be identical. So take its time from the state machine's
            // clock, which is frozen at the same value on every replica.
            self.raft.adopt_members(step.now, machine.clock(), &cut.members, &mut step.shared.out);
            assert!(self.raft.last_index() == Index(cut.index).next(), "members follow the cut");
            self.process_output(step);
        }
    }

    /// Builds the request that tells the parent how far this child has got, and what it accepts
    /// next. `number` is the request's sequence number.
    fn position(&self, step: &Step<'_>, number: u64) -> FeedAsk {
        let raft = &self.raft;
        assert!(!raft.is_member(), "a member asks its parent for nothing");
        let room = step.shared.wal.append_bytes_max().min(FEED_BYTES_MAX);

        FeedAsk {
            incarnation: raft.incarnation().0,
            number,
            last: raft.last_index().0,
            // Nothing counts as durable while pages of message bodies are still missing.
            durable: if self.pages.is_whole() { raft.durable().0 } else { 0 },
            seed: raft.receiving().map_or(0, |(index, _)| index.0),
            received: raft.received(),
            child: self.group.0,
            room: u32::try_from(room).expect("a frame is far below 4 GiB"),
            accepts: match raft.leader() {
                _ if raft.is_installing() => ACCEPTS_NOTHING,
                Some(_) => ACCEPTS_ENTRIES,
                None => ACCEPTS_ALL,
            },
        }
    }
}
