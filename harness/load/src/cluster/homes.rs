//! Adding nodes that have their own IP address, and changing a node's address.

use super::system::addresses_at;
use super::{Cluster, ClusterError, Home, Process};
use std::net::IpAddr;

impl Cluster {
    /// Like [`Cluster::spawn_another`], for a cluster in which each node has its own IP address.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the node's process cannot be started.
    pub fn spawn_at(&mut self, home: Home) -> Result<u32, ClusterError> {
        assert_eq!(self.config.homes.len(), self.nodes.len(), "all nodes have homes");
        let addresses = addresses_at(std::slice::from_ref(&home));
        let node = self.nodes.len() as u32 + 1;
        self.config.homes.push(home);
        self.nodes.push(Process::new(&self.config.data_dir, node, addresses[0], addresses[1]));
        self.spawn(node, &[])?;
        Ok(node)
    }

    /// Sets the IP address on which a stopped node will listen after its next start. The list of
    /// initial members that is passed as `--peers` keeps the old address.
    pub fn readdress(&mut self, node: u32, ip: IpAddr) {
        let process = self.process_mut(node);
        assert!(process.child.is_none(), "node {node} runs");
        process.address.set_ip(ip);
        process.http.set_ip(ip);
        process.resp.iter_mut().for_each(|resp| resp.set_ip(ip));
    }
}
