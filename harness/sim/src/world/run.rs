//! The phases of a run: faults, convergence, and the final checks.

use super::World;
use super::actors::backups::Backups;
use super::actors::fuzzer::Fuzzer;
use super::actors::subscriber::Subscriber;
use super::events::Event;
use crate::checkers::history;
use crate::workload::topics;
use crate::{Failure, Options, Report, Shape};
use engine::ids::GroupId;
use engine::time::{Duration, Time};

/// Simulates a cluster and checks the run.
///
/// # Errors
/// A [`Failure`] if the run violates a safety or liveness property.
pub fn run(options: Options) -> Result<Report, Failure> {
    match options.shape {
        Shape::Tight => super::tight::run(options),
        Shape::Redis => super::redis::run(options),
        _ => run_world(options),
    }
}

fn run_world(options: Options) -> Result<Report, Failure> {
    let mut world = World::new(options);
    world.all().for_each(|node| world.schedule(Duration::ZERO, Event::Start { node }));
    world.schedule_actors();
    world.schedule_faults();
    world.schedule_faults_of_engines();
    world.schedule_floods();
    world.schedule_outage();
    let faulty_until = Time(0) + options.faulty;
    world.run_topic_scenarios().map_err(Failure::Safety)?;
    world.until(faulty_until)?;
    world.stop_faults();
    world.converge_by(faulty_until + options.calm)?;
    world.check_overdue()?;
    let off = world.conditions.clocks_off_millionths_max.unsigned_abs();
    let room = world.conditions.room();
    world.end_taken_holds();
    history::check(&world.clients.history, off, room).map_err(Failure::Safety)?;
    let mut cells = std::mem::take(&mut world.clients.history.cells);
    world
        .invariants
        .models
        .iter()
        .flat_map(|model| &model.expired)
        .for_each(|what| cells.count_expiry(what));
    world.fuzzer.answered.iter().for_each(|(kind, how)| cells.count_fuzzed(kind, how));
    let topic_models = world.invariants.models.iter().filter_map(|model| model.topics.as_ref());
    topic_models.flat_map(|topics| &topics.cells).for_each(|(what, how)| cells.add(what, how));
    let requests = world.check_gateways(&mut cells)? + world.check_tenants(&mut cells)?;
    world.compare_states()?;
    world.check_splits(&mut cells)?;
    // Skip the check for leftovers in the security workload, whose tenants do not clean up their locks and messages.
    if options.shape != Shape::Auth {
        world.check_empty()?;
    }
    // Skip these slow checks in runs that test gateways, principals or splits, to which they are unrelated.
    if !matches!(options.shape, Shape::Gateways | Shape::Auth) && !options.splits {
        world.check_memory()?;
        world.check_outage()?;
    }
    if !options.splits {
        world.drill_pages(&mut cells)?;
    }
    Ok(Report {
        trace: world.trace.0,
        events: world.happened,
        operations: world.clients.history.records.len() as u64 + requests,
        crashes: world.crashes,
        stopped: world.stopped,
        snapshots: world.snapshots,
        wal_full: world.wal_full,
        changes: world.changes,
        removed: world.removed,
        lost: world.lost,
        damaged: world.damaged,
        too_new: world.clients.history.too_new,
        meta_voters: world.voters(GroupId::META),
        backups: world.backups.taken,
        notifications: world.subscriber.notifications,
        cut_off: world.subscriber.cut_off,
        staged: world.stages.staged,
        calls_joined: world.invariants.calls_joined,
        shard_messages: world.invariants.outbox.written(),
        probes: world.invariants.outbox.probed,
        deadlocks: world.invariants.deadlocks.broken,
        cells,
        elapsed: world.now.since(Time(0)),
    })
}

impl World {
    /// Runs without faults until the cluster has converged.
    fn converge_by(&mut self, deadline: Time) -> Result<(), Failure> {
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
        let Options { seed, shape, splits, .. } = self.options;
        if self.conditions.members_change {
            self.schedule(Duration::from_millis(500), Event::ChangeMembers);
        }
        if shape == Shape::Gateways {
            self.schedule_gateways();
        }
        if shape == Shape::Auth {
            self.schedule_tenants();
        }
        let has_topics = topics::are_used(&self.options);
        if has_topics || self.conditions.load.lists || (splits && shape == Shape::Drawn) {
            self.schedule_topic_clients();
        }
        if self.has_shard_messages() {
            self.schedule(Duration::from_millis(300), Event::ShardMessages);
        }
        // A run with splits omits backups, the subscriber and the fuzzer, because they know only the shards that exist
        // at bootstrap.
        if splits {
            return self.schedule(Duration::from_millis(500), Event::Grow);
        }
        if Backups::are_taken(seed) || has_topics && seed % 2 == 1 {
            self.schedule(Duration::from_millis(500), Event::BackUp);
        }
        if Subscriber::watches(seed) {
            self.schedule(Duration::from_millis(100), Event::Subscribe);
        }
        if Fuzzer::runs_in(seed) && shape == Shape::Drawn {
            self.schedule(Duration::from_millis(100), Event::Fuzz);
        }
    }
}
