//! RabbitMQ with three nodes, one quorum queue, and a fanout exchange with five more.
//!
//! Each client has a channel. A publisher waits for each confirm. AMQP has no reply to a consumer's
//! acknowledgement. But a consumer has a prefetch of 1, so it gets its next message only after the
//! broker has processed that acknowledgement.
//!
//! The nodes use a private Erlang port mapper (epmd) in the same process group. The default one
//! would listen on every interface and outlive the run.

use super::{Cluster, Connection, Product, QUEUE, TOPIC, subscription_name};
use crate::limits::{RECEIVE_WAIT, SUBSCRIPTIONS};
use crate::load::{Session, Value};
use crate::plan::Operation;
use crate::process::{Group, NotInstalled, address, find, free_ports, version_in};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use futures_util::StreamExt;
use lapin::options::{BasicPublishOptions, ExchangeDeclareOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Confirmation, ExchangeKind};
use std::fs::{self, File, Permissions};
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use tokio::net::TcpStream;
use tokio::time::timeout;

const INSTALL: NotInstalled = NotInstalled(
    "Install rabbitmq-server from conda-forge or Debian, and put it and `epmd` in PATH.",
);

/// The candidate paths of RabbitMQ's start script, relative to a directory in `PATH`, as Debian and
/// conda-forge install it. The plain `rabbitmq-server` comes last, because it is a wrapper that
/// uses the system-wide account or directory.
const SCRIPTS: [&str; 3] = [
    "../lib/rabbitmq/bin/rabbitmq-server",
    "../lib/rabbitmq/sbin/rabbitmq-server",
    "rabbitmq-server",
];

/// The flags of every Erlang VM, including any short-lived one that a node starts. They disable the
/// default port mapper and bind sockets to loopback. That includes the UDP socket that the syslog
/// library opens while a node boots.
const ERLANG_FLAGS: &str = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1} \
                            -syslog protocol {rfc3164,udp,[{ip,{127,0,0,1}}]}";

/// AMQP's reply code for a normal close.
const REPLY_SUCCESS: u16 = 200;
/// AMQP's delivery mode for a persistent message.
const PERSISTENT: u8 = 2;

pub struct Rabbitmq {
    version: String,
    /// The port of the node that declared the queue, and therefore leads it.
    port: u16,
}

pub async fn start(group: &mut Group) -> Result<Rabbitmq> {
    let (script, epmd) = find(&SCRIPTS).zip(find(&["epmd"])).ok_or(INSTALL)?;
    let ([epmd_port], ports) = (free_ports()?, free_ports::<3>()?);
    let mut command = group.command(&epmd);
    group
        .spawn("epmd", command.args(["-address", "127.0.0.1", "-port", &epmd_port.to_string()]))?;
    group.retry(async || Ok(TcpStream::connect(address(epmd_port)).await?)).await?;
    write_cookie(group)?;
    for (id, port) in (1..).zip(ports) {
        spawn_node(group, &script, &Node { id, port, epmd_port })?;
    }
    // Wait until every node accepts clients, which means that it has joined the cluster. The queue
    // that is declared next then gets a replica on each node.
    for port in ports {
        group.retry(async || Connection::close(&connect(port).await?).await).await?;
    }
    let passive = QueueDeclareOptions { passive: true, ..QueueDeclareOptions::durable() };
    for (port, options) in ports.into_iter().zip([QueueDeclareOptions::durable(), passive, passive])
    {
        group.retry(async || declare(port, options).await).await?;
    }
    let log = group.log("rabbit-1");
    let version = log.split_once("Starting RabbitMQ").and_then(|(_, rest)| version_in(rest));
    Ok(Rabbitmq { version: version.context("the log of rabbit-1 has no version")?, port: ports[0] })
}

/// Writes the Erlang cookie, the nodes' shared secret. Nodes that start together would otherwise
/// race to create it.
fn write_cookie(group: &Group) -> Result<()> {
    let mut secret = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut secret)?;
    let cookie = group.write(".erlang.cookie", "")?;
    fs::set_permissions(&cookie, Permissions::from_mode(0o600))?;
    Ok(fs::write(cookie, format!("{:032x}", u128::from_le_bytes(secret)))?)
}

struct Node {
    id: u32,
    port: u16,
    epmd_port: u16,
}

fn spawn_node(group: &mut Group, script: &Path, node: &Node) -> Result<()> {
    let name = format!("rabbit-{}", node.id);
    let mut config = format!(
        "listeners.tcp.1 = {}\nqueue_leader_locator = client-local\n\
         cluster_formation.peer_discovery_backend = classic_config\n",
        address(node.port)
    );
    for id in 1..=3 {
        config += &format!("cluster_formation.classic_config.nodes.{id} = rabbit-{id}@localhost\n");
    }
    let [distribution_port] = free_ports()?;
    // Start Erlang's inter-node listener through VM flags. If RabbitMQ started it, RabbitMQ would
    // first test the port by listening on every interface.
    let distribution = format!(
        "-sname {name}@localhost -kernel inet_dist_listen_min {distribution_port} \
         -kernel inet_dist_listen_max {distribution_port}"
    );
    let mut command = group.node_command(&name, script)?;
    command
        .env("RABBITMQ_NODENAME", format!("{name}@localhost"))
        .env("RABBITMQ_CONFIG_FILE", group.write(&format!("{name}.conf"), &config)?)
        .env("RABBITMQ_ADVANCED_CONFIG_FILE", group.write("advanced.config", "[].\n")?)
        .env("RABBITMQ_CONF_ENV_FILE", group.dir().join("absent.conf"))
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", group.write(&format!("{name}.plugins"), "[].\n")?)
        .env("RABBITMQ_MNESIA_BASE", group.dir().join(&name))
        .env("RABBITMQ_LOG_BASE", group.dir())
        .env("RABBITMQ_LOGS", "-")
        .env("RABBITMQ_DIST_PORT", distribution_port.to_string())
        .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", distribution)
        // Leave the Erlang schedulers unbound. By default all three nodes would bind their first
        // scheduler to the same CPU.
        .env("RABBITMQ_SCHEDULER_BIND_TYPE", "u")
        .env("ERL_EPMD_PORT", node.epmd_port.to_string())
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_AFLAGS", ERLANG_FLAGS);
    group.spawn(&name, &mut command)
}

async fn connect(port: u16) -> Result<lapin::Connection> {
    let uri = format!("amqp://{}/%2f", address(port));
    Ok(lapin::Connection::connect(&uri, Default::default()).await?)
}

/// Creates the queues. With the `passive` option, only checks that the node knows them, which
/// proves that the node is in the same cluster.
async fn declare(port: u16, options: QueueDeclareOptions) -> Result<()> {
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
    arguments.insert("x-quorum-initial-group-size".into(), AMQPValue::LongInt(3));
    let connection = connect(port).await?;
    let channel = connection.create_channel().await?;
    channel.queue_declare(QUEUE.into(), options, arguments.clone()).await?;
    let durable = ExchangeDeclareOptions { durable: true, ..Default::default() };
    channel
        .exchange_declare(TOPIC.into(), ExchangeKind::Fanout, durable, Default::default())
        .await?;
    for name in (0..SUBSCRIPTIONS).map(subscription_name) {
        channel.queue_declare(name.as_str().into(), options, arguments.clone()).await?;
        let (options, arguments) = Default::default();
        channel
            .queue_bind(name.as_str().into(), TOPIC.into(), "".into(), options, arguments)
            .await?;
    }
    Connection::close(&connection).await
}

#[async_trait(?Send)]
impl Cluster for Rabbitmq {
    fn product(&self) -> Product {
        let acknowledges = "Publishes after a sync on a majority (quorum queue). \
                            Acks get no reply, but the next delivery waits for the ack.";
        Product { name: "RabbitMQ", version: self.version.clone(), library: "lapin", acknowledges }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        Ok(Box::new(connect(self.port).await?))
    }
}

#[async_trait(?Send)]
impl Connection for lapin::Connection {
    async fn session(&self, client: usize, operation: Operation) -> Result<Box<dyn Session>> {
        let channel = self.create_channel().await?;
        let (exchange, queue) = match operation.copies() {
            1 => ("", QUEUE.into()),
            _ => (TOPIC, subscription_name(client)),
        };
        if !operation.consumes() {
            channel.confirm_select(Default::default()).await?;
            return Ok(Box::new(RabbitmqSession { channel, exchange, consumer: None }));
        }
        channel.basic_qos(1, Default::default()).await?;
        let consumer = channel.basic_consume(
            queue.as_str().into(),
            "".into(),
            Default::default(),
            Default::default(),
        );
        let consumer = Some(consumer.await?);
        Ok(Box::new(RabbitmqSession { channel, exchange, consumer }))
    }

    async fn close(&self) -> Result<()> {
        Ok(lapin::Connection::close(self, REPLY_SUCCESS, "".into()).await?)
    }
}

struct RabbitmqSession {
    channel: Channel,
    exchange: &'static str,
    consumer: Option<lapin::Consumer>,
}

#[async_trait]
impl Session for RabbitmqSession {
    async fn publish(&mut self, message: &Value) -> Result<()> {
        let options = BasicPublishOptions { mandatory: true, immediate: false };
        let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let sent = self.channel.basic_publish(
            self.exchange.into(),
            QUEUE.into(),
            options,
            message.bytes(),
            properties,
        );
        let confirmation = sent.await?.await?;
        ensure!(matches!(confirmation, Confirmation::Ack(None)), "a publish got {confirmation:?}");
        Ok(())
    }

    async fn consume(&mut self) -> Result<Option<Value>> {
        let consumer = self.consumer.as_mut().context("this channel has no consumer")?;
        let Ok(next) = timeout(RECEIVE_WAIT, consumer.next()).await else { return Ok(None) };
        let delivery = next.context("the consumer was cancelled")??;
        ensure!(delivery.ack(Default::default()).await?, "an ack was not sent");
        Value::parse(&delivery.data).map(Some)
    }

    async fn close(&mut self) -> Result<()> {
        Ok(self.channel.close(REPLY_SUCCESS, "".into()).await?)
    }
}
