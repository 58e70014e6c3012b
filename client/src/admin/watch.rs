//! Watching the cluster's topology through a node's notifications.

use crate::core::{Feed, SubscriptionId};
use crate::runtime::config::Config;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::io::state::FeedEvent;
use crate::runtime::net::transport::Transport;
use crate::runtime::startup::launch;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};
use wire::WireError;
use wire::message::TopologyPush;
use wire::topology::{Node, Placement, read_nodes, read_placement};

/// The maximum number of notifications that a node may send to this watch without an
/// acknowledgement.
const CREDIT: u32 = 32;

/// A change in the cluster's topology, as known to the reporting node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// The watch has connected to a node. Subsequent changes are reported by that node.
    Told {
        /// The node's id.
        node: u32,
        /// The node's address.
        address: String,
    },
    /// A node is newly known, or its details, such as its address, have changed.
    Node(Node),
    /// A node has left the cluster.
    Gone(Node),
    /// A shard's leader or replicas have changed.
    Shard {
        /// The previous placement, or `None` if it was unknown.
        was: Option<Placement>,
        /// The current placement. Leader 0 means that no leader is known.
        is: Placement,
    },
}

/// A watch of the cluster's topology. If the reporting node falls silent, the watch switches to
/// another node and reports the differences from the last known state.
///
/// ```no_run
/// let mut watch = client::admin::Watch::new(vec!["127.0.0.1:7400".into()]);
/// loop {
///     for change in watch.next(std::time::Duration::from_secs(60))? {
///         println!("{change:?}");
///     }
/// }
/// # Ok::<(), client::Error>(())
/// ```
pub struct Watch {
    addresses: Vec<String>,
    /// The transport to connect through. If set, it overrides the transport of a connection string
    /// in `addresses`.
    transport: Option<Transport>,
    /// The topology subscription, or `None` until the first call of `next`.
    feed: Option<Subscription>,
    nodes: BTreeMap<u32, Node>,
    placement: BTreeMap<u32, Placement>,
}

/// A topology subscription, with the client that exists only to serve it.
struct Subscription {
    handle: Arc<Handle>,
    id: SubscriptionId,
    events: Receiver<FeedEvent>,
}

impl Transport {
    /// Like [`Watch::new`], but connects through this transport.
    pub fn watch(&self, addresses: Vec<String>) -> Watch {
        Watch { transport: Some(self.clone()), ..Watch::new(addresses) }
    }
}

impl Watch {
    /// Creates a watch that uses the first of `addresses` that answers.
    pub fn new(addresses: Vec<String>) -> Watch {
        Watch {
            addresses,
            transport: None,
            feed: None,
            nodes: BTreeMap::new(),
            placement: BTreeMap::new(),
        }
    }

    /// Returns the known nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    /// Returns the known placement of each shard.
    pub fn placement(&self) -> impl Iterator<Item = &Placement> {
        self.placement.values()
    }

    /// Blocks until the next changes arrive. Returns an empty list if there are none within the
    /// timeout.
    ///
    /// # Errors
    /// [`Error::Connect`] when no node answers any more. You can call it again, and it then waits
    /// until a node answers.
    pub fn next(&mut self, within: Duration) -> Result<Vec<Change>, Error> {
        let begun = Instant::now();
        let mut changes = Vec::new();

        // A notification may change nothing, so keep reading until one does.
        while changes.is_empty() {
            let feed = match &mut self.feed {
                Some(feed) => feed,
                none => none.insert(Subscription::new(&self.addresses, self.transport.clone())?),
            };

            let left = within.saturating_sub(begun.elapsed());
            match feed.events.recv_timeout(left) {
                Ok(FeedEvent::Subscribed { node, address }) => {
                    changes.push(Change::Told { node, address: String::from(&*address) });
                }
                Ok(FeedEvent::Notification { cursor, body }) => {
                    // The acknowledgement lets the node send further notifications.
                    let id = feed.id;
                    let shared = feed.handle.shared();
                    shared.with(|inner, now| inner.core.ack_notifications(now, id, cursor));
                    self.on_push(&body, &mut changes).expect("the core has validated it");
                }
                Ok(FeedEvent::Outage(error)) => return Err(error),
                Err(_) => break,
            }
        }
        Ok(changes)
    }

    fn on_push(&mut self, body: &[u8], changes: &mut Vec<Change>) -> Result<(), WireError> {
        let push = TopologyPush::decode(body)?;
        self.learn(read_nodes(push.nodes)?, read_placement(push.placement)?, changes);
        Ok(())
    }

    /// Applies a notification and appends the differences to `changes`. A non-empty node list is
    /// complete, so nodes that it omits have left.
    fn learn(&mut self, nodes: Vec<Node>, placement: Vec<Placement>, changes: &mut Vec<Change>) {
        if !nodes.is_empty() {
            let reported = nodes.into_iter().map(|node| (node.id, node)).collect();
            let was = std::mem::replace(&mut self.nodes, reported);

            let new = self.nodes.values().filter(|node| was.get(&node.id) != Some(node));
            changes.extend(new.cloned().map(Change::Node));
            let gone = was.into_values().filter(|node| !self.nodes.contains_key(&node.id));
            changes.extend(gone.map(Change::Gone));
        }

        for is in placement {
            let was = self.placement.insert(is.shard, is.clone());
            if was.as_ref() != Some(&is) {
                changes.push(Change::Shard { was, is });
            }
        }
    }
}

impl Subscription {
    fn new(addresses: &[String], transport: Option<Transport>) -> Result<Subscription, Error> {
        let mut config = Config::new(addresses).name("watch");
        config.transport = transport.unwrap_or(config.transport);
        config.check()?;

        let (handle, _) = launch(config)?;
        let feed = Feed::Topology { engine: 0 };
        let (id, events) = handle.shared().with(|inner, now| inner.subscribe(now, feed, CREDIT));
        Ok(Subscription { handle, id, events })
    }
}
