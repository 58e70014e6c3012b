//! Topic scenarios that run on state machines alone, without consensus, in the seeds that use topics.

pub(crate) mod shards;
pub(crate) mod topic_lifecycle;
pub(crate) mod waiting_consumers;
