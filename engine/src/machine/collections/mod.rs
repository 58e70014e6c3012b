//! Collections shared by the services. They grow without long pauses, and can be snapshotted and
//! freed incrementally.

pub(super) mod slab;
pub(super) mod slice;
pub(super) mod small_bytes;
pub(super) mod sorted;
pub(super) mod table;
pub(super) mod walk;
