//! Tests of repairing one engine's damaged files, with a crash injected after any step of the
//! repair.

use crate::cluster::NodeRecord;
use crate::cluster::repair::{self, DAMAGED_MAX, RepairRefusal, RepairStep};
use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId};
use wire::random::Random;

const ENGINE: u32 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Directory {
    Absent,
    Intact,
    Damaged,
}

struct Files {
    record: NodeRecord,
    directory: Directory,
    /// True if the high-water mark, which is stored outside the engine's directory, shows that the
    /// WAL was written to.
    has_high_water_mark: bool,
    set_aside: Vec<u32>,
    has_founded: bool,
}

/// Runs the repair simulation for one seed.
///
/// # Panics
/// When a check fails.
pub fn simulate(seed: u64) {
    let mut random = Random::new(seed);
    let (record, directory) = (record(random.u8(1..=4)), Directory::Absent);
    let mut files = Files {
        record,
        directory,
        has_high_water_mark: false,
        set_aside: vec![],
        has_founded: false,
    };
    for _ in 0..30 {
        files.start(random.usize(..5));
        match random.below(6) {
            0..=2 if files.directory == Directory::Intact => files.directory = Directory::Damaged,
            // The damage was transient: an unreadable sector becomes readable again.
            3 if files.directory == Directory::Damaged => files.directory = Directory::Intact,
            4 => _ = files.set_aside.pop(),
            5 if files.directory == Directory::Intact && files.record.nodes.is_empty() => {
                files.record.members().snapshot(&mut files.record.nodes);
            }
            _ => {}
        }
    }
}

fn record(initial_members: u8) -> NodeRecord {
    let initial_member = |id: u8| InitialMember {
        node: NodeId(id.into()),
        incarnation: Incarnation([id; 16]),
        address: String::new(),
    };
    NodeRecord {
        cluster: ClusterId([7; 16]),
        node: NodeId(1),
        incarnation: Incarnation([1; 16]),
        engines: 2,
        shards: 4,
        cache_bytes_max: 1 << 20,
        initial_members: (1..=initial_members).map(initial_member).collect(),
        nodes: vec![],
        renewed: vec![],
    }
}

impl Files {
    /// Starts the engine, repairing it first if it is damaged. If the repair has more than
    /// `steps_max` steps, simulates a crash after `steps_max` of them.
    fn start(&mut self, steps_max: usize) {
        if self.directory == Directory::Damaged {
            let plan = repair::plan(&self.record, ENGINE, &self.set_aside);
            let expected = match (self.record.initial_members.len(), self.set_aside.len()) {
                (..3, _) => Some(RepairRefusal::TooFewPeers),
                (_, kept) => (kept == DAMAGED_MAX as usize).then_some(RepairRefusal::TooOften),
            };
            assert_eq!(plan.as_ref().err().copied(), expected);
            let Ok(steps) = plan else { return };
            steps.iter().take(steps_max).for_each(|step| self.perform(step));
            if steps.len() > steps_max {
                return;
            }
        }
        if self.directory == Directory::Absent {
            let may_open =
                repair::may_start_empty(&self.record, ENGINE) && !self.has_high_water_mark;
            assert!(may_open, "a crash during a repair leaves a node that does not start");
            let founds = repair::may_found_groups(&self.record, ENGINE);
            assert!(!(founds && self.has_founded), "an engine that forgot its votes founds again");
            self.has_founded |= founds;
        }
        (self.directory, self.has_high_water_mark) = (Directory::Intact, true);
    }

    fn perform(&mut self, step: &RepairStep) {
        match step {
            RepairStep::SaveRecord(record) => self.record = record.clone(),
            RepairStep::RemoveHighWaterMark => self.has_high_water_mark = false,
            RepairStep::MoveAside(number) => {
                assert!(!self.set_aside.contains(number), "a damaged directory is overwritten");
                self.set_aside.push(*number);
                self.directory = Directory::Absent;
            }
        }
    }
}
