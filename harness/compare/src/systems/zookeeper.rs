//! ZooKeeper with three servers.
//!
//! A read is `sync` and `getData`, sent together. That is the strongest read that ZooKeeper offers.
//! Locks follow ZooKeeper's recipe. To acquire, a client creates an ephemeral sequential node, and
//! lists the siblings to check that its node is first. To release, it deletes the node.

use super::{Cluster, Connection, Product, lock_name};
use crate::load::{Session, Value};
use crate::plan::Operation;
use crate::process::{Group, NotInstalled, address, find, free_ports, version_in};
use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use std::ffi::OsString;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_client::{Acls, Client, CreateMode, CreateOptions, Error};

const INSTALL: NotInstalled = NotInstalled(
    "Install Debian's libzookeeper-java and default-jre-headless, \
     or set ZOOKEEPER_CLASSPATH to the jars of another installation.",
);

const PERSISTENT: CreateOptions<'static> = CreateMode::Persistent.with_acls(Acls::anyone_all());
const CONTENDER: CreateOptions<'static> =
    CreateMode::EphemeralSequential.with_acls(Acls::anyone_all());

pub struct Zookeeper {
    version: String,
    ports: [u16; 3],
}

pub async fn start(group: &mut Group) -> Result<Zookeeper> {
    let (java, classpath) = find(&["java"]).zip(classpath()).ok_or(INSTALL)?;
    let ports = free_ports::<3>()?;
    let mut servers = String::new();
    for id in 1..=3 {
        let [quorum, election] = free_ports()?;
        servers += &format!("server.{id}={}:{election}\n", address(quorum));
    }
    for (id, port) in (1..).zip(ports) {
        let name = format!("zookeeper-{id}");
        let mut command = group.node_command(&name, &java)?;
        group.write(&format!("{name}/myid"), &id.to_string())?;
        let config = format!(
            "dataDir=./{name}\nclientPortAddress=127.0.0.1\nclientPort={port}\n\
             tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\n\
             admin.enableServer=false\n4lw.commands.whitelist=srvr\n{servers}"
        );
        let config = group.write(&format!("{name}.cfg"), &config)?;
        // Use the same heap limit as zkServer.sh. Unlike that script, open no JMX port.
        command.args(["-Xmx1000m", "-XX:-UsePerfData", "-Djava.net.preferIPv4Stack=true"]);
        command.arg("-cp").arg(&classpath);
        command.arg("org.apache.zookeeper.server.quorum.QuorumPeerMain").arg(config);
        group.spawn(&name, &mut command)?;
    }
    let mut version = None;
    for port in ports {
        version = version_in(&group.retry(async || status(port).await).await?);
    }
    Ok(Zookeeper { version: version.context("`srvr` reported no version")?, ports })
}

fn classpath() -> Option<OsString> {
    std::env::var_os("ZOOKEEPER_CLASSPATH").or_else(|| {
        // The manifest of Debian's jar lists its dependencies but no logger, so add a logger if one
        // is installed.
        let zookeeper = find(&["../share/java/zookeeper.jar"])?;
        let jute = zookeeper.with_file_name("zookeeper-jute.jar");
        let logger = find(&["../share/java/slf4j-simple.jar"]);
        std::env::join_paths([jute, zookeeper].into_iter().chain(logger)).ok()
    })
}

/// Sends ZooKeeper's `srvr` command and returns the reply. Fails if the server is not part of a
/// quorum.
async fn status(port: u16) -> Result<String> {
    let mut stream = TcpStream::connect(address(port)).await?;
    stream.write_all(b"srvr").await?;
    let mut status = String::new();
    stream.read_to_string(&mut status).await?;
    ensure!(status.contains("Mode: "), "`srvr` answered {status:?}");
    Ok(status)
}

#[async_trait(?Send)]
impl Cluster for Zookeeper {
    fn product(&self) -> Product {
        let acknowledges = "Writes and locks after a sync on a majority. \
                            Reads follow `sync`, which is not strictly linearizable.";
        let version = self.version.clone();
        Product { name: "ZooKeeper", version, library: "zookeeper-client", acknowledges }
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        for port in self.ports {
            if status(port).await?.contains("Mode: leader") {
                return Ok(Box::new(Client::connect(&address(port)).await?));
            }
        }
        bail!("no server is the leader")
    }
}

#[async_trait(?Send)]
impl Connection for Client {
    async fn session(&self, client: usize, operation: Operation) -> Result<Box<dyn Session>> {
        let lock = lock_name(client);
        if operation == Operation::LockPair {
            match self.create(&lock, &[], &PERSISTENT).await {
                Ok(_) | Err(Error::NodeExists) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Box::new(ZookeeperSession { client: self.clone(), lock }))
    }
}

struct ZookeeperSession {
    client: Client,
    lock: String,
}

#[async_trait]
impl Session for ZookeeperSession {
    async fn create(&mut self, key: &str, value: &Value) -> Result<()> {
        self.client.create(key, value.bytes(), &PERSISTENT).await?;
        Ok(())
    }

    async fn put(&mut self, key: &str, value: &Value) -> Result<()> {
        self.client.set_data(key, value.bytes(), None).await?;
        Ok(())
    }

    async fn get(&mut self, key: &str) -> Result<Value> {
        // Pipeline the two requests. The read still follows the sync, because the library sends
        // each request at the call, not at the `await`, and the server answers a session's requests
        // in order.
        let (synced, read) = (self.client.sync(key), self.client.get_data(key));
        synced.await?;
        Value::parse(&read.await?.0)
    }

    async fn lock_pair(&mut self) -> Result<()> {
        let prefix = format!("{}/n-", self.lock);
        let (_, sequence) = self.client.create(&prefix, &[], &CONTENDER).await?;
        let first = self.client.list_children(&self.lock).await?.into_iter().min();
        self.client.delete(&format!("{prefix}{sequence}"), None).await?;
        ensure!(first == Some(format!("n-{sequence}")), "{} was held by {first:?}", self.lock);
        Ok(())
    }
}
