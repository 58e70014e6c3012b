//! The model's locks: their holders, their waiters, and the wait-for relation between transactions.

mod fills;

use super::{
    Answer, Ask, Claim, DETAILS, DOWNGRADE_ENDS_HOLD, ErrorDetail, Grant, Id, Model, Owner, Span,
    Token, Wait, number,
};
use engine::budget::node::Shortage;
use engine::machine::Deadlock;
use engine::time::Time;
use wire::locks::history::EndReason;
use wire::message::{
    LockAcquireFor, LockAcquireIn, LockConvert, LockGuarded, LockHandOver, LockMode, LockResume,
    LockTake,
};
use wire::{Code, Detail, Kind, Request, detail};

/// From this level on, breaking a lock ends its minimum hold time.
const MINIMUM_HOLDS: u32 = 14;

/// A grant that was force-released, or resumed by another owner.
#[derive(Clone, Debug)]
pub struct Taken {
    pub lock: Vec<u8>,
    session: Id,
    fence: Token,
    fences_before: Vec<Token>,
    /// The reason for a force-release; `None` if the grant was resumed.
    reason: Option<u64>,
    /// The time at which the log entry that revoked the grant was seen to be committed.
    pub at: Time,
}

impl Taken {
    /// True if the grant belonged to `session`. For a force-released grant, `reason` must match
    /// too.
    pub(super) fn matches(&self, session: Id, reason: u64) -> bool {
        self.session == session && self.reason.is_none_or(|known| known == reason)
    }

    /// The grant's fencing token.
    pub(super) fn fence(&self) -> Token {
        self.fence
    }

    /// True if the grant was force-released, and `fence` could be its fencing token given the
    /// replies seen so far.
    pub(super) fn is_forced(&self, model: &Model, fence: u64) -> bool {
        self.reason.is_some() && model.conflict(self.fence, fence).is_none()
    }
}

/// A lock that stays unavailable after its grant ended, because the minimum hold time has not
/// elapsed.
#[derive(Clone, Debug)]
pub struct Closed {
    pub lock: Vec<u8>,
    pub span: Span,
    /// The fencing token of the grant that ended.
    fence: Token,
}

impl Model {
    pub(super) fn acquire_in(&mut self, by: (Id, u64), m: &LockAcquireIn<'_>) -> Answer {
        let &LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, .. } = m;
        let &LockAcquireIn { ahead_max, mode, name, .. } = m;
        let (hold_min_ms, permits, weight, note) = (0, 0, 0, &[][..]);
        #[rustfmt::skip]
        let m = LockAcquireFor {
            call, transaction, begun_ms, wait_ms, lease_ms, hold_min_ms, ahead_max, permits, weight, mode, name, note,
        };
        self.acquire(by, &m)
    }

    pub(super) fn acquire(&mut self, by: (Id, u64), m: &LockAcquireFor<'_>) -> Answer {
        let &LockAcquireFor { transaction, begun_ms, wait_ms, lease_ms, ahead_max, name, .. } = m;
        let &LockAcquireFor { hold_min_ms, permits, weight, mode, note, .. } = m;
        let owner = Owner { begun_ms, session: by.0, transaction };
        let exclusive = mode == LockMode::Exclusive;
        let claim = Claim { exclusive, lease_ms, hold_min_ms, weight, permits, ahead_max: None };
        let mixed = match mode {
            LockMode::Shared => (hold_min_ms, weight, permits) != (0, 0, 0),
            LockMode::Exclusive => (weight, permits) != (0, 0),
            LockMode::Counted => weight == 0 || hold_min_ms > 0,
        };
        if mixed {
            return Answer::Refused(Code::BadMessage, None);
        }
        if weight > permits {
            return Answer::Refused(Code::WeightTooLarge, None);
        }
        if weight > 0 {
            self.permits.insert(name.to_vec(), permits);
            self.advance_lock(name);
        }
        if let Some(again) = self.acquire_again(owner, name, claim) {
            return again;
        }
        if self.shadow().shortage().has(Shortage::LOCKS)
            && let Some(code) = self.lack_of_room()
        {
            return Answer::NoRoom(code);
        }
        let ahead = self.waits.iter().filter(|wait| wait.ask.is_for_lock(name)).count();
        if ahead == 0 && self.admits(name, claim) {
            return self.grant(name.to_vec(), owner, claim, note);
        }
        if wait_ms == 0 {
            return self.held(name, Code::LockHeld);
        }
        if ahead > ahead_max as usize {
            return Answer::Refused(Code::WaitersFull, None);
        }
        let ask = Ask::Lock { name: name.to_vec(), owner, claim };
        let answer = self.wait(by, wait_ms, ask, note);
        self.suspect(owner);
        answer
    }

    /// Returns the name of any one lock that the session holds.
    pub fn lock_of(&self, session: Id) -> Option<&[u8]> {
        let grant = self.grants.iter().find(|grant| grant.owner.session == session)?;
        Some(&grant.lock)
    }

    fn admits(&self, name: &[u8], claim: Claim) -> bool {
        let mut holders = self.grants.iter().filter(|grant| grant.lock == name).peekable();
        if self.closed.iter().any(|closed| closed.lock == name) {
            return false;
        }
        if holders.peek().is_none() {
            return true;
        }
        let (mut taken, mut alike) = (claim.weight, !claim.exclusive);
        for holder in holders {
            taken += holder.weight;
            alike &= !holder.exclusive && (holder.weight > 0) == (claim.weight > 0);
        }
        alike && taken <= self.permits_of(name)
    }

    pub(super) fn permits_of(&self, name: &[u8]) -> u32 {
        self.permits.get(name).copied().unwrap_or(0)
    }

    fn grant(&mut self, lock: Vec<u8>, owner: Owner, claim: Claim, note: &[u8]) -> Answer {
        let Claim { exclusive, weight, lease_ms, hold_min_ms, .. } = claim;
        let (span, hold, fence) = (self.span(lease_ms), self.span(hold_min_ms), self.token());
        let hold = Span { number: span.number, ..hold };
        let (began, note, count, fences_before) = (self.known(span), note.to_vec(), 1, Vec::new());
        #[rustfmt::skip]
        let grant = Grant { lock, owner, fence, fences_before, exclusive, weight, count, span, hold, began, note };
        self.grants.push(grant);
        Answer::Done(Some(fence))
    }

    /// Ends a grant. The lock stays unavailable for the rest of its minimum hold time.
    pub(super) fn end_grant(&mut self, at: usize, end: EndReason) -> Grant {
        let grant = self.take_grant(at, end);
        let (exclusive, span) = (grant.exclusive, Span { number: grant.span.number, ..grant.hold });
        if exclusive && span.lasts_ms > 0 && span.deadline > self.clock {
            self.closed.push(Closed { lock: grant.lock.clone(), span, fence: grant.fence });
        }
        grant
    }

    /// Removes a grant that ends or is replaced, and records it in the history.
    fn take_grant(&mut self, at: usize, end: EndReason) -> Grant {
        let grant = self.grants.remove(at);
        self.note_held(&grant, end);
        grant
    }

    fn grant_of(&self, name: &[u8], owner: Owner) -> Option<usize> {
        let is = |grant: &Grant| grant.lock == name && grant.owner.is(owner);
        self.grants.iter().position(is)
    }

    /// Executes a reentrant acquire. Returns `None` if the owner does not hold the lock.
    fn acquire_again(&mut self, owner: Owner, name: &[u8], claim: Claim) -> Option<Answer> {
        let Claim { exclusive, weight, lease_ms, hold_min_ms, .. } = claim;
        let (lease, hold) = (self.span(lease_ms), self.span(hold_min_ms));
        let at = self.grant_of(name, owner)?;
        if (self.grants[at].weight > 0) != (weight > 0) {
            return Some(Answer::Refused(Code::HeldCounted, None));
        }
        if weight > self.grants[at].weight {
            return Some(Answer::Refused(Code::WeightTooLarge, None));
        }
        if exclusive && !self.grants[at].exclusive {
            let own = owner.transaction > 0;
            return Some(self.held(name, if own { Code::HeldShared } else { Code::LockHeld }));
        }
        let upgrades = |wait: &Wait| matches!(&wait.ask, Ask::Upgrade { name: of, owner: by } if of == name && by.is(owner));
        if self.waits.iter().any(upgrades) {
            return Some(Answer::Refused(Code::HeldAgain, None));
        }
        let grant = &mut self.grants[at];
        grant.count += 1;
        if lease.deadline > grant.span.deadline {
            grant.span = Span { number: grant.span.number, ..lease };
        }
        if hold_min_ms > 0 && (grant.hold.lasts_ms == 0 || hold.deadline > grant.hold.deadline) {
            grant.hold = Span { number: grant.span.number, ..hold };
        }
        Some(Answer::Done(Some(grant.fence)))
    }

    /// Builds a refusal that names the oldest grant of a lock, or says how many permits are taken.
    pub(super) fn held(&self, name: &[u8], code: Code) -> Answer {
        let holders = self.grants.iter().filter(|grant| grant.lock == name);
        let taken = holders.clone().map(|grant| grant.weight).sum();
        if taken > 0 {
            let permits = self.permits_of(name);
            return Answer::Refused(code, Some(ErrorDetail::Permits { taken, permits }));
        }
        let oldest = holders.min_by_key(|grant| grant.fence);
        let holder =
            oldest.map(|&Grant { fence, exclusive, .. }| ErrorDetail::Holder { fence, exclusive });
        Answer::Refused(code, holder.filter(|_| self.level >= DETAILS))
    }

    /// Finds a session's grant by its fencing token, in any of the session's transactions.
    fn grant_under(&self, session: Id, name: &[u8], fence: u64) -> Result<usize, Code> {
        let own = |grant: &&Grant| grant.lock == name && grant.owner.session == session;
        if !self.grants.iter().any(|grant| own(&grant)) {
            return Err(Code::NotHolder);
        }
        let under = |grant: &Grant| own(&grant) && self.is(grant.fence, fence);
        self.grants.iter().position(under).ok_or(Code::StaleFence)
    }

    pub(super) fn release(
        &mut self,
        session: Id,
        name: &[u8],
        fence: u64,
        value: Option<&[u8]>,
    ) -> Answer {
        let at = match self.grant_under(session, name, fence) {
            Ok(at) => at,
            Err(code) => return self.refused_under(session, fence, code),
        };
        if let Some(value) = value {
            let Grant { exclusive, weight, fence, .. } = self.grants[at];
            match (exclusive, weight) {
                (true, _) => self.store_value(name, fence, value),
                (false, 0) => return Answer::Refused(Code::HeldShared, None),
                (false, _) => return Answer::Refused(Code::HeldCounted, None),
            }
        }
        self.grants[at].count -= 1;
        if self.grants[at].count == 0 {
            self.end_grant(at, EndReason::Released);
            self.advance_lock(name);
        }
        Answer::Done(None)
    }

    /// Force-releases the grant with the fencing token `m.fence`. A token of 0 selects the oldest
    /// grant.
    pub(super) fn force_release(&mut self, m: &LockTake<'_>) -> Answer {
        let held = self.grants.iter().enumerate().filter(|(_, grant)| grant.lock == m.name);
        let asked = held.filter(|(_, grant)| m.fence == 0 || self.is(grant.fence, m.fence));
        let Some((at, _)) = asked.min_by_key(|(_, grant)| grant.fence) else {
            return self.reopen(m);
        };
        if self.level >= MINIMUM_HOLDS {
            self.grants[at].hold.lasts_ms = 0;
        }
        let Grant { lock, owner, fence, fences_before, .. } = self.end_grant(at, EndReason::Taken);
        let (session, reason, at) = (owner.session, Some(number(m.reason)), self.now);
        self.taken.push(Taken { lock, session, fence, fences_before, reason, at });
        self.advance_lock(m.name);
        Answer::Done(Some(fence))
    }

    /// Force-releases a lock that has no holder, which ends its minimum hold time. No session loses
    /// a grant.
    fn reopen(&mut self, m: &LockTake<'_>) -> Answer {
        let asked = |it: &Closed| it.lock == m.name && (m.fence == 0 || self.is(it.fence, m.fence));
        let Some(at) = self.closed.iter().position(asked).filter(|_| self.level >= MINIMUM_HOLDS)
        else {
            return Answer::Refused(Code::NotHolder, None);
        };
        let Closed { lock, fence, .. } = self.closed.remove(at);
        let (reason, at) = (Some(number(m.reason)), self.now);
        self.taken.push(Taken {
            lock,
            session: [0; 16],
            fence,
            fences_before: Vec::new(),
            reason,
            at,
        });
        self.advance_lock(m.name);
        Answer::Done(Some(fence))
    }

    /// Hands a lock over to a chosen waiter.
    pub(super) fn hand_over(&mut self, session: Id, m: &LockHandOver<'_>) -> Answer {
        let at = match self.grant_under(session, m.name, m.fence) {
            Ok(at) => at,
            Err(code) => return self.refused_under(session, m.fence, code),
        };
        let Grant { exclusive, weight, count, .. } = self.grants[at];
        match (exclusive, weight) {
            (true, _) if count == 1 => {}
            (true, _) => return Answer::Refused(Code::HeldAgain, None),
            (false, 0) => return Answer::Refused(Code::HeldShared, None),
            (false, _) => return Answer::Refused(Code::HeldCounted, None),
        }
        let is_recipient = |wait: &Wait| {
            let named = detail::owner(wait.session) == m.to && wait.ask.is_for_lock(m.name);
            named && self.is_over(wait).is_none() && wait.ask.weight() <= self.permits_of(m.name)
        };
        let Some(recipient) = self.waits.iter().position(is_recipient) else {
            return Answer::Refused(Code::NotWaiting, None);
        };
        let Ask::Lock { owner, claim, .. } = self.waits[recipient].ask else {
            unreachable!("nobody shares it")
        };
        self.take_grant(at, EndReason::HandedOver);
        self.serve(recipient, m.name, owner, claim);
        self.advance_lock(m.name);
        Answer::Done(None)
    }

    /// Grants a lock to the waiter at position `at`.
    fn serve(&mut self, at: usize, name: &[u8], owner: Owner, claim: Claim) {
        let note = self.waits[at].note.clone();
        let answer = self.grant(name.to_vec(), owner, claim, &note);
        self.answer_wait(at, answer);
        self.answer_others(name, owner);
        self.suspect(owner);
    }

    /// Transfers a grant to the caller, who must supply the current holder's session and the
    /// grant's fencing token.
    pub(super) fn resume(&mut self, by: (Id, u64), m: &LockResume<'_>) -> Answer {
        if !self.lives(m.from) {
            return Answer::Refused(Code::NotHolder, None);
        }
        let at = match self.grant_under(m.from, m.name, m.fence) {
            Ok(at) => at,
            Err(code) => return self.refused_under(m.from, m.fence, code),
        };
        let owner = Owner { begun_ms: m.begun_ms, session: by.0, transaction: m.transaction };
        if self.grant_of(m.name, owner).is_some() {
            return Answer::Refused(Code::HeldAgain, None);
        }
        let Grant { lock, fence, fences_before, exclusive, weight, hold, .. } =
            self.take_grant(at, EndReason::Resumed);
        let (session, reason, at) = (m.from, None, self.now);
        let name = lock.clone();
        self.taken.push(Taken { lock: name, session, fence, fences_before, reason, at });
        let claim = Claim { exclusive, weight, lease_ms: m.lease_ms, ..Claim::default() };
        let answer = self.grant(lock, owner, claim, m.note);
        self.grants.last_mut().expect("it was just made").hold = hold;
        self.answer_others(m.name, owner);
        self.suspect(owner);
        self.advance_lock(m.name);
        answer
    }

    /// Refuses a call whose session has no grant with this fencing token. The error is
    /// `Code::Taken` if the grant was force-released or resumed by another owner, and `code`
    /// otherwise.
    ///
    /// The state machine remembers only a limited number of taken grants. The model ignores that
    /// limit, because no simulated client exceeds it.
    pub(super) fn refused_under(&self, session: Id, fence: u64, code: Code) -> Answer {
        let under = |it: &&Taken| it.session == session && self.is(it.fence, fence);
        match self.taken.iter().find(under) {
            Some(&Taken { reason, .. }) => {
                Answer::Refused(Code::Taken, Some(ErrorDetail::Taken { reason }))
            }
            None => Answer::Refused(code, None),
        }
    }

    /// The time at which a grant was taken from its holder, if it was. `fence` may also be the
    /// grant's token from before a shared-to-exclusive upgrade, because the holder may have missed
    /// the upgrade's reply.
    pub fn taken_at(&self, lock: &[u8], fence: u64) -> Option<Time> {
        let under = |it: &Taken| {
            let mut fences = it.fences_before.iter().chain([&it.fence]);
            fences.any(|made| self.is(*made, fence))
        };
        let taken = self.taken.iter().find(|it| it.lock == lock && under(it));
        taken.map(|taken| taken.at)
    }

    /// Decodes the write nested in `m`. Fails if the write is invalid, or the lock is not held
    /// exclusively under `m`'s fencing token.
    pub(super) fn guarded<'a>(&self, m: &LockGuarded<'a>) -> Result<Request<'a>, Code> {
        let mut write = Request::read(Kind(m.kind), m.request)?;
        use wire::message::CacheRequest::*;
        use wire::message::QueueRequest::*;
        if !matches!(
            write,
            Request::Cache(CachePut(_) | CacheDelete(_))
                | Request::Queue(QueuePush(_) | QueueAck(_) | QueueNack(_))
        ) {
            return Err(Code::BadMessage);
        }
        write.set_call(m.call);
        write.validate()?;
        if write.name().map(wire::name::tag) != Some(wire::name::tag(m.name)) {
            return Err(Code::GuardApart);
        }
        let mut grants = self.grants.iter().filter(|grant| grant.lock == m.name);
        let held = grants.any(|grant| grant.exclusive && self.is(grant.fence, m.fence));
        if held { Ok(write) } else { Err(Code::GuardStale) }
    }

    /// Stores an exclusive holder's value with a lock. An empty value clears it.
    fn store_value(&mut self, name: &[u8], fence: Token, value: &[u8]) {
        let is = (!value.is_empty()).then(|| (fence, number(value)));
        match is {
            Some(is) => drop(self.values.insert(name.to_vec(), is)),
            None => drop(self.values.remove(name)),
        }
        self.history.entry(name.to_vec()).or_default().push((self.now, is));
    }

    pub(super) fn convert(&mut self, by: (Id, u64), m: &LockConvert<'_>) -> Answer {
        let at = match self.grant_under(by.0, m.name, m.fence) {
            Ok(at) => at,
            Err(code) => return self.refused_under(by.0, m.fence, code),
        };
        let wanted = m.mode == LockMode::Exclusive;
        let Grant { owner, fence, exclusive, weight, count, .. } = self.grants[at];
        if weight > 0 {
            return Answer::Refused(Code::HeldCounted, None);
        }
        if wanted != exclusive && count > 1 {
            return Answer::Refused(Code::HeldAgain, None);
        }
        if wanted && !exclusive {
            if self.has_one_holder(m.name) {
                return self.upgrade(m.name, owner);
            }
            let upgrades =
                |wait: &Wait| matches!(&wait.ask, Ask::Upgrade { name, .. } if name == m.name);
            if self.waits.iter().any(upgrades) {
                return self.held(m.name, Code::Deadlock);
            }
            if m.wait_ms == 0 {
                return self.held(m.name, Code::LockHeld);
            }
            let (ask, note) =
                (Ask::Upgrade { name: m.name.to_vec(), owner }, self.grants[at].note.clone());
            let answer = self.wait(by, m.wait_ms, ask, &note);
            self.suspect(owner);
            return answer;
        }
        if exclusive && !wanted {
            let grant = &mut self.grants[at];
            grant.exclusive = false;
            if self.level >= DOWNGRADE_ENDS_HOLD {
                grant.hold.lasts_ms = 0;
            }
            self.advance_lock(m.name);
        }
        Answer::Done(Some(fence))
    }

    fn has_one_holder(&self, name: &[u8]) -> bool {
        self.grants.iter().filter(|grant| grant.lock == name).count() == 1
    }

    /// Makes an owner's shared grant exclusive, under a new fencing token. Fails if the grant has
    /// ended.
    fn upgrade(&mut self, name: &[u8], owner: Owner) -> Answer {
        let Some(at) = self.grant_of(name, owner) else {
            return Answer::Refused(Code::NotHolder, None);
        };
        let fence = self.token();
        let mut grant = self.take_grant(at, EndReason::Upgraded);
        grant.fences_before.push(grant.fence);
        (grant.fence, grant.exclusive) = (fence, true);
        self.made += 1;
        grant.span.number = self.made;
        self.grants.push(grant);
        Answer::Done(Some(fence))
    }

    /// Returns the index of the waiter to serve next for a lock: a waiting upgrade if there is one,
    /// otherwise the oldest waiter.
    fn next_for(&self, name: &[u8]) -> Option<usize> {
        let mut waits = self.waits.iter();
        let ahead = |wait: &Wait| matches!(&wait.ask, Ask::Upgrade { name: of, .. } if of == name);
        let ahead = waits.position(ahead);
        ahead.or_else(|| self.waits.iter().position(|wait| wait.ask.is_for_lock(name)))
    }

    pub(super) fn advance_lock(&mut self, name: &[u8]) {
        while let Some(at) = self.next_for(name) {
            if let Some(code) = self.is_over(&self.waits[at]) {
                self.end_wait(at, code);
                continue;
            }
            let (owner, claim) = match self.waits[at].ask {
                Ask::Lock { owner, claim, .. } => (owner, claim),
                Ask::Upgrade { owner, .. } => {
                    if !self.has_one_holder(name) && self.grant_of(name, owner).is_some() {
                        return;
                    }
                    let answer = self.upgrade(name, owner);
                    self.answer_wait(at, answer);
                    continue;
                }
                Ask::Pop { .. } => unreachable!("it waits for a lock"),
            };
            if claim.weight > 0 && claim.weight > self.permits_of(name) {
                self.end_wait(at, Code::WeightTooLarge);
                continue;
            }
            if !self.admits(name, claim) {
                return;
            }
            self.serve(at, name, owner, claim);
        }
    }

    /// After an owner is granted a lock, answers that owner's other waits for the same lock as
    /// reentrant acquires.
    fn answer_others(&mut self, name: &[u8], owner: Owner) {
        let own = |wait: &Wait| {
            let asks = matches!(&wait.ask, Ask::Lock { owner: of, .. } if of.is(owner));
            asks && wait.ask.is_for_lock(name)
        };
        while let Some(at) = self.waits.iter().position(own) {
            let over = self.is_over(&self.waits[at]);
            let Ask::Lock { claim, .. } = self.waits[at].ask else {
                unreachable!("it waits for a lock")
            };
            let answer = match over {
                Some(code) => Answer::Refused(code, None),
                None => self.acquire_again(owner, name, claim).expect("it was just granted"),
            };
            self.answer_wait(at, answer);
        }
    }
}

// ---- Deadlocks ----

impl Owner {
    pub(super) fn is(self, other: Owner) -> bool {
        (self.session, self.transaction) == (other.session, other.transaction)
    }
}

impl Ask {
    /// The number of permits requested.
    fn weight(&self) -> u32 {
        if let Ask::Lock { claim, .. } = self { claim.weight } else { 0 }
    }
}

impl Wait {
    /// Returns the owner that waits for a lock, or `None` if the wait is a queue pop.
    fn owner(&self) -> Option<Owner> {
        match self.ask {
            Ask::Lock { owner, .. } | Ask::Upgrade { owner, .. } => Some(owner),
            Ask::Pop { .. } => None,
        }
    }

    fn is_by(&self, owner: Owner) -> bool {
        self.owner().is_some_and(|by| by.is(owner))
    }

    /// True if `grant` blocks this wait, which gives an edge in the wait-for graph of deadlock
    /// detection. A wait for semaphore permits does not depend on any particular holder of permits,
    /// because another holder may release some.
    fn is_for(&self, grant: &Grant) -> bool {
        let for_any = grant.weight > 0 && self.ask.weight() > 0;
        self.ask.is_for_lock(&grant.lock) && !for_any && !self.is_by(grant.owner)
    }
}

/// A waiting transaction, its call, and the holders that block it.
pub struct Blocked {
    pub call: (Id, u64),
    pub by: Owner,
    pub holders: Vec<Owner>,
}

impl Model {
    /// Queues an owner for deadlock detection, because its new wait or grant may have closed a
    /// cycle.
    fn suspect(&mut self, owner: Owner) {
        let holds = self.grants.iter().any(|grant| grant.owner.is(owner));
        if owner.begun_ms > 0 && holds && self.waits.iter().any(|wait| wait.is_by(owner)) {
            self.suspects.push(owner);
        }
    }

    /// Breaks each deadlock cycle that this log entry created, by aborting the wait of the cycle's
    /// youngest transaction.
    pub(super) fn break_cycles(&mut self) {
        while let Some(owner) = self.suspects.pop() {
            while let Some(cycle) = self.cycle(owner) {
                let length = u16::try_from(cycle.len()).expect("there are few clients");
                let youngest = cycle.into_iter().max_by_key(|number| self.owner_of(*number));
                let at = self.wait_at(youngest.expect("somebody waits"));
                let left = self.waits[at].ask.left();
                self.answer_wait(
                    at,
                    Answer::Refused(Code::Deadlock, Some(ErrorDetail::Cycle { length })),
                );
                self.advance(left);
            }
        }
    }

    /// Finds the shortest wait-for cycle through `owner`, by breadth-first search. Returns the
    /// identifying number of each wait in the cycle.
    fn cycle(&self, owner: Owner) -> Option<Vec<u64>> {
        let mut paths: Vec<(Owner, Vec<u64>)> = vec![(owner, Vec::new())];
        // Each iteration extends the paths by one wait. A shortest path uses no wait twice, so the
        // number of waits limits the iterations.
        for _ in 0..=self.waits.len() {
            let mut longer = Vec::new();
            for (last, path) in paths {
                for wait in self.waits.iter().filter(|wait| wait.is_by(last)) {
                    let holders = self.grants.iter().filter(|grant| wait.is_for(grant));
                    for holder in holders.map(|grant| grant.owner) {
                        let path = [&path[..], &[wait.span.number]].concat();
                        if holder.is(owner) {
                            return Some(path);
                        }
                        let known =
                            longer.iter().any(|(reached, _): &(Owner, _)| reached.is(holder));
                        if holder.begun_ms > 0 && !known {
                            longer.push((holder, path));
                        }
                    }
                }
            }
            paths = longer;
        }
        None
    }

    /// Applies an entry that breaks a cross-shard deadlock. It aborts the wait only if the same
    /// holder still blocks it.
    pub(super) fn end_deadlock(&mut self, payload: &[u8]) -> Result<(), String> {
        let deadlock =
            Deadlock::decode(payload).ok_or("an entry that breaks a cycle is malformed")?;
        let Detail::Circle { length, .. } = deadlock.cycle else {
            return Err("an entry that breaks a cycle names none".into());
        };
        let call = (deadlock.wait.by.session.0, deadlock.wait.sequence);
        let ends = |wait: &Wait| (wait.session, wait.sequence) == call;
        let Some(at) = self.waits.iter().position(ends) else { return Ok(()) };
        let wait = &self.waits[at];
        let mut holders = self.grants.iter().filter(|grant| wait.is_for(grant));
        let holder = (deadlock.holder.session.0, deadlock.holder.number);
        if holders.any(|grant| (grant.owner.session, grant.owner.transaction) == holder) {
            let (left, detail) = (wait.ask.left(), ErrorDetail::Cycle { length });
            self.answer_wait(at, Answer::Refused(Code::Deadlock, Some(detail)));
            self.deadlocks.push(call);
            self.expired.insert("a circle over several shards");
            self.advance(left);
        }
        Ok(())
    }

    /// Lists the transactions that wait for a lock in this shard, each with the holders that block
    /// it. A waiting transaction is listed even if it holds no lock here, because it may hold one
    /// in another shard and so be part of a deadlock.
    pub fn blocked(&self) -> impl Iterator<Item = Blocked> {
        let waits = self.waits.iter().filter_map(|wait| Some((wait, wait.owner()?)));
        waits.filter(|(_, by)| by.begun_ms > 0).map(|(wait, by)| {
            let holders = self.grants.iter().filter(|grant| wait.is_for(grant));
            let holders = holders.map(|grant| grant.owner);
            Blocked { call: (wait.session, wait.sequence), by, holders: holders.collect() }
        })
    }

    fn wait_at(&self, number: u64) -> usize {
        let at = self.waits.iter().position(|wait| wait.span.number == number);
        at.expect("it waits")
    }

    fn owner_of(&self, number: u64) -> Option<Owner> {
        self.waits[self.wait_at(number)].owner()
    }
}
