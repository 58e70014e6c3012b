//! Tests of the tool `tercet` as a process, against the client library's fake cluster.
#![allow(clippy::unwrap_used)] // Every function here is part of a test.

#[path = "../../client/src/tests/fake.rs"]
#[allow(dead_code)]
mod fake;
mod auth;
mod deploy;
mod encryption;
mod init;
mod input;
mod locks;
mod run;
mod rotation;
mod servers;
mod tool;
mod top;
