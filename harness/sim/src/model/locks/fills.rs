//! The model of fills: no write under a filler's grant succeeds after another write to its key.

use super::{Grant, Id, Model, Taken};
use crate::workload::calls::{FILL_LOCKS, FILL_NOTE, guarded_name, lock_name};
use engine::entry::Entry;
use engine::level::Level;
use wire::locks::history::EndReason;
use wire::message::LockGuarded;

const NOBODY: Id = [0; 16];

impl Model {
    /// Ends the grants of the fillers whose key `entry` has written, unless the write was their
    /// own.
    pub(in crate::model) fn cancel_fills(&mut self, entry: &Entry<'_>) {
        let written = std::mem::take(&mut self.written_keys);
        if written.is_empty() || self.level < Level::CANCELLED_FILLS.0 {
            return;
        }

        let is_guarded = entry.header.kind == LockGuarded::KIND;
        let guard = LockGuarded::decode(entry.payload).ok().filter(|_| is_guarded);
        for lock in FILL_LOCKS.into_iter().filter(|lock| written.contains(&guarded_name(*lock))) {
            let is_overtaken = |grant: &Grant| {
                let fills = grant.exclusive && grant.note == FILL_NOTE;
                let is_writer = guard.is_some_and(|guard| self.is(grant.fence, guard.fence));
                grant.lock == lock_name(lock) && fills && !is_writer
            };
            if let Some(at) = self.grants.iter().position(is_overtaken) {
                self.expired.insert("an overtaken fill");
                self.end_fill(at);
            }
        }
    }

    /// True if the grant with this fencing token, now or before an upgrade, was a fill that is
    /// cancelled.
    pub(in crate::model) fn is_cancelled_fill(&self, fence: u64) -> bool {
        let fills = self.taken.iter().filter(|it| it.session == NOBODY && it.reason.is_none());
        let mut fences = fills.flat_map(|it| it.fences_before.iter().chain([&it.fence]));
        fences.any(|made| self.is(*made, fence))
    }

    /// Ends the grant of a cancelled fill. Unlike after a force-release, its session is given no
    /// reason.
    fn end_fill(&mut self, at: usize) {
        let Grant { lock, fence, fences_before, .. } = self.end_grant(at, EndReason::Taken);
        self.advance_lock(&lock);

        self.taken.push(Taken {
            lock,
            session: NOBODY,
            fence,
            fences_before,
            reason: None,
            at: self.now,
        });
    }
}
