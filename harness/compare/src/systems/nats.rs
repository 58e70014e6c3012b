//! NATS JetStream with three servers and one work-queue stream of three replicas, which syncs every
//! write.
//!
//! The clients share one durable pull consumer. Each client keeps its subscription, pulls one
//! message at a time, and waits for the server to confirm its acknowledgement.

use super::{Cluster, Connection, Product, QUEUE};
use crate::limits::{LEASE, RECEIVE_WAIT};
use crate::load::{Session, Value};
use crate::plan::Operation;
use crate::process::{Group, NotInstalled, address, find, free_ports, version_of};
use anyhow::{Context, Result, anyhow, ensure};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{self, stream};
use async_trait::async_trait;
use futures_util::StreamExt;
use std::time::Duration;
use tokio::time::timeout;

const INSTALL: NotInstalled = NotInstalled(
    "Install nats-server 2.10 or later (Debian 13 has it), and put it in PATH. \
     Earlier versions cannot sync every write.",
);

const CONSUMER: &str = "workers";

/// The timeout of a request during startup. It is short because the cluster ignores requests until
/// it has a leader, so they must be retried.
const SETUP_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Nats {
    version: String,
    ports: [u16; 3],
}

pub async fn start(group: &mut Group) -> Result<Nats> {
    let program = find(&["nats-server", "../sbin/nats-server"]).ok_or(INSTALL)?;
    let version = version_of(&program)?;
    ensure!(can_sync_always(&version), INSTALL);
    let (ports, route_ports) = (free_ports::<3>()?, free_ports::<3>()?);
    let routes = route_ports.map(|port| format!("\"nats://{}\"", address(port))).join(", ");
    for (port, route_port) in ports.into_iter().zip(route_ports) {
        let (name, listen, route) = (server_name(port), address(port), address(route_port));
        let config = format!(
            "server_name: {name}\nlisten: \"{listen}\"\n\
             jetstream {{ store_dir: \"{name}\", sync_interval: always }}\n\
             cluster {{ name: compare, listen: \"{route}\", routes: [{routes}] }}\n"
        );
        let config = group.write(&format!("{name}.conf"), &config)?;
        let mut command = group.node_command(&name, &program)?;
        group.spawn(&name, command.arg("--config").arg(config))?;
    }
    group.retry(async || create_queue(ports[0]).await).await?;
    Ok(Nats { version, ports })
}

fn can_sync_always(version: &str) -> bool {
    version.split('.').map(|part| part.parse().unwrap_or(0)).ge([2u32, 10])
}

fn server_name(port: u16) -> String {
    format!("nats-{port}")
}

async fn connect(port: u16) -> Result<jetstream::Context> {
    Ok(jetstream::new(async_nats::connect(address(port)).await?))
}

async fn create_queue(port: u16) -> Result<()> {
    let mut context = connect(port).await?;
    context.set_timeout(SETUP_TIMEOUT);
    let stream = context.create_stream(stream::Config {
        name: QUEUE.into(),
        subjects: vec![QUEUE.into()],
        retention: stream::RetentionPolicy::WorkQueue,
        storage: stream::StorageType::File,
        num_replicas: 3,
        ..stream::Config::default()
    });
    let durable_name = Some(CONSUMER.into());
    let consumer = pull::Config { durable_name, ack_wait: LEASE, ..pull::Config::default() };
    stream.await?.create_consumer(consumer).await?;
    Ok(())
}

#[async_trait(?Send)]
impl Cluster for Nats {
    fn product(&self) -> Product {
        let acknowledges = "Publishes after a sync on a majority (R3, `sync_interval: always`; \
                            the default does not wait for a sync). The server confirms acks.";
        Product { name: "NATS", version: self.version.clone(), library: "async-nats", acknowledges }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        let stream = connect(self.ports[0]).await?.get_stream(QUEUE).await?;
        let leader = stream.cached_info().cluster.as_ref().and_then(|it| it.leader.clone());
        let port = self.ports.into_iter().find(|port| Some(server_name(*port)) == leader);
        Ok(Box::new(connect(port.context("the stream has no leader")?).await?))
    }
}

#[async_trait(?Send)]
impl Connection for jetstream::Context {
    async fn session(&self, _: usize, operation: Operation) -> Result<Box<dyn Session>> {
        if operation == Operation::Publish {
            return Ok(Box::new(Publisher(self.clone())));
        }
        let consumer: PullConsumer = self.get_consumer_from_stream(CONSUMER, QUEUE).await?;
        Ok(Box::new(Consumer(consumer.stream().max_messages_per_batch(1).messages().await?)))
    }
}

struct Publisher(jetstream::Context);

#[async_trait]
impl Session for Publisher {
    async fn publish(&mut self, message: &Value) -> Result<()> {
        let confirmation = self.0.publish(QUEUE, message.bytes().to_vec().into()).await?;
        confirmation.await?;
        Ok(())
    }
}

struct Consumer(pull::Stream);

#[async_trait]
impl Session for Consumer {
    async fn consume(&mut self) -> Result<Option<Value>> {
        let Ok(next) = timeout(RECEIVE_WAIT, self.0.next()).await else { return Ok(None) };
        let message = next.context("the subscription has ended")??;
        message.double_ack().await.map_err(|error| anyhow!(error))?;
        Value::parse(&message.payload).map(Some)
    }
}

#[cfg(test)]
mod tests {
    use super::can_sync_always;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert_eq!(["2.9.25", "2.10.0", "3.0.0"].map(can_sync_always), [false, true, true]);
    }
}
