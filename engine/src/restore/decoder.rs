//! Converts one snapshot of a backup for the new cluster. The old snapshot arrives in pieces and
//! the new one leaves in pieces, so only the state itself is ever in memory.

use super::{BackupPages, Restoration, Source, check_level};
use crate::engine::machine_config;
use crate::ids::GroupId;
use crate::level::Level;
use crate::machine::meta::Meta;
use crate::machine::{
    BodyAt, Checksum, Corrupt, LostMessages, Machine, PageUse, Restore, Slice, SliceProgress,
};
use crate::raft::Configuration;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::layout::Range;

/// A snapshot's Raft configuration lies within this many bytes.
const CONFIGURATION_BYTES_MAX: usize = 64 << 10;

/// Builds a group of the new cluster from the snapshot of an old one.
pub struct Decoder<'a> {
    restoration: &'a Restoration,
    group: GroupId,
    /// The first bytes, until they contain the configuration. For the meta group, all bytes.
    start: Vec<u8>,
    /// A shard's state machine, once the configuration has been read.
    loading: Option<(Restore, Checksum)>,
}

/// A group of the new cluster.
pub struct RestoredGroup {
    /// The start of the snapshot: the Raft configuration and, for the meta group, its whole state.
    start: Vec<u8>,
    machine: Option<Box<Machine>>,
    /// The feature level of a shard's state.
    pub level: Level,
    /// The sealed pages of message bodies that the group uses, by page number.
    pub pages: BTreeMap<u64, PageUse>,
    /// The messages whose bodies are missing from the backup. Only a backup written by
    /// `tercetd recover` can have any.
    pub lost: Vec<LostMessages>,
}

impl Restoration {
    /// Begins to build the new `group` from the snapshot of an old group, of which it must be a
    /// [successor](Restoration::successors).
    pub fn decoder(&self, group: GroupId) -> Decoder<'_> {
        assert!(self.source.can_become(self.shards), "each new shard has one source");
        Decoder { restoration: self, group, start: Vec::new(), loading: None }
    }
}

impl Decoder<'_> {
    /// Decodes the next piece of the old snapshot.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn feed(&mut self, piece: &[u8]) -> Result<(), Corrupt> {
        if let Some((restore, sum)) = &mut self.loading {
            sum.add(piece);
            restore.feed(piece);
            return restore.slice(Slice::WHOLE).map(drop);
        }

        self.start.extend_from_slice(piece);
        if self.group == GroupId::META {
            return Ok(());
        }

        let state = match state_of(&self.start) {
            Ok(state) => state.to_vec(),
            Err(Corrupt::NoSnapshot) if self.start.len() < CONFIGURATION_BYTES_MAX => return Ok(()),
            Err(why) => return Err(why),
        };
        let Restoration { from, secret, source, .. } = *self.restoration;
        let old_config = machine_config(from, source.bootstrap_cache_bytes, secret);
        let restore = Restore::with_origin(old_config, self.restoration.machine());
        self.loading = Some((restore, Checksum::default()));
        self.feed(&state)
    }

    /// The estimated memory of the state that is decoded so far, in bytes.
    pub fn state_bytes(&self) -> u64 {
        self.loading.as_ref().map_or(0, |(restore, _)| restore.state_bytes())
    }

    /// Converts the state, once the old snapshot has ended. `backup_pages` lists the message bodies
    /// that the backup has for the old group.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn finish(self, backup_pages: &BackupPages) -> Result<RestoredGroup, Corrupt> {
        let Restoration { to, shards, times, ref members, source, .. } = *self.restoration;

        // The new snapshot begins with a Raft configuration of the new nodes.
        let mut start = Vec::new();
        let voters = members.iter().filter(|it| self.restoration.is_placed_on(it.node, self.group));
        Configuration::of_voters(voters.map(|it| (it.node, it.incarnation))).encode(&mut start);

        // The meta group has no shard number.
        let Some(shard) = self.group.shard() else {
            let meta = Meta::restore(state_of(&self.start)?)?;
            let mut restored = meta.for_restore(to, shards, members);
            if self.restoration.cache_bytes_max != source.cache_bytes_of(shards) {
                restored.fix_cache_size();
            }
            restored.snapshot(&mut start);
            let (level, pages, lost) = Default::default();
            return Ok(RestoredGroup { start, machine: None, level, pages, lost });
        };

        let (restore, sum) = self.loading.ok_or(Corrupt::NoSnapshot)?;
        if !sum.is_valid() {
            return Err(Corrupt::Checksum);
        }
        let mut machine = Box::new(restore.finish()?.into_new_cluster(times)?);
        check_level(machine.level())?;

        // If the state records no range, the old shard still had its range from the bootstrap.
        let Source { bootstrap_shards, .. } = source;
        let initial_range = Range { shard: shard % bootstrap_shards, modulus: bootstrap_shards };
        machine.become_shard(initial_range, Range { shard, modulus: shards })?;

        // A message whose body is not in the backup is removed, and reported as lost.
        let is_in_backup =
            |at: BodyAt| backup_pages.0.get(&at.page()).is_some_and(|usage| usage.has(at.slot()));
        let lost = machine.remove_bodiless(is_in_backup);

        // List the pages of message bodies that the new shard still uses.
        let with_usage = |page| Some((page, machine.bodies().usage(page)?.clone()));
        let pages = machine.pages().filter_map(with_usage).collect();
        Ok(RestoredGroup { start, level: machine.level(), machine: Some(machine), pages, lost })
    }
}

impl RestoredGroup {
    /// The meta group's state, which is also the member list of a manifest. `None` for a shard.
    pub fn meta_state(&self) -> Option<&[u8]> {
        Restoration::state(&self.start).filter(|_| self.machine.is_none())
    }

    /// Passes the new snapshot to `write` in pieces.
    ///
    /// # Errors
    /// The first error of `write`.
    pub fn write<E>(self, mut write: impl FnMut(&[u8]) -> Result<(), E>) -> Result<(), E> {
        let mut piece = self.start;
        let Some(mut machine) = self.machine else { return write(&piece) };

        machine.snapshot_begin(&mut piece);
        loop {
            let progress = machine.snapshot_slice(Slice::SHORT, &mut piece);
            write(&piece)?;
            if progress == SliceProgress::Done {
                return Ok(());
            }
            piece.clear();
        }
    }
}

/// Returns the bytes after the Raft configuration at the start of an old snapshot.
fn state_of(snapshot: &[u8]) -> Result<&[u8], Corrupt> {
    let (members, state) = Configuration::split(snapshot).ok_or(Corrupt::NoSnapshot)?;
    if members == Configuration::UNKNOWN { Err(Corrupt::Malformed) } else { Ok(state) }
}
