//! A data thread's part of the node's memory for the buffers of wire clients.
//!
//! Each thread has an equal part. One that needs more also takes what the others do not use at
//! present, which it reads from their counters. So no lock is needed, and a thread with small
//! buffers reads nothing.

use super::Worker;
use crate::net::BufferLimits;
use std::sync::atomic::Ordering;

impl Worker {
    /// Updates the limits if the buffers are so large that the limits could take effect.
    #[inline]
    pub(super) fn borrow_buffer_room(&mut self) {
        let used = self.net.buffered();
        if used.input > self.buffer_part.input || used.output > self.buffer_part.output / 2 {
            self.update_buffer_limits();
        }
    }

    /// Follows the node's limit, and the use of the other threads.
    #[cold]
    pub(super) fn update_buffer_limits(&mut self) {
        let node_bytes = self.common.buffer_bytes_max.load(Ordering::Relaxed);
        self.buffer_part = BufferLimits::part(node_bytes, self.common.counters.len());

        let mut others = BufferLimits { input: 0, output: 0 };
        for (thread, counters) in self.common.counters.iter().enumerate() {
            if thread != self.thread {
                others.input += counters.input_bytes.get() as usize;
                others.output += counters.output_bytes.get() as usize;
            }
        }
        self.net.set_buffer_limits(self.buffer_part.with_rest_of(node_bytes, others));
    }
}
