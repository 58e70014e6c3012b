//! Locks as a test sets them up, for whoever looks at them.

use super::Fake;
use std::collections::BTreeMap;
use std::io::Write;
use wire::locks::{Party, Row};
use wire::message::{
    Error, Listed, LockJournal, LockList, LockMode, LockNotice, LockPast, LockRows, LockShow,
    LockState, LockWatch,
};
use wire::{Code, Header, Kind};

/// A page has so many rows at most.
const ROWS_MAX: usize = 2;

/// Who holds a lock, and who waits for it.
pub type Parties = (Vec<Party<'static>>, Vec<Party<'static>>);

/// What there is to be seen.
#[derive(Default)]
pub struct Looks {
    pub locks: BTreeMap<Vec<u8>, Parties>,
    /// Changes when another node leads: cursors of before lead nowhere then.
    pub tenure: u64,
}

/// Somebody who holds a lock under a fence, or waits with a number.
pub fn party(owner: u64, transaction: u64, number: u64, acquires: u32) -> Party<'static> {
    Party {
        owner,
        transaction,
        number,
        since_ms: 1_500,
        left_ms: 0,
        acquires,
        weight: 0,
        mode: LockMode::Exclusive,
        note: b"web-3 4711",
    }
}

impl Looks {
    /// A lock is held by one, and others wait for it.
    pub fn set(&mut self, name: &str, holder: Party<'static>, line: &[Party<'static>]) {
        self.locks.insert(name.as_bytes().to_vec(), (vec![holder], line.to_vec()));
    }

    /// Answers a look.
    pub fn on_look(
        &self,
        (shard, shards): (u32, u32),
        kind: Kind,
        body: &[u8],
    ) -> Option<(Kind, Vec<u8>)> {
        let mut out = Vec::new();
        if kind == LockJournal::KIND {
            let told = LockJournal::decode(body).unwrap().told;
            LockPast { told, reaches_ms: 0, rows: &[] }.encode(&mut out);
            return Some((LockPast::KIND, out));
        }
        if kind == LockShow::KIND {
            let show = LockShow::decode(body).unwrap();
            let (held, line) = self.locks.get(show.name).cloned().unwrap_or_default();
            let count = |parties: &[Party<'_>]| u32::try_from(parties.len()).unwrap();
            let (holders, waiters) = (count(&held), count(&line));
            let rows = |parties: &[Party<'_>]| {
                let mut rows = Vec::new();
                parties.iter().for_each(|party| party.write(&mut rows));
                rows
            };
            let (held, line, value) = (&rows(&held)[..], &rows(&line)[..], &b""[..]);
            let (permits, taken, closed_ms) = (0, 0, 0);
            LockState { holders, waiters, permits, taken, closed_ms, value, held, line }
                .encode(&mut out);
            return Some((LockState::KIND, out));
        }
        if kind != LockList::KIND {
            return None;
        }
        let list = LockList::decode(body).unwrap();
        let own = |name: &[u8]| wire::name::shard(name, shards) == shard;
        let locks =
            self.locks.iter().filter(|(name, _)| own(name) && name.starts_with(list.prefix));
        let rows = locks.flat_map(|(name, (held, line))| {
            let parties = match list.listed {
                Listed::Waits => &line[..],
                Listed::Awaited if line.is_empty() => &[],
                Listed::Held | Listed::Awaited => &held[..1],
            };
            let (holders, waiters) = (1, u32::try_from(line.len()).unwrap());
            parties.iter().map(move |party| Row { name, holders, waiters, party: *party })
        });
        let rows = rows.filter(|row| list.owner == 0 || list.owner == row.party.owner);
        let rows: Vec<Row<'_>> = rows.collect();
        let same = list.cursor == 0 || list.cursor >> 32 == self.tenure;
        let from = if same { (list.cursor & 0xffff_ffff) as usize } else { 0 };
        let upto = rows.len().min(from + ROWS_MAX);
        let cursor = if upto < rows.len() { self.tenure << 32 | upto as u64 } else { 0 };
        let mut page = Vec::new();
        rows[from..upto].iter().for_each(|row| row.write(&mut page));
        LockRows { cursor, anew: u8::from(!same), rows: &page }.encode(&mut out);
        Some((LockRows::KIND, out))
    }
}

impl Fake {
    /// So many wait for each lock: its holders are told, if they want to be.
    pub fn tell_waiters(&self, waiters: u32) {
        let (since_ms, mode) = (1_500, LockMode::Exclusive);
        self.tell(LockNotice::KIND, waiters, |b| LockNotice { waiters, since_ms, mode }.encode(b));
    }

    /// Every lock is taken away, and its holders are told.
    pub fn take_locks(&self) {
        let (code, text) = (Code::Taken.number(), &b"so says the fake"[..]);
        let error = Error { code, retry_ms: 0, node: 0, engine: 0, text };
        self.tell(Error::KIND, u32::MAX, |b| error.encode(b));
    }

    /// Answers whoever waits for that many waiters, or fewer.
    fn tell(&self, kind: Kind, waiters: u32, answer: impl Fn(&mut Vec<u8>)) {
        let mut memory = self.memory.lock().unwrap();
        memory.watches.retain_mut(|(stream, request, body)| {
            let waits = LockWatch::decode(body).unwrap().waiters_min > waiters;
            if !waits {
                let mut out = Vec::new();
                wire::frame(&mut out, &Header::new(kind, *request), &answer);
                // Its client may have gone.
                let _ = stream.write_all(&out);
            }
            waits
        });
    }
}
