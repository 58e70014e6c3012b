//! Labelled records that a queue keeps for a limited time ([`Memo`]): deduplication ids, and
//! readers' offsets.

use super::capacity::MEMO_BYTES;
use super::{LabelKey, Queues};
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{QueueId, QueueTimer, SessionRegistry, Timer};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::message::QueueMark;

/// The extra time for which a reader's offset is kept beyond the retention period. The offset must
/// outlive the retained messages, and they may expire slightly late.
const POSITION_SLACK_MS: u32 = 1_000;

/// The meaning of a memo's label: a deduplication id, or the name of a reader whose offset is
/// stored.
#[derive(Clone, Copy)]
pub(super) enum MemoKind {
    Dedup = 0,
    Position = 1,
}

/// An expiring record that maps a label (a deduplication id or a reader's name) to a message id.
pub(super) struct Memo {
    /// The table key: the queue's slot, the memo's kind and its label, encoded as a [`LabelKey`].
    pub(super) key: SmallBytes,
    pub(super) queue: QueueId,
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
    /// Returns the message id stored under a label. An expired record is ignored, even if its timer
    /// has not fired yet.
    pub(super) fn find_memo(
        &self,
        now: Elapsed,
        queue: QueueId,
        kind: MemoKind,
        label: &[u8],
    ) -> Option<u64> {
        if label.is_empty() {
            return None;
        }

        let slot = self.memos.find(LabelKey::new(queue, kind as u8, label).get())?;
        let memo = &self.memos[slot];
        (now < memo.until && memo.number > self.queues[queue].memos_void_through).then_some(memo.id)
    }

    /// Invalidates a queue's deduplication ids and reader offsets when its topic is deleted. There
    /// may be millions of them, too many to remove at once, so each row stays until its timer
    /// fires.
    pub(super) fn void_memos(&mut self, registry: &SessionRegistry, queue: QueueId) {
        if self.queues[queue].memos > 0 {
            self.save_queue(queue);
            let row = self.queues.row_mut(queue);
            assert!(
                row.memos_void_through < registry.issued(),
                "its memos are newer than its last topic"
            );
            row.memos_void_through = registry.issued();
            row.memos = 0;
        }
    }

    /// Records a pushed message's deduplication id, if it has one, for the policy's deduplication
    /// window.
    pub(super) fn remember_dedup_id(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        dedup: &[u8],
        id: u64,
    ) {
        let for_ms = self.queues[queue].policy().dedup_ms;
        if !dedup.is_empty() && for_ms > 0 {
            self.remember(registry, queue, MemoKind::Dedup, dedup, id, for_ms);
        }
    }

    /// True if a reader has a stored offset.
    pub(super) fn has_offset(&self, name: &[u8], reader: &[u8]) -> bool {
        let Some(queue) = self.queues.find(name) else { return false };
        let key = LabelKey::new(queue, MemoKind::Position as u8, reader);
        self.memos.find(key.get()).is_some()
    }

    /// Stores a reader's offset.
    pub(super) fn store_offset(
        &mut self,
        registry: &mut SessionRegistry,
        mark: &QueueMark<'_>,
    ) -> Result<(), Code> {
        let found = self.queues.find(mark.name);
        let queue = found.filter(|_| self.is_partition(found)).ok_or(Code::TopicUnknown)?;
        if mark.reader.is_empty() {
            return Err(Code::BadMessage);
        }

        // Replacing a stored offset takes no more memory.
        if self.find_memo(registry.clock(), queue, MemoKind::Position, mark.reader).is_none() {
            self.validate_memory(Some(queue))?;
        }

        let for_ms = self.queues[queue].policy().retain_ms + POSITION_SLACK_MS;
        self.remember(registry, queue, MemoKind::Position, mark.reader, mark.id, for_ms);
        Ok(())
    }

    fn remember(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        kind: MemoKind,
        label: &[u8],
        id: u64,
        for_ms: u32,
    ) {
        assert!(!label.is_empty() && for_ms > 0, "there is something to remember");

        let key = LabelKey::new(queue, kind as u8, label);
        if let Some(before) = self.memos.find(key.get()) {
            self.forget(registry, before);
        }

        let number = registry.issue_number();
        let until = registry.clock() + millis(for_ms);
        self.insert_memo(registry, Memo { key: key.get().into(), queue, number, id, until });
    }

    pub(super) fn insert_memo(&mut self, registry: &mut SessionRegistry, memo: Memo) {
        let Memo { queue, number, until, .. } = memo;
        let slot = self.memos.insert(memo);
        registry.arm(until, number, Timer::Queue(QueueTimer::Memo, slot));

        self.charge(queue, MEMO_BYTES);
        let row = &mut self.queues.rows_mut()[queue];
        row.memos += u64::from(number > row.memos_void_through);
    }

    /// Removes a memo (a stored deduplication id or reader offset). Returns the slot of its queue.
    pub(super) fn forget(&mut self, registry: &mut SessionRegistry, slot: u32) -> QueueId {
        self.save_memo(slot);
        let memo = self.memos.remove(slot);
        registry.disarm(memo.until, memo.number);

        self.charge(memo.queue, -MEMO_BYTES);
        let row = &mut self.queues.rows_mut()[memo.queue];
        row.memos -= u64::from(memo.number > row.memos_void_through);
        memo.queue
    }
}
