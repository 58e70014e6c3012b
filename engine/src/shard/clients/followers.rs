//! Tracks which clients can follow shard splits.
//!
//! A client that has sent `LayoutFollow` is a *follower* (unrelated to the Raft role). It is sent
//! each new shard layout before any reply that depends on that layout.
//!
//! Any other client has a *fixed* shard count, from its `Welcome`. It does not learn of splits, so
//! it assumes that a reply about a shard covers all names that the shard had at that count.

use crate::ids::ConnId;
use crate::limits::{FIXED_CLIENTS_LISTED_MAX, FOLLOWS_WITHIN};
use crate::status::FixedClient;
use crate::time::Time;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// Tracks whether each open connection follows layout changes or assumes a fixed shard count. Keyed
/// by connection index.
#[derive(Default)]
pub struct Followers(BTreeMap<u32, (ConnId, Client)>);

enum Client {
    /// A client that follows layout changes, with the id of its `LayoutFollow` request.
    Follows(u64),
    Fixed {
        /// The shard count that the client was sent in its `Welcome`.
        shards: u32,
        /// The client's name and host. An operator's connection has none.
        label: Option<(String, String)>,
        /// The time from which the client is reported as unable to follow splits. Until then, its
        /// `LayoutFollow` may still be in transit.
        listed_from: Time,
    },
}

impl Followers {
    /// Registers a connection. `shards` is the shard count that its welcome message reported.
    pub fn on_welcome(&mut self, now: Time, conn: ConnId, shards: u32) {
        let client = Client::Fixed { shards, label: None, listed_from: now + FOLLOWS_WITHIN };
        self.0.insert(conn.index, (conn, client));
    }

    /// Records the name and host of a connection's client.
    pub fn on_named(&mut self, conn: ConnId, name: &str, host: &str) {
        if let Some(Client::Fixed { label, .. }) = self.get_mut(conn) {
            *label = Some((name.into(), host.into()));
        }
    }

    /// Notes that a connection has sent an ordinary request. A client that supports splits sends
    /// `LayoutFollow` before any ordinary request. So if this client has not sent it, the client
    /// can be reported at once as unable to follow splits.
    pub fn on_used(&mut self, conn: ConnId) {
        if let Some(Client::Fixed { listed_from, .. }) = self.get_mut(conn) {
            *listed_from = Time::ZERO;
        }
    }

    /// Subscribes a connection to changes of the shard layout. Its notifications carry the request
    /// id `request`.
    pub fn on_follow(&mut self, conn: ConnId, request: u64) {
        if let Some(client) = self.get_mut(conn) {
            *client = Client::Follows(request);
        }
    }

    /// Removes a connection that has closed.
    pub fn on_closed(&mut self, conn: ConnId) {
        self.0.remove(&conn.index);
    }

    /// Returns the shard count that a connection's welcome message reported, or `None` if the
    /// client follows layout changes.
    pub fn fixed_count(&self, conn: ConnId) -> Option<u32> {
        match self.0.get(&conn.index)? {
            (id, Client::Fixed { shards, .. }) if *id == conn => Some(*shards),
            _ => None,
        }
    }

    /// The connections that follow layout changes, each with the id of its `LayoutFollow` request.
    pub fn following(&self) -> impl Iterator<Item = (ConnId, u64)> {
        self.0.values().filter_map(|(conn, client)| match client {
            Client::Follows(request) => Some((*conn, *request)),
            Client::Fixed { .. } => None,
        })
    }

    /// Lists the clients that cannot adapt to a new shard layout after a split, grouped by name and
    /// host.
    pub fn fixed_clients(&self, now: Time) -> Vec<FixedClient> {
        let mut counts = BTreeMap::<&(String, String), u32>::new();
        for (_, client) in self.0.values() {
            if let Client::Fixed { label: Some(label), listed_from, .. } = client
                && *listed_from <= now
            {
                *counts.entry(label).or_default() += 1;
            }
        }

        let row = |((name, address), connections): (&(String, String), u32)| FixedClient {
            name: name.clone(),
            address: address.clone(),
            connections,
        };
        counts.into_iter().take(FIXED_CLIENTS_LISTED_MAX).map(row).collect()
    }

    fn get_mut(&mut self, conn: ConnId) -> Option<&mut Client> {
        self.0.get_mut(&conn.index).filter(|(id, _)| *id == conn).map(|(_, client)| client)
    }
}
