//! Clients with a near cache (`client::core::Copies`), which they read without a request, even while they are partitioned.
//!
//! A local read is recorded as if a node had answered it at that instant. The checker of all reads therefore catches a cached
//! entry that is used after a newer version could have been observed. A read that joins another's fill is recorded from the
//! moment at which it joined.

use super::connections::Asked;
use super::driver::{Client, moment};
use crate::checkers::history::History;
use crate::workload::calls::{Did, RULED, Record, Saw, key_name};
use client::core::{CallId, Copies, FillId, LineCopy, Marks, Miss, Owned};
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use std::sync::Arc;
use wire::message::{CacheAnnounce, CacheCopy, CacheFollow, CacheNews};
use wire::{Code, Kind};

/// One client of so many keeps copies.
const KEEPS_ONE_IN: u32 = 3;
/// A client that keeps copies of lines wants one, one time in so many.
const WANTS_ONE_IN: u32 = 6;
/// Who has a copy of a line reads it when it looks, one time in so many.
const USES_ONE_IN: u32 = 2;
/// How long a shard is left alone that gave no lease.
const PAUSE: Duration = Duration::from_millis(15);
/// After one lease in so many the thread that follows stands still, while the others read. Both sides count from the same request then.
const STALLS_ONE_IN: u32 = 16;
const STALL: Duration = Duration::from_millis(600);
/// What its copies may take, in bytes: not all of them find room.
const BYTES_MAX: usize = 1_850;

/// The copies of one client.
pub(crate) struct Keeper {
    pub copies: Copies<Vec<u8>>,
    pub owned: Owned<[u8; 8]>,
    pub marks: Marks,
    /// It believes that the namespace is write-back.
    pub may_own: bool,
    /// The last copy of each line, dropped or not: a thread may have found it long ago.
    found: BTreeMap<Vec<u8>, Arc<LineCopy<Vec<u8>>>>,
    /// A fill that is about to be asked for.
    next: Option<FillId>,
    fills: BTreeMap<CallId, FillId>,
    /// Lines that came, and that it has not looked at: fill, version, how long it may be kept, value.
    late: Vec<(FillId, u64, u64, Vec<u8>)>,
    /// The reads that wait for a fill, at most 1 for each: the key, and when the read began.
    joined: BTreeMap<FillId, (u8, Miss, Time)>,
    /// Reads that found a fill in flight which has ended since, and that will join the next one.
    waiting: BTreeMap<u8, (Miss, Time)>,
    /// When a shard is asked again that gave no lease.
    rests: BTreeMap<u32, Time>,
}

impl Keeper {
    /// That of a client, if it keeps copies.
    pub fn of(client: u32, all: bool) -> Option<Keeper> {
        let agent = [0xa0 | u8::try_from(client % 16).expect("it is small"); 16];
        (all || client % KEEPS_ONE_IN == 1).then(|| Keeper::new(agent))
    }

    pub(super) fn new(agent: [u8; 16]) -> Keeper {
        let (copies, found, next) = (Copies::new(agent, BYTES_MAX), BTreeMap::new(), None);
        let (fills, late, rests) = (BTreeMap::new(), Vec::new(), BTreeMap::new());
        Keeper {
            copies,
            owned: Owned::new(BYTES_MAX),
            marks: Marks::default(),
            may_own: false,
            found,
            next,
            fills,
            late,
            joined: BTreeMap::new(),
            waiting: BTreeMap::new(),
            rests,
        }
    }

    /// Handles a fill's reply. Returns the key, start and result of a joined read that may use it.
    fn on_filled(
        &mut self,
        (fill, version, keep_ms, value): (FillId, u64, u64, Vec<u8>),
    ) -> Option<(u8, Time, Saw)> {
        let saw = saw(version, &value);
        self.copies.on_filled(fill, version, keep_ms, value);
        let (key, miss, begun) = self.joined.remove(&fill)?;
        if !miss.may_use(fill) {
            self.waiting.insert(key, (miss, begun));
            return None;
        }
        Some((key, begun, saw))
    }
}

/// The result of a read from a near cache.
fn saw(version: u64, value: &[u8]) -> Saw {
    let value = value.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes));
    if version == 0 { Saw::Refused(Code::KeyUnknown) } else { Saw::Line { version, value } }
}

impl Client {
    /// Reads some of the lines of which it has copies.
    pub(crate) fn use_copies(&mut self, now: Time, history: &mut History) {
        let Some(keeper) = &mut self.copies else { return };
        // Reads join first, so that some join a fill whose reply arrived long ago.
        for key in 0..RULED.end {
            if let Some(fill) = keeper.copies.fill_in_flight(&key_name(key)) {
                let (miss, begun) =
                    keeper.waiting.remove(&key).unwrap_or((keeper.copies.begin_miss(), now));
                keeper.joined.insert(fill, (key, miss, begun));
            }
        }
        let late = std::mem::take(&mut keeper.late).into_iter();
        let shared = late.filter_map(|reply| keeper.on_filled(reply));
        let mut reads: Vec<_> = shared.map(|read| (read, "fetch shared")).collect();
        let changes = keeper.copies.drain_changes();
        keeper.found.extend(changes.map(|copy| (copy.key().to_vec(), copy)));
        for key in 0..RULED.end {
            let copy = keeper.found.get(&key_name(key)[..]);
            let Some((version, value)) = copy.and_then(|copy| copy.read(|| moment(now))) else {
                continue;
            };
            if self.chance.u32(..USES_ONE_IN) > 0 {
                continue;
            }
            let how = if version == 0 { "absence used" } else { "used" };
            reads.push(((key, now, saw(version, value)), how));
        }
        reads.into_iter().for_each(|(read, how)| self.record_read(now, read, how, history));
    }

    /// Records a read that sent no request of its own.
    fn record_read(&self, now: Time, read: (u8, Time, Saw), how: &str, history: &mut History) {
        let (key, invoked, saw) = read;
        let record = Record { client: self.id, did: Did::Get { key }, invoked, replied: now, saw };
        history.used.push(record.clone());
        history.records.push(record);
        history.cells.used_copy(how);
    }

    /// Closes its near cache, and continues with a new one. Threads may still find the old entries.
    pub(crate) fn close_near_cache(&mut self, now: Time) {
        // Owned keys would have to be written back first.
        let Some(keeper) = self.copies.as_mut().filter(|_| self.ready && !self.load.owns) else {
            return;
        };
        let (requests, mut id) = (keeper.copies.close(moment(now)), keeper.copies.id());
        id[1] = id[1].wrapping_add(1);
        let found = std::mem::take(&mut keeper.found);
        *keeper = Keeper { found, ..Keeper::new(id) };
        keeper.copies.on_layout(self.core.layout());
        for (shard, CacheFollow { agent, epoch, dropped, wait_ms }) in requests {
            self.submit(now, self.want(Did::Follow { shard, agent, epoch, dropped, wait_ms }));
        }
    }

    /// What it does to get a copy of a line, or so that others lose theirs.
    pub(crate) fn want_copy(&mut self, now: Time, key: u8, value: u64) -> Option<Did> {
        if self.load.copies && self.chance.u32(..4) > 0 {
            // Of two lines, so that somebody else has a copy of what is written.
            let key = key % 2;
            return Some(match self.chance.u32(..3) {
                0 => Did::put(key, value),
                _ => self.read_line(now, key),
            });
        }
        let one_in = if self.load.evicts { 2 } else { WANTS_ONE_IN };
        let wants = self.copies.is_some() && self.chance.u32(..one_in) == 0;
        wants.then(|| self.read_line(now, key))
    }

    /// How it reads a line: to keep it, if it keeps copies.
    pub(crate) fn read_line(&mut self, now: Time, key: u8) -> Did {
        let (name, layout) = (key_name(key), self.core.layout());
        let Some(keeper) = self.copies.as_mut().filter(|_| self.chance.u32(..4) > 0) else {
            return Did::Get { key };
        };
        let shard = layout.shard(&name);
        let (id, fill) = keeper.copies.begin_fill(moment(now), shard, &name);
        keeper.next = Some(id);
        Did::Fill {
            key,
            agent: fill.agent,
            epoch: fill.epoch,
            keeps_absence: self.chance.u32(..4) > 0,
        }
    }

    /// A call was made.
    pub(crate) fn note_fill(&mut self, call: CallId, did: &Did) {
        if let (Did::Fill { .. }, Some(keeper)) = (did, &mut self.copies)
            && let Some(fill) = keeper.next.take()
        {
            keeper.fills.insert(call, fill);
        }
    }

    /// A call is over: nothing comes of it any more.
    pub(crate) fn end_fill(&mut self, call: CallId) {
        if let Some(keeper) = &mut self.copies
            && let Some(fill) = keeper.fills.remove(&call)
        {
            keeper.copies.end_fill(fill);
            keeper.joined.remove(&fill);
        }
    }

    /// A node answered something about copies.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn on_copies(
        &mut self,
        now: Time,
        asked: &Asked,
        (kind, body): (Kind, &[u8]),
        history: &mut History,
    ) -> Result<(), String> {
        let Some(keeper) = &mut self.copies else { return Ok(()) };
        match asked.did {
            // It reads what came at once, or when it looks.
            Did::Fill { .. } if kind == CacheCopy::KIND => {
                let Some(fill) = keeper.fills.remove(&asked.call) else { return Ok(()) };
                let CacheCopy { version, keep_ms, value } =
                    CacheCopy::decode(body).map_err(|e| e.to_string())?;
                let reply = (fill, version, keep_ms, value.to_vec());
                if self.chance.bool() {
                    keeper.late.push(reply);
                } else if let Some(read) = keeper.on_filled(reply) {
                    self.record_read(now, read, "fetch shared", history);
                }
            }
            Did::Follow { shard, agent, epoch, .. }
                if kind == CacheNews::KIND && agent == keeper.copies.id() =>
            {
                let news = CacheNews::decode(body).map_err(|e| e.to_string())?;
                let sent = moment(asked.invoked);
                let said = keeper.copies.on_news(moment(now), (shard, epoch, sent), &news);
                said.map_err(|e| e.to_string())?;
                for key in wire::cache::read_keys(news.keys).map_err(|e| e.to_string())? {
                    keeper.owned.on_recalled(moment(now), key);
                }
                if news.lease_ms == 0 {
                    keeper.rests.insert(shard, now + PAUSE);
                } else if self.load.copies && self.chance.u32(..STALLS_ONE_IN) == 0 {
                    keeper.rests.insert(shard, now + STALL);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Follows its copies in each shard where it has some.
    pub(crate) fn follow_copies(&mut self, now: Time) {
        for shard in 0..self.core.layout().count() {
            let Some(keeper) = &mut self.copies else { return };
            let is_followed = |open: &super::driver::Open| matches!(open.did, Did::Follow { shard: of, .. } if of == shard);
            let rests = keeper.rests.get(&shard).is_some_and(|until| now < *until);
            if !self.ready
                || rests
                || !keeper.copies.followed(moment(now)).any(|followed| followed == shard)
                || self.open.iter().any(is_followed)
            {
                continue;
            }
            let CacheFollow { agent, epoch, dropped, wait_ms } =
                keeper.copies.follow(moment(now), shard);
            if let Some(CacheAnnounce { agent, tenure }) = keeper.copies.take_announcement(shard) {
                self.submit(now, self.want(Did::Announce { shard, agent, tenure }));
            }
            let did = Did::Follow { shard, agent, epoch, dropped, wait_ms };
            let want = self.want(did);
            self.submit(now, want);
        }
    }
}
