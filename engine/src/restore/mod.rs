//! Restores a backup as a new cluster, by converting each shard's snapshot.
//!
//! The new cluster has a new id, one node, and the same number of shards. Each shard continues at its snapshot's index and term, with
//! the new node as its only voter. [`crate::machine`] and [`crate::machine::meta`] convert the state itself.

pub mod merge;

use crate::engine::machine_config;
use crate::ids::{ClusterId, GroupId};
use crate::level::Level;
use crate::machine::meta::{Meta, Node};
use crate::machine::{self, BodyPage, Corrupt, LostMessages, Machine, PageUse, Times};
use crate::raft::Configuration;
use crate::secret::Secret;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// From which cluster which one comes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Rebirth {
    /// The cluster that was backed up.
    pub from: ClusterId,
    /// The new one.
    pub to: ClusterId,
    /// How many shards both have.
    pub shards: u32,
    /// What the cache lines of one shard may take in both, in bytes.
    pub cache_bytes_max: u64,
    /// When the backup was taken and when it is used.
    pub times: Times,
    /// The new cluster's only node.
    pub node: Node,
    /// This process's, for its tables.
    pub secret: Secret,
}

/// The pages of bodies whose files a backup has before a group's snapshot.
#[derive(Default)]
pub struct Carried(BTreeMap<u64, PageUse>);

impl Carried {
    /// Takes the file with which some bytes begin: says its page and its length. None: they begin with no whole one.
    ///
    /// # Errors
    /// [`Corrupt`] when it is damaged, or of a later version.
    pub fn take(&mut self, bytes: &[u8]) -> Result<Option<(u64, usize)>, Corrupt> {
        let Some(file) = BodyPage::file_bytes(bytes).and_then(|length| bytes.get(..length)) else {
            return Ok(None);
        };
        let ((_, page), bodies) = BodyPage::from_file(file)?;
        self.0.insert(page, bodies.usage());
        Ok(Some((page, file.len())))
    }
}

impl Rebirth {
    /// What the bytes of a group's snapshot become, and which messages are gone since their bodies were not carried: none, but
    /// in what `tercetd recover` wrote.
    ///
    /// # Errors
    /// [`Corrupt`], which says what is wrong with the bytes.
    pub fn snapshot(
        &self,
        group: GroupId,
        bytes: &[u8],
        carried: &Carried,
    ) -> Result<(Vec<u8>, Vec<LostMessages>), Corrupt> {
        let (members, state) = Configuration::split(bytes).ok_or(Corrupt::NoSnapshot)?;
        if members == Configuration::UNKNOWN {
            return Err(Corrupt::Malformed);
        }
        let (mut out, mut bodiless) = (Vec::new(), Vec::new());
        let voter = (self.node.node, self.node.incarnation);
        Configuration::of_voters([voter].into_iter()).encode(&mut out);
        if group == GroupId::META {
            let meta = Meta::restore(state)?;
            known(meta.level())?;
            let unborn = meta.cluster() == ClusterId::NONE;
            if !unborn && (meta.cluster(), meta.shards()) != (self.from, self.shards) {
                return Err(Corrupt::Malformed);
            }
            meta.reborn(self.to, self.shards, self.node.clone()).snapshot(&mut out);
        } else {
            let origin = machine_config(self.from, self.cache_bytes_max, self.secret);
            let mut machine = Machine::reborn(origin, self.machine(), self.times, state)?;
            known(machine.level())?;
            bodiless = machine.remove_bodiless(|at| {
                carried.0.get(&at.page()).is_some_and(|it| it.has(at.place()))
            });
            machine.snapshot_whole(&mut out);
        }
        Ok((out, bodiless))
    }

    /// What the new cluster's machines are made with.
    pub fn machine(&self) -> machine::MachineConfig {
        machine_config(self.to, self.cache_bytes_max, self.secret)
    }

    /// The state in a snapshot: the meta group's says who the nodes are.
    pub fn state(snapshot: &[u8]) -> Option<&[u8]> {
        Configuration::split(snapshot).map(|(_, state)| state)
    }
}

fn known(level: Level) -> Result<(), Corrupt> {
    if level > Level::NEWEST { Err(Corrupt::Version { got: level.0 }) } else { Ok(()) }
}
