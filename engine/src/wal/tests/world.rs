//! A test fixture that drives a WAL together with an in-memory disk and a reference model (the
//! oracle).

use crate::entry::{self, EntryHeader, kind};
use crate::ids::{GroupId, Incarnation, Index, NodeId, Position, Term};
use crate::time::Elapsed;
use crate::wal::WalError;
use crate::wal::Write;
use crate::wal::batch::PAGE_BYTES;
use crate::wal::high_water_mark;
use crate::wal::high_water_mark::{Copies, HIGH_WATER_MARK_COPIES};
use crate::wal::{Closing, Pin, Record, Replay, Wal, WalConfig};
use std::collections::{BTreeMap, BTreeSet};

pub const SEGMENT: u64 = 64 << 10;
pub const SEGMENTS_MAX: u32 = 6;
pub const GROUPS: u32 = 3;

pub fn config() -> WalConfig {
    let groups = (0..GROUPS).map(GroupId).collect();
    WalConfig { segment_bytes: SEGMENT, segments_max: SEGMENTS_MAX, groups }
}

/// The reference model of the data that the WAL should contain for one Raft group.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct Group {
    /// The replica's incarnation; 0 = no replica.
    pub incarnation: u8,
    pub term: u64,
    pub vote: Option<u32>,
    pub snapshot: (u64, u64),
    pub commit: u64,
    /// The encoded entries after the snapshot.
    pub log: Vec<Vec<u8>>,
}

impl Group {
    pub fn last(&self) -> u64 {
        self.snapshot.0 + self.log.len() as u64
    }

    pub fn entries(&self, first: u64, last: u64) -> Vec<u8> {
        let at = |index: u64| (index - self.snapshot.0 - 1) as usize;
        self.log[at(first)..=at(last)].concat()
    }
}

impl std::fmt::Debug for Group {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let terms: Vec<_> =
            self.log.iter().map(|e| entry::read(e).expect("an entry").header.term.0).collect();
        let Group { incarnation, term, vote, snapshot, commit, .. } = self;
        write!(
            f,
            "life {incarnation} term {term} vote {vote:?} snapshot {snapshot:?} commit {commit} {terms:?}"
        )
    }
}

pub type Oracle = Vec<Group>;

pub fn fresh() -> Oracle {
    vec![Group::default(); GROUPS as usize]
}

/// A disk, the WAL on it, and the WAL's expected contents.
pub struct World {
    /// The configuration of the next start.
    pub config: WalConfig,
    pub wal: Wal,
    /// Maps each slot to the contents of its segment file.
    pub disk: BTreeMap<u32, Vec<u8>>,
    pub write: Option<Write>,
    /// The copies of the high-water mark on the disk.
    pub high_water_marks: [Option<Vec<u8>>; HIGH_WATER_MARK_COPIES],
    /// The expected state after all appended records. `sealed` is the expected state after the last
    /// sealed batch, and `synced` after the last synced batch.
    pub now: Oracle,
    pub sealed: Oracle,
    pub synced: Oracle,
    /// The slots whose files are sparse.
    pub sparse: BTreeSet<u32>,
    /// The slots of the segment files that were filled with zeros, in the order in which they were
    /// filled.
    pub filled: Vec<u32>,
    wanted: Vec<u32>,
    seed: u64,
    term: u64,
    pub numbers: BTreeSet<u64>,
    /// The (slot, page) pairs that have been synced since their segment was opened.
    pages: BTreeSet<(u32, u64)>,
}

impl World {
    pub fn new() -> World {
        World::of(config())
    }

    /// Creates a test world whose segments start as sparse files, as in a new data directory.
    pub fn sparse(config: WalConfig) -> World {
        let mut world = World::of(config);
        world.sparse.extend(world.disk.keys());
        world.report_sparse();
        world
    }

    fn report_sparse(&mut self) {
        self.sparse.iter().for_each(|slot| self.wal.on_segment_sparse(*slot));
    }

    pub fn of(config: WalConfig) -> World {
        let disk = BTreeMap::from([(0, zeros()), (1, zeros())]);
        let opened = open_as(&config, &disk, [None; HIGH_WATER_MARK_COPIES], 1);
        let (wal, found) = opened.expect("a fresh disk is fine");
        assert_eq!(found, fresh());
        let kept = Some(wal.high_water_mark().to_bytes().to_vec());
        World {
            config,
            wal,
            high_water_marks: [kept.clone(), kept],
            disk,
            write: None,
            now: fresh(),
            sealed: fresh(),
            synced: fresh(),
            sparse: BTreeSet::new(),
            filled: Vec::new(),
            wanted: Vec::new(),
            seed: 1,
            term: 1,
            numbers: BTreeSet::new(),
            pages: BTreeSet::new(),
        }
    }

    /// Appends `count` entries with payloads of `size` bytes. Returns false if the WAL has no room
    /// for them.
    pub fn entries(&mut self, group: u32, count: u64, size: usize) -> bool {
        let g = &mut self.now[group as usize];
        let (first, last) = (g.last() + 1, g.last() + count);
        let mut fresh = Vec::new();
        for index in first..=last {
            let header = EntryHeader {
                group: GroupId(group),
                kind: kind::NOOP,
                term: Term(self.term),
                index: Index(index),
                time: Elapsed(index),
                principal: 0,
            };
            let mut bytes = Vec::new();
            entry::write(&header, &vec![index as u8; size], &mut bytes);
            fresh.push(bytes);
        }
        let bytes = fresh.concat();
        if !self.wal.has_room(bytes.len()) {
            return false;
        }
        g.log.extend(fresh);
        self.wal.append(Record::Entries {
            group: GroupId(group),
            first: Index(first),
            last: Index(last),
            last_term: Term(self.term),
            commit: Index(g.commit),
            bytes: &bytes,
        });
        true
    }

    /// Removes up to `count` uncommitted entries from the end of a group's log. Also picks a new
    /// term for the entries appended afterwards, which may be lower than the previous term.
    pub fn truncate(&mut self, group: u32, count: u64) {
        let g = &mut self.now[group as usize];
        let from = (g.last() + 1).saturating_sub(count).max(g.commit + 1);
        g.log.truncate((from - g.snapshot.0 - 1) as usize);
        self.wal.append(Record::Truncate { group: GroupId(group), from: Index(from) });
        self.term = (self.term * 7 + 3) % 23 + 1;
    }

    /// Toggles the group's replica: creates it if it is absent, and removes it if it exists.
    pub fn renew(&mut self, group: u32) {
        let g = &mut self.now[group as usize];
        *g = Group { incarnation: g.incarnation + 1, ..Group::default() };
        let replica = (g.incarnation % 2 == 1).then_some(Incarnation([g.incarnation; 16]));
        self.wal.append(Record::Replica { group: GroupId(group), replica });
        if replica.is_none() {
            g.incarnation = 0;
        }
    }

    pub fn vote(&mut self, group: u32, node: Option<u32>) {
        let g = &mut self.now[group as usize];
        g.term += 1;
        g.vote = node;
        let vote = node.map(NodeId);
        self.wal.append(Record::Vote { group: GroupId(group), term: Term(g.term), vote });
    }

    pub fn commit(&mut self, group: u32, part: u64) {
        let g = &mut self.now[group as usize];
        g.commit += (g.last() - g.commit).min(part);
        self.wal.on_commit(GroupId(group), Index(g.commit));
    }

    /// Records a snapshot at the commit index. If `beyond` is not 0, records an installed snapshot
    /// instead, `beyond` entries past the end of the log.
    pub fn snapshot(&mut self, group: u32, beyond: u64) {
        let g = &mut self.now[group as usize];
        let index = if beyond > 0 { g.last() + beyond } else { g.commit };
        let term = self.term;
        let (group, at) = (GroupId(group), Index(index));
        self.wal.append(Record::Snapshot { group, index: at, term: Term(term) });
        if index > g.snapshot.0 {
            let gone = (index - g.snapshot.0).min(g.log.len() as u64);
            g.log.drain(..gone as usize);
            g.snapshot = (index, term);
            g.commit = g.commit.max(index);
        }
    }

    /// Frees the oldest segment as an engine would.
    pub fn reclaim(&mut self) {
        let mut pins: Vec<Pin> = Vec::new();
        self.wal.reclaim(&mut |pin| pins.push(pin));
        for pin in pins {
            let group = pin.group.0;
            if self.now[group as usize].commit >= pin.first.0 {
                self.snapshot(group, 0);
            }
            let g = &self.now[group as usize];
            let first = pin.first.0.max(g.snapshot.0 + 1);
            self.carry(group, first, pin.last.0);
        }
    }

    /// Rewrites entries `first..=last` at the WAL's end, as many as fit in the pending batch.
    pub fn carry(&mut self, group: u32, first: u64, mut last: u64) {
        let g = &self.now[group as usize];
        while first <= last && g.entries(first, last).len() > self.wal.carry_room() {
            last -= 1;
        }
        if first > last {
            return;
        }
        let bytes = g.entries(first, last);
        self.wal.append(Record::Carry {
            group: GroupId(group),
            first: Index(first),
            last: Index(last),
            last_term: Term::ZERO,
            bytes: &bytes,
        });
    }

    pub fn seal(&mut self) {
        if let Some(write) = self.wal.seal() {
            assert!(self.write.is_none(), "one write is in flight at a time");
            assert!(self.numbers.insert(write.position.0), "batch numbers never repeat");
            assert_eq!(self.wal.in_flight().len(), write.length);
            assert_eq!(self.wal.in_flight().as_ptr() as usize % PAGE_BYTES, 0);
            assert!(write.offset + write.length as u64 <= SEGMENT);
            if write.offset == 0 {
                self.pages.retain(|(slot, _)| *slot != write.slot);
            }
            for page in pages_of(write) {
                assert!(!self.pages.contains(&page), "a synced page is never dirtied again");
            }
            self.write = Some(write);
            self.sealed = self.now.clone();
        }
    }

    pub fn sync(&mut self) {
        if let Some(write) = self.write.take() {
            self.put(write, |_| true);
            if let Some(high_water_mark) = write.high_water_mark {
                self.high_water_marks.fill(Some(high_water_mark.to_bytes().to_vec()));
            }
            self.pages.extend(pages_of(write));
            self.wal.on_synced(write.position);
            assert_eq!(self.wal.synced(), write.position);
            self.synced = self.sealed.clone();
        }
    }

    /// Closes the WAL, as an orderly stop does.
    pub fn close(&mut self) {
        self.sync();
        loop {
            match self.wal.close() {
                Closing::Write(write) => {
                    self.write = Some(write);
                    self.sealed = self.now.clone();
                    self.sync();
                }
                Closing::Sync => {}
                Closing::Done(mark) => {
                    return self.high_water_marks.fill(Some(mark.to_bytes().to_vec()));
                }
            }
        }
    }

    /// Starts preparing every segment that the WAL has requested. A segment's slot has no file
    /// until the preparation finishes.
    pub fn request(&mut self) {
        self.wal.take_wanted_segments(&mut |slot| {
            self.disk.remove(&slot);
            self.sparse.remove(&slot);
            self.wanted.push(slot);
        });
    }

    /// Creates a zero-filled file for every requested segment, and reports it as ready.
    pub fn prepare(&mut self) {
        self.request();
        for slot in self.wanted.drain(..) {
            self.filled.push(slot);
            self.disk.insert(slot, zeros());
            self.wal.on_segment_ready(slot);
        }
        assert!(self.disk.len() <= self.config.segments_max as usize);
    }

    /// Simulates one event loop iteration without faults: prepares and reclaims segments, then
    /// seals and syncs the pending batch.
    pub fn turn(&mut self) {
        self.prepare();
        self.reclaim();
        self.seal();
        self.sync();
    }

    /// Writes to the disk each page of the in-flight batch for which `kept` returns true.
    fn put(&mut self, write: Write, kept: impl Fn(usize) -> bool) {
        let mut disk = core::mem::take(&mut self.disk);
        self.put_on(&mut disk, write, kept);
        self.disk = disk;
    }

    /// Writes to `disk` the pages of the in-flight batch for which `kept` is true.
    pub fn put_on(
        &self,
        disk: &mut BTreeMap<u32, Vec<u8>>,
        write: Write,
        kept: impl Fn(usize) -> bool,
    ) {
        let file = disk.get_mut(&write.slot).expect("the slot was prepared");
        for (page, bytes) in self.wal.in_flight().chunks(PAGE_BYTES).enumerate() {
            if kept(page) {
                let at = write.offset as usize + page * PAGE_BYTES;
                file[at..at + PAGE_BYTES].copy_from_slice(bytes);
            }
        }
    }

    /// Simulates a power failure, in which the pages of the batch in flight survive if their bit is
    /// set in `kept`. Recovery must return the synced state, with or without that batch.
    pub fn crash(&mut self, kept: u64) {
        if let Some(write) = self.write.take() {
            self.put(write, |page| kept >> (page % 64) & 1 == 1);
        }
        self.seed += 1;
        let opened = open_as(&self.config, &self.disk, copies(&self.high_water_marks), self.seed);
        let (wal, found) = opened.expect("a torn tail is no damage");
        for torn in wal.torn() {
            let file = self.disk.get_mut(&torn.slot).expect("it was found there");
            file[torn.offset as usize..][..PAGE_BYTES].fill(0);
        }
        self.high_water_marks.fill(Some(wal.high_water_mark().to_bytes().to_vec()));
        let mut sealed = self.sealed.clone();
        forget_commit(&mut sealed, &found);
        let mut synced = self.synced.clone();
        forget_commit(&mut synced, &found);
        assert!(found == synced || found == sealed, "{found:#?}\n{synced:#?}\n{sealed:#?}");
        if kept == u64::MAX {
            assert_eq!(found, sealed, "a whole batch is there");
        }
        let known = if found == sealed { &self.sealed } else { &self.synced };
        for (g, known) in found.iter().zip(known) {
            assert!(g.commit <= known.commit, "nothing is committed by a crash");
        }
        self.wal = wal;
        self.report_sparse();
        self.wanted.clear();
        self.now = found.clone();
        self.sealed = found.clone();
        self.synced = found;
    }
}

fn pages_of(write: Write) -> impl Iterator<Item = (u32, u64)> {
    let pages = write.offset..write.offset + write.length as u64;
    pages.step_by(PAGE_BYTES).map(move |at| (write.slot, at))
}

/// Copies the recovered commit indexes into `expected`, so that a comparison ignores them. Recovery
/// may find a lower commit index than expected, because not every change of it is stored.
pub fn forget_commit(expected: &mut Oracle, found: &Oracle) {
    for (e, f) in expected.iter_mut().zip(found) {
        e.commit = f.commit;
    }
}

pub fn zeros() -> Vec<u8> {
    vec![0; SEGMENT as usize]
}

pub fn copies(high_water_marks: &[Option<Vec<u8>>; HIGH_WATER_MARK_COPIES]) -> Copies<'_> {
    high_water_marks.each_ref().map(Option::as_deref)
}

/// Opens the WAL on a disk that has no high-water mark, like a disk written by an older build.
pub fn open(disk: &BTreeMap<u32, Vec<u8>>, seed: u64) -> Result<(Wal, Oracle), WalError> {
    open_with(disk, [None; HIGH_WATER_MARK_COPIES], seed)
}

pub fn open_with(
    disk: &BTreeMap<u32, Vec<u8>>,
    copies: Copies<'_>,
    seed: u64,
) -> Result<(Wal, Oracle), WalError> {
    open_as(&config(), disk, copies, seed)
}

fn open_as(
    config: &WalConfig,
    disk: &BTreeMap<u32, Vec<u8>>,
    copies: Copies<'_>,
    seed: u64,
) -> Result<(Wal, Oracle), WalError> {
    let high_water_mark = high_water_mark::read(copies)?;
    let segments: Vec<(u32, &[u8])> = disk.iter().map(|(s, b)| (*s, b.as_slice())).collect();
    let mut found = fresh();
    let wal =
        Wal::recover(
            config.clone(),
            seed,
            &segments,
            high_water_mark,
            &mut |replay| match replay {
                Replay::Replica { group, replica } => {
                    found[group.0 as usize].incarnation = replica.0[0]
                }
                Replay::Vote { group, term, vote } => {
                    let g = &mut found[group.0 as usize];
                    (g.term, g.vote) = (term.0, vote.map(|n| n.0));
                }
                Replay::Snapshot { group, index, term } => {
                    found[group.0 as usize].snapshot = (index.0, term.0);
                }
                Replay::Commit { group, commit } => found[group.0 as usize].commit = commit.0,
                Replay::Entry(entry) => {
                    let g = &mut found[entry.header.group.0 as usize];
                    assert_eq!(
                        entry.header.index.0,
                        g.last() + 1,
                        "a log is handed out without a gap"
                    );
                    g.log.push(entry.bytes.to_vec());
                }
            },
        )?;
    for (group, g) in found.iter().enumerate() {
        let row = wal.row(GroupId(group as u32)).unwrap_or(&crate::wal::GroupRow::NEW);
        assert_eq!((row.last.0, row.term.0), (g.last(), g.term));
        assert!(g.commit <= g.last());
    }
    assert_eq!(wal.appended(), wal.synced());
    assert!(wal.synced() >= Position::ZERO);
    Ok((wal, found))
}
