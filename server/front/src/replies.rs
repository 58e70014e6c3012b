//! Turns the result of a batch into the replies of its commands.

use crate::Front;
use crate::batch::{Answer, Ask, Batch, COLLECTS_FOR};
use client_core::core::{self, Finished, LinkId, Moment, Outcome};
use resp::{Reply, errors};
use wire::bytes::Reader;
use wire::cache::{Fetched, ops};
use wire::queues::{Receipt, Row};
use wire::{Code, Header};

/// The maximum number of finished batches whose buffers are kept.
const SPARE_MAX: usize = 40;

/// The failure of a batch.
#[derive(Clone)]
pub(crate) struct Failure {
    error: Reply,
    may_be_applied: bool,
}

impl Failure {
    fn unknown() -> Failure {
        Failure { error: errors::UNFINISHED, may_be_applied: true }
    }

    fn unapplied(code: Code, text: &str) -> Failure {
        Failure { error: errors::of_code(code, text), may_be_applied: false }
    }
}

fn rows_of<'f>(outcome: Outcome<'f>) -> Result<&'f [u8], Failure> {
    match outcome {
        Outcome::Done { reply: core::Reply::Queue(it), .. } => Ok(it.rows),
        Outcome::Done { reply: core::Reply::Values(it), .. } => Ok(it.rows),
        Outcome::Done { .. } | Outcome::Failed(core::Failure::Unknown(_)) => {
            Err(Failure::unknown())
        }
        Outcome::Refused { code, said, .. } => Err(Failure::unapplied(code, &said.to_string())),
        Outcome::Failed(core::Failure::Deadline { last, .. }) => Err(Failure::unapplied(
            Code::DeadlineExceeded,
            &format!("the command timed out, and was not applied: {last}"),
        )),
        Outcome::Failed(_) => Err(Failure { error: errors::OVERDUE, may_be_applied: false }),
    }
}

impl<T> Front<T> {
    /// Handles a frame that arrived on one of the core's connections.
    pub fn on_frame(&mut self, now: Moment, link: LinkId, header: &Header, body: &[u8]) {
        if let Some(finished) = self.core.on_frame(now, link, header, body) {
            self.on_finished(now, finished, body);
        }
        self.collect_finished(now);
    }

    pub(crate) fn collect_finished(&mut self, now: Moment) {
        while let Some(finished) = self.core.next_finished() {
            self.on_finished(now, finished, &[]);
        }
    }

    /// Handles the end of a call. `body` is that of its reply.
    fn on_finished(&mut self, now: Moment, finished: Finished<'_, Ask>, body: &[u8]) {
        let Finished { call, ask, outcome } = finished;
        drop(ask);
        let is_it = |batch: &Batch| batch.call == Some(call) && batch.early.is_none();
        let found = self
            .lanes
            .iter()
            .enumerate()
            .find_map(|(lane, it)| Some((lane, it.sent.iter().position(is_it)?)));
        let Some((lane, at)) = found else { return };

        if let Outcome::Done { reply: core::Reply::Queue(results), .. } = &outcome
            && results.cursor > 0
        {
            self.lanes[lane].sent[at].explanation = results.explanation_in(body).to_vec();
        }

        let result = rows_of(outcome);
        if self.lanes[lane].is_ordered && at > 0 {
            return self.lanes[lane].sent[at].early = Some(result.map(<[u8]>::to_vec));
        }
        self.finish(now, lane, at, result);
        while let Some(result) = self.lanes[lane].sent.front_mut().and_then(|it| it.early.take()) {
            self.finish(now, lane, 0, result.as_deref().map_err(Failure::clone));
        }
    }

    /// Answers the commands of a lane's batch. In an ordered lane, it is the oldest.
    fn finish(&mut self, now: Moment, lane: usize, at: usize, result: Result<&[u8], Failure>) {
        let batch = self.lanes[lane].sent.remove(at).expect("it was found");
        self.lanes[lane].is_stalled = false;
        let mut failure = match result {
            Ok(rows) => return self.succeed(now, lane, batch, rows),
            Err(failure) => failure,
        };
        // The general path repeats a command that failed quickly, and finds its exact error.
        let repeats = !failure.may_be_applied && now.since(batch.since) < 2 * COLLECTS_FOR;
        self.fail(&batch, &failure, repeats);
        if !self.lanes[lane].is_ordered {
            return;
        }
        // Each later batch can be applied only after this one. If the next has succeeded, this one
        // was applied after all.
        while let Some(next) =
            self.lanes[lane].sent.pop_front_if(|it| !matches!(it.early, Some(Ok(_))))
        {
            failure = match (&next.early, next.call) {
                (Some(Err(own)), _) if failure.may_be_applied => own.clone(),
                (None, Some(call)) => {
                    self.core.abandon(now, call);
                    failure
                }
                _ => failure,
            };
            self.fail(&next, &failure, repeats);
        }
        if self.lanes[lane].sent.is_empty() && self.lanes[lane].open.is_some() {
            let unsent = self.lanes[lane].close();
            self.fail(&unsent, &Failure { error: errors::SKIPPED, may_be_applied: false }, repeats);
        }
    }

    fn succeed(&mut self, now: Moment, lane: usize, batch: Batch, rows: &[u8]) {
        let (mut entries, mut receipts) = (Reader::new(rows), Receipt::each(rows));
        let mut outcome = || {
            receipts
                .next()
                .and_then(|it| ops::from_receipt(it.ok()?))
                .expect("each operation has a result")
        };
        for command in &batch.commands {
            let connection = self.connection(command.connection);
            let (profile, out) = (&connection.profile, &mut connection.output);
            let is_answered = match command.answer {
                // A reply ends at 1 MiB. The reads that it omits are sent again.
                Answer::Read(read) => Fetched::read(&mut entries)
                    .map(|it| read.encode(it, profile.protocol, out))
                    .is_ok(),
                Answer::Write(shape) => {
                    let reply = shape.reply(outcome());
                    errors::explained(reply, &batch.explanation).encode(profile.protocol, out);
                    true
                }
                Answer::Script(at, limit) => {
                    let reply = profile.scripts[at].shortcut.reply(limit, &mut outcome);
                    errors::explained(reply, &batch.explanation).encode(profile.protocol, out);
                    true
                }
            };
            if is_answered {
                connection.on_answered(command.bytes)
            } else {
                connection.rewind(command.bytes)
            }
            if connection.has_unparsed() {
                self.wake(command.connection);
            }
            self.note_change(command.connection);
        }
        if let Some(next) = self.lanes[lane].sent.front().filter(|_| self.lanes[lane].is_ordered) {
            next.on_previous_applied();
            next.call.into_iter().for_each(|call| self.core.hasten(now, call));
        }
        if self.spare.len() < SPARE_MAX {
            self.spare.push(batch);
        }
    }

    /// Makes the connections of a failed batch leave. Their commands get its error, unless the
    /// general path `repeats` them.
    #[cold]
    fn fail(&mut self, batch: &Batch, failure: &Failure, repeats: bool) {
        for command in &batch.commands {
            let connection = self.connection(command.connection);
            if repeats {
                connection.rewind(command.bytes);
            } else {
                failure.error.encode(connection.profile.protocol, &mut connection.output);
                connection.on_answered(command.bytes);
                connection.has_timed_out = true;
            }
            self.dismiss(command.connection);
        }
    }
}
