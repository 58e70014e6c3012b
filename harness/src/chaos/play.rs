//! Executes a fault schedule, and monitors the cluster meanwhile.

use super::ChaosError;
use super::faults::{FaultOutcome, Injector};
use super::fill::Filled;
use super::healing::{Healing, Outcome, RecentFaults};
use super::report::{RunReport, TimelineEvent};
use super::run::{LOADS, STANDING, Shared};
use super::schedule::{Event, Fault, Schedule};
use crate::cluster::{START_MAX, Servers};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// The interval at which to poll the nodes and check for Ctrl-C.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a fault schedule that is being executed.
pub(super) struct Play<'a, 'h, 's> {
    injector: &'a mut Injector<'h>,
    nodes: &'a Servers,
    shared: &'a Shared<'s>,
    report: &'a mut RunReport,
    since: Instant,
    /// The faults since the last complete recovery.
    recent_faults: RecentFaults,
    /// True if a fault has ended, so that recovery must be measured as soon as no fault is active.
    is_healed: bool,
    healing: Option<(Healing, Reported)>,
    /// The active faults by index, each with the number of operations that each workload had
    /// completed successfully when it began.
    ops_before: BTreeMap<usize, (Fault, [u64; LOADS.len()])>,
}

/// Records whether a late recovery has already been reported.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Reported {
    Nothing,
    Late,
}

impl<'a, 'h, 's> Play<'a, 'h, 's> {
    /// Prepares to execute a fault schedule. No fault is active yet.
    pub fn new(
        injector: &'a mut Injector<'h>,
        nodes: &'a Servers,
        shared: &'a Shared<'s>,
        report: &'a mut RunReport,
    ) -> Play<'a, 'h, 's> {
        Play {
            injector,
            nodes,
            shared,
            report,
            since: Instant::now(),
            recent_faults: RecentFaults::default(),
            is_healed: false,
            healing: None,
            ops_before: BTreeMap::new(),
        }
    }

    /// Begins and ends each fault of `schedule` at its time. Then undoes any remaining fault, and
    /// waits for the cluster to recover.
    ///
    /// # Errors
    /// [`ChaosError`] if a fault cannot be injected or undone, or the run is interrupted.
    pub fn run(mut self, schedule: &Schedule) -> Result<(), ChaosError> {
        let mut transitions: Vec<(Duration, bool, usize)> = Vec::new();
        for (index, event) in schedule.events.iter().enumerate() {
            transitions.push((event.begins, true, index));
            transitions.push((event.ends, false, index));
        }
        transitions.sort_unstable();
        self.since = Instant::now();
        for (at, begins, index) in transitions {
            self.wait(at)?;
            let event = &schedule.events[index];
            match begins {
                true => self.begin(index, event)?,
                false => self.end(index, event)?,
            }
        }
        let before = Instant::now();
        self.injector.heal()?;
        self.report.healed_ms = before.elapsed().as_secs_f64() * 1e3;
        self.report.ended_full = self.injector.ended_full;
        self.report.ops_when_healed = self.ops();
        self.finish_split()?;
        while self.is_healed || matches!(self.healing, Some((_, Reported::Nothing))) {
            self.poll()?;
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Waits up to `START_MAX` for any shard split that is still in progress. A split that does not
    /// finish fails the run.
    fn finish_split(&mut self) -> Result<(), ChaosError> {
        let until = Instant::now() + START_MAX;
        while self.injector.splits.splitting().is_some() && Instant::now() < until {
            self.poll()?;
            sleep(POLL_INTERVAL);
        }
        self.report.failures.extend(self.injector.splits.unfinished());
        self.report.shards = self.injector.splits.shards();
        Ok(())
    }

    fn begin(&mut self, index: usize, event: &Event) -> Result<(), ChaosError> {
        self.record_stall();
        self.is_healed = false;
        self.leave_healing();
        self.recent_faults.add(event.fault);
        self.ops_before.insert(index, (event.fault, self.ops()));
        let hit = self.injector.begin(index, event)?;
        let row = self.report.faults.entry(event.fault.name()).or_default();
        let what = match hit {
            Some(hit) => {
                row.begun += 1;
                hit
            }
            None => {
                row.missed += 1;
                "nothing to hit".into()
            }
        };
        self.note(format!("{}: {what}", event.fault));
        Ok(())
    }

    fn end(&mut self, index: usize, event: &Event) -> Result<(), ChaosError> {
        self.record_stall();
        let ops = self.ops();
        let FaultOutcome { filled, broken } = self.injector.end(index)?;
        self.is_healed = true;
        self.note(format!("{} is over", event.fault));
        self.report.failures.extend(broken);
        if let (Some(filled), Some((_, before))) = (filled, self.ops_before.remove(&index)) {
            self.filled(event, filled, before, ops);
        }
        Ok(())
    }

    /// Charges the longest stall since the last beginning or end of a fault to the active faults.
    fn record_stall(&mut self) {
        let stall_ms = self.shared.stalls.take_longest().as_secs_f64() * 1e3;
        for (fault, _) in self.ops_before.values() {
            let row = self.report.faults.entry(fault.name()).or_default();
            row.stall_ms_max = row.stall_ms_max.max(stall_ms);
        }
    }

    /// Records the result of a fault that used up a node's connection limit, and checks that other
    /// clients were served meanwhile.
    fn filled(
        &mut self,
        event: &Event,
        filled: Filled,
        before: [u64; LOADS.len()],
        after: [u64; LOADS.len()],
    ) {
        if filled.refused == 0 {
            let row = self.report.faults.entry(event.fault.name()).or_default();
            row.begun -= 1;
            row.missed += 1;
        }
        for at in 0..LOADS.len() {
            if filled.judged && after[at] <= before[at] {
                self.report.failures.push(format!(
                    "load {at}: nothing was served while the connections of node {} were taken",
                    filled.node
                ));
            }
        }
        self.note(filled.line());
        self.report.filled.push(filled);
    }

    fn ops(&self) -> [u64; LOADS.len()] {
        std::array::from_fn(|at| self.shared.ops[at].load(Ordering::Relaxed))
    }

    fn note(&mut self, what: String) {
        self.report.deeds.push(TimelineEvent { at_s: self.since.elapsed().as_secs_f64(), what });
    }

    /// Monitors the cluster until `at`, which is measured from the start of the fault schedule.
    fn wait(&mut self, at: Duration) -> Result<(), ChaosError> {
        loop {
            self.poll()?;
            let left = at.saturating_sub(self.since.elapsed());
            if left.is_zero() {
                return Ok(());
            }
            sleep(left.min(POLL_INTERVAL));
        }
    }

    /// Checks for Ctrl-C, and polls the state of the nodes, the cleanup after vanished clients, and
    /// the recovery from faults.
    fn poll(&mut self) -> Result<(), ChaosError> {
        if self.shared.interrupted.load(Ordering::Relaxed) {
            return Err(ChaosError::Interrupted);
        }
        for node in self.injector.poll_nodes()? {
            self.note(format!("node {node} ended: its disk is full"));
        }
        if self.injector.splits.splitting().is_some() && self.recent_faults.worst().is_some() {
            self.recent_faults.add(Fault::Split);
        }
        let broken = self.injector.poll_vanished();
        self.report.failures.extend(broken);
        if self.is_healed && self.injector.is_calm() {
            self.is_healed = false;
            if let Some(fault) = self.recent_faults.worst() {
                let standing = self.ops()[STANDING];
                let mut healing =
                    Healing::begin(fault, self.nodes, self.injector.splits.shards(), standing);
                healing.bound += self.shared.election_allowance;
                self.healing = Some((healing, Reported::Nothing));
            }
        }
        self.poll_healing();
        Ok(())
    }

    fn poll_healing(&mut self) {
        let standing = self.ops()[STANDING];
        let Some((healing, reported)) = &mut self.healing else { return };
        let fault = healing.fault;
        let bound = healing.bound;
        match healing.poll(standing) {
            Outcome::Awaited => {}
            Outcome::Late => {
                if *reported == Reported::Nothing {
                    *reported = Reported::Late;
                    self.report.failures.push(format!(
                        "no write within {} s after the end of {fault}: {} is missing",
                        bound.as_secs_f64(),
                        healing.missing()
                    ));
                }
            }
            Outcome::Came { slowest, standing } => {
                let is_late = slowest > bound || standing.is_some_and(|came| came > bound);
                if is_late && *reported == Reported::Nothing {
                    self.report.failures.push(format!(
                        "the first write came {:.2} s after the end of {fault}, and may take {} s",
                        slowest.max(standing.unwrap_or_default()).as_secs_f64(),
                        bound.as_secs_f64()
                    ));
                }
                self.healing = None;
                self.recent_faults = RecentFaults::default();
                let row = self.report.first_writes.entry(fault.name()).or_default();
                row.bound_ms = bound.as_secs_f64() * 1e3;
                row.came(slowest, standing);
                self.note(format!("first writes after {fault}: {:.2} s", slowest.as_secs_f64()));
            }
        }
    }

    /// Abandons the recovery measurement because the next fault begins. Writes that are still
    /// pending are not checked.
    fn leave_healing(&mut self) {
        self.poll_healing();
        let Some((healing, reported)) = self.healing.take() else { return };
        if reported == Reported::Nothing {
            let row = self.report.first_writes.entry(healing.fault.name()).or_default();
            row.bound_ms = healing.bound.as_secs_f64() * 1e3;
            row.cut_short += 1;
        }
    }
}

/// Waits until the cluster has cleaned up after all vanished clients.
///
/// # Errors
/// [`ChaosError::Interrupted`] if the run is interrupted during the wait.
pub(super) fn await_vanished(
    injector: &mut Injector<'_>,
    shared: &Shared<'_>,
    report: &mut RunReport,
) -> Result<(), ChaosError> {
    while injector.awaits_vanished() {
        if shared.interrupted.load(Ordering::Relaxed) {
            return Err(ChaosError::Interrupted);
        }
        report.failures.extend(injector.poll_vanished());
        sleep(POLL_INTERVAL);
    }
    let (vanished, missing) = injector.vanished();
    report.vanished = vanished;
    report.failures.extend(missing);
    Ok(())
}
