//! Checks of the source text that rustfmt and clippy cannot make.
//!
//! Each rule is a function from a file's text to its violations. The module `planted` checks that
//! each rule catches a deliberate violation, and the module `tree` applies all rules to the
//! repository.
//!
//! Rules search for words in the code, after [`source`] has replaced its comments and strings with
//! spaces. They see neither types nor macro expansions.

mod planted;
mod rules;
mod source;
mod structure;
mod tree;
