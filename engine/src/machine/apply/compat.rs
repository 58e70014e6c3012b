//! Compatibility with feature levels below [`Level::BOUNDED`], at which an entry has no step budget.
//!
//! At those levels a session gives back everything in the entry that ends it. Before an operation on a lock or a delivery, all
//! that is due on it expires. That can end sessions, which affects every service, so it is done here, before the service is called.

use crate::level::Level;
use crate::limits::TIMERS_PER_ENTRY_MAX;
use crate::machine::sessions::{Owned, Resource, gives_grants_back};
use crate::machine::{Machine, Outcome, Turn};
use alloc::vec::Vec;
use wire::message::{LockRequest, QueueAck, QueueNack, QueueRequest};
use wire::past::Ended;
use wire::{Code, Request};

impl Machine {
    /// Fires up to [`TIMERS_PER_ENTRY_MAX`] due timers, each with all of its consequences.
    #[cold]
    pub(super) fn fire_timers_at_once(&mut self, turn: &mut Turn<'_>) {
        (0..TIMERS_PER_ENTRY_MAX).all(|_| self.fire_next(turn));
    }

    /// Expires whatever is due on the lock or delivery that a request names. Returns the code that refuses the request, if any.
    #[cold]
    pub(super) fn settle_at_once(
        &mut self,
        request: Request<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<Code> {
        assert!(self.ledger.level() < Level::BOUNDED, "work is bounded from that level on");
        if !self.ledger.is_overdue(turn.now) && !self.ledger.has_unfinished() {
            return None;
        }
        match request {
            Request::Lock(LockRequest::LockAcquire(_) | LockRequest::LockRelease(_)) => {
                let name = request.name().expect("a lock has a name");
                self.settle_lock_at_once(name, turn);
                None
            }
            Request::Queue(
                QueueRequest::QueueAck(QueueAck { name, id, .. })
                | QueueRequest::QueueNack(QueueNack { name, id, .. }),
            ) => {
                let session = self.queues.outlived(&self.ledger, name, id)?;
                self.expire_session(session, turn);
                Some(Code::StaleDelivery)
            }
            _ => None,
        }
    }

    /// Ends every overdue grant of a lock, and serves its waiters.
    #[cold]
    fn settle_lock_at_once(&mut self, name: &[u8], turn: &mut Turn<'_>) {
        // What was due may be gone with a session that ended meanwhile, and the lock too.
        for fence in self.locks.due(&self.ledger, name) {
            if let Some(session) = self.locks.end_due(&mut self.ledger, name, fence, turn) {
                self.expire_session(session, turn);
            }
        }
        self.locks.advance_named(&mut self.ledger, name, turn);
    }

    /// Ends a session's waits, releases its locks and returns its messages. Waiters are served only afterwards, so that
    /// the session itself gets nothing.
    #[cold]
    pub(super) fn end_session_at_once(&mut self, slot: u32, turn: &mut Turn<'_>) {
        let owned = self.ledger.all_owned(slot);
        let mut left = Vec::with_capacity(owned.len());
        for (number, thing) in owned {
            left.push(match thing {
                Owned::Grant(_) if !gives_grants_back() => continue,
                Owned::Grant(grant) => {
                    Resource::Lock(self.locks.drop_grant(&mut self.ledger, grant, Ended::Orphaned))
                }
                Owned::Message => Resource::Queue(self.queues.orphan(&mut self.ledger, number)),
                Owned::Waiter(waiter) => {
                    self.end_wait(waiter, Outcome::refused(Code::SessionUnknown), turn)
                }
            });
        }
        self.ledger.remove_session(slot);
        self.advance(&left, turn);
    }
}
