//! What locks protect, and the processes that hold them ([`holder`](super::holder)).
//!
//! # How it works
//!
//! 1. Holders write to a file under a lock, with the fence of their grant. This process keeps the file. It refuses a fence
//!    that is lower than the highest that it has seen.
//! 2. In turn a holder is stopped (SIGSTOP) for longer than its session lives. Others get its locks and write.
//! 3. It goes on and writes, too late: it knows of nothing. The write is refused, and only then does the holder ask its
//!    guard, which must say that the lock is lost.
//!
//! So each run has late writers, whatever the other faults are. The nodes' faults go on meanwhile.

use super::ChaosError;
use super::holder::{CIRCLES, HOLD, NAMES};
use super::schedule::SESSION_TTL_MS;
use crate::checks::{FenceCheck, Says, Violations, Writer, Written};
use crate::cluster::Servers;
use crate::cluster::launch::beside_us;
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

/// Holders, each a process.
const HOLDERS: u32 = 3;
/// A holder is stopped for so long: a session ends at most half a time to live late, and others need time to write.
const STOPPED: Duration = Duration::from_millis(SESSION_TTL_MS as u64 * 3 / 2 + 1_500);
/// Between two such stops.
const GOING: Duration = Duration::from_secs(4);
/// Between two looks at whether all is over.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// What became of it.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FencedReport {
    /// Grants under which something was written.
    pub grants: u64,
    /// Writes that were taken.
    pub writes: u64,
    /// Writes that came too late and were refused: their holders knew that they had lost the lock.
    pub late: u64,
    /// How often a holder was stopped for longer than its session lives.
    pub stops: u64,
    /// Transactions that take two locks in opposite order, by the names.
    pub circles: Vec<CircleReport>,
    /// Broken promises.
    pub violations_total: u64,
    /// The first of them, in words.
    pub violations: Vec<String>,
}

/// What became of transactions that take two locks in opposite order.
#[derive(Clone, Debug, Default, Serialize)]
pub struct CircleReport {
    /// The locks.
    pub names: [&'static str; 2],
    /// How often one was refused, so that the other one could go on.
    pub broken: u64,
    /// How often one got both locks.
    pub both: u64,
    /// How often a wait ran out.
    pub timeouts: u64,
}

impl FencedReport {
    /// A few lines for people.
    pub fn lines(&self) -> String {
        let mut text = format!(
            "a file under locks: {} writes under {} grants; a holder was stopped {} times, {} writes came too late and were \
             refused",
            self.writes, self.grants, self.stops, self.late
        );
        for CircleReport { names: [one, other], broken, both, timeouts } in &self.circles {
            text += &format!(
                "\ncircles over {one} and {other}: {broken} broken; {both} transactions got both, {timeouts} waits ran out"
            );
        }
        for violation in &self.violations {
            text += &format!("\nVIOLATION {violation}");
        }
        text
    }

    /// What should have happened and did not, in words.
    pub fn missing(&self) -> Vec<String> {
        let mut missing = Vec::new();
        if self.grants == 0 {
            missing.push("no holder of a lock wrote to what it protects".into());
        }
        let stayed = self.circles.iter().filter(|it| it.broken == 0);
        missing
            .extend(stayed.map(|it| format!("no circle over {} was broken", it.names.join(", "))));
        missing
    }
}

/// The file, and what was seen of those who write to it.
struct Fenced {
    file: BufWriter<File>,
    since: Instant,
    check: FenceCheck,
    violations: Violations,
    circles: Vec<CircleReport>,
}

impl Fenced {
    fn new(file: File) -> Fenced {
        let circle =
            |names: &[&'static str; 2]| CircleReport { names: *names, ..Default::default() };
        Fenced {
            file: BufWriter::new(file),
            since: Instant::now(),
            check: FenceCheck::new(NAMES),
            violations: Violations::default(),
            circles: CIRCLES.iter().map(circle).collect(),
        }
    }

    /// A holder said something. Gives the answer; none = nobody says such a thing.
    fn on_line(&mut self, holder: u32, line: &str) -> Option<&'static str> {
        let mut words = line.split(' ');
        let what = words.next()?;
        let number: u64 = words.next()?.parse().ok()?;
        if what == "circle" {
            let circle = self.circles.get_mut(number as usize)?;
            match words.next()? {
                "both" => circle.both += 1,
                "deadlock" => circle.broken += 1,
                "timeout" => circle.timeouts += 1,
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
                        // The file is for people: what counts is what the check knows.
                        let _ = writeln!(self.file, "{at_s:.3} {name} {fence} {holder} {grant}");
                        return Some("taken");
                    }
                    Ok(Written::Late) => return Some("late"),
                    Err(violation) => Err(violation),
                }
            }
            "lost" => self.check.explains(name, fence, Says::Lost),
            "held" => self.check.explains(name, fence, Says::Held),
            _ => return None,
        };
        self.violations.take(verdict);
        Some("noted")
    }
}

/// The processes that hold locks. Dropping it ends them.
pub struct Holders {
    children: Vec<Child>,
    fenced: Arc<Mutex<Fenced>>,
    turns: Arc<Turns>,
    /// Stops holders in turn.
    stopper: Option<JoinHandle<()>>,
}

/// What is known of stopping them in turn.
#[derive(Default)]
struct Turns {
    /// Nobody is to be stopped any more.
    over: AtomicBool,
    /// How often one was stopped.
    stops: AtomicU64,
}

impl Holders {
    /// Starts them. What they write goes to a file in `dir`.
    ///
    /// # Errors
    /// [`ChaosError::Tool`].
    pub fn start(servers: &Servers, dir: &Path) -> Result<Holders, ChaosError> {
        let failed =
            |why| ChaosError::Tool { what: "starting processes that hold locks".into(), why };
        let program = beside_us("tercet-bench")
            .ok_or_else(|| failed(io::Error::other("no tercet-bench beside this program")))?;
        let file = File::create(dir.join("fenced.log")).map_err(failed)?;
        let fenced = Arc::new(Mutex::new(Fenced::new(file)));
        // From here on dropping it ends those that run.
        let mut holders =
            Holders { children: Vec::new(), fenced, turns: Arc::default(), stopper: None };
        for holder in 0..HOLDERS {
            let mut command = Command::new(&program);
            command.args([HOLD, &std::process::id().to_string(), &holder.to_string()]);
            command.env(Servers::VARIABLE, servers.connection_string());
            command.stdin(Stdio::piped()).stdout(Stdio::piped());
            let mut child = command.spawn().map_err(failed)?;
            let said = BufReader::new(child.stdout.take().expect("it was piped"));
            let mut answers = child.stdin.take().expect("it was piped");
            holders.children.push(child);
            let fenced = Arc::clone(&holders.fenced);
            let serve = move || {
                for line in said.lines().map_while(Result::ok) {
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
        let turns = Arc::clone(&holders.turns);
        holders.stopper = Some(std::thread::spawn(move || stop_in_turn(pids, &turns)));
        Ok(holders)
    }

    /// What was seen so far.
    pub fn seen(&self) -> FencedReport {
        let fenced = lock(&self.fenced);
        let Fenced { check, violations, circles, .. } = &*fenced;
        FencedReport {
            grants: check.grants(),
            writes: check.writes(),
            late: check.late(),
            stops: self.turns.stops.load(Ordering::Relaxed),
            circles: circles.clone(),
            violations_total: violations.total,
            violations: violations.first.iter().map(ToString::to_string).collect(),
        }
    }
}

impl Drop for Holders {
    fn drop(&mut self) {
        self.turns.over.store(true, Ordering::Relaxed);
        if let Some(stopper) = self.stopper.take() {
            // A panic there was printed there.
            let _ = stopper.join();
        }
        for child in &mut self.children {
            // One that ended by itself has nothing to hear.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

fn lock(fenced: &Mutex<Fenced>) -> MutexGuard<'_, Fenced> {
    fenced.lock().expect("whoever looks does not panic")
}

/// Stops one process after the other for a while, until all is over.
fn stop_in_turn(pids: Vec<Pid>, turns: &Turns) {
    let is_over = || turns.over.load(Ordering::Relaxed);
    let wait = |length: Duration| {
        let until = Instant::now() + length;
        while Instant::now() < until && !is_over() {
            sleep(LOOK_EVERY);
        }
    };
    for pid in pids.into_iter().cycle() {
        wait(GOING);
        // A process that is gone ended by itself, which whoever reads its pipe knows.
        if is_over() || kill_process(pid, Signal::STOP).is_err() {
            return;
        }
        turns.stops.fetch_add(1, Ordering::Relaxed);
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
    fn late_writers_are_refused_and_those_who_think_that_they_hold_the_lock_are_told() {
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
    fn circles_are_counted_by_what_became_of_them_and_one_that_stays_is_missed() {
        let mut fenced = fenced();
        let missing = |fenced: &Fenced| {
            let circles = fenced.circles.clone();
            FencedReport { grants: 1, circles, ..FencedReport::default() }.missing().len()
        };
        assert_eq!(missing(&fenced), CIRCLES.len());
        for row in 0..CIRCLES.len() {
            for outcome in ["both", "timeout", "deadlock"] {
                assert_eq!(fenced.on_line(0, &format!("circle {row} {outcome}")), Some("noted"));
            }
        }
        assert_eq!(missing(&fenced), 0);
        assert_eq!(fenced.on_line(0, "circle 0 square"), None);
    }
}
