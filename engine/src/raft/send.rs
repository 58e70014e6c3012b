//! The leader's flush, which sends entries, heartbeats and snapshot pieces at the end of a loop
//! iteration.

use super::log::Log;
use super::output::{AppendRange, Body, Event, Hold, Output, SnapshotPiece};
use super::progress::{Due, Flow, LeftBehind, Progress, ProgressState, Sending};
use super::role::{Offer, Role};
use super::{Limits, Raft};
use crate::ids::{Index, NodeId, Term};
use crate::time::{Duration, Time};
use wire::peer;

/// The values that a leader uses for all followers while it builds the outgoing messages of one
/// flush.
struct Round<'a> {
    log: &'a Log,
    term: Term,
    commit: Index,
    stamp: Time,
    /// True if every follower gets a heartbeat.
    is_heartbeat_due: bool,
    offer: Option<Offer>,
    limits: Limits,
}

impl Raft {
    /// Hands the new entries to the WAL, sends each follower what it needs, and asks the caller for
    /// a snapshot if a follower waits for one.
    pub(super) fn flush_leader(&mut self, out: &mut Output) {
        self.emit_entries_to_wal(out);

        let now = self.now;
        let timeout = self.election_timeout_max;
        let Role::Leader(leader) = &mut self.role else { return };
        let round = Round {
            log: &self.log,
            term: self.term,
            commit: self.commit,
            stamp: leader.take_stamp(now),
            is_heartbeat_due: core::mem::take(&mut leader.is_heartbeat_due),
            offer: leader.offer,
            limits: self.limits,
        };

        let mut first_needing_snapshot = None;
        for follower in &mut leader.followers {
            round.replicate_to(follower, out);

            if follower.awaits_snapshot(now, timeout) {
                round.send_snapshot_if_offered(follower, now, out);
                first_needing_snapshot.get_or_insert(follower.node);
            }
        }

        // Raft cannot create a snapshot. The caller does, and then offers it for sending.
        if let Some(follower) = first_needing_snapshot
            && round.usable_offer().is_none()
        {
            self.request_snapshot_for(follower, out);
        }

        self.advance_leadership_transfer(out);
    }

    /// Reports that messages to a follower wait for its link, or no longer do. Meanwhile it gets
    /// only heartbeats, which may overtake them.
    pub fn set_queued(&mut self, node: NodeId, is_queued: bool) {
        let now = self.now;
        let Some(follower) = self.progress_mut(node) else { return };
        follower.is_queued = is_queued;

        // A snapshot transfer that waits for the link is not stalled.
        if let ProgressState::Snapshot(Sending::Pieces { moved_at, .. }) = &mut follower.state {
            *moved_at = now;
        }
    }

    /// Leaves a follower behind, or lets it catch up again.
    pub fn set_left_behind(&mut self, node: NodeId, left_behind: Option<LeftBehind>) {
        let stale_before = match &self.role {
            Role::Leader(leader) => leader.last_stamp + Duration::from_nanos(1),
            _ => return,
        };
        let Some(follower) = self.progress_mut(node) else { return };
        let is_resumed = follower.left_behind.is_some() && left_behind.is_none();
        follower.left_behind = left_behind;

        // The follower may have dropped the last entries that it was sent.
        if is_resumed && !follower.needs_snapshot() {
            follower.stale_before = stale_before;
            follower.probe(follower.next, Due::Now);
        }
    }

    fn progress_mut(&mut self, node: NodeId) -> Option<&mut Progress> {
        let Role::Leader(leader) = &mut self.role else { return None };
        leader.followers.iter_mut().find(|follower| follower.node == node)
    }

    /// Asks the caller for a snapshot to send to `follower`, at most once per election timeout.
    fn request_snapshot_for(&mut self, follower: NodeId, out: &mut Output) {
        let Role::Leader(leader) = &mut self.role else { return };
        let is_recent = |at: Time| self.now.since(at) < self.election_timeout_max;
        if leader.snapshot_asked_at.is_some_and(is_recent) {
            return;
        }

        leader.snapshot_asked_at = Some(self.now);
        out.snapshot_wanted = Some(follower);
    }

    /// Sends `TimeoutNow` to the target of a leadership transfer, once the target has the whole
    /// log.
    fn advance_leadership_transfer(&mut self, out: &mut Output) {
        let last = self.log.last_index();
        let Role::Leader(leader) = &mut self.role else { return };
        let Some(transfer) = &mut leader.transfer else { return };

        let ready = leader.followers.iter().any(|f| f.node == transfer.to && f.matched == last);
        if ready && !transfer.asked {
            transfer.asked = true;

            // Give up the read lease for the rest of the term: `TimeoutNow` may elect the target at
            // any later time.
            leader.lease_given_up = true;
            let body = Body::TimeoutNow(peer::TimeoutNow { term: self.term.0 });
            out.send(transfer.to, Hold::Now, body);
        }
    }
}

impl Round<'_> {
    /// Sends a follower the probe, entries or heartbeat that its state calls for.
    fn replicate_to(&self, follower: &mut Progress, out: &mut Output) {
        // An append names the term of the entry before it. If that entry is no longer in memory,
        // only a snapshot can bring the follower up to date.
        let is_prev_gone = self.log.term_at(follower.next.prev()).is_none();
        if is_prev_gone && !follower.needs_snapshot() {
            follower.state = ProgressState::Snapshot(Sending::Wanted);
            self.send_bare_heartbeat(follower, out);
            return;
        }

        let is_held = follower.is_held();
        match follower.state {
            ProgressState::Probe(due) if !is_held => self.send_probe(follower, due, out),
            // Here the heartbeat names the last entry sent. A follower that lacks that entry
            // rejects it, which reveals a lost append.
            ProgressState::Replicate if !is_held => {
                self.send_entries(follower, out);
                if self.is_heartbeat_due {
                    self.send_empty_append(follower, out);
                }
            }
            // This follower is known to lack entries, so its heartbeat names none.
            _ => {
                if self.is_heartbeat_due {
                    self.send_bare_heartbeat(follower, out);
                }
            }
        }
    }

    /// Asks whether the logs match at the entry before `follower.next`. The probe is sent when it
    /// is due, and again in place of each heartbeat.
    fn send_probe(&self, follower: &mut Progress, due: Due, out: &mut Output) {
        if due == Due::Later && !self.is_heartbeat_due {
            return;
        }
        follower.state = ProgressState::Probe(Due::Later);

        let is_probed_in_memory = follower.next > self.log.first_index();
        if due == Due::NowWithEntry && is_probed_in_memory {
            // Send the probed entry itself, so that the follower can compare it with its own. Like
            // any append, this one names the entry before the first that it carries.
            let probed = follower.next.prev();
            let prev_index = probed.prev();
            let prev_term = self.log.term_at(prev_index).expect("the entry is in memory");
            self.send_range(follower, prev_index, prev_term, probed, out);
        } else {
            self.send_empty_append(follower, out);
        }
    }

    /// Sends the entries that the follower lacks, up to the limit on bytes in flight.
    fn send_entries(&self, follower: &mut Progress, out: &mut Output) {
        let last = self.log.last_index();
        while follower.next <= last {
            let after = follower.matched.max(follower.sent_after);
            let flying = self.log.bytes_between(after, follower.next.prev());
            if flying >= self.limits.in_flight as u64 {
                return;
            }

            let end = self.log.run_end(follower.next, last, self.limits.append);
            self.send_append(follower, end, out);
            follower.next = end.next();
        }
    }

    /// Sends one append with the entries from `follower.next` to `last`. The range may be empty.
    fn send_append(&self, follower: &Progress, last: Index, out: &mut Output) {
        let prev_index = follower.next.prev();
        assert!(prev_index <= last, "what is sent begins before it ends");
        let prev_term = self.log.term_at(prev_index).expect("what is gone gets a snapshot");
        self.send_range(follower, prev_index, prev_term, last, out);
    }

    /// Sends an append without entries, which the follower rejects unless it has the entry before
    /// `follower.next`.
    fn send_empty_append(&self, follower: &Progress, out: &mut Output) {
        self.send_append(follower, follower.next.prev(), out);
    }

    /// Sends a heartbeat: an empty append whose previous index is zero, so that it matches any
    /// follower's log.
    fn send_bare_heartbeat(&self, follower: &Progress, out: &mut Output) {
        self.send_range(follower, Index::ZERO, Term::ZERO, Index::ZERO, out);
    }

    /// Sends one append with the entries after `prev_index`, up to and including `last`.
    fn send_range(
        &self,
        to: &Progress,
        prev_index: Index,
        prev_term: Term,
        last: Index,
        out: &mut Output,
    ) {
        let range = AppendRange {
            term: self.term,
            prev_index,
            prev_term,
            last,
            commit: self.commit,
            sent_at: self.stamp.0,
        };
        out.send(to.node, Hold::Now, Body::Append(range));
    }

    /// The offered snapshot, if all log entries after it are still in memory, so that replication
    /// can continue from it.
    fn usable_offer(&self) -> Option<Offer> {
        self.offer.filter(|offer| offer.index >= self.log.first_index().prev())
    }

    /// Starts or continues the transfer to a follower that needs a snapshot. Reports the start of a
    /// transfer as an event.
    fn send_snapshot_if_offered(&self, follower: &mut Progress, now: Time, out: &mut Output) {
        let has_begun = self.begin_snapshot(follower, now);
        if !follower.is_queued {
            self.send_pieces(follower, out);
        }
        if has_begun {
            out.events.push(Event::SnapshotSent { to: follower.node });
        }
    }

    /// Starts the transfer to a follower that waits for a snapshot, if a usable one is offered.
    /// Returns true if it has started one.
    fn begin_snapshot(&self, follower: &mut Progress, now: Time) -> bool {
        if follower.state != ProgressState::Snapshot(Sending::Wanted) {
            return false;
        }
        let Some(offer) = self.usable_offer() else { return false };

        follower.state = ProgressState::Snapshot(Sending::Pieces {
            index: offer.index,
            received: 0,
            sent: 0,
            moved_at: now,
            flow: Flow::Unknown,
        });
        true
    }

    /// Asks where a snapshot transfer must continue, or sends its next pieces up to the limit on
    /// bytes in flight.
    fn send_pieces(&self, follower: &mut Progress, out: &mut Output) {
        let Some(offer) = self.offer else { return };
        let ProgressState::Snapshot(Sending::Pieces { received, sent, flow, .. }) =
            &mut follower.state
        else {
            return;
        };
        let mut send = |offset: u64, length: u64| {
            let piece = SnapshotPiece {
                term: self.term,
                index: offer.index,
                index_term: offer.term,
                sent_at: self.stamp.0,
                offset,
                length: usize::try_from(length).expect("a piece is small"),
                total: offer.total,
            };
            out.send(follower.node, Hold::Now, Body::Snapshot(piece));
        };

        match flow {
            Flow::Unknown => {
                follower.stale_before = self.stamp;
                *flow = Flow::Asked;
                send(*sent, 0);
            }
            Flow::Asked if self.is_heartbeat_due => send(*sent, 0),
            Flow::Asked => {}
            Flow::Open => {
                while *sent < offer.total
                    && sent.saturating_sub(*received) < self.limits.piece_bytes_in_flight as u64
                {
                    let length = (offer.total - *sent).min(self.limits.piece as u64);
                    send(*sent, length);
                    *sent += length;
                }
            }
        }
        assert!(*sent <= offer.total, "a snapshot's last piece ends it");
    }
}
