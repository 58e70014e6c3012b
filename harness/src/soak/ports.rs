//! Connections to the three ports of the nodes.

use super::Result;
use crate::cluster::http::Http;
use crate::cluster::resp::Resp;
use crate::cluster::{Cluster, Servers};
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
    pub fn of(cluster: &Cluster) -> Ports {
        let gateways = cluster.nodes().iter().filter_map(|it| Some((it.http, it.resp?))).collect();
        Ports { servers: cluster.servers(), gateways, connections: AtomicUsize::new(0) }
    }

    pub fn client(&self, deadline: Duration) -> Result<Client> {
        Ok(self.servers.config().session_ttl(deadline).deadline(deadline).connect()?)
    }

    pub fn http(&self) -> Result<Http> {
        Ok(Http::connect(self.next().0, ANSWER_MAX)?)
    }

    pub fn redis(&self) -> Result<Resp> {
        Ok(Resp::connect(self.next().1, &self.servers.credentials, ANSWER_MAX)?)
    }

    fn next(&self) -> (SocketAddr, SocketAddr) {
        self.gateways[self.connections.fetch_add(1, Relaxed) % self.gateways.len()]
    }
}
