//! The state of the model's locks after each entry, against which lock inspections and listings are
//! checked.

use super::compare::{Answered, during};
use super::{Ask, Claim, Grant, Model, Owner, Span, Token, Wait, number};
use crate::workload::names::is_modelled;
use engine::time::Time;
use std::collections::BTreeSet;
use wire::locks::{Party, Row, read_parties, read_rows};
use wire::message::{LockMode, LockRows, LockState};
use wire::{WireError, detail};

/// The state of a lock at one moment: its holders, oldest first, and its waiters, in queue order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LockSnapshot {
    pub(super) held: Vec<Claimant>,
    pub(super) waiters: Vec<Claimant>,
    /// The total number of permits, if the lock is a semaphore.
    permits: u32,
    /// True if the lock's last grant has ended, but its minimum hold time still keeps the lock
    /// unavailable.
    closed: bool,
    value: u64,
}

/// A holder or a waiter of a lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Claimant {
    pub(super) owner: u64,
    transaction: u64,
    pub(super) mode: LockMode,
    weight: u32,
    /// The number of reentrant acquires of a grant; 0 for a waiter.
    acquires: u32,
    /// True if the grant or the wait has a deadline.
    ends: bool,
    /// The fencing token of a grant.
    pub(super) fence: Option<Token>,
    pub(super) began: Option<Span>,
    note: Vec<u8>,
}

/// The owner number and the transaction id with which replies identify an owner.
fn owner_numbers(owner: Owner) -> (u64, u64) {
    (detail::owner(owner.session), owner.transaction)
}

impl Claimant {
    fn of_grant(grant: &Grant) -> Claimant {
        let (owner, transaction) = owner_numbers(grant.owner);
        let &Grant { exclusive, weight, count: acquires, began, .. } = grant;
        let mode = Claim { exclusive, weight, ..Claim::default() }.mode();
        let (ends, fence, note) = (grant.span.lasts_ms > 0, Some(grant.fence), grant.note.clone());
        Claimant { owner, transaction, mode, weight, acquires, ends, fence, began, note }
    }

    fn of_wait(wait: &Wait) -> Option<Claimant> {
        let (owner, claim) = match wait.ask {
            Ask::Lock { owner, claim, .. } => (owner, claim),
            Ask::Upgrade { owner, .. } => (owner, Claim::EXCLUSIVE),
            Ask::Pop { .. } => return None,
        };
        let ((owner, transaction), began, note) =
            (owner_numbers(owner), wait.began, wait.note.clone());
        let (mode, weight, acquires, ends, fence) = (claim.mode(), claim.weight, 0, true, None);
        Some(Claimant { owner, transaction, mode, weight, acquires, ends, fence, began, note })
    }

    /// True if `other` belongs to the same transaction.
    pub(super) fn is_by(&self, other: &Claimant) -> bool {
        (self.owner, self.transaction) == (other.owner, other.transaction)
    }

    /// True if a party in a reply matches this claimant at some moment of the interval `during`.
    fn is(&self, party: &Party<'_>, model: &Model, during: (Time, Time)) -> bool {
        let same = (self.owner, self.transaction, self.mode, self.weight, self.acquires)
            == (party.owner, party.transaction, party.mode, party.weight, party.acquires);
        let fence = self.fence.is_none_or(|made| model.conflict(made, party.number).is_none());
        let since = match self.began {
            None => party.since_ms == 0,
            Some(began) => model.lasted(began, party.since_ms, during),
        };
        same && fence && since && self.note == party.note && self.ends == (party.left_ms > 0)
    }
}

impl LockSnapshot {
    fn is(
        &self,
        seen: &LockState<'_>,
        model: &Model,
        during: (Time, Time),
    ) -> Result<bool, WireError> {
        let same = |were: &[Claimant], are: &[Party<'_>]| {
            were.len() == are.len()
                && were.iter().zip(are).all(|(was, is)| was.is(is, model, during))
        };
        let taken: u32 = self.held.iter().map(|claimant| claimant.weight).sum();
        let rest = (self.permits, taken, self.closed, self.value)
            == (seen.permits, seen.taken, seen.closed_ms > 0, number(seen.value));
        let (held, waiters) = (read_parties(seen.held)?, read_parties(seen.line)?);
        Ok(rest && same(&self.held, &held) && same(&self.waiters, &waiters))
    }

    fn is_row(&self, row: &Row<'_>, model: &Model, during: (Time, Time)) -> bool {
        let counts = (self.held.len(), self.waiters.len());
        let same = counts == (row.holders as usize, row.waiters as usize);
        let party = match self.held.first() {
            Some(oldest) => oldest.is(&row.party, model, during),
            None => self.closed && row.party.owner == 0 && row.party.left_ms > 0,
        };
        same && party
    }
}

impl Model {
    /// Appends the new state of each lock that the last log entry changed to that lock's history.
    pub(super) fn note_locks(&mut self) {
        let held = self.grants.iter().map(|grant| &grant.lock[..]);
        let awaited = self.waits.iter().filter_map(|wait| match &wait.ask {
            Ask::Lock { name, .. } | Ask::Upgrade { name, .. } => Some(&name[..]),
            Ask::Pop { .. } => None,
        });
        let known = self.lock_states.keys().map(|name| &name[..]);
        let names: BTreeSet<&[u8]> = held.chain(awaited).chain(known).collect();
        let mut changed = Vec::new();
        for name in names {
            let (was, is) =
                (self.lock_states.get(name).and_then(|history| history.last()), self.lock(name));
            if was.map(|was| &was.1) != Some(&is) {
                changed.push((name.to_vec(), is));
            }
        }
        for (name, is) in changed {
            self.lock_states.entry(name).or_default().push((self.now, is));
        }
    }

    /// Returns the current state of a lock.
    fn lock(&self, name: &[u8]) -> LockSnapshot {
        let mut held: Vec<&Grant> = self.grants.iter().filter(|it| it.lock == name).collect();
        held.sort_by_key(|grant| grant.fence);
        let waiters = self.waits.iter().filter(|wait| wait.ask.is_for_lock(name));
        let mut waiters: Vec<&Wait> = waiters.collect();
        // Upgrades go to the front of the wait queue.
        waiters.sort_by_key(|wait| !matches!(wait.ask, Ask::Upgrade { .. }));
        let is_semaphore = held.iter().any(|grant| grant.weight > 0);
        LockSnapshot {
            held: held.into_iter().map(Claimant::of_grant).collect(),
            waiters: waiters.into_iter().filter_map(Claimant::of_wait).collect(),
            permits: if is_semaphore { self.permits_of(name) } else { 0 },
            closed: self.closed.iter().any(|closed| closed.lock == name),
            value: self.values.get(name).map_or(0, |(_, value)| *value),
        }
    }

    /// Checks that a lock had the reported state at some moment during the call.
    pub fn check_inspection(&self, call: &Answered<'_>) -> Result<(), String> {
        let state = LockState::decode(call.body).map_err(|e| e.to_string())?;
        let history = self.lock_states.get(&call.action.name()).map_or(&[][..], |history| history);
        let span = (call.invoked, call.replied);
        let moments = during(history, LockSnapshot::default(), span);
        for was in &moments {
            if was.is(&state, self, span).map_err(|e| e.to_string())? {
                return Ok(());
            }
        }
        let (held, waiters) = (read_parties(state.held), read_parties(state.line));
        Err(format!(
            "{:?} saw {state:?}, held by {held:?}, awaited by {waiters:?}, and at no moment was that so: {moments:?}",
            call.action
        ))
    }

    /// Checks that each lock in a page had its listed state at some moment during the call.
    pub fn check_lock_page(&self, call: &Answered<'_>) -> Result<(), String> {
        let page = LockRows::decode(call.body).map_err(|e| e.to_string())?;
        let rows = read_rows(page.rows).map_err(|e| e.to_string())?;
        for row in rows.iter().filter(|row| is_modelled(row.name)) {
            let history = self.lock_states.get(row.name).map_or(&[][..], |history| history);
            let span = (call.invoked, call.replied);
            let moments = during(history, LockSnapshot::default(), span);
            if !moments.iter().any(|was| was.is_row(row, self, span)) {
                let what = "is in a list, and at no moment was it so";
                return Err(format!("{row:?} {what}: {moments:?}"));
            }
        }
        Ok(())
    }

    /// Returns the names of the locks that were each held under one grant throughout `span`.
    pub fn held_throughout(&self, span: (Time, Time)) -> impl Iterator<Item = &[u8]> {
        let oldest = |was: &LockSnapshot| Some(was.held.first()?.fence);
        let held = move |history: &[(Time, LockSnapshot)]| {
            let moments = during(history, LockSnapshot::default(), span);
            let first = moments.first().and_then(oldest);
            first.is_some() && moments.iter().all(|was| oldest(was) == first)
        };
        let locks = self.lock_states.iter().filter(move |(_, history)| held(history));
        locks.map(|(name, _)| &name[..])
    }
}
