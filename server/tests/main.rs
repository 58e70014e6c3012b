//! Tests of the server binary and of the manual. They form one program, because each separate one
//! would link the whole engine.
#![allow(clippy::unwrap_used)] // Every function here is part of a test.

mod bootstrap;
mod deploy;
mod docs;
mod input;
mod memory;
mod process;
mod security;
mod server;
