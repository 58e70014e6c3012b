//! [`Engine`]: one WAL and the shards that share it. A node's event loop and the simulator both
//! drive this type.

mod access;
mod audited;
mod clients;
mod damaged;
mod groups;
mod input;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
mod layouts;
mod levels;
mod nodes;
mod open;
mod outages;
mod pacing;
mod envelopes;
mod policy;
mod notifications;
mod replicas;
mod salvage;
mod scrub;
mod settings;
mod shards;
mod splits;
#[cfg(test)]
mod tests;

use crate::budget::ledger::Ledger;
use crate::effects::{Effects, PageJob, RoundId, ScriptEvent};
use crate::entry;
use crate::health::{Ailment, Monitor};
use crate::ids::{ClusterId, GroupId, Incarnation, Index, NodeId, Position, RestoreMark};
use crate::level::{Kinds, Level};
use crate::limits::PAUSE_MIN;
use crate::machine::Slice;
use crate::machine::meta::Meta;
use crate::placement::{Replicas, place};
use crate::raft::{Message, ReadMode};
use crate::secret::Secret;
use crate::shard::Caller;
use crate::shard::clients::timings::Timings;
use crate::shard::codec;
use crate::shard::{Shard, Shared, Step};
use crate::share::Roster;
use crate::status::EngineStatus;
use crate::time::{Duration, Time};
use crate::timing::Observed;
use crate::wal::high_water_mark::{Copies, HighWaterMark};
use crate::wal::{Beside, Closing, Torn, Wal};
use access::Greeting;
use alloc::vec::Vec;
use groups::KnownGroup;
use open::Placements;
use pacing::Pacing;

pub use crate::shard::PageFiles;
pub use crate::shard::step::QueueBudget;
pub use damaged::DamagedReplica;
pub use input::{Budgets, Input};
use notifications::Notifications;
pub use notifications::POLL_EVERY;
pub use open::{OpenError, machine_config};
use replicas::Removal;
use scrub::Scrub;
use settings::{Liveness, Survey};
use shards::Shards;
use wire::Header;
use wire::layout::Layout;
use wire::peer::{Join, Vote};

/// An engine's startup settings, which do not change while it runs.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// This node's id.
    pub node: NodeId,
    /// This engine's number within the node, from 0.
    pub engine: u32,
    /// The number of engines on this node.
    pub engines: u32,
    /// The number of shards at the cluster's bootstrap or restore. Splits do not change it.
    pub shards: u32,
    /// The number of replicas per group, capped by the number of nodes. The cluster's settings
    /// override it.
    pub replication: usize,
    /// The zone, capacity and voting status that this node announces to the meta shard. The engine
    /// count in this profile is ignored: the node announces [`EngineConfig::engines`].
    pub profile: wire::cluster::Profile,
    /// The cluster's initial members.
    pub initial_members: Vec<InitialMember>,
    /// The member list saved in this data directory, as a snapshot of the meta group's state. If it
    /// is empty, the members are the initial ones.
    pub nodes: Vec<u8>,
    /// The incarnation of this node's data directory; [`Incarnation::NONE`] for an engine that was
    /// rebuilt after damage.
    pub incarnation: Incarnation,
    /// The seed of all of the engine's randomness. It must differ at each start.
    pub seed: u64,
    /// The key with which client-chosen names, keys and ids are hashed. It must differ at each
    /// start.
    pub secret: Secret,
    /// The lower bound of the election timeout: the time that a follower waits without a leader
    /// before it campaigns.
    pub election_timeout_min: Duration,
    /// The upper bound of the election timeout: the time that a follower waits without a leader
    /// before it campaigns.
    pub election_timeout_max: Duration,
    /// The interval between an idle leader's heartbeats.
    pub heartbeat: Duration,
    /// The time for which a group's preferred leader must keep up with the log before leadership is
    /// transferred to it.
    ///
    /// It also sets a timeout for moving a replica: if the destination node has been down for twice
    /// this time, another node is chosen.
    pub balance_after: Duration,
    /// The time between two checks in which the replicas of a shard compare their state, and
    /// between two passes of scrubbing.
    pub check_every: Duration,
    /// The highest feature level that this node accepts. It cannot exceed the highest level that
    /// the binary supports.
    pub level_max: Level,
    /// The kinds of requests and entries that the build supports.
    pub kinds: Kinds,
    /// The mechanism that makes reads linearizable.
    pub reads: ReadMode,
    /// The size of a WAL segment, in bytes.
    pub segment_bytes: u64,
    /// The maximum number of WAL segments. A nearly full disk lowers it.
    pub segments_max: u32,
    /// The number to which a large state may raise `segments_max`. With `None`, the WAL's size does
    /// not follow the state.
    pub segments_ceiling: Option<u32>,
    /// The cache budget of one shard, in bytes.
    pub cache_bytes_max: u64,
    /// True if this node has just bootstrapped the cluster with a default `cache_bytes_max`. It
    /// then has the cache's size follow the nodes' memory.
    pub has_default_cache: bool,
    /// The memory and disk budget for the queues of the whole node.
    pub queue_budget: QueueBudget,
    /// The memory for the log entries that all of the engine's shards keep for lagging followers,
    /// in bytes.
    pub log_bytes: u64,
    /// Selects the requests that are reported in `Effects::timings`.
    pub observed: Observed,
}

/// A node with which the cluster was bootstrapped.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialMember {
    /// The node's id.
    pub node: NodeId,
    /// The incarnation of the node's data directory.
    pub incarnation: Incarnation,
    /// The address at which clients reach the node, as "host:port".
    pub address: alloc::string::String,
}

impl EngineConfig {
    /// Returns this data directory's incarnation (its random id), if
    /// [`EngineConfig::initial_members`] lists it. Only then may the engine create its initial Raft
    /// groups. Returns `None` for a node that joined later or lost its directory, for an engine
    /// that was rebuilt after damage, and for a node whose groups come from a backup.
    pub fn initial_member_incarnation(&self) -> Option<Incarnation> {
        let is_restored = RestoreMark::of(self.incarnation).is_some();
        self.bootstrap_incarnation().filter(|founded| *founded == self.incarnation && !is_restored)
    }

    /// Returns the incarnation that this node had when the cluster was founded, or `None` if it was
    /// not an initial member. The node may since have lost that data directory and its replicas, so
    /// this can differ from `self.incarnation`.
    pub fn bootstrap_incarnation(&self) -> Option<Incarnation> {
        self.initial_members.iter().find(|m| m.node == self.node).map(|m| m.incarnation)
    }

    /// The member list saved in this data directory, or the initial members if none was saved.
    pub fn known_nodes(&self) -> Meta {
        let remembered = Meta::restore(&self.nodes).ok();
        let nodes = remembered.filter(|nodes| nodes.members().next().is_some());
        nodes.unwrap_or_else(|| {
            Meta::with_initial_members(self.cluster, self.shards, open::initial_members(self))
        })
    }
}

/// An engine's files in the data directory.
pub struct Disk<'a> {
    /// Every segment file: its slot and its bytes. A fresh directory has at least two, all zeros.
    pub segments: &'a [(u32, &'a [u8])],
    /// The slots of the WAL segments whose files are sparse, in ascending order. The list is used
    /// only to schedule the zero-filling of segments.
    pub sparse: &'a [u32],
    /// The contents of the files that store the high-water mark, which is a WAL position that
    /// recovery must reach.
    pub high_water_mark: Copies<'a>,
    /// Reads a snapshot that the WAL refers to.
    pub snapshot: &'a mut ReadSnapshot<'a>,
    /// All page files.
    pub pages: &'a [PageFile],
    /// Stores the message bodies that the replay of the WAL has no memory for. With `None`, all
    /// stay in memory.
    pub page_files: Option<&'a mut dyn PageFiles>,
}

/// A page file, which stores message bodies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PageFile {
    /// The Raft group that the page belongs to.
    pub group: GroupId,
    /// The page number.
    pub page: u64,
    /// The file's size, in bytes.
    pub bytes: u32,
}

/// Reads a snapshot that was saved through `Effects::saves`. It verifies all parts first, then
/// passes the bytes on in pieces, to avoid a second copy of the state in memory. Returns false if
/// the snapshot is missing or damaged.
pub type ReadSnapshot<'a> = dyn FnMut(GroupId, Index, &mut dyn FnMut(&[u8])) -> bool + 'a;

/// One WAL and the shards that share it.
pub struct Engine {
    config: EngineConfig,
    /// The state that the shards share, such as the WAL, the client connections and the peers.
    shared: Shared,
    shards: Shards,
    /// The leader and members of each group as far as this engine knows them, by group id.
    known_groups: Vec<KnownGroup>,
    /// This engine's copy of the meta shard's state: the cluster's nodes, settings, placement and
    /// access policy.
    meta: Meta,
    /// The target placement of each group's replicas, by group id.
    placement: Vec<Replicas>,
    /// The next time at which this engine tells its peers which groups it leads.
    broadcast_at: Time,
    /// The earliest time at which the meta shard's leader resends its state to the peers.
    resend_meta_at: Time,
    /// The next time at which the split in progress is advanced.
    drive_split_at: Time,
    /// The last time at which the meta shard was known to have a leader.
    meta_heard_at: Time,
    /// The callers that wait for the node's status.
    status_waiters: Vec<Caller>,
    notifications: Notifications,
    survey: Survey,
    ledger: Ledger,
    /// The time at which the meta shard's leader next divides the budgets.
    plan_budgets_at: Time,
    liveness: Liveness,
    monitor: Monitor,
    /// The ailment in the last [`Note::Health`](crate::effects::Note::Health).
    noted_ailment: Option<Ailment>,
    skew: Option<nodes::Skew>,
    wake_at: Time,
    /// An input or a turn after this time shows that the process was paused.
    pause_suspected_after: Time,
    pacing: Pacing,
    scrub: Scrub,
    /// Replicas that are being removed.
    removals: Vec<Removal>,
    /// Replicas that could not be opened.
    damaged: Vec<DamagedReplica>,
    /// The position in `shards` of the shard that did the last slice of background work.
    last_worked_position: usize,
}

/// Creates the state that all shards of an engine share, with the shard layout at bootstrap.
fn shared_state(config: &EngineConfig, wal: Wal) -> Shared {
    let mut shared = Shared::new(config.engine, config.kinds, config.reads, wal);
    shared.bootstrap_shards = config.shards;
    shared.layout = Layout::even(config.shards);
    shared.check_every = config.check_every;
    shared.conns.timings = Timings::new(config.observed, config.seed, config.secret);
    shared
}

/// Returns the target placement of all groups, as stored in `nodes`. If none is stored, computes
/// one from the member list.
fn wanted_placement(config: &EngineConfig, nodes: &Meta) -> Vec<Replicas> {
    if let Some(stored) = nodes.placement() {
        return stored.to_vec();
    }
    let members: Vec<NodeId> = nodes.members().collect();
    place(config.shards + 1, &members, config.replication, nodes.level())
}

/// Computes the nodes on which each group has replicas at bootstrap. The result must be the same in
/// every build and at every feature level.
fn initial_placement(config: &EngineConfig) -> Vec<Replicas> {
    let initial_members: Vec<NodeId> =
        config.initial_members.iter().map(|initial_member| initial_member.node).collect();
    place(config.shards + 1, &initial_members, config.replication, Level::OLDEST)
}

impl Engine {
    /// Opens an engine from its files. The caller must carry out the first effects immediately.
    ///
    /// # Errors
    /// [`OpenError`], which names what is wrong and what to do.
    pub fn open(
        config: EngineConfig,
        now: Time,
        disk: Disk<'_>,
        effects: &mut Effects,
    ) -> Result<Engine, OpenError> {
        Engine::open_from(config, now, disk, None, effects)
    }

    /// Opens an engine from its WAL and the snapshots that the WAL refers to.
    ///
    /// `salvage` is given only to recover a damaged engine, and describes the intact files beside
    /// its WAL. The engine then loads the snapshots that `salvage` lists in place of the WAL's own,
    /// and reads past any damage in the WAL.
    fn open_from(
        config: EngineConfig,
        now: Time,
        disk: Disk<'_>,
        salvage: Option<&Beside>,
        effects: &mut Effects,
    ) -> Result<Engine, OpenError> {
        let meta = config.known_nodes();
        if meta.level() > config.level_max {
            return Err(OpenError::NewerLevel { level: meta.level(), known: config.level_max });
        }

        // Load the WAL and this engine's replicas from the disk.
        let initial_placement = initial_placement(&config);
        let wanted_placement = wanted_placement(&config, &meta);
        let initial_and_wanted =
            Placements { initial: &initial_placement, wanted: &wanted_placement };
        let page_files = disk.pages;
        let opened = open::open(&config, &initial_and_wanted, now, disk, salvage)?;

        let notifications = Notifications::new(config.seed);
        let capacity = meta.capacity().clone();
        let roster = Roster::of(meta.policy());
        let shared = Shared { capacity, roster, ..shared_state(&config, opened.wal) };

        let mut engine = Engine {
            scrub: Scrub::new(now + config.check_every),
            monitor: Monitor::new(now, config.election_timeout_min, config.election_timeout_max),
            noted_ailment: None,
            skew: None,
            shared,
            config,
            shards: Shards::new(opened.shards),
            known_groups: Vec::new(),
            meta,
            placement: wanted_placement,
            broadcast_at: Time::MAX,
            resend_meta_at: now,
            drive_split_at: now,
            meta_heard_at: now,
            status_waiters: Vec::new(),
            notifications,
            survey: Survey::default(),
            ledger: Ledger::default(),
            plan_budgets_at: Time::MAX,
            liveness: Liveness::default(),
            wake_at: now,
            pause_suspected_after: now + PAUSE_MIN,
            pacing: Pacing::new(now),
            removals: Vec::new(),
            damaged: opened.damaged,
            last_worked_position: 0,
        };

        // Finish the setup, and run a first turn, which produces the first effects and sets the
        // timers.
        engine.learn_groups(effects);
        engine.divide_queue_budget();
        engine.remove_stray_pages(page_files, effects);
        engine.end_turn(now, effects);
        Ok(engine)
    }

    /// Removes the page files of groups without a local replica.
    fn remove_stray_pages(&self, files: &[PageFile], effects: &mut Effects) {
        let is_stray = |group| self.position_of(group).is_none() && !self.is_damaged(group);
        for &PageFile { group, page, .. } in files {
            if is_stray(group) {
                effects.pages.push(PageJob::Remove { group, page });
            }
        }
    }

    /// Calls `action` with a group's replica, if this engine has one.
    fn with_shard(
        &mut self,
        now: Time,
        group: GroupId,
        effects: &mut Effects,
        action: impl FnOnce(&mut Shard, &mut Step<'_>),
    ) {
        if let Some(at) = self.position_of(group) {
            action(self.shards.touch(at), &mut Step { now, shared: &mut self.shared, effects });
        }
    }

    /// Handles one input that arrived at `now`. `now` must never decrease between calls.
    pub fn on(&mut self, now: Time, input: Input<'_>, effects: &mut Effects) {
        self.advance(now, effects);

        match input {
            Input::Opened { conn, request, version } => {
                self.shared.conns.open(conn, version);
                self.welcome(Caller::of(conn, request), version, effects);
            }
            Input::OpenedAs { conn, request, version, credential, session } => {
                let hello = Caller::of(conn, request);
                self.on_opened_as(now, &Greeting { hello, version, credential, session }, effects);
            }
            Input::Named { conn, name, host } => self.shared.conns.on_named(conn, name, host),
            Input::Closed { conn } => self.on_closed(conn),
            Input::Filled { conn } => self.shared.conns.mark_full(conn),
            Input::Drained { conn } => self.on_drained(conn),
            Input::Crowded => self.shared.conns.set_congested(true),
            Input::Eased => self.on_eased(now, effects),
            Input::Frame { conn, header, body } => {
                self.on_frame(now, now, conn, &header, body, effects);
            }
            Input::SlowFrame { conn, since, header, body } => {
                self.on_frame(now, since, conn, &header, body, effects);
            }
            Input::Report { json } => self.on_report(json, effects),
            Input::Peer { peer, header, body } => {
                self.on_peer(now, peer, &header, body, effects);
            }
            Input::PeerUp { peer } => self.on_peer_up(now, peer, effects),
            Input::PeerDown { peer } => self.on_peer_down(now, peer, effects),
            Input::Synced { position } => self.on_synced(now, position, effects),
            Input::SegmentReady { slot } => self.shared.wal.on_segment_ready(slot),
            Input::SnapshotSaved { group, index } => {
                self.with_shard(now, group, effects, |shard, step| {
                    shard.replica.on_saved(step, index)
                })
            }
            Input::SnapshotRead { group, piece } => {
                self.with_shard(now, group, effects, |it, _| it.replica.on_snapshot_read(piece))
            }
            Input::PieceRead { read, bytes } => self.on_piece_read(now, read, bytes, effects),
            Input::Script(round, event) => self.on_script_event(now, round, event, effects),
            Input::PageSaved { group, page } => {
                self.with_shard(now, group, effects, |shard, _| shard.replica.on_page_saved(page))
            }
            Input::PageLoaded { group, page, file } => {
                self.with_shard(now, group, effects, |shard, step| {
                    shard.replica.on_page_loaded(step, page, file)
                })
            }
            Input::Measured { host, used } => self.on_measured(now, *host, *used, effects),
            Input::Resized(budgets) => self.on_resized(budgets),
            Input::Footprint { used } => self.on_footprint(now, *used, effects),
            Input::Checked { file, is_intact } => self.on_checked(now, *file, is_intact, effects),
            Input::Conflict { group, leader } => self.restore_conflict(group, leader, effects),
            Input::Calendar { unix_ms } => self.on_calendar(now, unix_ms, effects),
            Input::Started { boot, stamp } => self.on_started(now, boot, stamp),
            Input::LeaderHint { group, leader } => self.on_hint(group, leader),
            Input::Nodes { nodes } => self.on_nodes(nodes, effects),
            Input::Across { header, body } => self.on_across(now, &header, body, effects),
            Input::Resign => {
                for shard in self.shards.touch_all() {
                    shard.replica.resign();
                }
            }
            Input::FilesLost => self.on_files_lost(now),
            Input::Tick => self.on_tick(now, effects),
        }
    }

    #[cold]
    fn on_script_event(
        &mut self,
        now: Time,
        round: RoundId,
        event: ScriptEvent<'_>,
        effects: &mut Effects,
    ) {
        self.with_shard(now, round.group, effects, |shard, step| {
            shard.on_script_event(step, round.number, event)
        });
    }

    #[inline]
    fn advance(&mut self, now: Time, effects: &mut Effects) {
        self.shared.conns.latencies.now = now;
        if now > self.pause_suspected_after {
            self.on_resumed(now, effects);
        }
    }

    /// Tells the shards that the process was paused, before they propose anything else.
    #[cold]
    fn on_resumed(&mut self, now: Time, effects: &mut Effects) {
        let since = self.pause_suspected_after.saturating_sub(PAUSE_MIN);
        self.pause_suspected_after = now + PAUSE_MIN;
        self.monitor.on_resumed(now);

        let step = &mut Step { now, shared: &mut self.shared, effects };
        for shard in self.shards.touch_all() {
            shard.on_resumed(step, since);
        }
    }

    fn on_tick(&mut self, now: Time, effects: &mut Effects) {
        if now >= self.monitor.due_at {
            self.assess_health(now, effects);
        }

        let step = &mut Step { now, shared: &mut self.shared, effects };
        for shard in self.shards.touch_due(now) {
            shard.on_tick(step);
        }
    }

    /// Ends a loop iteration. All inputs since the previous one are batched into one message per
    /// peer and at most one WAL write.
    pub fn end_turn(&mut self, now: Time, effects: &mut Effects) {
        self.advance(now, effects);

        if now >= self.drive_split_at {
            self.drive_split(now, effects);
        }
        if now >= self.plan_budgets_at {
            self.plan_budgets(now, effects);
        }

        self.end_shard_turns(now, effects);
        self.follow_applied_entries();

        // The shards have appended this iteration's proposals to the WAL, which now counts them.
        self.shared.proposed_bytes = 0;

        // Reset the budget for large replies to clients, and hand over the request timings.
        self.shared.conns.end_turn();
        self.shared.conns.timings.drain_into(&mut effects.timings);

        // Route the messages between shards, and send the heartbeats of suspended shards.
        self.send_envelopes(now, effects);
        self.shards.send_quiet_heartbeats(now, &mut effects.peers);

        self.adopt_local_meta(effects);
        self.shared.conns.trail.drain_into(&mut effects.audit);

        self.run_background_work(now, effects);
        if self.shared.links.has_work() {
            self.send_queued_frames(now, effects);
        }

        self.wake_at = self.next_timer();

        // If the next input arrives much later than that timer, the process was paused.
        self.pause_suspected_after = self.wake_at.max(now) + PAUSE_MIN;

        // The WAL comes last, so that one write has all records of this iteration. This step may
        // move `wake_at` to an earlier time.
        self.end_wal_turn(now, effects);
    }

    /// Ends the iteration of each shard that is due.
    #[inline(always)]
    fn end_shard_turns(&mut self, now: Time, effects: &mut Effects) {
        // Only one learner catches up at a time, so no shard may add another meanwhile.
        self.shared.may_add_learner = !self.shards.has_catch_up();

        for at in 0..self.shards.len() {
            if self.shards.is_due(at, now) {
                self.end_shard_turn(now, at, effects);
            }
        }
    }

    /// Updates the engine's own state after the shards have applied this iteration's entries.
    #[inline(always)]
    fn follow_applied_entries(&mut self) {
        // An entry may have brought the access policy up to date, which ends the wait for it.
        if self.shared.conns.access.awaits_policy() {
            self.review_policy_wait();
        }

        // An entry may have completed a split, whose new group must then be known. Group 0 is the
        // meta shard, so the last shard's group id equals the number of shards.
        let last_group = GroupId(self.shared.layout.count());
        if last_group.0 as usize >= self.known_groups.len() {
            self.add_groups_up_to(last_group);
        }
    }

    /// Does whichever of these is due: the periodic messages to the peers, the WAL records of
    /// deleted replicas, the notifications of topology changes, and the failure detector's pulse.
    #[inline(always)]
    fn run_background_work(&mut self, now: Time, effects: &mut Effects) {
        self.do_periodic_work(now, effects);
        self.log_removals(now, effects);
        self.notify_subscribers(now, effects);
        self.pulse(now, effects);
    }

    /// Reclaims WAL space, writes this iteration's records, and requests the segments that the WAL
    /// needs next.
    #[inline(always)]
    fn end_wal_turn(&mut self, now: Time, effects: &mut Effects) {
        self.reclaim(now, effects);
        self.write_batch(now, effects);
        self.mark_idle_wal(now, effects);
        if effects.write.is_some() {
            self.monitor.on_write_begun(now);
        }
        self.shared.wal.take_wanted_segments(&mut |slot| effects.segments.push(slot));
    }

    /// The time at which the next timer expires, apart from those of the WAL.
    #[inline]
    fn next_timer(&self) -> Time {
        let for_shards = self.shards.wake_at();
        let for_peers = self.broadcast_at.min(self.shared.peers.wake_at());
        let for_clients = self.notifications.wake_at();
        for_shards
            .min(for_peers)
            .min(for_clients)
            .min(self.drive_split_at)
            .min(self.plan_budgets_at)
            .min(self.monitor.due_at)
    }

    /// Ends the iteration of the shard at `at`, and records its leader and its commit index.
    #[inline]
    fn end_shard_turn(&mut self, now: Time, at: usize, effects: &mut Effects) {
        self.shards.touch(at).end_turn(&mut Step { now, shared: &mut self.shared, effects });
        self.shards.reschedule(at, now);

        // A new leader announces itself in this iteration.
        let shard = &self.shards[at];
        let known = &mut self.known_groups[shard.group().0 as usize];
        let leader = shard.raft().leader();
        if known.leader != leader && shard.raft().is_leader() {
            self.broadcast_at = now;
        }

        // Record the leader that the local replica knows. During a split, the new shard's
        // replica may know no leader while it is still copying the parent shard (`is_forming`).
        // Keep `known.leader` in that case, because a peer may have announced it with `Leads`.
        if leader.is_some() || !shard.is_forming() {
            known.leader = leader;
            known.term = shard.raft().term();
        }

        if self.shards.has_new_commit(at) {
            self.shared.wal.on_commit(shard.group(), shard.raft().commit());
        }
    }

    /// True if [`Engine::work`] has background work to do.
    pub fn has_work(&self) -> bool {
        self.shards.has_work()
    }

    /// Does one slice of background work: creating or installing a snapshot, or freeing memory.
    /// Call it once after each [`Engine::end_turn`], and carry out its effects in the same way. The
    /// shards are served round-robin, so none starves.
    pub fn work(&mut self, now: Time, slice: Slice, effects: &mut Effects) {
        let count = self.shards.len();
        let mut order = (1..=count).map(|after| (self.last_worked_position + after) % count);
        let Some(at) = order.find(|at| self.shards[*at].replica.has_work()) else { return };

        self.last_worked_position = at;
        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch(at).replica.work(step, slice);

        // Run the next iteration immediately, to continue the background work or to send its
        // results.
        self.wake_at = now;
    }

    /// The reason why this engine is sick, if it is.
    pub fn ailment(&self) -> Option<Ailment> {
        self.monitor.report.verdict.ailment
    }

    /// The time by which the engine needs an [`Input::Tick`].
    pub fn wake_at(&self) -> Time {
        self.wake_at
    }

    /// The bytes of the WAL write in progress. They neither move nor change from the moment
    /// `Effects::write` requests the write until `Input::Synced` reports it.
    pub fn in_flight(&self) -> &[u8] {
        self.shared.wal.in_flight()
    }

    /// The WAL pages that a write torn by a crash may have touched. The caller must zero-fill and
    /// sync them before it carries out the first write.
    pub fn torn(&self) -> &[Torn] {
        self.shared.wal.torn()
    }

    /// Returns the high-water mark, which is a WAL position that recovery must reach. The caller
    /// must store it in both high-water mark files before the first WAL write.
    pub fn high_water_mark(&self) -> HighWaterMark {
        self.shared.wal.high_water_mark()
    }

    /// Returns the next step of an orderly stop, which closes the WAL. `synced` is the position of
    /// the write that has completed since the last input or step, if any. No write may be in
    /// progress, and no input may follow.
    pub fn close(&mut self, synced: Option<Position>) -> Closing {
        if let Some(position) = synced {
            self.shared.wal.on_synced(position);
        }

        self.store_commits();
        let mut step = self.shared.wal.close();
        if let Closing::Done(mark) = &mut step {
            // The next start must still know that the run before this one may have lost entries.
            mark.is_closed &= !self.shards.iter().any(|it| it.raft().has_unrecorded_loss());
        }
        step
    }

    /// The shards that have a replica in this engine.
    pub fn shards(&self) -> &[Shard] {
        self.shards.as_slice()
    }

    /// The engine's state, for status reports and metrics.
    pub fn status(&self, now: Time) -> EngineStatus {
        EngineStatus {
            engine: self.config.engine,
            health: self.monitor.report,
            clock_ahead_ms: self.skew.and_then(|skew| skew.ahead_ms),
            groups: self.shards.status(now, &self.shared.fitness),
            lacking: self.lacking(),
            wal: self.shared.wal.status(),
            scrub: self.scrub_status(now),
            room: self.shared.rooms.own.into(),
            shrunk_cache_bytes: self.shared.rooms.relief.cache_max(),
            connections: self.shared.conns.open_count(),
            should_offload_clients: self.should_offload_clients(now),
            peers: self.shared.peers.status(now).collect(),
            reads: self.shared.reads(now),
            latencies: self.shared.conns.latencies.status(),
            refusals: self.shared.conns.refusals.status(now),
            access: self.access_status(now),
            layout: self.shared.layout,
            fixed_clients: self.shared.conns.followers.fixed_clients(now),
        }
    }

    // ---- Peers and the disk ----

    fn on_peer_up(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        self.on_link_up(now, peer, effects);
        self.update_fitness(now);

        let step = &mut Step { now, shared: &mut self.shared, effects };
        for shard in self.shards.touch_all() {
            shard.on_peer_up(step, peer);
        }
    }

    fn on_peer_down(&mut self, now: Time, peer: NodeId, effects: &mut Effects) {
        self.on_link_down(peer, effects);
        self.update_fitness(now);

        let step = &mut Step { now, shared: &mut self.shared, effects };
        for shard in self.shards.touch_all() {
            shard.on_peer_down(step, peer);
        }
    }

    /// Passes a peer's frame to its group's replica, or to the handler of control messages.
    fn on_peer(
        &mut self,
        now: Time,
        peer: NodeId,
        header: &Header,
        body: &[u8],
        effects: &mut Effects,
    ) {
        // The kinds of Raft's messages are numbered from `Vote` to just below `Join`.
        let is_raft = header.kind.0 >= Vote::KIND.0 && header.kind.0 < Join::KIND.0;
        if !is_raft {
            // A malformed message is treated as lost.
            let _ = self.on_control_message(now, peer, header, body, effects);
            return;
        }

        let group = GroupId(header.shard);
        let Some(at) = self.position_of(group) else {
            self.answer_absent(peer, header, body, effects);
            return;
        };

        // A malformed message is treated as lost.
        let Ok(Some(message)) = codec::decode(header, body) else { return };

        let is_dropped = match &message {
            // Raft sends a dropped append again. Heartbeats are never dropped for lack of room, or
            // this follower would think that its leader is dead.
            Message::Append(append) => {
                !self.has_room(append.entries) || self.has_page_backlog(at, append.entries)
            }
            Message::Snapshot(snapshot) => self.defer_snapshot_if_no_room(now, at, snapshot.total),
            // An engine that has lost its files resigns as leader, so it accepts no transfer.
            Message::TimeoutNow(_) => self.shared.wal.has_lost_files(),
            _ => false,
        };
        if is_dropped {
            return;
        }

        // A suspended shard need not be resumed for a heartbeat or its reply.
        let is_handled =
            self.shards.on_quiet_message(group, at, now, peer, &message, &mut effects.peers);
        if is_handled {
            return;
        }

        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch(at).on_message(step, peer, message);
    }

    /// True if the WAL has room for these entries from a leader.
    ///
    /// Internal entries, which the leader proposes itself and not for a client, may also use the
    /// WAL's reserved space. Otherwise a full WAL could stay full for ever: only committed entries
    /// can be freed, and a new leader commits nothing until its internal `NOOP` entry is written.
    fn has_room(&self, entries: &[u8]) -> bool {
        let bytes = self.shared.proposed_bytes + entries.len();
        entries.is_empty()
            || self.shared.wal.has_room(bytes)
            || (self.shared.wal.has_internal_room(bytes) && entry::are_internal(entries))
    }

    /// True if `entries` must be refused because they include client entries and the replica has
    /// too many unsaved queue pages.
    #[inline]
    fn has_page_backlog(&self, at: usize, entries: &[u8]) -> bool {
        // `pages_bytes` is the shard's budget for queue pages. The leader refuses clients' pushes
        // by the same check with the plain budget. A follower doubles the budget, so that it rarely
        // has to drop the leader's entries.
        self.shards[at].replica.is_backlogged(2 * self.shared.queue_share.pages_bytes)
            && !entry::are_internal(entries)
    }

    fn on_synced(&mut self, now: Time, position: Position, effects: &mut Effects) {
        self.shared.wal.on_synced(position);
        self.monitor.on_synced(now);
        self.finish_removals(effects);
        self.shared.held.release(position, &mut effects.peers);

        let step = &mut Step { now, shared: &mut self.shared, effects };
        for shard in self.shards.touch_awaiting() {
            shard.on_synced(step, position);
        }
    }

    fn position_of(&self, group: GroupId) -> Option<usize> {
        self.shards.position_of(group)
    }
}
