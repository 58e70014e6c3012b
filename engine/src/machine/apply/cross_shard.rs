//! Entries that write, deliver or acknowledge cross-shard messages. See [`outbox`](crate::machine::outbox) for the protocol.
//!
//! Mail for a name is always addressed to the shard that had the name at the cluster's birth. A shard that has given the name away
//! forwards the mail to its child. So the path of a name's mail only ever grows at its end, and a split cannot reorder it.

use crate::ids::GroupId;
use crate::level::Level;
use crate::limits::{MAIL_BATCH_MAX, TOPICS_TENDED_MAX};
use crate::machine::queues::topics::control::Control;
use crate::machine::{Machine, Turn};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use wire::bytes::Reader;

/// Mail that a machine took, for the simulator to look at.
#[cfg(any(test, feature = "simulator"))]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Took {
    /// Who wrote it.
    pub from: GroupId,
    /// Its number.
    pub number: u64,
    /// The last number that was taken before.
    pub before: u64,
    /// What it says.
    pub mail: alloc::boxed::Box<[u8]>,
}

impl Machine {
    /// Takes the mail that an entry brings, as far as it is the next. Bytes that are no mail bring none.
    pub(in crate::machine) fn take_mail(&mut self, payload: &[u8], turn: &mut Turn<'_>) {
        let mut from = Reader::new(payload);
        let (Ok(group), Ok(first)) = (from.u32().map(GroupId), from.u64()) else { return };
        for nth in 0..MAIL_BATCH_MAX as u64 {
            let Ok(length) = from.u32() else { return };
            let mail = from.take(length as usize);
            let (Ok(mail), Some(number)) = (mail, first.checked_add(nth)) else { return };
            let message =
                Control::decode(mail).filter(|_| self.ledger.level() >= Level::INCARNATIONS);
            let heir = message.and_then(|it| self.heir_of(&it.receiver())).map(GroupId::of_shard);
            let heir = heir.filter(|_| forwards_mail());
            if heir.is_some_and(|heir| !self.mails.can_forward(heir)) {
                return;
            }
            #[cfg(any(test, feature = "simulator"))]
            let before = self.mails.taken(group);
            if !self.mails.take(group, number) {
                continue;
            }
            #[cfg(any(test, feature = "simulator"))]
            self.note_took(Took { from: group, number, before, mail: mail.into() });
            if let Some(heir) = heir {
                self.mails.forward(heir, mail);
            } else if let Some(message) = message
                && let Some(reply) = self.queues.on_control(&mut self.ledger, message, turn)
            {
                let to = self.birth_shards().map_or(group, |it| GroupId::of_shard(reply.shard(it)));
                // A full outbox drops the reply. Then the change times out and is retried, or the inquiry is repeated.
                self.mails.write(to, &reply.encode()).ok();
            }
        }
    }

    /// Writes the mail of topics that is due. The other half of the outbox is left for replies.
    pub(in crate::machine) fn tend_topics(&mut self, payload: &[u8], turn: &mut Turn<'_>) {
        let Ok(shards @ 1..) = Reader::new(payload).u32() else { return };
        let (shards, range) = (self.birth_shards().unwrap_or(shards), self.ledger.range());
        for _ in 0..TOPICS_TENDED_MAX {
            if !self.mails.is_half_free() {
                return;
            }
            let send = &mut |message: Control<'_>| {
                if range.is_some_and(|range| !range.contains(&message.sender())) {
                    return;
                }
                let to = GroupId::of_shard(message.shard(shards));
                self.mails.write(to, &message.encode()).expect("half an outbox fits any topic");
            };
            if !self.queues.tend_next(&mut self.ledger, send, turn) {
                return;
            }
        }
    }

    /// When a [`TOPICS`](crate::entry::kind::TOPICS) entry is to be proposed. It may lie in the past.
    #[inline]
    pub fn topics_due(&self) -> Option<Elapsed> {
        let due = self.queues.topics_due();
        let can = || self.ledger.level() >= Level::INCARNATIONS && self.mails.is_half_free();
        (due != Elapsed::MAX && can() && !self.is_paused()).then_some(due)
    }

    /// Another group took mail of this one.
    pub(in crate::machine) fn forget_mail(&mut self, payload: &[u8]) {
        let mut from = Reader::new(payload);
        if let (Ok(to), Ok(upto)) = (from.u32(), from.u64()) {
            self.mails.forget_taken(GroupId(to), upto);
        }
    }

    /// Whether mail waits to be taken elsewhere.
    pub fn has_mail(&self) -> bool {
        self.mails.is_waiting()
    }

    /// The groups for which mail waits, with the number of the first.
    pub fn mail_waiting(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.mails.waiting()
    }

    /// What waits for a group, in order.
    pub fn mail_for(&self, to: GroupId) -> impl Iterator<Item = &[u8]> {
        self.mails.mail_for(to)
    }

    /// The last number that was taken of a group's mail.
    pub fn mail_taken(&self, from: GroupId) -> u64 {
        self.mails.taken(from)
    }
}

/// Mail for a name that the shard has given away goes on to the child that took it.
fn forwards_mail() -> bool {
    !mutant::on(Mutant::SplitKeepsMail)
}

#[cfg(any(test, feature = "simulator"))]
impl Machine {
    /// Writes mail, as an entry says that nobody but a test makes.
    pub(in crate::machine) fn write_mail(&mut self, payload: &[u8]) -> crate::machine::Outcome {
        let mut from = Reader::new(payload);
        let Ok(to) = from.u32() else {
            return crate::machine::Outcome::refused(wire::Code::BadMessage);
        };
        match self.mails.write(GroupId(to), from.rest()) {
            Ok(()) => crate::machine::Outcome::Done { token: 0 },
            Err(crate::machine::outbox::OutboxFull) => {
                crate::machine::Outcome::refused(wire::Code::Busy)
            }
        }
    }

    /// Whether a queue takes no message until a change of its topic has ended.
    pub fn is_queue_held(&self, name: &[u8]) -> bool {
        self.queues.is_held(name)
    }

    /// A node that is built together with the simulator has this feature too, and nobody drains the list there.
    fn note_took(&mut self, took: Took) {
        if self.took.len() >= 4 * MAIL_BATCH_MAX {
            self.took.drain(..MAIL_BATCH_MAX);
        }
        self.took.push(took);
    }

    /// What was taken since this was asked last.
    pub fn drain_took(&mut self) -> impl Iterator<Item = Took> {
        self.took.drain(..)
    }
}
