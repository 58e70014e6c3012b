//! Tests outages of the whole cluster. The downtime must count towards TTLs. Consumers, watches and
//! long lock waits must resume when the cluster returns.

use client::topic::{Consumer, ConsumerOptions, Policy};
use client::{Client, Error};
use fixture::{Nodes, Setup, servers};
use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::thread::{sleep, spawn};
use std::time::Duration;
use wait::TIMEOUT;

const TTL: Duration = Duration::from_secs(4);
const OUTAGE: Duration = Duration::from_secs(30);
const IDLE: Duration = Duration::from_secs(1);

/// Waits until every node has saved its `stamp` file. The file contains the clock readings from
/// which a restarted node measures the outage. Its presence also shows that the cluster has reached
/// the feature level at which downtime counts towards TTLs.
fn wait_for_stamps(cluster: &Nodes) {
    for node in cluster.nodes() {
        let stamp = node.data_dir.join("engine-00/stamp");
        wait::until(&format!("{} exists", stamp.display()), || stamp.exists());
    }
}

#[test]
fn one_node_does_not_serve_a_key_whose_ttl_ended_during_an_outage() {
    assert_outage_counts(Setup::one_node().start());
}

#[test]
fn three_nodes_do_not_serve_a_key_whose_ttl_ended_during_an_outage() {
    assert_outage_counts(Setup::failover(3).start());
}

fn assert_outage_counts(mut cluster: Nodes) {
    let client = cluster.client();
    wait_for_stamps(&cluster);
    client.cache().put("short", "v").ttl(TTL).wait().expect("it is put");
    client.cache().put("long", "v").ttl(1_000 * TTL).wait().expect("it is put");
    client.close();

    cluster.kill_all();
    sleep(TTL + Duration::from_secs(2));
    cluster.restart_all();

    let client = cluster.client();
    let has = |key| client.cache().get(key).wait().expect("it is read").is_some();
    assert_eq!((has("short"), has("long")), (false, true));
}

/// A running `tercet` command, which is killed on drop.
struct Tool(Child);

impl Tool {
    fn start(cluster: &Nodes, line: &str) -> Tool {
        // The outage must exceed the deadline, so leave that at its default.
        let mut command = cluster.tool();
        command.env_remove("TERCET_DEADLINE").args(line.split(' '));
        Tool(command.stdout(Stdio::piped()).spawn().expect("the tool starts"))
    }

    fn prints(mut self, text: &str) -> bool {
        let lines = BufReader::new(self.0.stdout.take().expect("it is piped")).lines();
        lines.map_while(Result::ok).any(|line| line.contains(text))
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        let _ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Returns a consumer that has taken the first of 5 messages.
fn busy_consumer(client: &Client, prefetch: u32) -> Result<Consumer, Error> {
    let queue = client.topic(format!("backlog{prefetch}")).without_creating();
    queue.send_all(["job"; 5]).wait()?;
    let mut consumer = queue.consumer(ConsumerOptions { prefetch, ..ConsumerOptions::DEFAULT });
    consumer.next(TIMEOUT).wait()?.expect("a message is ready").ack().wait()?;
    Ok(consumer)
}

/// Consumes until the queue is idle, and counts the acknowledged messages.
fn consume_all(mut consumer: Consumer) -> Result<usize, Error> {
    let mut acked = 0;
    while let Some(message) = consumer.next(IDLE).wait()? {
        acked += usize::from(message.ack().wait().is_ok());
    }
    Ok(acked)
}

#[test]
fn the_loops_and_long_waits_of_the_library_and_the_tool_survive_an_outage() -> Result<(), Error> {
    let mut cluster = Setup::one_node().start();
    let client = Client::connect(servers(&cluster))?;
    client.topic("jobs").create(Policy { trace_one_in: 1, ..Policy::DEFAULT }).wait()?;
    let guard = client.lock("report").acquire().wait()?;
    let tools = [
        ("cache watch config/", "config/colour"),
        ("queue tail jobs", "pushed"),
        ("queue work jobs --count 1 -- cat", "late"),
        ("lock run report --wait 1h -- echo granted", "granted"),
    ];
    let tools = tools.map(|(line, prints)| (line, Tool::start(&cluster, line), prints));
    let (acquire, mut watch) = (
        client.lock("report").acquire_within(Duration::MAX),
        client.cache().watch("config/").wait()?,
    );
    let (granted, changed) = (spawn(|| acquire.wait()), spawn(move || watch.next()));
    wait::until_eq(
        "both wait",
        || client.locks().show("report").wait().map(|it| it.waiters),
        Ok(2),
    );
    let mut idle = client.topic("quiet").consumer(ConsumerOptions::DEFAULT);
    assert!(idle.next(IDLE).wait()?.is_none());
    let consumers = [idle, busy_consumer(&client, 0)?, busy_consumer(&client, 1)?];

    cluster.kill(1).unwrap();
    let consumed = consumers.map(|consumer| spawn(|| consume_all(consumer)));
    sleep(OUTAGE);
    assert!(!consumed.iter().any(|it| it.is_finished()) && !guard.is_valid());
    cluster.restart(1, &[]).unwrap();

    let [idle, plain, prefetched] = consumed.map(|it| it.join().unwrap().unwrap());
    // The prefetching consumer may get only 3 of its 4 remaining messages. It prefetched one before
    // the outage, with a session that the client has since lost. The cluster may still count that
    // message as delivered, and so not have redelivered it yet.
    assert!(idle == 0 && plain == 4 && prefetched >= 3, "{idle}, {plain}, {prefetched}");
    client.cache().put("config/colour", "red").wait()?;
    client.topic("jobs").send("late").wait()?;
    assert_eq!(changed.join().unwrap().unwrap()?.value, "red");
    assert!(granted.join().unwrap()?.is_valid() && !guard.is_valid());
    for (line, tool, text) in tools {
        assert!(tool.prints(text), "{line}");
    }
    Ok(())
}

#[test]
fn bounded_waits_report_an_outage_within_the_deadline() -> Result<(), Error> {
    let mut cluster = Setup::one_node().start();
    let client = client::Config::new(servers(&cluster)).session_ttl(10 * OUTAGE).connect()?;
    let mut consumer = client.topic("quiet").consumer(ConsumerOptions::DEFAULT);
    assert!(consumer.next(IDLE).wait()?.is_none());
    let mut watch = client.cache().watch("config/").wait()?;
    assert_eq!(watch.next_within(IDLE)?, None);

    cluster.kill(1).unwrap();
    assert!(watch.next_within(IDLE).is_err_and(|it| it.is_transient()));
    // Inspect up to 4 errors, because the consumer also fails to read the topic's policy, and may
    // report that first.
    let mut errors = (0..4).filter_map(|_| consumer.next_or_error(IDLE).wait().err());
    assert!(errors.any(|it| it.to_string().contains("partition 0 does not answer")));
    Ok(())
}
