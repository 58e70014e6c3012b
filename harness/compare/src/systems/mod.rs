//! The systems under test. Each file starts one product's servers and drives them with its usual
//! client library.
//!
//! Each product runs with its defaults, except for addresses, durability, and the settings needed
//! to run several nodes on one machine.
//!
//! Clients connect to the leader, so that their requests need no forwarding. The exception is
//! Tercet's Redis port. Its clients connect to the first node, which forwards commands for the
//! shards that other nodes lead.

mod etcd;
mod nats;
mod rabbitmq;
mod tercet;
mod valkey;
mod zookeeper;

use crate::load::Session;
use crate::plan::{Operation, System};
use crate::process::Group;
use anyhow::Result;
use async_trait::async_trait;
use serde::Serialize;
use std::path::Path;

/// The name of the one queue that all clients of a system share.
const QUEUE: &str = "jobs";
/// The name of the topic or exchange that fans out.
const TOPIC: &str = "events";

/// A running system's description in the report.
#[derive(Clone, Debug, Serialize)]
pub struct Product {
    pub name: &'static str,
    pub version: String,
    /// The client library's crate.
    pub library: &'static str,
    /// A description of what the system guarantees when it acknowledges each measured operation.
    pub acknowledges: &'static str,
}

/// A running cluster of one of the compared systems, ready for clients.
#[async_trait(?Send)]
pub trait Cluster {
    fn product(&self) -> Product;

    /// Creates an instance of the client library.
    async fn connect(&self) -> Result<Box<dyn Connection>>;
}

/// An instance of a client library, which several clients can share.
#[async_trait(?Send)]
pub trait Connection {
    /// Prepares the client with the number `client` for an operation.
    async fn session(&self, client: usize, operation: Operation) -> Result<Box<dyn Session>>;

    /// Disconnects. Only a client library that does not disconnect on drop needs to implement this.
    async fn close(&self) -> Result<()> {
        Ok(())
    }
}

/// Starts a system's servers in `group`, and waits until they are ready.
///
/// The error is [`NotInstalled`](crate::process::NotInstalled) if the compared system's server
/// program is missing.
pub async fn start(system: System, group: &mut Group, tercetd: &Path) -> Result<Box<dyn Cluster>> {
    Ok(match system {
        System::Tercet | System::TercetSingle => {
            Box::new(tercet::start(group, tercetd, system.nodes()).await?)
        }
        System::TercetResp | System::TercetRespSingle => {
            Box::new(tercet::start_resp(group, tercetd, system.nodes()).await?)
        }
        System::Etcd => Box::new(etcd::start(group).await?),
        System::Zookeeper => Box::new(zookeeper::start(group).await?),
        System::Nats => Box::new(nats::start(group).await?),
        System::Rabbitmq => Box::new(rabbitmq::start(group).await?),
        System::Valkey => Box::new(valkey::start(group).await?),
    })
}

/// Returns the name of a client's lock, which is also a valid ZooKeeper path.
fn lock_name(client: usize) -> String {
    format!("/lock-{client:02}")
}

/// Returns the name of the subscription or queue that a client consumes after a fan-out.
fn subscription_name(client: usize) -> String {
    format!("events-{}", client % crate::limits::SUBSCRIPTIONS)
}
