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
/// A [`Failure`] of safety or of liveness.
pub fn run(options: Options) -> Result<Report, Failure> {
    let mut world = World::new(options);
    world.all().for_each(|node| world.plan(Duration::ZERO, Event::Start { node }));
    world.plan_visitors();
    world.plan_faults();
    world.plan_faults_of_engines();
    world.plan_floods();
    world.plan_outage();
    let faulty_until = Time(0) + options.faulty;
    world.run_topic_scenarios().map_err(Failure::Safety)?;
    world.until(faulty_until)?;
    world.calm_down();
    world.settle_by(faulty_until + options.calm)?;
    world.none_is_late()?;
    let off = world.temper.clocks_off_millionths_max.unsigned_abs();
    let room = world.temper.room();
    world.end_taken_holds();
    history::judge(&world.clients.history, off, room).map_err(Failure::Safety)?;
    let mut cells = std::mem::take(&mut world.clients.history.cells);
    world.watch.models.iter().flat_map(|model| &model.ran_out).for_each(|what| cells.ran_out(what));
    world.fuzzer.answered.iter().for_each(|(kind, how)| cells.drawn(kind, how));
    let judges = world.watch.models.iter().filter_map(|model| model.judge.as_ref());
    judges.flat_map(|judge| &judge.cells).for_each(|(what, how)| cells.add(what, how));
    let requests = world.judge_gateways(&mut cells)? + world.judge_tenants(&mut cells)?;
    world.compare_states()?;
    world.judge_splits(&mut cells)?;
    // Tenants leave their locks and messages behind.
    if options.shape != Shape::Auth {
        world.check_empty()?;
    }
    // These take long, and gateways, principals and splits have no part in them.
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
        journals_full: world.journals_full,
        changes: world.changes,
        removed: world.removed,
        lost: world.lost,
        damaged: world.damaged,
        too_new: world.clients.history.too_new,
        meta_voters: world.voters(GroupId::META),
        backups: world.backups.taken,
        pushes: world.reader.pushes,
        cut_off: world.reader.cut_off,
        staged: world.stages.staged,
        mail: world.watch.mail.written(),
        probes: world.watch.mail.probed,
        deadlocks: world.watch.circles.broken,
        cells,
        elapsed: world.now.since(Time(0)),
    })
}

impl World {
    /// Runs without faults until the cluster has converged.
    fn settle_by(&mut self, deadline: Time) -> Result<(), Failure> {
        while !self.is_settled() {
            if self.now >= deadline {
                return Err(Failure::Liveness(self.unsettled()));
            }
            self.until(self.now + Duration::from_millis(50))?;
            self.look_for_late()?;
        }
        Ok(())
    }

    /// Schedules the first event of each actor that this seed has.
    fn plan_visitors(&mut self) {
        let Options { seed, shape, splits, .. } = self.options;
        if self.temper.members_change {
            self.plan(Duration::from_millis(500), Event::Move);
        }
        if shape == Shape::Gateways {
            self.plan_gateways();
        }
        if shape == Shape::Auth {
            self.plan_tenants();
        }
        let has_topics = topics::are_used(&self.options);
        if has_topics || self.temper.load.lists || (splits && shape == Shape::Drawn) {
            self.plan_band();
        }
        if self.has_mail() {
            self.plan(Duration::from_millis(300), Event::Letters);
        }
        // The other actors know only the shards of the cluster's birth.
        if splits {
            return self.plan(Duration::from_millis(500), Event::Grow);
        }
        if Backups::are_taken(seed) || has_topics && seed % 2 == 1 {
            self.plan(Duration::from_millis(500), Event::BackUp);
        }
        if Subscriber::watches(seed) {
            self.plan(Duration::from_millis(100), Event::Subscribe);
        }
        if Fuzzer::comes(seed) && shape == Shape::Drawn {
            self.plan(Duration::from_millis(100), Event::Stray);
        }
    }
}
