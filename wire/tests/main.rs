//! The integration tests of the wire format, built as one binary.
#![allow(clippy::unwrap_used, reason = "in a test a panic is the finding")]

mod backup;
mod client_tree;
mod common;
mod garbage;
mod protocol_doc;
mod vectors;
mod validation;
