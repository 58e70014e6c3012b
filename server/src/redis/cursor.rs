//! `SCAN` cursors. They stay below 2^53, because JavaScript clients keep them in floating-point
//! numbers.
//!
//! A cursor has the shard in its low 12 bits, then 32 bits for the slot, and then the low 9 bits of
//! the leader's term. A shard restarts a listing whose term is not its own, so from term 512 on the
//! first page of each `SCAN` only reveals the full term.

use client::Cursor;
use wire::layout::SHARDS_MAX;

const SHARDS: u64 = SHARDS_MAX as u64;
/// The number of places in a shard that cursors can tell apart.
const PLACES: u64 = (1 << 53) / SHARDS;
/// A place has the term above this many bits of slot.
const SLOT_BITS: u32 = 32;

pub fn pack(Cursor { shard, place }: Cursor) -> u64 {
    place % PLACES * SHARDS + u64::from(shard)
}

pub fn unpack(cursor: u64) -> Cursor {
    Cursor { shard: (cursor % SHARDS) as u32, place: cursor / SHARDS }
}

/// Returns `asked` with its full term, if the shard restarted the listing only because that term
/// was cut short. `next` is the position after the page that the shard returned.
pub fn completed(asked: Cursor, next: Cursor) -> Option<Cursor> {
    let (dropped, kept) = (next.place / PLACES * PLACES, next.place % PLACES);
    let is_same_term = asked.shard == next.shard && asked.place >> SLOT_BITS == kept >> SLOT_BITS;
    (is_same_term && dropped > 0 && asked.place > 0)
        .then_some(Cursor { place: dropped + asked.place, ..asked })
}

#[test]
fn a_cursor_fits_53_bits_and_resumes_only_in_its_own_term() {
    let at = |term: u64, slot: u32| Cursor {
        shard: SHARDS_MAX - 1,
        place: term << SLOT_BITS | u64::from(slot),
    };
    for term in [1, 511, 512, 513, 100_000, u64::from(u32::MAX - 1)] {
        let issued = at(term, u32::MAX);
        assert!(pack(issued) < 1 << 53);
        let asked = unpack(pack(issued));
        assert_eq!(completed(asked, at(term, 7)).unwrap_or(asked), issued);
        assert_eq!(completed(asked, at(term + 1, 7)), None);
        assert_eq!(completed(asked, Cursor { shard: 0, ..at(term, 7) }), None);
    }
    // Earlier releases issue cursors with the full term.
    let old = at(600, 7);
    assert_eq!(unpack(old.place * SHARDS + u64::from(old.shard)), old);
    assert_eq!(completed(old, at(600, 9)), None);
}
