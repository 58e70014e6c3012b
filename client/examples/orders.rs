//! An example of a transactional outbox, a worker and a dead-letter redrive. Start a node at
//! 127.0.0.1:7400, then run `cargo run -p client --example orders`.
//!
//! An order and its announcement are written atomically in one shard. A relay moves announcements
//! to a topic that spans all shards, and a worker emails them. A message that keeps failing is
//! dead-lettered, and is redriven once the cause is fixed.

use client::topic::{ConsumerOptions, NewMessage, Outgoing, Policy, Selection, SubQueue};
use client::{Client, Error};
use std::num::NonZeroU32;
use std::time::Duration;

/// The outbox queue. It has the same `{tag}` as the orders, so one batch can write both.
const OUTBOX: &str = "outbox/{shop}";
const MAIL: &str = "shop/mail";
/// The idle time after which the relay and the worker stop.
const IDLE: Duration = Duration::from_millis(300);

/// Creates the topic. This is idempotent.
pub fn set_up(client: &Client) -> Result<(), Error> {
    let policy = Policy { partitions: 4, deliveries_max: 3, backoff_ms: 10, ..Policy::DEFAULT };
    client.topic(MAIL).create(policy).wait()
}

/// Stores an order and publishes it to the outbox queue, in one atomic batch.
pub fn place(client: &Client, customer: &str, order: &str) -> Result<(), Error> {
    let store = client.cache().put(format!("order/{{shop}}/{order}"), customer).if_absent();
    let outbox = client.topic(OUTBOX).without_creating();
    client.batch().put(store).publish(&outbox, Outgoing::new(order).group(customer)).wait()
}

/// Moves the outbox's messages to the topic. If the relay crashes between a send and its ack, the
/// next relay sends a duplicate, which is dropped within the policy's `dedup_ms`.
pub fn relay(client: &Client) -> Result<(), Error> {
    let mail = client.topic(MAIL);
    let mut outbox = client.topic(OUTBOX).without_creating().consumer(ConsumerOptions::DEFAULT);
    while let Some(order) = outbox.next(IDLE).wait()? {
        let message = Outgoing::new(order.payload.clone()).group(order.group.clone());
        mail.send(message.sequence(OUTBOX, order.id.id)).wait()?;
        order.ack().wait()?;
    }
    outbox.drain().wait()
}

/// Passes each of the topic's messages to `mail`, which returns true if it handled the message
/// successfully.
pub fn work(client: &Client, mut mail: impl FnMut(&NewMessage) -> bool) -> Result<(), Error> {
    let mut consumer =
        client.topic(MAIL).consumer(ConsumerOptions { prefetch: 16, ..ConsumerOptions::DEFAULT });
    while let Some(message) = consumer.next(IDLE).wait()? {
        let acked = if mail(&message) { message.ack() } else { message.backoff() };
        acked.wait()?;
    }
    consumer.drain().wait()
}

/// Moves a customer's dead letters back to the queue at a limited rate, and returns how many were
/// moved.
pub fn redrive(client: &Client, customer: &str) -> Result<u64, Error> {
    let theirs = Selection::of(SubQueue::Dead).group(customer);
    client.topic(MAIL).redrive(theirs, NonZeroU32::new(100)).wait()
}

fn main() -> Result<(), Error> {
    let client = Client::connect(["127.0.0.1:7400"])?;
    set_up(&client)?;
    place(&client, "ada", &format!("order-{}", std::process::id()))?;
    relay(&client)?;
    work(&client, |_| false)?;
    println!("{} redriven", redrive(&client, "ada")?);
    work(&client, |message| {
        println!("mailed {}", message.payload.escape_ascii());
        true
    })
}
