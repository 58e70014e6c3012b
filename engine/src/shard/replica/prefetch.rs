//! Prefetching for a batch of committed entries, so that their cache misses overlap.

use super::Replica;
use crate::ids::Index;
use crate::machine::WARM_MAX;
use wire::message::{CachePut, QueueSettle};
use wire::queues::{Receipt, Row};

impl Replica {
    /// Looks ahead at the lines that entries are about to write, and at the first message that each is about to settle. One alone
    /// waits as long as its look would.
    pub(in crate::shard) fn warm_entries(&mut self, first: Index, last: Index) {
        assert!(last.0 - first.0 < WARM_MAX as u64, "a batch fits the scratch space");
        if first == last {
            return;
        }
        let (mut settled, mut count) = ([0; WARM_MAX], 0);
        let entries = (first.0..=last.0).filter_map(|index| self.raft.log().entry(Index(index)));
        // By hand: it was checked when it was proposed, and is checked again when it is applied.
        let keys = entries.filter_map(|entry| match entry.header.kind {
            CachePut::KIND => CachePut::decode(entry.payload).ok().map(|put| put.key),
            QueueSettle::KIND => {
                let receipts = QueueSettle::decode(entry.payload).ok()?.receipts;
                settled[count] = Receipt::each(receipts).next()?.ok()?.id;
                count += 1;
                None
            }
            _ => None,
        });
        self.state.warm(keys, &mut self.warm);
        if count > 1 {
            self.state.warm_deliveries(&settled[..count]);
        }
    }
}
