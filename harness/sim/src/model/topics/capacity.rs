//! The nodes' memory and disk limits: a queue may grow only while it uses less than 8 times the free space.
//!
//! The figures are the shadow's, taken after an entry's timers and before its call. `Machine::verify` checks their accounting.

use engine::machine::Machine;
use wire::Code;

/// A queue may have less than so many times what is free.
const SHARE_OF_FREE: u64 = 8;

/// What a schedule is counted as, in bytes.
const SCHEDULE_BYTES: u64 = 5 << 10;

/// What a queue has, and what is free in its shard, in bytes.
#[derive(Clone, Copy)]
pub struct Room {
    /// What is free is below 0 where one call took more.
    rows: (u64, i128),
    bodies: (u64, u64),
}

impl Room {
    pub const AMPLE: Room = Room { rows: (0, u64::MAX as i128), bodies: (0, u64::MAX) };

    pub fn of(machine: &Machine, name: &[u8]) -> Room {
        let ((all_rows, most), (rows, bodies)) = (machine.queue_room(), machine.queue_has(name));
        Room {
            rows: (rows, i128::from(most.rows_bytes) - i128::from(all_rows)),
            bodies: (bodies, most.bodies_bytes.saturating_sub(machine.bodies_bytes())),
        }
    }

    pub fn has_rows(&self) -> bool {
        self.rows.0 > 0
    }

    /// The room for a tick, which does not count its own schedule.
    pub fn of_tick(self) -> Room {
        Room {
            rows: (self.rows.0 - SCHEDULE_BYTES, self.rows.1 + i128::from(SCHEDULE_BYTES)),
            ..self
        }
    }

    /// Why the queue may have no more rows.
    pub fn refuses_rows(&self) -> Option<Code> {
        (i128::from(self.rows.0) >= self.rows.1 * i128::from(SHARE_OF_FREE))
            .then_some(Code::QueueMemory)
    }

    /// Why it may have no more messages whose bodies take so many bytes.
    pub fn refuses(&self, bytes: u64) -> Option<Code> {
        let free = self.bodies.1.saturating_sub(bytes);
        let is_full = self.bodies.0 >= free.saturating_mul(SHARE_OF_FREE);
        is_full.then_some(Code::QueueDisk).or(self.refuses_rows())
    }
}
