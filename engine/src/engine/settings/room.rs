//! Keeps the node within its [memory and disk](crate::budget::node).
//!
//! Each node tells its peers what it is short of. A shard's leader logs the shortages of the
//! shard's voting nodes, and the writes after that entry are refused if they would add to those
//! kinds of state. Refusing in the log gives a retried call the same outcome as its first attempt,
//! and lets a list of operations delete keys while its puts fail. A node that alone is full does
//! not count: it is left behind (`shard/replica/lag.rs`).

use super::lending::{cache_share, configured_bytes, shards_by_node};
use crate::budget::node::{Footprint, Measurement, Room, Shortage};
use crate::effects::{Effects, Note};
use crate::engine::{Budgets, Engine};
use crate::entry::kind;
use crate::ids::NodeId;
use crate::machine::Machine;
use crate::shard::Shard;
use crate::time::Time;
use alloc::vec::Vec;
use wire::peer::NodeRoom;
use wire::{Header, Kind};

/// The unused memory of logs that one measurement frees, in bytes. It bounds the engine's pause.
const LOG_BYTES_FREED_AT_ONCE: usize = 32 << 20;

impl Engine {
    /// This engine's use of memory and disk space.
    pub fn footprint(&self) -> Footprint {
        let mut sum = Footprint::default();
        let mut largest = self.shared.rooms.awaited_bytes();
        for shard in self.shards.iter() {
            let used = shard.replica.footprint();
            sum = sum + used;
            sum.disk += shard.replica.kept_backup_bytes();
            largest = largest.max(used.disk);
        }

        // A shard's old snapshot stays until its new one is complete.
        Footprint { disk: sum.disk + largest + self.shared.wal.bytes_min(), ..sum }
    }

    /// Handles a new measurement of the host. `used` is the footprint of all of the node's engines.
    pub(in crate::engine) fn on_measured(
        &mut self,
        now: Time,
        host: Measurement,
        used: Footprint,
        effects: &mut Effects,
    ) {
        self.update_shortage(now, host, used, effects);
        self.shared.rooms.on_measured(now);

        // Free memory that can be spared, if the process uses much or a split waits for some.
        let uses_most_memory = host.resident > host.memory / 2;
        if uses_most_memory {
            self.shared.wal.shrink_buffers();
            self.shards.shrink_logs(LOG_BYTES_FREED_AT_ONCE);
        }
        let rooms = &mut self.shared.rooms;
        let compacts_for_relief = rooms.relief.on_measured(now, &rooms.own);
        let compacts_for_split = self.shared.rooms.must_reclaim(now) && self.reclaim_memory(now);
        if compacts_for_relief || compacts_for_split {
            // The shards of an engine share the allocator's pages, which become free only when all
            // of them have moved out.
            for shard in self.shards.touch_all() {
                shard.replica.begin_compaction();
            }
        }

        // Have background work finish the compactions that caches have begun.
        for at in 0..self.shards.len() {
            if self.shards[at].replica.needs_compaction() {
                self.shards.touch(at).replica.is_compacting = true;
            }
        }

        self.resize_wal_for_state(effects);
    }

    /// Adopts new budgets. The periodic work then announces the profile and the room to the peers,
    /// and fits the WAL and the logs.
    #[cold]
    pub(in crate::engine) fn on_resized(&mut self, budgets: &Budgets) {
        let config = &mut self.config;
        config.profile.memory_bytes = budgets.memory_bytes;
        config.profile.disk_bytes = budgets.disk_bytes;
        config.log_bytes = budgets.log_bytes;
        config.segments_max = config.segments_max.max(budgets.segments_max);
        config.segments_ceiling = budgets.segments_ceiling;

        config.queue_budget = budgets.queues;
        self.divide_queue_budget();
    }

    /// Frees memory for a split that waits. While it waits, any copy that its child has is
    /// outdated. Deletions, and a copy that was given up, leave gaps between cache entries, which
    /// stay resident until the cache is compacted. Returns true if that is due.
    fn reclaim_memory(&mut self, now: Time) -> bool {
        for shard in self.shards.touch_all() {
            shard.replica.unload_outdated_copy();
        }
        self.shared.rooms.admits_compaction(now)
    }

    /// Assesses the node with its current footprint and the last measurement.
    pub(in crate::engine) fn on_footprint(
        &mut self,
        now: Time,
        used: Footprint,
        effects: &mut Effects,
    ) {
        let before = self.shared.rooms.own;
        // Only a measurement lowers the reserve, because saved message bodies leave the footprint
        // and take free space.
        let disk = used.disk.max(before.used.disk);
        self.update_shortage(now, before.host, Footprint { disk, ..used }, effects);

        // An engine that has not seen the shortage yet may have reported to the same peers since.
        if before.shortage.has(Shortage::DISK) && disk > before.used.disk {
            self.broadcast_at = now;
        }
    }

    /// Decides from new measurements what this node is short of, and reports a change.
    fn update_shortage(
        &mut self,
        now: Time,
        host: Measurement,
        used: Footprint,
        effects: &mut Effects,
    ) {
        let before = self.shared.rooms.own;
        let room = Room::assess(host, used, self.configured_memory_bytes(), before.shortage);
        self.shared.rooms.own = room;

        // Each assessment allows some WAL writes before the next one, so their count restarts.
        self.shared.rooms.logged_bytes = 0;

        // The shortage is the whole node's, so only its first engine reports it to the operator.
        if room.shortage != before.shortage && self.config.engine == 0 {
            effects.notes.push(Note::Shortage {
                shortage: room.shortage,
                disk_lacking: room.disk_lacking(),
            });
        }

        if room.shortage != before.shortage {
            self.assess_room(now, effects);
        }

        // Tell the peers at once, because the shards' leaders act on this node's shortage.
        if room.shortage != before.shortage || room.is_critical() != before.is_critical() {
            self.broadcast_at = now;
        }
    }

    /// The memory that the settings give to this node's queues, and to the caches of the shards
    /// that are placed on it.
    fn configured_memory_bytes(&self) -> u64 {
        let placement = shards_by_node(&self.meta);
        let shards_here = placement.get(&self.config.node);
        let cache_bytes = shards_here.map_or(0, |shards| cache_share(&self.meta, shards));
        configured_bytes(&self.meta, cache_bytes, self.own_room().queue_memory_bytes)
    }

    pub(super) fn own_room(&self) -> NodeRoom {
        let budget = self.config.queue_budget;
        let room = &self.shared.rooms.own;
        NodeRoom {
            memory_bytes: room.host.memory,
            taken_bytes: self.shared.rooms.taken_bytes(),
            queue_memory_bytes: budget.rows_bytes,
            queue_disk_bytes: budget.disk_bytes,
            shortage: room.shortage.0,
            is_critical: room.is_critical().into(),
        }
    }

    /// Sends this node's room to its peers.
    pub(super) fn announce_room(&mut self, effects: &mut Effects) {
        let room = self.own_room();
        let header = Header::new(NodeRoom::KIND, 0);
        self.shared.rooms.reports.insert(self.config.node, room);

        if self.meta.level().rules().lending {
            for peer in &self.shared.peers.linked {
                wire::frame(effects.peers.to(peer.0), &header, |b| room.encode(b));
            }
        }
    }

    pub(super) fn on_node_room(&mut self, now: Time, node: NodeId, room: NodeRoom) {
        if self.shared.rooms.shortage(node) != Shortage(room.shortage) {
            self.broadcast_at = now;
        }
        self.shared.rooms.reports.insert(node, room);
    }

    /// The entry that a shard's leader must propose, if the shortage of the shard's nodes has
    /// changed.
    pub(super) fn due_shortage(&self, shard: &Shard, machine: &Machine) -> Option<(Kind, Vec<u8>)> {
        let nodes = shard.replica.storing_nodes(&self.shared.fitness);
        let shortages = nodes.map(|node| self.shared.rooms.shortage(node));
        let shortage = shortages.fold(Shortage::NONE, |all, one| all | one);
        let is_due =
            shortage != machine.shortage() && machine.rules().lending && !machine.is_paused();
        is_due.then(|| (kind::SHORTAGE, alloc::vec![shortage.0]))
    }
}
