//! Passes the result of a batch to the connections of its parts.

use super::batch::{Batch, Flight, Purpose};
use super::{Ask, Kind, Recipients, Tenant};
use crate::driver::Ticket;
use client_core::core::{self, Finished, LinkId, Moment, Obstacle, Outcome};
use resp::{Reply, errors};
use std::time::Duration;
use wire::cache::steps::results::{Row, Status};
use wire::{Code, Header};

/// The maximum number of finished batches whose buffers are kept.
const SPARE_MAX: usize = 40;
/// The size of results from which their shard is told that it may forget them, even if no further
/// call follows within [`CONFIRM_AFTER`].
const LARGE_RESULTS_BYTES: usize = 4 << 10;
const CONFIRM_AFTER: Duration = Duration::from_millis(500);

/// The failure of a batch.
#[derive(Clone)]
pub(super) enum Failure {
    /// It had no effect, and its parts are sent again.
    Repeats,
    /// It had no effect.
    Refused(Reply),
    /// It may have had an effect.
    Unknown(Reply),
}

/// The rows of a batch, and the node's reason for a lack of room.
type Rows<'a> = (&'a [u8], &'a [u8]);

impl<L> Tenant<L> {
    #[inline]
    pub(crate) fn on_frame(
        &mut self,
        now: Moment,
        link: LinkId,
        header: &Header,
        body: &[u8],
        connections: &mut impl Recipients,
    ) {
        if let Some(finished) = self.core.on_frame(now, link, header, body) {
            self.on_finished(now, finished, body, connections);
        }
        self.collect_finished(now, connections);
    }

    pub(crate) fn on_emulated(
        &mut self,
        now: Moment,
        ticket: Ticket,
        result: Result<Vec<u8>, Reply>,
        connections: &mut impl Recipients,
    ) {
        if ticket.tenant_number != self.number {
            return;
        }
        let sent = &self.lanes[ticket.lane].sent;
        let at = sent.iter().position(|batch| batch.flight == Flight::Emulated(ticket.batch));

        let is_staged = Kind::of_lane(ticket.lane).0 == Kind::Staged;
        let result = match &result {
            Ok(rows) if rows.is_empty() && is_staged => Err(Failure::Refused(errors::MOVED)),
            Ok(rows) => Ok((&rows[..], &[][..])),
            Err(error) if errors::is_timeout(error) => Err(Failure::Unknown(error.clone())),
            Err(error) => Err(Failure::Refused(error.clone())),
        };
        self.finish(now, ticket.lane, at.expect("it is in flight"), result, connections);
    }

    /// Fails all parts, because the core has ended. Returns the driver's data.
    pub(crate) fn end(
        mut self,
        now: Moment,
        error: &Reply,
        connections: &mut impl Recipients,
    ) -> L {
        for (at, lane) in self.lanes.iter_mut().enumerate() {
            for mut batch in lane.sent.drain(..) {
                fail(now, at, &mut batch, &Failure::Unknown(errors::UNFINISHED), connections);
            }
            if let Some(mut batch) = lane.close() {
                fail(now, at, &mut batch, &Failure::Refused(error.clone()), connections);
            }
        }

        self.feed.end(Some(error), connections);
        for waiter in self.waits.into_keys() {
            connections.on_wait_ended(waiter, Err(error.clone()));
        }

        // Without the error, they would make another tenant, and wait again.
        for waiter in self.waiters {
            connections.on_tenant_lost(now, waiter, error);
        }
        self.links
    }

    #[inline]
    pub(super) fn collect_finished(&mut self, now: Moment, connections: &mut impl Recipients) {
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(now, finished, &[], connections);
        }
    }

    /// Handles the end of a call. `body` is that of its reply.
    fn on_finished(
        &mut self,
        now: Moment,
        finished: Finished<'_, Ask>,
        body: &[u8],
        connections: &mut impl Recipients,
    ) {
        let Finished { call, ask, outcome } = finished;
        match ask.purpose() {
            Some(Purpose::Waiter(id)) => return self.on_wait_ended(id, call, outcome, connections),
            Some(Purpose::Feed(shard, cursor)) => {
                return self.feed.on_finished((shard, cursor), call, outcome, connections);
            }
            // Dropping the request lets the batch reuse its buffers.
            None => drop(ask),
        }

        let is_it = |batch: &Batch| batch.flight == Flight::Call(call) && batch.early.is_none();
        let mut lanes = self.lanes.iter().enumerate();
        let found = lanes.find_map(|(lane, it)| Some((lane, it.sent.iter().position(is_it)?)));
        let Some((lane, at)) = found else { return };

        let result = rows_of(outcome, body);
        if Kind::of_lane(lane).0 == Kind::Write && at > 0 {
            let owned = result.map(|(rows, explanation)| (rows.to_vec(), explanation.to_vec()));
            return self.lanes[lane].sent[at].early = Some(owned);
        }

        self.finish(now, lane, at, result, connections);
        while let Some(early) = self.lanes[lane].sent.front_mut().and_then(|it| it.early.take()) {
            let result = early.as_ref().map(|(rows, explanation)| (&rows[..], &explanation[..]));
            self.finish(now, lane, 0, result.map_err(Failure::clone), connections);
        }
    }

    /// Ends a lane's batch. In a lane of writes, it is the oldest.
    fn finish(
        &mut self,
        now: Moment,
        lane: usize,
        at: usize,
        result: Result<Rows<'_>, Failure>,
        connections: &mut impl Recipients,
    ) {
        let (kind, _) = Kind::of_lane(lane);
        let mut batch = self.take_sent(lane, at);
        self.wake_waiters(connections);

        let failure = match result {
            Ok(rows) => {
                self.note_remembered(now, kind, &batch, rows.0.len());
                let is_whole = deliver(now, lane, &mut batch, rows, connections);
                (!is_whole).then_some(Failure::Repeats)
            }
            Err(failure) => {
                fail(now, lane, &mut batch, &failure, connections);
                Some(failure)
            }
        };

        match (kind, failure) {
            (Kind::Write, Some(failure)) => self.end_followers(now, lane, &failure, connections),
            (Kind::Write, None) if let Some(next) = self.lanes[lane].sent.front() => {
                next.on_previous_applied();
                next.call().into_iter().for_each(|call| self.core.hasten(now, call));
            }
            _ => {}
        }

        if self.spare.len() < SPARE_MAX {
            self.spare.push(batch);
        }
    }

    /// Ends the batches that follow one that was not applied whole. Each of them can be applied
    /// only after all of that one.
    #[cold]
    fn end_followers(
        &mut self,
        now: Moment,
        lane: usize,
        cause: &Failure,
        connections: &mut impl Recipients,
    ) {
        let mut cause = match cause {
            Failure::Unknown(_) => cause.clone(),
            Failure::Repeats | Failure::Refused(_) => Failure::Repeats,
        };

        while let Some(next) = self.lanes[lane].sent.front() {
            match (&next.early, &cause) {
                // The next one has its results, so the previous one was applied after all.
                (Some(Ok(_)), Failure::Unknown(_)) => return,
                (Some(Err(Failure::Repeats | Failure::Refused(_))), _) => cause = Failure::Repeats,
                (None, _) => next.call().into_iter().for_each(|call| self.core.abandon(now, call)),
                _ => {}
            }

            let mut next = self.take_sent(lane, 0);
            fail(now, lane, &mut next, &cause, connections);
        }

        if let Some(mut unsent) = self.lanes[lane].close() {
            fail(now, lane, &mut unsent, &Failure::Repeats, connections);
        }
    }

    fn take_sent(&mut self, lane: usize, at: usize) -> Batch {
        let batch = self.lanes[lane].sent.remove(at).expect("it was found");
        self.in_flight -= 1;
        self.in_flight_bytes -= batch.request_bytes();

        // The bytes in flight can stall any lane.
        for at in &self.collecting {
            self.lanes[*at].is_stalled = false;
        }
        batch
    }

    /// Plans to tell a batch's shard that its large results have arrived.
    #[inline]
    fn note_remembered(&mut self, now: Moment, kind: Kind, batch: &Batch, bytes: usize) {
        if bytes > LARGE_RESULTS_BYTES && !kind.is_query() && batch.call().is_some() {
            let shard = self.core.shard_layout().shard(batch.name());
            self.unconfirmed.insert(shard, now + CONFIRM_AFTER);
        }
    }
}

fn rows_of<'f>(outcome: Outcome<'f>, body: &'f [u8]) -> Result<Rows<'f>, Failure> {
    match outcome {
        Outcome::Done { reply: core::Reply::Queue(it), .. } => {
            Ok((it.rows, it.explanation_in(body)))
        }
        Outcome::Done { .. } | Outcome::Failed(core::Failure::Unknown(_)) => {
            Err(Failure::Unknown(errors::UNFINISHED))
        }
        // A split has separated the batch's keys, or its session has ended.
        Outcome::Refused { code: Code::BatchApart, .. }
        | Outcome::Failed(core::Failure::SessionLost(_)) => Err(Failure::Repeats),
        Outcome::Refused { code, said, .. } => {
            Err(Failure::Refused(errors::of_code(code, &said.to_string())))
        }
        Outcome::Failed(core::Failure::Deadline { last, .. }) => {
            let text = format!("the command timed out, and was not applied: {}", cause(&last));
            Err(Failure::Refused(errors::of_code(Code::DeadlineExceeded, &text)))
        }
        Outcome::Failed(_) => Err(Failure::Refused(errors::OVERDUE)),
    }
}

/// Words the reason for a timeout. The client library's advice is of no use to a Redis client.
#[cold]
fn cause(last: &Obstacle) -> String {
    match last {
        Obstacle::Unsent | Obstacle::Nothing => "its shard's leader did not answer".into(),
        Obstacle::Refused(refused) if refused.1.text.is_empty() => {
            let is_busy = refused.1.code == Code::Busy.number();
            if is_busy { "its keys or its shard were busy" } else { "its shard had no leader" }
                .into()
        }
        other => other.to_string(),
    }
}

/// Gives each part of a batch its row, or sends it back if it has none. Returns true if the shard
/// has run all of them.
#[inline]
fn deliver(
    now: Moment,
    lane: usize,
    batch: &mut Batch,
    (rows, explanation): Rows<'_>,
    connections: &mut impl Recipients,
) -> bool {
    let (_, target) = Kind::of_lane(lane);
    let mut rows = Row::each(rows).map(|row| row.expect("a shard sends valid rows"));
    let mut is_whole = true;

    for (mut member, bytes, steps) in batch.drain() {
        let row = rows.next();
        let result = row.and_then(|Row { status, results }| match status {
            Status::Done => Some(Ok(results)),
            Status::Changed => Some(Err(Reply::NullArray)),
            Status::Full => Some(Err(errors::explained(errors::OOM, explanation))),
            Status::Failed => Some(Err(Reply::error(results.to_vec()))),
            Status::Declined => None,
        });
        is_whole &= result.is_some();

        match result {
            Some(result) => connections.on_result(now, target, &member, (bytes, steps), result),
            None => {
                member.part.is_declined = row.is_some();
                connections.on_returned(target, member, steps);
            }
        }
    }
    is_whole
}

/// Gives all parts of a batch its failure.
#[cold]
fn fail(
    now: Moment,
    lane: usize,
    batch: &mut Batch,
    failure: &Failure,
    connections: &mut impl Recipients,
) {
    let (_, target) = Kind::of_lane(lane);
    for (member, bytes, steps) in batch.drain() {
        // An emulation may have taken the steps.
        let has_steps = steps.len() == bytes;
        match failure {
            Failure::Repeats => connections.on_returned(target, member, steps),
            Failure::Refused(error)
                if has_steps && connections.should_repeat(now, &member, error) =>
            {
                connections.on_returned(target, member, steps);
            }
            Failure::Refused(error) | Failure::Unknown(error) => {
                connections.on_result(now, target, &member, (bytes, steps), Err(error.clone()));
            }
        }
    }
}
