//! Tests fencing tokens with a file that several lock-holding processes ([`holder`](super::holder))
//! write to.
//!
//! # How it works
//!
//! 1. A holder sends each write to the harness, with the fencing token of its lock. The harness
//!    owns the file, and refuses a token lower than the highest that it has seen for that lock.
//! 2. Each holder in turn is paused (SIGSTOP) for longer than its session TTL. Other holders get
//!    its locks and write.
//! 3. The paused holder resumes and writes with its stale token, so the write is refused. Only then
//!    does the holder check its lock guard, which must report the lock as lost.
//!
//! So every run has writes with stale tokens, whatever node faults are injected at the same time.

use super::ChaosError;
use super::holder::{CYCLES, HOLD, NAMES};
use super::schedule::SESSION_TTL_MS;
use crate::checks::{Belief, FenceCheck, Violation, Violations, Writer, Written};
use crate::cluster::Servers;
use crate::cluster::launch::sibling_program;
use rustix::process::{Pid, Signal, kill_process};
use serde::Serialize;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

/// The number of holder processes.
const HOLDERS: u32 = 3;
/// The time for which a lock holder is paused. It covers the expiry of the holder's session, at
/// most 1.5 TTLs, plus time for the other holders to write.
const STOPPED: Duration = Duration::from_millis(SESSION_TTL_MS as u64 * 3 / 2 + 1_500);
/// The interval between consecutive pauses of lock holders.
const PAUSE_INTERVAL: Duration = Duration::from_secs(4);
/// The interval for polling the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The results of the workload that holds locks and makes fenced writes.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FencedReport {
    /// The number of grants under which at least one write was made.
    pub grants: u64,
    /// The number of accepted writes.
    pub writes: u64,
    /// The number of writes that were refused for a stale fencing token.
    pub late: u64,
    /// The number of times that a holder was paused for longer than its session TTL.
    pub stops: u64,
    /// The results of the deadlocking transactions, for each pair of locks.
    pub circles: Vec<CycleReport>,
    /// The number of guarantee violations detected in the lock workload.
    pub violations_total: u64,
    /// Descriptions of the first violations that were found.
    pub violations: Vec<String>,
}

/// The outcomes of transactions that take two locks in opposite orders.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CycleReport {
    /// The names of the two locks.
    pub names: [&'static str; 2],
    /// The number of transactions that were refused as deadlock victims.
    pub broken: u64,
    /// The number of transactions that got both locks.
    pub both: u64,
    /// The number of transactions whose wait timed out.
    pub timeouts: u64,
}

impl FencedReport {
    /// Formats a summary of the report for the terminal.
    pub fn lines(&self) -> String {
        let mut text = format!(
            "a file under locks: {} writes under {} grants; a holder was stopped {} times, {} writes came too late and were \
             refused",
            self.writes, self.grants, self.stops, self.late
        );
        for CycleReport { names: [one, other], broken, both, timeouts } in &self.circles {
            text += &format!(
                "\ncircles over {one} and {other}: {broken} broken; {both} transactions got both, {timeouts} waits ran out"
            );
        }
        for violation in &self.violations {
            text += &format!("\nVIOLATION {violation}");
        }
        text
    }

    /// Describes each expected event that never happened.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if self.grants == 0 {
            missing.push("no holder of a lock wrote to what it protects".into());
        }
        let stayed = self.circles.iter().filter(|it| it.broken == 0);
        missing
            .extend(stayed.map(|it| format!("no cycle over {} was broken", it.names.join(", "))));
        missing
    }
}

/// The file that lock holders write with their fencing tokens, the checker of those writes, and the
/// results so far.
struct Fenced {
    file: BufWriter<File>,
    since: Instant,
    check: FenceCheck,
    violations: Violations,
    cycles: Vec<CycleReport>,
}

impl Fenced {
    fn new(file: File) -> Fenced {
        let cycle = |names: &[&'static str; 2]| CycleReport { names: *names, ..Default::default() };
        Fenced {
            file: BufWriter::new(file),
            since: Instant::now(),
            check: FenceCheck::new(NAMES),
            violations: Violations::default(),
            cycles: CYCLES.iter().map(cycle).collect(),
        }
    }

    /// Handles a request from a holder. Returns the reply, or `None` if the request is malformed.
    fn on_line(&mut self, holder: u32, line: &str) -> Option<&'static str> {
        let mut words = line.split(' ');
        let what = words.next()?;
        let number: u64 = words.next()?.parse().ok()?;
        if what == "cycle" {
            let cycle = self.cycles.get_mut(number as usize)?;
            match words.next()? {
                "both" => cycle.both += 1,
                "deadlock" => cycle.broken += 1,
                "timeout" => cycle.timeouts += 1,
                _ => return None,
            }
            return Some("noted");
        }
        let (name, fence) = (u32::try_from(number).ok()?, words.next()?.parse().ok()?);
        let verdict = match what {
            "write" => {
                let grant = words.next()?.parse().ok()?;
                match self.check.write(name, fence, Writer { holder, grant }) {
                    Ok(Written::Taken) => {
                        let at_s = self.since.elapsed().as_secs_f64();
                        // Ignore write errors, because the file is only for debugging. The verdict
                        // comes from the checker.
                        let _ = writeln!(self.file, "{at_s:.3} {name} {fence} {holder} {grant}");
                        return Some("taken");
                    }
                    Ok(Written::Late) => return Some("late"),
                    Err(violation) => Err(violation),
                }
            }
            "lost" => self.check.check_late_writer(name, fence, Belief::Lost),
            "held" => self.check.check_late_writer(name, fence, Belief::Held),
            _ => return None,
        };
        self.violations.take(verdict);
        Some("noted")
    }
}

/// The processes that hold locks. Dropping this value kills them.
pub struct Holders {
    children: Vec<Child>,
    fenced: Arc<Mutex<Fenced>>,
    pauses: Arc<Pauses>,
    /// The thread that pauses each holder in turn with SIGSTOP.
    stopper: Option<JoinHandle<()>>,
}

/// The state shared with the thread that pauses holders.
#[derive(Default)]
struct Pauses {
    /// Set to stop the thread.
    over: AtomicBool,
    /// The number of pauses so far.
    stops: AtomicU64,
}

impl Holders {
    /// Starts the processes that hold locks. Their writes go to a file in `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`] if `tercet-bench` is not found or the processes cannot be started.
    pub fn start(servers: &Servers, dir: &Path) -> Result<Holders, ChaosError> {
        let failed =
            |why| ChaosError::Tool { what: "starting processes that hold locks".into(), why };
        let program = sibling_program("tercet-bench")
            .ok_or_else(|| failed(io::Error::other("no tercet-bench beside this program")))?;
        let file = File::create(dir.join("fenced.log")).map_err(failed)?;
        let fenced = Arc::new(Mutex::new(Fenced::new(file)));
        // Create `holders` before starting the processes. If an error below returns early, dropping
        // `holders` kills those that have already started.
        let mut holders =
            Holders { children: Vec::new(), fenced, pauses: Arc::default(), stopper: None };
        for holder in 0..HOLDERS {
            let mut command = Command::new(&program);
            command.args([HOLD, &std::process::id().to_string(), &holder.to_string()]);
            command.env(Servers::VARIABLE, servers.connection_string());
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = command.spawn().map_err(failed)?;
            let requests = BufReader::new(child.stdout.take().expect("it was piped"));
            let mut answers = child.stdin.take().expect("it was piped");
            holders.children.push(child);
            let fenced = Arc::clone(&holders.fenced);
            let serve = move || {
                for line in requests.lines().map_while(Result::ok) {
                    let answer = lock(&fenced).on_line(holder, &line);
                    let answer = answer.expect("holders say what they are to say");
                    if writeln!(answers, "{answer}").is_err() {
                        break;
                    }
                }
            };
            std::thread::Builder::new().name("fenced".into()).spawn(serve).map_err(failed)?;
        }
        let pids = holders.children.iter().map(Pid::from_child).collect();
        let pauses = Arc::clone(&holders.pauses);
        holders.stopper = Some(std::thread::spawn(move || stop_in_turn(pids, &pauses)));
        Ok(holders)
    }

    /// Returns the final results, and kills the holders. One that has already ended is a violation.
    pub fn finish(mut self) -> FencedReport {
        for (holder, child) in self.children.iter_mut().enumerate() {
            if let Ok(Some(status)) = child.try_wait() {
                let what = format!("holder {holder} ended during the run, with {status}");
                lock(&self.fenced).violations.take(Err(Violation { rule: "holder-exited", what }));
            }
        }
        self.seen()
    }

    /// Returns the results so far.
    pub fn seen(&self) -> FencedReport {
        let fenced = lock(&self.fenced);
        let Fenced { check, violations, cycles, .. } = &*fenced;
        FencedReport {
            grants: check.grants(),
            writes: check.writes(),
            late: check.late(),
            stops: self.pauses.stops.load(Ordering::Relaxed),
            circles: cycles.clone(),
            violations_total: violations.total,
            violations: violations.first.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Drop for Holders {
    fn drop(&mut self) {
        self.pauses.over.store(true, Ordering::Relaxed);
        if let Some(stopper) = self.stopper.take() {
            // Ignore a panic of the thread, which has already printed it.
            let _ = stopper.join();
        }
        for child in &mut self.children {
            // Ignore errors, because the process may already have exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn lock(fenced: &Mutex<Fenced>) -> MutexGuard<'_, Fenced> {
    fenced.lock().expect("whoever looks does not panic")
}

/// Pauses each process in turn, until the run ends.
fn stop_in_turn(pids: Vec<Pid>, pauses: &Pauses) {
    let is_over = || pauses.over.load(Ordering::Relaxed);
    let wait = |length: Duration| {
        let until = Instant::now() + length;
        while Instant::now() < until && !is_over() {
            sleep(POLL_INTERVAL);
        }
    };
    for pid in pids.into_iter().cycle() {
        wait(PAUSE_INTERVAL);
        // Stop pausing holders if the signal fails, which happens only if the process no longer
        // exists.
        if is_over() || kill_process(pid, Signal::STOP).is_err() {
            return;
        }
        pauses.stops.fetch_add(1, Ordering::Relaxed);
        wait(STOPPED);
        let _ = kill_process(pid, Signal::CONT);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fenced() -> Fenced {
        Fenced::new(File::create("/dev/null").expect("it is there"))
    }

    #[test]
    fn a_late_writer_is_refused_and_must_know_that_it_lost_the_lock() {
        let mut fenced = fenced();
        for (holder, line, answer) in [
            (0, "write 1 5 1", "taken"),
            (1, "write 1 8 1", "taken"),
            (0, "write 1 5 1", "late"),
            (0, "lost 1 5", "noted"),
        ] {
            assert_eq!(fenced.on_line(holder, line), Some(answer), "{line}");
        }
        assert_eq!(fenced.violations.total, 0);
        assert_eq!(fenced.on_line(0, "held 1 5"), Some("noted"));
        assert_eq!(fenced.on_line(0, "write 1 8 2"), Some("noted"));
        let rules: Vec<_> = fenced.violations.first.iter().map(|it| it.rule).collect();
        assert_eq!(rules, ["late-holder", "fence-twice"]);
    }

    #[test]
    fn deadlocks_are_counted_by_outcome_and_each_pair_needs_a_victim() {
        let mut fenced = fenced();
        let missing = |fenced: &Fenced| {
            let cycles = fenced.cycles.clone();
            FencedReport { grants: 1, circles: cycles, ..FencedReport::default() }.missing().len()
        };
        assert_eq!(missing(&fenced), CYCLES.len());
        for row in 0..CYCLES.len() {
            for outcome in ["both", "timeout", "deadlock"] {
                assert_eq!(fenced.on_line(0, &format!("cycle {row} {outcome}")), Some("noted"));
            }
        }
        assert_eq!(missing(&fenced), 0);
        assert_eq!(fenced.on_line(0, "cycle 0 square"), None);
    }
}
