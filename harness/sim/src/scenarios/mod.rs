//! Topic scenarios that drive state machines directly, without Raft. They run only for seeds that
//! enable topics.

pub(crate) mod shards;
pub(crate) mod topic_lifecycle;
pub(crate) mod waiting_consumers;
