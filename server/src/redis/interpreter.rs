//! Runs a job of steps and scripts on a Lua thread.

use super::Port;
use super::workers::Worker;
use bytes::Bytes;
use keyspace::job::{Effects, Job};
use lua::{Outcome, Sandbox, Script};
use resp::script::{self, Call, Fetch, Interpreter, Purpose, ScriptHost};
use resp::{Protocol, Reply};
use std::cell::Cell;
use std::time::{Duration, Instant};
use wire::auth::PrincipalId;

/// A Lua thread, for the time of one job.
struct JobInterpreter<'a, 'w> {
    port: &'a Port,
    worker: &'a mut Worker<'w>,
    principal: PrincipalId,
    /// The scripts that the job has brought or used. The node's cache may drop them at any time.
    scripts: Vec<Script>,
    began: Instant,
    /// The time that the job has spent waiting for keys or memory.
    waited: &'a Cell<Duration>,
}

/// The commands of one script.
struct Commands<'a, 'h, 'f> {
    host: &'a mut ScriptHost<'h, 'f>,
    waited: &'a Cell<Duration>,
    /// The part of `waited` that the sandbox knows.
    reported: Duration,
}

/// Runs a job, and returns the effects of each request. Returns `None` if `fetch` has cancelled it.
pub fn run(
    port: &Port,
    worker: &mut Worker<'_>,
    job: Job,
    purpose: Purpose,
    fetch: &mut Fetch<'_>,
) -> Option<Vec<Effects>> {
    let waited = &Cell::new(Duration::ZERO);
    let mut timed_fetch = |name: &[u8]| {
        let asked_at = Instant::now();
        let copy = fetch(name);
        waited.update(|it| it + asked_at.elapsed());
        copy
    };

    let mut interpreter = JobInterpreter {
        port,
        worker,
        principal: job.principal,
        scripts: Vec::new(),
        began: Instant::now(),
        waited,
    };
    script::run(job, purpose, &mut interpreter, &mut timed_fetch)
}

impl JobInterpreter<'_, '_> {
    fn find(&mut self, call: &Call<'_>) -> Option<Script> {
        if let Some(script) = self.scripts.iter().find(|it| it.digest() == call.digest) {
            return Some(script.clone());
        }

        let script = self.port.scripts.cached(call.digest)?;
        self.scripts.push(script.clone());
        Some(script)
    }
}

impl Interpreter for JobInterpreter<'_, '_> {
    fn learn(&mut self, source: &[u8]) {
        if self.scripts.iter().all(|script| script.source() != source) {
            self.scripts.push(self.port.scripts.remember(source));
        }
    }

    fn run(
        &mut self,
        call: &Call<'_>,
        host: &mut ScriptHost<'_, '_>,
    ) -> Option<Result<Reply, Reply>> {
        let script = self.find(call)?;
        host.is_read_only |= script.is_read_only();

        let waited = self.waited;
        let waited_before = waited.get();
        let mut has_finished = false;
        let run = |sandbox: &mut Sandbox| {
            // The time of an earlier run, with less memory, is reported as a whole.
            waited.set(waited_before);
            host.restart();

            let commands = &mut Commands { host, waited, reported: waited_before };
            let outcome = sandbox.run(&script, &call.keys, &call.args, Protocol::Resp3, commands);
            has_finished = matches!(outcome, Outcome::Finished(_));
            let (Outcome::Finished(reply) | Outcome::Aborted(reply)) = outcome;
            reply
        };

        let (reply, lost) = self.worker.run(run);
        waited.update(|it| it + lost);
        Some(if has_finished { Ok(reply) } else { Err(reply) })
    }

    fn elapsed(&self) -> Duration {
        self.began.elapsed().saturating_sub(self.waited.get())
    }

    fn unix_us(&self) -> i64 {
        super::unix_us()
    }

    fn on_denied(&mut self, denial: &str) {
        self.port.site.guard.on_script_refused(self.principal, denial);
    }
}

impl lua::Host for Commands<'_, '_, '_> {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        self.host.call(command)
    }

    fn take_wait(&mut self) -> Duration {
        let waited = self.waited.get();
        waited - std::mem::replace(&mut self.reported, waited)
    }
}
