//! The mapping of names to shards. It must never change, and the golden vectors in
//! `tests/vectors.rs` pin it.

use crate::limits::NAME_BYTES_MAX;

/// Returns the part of a name that selects its shard: the bytes between the first `{` and the next
/// `}`. If there is no such pair of braces, or it is empty, this is the whole name. For example,
/// `a/{order-7}` and `b/{order-7}` share a shard.
#[inline]
pub fn tag(name: &[u8]) -> &[u8] {
    let Some(open) = first_brace(name) else {
        return name;
    };
    let rest = &name[open + 1..];
    match rest.iter().position(|b| *b == b'}') {
        Some(0) | None => name,
        Some(close) => &rest[..close],
    }
}

/// Returns a name's namespace: the part before its first `/`, or an empty slice if it has no `/`.
pub fn namespace(name: &[u8]) -> &[u8] {
    match name.iter().position(|b| *b == b'/') {
        Some(slash) => &name[..slash],
        None => &[],
    }
}

/// Returns the hash of the part of a name that selects its shard: XXH64 with seed 0.
#[inline]
pub fn hash(name: &[u8]) -> u64 {
    xxhash_rust::xxh64::xxh64(tag(name), 0)
}

/// Returns the shard of `name` in a cluster of `shards` shards.
///
/// ```
/// assert_eq!(wire::name::shard(b"a/{x}", 12), wire::name::shard(b"b/{x}", 12));
/// ```
#[inline]
pub fn shard(name: &[u8], shards: u32) -> u32 {
    assert!(shards > 0, "a cluster has at least one shard");
    u32::try_from(hash(name) % u64::from(shards)).expect("a remainder of a u32 is a u32")
}

/// Returns whether `name` has a valid length: 1 to [`NAME_BYTES_MAX`] bytes.
pub fn is_valid(name: &[u8]) -> bool {
    !name.is_empty() && name.len() <= NAME_BYTES_MAX
}

/// Returns the position of the first `{`. Most names have none, so a fast path checks 8 bytes at a
/// time.
#[inline]
fn first_brace(name: &[u8]) -> Option<usize> {
    // `fold` has no early exit, so the compiler merges the eight comparisons into one.
    let is_plain = |word: &[u8; 8]| word.iter().fold(true, |plain, b| plain & (*b != b'{'));

    // `as_chunks` skips a final partial chunk, so also check the name's last 8 bytes, which include
    // that chunk.
    let (words, _) = name.as_chunks();
    if name.last_chunk().is_some_and(is_plain) && words.iter().all(is_plain) {
        return None;
    }
    name.iter().position(|b| *b == b'{')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_brace_is_found_wherever_it_stands() {
        for length in 0..40 {
            assert_eq!(first_brace(&[b'a'; 40][..length]), None);
            for at in 0..length {
                let mut name = [b'a'; 40];
                name[at] = b'{';
                assert_eq!(first_brace(&name[..length]), Some(at));
            }
        }
    }
}
