//! The mapping of names to shards while the number of shards grows.
//!
//! A cluster doubles its shards by splitting them one at a time, in order (linear hashing). Shard `s` of `N` keeps the names whose
//! hash is `s` modulo `2N`, and gives those with `s + N` to a new shard. Between splits this is [`name::shard`].

use crate::name;

/// The highest number of shards of a cluster.
pub const SHARDS_MAX: u32 = 4096;

/// The amount by which the placement epoch rises with each doubling. A request's epoch therefore reveals its client's shard count.
pub const EPOCH_STRIDE: u64 = 1_000_000_000;

/// The shards of a cluster at one moment. A later layout of the same cluster compares greater.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Layout {
    base: u32,
    split: u32,
}

/// The names of one shard: those whose hash is `shard` modulo `modulus`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range {
    /// The shard's number.
    pub shard: u32,
    /// The number of shards that the cluster would have if all had been split as often as this one.
    pub modulus: u32,
}

impl Layout {
    /// The layout of `shards` shards, none of which is ahead of the others.
    pub const fn even(shards: u32) -> Layout {
        assert!(shards > 0, "a cluster has at least one shard");
        Layout { base: shards, split: 0 }
    }

    /// The layout in which the first `split` of `base` shards have been split. `None` if there is no such layout.
    pub fn new(base: u32, split: u32) -> Option<Layout> {
        (split < base && base <= SHARDS_MAX && base + split <= SHARDS_MAX)
            .then_some(Layout { base, split })
    }

    /// The layout of a cluster that began with `initial_shards` and has `count` shards now. `None` if there is no such
    /// layout.
    pub fn with_count(initial_shards: u32, count: u32) -> Option<Layout> {
        let base = initial_shards << count.checked_div(initial_shards)?.checked_ilog2()?;
        Layout::new(base, count - base)
    }

    /// The number of shards before the doubling that is in progress, or of all shards if none is.
    pub fn base(self) -> u32 {
        self.base
    }

    /// The number of shards that the current doubling has split, which is also the next shard to split.
    pub fn split(self) -> u32 {
        self.split
    }

    /// The number of shards. They are numbered from 0, so this is also the number of the next new shard.
    pub fn count(self) -> u32 {
        self.base + self.split
    }

    /// The layout after shard [`Layout::split`] has given half of its names to shard [`Layout::count`].
    #[must_use]
    pub fn next(self) -> Layout {
        match self.split + 1 {
            all if all == self.base => Layout::even(2 * self.base),
            split => Layout { split, ..self },
        }
    }

    /// Whether splits lead from this layout to `later`, or the two are equal.
    pub fn leads_to(self, later: Layout) -> bool {
        self <= later
            && later.base.is_multiple_of(self.base)
            && (later.base / self.base).is_power_of_two()
    }

    /// The shard of a name.
    #[inline]
    pub fn shard(self, name: &[u8]) -> u32 {
        self.shard_of_hash(name::hash(name))
    }

    /// The shard of the names with this [`name::hash`].
    #[inline]
    pub fn shard_of_hash(self, hash: u64) -> u32 {
        let shard = remainder(hash, self.base);
        if shard < self.split { remainder(hash, 2 * self.base) } else { shard }
    }

    /// True if `shard` has the names with this hash, or had them in an earlier layout of a cluster that began with
    /// `initial_shards`.
    pub fn descends(self, initial_shards: u32, hash: u64, shard: u32) -> bool {
        let last = self.range(self.shard_of_hash(hash)).modulus;
        let moduli = core::iter::successors(Some(initial_shards), |modulus| modulus.checked_mul(2));
        moduli.take_while(|modulus| *modulus <= last).any(|it| remainder(hash, it) == shard)
    }

    /// The names of one of the shards.
    pub fn range(self, shard: u32) -> Range {
        assert!(shard < self.count(), "the layout has this shard");
        let is_split = shard < self.split || shard >= self.base;
        Range { shard, modulus: if is_split { 2 * self.base } else { self.base } }
    }
}

impl Range {
    /// Whether a name belongs to the shard.
    #[inline]
    pub fn contains(self, name: &[u8]) -> bool {
        self.contains_hash(name::hash(name))
    }

    /// Whether the names with this [`name::hash`] belong to the shard.
    #[inline]
    pub fn contains_hash(self, hash: u64) -> bool {
        remainder(hash, self.modulus) == self.shard
    }

    /// Whether `shard` is this range's shard, or arises from it by later splits.
    pub fn leads_to(self, shard: u32) -> bool {
        shard % self.modulus == self.shard
    }

    /// The ranges of the parent and of the child after a split.
    pub fn halves(self) -> [Range; 2] {
        let modulus = 2 * self.modulus;
        [self.shard, self.shard + self.modulus].map(|shard| Range { shard, modulus })
    }

    /// The layout that the split of this range leads to. All lower shards were split before it.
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
