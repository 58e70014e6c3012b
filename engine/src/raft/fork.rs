//! A log that begins as a copy of another group's: the Raft side of a shard split.
//!
//! The shard that splits is the *parent*, and the new shard is the *child*. Each replica of the
//! child *adopts* (copies) a snapshot and committed entries of the parent, with their indexes,
//! terms and times. No configuration in them lists the child's replica, so it does not campaign
//! yet. The copy ends at the *cut*, which is the parent's `SPLIT` entry. The child's replica then
//! appends one entry that names the child's members.
//!
//! # Safety
//!
//! Every replica of the child builds this same log prefix independently, and treats it as
//! committed. Only a replica with the whole prefix is a member, so every leader of the child has
//! all of it, and leads a later term. Adopted entries therefore never conflict with a leader's, and
//! a replica may get the prefix from the parent and from the child's leader at the same time.

use super::output::{Install, Output};
use super::role::Role;
use super::{Configuration, Raft};
use crate::entry::{self, EntryHeader, kind};
use crate::ids::{Index, Term};
use crate::time::{Elapsed, Time};
use wire::peer::{FeedPiece, Snapshot};

impl Raft {
    /// Whether this replica is a member of the newest configuration.
    pub fn is_member(&self) -> bool {
        self.configuration().has_replica(self.node, self.incarnation)
    }

    /// Whether a snapshot is fully received but not yet installed. The log accepts no entries
    /// meanwhile.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// Returns the number of bytes received of the incomplete incoming snapshot
    /// ([`Raft::receiving`]), or 0 if there is none.
    pub fn received(&self) -> u64 {
        match &self.role {
            Role::Follower(follower) => follower.receiving.map_or(0, |it| it.received),
            _ => 0,
        }
    }

    /// Keeps the entries after the index `after` in memory, so that a shard split can still copy
    /// them to the new shard. The caller must bound their size. `None` removes the pin.
    pub fn pin_log(&mut self, after: Option<Index>) {
        self.split_needs_after = after;
    }

    /// Like `pin_log`, but keeps the last `bytes` bytes of the log and all later entries.
    pub fn pin_log_tail(&mut self, bytes: usize) {
        self.split_needs_after = Some(self.log.kept_from(bytes));
    }

    /// Accepts the next piece of the parent shard's snapshot, and returns the request to store it.
    /// Returns `None` if:
    /// - this replica is already a member, is not a follower, or is installing a snapshot;
    /// - this group has a known leader, which may be sending a snapshot of its own;
    /// - the log already reaches the snapshot's index;
    /// - the piece is malformed or not the next in order.
    pub fn adopt_piece(
        &mut self,
        now: Time,
        piece: &FeedPiece<'_>,
        out: &mut Output,
    ) -> Option<Install> {
        self.advance(now);
        let &FeedPiece { index, term, offset, total, bytes, .. } = piece;
        if !self.may_adopt() || self.leader().is_some() || Index(index) <= self.log.last_index() {
            return None;
        }

        self.reach_term(Term(term), out);
        let piece = Snapshot { term, index, index_term: term, sent_at: 0, offset, total, bytes };
        let install = self.follower().accept_piece(now, &piece)?;

        if offset + bytes.len() as u64 == total {
            self.installing = Some((install.index, install.term));
        }
        Some(install)
    }

    /// Appends the parent shard's committed entries that follow this log's last entry, and commits
    /// them.
    pub fn adopt_entries(&mut self, now: Time, mut run: &[u8], out: &mut Output) {
        self.advance(now);
        if !self.may_adopt() {
            return;
        }

        let before = self.log.last_index();
        while let Ok(entry) = entry::read_unchecked(run) {
            run = &run[entry.bytes.len()..];
            if entry.header.index == self.log.last_index().next() {
                self.log.append(&EntryHeader { group: self.group, ..entry.header }, entry.payload);
            }
        }

        if self.log.last_index() > before {
            self.follow_newest_time();
            self.commit_adopted(out);
        }
    }

    /// Appends the entry that lists the child's members. The log must end with the parent's `SPLIT`
    /// entry.
    pub fn adopt_members(&mut self, now: Time, time: Elapsed, members: &[u8], out: &mut Output) {
        self.advance(now);
        assert!(self.may_adopt(), "a child that waits for its members follows");
        assert!(Configuration::decode(members).is_some(), "a leader encoded the members");

        let header = EntryHeader {
            group: self.group,
            kind: kind::MEMBERS,
            term: self.log.last_term(),
            index: self.log.last_index().next(),
            time,
            principal: 0,
        };
        self.log.append(&header, members);

        self.campaign_at = now + self.campaign_delay();
        self.commit_adopted(out);
    }

    /// Starts an election at the next tick instead of waiting for the election timeout, unless a
    /// leader is known.
    pub fn campaign_soon(&mut self) {
        if self.leader().is_none() {
            self.campaign_at = self.now;
        }
    }

    /// Steps down and immediately campaigns for the next term. Stepping down ends the leader's
    /// lease, so voters may vote at once even if they have recently heard from this leader.
    pub fn renew_term(&mut self, now: Time, out: &mut Output) {
        self.advance(now);
        assert!(self.is_leader(), "only a leader can give its lease up");

        let ended = self.term;
        self.become_follower(self.term, None);
        if self.may_campaign() {
            self.campaign_as_transferee(out);
        }
        assert!(!self.is_leader() || self.term > ended, "it leads again only in a later term");

        self.report_leader(out);
        self.check();
    }

    fn may_adopt(&self) -> bool {
        matches!(self.role, Role::Follower(_)) && self.installing.is_none() && !self.is_member()
    }

    fn reach_term(&mut self, term: Term, out: &mut Output) {
        if term > self.term {
            self.adopt_term(term, out);
        }
    }

    fn commit_adopted(&mut self, out: &mut Output) {
        assert!(matches!(self.role, Role::Follower(_)), "only a follower adopts entries");
        assert!(self.commit <= self.log.last_index(), "the commit index never falls");

        self.reach_term(self.log.last_term(), out);
        self.emit_entries_to_wal(out);
        self.commit = self.log.last_index();

        // Mark the entries copied from the parent as matching the leader's log, because every
        // leader of the child shard has them. The follower then acknowledges them, which tells the
        // leader that no snapshot is needed.
        self.follower().last_matching = self.commit;
        self.check();
    }
}
