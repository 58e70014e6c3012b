//! The model of the limits on queues' memory and disk space: a queue may grow only while it uses
//! less than 8 times its shard's free space.
//!
//! The model does not compute usage and free space. It reads them from the shadow, an extra
//! production `Machine` that applies the same log. It does so for each log entry, after due timers
//! have fired and before the entry's request is applied. `Machine::verify` checks that the state
//! machine counts correctly.

use engine::budget::node::Shortage;
use engine::machine::Machine;
use wire::Code;

/// A queue may grow while its usage is below its shard's free space multiplied by this factor.
const SHARE_OF_FREE: u64 = 8;

/// The number of bytes that one schedule counts against its queue's memory limit.
const SCHEDULE_BYTES: u64 = 5 << 10;

/// An upper bound on the size of the workload's sends.
const SEND_BYTES_MAX: u64 = 4 << 10;

/// A queue's usage and its shard's free space, in bytes.
#[derive(Clone, Copy)]
pub struct Room {
    /// The memory for rows, which store message metadata, as (used by this queue, free in the
    /// shard). The free amount is negative if one call overshot the limit.
    rows: (u64, i128),
    bodies: (u64, u64),
    /// The kinds of state that must not grow, because a node of the shard is short of memory or
    /// disk space.
    shortage: Shortage,
}

impl Room {
    pub const AMPLE: Room =
        Room { rows: (0, u64::MAX as i128), bodies: (0, u64::MAX), shortage: Shortage::NONE };

    pub fn of(machine: &Machine, name: &[u8]) -> Room {
        let ((all_rows, most), (rows, bodies)) = (machine.queue_room(), machine.queue_bytes(name));
        Room {
            rows: (rows, i128::from(most.rows_bytes) - i128::from(all_rows)),
            bodies: (bodies, most.bodies_bytes.saturating_sub(machine.bodies_bytes())),
            shortage: machine.shortage(),
        }
    }

    /// True if the topic with these partitions of subscriptions, its own included, may be beyond
    /// its share.
    pub fn is_crowded(machine: &Machine, names: &[Vec<u8>]) -> bool {
        let each: Vec<_> = names.iter().map(|it| Room::of(machine, it)).collect();
        let rows = each.iter().map(|it| it.rows.0).sum();
        each.iter()
            .any(|it| Room { rows: (rows, it.rows.1), ..*it }.refuses(SEND_BYTES_MAX).is_some())
    }

    /// True if a node's shortage keeps the shard from taking new messages and partitions.
    pub fn is_short(&self) -> bool {
        self.shortage.has(Shortage::DATA)
    }

    pub fn has_rows(&self) -> bool {
        self.rows.0 > 0
    }

    /// Returns the room available to a message that a schedule pushes. The schedule's own memory
    /// counts as free.
    pub fn of_tick(self) -> Room {
        Room {
            rows: (self.rows.0 - SCHEDULE_BYTES, self.rows.1 + i128::from(SCHEDULE_BYTES)),
            ..self
        }
    }

    /// Returns the error code if the queue's memory limit allows no more rows.
    pub fn refuses_rows(&self) -> Option<Code> {
        (i128::from(self.rows.0) >= self.rows.1 * i128::from(SHARE_OF_FREE))
            .then_some(Code::QueueMemory)
    }

    /// Returns the error code if the queue's limits do not allow more messages with `bytes` of
    /// bodies in total.
    pub fn refuses(&self, bytes: u64) -> Option<Code> {
        let free = self.bodies.1.saturating_sub(bytes);
        let is_full = self.bodies.0 >= free.saturating_mul(SHARE_OF_FREE);
        if is_full || self.is_short() && self.shortage.has(Shortage::DISK) {
            return Some(Code::QueueDisk);
        }
        self.is_short().then_some(Code::QueueMemory).or(self.refuses_rows())
    }
}
