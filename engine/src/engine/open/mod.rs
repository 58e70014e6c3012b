//! Opens an engine: replays its WAL, loads the snapshots that the WAL names, and builds the shards.

mod replay;

use crate::engine::groups::wanted_for;
use crate::engine::splits::parent_of;
use crate::engine::{DamagedReplica, Disk, EngineConfig, PageFile};
use crate::entry::kind;
use crate::ids::{ClusterId, GroupId, Incarnation, Index};
use crate::level::Level;
use crate::machine::{self, meta};
use crate::placement::Replicas;
use crate::raft::{Configuration, PersistentState, Preference, Raft, RaftConfig};
use crate::secret::Secret;
use crate::shard::Shard;
use crate::shard::balance::Balance;
use crate::shard::moves::Moves;
use crate::shard::snapshots::Point;
use crate::shard::state::State;
use crate::time::Time;
use crate::wal::{Beside, Record, Replay, Wal, WalConfig, WalError, high_water_mark};
use alloc::vec::Vec;
use replay::{Recovered, Replayer};
use wire::Kind;
use wire::bytes::u32_bytes;
use wire::topology::engine_of_group;

/// The reason why an engine cannot start from its files.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum OpenError {
    /// The WAL cannot be recovered.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// A snapshot that the WAL refers to is intact, but this version cannot read it.
    #[error(
        "E106 the snapshot of {} at index {index} is intact, but this version cannot read it. Start the version that wrote it",
        .group.shard_name()
    )]
    UnsupportedSnapshot {
        /// The snapshot's Raft group.
        group: GroupId,
        /// The last log index that the snapshot includes.
        index: Index,
    },
    /// The WAL is undamaged, but its records contradict each other.
    #[error(
        "E104 the WAL has inconsistent records for {}: {error}. Start the newest version that has run on this node. If it reports the same error, replace the node, or restore a backup if it has no peers",
        .group.shard_name()
    )]
    Contradiction {
        /// The Raft group whose WAL records contradict each other.
        group: GroupId,
        /// The inconsistency that Raft found when restoring the replica.
        error: crate::raft::RestoreError,
    },
    /// The cluster or a group is at a feature level above what this build supports, or above
    /// `--level-max`.
    #[error(
        "E108 the cluster's feature level is {level}, but this node supports only levels up to {known}. Start the newer version, without --level-max"
    )]
    NewerLevel {
        /// The feature level that the data requires.
        level: Level,
        /// The highest feature level that this node accepts.
        known: Level,
    },
}

/// The recovered WAL and shards with which an engine starts.
pub(crate) struct Opened {
    pub wal: Wal,
    pub shards: Vec<Shard>,
    pub damaged: Vec<DamagedReplica>,
}

/// The placement of each group, by group id.
pub(crate) struct Placements<'a> {
    /// The placement at bootstrap.
    pub initial: &'a [Replicas],
    /// The current target placement.
    pub wanted: &'a [Replicas],
}

impl Placements<'_> {
    /// A group's placement at bootstrap, if this `incarnation` of its replica has existed since
    /// then.
    fn founding_placement(
        &self,
        config: &EngineConfig,
        group: GroupId,
        incarnation: Incarnation,
    ) -> Option<&Replicas> {
        let is_initial = config.bootstrap_incarnation() == Some(incarnation);
        if is_initial { self.initial.get(group.0 as usize) } else { None }
    }
}

/// Replays the WAL, loads the snapshots that it refers to, and builds the shards. With `salvage`,
/// it loads the snapshots listed there instead, and reads past any damage in the WAL.
pub(crate) fn open(
    config: &EngineConfig,
    placements: &Placements<'_>,
    now: Time,
    disk: Disk<'_>,
    salvage: Option<&Beside>,
) -> Result<Opened, OpenError> {
    let Disk { sparse: sparse_slots, pages: page_files, .. } = disk;
    let (mut wal, mut recovered) = replay_wal(config, placements, disk, salvage)?;
    if !recovered.iter().all(|it| belongs_to_engine(config, it.group)) {
        let what = "the WAL holds a replica that belongs to another engine";
        return Err(WalError::Damaged { slot: 0, offset: 0, what }.into());
    }

    // The WAL schedules the zero-filling of the segments whose files are sparse.
    for slot in sparse_slots {
        wal.on_segment_sparse(*slot);
    }

    // At its first start, an initial member creates the replicas that it has at bootstrap.
    if wal.is_fresh()
        && salvage.is_none()
        && let Some(incarnation) = config.initial_member_incarnation()
    {
        let is_placed_here =
            |group: &GroupId| placements.initial[group.0 as usize].nodes.contains(&config.node);
        for group in bootstrap_groups(config).filter(is_placed_here) {
            wal.append(Record::Replica { group, replica: Some(incarnation) });
            recovered.push(empty_replica(config, placements, group, incarnation));
        }
    }

    // A replica whose snapshot is missing or damaged gets no shard.
    let damaged = recovered.extract_if(.., |it| it.is_damaged);
    let damaged = damaged.map(|it| damaged_replica(&it, page_files)).collect();
    let shards =
        recovered.into_iter().map(|it| build_shard(config, placements, &wal, it, now, page_files));
    Ok(Opened { shards: shards.collect(), damaged, wal })
}

/// Reads the WAL, and returns it with the replicas that its records and their snapshots describe.
/// With `salvage`, it reads past any damage in the WAL.
fn replay_wal(
    config: &EngineConfig,
    placements: &Placements<'_>,
    disk: Disk<'_>,
    salvage: Option<&Beside>,
) -> Result<(Wal, Vec<Recovered>), OpenError> {
    // List only the groups that existed at bootstrap. Groups created by splits are discovered
    // during WAL replay.
    let wal_config = WalConfig {
        segment_bytes: config.segment_bytes,
        segments_max: config.segments_max,
        groups: bootstrap_groups(config).collect(),
    };
    let mut replayer = Replayer {
        config,
        machine_config: machine_config(config.cluster, config.cache_bytes_max, config.secret),
        empty_replica: &|group, incarnation| empty_replica(config, placements, group, incarnation),
        snapshot: disk.snapshot,
        page_files: disk.page_files,
        replicas: Vec::new(),
        pages_bytes: config.queue_budget.among(config.engines as usize).pages_bytes,
        level: Level::OLDEST,
        error: None,
    };

    let visit = &mut |replay: Replay<'_>| replayer.visit(replay);
    let wal = match salvage {
        Some(beside) => Wal::salvage(wal_config, disk.segments, beside, visit),
        None => {
            let mark = high_water_mark::read(disk.high_water_mark)?;
            Wal::recover(wal_config, config.seed, disk.segments, mark, visit)?
        }
    };
    Ok((wal, replayer.finish()?))
}

/// This engine's groups among those that existed at bootstrap.
fn bootstrap_groups(config: &EngineConfig) -> impl Iterator<Item = GroupId> {
    (0..=config.shards).map(GroupId).filter(|group| belongs_to_engine(config, *group))
}

/// True if `group` is assigned to this engine, and not to another engine of the node.
fn belongs_to_engine(config: &EngineConfig, group: GroupId) -> bool {
    engine_of_group(group.0, config.engines) == config.engine
}

/// A replica of `group` as it is before its first entry.
fn empty_replica(
    config: &EngineConfig,
    placements: &Placements<'_>,
    group: GroupId,
    incarnation: Incarnation,
) -> Recovered {
    let founding_placement = placements.founding_placement(config, group, incarnation);
    let members = initial_configuration(config, founding_placement);
    let machine_config = machine_config(config.cluster, config.cache_bytes_max, config.secret);
    let state = State::new(group, &machine_config, bootstrap_entries(config));
    Recovered::empty(group, incarnation, members, state)
}

fn damaged_replica(recovered: &Recovered, files: &[PageFile]) -> DamagedReplica {
    let Recovered { group, incarnation, snapshot, .. } = *recovered;
    let term = recovered.restored.term().max(snapshot.term);
    let pages = files.iter().filter(|it| it.group == group).map(|it| it.page).collect();
    DamagedReplica { group, snapshot: snapshot.index, incarnation, term, pages }
}

/// Builds a shard from its recovered replica.
fn build_shard(
    config: &EngineConfig,
    placements: &Placements<'_>,
    wal: &Wal,
    recovered: Recovered,
    now: Time,
    page_files: &[PageFile],
) -> Shard {
    let Recovered { group, incarnation, restored, snapshot, state, pages, .. } = recovered;

    let founding_placement = placements.founding_placement(config, group, incarnation);
    let raft_config = raft_config(config, founding_placement, wal, group, incarnation);
    let mut raft = Raft::new(raft_config, restored, now);

    // Without an orderly stop, recovery may have taken a damaged last batch for a torn write.
    if !wal.was_closed() && !wal.is_fresh() {
        raft.suspect_loss();
    }

    // The drivers move the group's leadership and its replicas towards the target placement.
    let target_placement = wanted_for(placements.wanted, config.shards, group.0 as usize);
    let drivers = placement_drivers(config, target_placement, group);
    let machine_config = machine_config(config.cluster, config.cache_bytes_max, config.secret);
    let mut shard = Shard::new(config.node, raft, drivers, state, machine_config, snapshot);

    let files_of_group = page_files.iter().filter(|it| it.group == group);
    shard.replica.open_pages(now, pages, files_of_group.map(|it| (it.page, it.bytes)));

    // If a split created this group and the replica is not yet a member of it, the replica copies
    // the start of its log from the parent shard's replica on this node. It may do so even if it
    // was created by a `Join` from the group's leader, and not by the split.
    if let Some(parent) = parent_of(group, config.shards)
        && !shard.raft().is_member()
    {
        shard.replica.begin_forming(parent);
    }
    shard
}

/// Creates an empty replica that is about to join its Raft group.
pub(crate) fn joining(
    config: &EngineConfig,
    wanted: &Replicas,
    wal: &Wal,
    group: GroupId,
    incarnation: Incarnation,
    now: Time,
) -> Shard {
    let machine_config = machine_config(config.cluster, config.cache_bytes_max, config.secret);
    let state = State::new(group, &machine_config, bootstrap_entries(config));
    let raft_config = raft_config(config, None, wal, group, incarnation);
    let raft = Raft::new(raft_config, PersistentState::default(), now);

    let drivers = placement_drivers(config, wanted, group);
    Shard::new(config.node, raft, drivers, state, machine_config, Point::NONE)
}

fn placement_drivers(config: &EngineConfig, wanted: &Replicas, group: GroupId) -> (Balance, Moves) {
    let balance = Balance::new(group.0, wanted.preferred, config.balance_after);
    (balance, Moves::new(wanted))
}

/// The configuration of a shard's state machine.
pub fn machine_config(
    cluster: ClusterId,
    cache_bytes_max: u64,
    secret: Secret,
) -> machine::MachineConfig {
    let cluster = xxhash_rust::xxh64::xxh64(&cluster.0, 0);
    machine::MachineConfig { cluster, cache_bytes_max, secret }
}

/// The members of a group before its first entry. Only a replica that founded the group knows them,
/// and has a `founding_placement`.
fn initial_configuration(
    config: &EngineConfig,
    founding_placement: Option<&Replicas>,
) -> Configuration {
    founding_placement.map_or(Configuration::UNKNOWN, |replicas| {
        let voters = config.initial_members.iter().filter(|m| replicas.nodes.contains(&m.node));
        Configuration::of_voters(voters.map(|m| (m.node, m.incarnation)))
    })
}

/// The Raft parameters of a replica. `founding_placement` has the group's initial members, and is
/// `None` for a replica that joins later.
fn raft_config(
    config: &EngineConfig,
    founding_placement: Option<&Replicas>,
    wal: &Wal,
    group: GroupId,
    incarnation: Incarnation,
) -> RaftConfig {
    let preferred = founding_placement.is_some_and(|replicas| replicas.preferred == config.node);
    RaftConfig {
        group,
        node: config.node,
        incarnation,
        initial_members: initial_configuration(config, founding_placement),
        election_timeout_min: config.election_timeout_min,
        election_timeout_max: config.election_timeout_max,
        heartbeat: config.heartbeat,
        level_max: config.level_max,
        reads: config.reads,
        preference: if preferred { Preference::Preferred } else { Preference::Ordinary },
        append_bytes_max: wal.append_bytes_max(),
        uncommitted_bytes_max: wal.tail_bytes_max(),
        // Each group has its own random stream, so that their election timeouts differ.
        seed: config.seed ^ xxhash_rust::xxh64::xxh64(&u32_bytes(group.0), 1),
    }
}

/// Builds the entries that the meta group's first leader proposes: the initial members, then the
/// bootstrap record. The record comes last, so any state that contains it also contains all initial
/// members.
fn bootstrap_entries(config: &EngineConfig) -> Vec<(Kind, Vec<u8>)> {
    let mut entries = Vec::new();
    for node in initial_members(config) {
        let mut row = Vec::new();
        meta::write_node(&node, &mut row);
        entries.push((kind::META_NODE, row));
    }

    let mut bootstrap = Vec::new();
    meta::write_bootstrap(config.cluster, config.shards, &mut bootstrap);
    entries.push((kind::META_BOOTSTRAP, bootstrap));
    entries
}

/// The initial members, as rows of the meta group's state.
pub(crate) fn initial_members(config: &EngineConfig) -> impl Iterator<Item = meta::Node> {
    config.initial_members.iter().map(|initial_member| meta::Node {
        node: initial_member.node,
        incarnation: initial_member.incarnation,
        engines: config.engines,
        standing: meta::Standing::In,
        address: initial_member.address.clone(),
    })
}
