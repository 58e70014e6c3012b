//! A seeded random number generator, for backoff jitter and session ids.

use crate::core::SessionId;
use core::time::Duration;
use siphasher::sip128::{Hasher128, SipHasher24};
use wire::random::Random;

/// The core's only source of randomness.
pub(in crate::core) struct Rng {
    seed: [u8; 16],
    /// The number of ids generated so far.
    ids: u64,
    pauses: Random,
}

impl Rng {
    pub fn new(seed: [u8; 16]) -> Rng {
        let half = seed.first_chunk::<8>().expect("a seed has 16 bytes");
        Rng { seed, ids: 0, pauses: Random::new(u64::from_le_bytes(*half)) }
    }

    /// Returns a new session id. Without the seed, one id reveals nothing about the next.
    pub fn session_id(&mut self) -> SessionId {
        self.ids += 1;
        let mut hasher = SipHasher24::new_with_key(&self.seed);
        core::hash::Hasher::write(&mut hasher, &self.ids.to_le_bytes());
        hasher.finish128().as_u128().to_le_bytes()
    }

    /// Returns an unpredictable number.
    pub fn number(&mut self) -> u64 {
        let id = self.session_id();
        u64::from_le_bytes(*id.first_chunk().expect("an id has 16 bytes"))
    }

    /// Returns a random duration between `full / 2` and `full`.
    pub fn jitter(&mut self, full: Duration) -> Duration {
        let parts = self.pauses.below(1_024);
        full / 2 + full.mul_f64(parts as f64 / 2048.0)
    }
}
