//! The model's locks: their holders, their waiters, and the wait-for relation between transactions.

use super::{
    Answer, Ask, Claim, DETAILS, Grant, Id, MENDED, Model, Owner, Span, Stood, Token, Wait, number,
};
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

/// A grant that was taken away.
#[derive(Clone, Debug)]
pub struct Taken {
    pub lock: Vec<u8>,
    session: Id,
    fence: Token,
    fences_before: Vec<Token>,
    /// None: its owner went on with it.
    reason: Option<u64>,
    /// When that was seen to be committed.
    pub at: Time,
}

impl Taken {
    /// Whether it was of this session, and for this reason, as far as that is known.
    pub(super) fn is_told(&self, session: Id, reason: u64) -> bool {
        self.session == session && self.reason.is_none_or(|known| known == reason)
    }

    /// Under which fence it was held.
    pub(super) fn fence(&self) -> Token {
        self.fence
    }

    /// Whether it was taken by force, so far as that is known of a fence.
    pub(super) fn is_forced(&self, model: &Model, fence: u64) -> bool {
        self.reason.is_some() && model.doubt(self.fence, fence).is_none()
    }
}

/// A lock that is kept from others after its grant.
#[derive(Clone, Debug)]
pub struct Closed {
    pub lock: Vec<u8>,
    pub span: Span,
    /// Of that grant.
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

    /// A lock that a session holds.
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

    /// A grant is over. Perhaps it keeps others out all the same.
    pub(super) fn end_grant(&mut self, at: usize, end: EndReason) -> Grant {
        let grant = self.take_grant(at, end);
        let (exclusive, span) = (grant.exclusive, Span { number: grant.span.number, ..grant.hold });
        if exclusive && span.lasts_ms > 0 && span.deadline > self.clock {
            self.closed.push(Closed { lock: grant.lock.clone(), span, fence: grant.fence });
        }
        grant
    }

    /// A grant is over, or goes on as another one.
    fn take_grant(&mut self, at: usize, end: EndReason) -> Grant {
        let grant = self.grants.remove(at);
        self.note_held(&grant, end);
        grant
    }

    fn grant_of(&self, name: &[u8], owner: Owner) -> Option<usize> {
        let is = |grant: &Grant| grant.lock == name && grant.owner.is(owner);
        self.grants.iter().position(is)
    }

    /// Somebody asks for what it holds.
    fn acquire_again(&mut self, owner: Owner, name: &[u8], claim: Claim) -> Option<Answer> {
        let Claim { exclusive, weight, lease_ms, hold_min_ms, .. } = claim;
        let (anew, hold) = (self.span(lease_ms), self.span(hold_min_ms));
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
        if anew.deadline > grant.span.deadline {
            grant.span = Span { number: grant.span.number, ..anew };
        }
        if hold_min_ms > 0 && (grant.hold.lasts_ms == 0 || hold.deadline > grant.hold.deadline) {
            grant.hold = Span { number: grant.span.number, ..hold };
        }
        Some(Answer::Done(Some(grant.fence)))
    }

    /// A refusal that names the oldest grant of a lock, or says how many permits are taken.
    pub(super) fn held(&self, name: &[u8], code: Code) -> Answer {
        let holders = self.grants.iter().filter(|grant| grant.lock == name);
        let taken = holders.clone().map(|grant| grant.weight).sum();
        if taken > 0 {
            let permits = self.permits_of(name);
            return Answer::Refused(code, Some(Stood::Permits { taken, permits }));
        }
        let oldest = holders.min_by_key(|grant| grant.fence);
        let holder =
            oldest.map(|&Grant { fence, exclusive, .. }| Stood::Holder { fence, exclusive });
        Answer::Refused(code, holder.filter(|_| self.level >= DETAILS))
    }

    /// What a session holds under a fence, whichever transaction's it is.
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
                (true, _) => self.leave(name, fence, value),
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

    /// Takes a lock away from its oldest holder, or from the one with this fence.
    pub(super) fn take(&mut self, m: &LockTake<'_>) -> Answer {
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

    /// Breaks a lock that nobody holds: it opens if it is closed. It is taken from no session.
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

    /// A lock is released to one of those who wait for it.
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
        let is_heir = |wait: &Wait| {
            let named = detail::owner(wait.session) == m.to && wait.ask.is_for_lock(m.name);
            named && self.is_over(wait).is_none() && wait.ask.weight() <= self.permits_of(m.name)
        };
        let Some(heir) = self.waits.iter().position(is_heir) else {
            return Answer::Refused(Code::NotWaiting, None);
        };
        let Ask::Lock { owner, claim, .. } = self.waits[heir].ask else {
            unreachable!("nobody shares it")
        };
        self.take_grant(at, EndReason::HandedOver);
        self.serve(heir, m.name, owner, claim);
        self.advance_lock(m.name);
        Answer::Done(None)
    }

    /// Somebody who waits is granted a lock.
    fn serve(&mut self, at: usize, name: &[u8], owner: Owner, claim: Claim) {
        let note = self.waits[at].note.clone();
        let answer = self.grant(name.to_vec(), owner, claim, &note);
        self.answer_wait(at, answer);
        self.answer_others(name, owner);
        self.suspect(owner);
    }

    /// A lock goes on with who knows whose it was.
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

    /// Refuses a call under a fence that is not its session's: perhaps since the lock was taken away. No client here loses
    /// as many as the machine would forget.
    pub(super) fn refused_under(&self, session: Id, fence: u64, code: Code) -> Answer {
        let under = |it: &&Taken| it.session == session && self.is(it.fence, fence);
        match self.taken.iter().find(under) {
            Some(&Taken { reason, .. }) => {
                Answer::Refused(Code::Taken, Some(Stood::Taken { reason }))
            }
            None => Answer::Refused(code, None),
        }
    }

    /// When a lock was taken away under a fence, if it was. Perhaps it was converted before that, and its holder did not hear
    /// of it.
    pub fn taken_at(&self, lock: &[u8], fence: u64) -> Option<Time> {
        let under = |it: &Taken| {
            let mut fences = it.fences_before.iter().chain([&it.fence]);
            fences.any(|made| self.is(*made, fence))
        };
        let taken = self.taken.iter().find(|it| it.lock == lock && under(it));
        taken.map(|taken| taken.at)
    }

    /// The write that a lock guards, if somebody holds that alone under this fence.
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
        write.vet()?;
        if write.name().map(wire::name::tag) != Some(wire::name::tag(m.name)) {
            return Err(Code::GuardApart);
        }
        let mut grants = self.grants.iter().filter(|grant| grant.lock == m.name);
        let held = grants.any(|grant| grant.exclusive && self.is(grant.fence, m.fence));
        if held { Ok(write) } else { Err(Code::GuardStale) }
    }

    /// Whoever holds a lock alone leaves a value with it, or none.
    fn leave(&mut self, name: &[u8], fence: Token, value: &[u8]) {
        let is = (!value.is_empty()).then(|| (fence, number(value)));
        match is {
            Some(is) => drop(self.values.insert(name.to_vec(), is)),
            None => drop(self.values.remove(name)),
        }
        self.past.entry(name.to_vec()).or_default().push((self.now, is));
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
            if self.is_alone(m.name) {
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
            if self.level >= MENDED {
                grant.hold.lasts_ms = 0;
            }
            self.advance_lock(m.name);
        }
        Answer::Done(Some(fence))
    }

    fn is_alone(&self, name: &[u8]) -> bool {
        self.grants.iter().filter(|grant| grant.lock == name).count() == 1
    }

    /// Somebody has alone what it shared, under another fence, unless it holds it no more.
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

    /// Who is next: whoever wants to have alone what it shares, else who waited first.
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
                    if !self.is_alone(name) && self.grant_of(name, owner).is_some() {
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

    /// The other calls by which an owner waits for a lock that it was granted are answered as if they came now.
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
    /// How many permits are waited for.
    fn weight(&self) -> u32 {
        if let Ask::Lock { claim, .. } = self { claim.weight } else { 0 }
    }
}

impl Wait {
    /// Who waits, if it is for a lock.
    fn owner(&self) -> Option<Owner> {
        match self.ask {
            Ask::Lock { owner, .. } | Ask::Upgrade { owner, .. } => Some(owner),
            Ask::Pop { .. } => None,
        }
    }

    fn is_by(&self, owner: Owner) -> bool {
        self.owner().is_some_and(|by| by.is(owner))
    }

    /// Whether it lasts until a grant is over. Who waits for permits may get them from any of their holders.
    fn is_for(&self, grant: &Grant) -> bool {
        let for_any = grant.weight > 0 && self.ask.weight() > 0;
        self.ask.is_for_lock(&grant.lock) && !for_any && !self.is_by(grant.owner)
    }
}

/// A transaction that waits, by which call, and who holds what it waits for.
pub struct Blocked {
    pub call: (Id, u64),
    pub by: Owner,
    pub holders: Vec<Owner>,
}

impl Model {
    /// Somebody began to wait, or was granted something: that may have closed a circle.
    fn suspect(&mut self, owner: Owner) {
        let holds = self.grants.iter().any(|grant| grant.owner.is(owner));
        if owner.begun_ms > 0 && holds && self.waits.iter().any(|wait| wait.is_by(owner)) {
            self.suspects.push(owner);
        }
    }

    /// Of each circle that the entry closed the youngest is refused.
    pub(super) fn break_circles(&mut self) {
        while let Some(owner) = self.suspects.pop() {
            while let Some(circle) = self.circle(owner) {
                let length = u16::try_from(circle.len()).expect("there are few clients");
                let youngest = circle.into_iter().max_by_key(|number| self.owner_of(*number));
                let at = self.wait_at(youngest.expect("somebody waits"));
                let left = self.waits[at].ask.left();
                self.answer_wait(
                    at,
                    Answer::Refused(Code::Deadlock, Some(Stood::Circle { length })),
                );
                self.advance(left);
            }
        }
    }

    /// The shortest circle through somebody: its waits, by number. Every way is tried, the shortest first.
    fn circle(&self, owner: Owner) -> Option<Vec<u64>> {
        let mut ways: Vec<(Owner, Vec<u64>)> = vec![(owner, Vec::new())];
        // Nobody stands in a shortest way twice.
        for _ in 0..=self.waits.len() {
            let mut longer = Vec::new();
            for (last, way) in ways {
                for wait in self.waits.iter().filter(|wait| wait.is_by(last)) {
                    let holders = self.grants.iter().filter(|grant| wait.is_for(grant));
                    for holder in holders.map(|grant| grant.owner) {
                        let way = [&way[..], &[wait.span.number]].concat();
                        if holder.is(owner) {
                            return Some(way);
                        }
                        let known =
                            longer.iter().any(|(reached, _): &(Owner, _)| reached.is(holder));
                        if holder.begun_ms > 0 && !known {
                            longer.push((holder, way));
                        }
                    }
                }
            }
            ways = longer;
        }
        None
    }

    /// An entry ends a wait of a circle over several shards, if the call still waits, for the same transaction.
    pub(super) fn end_deadlock(&mut self, payload: &[u8]) -> Result<(), String> {
        let said = Deadlock::decode(payload).ok_or("an entry that breaks a circle is malformed")?;
        let Detail::Circle { length, .. } = said.circle else {
            return Err("an entry that breaks a circle names none".into());
        };
        let call = (said.wait.by.session.0, said.wait.sequence);
        let ends = |wait: &Wait| (wait.session, wait.sequence) == call;
        let Some(at) = self.waits.iter().position(ends) else { return Ok(()) };
        let wait = &self.waits[at];
        let mut holders = self.grants.iter().filter(|grant| wait.is_for(grant));
        let holder = (said.holder.session.0, said.holder.number);
        if holders.any(|grant| (grant.owner.session, grant.owner.transaction) == holder) {
            let (left, stood) = (wait.ask.left(), Stood::Circle { length });
            self.answer_wait(at, Answer::Refused(Code::Deadlock, Some(stood)));
            self.deadlocks.push(call);
            self.ran_out.insert("a circle over several shards");
            self.advance(left);
        }
        Ok(())
    }

    /// The transactions that wait and may hold something elsewhere.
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
