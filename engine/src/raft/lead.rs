//! The leader's logic: proposals, append replies, commit and leadership transfer.

use super::follow::ACKNOWLEDGED;
use super::output::{Body, Hold, Output};
use super::progress::{Due, LeftBehind, Progress, ProgressState, Sending};
use super::role::{Leader, Role, Transfer};
use super::{Raft, Refused};
use crate::entry::{ENTRY_HEADER_BYTES, EntryHeader};
use crate::ids::{Incarnation, Index, NodeId, Term};
use crate::time::{Duration, Elapsed, Time};
use alloc::vec::Vec;
use wire::{Kind, peer};

/// The in-memory log is trimmed once it exceeds its limit by `limit / LOG_SLACK_DIVISOR` bytes.
const LOG_SLACK_DIVISOR: usize = 16;
/// A group's only member keeps `1 / ALONE_DIVISOR` of the applied entries that others keep.
const ALONE_DIVISOR: usize = 16;

/// The time for which a long log is kept for a follower that does not answer.
const LONG_LOG_SILENCE_MAX: core::time::Duration = core::time::Duration::from_secs(30);
/// The most entries in the tail of a long log. It is kept only if it has a large request, so that a
/// log of small ones stays within the CPU's cache.
const TAIL_ENTRIES_MAX: u64 = 2_048;
/// The silence after which a connected follower no longer slows writes. An overloaded node can
/// pause for seconds.
const PAUSE_MAX: core::time::Duration = core::time::Duration::from_secs(5);
/// The time after which a follower that answers, but stores no entry, no longer slows writes. Its
/// disk may hang.
const STUCK_AFTER: core::time::Duration = core::time::Duration::from_secs(180);

impl Raft {
    /// Appends an entry to the in-memory log, to be sent by the next [`Raft::flush`]. `time` is a
    /// reading of the group's replicated clock. It is raised to the last entry's time if it is
    /// lower, so entry times never decrease.
    ///
    /// # Errors
    /// [`Refused::NotLeader`], or [`Refused::Busy`] at the limit on uncommitted bytes or during a
    /// leadership transfer.
    #[inline]
    pub fn propose(
        &mut self,
        kind: Kind,
        principal: u32,
        time: Elapsed,
        payload: &[u8],
    ) -> Result<Index, Refused> {
        self.check_room(ENTRY_HEADER_BYTES + payload.len(), self.limits.uncommitted)?;
        Ok(self.append(kind, principal, time, payload))
    }

    /// Proposes all of `entries` or none, and returns the index of the first.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub fn propose_together(
        &mut self,
        time: Elapsed,
        entries: &[(Kind, &[u8])],
    ) -> Result<Index, Refused> {
        let bytes = entries.iter().map(|(_, payload)| ENTRY_HEADER_BYTES + payload.len()).sum();
        self.check_room(bytes, self.limits.uncommitted)?;

        let first = self.last_index().next();
        for (kind, payload) in entries {
            self.append(*kind, 0, time, payload);
        }
        Ok(first)
    }

    /// Proposes an empty entry that is open until the next proposal or flush. Returns the bytes
    /// that [`Raft::grow`] may add to it: at least `bytes`, and more only while the entry stays
    /// within `bytes_max`.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub fn propose_open(
        &mut self,
        kind: Kind,
        time: Elapsed,
        bytes: usize,
        bytes_max: usize,
    ) -> Result<usize, Refused> {
        self.check_room(ENTRY_HEADER_BYTES + bytes, self.limits.uncommitted)?;
        self.log.append_open(&self.next_header(kind, 0, time), &[], bytes);

        let uncommitted = self.log.bytes_after(self.commit) as usize;
        let free = self.limits.uncommitted.saturating_sub(uncommitted);
        let room = self.log.open_room(bytes_max.min(self.limits.append));
        Ok(room.min(free).max(bytes))
    }

    /// True if the last entry is open, and proposals are still accepted.
    #[inline]
    pub fn may_grow(&self) -> bool {
        self.log.is_open() && !self.is_transferring()
    }

    /// Lets `write` append to the payload of the open entry. Returns the number of bytes that it
    /// added.
    #[inline]
    pub fn grow(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        self.log.grow(write)
    }

    /// Proposes an internal entry at the current replicated time. Internal entries have reserved
    /// space, so they are accepted when client entries are at their limit.
    ///
    /// # Errors
    /// As [`Raft::propose`].
    pub fn propose_internal(
        &mut self,
        now: Time,
        kind: Kind,
        payload: &[u8],
    ) -> Result<Index, Refused> {
        self.check_internal_room()?;
        Ok(self.append(kind, 0, self.clock.read(now), payload))
    }

    /// Whether client proposals are refused as busy: the limit on uncommitted bytes is reached, or
    /// a transfer is in progress.
    pub fn is_full(&self) -> bool {
        self.check_room(ENTRY_HEADER_BYTES, self.limits.uncommitted) == Err(Refused::Busy)
    }

    /// True if the limit on uncommitted bytes has room for a client's entry with this payload size.
    pub fn has_room(&self, payload_bytes: usize) -> bool {
        !self.would_exceed(ENTRY_HEADER_BYTES + payload_bytes, self.limits.uncommitted)
    }

    pub(super) fn check_internal_room(&self) -> Result<(), Refused> {
        self.check_room(0, self.limits.uncommitted + self.limits.uncommitted_own)
    }

    /// Checks that an entry of size `bytes` may be proposed: this replica leads, no leadership
    /// transfer is in progress, and the uncommitted bytes stay within `limit`.
    fn check_room(&self, bytes: usize, limit: usize) -> Result<(), Refused> {
        let Role::Leader(leader) = &self.role else { return Err(Refused::NotLeader) };
        let full = self.would_exceed(bytes, limit);
        if leader.transfer.is_some() || full { Err(Refused::Busy) } else { Ok(()) }
    }

    /// True if an entry of size `bytes` would take the uncommitted bytes beyond `limit`.
    ///
    /// The new entry's own size counts, so that a large client entry cannot use the space reserved
    /// for internal entries. If nothing is uncommitted, an entry of any size is accepted.
    #[inline]
    fn would_exceed(&self, bytes: usize, limit: usize) -> bool {
        let held = self.log.bytes_after(self.commit);
        held > 0 && held + bytes as u64 > limit as u64
    }

    #[inline]
    fn append(&mut self, kind: Kind, principal: u32, time: Elapsed, payload: &[u8]) -> Index {
        let header = self.next_header(kind, principal, time);
        self.log.append(&header, payload);
        header.index
    }

    #[inline]
    fn next_header(&self, kind: Kind, principal: u32, time: Elapsed) -> EntryHeader {
        assert!(self.is_leader(), "only a leader makes entries");
        EntryHeader {
            group: self.group,
            kind,
            term: self.term,
            index: self.log.last_index().next(),
            time: time.max(self.log.last_time()),
            principal,
        }
    }

    /// Appends an entry that Raft itself generates, at the current replicated time.
    pub(super) fn append_internal(&mut self, kind: Kind, payload: &[u8]) -> Index {
        self.append(kind, 0, self.clock.read(self.now), payload)
    }

    /// Takes the leader's role after a won election, and appends the term's first entry.
    pub(super) fn become_leader(&mut self) {
        assert_eq!(self.vote, Some(self.node), "a leader voted for itself");
        assert!(self.durability.vote_is_durable(), "a leader's vote is durable");

        let term_first_index = self.log.last_index().next();
        let others = self.configuration().members().iter().filter(|m| m.node != self.node);
        let followers = others.map(|member| Progress::new(member, term_first_index)).collect();
        self.role = Role::Leader(Leader {
            followers,
            term_first_index,
            quorum_needed_since: self.now,
            confirmed: None,
            stickiness_index: term_first_index,
            confirmed_for_lease: None,
            last_stamp: Time::ZERO,
            heartbeat_at: self.next_heartbeat_at(),
            is_heartbeat_due: true,
            lease_given_up: false,
            transfer: None,
            offer: None,
            snapshot_asked_at: None,
            snapshot_begun_index: None,
        });

        self.open_term();
    }

    /// Appends the first entry of this leader's term.
    fn open_term(&mut self) {
        let paused = self.take_pause();
        if self.log.last_index() == Index::ZERO {
            // Record the initial members, so that replicas that join later learn them from the log.
            self.append_members(&self.configuration().clone());
        } else if self.has_unrecorded_loss() {
            // This entry can be lost too, with the calls after it. The vote for each term is
            // durable before its entries, so the next start then counts one term more.
            self.append_noop(self.term.0 - self.log.last_term().0, paused);
        } else {
            self.append_noop(0, paused);
        }

        self.may_have_lost = false;
    }

    fn next_heartbeat_at(&self) -> Time {
        next_heartbeat_at(self.now, self.heartbeat)
    }

    /// Handles a leader's timers: for its quorum, heartbeats, a leadership transfer, and stalled
    /// snapshot transfers.
    pub(super) fn tick_leader(&mut self, out: &mut Output) {
        let now = self.now;
        let next_heartbeat_at = self.next_heartbeat_at();

        let Role::Leader(leader) = &self.role else { return };
        if !self.is_sole_voter() && now >= self.quorum_lost_at(leader) {
            self.step_down_without_quorum(self.heard_majority_at(leader), out);
            return;
        }

        let Role::Leader(leader) = &mut self.role else { return };
        if now >= leader.heartbeat_at {
            leader.heartbeat_at = next_heartbeat_at;
            leader.is_heartbeat_due = true;
        }

        if leader.transfer.is_some_and(|transfer| now >= transfer.expires_at) {
            leader.transfer = None;
        }

        for follower in &mut leader.followers {
            follower.review_stalled_snapshot(now, self.election_timeout_max);
        }
    }

    /// Steps down because a majority has not replied since `heard_majority_at`. A new leader may be
    /// elected, and clients must look for it.
    fn step_down_without_quorum(&mut self, heard_majority_at: Time, out: &mut Output) {
        // The group may have been unable to serve since that reply (see `pauses.rs`).
        self.suspect_pause(heard_majority_at);
        self.become_follower(self.term, None);
        self.report_leader(out);
    }

    pub(super) fn deadline_leader(&self, leader: &Leader) -> Time {
        let mut at = leader.heartbeat_at;
        if !self.is_sole_voter() {
            at = at.min(self.quorum_lost_at(leader));
        }
        leader.transfer.map_or(at, |transfer| at.min(transfer.expires_at))
    }

    /// Updates a follower's progress from its acknowledgement or rejection.
    pub(super) fn on_append_reply(
        &mut self,
        from: NodeId,
        m: &peer::AppendReply,
        out: &mut Output,
    ) {
        if !self.configuration().has_replica(from, Incarnation(m.incarnation)) {
            self.on_reply_from_non_member(from, m, out);
            return;
        }

        if Term(m.term) > self.term {
            self.adopt_term(Term(m.term), out);
            return;
        }

        // Only a reply of this leader's term, about an index in its log, counts.
        let Role::Leader(leader) = &mut self.role else { return };
        let index = Index(m.index);
        if Term(m.term) < self.term || index > self.log.last_index() {
            return;
        }

        let follower = leader.followers.iter_mut().find(|f| f.node == from);
        let follower = follower.expect("every other member is followed");

        // Even a rejection echoes a timestamp of this leader, and so helps to confirm that it still
        // leads.
        follower.on_echo(self.now, m.sent_at, leader.last_stamp);

        if m.reject == ACKNOWLEDGED {
            follower.on_acknowledged(index, Time(m.sent_at), self.log.first_index());
            self.update_confirmation();
            self.advance_commit(out);
        } else {
            self.on_append_rejected(from, m, out);
            self.update_confirmation();
        }
    }

    /// Handles an append reply from an incarnation that is not in the configuration.
    fn on_reply_from_non_member(&mut self, from: NodeId, m: &peer::AppendReply, out: &mut Output) {
        // A node has at most one replica per group. So if the configuration lists another
        // incarnation on that node, the listed replica no longer exists, and this reply counts as a
        // "no such replica" reply about it.
        self.on_absent(from, Time(m.sent_at));
        self.send_leave_if_excluded(from, Incarnation(m.incarnation), out);
    }

    /// Chooses what to send next to a follower that has rejected an append of this leader's term.
    /// The rejection has the index and term at which the follower suggests to retry.
    fn on_append_rejected(&mut self, from: NodeId, m: &peer::AppendReply, out: &mut Output) {
        let Role::Leader(leader) = &mut self.role else { return };
        let follower = leader.followers.iter_mut().find(|f| f.node == from);
        let follower = follower.expect("every other member is followed");

        // Ignore a rejection of a message from before the leader last changed what it sends, and
        // any rejection while the follower is getting a snapshot anyway.
        let is_stale = Time(m.sent_at) < follower.stale_before;
        if is_stale || follower.needs_snapshot() {
            return;
        }

        // The messages in flight will be rejected too, and must not restart the probing. So mark
        // everything sent so far as stale.
        follower.stale_before = leader.last_stamp + Duration::from_nanos(1);

        // `index` is where the follower suggests to retry. From it and its term, find the last
        // index at which the logs can still match.
        let index = Index(m.index);
        let match_max = self.log.last_with_term_at_most(index, Term(m.index_term));

        // The follower had acknowledged the entries up to `matched_at_rejection` before the
        // rejected message was sent. So a lower suggestion proves that it has lost some of them.
        let has_lost_entries = index < follower.matched_at_rejection;
        if has_lost_entries {
            self.on_reverted(from, match_max.unwrap_or(index), out);
        } else {
            follower.on_rejected(match_max, self.log.first_index());
        }
    }

    /// Commits up to the highest index that is durable on a majority, if that entry is of the
    /// current term.
    pub(super) fn advance_commit(&mut self, out: &mut Output) {
        let Role::Leader(leader) = &self.role else { return };
        let index = self.majority_matched(leader);
        if index > self.commit && self.is_of_own_term(leader, index) {
            assert!(index <= self.log.last_index(), "the quorum's index is in the log");
            self.commit = index;

            if self.conflict.is_some() {
                self.end_conflict(out);
            }
            self.leave_if_removed(out);
        }
    }

    /// Returns the highest log index that is durable on a majority of voters.
    fn majority_matched(&self, leader: &Leader) -> Index {
        let others = leader.followers.iter().filter(|f| f.is_voter());

        // As with followers, only the leader's durable entries count towards the majority. A leader
        // that is not a voter, for example after removing itself, is left out.
        let own = self.is_voter().then(|| self.durability.durable());
        self.configuration().majority_reaches(others.map(|f| f.matched).chain(own))
    }

    /// True if the entry at `index` was appended in the leader's current term. Only such an entry
    /// is committed by counting replicas (figure 8 of the Raft paper).
    fn is_of_own_term(&self, leader: &Leader, index: Index) -> bool {
        let own = index >= leader.term_first_index;
        assert_eq!(
            own,
            self.log.term_at(index) == Some(self.term),
            "the term starts at its first entry"
        );
        own
    }

    /// Whether this leader has committed an entry of its own term. Only then is its commit index
    /// known to be current.
    pub(super) fn has_committed_in_term(&self, leader: &Leader) -> bool {
        self.commit >= leader.term_first_index
    }

    /// Tells Raft that the entries up to `index` are applied. Raft may then drop them from memory,
    /// but keeps the newest for lagging followers.
    pub fn on_applied(&mut self, index: Index) {
        assert!(index <= self.commit, "only what is committed is applied");
        if index <= self.applied {
            return;
        }
        self.applied = index;

        if let Some(held_bytes) = self.bytes_worth_trimming() {
            let wanted = self.log.kept_from(self.kept_bytes());
            self.log.drop_to(self.last_droppable(wanted, held_bytes));
        }
    }

    /// Drops the oldest of the entries that a group without followers keeps, if that one is large.
    /// Otherwise each idle shard of a node could hold a megabyte.
    pub fn trim_large_entry(&mut self) {
        if let Some(held_bytes) = self.bytes_worth_trimming().filter(|_| self.is_alone()) {
            let wanted = self.log.kept_from(self.kept_bytes()).next();
            self.log.drop_to(self.last_droppable(wanted, held_bytes));
        }
    }

    /// Frees the log's memory that holds no entry, and returns its size in bytes.
    pub fn shrink_log(&mut self) -> usize {
        self.log.shrink()
    }

    /// Returns the size of the log in memory, if trimming would free enough to be worth its CPU
    /// cache misses.
    #[inline]
    fn bytes_worth_trimming(&self) -> Option<u64> {
        let held_bytes = self.log.bytes_after(self.log.first_index().prev());
        let slack_bytes = self.limits.log_kept / LOG_SLACK_DIVISOR;
        (held_bytes > (self.kept_bytes() + slack_bytes) as u64).then_some(held_bytes)
    }

    /// The bytes of the newest entries that stay in memory for followers. A node with many groups
    /// would spend much memory on that, so a group without followers keeps little.
    #[inline]
    fn kept_bytes(&self) -> usize {
        if self.is_alone() { self.limits.log_kept / ALONE_DIVISOR } else { self.limits.log_kept }
    }

    #[inline]
    fn is_alone(&self) -> bool {
        self.configuration().members().len() == 1
    }

    /// Returns the highest index up to `wanted` that may be dropped from memory. `held_bytes` is
    /// the size of the log in memory. Each step is one more reason to keep entries.
    #[inline]
    fn last_droppable(&self, wanted: Index, held_bytes: u64) -> Index {
        // Keep all entries that are not yet applied or not yet handed to the WAL.
        let mut drop_to = wanted.min(self.applied).min(self.durability.emitted());

        // A log may be configured to keep a longer run of its newest entries (its *tail*), so that
        // a change of leader causes no snapshot.
        if let Some(before_tail) = self.index_before_tail() {
            drop_to = drop_to.min(before_tail);
        }

        // Keep what lagging followers need, unless the log has outgrown the limit for that.
        let bytes_max_for_followers = self.limits.log_pinned as u64;
        if held_bytes <= bytes_max_for_followers {
            drop_to = drop_to.min(self.followers_need_after());
        }

        // Keep what a shard split needs, which the split itself limits.
        if let Some(split_needs_after) = self.split_needs_after {
            drop_to = drop_to.min(split_needs_after);
        }
        drop_to
    }

    /// Returns the index after which a long log, one with a `log_tail` limit, keeps its newest
    /// entries (its *tail*) in memory. Returns `None` if the log is not long, or if its recent
    /// requests are all small.
    fn index_before_tail(&self) -> Option<Index> {
        let tail_bytes = self.limits.log_tail?;
        let limit_by_entries = Index(self.applied.0.saturating_sub(TAIL_ENTRIES_MAX));
        if !self.log.has_large_after(limit_by_entries) {
            return None;
        }

        // Both limits apply, so the one that leaves the shorter tail decides.
        let limit_by_bytes = self.log.kept_from(tail_bytes);
        Some(limit_by_bytes.max(limit_by_entries))
    }

    /// Returns the index after which the log must stay in memory, so that responsive followers can
    /// catch up.
    fn followers_need_after(&self) -> Index {
        self.needed_after(|f| match self.limits.log_tail.is_some() {
            true => f.heard_at.is_none() || f.is_heard(self.now, LONG_LOG_SILENCE_MAX),
            false => f.is_heard(self.now, self.election_timeout_max),
        })
    }

    /// The index after which the chosen followers need the log. Those that it can no longer help do
    /// not count.
    fn needed_after(&self, is_chosen: impl Fn(&Progress) -> bool) -> Index {
        let Role::Leader(leader) = &self.role else { return self.applied };
        let is_kept = |index: &Index| index.next() >= self.log.first_index();
        let needs = |f: &Progress| match f.state {
            // A new leader does not know yet how far back a follower is.
            ProgressState::Probe(_) if is_kept(&f.next.prev()) => Some(f.matched),
            ProgressState::Replicate | ProgressState::Probe(_) => {
                let counts = is_kept(&f.matched) || f.is_heard(self.now, self.election_timeout_max);
                counts.then_some(f.matched)
            }
            ProgressState::Snapshot(Sending::Pieces { index, .. }) if is_kept(&index) => {
                Some(index)
            }
            ProgressState::Snapshot(_) => leader.snapshot_begun_index,
        };

        let kept_for = leader.followers.iter().filter(|f| f.left_behind != Some(LeftBehind::Full));
        let chosen = kept_for.filter(|f| is_chosen(f));
        chosen.filter_map(needs).min().unwrap_or(self.applied)
    }

    /// The bytes of applied entries that are kept for followers that run and make progress, among
    /// those that `counts` accepts.
    pub fn lag_bytes(&self, counts: impl Fn(NodeId) -> bool) -> u64 {
        let needed = self.needed_after(|f| {
            counts(f.node)
                && f.is_heard(self.now, PAUSE_MAX)
                && f.advanced_at.is_some_and(|at| at + STUCK_AFTER >= self.now)
        });
        self.log.bytes_after(needed).saturating_sub(self.log.bytes_after(self.applied))
    }

    /// Starts a leadership transfer. Once `to` has the whole log, it is sent `TimeoutNow`.
    /// Proposals are refused until this leader steps down or the maximum election timeout has
    /// passed.
    pub fn transfer(&mut self, now: Time, to: NodeId, out: &mut Output) {
        self.advance(now);

        let expires_at = now + self.election_timeout_max;
        let known = self.configuration().voters().any(|m| m.node == to) && to != self.node;
        if let Role::Leader(leader) = &mut self.role
            && known
        {
            leader.transfer = Some(Transfer { to, expires_at, asked: false });
        }

        self.report_leader(out);
    }

    /// Bars this replica from leading, or lifts the bar. A barred leader steps down. The replica
    /// still stores entries and votes.
    pub fn set_barred(&mut self, is_barred: bool, out: &mut Output) {
        self.is_barred = is_barred;
        match self.role {
            _ if !is_barred => {}
            Role::Follower(_) => {}
            Role::PreCandidate(_) | Role::Candidate(_) => self.become_follower(self.term, None),
            Role::Leader(_) => self.hand_over(out),
        }
        self.report_leader(out);
    }

    /// Makes this replica campaign only after the others have had their chance, or like them again.
    pub fn set_reluctant(&mut self, is_reluctant: bool) {
        self.is_reluctant = is_reluctant;
    }

    /// True if this replica is barred from leading.
    pub fn is_barred(&self) -> bool {
        self.is_barred
    }

    /// Reports that a follower is barred from leading, so that it is not offered the leadership.
    pub fn on_follower_barred(&mut self, node: NodeId) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(follower) = leader.followers.iter_mut().find(|it| it.node == node)
        {
            follower.is_barred = true;
        }
    }

    /// Steps down, and asks the most up-to-date voter to campaign immediately. That is safe,
    /// because stepping down ends the lease.
    pub(super) fn hand_over(&mut self, out: &mut Output) {
        let voters = self.progress().iter().filter(|f| f.is_voter());
        let successor = voters.max_by_key(|f| f.matched).map(|f| f.node);

        self.become_follower(self.term, None);
        if let Some(to) = successor {
            let body = Body::TimeoutNow(peer::TimeoutNow { term: self.term.0 });
            out.send(to, Hold::Now, body);
        }
    }

    /// Whether a leadership transfer is in progress.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.transfer.is_some())
    }

    /// The possible targets of a leadership transfer: voters in the `Replicate` state that have
    /// replied recently and lag by at most `lag_max` bytes.
    pub fn successors(&self, now: Time, lag_max: u64) -> impl Iterator<Item = &Progress> {
        self.progress().iter().filter(move |follower| {
            follower.is_voter()
                && !follower.is_barred
                && follower.left_behind.is_none()
                && follower.state == ProgressState::Replicate
                && follower.is_heard(now, self.election_timeout_max)
                && self.log.bytes_after(follower.matched) <= lag_max
        })
    }
}

/// The time of the next heartbeat. It is a multiple of the interval, so that the heartbeats of all
/// groups of an engine share one network write.
pub(super) fn next_heartbeat_at(now: Time, heartbeat: Duration) -> Time {
    let every = u64::try_from(heartbeat.as_nanos()).expect("a heartbeat is short");
    assert!(every > 0, "the heartbeat interval is positive");
    Time((now.0 / every + 1) * every)
}

impl Progress {
    fn on_acknowledged(&mut self, index: Index, echo: Time, first: Index) {
        self.on_matched(index);
        match self.state {
            // Leave the `Probe` state only on a reply to the probe itself. `echo` is the send time
            // of the message being answered. If it is stale, that message was sent before the
            // probe. A follower that is held answers heartbeats, which name no entry.
            ProgressState::Probe(_) if echo >= self.stale_before && !self.is_held() => {
                self.replicate();
            }
            ProgressState::Snapshot(_) if self.matched.next() >= first => {
                self.probe(self.matched.next(), Due::Now);
            }
            _ => {}
        }
    }

    /// Chooses what to send after a rejection. `agreed` is the last index at which the logs can
    /// still match, and `first` is the leader's first index in memory.
    fn on_rejected(&mut self, agreed: Option<Index>, first: Index) {
        self.matched_at_rejection = self.matched;
        match agreed {
            Some(agreed) if agreed >= self.matched => self.probe(agreed.next(), Due::NowWithEntry),
            _ if self.matched >= first.prev() => self.probe(self.matched.next(), Due::Now),
            _ => self.state = ProgressState::Snapshot(Sending::Wanted),
        }
    }
}
