//! Shard splits and settings changes in the reference model.
//!
//! The state machine splits a shard in several phases, but the model does it in one step. At the
//! `SPLIT` entry (the *cut*), the parent shard's model is copied for the child shard. Each of the
//! two models at once drops the names that belong to the other shard, and then ignores its log up
//! to the `SPLIT_RESUME` entry.

use super::lending::LENDING;
use super::{Answer, Ask, Id, Model, Place};
use engine::engine::Engine;
use engine::entry::{Entry, kind};
use engine::ids::Index;
use engine::machine::ShardSettings;
use engine::time::Time;
use std::collections::BTreeSet;
use wire::layout::Range;

/// The model's state for shard splits and settings changes.
#[derive(Clone, Default)]
pub(super) struct Growth {
    /// The cache budget of all shards together, in bytes.
    total_bytes: usize,
    settings_version: u64,
    /// True from the `SPLIT` entry until the `SPLIT_RESUME` entry.
    pub(super) is_paused: bool,
    /// True from the `SPLIT` entry until the `SPLIT_END` entry. Meanwhile a replica may still store
    /// names outside its new range, and may use twice its new cache budget.
    pub(super) is_splitting: bool,
    /// In a child shard: the calls that were answered before the split, and those that were still
    /// waiting.
    answered: BTreeSet<(Id, u64)>,
    waited: BTreeSet<(Id, u64)>,
    /// The time and the log index at which a request last reached an engine that had not heard of
    /// this shard.
    unheard_of: Option<(Time, Index)>,
}

impl Growth {
    pub(super) fn new(total_bytes: usize) -> Growth {
        Growth { total_bytes, ..Growth::default() }
    }
}

/// The shard that owns a name, according to the committed splits.
pub fn owner(models: &[Model], name: &[u8]) -> usize {
    let hash = wire::name::hash(name);
    models.iter().position(|it| it.range.contains_hash(hash)).expect("the ranges cover all names")
}

impl Model {
    /// Splits the model at the last applied entry, and returns the child's model. The child skips
    /// one log index, because its first own entry only lists its Raft members.
    pub fn fork(&mut self) -> Model {
        let (mut child, [own, other]) = (self.clone(), self.range.halves());
        self.retain_range(own);
        child.retain_range(other);
        child.index = child.index.next();
        let calls = |waits| {
            let answers = self.answers.iter().filter(|(_, it)| (**it == Answer::Waits) == waits);
            answers.map(|(call, _)| *call).collect()
        };
        (child.growth.answered, child.growth.waited) = (calls(false), calls(true));
        child.count_inheritance();
        child
    }

    fn retain_range(&mut self, range: Range) {
        (self.range, self.growth.is_paused, self.growth.is_splitting) = (range, true, true);
        self.loan.splits += 1;
        self.grants.retain(|it| range.contains(&it.lock));
        self.closed.retain(|it| range.contains(&it.lock));
        self.values.retain(|name, _| range.contains(name));
        self.waits.retain(|it| range.contains(it.ask.name()));
        self.messages.retain(|it| range.contains(&it.queue));
        self.entries.retain(|it| range.contains(&it.key));
        self.retain_owners(range);
        // Record the moved keys as absent, but keep their history, because a listing from before
        // the split may still show them.
        let foreign = self.history.iter_mut().filter(|(name, _)| !range.contains(name));
        foreign.for_each(|(_, history)| history.push((self.now, None)));
        self.note_locks();
        for policy in self.policies.values_mut().filter(|it| it.bytes_max > 0) {
            policy.bytes_max = (policy.bytes_max / 2).max(1);
        }
        self.budgets
            .divisors
            .values_mut()
            .filter(|_| self.level >= LENDING)
            .for_each(|it| *it *= 2);
        self.policy_history.push((self.now, self.policies.clone()));
        self.share_budget();
        self.topics.retain_range(range);
    }

    fn share_budget(&mut self) {
        self.cache_bytes_max = self.growth.total_bytes / self.range.modulus as usize;
    }

    /// Applies a log entry while the shard is paused for a split.
    pub(super) fn step_paused(&mut self, entry: &Entry<'_>) {
        self.topics.step_paused(entry);
        if entry.header.kind != kind::SPLIT_RESUME {
            return;
        }
        (self.growth.is_paused, self.clock) = (false, self.clock.max(entry.header.time.0));
        // The shard resumes here. Record in `history` that the keys which expired while it was
        // paused for the split are absent. Only the next log entry removes those keys, but reads
        // already report them as missing, and are checked against `history`.
        for cached in self.entries.iter().filter(|it| it.span.deadline <= self.clock) {
            self.history.entry(cached.key.clone()).or_default().push((self.now, None));
        }
        for id in Vec::from_iter(self.sessions.iter().map(|it| it.id)) {
            self.renew(id);
            let heartbeat = self.heartbeats.entry(id).or_insert((self.now, self.unavailable));
            *heartbeat = (heartbeat.0.max(self.now), self.unavailable);
        }
    }

    pub(super) fn take_settings(&mut self, payload: &[u8]) -> Result<(), String> {
        let settings = ShardSettings::decode(payload).ok_or("the settings are malformed")?;
        if settings.version > self.growth.settings_version {
            self.growth.settings_version = settings.version;
            self.loan.version += u64::from(self.level >= LENDING);
            self.growth.total_bytes = settings.cache_total_bytes as usize;
            self.share_budget();
            self.split_cells.insert(("settings", "changed"));
        }
        Ok(())
    }

    /// Records, for the coverage table, the kinds of state that a new child shard has inherited.
    fn count_inheritance(&mut self) {
        let waits = |is: fn(&Ask) -> bool| self.waits.iter().any(|it| is(&it.ask));
        let placed = |is: fn(&Place) -> bool| self.messages.iter().any(|it| is(&it.place));
        let locks = Vec::from_iter(self.waits.iter().map(|it| it.ask.name()));
        let kinds = [
            ("an exclusive lock", self.grants.iter().any(|it| it.exclusive)),
            ("a shared lock", self.grants.iter().any(|it| !it.exclusive && it.weight == 0)),
            ("permits", self.grants.iter().any(|it| it.weight > 0)),
            ("a lock with a lease", self.grants.iter().any(|it| it.span.lasts_ms > 0)),
            ("a transaction's wait", self.blocked().next().is_some()),
            ("several waiters in one line", BTreeSet::from_iter(&locks).len() < locks.len()),
            ("a waiting consumer", waits(|it| matches!(it, Ask::Pop { .. }))),
            ("a ready message", placed(|it| matches!(it, Place::Ready))),
            ("a message in flight", placed(|it| matches!(it, Place::InFlight { .. }))),
            ("a key with a TTL", self.entries.iter().any(|it| it.span.lasts_ms > 0)),
            ("an owned key", !self.leases.is_empty()),
            ("a namespace budget", self.policies.values().any(|it| it.bytes_max > 0)),
            ("near-cache leases", self.lease_holders.last().is_some_and(|it| !it.1.is_empty())),
        ];
        let kinds = kinds.into_iter().chain(self.topics.kinds_of_state());
        let present = Vec::from_iter(kinds.filter(|(_, is)| *is).map(|(kind, _)| kind));
        self.split_cells = present.into_iter().map(|kind| ("child inherits", kind)).collect();
    }

    /// Notes that a request for this shard has reached an engine. An engine that has not heard of
    /// the split that created the shard can only answer `wrong-shard`, after which a client
    /// refreshes its topology and tries again.
    pub fn on_request_at(&mut self, now: Time, engine: &Engine) {
        if self.range.shard >= engine.layout().count().max(engine.nodes().target_shards()) {
            self.growth.unheard_of = Some((now, self.index));
        }
    }

    /// Returns the time and the log index at which a request last reached an engine that did not
    /// know this shard yet. Such a request may be answered with `wrong-shard`.
    pub fn unheard_of(&self) -> Option<(Time, Index)> {
        self.growth.unheard_of
    }

    /// Records, for the coverage table, whether a call that this shard has answered began in its
    /// parent.
    pub fn count_answer(&mut self, call: (Id, u64)) {
        if self.growth.answered.contains(&call) {
            self.split_cells.insert(("child answers", "a retry with its parent's outcome"));
        } else if self.growth.waited.contains(&call) {
            self.split_cells.insert(("child answers", "a wait that began in its parent"));
        }
    }
}
