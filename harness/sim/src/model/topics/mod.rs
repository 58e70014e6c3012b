//! The reference model of a shard's topics, which checks the guarantees of docs/guide/queues.md.
//! For each committed entry:
//!
//! 1. A *shadow* state machine applies the entry, and reports each message's transitions, such as a
//!    delivery or an ack. The shadow is the production `Machine`, run without snapshots or a disk.
//! 2. The model replays those transitions on its own message lists, and checks that each is legal.
//! 3. The model checks that no transition is overdue, and that it has the same messages as the
//!    shadow.
//!
//! Replicas and replies ([`replies`]) are then compared with the shadow.

mod backfill;
pub(crate) mod capacity;
pub(crate) mod control;
pub(crate) mod delivery_order;
pub(crate) mod partition;
pub(crate) mod replies;
mod reports;
pub(crate) mod requests;
mod splits;
mod subscriptions;
pub(crate) mod transitions;

use super::{Id, Model};
use crate::workload::topics::{Place, READER, is_topic_workload};
use backfill::Copied;
use capacity::Room;
use control::Control;
use engine::entry::{Entry, EntryHeader, kind};
use engine::ids::{Index, SessionId};
use engine::machine::{Applied, Machine, MachineConfig, Outcome, ScheduleTick, View, Wake};
use partition::{Partition, Receive, Schedule, State, millis};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;
use subscriptions::is_temporary;
use transitions::{Claims, is_asked_for};
use wire::layout::Range;
use wire::message::{
    CacheRequest, QueueConfigure, QueuePeek, QueueReceive, QueueRequest, QueueRows, QueueShow,
    QueueSubscribe,
};
use wire::queues::{
    Event, MessageState, Policy, QueueReport, QueueState, Quota, Receipt, Row, SubQueue, Transition,
};
use wire::{Code, Request, batch};

/// The reports on a partition are compared after one in this many log entries.
const REPORTS_EVERY: u64 = 4;

/// The topic model of one shard.
pub struct TopicModel {
    pub shadow: Machine,
    pub config: MachineConfig,
    /// The range of names that the shard owns.
    range: Range,
    /// The pages of message bodies that the shadow uses, each with the index of the log entry that
    /// sealed it.
    pub pages: BTreeMap<u64, Index>,
    /// The cases that this run has reached, recorded to measure coverage.
    pub cells: BTreeSet<(&'static str, String)>,
    pub(crate) partitions: BTreeMap<Place, Partition>,
    /// The outcome of each call, by session and sequence number.
    pub(crate) outcomes: BTreeMap<(Id, u64), Applied>,
    /// The waiting calls that were woken by timers which fired at the current log entry.
    wakes: Vec<Wake>,
    /// The deadline of each session that was alive before the current log entry.
    deadlines: BTreeMap<Id, u64>,
    /// Maps the id of every message created so far to the index of the log entry that created it,
    /// and to its body.
    pub(crate) bodies: BTreeMap<u64, (Index, Rc<[u8]>)>,
    /// The bodies of the messages that subscriptions had when they ended in the current log entry.
    ended_bodies: Vec<Rc<[u8]>>,
    /// The possible bodies of each dead letter that a subscription made and delivered in the entry
    /// in which it ended.
    pub(crate) last_dead_letters: BTreeMap<u64, Vec<Rc<[u8]>>>,
    /// True if a wall clock jumps in this run, so a cron schedule may miss a tick. Without a jump,
    /// no run lasts long enough to miss one.
    pub may_miss_ticks: bool,
    /// True if the run's topics have subscriptions.
    pub has_subscriptions: bool,
    /// The shadow's result for the current log entry.
    pub applied: Applied,
    /// The waiting calls that the current log entry has ended in the shadow.
    pub woken: Vec<Wake>,
    /// The highest token that the shadow had issued before the request of the current log entry.
    pub mark_before_request: u64,
}

/// A log entry that the shadow state machine (`TopicModel::shadow`) has applied.
struct Step<'a> {
    /// The requests of a topic client's call, each with its partition. Empty for a duplicate call.
    writes: Vec<(Place, QueueRequest<'a>)>,
    /// A call that changes or awaits a subscription.
    subscribe: Option<QueueSubscribe<'a>>,
    /// The control messages that partitions received.
    orders: Vec<(Place, Control)>,
    tick: Option<ScheduleTick>,
    /// The copies that the request has made for backfills.
    copies: Vec<Copied>,
    /// True for a `BACKFILL` entry.
    filters_copies: bool,
    may_miss_ticks: bool,
    applied: Applied,
    /// The token, such as a message id, that applying the log entry created.
    made: u64,
}

/// The partitions of all shards.
pub(crate) fn partitions(models: &[Model]) -> impl Iterator<Item = &Partition> {
    models.iter().flat_map(|model| model.topics.partitions.values())
}

impl TopicModel {
    pub fn new(config: MachineConfig, range: Range) -> TopicModel {
        let (pages, cells, partitions, outcomes, wakes, deadlines, bodies) = Default::default();
        TopicModel {
            shadow: Machine::new(config),
            config,
            range,
            pages,
            cells,
            partitions,
            outcomes,
            wakes,
            deadlines,
            bodies,
            ended_bodies: Vec::new(),
            last_dead_letters: BTreeMap::new(),
            may_miss_ticks: false,
            has_subscriptions: false,
            applied: Applied::Nothing,
            woken: Vec::new(),
            mark_before_request: 0,
        }
    }

    /// Counts the live messages whose state is `stage`, over all partitions.
    pub fn count(&self, stage: MessageState) -> usize {
        let ended =
            if self.has_subscriptions { self.shadow.ended_messages()[stage as usize] } else { 0 };
        (ended + self.partitions.values().map(|it| it.count(stage)).sum::<u64>()) as usize
    }

    pub fn is_empty(&self) -> bool {
        let is_idle = self.shadow.topics_due().is_none() && !self.shadow.has_outbox_messages();
        is_idle && self.partitions.values().all(|it| it.is_empty() && !it.is_held)
    }

    /// Starts to apply a log entry, which `step` then finishes. Fires the due timers of `shadow`,
    /// and records each partition's capacity as it is before the entry's request. `sessions` lists
    /// the sessions that were alive before the entry.
    pub fn begin(&mut self, entry: &Entry<'_>, sessions: impl Iterator<Item = Id>) {
        let paused = super::outages::pause_in(entry, self.shadow.level().0);
        let clock = self.shadow.clock().0;
        self.partitions.values_mut().for_each(|it| it.count_pause(clock, paused));

        let extended = |at: u64| if at > clock { at + paused } else { at };
        let deadline =
            |id| self.shadow.session_deadline(SessionId(id)).map_or(0, |at| extended(at.0));
        self.deadlines = sessions.map(|id| (id, deadline(id))).collect();
        self.woken.clear();
        self.shadow.set_index(entry.header.index.0);
        self.shadow.take_backfill_copies();
        self.shadow.apply_due(entry.header.time, entry.header.kind, entry.payload, &mut self.wakes);
        self.mark_before_request = self.shadow.mark();
        if let Some(request) = self.own_request(entry) {
            for (place, _) in writes(request) {
                self.partitions.entry(place).or_insert_with(|| Partition::new(place));
            }
        }
        if self.has_subscriptions {
            self.note_crowding(entry);
        }
        for (place, it) in &mut self.partitions {
            (it.room, it.level) = (Room::of(&self.shadow, &place.name()), self.shadow.level());
            // Read the partition's transitions first: this entry may delete the topic, which
            // discards them.
            if matches!(entry.header.kind, QueueConfigure::KIND | kind::OUTBOX_DELIVER) {
                read_transitions(&self.shadow, it);
            }
        }
    }

    /// Applies and checks the part of a log entry that [`TopicModel::begin`] did not apply.
    pub fn step(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        if !matches!(entry.header.kind, kind::SPLIT | kind::OUTAGE) {
            return self.check(entry);
        }
        // Timers that fired at this entry may have changed the states of messages. Check those
        // changes first, as if this were a `NOOP` entry with the same timestamp: a `SPLIT` freezes
        // `shadow`, which then cannot report them, and an `OUTAGE` postpones only the deadlines
        // that have not passed.
        let header = EntryHeader { kind: kind::NOOP, ..entry.header };
        self.check(&Entry { header, payload: &[], ..*entry })?;
        if entry.header.kind == kind::OUTAGE {
            return self.check(entry);
        }
        self.shadow.apply_rest(kind::SPLIT, entry.payload, &mut self.wakes);
        Ok(())
    }

    fn check(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        self.add_copies_of_timers()?;

        let (header, mut wakes) = (entry.header, take(&mut self.wakes));
        let downtime = self.shadow.downtime();
        let applied = self.shadow.apply_rest(header.kind, entry.payload, &mut wakes);
        self.applied = applied.clone();
        self.woken.extend_from_slice(&wakes);

        let mut ended = take(&mut self.deadlines);
        ended.retain(|id, _| self.shadow.session_deadline(SessionId(*id)).is_none());
        let ended = &ended;
        if header.kind == kind::OUTAGE {
            let outage = (self.shadow.downtime() - downtime).as_nanos() as u64;
            self.partitions.values_mut().for_each(|it| it.count_outage(outage));
        }
        self.note_pages(header.index);
        let mut step = self.read(entry, applied);
        step.copies = self.take_copies()?;
        let served = &self.serve(&step, wakes)?;
        let gone = self.observe_subscriptions(&mut step, header.kind, ended)?;
        self.share_quota();
        let (mut is_refused, mut all) = (false, BTreeMap::new());
        for (place, it) in &mut self.partitions {
            it.now = self.shadow.clock().0;
            read_transitions(&self.shadow, it);
            let rows = take(&mut it.transitions);
            let rows = if gone.contains(place) { &[][..] } else { &rows };
            all.insert(*place, Vec::from_iter(Transition::each(rows).flatten()));
        }
        let claims = Claims { rest: &[], served, ended };
        for place in all.keys().map(|it| it.topic()).collect::<BTreeSet<_>>() {
            is_refused |= self.check_partition(&step, place, &all, claims)?;
        }
        for (place, rest) in all.iter().filter(|(place, _)| !gone.contains(place)) {
            self.compare_partition(&step, *place, rest, header.index)
                .map_err(|why| format!("{}: {why}", place.name().escape_ascii()))?;
        }
        self.note_last_dead_letters(served);
        hold!(
            step.writes.is_empty() || is_refused == step.refused().is_some(),
            "a call is refused without a reason: {:?}",
            step.refused()
        );
        Ok(())
    }

    /// Notes the deliveries that no transition explains, because an ended subscription reports
    /// none. When its owner's session ends, one log entry may do all of this:
    ///
    /// 1. The owner's deliveries fail, and one becomes a dead letter under a new id.
    /// 2. Another consumer, which waits for dead letters, receives it.
    /// 3. The subscription ends.
    fn note_last_dead_letters(&mut self, served: &[(Receive, Vec<Receipt>)]) {
        let ended_bodies = take(&mut self.ended_bodies);
        let dead = served.iter().filter(|((_, ask), _)| ask.side == SubQueue::Dead);
        for Receipt { id, .. } in dead.flat_map(|(_, receipts)| receipts) {
            if !self.bodies.contains_key(id) {
                self.last_dead_letters.insert(*id, ended_bodies.clone());
            }
        }
    }

    /// Compares a partition with the shadow's, after a log entry that caused the transitions in
    /// `rest`.
    fn compare_partition(
        &mut self,
        step: &Step<'_>,
        place: Place,
        rest: &[Transition],
        index: Index,
    ) -> Result<(), String> {
        let (name, topic) = (place.name(), self.partitions.get(&place.topic()).map(|it| it.policy));
        let it = self.partitions.get_mut(&place).expect("it was checked");
        if let Some(Policy { partitions, settled, dedup_ms, .. }) =
            topic.filter(|_| it.subscriber.is_some())
        {
            it.policy = Policy { partitions, settled, dedup_ms, ..it.policy };
        }
        let (_, standing) = show(&self.shadow, &name, QueueReport::Standing, 0);
        it.compare(&QueueState::only(&standing).map_err(|e| e.to_string())?)?;
        let is_held = self.shadow.is_queue_held(&name);
        // The model does not know whether a subscription that ended in this entry did so before the
        // partition voted.
        if take(&mut it.fan.has_lost_messages) {
            it.is_held = is_held;
        }
        hold!(is_held == it.is_held, "it is held: {is_held}");
        if rest.is_empty() && it.backfill().is_none() {
            return Ok(());
        }
        compare_labels(&self.shadow, it)?;
        if index.0.is_multiple_of(REPORTS_EVERY) {
            reports::compare_reports(&self.shadow, it)?;
        }
        let row = place.subscription().map_or("a message", |_| "a subscription's message");
        self.cells.extend(rest.iter().map(|claim| (row, format!("{:?}", claim.event))));
        self.cells.insert(("a partition's halt", format!("{:?}", it.halt())));
        let has_ticked = |it: &&Schedule| {
            step.tick.is_some_and(|tick| tick.pushes && tick.schedule == it.number)
        };
        if let Some(schedule) = it.schedule.as_ref().filter(has_ticked) {
            let what = if schedule.when.starts_with(b"@") { "ticks" } else { "ticks by cron" };
            self.cells.insert(("a topic", what.into()));
        }
        self.cells
            .extend((it.policy.settled > 1).then(|| ("a topic", "has grown and settled".into())));
        for message in &it.messages {
            self.bodies.entry(message.id).or_insert_with(|| (index, message.body.clone()));
        }
        Ok(())
    }

    /// Decodes the request in a log entry. Returns `None` unless it is for a topic partition of
    /// this shard.
    fn own_request<'a>(&self, entry: &Entry<'a>) -> Option<Request<'a>> {
        let request = Request::decode(entry.header.kind, entry.payload).ok();
        request.filter(|it| {
            is_topic_workload(it) && it.name().is_some_and(|it| self.range.contains(it))
        })
    }

    fn note_pages(&mut self, index: Index) {
        if !take(self.shadow.page_updates()).is_empty() {
            let sealed = |page| (page, self.pages.get(&page).copied().unwrap_or(index));
            self.pages = self.shadow.pages().map(sealed).collect();
        }
    }

    /// Sets each partition's quota to the namespace's message quota, minus the messages of the
    /// shard's other partitions and their subscriptions. The message counts come from the shadow,
    /// and `Partition::compare` checks them afterwards.
    fn share_quota(&mut self) {
        let shown = |place: &Place, shown| show(&self.shadow, &place.name(), shown, 0).1;
        let Some(any) = self.partitions.keys().next() else { return };
        let quota =
            Quota::only(&shown(any, QueueReport::Quota)).expect("a machine wrote it").messages_max;
        let count = |it: QueueState<'_>| it.ready + it.in_flight + it.delayed + it.dead + it.kept;
        let mut used = BTreeMap::<Place, u64>::new();
        for place in self.partitions.keys().filter(|_| quota < u64::MAX) {
            if !is_temporary(&self.shadow, *place) {
                let standing = shown(place, QueueReport::Standing);
                *used.entry(place.topic()).or_default() +=
                    QueueState::only(&standing).map_or(0, count);
            }
        }

        let all: u64 = used.values().sum();
        for (place, it) in &mut self.partitions {
            let others = used.get(place).map_or(0, |own| all - own);
            it.quota = quota.saturating_sub(others);
        }
    }

    fn read<'a>(&mut self, entry: &Entry<'a>, applied: Applied) -> Step<'a> {
        let tick = ScheduleTick::decode(entry.payload)
            .filter(|_| entry.header.kind == kind::SCHEDULE_FIRE);
        let made = if let Applied::Done(Outcome::Done { token: token @ 1.. }) = applied {
            token
        } else {
            self.shadow.mark()
        };
        let orders = self.shadow.drain_accepted().filter_map(|it| Control::read(&it.bytes));
        let (orders, forwarded): (Vec<_>, Vec<_>) =
            orders.partition(|(place, _)| self.range.contains(&place.name()));
        self.cells.extend(forwarded.first().map(|_| ("mail", "forwarded".into())));
        for &(place, order) in &orders {
            let it = self.partitions.entry(place).or_insert_with(|| Partition {
                room: Room::of(&self.shadow, &place.name()),
                ..Partition::new(place)
            });
            if matches!(order, Control::Release) && it.version > 0 {
                self.cells.insert(("a topic", "is deleted with several partitions".into()));
            }
        }
        let may_miss_ticks = self.may_miss_ticks;
        let mut step = Step {
            writes: Vec::new(),
            subscribe: None,
            orders,
            tick,
            copies: Vec::new(),
            filters_copies: entry.header.kind == kind::BACKFILL,
            may_miss_ticks,
            applied,
            made,
        };
        let Some((request, call)) = self.own_request(entry).and_then(|it| Some((it, it.call()?)))
        else {
            return step;
        };
        let by = (call.session, call.sequence);
        match step.refused() {
            _ if self.outcomes.contains_key(&by) => return step,
            Some(Code::SessionUnknown | Code::SequenceStale) => return step,
            // Do not store `Busy` in `outcomes`: the call had no effect, and its retry will be
            // executed.
            Some(Code::Busy) if entry.header.kind == QueueConfigure::KIND => {}
            Some(Code::Busy) => drop(self.cells.insert(("a topic", "pushes back".into()))),
            _ => drop(self.outcomes.insert(by, step.applied.clone())),
        }
        match request {
            Request::Queue(QueueRequest::QueueSubscribe(it)) => step.subscribe = Some(it),
            _ => step.writes = writes(request),
        }
        step
    }

    /// Updates the waiting receive calls, and checks that they are served in order. Returns the
    /// calls that got deliveries.
    fn serve(
        &mut self,
        step: &Step<'_>,
        wakes: Vec<Wake>,
    ) -> Result<Vec<(Receive, Vec<Receipt>)>, String> {
        let (mut served, now) = (Vec::new(), self.shadow.clock().0);
        for Wake { session, sequence, outcome } in wakes {
            for it in self.partitions.values_mut() {
                let Some(at) =
                    it.waiters.iter().position(|((by, _), _)| *by == (session.0, sequence))
                else {
                    continue;
                };
                let ((by, ask), until) = it.waiters.remove(at);
                hold!(
                    until <= now || outcome != Outcome::refused(Code::QueueEmpty),
                    "a wait ends early"
                );
                if let Outcome::Deliveries(rows) = &outcome {
                    let mut others = it.waiters.iter().map(|((_, other), _)| other).zip(0..);
                    let passes = others.any(|(other, nth)| {
                        other.side == ask.side && (other.overflow, nth) < (ask.overflow, at)
                    });
                    hold!(!passes, "a consumer is served before its turn");
                    served.push(((by, ask), rows.iter().collect()));
                }
                self.outcomes.insert(by, Applied::Done(outcome.clone()));
            }
        }
        if let [(place, QueueRequest::QueueReceive(it))] = step.writes[..] {
            let QueueReceive {
                call,
                wait_ms,
                visibility_ms,
                most,
                side: sub_queue,
                fill,
                ahead,
                overflow,
                ..
            } = it;
            let is_at_share = self.shadow.shortage().has(engine::budget::node::Shortage::SHARE);
            let most = if is_at_share { most.min(1) } else { most };
            #[rustfmt::skip]
            let ask = QueueReceive { call, wait_ms, visibility_ms, most, side: sub_queue, fill, ahead, overflow, name: b"" };
            let receive = ((call.session, call.sequence), ask);
            match (&step.applied, self.partitions.get_mut(&place)) {
                (Applied::Waiting, Some(it)) => it.waiters.push((receive, now + millis(wait_ms))),
                (Applied::Done(Outcome::Deliveries(rows)), _) => {
                    served.push((receive, rows.iter().collect()))
                }
                _ => {}
            }
        }
        Ok(served)
    }
}

impl Step<'_> {
    fn refused(&self) -> Option<Code> {
        if let Applied::Done(Outcome::Refused { code, .. }) = self.applied {
            Some(code)
        } else {
            None
        }
    }

    /// Replays on the partition `it` the message state changes (`claims`) that the state machine
    /// reported for this log entry: first those that timers caused, then those that the entry's
    /// request caused. Returns true if the request was refused with an error that the model of this
    /// partition allows.
    fn check(&self, it: &mut Partition, claims: Claims<'_>) -> Result<bool, String> {
        let is_own = |claim: &Transition| match (claim.event, &self.applied) {
            (Event::Delivered, Applied::Done(Outcome::Deliveries(rows))) => {
                !self.writes.is_empty() && rows.iter().any(|row| row.id == claim.id)
            }
            // `Orphaned` means that the consumer's session ended while it held the message. If the
            // message was already in flight and the session's deadline has passed, a timer caused
            // this, so return false. Return true in the other two cases: this entry closed the
            // session, or the message was delivered during this same entry, so that the model does
            // not know its session yet.
            (Event::Orphaned, _) => {
                it.find(claim.id).is_none_or(|at| match it.messages[at].state {
                    State::InFlight { session, .. } => {
                        claims.ended.get(&session).is_none_or(|due| *due > it.now)
                    }
                    _ => true,
                })
            }
            (event, _) => is_asked_for(event),
        };
        let timers = claims.rest.iter().position(is_own).unwrap_or(claims.rest.len());
        if matches!(self.writes[..], [(_, QueueRequest::QueueConfigure(_))])
            || !self.orders.is_empty()
        {
            // This entry may change the partition's policy. The change itself is not among the
            // reported transitions, so it is unknown how many of the first `timers` transitions
            // came before it. Try each number on a copy of the partition, and use the highest that
            // is legal.
            let fits = (0..=timers)
                .rev()
                .find(|timers| self.follow(&mut it.clone(), claims, *timers).is_ok());
            return self.follow(it, claims, fits.unwrap_or(0));
        }
        self.follow(it, claims, timers)
    }

    fn follow(
        &self,
        it: &mut Partition,
        claims: Claims<'_>,
        timers: usize,
    ) -> Result<bool, String> {
        it.follow(&mut Claims { rest: &claims.rest[..timers], ..claims })?;
        it.end_timers()?;
        let (claims, place) = (&mut Claims { rest: &claims.rest[timers..], ..claims }, it.place);
        let writes = self.writes.iter().filter(|(to, _)| *to == place).map(|(_, write)| write);
        let refusal = writes.clone().find_map(|write| it.refusal(write));
        let orders = self.orders.iter().filter(|(to, _)| *to == place).map(|(_, order)| *order);
        if let orders @ [_, ..] = &orders.collect::<Vec<_>>()[..] {
            return apply_control(it, orders, *claims).map(|()| false);
        }
        let may_refuse = |code| writes.clone().any(|write| it.may_refuse(write, code));
        let allowed = self.refused().filter(|code| may_refuse(*code));
        let refusal =
            if it.fan.is_used && allowed.is_some() { allowed } else { refusal.or(allowed) };
        if self.refused().is_none() {
            hold!(refusal.is_none(), "a call is taken that is to be refused: {refusal:?}");
            for write in writes {
                let due = it.request(write, self.made, claims)?.map(Applied::Done);
                if let Some(due) = due.filter(|_| self.writes.len() == 1) {
                    hold!(due == self.applied, "a call comes to {:?}, not {due:?}", self.applied);
                }
                it.follow(claims)?;
            }
        }
        self.tick.map_or(Ok(()), |tick| it.fire(tick, self.may_miss_ticks, claims))?;
        it.end_entry(claims)?;
        Ok(refusal.is_some() && refusal == self.refused())
    }
}

/// Applies `orders`, the control messages that one log entry delivers from the topic's partition 0.
/// Each must be followed by the transitions in `claims` that it caused, but the state machine does
/// not report which those are. So this tries each way to divide the transitions among `orders`, and
/// succeeds if one is legal. The state machine serves waiters after each control message, so a
/// transition belongs to the earliest one that allows it.
fn apply_control(
    it: &mut Partition,
    orders: &[Control],
    mut claims: Claims<'_>,
) -> Result<(), String> {
    let (first, later) = orders.split_first().expect("there is an order");
    it.apply_control(*first)?;
    if later.is_empty() {
        return it.end_entry(&mut claims);
    }
    let mut why = String::new();
    for split in (0..=claims.rest.len()).rev() {
        let (mut tried, (now, rest)) = (it.clone(), claims.rest.split_at(split));
        let followed = tried.follow(&mut Claims { rest: now, ..claims });
        match followed.and_then(|()| apply_control(&mut tried, later, Claims { rest, ..claims })) {
            Ok(()) => {
                *it = tried;
                return Ok(());
            }
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// Extracts the queue requests from a request or batch of the topic workload, each with its target
/// partition.
fn writes(request: Request<'_>) -> Vec<(Place, QueueRequest<'_>)> {
    let all = match request {
        _ if !is_topic_workload(&request) => Vec::new(),
        Request::Cache(CacheRequest::CacheBatch(it)) => batch::read(it.writes).flatten().collect(),
        _ => vec![request],
    };
    let of_partition = |write| match write {
        Request::Queue(it) => Some((Place::of(write.name()?), it)),
        _ => None,
    };
    all.into_iter().filter_map(of_partition).collect()
}

/// Reads a partition's new transitions from the state machine.
fn read_transitions(machine: &Machine, it: &mut Partition) {
    let (cursor, rows) = show(machine, &it.place.name(), QueueReport::Transitions, it.cursor);
    it.cursor = cursor;
    it.transitions.extend(rows);
}

/// Requests a queue report from a state machine. Returns its cursor and its rows.
pub(crate) fn show(
    machine: &Machine,
    name: &[u8],
    shown: QueueReport,
    cursor: u64,
) -> (u64, Vec<u8>) {
    let mut body = Vec::new();
    QueueShow { cursor, shown, name }.encode(&mut body);
    let View::Answer { body, .. } = machine.ask(QueueShow::KIND, &body) else {
        unreachable!("any name is shown")
    };
    let answer = QueueRows::decode(&body).expect("a machine wrote it");
    (answer.cursor, answer.rows.to_vec())
}

/// Checks that each message has the same metadata in the state machine and in the model.
fn compare_labels(machine: &Machine, partition: &Partition) -> Result<(), String> {
    let (name, now) = (&partition.place.name(), machine.clock());
    let mut peek = QueuePeek {
        from: 0,
        within_ms: 0,
        most: 1,
        side: SubQueue::Kept,
        states: MessageState::ANY,
        group: b"",
        tag: b"",
        reader: READER,
        name,
    };
    let ((read, until), first) = (partition.position, machine.peek(&peek, now).0.pop());
    let unread = partition.on(SubQueue::Kept).map(|it| it.id).find(|id| *id > read);
    hold!(
        until <= now.0 || first.map(|it| it.label.id) == unread,
        "a reader does not go on behind its position"
    );
    for it in partition.messages.iter().filter(|it| it.sub_queue != SubQueue::Kept) {
        (peek.from, peek.side, peek.reader) = (it.id, it.sub_queue, b"");
        let (stage, until) = it.stage();
        let due_ms = until.map_or(0, |until| (until - now.0) / millis(1));
        let ours = (it.id, it.delivery, it.failures, it.priority, stage, due_ms);
        let label = machine.peek(&peek, now).0.pop().ok_or("a message is missing")?.label;
        let theirs = (
            label.id,
            label.delivery,
            label.failures,
            label.priority,
            label.stage,
            label.due_ms.into(),
        );
        hold!(
            ours == theirs,
            "id, delivery, failures, priority, stage and time are {theirs:?}, not {ours:?}"
        );
        hold!(
            it.sub_queue == SubQueue::Live || !label.history.is_empty(),
            "dead letter {} does not say why",
            it.id
        );
    }
    Ok(())
}
