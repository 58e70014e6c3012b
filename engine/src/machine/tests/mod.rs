//! Tests of the state machine. Most check a single behaviour. Others compare random histories with
//! the reference model in [`oracle`].

mod batch;
mod bounded;
mod cache;
mod clock;
mod late_timers;
mod gateways;
mod kit;
mod limits;
mod locks;
mod outbox;
mod oracle;
mod outages;
mod queues;
mod random;
mod script;
mod sessions;
mod snapshot;
mod split;
mod timing;
mod usage;
