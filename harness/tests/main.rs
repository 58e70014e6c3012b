//! The tests of real nodes, and the simulator's: one program, since each one would link the whole engine.

mod backup;
mod cache_tool;
mod clients;
mod coherence;
mod common;
mod damage;
mod full_disk;
mod http;
mod lines;
mod locks;
mod monitoring;
mod near;
mod networks;
mod nodes;
mod processes;
mod queue_tool;
mod queues;
mod raw_client;
mod readme;
mod recipes;
mod recover;
mod restarts;
mod sim;
mod spans;
mod top;
mod upgrade;
