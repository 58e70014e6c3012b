//! Checks the manual against the code: links, cited files and tests, settings, metrics and numbered errors.
//!
//! `make docs` writes the tables that follow from the code alone, between two marks. Other tables are written by hand
//! and compared with the code here. No test can tell whether a sentence is true.

mod compose;
mod links;
mod names;
mod numbers;
mod pages;
mod server;
