//! Lifetimes in the reference model: how they begin, and what happens when they end.

use super::{Answer, Ask, Model, NEVER, Place, Span};
use wire::cache::ChangeKind;
use wire::locks::history::EndReason;

/// An expired item, identified by its index in the model's list of items of that kind.
#[derive(Clone, Copy)]
pub(super) enum Due {
    Session(usize),
    Grant(usize),
    Closed(usize),
    Wait(usize),
    Message(usize),
    CacheEntry(usize),
    Lease(usize),
}

impl Model {
    pub(super) fn spans(&self) -> impl Iterator<Item = (Span, Due)> {
        let sessions = self.sessions.iter().enumerate().map(|(at, s)| (s.span, Due::Session(at)));
        let grants = self.grants.iter().enumerate().map(|(at, g)| (g.span, Due::Grant(at)));
        let closed = self.closed.iter().enumerate().map(|(at, c)| (c.span, Due::Closed(at)));
        let waits = self.waits.iter().enumerate().map(|(at, w)| (w.span, Due::Wait(at)));
        let messages = self.messages.iter().enumerate();
        let messages = messages.filter_map(|(at, m)| Some((m.place.span()?, Due::Message(at))));
        let entries = self.entries.iter().enumerate().map(|(at, l)| (l.span, Due::CacheEntry(at)));
        let entries =
            entries.chain(self.leases.iter().enumerate().map(|(at, l)| (l.span, Due::Lease(at))));
        sessions.chain(grants).chain(closed).chain(waits).chain(messages).chain(entries)
    }

    pub(super) fn first_due(&self) -> Option<Due> {
        let due = self.spans().filter(|(span, _)| span.deadline <= self.clock);
        due.min_by_key(|(span, _)| (span.deadline, span.number)).map(|(_, due)| due)
    }

    pub(super) fn end_due(&mut self, due: Due) -> Result<(), String> {
        match due {
            Due::Session(at) => {
                self.check_expiry("a session", self.sessions[at].span)?;
                self.end_session(self.sessions[at].id);
            }
            Due::Grant(at) => {
                self.check_expiry("a lock's lease", self.grants[at].span)?;
                let lock = self.end_grant(at, EndReason::Lapsed).lock;
                self.advance_lock(&lock);
            }
            Due::Closed(at) => {
                self.check_expiry("a hold", self.closed[at].span)?;
                let closed = self.closed.remove(at);
                self.advance_lock(&closed.lock);
            }
            Due::Wait(at) => {
                self.check_expiry("a wait", self.waits[at].span)?;
                let ask = self.waits[at].ask.clone();
                let answer = match &ask {
                    Ask::Lock { name, .. } | Ask::Upgrade { name, .. } => {
                        self.held(name, ask.timeout())
                    }
                    Ask::Pop { .. } => Answer::Refused(ask.timeout(), None),
                };
                self.answer_wait(at, answer);
                self.advance(ask.left());
            }
            Due::Message(at) => {
                let (place, queue) = (self.messages[at].place, self.messages[at].queue.clone());
                let delayed = matches!(place, Place::Delayed(_));
                let what = if delayed { "a delay" } else { "a visibility" };
                self.check_expiry(what, place.span().expect("what is due has a span"))?;
                self.messages[at].place = Place::Ready;
                self.advance_queue(&queue);
            }
            Due::Lease(at) => {
                self.check_expiry("an owner's lease", self.leases[at].span)?;
                self.expire_ownership(at);
            }
            Due::CacheEntry(at) => {
                self.check_expiry("a line", self.entries[at].span)?;
                let entry = self.entries.remove(at);
                self.note_end(&entry.key, ChangeKind::Expired);
            }
        }
        Ok(())
    }

    /// Records an expiry, and checks that the span's duration has passed in the simulator's true
    /// time, allowing for clock rate error.
    fn check_expiry(&mut self, what: &'static str, span: Span) -> Result<(), String> {
        self.expired.insert(what);
        let lasts = u64::from(span.lasts_ms) * 1_000_000;
        let shortest = lasts as u128 * 1_000_000 / u128::from(1_000_000 + self.off_millionths);
        let lasted = self.now.since(span.earliest);
        if lasted.as_nanos() < shortest {
            return Err(format!("{what} ended early, after {lasted:?} of {} ms", span.lasts_ms));
        }
        Ok(())
    }

    /// Starts a session's lifetime, which lasts 5/4 of its TTL.
    pub(super) fn session_span(&mut self, ttl_ms: u32) -> Span {
        let span = self.span(ttl_ms);
        Span { deadline: span.deadline + u64::from(ttl_ms) * 250_000, ..span }
    }

    /// Starts a lifetime of `lasts_ms` at the current time; 0 means unlimited.
    pub(super) fn span(&mut self, lasts_ms: u32) -> Span {
        self.made += 1;
        let deadline = self.clock + u64::from(lasts_ms) * 1_000_000;
        Span {
            number: self.made,
            deadline: if lasts_ms == 0 { NEVER } else { deadline },
            lasts_ms,
            earliest: self.earliest,
            latest: self.now,
            unavailable: self.unavailable,
        }
    }
}
