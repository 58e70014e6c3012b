//! Actors other than the ordinary clients. Each takes part in some seeds only, and has its own random stream.

pub(super) mod backups;
pub(super) mod flood;
pub(super) mod fuzzer;
pub(super) mod membership;
pub(super) mod misdirected;
mod outbox;
pub(super) mod subscriber;
