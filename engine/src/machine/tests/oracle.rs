//! The reference model: the state machine's semantics, implemented with linearly searched lists.
//!
//! The model has no timers, and scans everything for the earliest deadline at each step. Its only
//! limit is the cache budget. It has no step budget, because the random histories stay far below
//! the real one.

mod calls;
mod cycles;

use super::kit::id;
use crate::level::Level;
use crate::machine::{Outcome, Wake};
use std::collections::{BTreeMap, BTreeSet};
use wire::message::LockMode;
use wire::{Code, Detail};

/// An operation in a random history. Sessions are numbers, names are digits, and times are
/// milliseconds.
#[derive(Clone, Copy, Debug)]
pub enum Op {
    /// Acquires a lock for the session's transaction number `by`, or for the session itself if `by`
    /// is 0.
    Acquire {
        name: u8,
        by: u8,
        exclusive: bool,
        wait: u64,
        lease: u64,
        ahead: u32,
    },
    /// Releases the lock, using the fencing token that was issued `back` grants ago.
    Release {
        name: u8,
        by: u8,
        back: usize,
    },
    /// Converts a grant to exclusive or to shared.
    Convert {
        name: u8,
        by: u8,
        exclusive: bool,
        wait: u64,
        back: usize,
    },
    Push {
        name: u8,
        priority: u8,
    },
    Pop {
        name: u8,
        wait: u64,
        visibility: u64,
    },
    /// Acknowledges the delivery that was made `back` deliveries ago.
    Ack {
        name: u8,
        back: usize,
    },
    Nack {
        name: u8,
        back: usize,
        delay: u64,
    },
    Put {
        name: u8,
        size: usize,
        ttl: u64,
        expect: u8,
        back: usize,
    },
    Delete {
        name: u8,
        expect: u8,
        back: usize,
    },
}

const NEVER: u64 = u64::MAX;

/// A session number and a transaction number. Transaction 0 means the session itself.
type OwnerId = (u8, u8);

/// The start time of transaction `by`. Transaction 3 has start time 0, which declares that it holds
/// at most one lock.
pub fn begun(by: u8) -> u64 {
    [0, 1_000, 2_000, 0][by as usize]
}

#[derive(Clone)]
struct Wait {
    ticket: u64,
    session: u8,
    by: u8,
    sequence: u64,
    deadline: u64,
    exclusive: bool,
    /// True if the waiter has a shared grant and wants to make it exclusive.
    upgrades: bool,
    /// The duration of the lease or of the visibility timeout.
    span: u64,
}

#[derive(Clone)]
struct Hold {
    session: u8,
    by: u8,
    fence: u64,
    count: u32,
    deadline: u64,
    exclusive: bool,
}

#[derive(Clone, PartialEq)]
enum Where {
    Ready,
    Held { session: u8, deadline: u64 },
    Delayed { deadline: u64 },
}

#[derive(Clone)]
struct Message {
    id: u64,
    name: u8,
    priority: u8,
    delivery: u32,
    at: Where,
}

struct Owner {
    number: u64,
    ttl: u64,
    deadline: u64,
    answered_below: u64,
    /// The outcome of each call by sequence number; `None` while the call waits.
    calls: BTreeMap<u64, Option<Outcome>>,
}

#[derive(Default)]
pub struct Oracle {
    pub now: u64,
    level: Level,
    issued: u64,
    sessions: BTreeMap<u8, Owner>,
    ended: BTreeSet<u8>,
    holds: BTreeMap<u8, Vec<Hold>>,
    lock_waits: BTreeMap<u8, Vec<Wait>>,
    /// The lock owners that must be checked for deadlock, because they may have completed a
    /// wait-for cycle.
    suspects: Vec<OwnerId>,
    messages: Vec<Message>,
    pop_waits: BTreeMap<u8, Vec<Wait>>,
    /// The cache entries as (name, version, deadline, size), oldest version first.
    entries: Vec<(u8, u64, u64, usize)>,
    cache_bytes_max: u64,
    pub wakes: Vec<Wake>,
    pub fences: Vec<u64>,
    pub deliveries: Vec<(u64, u32)>,
    pub versions: Vec<u64>,
}

enum Due {
    Session(u8),
    Lease(u8, u64),
    LockWait(u8, u64),
    PopWait(u8, u64),
    Message(u64),
    Entry(u64),
}

/// A resource that a holder or waiter has left, and whose next waiters may now be served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Left {
    Lock(u8),
    Queue(u8),
}

impl Oracle {
    pub fn new(level: Level, cache_bytes_max: u64) -> Oracle {
        Oracle { level, cache_bytes_max, ..Oracle::default() }
    }

    fn issue(&mut self) -> u64 {
        self.issued += 1;
        self.issued
    }

    /// Consumes a sequence number for the removal of a cache entry. From `Level::CACHE_WATCHES` on,
    /// the real state machine does the same, because watches need a number for each change.
    fn number_end(&mut self) {
        if self.level >= Level::CACHE_WATCHES {
            self.issue();
        }
    }

    /// Expires everything that is due, in order of deadline.
    pub fn fire(&mut self, now: u64) {
        self.now = now;
        while let Some(due) = self.first_due() {
            match due {
                Due::Session(n) => self.end(n),
                Due::Lease(name, fence) => {
                    self.holds.entry(name).or_default().retain(|h| h.fence != fence);
                    self.advance_lock(name);
                }
                Due::LockWait(name, ticket) => {
                    let waits = self.lock_waits.entry(name).or_default();
                    let wait = take(waits, |w| w.ticket == ticket);
                    let timeout = self.held(name, Code::LockTimeout);
                    self.wake(&wait, timeout);
                    self.advance_lock(name);
                }
                Due::PopWait(name, ticket) => {
                    let waits = self.pop_waits.entry(name).or_default();
                    let wait = take(waits, |w| w.ticket == ticket);
                    self.wake(&wait, Outcome::refused(Code::QueueEmpty));
                }
                Due::Message(id) => {
                    let message = self.messages.iter_mut().find(|l| l.id == id).expect("it is due");
                    message.at = Where::Ready;
                    let name = message.name;
                    self.advance_queue(name);
                }
                Due::Entry(version) => {
                    self.entries.retain(|l| l.1 != version);
                    self.number_end();
                }
            }
        }
    }

    fn first_due(&self) -> Option<Due> {
        let mut all: Vec<(u64, u64, Due)> = Vec::new();
        all.extend(self.sessions.iter().map(|(n, s)| (s.deadline, s.number, Due::Session(*n))));
        for (name, holds) in &self.holds {
            all.extend(holds.iter().map(|h| (h.deadline, h.fence, Due::Lease(*name, h.fence))));
        }
        for (name, waits) in &self.lock_waits {
            let each = |w: &Wait| (w.deadline, w.ticket, Due::LockWait(*name, w.ticket));
            all.extend(waits.iter().map(each));
        }
        for (name, waits) in &self.pop_waits {
            let each = |w: &Wait| (w.deadline, w.ticket, Due::PopWait(*name, w.ticket));
            all.extend(waits.iter().map(each));
        }
        all.extend(self.messages.iter().filter_map(|l| match l.at {
            Where::Ready => None,
            Where::Held { deadline, .. } | Where::Delayed { deadline } => {
                Some((deadline, l.id, Due::Message(l.id)))
            }
        }));
        all.extend(self.entries.iter().map(|l| (l.2, l.1, Due::Entry(l.1))));
        let first = all.into_iter().min_by_key(|(deadline, number, _)| (*deadline, *number))?;
        (first.0 <= self.now && first.0 != NEVER).then_some(first.2)
    }

    pub fn open(&mut self, n: u8, ttl: u64) -> Outcome {
        if self.ended.contains(&n) {
            return Outcome::refused(Code::SessionUnknown);
        }
        if self.sessions.contains_key(&n) {
            self.renew(n);
        } else {
            let (number, deadline) = (self.issue(), self.now + ttl * 5 / 4);
            let (answered_below, calls) = (0, BTreeMap::new());
            self.sessions.insert(n, Owner { number, ttl, deadline, answered_below, calls });
        }
        Outcome::Done { token: 0 }
    }

    pub fn renew(&mut self, n: u8) {
        if let Some(session) = self.sessions.get_mut(&n) {
            session.deadline = self.now + session.ttl * 5 / 4;
        }
    }

    pub fn end(&mut self, n: u8) {
        if !self.sessions.contains_key(&n) {
            return;
        }
        // The locks and queues that the session leaves, each with the number of its grant, wait or
        // message.
        let mut left: Vec<(u64, Left)> = Vec::new();
        let mut mine: Vec<Wait> = Vec::new();
        for (name, waits) in &mut self.lock_waits {
            let own = waits.iter().filter(|w| w.session == n);
            left.extend(own.map(|w| (w.ticket, Left::Lock(*name))));
            mine.extend(waits.extract_if(.., |w| w.session == n));
        }
        for (name, waits) in &mut self.pop_waits {
            let own = waits.iter().filter(|w| w.session == n);
            left.extend(own.map(|w| (w.ticket, Left::Queue(*name))));
            mine.extend(waits.extract_if(.., |w| w.session == n));
        }
        mine.sort_by_key(|w| w.ticket);
        mine.iter().for_each(|w| self.wake(w, Outcome::refused(Code::SessionUnknown)));
        if self.level >= Level::BOUNDED_WORK {
            self.advance(std::mem::take(&mut left));
        }
        for (name, holds) in &mut self.holds {
            let own = holds.iter().filter(|h| h.session == n);
            left.extend(own.map(|h| (h.fence, Left::Lock(*name))));
            holds.retain(|h| h.session != n);
        }
        for message in &mut self.messages {
            if matches!(message.at, Where::Held { session, .. } if session == n) {
                message.at = Where::Ready;
                left.push((message.id, Left::Queue(message.name)));
            }
        }
        self.sessions.remove(&n);
        self.ended.insert(n);
        self.advance(left);
    }

    /// Serves the waiters of each lock or queue in `left`. The resources are visited in order of
    /// their paired number: a fencing token, ticket or message id.
    fn advance(&mut self, mut left: Vec<(u64, Left)>) {
        left.sort_unstable();
        for (_, left) in left {
            match left {
                Left::Lock(name) => self.advance_lock(name),
                Left::Queue(name) => self.advance_queue(name),
            }
        }
    }

    /// Reports the outcome of a wait that has already been removed from its wait queue.
    fn wake(&mut self, wait: &Wait, outcome: Outcome) {
        let session = self.sessions.get_mut(&wait.session).expect("a waiter's session lives");
        if wait.sequence >= session.answered_below {
            session.calls.insert(wait.sequence, Some(outcome.clone()));
        }
        self.wakes.push(Wake { session: id(wait.session), sequence: wait.sequence, outcome });
    }

    /// Builds a refusal. It includes `detail` only if the feature level supports error details.
    fn refused(&self, code: Code, detail: Option<Detail<'static>>) -> Outcome {
        let detail = detail.filter(|_| self.level >= Level::ERROR_DETAILS);
        Outcome::Refused { code, detail: detail.map(Box::new) }
    }

    /// Builds a refusal that names the lock's oldest holder.
    fn held(&self, name: u8, code: Code) -> Outcome {
        let oldest = self.holds.get(&name).into_iter().flatten().next();
        let mode = |hold: &Hold| match hold.exclusive {
            true => LockMode::Exclusive,
            false => LockMode::Shared,
        };
        let holder = |hold: &Hold| Detail::Holder { fence: hold.fence, mode: mode(hold) };
        self.refused(code, oldest.map(holder))
    }

    /// Returns the refusal for a waiter whose session or wait has expired, or `None` if neither
    /// has.
    fn over(&self, wait: &Wait, timeout: Code) -> Option<Outcome> {
        if self.sessions[&wait.session].deadline <= self.now {
            return Some(Outcome::refused(Code::SessionUnknown));
        }
        (wait.deadline <= self.now).then_some(Outcome::refused(timeout))
    }

    fn advance_lock(&mut self, name: u8) {
        while let Some(wait) = self.lock_waits.entry(name).or_default().first().cloned() {
            let over = self.over(&wait, Code::LockTimeout);
            let served = match wait.upgrades {
                true => self.ends_upgrade(name, wait.who()),
                false => self.admits(name, wait.exclusive),
            };
            if over.is_none() && !served {
                return;
            }
            self.lock_waits.entry(name).or_default().remove(0);
            if let Some(over) = over {
                self.wake(&wait, over);
                continue;
            }
            if wait.upgrades {
                let outcome = self.upgrade(name, wait.who());
                self.wake(&wait, outcome);
                continue;
            }
            let outcome = self.grant(name, wait.who(), wait.exclusive, wait.span);
            self.wake(&wait, outcome);
            let waits = self.lock_waits.entry(name).or_default();
            let same = |other: &mut Wait| other.who() == wait.who() && !other.upgrades;
            let others: Vec<Wait> = waits.extract_if(.., same).collect();
            for other in others {
                let outcome = match self.over(&other, Code::LockTimeout) {
                    Some(over) => over,
                    None => self.again(name, other.who(), other.exclusive, other.span),
                };
                self.wake(&other, outcome);
            }
            self.suspect(wait.who());
        }
    }

    fn admits(&self, name: u8, exclusive: bool) -> bool {
        let mut holds = self.holds.get(&name).into_iter().flatten();
        holds.all(|hold| !hold.exclusive && !exclusive)
    }

    fn lease(&self, span: u64) -> u64 {
        if span == 0 { NEVER } else { self.now + span }
    }

    fn grant(&mut self, name: u8, who: OwnerId, exclusive: bool, lease: u64) -> Outcome {
        let fence = self.issue();
        assert!(self.fences.iter().all(|earlier| *earlier < fence), "fences rise");
        self.fences.push(fence);
        let deadline = self.lease(lease);
        let (session, by) = who;
        let hold = Hold { session, by, fence, count: 1, deadline, exclusive };
        self.holds.entry(name).or_default().push(hold);
        Outcome::Done { token: fence }
    }

    fn again(&mut self, name: u8, who: OwnerId, exclusive: bool, lease: u64) -> Outcome {
        let deadline = self.lease(lease);
        let holds = self.holds.get_mut(&name).expect("it is held");
        let hold = holds.iter_mut().find(|hold| hold.who() == who).expect("it is held");
        if exclusive && !hold.exclusive {
            return self.held(name, if who.1 == 0 { Code::LockHeld } else { Code::HeldShared });
        }
        let waits = self.lock_waits.get(&name).into_iter().flatten();
        if waits.into_iter().any(|wait| wait.upgrades && wait.who() == who) {
            return Outcome::refused(Code::HeldAgain);
        }
        hold.count += 1;
        hold.deadline = hold.deadline.max(deadline);
        Outcome::Done { token: hold.fence }
    }

    fn advance_queue(&mut self, name: u8) {
        while let Some(wait) = self.pop_waits.entry(name).or_default().first().cloned() {
            if !self.messages.iter().any(|l| l.name == name && l.at == Where::Ready) {
                return;
            }
            self.pop_waits.entry(name).or_default().remove(0);
            let outcome = match self.over(&wait, Code::QueueEmpty) {
                Some(over) => over,
                None => self.deliver(name, wait.session, wait.span),
            };
            self.wake(&wait, outcome);
        }
    }

    fn deliver(&mut self, name: u8, session: u8, visibility: u64) -> Outcome {
        let deadline = self.now + visibility;
        let ready = self.messages.iter_mut().filter(|l| l.name == name && l.at == Where::Ready);
        let message = ready.min_by_key(|l| (l.priority, l.id)).expect("one is ready");
        message.delivery += 1;
        message.at = Where::Held { session, deadline };
        self.deliveries.push((message.id, message.delivery));
        Outcome::Delivered { id: message.id, delivery: message.delivery }
    }
}

fn take(waits: &mut Vec<Wait>, which: impl Fn(&Wait) -> bool) -> Wait {
    let at = waits.iter().position(which).expect("it waits");
    waits.remove(at)
}
