//! Redis clients that write registers with `SET` and counters with `INCR`. Each key is written by
//! only one client.

use super::worker::{FINISH_MAX, Failure, Phase, Worker};
use crate::checks::{CounterCheck, RegisterCheck, Violation};
use crate::cluster::resp::Reply;
use std::time::Instant;

/// The number of registers per client, which is enough to cover most shards.
const REGISTERS: usize = 16;

/// Writes registers, reading each one first so that an overwrite cannot hide the loss of an earlier
/// write.
pub fn write_registers(mut worker: Worker) {
    let id = worker.id;
    let key = |index| format!("chaos-register-{id}-{index}");
    let mut checks: [RegisterCheck; REGISTERS] = Default::default();
    let mut value = 0;
    while worker.is(Phase::Running) {
        worker.pause();
        let index = worker.random.below(REGISTERS as u64) as usize;
        let (key, check) = (key(index), &mut checks[index]);
        if !read(&mut worker, &key, |value| check.read(value)) {
            continue;
        }
        value += 1;
        let is_ok = |reply: &Reply| matches!(reply, Reply::Text(it) if it == "OK").then_some(());
        match worker.call(&["SET", &key, &value.to_string()], is_ok) {
            Ok(()) => {
                check.written(value);
                worker.state().report.sets += 1;
            }
            Err(Failure::Refused) => check.refused(value),
            Err(Failure::Unknown) => check.gave_up(value),
        }
    }
    read_all(&mut worker, REGISTERS, key, |index, value| checks[index].read(value));
}

/// Increments a counter until the run ends, and switches to a new counter after each increment with
/// an unknown outcome.
///
/// Such an increment may or may not have been applied, so the checker must accept both sums. If it
/// was not applied, that tolerance would hide a later increment of the same counter that is wrongly
/// applied twice.
pub fn increment(mut worker: Worker) {
    let id = worker.id;
    let key = |index| format!("chaos-counter-{id}-{index}");
    let mut checks = vec![CounterCheck::default()];
    while worker.is(Phase::Running) {
        worker.pause();
        let index = checks.len() - 1;
        let sum = |reply: &Reply| match reply {
            Reply::Integer(sum) => u64::try_from(*sum).ok(),
            _ => None,
        };
        match worker.call(&["INCR", &key(index)], sum) {
            Ok(sum) => {
                worker.judge(&key(index), checks[index].added(sum));
                worker.state().report.increments += 1;
            }
            Err(Failure::Refused) => {}
            Err(Failure::Unknown) => {
                checks[index].gave_up();
                checks.push(CounterCheck::default());
            }
        }
    }
    read_all(&mut worker, checks.len(), key, |index, value| checks[index].read(value));
}

/// Reads a number and checks it. A missing key counts as 0. Returns `false` if the read failed.
fn read(worker: &mut Worker, key: &str, check: impl FnOnce(u64) -> Result<(), Violation>) -> bool {
    let number = |reply: &Reply| match reply {
        Reply::Text(text) => text.parse().ok(),
        Reply::Nil => Some(0),
        _ => None,
    };
    let Ok(value) = worker.call(&["GET", key], number) else { return false };
    worker.judge(key, check(value));
    worker.state().report.reads += 1;
    true
}

/// Checks the final value of each of `count` keys.
fn read_all(
    worker: &mut Worker,
    count: usize,
    key: impl Fn(usize) -> String,
    mut check: impl FnMut(usize, u64) -> Result<(), Violation>,
) {
    for index in 0..count {
        let (key, deadline) = (key(index), Instant::now() + FINISH_MAX);
        if !worker.retry(deadline, |worker| read(worker, &key, |value| check(index, value))) {
            return worker.state().report.fail(format!("{key} could not be read at the end"));
        }
    }
}
