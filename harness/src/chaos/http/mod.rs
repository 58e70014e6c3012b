//! The HTTP clients of a chaos run. Each *worker* is a thread that sends requests to the nodes in
//! round-robin order, as a load balancer would, and retries a failed request at the next node.
//!
//! - [`locks`]: lock holders with and without a session, which write to a resource that checks
//!   fencing tokens.
//! - [`counters`]: increments with idempotency keys.
//! - [`queue`]: a producer with idempotency keys, and a consumer that extends, acks or abandons its
//!   deliveries.
//! - [`balancer`], [`shared`] and [`report`]: the round robin, the workers' common state, and the
//!   result.

mod balancer;
mod counters;
mod locks;
mod queue;
mod report;
mod shared;

pub use report::HttpReport;

use crate::cluster::Servers;
use shared::{Phase, Shared, Worker};
use std::sync::Arc;
use std::thread::JoinHandle;

/// A handle to the running workers. Dropping the handle stops them without their final checks.
pub struct Workers {
    shared: Arc<Shared>,
    threads: Vec<JoinHandle<()>>,
}

impl Workers {
    /// Starts the workers against the nodes' HTTP addresses.
    pub fn start(nodes: &Servers, seed: u64) -> Workers {
        let shared = Arc::new(Shared::new(nodes, locks::NAMES));
        let roles: [fn(Worker); 8] = [
            locks::without_session,
            locks::without_session,
            locks::in_session,
            locks::in_session,
            counters::increment,
            counters::increment,
            queue::produce,
            queue::consume,
        ];
        let threads = (0..).zip(roles).map(|(id, role)| {
            let worker = Worker::new(id, seed, Arc::clone(&shared));
            std::thread::spawn(move || role(worker))
        });
        Workers { threads: threads.collect(), shared }
    }

    /// Stops the workers and runs their final checks. The cluster must be healthy.
    pub fn end(mut self) -> HttpReport {
        self.shared.state().phase = Phase::Finishing;
        for thread in self.threads.drain(..) {
            thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        }
        self.shared.state().report()
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        self.shared.state().phase = Phase::Aborted;
    }
}
