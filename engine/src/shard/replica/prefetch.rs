//! Prefetches the data for a batch of committed log entries into the CPU cache, so that the memory accesses overlap.

use super::Replica;
use crate::ids::Index;
use crate::machine::PREFETCH_MAX;
use wire::message::{CachePut, QueueSettle};
use wire::queues::{Receipt, Row};

impl Replica {
    /// Prefetches into the CPU cache the data needed to apply log entries `first..=last`: the key of each `CachePut`,
    /// and the first message of each `QueueSettle`. Does nothing for a single entry, because the gain comes from
    /// overlapping the cache misses of several entries.
    pub(in crate::shard) fn warm_entries(&mut self, first: Index, last: Index) {
        assert!(last.0 - first.0 < PREFETCH_MAX as u64, "a batch fits the scratch space");
        if first == last {
            return;
        }
        let (mut message_ids, mut count) = ([0; PREFETCH_MAX], 0);
        let entries = (first.0..=last.0).filter_map(|index| self.raft.log().entry(Index(index)));
        // Skip validation: each payload was validated when proposed, and is validated again when applied.
        let keys = entries.filter_map(|entry| match entry.header.kind {
            CachePut::KIND => CachePut::decode(entry.payload).ok().map(|put| put.key),
            QueueSettle::KIND => {
                let receipts = QueueSettle::decode(entry.payload).ok()?.receipts;
                message_ids[count] = Receipt::each(receipts).next()?.ok()?.id;
                count += 1;
                None
            }
            _ => None,
        });
        self.state.warm(keys, &mut self.warm);
        if count > 1 {
            self.state.warm_deliveries(&message_ids[..count]);
        }
    }
}
