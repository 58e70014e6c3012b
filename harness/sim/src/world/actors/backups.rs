//! Takes backups under load and faults, and restores each into a new cluster.
//!
//! The actor usually asks a node that believes that it leads, which may be a deposed leader.
//! Sometimes it asks a random node. It checks that:
//!
//! - A backup is complete, and includes every write that was acknowledged before the backup was
//!   requested.
//! - The restored cluster never reuses a fencing token, id or version that the original cluster
//!   issued, even after the backup.

use crate::layout::{CLUSTER, EngineId};
use crate::world::World;
use crate::world::events::{Event, Incoming};
use engine::ids::{ClusterId, ConnId, GroupId, Incarnation, NodeId};
use engine::machine::meta::{Node, Standing};
use engine::machine::{Applied, Machine, Outcome, Phase, Times};
use engine::restore::{BackupPages, Restoration, Source};
use engine::secret::Secret;
use engine::time::Duration;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{
    BackupBegin, BackupPiece, BackupRead, BackupReady, LockAcquire, LockMode, SessionOpen,
};
use wire::random::Random;
use wire::{Call, Header, Kind};

/// The connection index of the backup actor, which no client uses.
pub(in crate::world) const BACKUP_CLIENT: u32 = 901;
/// One seed in this many takes backups.
const BACKUPS_ONE_IN: u64 = 4;
/// The size of the pieces in which a snapshot is restored. It splits configurations and rows.
const RESTORED_PIECE: usize = 61;

/// The state of the backup actor.
pub(in crate::world) struct Backups {
    rng: Random,
    asked: Option<Asked>,
    /// The id of the current backup, which reads one group after another until a request fails.
    id: u128,
    generation: u32,
    pub(in crate::world) taken: u64,
}

/// A backup of one Raft group that is in progress.
struct Asked {
    at: EngineId,
    incarnation: u64,
    conn: ConnId,
    group: GroupId,
    /// The lowest log index that the snapshot may have.
    least: u64,
    total: u64,
    bytes: Vec<u8>,
}

impl Backups {
    pub(in crate::world) fn new(seed: u64) -> Backups {
        let rng = Random::new(seed ^ 0x6261_636b_7570_7300);
        Backups { rng, asked: None, id: 1, generation: 0, taken: 0 }
    }

    /// True if backups are taken with this seed.
    pub(in crate::world) fn are_taken(seed: u64) -> bool {
        seed % BACKUPS_ONE_IN == BACKUPS_ONE_IN - 1
    }

    /// Returns the generation of the backup connection, or `None` unless it is connected to the
    /// given engine and incarnation.
    pub(in crate::world) fn connected(&self, at: EngineId, incarnation: u64) -> Option<u32> {
        let asked =
            self.asked.as_ref().filter(|asked| (asked.at, asked.incarnation) == (at, incarnation));
        asked.map(|asked| asked.conn.generation)
    }
}

impl World {
    /// Asks some node for a group's snapshot, unless a backup is still in progress.
    pub(in crate::world) fn back_up(&mut self) {
        if !self.is_faulty() {
            return;
        }
        let next = Duration::from_millis(self.backups.rng.u64(10..150));
        self.schedule(next, Event::BackUp);
        let asked = self.backups.asked.as_ref();
        if asked.is_some_and(|it| self.nodes[it.at.node as usize].incarnation == it.incarnation) {
            return;
        }
        let group = GroupId(self.backups.rng.u32(..=self.layout.shards));
        let leaders = self.replicas(group).filter(|(_, shard)| shard.raft().is_leader());
        let leaders: Vec<u32> = leaders.map(|(id, _)| id).collect();
        let rng = &mut self.backups.rng;
        let node = match rng.choice(&leaders) {
            Some(leader) if rng.u32(..8) > 0 => *leader,
            _ => rng.u32(..self.nodes.len() as u32),
        };
        let mut at = self.layout.engine_for(node, group);
        if self.layout.engines_of(node) > 1 && self.backups.rng.u32(..8) == 0 {
            // Sometimes ask the wrong engine, which must refuse.
            at.engine = self.layout.draw_engine(node, &mut self.backups.rng);
        }
        if self.engine(at).is_none() {
            return;
        }
        self.backups.generation += 1;
        let conn = ConnId { index: BACKUP_CLIENT, generation: self.backups.generation };
        let incarnation = self.nodes[node as usize].incarnation;
        let least =
            group.shard().map_or(0, |s| self.invariants.models[s as usize].acknowledged_index);
        let (total, bytes) = (0, Vec::new());
        self.backups.asked = Some(Asked { at, incarnation, conn, group, least, total, bytes });
        self.deliver(at, Incoming::Opened(conn));
        let begin = BackupBegin { backup: self.backups.id.to_le_bytes(), group: group.0 };
        self.ask_for_backup(BackupBegin::KIND, |b| begin.encode(b));
    }

    fn ask_for_backup(&mut self, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        let Some(Asked { at, incarnation, conn, .. }) = self.backups.asked else { return };
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header::new(kind, 1), body);
        let takes = self.delay();
        self.schedule(takes, Event::Request { to: at, conn, incarnation, frame });
    }

    /// Handles a node's replies, and restores the backup once it is complete.
    ///
    /// # Errors
    /// The backup is stale or malformed, or its restore fails a check.
    pub(in crate::world) fn on_backup(
        &mut self,
        generation: u32,
        mut bytes: &[u8],
    ) -> Result<(), String> {
        while !bytes.is_empty() {
            let frame = wire::split(bytes, FRAME_BYTES_MAX).map_err(|e| e.to_string())?;
            let frame = frame.ok_or("half a frame came")?;
            bytes = &bytes[frame.used..];
            // Ignore replies to an earlier backup's connection. They can still arrive from a node
            // that has since crashed.
            let asked = self.backups.asked.as_mut();
            let Some(asked) = asked.filter(|a| a.conn.generation == generation) else { break };
            match frame.header.kind {
                BackupReady::KIND => {
                    let ready = BackupReady::decode(frame.body).map_err(|e| e.to_string())?;
                    if ready.index < asked.least {
                        return Err(format!(
                            "a backup of group {} stands for {}, but {} was acknowledged before",
                            asked.group, ready.index, asked.least
                        ));
                    }
                    asked.total = ready.total;
                }
                BackupPiece::KIND => {
                    let piece = BackupPiece::decode(frame.body).map_err(|e| e.to_string())?;
                    if piece.offset != asked.bytes.len() as u64 {
                        return Err("a piece is out of its place".into());
                    }
                    asked.bytes.extend_from_slice(piece.bytes);
                }
                wire::message::Error::KIND => {
                    // A node would answer a repeated id with the snapshot that it has kept.
                    self.backups.id += 1;
                    self.end_backup();
                    break;
                }
                _ => continue,
            }
            let (group, offset) = (asked.group, asked.bytes.len() as u64);
            if offset == asked.total {
                let whole = std::mem::take(&mut asked.bytes);
                self.end_backup();
                self.restore_backup(group, &whole)?;
                break;
            }
            let read = BackupRead { backup: self.backups.id.to_le_bytes(), group: group.0, offset };
            self.ask_for_backup(BackupRead::KIND, |b| read.encode(b));
        }
        Ok(())
    }

    fn end_backup(&mut self) {
        if let Some(Asked { at, conn, .. }) = self.backups.asked.take() {
            self.deliver(at, Incoming::Closed(conn));
        }
    }

    /// The parameters for restoring this cluster's backups into the cluster `to`.
    pub(in crate::world) fn restore_plan(&self, to: ClusterId) -> Restoration {
        let (shards, cache_bytes_max) = (self.layout.shards, self.conditions.cache_bytes_max);
        Restoration {
            from: CLUSTER,
            to,
            source: Source {
                bootstrap_shards: shards,
                bootstrap_cache_bytes: cache_bytes_max,
                layout: wire::layout::Layout::even(shards),
                cache_total_bytes: cache_bytes_max * u64::from(shards),
                replicas: 0,
            },
            shards,
            cache_bytes_max,
            times: Times { taken_us: 1, now_us: 2 },
            members: vec![Node {
                node: NodeId(1),
                incarnation: Incarnation([9; 16]),
                engines: 1,
                standing: Standing::In,
                address: "other:7400".into(),
            }],
            placement: Vec::new(),
            secret: self.secret(EngineId { node: 0, engine: 0 }),
        }
    }

    /// Restores a group's pages and snapshot into another cluster, and checks the result.
    fn restore_backup(&mut self, group: GroupId, mut bytes: &[u8]) -> Result<(), String> {
        self.backups.taken += 1;
        let (mut restore_plan, mut carried) =
            (self.restore_plan(ClusterId([8; 16])), BackupPages::default());
        let named = |why| format!("a backup of group {group}: {why}");
        while let Some((_, length)) = carried.take(bytes).map_err(named)? {
            self.cells.add("page", "backed up");
            bytes = &bytes[length..];
        }
        let origin = Restoration::state(bytes).filter(|_| group != GroupId::META);
        let origin = origin.map(|it| Machine::restore(self.restore_plan(CLUSTER).machine(), it));
        let origin = origin.transpose().map_err(named)?;
        // If shards have split, the initial shard count may be too small to restore this backup.
        // Double it until the new cluster has a shard with this number, and at least `modulus`
        // shards. The backed-up shard owns the names whose hash modulo `modulus` is its number.
        let modulus = origin.as_ref().and_then(Machine::range).map_or(0, |it| it.modulus);
        while restore_plan.shards < modulus.max(group.0) {
            restore_plan.shards *= 2;
        }
        restore_plan.placement = restore_plan.source.place(restore_plan.shards, &[NodeId(1)], 1);
        let snapshot = convert(&restore_plan, group, bytes, &carried)?;
        let (Some(shard), Some(origin), Some(state)) =
            (group.shard(), origin, Restoration::state(&snapshot))
        else {
            return Ok(());
        };
        let machine = Machine::restore(restore_plan.machine(), state);
        let mut machine = machine.map_err(|why| format!("a restored group {group}: {why}"))?;
        machine.verify();
        check_other_member(&restore_plan, group, bytes, &carried, &machine)?;
        if restore_plan.shards == modulus.max(self.layout.shards)
            && origin.phase() == Phase::Serving
        {
            check_messages(&origin, &machine)
                .map_err(|why| format!("a restored group {group} {why}"))?;
        }
        let (session, name) = ([1; 16], b"a lock that nobody has".as_slice());
        let (mut open, mut acquire) = (Vec::new(), Vec::new());
        SessionOpen { session, ttl_ms: 1_000 }.encode(&mut open);
        let call = Call { session, sequence: 1, answered_below: 1 };
        let (wait_ms, lease_ms, mode) = (0, 0, LockMode::Exclusive);
        LockAcquire { call, wait_ms, lease_ms, mode, name }.encode(&mut acquire);
        let (now, wakes) = (machine.clock(), &mut Vec::new());
        machine.apply(now, SessionOpen::KIND, &open, wakes);
        let granted = machine.apply(now, LockAcquire::KIND, &acquire, wakes);
        let given = self.invariants.models[shard as usize].acknowledged_token;
        match granted {
            Applied::Done(Outcome::Done { token }) if token > given => Ok(()),
            other => Err(format!("a restored group {group} grants {other:?} after {given}")),
        }
    }
}

/// Checks that a restore makes all in-flight messages ready, and dead-letters none. The check is
/// skipped if the backed-up state has timers that are already due, because those may still
/// dead-letter messages.
fn check_messages(origin: &Machine, restored: &Machine) -> Result<(), String> {
    let (before, after) = (origin.status(), restored.status());
    let is_unfinished = origin.next_deadline().is_some_and(|due| due <= origin.clock());
    let expected = (before.messages_ready + before.messages_in_flight, before.messages_dead);
    let got = (after.messages_ready, after.messages_dead);
    if is_unfinished || got == expected {
        return Ok(());
    }
    Err(format!("has {got:?} ready and dead messages, not {expected:?}"))
}

/// Converts a group's snapshot for a new cluster.
fn convert(
    plan: &Restoration,
    group: GroupId,
    bytes: &[u8],
    pages: &BackupPages,
) -> Result<Vec<u8>, String> {
    let named = |why| format!("a backup of group {group}: {why}");
    let mut decoder = plan.decoder(group);
    bytes.chunks(RESTORED_PIECE).try_for_each(|piece| decoder.feed(piece)).map_err(named)?;
    let made = decoder.finish(pages).map_err(named)?;
    if let Some(messages) = made.lost.first() {
        return Err(format!("a backup of group {group} lacks the bodies of {messages}"));
    }

    let mut snapshot = Vec::new();
    let Ok(()) = made.write(|piece| {
        snapshot.extend_from_slice(piece);
        Ok::<_, !>(())
    });
    Ok(snapshot)
}

/// Checks that another initial member, whose hash tables have another secret, restores the state
/// `expected` too.
fn check_other_member(
    plan: &Restoration,
    group: GroupId,
    bytes: &[u8],
    pages: &BackupPages,
    expected: &Machine,
) -> Result<(), String> {
    let plan = Restoration { secret: Secret::new([0x5a; 16]), ..plan.clone() };
    let snapshot = convert(&plan, group, bytes, pages)?;
    let state = Restoration::state(&snapshot).ok_or("a restored group has no configuration")?;
    let machine = Machine::restore(plan.machine(), state).map_err(|why| why.to_string())?;

    let sorted = |machine: &Machine| {
        let mut sorted = Vec::new();
        machine.snapshot(&mut sorted);
        sorted
    };
    if sorted(&machine) != sorted(expected) {
        return Err(format!("two members restore group {group} differently"));
    }
    Ok(())
}
