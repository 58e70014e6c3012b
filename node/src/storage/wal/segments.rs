//! WAL segment files: their paths, their creation, and how recovery reads them.

pub use super::pace::{Need, Pace, WalActivity};

use super::pace::PIECE_BYTES;
use super::{PAGE_BYTES, SLOTS_MAX, Writer};
use crate::host::environment::disk_free_bytes;
use engine::wal::{Torn, start_bytes};
use memmap2::{Advice, Mmap, MmapMut, MmapOptions};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The number of segments with which a new WAL is created.
pub const SEGMENTS_MIN: u32 = 2;
/// The size of one read while a segment is checked for bad sectors.
const READ_BYTES: u64 = 128 << 10;
/// The unit in which `stat` counts a file's blocks, in bytes.
const BLOCK_BYTES: u64 = 512;
/// The read errors with which the disk, or a file system checksum, reports lost data.
const LOST: [i32; 5] = [libc::EIO, libc::ENODATA, libc::EILSEQ, libc::EBADMSG, libc::EUCLEAN];

/// An error in reading a segment.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The disk or the file system has lost the data.
    #[error("the disk cannot read it at byte {offset}")]
    Lost {
        /// The approximate offset in the segment.
        offset: u64,
    },
    /// Any other I/O error.
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> io::Error {
        match error {
            ReadError::Io(error) => error,
            lost @ ReadError::Lost { .. } => io::Error::other(lost),
        }
    }
}

/// True if the error means that data is lost, rather than temporarily unavailable.
pub fn is_lost(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|error| LOST.contains(&error))
}

/// The directory of an engine inside the node's data directory.
pub fn engine_dir(data_dir: &Path, engine: u32) -> PathBuf {
    data_dir.join(format!("engine-{engine:02}"))
}

/// The file of a segment inside its engine's directory.
pub fn path(engine_dir: &Path, slot: u32) -> PathBuf {
    assert!(slot < SLOTS_MAX, "a slot has four digits");
    engine_dir.join("wal").join(format!("{slot:04}.seg"))
}

/// The slot and path of each of an engine's segments, sorted by slot.
///
/// # Errors
/// When the directory can't be read.
pub fn list(engine_dir: &Path) -> io::Result<Vec<(u32, PathBuf)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(engine_dir.join("wal"))? {
        let path = entry?.path();
        if path.extension().is_none_or(|extension| extension != "seg") {
            continue;
        }
        if let Some(slot) = path.file_stem().and_then(|stem| stem.to_str()?.parse().ok()) {
            found.push((slot, path));
        }
    }

    found.sort_unstable();
    Ok(found)
}

/// Returns the slots (file numbers) of an engine's sparse segments, in ascending order.
///
/// # Errors
/// When the directory or a segment's metadata cannot be read.
pub fn list_sparse(engine_dir: &Path) -> io::Result<Vec<u32>> {
    let mut sparse = Vec::new();
    for (slot, path) in list(engine_dir)? {
        if is_sparse(&fs::metadata(path)?) {
            sparse.push(slot);
        }
    }
    Ok(sparse)
}

/// Creates an engine's directory and its first segments, unless they exist. The segments are
/// zero-filled.
///
/// # Errors
/// When the disk is full or broken.
pub fn ensure(engine_dir: &Path, segment_bytes: u64, writer: Writer) -> io::Result<()> {
    for slot in missing(engine_dir)? {
        prepare(&path(engine_dir, slot), segment_bytes, writer, Pace::AtOnce)?;
    }
    Ok(())
}

/// Like [`ensure`], but creates the segments as sparse files. Disk blocks are allocated and zeroed
/// only for the start of segment 0, where a new WAL begins.
///
/// # Errors
/// When the disk is full or broken.
pub fn ensure_sparse(engine_dir: &Path, segment_bytes: u64, writer: Writer) -> io::Result<()> {
    for slot in missing(engine_dir)? {
        create_sparse(engine_dir, slot, segment_bytes, writer)?;
    }
    Ok(())
}

/// Creates one sparse segment, as [`ensure_sparse`] does.
///
/// # Errors
/// When the disk is full or broken.
pub fn create_sparse(
    engine_dir: &Path,
    slot: u32,
    segment_bytes: u64,
    writer: Writer,
) -> io::Result<()> {
    create(&path(engine_dir, slot), |temporary, file| {
        // Truncate first, because an interrupted `prepare` may have left old WAL batches in the
        // file.
        file.set_len(0)?;
        file.set_len(segment_bytes)?;

        let filled = match (is_sparse(&file.metadata()?), slot) {
            // Nothing was written to the file, yet `is_sparse` is false, so this file system does
            // not report holes. The WAL writer will therefore assume that all of the file's blocks
            // are allocated. Zero-fill the whole file to make that true.
            (false, _) => segment_bytes,
            (true, 0) => start_bytes(segment_bytes),
            (true, _) => return Ok(()),
        };
        zero(temporary, file, filled, writer, Pace::AtOnce)
    })
}

/// Creates an engine's directory, and returns the slots to create so that it has [`SEGMENTS_MIN`]
/// segments.
fn missing(engine_dir: &Path) -> io::Result<Vec<u32>> {
    fs::create_dir_all(engine_dir.join("wal"))?;
    if let Some(above) = engine_dir.parent() {
        File::open(above)?.sync_all()?;
    }
    File::open(engine_dir)?.sync_all()?;

    let there: Vec<u32> = list(engine_dir)?.into_iter().map(|(slot, _)| slot).collect();
    let missing = (SEGMENTS_MIN as usize).saturating_sub(there.len());
    let free = (0..SLOTS_MAX).filter(|slot| !there.contains(slot));
    Ok(free.take(missing).collect())
}

/// Creates a zero-filled segment at `path`, or recycles the existing one. The file gets its name
/// only once it is synced, so a crash leaves no partial segment.
///
/// # Errors
/// When the disk is full or broken. Only a temporary file remains.
pub fn prepare(path: &Path, bytes: u64, writer: Writer, pace: Pace<'_>) -> io::Result<()> {
    assert!(bytes > 0, "a segment has pages");
    assert_eq!(bytes % PAGE_BYTES as u64, 0, "a segment is whole pages");
    create(path, |temporary, file| {
        // A fill may end early, so discard the old contents first.
        file.set_len(0)?;
        zero(temporary, file, bytes, writer, pace)?;
        file.set_len(bytes)
    })
}

/// The disk space that is free or belongs to the WALs, in bytes, or `u64::MAX` if that is unknown.
/// The data directory need not exist yet.
pub fn available_bytes(data_dir: &Path) -> u64 {
    let path = Path::new(".").join(data_dir);
    let free = path.ancestors().find(|it| it.exists()).and_then(disk_free_bytes);
    free.map_or(u64::MAX, |free| free.saturating_add(allocated_bytes(data_dir, &["wal"])))
}

/// The disk space of the files in these `folders` of every engine, in bytes.
pub fn allocated_bytes(data_dir: &Path, folders: &[&str]) -> u64 {
    let engines = (0..).map(|engine| engine_dir(data_dir, engine)).take_while(|it| it.exists());
    let folders =
        engines.flat_map(|dir| folders.iter().filter_map(move |it| dir.join(it).read_dir().ok()));
    let files = folders.flatten().filter_map(|file| file.ok()?.metadata().ok());
    files.map(|metadata| metadata.blocks() * BLOCK_BYTES).sum()
}

/// Removes the temporary files of segments whose creation was cut short, for example by a full
/// disk.
///
/// # Errors
/// Any error from the operating system.
pub fn remove_unfinished(engine_dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(engine_dir.join("wal"))? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "tmp") {
            fs::remove_file(path)?;
        }
    }
    Ok(())
}

/// Creates a segment atomically: calls `write` to fill a temporary file, then syncs that file and
/// renames it to `path`.
fn create(path: &Path, write: impl FnOnce(&Path, &File) -> io::Result<()>) -> io::Result<()> {
    let made = path.with_extension("tmp");
    let dir = path.parent().expect("a segment's path has a directory");
    match fs::rename(path, &made) {
        // An old segment is being recycled. Sync its rename before overwriting it, so that a crash
        // cannot leave a partly zeroed file under a segment's name.
        Ok(()) => File::open(dir)?.sync_all()?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    let file = OpenOptions::new().write(true).create(true).truncate(false).open(&made)?;
    write(&made, &file)?;
    file.sync_all()?;

    fs::rename(&made, path)?;
    File::open(dir)?.sync_all()
}

/// Memory-maps a segment for recovery. The whole file is first read with `pread`, which reports a
/// bad sector as an error. Reading that sector through the mapping would raise SIGBUS, and crash
/// the node at every start.
///
/// # Errors
/// When the file can't be opened, read or mapped, or has fewer than `bytes` bytes.
pub fn map(path: &Path, bytes: u64) -> Result<Mmap, ReadError> {
    let file = File::open(path)?;
    check_size(path, &file, bytes)?;

    // If the process was killed, its last writes may be only in the page cache. Sync them, because
    // recovery treats everything that it reads as durable. Otherwise the node could acknowledge an
    // entry or a vote that a power failure then erases.
    file.sync_data()?;

    // After a failed sync, Linux keeps the unwritten pages in its cache and marks them clean. Read
    // the disk instead.
    drop_page_cache(&file);
    let zero_tail_start = read_through(&file, bytes)?;

    let length = usize::try_from(bytes).expect("a segment fits into memory");
    // SAFETY: the file belongs to this process alone (the data directory is locked), and nothing
    // writes to it while recovery reads.
    let map = unsafe { MmapOptions::new().len(length).map(&file)? };
    map.advise(Advice::Sequential)?;

    // The zeros at the end of a sparse file may be a hole. On a full tmpfs, reading a hole through
    // the mapping raises SIGBUS, so replace that part of the mapping with anonymous memory.
    if is_sparse(&file.metadata()?) {
        detach_zeros(&map, zero_tail_start)?;
    }
    Ok(map)
}

/// Replaces the all-zero tail of a file mapping, from offset `used` on, with anonymous memory, so
/// that recovery can read the tail without touching the file. On tmpfs, reading a file's hole
/// through a mapping allocates space for the hole, and raises SIGBUS if the file system is full.
fn detach_zeros(map: &Mmap, used: u64) -> io::Result<()> {
    let used = usize::try_from(used).expect("a segment fits into memory");
    let Some(zeros) = map.get(used.next_multiple_of(rustix::param::page_size())..) else {
        return Ok(());
    };
    if zeros.is_empty() {
        return Ok(());
    }

    let at = zeros.as_ptr().cast_mut().cast();
    let length = zeros.len();
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
    // SAFETY: the range is page-aligned and lies within `map`, which unmaps it when dropped. Its
    // contents are zeros both before and after this call.
    match unsafe { libc::mmap(at, length, libc::PROT_READ, flags, -1, 0) } {
        libc::MAP_FAILED => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}

/// Zeroes and syncs the first page of each torn (partly written) WAL batch. Otherwise later writes
/// could happen to complete such a batch, and the next recovery would accept it. Call this after
/// recovery, before any other write.
///
/// # Errors
/// Any I/O error. The WAL must then not be written.
pub fn erase(engine_dir: &Path, torn: &[Torn]) -> io::Result<()> {
    for Torn { slot, offset } in torn {
        let file = OpenOptions::new().write(true).open(path(engine_dir, *slot))?;
        file.write_all_at(&[0; PAGE_BYTES], *offset)?;
        file.sync_data()?;
    }
    Ok(())
}

/// Reads all of a file into the page cache, and returns the offset after its last byte that is not
/// zero.
pub(super) fn read_through(file: &File, bytes: u64) -> Result<u64, ReadError> {
    let zeros = vec![0; READ_BYTES as usize];
    let mut piece = zeros.clone();
    let mut used = 0;
    for offset in (0..bytes).step_by(READ_BYTES as usize) {
        let length = usize::try_from(bytes - offset).unwrap_or(usize::MAX).min(piece.len());
        match file.read_exact_at(&mut piece[..length], offset) {
            Err(error) if is_lost(&error) => return Err(ReadError::Lost { offset }),
            read => read?,
        }

        // Comparing slices is much faster than searching a piece of zeros byte by byte.
        if piece[..length] != zeros[..length] {
            let last = piece[..length].iter().rposition(|byte| *byte != 0);
            used = offset + last.expect("the piece is not all zeros") as u64 + 1;
        }
    }
    Ok(used)
}

/// Returns true if the disk space allocated to the file is less than the file's length.
pub(super) fn is_sparse(metadata: &fs::Metadata) -> bool {
    metadata.blocks() * BLOCK_BYTES < metadata.len()
}

/// Checks that a segment file has at least `bytes` bytes. Any further bytes are never used.
pub(super) fn check_size(path: &Path, file: &File, bytes: u64) -> io::Result<()> {
    let got = file.metadata()?.len();
    if got >= bytes {
        return Ok(());
    }
    let path = path.display();
    Err(io::Error::other(format!("{path} was cut short to {got} bytes, and is damaged")))
}

/// Evicts the pages that recovery has cached, once its mappings are dropped. They are in large
/// folios, which the mapped writer would sync whole. A direct write would have a kernel worker drop
/// them one by one.
///
/// # Errors
/// When a segment cannot be opened.
pub fn evict(engine_dir: &Path) -> io::Result<()> {
    for (_, path) in list(engine_dir)? {
        drop_page_cache(&File::open(path)?);
    }
    Ok(())
}

fn drop_page_cache(file: &File) {
    advise(file, libc::POSIX_FADV_DONTNEED);
}

#[derive(PartialEq, Eq)]
enum Zeroed {
    Yes,
    No,
}

/// Allocates and zero-fills the first `bytes` bytes of `file`. `path` is the file's path, which is
/// needed to reopen it for direct I/O.
fn zero(path: &Path, file: &File, bytes: u64, writer: Writer, pace: Pace<'_>) -> io::Result<()> {
    // Without `fallocate`, only a complete fill reserves the space.
    let is_reserved = allocate(file, bytes)?;
    let pace = if is_reserved { pace } else { Pace::AtOnce };

    if writer == Writer::Direct {
        let zeroed = zero_direct(path, bytes, pace)?;
        if zeroed == Zeroed::Yes {
            return Ok(());
        }
    }
    zero_buffered(file, bytes, pace)
}

/// Fills the file with zeros using direct I/O. Returns `Zeroed::No` if the file system does not
/// support direct I/O.
fn zero_direct(path: &Path, bytes: u64, pace: Pace<'_>) -> io::Result<Zeroed> {
    let file = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path);
    let file = match file {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => return Ok(Zeroed::No),
        other => other?,
    };

    // A mapping is page-aligned, as direct writes require.
    let zeros = MmapMut::map_anon(PIECE_BYTES as usize)?;
    match pace.fill(bytes, |at, length| file.write_all_at(&zeros[..length], at)) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(Zeroed::No),
        filled => filled.map(|()| Zeroed::Yes),
    }
}

/// Zero-fills the file through the page cache, where the pages then stay for the mapped writer.
/// Writing one page at a time makes the kernel cache them in 4 KiB units (folios), so that a later
/// sync writes only the pages that changed.
fn zero_buffered(file: &File, bytes: u64, pace: Pace<'_>) -> io::Result<()> {
    drop_page_cache(file);
    advise(file, libc::POSIX_FADV_RANDOM);
    pace.fill(bytes, |at, length| {
        for page_at in (at..at + length as u64).step_by(PAGE_BYTES) {
            file.write_all_at(&[0; PAGE_BYTES], page_at)?;
        }
        Ok(())
    })
}

/// Reserves disk space for the first `bytes` of a file. Returns false if the file system does not
/// support that.
fn allocate(file: &File, bytes: u64) -> io::Result<bool> {
    // A signal can interrupt the call on tmpfs.
    match rustix::io::retry_on_intr(|| fallocate(file, FallocateFlags::empty(), 0, bytes)) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Calls `posix_fadvise` for the whole file. It is only a hint, so errors are ignored.
fn advise(file: &File, advice: i32) {
    // SAFETY: takes no pointers; the descriptor is open.
    unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, advice) };
}
