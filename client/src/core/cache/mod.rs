//! Client-side cache protocols: cached entries, owned entries and watermarks for replica reads.
//!
//! These state machines are independent of [`Core`](super::Core). They produce requests and consume
//! replies, and their driver submits the requests as ordinary calls.

mod admission;
pub(super) mod entries;
pub mod mesi;
pub(super) mod owned;
pub(super) mod watermarks;
