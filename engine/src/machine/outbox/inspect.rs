//! Invariant checks and sorted snapshot rows of the outbox, for the simulator and tests.

use super::Outbox;
use crate::level::Level;
use crate::limits::{
    OUTBOX_BATCH_MAX, OUTBOX_BYTES_MAX, OUTBOX_MESSAGE_BYTES_MAX, OUTBOX_MESSAGES_MAX,
};
use crate::machine::codec::{put_sorted, row};
use alloc::vec::Vec;

impl Outbox {
    pub(in crate::machine) fn put_sorted(&self, out: &mut Vec<u8>) {
        put_sorted(out, self.each_row().map(|next| row(|out| next.put(out))));
    }

    /// Checks the invariants of the outbox of a shard that is at feature level `level` and has
    /// split off at most `children` shards.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, level: Level, children: usize) {
        let mut count = 0;
        let mut bytes = 0;
        for sent in self.sent.values() {
            // The waiting messages must be the most recent ones.
            let first = sent.last + 1 - sent.waiting.len() as u64;
            assert!(sent.waiting.keys().copied().eq(first..=sent.last), "no number is left out");
            count += sent.waiting.len();
            bytes += sent.waiting.values().map(|message| message.len()).sum::<usize>();
        }
        assert_eq!((count, bytes), (self.count, self.bytes), "waiting messages are counted");

        // Each child shard has its own allowance for forwarded messages.
        let forwarded = children * OUTBOX_BATCH_MAX;
        assert!(count <= OUTBOX_MESSAGES_MAX + forwarded, "the outbox is bounded");
        assert!(
            bytes <= OUTBOX_BYTES_MAX + forwarded * OUTBOX_MESSAGE_BYTES_MAX,
            "the outbox is bounded"
        );

        let is_empty = self.sent.is_empty() && self.accepted.is_empty();
        assert!(is_empty || level.rules().outbox, "the outbox is empty below its level");
    }
}
