//! Atomic batches: several writes that are applied together or not at all.
//!
//! Each write is first validated as if it were alone. If none would be refused, all are applied. No two writes may therefore name
//! the same key or message: the second would see the effect of the first.
//!
//! # Invariants
//!
//! - A validated write succeeds. No time passes within a batch, and nothing is evicted before its last write.

use crate::level::Level;
use crate::limits::BATCH_WRITES_MAX;
use crate::machine::cache::budget::Growth;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::queues::Pushed;
use crate::machine::{Machine, Outcome, Turn};
use crate::mutant::{self, Mutant};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::limits::SEND_MESSAGES_MAX;
use wire::message::{CacheBatch, CacheRequest, LockRequest, QueueRequest};
use wire::queues::{Draft, Row, Unique};
use wire::{Code, Detail, Kind, Request, batch, name};

impl Machine {
    /// Does what a batch asks for, all of it or nothing.
    #[cold]
    pub(in crate::machine) fn write_together(
        &mut self,
        asked: SessionCall,
        together: &CacheBatch<'_>,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let refused = self.refuse_batch(asked, together, turn).err();
        if let Some(refused) = &refused
            && !does_half()
        {
            return refused.clone();
        }
        self.cache.begin_batch();
        self.queues.begin_batch();
        for write in batch::split(together.writes) {
            let Ok(write) = self.write_of(asked, together, write) else { break };
            let Verdict::Now(Outcome::Done { .. } | Outcome::Receipts(_)) =
                self.serve(asked, &write, turn)
            else {
                assert!(does_half(), "what was not refused is done");
                break;
            };
        }
        self.queues.end_batch();
        self.cache.end_batch(&mut self.ledger);
        refused.unwrap_or(Outcome::Done { token: 0 })
    }

    /// Looks whether one of the writes would be refused.
    fn refuse_batch(
        &mut self,
        asked: SessionCall,
        of: &CacheBatch<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Outcome> {
        let (mut lines, mut messages, mut groups) = (Vec::new(), Vec::new(), BTreeSet::new());
        let (mut line_bytes, mut pushed) = (Vec::new(), BTreeMap::new());
        let mut growth = Growth::default();
        for (place, write) in batch::split(of.writes).enumerate() {
            let refused = match self.write_of(asked, of, write) {
                Ok(_) if place >= BATCH_WRITES_MAX => Err(Outcome::refused(Code::BadMessage)),
                Ok(Request::Cache(write)) => {
                    let key = Request::Cache(write).name().unwrap_or_default();
                    let is_new = !lines.contains(&key);
                    lines.push(key);
                    match is_new && self.cache.has_room(&write, &mut line_bytes) {
                        true => self.cache.vet(&mut self.ledger, &write, &mut growth),
                        false if is_new => Err(Outcome::refused(Code::OverBudget)),
                        false => Err(Outcome::refused(Code::BadMessage)),
                    }
                }
                Ok(Request::Queue(write)) => {
                    let is_new = message_of(&write).is_none_or(|id| !messages.contains(&id));
                    messages.extend(message_of(&write));
                    match is_new {
                        true => self.vet_in_queue(asked.session, write, &mut pushed, turn),
                        false => Err(Code::BadMessage),
                    }
                    .and_then(|()| vet_unique(write, &mut groups))
                    .map_err(Outcome::refused)
                }
                Ok(_) => unreachable!("it takes nothing else"),
                Err(refused) => Err(refused),
            };
            refused.map_err(|refused| in_batch(refused, place))?;
        }
        let is_empty = lines.is_empty() && pushed.is_empty();
        if is_empty { Err(Outcome::refused(Code::BadMessage)) } else { Ok(()) }
    }

    /// Looks at a write to a queue, beside what is pushed to each queue before it. Below [`Level::TOPICS`] all count as one.
    fn vet_in_queue<'a>(
        &mut self,
        by: u32,
        write: QueueRequest<'a>,
        pushed: &mut BTreeMap<Option<&'a [u8]>, Pushed>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Code> {
        let name = Request::Queue(write).name().filter(|_| self.ledger.level() >= Level::TOPICS);
        self.queues.vet(&mut self.ledger, by, &write, pushed.entry(name).or_default(), turn)?;
        let count: usize = pushed.values().map(|it| it.count).sum();
        if count > SEND_MESSAGES_MAX { Err(Code::TooLarge) } else { Ok(()) }
    }

    /// One of the writes, if a batch takes it, with the batch's own number.
    fn write_of<'a>(
        &self,
        asked: SessionCall,
        of: &CacheBatch<'a>,
        write: Result<(Kind, &'a [u8]), Code>,
    ) -> Result<Request<'a>, Outcome> {
        use CacheRequest::{CacheCheck, CacheDelete, CacheIncrement, CachePut, CacheTouch};
        use QueueRequest::{QueueAck, QueueNack, QueuePush, QueueSend};
        let write = write.and_then(|(kind, body)| self.read_write(kind, body));
        let mut write = write.map_err(Outcome::refused)?;
        if let Request::Lock(LockRequest::LockGuarded(mut guarded)) = write {
            guarded.call = of.call;
            write = self.guarded(&guarded).map_err(|code| match code {
                Code::GuardStale => self.ledger.refused_under(asked.session, guarded.fence, code),
                _ => Outcome::refused(code),
            })?;
        }
        let takes = match write {
            Request::Cache(write) => matches!(
                write,
                CachePut(_) | CacheDelete(_) | CacheTouch(_) | CacheIncrement(_) | CacheCheck(_)
            ),
            Request::Queue(write) => {
                matches!(write, QueuePush(_) | QueueSend(_) | QueueAck(_) | QueueNack(_))
            }
            _ => false,
        };
        if !takes {
            return Err(Outcome::refused(Code::BadMessage));
        }
        write.set_call(of.call);
        write.vet().map_err(Outcome::refused)?;
        let is_beside = write.name().map(name::tag) == Some(name::tag(of.name));
        if is_beside { Ok(write) } else { Err(Outcome::refused(Code::BatchApart)) }
    }
}

/// The message that a write takes away.
fn message_of(write: &QueueRequest<'_>) -> Option<u64> {
    match write {
        QueueRequest::QueueAck(it) => Some(it.id),
        QueueRequest::QueueNack(it) => Some(it.id),
        _ => None,
    }
}

/// A refusal, with which of the writes it is of.
fn in_batch(refused: Outcome, place: usize) -> Outcome {
    let Outcome::Refused { code, detail } = refused else { unreachable!("it is a refusal") };
    let version = match detail.as_deref() {
        Some(Detail::Version(version)) => *version,
        _ => 0,
    };
    let place = u16::try_from(place).unwrap_or(u16::MAX);
    Outcome::Refused { code, detail: Some(Box::new(Detail::InBatch { place, version })) }
}

/// None is done where one is refused.
fn does_half() -> bool {
    mutant::on(Mutant::BatchHalfDone)
}

/// A message that would be refused for an earlier one of the same batch refuses the batch. `groups` has their queues and groups.
fn vet_unique<'a>(
    write: QueueRequest<'a>,
    groups: &mut BTreeSet<[&'a [u8]; 2]>,
) -> Result<(), Code> {
    let QueueRequest::QueueSend(send) = write else { return Ok(()) };
    let mut drafts = Draft::each(send.drafts).flatten();
    let meets =
        drafts.any(|it| !groups.insert([send.name, it.group]) && it.unique == Unique::Refuse);
    assert!(groups.len() <= SEND_MESSAGES_MAX, "the batch's messages were counted");
    if meets { Err(Code::NotUnique) } else { Ok(()) }
}
