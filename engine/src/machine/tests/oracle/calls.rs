//! The reference model's handling of client calls.

use super::{Message, Op, Oracle, OwnerId, Wait, Where, take};
use crate::machine::cache::ENTRY_OVERHEAD_BYTES;
use crate::machine::{Applied, Outcome};
use wire::{Code, Detail};

impl Oracle {
    /// Applies a call of session `n`. In a generated `Op`, the `back` field selects an earlier
    /// fence, delivery or version by counting backwards. The caller must already have replaced it
    /// with the selected value (`Trio::concrete`).
    pub fn call(&mut self, n: u8, sequence: u64, answered_below: u64, op: Op) -> Applied {
        let Some(session) = self.sessions.get_mut(&n) else {
            return Applied::Done(Outcome::refused(Code::SessionUnknown));
        };
        session.answered_below = session.answered_below.max(answered_below);
        let below = session.answered_below;
        session.calls.retain(|sequence, _| *sequence >= below);
        self.cancel(n, below);
        if sequence < below {
            return Applied::Done(Outcome::refused(Code::SequenceStale));
        }
        match self.sessions[&n].calls.get(&sequence) {
            Some(Some(outcome)) => return Applied::Done(outcome.clone()),
            Some(None) => return Applied::Waiting,
            None => {}
        }
        let outcome = self.operate(n, sequence, op);
        let session = self.sessions.get_mut(&n).expect("a call does not end its own session");
        session.calls.insert(sequence, outcome.clone());
        outcome.map_or(Applied::Waiting, Applied::Done)
    }

    fn cancel(&mut self, n: u8, below: u64) {
        let mut gone: Vec<(bool, u8, Wait)> = Vec::new();
        for (lock, wait_queues) in [(true, &self.lock_waits), (false, &self.pop_waits)] {
            for (name, waits) in wait_queues {
                let mine = waits.iter().filter(|w| w.session == n && w.sequence < below);
                gone.extend(mine.map(|w| (lock, *name, w.clone())));
            }
        }
        gone.sort_by_key(|(_, _, w)| w.sequence);
        for (lock, name, wait) in &gone {
            let wait_queues = if *lock { &mut self.lock_waits } else { &mut self.pop_waits };
            take(wait_queues.entry(*name).or_default(), |w| w.ticket == wait.ticket);
            self.wake(wait, Outcome::refused(Code::SequenceStale));
        }
        for (_, name, _) in gone.iter().filter(|(lock, _, _)| *lock) {
            self.advance_lock(*name);
        }
    }

    fn operate(&mut self, n: u8, sequence: u64, op: Op) -> Option<Outcome> {
        let refused = |code| Some(Outcome::refused(code));
        match op {
            Op::Acquire { name, by, exclusive, wait, lease, ahead } => {
                let who = (n, by);
                if self.holds.get(&name).into_iter().flatten().any(|h| h.who() == who) {
                    return Some(self.again(name, who, exclusive, lease));
                }
                let waits = self.lock_waits.entry(name).or_default();
                if waits.is_empty() && self.admits(name, exclusive) {
                    return Some(self.grant(name, who, exclusive, lease));
                }
                if wait == 0 {
                    return Some(self.held(name, Code::LockHeld));
                }
                if by > 0 && self.lock_waits[&name].len() > ahead as usize {
                    return refused(Code::WaitersFull);
                }
                let wait = self.wait(who, sequence, wait, exclusive, lease);
                self.lock_waits.entry(name).or_default().push(wait);
                self.suspect(who);
                None
            }
            Op::Convert { name, exclusive, wait, back, .. } => {
                self.convert(name, n, sequence, exclusive, wait, back as u64)
            }
            Op::Release { name, back: fence, .. } => {
                let hold = match self.hold_under(name, n, fence as u64) {
                    Ok(hold) => hold,
                    Err(code) => return refused(code),
                };
                hold.count -= 1;
                let holds = self.holds.get_mut(&name).expect("it is held");
                holds.retain(|h| h.count > 0);
                self.advance_lock(name);
                Some(Outcome::Done { token: 0 })
            }
            Op::Push { name, priority } => {
                let id = self.issue();
                self.messages.push(Message { id, name, priority, delivery: 0, at: Where::Ready });
                self.advance_queue(name);
                Some(Outcome::Done { token: id })
            }
            Op::Pop { name, wait, visibility } => {
                if self.messages.iter().any(|l| l.name == name && l.at == Where::Ready) {
                    return Some(self.deliver(name, n, visibility));
                }
                if wait == 0 {
                    return refused(Code::QueueEmpty);
                }
                let wait = self.wait((n, 0), sequence, wait, false, visibility);
                self.pop_waits.entry(name).or_default().push(wait);
                None
            }
            Op::Ack { name, back } => Some(self.ack_or_nack(name, back, None)),
            Op::Nack { name, back, delay } => Some(self.ack_or_nack(name, back, Some(delay))),
            Op::Put { name, size, ttl, expect, back } => {
                Some(self.put(name, size, ttl, (expect, back as u64)))
            }
            Op::Delete { name, expect, back } => {
                if let Err(refused) = self.meets(name, (expect, back as u64)) {
                    return Some(refused);
                }
                let Some(at) = self.entries.iter().position(|entry| entry.0 == name) else {
                    return Some(Outcome::refused(Code::KeyUnknown));
                };
                self.number_end();
                Some(Outcome::Done { token: self.entries.remove(at).1 })
            }
        }
    }

    pub(super) fn wait(
        &mut self,
        (session, by): OwnerId,
        sequence: u64,
        wait: u64,
        exclusive: bool,
        span: u64,
    ) -> Wait {
        let (ticket, deadline) = (self.issue(), self.now + wait);
        Wait { ticket, session, by, sequence, deadline, exclusive, upgrades: false, span }
    }

    /// Acks a delivery, or nacks it if `delay` is given.
    fn ack_or_nack(&mut self, name: u8, delivery: usize, delay: Option<u64>) -> Outcome {
        let (id, delivery) = self.deliveries.get(delivery).copied().unwrap_or((0, 0));
        let at = self.messages.iter().position(|l| l.id == id && l.name == name);
        let Some(at) = at else {
            return Outcome::refused(Code::MessageUnknown);
        };
        let message = &mut self.messages[at];
        if !matches!(message.at, Where::Held { .. }) || message.delivery != delivery {
            return Outcome::refused(Code::StaleDelivery);
        }
        match delay {
            None => _ = self.messages.remove(at),
            Some(0) => {
                message.at = Where::Ready;
                self.advance_queue(name);
            }
            Some(delay) => message.at = Where::Delayed { deadline: self.now + delay },
        }
        Outcome::Done { token: 0 }
    }

    fn put(&mut self, name: u8, size: usize, ttl: u64, expect: (u8, u64)) -> Outcome {
        let cost = |size: usize| size as u64 + 1 + ENTRY_OVERHEAD_BYTES;
        if cost(size) > self.cache_bytes_max {
            return Outcome::refused(Code::OverBudget);
        }
        if let Err(refused) = self.meets(name, expect) {
            return refused;
        }
        let (version, deadline) = (self.issue(), self.lease(ttl));
        self.versions.push(version);
        self.entries.retain(|entry| entry.0 != name);
        self.entries.push((name, version, deadline, size));
        while self.level < crate::level::Level::EVICTION_CONTROL
            && self.entries.iter().map(|entry| cost(entry.3)).sum::<u64>() > self.cache_bytes_max
        {
            self.entries.remove(0);
            self.number_end();
        }
        Outcome::Done { token: version }
    }

    fn meets(&self, name: u8, (expect, version): (u8, u64)) -> Result<(), Outcome> {
        let there = self.entries.iter().find(|entry| entry.0 == name).map(|entry| entry.1);
        let other = |there| self.refused(Code::VersionMismatch, Some(Detail::Version(there)));
        match (expect, there) {
            (1, Some(there)) => Err(other(there)),
            (2, None) => Err(Outcome::refused(Code::KeyUnknown)),
            (2, Some(there)) if there != version => Err(other(there)),
            _ => Ok(()),
        }
    }

    /// The version of a cache entry.
    pub fn entry(&self, name: u8) -> Option<u64> {
        self.entries.iter().find(|entry| entry.0 == name).map(|entry| entry.1)
    }
}
