//! Adds the nodes beyond the number with which a cluster can bootstrap.

use super::{Cluster, ClusterError, POLL_INTERVAL, START_MAX};
use client::admin::{JoinMode, NewNode};
use client::{Client, Error};
use std::collections::BTreeSet;
use std::io;
use std::thread::sleep;
use std::time::Instant;

/// The highest number of initial members that the server accepts.
pub(super) const INITIAL_MEMBERS_MAX: u32 = engine::limits::VOTERS_MAX as u32;

impl Cluster {
    /// Starts a node, adds it as an operator would, and waits until its replicas have moved to it.
    pub(super) fn add_member(&mut self, node: u32) -> Result<(), ClusterError> {
        let failed = |why| ClusterError::Io {
            what: format!("adding node {node}"),
            why: io::Error::other(why),
        };
        let client = self.servers().config().connect().map_err(failed)?;
        self.spawn(node, &[])?;

        // This fails until the node listens, and while the cluster is busy with another change.
        let until = Instant::now() + START_MAX;
        while let Err(why) = self.ask_to_add(&client, node) {
            self.check(node)?;
            if Instant::now() > until {
                return Err(failed(why));
            }
            sleep(POLL_INTERVAL);
        }
        self.wait_ready(node)?;

        let until = Instant::now() + START_MAX;
        while self.is_placed(&client, node) != Some(true) {
            if Instant::now() > until {
                return Err(self.late(node, format!("node {node} did not get its replicas")));
            }
            sleep(POLL_INTERVAL);
        }
        client.close();
        Ok(())
    }

    fn ask_to_add(&self, client: &Client, node: u32) -> Result<(), Error> {
        let address = &self.process(node).address.to_string();
        let identity = client.transport().identify(address)?;

        // A node without an incarnation to offer is a member already.
        let Some(incarnation) = identity.incarnation else { return Ok(()) };
        let joiner = NewNode { node, incarnation, engines: identity.engines, address };
        let members = [self.process(1).address.to_string()];
        client.transport().node_add(&members, &joiner, JoinMode::New)
    }

    /// Returns true if `node` knows that each shard's replicas are where they should be.
    fn is_placed(&self, client: &Client, node: u32) -> Option<bool> {
        let address = self.process(node).address.to_string();
        let state = client.transport().cluster_state(&[address]).ok()?;
        let topology = self.topology_of(node).ok().filter(|it| it.node(node).is_some())?;

        // The first group is the meta shard.
        let mut shards = topology.placement.iter().zip(state.groups.iter().skip(1));
        Some(shards.all(|(actual, wanted)| {
            let wanted = BTreeSet::from_iter(wanted.voters.iter().chain(&wanted.observers));
            BTreeSet::from_iter(&actual.replicas) == wanted
        }))
    }
}
