//! The server's allocator, and a thread that returns freed memory to the operating system
//! (purging). All memory comes from mimalloc, except glommio's I/O buffer.
//!
//! By default mimalloc keeps freed memory for a while, and then purges all of it on whichever
//! thread next frees or allocates a page. After 1 GB of a shard's state has been freed, that can
//! stall a data thread for 90 ms. Automatic purging is therefore disabled, and the dedicated thread
//! purges every 10 seconds, or sooner if memory is short.

use mimalloc::{MiMalloc, option_get, option_set, sys};
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;
use std::io;
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::Thread;
use std::time::Duration;

/// The size of the buffer that every glommio executor registers with its three rings. glommio
/// cannot shrink or omit this buffer.
pub(crate) const GLOMMIO_BUFFER_BYTES: usize = 64 << 10;
const PAGE_BYTES: usize = 4096;

/// Below this memory budget, every freed page is purged at once. Otherwise mimalloc soon reuses it
/// for blocks of another size, and it stays resident although few of them are in use.
const SMALL_BUDGET_BYTES: u64 = 512 << 20;
/// Huge pages cost each data thread about 8 MiB, so they are used only if each has this much of the
/// memory budget.
const HUGE_PAGES_THREAD_BYTES_MIN: u64 = 128 << 20;
/// The interval between purges. It is long because, under load, much of the purged memory is needed
/// again at once, and each reused page then costs a page fault.
const PERIOD: Duration = Duration::from_secs(10);
/// mimalloc's default for the milliseconds until freed memory is purged automatically.
const DEFAULT_PURGE_DELAY_MS: c_long = 1000;
/// A purge delay of 24 days, so that mimalloc in practice never purges by itself. Turning purging
/// off would not work, because mimalloc would then stop tracking the memory that the purging thread
/// must release.
const NEVER_MS: c_long = i32::MAX as c_long;
/// A size of 2 TiB, which no block reaches.
const NO_BLOCK_KIB: c_long = i32::MAX as c_long;

/// The global allocator. It uses mimalloc, except that it maps glommio's I/O buffer separately,
/// without huge pages.
///
/// glommio registers that buffer with three io_uring instances. If the buffer were in a 2 MiB huge
/// page, the kernel would charge the whole page to the locked-memory limit three times. Each data
/// thread would then use 6 MiB of an ordinary user's 8 MiB limit.
pub struct Allocator;

fn is_glommio_buffer(size: usize, align: usize) -> bool {
    align == PAGE_BYTES && size == GLOMMIO_BUFFER_BYTES
}

#[cold]
fn map_small_pages() -> *mut u8 {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;

    // SAFETY: a new anonymous mapping overlaps nothing, and the advice does not change its content.
    unsafe {
        let memory = libc::mmap(null_mut(), GLOMMIO_BUFFER_BYTES, access, flags, -1, 0);
        if memory == libc::MAP_FAILED {
            return null_mut();
        }
        libc::madvise(memory, GLOMMIO_BUFFER_BYTES, libc::MADV_NOHUGEPAGE);
        memory.cast()
    }
}

/// The size from which a freed block is purged by itself while memory is short. mimalloc purges
/// only whole pages of its own, and one live block of this size keeps up to 4 MiB resident.
const LARGE_BLOCK_BYTES: usize = 32 << 10;
static IS_EAGER: AtomicBool = AtomicBool::new(false);

fn is_purged(size: usize) -> bool {
    size >= LARGE_BLOCK_BYTES && IS_EAGER.load(Relaxed)
}

/// Frees one of mimalloc's blocks, after purging the pages that lie wholly within it.
#[cold]
unsafe fn purge_and_free(memory: *mut u8, layout: Layout) {
    // SAFETY: the caller owns the block, whose content is no longer needed, and the range lies
    // within it.
    unsafe {
        let page = libc::sysconf(libc::_SC_PAGESIZE).unsigned_abs() as usize;
        let skipped = memory.align_offset(page).min(layout.size());
        libc::madvise(
            memory.add(skipped).cast(),
            (layout.size() - skipped) / page * page,
            libc::MADV_DONTNEED,
        );
        MiMalloc.dealloc(memory, layout);
    }
}

// SAFETY: the layout alone decides between `mmap` and mimalloc, so `dealloc` makes the same choice
// as `alloc`. Memory from `mmap` is page-aligned and zeroed.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_glommio_buffer(layout.size(), layout.align()) {
            return map_small_pages();
        }
        // SAFETY: the caller's guarantees are exactly what mimalloc requires.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        if is_glommio_buffer(layout.size(), layout.align()) {
            return map_small_pages();
        }
        // SAFETY: the caller's guarantees are exactly what mimalloc requires.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        // SAFETY: the caller passes the layout that `memory` was allocated with.
        unsafe {
            match is_glommio_buffer(layout.size(), layout.align()) {
                true => _ = libc::munmap(memory.cast(), layout.size()),
                false if is_purged(layout.size()) => purge_and_free(memory, layout),
                false => MiMalloc.dealloc(memory, layout),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let old_size = layout.size();
        let align = layout.align();

        // `alloc` and `dealloc` treat some blocks specially, which mimalloc's `realloc` would skip.
        let is_special = is_glommio_buffer(old_size, align)
            || is_glommio_buffer(size, align)
            || is_purged(old_size);

        // SAFETY: the caller passes the layout of `memory`, and a size that is valid with its
        // alignment.
        unsafe {
            if !is_special {
                return MiMalloc.realloc(memory, layout, size);
            }

            let moved = self.alloc(Layout::from_size_align_unchecked(size, align));
            if !moved.is_null() {
                moved.copy_from_nonoverlapping(memory, old_size.min(size));
                self.dealloc(memory, layout);
            }
            moved
        }
    }
}

static PURGER: OnceLock<Thread> = OnceLock::new();

/// Trades speed for memory while the process has `resident` of its `budget` bytes. Above half, it
/// purges in the background and stops using huge pages. Above three quarters, every thread purges
/// the large blocks that it frees.
pub fn conserve(resident: u64, budget: u64) {
    let Some(purger) = PURGER.get() else { return };
    IS_EAGER.store(resident > budget / 4 * 3, Relaxed);
    if resident > budget / 2 {
        disable_huge_pages();
        purger.unpark();
    }
}

/// Does without huge pages if `budget` bytes are little for this many data threads. Call it before
/// they start.
pub fn prepare_for_threads(threads: u32, budget: u64) {
    if budget < u64::from(threads) * HUGE_PAGES_THREAD_BYTES_MIN {
        disable_huge_pages();
    }
}

/// Huge pages make the unused parts of buffers resident, and the kernel fills purged ranges again
/// to form them.
fn disable_huge_pages() {
    // SAFETY: the call takes no pointers.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_usize, 0_usize, 0_usize, 0_usize) };
}

/// Starts the thread that returns freed memory to the operating system. It runs for the life of the
/// process. A node whose memory `budget` is small needs no such thread.
///
/// # Errors
/// Any error from the operating system.
pub fn start(budget: u64) -> io::Result<()> {
    // A user who has set the delay wants mimalloc's own purging.
    if option_get(sys::mi_option_purge_delay) != DEFAULT_PURGE_DELAY_MS {
        return Ok(());
    }

    // By default, freed memory stays resident unless it covers a whole huge page.
    option_set(sys::mi_option_arena_purge_min_size, (PAGE_BYTES >> 10) as c_long);

    // With little memory, purge at once instead of periodically.
    if budget < SMALL_BUDGET_BYTES {
        IS_EAGER.store(true, Relaxed);
        disable_huge_pages();
        option_set(sys::mi_option_purge_delay, 0);
        return Ok(());
    }

    let purge_periodically = || {
        // Allocate once before calling `collect`, because mimalloc initializes a thread only on
        // its first allocation. The loop keeps using `dummy`, without allocating again: an unused
        // allocation may be optimized away.
        let mut dummy = Vec::with_capacity(1);
        loop {
            dummy.push(0_u8);
            dummy.clear();
            std::thread::park_timeout(PERIOD);
            mimalloc::collect(true);
        }
    };
    let thread =
        std::thread::Builder::new().name("tercet-memory".into()).spawn(purge_periodically)?;
    PURGER.get_or_init(|| thread.thread().clone());

    // Disable automatic purging only now, so that it stays on if the thread could not be started.
    option_set(sys::mi_option_purge_delay, NEVER_MS);

    // Whatever the delay, the thread that frees a block of 32 MiB would purge it. It would also
    // unmap a block that has grown to that size, because such a block gets a mapping of its own.
    option_set(sys::mi_option_arena_purge_immediate_size, NO_BLOCK_KIB);
    option_set(sys::mi_option_remap_threshold, 0);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// True if the mapping that contains `memory` excludes huge pages. The mapping is found by
    /// address range, because the kernel may have merged it with a neighbour.
    fn has_small_pages(memory: *mut u8) -> bool {
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let range = |line: &str| {
            let (start, end) = line.split(' ').next()?.split_once('-')?;
            Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
        };
        let is_other = |line: &&str| !range(line).is_some_and(|it| it.contains(&memory.addr()));
        let mut mapping = maps.lines().skip_while(is_other);
        mapping.find(|line| line.starts_with("VmFlags:")).unwrap().contains(" nh")
    }

    /// Counts the resident pages among the `bytes` from `memory`. An unmapped range has none.
    fn resident_pages(memory: *mut u8, bytes: usize) -> usize {
        let mut pages = vec![0; bytes / PAGE_BYTES];
        // SAFETY: the call writes at most one byte for each page, and does not access the range.
        unsafe { libc::mincore(memory.cast(), bytes, pages.as_mut_ptr()) };
        pages.iter().filter(|page| *page & 1 == 1).count()
    }

    #[test]
    fn only_the_purging_thread_returns_a_large_block() {
        const BYTES: usize = 64 << 20;
        start(8 << 30).unwrap();

        let layout = |size| Layout::from_size_align(size, PAGE_BYTES).unwrap();
        // SAFETY: each call is passed the block's current layout, and the block is used within it.
        let memory = unsafe {
            let memory = Allocator.alloc(layout(1 << 20));
            let memory = Allocator.realloc(memory, layout(1 << 20), BYTES);
            memory.write_bytes(7, BYTES);
            Allocator.dealloc(memory, layout(BYTES));
            memory
        };
        assert!(resident_pages(memory, BYTES) > 0);

        wait::until("the block is purged", || {
            PURGER.get().unwrap().unpark();
            resident_pages(memory, BYTES) == 0
        });
    }

    #[test]
    fn purging_a_block_leaves_its_neighbours_intact() {
        let layout = Layout::from_size_align(LARGE_BLOCK_BYTES + 100, 1).unwrap();
        // SAFETY: each block is used within its layout, and freed once.
        unsafe {
            let blocks = [(); 9].map(|()| Allocator.alloc(layout));
            blocks.iter().for_each(|block| block.write_bytes(7, layout.size()));
            for block in [1, 3, 5, 7, 0, 2, 4, 6, 8].map(|at| blocks[at]) {
                assert!(std::slice::from_raw_parts(block, layout.size()).iter().all(|it| *it == 7));
                purge_and_free(block, layout);
            }
        }
    }

    #[test]
    fn a_buffer_like_glommios_has_small_pages_and_can_be_resized() {
        let layout = |size| Layout::from_size_align(size, PAGE_BYTES).unwrap();
        let (small, large) = (PAGE_BYTES, 2 * GLOMMIO_BUFFER_BYTES);
        // SAFETY: each call is passed the allocation's current layout.
        unsafe {
            let memory = Allocator.alloc(layout(small));
            memory.write(7);
            let memory = Allocator.realloc(memory, layout(small), GLOMMIO_BUFFER_BYTES);
            if std::fs::exists("/sys/kernel/mm/transparent_hugepage").unwrap() {
                assert!(has_small_pages(memory));
            }
            let memory = Allocator.realloc(memory, layout(GLOMMIO_BUFFER_BYTES), large);
            assert_eq!(memory.read(), 7);
            Allocator.dealloc(memory, layout(large));
        }
    }
}
