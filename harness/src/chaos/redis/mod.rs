//! The Redis clients of a chaos run. Each is a thread that switches to another node after an error.
//! It never retries a `SET` or an `INCR`, because the first attempt may have been applied.
//!
//! - [`locks`]: holders that take, extend and release locks as redis-py does.
//! - [`values`]: writers of registers and counters.
//! - [`worker`] and [`report`]: a client's connections, the common state, and the result.

mod locks;
mod report;
mod values;
mod worker;

pub use report::RedisReport;

use crate::cluster::Servers;
use std::sync::Arc;
use std::thread::JoinHandle;
use worker::{Phase, Shared, Worker};

/// The running Redis clients. Dropping this value stops them without their final checks.
pub struct RedisClients {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl RedisClients {
    /// Starts the clients against the nodes' Redis addresses.
    pub fn start(nodes: &Servers, seed: u64) -> RedisClients {
        let shared = Arc::new(Shared::new(nodes));
        let roles: [fn(Worker); 8] = [
            locks::hold,
            locks::hold,
            locks::hold,
            locks::hold,
            values::write_registers,
            values::write_registers,
            values::increment,
            values::increment,
        ];
        let threads = (0..).zip(roles).map(|(id, role)| {
            let worker = Worker::new(id, seed, Arc::clone(&shared));
            std::thread::spawn(move || role(worker))
        });
        RedisClients { threads: threads.collect(), shared }
    }

    /// Stops the clients and runs their final checks. The cluster must be healthy.
    pub fn end(mut self) -> RedisReport {
        self.shared.state().phase = Phase::Finishing;
        for thread in self.threads.drain(..) {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        let state = self.shared.state();
        state.report.clone().finish(&state.violations)
    }
}

impl Drop for RedisClients {
    fn drop(&mut self) {
        self.shared.state().phase = Phase::Aborted;
    }
}
