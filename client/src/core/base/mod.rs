//! Building blocks of the core that know nothing of the protocol: time, timers, a slab and a seeded
//! random number generator.

pub(super) mod rng;
pub(super) mod slab;
pub(super) mod time;
pub(super) mod timers;
