//! The fake cluster's lock inspection, which reports the locks that a test has set up.

use super::Fake;
use std::collections::BTreeMap;
use std::io::Write;
use wire::locks::{Party, Row};
use wire::message::{
    Error, LockFilter, LockJournal, LockList, LockMode, LockNotice, LockPast, LockRows, LockShow,
    LockState, LockWatch,
};
use wire::{Code, Header, Kind};

/// The maximum number of rows in a page.
const ROWS_MAX: usize = 2;

/// A lock's holders and waiters.
pub type Parties = (Vec<Party<'static>>, Vec<Party<'static>>);

/// The lock state that inspection requests report.
#[derive(Default)]
pub struct LockTable {
    pub locks: BTreeMap<Vec<u8>, Parties>,
    /// Identifies the current leader's tenure. Changing this number invalidates earlier cursors.
    pub tenure: u64,
}

/// Creates a lock holder or waiter. `number` is a holder's fencing token or a waiter's ticket.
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

impl LockTable {
    /// Sets a lock's only holder and its waiters.
    pub fn set(&mut self, name: &str, holder: Party<'static>, wait_queue: &[Party<'static>]) {
        self.locks.insert(name.as_bytes().to_vec(), (vec![holder], wait_queue.to_vec()));
    }

    /// Answers an inspection request, or returns `None` for any other kind.
    pub fn on_inspect(
        &self,
        shard: u32,
        shards: u32,
        kind: Kind,
        body: &[u8],
    ) -> Option<(Kind, Vec<u8>)> {
        let mut out = Vec::new();
        if kind == LockJournal::KIND {
            let reported = LockJournal::decode(body).unwrap().told;
            LockPast { told: reported, reaches_ms: 0, rows: &[] }.encode(&mut out);
            return Some((LockPast::KIND, out));
        }
        if kind == LockShow::KIND {
            let show = LockShow::decode(body).unwrap();
            let (held, wait_queue) = self.locks.get(show.name).cloned().unwrap_or_default();
            let count = |parties: &[Party<'_>]| u32::try_from(parties.len()).unwrap();
            let (holders, waiters) = (count(&held), count(&wait_queue));
            let rows = |parties: &[Party<'_>]| {
                let mut rows = Vec::new();
                parties.iter().for_each(|party| party.write(&mut rows));
                rows
            };
            let (held, wait_queue, value) = (&rows(&held)[..], &rows(&wait_queue)[..], &b""[..]);
            let (permits, taken, closed_ms) = (0, 0, 0);
            LockState {
                holders,
                waiters,
                permits,
                taken,
                closed_ms,
                value,
                held,
                line: wait_queue,
            }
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
        let rows = locks.flat_map(|(name, (held, wait_queue))| {
            let parties = match list.listed {
                LockFilter::Waits => &wait_queue[..],
                LockFilter::Awaited if wait_queue.is_empty() => &[],
                LockFilter::Held | LockFilter::Awaited => &held[..1],
            };
            let (holders, waiters) = (1, u32::try_from(wait_queue.len()).unwrap());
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
    /// Sends a contention notice with this waiter count to each lock holder that watches for
    /// contention.
    pub fn tell_waiters(&self, waiters: u32) {
        let (since_ms, mode) = (1_500, LockMode::Exclusive);
        self.tell(LockNotice::KIND, waiters, |b| LockNotice { waiters, since_ms, mode }.encode(b));
    }

    /// Notifies all watching holders that their locks were revoked.
    pub fn take_locks(&self) {
        let (code, text) = (Code::Taken.number(), &b"so says the fake"[..]);
        let error = Error { code, retry_ms: 0, node: 0, engine: 0, text };
        self.tell(Error::KIND, u32::MAX, |b| error.encode(b));
    }

    /// Answers the watches whose `waiters_min` is at most `waiters`.
    fn tell(&self, kind: Kind, waiters: u32, answer: impl Fn(&mut Vec<u8>)) {
        let mut memory = self.memory.lock().unwrap();
        memory.watches.retain_mut(|(stream, request, body)| {
            let waits = LockWatch::decode(body).unwrap().waiters_min > waiters;
            if !waits {
                let mut out = Vec::new();
                wire::frame(&mut out, &Header::new(kind, *request), &answer);
                // The client may have disconnected.
                let _ = stream.write_all(&out);
            }
            waits
        });
    }
}
