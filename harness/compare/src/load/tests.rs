use super::*;
use crate::plan::Operation;
use anyhow::{Result, ensure};
use async_trait::async_trait;
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const LATENCY: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, PartialEq)]
enum Bug {
    None,
    RefusesPuts,
    IgnoresPuts,
    LosesMessage,
    RepeatsMessage,
}

/// A fake in-memory system. Every operation takes `LATENCY` in the test's simulated time.
#[derive(Clone)]
struct Fake {
    bug: Bug,
    keys: Arc<Mutex<HashMap<String, Value>>>,
    queue: Arc<Mutex<VecDeque<Value>>>,
}

#[async_trait]
impl Session for Fake {
    async fn create(&mut self, key: &str, value: &Value) -> Result<()> {
        self.keys.lock().unwrap().insert(key.into(), value.clone());
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &Value) -> Result<()> {
        sleep(LATENCY).await;
        ensure!(self.bug != Bug::RefusesPuts, "refused");
        if self.bug == Bug::IgnoresPuts { Ok(()) } else { self.create(key, value).await }
    }

    async fn get(&mut self, key: &str) -> Result<Value> {
        sleep(LATENCY).await;
        Ok(self.keys.lock().unwrap()[key].clone())
    }

    async fn publish(&mut self, message: &Value) -> Result<()> {
        sleep(LATENCY).await;
        let copies = match (self.bug, message.serial()) {
            (Bug::LosesMessage, 5) => 0,
            (Bug::RepeatsMessage, 5) => 2,
            _ => 1,
        };
        self.queue.lock().unwrap().extend(vec![message.clone(); copies]);
        Ok(())
    }

    async fn consume(&mut self) -> Result<Option<Value>> {
        sleep(LATENCY).await;
        Ok(self.queue.lock().unwrap().pop_front())
    }
}

/// Runs a sample of puts or publishes against a fake system with `bug`, then a sample that reads
/// the data back, and returns both outcomes. There are four clients. A timed sample has 0.2 s of
/// ramp-up and 1 s of measurement.
async fn write_then_check(write: Operation, bug: Bug) -> [Outcome; 2] {
    let fake = Fake { bug, keys: Arc::default(), queue: Arc::default() };
    let sessions = || (0..4).map(|_| Box::new(fake.clone()) as Box<dyn Session>).collect();
    let window = || Instant::now() + 20 * LATENCY..Instant::now() + 120 * LATENCY;
    let ledger = Arc::new(Ledger::new());
    if write == Operation::Publish {
        let written = timed(sessions(), &ledger, write, &window()).await.unwrap();
        return [written, drain(sessions(), &ledger, 1).await.unwrap()];
    }
    fill(sessions(), &ledger).await.unwrap();
    let written = timed(sessions(), &ledger, write, &window()).await.unwrap();
    [written, timed(sessions(), &ledger, Operation::Get, &window()).await.unwrap()]
}

#[tokio::test(start_paused = true)]
async fn only_operations_in_the_window_are_measured() {
    for outcome in write_then_check(Operation::Put, Bug::None).await {
        assert_eq!((outcome.latencies.len(), outcome.errors), (400, 0));
        assert_eq!(outcome.elapsed, Duration::from_secs(1));
        assert!(outcome.latencies.equivalent(outcome.latencies.max(), LATENCY.as_nanos() as u64));
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_includes_the_messages_of_the_ramp_up() {
    let [_, drained] = write_then_check(Operation::Publish, Bug::None).await;
    assert_eq!((drained.latencies.len(), drained.errors), (480, 0));
    assert_eq!(drained.elapsed, 120 * LATENCY);
}

#[tokio::test(start_paused = true)]
async fn a_failed_operation_is_an_error_and_adds_no_throughput() {
    let [puts, _] = write_then_check(Operation::Put, Bug::RefusesPuts).await;
    assert!(puts.errors > 0);
    assert!(puts.latencies.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_is_an_error() {
    let [_, gets] = write_then_check(Operation::Put, Bug::IgnoresPuts).await;
    assert!(gets.first_error.unwrap().contains("its last write was"));
}

#[tokio::test(start_paused = true)]
async fn a_lost_or_repeated_message_is_an_error() {
    for (bug, error) in [(Bug::LosesMessage, "not delivered"), (Bug::RepeatsMessage, "twice")] {
        let [_, drained] = write_then_check(Operation::Publish, bug).await;
        assert_eq!(drained.errors, 1);
        assert!(drained.first_error.unwrap().contains(error));
    }
}

#[test]
fn a_damaged_or_truncated_value_is_refused() {
    let mut bytes = Value::new(7).bytes().to_vec();
    assert_eq!(Value::parse(&bytes).unwrap().serial(), 7);
    assert!(Value::parse(&bytes[..127]).is_err());
    bytes[127] ^= 1;
    assert!(Value::parse(&bytes).is_err());
}
