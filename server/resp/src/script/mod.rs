//! Runs groups of steps away from their shard, on an [overlay] of their keys, and turns
//! them into effects that the shard can check and apply.
//!
//! That is how a leader's scripts run ([`keyspace::job`]), and how [`staged`](crate::staged) runs a
//! group that a shard cannot take in one entry. For each group that runs, the effects have a group
//! with these steps:
//!
//! 1. An `Answer` with the group's results.
//! 2. An `Expect` for each key that it read, unless an earlier group of the request has covered it.
//! 3. Its `Watch` steps for absent keys, whose history only the shard knows.
//! 4. Its steps that changed a collection or published a message.
//! 5. A `Store` or `Remove` for each other change of a key.

mod host;
mod overlay;

pub use host::ScriptHost;

use crate::plan::decoded;
use crate::{Context, Plan, Protocol, Reply, errors};
use bytes::Bytes;
use keyspace::job::{Copy, Effects, Job, Request};
use keyspace::{Budget, Halt};
use overlay::{Overlay, Refusal};
use std::time::Duration;
use wire::auth::Rights;
use wire::cache::steps::results::{ROW_BYTES, Row, Status, Value};
use wire::cache::steps::{self, Action, DIGEST_BYTES, Key, Script, Step};
use wire::limits::{APPLY_BYTES_MAX, STEPS_MAX};

/// The maximum size of the values that a group reads, of those that it writes, and of its results,
/// in bytes.
pub const GROUP_BYTES_MAX: usize = 64 << 20;
/// The same for a group that a leader runs. A larger one is staged, which reserves its memory.
const ENTRY_GROUP_BYTES_MAX: usize = 4 << 20;
/// The time after which a job starts no further group, so that the finished ones are answered.
const JOB_TIME: Duration = Duration::from_millis(50);
/// The size of the values that a job has loaded after which it starts no further group, in bytes.
const JOB_BYTES: usize = 8 << 20;
/// The time after which a group fails, if it has another script or has copied very much.
const GROUP_TIME_MAX: Duration = Duration::from_secs(1);
/// The effort that one of a job's commands may take. Its shard allows less to repeat a write.
const COMMAND_EFFORT_MAX: usize = 40_000_000;

/// Returns the state of a key that a job lacks, or `None` if the job is cancelled.
pub type Fetch<'a> = dyn FnMut(&[u8]) -> Option<Copy> + 'a;

/// The means to run Lua, and a clock.
pub trait Interpreter {
    /// Makes a script known by its digest.
    fn learn(&mut self, source: &[u8]);

    /// Runs a script. Returns `None` if it is unknown, and an error if it exceeded a limit, which
    /// discards its writes.
    fn run(
        &mut self,
        call: &Call<'_>,
        host: &mut ScriptHost<'_, '_>,
    ) -> Option<Result<Reply, Reply>>;

    /// The time for which the job's scripts have run.
    fn elapsed(&self) -> Duration;

    /// The Unix time, in microseconds.
    fn unix_us(&self) -> i64;

    /// Records that a script's command lacked a permission.
    fn on_denied(&mut self, denial: &str);
}

/// A call of a script.
pub struct Call<'a> {
    /// The digest of the script's source.
    pub digest: &'a [u8; DIGEST_BYTES],
    /// The elements of `KEYS`.
    pub keys: Vec<Bytes>,
    /// The elements of `ARGV`.
    pub args: Vec<Bytes>,
}

/// The use of a job's effects.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// Each request's effects become one log entry. A group that exceeds that is declined.
    Entry,
    /// The effects are staged. They may be large, and have the whole value of each written key.
    Staging,
}

/// The state of a running job.
struct Runner<'j, 'f> {
    purpose: Purpose,
    rights: &'j Rights,
    interpreter: &'j mut dyn Interpreter,
    overlay: Overlay<'f>,
    /// The steps of a script's latest command.
    plan: Plan,
    has_run: bool,
}

/// The reason why a group has no effects.
enum Stop {
    /// It gets this status.
    With(Status),
    /// It gets this error.
    Failed(Reply),
    /// Its script is unknown, so that its sender must bring the source.
    Unknown,
    Cancelled,
}

/// Runs a job, and returns the effects of each request. Returns `None` if it was cancelled.
pub fn run(
    job: Job,
    purpose: Purpose,
    interpreter: &mut dyn Interpreter,
    fetch: &mut Fetch<'_>,
) -> Option<Vec<Effects>> {
    let Job { rights, now, mark, keys, requests, .. } = job;
    let mut overlay = Overlay::new(now, mark, keys, fetch);
    if purpose == Purpose::Entry {
        overlay.group_bytes_max = ENTRY_GROUP_BYTES_MAX;
        overlay.is_at_leader = true;
    }

    let plan = Plan::default();
    let mut runner =
        Runner { purpose, rights: &rights, interpreter, overlay, plan, has_run: false };
    requests.into_iter().map(|request| runner.run_request(&request)).collect()
}

impl Runner<'_, '_> {
    fn run_request(&mut self, request: &Request) -> Option<Effects> {
        self.overlay.begin_request(request.session, request.sequence);
        for source in steps::values(&request.sources).map_while(Result::ok) {
            self.interpreter.learn(source);
        }

        let mut effects = Effects::default();
        let mut step_count = 0;
        let steps = Vec::from_iter(decoded(&request.steps));
        for group in steps.chunk_by(|_, next| next.joins) {
            let is_spent =
                self.interpreter.elapsed() >= JOB_TIME || self.overlay.loaded_bytes() >= JOB_BYTES;
            if self.has_run && is_spent {
                break;
            }

            let continues = self.add_group(group, &mut effects, &mut step_count)?;
            if !continues {
                break;
            }
        }
        Some(effects)
    }

    /// Runs a group, and appends its effects. Returns true if the next group may run too.
    fn add_group(
        &mut self,
        group: &[Step<'_>],
        effects: &mut Effects,
        step_count: &mut usize,
    ) -> Option<bool> {
        let out = &mut effects.steps;
        let start = out.len();
        let row = begin_answer(group, out);

        let status = match self.run_group(group, out) {
            Ok(()) => Status::Done,
            Err(stop) => {
                self.overlay.discard_writes();
                out.truncate(row + ROW_BYTES);
                match stop {
                    Stop::With(status) => status,
                    Stop::Failed(error) => {
                        out.extend_from_slice(error.error_text().unwrap_or_default());
                        Status::Failed
                    }
                    Stop::Unknown => {
                        self.overlay.discard_reads();
                        out.truncate(start);
                        return Some(false);
                    }
                    Stop::Cancelled => return None,
                }
            }
        };
        self.has_run = true;
        Row::complete(&mut out[row..], status);

        let watches = group.iter().filter(|it| {
            status == Status::Done && matches!(it.action, Action::Watch { existed: false, .. })
        });
        *step_count += 1 + self.overlay.write_checks(out) + watches.clone().count();
        watches.for_each(|it| Step::joined(it.key, it.action).write(out));
        *step_count += self.overlay.write_changes(self.purpose == Purpose::Staging, out);

        let fits = out.len() <= APPLY_BYTES_MAX && *step_count <= STEPS_MAX;
        if self.purpose == Purpose::Staging || (fits && status != Status::Declined) {
            effects.needs_log |= self.overlay.end_group();
            return Some(true);
        }

        // A group that is not the first may fit into the next request.
        self.overlay.discard_writes();
        self.overlay.discard_reads();
        out.truncate(start);
        if start == 0 {
            let row = begin_answer(group, out);
            Row::complete(&mut out[row..], Status::Declined);
        }
        Some(false)
    }

    /// Runs a group's steps and scripts on the overlay, and appends their results.
    fn run_group(&mut self, group: &[Step<'_>], results: &mut Vec<u8>) -> Result<(), Stop> {
        let began = self.interpreter.elapsed();
        let results_bytes = match self.purpose {
            Purpose::Entry => APPLY_BYTES_MAX,
            Purpose::Staging => results.len() + GROUP_BYTES_MAX,
        };

        for part in group.split_inclusive(|step| matches!(step.action, Action::Script(_))) {
            if self.interpreter.elapsed() >= began + GROUP_TIME_MAX {
                return Err(Stop::Failed(errors::TRANSACTION_TOO_SLOW));
            }

            // The part has plain steps, and then the keys and the call of one script.
            let is_plain =
                |step: &&Step<'_>| !matches!(step.action, Action::Declare | Action::Script(_));
            let (plain, call) = part.split_at(part.iter().take_while(is_plain).count());
            self.run_plain(plain, began, results_bytes, results)?;

            if let [declared @ .., Step { action: Action::Script(script), key, .. }] = call {
                self.run_script(script, key.name, declared, results)?;
            }
            if results.len() > results_bytes {
                return Err(self.stop_for(Halt::Exceeded));
            }
        }
        Ok(())
    }

    /// Runs steps without scripts, in a group that `began` at that time. It checks the limits after
    /// each command, because a short one can build or copy a large value.
    fn run_plain(
        &mut self,
        steps: &[Step<'_>],
        began: Duration,
        results_bytes: usize,
        results: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let work_bytes = self.overlay.group_bytes_max;
        let mut copied_bytes = 0;
        for command in steps.chunk_by(|_, next| next.is_conditional) {
            let mut budget = Budget { results_bytes, work_bytes, effort: COMMAND_EFFORT_MAX };
            self.overlay.run(command, &mut budget, results).map_err(|halt| self.stop_for(halt))?;

            // A unit of effort takes as long as copying about 16 bytes.
            copied_bytes +=
                work_bytes - budget.work_bytes + 16 * (COMMAND_EFFORT_MAX - budget.effort);
            let has_copied_much = copied_bytes > GROUP_BYTES_MAX;
            if has_copied_much && self.interpreter.elapsed() >= began + GROUP_TIME_MAX {
                return Err(Stop::Failed(errors::TRANSACTION_TOO_SLOW));
            }
        }
        Ok(())
    }

    fn run_script(
        &mut self,
        script: &Script<'_>,
        home: &[u8],
        declared: &[Step<'_>],
        results: &mut Vec<u8>,
    ) -> Result<(), Stop> {
        let Script { digest, database, layout, .. } = *script;
        let context = Context { database, layout, now_us: self.interpreter.unix_us() };
        let keys = declared.iter().map(|it| crate::key::original(context.prefix(), it.key));
        let args = steps::values(script.args).map_while(Result::ok);
        let call = Call {
            digest,
            keys: keys.map(Bytes::copy_from_slice).collect(),
            args: args.map(Bytes::copy_from_slice).collect(),
        };

        let Runner { overlay, plan, rights, .. } = self;
        let mut host = ScriptHost::new(overlay, plan, rights, context, script, home, declared);
        let ran = self.interpreter.run(&call, &mut host);
        if matches!(ran, Some(Err(_))) {
            host.restart();
        }
        if let Some(denial) = &host.denial {
            self.interpreter.on_denied(denial);
        }
        if let Some(refusal) = host.refusal {
            return Err(self.stop_for(Halt::Unavailable(refusal)));
        }

        let (Ok(reply) | Err(reply)) = ran.ok_or(Stop::Unknown)?;
        let mut encoded = Vec::new();
        reply.encode(
            if script.wants_resp3 { Protocol::Resp3 } else { Protocol::Resp2 },
            &mut encoded,
        );
        Value::Bytes(&encoded).write(results);
        Ok(())
    }

    fn stop_for(&self, halt: Halt<Refusal>) -> Stop {
        match halt {
            Halt::Changed => Stop::With(Status::Changed),
            Halt::Exceeded | Halt::Unavailable(Refusal::ReadTooMuch | Refusal::WroteTooMuch)
                if self.purpose == Purpose::Entry =>
            {
                Stop::With(Status::Declined)
            }
            Halt::Exceeded | Halt::Unavailable(Refusal::ReadTooMuch) => {
                Stop::Failed(errors::REPLY_TOO_LARGE)
            }
            Halt::Unavailable(Refusal::WroteTooMuch) => Stop::Failed(errors::STAGED_TOO_LARGE),
            Halt::Unavailable(Refusal::NeedsShard) => Stop::Failed(errors::NEEDS_STEPS),
            Halt::Unavailable(Refusal::Cancelled) => Stop::Cancelled,
            // Only a raw client can send such steps with a script.
            Halt::Unsure | Halt::Stale | Halt::Unsupported => Stop::Failed(errors::SYNTAX),
        }
    }
}

/// Appends the `Answer` of a group, as yet without results. Returns the offset of its row.
fn begin_answer(group: &[Step<'_>], out: &mut Vec<u8>) -> usize {
    let answer = Step::joined(Key::named(group[0].key.name), Action::Answer(Status::Done, &[]));
    Step { joins: false, ..answer }.write(out);
    out.len() - ROW_BYTES
}
