//! Sends a connection's parts in order, and takes their results.
//!
//! The parts that are in flight for one shard or database are all in one lane. Only a lane of
//! writes keeps the order of its batches, so in any other they are also in one batch.
//!
//! After a write that has had no effect, such as a `SET NX` of a lock that is taken, the next
//! conditional one is first sent as a *trial*. That is a read, so a client that polls needs no
//! commits. The shard stops before a trial that would change something, and it is then sent again
//! as a write.

use super::answers::Pending;
use super::routing::Overlap;
use super::{Connection, PENDING_BYTES_MAX, Surroundings};
use crate::driver::Guest;
use crate::tenant::{Kind, Member, Part, Place, Refusal, Route, target_of};
use client_core::core::Moment;
use resp::staged::Support;
use resp::{GROUP_BYTES_MAX, Plan, Reply, Traits, decoded, errors};
use std::borrow::Cow;
use std::collections::VecDeque;
use std::time::Duration;
use wire::auth::PrincipalId;
use wire::bytes::Reader;
use wire::cache::ops::When;
use wire::cache::steps::Action;
use wire::cache::steps::collections::Access;
use wire::cache::steps::results::Value;
use wire::layout::Layout;
use wire::limits::{APPLY_BYTES_MAX, STEPS_MAX, VALUE_BYTES_MAX};

/// The maximum number of lanes in which a connection has parts.
const LANES_MAX: usize = 64;
/// A command that fails after this long has timed out. A shard may give up a little before the
/// deadline.
const TIMED_OUT_AFTER: Duration = Duration::from_secs(3);
/// The longest time for which a connection's commands are skipped, if they keep arriving.
const SKIP_FOR: Duration = Duration::from_secs(1);

/// The parts of a connection's pending commands, in order.
#[derive(Default)]
pub(super) struct Parts {
    states: VecDeque<State>,
    /// The number of the first one.
    first: u64,
    /// The number of unsent parts, and a number below which there is none.
    unsent: usize,
    unsent_from: u64,
    /// The number of parts without a result.
    unfinished: usize,
    /// The size of the unfinished parts' steps, and of the others' results.
    steps_bytes: usize,
    results_bytes: usize,
    /// The lanes that have some of them, each with their number and the last batch.
    lanes: Vec<(Place, usize)>,
    pub overlap: Overlap,
    /// The principal whose client sends them, and the last known position of that tenant.
    pub tenant: (PrincipalId, usize),
    /// The last time at which the connection has moved on. Waiting for that is no timeout.
    pub progressed_at: Moment,
    /// True if the result of the last write suggests that it has had no effect.
    pub was_write_void: bool,
}

enum State {
    Unsent(Box<(Part, Vec<u8>)>),
    Sent,
    /// The results of its steps, or the reply in their place.
    Finished(Result<Vec<u8>, Reply>),
}

/// The reason why a part is not sent.
enum Hindrance {
    Waits(Part),
    Fails(Reply),
}

impl Parts {
    #[inline]
    pub fn are_finished(&self) -> bool {
        self.unfinished == 0
    }

    /// The memory of the steps and results, in bytes.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.steps_bytes + self.results_bytes
    }

    /// Counts the memory of a reply that waits behind the parts, or stops counting it.
    #[inline]
    pub fn count_reply(&mut self, bytes: isize) {
        self.steps_bytes = self.steps_bytes.strict_add_signed(bytes);
    }

    pub fn add_unsent(&mut self, part: Part, steps: Vec<u8>) {
        self.unsent_from = self.unsent_from.min(self.next_number());
        self.unsent += 1;
        self.unfinished += 1;
        self.steps_bytes += steps.len();
        self.states.push_back(State::Unsent(Box::new((part, steps))));
    }

    /// The number of parts, from the first, that have their result. `known` of them are known to.
    #[inline]
    pub fn count_finished(&self, known: usize, most: usize) -> usize {
        let is_finished = |at: &usize| matches!(self.states[*at], State::Finished(_));
        known + (known..most).take_while(is_finished).count()
    }

    /// Removes the first part, which has its result.
    pub fn take_finished(&mut self) -> Result<Vec<u8>, Reply> {
        let Some(State::Finished(result)) = self.states.pop_front() else {
            unreachable!("the part has its result")
        };
        self.first += 1;
        self.results_bytes -= result.as_ref().map_or(0, Vec::len);
        result
    }

    #[inline]
    fn next_number(&self) -> u64 {
        self.first + self.states.len() as u64
    }

    fn finish(&mut self, number: u64, result: Result<Vec<u8>, Reply>) {
        self.unfinished -= 1;
        self.results_bytes += result.as_ref().map_or(0, Vec::len);
        self.states[(number - self.first) as usize] = State::Finished(result);
    }

    /// Takes out the first unsent part, and leaves it marked as sent.
    fn take_unsent(&mut self) -> (u64, Part, Vec<u8>) {
        let from = self.unsent_from.saturating_sub(self.first) as usize;
        let is_unsent = |at: &usize| matches!(self.states[*at], State::Unsent(_));
        let at = (from..self.states.len()).find(is_unsent).expect("a part is unsent");
        let State::Unsent(unsent) = std::mem::replace(&mut self.states[at], State::Sent) else {
            unreachable!("it was just found")
        };

        self.unsent -= 1;
        self.unsent_from = self.first + at as u64;
        let (part, steps) = *unsent;
        (self.unsent_from, part, steps)
    }

    fn put_back(&mut self, number: u64, part: Part, steps: Vec<u8>) {
        self.unsent += 1;
        self.unsent_from = self.unsent_from.min(number);
        self.states[(number - self.first) as usize] = State::Unsent(Box::new((part, steps)));
    }

    /// Chooses the lane for a part, and the batch that it must join, if any. Returns `None` if it
    /// must wait for the parts in flight.
    #[inline(always)]
    fn choose_lane(
        &self,
        target: usize,
        wanted: Kind,
        shards: Layout,
    ) -> Option<(Kind, Option<u64>)> {
        // After a split, a key's earlier parts may be in another lane than its later ones.
        if shards.count() != self.overlap.shards && !self.lanes.is_empty() {
            return None;
        }

        let Some((place, _)) = self.lanes.iter().find(|(place, _)| place.target == target) else {
            return (self.lanes.len() < LANES_MAX).then_some((wanted, None));
        };
        match (place.kind, wanted) {
            (_, Kind::Staged) => None,
            (Kind::Write, Kind::Read | Kind::Trial | Kind::Write) => Some((Kind::Write, None)),
            (Kind::Read | Kind::Trial, Kind::Read)
            | (Kind::Trial, Kind::Trial)
            | (Kind::Script, _) => Some((place.kind, Some(place.batch))),
            _ => None,
        }
    }

    #[inline(always)]
    fn on_sent(&mut self, place: Place) {
        match self.lanes.iter_mut().find(|(it, _)| it.target == place.target) {
            Some((known, count)) => {
                *known = place;
                *count += 1;
            }
            None => self.lanes.push((place, 1)),
        }
    }

    #[inline(always)]
    fn on_succeeded(&mut self, now: Moment, part: &Part, results: &[u8]) {
        self.progressed_at = now;
        if part.traits.writes {
            let first = Value::read(&mut Reader::new(results));
            self.was_write_void = matches!(first, Ok(Value::Nil | Value::Number(0)));
        }
    }

    #[inline(always)]
    fn on_landed(&mut self, target: usize) {
        let at = self.lanes.iter().position(|(it, _)| it.target == target);
        let at = at.expect("the part was in a lane");
        self.lanes[at].1 -= 1;
        if self.lanes[at].1 == 0 {
            self.lanes.swap_remove(at);
        }
    }
}

impl<G: Guest> Connection<G> {
    /// Finds the tenant of the caller, and returns the cluster's shards. Returns `None` if the
    /// connection must wait for the tenant, which then wakes it.
    #[inline(always)]
    pub(super) fn enter_tenant<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
    ) -> Result<Option<Layout>, Reply> {
        // The caller changes only while no command is pending.
        let (known, hint) = self.parts.tenant;
        let principal = self.login.as_ref().map_or(known, |login| login.principal);

        let (at, tenant) = cx.tenants.enter(cx.now, principal, hint)?;
        self.parts.tenant = (principal, at);
        Ok(tenant.shards_or_wait(cx.id))
    }

    /// Adds the only part of a command, and sends it if that is possible.
    #[inline(always)]
    pub(super) fn add_whole<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        part: Part,
        plan: &mut Plan,
        target: Option<usize>,
    ) {
        let bytes = plan.encoded().len();
        if bytes > APPLY_BYTES_MAX {
            return self.parts.add_unsent(part, plan.take_encoded());
        }

        let number = self.parts.next_number();
        match self.send_part(cx, number, part, &mut Cow::Borrowed(plan.encoded()), target) {
            Err(Hindrance::Waits(part)) => self.parts.add_unsent(part, plan.encoded().to_vec()),
            sent => {
                self.parts.states.push_back(State::Sent);
                self.parts.unfinished += 1;
                match sent {
                    Err(Hindrance::Fails(error)) => self.parts.finish(number, Err(error)),
                    _ => self.parts.steps_bytes += bytes,
                }
            }
        }
    }

    /// Sends the unsent parts, in order. Returns false if one must wait.
    #[inline(always)]
    pub(super) fn send_parts<L: Default>(&mut self, cx: &mut Surroundings<'_, L>) -> bool {
        while self.parts.unsent > 0 {
            let has_moved = cx.budget > 0 && !self.is_output_full() && self.send_next_part(cx);
            if !has_moved {
                return false;
            }
            cx.budget -= 1;
            self.answer_finished(cx.now);
        }
        true
    }

    /// Sends the first unsent part, or fails it. Returns false if it must wait.
    #[inline(never)]
    fn send_next_part<L: Default>(&mut self, cx: &mut Surroundings<'_, L>) -> bool {
        let (number, mut part, steps) = self.parts.take_unsent();
        part.since = part.since.max(self.parts.progressed_at);

        let bytes = steps.len();
        let mut steps = Cow::Owned(steps);
        let is_of_first_command = number < self.parts.first + self.pending[0].parts as u64;
        let may_be_sent = match self.have_reads_succeeded(number) {
            Ok(true) => self.check_unsent(cx, &part, is_of_first_command),
            other => other,
        };
        let sent = match may_be_sent {
            Ok(true) => self.send_part(cx, number, part, &mut steps, None),
            Ok(false) => Err(Hindrance::Waits(part)),
            Err(error) => Err(Hindrance::Fails(error)),
        };

        match sent {
            Ok(()) => {}
            Err(Hindrance::Waits(part)) => {
                self.parts.put_back(number, part, steps.into_owned());
                return false;
            }
            Err(Hindrance::Fails(error)) => {
                self.parts.steps_bytes -= bytes;
                self.parts.finish(number, Err(error));
            }
        }
        true
    }

    /// Checks the reads for which a part must wait, if there are any. Returns false if some have no
    /// result yet. A command with such reads starts only once no other is pending.
    fn have_reads_succeeded(&self, number: u64) -> Result<bool, Reply> {
        let Pending { readers, finished, parts, .. } = self.pending[0];
        let position = (number - self.parts.first) as u32;
        if !(readers..parts).contains(&position) {
            return Ok(true);
        }
        if finished < readers {
            return Ok(false);
        }

        // After the first writer has been sent, they are known to have succeeded.
        let unchecked = match &self.parts.states[readers as usize] {
            State::Sent if position == readers => 0..readers as usize,
            State::Finished(Err(_)) => 0..readers as usize,
            _ => 0..0,
        };
        let error = self.parts.states.range(unchecked).find_map(|state| match state {
            State::Finished(Err(error)) => Some(error.clone()),
            _ => None,
        });
        error.map_or(Ok(true), Err)
    }

    /// Checks a part that has waited. Returns false if it must wait for earlier replies to leave.
    fn check_unsent<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        part: &Part,
        is_of_first_command: bool,
    ) -> Result<bool, Reply> {
        if self.is_skipping(cx.now) {
            return Err(errors::SKIPPED);
        }
        if cx.now >= part.since + cx.tenants.retry_for() {
            self.note_failure(cx.now, part.since, &errors::OVERDUE);
            return Err(errors::OVERDUE);
        }

        // The results of one command's parts stay until all have arrived.
        if self.parts.results_bytes >= PENDING_BYTES_MAX {
            if !is_of_first_command {
                return Ok(false);
            }
            if self.parts.results_bytes > GROUP_BYTES_MAX {
                return Err(errors::REPLY_TOO_LARGE);
            }
            self.guest.reserve(self.memory_bytes() + VALUE_BYTES_MAX)?;
        }
        Ok(self.enter_tenant(cx)?.is_some())
    }

    /// Puts a part into a batch. The tenant must know the cluster's shards.
    #[inline(always)]
    fn send_part<L: Default>(
        &mut self,
        cx: &mut Surroundings<'_, L>,
        number: u64,
        part: Part,
        steps: &mut Cow<'_, [u8]>,
        target: Option<usize>,
    ) -> Result<(), Hindrance> {
        let tenant = cx.tenants.get(self.parts.tenant.1).expect("it was just entered");
        let shards = tenant.core.shard_layout();
        let epoch = self.parts.overlap.epoch;
        if part.may_span && spans_shards(steps, shards) {
            return Err(Hindrance::Fails(errors::CROSSSLOT));
        }

        let is_large = steps.len() + part.sources_bytes() > APPLY_BYTES_MAX
            || part.traits.steps as usize > STEPS_MAX;
        let is_native = cx.view.support == Support::Steps;
        let may_try = self.parts.was_write_void && is_native && !part.is_resent;
        let wanted = match part.traits {
            _ if is_large || part.is_declined => Kind::Staged,
            Traits { has_script: true, .. } => Kind::Script,
            Traits { writes: true, .. } if may_try && is_conditional(steps) => Kind::Trial,
            Traits { writes: true, .. } if self.blocked.is_some() => Kind::Pop,
            Traits { writes: true, .. } => Kind::Write,
            _ => Kind::Read,
        };

        let target = target.unwrap_or_else(|| target_of(epoch.layout(), shards, steps));
        let Some((kind, batch)) = self.parts.choose_lane(target, wanted, shards) else {
            return Err(Hindrance::Waits(part));
        };

        let member = Member { connection: cx.id, number, part };
        let route = Route { epoch, is_native, target, kind, batch };
        match tenant.add(cx.now, route, member, steps) {
            Ok(place) => self.parts.on_sent(place),
            Err(Refusal(part)) => return Err(Hindrance::Waits(part)),
        }
        Ok(())
    }

    /// Takes the result of a part that was in a lane of `target`, and had `steps`.
    #[inline(always)]
    pub(super) fn on_result(
        &mut self,
        now: Moment,
        target: usize,
        member: &Member,
        steps: &[u8],
        result: Result<&[u8], Reply>,
    ) {
        let &Member { number, ref part, .. } = member;
        self.parts.on_landed(target);

        let result = match result {
            // A read can fail without harm if there is no memory for its reply.
            Ok(results) if results.len() > super::OUTPUT_BYTES_MAX && !part.traits.writes => {
                self.guest.reserve(self.memory_bytes() + results.len()).map(|()| results)
            }
            other => other,
        };
        match &result {
            Ok(results) => self.parts.on_succeeded(now, part, results),
            Err(error) => self.note_failure(now, part.since, error),
        }

        // The usual command has one part, and is the next to be answered.
        if number == self.parts.first && self.pending[0].parts == 1 {
            self.parts.states.pop_front();
            self.parts.first += 1;
            self.parts.unfinished -= 1;
            self.answer_first(now, result, steps);
        } else {
            self.parts.finish(number, result.map(<[u8]>::to_vec));
        }
        self.answer_finished(now);
    }

    /// Stops counting the steps of a part that has its result.
    #[inline(always)]
    pub(super) fn release_steps(&mut self, bytes: usize) {
        self.parts.steps_bytes -= bytes;
    }

    /// Takes back a part that has had no effect, to send it again.
    pub(super) fn on_returned(&mut self, target: usize, member: Member, steps: &[u8]) {
        self.parts.on_landed(target);
        self.parts.was_write_void = false;
        self.parts.put_back(member.number, Part { is_resent: true, ..member.part }, steps.to_vec());
    }

    /// Gives more time to a part that has timed out without effect, if the connection has a command
    /// that would otherwise be done only in part. It must have waited for a rate quota, or for
    /// parts that have succeeded. Returns true if the part should be sent again.
    #[cold]
    pub(super) fn extend_deadline(&mut self, now: Moment, part: &Part, error: &Reply) -> bool {
        let has_timed_out = errors::is_unavailable(error) && now >= part.since + TIMED_OUT_AFTER;
        if !has_timed_out || !self.has_started_command() {
            return false;
        }

        if errors::is_at_rate_quota(error) {
            self.parts.progressed_at = now;
        }
        now < self.parts.progressed_at + TIMED_OUT_AFTER
    }

    /// True if a pending command has several parts, of which one has succeeded.
    fn has_started_command(&self) -> bool {
        let mut start = 0;
        self.pending.iter().any(|command| {
            let positions = start..start + command.parts as usize;
            start = positions.end;

            let mut states = self.parts.states.range(positions);
            command.parts > 1 && states.any(|state| matches!(state, State::Finished(Ok(_))))
        })
    }

    /// Fails the command that waited for a tenant whose client has ended.
    pub(super) fn on_tenant_lost(&mut self, now: Moment, error: &Reply) {
        if self.parts.unsent == 0 {
            self.prepared = Some(Err(error.clone()));
        }
        self.skips_until = Some(now + SKIP_FOR);
    }

    /// True if a turn could start a command or send a part.
    #[inline(always)]
    pub(super) fn has_work(&self) -> bool {
        !self.is_starved
            || self.skips_until.is_some()
            || self.parts.unsent > 0
            || !self.tail.is_empty()
            || self.refusal.is_some()
    }

    /// Starts to skip the rest of the pipeline, if an error is a timeout.
    pub(super) fn note_failure(&mut self, now: Moment, since: Moment, error: &Reply) {
        if errors::is_unavailable(error) && now >= since + TIMED_OUT_AFTER && !self.is_skipping(now)
        {
            self.skips_until = Some(now + SKIP_FOR);
        }
    }

    #[inline]
    pub(super) fn is_skipping(&self, now: Moment) -> bool {
        self.skips_until.is_some_and(|until| now < until)
    }
}

/// True if steps write only if their keys are in some state.
#[cold]
fn is_conditional(steps: &[u8]) -> bool {
    decoded(steps).all(|step| match step.action {
        Action::Rename(..) | Action::Publish { .. } => false,
        Action::Collection(call) => matches!(call.op.access(), Access::Read | Access::Take),
        Action::Put(_, _, When::Absent | When::Present)
        | Action::Delete
        | Action::Expire(..)
        | Action::Persist => true,
        action => step.is_conditional || !action.writes(),
    })
}

fn spans_shards(steps: &[u8], shards: Layout) -> bool {
    let mut all = decoded(steps).flat_map(|step| step.names()).map(|name| shards.shard(name));
    all.next().is_some_and(|first| all.any(|shard| shard != first))
}
