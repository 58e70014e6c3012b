//! The recent history of locks, for diagnosis: who held or awaited a lock, for how long, and how that ended.
//!
//! - Each replica records it while applying entries. It is not replicated state: it is in no snapshot, and decides nothing. It starts
//!   empty after a restart, and each answer says how far back it reaches.
//! - A grant or a wait is one fixed-size row, written when it ends. Notes and names are truncated to fit.
//! - Rows are stored in ring buffers, selected by the lock's name. A busy lock displaces the history of only the few locks in its ring.
//! - Deadlocks and revocations have rings of their own, which ordinary traffic does not displace.

use super::{Ask, Ledger, Owner, Wait};
use crate::ids::SessionId;
use crate::limits::{
    LOCK_BUSY_SHOWN_MAX, LOCK_DEADLOCKS_NOTED_MAX, LOCK_LIST_BYTES_MAX, LOCK_PAST_RINGS,
    LOCK_PAST_ROWS, LOCK_TAKEN_NOTED_MAX,
};
use crate::machine::collections::table::Probe;
use crate::machine::{Outcome, View};
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::status::Stays;
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::message::{LockJournal, LockMode, LockPast, Told};
use wire::past::{Broken, Busy, Ended, Forced, Stay};
use wire::{Code, Detail, detail};

/// Bytes of a lock's name and of a note that a row keeps.
const NAME_BYTES: usize = 39;
const NOTE_BYTES: usize = 47;

/// What happened lately.
pub(super) struct Past {
    /// When the first row was written.
    begun: Elapsed,
    /// All rings, one behind the other; none before the first row.
    rows: Vec<Over>,
    /// Of the locks' table: a name stands here for what it is found by there.
    secret: Secret,
    /// How many rows were written to each ring.
    written: [u64; LOCK_PAST_RINGS],
    deadlocks: VecDeque<(Elapsed, Detail<'static>)>,
    taken: VecDeque<TakenAway>,
    /// All grants that are over, and all waits.
    held: Stays,
    waited: Stays,
}

/// A grant or a wait that is over.
#[derive(Clone, Copy)]
struct Over {
    /// Stands for the lock's name.
    lock: u64,
    since: Elapsed,
    until: Elapsed,
    session: SessionId,
    transaction: u64,
    number: u64,
    weight: u32,
    mode: LockMode,
    end: Ended,
    name: Text<NAME_BYTES>,
    note: Text<NOTE_BYTES>,
}

/// The beginning of a text.
#[derive(Clone, Copy, Debug)]
struct Text<const N: usize> {
    /// Of the whole text.
    length: u16,
    bytes: [u8; N],
}

/// A lock that was taken away by force.
struct TakenAway {
    at: Elapsed,
    fence: u64,
    /// None: nobody held it, and it was closed.
    from: Option<SessionId>,
    by: SessionId,
    name: Box<[u8]>,
    reason: Box<[u8]>,
}

/// A grant or a wait that ends now.
pub(in crate::machine) struct EndsNow<'a> {
    pub(in crate::machine) lock: &'a [u8],
    /// Of its name, if that is known.
    pub(in crate::machine) probe: Option<Probe>,
    pub(in crate::machine) owner: Owner,
    pub(in crate::machine) number: u64,
    pub(in crate::machine) since: Elapsed,
    pub(in crate::machine) mode: LockMode,
    pub(in crate::machine) weight: u32,
    pub(in crate::machine) end: Ended,
    pub(in crate::machine) note: &'a [u8],
}

impl<const N: usize> Text<N> {
    const NONE: Text<N> = Text { length: 0, bytes: [0; N] };

    /// Becomes the beginning of another text.
    fn set(&mut self, text: &[u8]) {
        let kept = text.len().min(N);
        self.bytes[..kept].copy_from_slice(&text[..kept]);
        self.length = u16::try_from(text.len()).expect("names and notes are short");
    }

    fn get(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length).min(N)]
    }

    fn is_cut(&self) -> bool {
        usize::from(self.length) > N
    }
}

impl Past {
    pub(super) const fn new(secret: Secret) -> Past {
        Past {
            begun: Elapsed::ZERO,
            rows: Vec::new(),
            secret,
            written: [0; LOCK_PAST_RINGS],
            deadlocks: VecDeque::new(),
            taken: VecDeque::new(),
            held: Stays::NONE,
            waited: Stays::NONE,
        }
    }

    /// The next row of a lock's ring, to be written.
    fn next_row(&mut self, lock: u64, now: Elapsed) -> &mut Over {
        if self.rows.is_empty() {
            self.begun = now;
            self.rows = alloc::vec![Over::NOTHING; LOCK_PAST_RINGS * LOCK_PAST_ROWS];
        }
        assert!(now >= self.begun, "what is over later is written later");
        let ring = ring_of(lock);
        let at = ring * LOCK_PAST_ROWS + place(self.written[ring]);
        self.written[ring] += 1;
        &mut self.rows[at]
    }

    /// What stands for a lock's name.
    fn lock(&self, name: &[u8]) -> u64 {
        stands_for(&Probe::of(self.secret.hash(name)))
    }

    /// The rows of a ring, the last one first.
    fn ring(&self, ring: usize) -> impl Iterator<Item = &Over> {
        let written = self.written[ring];
        let kept = written.min(LOCK_PAST_ROWS as u64);
        let places = (written - kept..written).rev().map(place);
        places.map(move |place| &self.rows[ring * LOCK_PAST_ROWS + place])
    }

    /// From when on a ring has all that happened.
    fn reaches(&self, ring: usize) -> Elapsed {
        match self.written[ring] > LOCK_PAST_ROWS as u64 {
            true => self.ring(ring).last().map_or(self.begun, |oldest| oldest.until),
            false => self.begun,
        }
    }

    /// The busiest locks, as far as the rings tell: those with the most grants and waits in a time.
    fn busiest(&self, now: Elapsed) -> Vec<Busy<'_>> {
        let mut all = Vec::new();
        for ring in 0..LOCK_PAST_RINGS {
            let within_ms = millis_since(self.reaches(ring), now);
            let first = all.len();
            let mut locks: Vec<u64> = Vec::new();
            for row in self.ring(ring) {
                let known = locks.iter().position(|lock| *lock == row.lock);
                let at = known.unwrap_or(locks.len());
                if known.is_none() {
                    let (name, is_cut) = (row.name.get(), u8::from(row.name.is_cut()));
                    locks.push(row.lock);
                    all.push(Busy { grants: 0, waits: 0, waited_ms: 0, within_ms, is_cut, name });
                }
                let busy = &mut all[first + at];
                if row.end.is_of_wait() {
                    busy.waits += 1;
                    busy.waited_ms += row.lasted_ms();
                } else {
                    busy.grants += 1;
                }
            }
        }
        let rate = |it: &Busy<'_>| u64::from(it.grants + it.waits) * 1_000_000 / it.within_ms;
        all.sort_by_key(|busy| core::cmp::Reverse((rate(busy), busy.name)));
        all.truncate(LOCK_BUSY_SHOWN_MAX);
        all
    }
}

impl Over {
    const NOTHING: Over = Over {
        lock: 0,
        since: Elapsed::ZERO,
        until: Elapsed::ZERO,
        session: SessionId([0; 16]),
        transaction: 0,
        number: 0,
        weight: 0,
        mode: LockMode::Shared,
        end: Ended::Released,
        name: Text::NONE,
        note: Text::NONE,
    };

    fn lasted_ms(&self) -> u64 {
        if self.since == Elapsed::ZERO { 0 } else { millis_since(self.since, self.until) }
    }

    fn told(&self, now: Elapsed) -> Stay<'_> {
        Stay {
            ended_ms: millis_since(self.until, now),
            lasted_ms: self.lasted_ms(),
            owner: detail::owner(self.session.0),
            transaction: self.transaction,
            number: self.number,
            weight: self.weight,
            mode: self.mode,
            end: self.end,
            note: self.note.get(),
        }
    }
}

impl Ledger {
    /// A grant or a wait is over.
    #[inline(never)]
    pub(in crate::machine) fn note_over(&mut self, it: &EndsNow<'_>) {
        assert!(it.since <= self.clock, "what is over had begun");
        if self.is_foreign_row(it.lock) {
            return;
        }
        let (session, until) = (self.session_id(it.owner.session), self.clock);
        let lock = it.probe.as_ref().map_or_else(|| self.past.lock(it.lock), stands_for);
        let all = if it.end.is_of_wait() { &mut self.past.waited } else { &mut self.past.held };
        all.add(it.since, until);
        // A row is written where it lies: it is large, and written with each release.
        let row = self.past.next_row(lock, until);
        (row.lock, row.since, row.until, row.session) = (lock, it.since, until, session);
        (row.transaction, row.number) = (it.owner.transaction.id, it.number);
        (row.weight, row.mode, row.end) = (it.weight, it.mode, it.end);
        row.name.set(it.lock);
        row.note.set(it.note);
    }

    /// The grants that are over, and the waits, since this replica began.
    pub(in crate::machine) fn stays(&self) -> [Stays; 2] {
        [self.past.held, self.past.waited]
    }

    /// A wait is over, perhaps one for a lock.
    pub(super) fn note_waited(&mut self, number: u64, wait: &Wait, outcome: &Outcome) {
        let Some(owner) = wait.ask.owner(wait.session) else { return };
        let (mode, weight) = match wait.ask {
            Ask::Lock { claim, .. } => (claim.mode, claim.weight),
            Ask::Upgrade { .. } | Ask::Pop { .. } | Ask::Receive(_) => (LockMode::Exclusive, 0),
        };
        let (lock, note, since, end) = (&wait.name, &wait.note, wait.since, end_of(outcome));
        self.note_over(&EndsNow {
            lock,
            probe: None,
            owner,
            number,
            since,
            mode,
            weight,
            end,
            note,
        });
    }

    /// A deadlock was broken.
    pub(in crate::machine) fn note_deadlock(&mut self, circle: &Detail<'static>) {
        let report = (self.clock, circle.clone());
        keep_last(&mut self.past.deadlocks, report, LOCK_DEADLOCKS_NOTED_MAX);
    }

    /// A lock was taken away by force.
    pub(in crate::machine) fn note_forced(
        &mut self,
        (name, fence): (&[u8], u64),
        (from, by): (Option<u32>, u32),
        reason: &[u8],
    ) {
        assert!(fence <= self.issued, "a fence was issued");
        let (from, by) = (from.map(|from| self.session_id(from)), self.session_id(by));
        let (at, name, reason) = (self.clock, name.into(), reason.into());
        let taken = TakenAway { at, fence, from, by, name, reason };
        keep_last(&mut self.past.taken, taken, LOCK_TAKEN_NOTED_MAX);
    }

    /// What a read shows of what happened.
    pub(in crate::machine) fn look_back(
        &self,
        asked: &LockJournal<'_>,
        now: Elapsed,
    ) -> View<'static> {
        let (past, mut rows) = (&self.past, Vec::new());
        let lock = past.lock(asked.lock);
        match asked.told {
            Told::Lock => {
                let of_lock = past.ring(ring_of(lock)).filter(|row| row.lock == lock);
                of_lock.for_each(|row| row.told(now).write(&mut rows));
            }
            Told::Busiest => past.busiest(now).iter().for_each(|busy| busy.write(&mut rows)),
            Told::Deadlocks => past.deadlocks.iter().rev().for_each(|(at, circle)| {
                let (ended_ms, circle) = (millis_since(*at, now), circle.clone());
                Broken { ended_ms, circle }.write(&mut rows);
            }),
            Told::Taken => past.taken.iter().rev().for_each(|it| {
                let (ended_ms, fence) = (millis_since(it.at, now), it.fence);
                let [owner, by] = [it.from, Some(it.by)]
                    .map(|it| it.map_or(0, |session| detail::owner(session.0)));
                let (name, reason) = (&it.name[..], &it.reason[..]);
                Forced { ended_ms, fence, owner, by, name, reason }.write(&mut rows);
            }),
        }
        // A ring that is full has forgotten what was before its oldest row.
        let since = match asked.told {
            Told::Lock => past.reaches(ring_of(lock)),
            Told::Deadlocks if past.deadlocks.len() == LOCK_DEADLOCKS_NOTED_MAX => {
                past.deadlocks[0].0
            }
            Told::Taken if past.taken.len() == LOCK_TAKEN_NOTED_MAX => past.taken[0].at,
            _ => past.begun,
        };
        assert!(rows.len() <= LOCK_LIST_BYTES_MAX, "what is told is bounded");
        let reaches_ms = if past.rows.is_empty() { 0 } else { millis_since(since, now) };
        let mut body = Vec::new();
        LockPast { told: asked.told, reaches_ms, rows: &rows }.encode(&mut body);
        View::Answer { kind: LockPast::KIND, body }
    }
}

/// What tells a lock's rows from others: at worst two locks share theirs.
fn stands_for(probe: &Probe) -> u64 {
    if mutant::on(Mutant::JournalOfOthers) { 0 } else { probe.number() }
}

fn ring_of(lock: u64) -> usize {
    usize::try_from(lock % LOCK_PAST_RINGS as u64).expect("there are few rings")
}

fn place(written: u64) -> usize {
    usize::try_from(written % LOCK_PAST_ROWS as u64).expect("a ring is short")
}

fn keep_last<T>(ring: &mut VecDeque<T>, thing: T, most: usize) {
    if ring.len() == most {
        ring.pop_front();
    }
    ring.push_back(thing);
    assert!(ring.len() <= most, "only the last are kept");
}

/// In milliseconds begun, at least one.
pub(in crate::machine) fn millis_since(from: Elapsed, to: Elapsed) -> u64 {
    to.0.saturating_sub(from.0).div_ceil(1_000_000).max(1)
}

/// When something ends, in milliseconds begun; 0 = never by itself.
pub(in crate::machine) fn left_ms(deadline: Elapsed, now: Elapsed) -> u64 {
    if deadline == Elapsed::MAX { 0 } else { millis_since(now, deadline) }
}

/// How a wait ended that came to this.
fn end_of(outcome: &Outcome) -> Ended {
    match outcome {
        Outcome::Refused { code: Code::LockTimeout, .. } => Ended::TimedOut,
        Outcome::Refused { code: Code::SequenceStale, .. } => Ended::GivenUp,
        Outcome::Refused { code: Code::SessionUnknown, .. } => Ended::LeftLine,
        Outcome::Refused { code: Code::Deadlock, .. } => Ended::Deadlocked,
        Outcome::Refused { .. } => Ended::Refused,
        Outcome::Done { .. }
        | Outcome::Delivered { .. }
        | Outcome::Deliveries(_)
        | Outcome::Receipts(_) => Ended::Granted,
    }
}
