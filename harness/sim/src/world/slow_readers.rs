//! Clients that stop reading for a while. An engine must then defer its large replies, and send
//! them once there is room.

use super::World;
use super::events::{Event, Incoming};
use crate::layout::EngineId;
use engine::time::Duration;
use wire::random::Random;

/// One in this many seeds has slow readers.
const SEEDS_ONE_IN: u32 = 3;

/// The output buffers that slow readers fill.
#[derive(Clone, Copy)]
pub(super) enum Backpressure {
    /// The buffer of each connection that is open.
    OfConnections,
    /// The limit on the output of all connections together.
    OfEngine,
}

impl World {
    pub(super) fn schedule_slow_readers(&mut self) {
        let mut rng = Random::new(self.options.seed ^ 0x7265_6164_6572_7300);
        if rng.u32(..SEEDS_ONE_IN) > 0 {
            return;
        }

        let mut at = Duration::from_millis(rng.u64(300..1_000));
        while at < self.options.faulty() {
            let kind =
                if rng.bool() { Backpressure::OfConnections } else { Backpressure::OfEngine };
            let lasts = Duration::from_millis(rng.u64(1..400));
            self.schedule(at, Event::SlowReaders { kind, lasts });
            at += lasts + Duration::from_millis(rng.u64(1..800));
        }
    }

    /// Tells all running engines that their output is full, and schedules the end of that.
    pub(super) fn stop_reading(&mut self, kind: Backpressure, lasts: Duration) {
        for at in Vec::from_iter(self.engines().map(|(at, _)| at)) {
            match kind {
                Backpressure::OfEngine => {
                    self.block_output(at, Incoming::Crowded, Incoming::Eased, lasts)
                }
                Backpressure::OfConnections => {
                    for conn in self.connections_to(at) {
                        self.block_output(
                            at,
                            Incoming::Filled(conn),
                            Incoming::Drained(conn),
                            lasts,
                        );
                    }
                }
            }
        }
    }

    fn block_output(&mut self, to: EngineId, begin: Incoming, end: Incoming, lasts: Duration) {
        let incarnation = self.nodes[to.node as usize].incarnation;
        self.deliver(to, begin);
        self.schedule(lasts, Event::ReadersResume { to, incarnation, input: Box::new(end) });
    }
}
