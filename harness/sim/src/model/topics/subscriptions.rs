//! The model of subscriptions. Each partition of a subscription is a [`Partition`] with all of that
//! model's checks. This file adds:
//!
//! - which subscriptions must get a copy of a message, and when a full one refuses or drops;
//! - how requests and ended sessions must change the subscriptions of partition 0;
//! - what the other partitions must have fetched. The model observes their subscriptions, and does
//!   not predict them.

use super::backfill::{Backfill, Source};
use super::capacity::Room;
use super::control::Control;
use super::partition::Partition;
use super::transitions::Claims;
use super::{Step, TopicModel};
use crate::model::Id;
use crate::workload::topics::Place;
use engine::budget::node::Shortage;
use engine::entry::{Entry, kind};
use engine::level::Level;
use engine::machine::{Applied, Machine, Outcome, View};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::mem::take;
use wire::message::{QueueRequest, QueueRows, QueueSubscribe, SubscriptionShow};
use wire::queues::{
    Condition, Draft, Event, Header, MessageState, Policy, QueueReport, QueueState, Row, SubQueue,
    Subscription, SubscriptionAction, SubscriptionState, Transition, Unique, WhenFull,
};
use wire::{Code, Kind};

/// The number of messages that a send drops from a full subscription at least, if it has that many
/// too many.
const DROPS_MIN: usize = 8;

/// The state of a subscription's partition.
#[derive(Clone, Default)]
pub(crate) struct Subscriber {
    pub drops_oldest: bool,
    is_temporary: bool,
    filter: Vec<u8>,
    owner: Option<Id>,
    pub backfill: Option<Backfill>,
    /// The transitions of the current log entry from the first copy on, which the topic's partition
    /// has yet to explain.
    unexplained: Vec<Transition>,
}

/// The state that subscriptions add to a topic's partition.
#[derive(Clone, Default)]
pub(crate) struct Fan {
    /// True if the run has subscriptions.
    pub is_used: bool,
    lacks_default: bool,
    /// The subscriptions' partitions, while a log entry is checked.
    pub subscriptions: Vec<Partition>,
    /// True if the topic may be beyond its share of the shard's memory or disk.
    pub is_crowded: bool,
    /// The ids in the receipts of the send that is being checked.
    pub told: VecDeque<u64>,
    /// The error of the send that is being checked.
    refused: Option<Code>,
    /// The policy version with which the partition was created. It must have all older
    /// subscriptions before a send.
    pub created: u64,
    /// The version up to which the partition must have all changes, because it has accepted a send
    /// or answered a wait.
    promised: u64,
    /// For each subscription's index, its version when it last ended here, and the deletion's
    /// version if a reply revealed it.
    ended: BTreeMap<usize, (u64, Option<u64>)>,
    /// True if a subscription with messages ended in the current log entry.
    pub has_lost_messages: bool,
    /// True if a refused send has just made this subscription drop messages. That can unblock a
    /// message group, and a deferred job serves its consumer at the next log entry.
    pub has_made_room: bool,
}

impl Fan {
    pub fn end_topic(&mut self) {
        (self.lacks_default, self.promised) = (false, 0);
    }
}

impl Partition {
    /// The position in a subscription's `transitions` at which the effects of a send or of a
    /// backfill begin. `sent` has the messages that the log entry has sent to its topic.
    fn first_copy(&self, transitions: &[Transition], sent: &[Draft<'_>]) -> usize {
        let is_copy = |claim: &Transition| {
            let is_dead = |at: usize| self.messages[at].sub_queue == SubQueue::Dead;
            let is_live = self.find(claim.id).is_some_and(|at| !is_dead(at));
            claim.event == Event::Pushed
                || claim.event == Event::Delivered && is_live && self.backfill().is_some()
        };
        if let Some(at) = transitions.iter().position(is_copy) {
            return at;
        }

        // A unique message that meets a conflict leaves no copy. If the conflicting message is
        // dropped, that has therefore happened after the send.
        let drops_conflict = |claim: &Transition| {
            let is_conflict = |draft| self.kept_instead_of(draft) == Some(claim.id);
            claim.event == Event::Expired && self.drops_oldest() && sent.iter().any(is_conflict)
        };
        transitions.iter().position(drops_conflict).unwrap_or(transitions.len())
    }

    /// The id of the message for which this subscription would refuse or coalesce `draft`.
    fn kept_instead_of(&self, draft: &Draft<'_>) -> Option<u64> {
        let keeps_older = matches!(draft.unique, Unique::Refuse | Unique::Coalesce);
        self.undelivered(draft.group).filter(|_| keeps_older && self.selects(draft))
    }

    pub fn fans_out(&self) -> bool {
        self.fan.lacks_default || !self.fan.subscriptions.is_empty()
    }

    fn selects(&self, draft: &Draft<'_>) -> bool {
        let Some(it) = &self.subscriber else { return !self.fan.lacks_default };
        filter_selects(&it.filter, draft.headers)
    }

    fn retains_sends(&self) -> bool {
        self.fan.lacks_default && self.policy.retain_ms > 0
    }

    fn drops_oldest(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|it| it.drops_oldest)
    }

    /// True for a temporary subscription, which uses none of its namespace's quota.
    fn is_temporary(&self) -> bool {
        self.subscriber.as_ref().is_some_and(|it| it.is_temporary)
    }

    /// The most live messages. A temporary subscription holds at most its namespace's whole quota.
    pub fn messages_max(&self) -> u64 {
        self.policy.messages_max.min(if self.is_temporary() { self.quota } else { u64::MAX })
    }

    pub fn when_full(&self, code: Code) -> Code {
        if self.policy.when_full == WhenFull::Wait { Code::Busy } else { code }
    }

    /// Those of `drafts` of which this subscription gets a copy.
    fn copies<'a>(&self, drafts: &[Draft<'a>]) -> Vec<Draft<'a>> {
        drafts.iter().filter(|draft| self.selects(draft) || self.retains_sends()).copied().collect()
    }

    /// True if the namespace's quota has no room for all copies of `drafts`.
    pub fn exceeds_quota(&self, drafts: &[Draft<'_>]) -> bool {
        let all = [self].into_iter().chain(&self.fan.subscriptions);
        let counted = all.filter(|it| !it.is_temporary());

        let copies: usize = counted.clone().map(|it| it.copies(drafts).len()).sum();
        let stored: usize = counted.map(|it| it.messages.len()).sum();
        copies > 0 && (stored + copies) as u64 > self.quota
    }

    /// The error if the namespace or a subscription has no room for the copies of `drafts`. If
    /// several subscriptions are full, any one may decide.
    pub fn error_if_full(&self, drafts: &[Draft<'_>]) -> Option<Code> {
        if self.exceeds_quota(drafts) {
            return Some(self.when_full(Code::NamespaceFull));
        }

        let all = [self].into_iter().chain(&self.fan.subscriptions);
        let codes = all.filter(|it| !it.drops_oldest()).filter_map(|it| {
            it.limit_met(&it.copies(drafts), Room::AMPLE).map(|code| it.when_full(code))
        });
        codes.max_by_key(|code| Some(*code) == self.fan.refused)
    }

    /// True if a send may be refused for a reason that the model does not predict: the partition is
    /// still fetching its first subscriptions, or the topic is beyond its share.
    pub fn may_refuse_send(&self, request: &QueueRequest<'_>, code: Code) -> bool {
        let is_short = matches!(code, Code::QueueMemory | Code::QueueDisk | Code::Busy);
        matches!(request, QueueRequest::QueueSend(_) | QueueRequest::QueueSendKeyed(_))
            && (self.fan.is_used && self.place.1 > 0 && code == Code::Busy
                || self.fan.is_crowded && is_short)
    }

    /// A message that a unique one conflicts with, if it has a conflict in every subscription that
    /// selects it. The receipt may name any of them.
    pub fn conflict_in_all(&self, draft: &Draft<'_>) -> Option<u64> {
        let all = [self].into_iter().chain(&self.fan.subscriptions).filter(|it| it.selects(draft));
        let conflicts: Option<Vec<_>> = all.map(|it| it.undelivered(draft.group)).collect();
        conflicts?
            .into_iter()
            .max_by_key(|id| Some(id) == self.fan.told.front())
            .filter(|_| draft.unique != Unique::Replace)
    }

    /// True if the log entry has added a message to any subscription.
    pub fn has_copies(&self, claims: &Claims<'_>) -> bool {
        let others = self.fan.subscriptions.iter().flat_map(|it| &it.subscriber);
        others.flat_map(|it| &it.unexplained).chain(claims.rest).any(|it| it.event == Event::Pushed)
    }

    /// Appends a message to each subscription that selects it. Returns its id, which is `told`
    /// unless a transition has it.
    pub fn publish(
        &mut self,
        draft: &Draft<'_>,
        told: u64,
        claims: &mut Claims<'_>,
    ) -> Result<u64, String> {
        self.fan.promised = self.fan.promised.max(self.fan.created);
        if !self.fans_out() {
            return self.push(draft, None, claims);
        }
        let mut first = self.offer(draft, None, claims)?;
        if self.retains_sends() {
            let retained = Draft { priority: draft.priority, ..Draft::of(&[]) };
            let id = self.push(&retained, None, claims)?;
            let it = self.messages.last_mut().expect("it was pushed");
            (it.sub_queue, it.body, first) =
                (SubQueue::Kept, draft.body(id).to_bytes().into(), Some(id));
            it.expires = u64::MAX;
        }
        let first = first.unwrap_or(told);
        for it in &mut self.fan.subscriptions {
            let all = take(it.unexplained());
            let own = &mut Claims { rest: &all, ..*claims };
            let named = it.place.name().escape_ascii().to_string();
            it.offer(draft, Some(first), own).map_err(|why| format!("{named}: {why}"))?;
            *it.unexplained() = own.rest.to_vec();
        }
        Ok(first)
    }

    fn unexplained(&mut self) -> &mut Vec<Transition> {
        &mut self.subscriber.as_mut().expect("it is a subscription").unexplained
    }

    /// Appends a message if this subscription selects it, and resolves a conflict of unique
    /// messages.
    fn offer(
        &mut self,
        draft: &Draft<'_>,
        first: Option<u64>,
        claims: &mut Claims<'_>,
    ) -> Result<Option<u64>, String> {
        let conflict = self.undelivered(draft.group).filter(|_| draft.unique != Unique::No);
        if !self.selects(draft) || conflict.is_some() && draft.unique != Unique::Replace {
            return Ok(None);
        }

        let is_too_large = draft.body(0).bytes() as u64 > self.policy.bytes_max;
        if is_too_large && self.drops_oldest() && self.level >= Level::FULL_DROPPING {
            return Ok(None);
        }

        let id = self.push(draft, first, claims)?;
        if conflict.is_some() {
            let replaced = claims.take(Event::Removed, conflict)?;
            self.messages.retain(|it| it.id != replaced.id);
        }
        Ok(Some(id))
    }

    fn has_excess(&self) -> bool {
        let waiting = self.count(MessageState::Ready) + self.count(MessageState::Delayed);
        self.drops_oldest()
            && (waiting > self.messages_max()
                || waiting > 0 && self.bytes() > self.policy.bytes_max)
    }

    /// True if the subscription may drop this message to make room.
    pub fn may_drop(&self, at: usize) -> bool {
        let id = self.messages[at].id;
        if self.messages[at].sub_queue != SubQueue::Live {
            return self.may_drop_history(at);
        }

        let mut waiting = self.on(SubQueue::Live).filter(|it| !it.is_in_flight());
        let oldest = waiting.find(|it| it.id == id || !self.is_recent_copy(it.id));
        (self.has_excess() || self.drops_oldest() && self.fan.is_crowded)
            && oldest.is_some_and(|it| it.id == id)
    }

    /// True if the subscription may drop this retained message or dead letter to make room.
    fn may_drop_history(&self, at: usize) -> bool {
        let expired = self.on(SubQueue::Dead).filter(|it| it.has_expired);
        let oldest = self.on(SubQueue::Kept).chain(expired).find(|it| !it.is_in_flight());
        let bytes: u64 = self.messages.iter().map(|it| it.body.len() as u64).sum();

        self.level >= Level::FULL_DROPPING
            && self.drops_oldest()
            && (bytes > self.policy.bytes_max || self.fan.is_crowded)
            && oldest.is_some_and(|it| it.id == self.messages[at].id)
    }
}

impl<'a> Step<'a> {
    /// The messages that the call has sent to `topic`, if it is a single send that was accepted.
    fn sent_to(&self, topic: Place) -> Vec<Draft<'a>> {
        let drafts = match self.writes[..] {
            [(to, QueueRequest::QueueSend(send))] if to == topic => send.drafts,
            [(to, QueueRequest::QueueSendKeyed(send))] if to == topic => send.drafts,
            _ => return Vec::new(),
        };
        Draft::each(drafts).flatten().filter(|_| self.refused().is_none()).collect()
    }
}

impl TopicModel {
    /// Notes for each partition whether its topic is beyond its share, before a log entry's request
    /// is applied. A partition that the entry tells to give way counts as such.
    pub(super) fn note_crowding(&mut self, entry: &Entry<'_>) {
        let ordered = entry.payload.get(4..).filter(|_| entry.header.kind == kind::GIVE_WAY);

        for (place, it) in &mut self.partitions {
            let all = [place.topic()].into_iter().chain(place.topic().subscriptions());
            it.fan.is_crowded = ordered.is_some_and(|name| name == place.name())
                || Room::is_crowded(&self.shadow, &all.map(Place::name).collect::<Vec<_>>());
            it.fan.is_used = true;
        }
    }

    /// Checks a log entry's transitions in a topic's partition and its subscriptions. Returns true
    /// if one of them explains the refusal of the entry's call.
    pub(super) fn check_partition(
        &mut self,
        step: &Step<'_>,
        topic: Place,
        all: &BTreeMap<Place, Vec<Transition>>,
        claims: Claims<'_>,
    ) -> Result<bool, String> {
        let named = |place: Place| move |why| format!("{}: {why}", place.name().escape_ascii());
        let (mut is_refused, mut subscriptions) = (false, Vec::new());
        let sent = step.sent_to(topic);

        // The timers and the subscription's own calls come before the copies of a send, and before
        // a backfill's step.
        for (place, rest) in topic.subscriptions().filter_map(|it| Some((it, all.get(&it)?))) {
            let it = self.partitions.get_mut(&place).expect("it has transitions");
            let (before, copies) = rest.split_at(it.first_copy(rest, &sent));
            it.fan.has_made_room = step.refused() == Some(Code::Busy)
                && it.drops_oldest()
                && it.fan.is_crowded
                && before.last().is_some_and(|it| it.event == Event::Expired);
            is_refused |=
                step.check(it, Claims { rest: before, ..claims }).map_err(named(place))?;
            if it.subscriber.is_some() {
                *it.unexplained() = copies.to_vec();
                subscriptions.extend(self.partitions.remove(&place));
            }
        }
        let Some((it, rest)) = self.partitions.get_mut(&topic).zip(all.get(&topic)) else {
            return Ok(is_refused);
        };
        it.fan.told = match &step.applied {
            Applied::Done(Outcome::Receipts(all)) => all.iter().map(|it| it.id).collect(),
            _ => VecDeque::new(),
        };
        (it.fan.subscriptions, it.fan.refused) = (subscriptions, step.refused());
        is_refused |= step.check(it, Claims { rest, ..claims }).map_err(named(topic))?;
        let sends = matches!(step.writes[..], [(to, QueueRequest::QueueSend(_))] if to == topic);
        if sends && it.fans_out() {
            let is_full =
                matches!(&step.applied, Applied::Done(Outcome::Refused { detail: Some(_), .. }));
            hold!(
                step.refused() != Some(Code::QueueFull) || is_full,
                "a refusal names no subscription"
            );
            self.cells.extend(is_full.then(|| ("a send", "is refused for a subscription".into())));
            self.cells.extend(
                it.fan.lacks_default.then(|| ("a send", "meets no default subscription".into())),
            );
        }
        let source = it.source();
        for it in &mut it.fan.subscriptions {
            let rest = &take(it.unexplained());
            step.end_in_subscription(it, &source, &self.shadow, Claims { rest, ..claims })
                .map_err(named(it.place))?;
            let drops = rest.iter().filter(|it| it.event == Event::Expired).count();
            let is_trimmed = !sends || rest.is_empty() || !it.has_excess() || drops >= DROPS_MIN;
            hold!(is_trimmed, "{}", named(it.place)("it keeps more than its limit".into()));
        }
        let (has_strays, subscriptions) =
            (it.has_unmigrated_keys(), take(&mut it.fan.subscriptions));
        self.partitions.extend(subscriptions.into_iter().map(|it| (it.place, it)));
        let says = || standing(&self.shadow, topic, |it| it.has_strays);
        hold!(
            !has_strays || says(),
            "{}",
            named(topic)("it has an unmigrated key, and does not say so".into())
        );
        Ok(is_refused)
    }

    /// Reads the shadow's subscriptions after a log entry, and checks those of partition 0. Adds an
    /// order to `step` for each that was created or changed, and returns those that have ended.
    pub(super) fn observe_subscriptions(
        &mut self,
        step: &mut Step<'_>,
        entry: Kind,
        ended: &BTreeMap<Id, u64>,
    ) -> Result<BTreeSet<Place>, String> {
        let mut gone = BTreeSet::new();
        if !self.has_subscriptions {
            return Ok(gone);
        }
        let granted = self.check_subscribe(step)?;
        for topic in self.partitions.keys().map(|it| it.topic()).collect::<BTreeSet<_>>() {
            self.partitions.entry(topic).or_insert_with(|| Partition::new(topic));
            let (default, exists) =
                (shown(&self.shadow, topic), standing(&self.shadow, topic, |it| it.version > 0));
            let request = |place| granted.filter(|it| Place::of(it.name) == place);
            let fan = &mut self.partitions.get_mut(&topic).expect("it was added").fan;
            let lacks =
                request(topic).map_or(fan.lacks_default, |it| it.how == SubscriptionAction::Delete);
            let may_differ = topic.1 > 0 && entry == kind::OUTBOX_DELIVER;
            fan.lacks_default = exists && default.is_empty();
            hold!(
                may_differ || !exists || lacks == fan.lacks_default,
                "the default subscription changes unasked"
            );
            for place in topic.subscriptions() {
                let row = shown(&self.shadow, place);
                let seen = SubscriptionState::only(&row).ok();
                let it = self.partitions.entry(place).or_insert_with(|| Partition::new(place));
                let version = seen.map_or(0, |it| it.state.version);
                let is_orphaned =
                    it.subscriber.iter().flat_map(|it| it.owner).any(|id| ended.contains_key(&id));
                let due = match request(place).map(|it| it.how) {
                    Some(SubscriptionAction::Set) => step.made,
                    None if exists && !is_orphaned => it.version,
                    _ => 0,
                };
                hold!(
                    may_differ || version == due,
                    "{} has version {version}, not {due}",
                    place.name().escape_ascii()
                );
                if it.version > 0 && (version == 0 || is_orphaned) {
                    let how = if is_orphaned { "ends with its session" } else { "is deleted" };
                    self.cells.insert(("a subscription", how.into()));
                    self.end_subscription(
                        place,
                        request(place).filter(|_| !is_orphaned).map(|_| step.made),
                    );
                    gone.extend((version == 0).then_some(place));
                }
                if let Some(seen) = seen {
                    step.orders.extend(
                        self.follow_settings(place, seen, request(place))?.map(|it| (place, it)),
                    );
                    if let Some(backfill) =
                        self.partitions.get_mut(&place).and_then(Partition::backfill_mut)
                    {
                        backfill.continues = seen.is_loading;
                    }
                }
            }
        }
        Ok(gone)
    }

    fn end_subscription(&mut self, place: Place, version: Option<u64>) {
        let it = self.partitions.get_mut(&place).expect("it exists");
        let last = it.version;
        let had_messages = !it.messages.is_empty();
        self.ended_bodies.extend(it.messages.drain(..).map(|message| message.body));
        it.subscriber = None;
        it.end_topic();
        let fan = &mut self.partitions.get_mut(&place.topic()).expect("it has a topic").fan;
        fan.ended.insert(place.0, (last, version));
        fan.has_lost_messages |= had_messages;
    }

    /// Returns the order that gives a subscription's partition the settings that it is seen to
    /// have, unless it has them.
    fn follow_settings(
        &mut self,
        place: Place,
        seen: SubscriptionState<'_>,
        request: Option<QueueSubscribe<'_>>,
    ) -> Result<Option<Control>, String> {
        let (it, version) =
            (self.partitions.get_mut(&place).expect("it exists"), seen.state.version);
        if it.version == version {
            return Ok(None);
        }
        hold!(it.version < version, "a subscription's version falls");
        let Subscription { policy, from_retained, drops_oldest, is_temporary, filter } =
            seen.subscription;
        if let Some(asked) = request.and_then(|it| Subscription::only(it.subscription).ok()) {
            let Policy { partitions, settled, dedup_ms, .. } = policy;
            let policy = Policy { partitions, settled, dedup_ms, ..asked.policy };
            // Only the creation decides where a subscription starts.
            let from_retained = if it.version == 0 { asked.from_retained } else { from_retained };
            hold!(
                seen.subscription == Subscription { policy, from_retained, ..asked },
                "it has other settings than were set"
            );
        }
        self.cells.insert((
            "a subscription",
            if it.version == 0 { "is created" } else { "is changed" }.into(),
        ));
        // A partition other than 0 may first see a later version. `check_subscriptions` allows for
        // that.
        let incarnation = if it.version == 0 { version } else { it.incarnation };
        let subscriber = it.subscriber.get_or_insert_default();
        if it.version == 0 && from_retained {
            subscriber.backfill = Some(Backfill::default());
        }
        if let Some(backfill) = &mut subscriber.backfill {
            backfill.filters.push(filter.to_vec());
        }
        subscriber.filter = filter.to_vec();
        subscriber.is_temporary = is_temporary;
        subscriber.owner = request.filter(|_| is_temporary).map(|it| it.call.session);
        Ok(Some(Control::Subscribe { incarnation, version, policy, drops_oldest }))
    }

    /// Checks the outcome of a `QueueSubscribe`. Returns the request if it has changed a
    /// subscription.
    fn check_subscribe<'a>(
        &mut self,
        step: &Step<'a>,
    ) -> Result<Option<QueueSubscribe<'a>>, String> {
        let Some(request) = step.subscribe else { return Ok(None) };
        let (place, refused) = (Place::of(request.name), step.refused());
        let copies = Subscription::only(request.subscription).is_ok_and(|it| it.from_retained);
        let lacks_room = copies && matches!(refused, Some(Code::QueueMemory | Code::NamespaceFull));
        let topic =
            self.partitions.entry(place.topic()).or_insert_with(|| Partition::new(place.topic()));
        if request.how == SubscriptionAction::Await {
            let is_explained = refused == Some(Code::Busy) || lacks_room;
            hold!(refused.is_none() || is_explained, "a wait is refused with {refused:?}");
            if refused.is_none() && (topic.version > 0 || topic.is_held) {
                topic.fan.promised = topic.fan.promised.max(request.version);
                self.cells.insert(("a subscription", "is awaited".into()));
            }
            return Ok(None);
        }
        let is_temporary = Subscription::only(request.subscription).is_ok_and(|it| it.is_temporary);
        let has_quota = topic.quota < u64::MAX;
        let (has_topic, deletes) = (topic.version > 0, request.how == SubscriptionAction::Delete);
        let it = self.partitions.entry(place).or_insert_with(|| Partition::new(place));
        // A subscription whose session has just expired is gone before the request is applied.
        let is_live = |owner| self.shadow.session_deadline(engine::ids::SessionId(owner)).is_some();
        let found = it.subscriber.as_ref().filter(|it| it.owner.is_none_or(is_live));
        let due = match found {
            _ if !has_topic => Some(Code::TopicUnknown),
            _ if place.subscription().is_none() => None,
            None if deletes => Some(Code::SubscriptionUnknown),
            Some(_) if deletes => None,
            None if lacks_room && has_quota => refused,
            Some(it) if it.owner != is_temporary.then_some(request.call.session) => {
                Some(Code::SubscriptionOwned)
            }
            _ if request.version != found.map_or(0, |_| it.version) => Some(Code::TopicChanged),
            None => self.shadow.shortage().has(Shortage::DATA).then_some(Code::StateFull),
            Some(_) => None,
        };
        hold!(refused == due, "a change of a subscription comes to {refused:?}, not {due:?}");
        Ok(due.is_none().then_some(request))
    }
}

impl Step<'_> {
    /// Checks what is left of a log entry in a subscription's partition, after its topic's
    /// partition was checked.
    fn end_in_subscription(
        &self,
        it: &mut Partition,
        source: &Source,
        shadow: &Machine,
        mut claims: Claims<'_>,
    ) -> Result<(), String> {
        if self.filters_copies {
            it.filter_copies(source, shadow, &mut claims)?;
        }
        it.advance_backfill(source, &self.copies)?;
        it.end_entry(&mut claims)
    }
}

/// True if `headers` satisfy, for each header that `filter` names, one of the conditions on it.
pub(super) fn filter_selects(filter: &[u8], headers: &[u8]) -> bool {
    let all = || Condition::each(filter).flatten();
    let holds = |test: Condition<'_>| {
        let header = Header::each(headers).flatten().find(|it| it.name == test.header);
        header.is_some_and(|it| {
            it.value == test.value || test.is_prefix && it.value.starts_with(test.value)
        })
    };
    all().all(|one| all().filter(|it| it.header == one.header).any(holds))
}

/// Returns the state that a topic's partition reports.
fn standing<T>(machine: &Machine, place: Place, read: fn(QueueState<'_>) -> T) -> T {
    let row = super::show(machine, &place.name(), QueueReport::Standing, 0).1;
    read(QueueState::only(&row).expect("a machine wrote it"))
}

pub(super) fn is_temporary(machine: &Machine, place: Place) -> bool {
    SubscriptionState::only(&shown(machine, place)).is_ok_and(|it| it.subscription.is_temporary)
}

/// Returns a subscription's encoded state, which is empty if it does not exist.
fn shown(machine: &Machine, place: Place) -> Vec<u8> {
    let mut body = Vec::new();
    SubscriptionShow { name: &place.address() }.encode(&mut body);
    let View::Answer { body, .. } = machine.ask(SubscriptionShow::KIND, &body) else {
        unreachable!("any name is shown")
    };
    QueueRows::decode(&body).expect("a machine wrote it").rows.to_vec()
}

/// Checks each topic's other partitions against partition 0. They may lag, but not behind what they
/// have promised, and not once the shards are idle.
pub(super) fn check_subscriptions(
    all: &BTreeMap<Place, &Partition>,
    is_idle: bool,
) -> Result<(), String> {
    for (&topic, it) in all
        .iter()
        .filter(|(place, it)| place.1 > 0 && place.subscription().is_none() && it.fan.is_used)
    {
        let Some(first) = all.get(&Place(topic.0, 0)) else { continue };
        if it.version > 0 && first.incarnation != it.incarnation {
            continue;
        }
        let promised = if is_idle { u64::MAX } else { it.fan.promised };
        hold!(
            !is_idle || it.fan.lacks_default == first.fan.lacks_default,
            "a default subscription differs"
        );
        for place in topic.subscriptions() {
            let (own, original) = (all.get(&place), all.get(&Place(place.0, 0)));
            let name = || place.name().escape_ascii().to_string();
            if let Some(original) = original {
                let version = own.map_or(0, |it| it.version);
                let due =
                    [original.version, original.incarnation].into_iter().find(|it| *it <= promised);
                hold!(version >= due.unwrap_or(0), "{} is missing or out of date", name());
                hold!(version <= original.version, "{} has a version of its own", name());
                let lost =
                    it.fan.ended.get(&place.0).is_some_and(|it| it.0 >= original.incarnation);
                hold!(!lost, "{} has ended without a deletion", name());
                let settings = |it: &Partition| {
                    let own = it.subscriber.as_ref().map(|it| (it.filter.clone(), it.drops_oldest));
                    (own, Policy { partitions: 0, settled: 0, dedup_ms: 0, ..it.policy })
                };
                let is_same = own.is_some_and(|own| settings(own) == settings(original));
                hold!(version < original.version || is_same, "{} has settings of its own", name());
                hold!(
                    own.is_none_or(|own| version < original.incarnation
                        || own.incarnation >= original.incarnation),
                    "{} has the messages of an earlier subscription",
                    name()
                );
            }
            hold!(!is_idle || own.is_none() || original.is_some(), "{} is not deleted", name());
            let deleted =
                first.fan.ended.get(&place.0).and_then(|it| it.1).filter(|it| *it <= promised);
            hold!(
                own.is_none_or(|own| own.version > deleted.unwrap_or(0)),
                "{} outlives its deletion",
                name()
            );
        }
    }
    Ok(())
}
