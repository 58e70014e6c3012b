//! The per-process secret that protects hash tables against hash flooding.
//!
//! An attacker who can predict hashes can choose colliding keys, which makes each table operation
//! linear in their number. So keys are hashed with SipHash-1-3, which was designed to prevent this,
//! under a random 128-bit secret.
//!
//! # Invariants
//!
//! - The secret is generated at each start, and is never sent or stored.
//! - It affects only where rows are placed in tables. No reply, ordering or replicated state
//!   depends on it.
//!
//! # Not implemented
//!
//! A cluster-wide secret. It would have to be sent to joining nodes, stored in manifests and
//! backups, changed by a restore, and gated by a feature level. A single leak would compromise it
//! permanently.
//!
//! # Sources
//!
//! Aumasson and Bernstein, SipHash: a fast short-input PRF, 2012. Crosby and Wallach, Denial of
//! Service via Algorithmic Complexity Attacks, 2003.

use core::fmt;
use siphasher::sip::SipHasher13;
use wire::bytes::u64_at;

/// A random 128-bit key for hashing client-chosen data.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Secret([u8; 16]);

impl Secret {
    /// Creates a secret from `bits`, which must be random.
    pub const fn new(bits: [u8; 16]) -> Secret {
        Secret(bits)
    }

    /// Hashes `bytes` with SipHash-1-3, keyed by this secret.
    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        // Use `new_with_keys`, because the simpler `new_with_key` cannot be inlined across crates.
        SipHasher13::new_with_keys(u64_at(&self.0, 0), u64_at(&self.0, 8)).hash(bytes)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_depends_on_every_bit_of_the_secret_and_of_the_key() {
        let of = |secret: [u8; 16], key: &[u8]| Secret::new(secret).hash(key);
        let first = of([0; 16], b"key");
        for bit in 0..128 {
            let mut other = [0; 16];
            other[bit / 8] |= 1 << (bit % 8);
            assert_ne!(of(other, b"key"), first, "bit {bit} of the secret");
        }
        for key in [&b"kez"[..], b"ke", b"key\0", b""] {
            assert_ne!(of([0; 16], key), first);
        }
    }

    #[test]
    fn a_secret_is_not_printed() {
        assert_eq!(alloc::format!("{:?}", Secret::new([7; 16])), "Secret");
    }
}
