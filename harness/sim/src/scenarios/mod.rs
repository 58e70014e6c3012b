//! HEADER

pub(crate) mod shards;
pub(crate) mod topic_lifecycle;
pub(crate) mod waiting_consumers;
