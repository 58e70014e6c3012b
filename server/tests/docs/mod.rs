//! Checks the manual against the code: links, cited files and tests, settings, metrics and numbered
//! errors.
//!
//! `make docs` generates the tables that can be derived from the code, and writes each between two
//! marker comments in its page. The other tables are written by hand, and these tests compare them
//! with the code. The prose is not checked.

mod compose;
mod links;
mod names;
mod numbers;
mod pages;
mod server;
