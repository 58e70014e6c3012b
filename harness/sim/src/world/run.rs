//! The phases of a run: faults, convergence, and the final checks.

use super::World;
use super::actors::backups::Backups;
use super::actors::fuzzer::Fuzzer;
use super::actors::subscriber::Subscriber;
use super::events::Event;
use super::workloads::Signal;
use crate::{Failure, Feature, Options, Report};
use engine::ids::GroupId;
use engine::time::{Duration, Time};

/// The time that the cluster has to converge after the faults.
const CONVERGES_WITHIN: Duration = Duration::from_secs(30);
/// The additional time for each split beyond the first few, because shards split one at a time.
const SPLIT_LASTS: Duration = Duration::from_secs(1);
/// The additional time for each shard with the feature `Tight`, whose workers fill the whole budget
/// one call at a time.
const FILLING_LASTS: Duration = Duration::from_millis(250);

/// Simulates a cluster and checks the run.
///
/// # Errors
/// A [`Failure`] if the run violates a safety or liveness property.
pub fn run(options: Options) -> Result<Report, Failure> {
    let mut world = World::new(options);
    world.all().for_each(|node| world.schedule(Duration::ZERO, Event::Start { node }));
    world.plug_workloads();
    world.schedule_actors();
    world.schedule_faults();
    world.schedule_faults_of_engines();
    world.schedule_sickness();
    world.schedule_floods();
    world.schedule_slow_readers();
    world.schedule_outage();
    world.until(Time::ZERO + options.faulty())?;

    world.stop_faults();
    world.converge()?;
    world.signal(Signal::Converged);
    world.converge()?;

    let mut report = Report::default();
    world.check_overdue()?;
    world.each_workload(|workload, world| workload.finish(world, &mut report))?;
    world.compare_states()?;
    world.check_splits(&mut report.cells)?;
    world.check_empty()?;
    world.check_forgetting()?;

    // These slow checks are unrelated to splits, to the cluster's size, and to the features that
    // the model does not follow.
    if options.features.are_modelled() && !options.has(Feature::Splits) && world.layout.is_small() {
        world.check_memory()?;
        world.check_outage()?;
        world.check_pause()?;
        world.drill(&mut report.cells)?;
    }
    Ok(world.complete(report))
}

impl World {
    /// Runs without faults until the cluster has converged.
    fn converge(&mut self) -> Result<(), Failure> {
        let splits =
            if self.layout.is_small() { 0 } else { self.layout.target - self.layout.shards };
        let filled = if self.options.has(Feature::Tight) { self.layout.target } else { 0 };
        let deadline = self.now + CONVERGES_WITHIN + SPLIT_LASTS * splits + FILLING_LASTS * filled;
        while !self.has_converged() {
            if self.now >= deadline {
                return Err(Failure::Liveness(self.describe_divergence()));
            }
            self.until(self.now + Duration::from_millis(50))?;
            self.poll_overdue()?;
        }
        Ok(())
    }

    /// Schedules the first event of each actor that is enabled for this seed.
    fn schedule_actors(&mut self) {
        let options = self.options;
        if self.host.is_some() {
            self.schedule(Duration::ZERO, Event::PollHosts);
        }
        if self.conditions.members_change {
            self.schedule(Duration::from_millis(500), Event::ChangeMembers);
        }
        if self.has_shard_messages() {
            self.schedule(Duration::from_millis(300), Event::ShardMessages);
        }

        // A run with splits omits backups, the subscriber and the fuzzer, because they know only
        // the shards that exist at bootstrap.
        if options.has(Feature::Splits) {
            return self.schedule(Duration::from_millis(500), Event::Grow);
        }
        if Backups::are_taken(options.seed) || options.has(Feature::Topics) && options.seed % 2 == 1
        {
            self.schedule(Duration::from_millis(500), Event::BackUp);
        }
        if Subscriber::watches(options.seed) {
            self.schedule(Duration::from_millis(100), Event::Subscribe);
        }
        if Fuzzer::runs_in(&options, self.layout) {
            self.schedule(Duration::from_millis(100), Event::Fuzz);
        }
    }

    /// Adds the world's own counts and coverage to the workloads' report.
    fn complete(self, mut report: Report) -> Report {
        let cells = &mut report.cells;
        cells.join(&self.cells);
        cells.count_pairs(self.invariants.activity.shards.iter().copied());
        self.fuzzer.answered.iter().for_each(|(kind, how)| cells.count_fuzzed(kind, how));
        for model in &self.invariants.models {
            model.expired.iter().for_each(|what| cells.count_expiry(what));
            model.topics.cells.iter().for_each(|(what, how)| cells.add(what, how));
        }

        Report {
            trace: self.trace.0,
            engines: self.layout.engines,
            shards: self.layout.target,
            events: self.happened,
            crashes: self.crashes,
            stopped: self.stopped,
            snapshots: self.snapshots,
            wal_full: self.wal_full,
            changes: self.changes,
            removed: self.removed,
            lost: self.lost,
            damaged: self.damaged,
            meta_voters: self.voters(GroupId::META),
            backups: self.backups.taken,
            notifications: self.subscriber.notifications,
            cut_off: self.subscriber.cut_off,
            staged: self.stages.staged,
            calls_joined: self.invariants.calls_joined,
            shard_messages: self.invariants.outbox.written(),
            probes: self.invariants.outbox.probed,
            deadlocks: self.invariants.deadlocks.broken,
            elapsed: self.now.since(Time::ZERO),
            ..report
        }
    }
}
