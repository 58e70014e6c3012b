//! Compatibility: the paths and names of released versions, as hidden aliases.

#[doc(hidden)]
pub mod guest {
    pub use crate::proxy::{Gateway, Guest};
}

#[doc(hidden)]
pub mod lines {
    pub use crate::cache::{Became, Change, List, Listed, Page, Position, Watch};
}

#[doc(hidden)]
pub mod shelf {
    pub use crate::cache::Shelf;
}

#[doc(hidden)]
pub mod words {
    pub use crate::locks::text::{ended, how, state, who};
    pub use crate::runtime::text::{duration, ranges, span, word};
}
