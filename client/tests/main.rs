//! The tool `tercet` as a process, and what linking the library brings: one program.
#![allow(clippy::unwrap_used)] // Every function here is part of a test.

mod dependencies;
#[path = "../src/tests/fake.rs"]
#[allow(dead_code)]
mod fake;
mod input;
mod looks;
mod run;
mod series;
mod tool;
mod top;
