//! Loads a state machine from a snapshot, at once or in bounded steps (slices).
//!
//! The bytes arrive in pieces, and the caller has verified their [`Checksum`]. Each table reads its
//! rows as soon as they are complete. Rows come in no particular order, so two ordered structures
//! are rebuilt only after all rows are read: the waitlists of locks and queues, and the cache's
//! eviction order.

use super::{MAGIC, SECTIONS, TAIL_BYTES};
use crate::machine::codec::{
    Corrupt, LENGTH_BYTES, Part, RowReader, VERSION, VERSION_LENDING, VERSION_OLDEST,
    VERSION_REMOVALS, VERSION_SPLITS, VERSION_TOTALS,
};
use crate::machine::collections::slice::{Slice, SliceProgress};
use crate::machine::sessions::WaitRequest;
use crate::machine::{Machine, MachineConfig};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::{Reader, u32_at};

/// The size of the magic and the format version at the start of a snapshot, in bytes.
const OPENING_BYTES: usize = 8;
/// The size of the pieces in which a snapshot that is already in memory is loaded.
const FEED_BYTES: usize = 1 << 20;

/// Verifies a snapshot's trailing checksum while the snapshot arrives in pieces.
#[derive(Clone, Copy, Default, Debug)]
pub struct Checksum {
    sum: u32,
    /// The most recently received bytes. They are not yet in `sum`, because they may be the
    /// snapshot's trailing checksum.
    last: [u8; TAIL_BYTES],
    count: usize,
}

impl Checksum {
    /// Adds the next piece of the snapshot to the checksum.
    pub fn add(&mut self, piece: &[u8]) {
        let Some(body) = piece.len().checked_sub(TAIL_BYTES) else {
            for byte in piece {
                self.push(*byte);
            }
            return;
        };

        self.sum = wire::crc::append(self.sum, &self.last[..self.count]);
        self.sum = wire::crc::append(self.sum, &piece[..body]);
        self.last.copy_from_slice(&piece[body..]);
        self.count = TAIL_BYTES;
    }

    fn push(&mut self, byte: u8) {
        if self.count == TAIL_BYTES {
            self.sum = wire::crc::append(self.sum, &self.last[..1]);
            self.last.rotate_left(1);
            self.count -= 1;
        }
        self.last[self.count] = byte;
        self.count += 1;
    }

    /// True if the bytes so far end with a matching checksum.
    pub fn is_valid(&self) -> bool {
        self.count == TAIL_BYTES && u32_at(&self.last, 0) == self.sum
    }
}

/// A state machine that is being loaded from a snapshot.
pub struct Restore {
    machine: Box<Machine>,
    /// The configuration under which the snapshot was written.
    origin: MachineConfig,
    /// The buffered input, which has been read up to `position`.
    input: Vec<u8>,
    position: usize,
    next: RestoreStep,
    /// The snapshot's format version.
    version: u32,
    /// The number of rows still to be read, for each of [`SECTIONS`].
    rows_left: [u32; SECTIONS.len()],
}

/// The next step of a restore.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RestoreStep {
    Opening,
    Head,
    /// Read the ended session ids in the header, of which `bytes` bytes remain.
    EndedSessions {
        bytes: usize,
    },
    /// Read the next row of one of [`SECTIONS`].
    Row {
        section: usize,
    },
    /// Read the remaining `bytes` of a partly read row.
    RestOfRow {
        section: usize,
        bytes: usize,
    },
    /// Rebuild the ordered structures, such as wait queues, of one of [`SECTIONS`].
    Order {
        section: usize,
    },
    End,
}

/// The progress of a restore after one bounded slice of work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restored {
    /// The restore has more work to do.
    More,
    /// The restore needs the next piece of input.
    NeedsInput,
    /// The state machine is complete.
    Whole,
}

impl Machine {
    /// Loads a snapshot into a new state machine that uses `config`. `origin` is the configuration
    /// of the state machine that wrote the snapshot.
    pub(in crate::machine) fn restore_from(
        origin: MachineConfig,
        config: MachineConfig,
        bytes: &[u8],
    ) -> Result<Machine, Corrupt> {
        let mut restore = Restore::with_origin(origin, config);

        // Check the magic and the version before the checksum, because their errors say more.
        let length = bytes.len().checked_sub(TAIL_BYTES).ok_or(Corrupt::NoSnapshot)?;
        restore.feed(&bytes[..length.min(OPENING_BYTES)]);
        restore.slice(Slice::WHOLE)?;

        let mut sum = Checksum::default();
        sum.add(bytes);
        if !sum.is_valid() {
            return Err(Corrupt::Checksum);
        }

        for piece in bytes[length.min(OPENING_BYTES)..].chunks(FEED_BYTES) {
            restore.feed(piece);
            restore.slice(Slice::WHOLE)?;
        }
        restore.finish()
    }

    /// Reads the state at the start of a snapshot's first row. The snapshot must have been written
    /// with the configuration `origin`.
    fn read_head_state(
        &mut self,
        origin: MachineConfig,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        self.registry.read_level(from)?;

        for expected in [origin.cluster, origin.cache_bytes_max] {
            let stored = from.u64()?;
            if stored != expected {
                return Err(Corrupt::Config);
            }
        }

        self.registry.read_head(from)?;

        if from.version >= VERSION_SPLITS {
            self.read_split(from)?;
            self.cache.inherit_changes(from.bytes()?)?;
        }
        if from.version >= VERSION_REMOVALS {
            self.cache.read_removals(from)?;
        }
        if from.version >= VERSION_LENDING {
            self.read_allotment(from)?;
        }
        if from.version >= VERSION_TOTALS {
            self.cache.read_typed_state(from)?;
        }
        Ok(())
    }

    /// Loads only a snapshot's header. The returned state machine has the feature level, range and
    /// split state, but no rows.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn of_head(config: MachineConfig, bytes: &[u8]) -> Result<Machine, Corrupt> {
        let mut restore = Restore::new(config);
        for piece in bytes.chunks(FEED_BYTES) {
            restore.feed(piece);
            let head = restore.read_head()?;
            if head.is_some() {
                return Ok(*restore.machine);
            }
        }
        Err(Corrupt::NoSnapshot)
    }

    /// Frees a slice of the state, because dropping a large state at once would stall the thread.
    /// The state machine is unusable afterwards.
    pub fn free_slice(&mut self, mut slice: Slice) -> SliceProgress {
        for section in &SECTIONS {
            let is_empty = (section.free_slice)(self, &mut slice);
            if !is_empty {
                return SliceProgress::More;
            }
        }
        SliceProgress::Done
    }

    /// Takes the next wait that was read from the snapshot, in ticket order, and appends it to its
    /// lock's or queue's waitlist.
    pub(in crate::machine) fn order_wait(&mut self) -> Result<SliceProgress, Corrupt> {
        let Some((ticket, mut wait)) = self.registry.take_read_wait() else {
            return Ok(SliceProgress::Done);
        };
        self.registry.find_caller_of(&mut wait)?;

        match wait.request {
            WaitRequest::Lock { .. } | WaitRequest::Upgrade { .. } => {
                self.locks.read_wait(&mut self.registry, ticket, wait)?;
            }
            WaitRequest::Pop { .. } | WaitRequest::Receive(_) => {
                self.queues.read_wait(&mut self.registry, ticket, wait)?
            }
        }
        Ok(SliceProgress::More)
    }
}

impl Restore {
    /// Begins a restore.
    pub fn new(config: MachineConfig) -> Restore {
        Restore {
            machine: Box::new(Machine::new(config)),
            origin: config,
            input: Vec::new(),
            position: 0,
            next: RestoreStep::Opening,
            version: VERSION,
            rows_left: [0; SECTIONS.len()],
        }
    }

    /// Begins the restore of a snapshot that was written with the configuration `origin`.
    pub fn with_origin(origin: MachineConfig, config: MachineConfig) -> Restore {
        Restore { origin, ..Restore::new(config) }
    }

    /// The estimated memory of the state that is loaded so far, in bytes.
    pub fn state_bytes(&self) -> u64 {
        self.machine.footprint().state()
    }

    /// Buffers the next piece of the snapshot.
    pub fn feed(&mut self, piece: &[u8]) {
        self.input.drain(..self.position);
        self.position = 0;
        self.input.extend_from_slice(piece);
    }

    /// Loads buffered input until the input or the work budget `slice` runs out.
    ///
    /// # Errors
    /// [`Corrupt`] if the snapshot is invalid. The restore cannot continue after that.
    pub fn slice(&mut self, mut slice: Slice) -> Result<Restored, Corrupt> {
        while self.next != RestoreStep::End {
            let Some(bytes) = self.step()? else { return Ok(Restored::NeedsInput) };
            let may_continue = slice.spend(1, bytes);
            if !may_continue {
                return Ok(Restored::More);
            }
        }
        Ok(Restored::Whole)
    }

    /// Reads at most one row, and returns the number of bytes read. Returns `None` if more input is
    /// needed.
    ///
    /// The steps read the head, the ids of ended sessions, and the rows of each section. Then they
    /// rebuild the ordered structures. A step that reads nothing returns 0.
    fn step(&mut self) -> Result<Option<usize>, Corrupt> {
        let bytes_read = match self.next {
            RestoreStep::Opening | RestoreStep::Head => self.read_head()?,

            // The ids are part of the head's row, which has already arrived.
            RestoreStep::EndedSessions { bytes: 0 } => {
                Some(self.skip_to(RestoreStep::Row { section: 0 }))
            }
            RestoreStep::EndedSessions { bytes } => Some(self.read_ended(bytes)?),

            // After the last section's rows, go back to section 0 for the ordered structures.
            RestoreStep::Row { section } if section == SECTIONS.len() => {
                Some(self.skip_to(order_step_from(0)))
            }
            RestoreStep::Row { section } if self.rows_left[section] == 0 => {
                Some(self.skip_to(RestoreStep::Row { section: section + 1 }))
            }

            // A row is started only when all of it has arrived, so its rest needs no more input.
            RestoreStep::Row { section } => self.start_row(section)?,
            RestoreStep::RestOfRow { section, bytes } => Some(self.read_part(section, bytes)?),

            RestoreStep::Order { section } => {
                self.rebuild_order(section)?;
                Some(0)
            }
            RestoreStep::End => Some(0),
        };
        Ok(bytes_read)
    }

    /// Moves on to the step `next`, because the current step has nothing left to read. Returns the
    /// number of bytes read, which is 0.
    fn skip_to(&mut self, next: RestoreStep) -> usize {
        self.next = next;
        0
    }

    /// Reads a section's next row, or its first part if the row takes several steps. Returns the
    /// number of bytes read, or `None` until the whole row has arrived.
    fn start_row(&mut self, section: usize) -> Result<Option<usize>, Corrupt> {
        let Some(row) = self.take_whole_row() else { return Ok(None) };
        self.rows_left[section] -= 1;

        // `take_whole_row` has moved past the row, and `read_part` reads from its start.
        self.position = row.start;
        self.read_part(section, row.len()).map(Some)
    }

    /// Continues to rebuild a section's ordered structures. Once they are complete, moves on to the
    /// next section that has any.
    fn rebuild_order(&mut self, section: usize) -> Result<(), Corrupt> {
        let order_next = SECTIONS[section].order.expect("there is an order to put rows in");
        let progress = order_next(&mut self.machine)?;
        if progress == SliceProgress::Done {
            self.next = order_step_from(section + 1);
        }
        Ok(())
    }

    /// Returns the loaded state machine.
    ///
    /// # Errors
    /// [`Corrupt::Malformed`] if the snapshot was incomplete, or had extra bytes.
    pub fn finish(self) -> Result<Machine, Corrupt> {
        let whole = self.next == RestoreStep::End && self.input.len() - self.position == TAIL_BYTES;
        if whole { Ok(*self.machine) } else { Err(Corrupt::Malformed) }
    }

    /// Consumes the next row and returns its range in the buffer. Returns `None` until the whole
    /// row has arrived.
    fn take_whole_row(&mut self) -> Option<core::ops::Range<usize>> {
        let rest = &self.input[self.position..];
        let length = Reader::new(rest).u32().ok()? as usize;
        let from = self.position + LENGTH_BYTES;

        // The rest of the row has not arrived yet.
        if rest.len() < LENGTH_BYTES + length {
            return None;
        }

        self.position = from + length;
        Some(from..from + length)
    }

    /// Checks the magic, and reads the format version.
    fn read_opening(&mut self, opening: [u8; OPENING_BYTES]) -> Result<(), Corrupt> {
        let mut from = RowReader::new(&opening, VERSION);
        let magic = from.u32()?;
        if magic != MAGIC {
            return Err(Corrupt::NoSnapshot);
        }

        let got = from.u32()?;
        if !(VERSION_OLDEST..=VERSION).contains(&got) {
            return Err(Corrupt::Version { got });
        }

        self.position += OPENING_BYTES;
        self.version = got;
        self.next = RestoreStep::Head;
        Ok(())
    }

    /// Reads the magic and the version, unless an earlier call did, and then the first row up to
    /// its ended session ids. Returns the number of the row's bytes that were read, or `None` if
    /// more input is needed.
    fn read_head(&mut self) -> Result<Option<usize>, Corrupt> {
        if self.next == RestoreStep::Opening {
            let Some(&opening) = self.input[self.position..].first_chunk::<OPENING_BYTES>() else {
                return Ok(None);
            };
            self.read_opening(opening)?;
        }

        let Some(row) = self.take_whole_row() else { return Ok(None) };
        let mut from = RowReader::new(&self.input[row.clone()], self.version);
        self.machine.read_head_state(self.origin, &mut from)?;

        // Read each section's number of rows. A section that this version lacks keeps a count of 0.
        for (left, section) in self.rows_left.iter_mut().zip(&SECTIONS) {
            if section.since <= self.version {
                *left = from.u32()?;
            }
        }

        // The rest of the row lists the ids of ended sessions, which later steps read one by one.
        // `take_whole_row` has moved past them, so move back.
        let unread = from.left();
        self.position -= unread;
        self.next = RestoreStep::EndedSessions { bytes: unread };
        Ok(Some(row.len() - unread))
    }

    /// Reads the id of one ended session. `bytes` is the length of the ids still unread. Returns
    /// the number of bytes read.
    fn read_ended(&mut self, bytes: usize) -> Result<usize, Corrupt> {
        let mut from =
            RowReader::new(&self.input[self.position..self.position + bytes], self.version);
        self.machine.registry.read_ended(&mut from)?;
        let left = from.left();
        self.position += bytes - left;
        self.next = RestoreStep::EndedSessions { bytes: left };
        Ok(bytes - left)
    }

    /// Reads all or part of the remaining `bytes` of a row. Returns the number of bytes read.
    fn read_part(&mut self, section: usize, bytes: usize) -> Result<usize, Corrupt> {
        let mut from =
            RowReader::new(&self.input[self.position..self.position + bytes], self.version);
        let part = (SECTIONS[section].read)(&mut self.machine, &mut from)?;
        let left = from.left();
        self.position += bytes - left;

        self.next = match part {
            Part::More => RestoreStep::RestOfRow { section, bytes: left },
            _ if left > 0 => return Err(Corrupt::Malformed),
            Part::Continued => {
                self.rows_left[section] += 1;
                RestoreStep::Row { section }
            }
            Part::Last => RestoreStep::Row { section },
            Part::LastWith(more) => {
                self.rows_left[section] =
                    self.rows_left[section].checked_sub(more).ok_or(Corrupt::Malformed)?;
                RestoreStep::Row { section }
            }
        };
        Ok(bytes - left)
    }
}

/// The `Order` step for the first table, at index `section` or later, that has ordered structures
/// to rebuild. Returns `End` if there is no such table.
fn order_step_from(section: usize) -> RestoreStep {
    let ordered = |section: &usize| SECTIONS[*section].order.is_some();
    match (section..SECTIONS.len()).find(ordered) {
        Some(section) => RestoreStep::Order { section },
        None => RestoreStep::End,
    }
}
