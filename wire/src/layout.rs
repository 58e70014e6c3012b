//! The mapping of names to shards while the number of shards grows.
//!
//! A cluster doubles its `N` shards by splitting them one at a time, in order (linear hashing).
//! When shard `s` splits, it keeps the names with `hash % 2N == s`. Its other names move to the new
//! shard `s + N`.
//!
//! While no doubling is in progress, the mapping is the same as [`name::shard`].

use crate::name;

/// The highest number of shards of a cluster.
pub const SHARDS_MAX: u32 = 4096;

/// The amount by which the placement epoch (the version number of the cluster's topology) rises
/// each time the shard count doubles. Other changes raise it by far less. Dividing the epoch in a
/// request's header by this stride therefore gives the number of doublings that the client knew of
/// when it routed the request.
pub const EPOCH_STRIDE: u64 = 1_000_000_000;

/// A cluster's shard layout at one moment. Layouts of one cluster are ordered from oldest to
/// newest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Layout {
    base: u32,
    split: u32,
}

/// The set of names that one shard owns: those whose hash modulo `modulus` equals `shard`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    /// The shard's number.
    pub shard: u32,
    /// The number of shards that the cluster would have if all had been split as often as this one.
    pub modulus: u32,
}

impl Layout {
    /// The layout of `shards` shards with no doubling in progress.
    pub const fn even(shards: u32) -> Layout {
        assert!(shards > 0, "a cluster has at least one shard");
        Layout { base: shards, split: 0 }
    }

    /// The layout in which the first `split` of `base` shards have been split. `None` if there is
    /// no such layout.
    pub fn new(base: u32, split: u32) -> Option<Layout> {
        (split < base && base <= SHARDS_MAX && base + split <= SHARDS_MAX)
            .then_some(Layout { base, split })
    }

    /// The layout of a cluster that began with `initial_shards` and has `count` shards now. `None`
    /// if there is no such layout.
    pub fn with_count(initial_shards: u32, count: u32) -> Option<Layout> {
        let doublings = count.checked_div(initial_shards)?.checked_ilog2()?;
        let base = initial_shards << doublings;
        Layout::new(base, count - base)
    }

    /// The number of shards at the start of the current round of doubling. If no round is in
    /// progress, this is the total number of shards.
    pub fn base(self) -> u32 {
        self.base
    }

    /// The number of shards that have been split in the current round of doubling. It is also the
    /// index of the next shard to split.
    pub fn split(self) -> u32 {
        self.split
    }

    /// The number of shards. They are numbered from 0, so this is also the index of the next new
    /// shard.
    pub fn count(self) -> u32 {
        self.base + self.split
    }

    /// Returns the layout after the next split, in which shard [`Layout::split`] gives half of its
    /// names to a new shard, numbered [`Layout::count`].
    #[must_use]
    pub fn next(self) -> Layout {
        match self.split + 1 {
            all if all == self.base => Layout::even(2 * self.base),
            split => Layout { split, ..self },
        }
    }

    /// True if `later` equals this layout, or results from it by further splits.
    pub fn leads_to(self, later: Layout) -> bool {
        self <= later
            && later.base.is_multiple_of(self.base)
            && (later.base / self.base).is_power_of_two()
    }

    /// Returns the shard that owns `name`.
    #[inline]
    pub fn shard(self, name: &[u8]) -> u32 {
        self.shard_of_hash(name::hash(name))
    }

    /// Returns the shard that owns the names with this [`name::hash`].
    #[inline]
    pub fn shard_of_hash(self, hash: u64) -> u32 {
        let shard = remainder(hash, self.base);
        if shard < self.split { remainder(hash, 2 * self.base) } else { shard }
    }

    /// True if `shard` owns the names with this hash, or owned them in an earlier layout.
    /// `initial_shards` is the shard count with which the cluster began.
    pub fn descends(self, initial_shards: u32, hash: u64, shard: u32) -> bool {
        let last = self.range(self.shard_of_hash(hash)).modulus;
        let moduli = core::iter::successors(Some(initial_shards), |modulus| modulus.checked_mul(2));
        moduli.take_while(|modulus| *modulus <= last).any(|it| remainder(hash, it) == shard)
    }

    /// The range of names that a shard owns.
    pub fn range(self, shard: u32) -> Range {
        assert!(shard < self.count(), "the layout has this shard");
        let is_split = shard < self.split || shard >= self.base;
        Range { shard, modulus: if is_split { 2 * self.base } else { self.base } }
    }
}

impl Range {
    /// True if a name belongs to this range.
    #[inline]
    pub fn contains(self, name: &[u8]) -> bool {
        self.contains_hash(name::hash(name))
    }

    /// True if the names with this [`name::hash`] belong to this range.
    #[inline]
    pub fn contains_hash(self, hash: u64) -> bool {
        remainder(hash, self.modulus) == self.shard
    }

    /// True if `shard` is this range's shard, or is created from it by later splits.
    pub fn leads_to(self, shard: u32) -> bool {
        shard % self.modulus == self.shard
    }

    /// Returns the hash ranges of the parent shard and of the new child shard after a split.
    pub fn halves(self) -> [Range; 2] {
        let modulus = 2 * self.modulus;
        [self.shard, self.shard + self.modulus].map(|shard| Range { shard, modulus })
    }

    /// Returns the cluster's layout after this range's shard has split. Shards split in order, so
    /// all shards with lower numbers have split by then.
    pub fn layout_after_split(self) -> Layout {
        Layout { base: self.modulus, split: self.shard }.next()
    }
}

#[inline]
fn remainder(hash: u64, modulus: u32) -> u32 {
    u32::try_from(hash % u64::from(modulus)).expect("a remainder of a u32 is a u32")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_split_moves_only_names_of_its_parent_and_only_to_its_child() {
        let mut layout = Layout::even(3);
        while layout.count() < 12 {
            let (next, parent) = (layout.next(), layout.range(layout.split()));
            assert_eq!(parent.halves(), [next.range(parent.shard), next.range(layout.count())]);
            assert_eq!(parent.layout_after_split(), next);
            for hash in 0..100 {
                let (before, after) = (layout.shard_of_hash(hash), next.shard_of_hash(hash));
                assert!(before == after || (before, after) == (parent.shard, layout.count()));
                let owners = (0..next.count()).filter(|it| next.range(*it).contains_hash(hash));
                assert_eq!(owners.collect::<Vec<_>>(), [after]);
            }
            layout = next;
        }
        assert_eq!(layout, Layout::even(12));
        assert_eq!(layout.shard(b"a/{x}"), name::shard(b"a/{x}", 12));
    }

    #[test]
    fn the_current_and_initial_counts_give_the_layout_and_the_earlier_shards_of_a_name() {
        let mut layout = Layout::even(3);
        for count in 3..30 {
            assert_eq!(Layout::with_count(3, count), Some(layout));
            layout = layout.next();
        }
        assert_eq!((Layout::with_count(3, 2), Layout::with_count(0, 2)), (None, None));
        let shards = |layout: Layout| (0..12).filter(move |it| layout.descends(3, 10, *it));
        assert!(shards(Layout::even(12)).eq([1, 4, 10]));
        assert!(shards(Layout::even(3).next()).eq([1]));
    }

    #[test]
    fn only_doublings_lead_to_a_later_layout() {
        let leads = |base, split| Layout::even(3).leads_to(Layout::new(base, split).unwrap());
        assert!(leads(3, 0) && leads(3, 2) && leads(6, 1) && leads(12, 0));
        assert!(!leads(9, 0) && !leads(4, 0) && !leads(1, 0));
        assert!(!Layout::even(3).next().leads_to(Layout::even(3)));
        for (base, split) in [(0, 0), (3, 3), (SHARDS_MAX, 1), (u32::MAX, 7)] {
            assert_eq!(Layout::new(base, split), None);
        }
    }
}
