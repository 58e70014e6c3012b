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
use wire::command::{Batch, CacheOp, Command, Op, QueueOp};
use wire::limits::{FAN_OUT_MAX, SEND_MESSAGES_MAX};
use wire::message::{QueuePush, QueueSend};
use wire::queues::{Draft, Row, Unique};
use wire::{Code, Detail, name};

/// The effects of the writes of a batch that have been validated so far.
#[derive(Default)]
struct Earlier<'a> {
    keys: Vec<&'a [u8]>,
    /// The bytes that are written to each pool of the cache.
    pool_bytes: Vec<u64>,
    growth: Growth,
    /// The ids of the messages that are acked or nacked.
    messages: Vec<u64>,
    /// The queue and message group of each message that is sent.
    groups: BTreeSet<[&'a [u8]; 2]>,
    /// The messages that are pushed to each queue. Before topics, all queues share one total.
    pushed: BTreeMap<Option<&'a [u8]>, Pushed>,
}

impl Earlier<'_> {
    /// Checks that all pushes together stay within the limits of a single send.
    fn check_send_limits(&self) -> Result<(), Code> {
        if self.pushed.values().map(|it| it.copies).sum::<usize>() > FAN_OUT_MAX {
            return Err(Code::SendTooWide);
        }
        if self.pushed.values().map(|it| it.count).sum::<usize>() > SEND_MESSAGES_MAX {
            return Err(Code::TooLarge);
        }
        Ok(())
    }
}

impl Machine {
    /// Applies all of a batch's writes, or none of them.
    #[cold]
    pub(in crate::machine) fn apply_batch(
        &mut self,
        caller: SessionCall,
        batch: &Batch<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        if let Err(refused) = self.validate_batch(caller, batch, context) {
            return refused;
        }

        self.cache.begin_batch();
        self.queues.begin_batch();
        for write in batch.writes() {
            let verdict = self.serve(caller, &write.op, context);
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
        batch: &Batch<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Outcome> {
        if batch.is_empty() {
            return Err(Outcome::refused(Code::BadMessage));
        }

        let mut earlier_writes = Earlier::default();
        for (position, write) in batch.writes().enumerate() {
            let add_position = |refused| in_batch(refused, position);
            self.check_form_guard_and_shard(caller, batch, &write).map_err(add_position)?;
            if position >= BATCH_WRITES_MAX {
                return Err(add_position(Outcome::refused(Code::BadMessage)));
            }

            let validated = match &write.op {
                Op::Cache(op) => self.validate_cache_write(op, &mut earlier_writes),
                Op::Queue(op) => self
                    .validate_queue_write(caller.session, op, &mut earlier_writes, context)
                    .map_err(Outcome::refused),
                _ => unreachable!("a batch has only cache and queue writes"),
            };
            validated.map_err(add_position)?;
        }
        Ok(())
    }

    /// Checks that a write is well-formed, that its guard holds, and that it belongs to the batch's
    /// shard.
    fn check_form_guard_and_shard(
        &self,
        caller: SessionCall,
        batch: &Batch<'_>,
        write: &Command<'_>,
    ) -> Result<(), Outcome> {
        self.check_enclosed(Level(write.level), write.envelope.and_then(|it| it.flaw))?;
        if let Some(guard) = write.guard() {
            self.check_guard(caller, guard)?;
        }

        let has_same_tag = write.name.map(name::tag) == Some(name::tag(batch.name));
        if has_same_tag { Ok(()) } else { Err(Outcome::refused(Code::BatchApart)) }
    }

    fn validate_cache_write<'a>(
        &mut self,
        write: &CacheOp<'a>,
        earlier: &mut Earlier<'a>,
    ) -> Result<(), Outcome> {
        let key = write.key().expect("each cache write of a batch has one key");
        if earlier.keys.contains(&key) {
            return Err(Outcome::refused(Code::BadMessage));
        }
        earlier.keys.push(key);

        let has_room = self.cache.has_room(write, &mut earlier.pool_bytes);
        if !has_room {
            return Err(Outcome::refused(Code::OverBudget));
        }
        self.cache.validate_write(&mut self.registry, write, &mut earlier.growth)
    }

    /// Checks that a queue write would succeed after the batch's `earlier` writes, and adds its
    /// effects to `earlier`.
    fn validate_queue_write<'a>(
        &mut self,
        session: u32,
        write: &QueueOp<'a>,
        earlier: &mut Earlier<'a>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        // A message may be acked or nacked only once in a batch.
        if let Some((id, _)) = write.footprint().delivery {
            if earlier.messages.contains(&id) {
                return Err(Code::BadMessage);
            }
            earlier.messages.push(id);
        }

        // The queue checks the write together with the earlier pushes, and adds it to their total.
        let pushed = earlier.pushed.entry(self.pushed_key(write)).or_default();
        self.queues.validate(&mut self.registry, session, write, pushed, context)?;

        earlier.check_send_limits()?;
        validate_unique(write, &mut earlier.groups)
    }

    /// The key of a write's total in `Earlier::pushed`, which is the name of the queue that it
    /// pushes to. It is `None` for any other write, and for all writes below `Level::TOPICS`.
    fn pushed_key<'a>(&self, write: &QueueOp<'a>) -> Option<&'a [u8]> {
        match write {
            QueueOp::Push(QueuePush { name, .. }) | QueueOp::Send(QueueSend { name, .. }, _)
                if self.registry.rules().topics =>
            {
                Some(*name)
            }
            _ => None,
        }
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
    write: &QueueOp<'a>,
    groups: &mut BTreeSet<[&'a [u8]; 2]>,
) -> Result<(), Code> {
    let QueueOp::Send(send, _) = write else { return Ok(()) };
    for draft in Draft::each(send.drafts).flatten() {
        let is_first = groups.insert([send.name, draft.group]);
        if !is_first && draft.unique == Unique::Refuse {
            return Err(Code::NotUnique);
        }
    }

    assert!(groups.len() <= SEND_MESSAGES_MAX, "the batch's messages were counted");
    Ok(())
}
