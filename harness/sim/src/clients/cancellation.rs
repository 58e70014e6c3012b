//! Cancels and abandons calls, and checks that they leak no lock or delivery.
//!
//! - A waiting call may be *cancelled*. The session's later calls tell the shard that the cancelled
//!   call was answered, so the shard ends its wait. The client still learns the cancelled call's
//!   outcome.
//! - A call may be *abandoned*, whether or not it waits. The client never learns the outcome, and
//!   the client core releases whatever the call acquired.
//!
//! Neither may leave the client with a lock or delivery that it does not know of. So if a client
//! has no open call and believes that it holds nothing, the reference model must agree.

use super::driver::{Client, SESSION, moment};
use crate::checkers::history::History;
use crate::model::{Id, Model};
use crate::workload::calls::{Action, GivenUp, Record, Seen};
use client::core::CallId;
use engine::time::Time;
use std::collections::BTreeSet;

/// In each client step, a waiting call is cancelled with a probability of 1 in this number.
const CANCELS_ONE_IN: u32 = 80;
/// In each client step, a waiting call is abandoned with a probability of 1 in this number.
const ABANDONS_ONE_IN: u32 = 60;
/// A call that does not wait is abandoned in 1 of this many client steps.
const ABANDONS_OTHERS_ONE_IN: u32 = 400;

/// The calls that a client cancelled or abandoned.
#[derive(Default)]
pub(crate) struct Cancellations {
    abandoned: BTreeSet<CallId>,
    /// The deliveries that abandoned pops received: shard, message id and delivery number.
    deliveries: Vec<(u32, u64, u32)>,
    /// The id of a session that may hold a lock without the client's knowledge, because one of the
    /// session's calls has an unknown outcome.
    uncertain: Option<Id>,
}

impl Client {
    /// Cancels or abandons some open calls at random.
    pub(crate) fn give_up(&mut self, now: Time, history: &mut History) {
        for open in &mut self.open {
            if open.action.waits() && self.rng.u32(..CANCELS_ONE_IN) == 0 {
                open.given_up = true;
                self.core.cancel(moment(now), open.call);
            }
        }
        for at in (0..self.open.len()).rev() {
            // Do not abandon a finished call: the core is about to report its result.
            let is_over = self.core.request(self.open[at].call).is_none();
            let waits = self.open[at].action.waits();
            // Never abandon these calls, because the client must act on their replies:
            // - A conversion returns the new fencing token.
            // - A handoff may fail.
            // - A release that stores a value is repeated without the value if the feature level is
            //   too low.
            let asks = matches!(
                self.open[at].action,
                Action::Convert { .. }
                    | Action::HandOver { .. }
                    | Action::Release { leaves: true, .. }
            );
            let one_in = if waits { ABANDONS_ONE_IN } else { ABANDONS_OTHERS_ONE_IN };
            if !is_over && !asks && !self.open[at].given_up && self.rng.u32(..one_in) == 0 {
                let open = self.open.remove(at);
                self.core.abandon(moment(now), open.call);
                self.given_up.abandoned.insert(open.call);
                let (client, action, invoked) = (self.id, open.action, open.invoked);
                let seen = Seen::Unknown;
                history.records.push(Record { client, action, invoked, replied: now, seen });
            }
        }
    }

    /// Reports whether a call was cancelled, abandoned or neither.
    pub(crate) fn cancellation_of(&self, call: CallId) -> GivenUp {
        let cancelled = self.open.iter().any(|open| open.call == call && open.given_up);
        match cancelled {
            true => GivenUp::Cancelled,
            false if self.given_up.abandoned.contains(&call) => GivenUp::Abandoned,
            false => GivenUp::No,
        }
    }

    /// Records the delivery in a reply, if the call was an abandoned pop.
    pub(crate) fn note_delivery(&mut self, call: CallId, shard: u32, seen: Seen) {
        if let (GivenUp::Abandoned, Seen::Message { id, delivery, .. }) =
            (self.cancellation_of(call), seen)
        {
            self.given_up.deliveries.push((shard, id, delivery));
        }
    }

    /// Marks the session's grants as uncertain if a call with an unknown outcome could have granted
    /// a lock.
    pub(crate) fn note_unknown(&mut self, action: &Action) {
        if let Action::Acquire { .. }
        | Action::Resume { .. }
        | Action::HandOver { .. }
        | Action::Convert { .. } = action
        {
            self.given_up.uncertain = Some(self.core.session_id(SESSION));
        }
    }

    /// True if the client knows the outcome of every acquire in its session.
    pub(crate) fn knows_its_grants(&self) -> bool {
        self.given_up.uncertain != Some(self.core.session_id(SESSION))
    }

    /// Checks that an idle client holds no lock or delivery if it believes that it holds none.
    ///
    /// # Errors
    /// A description of the leaked lock or delivery.
    pub(crate) fn check_no_leaks(&mut self, models: &[Model]) -> Result<(), String> {
        if !self.is_idle() || !self.knows_its_grants() {
            return Ok(());
        }
        let (id, session) = (self.id, self.core.session_id(SESSION));
        for (model, shard) in models.iter().zip(0..) {
            if let Some(lock) = model.lock_of(session) {
                let lock = lock.escape_ascii();
                return Err(format!(
                    "client {id}, shard {shard}: it holds {lock} and does not know"
                ));
            }
        }
        for (shard, message, delivery) in self.given_up.deliveries.drain(..) {
            let model = &models[shard as usize];
            let token = model.by_number.get(&message);
            if token.is_some_and(|token| model.is_in_flight(*token, delivery)) {
                let what = "is kept from others, and whoever popped it is gone";
                return Err(format!("client {id}, shard {shard}: message {message} {what}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::clients::Load;
    use crate::layout::Layout;
    use crate::model::compare::tests::Log;
    use crate::workload::calls::{Claim, Transaction};
    use wire::random::Random;

    fn client() -> Client {
        let load = Load {
            clients: 1,
            pause_millis_max: 25,
            hold_millis_max: 400,
            push_percent: 13,
            speedup: 1,
            window_max: 4,
            lock_heavy: false,
            rare_waits: false,
            hot_keys: false,
            evicts: false,
            watches: false,
            owns: false,
            lists: false,
        };
        Client::new(0, 8, 3, Layout::of(&Options::steady(0)), load, Random::new(7))
    }

    #[test]
    fn a_leaked_lock_is_caught_unless_the_outcome_of_its_acquire_is_unknown() {
        let (mut client, mut log) = (client(), Log::new());
        let session = client.core.session_id(SESSION);
        log.open(session);
        let models = |log: Log| [log.model, Log::new().model];
        let by = Transaction::default();
        let acquire = Action::Acquire { lock: 0, by, wait_ms: 0, claim: Claim::EXCLUSIVE };
        log.call_of(session, 1, &acquire);
        let models = models(log);
        let held = client.check_no_leaks(&models);
        assert!(held.unwrap_err().contains("does not know"));
        client.note_unknown(&acquire);
        assert_eq!(client.check_no_leaks(&models), Ok(()));
    }

    #[test]
    fn a_delivery_leaked_by_an_abandoned_pop_is_caught() {
        let (mut client, mut log) = (client(), Log::new());
        let session = client.core.session_id(SESSION);
        log.open(session);
        log.call_of(session, 1, &Action::Push { queue: 0, value: 7, priority: 0 });
        let pop = Action::Pop { queue: 0, wait_ms: 0, visibility_ms: 1_000 };
        log.call_of(session, 2, &pop);
        let made = log.model.messages[0].id;
        log.model.by_number.insert(5, made);
        log.model.numbers.insert(made, 5);
        client.given_up.deliveries.push((0, 5, 1));
        let mut models = [log.model, Log::new().model];
        let kept = client.check_no_leaks(&models);
        assert!(kept.unwrap_err().contains("kept from others"));
        client.given_up.deliveries.push((0, 5, 1));
        models[0].messages[0].place = crate::model::Place::Ready;
        assert_eq!(client.check_no_leaks(&models), Ok(()));
    }
}
