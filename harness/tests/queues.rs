//! Tests on real nodes that topics, used through the client library, behave as docs/guide/queues.md
//! describes.

#[allow(dead_code)] // A test has no use for an example's `main`.
#[path = "../../client/examples/orders.rs"]
mod orders;

use crate::backup;
use client::topic::{
    AckKind, ConsumerOptions, Event, Fill, Outgoing, Policy, QueueState, Received, Schedule,
    Selection, SendStatus, SubQueue, Topic, Unique,
};
use client::{Code, Error};
use fixture::{Nodes, Setup};
use harness::cluster::usage::disk_bytes;
use std::sync::Mutex;
use std::thread::scope;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wait::{STALL_MAX, TIMEOUT};

const SHORT: Duration = Duration::from_millis(50);
const FEW: Policy = Policy { partitions: 2, ..Policy::DEFAULT };
const ONE: ConsumerOptions = ConsumerOptions::DEFAULT;
const AHEAD: ConsumerOptions = ConsumerOptions { prefetch: 256, ..ONE };
/// The number of 1 KiB messages in the backlog. Together they are three times `--queue-memory`.
const BACKLOG: u32 = 24_000;

pub type TestResult = Result<(), Error>;

pub fn start() -> Nodes {
    Setup::one_node().shards(3).start()
}

#[test]
fn a_backlog_beyond_memory_outlives_restart_and_restore_and_gives_its_files_back() -> TestResult {
    let setup = Setup::failover(3).shards(backup::SHARDS);
    let mut cluster = setup.flags(&["--queue-memory", "8MiB"]).start();
    let topic = create(&cluster, "backlog", Policy::DEFAULT)?;
    topic.send(Outgoing::new("oldest").dedup("once").delay(TIMEOUT * 60)).wait()?;
    for first in (0..BACKLOG).step_by(500) {
        for sent in topic.send_all((first..first + 500).map(payload)).wait()? {
            sent?;
        }
    }
    let dir = cluster.data_dir().to_owned();
    let page_bytes = || disk_bytes(&dir, "/pages/");
    wait::until_seen("the backlog is in page files", page_bytes, |&it| it > 3 * (12 << 20));

    // Check that a consumer survives a restart of all nodes. Its session has a short TTL, so that
    // the client also loses the session during the outage.
    let mortal = cluster.config().session_ttl(Duration::from_secs(1)).connect()?;
    let (session, mut idle) =
        (mortal.session(), mortal.topic("idle").without_creating().consumer(AHEAD));
    assert!(idle.next(SHORT).wait()?.is_none());
    cluster.kill_all();
    wait::until("the session is lost", || mortal.session() != session);
    cluster.restart_all();
    cluster.client().queue("idle").push("x").wait()?;
    assert!(idle.next(TIMEOUT).wait()?.is_some());

    let file = dir.join("tercet.backup");
    backup::done(&cluster, &["backup", &file.to_string_lossy()]);
    consume_backlog(&cluster)?;
    let restored = backup::restored(&file);
    consume_backlog(&restored)?;

    wait::until_seen("the page files are removed", page_bytes, |&it| it < 3 * (4 << 20));
    Ok(())
}

#[test]
fn a_backlog_stops_at_its_disk_share_and_unread_damage_is_repaired() -> TestResult {
    let on =
        &Setup::replicated(3).flags(&["--queue-memory", "1MiB", "--queue-disk", "6MiB"]).start();
    let topic = create(on, "hog", Policy { partitions: 1, ..FEW })?;
    let send = || topic.send_all((0..900).map(payload)).wait()?.remove(0);
    assert_eq!((0..8).find_map(|_| code(send())), Some(Code::QueueDisk));
    on.client().queue("neighbour").push("x").wait()?;
    on.await_log(on.leader(0), "--queue-disk");

    let dir = on.nodes()[0].data_dir.join("engine-00/pages");
    wait::until_seen("the backlog is in page files", || disk_bytes(&dir, ""), |&it| it > 4 << 20);
    let files = std::fs::read_dir(dir).expect("it is there").flatten().map(|it| it.path());
    let read = |file: &std::path::Path| std::fs::read(file).expect("it is there");
    let pages = files.filter(|it| it.extension().is_some_and(|it| it == "page"));
    let pages: Vec<_> = pages.map(|file| (read(&file), file)).collect();
    pages.iter().for_each(|(_, file)| std::fs::write(file, "rot").expect("it is written"));
    wait::until("a page is repaired", || pages.iter().any(|(good, file)| read(file) == *good));
    Ok(())
}

#[test]
fn a_node_warns_of_its_memory_before_it_refuses_a_push() -> TestResult {
    let cluster = Setup::one_node().flags(&["--queue-memory", "1MiB"]).start();
    let topic = create(&cluster, "hog", Policy { partitions: 1, ..FEW })?;
    let send = || topic.send_all(["x"; 900]).wait()?.remove(0);
    assert!(!cluster.log(1).contains("raise --queue-memory"));
    // Fill 82 % of the memory budget for per-message metadata. That must trigger the warning, but
    // no refusal yet.
    (0..15).try_for_each(|_| send().map(drop))?;
    cluster.await_log(1, "raise --queue-memory");
    assert_eq!((0..3).find_map(|_| code(send())), Some(Code::QueueMemory));
    Ok(())
}

fn payload(number: u32) -> Vec<u8> {
    format!("{number:08}").repeat(128).into_bytes()
}

/// Consumes the backlog, except its oldest message.
fn consume_backlog(cluster: &Nodes) -> TestResult {
    let topic = cluster.client().topic("backlog");
    let (mut consumer, mut all) =
        (topic.consumer(ConsumerOptions { prefetch: 4_096, ..ONE }), Vec::new());
    while all.len() < BACKLOG as usize {
        let batch = consumer.next_batch(4_096, TIMEOUT).wait()?;
        assert!(!batch.is_empty(), "only {} came", all.len());
        Received::ack_all_with(&batch, AckKind::Ack).wait()?.into_iter().collect::<TestResult>()?;
        all.extend(batch.iter().map(|it| it.payload.clone()));
    }
    all.sort();
    assert!(all.into_iter().eq((0..BACKLOG).map(payload)));
    assert_eq!(topic.peek(Selection::of(SubQueue::Live)).next(1).wait()?[0].payload, "oldest");
    assert_eq!(
        topic.send(Outgoing::new("again").dedup("once")).wait()?.fate,
        SendStatus::Duplicate
    );
    Ok(())
}

#[test]
fn a_topic_grows_under_load_and_no_group_is_reordered() -> TestResult {
    let on = &Setup::replicated(3).shards(3).start();
    const GROUPS: u8 = 24;
    const EACH: u8 = 20;
    let topic = create(on, "grow", FEW)?;
    let handled = Mutex::new(vec![0; GROUPS.into()]);
    let handled = || handled.lock().expect("nobody panics");
    let consume = |prefetch| {
        let mut consumer = on.client().topic("grow").consumer(ConsumerOptions { prefetch, ..ONE });
        repeat_until("all messages are handled in 7 partitions", || {
            let batch = consumer.next_batch(8, SHORT).wait()?;
            for message in &batch {
                let next = &mut handled()[usize::from(message.group[0])];
                assert_eq!(message.payload[0], *next);
                *next += 1;
            }
            assert!(Received::ack_all_with(&batch, AckKind::Ack).wait()?.iter().all(Result::is_ok));
            Ok(handled().iter().all(|it| *it == EACH)
                && topic.stats().wait()?.total.policy.settled == 7)
        });
    };
    scope(|scope| {
        let _consumers = [0, 32].map(|prefetch| scope.spawn(move || consume(prefetch)));
        for round in 0..EACH {
            if round == 5 || round == 10 {
                on.client().topic("grow").grow(if round == 5 { 4 } else { 7 }).wait()?;
            }
            if round == EACH - 1 {
                await_stats(&topic, "the topic is empty", |it| it.bytes == 0);
            }
            let messages = (0..GROUPS).map(|group| Outgoing::new([round]).group([group]));
            assert!(topic.send_all(messages).wait()?.iter().all(Result::is_ok));
        }
        assert!(topic.stats().wait()?.partitions[4..].iter().any(|it| it.totals.pushed > 0));
        assert_eq!(code(topic.grow(3).wait()), Some(Code::PolicyUnfit));
        Ok(())
    })
}

#[test]
fn each_message_of_a_send_has_its_own_status() -> TestResult {
    let on = &start();
    let topic = create(on, "fates", Policy { messages_max: 4, ..FEW })?;
    let [full, free] = [0, 1].map(|partition| Outgoing::new("x").group(key_of(partition, 2)));
    let unique = |how| free.clone().unique(how);
    let mut messages =
        vec![free.clone().sequence("me", 1), unique(Unique::Refuse), unique(Unique::Coalesce)];
    messages.extend(vec![full; 5]);
    let sent = topic.send_all(messages).wait()?;
    let statuses: Vec<_> =
        sent.iter().map(|it| it.as_ref().map(|it| it.fate).map_err(Error::code)).collect();
    assert_eq!(
        statuses[..3],
        [Ok(SendStatus::Queued), Err(Some(Code::NotUnique)), Ok(SendStatus::Coalesced)]
    );
    assert_eq!(statuses[3..], [Err(Some(Code::QueueFull)); 5]);
    assert_eq!(topic.purge(Selection::of(SubQueue::Live)).wait()?, 1);
    let again = topic.send(free.sequence("me", 1)).wait()?;
    assert_eq!((again.id, again.fate), (sent[0].clone()?.id, SendStatus::Duplicate));
    let largest = Outgoing::new(vec![7; 1 << 20]).group([1; 128]).dedup([2; 128]).tag([3; 128]);
    assert!(matches!(
        topic.send(largest.clone().header("a", "b")).wait(),
        Err(Error::Invalid { .. })
    ));
    topic.send(largest).wait()?;
    assert_eq!(take(&topic)?.payload.len(), 1 << 20);
    Ok(())
}

#[test]
fn a_topic_is_made_by_its_first_use_also_after_it_was_deleted() -> TestResult {
    let on = &start();
    let (topic, other) = (on.client().topic("made"), on.client().topic("made"));
    for _ in 0..2 {
        assert_eq!(other.policy().wait()?, None);
        topic.send(Outgoing::new("x").group(key_of(5, 16))).wait()?;
        assert_eq!(other.policy().wait()?, Some(Policy::DEFAULT));
        assert_eq!(take(&other)?.id.partition, 5);
        other.delete().wait()?;
    }
    Ok(())
}

#[test]
fn a_poison_message_takes_no_prefetched_neighbour_with_it() -> TestResult {
    let on = &start();
    let topic = create(on, "poison", Policy { partitions: 1, deliveries_max: 2, ..FEW })?;
    topic.send_all(["a", "poison", "b", "c"]).wait()?;
    let mut handled = Vec::new();
    repeat_until("the other messages are handled", || {
        let client = on.client();
        let mut consumer = client.topic("poison").consumer(AHEAD);
        while let Some(message) = consumer.next(SHORT).wait()?.filter(|it| it.payload != "poison") {
            message.ack().wait()?;
            handled.push(message.payload.clone());
        }
        // Close the session while it still has unacked messages.
        client.close();
        Ok(handled.len() == 3)
    });
    assert_eq!(handled, ["a", "b", "c"]);
    let dead = topic.peek(Selection::of(SubQueue::Dead)).next(9).wait()?;
    assert_eq!((dead.len(), dead[0].failures, dead[0].history[1].event), (1, 2, Event::Orphaned));
    Ok(())
}

#[test]
fn what_a_consumer_has_not_handed_out_goes_back_uncounted() -> TestResult {
    let on = &start();
    let topic = create(on, "drain", FEW)?;
    topic.send_all(["a", "b", "c"]).wait()?;
    for left in [2, 1] {
        let mut consumer = topic.consumer(AHEAD);
        consumer.next(TIMEOUT).wait()?.expect("there is one").ack().wait()?;
        assert_eq!(topic.stats().wait()?.total.in_flight, left);
        if left == 2 {
            consumer.drain().wait()?
        } else {
            drop(consumer)
        }
        await_stats(&topic, "the rest is ready again", |it| (it.ready, it.waiters) == (left, 0));
    }
    assert_eq!(take(&topic)?.failures, 0);
    Ok(())
}

#[test]
fn all_groups_and_consumers_are_seen_behind_a_backlog() -> TestResult {
    let on = &start();
    let topic = create(on, "behind", Policy { partitions: 1, ..FEW })?;
    for _ in 0..5 {
        topic.send_all((0..900).map(|_| Outgoing::new("old").priority(255))).wait()?;
    }
    topic.send_all((0..600).map(|n| Outgoing::new("new").group(format!("{n}")))).wait()?;
    let other = on.client().topic("behind");
    let _held = [take(&topic)?, take(&other)?, take(&other)?];

    let mut consumers: Vec<_> = topic.consumers().wait()?.values().map(|it| it.messages).collect();
    consumers.sort_unstable();
    assert_eq!(consumers, [1, 2]);
    let groups: Vec<_> = topic.groups().wait()?.values().map(|it| it.messages).collect();
    assert_eq!(groups, [1; 600]);
    Ok(())
}

#[test]
fn a_prefetched_message_is_not_handed_out_after_its_visibility() -> TestResult {
    let on = &start();
    let topic = create(on, "stale", FEW)?;
    topic.send_all(["a", "b"]).wait()?;
    // A consumer that stalls for half of the timeout gives its prefetch back uncounted, so leave
    // room for a busy host.
    let mut consumer = topic.consumer(ConsumerOptions { visibility: 2 * STALL_MAX, ..AHEAD });
    let first = consumer.next(TIMEOUT).wait()?.expect("there is one");
    await_stats(&topic, "the deliveries time out", |it| it.in_flight == 0);
    assert_eq!(code(first.ack().wait()), Some(Code::StaleDelivery));
    assert!(consumer.next(TIMEOUT).wait()?.expect("it comes again").failures > 0);
    Ok(())
}

#[test]
fn an_effect_and_its_acknowledgement_are_one_entry_under_a_lock() -> TestResult {
    let on = &start();
    let client = on.client();
    let (from, to) = (create(on, "from/{t}", FEW)?, create(on, "to/{t}", FEW)?);
    on.client().topic("to/{t}").grow(8).wait()?;
    from.send_all(["a", "b"]).wait()?;
    let guard = client.lock("lock/{t}").acquire().wait()?;
    let step = |message: &Received| {
        let next = Outgoing::new("next").group(key_of(7, 8));
        client
            .batch()
            .increment("count/{t}", 1, None)
            .publish(&to, next)
            .ack_received(message)
            .under(&guard)
    };
    let first = take(&from)?;
    step(&first).wait()?;
    assert!(step(&first).wait().is_err());
    let late = step(&take(&from)?);
    guard.release().wait()?;
    assert_eq!(code(late.wait()), Some(Code::GuardStale));
    assert_eq!(
        (from.stats().wait()?.total.in_flight, to.stats().wait()?.partitions[7].ready),
        (1, 1)
    );
    Ok(())
}

#[test]
fn a_request_gets_its_own_reply_or_expires() -> TestResult {
    let on = &start();
    let (asks, serves) = (create(on, "rpc", FEW)?, on.client().topic("rpc"));
    let asked = ["a", "b"].map(|it| (it, asks.request(it, TIMEOUT)));
    for _ in &asked {
        let request = take(&serves)?;
        request.reply(request.payload.repeat(2)).wait()?;
    }
    for (printed, reply) in asked {
        assert_eq!(reply.wait()?.expect("it was answered").payload, printed.repeat(2));
    }
    assert_eq!(asks.request("late", SHORT).wait()?, None);
    await_stats(&asks, "the request is dead-lettered", |it| it.dead == 1);
    Ok(())
}

#[test]
fn a_request_makes_its_consumer_push_to_no_other_queue() -> TestResult {
    let on = &start();
    let topic = create(on, "forged", FEW)?;
    let forged = Outgoing::new("x").header("reply-to", "payments").header("correlation-id", "1");
    topic.send(forged.header("deadline-ms", "60000")).wait()?;
    assert!(matches!(take(&topic)?.reply("pay").wait(), Err(Error::Invalid { .. })));
    Ok(())
}

#[test]
fn a_message_waits_for_its_time_in_the_partition_of_its_key_and_may_be_rejected() -> TestResult {
    let on = &start();
    let (topic, now) = (create(on, "keyed", FEW)?, SystemTime::now());
    for (payload, time) in [("later", now + TIMEOUT * 60), ("due", now - TIMEOUT)] {
        let sent = topic.send(Outgoing::new(payload).key(key_of(1, 2)).not_before(time)).wait()?;
        assert_eq!(sent.id.partition, 1);
    }
    take(&topic)?.reject().wait()?;
    let first = |side| topic.peek(Selection::of(side)).next(1).wait().map(|mut it| it.remove(0));
    assert_eq!(first(SubQueue::Dead)?.payload, "due");
    assert!((TIMEOUT * 59..=TIMEOUT * 60).contains(&first(SubQueue::Live)?.due));
    Ok(())
}

#[test]
fn an_overflow_consumer_leaves_a_new_message_to_others_first() -> TestResult {
    let on = &start();
    let topic = create(on, "spare", Policy { partitions: 1, ..FEW })?;
    let mut spare = topic.consumer(ConsumerOptions { overflow: true, ..AHEAD });
    repeat_until("the consumer waits", || {
        Ok(spare.next(SHORT).wait()?.is_none() && topic.stats().wait()?.total.waiters == 1)
    });
    topic.send("x").wait()?;
    let age = spare.next(TIMEOUT).wait()?.expect("nobody else took it").age;
    assert!(age > Duration::from_millis(200), "{age:?}");
    Ok(())
}

#[test]
fn a_consumer_knows_that_its_session_is_over_before_another_has_its_message() -> TestResult {
    let on = &start();
    let (topic, client) = (create(on, "orphan", FEW)?, on.client());
    topic.send("x").wait()?;
    let held = take(&client.topic("orphan"))?;
    assert!(!held.session_remaining().is_zero());
    client.close();
    assert_eq!(take(&topic)?.history[0].event, Event::Orphaned);
    assert!(held.session_remaining().is_zero());
    Ok(())
}

#[test]
fn a_delete_beside_a_producer_leaves_no_message_without_its_topic() -> TestResult {
    let on = &Setup::replicated(3).shards(3).start();
    let (topic, client) = (on.client().topic("raced"), on.client());
    let send = || topic.send(Outgoing::new("x").key(key_of(5, 16))).wait();
    for _ in 0..5 {
        send()?;
        scope(|scope| {
            let deletes = scope.spawn(|| client.topic("raced").delete().wait());
            repeat_until("the deletion reaches partition 5", || {
                Ok(deletes.is_finished()
                    || client.topic("raced#5").stats().wait()?.total.version == 0)
            });
            send()
        })?;
        let left = client.topic("raced#5").stats().wait()?.total.ready;
        assert_eq!(client.topic("raced").stats().wait()?.total.ready, left);
    }
    Ok(())
}

#[test]
fn a_topic_leaves_a_queue_with_a_partition_s_name_alone() -> TestResult {
    let on = &start();
    let client = on.client();
    let (topic, third) = (client.topic("build"), client.topic("build#3").without_creating());
    third.send("mine").wait()?;
    let refused = topic.send("x").wait().expect_err("its partition 3 is taken");
    assert!(refused.to_string().contains("the queue \"build#3\""), "{refused}");
    assert_eq!(topic.policy().wait()?, None);
    topic.create(FEW).wait()?;
    assert_eq!(code(topic.grow(4).wait()), Some(Code::PolicyUnfit));
    assert!(matches!(client.topic("build#1").delete().wait(), Err(Error::Invalid { .. })));
    topic.delete().wait()?;
    assert_eq!(third.stats().wait()?.total.ready, 1);
    // Check that the server also refuses a topic if a partition's queue name is taken. Give
    // `build#1`, the name of partition 1, a schedule but no messages, so that the client's own
    // check misses the conflict.
    let hourly = Schedule::every(Duration::from_secs(3_600), "x");
    client.topic("build#1").without_creating().schedule("tick", hourly).wait()?;
    assert_eq!(code(topic.create(FEW).wait()), Some(Code::PolicyUnfit));
    assert_eq!(topic.policy().wait()?, None);
    Ok(())
}

#[test]
fn a_replay_goes_on_behind_its_committed_position() -> TestResult {
    let on = &start();
    let topic = create(on, "kept", Policy { retain_ms: 600_000, ..FEW })?;
    topic.send_all(["a", "b", "c"].map(|it| Outgoing::new(it).group("g"))).wait()?;
    let batch = topic
        .consumer(ConsumerOptions { fill: Fill::Group, ..ONE })
        .next_batch(9, TIMEOUT)
        .wait()?;
    assert_eq!(Received::ack_all_with(&batch, AckKind::Ack).wait()?, vec![Ok(()); 3]);
    let mut reader = topic.replay().named("audit");
    assert_eq!(reader.next(1).wait()?[0].payload, "a");
    reader.commit().wait()?;
    let rest = reader.next(9).wait()?;
    assert!(rest.len() == 2 && reader.next(9).wait()?.is_empty());
    assert_eq!(topic.replay().named("audit").next(9).wait()?[0].payload, "b");
    assert_eq!(topic.replay().from(rest[1].id).next(9).wait()?[0].payload, "c");
    Ok(())
}

#[test]
fn schedules_tick_by_interval_and_by_cron_in_a_zone() -> TestResult {
    let on = &start();
    let topic = create(on, "ticks", FEW)?;
    assert_eq!(
        code(topic.schedule("bad", Schedule::cron("61 * * * *", "")).wait()),
        Some(Code::BadSchedule)
    );
    let has_zones = std::path::Path::new("/usr/share/zoneinfo/Asia/Tokyo").exists();
    let zone = if has_zones { "Asia/Tokyo" } else { "JST-9" }.into();
    topic.schedule("daily", Schedule { zone, ..Schedule::cron("30 9 * * *", "tick") }).wait()?;
    topic.schedule("often", Schedule::every(Duration::from_secs(1), "tick")).wait()?;
    assert_eq!(take(&topic)?.payload, "tick");
    topic.unschedule("often").wait()?;
    let next = topic.schedules().wait()?[0].next.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    assert_eq!(next.map(|it| it.as_secs() % 86_400), Some(30 * 60));
    topic.delete().wait()
}

#[test]
fn the_outbox_the_worker_and_the_redrive_mail_each_order_once() -> TestResult {
    let on = &start();
    let (client, mut mailed, mut redriven) = (on.client(), Vec::new(), 0);
    orders::set_up(&client)?;
    orders::place(&client, "bob", "tea")?;
    orders::place(&client, "ada", "ink")?;
    assert!(orders::place(&client, "ada", "ink").is_err());
    orders::relay(&client)?;
    repeat_until("both orders are mailed", || {
        orders::work(&client, |message| {
            let works = message.group == "ada" || redriven > 0;
            mailed.extend(works.then(|| message.payload.clone()));
            works
        })?;
        redriven += orders::redrive(&client, "bob")?;
        Ok(mailed.len() >= 2)
    });
    assert!(mailed == ["ink", "tea"] && redriven == 1, "{mailed:?} {redriven}");
    Ok(())
}

pub fn create(on: &Nodes, name: &str, policy: Policy) -> Result<Topic, Error> {
    let topic = on.client().topic(name);
    topic.create(policy).wait().map(|()| topic)
}

/// Waits until a topic's statistics satisfy `holds`.
#[track_caller]
fn await_stats(topic: &Topic, what: &str, holds: impl Fn(&QueueState<'_>) -> bool) {
    wait::until_seen(what, || topic.stats().wait().expect("the cluster answers").total, holds);
}

/// Repeats `step` until it returns true. No call in it may fail.
#[track_caller]
fn repeat_until(what: &str, mut step: impl FnMut() -> Result<bool, Error>) {
    wait::until(what, || step().expect("no call fails"));
}

fn take(topic: &Topic) -> Result<Received, Error> {
    Ok(topic.pop(ONE, TIMEOUT).wait()?.expect("a message comes"))
}

fn code<T>(result: Result<T, Error>) -> Option<Code> {
    result.err()?.code()
}

/// Returns a key that selects `partition` out of `partitions`.
fn key_of(partition: u32, partitions: u32) -> [u8; 1] {
    let belongs = |key: &[u8; 1]| wire::queues::partition::of(key, partitions) == partition;
    (0..=255).map(|it| [it]).find(belongs).expect("one of so many does")
}
