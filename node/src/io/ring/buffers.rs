//! A pool of receive buffers, which io_uring calls provided buffers. A `Ring` takes a buffer from
//! the pool only when data arrives, so an idle connection needs no buffer of its own.
//!
//! With epoll, the free buffers are in a list. With io_uring, they are in `entries`, a circular
//! queue that is shared with the kernel. The queue's tail index is stored in the last two bytes of
//! its first entry. `memory` contains the buffers themselves.
//!
//! ```text
//!  entries  count x 16 bytes  address u64 | length u32 | buffer u16 | tail u16 (of the first alone)
//!  memory   count x size
//! ```

use super::{Completion, Driver, Ring};
use io_uring::types::BufRingEntry;
use memmap2::{MmapMut, MmapRaw};
use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicU16, Ordering};

/// A pool of receive buffers (io_uring's provided buffers), all of one size.
///
/// The [`Ring`] may write to any free buffer. Once a completion names a buffer, the caller owns
/// that buffer until it calls [`BufferRing::give_back`].
///
/// The pool must outlive the `Ring` that it was made for. Keep both in one struct, and declare the
/// `Ring` first, so that it is dropped first.
pub struct BufferRing {
    pub(super) pool: Rc<Pool>,
    /// The ring of free buffers that is shared with the kernel. Only the io_uring backend has one.
    shared: Option<SharedRing>,
    group: u16,
}

/// The buffers' memory.
pub(super) struct Pool {
    memory: MmapRaw,
    pub size: usize,
    /// The free buffers of the epoll backend. The most recently freed buffer is reused first,
    /// because it is still in the CPU's cache.
    pub free: RefCell<Vec<u16>>,
}

struct SharedRing {
    entries: MmapMut,
    count: u16,
    tail: u16,
}

impl Pool {
    pub fn address(&self, buffer: u16) -> *mut u8 {
        let start = usize::from(buffer) * self.size;
        assert!(start + self.size <= self.memory.len(), "a ring names buffers that it was given");
        self.memory.as_mut_ptr().wrapping_add(start)
    }
}

impl BufferRing {
    /// Creates `count` (a power of two) buffers of `size` bytes, and provides them all to the I/O
    /// ring.
    ///
    /// # Errors
    /// If memory cannot be allocated, or the buffer group id `group` is already registered.
    pub fn new(ring: &Ring, group: u16, count: u16, size: usize) -> io::Result<BufferRing> {
        assert!(count.is_power_of_two(), "the kernel's ring wraps by a mask");
        let memory = MmapMut::map_anon(usize::from(count) * size)?.into();
        let pool = Rc::new(Pool { memory, size, free: RefCell::default() });
        let mut buffers = BufferRing { pool, shared: None, group };

        if let Driver::Uring(uring) = &ring.0 {
            let entries = MmapMut::map_anon(usize::from(count) * size_of::<BufRingEntry>())?;
            let submitter = uring.ring.submitter();
            let address = entries.as_ptr() as u64;
            // SAFETY: `entries` is page-aligned, has room for `count` entries, and lives as long as
            // the `BufferRing`. The documentation of `BufferRing` requires the caller to drop
            // `ring` first.
            unsafe { submitter.register_buf_ring_with_flags(address, count, group, 0)? };
            buffers.shared = Some(SharedRing { entries, count, tail: 0 });
        }

        for buffer in 0..count {
            buffers.give(buffer);
        }
        Ok(buffers)
    }

    /// The id of this io_uring buffer group.
    pub fn group(&self) -> u16 {
        self.group
    }

    /// The received bytes of a completion, or `None` if it filled no buffer.
    pub fn filled(&self, completion: &Completion) -> Option<&[u8]> {
        let start = self.pool.address(completion.buffer()?);
        let length = usize::try_from(completion.result).ok()?;
        assert!(length <= self.pool.size, "a completion fills one buffer");
        // SAFETY: the range lies within the pool's memory. The ring does not write to this buffer
        // until `give_back` is called. That needs `&mut self`, so it cannot happen while the slice
        // is borrowed.
        Some(unsafe { std::slice::from_raw_parts(start, length) })
    }

    /// Gives the buffer of a completion back to the ring.
    pub fn give_back(&mut self, completion: &Completion) {
        if let Some(buffer) = completion.buffer() {
            self.give(buffer);
        }
    }

    /// Makes a buffer available to receives: through the ring that is shared with the kernel under
    /// io_uring, and through the pool's free list under epoll.
    fn give(&mut self, buffer: u16) {
        let Some(SharedRing { entries, count, tail }) = &mut self.shared else {
            self.pool.free.borrow_mut().push(buffer);
            return;
        };

        let length = u32::try_from(self.pool.size).expect("buffers are small");
        let first_entry = entries.as_mut_ptr().cast::<BufRingEntry>();

        // `count` is a power of two, so the mask wraps `tail` around the ring.
        let at = *tail & (*count - 1);
        *tail = tail.wrapping_add(1);

        // SAFETY: `at` is below `count`, so `entry` is inside the page-aligned mapping `entries`.
        // The kernel reads `entry` only after the store to `shared_tail`. `shared_tail` lies inside
        // the first entry, is aligned to two bytes, and is written only by this thread.
        unsafe {
            let entry = &mut *first_entry.add(at.into());
            entry.set_addr(self.pool.address(buffer) as u64);
            entry.set_len(length);
            entry.set_bid(buffer);
            let shared_tail = AtomicU16::from_ptr(BufRingEntry::tail(first_entry).cast_mut());
            shared_tail.store(*tail, Ordering::Release);
        }
    }
}
