//! The server as a user meets it, and the documents: one program, since each one would link the whole engine.
#![allow(clippy::unwrap_used)] // in a test a panic is the finding, in its helpers too

mod bootstrap;
mod deploy;
mod docs;
mod input;
mod restart;
mod security;
mod server;
