//! Tercet, driven through the public API of its client library, or through its Redis port.

use super::valkey::RespServer;
use super::{Cluster, Connection, Product, QUEUE, TOPIC, lock_name, subscription_name};
use crate::limits::{LEASE, RECEIVE_WAIT, SUBSCRIPTIONS};
use crate::load::{Session, Value};
use crate::plan::{Operation, System};
use crate::process::{Group, NotInstalled, address, free_ports, version_of};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use client::topic::{ConsumerOptions, Policy, SubscriptionOptions, Topic};
use client::{Cache, Client, Config, Queue};
use std::path::Path;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const TOO_OLD: NotInstalled = NotInstalled("This tercetd is older than the Redis protocol.");
/// The name of the plain queue. [`QUEUE`] is a topic with only its default subscription.
const PLAIN_QUEUE: &str = "plain-jobs";

pub struct Tercet {
    version: String,
    addresses: Vec<String>,
}

pub async fn start(group: &mut Group, tercetd: &Path, nodes: usize) -> Result<Tercet> {
    let cluster = start_nodes(group, tercetd, nodes, None).await?;
    let client = Config::new(&cluster.addresses).start().await?;

    // With one partition a topic has one leader, like the queues of the other systems.
    let policy = || Policy { partitions: 1, ..Policy::DEFAULT };
    client.topic(QUEUE).create(policy()).await?;

    let topic = client.topic(TOPIC);
    topic.create(policy()).await?;
    for it in 0..SUBSCRIPTIONS {
        topic.subscribe(subscription_name(it), SubscriptionOptions::new()).await?;
    }
    topic.subscription("default").delete().await?;
    Ok(cluster)
}

/// Starts a cluster of `nodes` nodes. Only the first serves the Redis protocol.
pub async fn start_resp(group: &mut Group, tercetd: &Path, nodes: usize) -> Result<RespServer> {
    let help = group.command(&tercetd.canonicalize()?).arg("--help").output()?;
    ensure!(String::from_utf8_lossy(&help.stdout).contains("--resp"), TOO_OLD);
    let [port] = free_ports()?;
    let native = start_nodes(group, tercetd, nodes, Some(port)).await?.product();
    let acknowledges = match nodes {
        1 => native.acknowledges,
        _ => "Writes and locks after a sync on a majority. Reads are linearizable.",
    };
    let name = System::TercetResp.name();
    RespServer::ready(group, port, Product { name, library: "redis", acknowledges, ..native }).await
}

async fn start_nodes(
    group: &mut Group,
    tercetd: &Path,
    nodes: usize,
    resp_port: Option<u16>,
) -> Result<Tercet> {
    let missing =
        || format!("cannot find {}. Run `make release`, or pass --tercetd", tercetd.display());
    let program = tercetd.canonicalize().with_context(missing)?;
    let version = version_of(&program)?;
    let (ports, http) = (free_ports::<3>()?, free_ports::<3>()?);
    let addresses: Vec<_> = ports[..nodes].iter().copied().map(address).collect();
    let peers: Vec<_> = (1..).zip(&addresses).map(|(id, at)| format!("{id}={at}")).collect();
    for (node, listen) in addresses.iter().enumerate() {
        let name = format!("tercet-{}", node + 1);
        let mut command = group.node_command(&name, &program)?;
        command.args(["--node", &(node + 1).to_string(), "--peers", &peers.join(",")]);
        command.args(["--listen", listen, "--http", &address(http[node]), "--data-dir", &name]);
        // Give each node one data thread. By default each node would use every CPU.
        command.args(["--cores", "1", "--pin", "none"]);
        if let (0, Some(port)) = (node, resp_port) {
            command.args(["--resp", &address(port)]);
        }
        group.spawn(&name, &mut command)?;
    }
    for port in &http[..nodes] {
        group.retry(async || check_ready(*port).await).await?;
    }
    Ok(Tercet { version, addresses })
}

async fn check_ready(port: u16) -> Result<()> {
    let mut stream = TcpStream::connect(address(port)).await?;
    stream
        .write_all(b"GET /readyz HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n")
        .await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    ensure!(response.starts_with("HTTP/1.1 200"), "/readyz answered {response:?}");
    Ok(())
}

#[async_trait(?Send)]
impl Cluster for Tercet {
    fn product(&self) -> Product {
        let acknowledges = if self.addresses.len() == 1 {
            "Writes and locks after a sync. Nothing is replicated."
        } else {
            "Writes, locks, publishes, deliveries and acks after a sync on a majority. \
             Reads are linearizable, under a leader lease."
        };
        Product { name: "Tercet", version: self.version.clone(), library: "tercet", acknowledges }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        Ok(Box::new(Config::new(&self.addresses).start().await?))
    }
}

#[async_trait(?Send)]
impl Connection for Client {
    async fn session(&self, client: usize, operation: Operation) -> Result<Box<dyn Session>> {
        Ok(match operation {
            Operation::Publish | Operation::Consume => {
                Box::new(TopicSession { topic: self.topic(QUEUE), subscription: self.topic(QUEUE) })
            }
            Operation::FanOutPublish | Operation::FanOutConsume => {
                let topic = self.topic(TOPIC);
                let subscription = topic.subscription(subscription_name(client));
                Box::new(TopicSession { topic, subscription })
            }
            Operation::PlainPublish | Operation::PlainConsume => {
                Box::new(PlainQueueSession { queue: self.queue(PLAIN_QUEUE) })
            }
            Operation::Put | Operation::Get | Operation::LockPair => {
                let lock = lock_name(client);
                Box::new(TercetSession { client: self.clone(), cache: self.cache(), lock })
            }
        })
    }

    async fn close(&self) -> Result<()> {
        Client::close(self.clone());
        Ok(())
    }
}

struct TercetSession {
    client: Client,
    cache: Cache,
    lock: String,
}

#[async_trait]
impl Session for TercetSession {
    async fn put(&mut self, key: &str, value: &Value) -> Result<()> {
        self.cache.put(key, value.bytes()).await?;
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Result<Value> {
        Value::parse(&self.cache.get(key).await?.context("a key is missing")?.value)
    }

    async fn lock_pair(&mut self) -> Result<()> {
        let guard = self.client.lock(&self.lock).acquire().await?;
        Ok(guard.release().await?)
    }
}

struct PlainQueueSession {
    queue: Queue,
}

#[async_trait]
impl Session for PlainQueueSession {
    async fn publish(&mut self, message: &Value) -> Result<()> {
        self.queue.push(message.bytes()).await?;
        Ok(())
    }

    async fn consume(&mut self) -> Result<Option<Value>> {
        let Some(message) = self.queue.pop(LEASE, RECEIVE_WAIT).await? else { return Ok(None) };
        let value = Value::parse(&message.payload);
        message.ack().await?;
        value.map(Some)
    }
}

struct TopicSession {
    topic: Topic,
    subscription: Topic,
}

#[async_trait]
impl Session for TopicSession {
    async fn publish(&mut self, message: &Value) -> Result<()> {
        self.topic.send(message.bytes().to_vec()).await?;
        Ok(())
    }

    async fn consume(&mut self) -> Result<Option<Value>> {
        let options = ConsumerOptions { visibility: LEASE, ..ConsumerOptions::DEFAULT };
        let popped = self.subscription.pop(options, RECEIVE_WAIT).await?;
        let Some(message) = popped else { return Ok(None) };
        message.ack().await?;
        Value::parse(&message.payload).map(Some)
    }
}
