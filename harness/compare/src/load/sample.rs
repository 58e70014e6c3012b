//! Runs the clients of one sample and adds up their results.

use super::ledger::Ledger;
use super::session::{Session, Sessions};
use crate::limits::{KEYS, RETRY_PAUSE, STALL_MAX};
use crate::plan::Operation;
use anyhow::Result;
use hdrhistogram::Histogram;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

/// The interval in which completed operations are measured.
pub type Window = std::ops::Range<Instant>;

/// The result of a sample.
pub struct Outcome {
    /// The latency of each measured operation that succeeded, in nanoseconds.
    pub latencies: Histogram<u64>,
    /// The wall-clock duration of the measurement.
    pub elapsed: Duration,
    /// The number of failed operations and checks, including those outside the measurement
    /// interval.
    pub errors: u64,
    pub first_error: Option<String>,
}

/// Creates every key.
pub async fn fill(sessions: Sessions, ledger: &Arc<Ledger>) -> Result<Outcome> {
    run_clients(sessions, ledger, |mut client| async move {
        for key in client.keys() {
            let value = client.ledger.next_value();
            client.session.create(client.ledger.name(key), &value).await?;
            client.ledger.on_written(key, &value);
        }
        Ok(client)
    })
    .await
}

/// Repeats an operation until the measurement interval `window` ends.
pub async fn timed(
    sessions: Sessions,
    ledger: &Arc<Ledger>,
    operation: Operation,
    window: &Window,
) -> Result<Outcome> {
    let (start, end) = (window.start, window.end);
    let outcome = run_clients(sessions, ledger, |mut client| async move {
        let mut began = Instant::now();
        for key in client.keys().cycle() {
            let result = client.perform(operation, key).await;
            let ended = Instant::now();
            match result {
                Ok(()) if (start..end).contains(&ended) => client.record(ended - began),
                Ok(()) => {}
                Err(error) => client.fail(&error).await,
            }
            began = Instant::now();
            if began >= end {
                break;
            }
        }
        Ok(client)
    });
    Ok(Outcome { elapsed: end - start, ..outcome.await? })
}

/// Consumes all `copies` of every published message. The sample ends with the last acknowledgement.
pub async fn drain(sessions: Sessions, ledger: &Arc<Ledger>, copies: usize) -> Result<Outcome> {
    let start = Instant::now();
    let outcome = run_clients(sessions, ledger, |mut client| async move {
        let (mut backlog, mut progress) = (client.ledger.backlog(), start);
        let mut began = Instant::now();
        while backlog > 0 && progress.elapsed() < STALL_MAX {
            // If no message arrives, the latency timer keeps running, so the wait counts towards
            // the next delivery.
            match client.consume(client.index % copies).await {
                Ok(false) => {}
                Ok(true) => {
                    let ended = Instant::now();
                    client.record(ended - began);
                    (client.outcome.elapsed, began) = (ended - start, ended);
                }
                Err(error) => client.fail(&error).await,
            }
            let remaining = client.ledger.backlog();
            if remaining < backlog {
                (backlog, progress) = (remaining, Instant::now());
            }
        }
        Ok(client)
    });
    let mut outcome = outcome.await?;
    let lost = ledger.take_backlog();
    if lost > 0 {
        outcome.errors += lost as u64;
        outcome.first_error.get_or_insert(format!("{lost} confirmed messages were not delivered"));
    }
    Ok(outcome)
}

impl Outcome {
    fn new() -> Outcome {
        let latencies = Histogram::new(3).expect("3 significant digits are supported");
        Outcome { latencies, elapsed: Duration::ZERO, errors: 0, first_error: None }
    }
}

/// The state of one client, which runs as one task.
struct Client {
    session: Box<dyn Session>,
    ledger: Arc<Ledger>,
    index: usize,
    clients: usize,
    outcome: Outcome,
}

impl Client {
    /// Returns the keys that only this client uses.
    fn keys(&self) -> impl Iterator<Item = usize> + Clone + use<> {
        (self.index..KEYS).step_by(self.clients)
    }

    async fn perform(&mut self, operation: Operation, key: usize) -> Result<()> {
        let (session, ledger) = (&mut self.session, &self.ledger);
        match operation {
            Operation::Put => {
                let value = ledger.next_value();
                session.put(ledger.name(key), &value).await?;
                ledger.on_written(key, &value);
            }
            Operation::Get => ledger.on_read(key, &session.get(ledger.name(key)).await?)?,
            Operation::LockPair => session.lock_pair().await?,
            Operation::Publish | Operation::FanOutPublish | Operation::PlainPublish => {
                let message = ledger.next_value();
                session.publish(&message).await?;
                ledger.on_published(&message, operation.copies());
            }
            Operation::Consume | Operation::FanOutConsume | Operation::PlainConsume => {
                unreachable!("consumers run until the queue is empty")
            }
        }
        Ok(())
    }

    /// Tries to consume one message. Returns true if a message was delivered.
    async fn consume(&mut self, copy: usize) -> Result<bool> {
        let Some(message) = self.session.consume().await? else { return Ok(false) };
        self.ledger.on_delivered(&message, copy).map(|()| true)
    }

    fn record(&mut self, latency: Duration) {
        let recorded = self.outcome.latencies.record(latency.as_nanos() as u64);
        recorded.expect("the histogram grows as needed");
    }

    async fn fail(&mut self, error: &anyhow::Error) {
        self.outcome.errors += 1;
        self.outcome.first_error.get_or_insert_with(|| format!("{error:#}"));
        sleep(RETRY_PAUSE).await;
    }
}

/// Runs `work` in one task for each session, then closes the sessions.
async fn run_clients<F>(
    sessions: Sessions,
    ledger: &Arc<Ledger>,
    work: impl Fn(Client) -> F,
) -> Result<Outcome>
where
    F: Future<Output = Result<Client>> + Send + 'static,
{
    let (clients, mut tasks) = (sessions.len(), JoinSet::new());
    for (index, session) in sessions.into_iter().enumerate() {
        let (ledger, outcome) = (Arc::clone(ledger), Outcome::new());
        tasks.spawn(work(Client { session, ledger, index, clients, outcome }));
    }
    let mut total = Outcome::new();
    for client in tasks.join_all().await {
        let Client { mut session, outcome, .. } = client?;
        session.close().await?;
        total.latencies.add(outcome.latencies).expect("the histogram grows as needed");
        total.elapsed = total.elapsed.max(outcome.elapsed);
        total.errors += outcome.errors;
        total.first_error = total.first_error.or(outcome.first_error);
    }
    Ok(total)
}
