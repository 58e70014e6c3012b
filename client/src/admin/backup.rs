//! Online backups of a cluster's state to one file.
//!
//! Each shard's leader takes a snapshot of everything that it had committed when asked, and sends
//! it in pieces. A backup therefore contains every write acknowledged before it began. Each shard
//! is captured at one instant, but different shards at different instants. `tercetd restore`
//! creates a new cluster from the file, whose format [`wire::backup`] describes.
//!
//! A shard is read again if its leader changes or its connection breaks. The backup starts over if
//! a shard has split before it was read, or the Redis databases were converted meanwhile. The file
//! gets its final name only after it is complete, synced to disk and verified.

use super::{Attempt, NodeConnection, attempt, with_retries};
use crate::limits::{ADMIN_ANSWER_MAX, BACKOFF_MAX, BACKUP_TRIES_MAX};
use crate::runtime::error::{Error, text_of};
use crate::runtime::net::transport::Transport;
use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use wire::Code;
pub use wire::backup::{BackupError, Head};
use wire::backup::{Parser, Part, Section, Writer, version_of_snapshot};
use wire::cache::redis::Epoch;
use wire::layout::Layout;
use wire::message::Error as Refusal;
use wire::message::{BackupBegin, BackupPiece, BackupRead, BackupReady, CacheUsage, Value};

/// The size of one read from a backup file, in bytes.
const READ_BYTES: usize = 1 << 20;
/// The number of bytes written between syncs.
const SYNC_BYTES: usize = 2 << 20;
/// The maximum length of a chain of symbolic links, as in Linux.
const LINKS_MAX: usize = 40;

/// The reason why taking or verifying a backup failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// The file cannot be written or read.
    #[error("{}: {why}", file.display())]
    File {
        /// The file's path.
        file: PathBuf,
        /// The operating system's error.
        why: io::Error,
    },
    /// Writing to the output stream failed, or a shard had to be read again and the stream cannot
    /// be rewound.
    #[error("cannot stream the backup: {0}")]
    Stream(io::Error),
    /// The file is not a complete, intact backup.
    #[error("{}: {why}", file.display())]
    Damaged {
        /// The file's path.
        file: PathBuf,
        /// The defect that was found.
        why: BackupError,
    },
}

/// A summary of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Summary {
    /// The backup's header, which identifies the cluster and the time.
    pub head: Head,
    /// The size of the file, in bytes.
    pub bytes: u64,
}

/// The progress of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The shard being read: 0 for the meta shard, and `s + 1` for shard `s`.
    pub group: u32,
    /// The number of shards, including the meta shard.
    pub groups: u32,
    /// The bytes of this shard's snapshot received so far.
    pub bytes: u64,
    /// The size of this shard's snapshot, in bytes.
    pub total: u64,
}

/// Backs up a cluster to `file`, replacing any existing file. `addresses` lists some of the
/// cluster's nodes, and `on_progress` receives progress reports. The backup fails if a shard makes
/// no progress within `timeout`.
///
/// A symbolic link is kept, and its target is replaced. A pipe, a character device or an open
/// descriptor such as `/dev/stdout` is written in place, as by [`stream`].
///
/// # Errors
/// A [`Failure`]. An existing regular `file` is then unchanged.
pub fn take(
    addresses: &[String],
    file: &Path,
    timeout: Duration,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Summary, Failure> {
    Transport::plain().take_backup(addresses, file, timeout, on_progress)
}

impl Transport {
    /// Like [`take`], through this transport.
    pub fn take_backup(
        &self,
        addresses: &[String],
        file: &Path,
        timeout: Duration,
        on_progress: &mut dyn FnMut(Progress),
    ) -> Result<Summary, Failure> {
        let failed = |why| Failure::File { file: file.to_owned(), why };
        if let Some(target) = rename_target(file).map_err(failed)? {
            let mut out = Partial::create(&target)?;
            let summary = read_into(self, &mut out, addresses, timeout, on_progress)?;
            out.finish()?;
            return Ok(summary);
        }

        // The target cannot be replaced by a rename, so stream the backup into it.
        let mut opened = open_in_place(file, timeout).map_err(failed)?;
        let put = &mut |bytes: &[u8]| opened.write_all(bytes);
        let summary =
            read_into(self, &mut Stream { put, bytes: 0 }, addresses, timeout, on_progress)?;

        // A descriptor such as `/dev/stdout` may refer to a regular file.
        let metadata = opened.metadata().map_err(failed)?;
        if metadata.is_file() {
            opened.sync_all().map_err(failed)?;
        }
        Ok(summary)
    }

    /// Like [`stream`], through this transport.
    pub fn stream_backup(
        &self,
        addresses: &[String],
        put: &mut dyn FnMut(&[u8]) -> io::Result<()>,
        timeout: Duration,
    ) -> Result<Summary, Failure> {
        read_into(self, &mut Stream { put, bytes: 0 }, addresses, timeout, &mut |_| {})
    }
}

/// Opens a pipe, a device or a descriptor. Waits up to `timeout` for a pipe to get a reader.
fn open_in_place(path: &Path, timeout: Duration) -> io::Result<File> {
    use rustix::fs::{Mode, OFlags, fcntl_setfl, open};

    // With `NONBLOCK`, opening a pipe that has no reader fails with `NXIO` instead of blocking.
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let begun = Instant::now();
    loop {
        match open(path, flags, Mode::empty()) {
            Err(rustix::io::Errno::NXIO) if path.metadata()?.file_type().is_fifo() => {
                if begun.elapsed() >= timeout {
                    return Err(io::Error::other("nobody reads this pipe. Start its reader"));
                }
                std::thread::sleep(BACKOFF_MAX);
            }
            opened => {
                let opened = opened?;
                // Replace the status flags with `APPEND` alone. That clears `NONBLOCK`, which was
                // needed only for opening, so that writes block.
                fcntl_setfl(&opened, OFlags::APPEND)?;
                return Ok(File::from(opened));
            }
        }
    }
}

/// Follows symbolic links, and returns the path to which the finished backup will be renamed.
/// Returns `None` if the target, such as a pipe, must be written in place.
fn rename_target(path: &Path) -> io::Result<Option<PathBuf>> {
    let mut path = path.to_owned();
    for _ in 0..LINKS_MAX {
        let kind = match std::fs::symlink_metadata(&path) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(Some(path)),
            found => found?.file_type(),
        };
        if kind.is_file() {
            return Ok(Some(path));
        } else if kind.is_fifo() || kind.is_char_device() {
            return Ok(None);
        } else if kind.is_dir() {
            return Err(io::Error::other("it is a directory. Name a file in it"));
        } else if !kind.is_symlink() {
            return Err(io::Error::other(
                "it is a socket or a block device. Name a file or a pipe",
            ));
        }

        // A link in /proc represents an open file descriptor. Write through it in place, because
        // the descriptor's owner would not see a replacement file.
        let dir = directory_of(&path).canonicalize()?;
        if dir.starts_with("/proc") {
            return Ok(None);
        }
        path = dir.join(std::fs::read_link(&path)?);
    }
    Err(io::Error::other("its symbolic links form a loop"))
}

fn directory_of(path: &Path) -> &Path {
    path.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Like [`take`], but passes the bytes to `put` as they arrive. Those bytes cannot be taken back,
/// so the backup fails if a shard has to be read again, for example after a leader change.
///
/// # Errors
/// A [`Failure`]. The bytes written are then not a valid backup, which [`verify`] detects.
pub fn stream(
    addresses: &[String],
    put: &mut dyn FnMut(&[u8]) -> io::Result<()>,
    timeout: Duration,
) -> Result<Summary, Failure> {
    Transport::plain().stream_backup(addresses, put, timeout)
}

/// Writes a whole backup to `out`: the header, the snapshot of each Raft group, and the end.
fn read_into(
    transport: &Transport,
    out: &mut dyn Sink,
    addresses: &[String],
    timeout: Duration,
    on_progress: &mut dyn FnMut(Progress),
) -> Result<Summary, Failure> {
    let taken_us = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros();
    let taken_us = u64::try_from(taken_us).unwrap_or(u64::MAX);

    // A shard's leader may be on any node, so add the addresses of all of them.
    let topology = transport.topology(addresses)?;
    let mut addresses = addresses.to_vec();
    addresses.extend(topology.nodes.iter().map(|node| node.address.clone()));
    addresses.sort();
    addresses.dedup();

    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|e| Error::Machine { what: format!("randomness: {e}") })?;
    let mut backup = Backup {
        transport,
        addresses,
        id,
        timeout,
        head: Head {
            cluster: topology.cluster,
            shards: topology.shards,
            // The reply with the first snapshot has this value.
            cache_bytes_max: 0,
            taken_us,
        },
        epoch: Epoch::FIRST,
        out,
        writer: None,
        on_progress,
    };

    // Group 0 is the meta shard, and group `n + 1` is shard `n`. A split can raise the number of
    // shards during the loop.
    let mut group = 0;
    while group <= backup.head.shards {
        match backup.copy_group(group)? {
            NextStep::NextGroup => group += 1,
            NextStep::StartOver => group = 0,
        }
    }
    backup.finish()
}

/// Reads a whole backup file and checks its integrity.
///
/// # Errors
/// [`Failure::File`] if it cannot be read, and [`Failure::Damaged`] if it is incomplete or corrupt.
pub fn verify(file: &Path) -> Result<Summary, Failure> {
    let unreadable = |why| Failure::File { file: file.to_owned(), why };
    let damaged = |why| Failure::Damaged { file: file.to_owned(), why };
    let mut opened = File::open(file).map_err(unreadable)?;

    let mut parser = Parser::default();
    let mut head = None;
    let mut bytes = 0;
    let mut piece = vec![0; READ_BYTES];
    loop {
        let count = match opened.read(&mut piece) {
            Ok(0) => break,
            Ok(count) => count,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(e) => return Err(unreadable(e)),
        };
        bytes += count as u64;

        let fed = parser.feed(&piece[..count], &mut |part| {
            if let Part::Head(parsed) = part {
                head = Some(parsed);
            }
        });
        fed.map_err(damaged)?;
    }

    parser.finish().map_err(damaged)?;
    Ok(Summary { head: head.expect("a whole backup has a head"), bytes })
}

/// A backup that is being taken.
struct Backup<'a> {
    transport: &'a Transport,
    addresses: Vec<String>,
    id: [u8; 16],
    timeout: Duration,
    head: Head,
    /// The epoch of the Redis databases before the first snapshot.
    epoch: Epoch,
    out: &'a mut dyn Sink,
    /// The writer's state after the last complete section, or `None` before the first.
    writer: Option<Writer>,
    on_progress: &'a mut dyn FnMut(Progress),
}

/// The state of one attempt to copy a group's snapshot into its section of the backup.
struct SectionCopy {
    group: u32,
    /// The length of the snapshot in bytes.
    total: u64,
    /// A copy of the backup's writer, so that a failed attempt leaves the original unchanged.
    writer: Writer,
    /// The bytes that `writer` has encoded, until `Sink::put` moves them to the output.
    unwritten: Vec<u8>,
    /// The reply with the snapshot's first piece, if it was read early for the backup's header.
    first_piece: Option<Vec<u8>>,
}

/// The way in which a backup continues after `copy_group`.
enum NextStep {
    NextGroup,
    /// Data has moved between shards, so the snapshots that were already copied may lack some.
    StartOver,
}

/// The reason why reading a group's snapshot failed.
enum ReadError {
    /// A transient failure: read the group again.
    Transient(String),
    /// Data has moved between shards since the backup's header was written, so the backup would
    /// miss some and must start over. The value is the new shard count.
    DataMoved(u32),
    Final(Failure),
}

impl ReadError {
    fn transient(why: impl ToString) -> ReadError {
        ReadError::Transient(why.to_string())
    }
}

impl<E: Into<Failure>> From<E> for ReadError {
    fn from(error: E) -> ReadError {
        ReadError::Final(error.into())
    }
}

impl Backup<'_> {
    /// Copies a Raft group's snapshot from its leader to the output, with retries. Returns
    /// `StartOver` if data has moved between shards, so that the whole backup must be repeated.
    fn copy_group(&mut self, group: u32) -> Result<NextStep, Failure> {
        let subject = format!("back up group {group}");
        let begun = Instant::now();
        let mut tries = 0;
        let mut progress_at = begun;

        loop {
            let last_error = match self.try_copy_group(group, &subject, &mut progress_at) {
                Ok(()) => return Ok(NextStep::NextGroup),
                Err(ReadError::DataMoved(shards)) => {
                    // Drop the writer, so that the next section replaces the output and writes a
                    // new header.
                    self.head.shards = shards;
                    self.writer = None;
                    return Ok(NextStep::StartOver);
                }
                Err(ReadError::Final(failure)) => return Err(failure),
                Err(ReadError::Transient(why)) => why,
            };

            tries += 1;
            if tries >= BACKUP_TRIES_MAX || progress_at.elapsed() >= self.timeout {
                let waited = begun.elapsed();
                return Err(Error::Deadline { subject, waited, last: last_error }.into());
            }
            std::thread::sleep(BACKOFF_MAX);
        }
    }

    /// Makes one attempt to copy a group's snapshot to the output, preceded by the backup's header
    /// if it is the first. Sets `progress_at` whenever the leader delivers something.
    fn try_copy_group(
        &mut self,
        group: u32,
        subject: &str,
        progress_at: &mut Instant,
    ) -> Result<(), ReadError> {
        // The backup starts, or starts over, with group 0. Every shard must then show this epoch.
        if group == 0 {
            self.epoch = self.first_epoch(subject)?;
        }

        let (mut node, ready) = self.take_snapshot(group, subject)?;
        *progress_at = Instant::now();
        self.check_layout(&mut node, group)?;
        self.check_epoch(&mut node, group)?;

        let mut copy = self.begin_section(&mut node, group, ready)?;
        self.copy_pieces(&mut node, &mut copy, progress_at)?;
        copy.writer.end_section(&mut copy.unwritten);
        self.out.put(&mut copy.unwritten)?;

        // The section is complete, so the next one continues from here.
        self.writer = Some(copy.writer);
        Ok(())
    }

    /// Starts the section of `group`, directly after the last complete section. The first section
    /// starts at the beginning of the output, with the backup's header before it.
    fn begin_section(
        &mut self,
        node: &mut NodeConnection,
        group: u32,
        BackupReady { index, term, total, cache_bytes_max }: BackupReady,
    ) -> Result<SectionCopy, ReadError> {
        let mut copy = match self.writer {
            Some(writer) => {
                // Discard what a failed attempt has written after the last complete section.
                self.out.truncate(writer.at())?;
                SectionCopy { group, total, writer, unwritten: Vec::new(), first_piece: None }
            }
            None => {
                self.head.cache_bytes_max = cache_bytes_max;
                self.begin_output(node, group, total)?
            }
        };

        let section = Section { group, index, term, length: total };
        copy.writer.section(&section, &mut copy.unwritten);
        Ok(copy)
    }

    /// Empties the output, and encodes the backup's header. Returns the state for copying the first
    /// snapshot, which is that of `group` and has `total` bytes.
    fn begin_output(
        &mut self,
        node: &mut NodeConnection,
        group: u32,
        total: u64,
    ) -> Result<SectionCopy, ReadError> {
        // The header's version depends on the snapshot, so read the piece at offset 0 now.
        let body = self.request_piece(node, group, 0)?;
        let piece = BackupPiece::decode(&body).map_err(ReadError::transient)?;
        let version = version_of_snapshot(piece.bytes);

        let mut unwritten = Vec::new();
        let writer = Writer::begin_version(&self.head, version, &mut unwritten);
        self.out.truncate(0)?;
        Ok(SectionCopy { group, total, writer, unwritten, first_piece: Some(body) })
    }

    /// Copies a snapshot from `node` to the output, piece by piece. After each piece, it sets
    /// `progress_at` and reports the progress.
    fn copy_pieces(
        &mut self,
        node: &mut NodeConnection,
        copy: &mut SectionCopy,
        progress_at: &mut Instant,
    ) -> Result<(), ReadError> {
        let SectionCopy { group, total, .. } = *copy;
        let mut offset = 0;
        while offset < total {
            let body = match copy.first_piece.take() {
                Some(body) => body,
                None => self.request_piece(node, group, offset)?,
            };
            let piece = BackupPiece::decode(&body).map_err(ReadError::transient)?;
            let length = piece.bytes.len() as u64;
            if piece.offset != offset || length == 0 || length > total - offset {
                return Err(ReadError::transient(
                    "a snapshot piece has the wrong offset or length",
                ));
            }

            offset += length;
            copy.writer.bytes(piece.bytes, &mut copy.unwritten);
            self.out.put(&mut copy.unwritten)?;

            *progress_at = Instant::now();
            let groups = self.head.shards + 1;
            (self.on_progress)(Progress { group, groups, bytes: offset, total });
        }
        Ok(())
    }

    /// Writes the backup's trailer, after the section of the last group.
    fn finish(self) -> Result<Summary, Failure> {
        let writer = self.writer.expect("there is a group, hence a head");
        let bytes_before_trailer = writer.at();
        let mut trailer = Vec::new();
        writer.finish(&mut trailer);

        // Measure the trailer first, because `put` empties it.
        let bytes = bytes_before_trailer + trailer.len() as u64;
        self.out.put(&mut trailer)?;
        Ok(Summary { head: self.head, bytes })
    }

    /// Asks the leader of `group` for a snapshot. Returns the connection to that leader, and its
    /// reply.
    fn take_snapshot(
        &self,
        group: u32,
        subject: &str,
    ) -> Result<(NodeConnection, BackupReady), ReadError> {
        let request = |out: &mut Vec<u8>| BackupBegin { backup: self.id, group }.encode(out);
        let kind = BackupBegin::KIND;
        let answer = BackupReady::KIND;
        let (node, body) = with_retries(&self.addresses, subject, self.timeout, |address| {
            match attempt(self.transport, address, subject, group, kind, answer, request) {
                // The request changes no state, so a retry is safe. The node keeps serving the same
                // snapshot.
                Attempt::Unanswered(why) => Attempt::NotApplied(why),
                tried => tried,
            }
        })?;

        let ready = BackupReady::decode(&body).map_err(ReadError::transient)?;
        Ok((node, ready))
    }

    /// Checks for shard splits since the backup began. Called right after `node` has taken the
    /// snapshot of `group`.
    ///
    /// If `group` is the meta shard, the backup's header has not been written yet, so this only
    /// updates the shard count in `self.head`. If `group` is a data shard that has split, its
    /// snapshot lacks the data that moved to the new shard, so this returns `ReadError::DataMoved`.
    /// A split after a shard's snapshot is harmless, because the snapshot has the data of both
    /// halves.
    fn check_layout(&mut self, node: &mut NodeConnection, group: u32) -> Result<(), ReadError> {
        let Some(announced) = node.follow().map_err(ReadError::transient)? else { return Ok(()) };
        let Some(now) = announced.layout() else { return Ok(()) };
        let planned = Layout::with_count(announced.birth, self.head.shards);
        let Some(planned) = planned.filter(|it| *it < now) else { return Ok(()) };

        match group.checked_sub(1) {
            None => self.head.shards = now.count(),
            Some(shard) if planned.range(shard) == now.range(shard) => {}
            Some(_) => return Err(ReadError::DataMoved(now.count())),
        }
        Ok(())
    }

    /// Reads the epoch of the Redis databases from shard 0.
    fn first_epoch(&self, subject: &str) -> Result<Epoch, ReadError> {
        let ask = |out: &mut Vec<u8>| CacheUsage { databases: 0 }.encode(out);
        let read = with_retries(&self.addresses, subject, self.timeout, |address| {
            match attempt(self.transport, address, subject, 1, CacheUsage::KIND, Value::KIND, ask) {
                Attempt::Unanswered(why) => Attempt::NotApplied(why),
                tried => tried,
            }
        });

        match read {
            Ok((_, body)) => serving_epoch(&body),
            Err(why) if why.code().is_some_and(has_no_epochs) => Ok(Epoch::FIRST),
            Err(why) => Err(why.into()),
        }
    }

    /// Checks that no conversion of the Redis databases has moved keys into or out of a shard
    /// before its snapshot.
    fn check_epoch(&self, node: &mut NodeConnection, group: u32) -> Result<(), ReadError> {
        let Some(shard) = group.checked_sub(1) else { return Ok(()) };

        let ask = |out: &mut Vec<u8>| CacheUsage { databases: 0 }.encode(out);
        let answer = node.channel.ask_shard(shard, CacheUsage::KIND, ADMIN_ANSWER_MAX, ask);
        let (kind, body) = answer.map_err(ReadError::transient)?;

        let epoch = if kind == Value::KIND {
            serving_epoch(&body)?
        } else {
            let refusal = Refusal::decode(&body).map_err(ReadError::transient)?;
            if !Code::from_number(refusal.code).is_some_and(has_no_epochs) {
                return Err(ReadError::Transient(text_of(&refusal)));
            }
            Epoch::FIRST
        };

        if epoch == self.epoch { Ok(()) } else { Err(ReadError::DataMoved(self.head.shards)) }
    }

    fn request_piece(
        &self,
        node: &mut NodeConnection,
        group: u32,
        offset: u64,
    ) -> Result<Vec<u8>, ReadError> {
        let read = BackupRead { backup: self.id, group, offset };
        match node.channel.ask(BackupRead::KIND, ADMIN_ANSWER_MAX, |out| read.encode(out)) {
            Ok((BackupPiece::KIND, body)) => Ok(body),
            Ok((Refusal::KIND, body)) => {
                let refusal = Refusal::decode(&body).map_err(ReadError::transient)?;
                Err(ReadError::Transient(text_of(&refusal)))
            }
            Ok((kind, _)) => {
                Err(ReadError::Transient(format!("unexpected reply kind {:#x}", kind.0)))
            }
            Err(why) => Err(ReadError::transient(why)),
        }
    }
}

/// True if a node's refusal means that its cluster cannot have converted the Redis databases.
fn has_no_epochs(code: Code) -> bool {
    matches!(code, Code::UnknownKind | Code::LevelTooLow)
}

/// Decodes the reply to [`CacheUsage`], and fails during a conversion.
fn serving_epoch(body: &[u8]) -> Result<Epoch, ReadError> {
    let epoch = Epoch(Value::decode(body).map_err(ReadError::transient)?.version);
    if !epoch.is_serving() {
        return Err(ReadError::transient(
            "the Redis databases are being converted to another layout",
        ));
    }
    Ok(epoch)
}

/// The destination of a backup's bytes.
trait Sink {
    /// Truncates the output to this length.
    fn truncate(&mut self, bytes: u64) -> Result<(), Failure>;
    /// Writes the bytes and clears the buffer.
    fn put(&mut self, bytes: &mut Vec<u8>) -> Result<(), Failure>;
}

/// A sink that cannot be rewound.
struct Stream<'a> {
    put: &'a mut dyn FnMut(&[u8]) -> io::Result<()>,
    bytes: u64,
}

impl Sink for Stream<'_> {
    fn truncate(&mut self, bytes: u64) -> Result<(), Failure> {
        let why = || {
            io::Error::other(
                "a shard had to be read again, after a split, a conversion, a leader change, a damaged page or ten seconds in which the stream was not read, and a stream can't go back. Run it again, or write to a file",
            )
        };
        if bytes == self.bytes { Ok(()) } else { Err(Failure::Stream(why())) }
    }

    fn put(&mut self, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        (self.put)(bytes).map_err(Failure::Stream)?;
        self.bytes += bytes.len() as u64;
        bytes.clear();
        Ok(())
    }
}

/// A file that has a temporary name until it is complete. Dropping this value before then deletes
/// the file.
struct Partial {
    last: PathBuf,
    new: PathBuf,
    /// The open temporary file, or `None` once it has its final name.
    file: Option<File>,
    /// The number of bytes written since the last sync.
    unsynced: usize,
}

impl Partial {
    fn create(last: &Path) -> Result<Partial, Failure> {
        // A random name avoids a clash with a concurrent or killed backup to the same file.
        let mut id = [0; 8];
        getrandom::fill(&mut id)
            .map_err(|e| Error::Machine { what: format!("randomness: {e}") })?;
        let mut name = OsString::from(last);
        name.push(format!(".{:016x}.tmp", u64::from_le_bytes(id)));
        let new = PathBuf::from(name);

        // The file contains all of the cluster's data, so only its owner may read it.
        let mut options = OpenOptions::new();
        options.write(true).create_new(true).mode(0o600);
        let file = options.open(&new).map_err(|why| Failure::File { file: new.clone(), why })?;
        Ok(Partial { last: last.to_owned(), new, file: Some(file), unsynced: 0 })
    }

    fn file(&mut self) -> &mut File {
        self.file.as_mut().expect("it is open until it is finished")
    }

    fn failed(&self, why: io::Error) -> Failure {
        Failure::File { file: self.new.clone(), why }
    }

    /// Syncs, verifies and renames the file. The backup is durable on return.
    fn finish(mut self) -> Result<(), Failure> {
        self.file().sync_all().map_err(|why| self.failed(why))?;

        // Verify first, because the file being replaced may be the last good backup.
        verify(&self.new)?;

        // The new name is durable only once the directory is synced.
        let directory = File::open(directory_of(&self.last));
        std::fs::rename(&self.new, &self.last).map_err(|why| self.failed(why))?;
        directory.and_then(|it| it.sync_all()).map_err(|why| self.failed(why))?;
        self.file = None;
        Ok(())
    }
}

impl Sink for Partial {
    fn truncate(&mut self, bytes: u64) -> Result<(), Failure> {
        let file = self.file();
        let truncate = file.set_len(bytes).and_then(|()| file.seek(SeekFrom::Start(bytes)));
        truncate.map(|_| ()).map_err(|why| self.failed(why))
    }

    fn put(&mut self, bytes: &mut Vec<u8>) -> Result<(), Failure> {
        self.file().write_all(bytes).map_err(|why| self.failed(why))?;
        self.unsynced += bytes.len();
        bytes.clear();

        // Sync every `SYNC_BYTES`, because one large sync at the end would stall a node whose WAL
        // is on the same disk.
        if self.unsynced >= SYNC_BYTES {
            self.unsynced = 0;
            self.file().sync_data().map_err(|why| self.failed(why))?;
        }
        Ok(())
    }
}

impl Drop for Partial {
    fn drop(&mut self) {
        if self.file.is_some() {
            // If the removal fails, the `.tmp` name marks the file as incomplete.
            let _ = std::fs::remove_file(&self.new);
        }
    }
}
