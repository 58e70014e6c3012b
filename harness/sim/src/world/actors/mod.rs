//! HEADER

pub(super) mod backups;
pub(super) mod flood;
pub(super) mod fuzzer;
pub(super) mod membership;
pub(super) mod misdirected;
mod outbox;
pub(super) mod subscriber;
