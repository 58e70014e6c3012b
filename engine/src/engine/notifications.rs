//! Topology notifications: tells subscribed clients when nodes, leaders or replicas change.
//!
//! # How it works
//!
//! A client subscribes once ([`Watch`]), with a *credit*: a limit on the notifications that it has
//! not acknowledged. Its [`Subscription`] records those notifications, and the last change that was
//! sent. While credit remains, the client gets the topology rows that have changed since its last
//! notification. Otherwise changes are coalesced, so a slow client causes no backlog.
//!
//! Each notification has a *cursor*, which identifies its last change. A client that acknowledges
//! nothing for [`NOTIFICATION_READ_MS_MAX`] loses its subscription, and can subscribe again from
//! its last cursor.
//!
//! While there are subscribers, the engine compares its topology with the previous one every
//! [`POLL_EVERY`].
//!
//! # Invariants
//!
//! - A subscription's cursors rise. A client whose cursor predates the engine's last start gets the
//!   whole topology.
//! - After reading a notification, a client has the topology that the engine had when sending it.
//! - The unacknowledged notifications never exceed the subscription's credit.
//!
//! # Not implemented
//!
//! Reporting the states between two polls. A leadership shorter than [`POLL_EVERY`] may go
//! unreported.

use super::Engine;
use crate::effects::Effects;
use crate::ids::{ConnId, GroupId};
use crate::limits::{SUBSCRIPTIONS_CLIENT_MAX, SUBSCRIPTIONS_MAX};
use crate::machine::meta;
use crate::shard::Caller;
use crate::shard::clients::responder::{Hint, Responder};
use crate::share::Fill;
use crate::time::{Duration, Time, millis};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::Code;
use wire::limits::NOTIFICATION_READ_MS_MAX;
use wire::message::{PushesRead, TopologyPush, Watch, Watching};
use wire::topology;

/// The interval at which the topology is checked for changes while there are subscribers.
pub const POLL_EVERY: Duration = Duration::from_millis(20);
/// The retry delay for a client that finds no room in the table of subscriptions.
const TABLE_FULL_RETRY_MS: u32 = 1_000;

/// A client's subscription to the topology.
struct Subscription {
    caller: Caller,
    /// The sequence number of the last topology change that was sent.
    last_sent: u32,
    /// True if the next notification must contain the whole topology.
    needs_all: bool,
    credit: usize,
    /// The change numbers of the notifications that were sent and are not acknowledged yet.
    unread: VecDeque<u32>,
    /// The time at which the subscription became blocked: it has changes to send, but no
    /// flow-control credit.
    stuck_since: Option<Time>,
    /// True if the client was told that the subscription has timed out. It is then removed.
    has_timed_out: bool,
}

/// An encoded row of the topology, and the sequence number of its last change.
#[derive(Default)]
struct TopologyRow {
    bytes: Vec<u8>,
    changed: u32,
}

/// The subscriptions, and the topology as of the last poll.
pub(super) struct Notifications {
    /// A random id that is chosen each time the engine starts. It forms the upper 32 bits of each
    /// subscription cursor.
    run_id: u32,
    /// The sequence number of the latest topology change.
    last_change: u32,
    subscriptions: Vec<Subscription>,
    nodes: TopologyRow,
    placement: Vec<TopologyRow>,
    poll_at: Time,
}

impl Notifications {
    /// Creates the state, with no subscriptions. `seed` must differ each time the engine starts.
    pub(super) fn new(seed: u64) -> Notifications {
        let run_id = (seed >> 32) as u32 ^ seed as u32 | 1;
        Notifications {
            run_id,
            last_change: 0,
            subscriptions: Vec::new(),
            nodes: TopologyRow::default(),
            placement: Vec::new(),
            poll_at: Time::MAX,
        }
    }

    /// The time of the next poll.
    pub(super) fn wake_at(&self) -> Time {
        self.poll_at
    }

    /// Drops the subscriptions of a closed connection.
    pub(super) fn on_closed(&mut self, conn: ConnId) {
        self.subscriptions.retain(|subscriber| subscriber.caller.conn != conn);
    }

    fn cursor(&self, change: u32) -> u64 {
        u64::from(self.run_id) << 32 | u64::from(change)
    }

    /// Returns the number of the change that a cursor refers to, or `None` if the engine has not
    /// issued this cursor since it last started.
    fn change_of_cursor(&self, cursor: u64) -> Option<u32> {
        let change = (cursor & u64::from(u32::MAX)) as u32;
        ((cursor >> 32) as u32 == self.run_id && change <= self.last_change).then_some(change)
    }

    /// The number of subscriptions that a connection has.
    fn count_of(&self, conn: ConnId) -> usize {
        self.subscriptions.iter().filter(|subscriber| subscriber.caller.conn == conn).count()
    }

    fn subscriber(&mut self, conn: ConnId, subscription: u64) -> Option<&mut Subscription> {
        let is_match = |subscriber: &&mut Subscription| {
            subscriber.caller.conn == conn && subscriber.caller.request == subscription
        };
        self.subscriptions.iter_mut().find(is_match)
    }

    /// Stores the current topology rows, and gives a new change number to each row that has changed
    /// since the last poll.
    fn poll(&mut self, nodes: Vec<u8>, placement: impl Iterator<Item = Vec<u8>>) {
        let change = self.last_change.checked_add(1).expect("there are fewer than 2^32 changes");
        let mut changed = self.nodes.update(nodes, change);
        for (at, bytes) in placement.enumerate() {
            if at == self.placement.len() {
                self.placement.push(TopologyRow::default());
            }
            changed |= self.placement[at].update(bytes, change);
        }

        if changed {
            self.last_change = change;
        }
    }
}

impl TopologyRow {
    /// Updates the row, and returns true if it has changed.
    fn update(&mut self, bytes: Vec<u8>, change: u32) -> bool {
        let changed = self.bytes != bytes;
        if changed {
            *self = TopologyRow { bytes, changed: change };
        }
        changed
    }
}

impl Subscription {
    /// True if the subscription has credit and has not been sent `change` yet.
    fn is_due(&self, change: u32) -> bool {
        let has_credit = self.unread.len() < self.credit;
        has_credit && (self.needs_all || self.last_sent < change)
    }

    /// Records the client's acknowledgement of all changes up to `change`.
    fn on_read(&mut self, change: u32) {
        while self.unread.pop_front_if(|first| *first <= change).is_some() {
            self.stuck_since = None;
        }
    }

    /// Starts or clears the timer that runs while the subscription has pending changes but no
    /// credit. Returns true once it has run for [`NOTIFICATION_READ_MS_MAX`].
    fn update_stuck_timer(&mut self, now: Time, change: u32) -> bool {
        if self.last_sent == change || self.unread.len() < self.credit {
            self.stuck_since = None;
            return false;
        }

        let since = *self.stuck_since.get_or_insert(now);
        now.since(since) >= millis(NOTIFICATION_READ_MS_MAX)
    }

    /// The change number above which a topology row must be included in the next notification.
    fn newer_than(&self) -> u32 {
        if self.needs_all { 0 } else { self.last_sent }
    }
}

impl Engine {
    /// Adds a client's subscription.
    pub(super) fn on_watch(
        &mut self,
        now: Time,
        caller: Caller,
        watch: Watch,
        effects: &mut Effects,
    ) {
        // All principals use one table of subscriptions, and each may fill only its share of it.
        // Every subscription counts as 1 towards the share of its connection's principal.
        let subscriptions = &self.notifications.subscriptions;
        let fill = Fill::of(subscriptions.len(), SUBSCRIPTIONS_MAX);
        let usage_by_conn = subscriptions.iter().map(|subscriber| (subscriber.caller.conn, 1));
        if !self.shared.conns.is_within_share(caller.conn, fill, usage_by_conn) {
            self.shared.responder(effects).over_share(
                caller,
                "topology watches",
                TABLE_FULL_RETRY_MS,
            );
            return;
        }

        // The remaining limits also apply to a principal whose share is unrestricted.
        let responder = &mut self.shared.responder(effects);
        if self.notifications.subscriptions.len() >= SUBSCRIPTIONS_MAX {
            responder.error(caller, Code::Busy, Hint::retry(TABLE_FULL_RETRY_MS));
            return;
        }
        let is_duplicate = self.notifications.subscriber(caller.conn, caller.request).is_some();
        if is_duplicate {
            responder.error(caller, Code::BadMessage, Hint::NONE);
            return;
        }
        if self.notifications.count_of(caller.conn) >= SUBSCRIPTIONS_CLIENT_MAX {
            // This connection has too many subscriptions. Suggest no retry delay, because the
            // client needs another connection, and waiting does not help.
            responder.error(caller, Code::Busy, Hint::NONE);
            return;
        }

        // Resume from the client's cursor if this run of the engine has issued it. Otherwise the
        // reply has cursor 0, and the first notification has the whole topology.
        let resumed_change = self.notifications.change_of_cursor(watch.cursor);
        let cursor = if resumed_change.is_some() { watch.cursor } else { 0 };
        responder.reply(caller, Watching::KIND, |b| Watching { cursor }.encode(b));

        self.notifications.subscriptions.push(Subscription {
            caller,
            last_sent: resumed_change.unwrap_or(0),
            needs_all: resumed_change.is_none(),
            credit: watch.credit as usize,
            unread: VecDeque::new(),
            stuck_since: None,
            has_timed_out: false,
        });
        self.notifications.poll_at = now;
    }

    /// Handles a client's acknowledgement of notifications.
    pub(super) fn on_pushes_read(
        &mut self,
        caller: Caller,
        read: PushesRead,
        effects: &mut Effects,
    ) {
        let responder = &mut self.shared.responder(effects);
        let change = self.notifications.change_of_cursor(read.cursor);
        let subscriber = self.notifications.subscriber(caller.conn, read.subscription);
        let Some((change, subscriber)) = change.zip(subscriber) else {
            responder.error(caller, Code::BadMessage, Hint::NONE);
            return;
        };

        subscriber.on_read(change);
        let last_sent = subscriber.last_sent;
        let cursor = self.notifications.cursor(last_sent);
        responder.reply(caller, Watching::KIND, |b| Watching { cursor }.encode(b));
    }

    /// Polls the topology if that is due, and notifies the subscribers of changes.
    pub(super) fn notify_subscribers(&mut self, now: Time, effects: &mut Effects) {
        if now < self.notifications.poll_at {
            return;
        }
        if self.notifications.subscriptions.is_empty() {
            self.notifications.poll_at = Time::MAX;
            return;
        }

        self.notifications.poll_at = now + POLL_EVERY;
        let placement: Vec<Vec<u8>> =
            (0..self.shared.layout.count()).map(|shard| self.placement_row(shard)).collect();
        self.notifications.poll(self.node_rows(), placement.into_iter());

        let epoch = self.epoch();
        // During a round of splits, this stays at the count with which the round began.
        let shards = self.shared.layout.base();

        // Take the list out, because `notify` borrows the rest of `notifications`.
        let mut subscriptions = core::mem::take(&mut self.notifications.subscriptions);
        for subscriber in &mut subscriptions {
            let responder = &mut self.shared.responder(effects);
            self.notifications.notify(now, subscriber, epoch, shards, responder);
        }
        subscriptions.retain(|subscriber| !subscriber.has_timed_out);
        self.notifications.subscriptions = subscriptions;
    }

    /// Encodes one topology row for each node, with its id, engines and address.
    pub fn node_rows(&self) -> Vec<u8> {
        let mut rows = Vec::new();
        for node in self.meta.nodes() {
            let engines = self.engines_of(node);
            let address = node.address.clone();
            topology::write_node(&topology::Node { id: node.node.0, engines, address }, &mut rows);
        }
        rows
    }

    /// A node's number of engines. For this node it comes from the configuration, because its row
    /// in the member list is briefly stale after a restart with another count.
    pub(super) fn engines_of(&self, row: &meta::Node) -> u32 {
        if row.node == self.config.node { self.config.engines } else { row.engines }
    }

    /// Encodes a shard's row of the topology, which lists the shard's leader and replicas.
    pub fn placement_row(&self, shard: u32) -> Vec<u8> {
        let group = GroupId::of_shard(shard);
        let leader = self.known_groups[group.0 as usize].leader.map_or(0, |leader| leader.0);
        let replicas = self.replica_nodes_of(group);
        let mut row = Vec::new();
        topology::write_placement(&topology::Placement { shard, leader, replicas }, &mut row);
        row
    }
}

impl Notifications {
    /// Sends the changed topology rows to a subscriber that has flow-control credit. Marks the
    /// subscription instead if it has timed out.
    fn notify(
        &self,
        now: Time,
        subscriber: &mut Subscription,
        epoch: u64,
        shards: u32,
        responder: &mut Responder<'_>,
    ) {
        let has_timed_out = subscriber.update_stuck_timer(now, self.last_change);
        if has_timed_out {
            responder.notify_error(subscriber.caller, Code::PushesUnread);
            subscriber.has_timed_out = true;
            return;
        }
        if !subscriber.is_due(self.last_change) {
            return;
        }

        let newer_than = subscriber.newer_than();
        let is_new = |row: &TopologyRow| row.changed > newer_than;
        let nodes = if is_new(&self.nodes) { &self.nodes.bytes[..] } else { &[] };
        let rows: Vec<&[u8]> =
            self.placement.iter().filter(|row| is_new(row)).map(|row| &row.bytes[..]).collect();
        let placement = rows.concat();

        // If the output buffer has no room, the subscription stays due for the next poll.
        let has_room = responder.admits_reply(subscriber.caller, nodes.len() + placement.len());
        if !has_room {
            return;
        }

        let cursor = self.cursor(self.last_change);
        let whole = u8::from(subscriber.needs_all);
        let push = TopologyPush { cursor, epoch, shards, whole, nodes, placement: &placement };
        responder.notify(subscriber.caller, TopologyPush::KIND, |b| push.encode(b));

        subscriber.unread.push_back(self.last_change);
        subscriber.last_sent = self.last_change;
        subscriber.needs_all = false;
    }
}
