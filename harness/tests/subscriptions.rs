//! Tests of subscriptions and workers on real nodes, through the client library and the tool.

use crate::backup;
use crate::common::{servers, three_nodes};
use crate::queue_tool::{json, text};
use crate::queues::{Servers, TestResult};
use client::topic::{
    AckKind, Condition, ConsumerOptions, Outgoing, Policy, Received, SubscriptionOptions, Topic,
};
use client::{Code, Error};
use harness::cluster::{Cluster, ClusterConfig};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

const SHORT: Duration = Duration::from_millis(50);
const LONG: Duration = Duration::from_secs(60);
const FOUR: Policy = Policy { partitions: 4, backoff_ms: 1, ..Policy::DEFAULT };

#[test]
fn subscriptions_and_workers_keep_their_promises() {
    let config = ClusterConfig { shards: Some(3), ..three_nodes("subscriptions") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let on = &Servers(servers(&cluster));
    scope(|scope| {
        for claim in [
            a_message_sent_after_a_creation_is_delivered_also_while_the_topic_grows,
            a_full_subscription_is_named_and_delays_no_other,
            each_listener_gets_every_message_until_its_session_ends,
            bad_input_changes_nothing,
            a_deleted_subscription_is_reported_as_unknown_and_not_as_empty,
            the_tool_manages_and_consumes_a_subscription,
            a_worker_runs_jobs_at_once_extends_them_and_retries_failures,
            a_worker_fails_a_job_at_its_time_limit,
            a_stopped_worker_gives_unfinished_jobs_back_without_a_failure,
        ] {
            scope.spawn(move || claim(on).expect("each call is done"));
        }
    });
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_backfill_reads_page_files_and_subscriptions_outlive_a_split_and_a_restore() -> TestResult {
    const COUNT: usize = 6_000;
    let flags = ["--queue-memory", "8MiB"].map(String::from).into();
    let config = ClusterConfig { shards: Some(backup::SHARDS), flags, ..three_nodes("backfill") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let topic = create(&Servers(servers(&cluster)), "events", FOUR)?;
    let payload = |number: usize| format!("{number:08}").repeat(128);
    let message = |it| Outgoing::new(payload(it)).header("odd", (it % 2).to_string());
    for first in (0..COUNT).step_by(500) {
        topic
            .send_all((first..first + 500).map(message))
            .wait()?
            .into_iter()
            .try_for_each(|it| it.map(drop))?;
    }
    let odd = SubscriptionOptions::new().filter([Condition::equals("odd", "1")]);
    topic.subscribe("odd", odd.from_retained()).wait()?;
    topic.subscription("default").delete().wait()?;

    let file = cluster.data_dir().join("tercet.backup");
    backup::done(&cluster, &["backup", &file.to_string_lossy()]);
    backup::done(&cluster, &["split", "--shards", "8", "--ignore-old-clients"]);
    let mut restored = backup::restored("backfill-restored", &file);
    for cluster in [&cluster, &restored] {
        let topic = Servers(servers(cluster)).client().topic("events");
        (COUNT..COUNT + 8).try_for_each(|it| topic.send(message(it)).wait().map(drop))?;
        let expected: Vec<_> = (1..COUNT + 8).step_by(2).map(payload).collect();
        assert!(drain(&topic.subscription("odd"), expected.len())? == expected);
        assert_eq!(topic.stats().wait()?.total.ready, 0);
    }
    restored.stop().expect("the node stops");
    cluster.stop().expect("the nodes stop");
    Ok(())
}

fn create(on: &Servers, name: &str, policy: Policy) -> Result<Topic, Error> {
    let topic = on.client().topic(name);
    topic.create(policy).wait().map(|()| topic)
}

/// Receives and acks `count` messages, checks that there are no more, and returns their payloads in sorted order.
fn drain(topic: &Topic, count: usize) -> Result<Vec<String>, Error> {
    let (mut consumer, mut all) = (topic.consumer(ConsumerOptions::DEFAULT), Vec::new());
    while all.len() < count {
        let batch = consumer.next_batch(256, LONG).wait()?;
        assert!(!batch.is_empty(), "only {} of {count} came", all.len());
        Received::ack_all_with(&batch, AckKind::Ack).wait()?.into_iter().collect::<TestResult>()?;
        all.extend(batch.iter().map(|it| String::from_utf8_lossy(&it.payload).into_owned()));
    }
    assert!(consumer.next(SHORT).wait()?.is_none());
    consumer.drain().wait()?;
    all.sort();
    Ok(all)
}

fn a_message_sent_after_a_creation_is_delivered_also_while_the_topic_grows(
    on: &Servers,
) -> TestResult {
    let topic = create(on, "grows", FOUR)?;
    scope(|scope| {
        scope.spawn(|| (5..=12).for_each(|it| _ = topic.grow(it).wait().expect("it grows")));
        (0..8).try_for_each(|round| {
            let subscription = topic.subscribe(round.to_string(), Default::default()).wait()?;
            let (producer, sent) = (on.client().topic("grows"), (10..34).map(|it| it.to_string()));
            sent.clone().try_for_each(|it| producer.send(it).wait().map(drop))?;
            assert_eq!(drain(&subscription, 24)?, Vec::from_iter(sent));
            subscription.delete().wait()
        })
    })
}

fn a_full_subscription_is_named_and_delays_no_other(on: &Servers) -> TestResult {
    let topic = create(on, "full", Policy { partitions: 1, ..FOUR })?;
    let small = || SubscriptionOptions::new().policy(|it| it.messages_max = 2);
    let slow = topic.subscribe("slow", small()).wait()?;
    ["1", "2"].into_iter().try_for_each(|it| topic.send(it).wait().map(drop))?;
    let refused = topic.send("3").wait().expect_err("the subscription is full");
    assert!(
        refused.code() == Some(Code::QueueFull) && refused.to_string().contains("slow"),
        "{refused}"
    );
    assert_eq!(drain(&topic, 2)?, ["1", "2"]);
    topic.subscribe("slow", small().drop_oldest(true)).wait()?;
    topic.send("4").wait()?;
    let stats = slow.subscription_stats().wait()?;
    assert_eq!((stats.refused, stats.dropped), (1, 1));
    assert_eq!(drain(&slow, 2)?, ["2", "4"]);
    Ok(())
}

fn each_listener_gets_every_message_until_its_session_ends(on: &Servers) -> TestResult {
    let (topic, clients) = (create(on, "broadcast", FOUR)?, [on.client(), on.client()]);
    let listeners =
        clients.each_ref().map(|it| it.topic("broadcast").listen(Default::default()).wait());
    topic.send("hello").wait()?;
    for listener in listeners {
        assert_eq!(drain(&listener?, 1)?, ["hello"]);
    }
    clients.into_iter().for_each(|it| it.close());
    let begun = Instant::now();
    while topic.subscriptions().wait()?.len() > 1 {
        assert!(begun.elapsed() < LONG, "the subscriptions did not end");
        sleep(SHORT);
    }
    Ok(())
}

fn bad_input_changes_nothing(on: &Servers) -> TestResult {
    let topic = create(on, "bad", FOUR)?;
    let wide = SubscriptionOptions::new().filter(vec![Condition::equals("a", "b"); 17]);
    assert!(topic.subscribe("wide", wide).wait().is_err());
    assert!(topic.subscribe("a b", Default::default()).wait().is_err());
    let unknown = topic.subscription("typo");
    let popped = unknown.pop(ConsumerOptions::DEFAULT, SHORT).wait().map(drop);
    for result in [popped, unknown.stats().wait().map(drop), unknown.delete().wait()] {
        assert_eq!(result.err().and_then(|it| it.code()), Some(Code::SubscriptionUnknown));
    }
    assert!(unknown.send("x").wait().is_err());
    assert_eq!(topic.subscriptions().wait()?.len(), 1);
    Ok(())
}

fn a_deleted_subscription_is_reported_as_unknown_and_not_as_empty(on: &Servers) -> TestResult {
    let topic = create(on, "deleted", FOUR)?;
    topic.subscribe("audit", Default::default()).wait()?;
    // Each handle caches the policy, and does not learn of the deletion.
    let [popping, checking] = ["audit"; 2].map(|it| topic.subscription(it).without_creating());
    assert!(popping.exists().wait()? && checking.exists().wait()?);
    topic.subscription("audit").delete().wait()?;

    let popped = popping.pop(ConsumerOptions::DEFAULT, Duration::ZERO).wait();
    assert!(!checking.exists().wait()?);
    let consumed = checking.consumer(ConsumerOptions::DEFAULT).next(Duration::ZERO).wait();
    let codes = [popped, consumed].map(|it| it.err().and_then(|error| error.code()));
    assert_eq!(codes, [Some(Code::SubscriptionUnknown); 2]);
    Ok(())
}

fn the_tool_manages_and_consumes_a_subscription(on: &Servers) -> TestResult {
    text(on, "create tool --partitions 2", 0);
    text(on, "subscribe tool audit --filter type!=a", 2);
    text(on, "subscribe tool audit --filter type^=order. --deliveries-max 1", 0);
    for kind in ["order.new", "user.new", "order.paid"] {
        text(on, &format!("push tool {kind} --header type={kind}"), 0);
    }
    assert!(text(on, "subscriptions tool", 0).contains("type^=order."));
    text(
        on,
        "work tool --subscription audit --concurrency 2 --count 2 --time-limit 200ms -- sleep 600",
        0,
    );
    assert_eq!(json(on, "stats tool --subscription audit")["dead"], 2);
    assert_eq!(json(on, "redrive tool --subscription audit")["redriven"], 2);
    assert!(text(on, "pop tool --subscription audit --ack", 0).starts_with("order."));
    assert_eq!(json(on, "stats tool")["ready"], 3);
    text(on, "delete tool", 0);
    assert_eq!(text(on, "ls tool", 0).matches("partition").count(), 0);
    Ok(())
}

fn a_worker_runs_jobs_at_once_extends_them_and_retries_failures(on: &Servers) -> TestResult {
    let topic = create(on, "pool", FOUR)?;
    ["ok", "ok", "error", "panic"]
        .into_iter()
        .try_for_each(|it| topic.send(it).wait().map(drop))?;
    let (all, runs, stop) =
        (Barrier::new(4), AtomicUsize::new(0), Arc::new(AtomicBool::new(false)));
    let options =
        ConsumerOptions { visibility: Duration::from_secs(4), ..ConsumerOptions::DEFAULT };
    let worker = topic.worker().concurrency(4).consumer(options).stop_when(Arc::clone(&stop));
    worker.run(move |job| {
        if job.delivery > 1 {
            assert_ne!(&job.payload[..], b"ok");
            stop.fetch_or(runs.fetch_add(1, SeqCst) == 1, SeqCst);
            return Ok(());
        }
        all.wait();
        sleep(options.visibility + SHORT * 10);
        assert_ne!(&job.payload[..], b"panic");
        if &job.payload[..] == b"ok" { Ok(()) } else { Err("it failed") }
    })?;
    let total = topic.stats().wait()?.total;
    assert_eq!((total.ready + total.in_flight + total.delayed, total.dead), (0, 0));
    Ok(())
}

fn a_worker_fails_a_job_at_its_time_limit(on: &Servers) -> TestResult {
    let topic = create(on, "limit", Policy { deliveries_max: 1, ..FOUR })?;
    topic.send("hangs").wait()?;
    let stop = Arc::new(AtomicBool::new(false));
    let worker = topic.worker().time_limit(SHORT).stop_when(Arc::clone(&stop));
    worker.run(move |job| {
        while !job.is_cancelled() {
            sleep(SHORT);
        }
        stop.store(true, SeqCst);
        Ok::<_, Error>(())
    })?;
    assert_eq!(topic.stats().wait()?.total.dead, 1);
    Ok(())
}

fn a_stopped_worker_gives_unfinished_jobs_back_without_a_failure(on: &Servers) -> TestResult {
    let topic = create(on, "stops", Policy { partitions: 1, deliveries_max: 1, ..FOUR })?;
    ["quick", "slow", "waits"].into_iter().try_for_each(|it| topic.send(it).wait().map(drop))?;
    let (both, stop) = (Barrier::new(2), Arc::new(AtomicBool::new(false)));
    let worker = topic.worker().concurrency(2).grace(SHORT * 40).stop_when(Arc::clone(&stop));
    worker.run(move |job| {
        both.wait();
        stop.store(true, SeqCst);
        while &job.payload[..] == b"slow" && !job.is_cancelled() {
            sleep(SHORT);
        }
        Ok::<_, Error>(())
    })?;
    assert_eq!(drain(&topic, 2)?, ["slow", "waits"]);
    Ok(())
}
