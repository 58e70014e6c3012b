//! Tests of subscriptions and workers on real nodes, through the client library and the tool.

use crate::backup;
use crate::queue_tool::{json, notes, text};
use crate::queues::{TestResult, create, start};
use client::topic::{
    AckKind, Condition, ConsumerOptions, Outgoing, Policy, Received, SubscriptionOptions, Topic,
};
use client::{Code, Error};
use fixture::{Nodes, Setup};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::thread::{scope, sleep};
use std::time::Duration;
use wait::{STALL_MAX, TIMEOUT};

const SHORT: Duration = Duration::from_millis(50);
const FOUR: Policy = Policy { partitions: 4, backoff_ms: 1, ..Policy::DEFAULT };

#[test]
fn a_backfill_reads_page_files_and_subscriptions_outlive_a_split_and_a_restore() -> TestResult {
    const COUNT: usize = 6_000;
    let setup = Setup::replicated(3).shards(backup::SHARDS);
    let cluster = setup.flags(&["--queue-memory", "8MiB"]).start();
    let topic = create(&cluster, "events", FOUR)?;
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
    let restored = backup::restored(&file);
    for cluster in [&cluster, &restored] {
        let topic = cluster.client().topic("events");
        (COUNT..COUNT + 8).try_for_each(|it| topic.send(message(it)).wait().map(drop))?;
        let expected: Vec<_> = (1..COUNT + 8).step_by(2).map(payload).collect();
        assert!(drain(&topic.subscription("odd"), expected.len())? == expected);
        assert_eq!(topic.stats().wait()?.total.ready, 0);
    }
    Ok(())
}

#[test]
fn a_subscription_whose_backfill_cannot_fit_is_refused_and_its_topic_goes_on() -> TestResult {
    let cluster = Setup::one_node().flags(&["--queue-memory", "4MiB"]).start();
    let topic = create(&cluster, "orders", FOUR)?;
    for _ in 0..40 {
        let sent = topic.send_all((0..1_000).map(|_| Outgoing::new("order"))).wait()?;
        sent.into_iter().try_for_each(|it| it.map(drop))?;
    }

    let subscribed = topic.subscribe("all", SubscriptionOptions::new().from_retained()).wait();
    let error = subscribed.err().expect("the copies need more than is free");
    assert_eq!(error.code(), Some(Code::QueueMemory), "{error}");
    assert!(error.to_string().contains("raise --queue-memory"), "{error}");

    let shown = topic.subscription("all").stats().wait();
    assert_eq!(shown.err().and_then(|it| it.code()), Some(Code::SubscriptionUnknown));
    topic.send(Outgoing::new("order")).wait().map(drop)
}

/// Receives and acks `count` messages, checks that there are no more, and returns their payloads in
/// sorted order.
fn drain(topic: &Topic, count: usize) -> Result<Vec<String>, Error> {
    let (mut consumer, mut all) = (topic.consumer(ConsumerOptions::DEFAULT), Vec::new());
    while all.len() < count {
        let batch = consumer.next_batch(256, TIMEOUT).wait()?;
        assert!(!batch.is_empty(), "only {} of {count} came", all.len());
        Received::ack_all_with(&batch, AckKind::Ack).wait()?.into_iter().collect::<TestResult>()?;
        all.extend(batch.iter().map(|it| String::from_utf8_lossy(&it.payload).into_owned()));
    }
    assert!(consumer.next(SHORT).wait()?.is_none());
    consumer.drain().wait()?;
    all.sort();
    Ok(all)
}

#[test]
fn a_message_sent_after_a_creation_is_delivered_also_while_the_topic_grows() -> TestResult {
    let on = &Setup::replicated(3).shards(3).start();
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

#[test]
fn a_full_subscription_is_named_and_delays_no_other() -> TestResult {
    let on = &start();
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

#[test]
fn each_listener_gets_every_message_until_its_session_ends() -> TestResult {
    let on = &start();
    let (topic, clients) = (create(on, "broadcast", FOUR)?, [on.client(), on.client()]);
    let listeners =
        clients.each_ref().map(|it| it.topic("broadcast").listen(Default::default()).wait());
    topic.send("hello").wait()?;
    for listener in listeners {
        assert_eq!(drain(&listener?, 1)?, ["hello"]);
    }
    clients.into_iter().for_each(|it| it.close());
    let count = || topic.subscriptions().wait().map(|all| all.len());
    wait::until_eq("only the default subscription is left", count, Ok(1));
    Ok(())
}

#[test]
fn bad_input_changes_nothing() -> TestResult {
    let on = &start();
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

#[test]
fn a_deleted_subscription_is_reported_as_unknown_and_not_as_empty() -> TestResult {
    let on = &start();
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

#[test]
fn the_tool_manages_and_consumes_a_subscription() {
    let on = &start();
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
}

/// Creates the topic `orders`, whose only backlog is 3 messages in `audit`, and 2 and a dead letter
/// in `billing`. Returns the id that the push of that dead letter returned.
fn orders_with_backlog_in_subscriptions(on: &Nodes) -> String {
    text(on, "create orders --partitions 1 --deliveries-max 1", 0);
    text(on, "subscribe orders audit", 0);
    text(on, "subscribe orders billing --inherit", 0);
    let ids = ["1", "2", "3"].map(|it| text(on, &format!("push orders {it}"), 0));
    text(on, "work orders --count 3 -- true", 0);
    text(on, "work orders --subscription billing --count 1 -- false", 0);
    ids[0].clone()
}

#[test]
fn the_tool_counts_the_messages_of_all_subscriptions() {
    let on = &start();
    orders_with_backlog_in_subscriptions(on);

    for command in ["ls orders", "stats orders"] {
        let topic = json(on, command);
        let counts = ["ready", "ready_total", "dead", "dead_total", "subscriptions"];
        assert_eq!(counts.map(|it| topic[it].as_u64()), [0, 5, 0, 1, 2].map(Some), "{command}");
    }
    let totals = &json(on, "stats orders")["totals"];
    let counters = ["pushed_total", "delivered", "delivered_total"];
    assert_eq!(counters.map(|it| totals[it].as_u64()), [3, 3, 4].map(Some));

    let removed = notes(on, "delete orders");
    assert!(removed.contains("5 message(s), 1 dead letter(s)"), "{removed}");
    assert!(removed.contains("audit, billing, default"), "{removed}");
}

#[test]
fn a_command_covers_the_default_subscription_or_all_and_says_which() {
    let on = &start();
    let dead = orders_with_backlog_in_subscriptions(on);

    let changed_policy = ["pause orders", "resume orders"].map(|it| text(on, it, 0));
    let changed_messages = ["purge orders", "redrive orders"].map(|it| notes(on, it));
    for said in changed_policy.iter().chain(&changed_messages) {
        assert!(said.contains("leaves out the subscriptions audit, billing"), "{said}");
    }
    assert_eq!(json(on, "ls orders")["ready_total"], 5);
    assert!(notes(on, "dlq orders").contains("dead letters of the subscription billing"));

    let trace = text(on, &format!("trace orders {dead} --all-subscriptions"), 0);
    for (subscription, event) in [("default", "acked"), ("audit", "pushed"), ("billing", "dead")] {
        let is_traced = |line: &str| line.starts_with(subscription) && line.contains(event);
        assert!(trace.lines().any(is_traced), "{trace}");
    }

    text(on, "pause orders --all-subscriptions", 0);
    text(on, "pop orders --subscription audit", 3);
    text(on, "resume orders --all-subscriptions", 0);
    let redriven = json(on, "redrive orders --all-subscriptions");
    assert_eq!(redriven["redriven"], 1);
    assert_eq!(redriven["subscriptions"], serde_json::json!(["audit", "billing", "default"]));
    assert_eq!(json(on, &format!("cancel orders --id {dead} --all-subscriptions"))["cancelled"], 2);
    assert_eq!(json(on, "purge orders --all-subscriptions")["purged"], 4);
    text(on, "peek orders --all-subscriptions", 2);
}

#[test]
fn the_tool_reports_what_is_not_inherited_and_a_default_that_is_unread_or_deleted() -> TestResult {
    let on = &start();
    let topic = create(on, "events", Policy { deliveries_max: 2, ..Policy::DEFAULT })?;
    assert_eq!(json(on, "subscribe events a")["not_inherited"][0], "deliveries_max");
    assert!(json(on, "subscribe events b --inherit")["not_inherited"][0].is_null());

    assert_eq!(json(on, "ls events")["default_unread"], false);
    topic.send_all(["x"; 1_000]).wait()?;
    assert!(text(on, "ls events", 0).contains("nobody reads the subscription default"));

    text(on, "unsubscribe events default", 0);
    assert!(notes(on, "pop events").contains("default subscription was deleted"));
    assert!(!notes(on, "pop events --subscription a").contains("deleted"));

    assert!(text(on, "pause events", 0).contains("delivering as before"));
    assert!(!text(on, "ls events", 0).contains("paused"));
    assert_eq!(topic.summary().wait()?.total.halt, client::topic::Halt::No);
    text(on, "pause events --subscription a", 0);
    assert!(text(on, "ls events", 0).contains("paused"));
    Ok(())
}

#[test]
fn a_worker_runs_jobs_at_once_extends_them_and_retries_failures() -> TestResult {
    let on = &start();
    let topic = create(on, "pool", FOUR)?;
    ["ok", "ok", "error", "panic"]
        .into_iter()
        .try_for_each(|it| topic.send(it).wait().map(drop))?;
    let (all, runs, stop) =
        (Barrier::new(4), AtomicUsize::new(0), Arc::new(AtomicBool::new(false)));
    let options = ConsumerOptions { visibility: STALL_MAX, ..ConsumerOptions::DEFAULT };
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

#[test]
fn a_worker_fails_a_job_at_its_time_limit() -> TestResult {
    let on = &start();
    let topic = create(on, "limit", Policy { deliveries_max: 1, ..FOUR })?;
    topic.send("hangs").wait()?;
    let stop = Arc::new(AtomicBool::new(false));
    let worker = topic.worker().time_limit(SHORT).stop_when(Arc::clone(&stop));
    worker.run(move |job| {
        wait::until("the job is cancelled", || job.is_cancelled());
        stop.store(true, SeqCst);
        Ok::<_, Error>(())
    })?;
    assert_eq!(topic.stats().wait()?.total.dead, 1);
    Ok(())
}

#[test]
fn a_stopped_worker_gives_unfinished_jobs_back_without_a_failure() -> TestResult {
    let on = &start();
    let topic = create(on, "stops", Policy { partitions: 1, deliveries_max: 1, ..FOUR })?;
    ["quick", "slow", "waits"].into_iter().try_for_each(|it| topic.send(it).wait().map(drop))?;
    let (both, stop) = (Barrier::new(2), Arc::new(AtomicBool::new(false)));
    let worker = topic.worker().concurrency(2).grace(STALL_MAX).stop_when(Arc::clone(&stop));
    worker.run(move |job| {
        both.wait();
        stop.store(true, SeqCst);
        if &job.payload[..] == b"slow" {
            wait::until("the job is cancelled", || job.is_cancelled());
        }
        Ok::<_, Error>(())
    })?;
    assert_eq!(drain(&topic, 2)?, ["slow", "waits"]);
    Ok(())
}
