//! The reference model's lock conversions and deadlock detection. Detection tries every wait-for
//! path, shortest first.

use super::{Hold, Oracle, OwnerId, Wait, begun, take};
use crate::machine::Outcome;
use crate::machine::tests::kit::id;
use std::borrow::Cow;
use wire::Code;
use wire::detail::{Detail, Member, owner};

impl Wait {
    pub(super) fn who(&self) -> OwnerId {
        (self.session, self.by)
    }
}

impl Hold {
    pub(super) fn who(&self) -> OwnerId {
        (self.session, self.by)
    }
}

impl Oracle {
    /// Returns the fencing token of an owner's grant of a lock, if the owner holds the lock.
    pub fn fence(&self, name: u8, who: OwnerId) -> Option<u64> {
        let hold = self.holds.get(&name)?.iter().find(|hold| hold.who() == who)?;
        Some(hold.fence)
    }

    /// Returns session `n`'s grant with the fencing token `fence`.
    pub(super) fn hold_under(&mut self, name: u8, n: u8, fence: u64) -> Result<&mut Hold, Code> {
        let mut own = self.holds.entry(name).or_default().iter_mut().filter(|h| h.session == n);
        let Some(first) = own.next() else { return Err(Code::NotHolder) };
        let mut all = std::iter::once(first).chain(own);
        all.find(|hold| hold.fence == fence).ok_or(Code::StaleFence)
    }

    pub(super) fn convert(
        &mut self,
        name: u8,
        n: u8,
        sequence: u64,
        exclusive: bool,
        wait: u64,
        fence: u64,
    ) -> Option<Outcome> {
        let hold = match self.hold_under(name, n, fence) {
            Ok(hold) => hold,
            Err(code) => return Some(Outcome::refused(code)),
        };
        let who = hold.who();
        if hold.exclusive == exclusive {
            return Some(Outcome::Done { token: fence });
        }
        if hold.count > 1 {
            return Some(Outcome::refused(Code::HeldAgain));
        }
        if !exclusive {
            hold.exclusive = false;
            self.advance_lock(name);
            return Some(Outcome::Done { token: fence });
        }
        if self.holds[&name].len() == 1 {
            return Some(self.upgrade(name, who));
        }
        let waits = self.lock_waits.entry(name).or_default();
        if waits.first().is_some_and(|first| first.upgrades) {
            return Some(self.held(name, Code::Deadlock));
        }
        if wait == 0 {
            return Some(self.held(name, Code::LockHeld));
        }
        let wait = Wait { upgrades: true, ..self.wait(who, sequence, wait, true, 0) };
        self.lock_waits.entry(name).or_default().insert(0, wait);
        self.suspect(who);
        None
    }

    pub(super) fn ends_upgrade(&self, name: u8, who: OwnerId) -> bool {
        let holds = &self.holds[&name];
        holds.len() == 1 || holds.iter().all(|hold| hold.who() != who)
    }

    pub(super) fn upgrade(&mut self, name: u8, who: OwnerId) -> Outcome {
        if self.fence(name, who).is_none() {
            return Outcome::refused(Code::NotHolder);
        }
        let fence = self.issue();
        self.fences.push(fence);
        let holds = self.holds.get_mut(&name).expect("it is held");
        let hold = holds.iter_mut().find(|hold| hold.who() == who).expect("it holds it");
        (hold.exclusive, hold.fence) = (true, fence);
        Outcome::Done { token: fence }
    }

    /// Marks an owner for a deadlock check. Its new wait or grant may have completed a cycle.
    pub(super) fn suspect(&mut self, who: OwnerId) {
        let holds = self.holds.values().flatten().any(|hold| hold.who() == who);
        let waits = self.lock_waits.values().flatten().any(|wait| wait.who() == who);
        if begun(who.1) > 0 && holds && waits {
            self.suspects.push(who);
        }
    }

    /// Aborts the wait of the youngest transaction in each deadlock cycle that the last log entry
    /// created.
    pub fn break_cycles(&mut self) {
        while let Some(who) = self.suspects.pop() {
            while let Some(mut cycle) = self.cycle(who) {
                let age = |at: &usize| (begun(cycle[*at].1.by), cycle[*at].1.who());
                let youngest = (0..cycle.len()).max_by_key(age).expect("somebody waits");
                cycle.rotate_left(youngest);
                let member = |(name, wait): &(u8, Wait)| Member {
                    owner: owner(id(wait.session).0),
                    transaction: wait.by.into(),
                    lock: Cow::Owned(vec![b'a' + name]),
                };
                let detail = Detail::cycle(cycle.iter().map(member).collect());
                let (name, wait) = &cycle[0];
                take(self.lock_waits.entry(*name).or_default(), |it| it.ticket == wait.ticket);
                let outcome = self.refused(Code::Deadlock, Some(detail));
                self.wake(wait, outcome);
                self.advance_lock(*name);
            }
        }
    }

    /// True if the wait-for graph has a cycle. It repeatedly removes the edges to transactions that
    /// are not waiting; any remaining edge implies a cycle.
    pub fn has_cycle(&self) -> bool {
        let mut waits: Vec<(OwnerId, OwnerId)> = Vec::new();
        for (name, all) in &self.lock_waits {
            for (wait, hold) in
                all.iter().flat_map(|w| self.holds[name].iter().map(move |h| (w, h)))
            {
                if wait.who() != hold.who() && begun(wait.by) > 0 {
                    waits.push((wait.who(), hold.who()));
                }
            }
        }
        loop {
            let (before, waiting) = (waits.len(), waits.clone());
            waits.retain(|(_, holder)| waiting.iter().any(|(who, _)| who == holder));
            if waits.len() == before {
                return before > 0;
            }
        }
    }

    /// Returns the shortest deadlock cycle that includes the owner `who`, found by exhaustive
    /// search.
    fn cycle(&self, who: OwnerId) -> Option<Vec<(u8, Wait)>> {
        let lengths = if self.has_cycle() { 1..9 } else { 0..0 };
        lengths.into_iter().find_map(|length| self.path(who, who, length))
    }

    /// Finds a chain of `length` waits that leads from owner `from` to owner `to`. Returns each
    /// wait with its lock's name.
    fn path(&self, from: OwnerId, to: OwnerId, length: usize) -> Option<Vec<(u8, Wait)>> {
        let all = self.lock_waits.iter().flat_map(|(name, waits)| waits.iter().map(|w| (*name, w)));
        let mut own: Vec<_> = all.filter(|(_, wait)| wait.who() == from).collect();
        own.sort_by_key(|(_, wait)| wait.ticket);
        for (name, wait) in own {
            for holder in self.holds[&name].iter().map(Hold::who).filter(|holder| *holder != from) {
                let rest = match length {
                    1 if holder == to => Vec::new(),
                    2.. if holder != to && begun(holder.1) > 0 => {
                        match self.path(holder, to, length - 1) {
                            Some(rest) => rest,
                            None => continue,
                        }
                    }
                    _ => continue,
                };
                return Some([vec![(name, wait.clone())], rest].concat());
            }
        }
        None
    }
}
