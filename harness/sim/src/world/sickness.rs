//! Nodes that are only half broken, and an operator who moves leaders, during the fault phase.
//!
//! Here the usual checkers verify that all this is safe beside every feature and every other fault.
//! The drill `sick_node` checks how well the clients are served meanwhile.

use super::World;
use super::events::Event;
use crate::Shape;
use engine::time::{Duration, Time};
use wire::cluster::Change;
use wire::message::ClusterConfigure;
use wire::random::Random;

/// One in this many seeds has these faults.
const SEEDS_ONE_IN: u32 = 3;
/// The interval between the turns of a node that lacks CPU time, in nanoseconds.
const STARVED_TURN_NANOS: u64 = 130_000_000;
/// The operator's pause between two requests.
const STEER_EVERY: Duration = Duration::from_millis(400);

/// The way in which a node is sick, and the time at which that ends.
#[derive(Clone, Copy, Default)]
pub(super) struct Sickness(Option<(Symptom, Time)>);

#[derive(Clone, Copy, Debug)]
pub(super) enum Symptom {
    HungDisk,
    SlowCpu,
    ThinLink { bytes_per_second: u32 },
}

impl Sickness {
    fn at(self, now: Time) -> Option<(Symptom, Time)> {
        self.0.filter(|(_, until)| now < *until)
    }

    pub fn applies(self, now: Time) -> bool {
        self.at(now).is_some()
    }

    /// The earliest time at which the node's engines can run.
    pub fn next_turn(self, now: Time) -> Time {
        match self.at(now) {
            Some((Symptom::SlowCpu, until)) => {
                Time(now.0.next_multiple_of(STARVED_TURN_NANOS)).min(until)
            }
            _ => now,
        }
    }

    /// The time by which a sync that starts now is delayed.
    pub fn disk_hangs_for(self, now: Time) -> Duration {
        match self.at(now) {
            Some((Symptom::HungDisk, until)) => until.since(now),
            _ => Duration::ZERO,
        }
    }

    /// The rate of the node's links in bytes per second, and the time until which it is so low.
    pub fn thin_link(self, now: Time) -> Option<(u32, Time)> {
        match self.at(now)? {
            (Symptom::ThinLink { bytes_per_second }, until) => Some((bytes_per_second, until)),
            _ => None,
        }
    }
}

/// Returns the random stream for these faults, if the seed has them.
pub(super) fn rng_of(options: &crate::Options) -> Option<Random> {
    let mut rng = Random::new(options.seed ^ 0x7369_636b_6e65_7373);
    (options.shape != Shape::Steady && rng.u32(..SEEDS_ONE_IN) == 0).then_some(rng)
}

impl World {
    pub(super) fn schedule_sickness(&mut self) {
        let Some(mut rng) = self.sickness_rng.take() else { return };
        let end = self.options.faulty();

        let mut at = Duration::from_millis(rng.u64(500..3_000));
        while at < end {
            let thin = Symptom::ThinLink { bytes_per_second: rng.u32(10_000..200_000) };
            let symptom = [Symptom::HungDisk, Symptom::SlowCpu, thin][rng.usize(..3)];
            let ends = (at + Duration::from_millis(rng.u64(1_000..5_000))).min(end);

            let node = rng.u32(self.all());
            self.schedule(at, Event::Sicken { node, symptom, until: Time(0) + ends });
            at = ends + Duration::from_millis(rng.u64(..2_000));
        }

        if rng.bool() {
            self.schedule(STEER_EVERY, Event::Steer);
        }
        self.sickness_rng = Some(rng);
    }

    pub(super) fn sicken(&mut self, node: u32, symptom: Symptom, until: Time) {
        self.nodes[node as usize].sickness = Sickness(Some((symptom, until)));
    }

    /// Draws whether a crash leaves the node's links open.
    pub(super) fn vanishes(&mut self) -> bool {
        self.sickness_rng.as_mut().is_some_and(Random::bool)
    }

    /// Cordons nodes and pins leaders during the faults, and undoes that afterwards.
    pub(super) fn steer_leaders(&mut self) {
        self.schedule(STEER_EVERY, Event::Steer);
        let Some(meta) = self.newest_nodes().filter(|it| it.level().rules().chosen_leaders) else {
            return;
        };

        let leadership = meta.leadership();
        let uncordons = leadership.cordoned.iter().map(|node| Change::Uncordon(node.0));
        let unpins = leadership.pins.keys().map(|it| Change::PinLeader { group: it.0, node: 0 });
        let mut changes = Vec::from_iter(uncordons.chain(unpins));

        if self.is_faulty() {
            let nodes = 1..=self.nodes.len() as u32;
            let rng = self.sickness_rng.as_mut().expect("only such a seed steers");
            let node = rng.u32(nodes);
            let pin = Change::PinLeader { group: rng.u32(..=self.layout.target), node };

            changes.retain(|_| rng.u32(..3) == 0);
            changes.push(if rng.bool() { Change::Cordon(node) } else { pin });
        }
        if !changes.is_empty() {
            self.ask_meta_leader(ClusterConfigure { changes: &Change::encode_all(&changes) });
        }
    }
}
