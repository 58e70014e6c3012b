//! The mapped writer's copy of a batch into the page cache.
//!
//! Under a memory limit, the kernel evicts a segment's pages. A store to such a page would first
//! read it from the disk, and block the data thread. Writing the whole page with `pwrite` reads
//! nothing.

use super::PAGE_BYTES;
use memmap2::MmapRaw;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

/// The number of pages whose presence one system call checks.
const CHECKED_PAGES: usize = 256;

/// Copies whole pages to `offset` in `file`, of which `map` is the only mapping in use.
pub(super) fn store(file: &File, map: &MmapRaw, offset: usize, bytes: &[u8]) -> io::Result<()> {
    assert!(offset + bytes.len() <= map.len(), "the map covers the segment");

    let placed = |offset: usize, size| (offset..).step_by(size);
    let size = CHECKED_PAGES * PAGE_BYTES;
    for (offset, bytes) in placed(offset, size).zip(bytes.chunks(size)) {
        if is_cached(map, offset, bytes.len()) {
            // SAFETY: the destination lies inside `map`, as asserted above, and nothing else in
            // this process refers to `map`, so it does not overlap `bytes`.
            unsafe {
                map.as_mut_ptr().add(offset).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len())
            };
        } else {
            // A larger write would create large folios.
            for (at, page) in placed(offset, PAGE_BYTES).zip(bytes.chunks(PAGE_BYTES)) {
                file.write_all_at(page, at as u64)?;
            }
        }
    }
    Ok(())
}

/// True if the kernel reports the whole range as cached.
fn is_cached(map: &MmapRaw, offset: usize, length: usize) -> bool {
    // `mincore` needs a page-aligned start.
    let size = rustix::param::page_size();
    let start = offset - offset % size;
    let length = length + offset % size;

    // The lowest bit of a flag is set if its page is cached. Unused flags keep that bit set.
    let mut pages = [1; CHECKED_PAGES];
    assert!(length.div_ceil(size) <= pages.len(), "each page has a flag");
    // SAFETY: the kernel checks the range, and writes one byte to `pages` for each of its pages.
    let result = unsafe {
        libc::mincore(map.as_mut_ptr().wrapping_add(start).cast(), length, pages.as_mut_ptr())
    };
    result == 0 && pages.iter().fold(1, |all, page| all & page) == 1
}
