//! Snapshot files. Each has a header, followed by a Raft group's serialized state. They are written
//! outside the data threads, and read when an engine opens or a follower catches up.
//!
//! ```text
//!  DIR/engine-KK/snapshots/g7-120034.snap      group 7 at index 120034
//!                          g7-120034.snap.new  a snapshot that is being written or deleted; removed at the next start
//!                          g7-120034.log       the log entries after a damaged snapshot, one after the other
//!                          g7.diverged         the snapshot of the group's last diverged replica; never read again
//!
//!  at  size  field
//!   0     8  magic      "TCTSNAP1"
//!   8     4  checksum   CRC-32C of the header from byte 12 to its end
//!  12     4  version    1
//!  16     4  group
//!  20     4  state sum  CRC-32C of the state
//!  24     8  index      of the last entry that the snapshot covers
//!  32     8  term       of the entry at that index
//!  40     8  length     of the state, in bytes
//!  48    16  zero
//!  64        state
//! ```
//!
//! # How it works
//!
//! [`Writing`] receives the state in parts while the engine produces it, and writes them under a
//! temporary name. It uses direct I/O, because the state is rarely read before the next start and
//! would only pollute the page cache. The first page, which has the header, is written last. The
//! file is then synced and renamed, and the directory is synced. Only then may the engine record
//! the snapshot in its WAL, and only after that may it free the log that the snapshot covers.
//! [`load`] trusts only what the checksums cover.
//!
//! # Invariants
//!
//! - A file with its final name is complete and synced.
//! - A crash can leave a finished snapshot that the WAL has not recorded yet. The next start
//!   removes it.

use super::files;
use super::wal::segments::is_lost;
use engine::ids::{GroupId, Index, Term};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Read, Seek};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use wire::bytes::{put_u32_at, put_u64_at, u32_at, u64_at};

/// Size of the header, in bytes.
pub const HEADER_BYTES: usize = 64;
const MAGIC: &[u8; 8] = b"TCTSNAP1";
const VERSION: u32 = 1;
const CHECKED_FROM: usize = 12;
// The offsets of the header's fields.
const CHECKSUM_AT: usize = 8;
const VERSION_AT: usize = 12;
const GROUP_AT: usize = 16;
const STATE_SUM_AT: usize = 20;
const INDEX_AT: usize = 24;
const TERM_AT: usize = 32;
const LENGTH_AT: usize = 40;
/// The size of one read or write, in bytes.
const PIECE_BYTES: usize = 256 << 10;
/// The alignment of direct I/O.
const PAGE_BYTES: usize = 4096;
/// The number of bytes by which a deleted snapshot is truncated in one step, with `FREE_PAUSE`
/// between steps. Freeing a large file at once would stall the WAL's syncs.
const FREE_STEP_BYTES: u64 = 16 << 20;
const FREE_PAUSE: Duration = Duration::from_millis(20);
const SUFFIX: &str = ".snap";
const SUFFIX_NEW: &str = ".snap.new";
const SUFFIX_LOG: &str = ".log";

const _: () = assert!(8 + 4 + 4 + 4 + 4 + 8 + 8 + 8 + 16 == HEADER_BYTES);
const _: () = assert!(PIECE_BYTES.is_multiple_of(PAGE_BYTES) && HEADER_BYTES < PAGE_BYTES);

/// The reason why a snapshot file cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// An I/O error that does not imply damage.
    #[error("cannot read the snapshot {path:?}: {why}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        why: io::Error,
    },
    /// The file is corrupt.
    #[error("the snapshot {path:?} is damaged: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// A description of the damage.
        why: &'static str,
    },
    /// The header is intact, but has another format version.
    #[error(
        "the snapshot {path:?} has format version {got}, but this version reads only {VERSION}"
    )]
    OtherVersion {
        /// The file.
        path: PathBuf,
        /// The file's format version.
        got: u32,
    },
}

/// The directory of an engine's snapshots.
pub fn dir(engine_dir: &Path) -> PathBuf {
    engine_dir.join("snapshots")
}

pub(super) fn path(engine_dir: &Path, group: GroupId, index: Index) -> PathBuf {
    dir(engine_dir).join(format!("g{group}-{index}{SUFFIX}"))
}

/// Creates an engine's snapshot directory if needed, and removes partly written files.
///
/// # Errors
/// Any error from the operating system.
pub fn prepare(engine_dir: &Path) -> io::Result<()> {
    let dir = dir(engine_dir);
    fs::create_dir_all(&dir)?;
    for row in fs::read_dir(&dir)? {
        let row = row?;
        if row.file_name().to_string_lossy().ends_with(SUFFIX_NEW) {
            fs::remove_file(row.path())?;
        }
    }
    files::sync_dir(engine_dir)?;
    files::sync_dir(&dir)
}

/// Removes all snapshots except those in `named`, which the WAL refers to. A group whose named
/// snapshot is missing keeps its other files, for a recovery.
///
/// # Errors
/// Any error from the operating system.
pub fn remove_unreferenced(
    engine_dir: &Path,
    named: &BTreeSet<(GroupId, Index)>,
) -> io::Result<()> {
    let missing = named.iter().filter(|(group, index)| !path(engine_dir, *group, *index).exists());
    let lacking = BTreeSet::from_iter(missing.map(|(group, _)| *group));

    for row in fs::read_dir(dir(engine_dir))? {
        let row = row?;
        let name = row.file_name();
        let name = name.to_string_lossy();
        let of = parse_name(&name, SUFFIX).or_else(|| parse_name(&name, SUFFIX_LOG));
        let Some((group, index)) = of else { continue };
        if !named.contains(&(group, index)) && !lacking.contains(&group) {
            fs::remove_file(row.path())?;
        }
    }
    Ok(())
}

/// Saves the log entries after a damaged snapshot, which `write` produces. The file is removed with
/// the snapshot.
///
/// # Errors
/// Any error from the operating system, or from `write`.
pub fn save_log(
    engine_dir: &Path,
    group: GroupId,
    index: Index,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
) -> io::Result<()> {
    let snapshot = path(engine_dir, group, index);
    let partial = snapshot.with_extension("snap.new");
    let mut file = io::BufWriter::new(fs::File::create(&partial)?);
    write(&mut file)?;
    file.into_inner()?.sync_all()?;

    fs::rename(partial, snapshot.with_extension("log"))?;
    files::sync_dir(&dir(engine_dir))
}

/// Reads the files that [`save_log`] has written.
///
/// # Errors
/// Any error from the operating system.
pub fn load_logs(engine_dir: &Path) -> io::Result<Vec<Vec<u8>>> {
    let read = |(group, index)| fs::read(path(engine_dir, group, index).with_extension("log"));
    list(engine_dir, SUFFIX_LOG)?.into_iter().map(read).collect()
}

/// Lists the files that have this suffix. A missing directory has none.
pub(super) fn list(engine_dir: &Path, suffix: &str) -> io::Result<BTreeSet<(GroupId, Index)>> {
    let rows = match fs::read_dir(dir(engine_dir)) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(BTreeSet::new()),
        rows => rows?.collect::<io::Result<Vec<_>>>()?,
    };
    Ok(rows.iter().filter_map(|row| parse_name(row.file_name().to_str()?, suffix)).collect())
}

/// Finds the index and the term of each group's newest intact snapshot, without the help of the
/// WAL. This reads the files.
///
/// # Errors
/// [`LoadError`] if a file that may be intact cannot be read.
pub fn find_intact(engine_dir: &Path) -> Result<BTreeMap<GroupId, (Index, Term)>, LoadError> {
    let names = list(engine_dir, SUFFIX);
    let names = names.map_err(|why| LoadError::Io { path: dir(engine_dir), why })?;

    let mut newest = BTreeMap::new();
    for (group, index) in names {
        match load(engine_dir, group, index, &mut |_| {}) {
            Ok(true) => {}
            Ok(false) | Err(LoadError::Damaged { .. }) => continue,
            Err(error) => return Err(error),
        }

        let path = path(engine_dir, group, index);
        let mut head = [0; HEADER_BYTES];
        let read = fs::File::open(&path).and_then(|file| file.read_exact_at(&mut head, 0));
        read.map_err(|why| LoadError::Io { path, why })?;
        newest.insert(group, (index, Term(u64_at(&head, TERM_AT))));
    }
    Ok(newest)
}

fn parse_name(name: &str, suffix: &str) -> Option<(GroupId, Index)> {
    let (group, index) = name.strip_circumfix('g', suffix)?.split_once('-')?;
    Some((GroupId(group.parse().ok()?), Index(index.parse().ok()?)))
}

/// Passes a snapshot's state to `each` in pieces, so that no whole copy is needed in memory.
/// Returns false if the file does not exist.
///
/// The file is read twice. The first pass only verifies the checksum, so that `each` never sees
/// corrupt bytes.
///
/// # Errors
/// [`LoadError`] if the file is unreadable, corrupt or of another version.
pub fn load(
    engine_dir: &Path,
    group: GroupId,
    index: Index,
    each: &mut dyn FnMut(&[u8]),
) -> Result<bool, LoadError> {
    let path = path(engine_dir, group, index);
    let failed = |why: io::Error| {
        let path = path.clone();
        match is_lost(&why) {
            true => LoadError::Damaged { path, why: "the disk cannot read it" },
            false => LoadError::Io { path, why },
        }
    };

    let mut file = match fs::File::open(&path) {
        Ok(file) => file,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(false),
        Err(why) => return Err(failed(why)),
    };
    let length = file.metadata().map_err(failed)?.len();

    let mut read_pass = |consumer: &mut dyn FnMut(&[u8])| {
        file.rewind().map_err(failed)?;
        match read_through(&mut file, length, group, index, consumer).map_err(failed)? {
            Verdict::Intact => Ok(()),
            Verdict::OtherVersion(got) => Err(LoadError::OtherVersion { path: path.clone(), got }),
            Verdict::Damaged(why) => Err(LoadError::Damaged { path: path.clone(), why }),
        }
    };

    // The first pass discards the state, and only verifies it.
    read_pass(&mut |_| ())?;
    read_pass(each)?;
    Ok(true)
}

/// Reads a range of a snapshot's state, without verifying it.
///
/// # Errors
/// Any error from the operating system.
pub fn read_range(
    engine_dir: &Path,
    group: GroupId,
    index: Index,
    range: std::ops::Range<usize>,
) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; range.len()];
    fs::File::open(path(engine_dir, group, index))?
        .read_exact_at(&mut bytes, (HEADER_BYTES + range.start) as u64)?;
    Ok(bytes)
}

/// Verifies a snapshot file of `length` bytes.
pub(super) fn is_intact(
    file: &mut impl Read,
    length: u64,
    group: GroupId,
    index: Index,
) -> io::Result<bool> {
    let verdict = read_through(file, length, group, index, &mut |_| {})?;
    Ok(!matches!(verdict, Verdict::Damaged(_)))
}

/// The result of verifying a snapshot file, or its header alone.
enum Verdict {
    /// Every check has passed.
    Intact,
    /// The header is intact, but has this format version, so nothing more can be verified.
    OtherVersion(u32),
    /// The file is corrupt, in the way that the text describes.
    Damaged(&'static str),
}

/// Reads a snapshot file of `file_length` bytes once, and verifies it. If the header passes its
/// checks, `each` receives the state in pieces, before the state's checksum is compared.
fn read_through(
    file: &mut impl Read,
    file_length: u64,
    group: GroupId,
    index: Index,
    each: &mut dyn FnMut(&[u8]),
) -> io::Result<Verdict> {
    let mut head = [0; HEADER_BYTES];
    let head_length = fill(file, &mut head)?;
    if head_length < HEADER_BYTES {
        return Ok(Verdict::Damaged("it is shorter than a header"));
    }

    match check_header(&head, file_length, group, index) {
        Verdict::Intact => read_state(file, &head, each),
        refused => Ok(refused),
    }
}

/// Checks that `head` is the header of a snapshot of `group` at `index`, in a file of `file_length`
/// bytes.
fn check_header(
    head: &[u8; HEADER_BYTES],
    file_length: u64,
    group: GroupId,
    index: Index,
) -> Verdict {
    if head[..MAGIC.len()] != *MAGIC {
        return Verdict::Damaged("it does not begin with \"TCTSNAP1\"");
    }
    if u32_at(head, CHECKSUM_AT) != wire::crc::sum(&head[CHECKED_FROM..]) {
        return Verdict::Damaged("the header's checksum does not match");
    }
    if u32_at(head, VERSION_AT) != VERSION {
        return Verdict::OtherVersion(u32_at(head, VERSION_AT));
    }
    if u32_at(head, GROUP_AT) != group.0 || u64_at(head, INDEX_AT) != index.0 {
        return Verdict::Damaged("it is a snapshot of something else");
    }
    if file_length.checked_sub(HEADER_BYTES as u64) != Some(u64_at(head, LENGTH_AT)) {
        return Verdict::Damaged("its length does not match its header");
    }
    Verdict::Intact
}

/// Passes the rest of `file`, which is the state, to `each` in pieces. Then compares the state's
/// length and checksum with those in the header `head`.
fn read_state(
    file: &mut impl Read,
    head: &[u8; HEADER_BYTES],
    each: &mut dyn FnMut(&[u8]),
) -> io::Result<Verdict> {
    let piece = &mut vec![0; PIECE_BYTES];
    let mut sum = 0;
    let mut length = 0;
    loop {
        let read = fill(file, piece)?;
        if read == 0 {
            break;
        }
        sum = wire::crc::append(sum, &piece[..read]);
        length += read as u64;
        each(&piece[..read]);
    }

    if length != u64_at(head, LENGTH_AT) || sum != u32_at(head, STATE_SUM_AT) {
        return Ok(Verdict::Damaged("the state's checksum does not match"));
    }
    Ok(Verdict::Intact)
}

/// Reads until the buffer is full or the file ends. Returns the number of bytes read.
fn fill(file: &mut impl Read, into: &mut [u8]) -> io::Result<usize> {
    let mut at = 0;
    while at < into.len() {
        match file.read(&mut into[at..]) {
            Ok(0) => break,
            Ok(read) => at += read,
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(at)
}

/// A snapshot that is being written. Its methods block.
pub struct Writing {
    file: File,
    new: PathBuf,
    last: PathBuf,
    dir: PathBuf,
    /// The snapshot's Raft group. It is written to the header, as are `index`, `term`, `sum` and
    /// `length`.
    group: GroupId,
    index: Index,
    term: Term,
    sum: u32,
    length: u64,
    /// The first page, which is written last because it contains the header.
    first: Vec<u8>,
    /// The write buffer for the bytes after the first page. It is written out when it reaches
    /// `PIECE_BYTES`.
    rest: Vec<u8>,
    /// The file offset at which the buffer `rest` will be written.
    at: u64,
}

struct File {
    file: fs::File,
    /// The same file, opened with `O_DIRECT`, if its file system allows that.
    direct: Option<fs::File>,
}

impl Writing {
    /// Creates the snapshot file under a temporary name.
    ///
    /// # Errors
    /// Any error from the operating system.
    pub fn begin(
        engine_dir: &Path,
        group: GroupId,
        index: Index,
        term: Term,
    ) -> io::Result<Writing> {
        let last = path(engine_dir, group, index);
        let new = last.with_extension("snap.new");
        let file = File::create(&new)?;

        let first = vec![0; HEADER_BYTES];
        let rest = Vec::with_capacity(PIECE_BYTES);
        let at = PAGE_BYTES as u64;
        let dir = dir(engine_dir);
        Ok(Writing { file, new, last, dir, group, index, term, sum: 0, length: 0, first, rest, at })
    }

    /// Appends a part of the state. The bytes are buffered, and written `PIECE_BYTES` at a time.
    ///
    /// # Errors
    /// Any error from the operating system.
    pub fn add(&mut self, part: &[u8]) -> io::Result<()> {
        self.sum = wire::crc::append(self.sum, part);
        self.length += part.len() as u64;

        let (first, mut part) = part.split_at(part.len().min(PAGE_BYTES - self.first.len()));
        self.first.extend_from_slice(first);

        while !part.is_empty() {
            let (now, later) = part.split_at(part.len().min(PIECE_BYTES - self.rest.len()));
            self.rest.extend_from_slice(now);
            part = later;
            if self.rest.len() == PIECE_BYTES {
                self.file.write(&self.rest, self.at)?;
                self.at += PIECE_BYTES as u64;
                self.rest.clear();
            }
        }
        Ok(())
    }

    /// Writes the remaining bytes and the header, and makes the file durable under its final name.
    ///
    /// # Errors
    /// Any I/O error. A partly written file keeps its temporary name.
    pub fn finish(mut self) -> io::Result<()> {
        if !self.rest.is_empty() {
            self.file.write(&self.rest, self.at)?;
        }
        let head = self.header();
        self.first[..HEADER_BYTES].copy_from_slice(&head);
        self.file.write(&self.first, 0)?;

        self.file.finish(HEADER_BYTES as u64 + self.length)?;
        fs::rename(&self.new, &self.last)?;
        files::retry_for_descriptor("a snapshot's directory", || fs::File::open(&self.dir))?
            .sync_all()
    }

    /// Removes the incomplete file.
    ///
    /// # Errors
    /// Any error from the operating system.
    pub fn abandon(self) -> io::Result<()> {
        remove_in_steps(&self.new)
    }

    fn header(&self) -> [u8; HEADER_BYTES] {
        let mut head = [0; HEADER_BYTES];
        head[..MAGIC.len()].copy_from_slice(MAGIC);
        put_u32_at(&mut head, VERSION_AT, VERSION);
        put_u32_at(&mut head, GROUP_AT, self.group.0);
        put_u32_at(&mut head, STATE_SUM_AT, self.sum);
        put_u64_at(&mut head, INDEX_AT, self.index.0);
        put_u64_at(&mut head, TERM_AT, self.term.0);
        put_u64_at(&mut head, LENGTH_AT, self.length);

        let sum = wire::crc::sum(&head[CHECKED_FROM..]);
        put_u32_at(&mut head, CHECKSUM_AT, sum);
        head
    }
}

/// Writes a whole snapshot.
///
/// # Errors
/// Any I/O error. A partly written file keeps its temporary name.
pub fn save(
    engine_dir: &Path,
    group: GroupId,
    index: Index,
    term: Term,
    state: Vec<u8>,
) -> io::Result<()> {
    let mut file = Writing::begin(engine_dir, group, index, term)?;
    file.add(&state)?;
    file.finish()
}

impl File {
    fn create(path: &Path) -> io::Result<File> {
        let file = files::create(path)?;
        match fs::File::options().write(true).custom_flags(libc::O_DIRECT).open(path) {
            Ok(direct) => Ok(File { file, direct: Some(direct) }),
            Err(e) if no_direct_io(&e) => Ok(File { file, direct: None }),
            Err(e) => Err(e),
        }
    }

    /// Writes `bytes` at the page-aligned offset `at`. The last page may be padded with zeros.
    fn write(&self, bytes: &[u8], at: u64) -> io::Result<()> {
        if let Some(direct) = &self.direct {
            let length = bytes.len().next_multiple_of(PAGE_BYTES);
            let mut buffer = vec![0; length + PAGE_BYTES];
            let aligned = buffer.as_ptr().align_offset(PAGE_BYTES);
            buffer[aligned..][..bytes.len()].copy_from_slice(bytes);

            match direct.write_all_at(&buffer[aligned..][..length], at) {
                // Fall back to a buffered write: the device needs a larger alignment, or a short
                // write left the rest unaligned.
                Err(e) if no_direct_io(&e) => {}
                written => return written,
            }
        }
        self.file.write_all_at(bytes, at)
    }

    fn finish(self, length: u64) -> io::Result<()> {
        self.file.set_len(length)?;
        self.file.sync_data()
    }
}

/// Keeps the snapshot of a diverged replica for an operator, in place of the group's previous one.
///
/// # Errors
/// Any error from the operating system.
pub fn set_aside(engine_dir: &Path, group: GroupId, index: Index) -> io::Result<PathBuf> {
    let kept = dir(engine_dir).join(format!("g{group}.diverged"));
    fs::rename(path(engine_dir, group, index), &kept)?;
    files::sync_dir(&dir(engine_dir))?;
    Ok(kept)
}

/// Removes a snapshot and its saved log, if they exist.
///
/// A large file is freed in steps. Freeing 1 GiB at once can stall every sync on the file system,
/// the WAL's too, for 300 ms.
///
/// # Errors
/// Any error from the operating system.
pub fn remove(engine_dir: &Path, group: GroupId, index: Index) -> io::Result<()> {
    let path = path(engine_dir, group, index);
    // A log that remains is removed at the next start.
    let _ = fs::remove_file(path.with_extension("log"));

    let partial = path.with_extension("snap.new");
    match fs::rename(&path, &partial) {
        Ok(()) => remove_in_steps(&partial),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(()),
        // A rename can need space.
        Err(_) => fs::remove_file(path),
    }
}

/// The file keeps its name until it is empty, so that its space still counts as the node's own.
fn remove_in_steps(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path)?;

    // Truncating would also destroy a hard link, for example in a copy of the data directory.
    if metadata.nlink() == 1
        && let Ok(file) = fs::File::options().write(true).open(path)
    {
        let mut length = metadata.len();
        while length > FREE_STEP_BYTES {
            length -= FREE_STEP_BYTES;
            file.set_len(length)?;
            std::thread::sleep(FREE_PAUSE);
        }
        file.set_len(0)?;
    }
    fs::remove_file(path)
}

pub(super) fn no_direct_io(e: &io::Error) -> bool {
    [Errno::INVAL, Errno::NOTTY, Errno::OPNOTSUPP]
        .iter()
        .any(|errno| e.raw_os_error() == Some(errno.raw_os_error()))
}

#[cfg(test)]
mod tests;
