//! Cache keys in a dense table, so that a lookup takes one memory access.

use super::names::Names;
use node::bench::prefetch::touch;
use std::ops::Range;

/// A table of keys in fixed-size rows. The keys of each shard have consecutive indexes.
#[derive(Clone, Debug)]
pub struct Keys {
    /// Each row has the key, zero padding, and the key's length in the last byte.
    rows: Vec<u8>,
    row_bytes: usize,
    /// For each shard, the index after its last key.
    ends: Vec<u32>,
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
        Keys { ends: ends.collect(), rows, row_bytes }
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
}
