//! The model's sessions: their expiry, and the resources that are released with them.

use super::{BOUNDED, Id, Model, Place, Session, Span, Vacated, Wait};
use wire::locks::history::EndReason;
use wire::{Call, Code};

impl Model {
    pub(super) fn open(&mut self, id: Id, ttl_ms: u32) {
        if self.sessions.iter().any(|session| session.id == id) {
            return self.renew(id);
        }
        if !self.ended.contains_key(&id) {
            let span = self.session_span(ttl_ms);
            self.sessions.push(Session { id, ttl_ms, span, below: 0, below_waits: 0 });
        }
    }

    pub(super) fn renew(&mut self, id: Id) {
        let Some(at) = self.sessions.iter().position(|session| session.id == id) else { return };
        let (ttl_ms, number) = (self.sessions[at].ttl_ms, self.sessions[at].span.number);
        let span = self.session_span(ttl_ms);
        self.sessions[at].span = Span { number, ..span };
    }

    /// Ends a session, in the same order as the state machine:
    ///
    /// 1. The session's waits with ordinary sequence numbers end. From feature level 3 on, the
    ///    waiters that were queued behind them are served at once.
    /// 2. Its waits with numbers in the separate range for waiting calls
    ///    (`Call::is_in_wait_window`) end, and its locks are released, all in creation order.
    /// 3. Its in-flight messages are requeued.
    /// 4. Other sessions' waiters are served. This comes last, so that they get the requeued
    ///    messages in priority order.
    ///
    /// If a session holds very many locks or messages, the state machine releases them over several
    /// log entries. The model does not, because no simulated client holds that many.
    pub(super) fn end_session(&mut self, id: Id) {
        let Some(at) = self.sessions.iter().position(|session| session.id == id) else { return };
        self.sessions.remove(at);
        self.ended.insert(id, self.now);
        let mut left: Vec<(u64, Vacated)> = Vec::new();
        let near = |wait: &Wait| wait.session == id && !Call::is_in_wait_window(wait.sequence);
        while let Some(wait) = self.waits.iter().position(near) {
            left.push(self.remove_waiter(wait));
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
                    left.push(self.remove_waiter(wait));
                }
                (_, Some(grant)) => {
                    let grant = self.end_grant(grant, EndReason::Orphaned);
                    left.push((grant.span.number, Vacated::Lock(grant.lock)));
                }
                (_, None) => break,
            }
        }
        for message in &mut self.messages {
            if matches!(message.place, Place::InFlight { session, .. } if session == id) {
                message.place = Place::Ready;
                left.push((message.number, Vacated::Queue(message.queue.clone())));
            }
        }
        left.sort_by_key(|(number, _)| *number);
        left.into_iter().for_each(|(_, left)| self.advance(left));
    }

    /// Removes a waiter whose session has ended. Returns the wait's creation order
    /// (`Span::number`), and the lock or queue that it waited for.
    fn remove_waiter(&mut self, wait: usize) -> (u64, Vacated) {
        let left = (self.waits[wait].span.number, self.waits[wait].ask.left());
        self.end_wait(wait, Code::SessionUnknown);
        left
    }

    pub fn lives(&self, id: Id) -> bool {
        self.sessions.iter().any(|session| session.id == id)
    }

    /// Returns the sequence number below which the session's calls are forgotten. Calls that may
    /// wait have their own range of numbers, so `sequence` selects the range. Returns `u64::MAX`
    /// for an unknown session.
    pub fn below(&self, id: Id, sequence: u64) -> u64 {
        let session = self.sessions.iter().find(|session| session.id == id);
        let in_wait_window = Call::is_in_wait_window(sequence);
        session.map_or(u64::MAX, |it| if in_wait_window { it.below_waits } else { it.below })
    }
}
