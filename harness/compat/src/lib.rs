//! The public API of `wire`, `client` and `tercet` in each release, recorded as code that uses
//! every item. That code is compiled against the current source, to detect breaking changes.
//!
//! An error in this crate means that a program written against one of those releases no longer
//! compiles. Restore the item, or keep its old name as an alias. The included files are never
//! edited: see `docs/operate/upgrade.md`.
#![allow(warnings, clippy::all)]

include!("../releases/78570f8/api.rs");
#[cfg(feature = "since-3e211d3")]
include!("../releases/3e211d3/api.rs");
#[cfg(feature = "since-98ed27b6")]
include!("../releases/98ed27b6/api.rs");
#[cfg(feature = "since-05ac4e72")]
include!("../releases/05ac4e72/api.rs");

// Uses of the first release's API that no longer compile since the second release.
// `harness/compat/tests/test_programs.py` expects a compile error for each.
#[cfg(superseded)]
include!("../releases/78570f8/superseded.rs");
