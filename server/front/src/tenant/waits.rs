//! The requests with which blocked commands wait in their shards.

use super::batch::{Purpose, Watch};
use super::{Ask, Kind, Recipients, Tenant};
use crate::driver::Id;
use client_core::core::{self, CallId, Caller, Failure, Moment, Outcome, SessionKey, Submission};
use resp::{Reply, errors};
use std::time::Duration;
use wire::Code;
use wire::message::CacheAwait;

/// The maximum number of a tenant's commands that wait. Its client has room for twice as many
/// calls, so the others still run.
const WAITS_MAX: usize = 8_192;
/// The time after the end of a wait at which its reply is no longer expected.
const REPLY_WITHIN: Duration = Duration::from_millis(250);

impl<L> Tenant<L> {
    /// Has a connection told when its keys are ready, or the wait has ended.
    pub(crate) fn begin_wait(
        &mut self,
        now: Moment,
        connection: Id,
        request: &CacheAwait<'_>,
    ) -> Result<(), Reply> {
        if self.waits.len() >= WAITS_MAX {
            return Err(Reply::error(
                "ERR too many of this user's clients are blocked on this node",
            ));
        }

        let mut watch = Watch::new(Purpose::Waiter(connection), request.wait_ms);
        watch.name.extend_from_slice(request.name);
        request.encode(&mut watch.body);

        let submission = Submission {
            ask: Ask::watch(watch),
            session: SessionKey(0),
            shard: None,
            limit: Duration::from_millis(request.wait_ms.into()) + REPLY_WITHIN,
            bound: None,
            caller: Caller::Waits,
        };
        self.waits.insert(connection, self.core.submit(now, submission));
        Ok(())
    }

    /// Ends a connection's wait, and keeps its pop from being sent or repeated.
    pub(crate) fn withdraw(&mut self, connection: Id) {
        self.waits.remove(&connection);

        let lanes = self.lanes.iter().skip(Kind::Pop.lane(0)).step_by(Kind::ALL.len());
        let batches = lanes.flat_map(|lane| lane.sent.iter().chain(&lane.open));
        for batch in batches.filter(|it| it.members[0].0.connection == connection) {
            batch.withdraw();
        }
    }

    pub(super) fn on_wait_ended(
        &mut self,
        connection: Id,
        call: CallId,
        outcome: Outcome<'_>,
        connections: &mut impl Recipients,
    ) {
        if self.waits.get(&connection) != Some(&call) {
            return;
        }
        self.waits.remove(&connection);

        let is_ready = match outcome {
            Outcome::Done { reply: core::Reply::Queue(rows), .. } => Ok(rows.cursor > 0),
            Outcome::Failed(Failure::Deadline { .. } | Failure::Unknown(_)) => Ok(false),
            // The next attempt uses the new layout.
            Outcome::Refused { code: Code::LayoutChanged, .. } => Ok(true),
            Outcome::Refused { code, said, .. } => Err(errors::of_code(code, &said.to_string())),
            Outcome::Done { .. } | Outcome::Failed(_) => Err(errors::OVERDUE),
        };
        connections.on_wait_ended(connection, is_ready);
    }
}
