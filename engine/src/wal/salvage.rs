//! Reads what is left of a damaged WAL, for `tercetd recover`.
//!
//! Unlike recovery, this reads every intact batch of every file, also after a *hole*: a place where
//! batches are lost. Each group gets its newest snapshot file, and the entries after it up to the
//! first one that is lost. So a hole costs only the groups that still need entries from it.
//!
//! The result must never be used to vote or to acknowledge entries.

use super::batch::Batch;
use super::inspect::{Found, inspect};
use super::record::{self, RecordHeader, RecordKind};
use super::{GroupRow, Replay};
use crate::entry::{self, Entry};
use crate::ids::{GroupId, Incarnation, Index, Position, Term};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The files beside a damaged WAL.
#[derive(Default, Debug)]
pub struct Beside {
    /// The index and the term of each group's newest intact snapshot.
    pub snapshots: BTreeMap<GroupId, (Index, Term)>,
    /// The entries that were copied out of the WAL for damaged replicas, one file each.
    pub logs: Vec<Vec<u8>>,
}

/// One group's records so far.
#[derive(Default)]
struct Remains<'a> {
    replica: Option<Incarnation>,
    term: Term,
    commit: Index,
    entries: BTreeMap<Index, Entry<'a>>,
    /// True if a hole may have replaced the last entry, which was not known to be committed.
    is_last_in_doubt: bool,
    /// The entries that may not follow the entry before them in `entries`.
    breaks: Vec<Index>,
}

/// Collects what remains of each group from a damaged WAL's intact batches, and from the snapshots
/// and logs stored beside it. Passes that to `visit`, in the order that [`Replay`] describes.
pub(super) fn salvage(
    segments: &[(u32, &[u8])],
    Beside { snapshots, logs }: &Beside,
    visit: &mut dyn FnMut(Replay<'_>),
) {
    let mut groups = BTreeMap::from_iter(snapshots.keys().map(|it| (*it, Remains::default())));
    let mut previous_intact = Position::ZERO;
    for batch in intact_batches(segments) {
        // All batches below `durable_below` had been synced when this batch was written. If the
        // expected batch is among them, it is lost, and has left a hole.
        let expected = previous_intact.0 + 1;
        let follows_hole = expected < batch.header.durable_below.0;
        if follows_hole {
            for remains in groups.values_mut() {
                remains.on_hole();
            }
        }
        previous_intact = batch.header.number;

        for (header, body) in batch.records() {
            match header.kind {
                RecordKind::Free => {}
                RecordKind::Checkpoint => {
                    for (group, row) in record::rows(body) {
                        groups.entry(group).or_default().on_checkpoint(&row);
                    }
                }
                _ => groups.entry(header.group).or_default().on_record(&header, body),
            }
        }
    }

    // The entries that were copied out of the WAL only fill in those that it lacks.
    for entry in logs.iter().flat_map(|bytes| entries_of(bytes)) {
        let remains = groups.entry(entry.header.group).or_default();
        remains.entries.entry(entry.header.index).or_insert(entry);
    }

    for (group, remains) in groups {
        remains.visit(group, snapshots.get(&group).copied(), visit);
    }
}

/// Returns the intact batches in the order of writing. Those of another WAL than most batches have
/// are left out.
fn intact_batches<'a>(segments: &[(u32, &'a [u8])]) -> Vec<Batch<'a>> {
    let mut by_wal = BTreeMap::<u64, Vec<Batch<'a>>>::new();
    for found in segments.iter().flat_map(|(_, bytes)| inspect(bytes)) {
        if let Found::Batch(batch) = found {
            by_wal.entry(batch.header.wal).or_default().push(batch);
        }
    }

    let mut batches = by_wal.into_values().max_by_key(Vec::len).unwrap_or_default();
    batches.sort_by_key(|batch| batch.header.number);
    batches.dedup_by_key(|batch| batch.header.number);
    batches
}

/// Iterates over consecutive entries, up to the first one that is damaged.
fn entries_of(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    core::iter::from_fn(move || {
        let entry = entry::read(bytes).ok()?;
        bytes = &bytes[entry.bytes.len()..];
        Some(entry)
    })
}

impl<'a> Remains<'a> {
    fn last(&self) -> Option<&Entry<'a>> {
        self.entries.values().next_back()
    }

    fn on_hole(&mut self) {
        self.is_last_in_doubt = self.last().is_some_and(|it| it.header.index > self.commit);
    }

    fn on_checkpoint(&mut self, row: &GroupRow) {
        self.replica = row.replica;
        self.term = self.term.max(row.term);
        self.commit = self.commit.max(row.commit);
    }

    /// Applies one of the group's records. Unlike recovery, it expects earlier ones to be missing.
    fn on_record(&mut self, header: &RecordHeader, body: &'a [u8]) {
        match header.kind {
            RecordKind::Replica => {
                *self = Remains { replica: header.incarnation(), ..Remains::default() };
            }
            // A vote record with `last` set only repeats the vote, in order to store a commit
            // index. Ignore that index, because it may be that of entries in a hole.
            RecordKind::Vote if header.last > 0 => {}
            RecordKind::Vote => self.on_vote(header.term),
            RecordKind::Truncate => self.truncate(Index(header.first)),
            RecordKind::Entries => {
                self.on_entries(Index(header.first), body);
                self.commit = self.commit.max(header.commit());
            }
            RecordKind::Carry => self.insert(body),
            RecordKind::Snapshot | RecordKind::Checkpoint | RecordKind::Free => {}
        }
    }

    /// Applies a record that enters `term`, or votes in it.
    fn on_vote(&mut self, term: Term) {
        // Only a leader of a later term can have replaced the last entry during a hole. If the term
        // right after that entry's begins only here, the hole hides no such leader.
        let follows_last_entry = self.last().is_some_and(|it| it.header.term.0 + 1 == term.0);
        if follows_last_entry {
            self.is_last_in_doubt = false;
        }
        self.term = self.term.max(term);
    }

    fn on_entries(&mut self, first: Index, bytes: &'a [u8]) {
        // A hole may hide the record that truncated the log here.
        self.truncate(first);
        self.insert(bytes);

        // Two entries of one term are from one leader's log, so they fit together.
        let term_at = |index: Index| self.entries.get(&index).map(|it| it.header.term);
        let changes_term = term_at(first.prev()).is_some_and(|it| Some(it) != term_at(first));
        let was_in_doubt = core::mem::take(&mut self.is_last_in_doubt);
        if was_in_doubt && changes_term {
            self.breaks.push(first);
        }
    }

    fn truncate(&mut self, from: Index) {
        self.entries.split_off(&from);
        self.breaks.retain(|index| *index < from);
    }

    fn insert(&mut self, bytes: &'a [u8]) {
        self.entries.extend(entries_of(bytes).map(|entry| (entry.header.index, entry)));
    }

    /// Returns the entries that are known to continue a snapshot.
    fn log_after(&self, (snapshot, snapshot_term): (Index, Term)) -> Vec<Entry<'a>> {
        let mut log = Vec::new();
        if self.entries.get(&snapshot).is_some_and(|it| it.header.term != snapshot_term) {
            return log;
        }

        let mut last_index = snapshot;
        let mut last_term = snapshot_term;
        while let Some(entry) = self.entries.get(&last_index.next()) {
            let is_break = !log.is_empty() && self.breaks.contains(&entry.header.index);
            if is_break || entry.header.term < last_term {
                break;
            }

            last_index = entry.header.index;
            last_term = entry.header.term;
            log.push(*entry);
        }
        log
    }

    fn visit(
        &self,
        group: GroupId,
        snapshot: Option<(Index, Term)>,
        visit: &mut dyn FnMut(Replay<'_>),
    ) {
        let log = self.log_after(snapshot.unwrap_or_default());
        let last_entry = log.last().map(|it| (it.header.index, it.header.term));
        let Some((last, last_term)) = last_entry.or(snapshot) else { return };

        visit(Replay::Replica { group, replica: self.replica.unwrap_or(Incarnation::NONE) });
        visit(Replay::Vote { group, term: self.term.max(last_term), vote: None });
        if let Some((index, term)) = snapshot {
            visit(Replay::Snapshot { group, index, term });
        }
        visit(Replay::Commit { group, commit: self.commit.min(last) });
        for entry in log {
            visit(Replay::Entry(entry));
        }
    }
}
