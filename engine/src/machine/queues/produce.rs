//! How messages come: alone or several at once, unless they were seen before, are not unique, or belong elsewhere by now.

use super::labels::MemoKind;
use super::messages::{MessageHandle, Rare};
use super::prefetch::warm_rows;
use super::{Pushed, Queues};
use crate::level::Level;
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::Ledger;
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use wire::Code;
use wire::limits::SEND_MESSAGES_MAX;
use wire::message::{QueuePush, QueueSend, QueueSendKeyed};
use wire::queues::{Draft, Event, Fate, Receipt, Row, Side, Unique};

/// The routing of a keyed batch.
pub(super) struct BatchKey<'a> {
    prefix: &'a [u8],
    key: &'a [u8],
    /// The partition accepted the batch's first message before this request. If it lacks one of the others, that attempt was made
    /// below level 15, and routed each message by its own id.
    is_retry: bool,
}

impl Queues {
    /// Appends a message that says nothing but its priority. Gives its id.
    pub(super) fn push(
        &mut self,
        ledger: &mut Ledger,
        push: &QueuePush<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<u64, Code> {
        if ledger.level() < Level::TOPICS {
            return self.push_inline(ledger, push, turn);
        }
        let found = self.find_called(push.name, Side::Live);
        self.vet_push(ledger, push, found.ok(), &mut Pushed::default())?;
        let queue = found.unwrap_or_else(|probe| self.make_queue(probe, push.name, Side::Live));
        let draft = Draft { priority: push.priority, ..Draft::of(push.payload) };
        let id = self.enqueue(ledger, queue, &draft);
        self.advance(ledger, queue, turn);
        Ok(id)
    }

    #[inline]
    pub(super) fn vet_push(
        &self,
        ledger: &Ledger,
        push: &QueuePush<'_>,
        queue: Option<u32>,
        pushed: &mut Pushed,
    ) -> Result<(), Code> {
        pushed.add(&Draft::of(push.payload));
        if ledger.level() < Level::TOPICS {
            return self.vet_room_inline(queue, pushed);
        }
        self.vet_room(push.name, queue, pushed)
    }

    /// Appends several messages, of which some share a routing key.
    pub(super) fn send_keyed(
        &mut self,
        ledger: &mut Ledger,
        send: &QueueSendKeyed<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Outcome, Code> {
        let &QueueSendKeyed { call, version, name, prefix, key, drafts } = send;
        if key.is_empty() {
            return Err(Code::BadMessage);
        }
        let recall = |queue| self.recall(ledger.clock(), queue, MemoKind::Dedup, key);
        let is_retry = self.queues.find(name).and_then(recall).is_some() && recognises_retries();
        let batch = Some(&BatchKey { prefix, key, is_retry });
        self.send(ledger, &QueueSend { call, version, name, drafts }, batch, turn)
    }

    /// Appends several messages.
    pub(super) fn send(
        &mut self,
        ledger: &mut Ledger,
        send: &QueueSend<'_>,
        batch: Option<&BatchKey<'_>>,
        turn: &mut Turn<'_>,
    ) -> Result<Outcome, Code> {
        warm_rows(send.drafts);
        let found = self.find_called(send.name, Side::Live).ok();
        let count = self.vet_send(ledger, send, batch, found, &mut Pushed::default());
        let count = count.inspect_err(|code| self.forget_refused(ledger, send, found, *code))?;
        let queue = found.unwrap_or_else(|| self.queue(send.name, Side::Live));
        let receipts = self.gather(|queues, receipts| {
            for draft in Draft::each(send.drafts).flatten() {
                let (fate, id) = queues.admit(ledger, queue, &draft, batch);
                receipts.push(Receipt { id, number: fate.number().into() });
            }
        });
        assert_eq!(receipts.iter().len(), count, "each has a receipt");
        self.advance(ledger, queue, turn);
        Ok(Outcome::Receipts(receipts))
    }

    /// Whether a send is taken. Says how many messages it has.
    fn vet_send(
        &self,
        ledger: &Ledger,
        send: &QueueSend<'_>,
        batch: Option<&BatchKey<'_>>,
        queue: Option<u32>,
        pushed: &mut Pushed,
    ) -> Result<usize, Code> {
        let (mut count, before) = (0, *pushed);
        for draft in Draft::each(send.drafts) {
            let draft = draft.map_err(|_| Code::BadMessage)?;
            draft.vet()?;
            pushed.add(&draft);
            count += 1;
            if pushed.count > SEND_MESSAGES_MAX {
                return Err(Code::TooLarge);
            }
        }
        if count == 0 {
            return Err(Code::BadMessage);
        }
        let partition = queue.and_then(|queue| self.queues[queue].partition.as_ref());
        // The sender chose the partition by a policy that this one lacks, or by that of a deleted topic.
        if send.version > partition.map_or(0, |it| it.version)
            || partition.is_some_and(|it| it.is_newer_than(send.version))
        {
            return Err(Code::TopicBehind);
        }
        self.vet_room(send.name, queue, pushed).map(|()| count).or_else(|full| {
            // What is not queued needs no room: a producer that asks again learns that it was taken.
            let (queue, mut needed) = (queue.ok_or(full)?, before);
            let mut remembers = false;
            for draft in Draft::each(send.drafts).flatten() {
                match self.fate(ledger, queue, &draft, batch).0 {
                    Fate::Queued => needed.add(&draft),
                    Fate::Coalesced => remembers |= remembers_coalesced(ledger, &draft),
                    Fate::Duplicate | Fate::Moved | Fate::Refused => {}
                }
            }
            if needed.count > before.count {
                self.vet_room(send.name, Some(queue), &needed)?;
            } else if remembers && !self.is_batch {
                self.vet_memory(Some(queue))?;
            }
            Ok(count)
        })
    }

    /// The same beside other writes, where nobody is told of each message.
    pub(super) fn vet_send_in_batch(
        &self,
        ledger: &Ledger,
        send: &QueueSend<'_>,
        pushed: &mut Pushed,
    ) -> Result<(), Code> {
        let queue = self.queues.find(send.name);
        self.vet_send(ledger, send, None, queue, pushed)?;
        let Some(queue) = queue else { return Ok(()) };
        Draft::each(send.drafts).flatten().try_for_each(|it| {
            match self.fate(ledger, queue, &it, None).0 {
                Fate::Moved => Err(Code::TopicChanged),
                Fate::Refused => Err(Code::NotUnique),
                Fate::Queued | Fate::Duplicate | Fate::Coalesced => Ok(()),
            }
        })
    }

    /// What would become of a message, and the id of the one that it meets, or 0.
    #[inline]
    fn fate(
        &self,
        ledger: &Ledger,
        queue: u32,
        draft: &Draft<'_>,
        batch: Option<&BatchKey<'_>>,
    ) -> (Fate, u64) {
        if draft.key().is_empty() {
            return (Fate::Queued, 0);
        }
        if let Some(id) = self.recall(ledger.clock(), queue, MemoKind::Dedup, draft.dedup) {
            return (Fate::Duplicate, id);
        }
        if batch.is_some_and(|it| it.is_retry && draft.follows_batch_key(it.prefix)) {
            return (Fate::Moved, 0);
        }
        let key = routing_key(draft, batch);
        if !self.is_batch && self.is_stray(queue, key) && !self.holds(queue, draft.group) {
            return (Fate::Moved, 0);
        }
        match (draft.unique, self.queued_beside(queue, draft)) {
            (Unique::Refuse, Some(id)) => (Fate::Refused, id),
            (Unique::Coalesce, Some(id)) => (Fate::Coalesced, id),
            (_, replaced) => (Fate::Queued, replaced.unwrap_or(0)),
        }
    }

    /// A partition keeps a group as long as it has messages or dead letters of it.
    pub(super) fn holds(&self, queue: u32, group: &[u8]) -> bool {
        let row = self.find_group(queue, group).map(|slot| &self.groups[slot]);
        let partition = self.queues[queue].partition.as_ref();
        let has = row.is_some_and(|it| it.messages > 0 && !it.pace.is_detached)
            || partition.is_some_and(|it| it.dead.groups.contains_key(group));
        has && !mutant::on(Mutant::GroupLeftBehind)
    }

    /// Of a unique message: the last one of its group, if that still waits for its first delivery.
    fn queued_beside(&self, queue: u32, draft: &Draft<'_>) -> Option<u64> {
        if draft.unique == Unique::No || mutant::on(Mutant::UniqueTwice) {
            return None;
        }
        let pace = &self.groups[self.find_group(queue, draft.group)?].pace;
        let last = Some(pace.last).filter(|last| *last > pace.doomed)?;
        self.queues[queue].backlog.get(last)?;
        self.dossiers.find(&last).is_none_or(|it| self.dossiers[it].delivery == 0).then_some(last)
    }

    fn admit(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        draft: &Draft<'_>,
        batch: Option<&BatchKey<'_>>,
    ) -> (Fate, u64) {
        let (fate, met) = self.fate(ledger, queue, draft, batch);
        if fate != Fate::Queued {
            if fate == Fate::Coalesced && remembers_coalesced(ledger, draft) {
                self.remember_push(ledger, queue, draft.dedup, met);
                self.note_key(ledger, queue, draft.key());
            }
            self.total(queue, |it| it.duplicates += u64::from(fate == Fate::Duplicate));
            return (fate, met);
        }
        let id = self.enqueue(ledger, queue, draft);
        if met > 0 {
            self.remove(ledger, &self.message(queue, met));
        }
        if !draft.key().is_empty() {
            self.remember_push(ledger, queue, draft.dedup, id);
            self.note_key(ledger, queue, routing_key(draft, batch));
        }
        (fate, id)
    }

    /// Appends a message for which there is room. Gives its id.
    #[inline(always)]
    pub(super) fn enqueue(&mut self, ledger: &mut Ledger, queue: u32, draft: &Draft<'_>) -> u64 {
        let (id, pushed, mut group) = (ledger.issue(), ledger.clock(), NIL);
        if !draft.group.is_empty() {
            group = self.group(ledger, queue, draft.group);
            self.join_group(group, id, draft);
        }
        let packed = MessageHandle::pack(draft.body(id).bytes(), draft.priority);
        let body = self.bodies.put(&draft.body(id), self.room.page_bytes);
        let mut message = self.insert(queue, MessageHandle { id, body, pushed, group, packed });
        if is_delayed(draft) {
            self.dossier(&mut message).state =
                self.delayed(queue, ledger.expiry_clock() + millis(draft.delay_ms));
        }
        let ttl_ms =
            if draft.ttl_ms > 0 { draft.ttl_ms } else { self.queues[queue].policy().ttl_ms };
        if ttl_ms > 0 || !draft.tag.is_empty() {
            let expires = expires(ledger.expiry_clock() + millis(draft.delay_ms), ttl_ms);
            self.dossier(&mut message).rare =
                Some(Box::new(Rare { expires, tag: draft.tag.into(), ..Rare::default() }));
        }
        self.link(ledger, &message);
        self.note(ledger, &message, Event::Pushed, 0);
        id
    }

    /// Nothing is remembered of a send that was refused.
    fn forget_refused(
        &mut self,
        ledger: &mut Ledger,
        send: &QueueSend<'_>,
        queue: Option<u32>,
        code: Code,
    ) {
        if let Some(queue) = queue.filter(|_| remembers_refused(code)) {
            let (drafts, id) = (Draft::each(send.drafts).flatten(), ledger.issued());
            drafts.for_each(|draft| self.remember_push(ledger, queue, draft.dedup, id));
        }
    }
}

impl Rare {
    /// Nothing but such a payload.
    pub(super) fn of_inline(inline: Box<[u8]>) -> Box<Rare> {
        Box::new(Rare { inline, ..Rare::default() })
    }
}

/// The key that decides whether a message belongs to a partition.
#[inline]
fn routing_key<'a>(draft: &Draft<'a>, batch: Option<&BatchKey<'a>>) -> &'a [u8] {
    let batch = batch.filter(|it| draft.follows_batch_key(it.prefix));
    batch.filter(|_| !mutant::on(Mutant::KeyedBatchSplits)).map_or(draft.key(), |it| it.key)
}

/// A keyed batch that an earlier attempt spread over the partitions is not queued again.
fn recognises_retries() -> bool {
    !mutant::on(Mutant::SpreadBatchQueuedAgain)
}

/// A coalesced message's deduplication id stands for the message that it met, so a retry queues nothing after that one is gone.
fn remembers_coalesced(ledger: &Ledger, draft: &Draft<'_>) -> bool {
    ledger.level() >= Level::GATEWAYS
        && !draft.dedup.is_empty()
        && !mutant::on(Mutant::CoalescedForgotten)
}

/// A deduplication id is remembered only with its message.
fn remembers_refused(code: Code) -> bool {
    mutant::on(Mutant::DedupWithoutMessage) && !matches!(code, Code::TooLarge | Code::BadMessage)
}

/// A message that is pushed with a delay is not ready before it.
fn is_delayed(draft: &Draft<'_>) -> bool {
    draft.delay_ms > 0 && !mutant::on(Mutant::PushDelayIgnored)
}

/// A time to live ends.
pub(super) fn expires(from: Elapsed, ttl_ms: u32) -> Option<Elapsed> {
    (ttl_ms > 0 && !mutant::on(Mutant::MessageLivesOn)).then(|| from + millis(ttl_ms))
}
