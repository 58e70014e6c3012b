//! Connections to the three ports of the nodes.

use super::Result;
use crate::cluster::http::Http;
use crate::cluster::resp::{Reply, Resp};
use crate::cluster::{Cluster, Credentials, Servers};
use client::Client;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

const ANSWER_MAX: Duration = Duration::from_secs(10);

pub(super) struct Ports {
    servers: Servers,
    /// Each node's HTTP and Redis address.
    gateways: Vec<(SocketAddr, SocketAddr)>,
    connections: AtomicUsize,
}

impl Ports {
    pub fn of(cluster: &Cluster, credentials: Credentials) -> Ports {
        let gateways = cluster.nodes().iter().filter_map(|it| Some((it.http, it.resp?))).collect();
        let servers = Servers { addresses: cluster.addresses(), credentials };
        Ports { servers, gateways, connections: AtomicUsize::new(0) }
    }

    pub fn client(&self, deadline: Duration) -> Result<Client> {
        Ok(self.servers.config().session_ttl(deadline).deadline(deadline).connect()?)
    }

    pub fn http(&self) -> Result<Http> {
        Ok(Http::connect_as(self.next().0, &self.servers.credentials, ANSWER_MAX)?)
    }

    pub fn redis(&self) -> Result<Resp> {
        let credentials = &self.servers.credentials;
        let mut redis = Resp::connect(self.next().1, credentials, ANSWER_MAX)?;
        if credentials.token().is_empty() {
            return Ok(redis);
        }

        match redis.call(&["AUTH", credentials.token()])? {
            Reply::Error(why) => Err(why.into()),
            _ => Ok(redis),
        }
    }

    fn next(&self) -> (SocketAddr, SocketAddr) {
        self.gateways[self.connections.fetch_add(1, Relaxed) % self.gateways.len()]
    }
}
