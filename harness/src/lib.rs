//! Proof: what loads Tercet, measures it and refuses to believe it.
//!
//! # How it works
//!
//! - [`checks`]: oracles simpler than what they judge: locks never overlap, acknowledged messages
//!   come out once, reads are never stale. The load generator feeds them while it measures.
//! - [`cluster`]: real `tercetd` processes on this machine: start, kill, restart, weigh, stop.
//! - [`load`]: one thread, one ring, all connections; closed and open loop.
//! - [`scenario`]: what the connections do, step by step.
//! - [`floor`]: what physics allows, measured on the same ring code and the same disk.
//! - [`report`]: figures beside targets and floors, as a table, JSON and a web page.
//! - [`chaos`]: real nodes under faults and load: killed, stopped, cut off, without room.
//! - [`crowds`]: what becomes of latency when very many want, hold or leave something at one moment.
//! - [`traces`]: what share of reads a cache of some size serves.
//! - [`zipf`]: some lines are wanted far more often than others.
//! - [`cli`]: the commands of `tercet-bench`.
//!
//! # Invariants
//!
//! - There is no second implementation of what is tested here, only oracles.
//! - A run whose checks fail fails, whatever its speed.

pub mod checks;
pub mod chaos;
pub mod cli;
pub mod cluster;
pub mod crowds;
pub mod floor;
pub mod load;
pub mod report;
pub mod scenario;
pub mod traces;
pub mod zipf;
