//! The driver for a three-member etcd cluster. It acquires and releases locks with the `Lock` and
//! `Unlock` calls of etcd's concurrency API, under one lease for each client.

use super::{Cluster, Connection, Product, lock_name};
use crate::limits::LEASE;
use crate::load::{Session, Value};
use crate::plan::Operation;
use crate::process::{Group, NotInstalled, address, find, free_ports, version_of};
use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use etcd_client::{Client, LockOptions};

const INSTALL: NotInstalled =
    NotInstalled("Install Debian's etcd-server or conda-forge's etcd, and put `etcd` in PATH.");

pub struct Etcd {
    version: String,
    urls: [String; 3],
}

pub async fn start(group: &mut Group) -> Result<Etcd> {
    let program = find(&["etcd"]).ok_or(INSTALL)?;
    let version = version_of(&program)?;
    let url = |port| format!("http://{}", address(port));
    let (urls, peers) = (free_ports::<3>()?.map(url), free_ports::<3>()?.map(url));
    let members: Vec<_> = (1..).zip(&peers).map(|(id, url)| format!("etcd-{id}={url}")).collect();
    for (id, (client, peer)) in (1..).zip(urls.iter().zip(&peers)) {
        let name = format!("etcd-{id}");
        let mut command = group.node_command(&name, &program)?;
        command.args([
            "--name",
            &name,
            "--data-dir",
            &name,
            "--initial-cluster",
            &members.join(","),
        ]);
        command.args(["--listen-client-urls", client, "--advertise-client-urls", client]);
        command.args(["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]);
        group.spawn(&name, &mut command)?;
    }
    for url in &urls {
        group.retry(async || Ok(Client::connect([url], None).await?.get("/", None).await?)).await?;
    }
    Ok(Etcd { version, urls })
}

#[async_trait(?Send)]
impl Cluster for Etcd {
    fn product(&self) -> Product {
        let acknowledges = "Writes and locks after a sync on a majority. \
                            Reads are linearizable, after a round trip to a majority.";
        Product {
            name: "etcd",
            version: self.version.clone(),
            library: "etcd-client",
            acknowledges,
        }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        for url in &self.urls {
            let mut client = Client::connect([url], None).await?;
            let status = client.status().await?;
            if status.header().is_some_and(|header| header.member_id() == status.leader()) {
                return Ok(Box::new(client));
            }
        }
        bail!("no member is the leader")
    }
}

#[async_trait(?Send)]
impl Connection for Client {
    async fn session(&self, client: usize, operation: Operation) -> Result<Box<dyn Session>> {
        let mut session =
            EtcdSession { client: self.clone(), lock: lock_name(client), lease: None };
        if operation == Operation::LockPair {
            let lease = session.client.lease_grant(LEASE.as_secs() as i64, None).await?;
            session.lease = Some(lease.id());
        }
        Ok(Box::new(session))
    }
}

struct EtcdSession {
    client: Client,
    lock: String,
    lease: Option<i64>,
}

#[async_trait]
impl Session for EtcdSession {
    async fn put(&mut self, key: &str, value: &Value) -> Result<()> {
        self.client.put(key, value.bytes(), None).await?;
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Result<Value> {
        let response = self.client.get(key, None).await?;
        Value::parse(response.kvs().first().context("a key is missing")?.value())
    }

    async fn lock_pair(&mut self) -> Result<()> {
        let options = LockOptions::new().with_lease(self.lease.context("no lease was granted")?);
        let held = self.client.lock(self.lock.as_str(), Some(options)).await?;
        self.client.unlock(held.key()).await?;
        Ok(())
    }

    async fn close(&mut self) -> Result<()> {
        if let Some(lease) = self.lease.take() {
            self.client.lease_revoke(lease).await?;
        }
        Ok(())
    }
}
