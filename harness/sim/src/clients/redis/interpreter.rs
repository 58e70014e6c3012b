//! Lua for the simulator: the product's sandbox, on a simulated clock.

use bytes::Bytes;
use keyspace::job::{self, Effects, Job};
use lua::{Limits, Outcome, Sandbox, Script};
use resp::script::{self, Call, Purpose, ScriptHost};
use resp::{Protocol, Reply};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

thread_local! {
    /// A run leaves no state in the sandbox, so all runs of a thread share one.
    static SANDBOX: RefCell<Sandbox> = {
        let limits = Limits { time: Duration::from_hours(1), ..Limits::default() };
        RefCell::new(Sandbox::new(limits).expect("Lua's libraries load"))
    };
}

/// A job in progress. It has no thread, so it starts again whenever it has got another key.
pub(crate) struct Execution {
    job: Job,
    purpose: Purpose,
    /// The simulated time that each of its scripts takes.
    script_time: Duration,
    supplied: BTreeMap<Box<[u8]>, job::Copy>,
    asked: Box<[u8]>,
}

/// The state of an execution.
pub(crate) enum Progress {
    Asks(Box<[u8]>),
    Ended(Vec<Effects>),
}

struct Interpreter<'a> {
    known: &'a mut Vec<Script>,
    script_time: Duration,
    elapsed: Duration,
}

struct Commands<'a, 'h, 'f>(&'a mut ScriptHost<'h, 'f>);

impl Execution {
    pub fn new(job: Job, purpose: Purpose, script_time: Duration) -> Execution {
        Execution { job, purpose, script_time, supplied: BTreeMap::new(), asked: Box::default() }
    }

    /// Runs the job until it ends or lacks a key. `known` has the scripts of its node.
    pub fn run(&mut self, known: &mut Vec<Script>) -> Progress {
        let Execution { job, purpose, script_time, supplied, asked } = self;
        let mut fetch = |name: &[u8]| {
            let copy = supplied.get(name).cloned();
            if copy.is_none() {
                *asked = name.into();
            }
            copy
        };

        let interpreter =
            &mut Interpreter { known, script_time: *script_time, elapsed: Duration::ZERO };
        match script::run(job.clone(), *purpose, interpreter, &mut fetch) {
            Some(effects) => Progress::Ended(effects),
            None => Progress::Asks(self.asked.clone()),
        }
    }

    /// Adds the key that the job has asked for.
    pub fn supply(&mut self, copy: job::Copy) {
        self.supplied.insert(self.asked.clone(), copy);
    }
}

impl script::Interpreter for Interpreter<'_> {
    fn learn(&mut self, source: &[u8]) {
        if self.known.iter().all(|script| script.source() != source) {
            self.known.push(Script::new(Bytes::copy_from_slice(source)));
        }
    }

    fn run(
        &mut self,
        call: &Call<'_>,
        host: &mut ScriptHost<'_, '_>,
    ) -> Option<Result<Reply, Reply>> {
        let script = self.known.iter().find(|script| script.digest() == call.digest)?;
        self.elapsed += self.script_time;

        let run = |sandbox: &mut Sandbox| {
            sandbox.run(script, &call.keys, &call.args, Protocol::Resp3, &mut Commands(host))
        };
        Some(match SANDBOX.with_borrow_mut(run) {
            Outcome::Finished(reply) => Ok(reply),
            Outcome::Aborted(reply) => Err(reply),
        })
    }

    fn elapsed(&self) -> Duration {
        self.elapsed
    }

    fn unix_us(&self) -> i64 {
        0
    }

    fn on_denied(&mut self, _: &str) {}
}

impl lua::Host for Commands<'_, '_, '_> {
    fn call(&mut self, command: &[Bytes]) -> Reply {
        self.0.call(command)
    }
}
