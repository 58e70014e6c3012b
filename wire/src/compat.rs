//! Released names that are kept as aliases, so that programs written against a release still compile.

#[doc(hidden)]
pub use crate::cache::namespaces;

/// An alias of [`crate::cache`].
#[doc(hidden)]
pub mod lines {
    pub use crate::cache::*;
    pub use crate::message::renews_lease;
}

/// An alias of [`crate::catalog`].
#[doc(hidden)]
pub mod messages {
    pub use crate::catalog::{notifications as pushes, *};
}

/// An alias of [`crate::locks::history`].
#[doc(hidden)]
pub mod past {
    pub use crate::locks::history::*;
}
