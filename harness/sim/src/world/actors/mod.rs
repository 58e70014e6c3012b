//! Simulated actors other than the ordinary clients. Each is enabled only for some seeds, and has
//! its own random number stream.

pub(super) mod backups;
pub(super) mod damage;
pub(super) mod flood;
pub(super) mod fuzzer;
pub(super) mod membership;
pub(super) mod misdirected;
mod outbox;
mod reverts;
pub(super) mod scripts;
mod scrubbing;
pub(super) mod subscriber;
