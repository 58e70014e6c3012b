//! What people do to messages: remove, redrive, delay, give another priority. A call looks at a page of them, and says where to go on.

use super::Queues;
use super::bodies::BodyAt;
use super::messages::{MessageHandle, MessageState, QueueMessage, Rare};
use super::produce::expires;
use crate::limits::MESSAGES_LOOKED_MAX;
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::Ledger;
use crate::machine::{Outcome, Turn};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::Code;
use wire::message::QueueChange;
use wire::queues::{Action, Event, Receipt, Side, Stage};

/// Which messages are meant.
pub(super) struct Choice<'a> {
    pub(super) ids: (u64, u64),
    pub(super) most: u32,
    pub(super) states: u8,
    pub(super) group: &'a [u8],
    pub(super) tag: &'a [u8],
}

impl Queues {
    /// A page of the messages that are meant, and the id from which to go on, or 0.
    pub(super) fn choose(&self, queue: u32, choice: &Choice<'_>) -> (Vec<QueueMessage>, u64) {
        assert!(choice.most > 0, "a request is vetted");
        let ((from, to), mut chosen) = (choice.ids, Vec::new());
        for (looked, handle) in
            self.queues[queue].backlog.from(from).take_while(|it| it.id <= to).enumerate()
        {
            if looked == MESSAGES_LOOKED_MAX || chosen.len() == choice.most as usize {
                return (chosen, handle.id);
            }
            let message = self.message_of(queue, handle);
            let is_meant = self.state(&message).stage().bit() & choice.states > 0
                && (choice.group.is_empty() || self.group_name(&message) == choice.group)
                && (choice.tag.is_empty()
                    || self.rare(&message).is_some_and(|it| *it.tag == *choice.tag));
            chosen.extend(is_meant.then_some(message));
        }
        (chosen, 0)
    }

    /// The group that a message is in, or that a dead letter was in.
    pub(super) fn group_name(&self, message: &QueueMessage) -> &[u8] {
        match message.handle.group {
            NIL => self.rare(message).map_or(&[], |rare| &rare.group),
            group => self.groups[group].name(),
        }
    }

    pub(super) fn change(
        &mut self,
        ledger: &mut Ledger,
        it: &QueueChange<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Outcome, Code> {
        let &QueueChange {
            from, to, most, amount, action, side, mut states, group, tag, name, ..
        } = it;
        match (action, side) {
            (Action::Remove, _) => {}
            (Action::Prioritize, _) if amount > u8::MAX.into() => return Err(Code::BadMessage),
            (Action::Redrive, Side::Dead) | (Action::Delay | Action::Prioritize, Side::Live) => {
                states &= !Stage::InFlight.bit()
            }
            _ => return Err(Code::BadMessage),
        }
        let mut receipt = Receipt { id: 0, number: 0 };
        if let Some(queue) = self.find(name, side) {
            if action == Action::Delay && (amount > 0 || states & Stage::Ready.bit() != 0) {
                self.vet_memory(Some(queue))?;
            }
            let (chosen, next) =
                self.choose(queue, &Choice { ids: (from, to), most, states, group, tag });
            receipt = Receipt { id: next, number: chosen.len() as u32 };
            chosen.into_iter().for_each(|message| self.change_one(ledger, message, action, amount));
            self.advance(ledger, queue, turn);
        }
        Ok(Outcome::Receipts([receipt][..].into()))
    }

    fn change_one(
        &mut self,
        ledger: &mut Ledger,
        mut message: QueueMessage,
        action: Action,
        amount: u32,
    ) {
        match action {
            Action::Remove => return self.remove(ledger, &message),
            Action::Redrive => return self.redrive(ledger, &message),
            Action::Delay => self.reschedule(ledger, &mut message, amount),
            Action::Prioritize => {
                self.unlink(ledger, &message);
                self.prioritize(&mut message, amount as u8);
                self.link(ledger, &message);
            }
        }
        self.note(ledger, &message, Event::Changed, 0);
    }

    /// What is left of a time to live begins when the new delay ends.
    fn reschedule(&mut self, ledger: &mut Ledger, message: &mut QueueMessage, delay_ms: u32) {
        let (now, state) = (ledger.expiry_clock(), self.state(message));
        assert!(!matches!(state, MessageState::InFlight { .. }), "a delivery is its consumer's");
        let ready = match state {
            MessageState::Delayed { deadline, .. } => deadline.max(now),
            _ => now,
        };
        self.unlink(ledger, message);
        if let Some(at) = self.dossier(message).rare.as_mut().and_then(|it| it.expires.as_mut()) {
            *at = Elapsed(now.0 + at.0.saturating_sub(ready.0)) + millis(delay_ms);
        }
        self.come_back(ledger, message, delay_ms);
    }

    /// Every message of every queue.
    pub(super) fn all_messages(&self) -> impl Iterator<Item = QueueMessage> {
        self.queues.iter().flat_map(move |(slot, row)| {
            row.backlog.from(0).map(move |it| self.message_of(slot, it))
        })
    }

    /// Removes the messages of sealed pages whose bodies nobody has. Says how many they were.
    pub(in crate::machine) fn remove_bodiless(
        &mut self,
        ledger: &mut Ledger,
        has: impl Fn(BodyAt) -> bool,
        turn: &mut Turn<'_>,
    ) -> u64 {
        let lacks = |at: BodyAt| self.bodies.usage(at.page()).is_some() && !has(at);
        let bodiless: Vec<_> = self.all_messages().filter(|it| lacks(it.handle.body)).collect();
        for message in &bodiless {
            self.remove(ledger, message);
            self.advance(ledger, message.queue, turn);
        }
        bodiless.len() as u64
    }

    /// A message is gone, although nobody handled it.
    pub(super) fn remove(&mut self, ledger: &mut Ledger, message: &QueueMessage) {
        self.unlink(ledger, message);
        self.discard(message);
        self.note(ledger, message, Event::Removed, 0);
    }

    /// A dead letter begins anew. It needs no room: it had that all the while.
    fn redrive(&mut self, ledger: &mut Ledger, message: &QueueMessage) {
        let live = self.queues[message.queue].side(Side::Live).expect("it is a partition's");
        assert!(live != message.queue, "it is a dead letter");
        self.unlink(ledger, message);
        let Rare { tag, group: name, keeps_group, inline, .. } =
            *self.take(message).unwrap_or_default();
        // Only a message that was dead-lettered below level 14 can find that its group has moved away.
        let joins = !name.is_empty()
            && (keeps_group || !self.is_stray(live, &name) || self.holds(live, &name));
        let mut group = NIL;
        if joins || (!name.is_empty() && self.partition(live).is_managed) {
            group = self.group(ledger, live, &name);
            self.pace(group).is_detached = !joins;
        }
        let expires = expires(ledger.expiry_clock(), self.queues[live].policy().ttl_ms);
        let is_rare = expires.is_some() || !tag.is_empty() || message.handle.body == BodyAt::INLINE;
        let rare = is_rare.then(|| Box::new(Rare { expires, tag, inline, ..Rare::default() }));
        let id = self.append(ledger, live, MessageHandle { group, ..message.handle }, rare);
        if joins {
            self.note_key(ledger, live, &name);
        }
        self.note(ledger, message, Event::Redriven, id);
    }
}
