//! The model's sessions: their expiry, and the resources that are released with them.

use super::{BOUNDED, Id, Left, Model, Place, Session, Span, Wait};
use wire::locks::history::EndReason;
use wire::{Call, Code};

impl Model {
    pub(super) fn open(&mut self, id: Id, ttl_ms: u32) {
        if self.sessions.iter().any(|session| session.id == id) {
            return self.renew(id);
        }
        if !self.ended.contains_key(&id) {
            let span = self.life(ttl_ms);
            self.sessions.push(Session { id, ttl_ms, span, below: 0, below_apart: 0 });
        }
    }

    pub(super) fn renew(&mut self, id: Id) {
        let Some(at) = self.sessions.iter().position(|session| session.id == id) else { return };
        let (ttl_ms, number) = (self.sessions[at].ttl_ms, self.sessions[at].span.number);
        let span = self.life(ttl_ms);
        self.sessions[at].span = Span { number, ..span };
    }

    /// Waiters leave, locks become free, messages come back, and only then is the next in line served: so of several
    /// messages the first by priority is. Since level 3 whoever stood behind a waiter is served before that. No client
    /// here has as much as the machine would give back over several entries. Waits that are numbered apart leave with what
    /// the session holds.
    pub(super) fn end_session(&mut self, id: Id) {
        let Some(at) = self.sessions.iter().position(|session| session.id == id) else { return };
        self.sessions.remove(at);
        self.ended.insert(id, self.now);
        let mut left: Vec<(u64, Left)> = Vec::new();
        let near = |wait: &Wait| wait.session == id && !Call::is_apart(wait.sequence);
        while let Some(wait) = self.waits.iter().position(near) {
            left.push(self.leave_line(wait));
        }
        if self.level >= BOUNDED {
            left.drain(..).for_each(|(_, left)| self.advance(left));
        }
        loop {
            let wait = self.waits.iter().position(|wait| wait.session == id);
            let grant = self.grants.iter().position(|grant| grant.owner.session == id);
            let number = |at: usize| self.grants[at].span.number;
            match (wait, grant) {
                (Some(wait), grant)
                    if grant.is_none_or(|at| self.waits[wait].span.number < number(at)) =>
                {
                    left.push(self.leave_line(wait));
                }
                (_, Some(grant)) => {
                    let grant = self.end_grant(grant, EndReason::Orphaned);
                    left.push((grant.span.number, Left::Lock(grant.lock)));
                }
                (_, None) => break,
            }
        }
        for message in &mut self.messages {
            if matches!(message.place, Place::InFlight { session, .. } if session == id) {
                message.place = Place::Ready;
                left.push((message.number, Left::Queue(message.queue.clone())));
            }
        }
        left.sort_by_key(|(number, _)| *number);
        left.into_iter().for_each(|(_, left)| self.advance(left));
    }

    /// A wait ends with its session. What it was for, under the wait's number.
    fn leave_line(&mut self, wait: usize) -> (u64, Left) {
        let left = (self.waits[wait].span.number, self.waits[wait].ask.left());
        self.end_wait(wait, Code::SessionUnknown);
        left
    }

    pub fn lives(&self, id: Id) -> bool {
        self.sessions.iter().any(|session| session.id == id)
    }

    /// Below which sequence a session's calls are forgotten.
    pub fn below(&self, id: Id, sequence: u64) -> u64 {
        let session = self.sessions.iter().find(|session| session.id == id);
        let apart = Call::is_apart(sequence);
        session.map_or(u64::MAX, |it| if apart { it.below_apart } else { it.below })
    }
}
