//! The knowledge that each connection's client has of the shard layout.
//!
//! A client that has sent `LayoutFollow` is a *follower*: it is sent each new layout before any reply that depends on it. Any other
//! client has a *fixed* shard count, and takes a reply about a shard to cover all names that the shard had at that count.

use crate::ids::ConnId;
use crate::limits::{FIXED_CLIENTS_LISTED_MAX, FOLLOWS_WITHIN};
use crate::status::FixedClient;
use crate::time::Time;
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// The open connections, by index.
#[derive(Default)]
pub struct Followers(BTreeMap<u32, (ConnId, Client)>);

enum Client {
    /// A follower, with the id of its request.
    Follows(u64),
    Fixed {
        /// The shard count in its welcome.
        shards: u32,
        /// Its name and host. An operator's connection has none.
        label: Option<(String, String)>,
        /// The time from which it cannot be a follower whose request is still in transit.
        listed_from: Time,
    },
}

impl Followers {
    /// Adds a connection that was welcomed with this shard count.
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

    /// Notes a request that a follower would have sent after its `LayoutFollow`.
    pub fn on_used(&mut self, conn: ConnId) {
        if let Some(Client::Fixed { listed_from, .. }) = self.get_mut(conn) {
            *listed_from = Time::ZERO;
        }
    }

    /// Makes a connection a follower, whose notifications carry the id `request`.
    pub fn on_follow(&mut self, conn: ConnId, request: u64) {
        if let Some(client) = self.get_mut(conn) {
            *client = Client::Follows(request);
        }
    }

    /// Forgets an open connection.
    pub fn on_closed(&mut self, conn: ConnId) {
        self.0.remove(&conn.index);
    }

    /// The shard count in a connection's welcome, unless it is a follower.
    pub fn fixed_count(&self, conn: ConnId) -> Option<u32> {
        match self.0.get(&conn.index)? {
            (id, Client::Fixed { shards, .. }) if *id == conn => Some(*shards),
            _ => None,
        }
    }

    /// Each follower, with the id of its request.
    pub fn following(&self) -> impl Iterator<Item = (ConnId, u64)> {
        self.0.values().filter_map(|(conn, client)| match client {
            Client::Follows(request) => Some((*conn, *request)),
            Client::Fixed { .. } => None,
        })
    }

    /// The clients that cannot follow a split, grouped by name and host.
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
