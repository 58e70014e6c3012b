//! The follower's side of log replication.

use super::conflict::Screening;
use super::output::{Body, Hold, Output, Persist};
use super::role::{Answer, Role};
use super::{Configuration, Follower, Raft};
use crate::entry::{self, Entry, kind};
use crate::ids::{Index, NodeId, Term};
use crate::level::Level;
use wire::peer;

/// The value of the `reject` field in a reply that acknowledges an append.
pub(super) const ACKNOWLEDGED: u8 = 0;
/// The value of the `reject` field in a rejection.
const REJECTED: u8 = 1;

impl Raft {
    /// Handles a leader's entries or heartbeat. The reply is noted in `Follower::due`, and the next
    /// flush sends it.
    pub(super) fn on_append(&mut self, from: NodeId, m: &peer::Append<'_>, out: &mut Output) {
        if Term(m.term) < self.term {
            self.reject_deposed_leader(from, out);
            return;
        }
        if !self.has_valid_entries(m) {
            return;
        }

        // A leader that lacks committed entries of this replica is ignored (see `conflict.rs`).
        if self.needs_screening(m) {
            let screening = self.screen_append(from, m, out);
            if screening == Screening::Ignore {
                return;
            }
        }

        // Accept the sender as the leader of its term, unless that term has another leader.
        let is_following = self.follow_leader(from, Term(m.term), m.sent_at, out);
        if !is_following {
            return;
        }

        if self.installing.is_some() {
            // A snapshot is about to replace the log, so treat the message as a heartbeat.
            self.follower().due.acknowledge = true;
        } else if let Some(hint) = self.rejection_hint(Index(m.prev_index), Term(m.prev_term)) {
            // The logs differ before the message's entries, so the leader must retry at `hint`.
            self.follower().due.reject = Some(hint);
        } else {
            self.accept_append(m, out);
        }
    }

    /// True if an append must be checked for a conflict with this replica's committed entries: it
    /// does not start at the end of this log, so it may contradict an entry; or such a conflict is
    /// already known.
    #[inline]
    fn needs_screening(&self, m: &peer::Append<'_>) -> bool {
        let continues_log = Index(m.prev_index) == self.log.last_index()
            && Term(m.prev_term) == self.log.last_term();
        !continues_log || self.conflict.is_some()
    }

    /// Takes the entries and the commit index of an append whose previous entry matches this log.
    #[inline]
    fn accept_append(&mut self, m: &peer::Append<'_>, out: &mut Output) {
        // Once it has the entries, this log matches the leader's up to the end of the message.
        let appended = self.append_missing_entries(m.entries, out);
        let last_in_message = Index(m.prev_index + u64::from(m.count));
        let follower = self.follower();
        follower.last_matching = follower.last_matching.max(last_in_message);

        // Heartbeats and duplicates are acknowledged immediately, and new entries once they are
        // durable.
        follower.due.acknowledge |= !appended;

        // Commit only entries known to match the leader's log. Later ones may still be truncated.
        let agreed = follower.last_matching;
        self.commit = self.commit.max(Index(m.commit).min(agreed));
        assert!(self.commit <= self.log.last_index(), "committed entries are in the log");
    }

    /// True if a message has as many entries as it announces, and they are intact, in order and
    /// acceptable to this replica.
    fn has_valid_entries(&self, m: &peer::Append<'_>) -> bool {
        let Some(announced_last) = m.prev_index.checked_add(u64::from(m.count)) else {
            return false;
        };

        // `index` and `term` follow the last entry read, starting with the one before the message.
        let mut unread = m.entries;
        let mut index = m.prev_index;
        let mut term = Term(m.prev_term);
        while !unread.is_empty() {
            let Ok(entry) = entry::read(unread) else { return false };
            index += 1;

            let is_in_order = entry.header.index == Index(index) && entry.header.term >= term;
            let is_valid = is_in_order && index <= announced_last && self.is_acceptable(&entry);
            if !is_valid {
                return false;
            }

            term = entry.header.term;
            unread = &unread[entry.bytes.len()..];
        }

        index == announced_last && term <= Term(m.term)
    }

    /// True if an entry is of this group, and has neither an unreadable configuration nor a feature
    /// level above what this build supports.
    #[inline]
    fn is_acceptable(&self, entry: &Entry<'_>) -> bool {
        let is_supported = match entry.header.kind {
            kind::MEMBERS => Configuration::decode(entry.payload).is_some(),
            kind::LEVEL => Level::decode(entry.payload).is_some_and(|it| it <= self.level_max),
            _ => true,
        };
        entry.header.group == self.group && is_supported
    }

    /// Becomes a follower of `from`, after a message shows that `from` leads the current term or a
    /// higher one. Returns false if the term has another leader, which can happen only if a node
    /// has forgotten its vote. `stamp` is the message's timestamp, which the reply echoes.
    pub(super) fn follow_leader(
        &mut self,
        from: NodeId,
        term: Term,
        stamp: u64,
        out: &mut Output,
    ) -> bool {
        assert!(term >= self.term, "a deposed leader is not followed");
        if term > self.term {
            // Enter the new term, and store it with no vote.
            self.become_follower(term, Some(from));
            self.set_vote(term, None, out);
        }

        match &mut self.role {
            Role::PreCandidate(_) | Role::Candidate(_) => self.become_follower(term, Some(from)),
            Role::Follower(follower) if follower.leader.is_none_or(|known| known == from) => {
                follower.leader = Some(from);
            }
            Role::Follower(_) | Role::Leader(_) => {
                self.report_second_leader(from, out);
                return false;
            }
        }

        // The leader is alive, so put off campaigning and voting.
        self.renew_stickiness();

        // If this replica suspects that the whole group has paused, a working leader refutes that.
        self.drop_suspected_pause_if_refuted();

        let follower = self.follower();
        follower.stamp_to_echo = follower.stamp_to_echo.max(stamp);
        true
    }

    /// Restarts the election timer and the stickiness period, during which this replica ignores
    /// vote requests. Called for each message from the leader. Called again after appending
    /// entries, because a new configuration may set another stickiness period.
    fn renew_stickiness(&mut self) {
        self.sticky_until = self.now + self.stickiness();
        self.campaign_at = self.now + self.campaign_delay();
    }

    /// Returns the index and term that the leader should probe next, or `None` if this log matches
    /// the leader's at `prev`.
    fn rejection_hint(&self, prev: Index, prev_term: Term) -> Option<(Index, Term)> {
        if self.matches_at(prev, prev_term) {
            return None;
        }

        let probe = self.log.last_with_term_at_most(prev, prev_term);
        let probe = probe.unwrap_or(self.commit).max(self.commit);
        assert!(probe <= prev, "a refusal does not go forward");
        let term = self.log.term_at(probe).expect("what is not in memory was committed before");
        Some((probe, term))
    }

    /// Raft's consistency check: returns true if the entry at `prev` matches the leader's entry.
    /// Committed entries match, because `conflict.rs` has found no contradiction.
    pub(super) fn matches_at(&self, prev: Index, prev_term: Term) -> bool {
        prev <= self.commit || self.log.term_at(prev) == Some(prev_term)
    }

    /// True if this replica already has the leader's entry with this index and term. A committed
    /// entry counts, even if it is no longer in memory.
    #[inline]
    pub(super) fn has_entry(&self, index: Index, term: Term) -> bool {
        index <= self.commit || self.log.term_at(index) == Some(term)
    }

    /// Appends the entries of `run` that the log lacks, and returns true if there were any. `run`
    /// must have passed validation and the consistency check.
    ///
    /// The log is truncated only at a conflicting entry. For example, a delayed message with
    /// entries 5 and 6 must not remove entry 7, which a later message has already delivered.
    fn append_missing_entries(&mut self, mut run: &[u8], out: &mut Output) -> bool {
        // Skip the entries that the log already has.
        let first_missing = loop {
            if run.is_empty() {
                return false;
            }
            let entry = entry::read_unchecked(run).expect("the run was verified");
            let index = entry.header.index;
            let length = entry.bytes.len();
            if !self.has_entry(index, entry.header.term) {
                break index;
            }
            run = &run[length..];
        };

        // If the log has a different entry at that index, remove it and all later ones.
        if first_missing <= self.log.last_index() {
            self.truncate(first_missing, out);
        }

        self.log.extend(run);
        self.emit_entries_to_wal(out);

        // The new entries may include a configuration with another stickiness period, and the
        // newest of them carries the time to which this replica sets its replicated clock.
        self.renew_stickiness();
        self.follow_newest_time();
        true
    }

    /// Sets the follower's replicated clock to the time of the newest entry, which has just
    /// arrived.
    pub(super) fn follow_newest_time(&mut self) {
        self.clock.follow(self.now, self.log.last_time());
    }

    pub(super) fn truncate(&mut self, from: Index, out: &mut Output) {
        assert!(from > self.commit, "what is committed is never cut");
        assert!(from > self.applied, "what is applied is never cut");

        self.log.truncate(from);
        self.durability.on_truncated(from);
        assert_eq!(self.log.last_index(), from.prev(), "the log ends before the cut");
        out.persist.push(Persist::Truncate { from });
    }

    /// Emits the new entries to the WAL, with one record for each contiguous run.
    pub(super) fn emit_entries_to_wal(&mut self, out: &mut Output) {
        self.log.seal();

        let last = self.log.last_index();
        while self.durability.emitted() < last {
            let first = self.durability.emitted().next();
            let end = self.log.run_end(first, last, usize::MAX);
            let last_term = self.log.term_at(end).expect("the run is in memory");
            out.persist.push(Persist::Entries { first, last: end, last_term });
            self.durability.on_emitted(end);
        }
    }

    /// Sends the leader the replies that are due: a rejection, an acknowledgement, and the progress
    /// of a snapshot.
    pub(super) fn flush_follower(&mut self, out: &mut Output) {
        let durable = self.durability.durable();
        let hold = self.reply_hold();
        let Role::Follower(follower) = &mut self.role else { return };
        let Some(leader) = follower.leader else { return };
        let due = core::mem::take(&mut follower.due);

        let template = peer::AppendReply {
            term: self.term.0,
            index: 0,
            index_term: 0,
            sent_at: follower.stamp_to_echo,
            incarnation: self.incarnation.0,
            reject: ACKNOWLEDGED,
        };
        if let Some((index, term)) = due.reject {
            let rejection = peer::AppendReply {
                index: index.0,
                index_term: term.0,
                reject: REJECTED,
                ..template
            };
            out.send(leader, hold, Body::AppendReply(rejection));
        }

        if due.acknowledge {
            // Acknowledge only entries that are both durable and known to match the leader's log.
            let index = durable.min(follower.last_matching);
            follower.acknowledged = follower.acknowledged.max(index);
            assert!(index <= self.log.last_index(), "acknowledged entries are in the log");
            let acknowledgement = peer::AppendReply { index: index.0, ..template };
            out.send(leader, hold, Body::AppendReply(acknowledgement));
        }

        if let Some((index, received)) = due.snapshot_progress {
            let reply = peer::SnapshotReply {
                term: self.term.0,
                index: index.0,
                received,
                sent_at: follower.stamp_to_echo,
            };
            out.send(leader, hold, Body::SnapshotReply(reply));
        }
    }

    /// Tells a deposed leader that there is a higher term.
    pub(super) fn reject_deposed_leader(&self, to: NodeId, out: &mut Output) {
        let reply = peer::AppendReply {
            term: self.term.0,
            index: self.commit.0,
            index_term: 0,
            sent_at: 0,
            incarnation: self.incarnation.0,
            reject: REJECTED,
        };
        out.send(to, self.reply_hold(), Body::AppendReply(reply));
    }

    /// Holds replies back until the current term is durable, so that they never reveal a term that
    /// this node could lose in a crash.
    fn reply_hold(&self) -> Hold {
        if self.durability.vote_is_durable() { Hold::Now } else { Hold::AfterSync }
    }

    pub(super) fn follower(&mut self) -> &mut Follower {
        match &mut self.role {
            Role::Follower(follower) => follower,
            _ => panic!("whoever hears a leader follows it"),
        }
    }
}

const _: () = assert!(size_of::<Answer>() <= 64, "an answer is copied at the end of each turn");
