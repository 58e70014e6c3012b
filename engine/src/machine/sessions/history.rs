//! The recent history of locks, for diagnosis: who held or awaited a lock, for how long, and how
//! that ended.
//!
//! - Each replica records it while applying entries. It is not replicated state: it is in no
//!   snapshot, and never affects a request's outcome. It starts empty after a restart, and each
//!   answer says how far back it reaches.
//! - A grant or a wait is one fixed-size row, written when it ends. Notes and names are truncated
//!   to fit.
//! - Rows are stored in ring buffers, selected by the lock's name. A busy lock displaces the
//!   history of only the few locks in its ring.
//! - Deadlocks and revocations have rings of their own, which ordinary traffic does not displace.

use super::{Owner, SessionRegistry, Wait, WaitRequest};
use crate::ids::SessionId;
use crate::limits::{
    LOCK_BUSY_SHOWN_MAX, LOCK_HISTORY_DEADLOCKS_MAX, LOCK_HISTORY_REVOCATIONS_MAX,
    LOCK_HISTORY_RINGS, LOCK_HISTORY_ROWS, LOCK_LIST_BYTES_MAX,
};
use crate::machine::collections::table::Probe;
use crate::machine::{Outcome, View};
use crate::secret::Secret;
use crate::status::DurationTotals;
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::locks::history::{self, Activity, Deadlock, EndReason, GrantOrWait};
use wire::message::{HistoryReport, LockJournal, LockMode, LockPast};
use wire::{Code, Detail, detail};

/// The maximum bytes of a lock's name and of a note in a history row. Longer ones are truncated.
const NAME_BYTES: usize = 39;
const NOTE_BYTES: usize = 47;

/// The recent history of a shard's locks.
pub(super) struct LockHistory {
    /// The time at which the first row was written.
    begun: Elapsed,
    /// All ring buffers, concatenated. They are allocated when the first row is written.
    rows: Vec<HistoryRow>,
    /// The lock table's hash key. Using the same key lets the history reuse each lock's cached
    /// hash.
    secret: Secret,
    /// The total number of rows ever written to each ring buffer.
    written: [u64; LOCK_HISTORY_RINGS],
    deadlocks: VecDeque<(Elapsed, Detail<'static>)>,
    revocations: VecDeque<Revocation>,
    /// Duration statistics of all finished grants, and of all finished waits.
    held: DurationTotals,
    waited: DurationTotals,
}

/// A history record of a lock grant or lock wait that has ended.
#[derive(Clone, Copy)]
struct HistoryRow {
    /// The hash of the lock's name.
    lock: u64,
    since: Elapsed,
    until: Elapsed,
    session: SessionId,
    transaction: u64,
    number: u64,
    weight: u32,
    mode: LockMode,
    end: EndReason,
    name: Text<NAME_BYTES>,
    note: Text<NOTE_BYTES>,
}

/// The first `N` bytes of a text.
#[derive(Clone, Copy, Debug)]
struct Text<const N: usize> {
    /// The length before truncation.
    length: u16,
    bytes: [u8; N],
}

/// The record of a lock that was revoked by force.
struct Revocation {
    at: Elapsed,
    fence: u64,
    /// The holder's session; `None` if the lock had no holder, and was only waiting for a minimum
    /// hold time to end.
    from: Option<SessionId>,
    by: SessionId,
    name: Box<[u8]>,
    reason: Box<[u8]>,
}

/// The details of an ending lock grant or wait, to be recorded in the lock history.
pub(in crate::machine) struct HistoryEvent<'a> {
    pub(in crate::machine) lock: &'a [u8],
    /// The hash of the lock's name, if the caller has it.
    pub(in crate::machine) probe: Option<Probe>,
    pub(in crate::machine) owner: Owner,
    pub(in crate::machine) number: u64,
    pub(in crate::machine) since: Elapsed,
    pub(in crate::machine) mode: LockMode,
    pub(in crate::machine) weight: u32,
    pub(in crate::machine) end: EndReason,
    pub(in crate::machine) note: &'a [u8],
}

impl<const N: usize> Text<N> {
    const NONE: Text<N> = Text { length: 0, bytes: [0; N] };

    /// Stores the first `N` bytes of `text`.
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

impl LockHistory {
    pub(super) const fn new(secret: Secret) -> LockHistory {
        LockHistory {
            begun: Elapsed::ZERO,
            rows: Vec::new(),
            secret,
            written: [0; LOCK_HISTORY_RINGS],
            deadlocks: VecDeque::new(),
            revocations: VecDeque::new(),
            held: DurationTotals::NONE,
            waited: DurationTotals::NONE,
        }
    }

    /// Advances the ring buffer that stores this lock's history, and returns the row to overwrite.
    fn next_row(&mut self, lock: u64, now: Elapsed) -> &mut HistoryRow {
        if self.rows.is_empty() {
            self.begun = now;
            self.rows = alloc::vec![HistoryRow::NOTHING; LOCK_HISTORY_RINGS * LOCK_HISTORY_ROWS];
        }
        assert!(now >= self.begun, "rows are written in time order");

        let ring = ring_of(lock);
        let at = ring * LOCK_HISTORY_ROWS + place(self.written[ring]);
        self.written[ring] += 1;
        &mut self.rows[at]
    }

    /// The hash that identifies a lock's rows. A collision only mixes the histories of two locks.
    fn lock_hash(&self, name: &[u8]) -> u64 {
        Probe::of(self.secret.hash(name)).number()
    }

    /// Iterates over the history rows in ring buffer number `ring`, newest first.
    fn ring(&self, ring: usize) -> impl Iterator<Item = &HistoryRow> {
        let written = self.written[ring];
        let kept = written.min(LOCK_HISTORY_ROWS as u64);
        let places = (written - kept..written).rev().map(place);
        places.map(move |place| &self.rows[ring * LOCK_HISTORY_ROWS + place])
    }

    /// Returns the start of the period that a ring buffer fully covers. Earlier rows were
    /// overwritten or never recorded.
    fn complete_since(&self, ring: usize) -> Elapsed {
        match self.written[ring] > LOCK_HISTORY_ROWS as u64 {
            true => self.ring(ring).last().map_or(self.begun, |oldest| oldest.until),
            false => self.begun,
        }
    }

    /// Encodes the rows of a report. Only `HistoryReport::Lock` uses `lock`, the hash of a name.
    fn report(&self, report: HistoryReport, lock: u64, now: Elapsed) -> Vec<u8> {
        let mut rows = Vec::new();
        match report {
            HistoryReport::Lock => {
                for row in self.ring(ring_of(lock)).filter(|row| row.lock == lock) {
                    row.as_wire(now).write(&mut rows);
                }
            }
            HistoryReport::Busiest => {
                for busy in &self.busiest(now) {
                    busy.write(&mut rows);
                }
            }
            HistoryReport::Deadlocks => {
                for (broken_at, cycle) in self.deadlocks.iter().rev() {
                    let ended_ms = millis_since(*broken_at, now);
                    Deadlock { ended_ms, circle: cycle.clone() }.write(&mut rows);
                }
            }
            HistoryReport::Taken => {
                for revocation in self.revocations.iter().rev() {
                    revocation.as_wire(now).write(&mut rows);
                }
            }
        }
        rows
    }

    /// The locks with the highest rate of grants and waits in the recorded history.
    fn busiest(&self, now: Elapsed) -> Vec<Activity<'_>> {
        // All rows of a lock are in one ring, so each ring can be summed up on its own.
        let mut all = Vec::new();
        for ring in 0..LOCK_HISTORY_RINGS {
            self.sum_up_ring(ring, now, &mut all);
        }

        // The rate is scaled up, so that the integer division keeps low rates apart.
        let rate = |it: &Activity<'_>| u64::from(it.grants + it.waits) * 1_000_000 / it.within_ms;
        all.sort_by_key(|activity| core::cmp::Reverse((rate(activity), activity.name)));
        all.truncate(LOCK_BUSY_SHOWN_MAX);
        all
    }

    /// Appends one `Activity` to `all` for each lock that has rows in a ring buffer.
    fn sum_up_ring<'a>(&'a self, ring: usize, now: Elapsed, all: &mut Vec<Activity<'a>>) {
        let within_ms = millis_since(self.complete_since(ring), now);

        // The hash of each lock that this ring has shown so far, with its index in `all`.
        let mut seen: Vec<(u64, usize)> = Vec::new();
        for row in self.ring(ring) {
            let index = match seen.iter().find(|(lock, _)| *lock == row.lock) {
                Some(&(_, index)) => index,
                None => {
                    let index = all.len();
                    all.push(row.empty_activity(within_ms));
                    seen.push((row.lock, index));
                    index
                }
            };

            let activity = &mut all[index];
            if row.end.is_of_wait() {
                activity.waits += 1;
                activity.waited_ms += row.lasted_ms();
            } else {
                activity.grants += 1;
            }
        }
    }
}

impl HistoryRow {
    const NOTHING: HistoryRow = HistoryRow {
        lock: 0,
        since: Elapsed::ZERO,
        until: Elapsed::ZERO,
        session: SessionId([0; 16]),
        transaction: 0,
        number: 0,
        weight: 0,
        mode: LockMode::Shared,
        end: EndReason::Released,
        name: Text::NONE,
        note: Text::NONE,
    };

    /// Returns an `Activity` for this row's lock, in which nothing is counted yet.
    fn empty_activity(&self, within_ms: u64) -> Activity<'_> {
        let name = self.name.get();
        let is_cut = u8::from(self.name.is_cut());
        Activity { grants: 0, waits: 0, waited_ms: 0, within_ms, is_cut, name }
    }

    fn lasted_ms(&self) -> u64 {
        if self.since == Elapsed::ZERO { 0 } else { millis_since(self.since, self.until) }
    }

    fn as_wire(&self, now: Elapsed) -> GrantOrWait<'_> {
        GrantOrWait {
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

impl Revocation {
    fn as_wire(&self, now: Elapsed) -> history::Revocation<'_> {
        history::Revocation {
            ended_ms: millis_since(self.at, now),
            fence: self.fence,
            owner: self.from.map_or(0, |session| detail::owner(session.0)),
            by: detail::owner(self.by.0),
            name: &self.name,
            reason: &self.reason,
        }
    }
}

impl SessionRegistry {
    /// Records a finished grant or wait.
    #[inline(never)]
    pub(in crate::machine) fn record_history(&mut self, event: &HistoryEvent<'_>) {
        assert!(event.since <= self.clock, "a grant or wait starts before it ends");

        // If a split has moved the lock, its grants and waits continue in the other shard.
        if self.is_foreign_row(event.lock) {
            return;
        }

        let session = self.session_id(event.owner.session);
        let until = self.clock;

        // Rows identify their lock by the hash of its name. Reuse the caller's hash, if it has one.
        let lock_hash = match &event.probe {
            Some(probe) => probe.number(),
            None => self.history.lock_hash(event.lock),
        };

        let totals =
            if event.end.is_of_wait() { &mut self.history.waited } else { &mut self.history.held };
        totals.add(event.since, until);

        // Update the row in place, because it is large and every release writes one.
        let row = self.history.next_row(lock_hash, until);
        row.lock = lock_hash;
        row.since = event.since;
        row.until = until;
        row.session = session;
        row.transaction = event.owner.transaction.id;
        row.number = event.number;
        row.weight = event.weight;
        row.mode = event.mode;
        row.end = event.end;
        row.name.set(event.lock);
        row.note.set(event.note);
    }

    /// Duration statistics of finished grants and of finished waits, since this replica started.
    pub(in crate::machine) fn lock_durations(&self) -> [DurationTotals; 2] {
        [self.history.held, self.history.waited]
    }

    /// Records a finished wait, if it was for a lock.
    pub(super) fn record_wait_history(&mut self, ticket: u64, wait: &Wait, outcome: &Outcome) {
        let claim = match &wait.request {
            WaitRequest::Lock { claim, .. } => Some(claim),
            WaitRequest::Upgrade { .. } => None,
            WaitRequest::Pop { .. } | WaitRequest::Receive(_) => return,
        };
        let owner = wait.request.owner(wait.session).expect("a wait for a lock has an owner");

        // An upgrade has no claim. It asks for exclusive mode, and for no semaphore permits.
        let mode = claim.map_or(LockMode::Exclusive, |it| it.mode);
        let weight = claim.map_or(0, |it| it.weight);

        self.record_history(&HistoryEvent {
            lock: &wait.name,
            probe: None,
            owner,
            number: ticket,
            since: wait.since,
            mode,
            weight,
            end: end_of(outcome),
            note: &wait.note,
        });
    }

    /// Records a deadlock that was broken.
    pub(in crate::machine) fn note_deadlock(&mut self, cycle: &Detail<'static>) {
        let report = (self.clock, cycle.clone());
        push_bounded(&mut self.history.deadlocks, report, LOCK_HISTORY_DEADLOCKS_MAX);
    }

    /// Records that session `by` has revoked a lock from session `from`.
    pub(in crate::machine) fn record_revocation_history(
        &mut self,
        name: &[u8],
        fence: u64,
        from: Option<u32>,
        by: u32,
        reason: &[u8],
    ) {
        assert!(fence <= self.issued, "a fence was issued");

        let revocation = Revocation {
            at: self.clock,
            fence,
            from: from.map(|from| self.session_id(from)),
            by: self.session_id(by),
            name: name.into(),
            reason: reason.into(),
        };
        push_bounded(&mut self.history.revocations, revocation, LOCK_HISTORY_REVOCATIONS_MAX);
    }

    /// Answers a read of the lock history.
    pub(in crate::machine) fn read_history(
        &self,
        asked: &LockJournal<'_>,
        now: Elapsed,
    ) -> View<'static> {
        let history = &self.history;
        let report_kind = asked.told;
        let lock_hash = history.lock_hash(asked.lock);
        let encoded_rows = history.report(report_kind, lock_hash, now);
        assert!(encoded_rows.len() <= LOCK_LIST_BYTES_MAX, "the reply is bounded");

        let since = self.history_covered_since(report_kind, lock_hash);
        let has_begun = !history.rows.is_empty();
        let reaches_ms = if has_begun { millis_since(since, now) } else { 0 };

        let mut body = Vec::new();
        LockPast { told: report_kind, reaches_ms, rows: &encoded_rows }.encode(&mut body);
        View::Answer { kind: LockPast::KIND, body }
    }

    /// The start of the period that a report covers. A full ring buffer covers only the time since
    /// its oldest row.
    fn history_covered_since(&self, report_kind: HistoryReport, lock_hash: u64) -> Elapsed {
        let history = &self.history;
        match report_kind {
            HistoryReport::Lock => history.complete_since(ring_of(lock_hash)),
            HistoryReport::Deadlocks if history.deadlocks.len() == LOCK_HISTORY_DEADLOCKS_MAX => {
                let (oldest_at, _) = history.deadlocks[0];
                oldest_at
            }
            HistoryReport::Taken if history.revocations.len() == LOCK_HISTORY_REVOCATIONS_MAX => {
                history.revocations[0].at
            }
            // The report's ring buffer is not full yet.
            HistoryReport::Deadlocks | HistoryReport::Taken => history.begun,
            // This report spans all rings, so each of its rows has its own reach, in `within_ms`.
            HistoryReport::Busiest => history.begun,
        }
    }
}

fn ring_of(lock: u64) -> usize {
    usize::try_from(lock % LOCK_HISTORY_RINGS as u64).expect("there are few rings")
}

fn place(written: u64) -> usize {
    usize::try_from(written % LOCK_HISTORY_ROWS as u64).expect("a ring is short")
}

fn push_bounded<T>(ring: &mut VecDeque<T>, object: T, most: usize) {
    if ring.len() == most {
        ring.pop_front();
    }
    ring.push_back(object);
    assert!(ring.len() <= most, "only the last are kept");
}

/// The milliseconds between two times, rounded up, and at least 1.
pub(in crate::machine) fn millis_since(from: Elapsed, to: Elapsed) -> u64 {
    to.0.saturating_sub(from.0).div_ceil(1_000_000).max(1)
}

/// The milliseconds until `deadline`, rounded up; 0 if there is no deadline.
pub(in crate::machine) fn left_ms(deadline: Elapsed, now: Elapsed) -> u64 {
    if deadline == Elapsed::MAX { 0 } else { millis_since(now, deadline) }
}

/// Maps a wait's outcome to the reason that the history shows.
fn end_of(outcome: &Outcome) -> EndReason {
    match outcome {
        Outcome::Refused { code: Code::LockTimeout, .. } => EndReason::TimedOut,
        Outcome::Refused { code: Code::SequenceStale, .. } => EndReason::GivenUp,
        Outcome::Refused { code: Code::SessionUnknown, .. } => EndReason::LeftLine,
        Outcome::Refused { code: Code::Deadlock, .. } => EndReason::Deadlocked,
        Outcome::Refused { .. } => EndReason::Refused,
        Outcome::Done { .. }
        | Outcome::Delivered { .. }
        | Outcome::Deliveries(_)
        | Outcome::Receipts(_)
        | Outcome::Results(_) => EndReason::Granted,
    }
}
