//! Generates names that hash to a chosen shard.

use wire::name;
use wire::queues::subscription::Address;

/// The name of each topic's subscription.
pub(super) const SUBSCRIPTION: &str = "workers";

/// Names in one contiguous buffer, addressed by index.
#[derive(Clone, Debug, Default)]
pub struct Names {
    bytes: Vec<u8>,
    ends: Vec<u32>,
    by_shard: Vec<Vec<u32>>,
}

impl Names {
    /// Creates an empty set of names for a cluster of `shards` shards.
    pub fn new(shards: u32) -> Names {
        Names { by_shard: vec![Vec::new(); shards as usize], ..Names::default() }
    }

    /// Returns the names of a run's queues, one in each shard. The index of a name is its shard.
    pub fn queues(prefix: &str, run: u64, shards: u32) -> Names {
        let mut names = Names::new(shards);
        for shard in 0..shards {
            names.add_in(&format!("{prefix}queue-{run:x}"), shard);
        }
        names
    }

    /// Adds a name to the shard that it hashes to. Returns its index.
    pub fn add(&mut self, name: &[u8]) -> u32 {
        let index = u32::try_from(self.ends.len()).expect("there are few names");
        self.bytes.extend_from_slice(name);
        self.ends.push(u32::try_from(self.bytes.len()).expect("names are short"));
        let shards = u32::try_from(self.by_shard.len()).expect("shards are counted in a u32");
        self.by_shard[name::shard(name, shards) as usize].push(index);
        index
    }

    /// Adds a name that begins with `prefix` and hashes to `shard`. Returns its index.
    pub fn add_in(&mut self, prefix: &str, shard: u32) -> u32 {
        let name = self.find_in(shard, |n| format!("{prefix}-{n}"));
        self.add(name.as_bytes())
    }

    /// Adds two names that share a hash tag (`{tag}`), and so both belong to `shard`. `prefix` must
    /// contain the tag's opening brace. For example, the prefix `{pair` and the ends `a` and `b`
    /// give `{pair-3}a` and `{pair-3}b`, where 3 is chosen so that the tag hashes to `shard`.
    pub fn add_tagged(&mut self, prefix: &str, shard: u32, ends: [&str; 2]) {
        let tagged = self.find_in(shard, |n| format!("{prefix}-{n}}}"));
        for end in ends {
            self.add(format!("{tagged}{end}").as_bytes());
        }
    }

    /// Returns the first of `name(0)`, `name(1)`, ... that hashes to `shard`.
    fn find_in(&self, shard: u32, name: impl Fn(u32) -> String) -> String {
        let shards = u32::try_from(self.by_shard.len()).expect("shards are counted in a u32");
        assert!(shard < shards, "there is such a shard");
        let mut tries = (0..).map(name);
        let found = tries.find(|candidate| name::shard(candidate.as_bytes(), shards) == shard);
        found.expect("numbers go on for ever")
    }

    /// Returns the name at `index`.
    pub fn get(&self, index: u32) -> &[u8] {
        let index = index as usize;
        let start = if index == 0 { 0 } else { self.ends[index - 1] as usize };
        &self.bytes[start..self.ends[index] as usize]
    }

    /// Returns the indexes of the names that hash to `shard`.
    pub fn in_shard(&self, shard: u32) -> &[u32] {
        &self.by_shard[shard as usize]
    }

    /// Returns the number of names.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns true if there are no names.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }
}

/// Returns the name of the queue from which a topic's subscription delivers.
pub(super) fn subscription_queue(topic: &[u8]) -> Vec<u8> {
    Address { topic, subscription: SUBSCRIPTION.as_bytes(), partition: 0 }.name()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_live_where_they_were_asked_to() {
        let mut names = Names::new(12);
        for shard in 0..12 {
            let index = names.add_in("bench/lock-7", shard);
            assert_eq!(name::shard(names.get(index), 12), shard);
            assert_eq!(names.in_shard(shard), [index]);
        }
        assert_eq!(names.len(), 12);
    }

    #[test]
    fn names_with_one_tag_live_in_one_shard() {
        let mut names = Names::new(12);
        for shard in 0..12 {
            names.add_tagged("bench/{pair", shard, ["/a", "/b"]);
            assert_eq!(names.in_shard(shard), [2 * shard, 2 * shard + 1]);
        }
        assert!(names.get(0).starts_with(b"bench/{pair-") && names.get(1).ends_with(b"}/b"));
    }
}
