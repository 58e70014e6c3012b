//! Recovers a shard that has lost its majority, from everything that one replica has.
//!
//! The replica can no longer learn which of its last entries were committed, so it applies all of
//! them. They include every acknowledged write that this replica received. They may also include
//! unacknowledged writes, whose callers were told that the outcome is unknown.

use super::Replica;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Term};
use crate::raft::{Configuration, Member};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The data recovered from one replica.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Salvaged {
    /// The replica's Raft group.
    pub group: GroupId,
    /// The highest term that the replica has seen.
    pub term: Term,
    /// The last index in the replica's log.
    pub index: Index,
    /// The term of the entry at `index`.
    pub index_term: Term,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The index and term of each term's first entry, as far back as the log was in memory.
    pub terms: Vec<(Index, Term)>,
    /// The Raft group's members according to this replica. If the node has no replica, both this
    /// list and the salvaged state are empty.
    pub members: Vec<Member>,
    /// A snapshot of the state with all entries applied.
    pub snapshot: Vec<u8>,
    /// The pages of message bodies that filled up while the log was applied, as a map from page
    /// number to file contents. The other pages that `snapshot` refers to are already on disk.
    pub sealed: BTreeMap<u64, Vec<u8>>,
}

/// The known facts about the log that led to a state.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    /// The term and the index of the last entry.
    pub last: (Term, Index),
    /// The index up to which the entries may have been acknowledged, and so must not be dropped
    /// unasked.
    pub commit: Index,
    /// As [`Salvaged::terms`]; empty if unknown.
    pub terms: &'a [(Index, Term)],
}

impl History<'_> {
    /// True if the two logs have forked, and choosing the newer one would drop committed entries of
    /// the other.
    pub fn conflicts_with(&self, other: &History<'_>) -> bool {
        let (older, newer) = if self.last <= other.last { (self, other) } else { (other, self) };
        let terms = older.term_at(older.commit).zip(newer.term_at(older.commit));
        let (_, newer_last) = newer.last;
        older.commit > newer_last || terms.is_some_and(|(older, newer)| older != newer)
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        let known = self.terms.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term);
        let (last_term, last_index) = self.last;
        if index == last_index { Some(last_term) } else { known }
    }
}

impl Salvaged {
    /// A placeholder for a group of which `node` has no replica. `state` appends the encoding of
    /// the group's initial state.
    pub fn without_replica(
        group: GroupId,
        node: NodeId,
        state: impl FnOnce(&mut Vec<u8>),
    ) -> Salvaged {
        let mut snapshot = Vec::new();
        Configuration::of_voters([(node, Incarnation::NONE)].into_iter()).encode(&mut snapshot);
        state(&mut snapshot);

        // Report index 1 and term 1, so that a replica from any other node counts as newer.
        Salvaged {
            group,
            term: Term(1),
            index: Index(1),
            index_term: Term(1),
            commit: Index::ZERO,
            terms: Vec::new(),
            members: Vec::new(),
            snapshot,
            sealed: BTreeMap::new(),
        }
    }

    /// This replica's history.
    pub fn history(&self) -> History<'_> {
        let last = (self.index_term, self.index);
        History { last, commit: self.commit, terms: &self.terms }
    }
}

impl Replica {
    /// Applies all entries, committed or not, and returns the result. Returns `None` if the replica
    /// has neither a log nor a snapshot. The replica must not be used afterwards.
    pub fn salvage(&mut self) -> Option<Salvaged> {
        let index = self.raft.last_index();
        if index == Index::ZERO {
            return None;
        }

        // A state hash that is in progress would block the snapshot below.
        self.discard_check();
        self.apply_regardless_of_commit(index);
        let members = self.known_members_or_self();

        // The snapshot refers to sealed pages of message bodies, and those in memory may have no
        // file yet. So return them too, including the ones that the entries have just sealed.
        self.take_page_updates();
        let sealed = self.encode_pages_in_memory();

        let mut snapshot = Vec::new();
        members.encode(&mut snapshot);
        self.state.snapshot_whole(&mut snapshot);

        Some(Salvaged {
            group: self.group,
            term: self.raft.term(),
            index,
            index_term: self.raft.log().last_term(),
            commit: self.raft.commit(),
            terms: self.term_starts(),
            members: members.members().to_vec(),
            snapshot,
            sealed,
        })
    }

    /// Applies the log's entries up to `index`, whether or not they are committed.
    fn apply_regardless_of_commit(&mut self, index: Index) {
        let mut wakes = Vec::new();
        while self.applied < index {
            let next = self.applied.next();
            let entry = self.raft.log().entry(next).expect("what is not applied is in the log");
            self.state.apply(next, entry.header.time, entry.header.kind, entry.payload, &mut wakes);
            self.applied = next;
            wakes.clear();
        }
        assert_eq!(self.applied, index, "all that it has is in the state");
    }

    /// Returns the group's members. A replica that was still catching up may not know them yet, and
    /// then lists itself as the only voter.
    fn known_members_or_self(&self) -> Configuration {
        let known = self.raft.configuration();
        if *known == Configuration::UNKNOWN {
            Configuration::of_voters([(self.node, self.raft.incarnation())].into_iter())
        } else {
            known.clone()
        }
    }

    /// Returns the file of each page that the page store has in memory, by page number. A file
    /// contains all the bodies of its page, used or not.
    fn encode_pages_in_memory(&self) -> BTreeMap<u64, Vec<u8>> {
        let level = self.state.level();
        let mut files = BTreeMap::new();
        for page in self.state.bodies().into_iter().flat_map(|bodies| bodies.pages_from(0)) {
            if let Some(in_memory) = self.pages.get(page) {
                files.insert(page, in_memory.to_file((self.group, page), level, None));
            }
        }
        files
    }

    fn term_starts(&self) -> Vec<(Index, Term)> {
        let log = self.raft.log();
        let indexes = (log.first_index().prev().0..=log.last_index().0).map(Index);
        let mut terms = Vec::from_iter(indexes.filter_map(|it| Some((it, log.term_at(it)?))));
        terms.dedup_by_key(|(_, term)| *term);
        terms
    }
}
