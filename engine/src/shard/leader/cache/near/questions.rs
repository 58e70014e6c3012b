//! Asks a key's owner whether it has modified the key, without recalling it.
//!
//! The question travels in the reply to the owner's poll, and the owner answers with a
//! [`CacheReport`]. An owner of an earlier release never answers, so each question has a timeout.

use super::Directory;
use crate::ids::SessionId;
use crate::shard::clients::caller::Caller;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::cache::{OwnerAnswer, key_digest};
use wire::message::CacheReport;

/// The time for which a question waits for its answer. That covers a round trip at the greatest
/// supported distance.
const PATIENCE: Duration = Duration::from_millis(400);
/// The maximum number of questions that wait at once.
const QUESTIONS_MAX: usize = 256;

/// The questions that owners have yet to answer, oldest first.
#[derive(Default)]
pub(super) struct Questions(Vec<Question>);

struct Question {
    caller: Caller,
    owner: SessionId,
    digest: [u8; 8],
    until: Time,
}

impl Questions {
    /// Asks the owner of `key` on behalf of `caller`.
    pub(super) fn ask(
        &mut self,
        directory: &mut Directory,
        replica: &Replica,
        step: &mut Step<'_>,
        caller: Caller,
        key: &[u8],
    ) {
        let owner = replica.state.machine().entry_owner(key);
        let Some(owner) = owner.filter(|_| self.0.len() < QUESTIONS_MAX) else {
            return answer(replica, step, caller, OwnerAnswer::None);
        };

        directory.request_report(owner);
        self.0.push(Question {
            caller,
            owner,
            digest: key_digest(key),
            until: step.now + PATIENCE,
        });
    }

    /// Answers all questions to the near cache that has sent `report`.
    pub(super) fn on_report(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        report: &CacheReport<'_>,
    ) {
        let (modified, _) = report.modified.as_chunks();
        for question in self.0.extract_if(.., |question| question.owner.0 == report.agent) {
            let is_modified = modified.contains(&question.digest);
            let state = if is_modified { OwnerAnswer::Modified } else { OwnerAnswer::Exclusive };
            answer(replica, step, question.caller, state);
        }
    }

    /// Gives up the questions whose time is over.
    #[cold]
    pub(super) fn expire(&mut self, replica: &Replica, step: &mut Step<'_>) {
        let expired = self.0.partition_point(|question| question.until <= step.now);
        for question in self.0.drain(..expired) {
            answer(replica, step, question.caller, OwnerAnswer::None);
        }
    }

    /// The time at which the oldest question expires.
    #[inline]
    pub(super) fn wake_at(&self) -> Time {
        self.0.first().map_or(Time::MAX, |question| question.until)
    }

    pub(super) fn into_callers(self) -> impl Iterator<Item = Caller> {
        self.0.into_iter().map(|question| question.caller)
    }
}

fn answer(replica: &Replica, step: &mut Step<'_>, caller: Caller, answer: OwnerAnswer) {
    step.responder().done(caller, answer as u64, replica.applied);
}

impl Directory {
    /// Asks a near cache for a report, by listing its own id among its recalled keys.
    fn request_report(&mut self, owner: SessionId) {
        let Some(near_cache) = self.near_caches.get_mut(&owner) else { return };
        let is_added = near_cache.recalls.insert(owner.0[..].into());
        if is_added {
            self.to_notify.push_back(owner);
        }
    }
}
