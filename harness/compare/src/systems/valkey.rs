//! The driver for one Valkey or Redis server that syncs its append-only file before it answers a
//! write.
//!
//! Valkey's replication is asynchronous, so it is compared with one Tercet node. Locks follow
//! Redis's recipe for a single instance: `SET NX PX` with a unique token acquires the lock, and a
//! script releases it by deleting the key if it still has that token. The same client drives
//! Tercet's Redis port.

use super::{Cluster, Connection, Product, lock_name};
use crate::limits::{ATTEMPT_MAX, LEASE};
use crate::load::{Session, Value};
use crate::plan::Operation;
use crate::process::{Group, NotInstalled, address, find, free_ports, version_of};
use anyhow::{Context, Result, ensure};
use async_trait::async_trait;
use redis::aio::MultiplexedConnection;
use redis::io::tcp::TcpSettings;
use redis::{AsyncConnectionConfig, Client, IntoConnectionInfo, Script, cmd};

const INSTALL: NotInstalled = NotInstalled(
    "Install valkey-server or redis-server from Debian or conda-forge, and put it in PATH.",
);

const RELEASE: &str =
    "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

/// Any server that speaks the Redis protocol.
pub struct RespServer {
    product: Product,
    client: Client,
}

impl RespServer {
    /// Waits until the server on `port` accepts writes.
    pub async fn ready(group: &mut Group, port: u16, product: Product) -> Result<RespServer> {
        let info = format!("redis://{}", address(port)).into_connection_info()?;
        let client = Client::open(info.set_tcp_settings(TcpSettings::default().set_nodelay(true)))?;
        let server = RespServer { product, client };
        let write = async || {
            let mut connection = server.client.get_multiplexed_async_connection().await?;
            Ok(cmd("SET").arg("ready").arg(1).exec_async(&mut connection).await?)
        };
        group.retry(write).await?;
        Ok(server)
    }
}

pub async fn start(group: &mut Group) -> Result<RespServer> {
    let valkey = find(&["valkey-server"]).map(|program| ("Valkey", program));
    let installed = valkey.or_else(|| Some(("Redis", find(&["redis-server"])?)));
    let (name, program) = installed.ok_or(INSTALL)?;
    let [port] = free_ports()?;
    let mut command = group.node_command("valkey", &program)?;
    command.args(["--bind", "127.0.0.1", "--port", &port.to_string(), "--dir", "valkey"]);
    command.args(["--appendonly", "yes", "--appendfsync", "always", "--save", ""]);
    group.spawn("valkey", &mut command)?;
    let acknowledges =
        "Writes and locks after a sync (`appendfsync always`). Nothing is replicated.";
    let product = Product { name, version: version_of(&program)?, library: "redis", acknowledges };
    RespServer::ready(group, port, product).await
}

#[async_trait(?Send)]
impl Cluster for RespServer {
    fn product(&self) -> Product {
        self.product.clone()
    }

    async fn connect(&self) -> Result<Box<dyn Connection>> {
        // Raise the response timeout, because the default of 500 ms would turn a slow disk sync
        // into an error.
        let config = AsyncConnectionConfig::new().set_response_timeout(Some(ATTEMPT_MAX));
        let mut connection =
            self.client.get_multiplexed_async_connection_with_config(&config).await?;
        cmd("PING").exec_async(&mut connection).await?;
        Ok(Box::new(connection))
    }
}

#[async_trait(?Send)]
impl Connection for MultiplexedConnection {
    async fn session(&self, client: usize, _: Operation) -> Result<Box<dyn Session>> {
        let (lock, release) = (lock_name(client), Script::new(RELEASE));
        Ok(Box::new(ValkeySession { connection: self.clone(), lock, release, token: 0 }))
    }
}

struct ValkeySession {
    connection: MultiplexedConnection,
    lock: String,
    release: Script,
    token: u64,
}

#[async_trait]
impl Session for ValkeySession {
    async fn put(&mut self, key: &str, value: &Value) -> Result<()> {
        Ok(cmd("SET").arg(key).arg(value.bytes()).exec_async(&mut self.connection).await?)
    }

    async fn get(&mut self, key: &str) -> Result<Value> {
        let value: Option<Vec<u8>> = cmd("GET").arg(key).query_async(&mut self.connection).await?;
        Value::parse(&value.context("a key is missing")?)
    }

    async fn lock_pair(&mut self) -> Result<()> {
        self.token += 1;
        let ValkeySession { connection, lock, release, token } = self;
        let mut set = cmd("SET");
        set.arg(&*lock).arg(*token).arg("NX").arg("PX").arg(LEASE.as_millis() as u64);
        ensure!(set.query_async::<bool>(connection).await?, "{lock} was already held");
        let released: bool = release.key(&*lock).arg(*token).invoke_async(connection).await?;
        ensure!(released, "{lock} was lost before its release");
        Ok(())
    }
}
