//! Cache keys in a dense table, so that a lookup takes one memory access.

use super::names::Names;
use crate::scenario::Distribution;
use crate::zipf::Zipf;
use node::bench::prefetch::touch;
use std::ops::Range;
use wire::random::Random;

/// A table of keys in fixed-size rows. The keys of each shard have consecutive indexes.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Each row has the key, zero padding, and the key's length in the last byte.
    rows: Vec<u8>,
    row_bytes: usize,
    /// For each shard, the index after its last key.
    ends: Vec<u32>,
    /// For each shard, the popularity of its keys. Empty if all keys are equally likely.
    zipfs: Vec<Zipf>,
}

impl Keys {
    /// Builds the table from `names`, for a cluster of `shards` shards.
    pub fn new(names: &Names, shards: u32) -> Keys {
        let by_shard = (0..shards).map(|shard| names.in_shard(shard));
        let all = || by_shard.clone().flatten().map(|index| names.get(*index));
        let longest = all().map(<[u8]>::len).max().unwrap_or(0);
        let row_bytes = longest + 1;
        let mut rows = vec![0; names.len() * row_bytes];
        for (row, name) in rows.chunks_exact_mut(row_bytes).zip(all()) {
            row[..name.len()].copy_from_slice(name);
            row[longest] = u8::try_from(name.len()).expect("keys are short");
        }
        let ends = by_shard.clone().scan(0, |end, of| {
            *end += u32::try_from(of.len()).expect("keys are counted in a u32");
            Some(*end)
        });
        Keys { ends: ends.collect(), rows, row_bytes, zipfs: Vec::new() }
    }

    /// Returns `count` keys under `prefix`, and one more for each shard that would have none. Every
    /// load on a cluster uses the same keys, so that the cluster's memory does not grow from load
    /// to load.
    pub fn numbered(prefix: &str, count: usize, shards: u32) -> Keys {
        let mut names = Names::new(shards);
        for key in 0..count {
            names.add(format!("{prefix}line-{key:07}").as_bytes());
        }
        for shard in 0..shards {
            if names.in_shard(shard).is_empty() {
                names.add_in(&format!("{prefix}line-of-{shard}"), shard);
            }
        }
        Keys::new(&names, shards)
    }

    /// Sets the distribution of [`Keys::draw`]. It applies within each shard, because a connection
    /// uses the keys of only one.
    #[must_use]
    pub fn distributed(mut self, distribution: Option<Distribution>) -> Keys {
        if let Some(Distribution::Zipfian { skew }) = distribution {
            let counts = (0..self.ends.len() as u32).map(|shard| self.in_shard(shard).len());
            self.zipfs = counts.map(|count| Zipf::new(count, skew)).collect();
        }
        self
    }

    /// Returns the index of a random key of `shard`.
    #[inline]
    pub fn draw(&self, shard: u32, random: &mut Random) -> u32 {
        let keys = self.in_shard(shard);
        let rank = match self.zipfs.get(shard as usize) {
            Some(zipf) => zipf.draw(random),
            None => random.below(u64::from(keys.end - keys.start)) as u32,
        };
        keys.start + rank
    }

    /// Returns the key with this index.
    #[inline]
    pub fn name(&self, key: u32) -> &[u8] {
        let row = self.row(key);
        &row[..usize::from(row[self.row_bytes - 1])]
    }

    /// Prefetches a key into the CPU cache.
    #[inline]
    pub fn touch(&self, key: u32) {
        touch(self.row(key));
    }

    #[inline]
    fn row(&self, key: u32) -> &[u8] {
        let at = key as usize * self.row_bytes;
        &self.rows[at..at + self.row_bytes]
    }

    /// Returns the indexes of the keys in `shard`.
    #[inline]
    pub fn in_shard(&self, shard: u32) -> Range<u32> {
        let shard = shard as usize;
        let start = if shard == 0 { 0 } else { self.ends[shard - 1] };
        start..self.ends[shard]
    }

    /// Returns the number of keys.
    pub fn len(&self) -> usize {
        self.rows.len() / self.row_bytes
    }

    /// Returns true if there are no keys.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_a_shard_are_beside_each_other_and_live_there() {
        let mut names = Names::new(3);
        for number in 0..40 {
            names.add(format!("bench/{number}").as_bytes());
        }
        let keys = Keys::new(&names, 3);
        assert_eq!(keys.len(), 40);
        let mut seen = Vec::new();
        for shard in 0..3 {
            for key in keys.in_shard(shard) {
                assert_eq!(wire::name::shard(keys.name(key), 3), shard);
                seen.push(keys.name(key).to_vec());
            }
        }
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen.len(), 40);
    }

    #[test]
    fn a_zipfian_draw_favours_the_first_key_of_its_shard() {
        let draws_of_first = |distribution| {
            let keys = Keys::numbered("bench/", 3_000, 3).distributed(Some(distribution));
            let mut random = Random::new(7);
            let drawn: Vec<_> = (0..10_000).map(|_| keys.draw(1, &mut random)).collect();
            assert!(drawn.iter().all(|key| keys.in_shard(1).contains(key)));
            drawn.iter().filter(|key| **key == keys.in_shard(1).start).count()
        };

        assert!(draws_of_first(Distribution::Uniform) < 30);
        assert!((1_150..1_450).contains(&draws_of_first(Distribution::ZIPFIAN)));
    }
}
