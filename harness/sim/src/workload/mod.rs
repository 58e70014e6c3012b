//! The types that describe the workload's calls. They are shared by the clients that issue the
//! calls, and by the model and checkers that verify them.

pub(crate) mod auth;
pub(crate) mod calls;
pub(crate) mod coverage;
pub(crate) mod gateways;
pub(crate) mod lists;
pub(crate) mod names;
mod splits;
pub(crate) mod topics;
