//! Faults that are timed to hit specific steps of a shard split.

use crate::checkers::splits::{Progress, Step};
use crate::world::World;
use crate::world::events::Event;
use crate::world::workloads::Signal;

use engine::time::Duration;

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The node that advanced the split loses power briefly.
    Crash,
    /// All nodes lose their power for a moment.
    Outage,
    /// The node that advanced the split is cut off from its peers, but not from clients.
    Partition,
    /// One engine is paused on the node that advanced the split.
    Stall,
    /// A node crashes, other than the one that has just performed a step of the split. It stays
    /// down long enough for the leaders to discard the log entries that it lacks, so that it must
    /// catch up from a snapshot.
    Absence,
    /// Some node loses its disk.
    DiskLoss,
    /// The group's leader is asked to change its members.
    Move,
}

/// All faults that can target a split. The last two need spare nodes, which exist only in runs with
/// membership changes.
const FAULTS: [Fault; 7] = {
    use Fault::*;
    [Crash, Outage, Partition, Stall, Absence, DiskLoss, Move]
};

impl World {
    /// Injects faults in response to the split steps that occurred in the last loop iteration.
    pub(in crate::world) fn aim_at_splits(&mut self) {
        for progress in std::mem::take(&mut self.invariants.splits.new_steps) {
            if !self.is_faulty() {
                continue;
            }
            if progress.step == Step::Cut {
                self.invariants.splits.cells.add("cut", "during the faults");
                if self.growth.rng.bool() {
                    let lasts = Duration::from_millis(self.growth.rng.u64(1_000..4_500));
                    self.signal(Signal::CutOffFromChild { until: self.now + lasts });
                }
            }
            if let (Step::Resumed, Some(shard)) = (progress.step, progress.group.shard()) {
                self.signal(Signal::Resumed { shard });
            }
            // Target `Step::Live` more often, because few splits reach it during the fault phase.
            let one_in = if progress.step == Step::Live { 2 } else { self.growth.faults_one_in };
            if self.growth.rng.u32(..one_in) > 0 {
                continue;
            }
            let (common, with_spares) = FAULTS.split_at(FAULTS.len() - 2);
            let uses_spares = self.conditions.members_change && self.growth.rng.bool();
            let kinds = if uses_spares { with_spares } else { common };
            let fault = kinds[self.growth.rng.usize(..kinds.len())];
            if self.inject(fault, progress) {
                let step = format!("fault at {:?}", progress.step);
                self.invariants.splits.cells.add(&step, &format!("{fault:?}"));
            }
        }
    }

    /// Injects a fault at a step of a split. Returns false if it was skipped because the cluster
    /// would not survive it.
    fn inject(&mut self, fault: Fault, Progress { node, group, .. }: Progress) -> bool {
        let (nodes, rng) = (self.nodes.len() as u32, &mut self.growth.rng);
        let other = (node + rng.u32(1..nodes)) % nodes;
        match fault {
            Fault::Crash => self.crash_briefly(node),
            Fault::Outage => self.all().for_each(|node| self.crash_briefly(node)),
            Fault::Partition => self.isolate(Duration::ZERO, node),
            Fault::Stall => {
                let until = self.now + Duration::from_millis(rng.u64(50..700));
                self.schedule(
                    Duration::ZERO,
                    Event::Stall { engine_id: self.layout.engine_for(node, group), until },
                );
            }
            Fault::Absence => {
                let lasts = Duration::from_millis(rng.u64(800..3_000));
                self.schedule(Duration::ZERO, Event::Crash { node: other });
                self.schedule(lasts, Event::Start { node: other });
            }
            Fault::DiskLoss => {
                let (victim, crashes) = (if rng.bool() { node } else { other }, self.crashes);
                self.lose_disk(victim);
                return self.crashes > crashes;
            }
            Fault::Move => self.change_members(group),
        }
        true
    }
}
