//! The model of a partition's requests: the effect that each must have, and the reply that it must
//! get.

use super::capacity::Room;
use super::partition::{Message, NEVER, Partition, Schedule, State, millis};
use super::transitions::Claims;
use crate::workload::topics::TICKS;
use engine::level::Level;
use engine::machine::{Outcome, ScheduleTick};
use wire::Code;
use wire::message::{
    QueueChange, QueueConfigure, QueueRequest, QueueSchedule, QueueSendKeyed, QueueSettle,
};
use wire::queues::{
    Action, Draft, Event, MessageState, Policy, PolicyAction, Receipt, Row, SendStatus, Settlement,
    SubQueue, Unique,
};

/// The time for which a reader's offset is remembered beyond the retention period, in milliseconds.
const POSITION_SLACK_MS: u32 = 1_000;
const DONE: Outcome = Outcome::Done { token: 0 };

/// A message being sent, with the routing key that selects its partition.
struct Routed<'a> {
    draft: Draft<'a>,
    /// The routing key. `None` if this message belongs to a `QueueSendKeyed` batch whose earlier
    /// attempt routed each message by its own deduplication id. Unless it is a duplicate, the
    /// message is then answered with `SendStatus::Moved`, so that the client routes it as before.
    key: Option<&'a [u8]>,
}

impl Routed<'_> {
    fn each(drafts: &[u8]) -> Vec<Routed<'_>> {
        Draft::each(drafts)
            .flatten()
            .map(|draft| Routed { draft, key: Some(draft.key()) })
            .collect()
    }
}

impl Partition {
    /// The error with which a request must be refused, if any.
    pub fn refusal(&self, request: &QueueRequest<'_>) -> Option<Code> {
        match request {
            QueueRequest::QueueSend(it) => self.send_refusal(it.version, &Routed::each(it.drafts)),
            QueueRequest::QueueSendKeyed(it) => self.send_refusal(it.version, &self.keyed(it)),
            QueueRequest::QueueAck(it) => self.in_flight(it.id, it.delivery).err(),
            QueueRequest::QueueReceive(it) if it.wait_ms == 0 && !self.serves(it) => {
                Some(Code::QueueEmpty)
            }
            QueueRequest::QueueConfigure(it)
                if it.how == PolicyAction::Set && it.version != self.version =>
            {
                Some(Code::TopicChanged)
            }
            QueueRequest::QueueConfigure(it)
                if it.how == PolicyAction::Set && self.version == 0 =>
            {
                self.room.is_short().then_some(Code::StateFull)
            }
            QueueRequest::QueueConfigure(it) if it.how == PolicyAction::Delete => {
                (!self.is_empty() && !self.is_newer_than(it.version)).then_some(Code::TopicInUse)
            }
            QueueRequest::QueueConfigure(it) if it.how == PolicyAction::Adopt => {
                let exists = self.version > 0 || self.is_held;
                (exists && self.version < it.version).then_some(Code::Busy)
            }
            QueueRequest::QueueSchedule(it) if it.when.is_empty() => {
                self.schedule.is_none().then_some(Code::ScheduleUnknown)
            }
            QueueRequest::QueueSchedule(_) if self.schedule.is_none() => self.room.refuses_rows(),
            QueueRequest::QueueMark(_) if self.version == 0 => Some(Code::TopicUnknown),
            QueueRequest::QueueMark(_) if !self.has_position() => self.room.refuses_rows(),
            QueueRequest::QueueChange(it)
                if it.action == Action::Delay
                    && self.exists()
                    && (it.amount > 0 || it.states & MessageState::Ready.bit() > 0) =>
            {
                self.room.refuses_rows()
            }
            _ => None,
        }
    }

    /// True if a `QueueConfigure` may be refused with `code` because of the state of the topic's
    /// other partitions. This partition's model cannot see them, so it allows both that refusal and
    /// success. If the request succeeds wrongly, `check_topics` catches the resulting
    /// inconsistency.
    pub fn may_refuse(&self, request: &QueueRequest<'_>, code: Code) -> bool {
        let QueueRequest::QueueConfigure(it) = request else {
            return self.may_refuse_send(request, code);
        };
        let partitions = self.policy.partitions;
        match it.how {
            PolicyAction::Set => {
                matches!(code, Code::Busy | Code::StateFull)
                    && Policy::only(it.policy).is_ok_and(|it| it.partitions > partitions)
            }
            PolicyAction::Delete => partitions > 1 && matches!(code, Code::Busy | Code::TopicInUse),
            PolicyAction::Open | PolicyAction::Adopt => false,
        }
    }

    /// True if `version` belongs to an earlier topic of the same name, which was deleted before the
    /// current topic was created.
    fn is_newer_than(&self, version: u64) -> bool {
        0 < version && version < self.incarnation
    }

    /// Executes a request that was not refused. Returns its outcome, or `None` for a receive.
    /// `made` is the token, such as a message id, that applying the log entry created.
    pub fn request(
        &mut self,
        request: &QueueRequest<'_>,
        made: u64,
        claims: &mut Claims<'_>,
    ) -> Result<Option<Outcome>, String> {
        Ok(Some(match request {
            QueueRequest::QueueSend(it) => {
                Outcome::Receipts(self.send(&Routed::each(it.drafts), claims)?[..].into())
            }
            QueueRequest::QueueSendKeyed(it) => {
                Outcome::Receipts(self.send(&self.keyed(it), claims)?[..].into())
            }
            QueueRequest::QueueSettle(it) => {
                Outcome::Receipts(self.end_deliveries(it, claims)?[..].into())
            }
            QueueRequest::QueueChange(it) => {
                Outcome::Receipts([self.change(it, claims)?][..].into())
            }
            QueueRequest::QueueAck(it) => {
                self.ack(self.find(it.id).expect("it was not refused"), claims).map(|()| DONE)?
            }
            QueueRequest::QueueConfigure(it) => self.configure(it, made)?,
            QueueRequest::QueueSchedule(it) => self.set_schedule(it, made),
            QueueRequest::QueueMark(it) => {
                self.position = (it.id, self.now + millis(self.policy.retain_ms));
                DONE
            }
            _ => return Ok(None),
        }))
    }

    /// False for a plain queue that has no messages and no waiting consumers. A `QueueChange` on
    /// such a queue does nothing, so it needs no capacity.
    fn exists(&self) -> bool {
        let is_awaited = self.waiters.iter().any(|((_, ask), _)| ask.side == SubQueue::Live);
        self.version > 0 || self.is_held || is_awaited || self.room.has_rows()
    }

    fn has_position(&self) -> bool {
        self.position.0 > 0 && self.now < self.position.1 + millis(POSITION_SLACK_MS)
    }

    /// The error if the namespace's quota, the policy or the shard has no room for `drafts` in a
    /// topic without subscriptions.
    fn limit_or_quota_met(&self, drafts: &[Draft<'_>], room: Room) -> Option<Code> {
        self.exceeds_quota(drafts).then_some(Code::NamespaceFull).or(self.limit_met(drafts, room))
    }

    pub fn limit_met(&self, drafts: &[Draft<'_>], room: Room) -> Option<Code> {
        let bytes: u64 = drafts.iter().map(|it| it.body(0).bytes() as u64).sum();
        let has: u64 = self.messages.iter().map(|it| it.body.len() as u64).sum();
        let count = (self.on(SubQueue::Live).count() + drafts.len()) as u64;
        match () {
            () if drafts.is_empty() => None,

            () if count > self.messages_max() || has + bytes > self.policy.bytes_max => {
                Some(Code::QueueFull)
            }
            () => room.refuses(bytes),
        }
    }

    fn keyed<'a>(&self, send: &QueueSendKeyed<'a>) -> Vec<Routed<'a>> {
        let mut all = Routed::each(send.drafts);
        for it in &mut all {
            if it.draft.group.is_empty() && it.draft.dedup.starts_with(send.prefix) {
                it.key = Some(send.key).filter(|key| !self.seen.contains_key(*key));
            }
        }
        all
    }

    fn send_refusal(&self, version: u64, all: &[Routed<'_>]) -> Option<Code> {
        if version > self.version || self.is_newer_than(version) {
            return Some(Code::TopicBehind);
        }
        let with = |status| all.iter().filter(move |it| self.send_status(it).0 == status);
        let drafts: Vec<_> = with(SendStatus::Queued).map(|it| it.draft).collect();
        if drafts.is_empty() {
            let remembers = with(SendStatus::Coalesced).any(|it| !it.draft.dedup.is_empty());
            return self.room.refuses_rows().filter(|_| remembers && self.level >= Level::GATEWAYS);
        }
        if self.is_held {
            return Some(Code::Busy);
        }
        if self.fans_out() {
            return self.error_if_full(&drafts);
        }
        self.limit_or_quota_met(&drafts, self.room).map(|code| self.when_full(code))
    }

    /// The id of a group's last message, if that was never delivered.
    pub fn undelivered(&self, group: &[u8]) -> Option<u64> {
        let last = self.of_group(group).find(|it| it.id == self.groups[group].last);
        last.filter(|it| it.delivery == 0 && it.id > self.groups[group].dead_up_to).map(|it| it.id)
    }

    /// Returns the status that sending a message must report, and the id of any existing message
    /// that it duplicates or conflicts with.
    fn send_status(&self, Routed { draft, key }: &Routed<'_>) -> (SendStatus, Option<u64>) {
        let queued = if self.fans_out() {
            self.conflict_in_all(draft)
        } else {
            self.undelivered(draft.group)
        };
        match (self.seen.get(draft.dedup), draft.unique) {
            (Some((id, ..)), _) => (SendStatus::Duplicate, Some(*id)),
            _ if key.is_none_or(|key| self.has_moved(key)) => (SendStatus::Moved, None),
            (_, Unique::No) => (SendStatus::Queued, None),
            (_, Unique::Refuse) if queued.is_some() => (SendStatus::Refused, queued),
            (_, Unique::Coalesce) if queued.is_some() => (SendStatus::Coalesced, queued),
            _ => (SendStatus::Queued, queued),
        }
    }

    fn send(
        &mut self,
        all: &[Routed<'_>],
        claims: &mut Claims<'_>,
    ) -> Result<Vec<Receipt>, String> {
        let each = all.iter().map(|it| {
            let (status, met) = self.send_status(it);
            let told = self.fan.told.pop_front().unwrap_or(0);
            let id = if status == SendStatus::Queued {
                self.publish(&it.draft, told, claims)?
            } else {
                met.unwrap_or(0)
            };
            let is_remembered = status == SendStatus::Queued
                || (status == SendStatus::Coalesced && self.level >= Level::GATEWAYS);
            if let Some(key) = it.key.filter(|_| is_remembered && !it.draft.dedup.is_empty()) {
                let until = self.now + millis(self.policy.dedup_ms);
                self.seen.insert(it.draft.dedup.into(), (id, key.into(), until));
            }
            if status == SendStatus::Queued && met.is_some() {
                let replaced = claims.take(Event::Removed, met)?;
                self.messages.retain(|it| it.id != replaced.id);
            }
            Ok(Receipt { id, number: status.number().into() })
        });
        each.collect()
    }

    /// Appends a message to this partition alone. `first` is the id in its body, if that is not the
    /// message's own.
    pub fn push(
        &mut self,
        draft: &Draft<'_>,
        first: Option<u64>,
        claims: &mut Claims<'_>,
    ) -> Result<u64, String> {
        let (id, entered_at) = (claims.take(Event::Pushed, None)?.id, self.now);
        let ttl_ms = [draft.ttl_ms, self.policy.ttl_ms].into_iter().find(|ms| *ms > 0);
        self.append(Message {
            id,
            sub_queue: SubQueue::Live,
            state: self.after(draft.delay_ms),
            priority: draft.priority,
            entered_at,
            expires: ttl_ms.map_or(NEVER, |ms| entered_at + millis(draft.delay_ms + ms)),
            delivery: 0,
            failures: 0,
            is_suspect: false,
            has_expired: false,
            is_detached: false,
            group: draft.group.into(),
            tag: draft.tag.into(),
            body: draft.body(first.unwrap_or(id)).to_bytes().into(),
        })?;
        if let Some(group) = self.groups.get_mut(draft.group) {
            (group.last, group.weight, group.is_unique) =
                (id, draft.weight, draft.unique != Unique::No);
            group.in_flight_max = if group.is_unique { 1 } else { self.policy.group_flights };
        }
        Ok(id)
    }

    /// Returns the position of message `id` in `messages`, provided that the given delivery of it
    /// is still in flight.
    pub fn in_flight(&self, id: u64, delivery: u32) -> Result<usize, Code> {
        let at = self.find(id).filter(|at| self.messages[*at].sub_queue != SubQueue::Kept);
        let at = at.ok_or(Code::MessageUnknown)?;
        let it = &self.messages[at];
        if it.is_in_flight() && it.delivery == delivery { Ok(at) } else { Err(Code::StaleDelivery) }
    }

    fn end_deliveries(
        &mut self,
        request: &QueueSettle<'_>,
        claims: &mut Claims<'_>,
    ) -> Result<Vec<Receipt>, String> {
        let each = Receipt::each(request.receipts).flatten().map(|Receipt { id, number }| {
            let refused = match self.in_flight(id, number) {
                Ok(at) => self.end_delivery(at, request, claims)?,
                Err(code) => Some(code),
            };
            Ok(Receipt { id, number: refused.map_or(0, |code| code.number().into()) })
        });
        each.collect()
    }

    fn end_delivery(
        &mut self,
        at: usize,
        request: &QueueSettle<'_>,
        claims: &mut Claims<'_>,
    ) -> Result<Option<Code>, String> {
        let it = &mut self.messages[at];
        let State::InFlight { session, until, .. } = &mut it.state else {
            unreachable!("it is in flight")
        };
        let policy = if it.sub_queue == SubQueue::Live { &self.policy } else { &Policy::PLAIN };
        let (event, delay_ms) = match request.how {
            _ if *session != request.call.session => return Ok(Some(Code::NotConsumer)),
            Settlement::Ack => return self.ack(at, claims).map(|()| None),
            Settlement::Extend => {
                *until = self.now + millis(request.time_ms);
                return claims.take(Event::Extended, Some(it.id)).map(|_| None);
            }
            Settlement::Reject if it.sub_queue == SubQueue::Dead => {
                return Ok(Some(Code::BadMessage));
            }
            Settlement::Reject => (Event::Rejected, 0),
            Settlement::GiveBack => (Event::GivenBack, 0),
            Settlement::Nack => (Event::Nacked, request.time_ms),
            Settlement::Backoff => (Event::Nacked, policy.backoff_after(it.failures + 1)),
        };
        claims.take(event, Some(it.id))?;
        self.fail(at, event, delay_ms, claims).map(|()| None)
    }

    fn ack(&mut self, at: usize, claims: &mut Claims<'_>) -> Result<(), String> {
        let acked = claims.take(Event::Acked, Some(self.messages[at].id))?;
        if self.messages[at].sub_queue == SubQueue::Live {
            self.count_for_breaker(false);
            if self.policy.retain_ms > 0 {
                return self.move_to(at, SubQueue::Kept, acked.other);
            }
        }
        self.messages.remove(at);
        Ok(())
    }

    fn change(
        &mut self,
        change: &QueueChange<'_>,
        claims: &mut Claims<'_>,
    ) -> Result<Receipt, String> {
        let meant = self.on(change.side).filter(|it| {
            let is_free = change.action == Action::Remove || !it.is_in_flight();
            is_free
                && it.stage().0.bit() & change.states > 0
                && it.matches(change.group, change.tag)
        });
        let ids: Vec<u64> = meant.map(|it| it.id).take(change.most as usize).collect();
        let last = ids.get(change.most as usize - 1);
        let next = last.and_then(|last| self.on(change.side).find(|it| it.id > *last));
        let receipt = Receipt { id: next.map_or(0, |it| it.id), number: ids.len() as u32 };
        let event = match change.action {
            Action::Remove => Event::Removed,
            Action::Redrive => Event::Redriven,
            Action::Delay | Action::Prioritize => Event::Changed,
        };
        for id in ids {
            let (at, claim) =
                (self.find(id).expect("it was chosen"), claims.take(event, Some(id))?);
            match change.action {
                Action::Remove => drop(self.messages.remove(at)),
                Action::Redrive => self.move_to(at, SubQueue::Live, claim.other)?,
                Action::Delay => self.reschedule(at, change.amount),
                Action::Prioritize => self.messages[at].priority = change.amount as u8,
            }
        }
        Ok(receipt)
    }

    /// Gives a message a new delay. Its remaining TTL starts to count down when that delay ends.
    fn reschedule(&mut self, at: usize, delay_ms: u32) {
        let it = &mut self.messages[at];
        if it.expires != NEVER {
            let left = it.expires.saturating_sub(it.stage().1.unwrap_or(0).max(self.now));
            it.expires = self.now + millis(delay_ms) + left;
        }
        self.requeue(at, delay_ms);
    }

    fn configure(&mut self, it: &QueueConfigure<'_>, made: u64) -> Result<Outcome, String> {
        match it.how {
            PolicyAction::Delete if self.is_newer_than(it.version) => return Ok(DONE),
            PolicyAction::Delete => self.end_topic(),
            PolicyAction::Set => {
                hold!(made > self.version, "a version does not rise");
                let incarnation = if self.version == 0 { made } else { self.incarnation };
                let policy = Policy::only(it.policy).expect("a client wrote it");
                self.take_policy(incarnation, made, policy);
            }
            // These requests change nothing, because partitions other than 0 get their policy only
            // through control messages.
            PolicyAction::Open | PolicyAction::Adopt => {}
        }
        Ok(Outcome::Done { token: self.version })
    }

    fn set_schedule(&mut self, it: &QueueSchedule<'_>, number: u64) -> Outcome {
        let next_ms =
            self.schedule.take().filter(|was| was.when == it.when).map_or(0, |was| was.next_ms);
        let schedule = Schedule {
            number,
            when: it.when.into(),
            next_ms,
            priority: it.priority,
            payload: it.payload.into(),
        };
        self.schedule = (!it.when.is_empty()).then_some(schedule);
        DONE
    }

    /// Applies a tick of a schedule, as proposed by the leader. Each tick pushes at most one
    /// message.
    pub fn fire(
        &mut self,
        tick: ScheduleTick,
        may_miss_ticks: bool,
        claims: &mut Claims<'_>,
    ) -> Result<(), String> {
        let is_next = |it: &&mut Schedule| (it.number, it.next_ms) == (tick.schedule, tick.tick_ms);
        let Some(it) = self.schedule.as_mut().filter(is_next) else { return Ok(()) };
        let ticks = TICKS.iter().find(|(when, ..)| when.as_bytes() == it.when);
        let (period_ms, later_ms) = ticks.expect("a client wrote it").2;
        hold!(
            tick.next_ms > it.next_ms && tick.next_ms % period_ms == later_ms,
            "{tick:?} names no next tick"
        );
        let skips = it.next_ms > 0 && tick.next_ms > it.next_ms + period_ms;
        hold!(!skips || may_miss_ticks || it.when.starts_with(b"@"), "{tick:?} leaves a tick out");
        it.next_ms = tick.next_ms;
        let draft = Draft { priority: it.priority, ..Draft::of(&[]) };
        let draft = Draft { payload: &it.payload.clone(), ..draft };
        let has_room = match self.fans_out() {
            true => {
                self.error_if_full(&[draft]).is_none()
                    && (!self.fan.is_crowded || self.has_copies(claims))
            }
            false => self.limit_or_quota_met(&[draft], self.room.of_tick()).is_none(),
        };
        if tick.pushes && has_room {
            self.publish(&draft, 0, claims)?;
        }
        Ok(())
    }
}
