//! Helpers that several modules of tests share. The crate `fixture` starts the nodes.

pub mod background;
pub mod balancer;
pub mod fork;
pub mod written;
