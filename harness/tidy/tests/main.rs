//! Checks of the source text that rustfmt and clippy cannot make.
//!
//! Each rule is a function from a file's text to its violations. `planted` tests each rule with a planted violation,
//! and `tree` applies all rules to the source tree.
//!
//! Rules match words in code whose comments and strings are blanked out ([`source`]). They see neither types nor macro
//! expansions.

mod planted;
mod rules;
mod source;
mod structure;
mod tree;
