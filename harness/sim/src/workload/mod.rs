//! HEADER

pub(crate) mod calls;
pub(crate) mod coverage;
pub(crate) mod topics;
