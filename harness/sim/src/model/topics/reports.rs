//! Compares the shadow's reports on a partition with the model. Workers choose a partition by its
//! priorities, and operators read the other reports.

use super::partition::{Partition, State};
use super::show;
use engine::machine::Machine;
use std::collections::{BTreeMap, BTreeSet};
use wire::queues::{Halt, QueueReport, Row, SubQueue, Tally};

/// The number of messages by (number, name) of a report's row.
type Tallies = BTreeMap<(u64, Vec<u8>), u64>;

/// Checks the reports on priorities, consumers and groups.
pub(super) fn compare_reports(machine: &Machine, it: &Partition) -> Result<(), String> {
    let mut priorities = Tallies::new();
    let mut consumers = Tallies::new();
    let mut groups = Tallies::new();
    for message in it.on(SubQueue::Live) {
        match message.state {
            State::Ready => {
                *priorities.entry((message.priority.into(), Vec::new())).or_default() += 1
            }
            State::InFlight { session, .. } => {
                *consumers.entry((wire::detail::owner(session), Vec::new())).or_default() += 1
            }
            State::Delayed { .. } => {}
        }
        if !message.group.is_empty() {
            *groups.entry((0, message.group.clone())).or_default() += 1;
        }
    }

    let name = it.place.name();
    let expected = [
        (QueueReport::Priorities, priorities),
        (QueueReport::Consumers, consumers),
        (QueueReport::Groups, groups),
    ];
    for (report, ours) in expected {
        let theirs = read_report(machine, &name, report);
        hold!(ours == theirs, "the report on {report:?} is {theirs:?}, not {ours:?}");
    }
    compare_deliverable(machine, it)
}

/// Checks that a priority is reported as deliverable exactly if a receive could get a message of
/// it.
fn compare_deliverable(machine: &Machine, it: &Partition) -> Result<(), String> {
    let heads = if it.halt() == Halt::No { it.heads(SubQueue::Live) } else { Vec::new() };
    let ours = BTreeSet::from_iter(heads.iter().map(|message| u64::from(message.priority)));

    let (_, rows) = show(machine, &it.place.name(), QueueReport::Priorities, 1);
    let theirs = BTreeSet::from_iter(Tally::each(&rows).flatten().map(|row| row.number));
    hold!(ours == theirs, "the deliverable priorities are {theirs:?}, not {ours:?}");
    Ok(())
}

/// Adds up all pages of a report.
fn read_report(machine: &Machine, name: &[u8], report: QueueReport) -> Tallies {
    let mut tallies = Tallies::new();
    let mut cursor = 0;
    loop {
        let (next, rows) = show(machine, name, report, cursor);
        for row in Tally::each(&rows).flatten() {
            *tallies.entry((row.number, row.name.to_vec())).or_default() += row.messages;
        }
        if next == 0 {
            return tallies;
        }
        cursor = next;
    }
}
