//! A worker that increments its own counter, with an idempotency key.

use super::shared::{Phase, Reply, Worker};
use crate::checks::CounterCheck;

/// One acknowledged increment in this many is sent again, as if its answer had been lost.
const REPEATED_ONE_IN: u64 = 4;

pub fn increment(mut worker: Worker) {
    let path = format!("/v1/cache/chaos-http-counter-{}", worker.id);
    let mut check = CounterCheck::default();
    let sum = |reply: Reply| reply.answer.text("/value").parse().unwrap_or_default();
    while worker.is(Phase::Running) {
        worker.pause();
        let line = worker.keyed(&format!("POST {path}/increment"));
        let Some(value) = worker.succeeds(&line, "").map(sum) else {
            check.gave_up();
            continue;
        };
        worker.state().counts.increments += 1;
        worker.judge(|_| check.added(value));
        if worker.one_in(REPEATED_ONE_IN)
            && let Some(again) = worker.succeeds(&line, "").map(sum)
        {
            worker.state().counts.repetitions += 1;
            worker.judge(|_| check.repeated(again));
        }
    }
    match worker.call(&format!("GET {path}"), "") {
        // A missing key counts as 0.
        Some(read) => worker.judge(|_| check.read(read.answer.json().as_u64().unwrap_or(0))),
        None => worker.state().fail(format!("{path} could not be read at the end")),
    }
}
