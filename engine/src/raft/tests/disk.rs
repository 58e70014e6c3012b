//! A simulated WAL of one group, which distinguishes written records from durable ones.

use super::cluster::Machine;
use crate::entry;
use crate::ids::{Index, NodeId, Position, Term};
use crate::raft::{Log, PersistentState};
use std::collections::BTreeMap;

/// A WAL record.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Record {
    Entry(Vec<u8>),
    Truncate(Index),
    Vote(Term, Option<NodeId>),
    Snapshot(Index, Term),
    Commit(Index),
}

/// A simulated disk with the WAL records written so far. Only the records up to the last sync are
/// durable.
#[derive(Clone, Default)]
pub struct Disk {
    records: Vec<(u64, Record)>,
    /// The number of the batch that is being filled.
    open: u64,
    /// The number of the last durable batch.
    pub synced: u64,
    /// The number of the batch that is being synced.
    pub syncing: Option<u64>,
    /// Maps each snapshot's index to its term and bytes. Snapshot files are durable as soon as they
    /// are written.
    pub files: BTreeMap<Index, (Term, Vec<u8>)>,
    /// The term of each durable entry after the snapshot, by index.
    shadow: BTreeMap<Index, Term>,
    shadow_base: Option<Index>,
}

impl Disk {
    pub fn new() -> Disk {
        Disk { open: 1, ..Disk::default() }
    }

    /// Appends a record, and returns the position of its batch.
    pub fn write(&mut self, record: Record) -> Position {
        self.records.push((self.open, record));
        Position(self.open)
    }

    /// Returns the number of the last batch that has a record. Once that batch is synced, all
    /// records are durable.
    pub fn covers_all(&self) -> u64 {
        self.records.last().map_or(0, |(at, _)| *at)
    }

    /// Starts a sync of the written records. Returns false if a sync is in progress or there is
    /// nothing new to sync.
    pub fn begin_sync(&mut self) -> bool {
        if self.syncing.is_some() || self.covers_all() < self.open {
            return false;
        }
        self.syncing = Some(self.open);
        self.open += 1;
        true
    }

    pub fn end_sync(&mut self) -> Position {
        let unit = self.syncing.take().expect("a sync is under way");
        for (_, record) in self.records.iter().filter(|(at, _)| *at == unit) {
            match record {
                Record::Entry(bytes) => {
                    let header = entry::read(bytes).expect("an entry was written").header;
                    self.shadow.insert(header.index, header.term);
                }
                Record::Truncate(from) => drop(self.shadow.split_off(from)),
                Record::Snapshot(index, term) if Some(*index) > self.shadow_base => {
                    if self.shadow.get(index) != Some(term) {
                        self.shadow.clear();
                    }
                    self.shadow = self.shadow.split_off(&index.next());
                    self.shadow_base = Some(*index);
                }
                Record::Vote(..) | Record::Commit(_) | Record::Snapshot(..) => {}
            }
        }
        self.synced = unit;
        Position(unit)
    }

    /// True if this entry would survive a power failure now.
    pub fn holds(&self, index: Index, term: Term) -> bool {
        Some(index) <= self.shadow_base || self.shadow.get(&index) == Some(&term)
    }

    /// Simulates a power failure, which discards all unsynced records.
    pub fn lose_power(&mut self) {
        self.syncing = None;
        self.records.retain(|(at, _)| *at <= self.synced);
        self.open = self.synced + 1;
    }

    /// Compacts the durable records, dropping those that the newest durable snapshot replaces.
    pub fn reclaim(&mut self, chunk_bytes: usize) {
        let synced = self.synced;
        let live = self.records.iter().filter(|(at, _)| *at > synced).cloned().collect();
        let all = core::mem::replace(&mut self.records, live);
        let durable: Vec<_> = all.into_iter().filter(|(at, _)| *at <= synced).collect();
        let state = Disk { records: durable, ..Disk::default() }.restore(chunk_bytes);
        let (snapshot, log) = (state.snapshot_index(), &state.log);
        let term = log.term_at(snapshot).expect("the log begins at its snapshot");
        let mut short = vec![
            (0, Record::Vote(state.term, state.vote)),
            (0, Record::Snapshot(snapshot, term)),
            (0, Record::Commit(state.commit)),
        ];
        let mut index = log.first_index();
        while let Some(entry) = log.entry(index) {
            short.push((0, Record::Entry(entry.bytes.to_vec())));
            index = index.next();
        }
        short.append(&mut self.records);
        self.records = short;
        self.files = self.files.split_off(&snapshot);
    }

    /// Rebuilds Raft's persistent state by replaying all WAL records.
    pub fn restore(&self, chunk_bytes: usize) -> PersistentState {
        let mut restored =
            PersistentState { log: Log::new(chunk_bytes), ..PersistentState::default() };
        for (_, record) in &self.records {
            let done = match record {
                Record::Entry(bytes) => restored.on_entry(entry::read(bytes).expect("an entry")),
                Record::Truncate(from) => {
                    cut(&mut restored, *from);
                    Ok(())
                }
                Record::Vote(term, vote) => restored.on_vote(*term, *vote),
                Record::Snapshot(index, term) => {
                    restored.on_snapshot(*index, *term);
                    Ok(())
                }
                Record::Commit(commit) => {
                    restored.on_commit(*commit);
                    Ok(())
                }
            };
            done.expect("the WAL is consistent");
        }
        restored.check().expect("nothing is missing");
        if let Some((_, bytes)) = self.files.get(&restored.snapshot_index()) {
            restored.on_configuration(Machine::restore(bytes).1);
        }
        restored
    }
}

/// Replays a truncation. Only tests need this: the real WAL omits truncated entries from its
/// replay, but the simulated disk returns every record.
pub fn cut(restored: &mut PersistentState, from: Index) {
    assert!(from > restored.commit, "what is committed is never cut");
    restored.log.truncate(from);
}
