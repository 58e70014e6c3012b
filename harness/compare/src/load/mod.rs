//! The closed-loop load, which is the same code for every system.
//!
//! Each client is a task with one operation in flight. A system takes part by implementing
//! [`Session`]. The [`Ledger`] records what the system has acknowledged, and reads and deliveries
//! are checked against it.

mod ledger;
mod sample;
mod session;
mod value;

#[cfg(test)]
mod tests;

pub use ledger::Ledger;
pub use sample::{Outcome, Window, drain, fill, timed};
pub use session::{Session, Sessions};
pub use value::Value;
