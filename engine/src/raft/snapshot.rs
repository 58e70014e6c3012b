//! Snapshots: how one is offered, sent piece by piece, and installed.

use super::conflict::Screening;
use super::output::{Install, Output, Persist};
use super::progress::{Due, Flow, Progress, ProgressState, Sending};
use super::role::{Follower, Offer, Receiving, Role};
use super::{Configuration, Raft};
use crate::ids::{Index, NodeId, Term};
use crate::limits::SNAPSHOT_IDLE_MS_MAX;
use crate::time::{Duration, Time};
use wire::peer;

/// The time after which an unused snapshot or a stalled incoming transfer is discarded.
const IDLE_MAX: Duration = Duration::from_millis(SNAPSHOT_IDLE_MS_MAX);

impl Raft {
    /// Reports that the requested snapshot is being created at `index`. Later entries stay in
    /// memory, up to a limit, because followers will need them after the snapshot.
    pub fn on_snapshot_begun(&mut self, index: Index) {
        assert!(index <= self.applied, "a snapshot holds what was applied");
        if let Role::Leader(leader) = &mut self.role {
            leader.snapshot_begun_index = Some(index);
        }
    }

    /// Reports that the requested snapshot is ready, at `index` and with `total` bytes. The caller
    /// must keep the snapshot for as long as [`Raft::offered`] returns its index, in order to
    /// supply the bytes of each piece.
    pub fn on_snapshot_ready(&mut self, now: Time, index: Index, term: Term, total: u64) {
        self.advance(now);
        assert!(index <= self.applied, "a snapshot holds what was applied");
        assert!(total > 0, "a snapshot has bytes");

        let Role::Leader(leader) = &mut self.role else { return };
        if leader.offer.is_some_and(|o| o.index > index) {
            return;
        }

        leader.offer = Some(Offer { index, term, total, needed_at: now });
        leader.snapshot_asked_at = None;
        leader.snapshot_begun_index = None;

        for follower in &mut leader.followers {
            // Restart transfers of the previous snapshot, whose bytes the caller no longer has.
            if matches!(follower.state, ProgressState::Snapshot(Sending::Pieces { .. })) {
                follower.state = ProgressState::Snapshot(Sending::Wanted);
            }
        }
    }

    /// The index of the snapshot from which this leader may still send pieces, if any.
    pub fn offered(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => leader.offer.map(|o| o.index),
            _ => None,
        }
    }

    /// The index and term of the snapshot that is being received or installed.
    pub fn receiving(&self) -> Option<(Index, Term)> {
        let receiving = match &self.role {
            Role::Follower(follower) => follower.receiving.map(|it| (it.index, it.term)),
            _ => None,
        };
        self.installing.or(receiving)
    }

    /// Drops the snapshot that this leader offers to followers, once no responsive follower has
    /// needed it for `IDLE_MAX`. The leader requests a new snapshot if a follower needs one later.
    pub(super) fn expire_offer(&mut self) {
        let now = self.now;
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(offer) = &mut leader.offer else { return };

        let timeout = self.election_timeout_max;
        if leader.followers.iter().any(|follower| follower.awaits_snapshot(now, timeout)) {
            offer.needed_at = now;
        } else if now.since(offer.needed_at) > IDLE_MAX {
            self.withdraw_offer();
        }
    }

    /// Reports that the offered snapshot is no longer available. Followers that need one wait for
    /// the next.
    pub fn withdraw_offer(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        leader.offer = None;
        for follower in &mut leader.followers {
            if follower.needs_snapshot() {
                follower.state = ProgressState::Snapshot(Sending::Wanted);
            }
        }
    }

    /// Abandons an incoming snapshot once no piece has arrived for `IDLE_MAX`.
    pub(super) fn expire_partial_snapshot(&mut self) {
        let now = self.now;
        if let Role::Follower(follower) = &mut self.role
            && follower.receiving.is_some_and(|it| now.since(it.last_piece_at) > IDLE_MAX)
        {
            follower.receiving = None;
        }
    }

    /// Reports that the next piece of an incoming snapshot may be waiting for the leader's link.
    pub fn on_pieces_delayed(&mut self, now: Time) {
        if let Role::Follower(Follower { receiving: Some(receiving), .. }) = &mut self.role {
            receiving.last_piece_at = now;
        }
    }

    /// Advances or rewinds a snapshot transfer to the offset that the follower reports.
    ///
    /// Unlike an append reply, this reply does not confirm leadership. It does not name the
    /// sender's incarnation, so it could come from a replica that is not a member. Heartbeats
    /// continue during the snapshot transfer, and their replies provide the confirmation.
    pub(super) fn on_snapshot_reply(
        &mut self,
        from: NodeId,
        m: &peer::SnapshotReply,
        out: &mut Output,
    ) {
        if Term(m.term) > self.term {
            self.adopt_term(Term(m.term), out);
            return;
        }
        let Role::Leader(leader) = &mut self.role else { return };
        if Term(m.term) < self.term {
            return;
        }

        let Some(follower) = leader.followers.iter_mut().find(|f| f.node == from) else { return };
        let offered_bytes = leader.offer.map_or(0, |offer| offer.total);
        if m.received <= offered_bytes {
            follower.on_pieces_received(self.now, m);
        }
    }

    /// Handles a piece of the leader's snapshot, and passes it to the caller if it is the next one.
    pub(super) fn on_snapshot(&mut self, from: NodeId, m: &peer::Snapshot<'_>, out: &mut Output) {
        if Term(m.term) < self.term {
            self.reject_deposed_leader(from, out);
            return;
        }

        // Ignore a snapshot that may replace committed entries with others.
        let screening = self.screen_snapshot(from, m, out);
        if screening == Screening::Ignore {
            return;
        }

        // Follow the sender, unless the term already has another leader.
        let is_following = self.follow_leader(from, Term(m.term), m.sent_at, out);
        if !is_following {
            return;
        }

        let index = Index(m.index);
        if let Some(installing) = self.installing {
            self.answer_piece_while_installing(installing, m);
        } else if self.has_entry(index, Term(m.index_term)) {
            self.skip_redundant_snapshot(index);
        } else {
            self.accept_piece_if_next(m, out);
        }
    }

    /// Answers a piece without accepting it, because the snapshot with the index and term
    /// `installing` is being installed. A piece of that snapshot is answered with "all received",
    /// and any other one like a heartbeat.
    fn answer_piece_while_installing(&mut self, installing: (Index, Term), m: &peer::Snapshot<'_>) {
        let index = Index(m.index);
        let follower = self.follower();
        if installing == (index, Term(m.index_term)) {
            follower.due.snapshot_progress = Some((index, m.total));
        } else {
            follower.due.acknowledge = true;
        }
    }

    /// Acknowledges the snapshot at `index` without receiving it. This replica already has every
    /// entry that the snapshot includes, so it keeps its log.
    fn skip_redundant_snapshot(&mut self, index: Index) {
        self.commit = self.commit.max(index);
        let commit = self.commit;
        let follower = self.follower();
        follower.last_matching = follower.last_matching.max(commit);
        follower.receiving = None;
        follower.due.acknowledge = true;
    }

    /// Passes a piece to the caller if it is the next in order. The last piece begins the
    /// installation.
    fn accept_piece_if_next(&mut self, m: &peer::Snapshot<'_>, out: &mut Output) {
        let now = self.now;
        let Some(piece) = self.follower().accept_piece(now, m) else { return };

        let is_last_piece = piece.offset + m.bytes.len() as u64 == piece.total;
        if is_last_piece {
            self.installing = Some((Index(m.index), Term(m.index_term)));
        }
        out.install = Some(piece);
    }

    /// Reports that the fully received snapshot is unusable. The log is unchanged, and the leader
    /// will restart the transfer.
    pub fn on_snapshot_refused(&mut self) {
        self.installing = None;
        if let Role::Follower(follower) = &mut self.role {
            follower.receiving = None;
        }
    }

    /// Reports that the fully received snapshot is durable and restored. The log continues after
    /// the snapshot's index, and the replica adopts the snapshot's membership.
    pub fn on_snapshot_installed(
        &mut self,
        now: Time,
        index: Index,
        term: Term,
        configuration: Configuration,
        out: &mut Output,
    ) {
        self.advance(now);
        assert!(configuration != Configuration::UNKNOWN, "a snapshot names the members");
        let installed = self.installing.take();
        assert_eq!(installed, Some((index, term)), "what came in is installed");
        assert!(index > self.commit, "nothing was committed meanwhile");
        assert!(!self.is_leader(), "a leader installs no snapshot");

        if index < self.log.last_index() {
            // Remove the entries after `index` too. A snapshot is installed only if the log does
            // not match it at `index`, so those entries come after a conflicting entry and cannot
            // be in the leader's log.
            self.truncate(index.next(), out);
        }

        self.durability.on_snapshot(index, self.commit);
        self.log.reset(index, term, configuration);
        out.persist.push(Persist::Snapshot { index, term });

        self.commit = index;
        self.applied = index;
        self.snapshot = index;
        if let Role::Follower(follower) = &mut self.role {
            follower.last_matching = follower.last_matching.max(index);
            follower.receiving = None;
        }

        self.report_leader(out);
    }
}

impl Progress {
    /// Moves this follower's snapshot transfer to the offset in its reply, unless the reply is
    /// about another snapshot.
    fn on_pieces_received(&mut self, now: Time, m: &peer::SnapshotReply) {
        let ProgressState::Snapshot(Sending::Pieces { index, received, sent, moved_at, flow }) =
            &mut self.state
        else {
            return;
        };
        if *index != Index(m.index) {
            return;
        }

        let is_current = Time(m.sent_at) >= self.stale_before;
        if *flow == Flow::Asked && is_current {
            // This is the answer. No piece is in flight, so what the follower lacks was lost.
            *received = m.received;
            *sent = m.received;
            *moved_at = now;
            *flow = Flow::Open;
        } else if m.received > *received {
            *received = m.received;
            *sent = (*sent).max(m.received);
            *moved_at = now;
        } else if *flow == Flow::Open && is_current && m.received < *sent {
            // The follower has refused a piece. One may be lost, or that was a duplicate.
            *flow = Flow::Unknown;
        }
    }

    /// Asks for the offset of a snapshot transfer that has not advanced for `timeout`. A follower
    /// that has the whole snapshot answers too, so a lost report of its installation is repeated.
    pub(super) fn review_stalled_snapshot(&mut self, now: Time, timeout: Duration) {
        if let ProgressState::Snapshot(Sending::Pieces { moved_at, flow, .. }) = &mut self.state
            && *flow == Flow::Open
            && !self.is_queued
            && now.since(*moved_at) > timeout
        {
            *flow = Flow::Unknown;
        }
    }
}

impl Receiving {
    /// True if `piece` belongs to the snapshot that is being received.
    fn is_snapshot_of(&self, piece: &peer::Snapshot<'_>) -> bool {
        self.index == Index(piece.index)
            && self.term == Term(piece.index_term)
            && self.total == piece.total
    }
}

impl Follower {
    /// Accepts a snapshot piece if it is the next in order, and schedules the reply.
    pub(super) fn accept_piece(&mut self, now: Time, m: &peer::Snapshot<'_>) -> Option<Install> {
        let index = Index(m.index);
        let term = Term(m.index_term);
        let length = m.bytes.len() as u64;
        let is_within_total = m.offset.checked_add(length).is_some_and(|end| end <= m.total);
        if m.total == 0 || !is_within_total {
            return None;
        }

        let mut receiving = match self.receiving {
            // Ignore a delayed piece of an older snapshot.
            Some(current) if current.index > index => return None,
            Some(current) if current.is_snapshot_of(m) => current,
            // A piece of any other snapshot starts a new transfer.
            _ => Receiving { index, term, total: m.total, received: 0, last_piece_at: now },
        };
        receiving.last_piece_at = now;

        // A piece that is out of order is answered too, so that the leader learns where to resume.
        let is_next = m.offset == receiving.received && length > 0;
        if is_next {
            receiving.received += length;
        }
        assert!(receiving.received <= receiving.total, "pieces stay within the snapshot");

        self.receiving = Some(receiving);
        self.due.snapshot_progress = Some((index, receiving.received));
        is_next.then_some(Install { index, term, offset: m.offset, total: m.total })
    }
}

impl Raft {
    /// Probes a follower again after a disconnect or reconnect, because messages in flight may have
    /// been lost.
    pub(super) fn reprobe(&mut self, node: NodeId) {
        let Role::Leader(leader) = &mut self.role else { return };
        let stamp = leader.last_stamp;
        if let Some(follower) = leader.followers.iter_mut().find(|f| f.node == node) {
            follower.stale_before = stamp + core::time::Duration::from_nanos(1);

            // Entries may have been lost with the link. A follower that has acknowledged none gets
            // one to compare.
            let due = if follower.matched == Index::ZERO { Due::NowWithEntry } else { Due::Now };
            follower.probe(follower.next, due);
            follower.advanced_at = None;
            follower.is_queued = false;
        }
    }
}
