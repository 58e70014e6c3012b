//! The data that crosses the core's boundary: requests, replies, outcomes, events and the cluster
//! map.

mod display;
pub(super) mod map;
pub(super) mod outcome;
pub(super) mod request;
