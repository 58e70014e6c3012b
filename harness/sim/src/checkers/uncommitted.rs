//! Copies of the entries that leaders have not committed yet.
//!
//! The checkers read a log between loop iterations. In one iteration, a leader can commit and apply
//! more than it keeps in memory, so its log may no longer have entries that no checker has seen.

use engine::entry::{self, Entry};
use engine::ids::{GroupId, Index, Term};
use engine::shard::Shard;
use std::collections::BTreeMap;

/// The copies for each group, from the leader of its latest term.
#[derive(Default)]
pub(super) struct Uncommitted(BTreeMap<GroupId, Tail>);

/// Encoded entries of one leader's log. That log only grows during the term.
pub(super) struct Tail {
    term: Term,
    entries: BTreeMap<Index, Vec<u8>>,
}

impl Uncommitted {
    /// Copies a leader's new entries, and forgets those that it has committed.
    pub fn on_leaders_turn(&mut self, shard: &Shard) {
        let raft = shard.raft();
        let empty = || Tail { term: raft.term(), entries: BTreeMap::new() };
        let tail = self.0.entry(shard.group()).or_insert_with(empty);
        if tail.term > raft.term() {
            return;
        }
        if tail.term < raft.term() {
            *tail = empty();
        }

        tail.entries = tail.entries.split_off(&raft.commit().next());
        let known = tail.entries.last_key_value().map_or(raft.commit(), |(index, _)| *index);
        for index in (known.next().0..=raft.last_index().0).map(Index) {
            let entry = raft.log().entry(index).expect("a log has its uncommitted entries");
            tail.entries.insert(index, entry.bytes.to_vec());
        }
    }

    /// Removes the copies of a replica's entries, if it leads and has dropped the one at `first`.
    pub fn take_if_dropped(&mut self, shard: &Shard, first: Index) -> Option<Tail> {
        let raft = shard.raft();
        let is_own = raft.is_leader() && self.0.get(&shard.group())?.term == raft.term();
        if is_own && first < raft.log().first_index() {
            self.0.remove(&shard.group())
        } else {
            None
        }
    }
}

/// Returns the entry at `index`, from a replica's log or from the `copies` of it.
pub(super) fn entry_at<'a>(
    shard: &'a Shard,
    copies: Option<&'a Tail>,
    index: Index,
) -> Result<Entry<'a>, String> {
    let copy = || entry::read_unchecked(copies?.entries.get(&index)?).ok();
    let entry = shard.raft().log().entry(index).or_else(copy);
    entry.ok_or_else(|| format!("group {}: {index} is not to be seen", shard.group()))
}
