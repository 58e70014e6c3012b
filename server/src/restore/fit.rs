//! Checks that a node has the memory and the disk space for its shards of a backup, before anything
//! is written.

use super::sections::{self, Piece};
use super::{Backup, RestoreError, undecodable, unix_us};
use crate::config::REPLICATION;
use engine::ids::{ClusterId, GroupId, NodeId};
use engine::machine::{Corrupt, Times};
use engine::restore::{Decoder, Restoration};
use node::host::environment::{disk_free_bytes, random_secret};
use node::storage::data_dir::DataDir;

const MIB: u64 = 1 << 20;

/// A node's part of a new cluster.
pub struct Share<'a> {
    /// The cluster's number of shards.
    pub shards: u32,
    /// The node.
    pub node: NodeId,
    /// All initial members.
    pub nodes: &'a [NodeId],
}

impl Share<'_> {
    /// The part of `bytes` that this node gets of the backup's group `source`. The new groups that
    /// it becomes count as equally large.
    fn part_of(&self, conversion: &Restoration, source: GroupId, bytes: u64) -> u64 {
        let successors = conversion.successors(source);
        let own = successors.iter().filter(|it| conversion.is_placed_on(self.node, **it));
        bytes * own.count() as u64 / successors.len() as u64
    }
}

/// A state that is decoded only to learn its size.
struct Trial<'a> {
    decoder: Decoder<'a>,
    /// The bytes of the snapshot that have arrived, and the part of them that was decoded.
    snapshot_bytes: u64,
    decoded_bytes: u64,
}

impl<'a> Trial<'a> {
    fn new(decoder: Decoder<'a>) -> Trial<'a> {
        Trial { decoder, snapshot_bytes: 0, decoded_bytes: 0 }
    }

    /// Decodes the next piece of the snapshot, unless the state has outgrown `state_max`.
    fn feed(&mut self, piece: &[u8], state_max: u64) -> Result<(), Corrupt> {
        self.snapshot_bytes += piece.len() as u64;
        if self.decoder.state_bytes() > state_max {
            return Ok(());
        }

        self.decoded_bytes = self.snapshot_bytes;
        self.decoder.feed(piece)
    }

    /// The memory of the whole state. The part that was not decoded is assumed to be like the rest.
    fn state_bytes(&self) -> u64 {
        let scaled = u128::from(self.decoder.state_bytes()) * u128::from(self.snapshot_bytes);
        (scaled / u128::from(self.decoded_bytes.max(1))) as u64
    }
}

impl Backup {
    /// Decodes the states that a node with `memory` bytes gets, and checks that it can load them
    /// all. They are decoded one at a time, and each only as far as it fits.
    ///
    /// # Errors
    /// [`RestoreError::NoMemory`], or the error of a state that cannot be decoded.
    pub fn check_memory(&self, memory: u64, share: &Share<'_>) -> Result<(), RestoreError> {
        let state_max = memory - memory / 8;
        let conversion = self.trial_conversion(share);
        let mut trial = None;
        let mut own_bytes = 0;
        let mut largest_bytes = 0;

        sections::read(self, &mut |section, piece| {
            let group = GroupId(section.group);
            if group == GroupId::META || conversion.own_successors(share.node, group).is_empty() {
                return Ok(());
            }

            match piece {
                Piece::Page(..) => {}
                Piece::Snapshot(bytes) => {
                    let trial = trial.get_or_insert_with(|| Trial::new(conversion.decoder(group)));
                    trial
                        .feed(bytes, state_max)
                        .map_err(|why| undecodable(&self.file, group, why))?;
                }
                Piece::End(_) => {
                    let bytes = trial.take().expect("a snapshot precedes the end").state_bytes();
                    own_bytes += share.part_of(&conversion, group, bytes);

                    // A group is in memory as a whole while it is divided.
                    largest_bytes = largest_bytes.max(bytes);
                }
            }
            Ok(())
        })?;

        let state_bytes = own_bytes.max(largest_bytes);
        if state_bytes <= state_max {
            return Ok(());
        }
        Err(RestoreError::NoMemory {
            file: self.file.clone(),
            memory_mib: memory / MIB,
            state_mib: state_bytes.div_ceil(MIB),
        })
    }

    /// Checks that the directory has room for a node's files.
    ///
    /// # Errors
    /// [`RestoreError::NoDisk`].
    pub fn check_disk(&self, dir: &DataDir, share: &Share<'_>) -> Result<(), RestoreError> {
        let conversion = self.trial_conversion(share);
        let sections = (0..).map(GroupId).zip(self.section_bytes.iter().copied());
        let own = sections.map(|(group, bytes)| share.part_of(&conversion, group, bytes));
        let mut needed = own.sum();

        // A group that is divided stays on the disk until its last part is written.
        if share.shards > self.source.layout.count() {
            needed += self.section_bytes.iter().max().unwrap_or(&0);
        }

        match disk_free_bytes(dir.path()) {
            Some(free) if free < needed => Err(RestoreError::NoDisk {
                path: dir.path().to_owned(),
                needed_mib: u64::div_ceil(needed, MIB),
                free_mib: free / MIB,
            }),
            _ => Ok(()),
        }
    }

    /// The parameters of a restore into a cluster that does not exist yet. They suffice to decode
    /// the states, and to place them.
    fn trial_conversion(&self, share: &Share<'_>) -> Restoration {
        Restoration {
            from: ClusterId(self.head.cluster),
            to: ClusterId::NONE,
            source: self.source,
            shards: share.shards,
            cache_bytes_max: self.head.cache_bytes_max,
            times: Times { taken_us: self.head.taken_us, now_us: unix_us() },
            members: Vec::new(),
            placement: self.source.place(share.shards, share.nodes, REPLICATION),
            secret: random_secret(),
        }
    }
}
