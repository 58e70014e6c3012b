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

    let chunk_bytes = CHECKED_PAGES * PAGE_BYTES;
    let chunk_offsets = (offset..).step_by(chunk_bytes);
    for (chunk_at, chunk) in chunk_offsets.zip(bytes.chunks(chunk_bytes)) {
        if is_cached(map, chunk_at, chunk.len()) {
            // SAFETY: the destination lies inside `map`, as asserted above, and nothing else in
            // this process refers to `map`, so it does not overlap `chunk`.
            unsafe {
                map.as_mut_ptr().add(chunk_at).copy_from_nonoverlapping(chunk.as_ptr(), chunk.len())
            };
        } else {
            // A store would first read the evicted pages from the disk, so use `pwrite`. Write one
            // page at a time, because a larger write would create large folios.
            let page_offsets = (chunk_at..).step_by(PAGE_BYTES);
            for (page_at, page) in page_offsets.zip(chunk.chunks(PAGE_BYTES)) {
                file.write_all_at(page, page_at as u64)?;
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
