//! Labelled records that a queue keeps for a limited time ([`Memo`]): deduplication ids, and readers' offsets.

use super::capacity::MEMO_BYTES;
use super::{LabelKey, Queues};
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{Ledger, QueueTimer, Timer};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::message::QueueMark;

/// How much longer than the retention a position is remembered, in milliseconds: what is kept may end a little late.
const POSITION_SLACK_MS: u32 = 1_000;

/// What a label is.
#[derive(Clone, Copy)]
pub(super) enum MemoKind {
    Dedup = 0,
    Position = 1,
}

/// A message's id under a label.
pub(super) struct Memo {
    /// A [`LabelKey`].
    pub(super) key: SmallBytes,
    pub(super) queue: u32,
    pub(super) number: u64,
    pub(super) id: u64,
    pub(super) until: Elapsed,
}

impl Row for Memo {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl Queues {
    /// What is remembered under a label, whether or not timers are late.
    pub(super) fn recall(
        &self,
        now: Elapsed,
        queue: u32,
        kind: MemoKind,
        label: &[u8],
    ) -> Option<u64> {
        if label.is_empty() {
            return None;
        }
        let memo = &self.memos[self.memos.find(LabelKey::new(queue, kind as u8, label).get())?];
        (now < memo.until && memo.number > self.queues[queue].voided).then_some(memo.id)
    }

    /// A queue's memos end with its topic. They may be millions, so their rows stay until their timers fire.
    pub(super) fn void_memos(&mut self, ledger: &Ledger, queue: u32) {
        if self.queues[queue].memos > 0 && ends_with_topic() {
            self.keep_queue(queue);
            let row = self.queues.row_mut(queue);
            assert!(row.voided < ledger.issued(), "its memos are newer than its last topic");
            (row.voided, row.memos) = (ledger.issued(), 0);
        }
    }

    /// A message came with this deduplication id, or with none.
    pub(super) fn remember_push(&mut self, ledger: &mut Ledger, queue: u32, dedup: &[u8], id: u64) {
        let for_ms = dedup_window_ms(self.queues[queue].policy().dedup_ms);
        if !dedup.is_empty() && for_ms > 0 {
            self.remember(ledger, queue, (MemoKind::Dedup, dedup), id, for_ms);
        }
    }

    /// Whether a reader's position has a row.
    pub(super) fn has_mark(&self, name: &[u8], reader: &[u8]) -> bool {
        let key = self
            .queues
            .find(name)
            .map(|queue| LabelKey::new(queue, MemoKind::Position as u8, reader));
        key.is_some_and(|key| self.memos.find(key.get()).is_some())
    }

    /// Keeps a reader's position.
    pub(super) fn mark(&mut self, ledger: &mut Ledger, mark: &QueueMark<'_>) -> Result<(), Code> {
        let found = self.queues.find(mark.name);
        let queue = found.filter(|_| self.version(found) > 0).ok_or(Code::TopicUnknown)?;
        if mark.reader.is_empty() {
            return Err(Code::BadMessage);
        }
        if self.recall(ledger.clock(), queue, MemoKind::Position, mark.reader).is_none() {
            self.vet_memory(Some(queue))?;
        }
        let for_ms = self.queues[queue].policy().retain_ms + POSITION_SLACK_MS;
        self.remember(ledger, queue, (MemoKind::Position, mark.reader), mark.id, for_ms);
        Ok(())
    }

    fn remember(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        (kind, label): (MemoKind, &[u8]),
        id: u64,
        for_ms: u32,
    ) {
        assert!(!label.is_empty() && for_ms > 0, "there is something to remember");
        let key = LabelKey::new(queue, kind as u8, label);
        if let Some(before) = self.memos.find(key.get()) {
            self.forget(ledger, before);
        }
        let (number, until) = (ledger.issue(), ledger.clock() + millis(for_ms));
        self.insert_memo(ledger, Memo { key: key.get().into(), queue, number, id, until });
    }

    pub(super) fn insert_memo(&mut self, ledger: &mut Ledger, memo: Memo) {
        let Memo { queue, number, until, .. } = memo;
        ledger.arm(until, number, Timer::Queue(QueueTimer::Memo, self.memos.insert(memo)));
        self.charge(queue, MEMO_BYTES);
        let row = &mut self.queues.rows_mut()[queue];
        row.memos += u64::from(number > row.voided);
    }

    /// Forgets one. Names its queue.
    pub(super) fn forget(&mut self, ledger: &mut Ledger, slot: u32) -> u32 {
        self.keep_memo(slot);
        let memo = self.memos.remove(slot);
        ledger.disarm(memo.until, memo.number);
        self.charge(memo.queue, -MEMO_BYTES);
        let row = &mut self.queues.rows_mut()[memo.queue];
        row.memos -= u64::from(memo.number > row.voided);
        memo.queue
    }
}

/// A new topic knows no deduplication id of an earlier one.
fn ends_with_topic() -> bool {
    !mutant::on(Mutant::DedupOutlivesTopic)
}

/// A deduplication id is remembered for the policy's whole window.
fn dedup_window_ms(policy_ms: u32) -> u32 {
    policy_ms >> u32::from(mutant::on(Mutant::DedupShort))
}
