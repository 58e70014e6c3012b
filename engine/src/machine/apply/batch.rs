//! Atomic batches: several writes that are applied together or not at all.
//!
//! Each write is first validated against the state before the batch. If none would be refused, all
//! are applied. No two writes may name the same key or message, because applying the first could
//! make the second fail after it was validated.
//!
//! # Invariants
//!
//! - A validated write succeeds. No time passes within a batch, and nothing is evicted before the
//!   batch's last write.

use crate::level::Level;
use crate::limits::BATCH_WRITES_MAX;
use crate::machine::cache::budget::Growth;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::queues::Pushed;
use crate::machine::{ApplyContext, Machine, Outcome};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use wire::limits::{FAN_OUT_MAX, SEND_MESSAGES_MAX};
use wire::message::{CacheBatch, CacheRequest, LockRequest, QueueRequest};
use wire::queues::{Draft, Row, Unique};
use wire::{Code, Detail, Kind, Request, batch, name};

impl Machine {
    /// Applies all of a batch's writes, or none of them.
    #[cold]
    pub(in crate::machine) fn apply_batch(
        &mut self,
        caller: SessionCall,
        request: &CacheBatch<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        if let Err(refused) = self.validate_batch(caller, request, context) {
            return refused;
        }
        self.cache.begin_batch();
        self.queues.begin_batch();
        for write in batch::split(request.writes) {
            let write =
                self.decode_batch_write(caller, request, write).expect("the write was validated");
            let verdict = self.serve(caller, &write, context);
            assert!(
                matches!(verdict, Verdict::Now(Outcome::Done { .. } | Outcome::Receipts(_))),
                "a validated write succeeds"
            );
        }
        self.queues.end_batch();
        self.cache.end_batch(&mut self.registry);
        Outcome::Done { token: 0 }
    }

    /// Validates every write of a batch, and returns the first refusal.
    fn validate_batch(
        &mut self,
        caller: SessionCall,
        request: &CacheBatch<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Outcome> {
        let (mut keys, mut messages, mut groups) = (Vec::new(), Vec::new(), BTreeSet::new());
        let (mut pool_bytes, mut pushed) = (Vec::new(), BTreeMap::new());
        let mut growth = Growth::default();
        for (place, write) in batch::split(request.writes).enumerate() {
            let refused = match self.decode_batch_write(caller, request, write) {
                Ok(_) if place >= BATCH_WRITES_MAX => Err(Outcome::refused(Code::BadMessage)),
                Ok(Request::Cache(write)) => {
                    let key = Request::Cache(write).name().unwrap_or_default();
                    let is_new = !keys.contains(&key);
                    keys.push(key);
                    match is_new && self.cache.has_room(&write, &mut pool_bytes) {
                        true => self.cache.validate_write(&mut self.registry, &write, &mut growth),
                        false if is_new => Err(Outcome::refused(Code::OverBudget)),
                        false => Err(Outcome::refused(Code::BadMessage)),
                    }
                }
                Ok(Request::Queue(write)) => {
                    let is_new = message_of(&write).is_none_or(|id| !messages.contains(&id));
                    messages.extend(message_of(&write));
                    match is_new {
                        true => {
                            self.validate_queue_write(caller.session, write, &mut pushed, context)
                        }
                        false => Err(Code::BadMessage),
                    }
                    .and_then(|()| validate_unique(write, &mut groups))
                    .map_err(Outcome::refused)
                }
                Ok(_) => unreachable!("a batch has only cache and queue writes"),
                Err(refused) => Err(refused),
            };
            refused.map_err(|refused| in_batch(refused, place))?;
        }
        let is_empty = keys.is_empty() && pushed.is_empty();
        if is_empty { Err(Outcome::refused(Code::BadMessage)) } else { Ok(()) }
    }

    /// Validates a queue write. `pushed` totals the messages that the batch's earlier writes push
    /// to each queue. At feature levels below [`Level::TOPICS`], all queues share one total.
    fn validate_queue_write<'a>(
        &mut self,
        by: u32,
        write: QueueRequest<'a>,
        pushed: &mut BTreeMap<Option<&'a [u8]>, Pushed>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        let name = Request::Queue(write).name().filter(|_| self.registry.level() >= Level::TOPICS);
        self.queues.validate(
            &mut self.registry,
            by,
            &write,
            pushed.entry(name).or_default(),
            context,
        )?;
        let count: usize = pushed.values().map(|it| it.count).sum();
        if pushed.values().map(|it| it.copies).sum::<usize>() > FAN_OUT_MAX {
            return Err(Code::SendTooWide);
        }
        if count > SEND_MESSAGES_MAX { Err(Code::TooLarge) } else { Ok(()) }
    }

    /// Decodes one write of a batch, checks that the batch may contain it, and gives it the batch's
    /// call number.
    fn decode_batch_write<'a>(
        &self,
        caller: SessionCall,
        request: &CacheBatch<'a>,
        write: Result<(Kind, &'a [u8]), Code>,
    ) -> Result<Request<'a>, Outcome> {
        use CacheRequest::{CacheCheck, CacheDelete, CacheIncrement, CachePut, CacheTouch};
        use QueueRequest::{QueueAck, QueueNack, QueuePush, QueueSend};
        let write = write.and_then(|(kind, body)| self.read_write(kind, body));
        let mut write = write.map_err(Outcome::refused)?;
        if let Request::Lock(LockRequest::LockGuarded(mut guarded)) = write {
            guarded.call = request.call;
            write = self.guarded(&guarded).map_err(|code| match code {
                Code::GuardStale => {
                    self.registry.refused_under(caller.session, guarded.fence, code)
                }
                _ => Outcome::refused(code),
            })?;
        }
        let is_allowed = match write {
            Request::Cache(write) => matches!(
                write,
                CachePut(_) | CacheDelete(_) | CacheTouch(_) | CacheIncrement(_) | CacheCheck(_)
            ),
            Request::Queue(write) => {
                matches!(write, QueuePush(_) | QueueSend(_) | QueueAck(_) | QueueNack(_))
            }
            _ => false,
        };
        if !is_allowed {
            return Err(Outcome::refused(Code::BadMessage));
        }
        write.set_call(request.call);
        write.validate().map_err(Outcome::refused)?;
        let has_same_tag = write.name().map(name::tag) == Some(name::tag(request.name));
        if has_same_tag { Ok(write) } else { Err(Outcome::refused(Code::BatchApart)) }
    }
}

/// The id of the message that a write acks or nacks.
fn message_of(write: &QueueRequest<'_>) -> Option<u64> {
    match write {
        QueueRequest::QueueAck(it) => Some(it.id),
        QueueRequest::QueueNack(it) => Some(it.id),
        _ => None,
    }
}

/// Adds the position of the refused write to a refusal.
fn in_batch(refused: Outcome, place: usize) -> Outcome {
    let Outcome::Refused { code, detail } = refused else { unreachable!("it is a refusal") };
    let version = match detail.as_deref() {
        Some(Detail::Version(version)) => *version,
        _ => 0,
    };
    let place = u16::try_from(place).unwrap_or(u16::MAX);
    Outcome::Refused { code, detail: Some(Box::new(Detail::InBatch { place, version })) }
}

/// Returns `NotUnique` if a message has the option `Unique::Refuse`, and an earlier message of the
/// batch goes to the same queue and message group. `groups` collects the (queue, group) pairs seen
/// so far.
fn validate_unique<'a>(
    write: QueueRequest<'a>,
    groups: &mut BTreeSet<[&'a [u8]; 2]>,
) -> Result<(), Code> {
    let QueueRequest::QueueSend(send) = write else { return Ok(()) };
    let mut drafts = Draft::each(send.drafts).flatten();
    let conflicts =
        drafts.any(|it| !groups.insert([send.name, it.group]) && it.unique == Unique::Refuse);
    assert!(groups.len() <= SEND_MESSAGES_MAX, "the batch's messages were counted");
    if conflicts { Err(Code::NotUnique) } else { Ok(()) }
}
