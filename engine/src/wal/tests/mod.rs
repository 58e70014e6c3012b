//! Tests of the WAL on an in-memory disk, against a simple reference model.

mod basics;
mod close;
mod crash;
mod damage;
mod growth;
mod journal;
mod lost;
mod salvage;
mod scrub;
mod torn;
mod world;
