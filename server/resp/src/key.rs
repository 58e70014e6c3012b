//! The mapping of Redis keys to cache keys. Stored data depends on it, so it must not change.
//!
//! A key's cache key, its *name*, is the database's prefix in the present layout, followed by the
//! key. A key that is too long for that is abbreviated, and its entry starts with a header:
//!
//! ```text
//! name   = prefix | start of the key | "#sha256:" | the key's digest, in hexadecimal
//! entry  = length of the key u16 | key | value
//! ```
//!
//! The start is the first 128 bytes, so that permissions and listings by prefix still apply. If the
//! key's hash tag ends after them, the start also has the tag, so that it still selects the shard.
//! A tag of over 256 bytes is itself abbreviated.

use crate::{Pattern, Reply};
use bytes::Bytes;
use sha2::{Digest, Sha256};
use wire::cache::steps;
use wire::limits::NAME_BYTES_MAX;

/// The number of bytes of a Redis key that its name is certain to keep.
pub const KEPT_BYTES: usize = 128;
const KEY_BYTES_MAX: usize = 4 << 10;
const TAG_BYTES_MAX: usize = 256;
const MARK: &str = "#sha256:";
const DIGEST_DIGITS: usize = 64;

/// A Redis key in its stored form. It dereferences to its name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Key {
    name: Bytes,
    /// The header of an abbreviated key. It is boxed because it is rare.
    header: Option<Box<Bytes>>,
}

impl Key {
    /// Converts a key of the database that has this `prefix`.
    #[inline]
    pub(crate) fn new(prefix: &[u8], key: &[u8]) -> Result<Key, Reply> {
        if prefix.len() + key.len() > NAME_BYTES_MAX {
            return Key::abbreviated(prefix, key);
        }
        Ok(Key { name: [prefix, key].concat().into(), header: None })
    }

    #[cold]
    fn abbreviated(prefix: &[u8], key: &[u8]) -> Result<Key, Reply> {
        if key.len() > KEY_BYTES_MAX {
            return Err(Reply::error(format!("ERR a key has at most {KEY_BYTES_MAX} bytes")));
        }
        let tag = wire::name::tag(key);
        let start = match memchr::memchr(b'{', key).filter(|_| tag.len() < key.len()) {
            Some(open) if open + tag.len() + "{}".len() > KEPT_BYTES => {
                let tag = match tag.len() {
                    ..=TAG_BYTES_MAX => tag.to_vec(),
                    _ => [&tag[..KEPT_BYTES], &digest(tag)].concat(),
                };
                [&key[..open.min(KEPT_BYTES)], b"{", &tag, b"}"].concat()
            }
            _ => key[..KEPT_BYTES].to_vec(),
        };
        let header = [&(key.len() as u16).to_le_bytes(), key].concat().into();
        Ok(Key {
            name: [prefix, &start, &digest(key)].concat().into(),
            header: Some(Box::new(header)),
        })
    }

    /// The cache key.
    #[inline]
    pub fn name(&self) -> &Bytes {
        &self.name
    }

    /// The key as a step names it.
    pub(crate) fn stored(&self) -> steps::Key<'_> {
        steps::Key { name: &self.name, header: self.header() }
    }

    /// The bytes that precede the value in the key's entry.
    #[inline]
    pub(crate) fn header(&self) -> &[u8] {
        self.header.as_deref().map_or(&[], |it| it)
    }
}

impl std::ops::Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.name
    }
}

/// Returns a key of the database with this `prefix` as the client wrote it.
pub fn original<'a>(prefix: &[u8], key: steps::Key<'a>) -> &'a [u8] {
    let whole = key.header.get(size_of::<u16>()..);
    whole.or_else(|| key.name.strip_prefix(prefix)).unwrap_or(key.name)
}

/// True if a name has the form of an abbreviated key. An ordinary key can have that form too.
pub fn may_be_abbreviated(name: &[u8]) -> bool {
    name[..name.len().saturating_sub(DIGEST_DIGITS)].ends_with(MARK.as_bytes())
}

/// Returns the Redis key of a cache entry in the database that has this `prefix`.
pub fn of_entry<'a>(prefix: &[u8], name: &'a [u8], entry: &'a [u8]) -> &'a [u8] {
    let key = entry
        .split_first_chunk()
        .and_then(|(length, rest)| rest.get(..u16::from_le_bytes(*length).into()));
    key.filter(|key| Key::new(prefix, key).is_ok_and(|it| it.name == name))
        .unwrap_or(&name[prefix.len()..])
}

/// Returns the key prefix to list for `pattern`: the database's `prefix`, followed by the literal
/// start of the pattern.
pub fn narrowed(prefix: &[u8], pattern: &Pattern) -> Vec<u8> {
    prefix.iter().copied().chain(pattern.prefix().take(KEPT_BYTES)).collect()
}

/// Returns [`MARK`] and the SHA-256 of `text`, in hexadecimal.
fn digest(text: &[u8]) -> Vec<u8> {
    let digits = base16ct::lower::encode_string(&Sha256::digest(text));
    [MARK, &digits].concat().into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::name::tag;

    const PREFIX: &[u8] = b"redis10/";

    fn key(text: &str) -> Key {
        Key::new(PREFIX, text.as_bytes()).unwrap()
    }

    #[test]
    fn the_stored_form_is_stable() {
        let [a, t] = ["a", "t"].map(|it| move |count| it.repeat(count));
        for (text, name) in [
            (a(504), a(504)),
            (
                a(505),
                a(128) + "#sha256:2d4e592d74705977813764e7f33d8271cc6f5bb128a5953c8828287e48a89f9b",
            ),
            (
                a(600) + "{t}",
                a(128)
                    + "{t}#sha256:c90a4a088aced34115d1f13706e068c8cffe2339e5787ca44b0fa0bd23a9e243",
            ),
            (
                format!("a{{{}}}", t(600)),
                format!(
                    "a{{{}#sha256:7c40b9bfc399c6937670fad796d9a696892a14fc390f005fbbc0e4fb66f982c5}}#sha256:5dedc76adaf4464f3f14342e35bd5d35243360ff226e7a13102b8b1cbaa7bdeb",
                    t(128)
                ),
            ),
        ] {
            assert_eq!(*key(&text).name(), format!("redis10/{name}"));
        }
        assert_eq!(key(&a(505)).header(), [b"\xf9\x01", a(505).as_bytes()].concat());
        assert!(Key::new(PREFIX, &[0; 4096]).is_ok() && Key::new(PREFIX, &[0; 4097]).is_err());
    }

    #[test]
    fn a_name_keeps_the_start_and_the_tag_wherever_the_tag_is() {
        for (before, length) in
            (0..140).flat_map(|at| [0, 1, 100, 256, 257, 600].map(|it| (at, it)))
        {
            let braces = format!("{{{}}}", "t".repeat(length));
            let text = ["a".repeat(before), braces.clone(), "{b}".repeat(200)].concat();
            let long = key(&text);
            assert!(wire::name::is_valid(&long) && may_be_abbreviated(&long));
            assert_eq!(long[PREFIX.len()..][..KEPT_BYTES], text.as_bytes()[..KEPT_BYTES]);
            match length {
                0 => assert_eq!(tag(&long), &*long),
                1..=TAG_BYTES_MAX => assert_eq!(tag(&long), tag(&key(&braces))),
                _ => assert_eq!(tag(&long), tag(&key(&(braces + &"c".repeat(600))))),
            }
        }
    }

    #[test]
    fn only_a_header_that_matches_the_name_counts() {
        let [own, other] = ["a", "b"].map(|it| key(&it.repeat(600)));
        assert_eq!(of_entry(PREFIX, &own, &[own.header(), b"value"].concat()), [b'a'; 600]);
        for entry in [other.header(), &own.header()[..100], b""] {
            assert_eq!(of_entry(PREFIX, &own, entry), &own[PREFIX.len()..]);
        }
    }
}
