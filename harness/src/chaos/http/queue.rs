//! The producer and the consumer of one queue. With a single consumer, the checker sees deliveries
//! and acks in their true order.

use super::shared::{FINISH_MAX, Phase, Worker};
use serde_json::Value;
use std::time::{Duration, Instant};

const QUEUE: &str = "/v1/queues/chaos-http-queue";
const VISIBILITY: &str = "visibility=2s";
/// Once the queue has stayed empty for this long, the consumer assumes that no delivery is still in
/// flight.
const EMPTY_FOR: Duration = Duration::from_secs(4);
/// One in this many acknowledged pushes is sent again, as if its reply had been lost.
const REPEATED_ONE_IN: u64 = 4;
const EXTENDED_ONE_IN: u64 = 4;
/// One in this many deliveries is not acknowledged, and must be redelivered.
const ABANDONED_ONE_IN: u64 = 25;

pub fn produce(mut worker: Worker) {
    while worker.is(Phase::Running) {
        worker.pause();
        let number = worker.state().pushes.new_message();
        let line = worker.keyed(&format!("POST {QUEUE}/push"));
        if push(&mut worker, &line, number) {
            worker.state().counts.pushes += 1;
            if worker.one_in(REPEATED_ONE_IN) && push(&mut worker, &line, number) {
                worker.state().counts.repetitions += 1;
            }
        }
    }
    worker.state().is_produced = true;
}

/// Pushes one message, and returns whether the push was acknowledged.
fn push(worker: &mut Worker, line: &str, number: u64) -> bool {
    let Some(reply) = worker.succeeds(line, &number.to_string()) else { return false };
    worker.judge(|state| state.pushes.pushed(number, &reply.answer.text("/messages/0/id")));
    true
}

pub fn consume(mut worker: Worker) {
    while !worker.state().is_produced {
        pop(&mut worker);
    }
    let (deadline, mut empty_since) = (Instant::now() + FINISH_MAX, Instant::now());
    while worker.is(Phase::Finishing) && Instant::now() < deadline {
        if pop(&mut worker) != Some(0) {
            empty_since = Instant::now();
        } else if empty_since.elapsed() > EMPTY_FOR && worker.state().pushes.drained().is_ok() {
            return;
        }
    }
    if empty_since.elapsed() > EMPTY_FOR {
        worker.judge(|state| state.pushes.drained());
    } else {
        worker.state().fail("the queue could not be drained".into());
    }
}

/// Receives and handles one batch of messages. Returns the batch's size, or `None` if no node
/// answered.
fn pop(worker: &mut Worker) -> Option<usize> {
    worker.pause();
    let reply = worker.succeeds(&format!("POST {QUEUE}/pop?wait=1s&max=8&{VISIBILITY}"), "")?;
    let document = reply.answer.json();
    let messages = document["messages"].as_array().map_or(&[][..], Vec::as_slice);
    messages.iter().for_each(|message| handle(worker, message));
    Some(messages.len())
}

fn handle(worker: &mut Worker, message: &Value) {
    let text = |field: &str| message[field].as_str().unwrap_or_default();
    // Map an unparsable payload to a number that was never pushed, so that the checker reports it.
    let number = text("payload").parse().unwrap_or(u64::MAX);
    let delivery = message["delivery"].as_u64().unwrap_or_default() as u32;
    worker.state().counts.deliveries += 1;
    worker.judge(|state| state.pushes.delivered(number, text("first_id"), delivery));
    let receipt = text("receipt");
    let extend = format!("POST {QUEUE}/extend?receipt={receipt}&{VISIBILITY}");
    if worker.one_in(EXTENDED_ONE_IN) && worker.succeeds(&extend, "").is_some() {
        worker.state().counts.extensions += 1;
    }
    if worker.is(Phase::Running) && worker.one_in(ABANDONED_ONE_IN) {
        return;
    }
    let ack = format!("POST {QUEUE}/ack?receipt={receipt}");
    let is_confirmed = worker.succeeds(&ack, "").is_some();
    let mut state = worker.state();
    state.counts.acks += u64::from(is_confirmed);
    state.pushes.acked(number, is_confirmed);
}
