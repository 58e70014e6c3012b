//! The convention by which a write to a cache key cancels a running *fill*: the computation of the
//! key's missing value.
//!
//! A filler holds the key's fill lock exclusively, with a note that ends in [`NOTE`], and writes
//! its value under that lock. From feature level 24 on, any other write to the key ends that grant,
//! so the filler's write is refused. That refusal is the filler's only notice: a pending lock watch
//! is not woken.
//!
//! ```text
//! fill/KEY                  the key has a hash tag
//! fill/{KEY}                it has none
//! PREFIX.tercet/fill/...    either form, for a principal that is confined to a prefix of the key
//! ```

use crate::name;
use alloc::vec::Vec;

/// The end of the note of a filler's grant.
pub const NOTE: &str = "cache fill";

const SHARED: &[u8] = b"fill/";
const PRIVATE: &[u8] = b".tercet/fill/";

/// Returns the name of a key's fill lock, which is in the key's shard. Returns `None` if there is
/// no such name.
pub fn lock_of(key: &[u8]) -> Option<Vec<u8>> {
    let has_tag = name::tag(key).len() < key.len();
    let lock = match has_tag {
        true => [SHARED, key].concat(),
        false => [SHARED, b"{", key, b"}"].concat(),
    };
    (name::tag(&lock) == name::tag(key) && name::is_valid(&lock)).then_some(lock)
}

/// Returns a key without enclosing braces. Keys with the same stem, such as `a` and `{a}`, share a
/// fill lock.
pub fn stem(key: &[u8]) -> &[u8] {
    key.strip_circumfix(b"{", b"}").unwrap_or(key)
}

/// Returns the [`stem`] of the keys that `lock` is the fill lock of, if it is one.
pub fn stem_of_lock(lock: &[u8]) -> Option<&[u8]> {
    let private = (0..lock.len()).find_map(|at| {
        let (prefix, rest) = lock.split_at(at);
        let key = rest.strip_prefix(PRIVATE)?;
        (key.starts_with(prefix) || stem(key).starts_with(prefix)).then_some(key)
    });
    let key = private.or_else(|| lock.strip_prefix(SHARED))?;

    (name::tag(key) == name::tag(lock)).then(|| stem(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fill_lock_is_in_its_keys_shard_and_names_the_key() {
        for key in ["t/a", "t/{b}/c", "t/{a", "t/.tercet/cached/f", "t/x.tercet/fill/y"] {
            let key = key.as_bytes();
            let shared = lock_of(key).expect("it has one");
            let private = [b"t/.tercet/", &shared[..]].concat();

            assert_eq!(name::tag(&shared), name::tag(key));
            assert_eq!(stem_of_lock(&shared), Some(key));
            assert_eq!(stem_of_lock(&private), Some(key));
        }
        assert_eq!(stem_of_lock(&lock_of(b"{b}").unwrap()), Some(stem(b"{b}")));
        assert_eq!(lock_of(b"a}b"), None);
    }

    #[test]
    fn other_locks_fill_no_key() {
        for lock in ["jobs/{a}", "fill/a", "t/.tercet/fill/{u/a}"] {
            assert_eq!(stem_of_lock(lock.as_bytes()), None, "{lock}");
        }
    }
}
