//! The cache keys in which the Redis port stores its data, and the state of a change between their
//! layouts.

use crate::bytes::Put;
use crate::name;
use alloc::vec::Vec;
use core::fmt;

/// The number of Redis databases.
pub const DATABASES: u8 = 16;

/// The prefix of the keys that hold loaded scripts. The permission `script:run` includes reading
/// and writing them.
pub const SCRIPTS: &[u8] = b"redis-scripts/";

macro_rules! prefixes {
    ($($n:literal)*) => { [$([concat!("redis", $n, "/"), concat!("redis", $n, "/{db", $n, "}")],)*] };
}

/// Each database's prefix in each [`KeyLayout`].
const PREFIXES: [[&str; 2]; DATABASES as usize] = prefixes!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15);

/// The prefix of a database's keys in every layout: its namespace, and a slash.
///
/// # Panics
/// If there is no such database.
#[inline]
pub fn prefix(database: u8) -> &'static [u8] {
    KeyLayout::Spread.prefix(database)
}

/// True if the namespace stores one of the Redis databases.
pub fn is_database(namespace: &[u8]) -> bool {
    number_of(namespace).is_some()
}

/// Returns the database in whose namespace a cache key is.
pub fn database_of(key: &[u8]) -> Option<u8> {
    number_of(name::namespace(key))
}

/// Returns the database that a namespace stores.
pub fn number_of(namespace: &[u8]) -> Option<u8> {
    match *namespace.strip_prefix(b"redis")? {
        [digit @ b'0'..=b'9'] => Some(digit - b'0'),
        [b'1', digit @ b'0'..=b'5'] => Some(10 + (digit - b'0')),
        _ => None,
    }
}

/// The way in which the keys of Redis databases are assigned to shards.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum KeyLayout {
    /// Key `K` of database `N` is `redisN/K`, so its own hash tag selects its shard.
    #[default]
    Spread = 0,
    /// Key `K` of database `N` is `redisN/{dbN}K`, so a database is in one shard.
    Single = 1,
}

impl KeyLayout {
    /// All layouts, by number.
    pub const ALL: [KeyLayout; 2] = [KeyLayout::Spread, KeyLayout::Single];

    /// The prefix of a database's keys.
    ///
    /// # Panics
    /// If there is no such database.
    #[inline]
    pub fn prefix(self, database: u8) -> &'static [u8] {
        PREFIXES[usize::from(database)][self as usize].as_bytes()
    }

    /// The layout that a cache key of this database appears to have.
    pub fn of_key(database: u8, key: &[u8]) -> KeyLayout {
        KeyLayout::ALL[usize::from(key.starts_with(KeyLayout::Single.prefix(database)))]
    }

    /// The other layout.
    pub fn other(self) -> KeyLayout {
        KeyLayout::ALL[1 - self as usize]
    }

    /// The layout's name in flags and reports.
    pub fn name(self) -> &'static str {
        ["spread", "single"][self as usize]
    }
}

impl fmt::Display for KeyLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl core::str::FromStr for KeyLayout {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<KeyLayout, &'static str> {
        let found =
            KeyLayout::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(text.trim()));
        found.ok_or("the layout is single or spread")
    }
}

/// The progress of a conversion to another layout.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// No conversion has begun.
    Serving = 0,
    /// Shards refuse commands, and all keys still have their old names.
    Checking = 1,
    /// Shards refuse commands, and keys are being renamed.
    Moving = 2,
}

/// A period in which the Redis databases have one layout and phase. Later epochs have higher
/// numbers.
///
/// Bit 0 is the layout, which during a conversion is its target. Bits 1 and 2 are the phase, and
/// the rest is a counter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Epoch(pub u64);

impl Epoch {
    /// The epoch of a cluster that has never changed its layout.
    pub const FIRST: Epoch = Epoch(0);

    /// The layout, or the target of the conversion.
    #[inline]
    pub fn layout(self) -> KeyLayout {
        KeyLayout::ALL[(self.0 & 1) as usize]
    }

    /// The phase.
    #[inline]
    pub fn phase(self) -> Phase {
        match self.0 >> 1 & 3 {
            0 => Phase::Serving,
            1 => Phase::Checking,
            _ => Phase::Moving,
        }
    }

    /// True unless a conversion has begun.
    #[inline]
    pub fn is_serving(self) -> bool {
        self.phase() == Phase::Serving
    }

    /// Returns the epoch that follows this one, with the given phase and layout.
    pub fn next(self, phase: Phase, layout: KeyLayout) -> Epoch {
        Epoch((self.0 | 7).wrapping_add(1) | (phase as u64) << 1 | layout as u64)
    }

    /// True if `next` may follow this epoch: a conversion begins, advances, is given up, or turns
    /// back.
    pub fn leads_to(self, next: Epoch) -> bool {
        let same = self.layout();
        let other = self.layout().other();
        let steps: &[_] = match self.phase() {
            Phase::Serving => &[(Phase::Checking, other)],
            Phase::Checking => &[(Phase::Moving, same), (Phase::Serving, other)],
            Phase::Moving => &[(Phase::Serving, same), (Phase::Moving, other)],
        };
        steps.iter().any(|(phase, layout)| self.next(*phase, *layout) == next)
    }
}

/// Declares `Usage`, whose encoding is its fields in order.
macro_rules! usage {
    ($($(#[$doc:meta])* $field:ident,)*) => {
        /// The size and the counters of a database in one shard, or their sum. Each field is
        /// encoded as a u64. The counters are those of the shard's leader, since it started.
        #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
        #[non_exhaustive]
        pub struct Usage {
            $($(#[$doc])* pub $field: u64,)*
        }

        impl Usage {
            /// Appends the encoded row to `out`.
            pub fn write(&self, out: &mut Vec<u8>) {
                $(out.put_u64(self.$field);)*
            }

            /// Decodes all complete rows.
            pub fn read_all(rows: &[u8]) -> Vec<Usage> {
                let mut from = crate::bytes::Reader::new(rows);
                core::iter::from_fn(|| Some(Usage { $($field: from.u64().ok()?,)* })).collect()
            }
        }

        impl core::ops::Add for Usage {
            type Output = Usage;

            fn add(self, other: Usage) -> Usage {
                Usage { $($field: self.$field.saturating_add(other.$field),)* }
            }
        }
    };
}

usage! {
    /// Nonzero once the database has been written or configured.
    used,
    /// The number of keys.
    keys,
    /// The number of keys with a TTL.
    expiring,
    /// The sum of their remaining TTLs, in seconds.
    ttl_seconds,
    /// The memory of the keys, in bytes.
    bytes,
    /// The memory that the keys may have under the shard's present limit, in bytes.
    capacity,
    /// The namespace's budget in bytes; 0 = none.
    budget,
    /// Nonzero if the database evicts by S3-FIFO.
    evicts_s3fifo,
    /// Nonzero if the database evicts by LRU.
    evicts_lru,
    /// The number of reads that found their key.
    hits,
    /// The number of reads that did not.
    misses,
    /// The number of keys that have expired.
    expired,
    /// The number of keys that were evicted.
    evicted,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_prefixes_are_stable_and_name_their_database() {
        assert_eq!(KeyLayout::ALL.map(|it| it.prefix(12)), [&b"redis12/"[..], b"redis12/{db12}"]);
        for (database, layout) in (0..DATABASES).flat_map(|it| KeyLayout::ALL.map(|to| (it, to))) {
            let key = [layout.prefix(database), b"a/{b}"].concat();
            assert_eq!(
                (database_of(&key), KeyLayout::of_key(database, &key)),
                (Some(database), layout)
            );
        }
        for key in ["redis16/a", "redis01/a", "redis/a", "redis0", "redis-scripts/a", "a/redis0/"] {
            assert_eq!(database_of(key.as_bytes()), None, "{key}");
        }
    }

    #[test]
    fn no_key_moves_before_a_check_and_none_is_served_before_the_move_ends() {
        let checking = Epoch::FIRST.next(Phase::Checking, KeyLayout::Single);
        let moving = checking.next(Phase::Moving, KeyLayout::Single);
        let successors = |of: Epoch| {
            Vec::from_iter(
                (0..64)
                    .map(Epoch)
                    .filter(|it| of.leads_to(*it))
                    .map(|it| (it.phase(), it.layout())),
            )
        };
        assert_eq!(successors(Epoch::FIRST), [(Phase::Checking, KeyLayout::Single)]);
        assert_eq!(
            successors(checking),
            [(Phase::Serving, KeyLayout::Spread), (Phase::Moving, KeyLayout::Single)]
        );
        assert_eq!(
            successors(moving),
            [(Phase::Serving, KeyLayout::Single), (Phase::Moving, KeyLayout::Spread)]
        );
    }
}
