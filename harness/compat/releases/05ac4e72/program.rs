//! A program written against 05ac4e72. It takes a node's address. Once released, it is never edited.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Barrier, mpsc};
use std::time::Duration;
use tercet::topic::{
    AckKind, Condition, ConsumerOptions, Outgoing, Policy, SubscriptionOptions, Topic,
};
use tercet::{Client, Code, Config};

const LONG: Duration = Duration::from_secs(60);
const ONE_PARTITION: Policy = Policy { partitions: 1, backoff_ms: 1, ..Policy::DEFAULT };

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

fn main() -> Outcome {
    let address = std::env::args().nth(1).ok_or("give a node's address")?;
    let client = Config::new([address]).io_threads(2).deadline(LONG).session_ttl(LONG).connect()?;

    subscriptions(&client)?;
    full_subscriptions(&client)?;
    workers(&client)?;
    bulk_calls(&client)?;

    client.lock("deploy").acquire_within(100 * LONG).wait()?.release().wait()?;
    client.close();
    Ok(())
}

/// Receives and acknowledges all messages that are ready, and returns their payloads.
fn drain(topic: &Topic) -> Outcome<Vec<String>> {
    let mut payloads = Vec::new();
    while let Some(message) = topic.pop(ConsumerOptions::DEFAULT, Duration::ZERO).wait()? {
        payloads.push(String::from_utf8(message.payload.to_vec())?);
        message.ack_with(AckKind::Ack).wait()?;
    }
    Ok(payloads)
}

fn subscriptions(client: &Client) -> Outcome {
    let topic = client.topic("events");
    let send = |kind: &'static str| topic.send(Outgoing::new(kind).header("type", kind)).wait();
    topic.create(ONE_PARTITION).wait()?;
    send("order.early")?;

    let filter = [Condition::starts_with("type", "order."), Condition::equals("type", "refund")];
    let orders = topic.subscribe("orders", SubscriptionOptions::new().filter(filter)).wait()?;
    topic.subscribe("audit", SubscriptionOptions::new().from_retained()).wait()?;
    let listener = topic.listen(SubscriptionOptions::new()).wait()?;
    for kind in ["order.new", "user.new", "refund"] {
        send(kind)?;
    }

    let everything = ["order.early", "order.new", "user.new", "refund"];
    assert_eq!(topic.subscriptions().wait()?.len(), 4);
    assert_eq!(drain(&orders)?, ["order.new", "refund"]);
    assert_eq!(drain(&listener)?, everything[1..]);
    assert_eq!(drain(&topic.subscription("audit"))?, everything);
    assert_eq!(drain(&topic)?, everything);

    orders.delete().wait()?;
    let error = topic.subscription("orders").stats().wait().err();
    assert_eq!(error.and_then(|it| it.code()), Some(Code::SubscriptionUnknown));
    Ok(())
}

fn full_subscriptions(client: &Client) -> Outcome {
    let topic = client.topic("prices");
    let small = || SubscriptionOptions::new().policy(|it| it.messages_max = 1);
    topic.create(ONE_PARTITION).wait()?;
    let newest = topic.subscribe("newest", small()).wait()?;

    topic.send("1").wait()?;
    assert_eq!(topic.send("2").wait().err().and_then(|it| it.code()), Some(Code::QueueFull));

    topic.subscribe("newest", small().drop_oldest(true)).wait()?;
    topic.send("3").wait()?;
    assert_eq!(drain(&newest)?, ["3"]);
    Ok(())
}

/// Runs three jobs at once. One succeeds, one is rejected, and one fails and is retried.
fn workers(client: &Client) -> Outcome {
    let topic = client.topic("jobs");
    topic.create(ONE_PARTITION).wait()?;
    for sent in topic.send_many(["succeeds", "is rejected", "fails"]).wait()? {
        sent?;
    }

    let stop = Arc::new(AtomicBool::new(false));
    let together = Barrier::new(3);
    let (report, failures) = mpsc::channel();
    let worker = topic.worker().concurrency(3).time_limit(LONG).grace(LONG);
    let worker = worker.stop_when(Arc::clone(&stop)).on_failure(move |message, _| {
        report.send(message.payload.clone()).expect("the receiver outlives the worker");
    });
    worker.run(move |job| {
        if job.delivery > 1 {
            stop.store(true, SeqCst);
            return Ok(());
        }

        together.wait();
        assert!(!job.is_cancelled());
        if job.payload == "is rejected" {
            let rejection = job.end_with(AckKind::Reject).ok_or("the job has ended")?;
            rejection.wait().map_err(|_| "the rejection failed")?;
        }
        if job.payload == "fails" { Err("the first delivery fails") } else { Ok(()) }
    })?;

    let total = topic.stats().wait()?.total;
    assert_eq!((total.ready, total.in_flight, total.delayed, total.dead), (0, 0, 0, 1));
    assert_eq!(Vec::from_iter(failures.try_iter()), ["fails"]);
    Ok(())
}

fn bulk_calls(client: &Client) -> Outcome {
    let cache = client.cache();
    let versions = cache.put_many([("user/1", "Ada"), ("user/2", "Alan")], LONG).wait()?;
    let versions = versions.into_iter().collect::<Result<Vec<_>, _>>()?;

    let entries = cache.get_many(["user/2", "absent", "user/1"]).wait()?;
    let entries = entries.into_iter().collect::<Result<Vec<_>, _>>()?;
    let read = Vec::from_iter(entries.iter().map(|it| it.as_ref().map(|entry| entry.version)));
    assert_eq!(read, [Some(versions[1]), None, Some(versions[0])]);
    Ok(())
}
