//! Subscriptions to notifications that a node sends when something changes.
//!
//! # How it works
//! [`Core::subscribe`] requests a [`Feed`], a stream of notifications of one kind, from a node.
//! Each notification becomes an [`Event::Pushed`] with a *cursor*, its position in the feed. The
//! reader acknowledges it with [`Core::ack_notifications`], which lets the node send another: the
//! subscription's *credit* limits how many may be unacknowledged. A slow reader is therefore
//! notified less often, and nothing is buffered for it.
//!
//! If the connection breaks, falls silent or is refused, or the node ends the subscription, the
//! core subscribes at the next node from the last cursor that it delivered. It first waits until
//! all delivered notifications are acknowledged.
//!
//! # Invariants
//! - Each notification is delivered once, in the order in which the node sent it.
//! - A subscription never has more unacknowledged notifications than its credit, across all nodes.
//!   A node that exceeds the credit is dropped.

use super::links::Purpose;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{ConnectionError, Event, NodeError};
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId, Phase, SubscriptionId};
use crate::limits::BACKOFF_MAX;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::message::{DetailedError as Refusal, PushesRead, TopologyPush, Watch};
use wire::topology::{read_nodes, read_placement};
use wire::{Header, Kind, WireError};

/// A stream of notifications to which a client can subscribe.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feed {
    /// Updates to one engine's view of the topology, sent as [`TopologyPush`].
    Topology {
        /// The engine's index, on whichever node serves the subscription.
        engine: u32,
    },
}

impl Feed {
    fn engine(self) -> u32 {
        match self {
            Feed::Topology { engine } => engine,
        }
    }

    /// Returns the message kind of the subscription request.
    fn kind(self) -> Kind {
        match self {
            Feed::Topology { .. } => Watch::KIND,
        }
    }

    fn encode(self, cursor: u64, credit: u32, out: &mut Vec<u8>) {
        match self {
            Feed::Topology { .. } => Watch { cursor, credit }.encode(out),
        }
    }

    /// Validates a notification and returns its cursor. Returns `None` if this feed does not send
    /// messages of that kind.
    fn cursor(self, kind: Kind, body: &[u8]) -> Result<Option<u64>, WireError> {
        match self {
            Feed::Topology { .. } if kind == TopologyPush::KIND => {
                let push = TopologyPush::decode(body)?;
                read_nodes(push.nodes)?;
                read_placement(push.placement)?;
                Ok(Some(push.cursor))
            }
            Feed::Topology { .. } => Ok(None),
        }
    }
}

/// The delivery and connection state of one subscription.
struct Flow {
    feed: Feed,
    credit: u32,
    /// The cursor of the last delivered notification.
    cursor: u64,
    /// The cursors of delivered but unacknowledged notifications. All come from the same node.
    unacknowledged: VecDeque<u64>,
    state: FlowState,
    /// The round-robin position of the next address to try.
    rotation: usize,
    /// The number of consecutive failed attempts to subscribe.
    failures: usize,
    outage: Outage,
}

/// The connection state of a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FlowState {
    /// Backing off until this time.
    Backoff(Moment),
    /// The subscription was interrupted. The core subscribes again once all delivered notifications
    /// are acknowledged.
    AwaitingAcks,
    /// The connection is being made.
    Connecting(LinkId),
    /// The subscription was requested on this connection with this request id. Its notifications
    /// carry the same id.
    Requested(LinkId, u64),
}

/// The outage state of a subscription. An outage is a period in which no node serves it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outage {
    No,
    Since(Moment),
    /// The outage has been reported to the subscriber.
    Reported,
}

/// All subscriptions.
#[derive(Default)]
pub(in crate::core) struct Subscriptions {
    flows: Vec<Flow>,
}

impl Subscriptions {
    /// The subscriptions on a connection.
    fn on(&self, link: LinkId) -> Vec<SubscriptionId> {
        let is_on = |flow: &Flow| match flow.state {
            FlowState::Backoff(_) | FlowState::AwaitingAcks => false,
            FlowState::Connecting(on) | FlowState::Requested(on, _) => on == link,
        };
        (0..self.flows.len()).filter(|at| is_on(&self.flows[*at])).map(SubscriptionId).collect()
    }
}

impl<A: ShardRequest> Core<A> {
    /// Subscribes to a feed. `cursor` identifies the last notification read, by this core or
    /// another, or is 0 to start from the current state. `credit` is the maximum number of
    /// unacknowledged notifications.
    pub fn subscribe(
        &mut self,
        now: Moment,
        feed: Feed,
        cursor: u64,
        credit: u32,
    ) -> SubscriptionId {
        let id = SubscriptionId(self.subscriptions.flows.len());
        self.subscriptions.flows.push(Flow {
            feed,
            credit,
            cursor,
            unacknowledged: VecDeque::new(),
            state: FlowState::Backoff(now),
            rotation: 0,
            failures: 0,
            outage: Outage::Since(now),
        });

        self.try_next_node(now, id);
        id
    }

    /// Acknowledges the notifications up to and including `cursor`, which frees their credit.
    pub fn ack_notifications(&mut self, now: Moment, id: SubscriptionId, cursor: u64) {
        let flow = &mut self.subscriptions.flows[id.0];
        // Ignore a cursor that was already acknowledged, so that its credit is not freed twice.
        let read = flow.unacknowledged.iter().position(|unacknowledged| *unacknowledged == cursor);
        let Some(last) = read else { return };
        flow.unacknowledged.drain(..=last);

        let FlowState::Requested(link, request) = flow.state else {
            return self.resubscribe(now, id);
        };
        let read = PushesRead { subscription: request, cursor };
        let header = Header::new(PushesRead::KIND, 0);
        self.send_own_request(now, link, header, Purpose::NotificationAck, |out| read.encode(out));
    }

    /// Retries the subscriptions whose backoff has ended.
    pub(in crate::core) fn tick_subscriptions(&mut self, now: Moment) {
        for id in (0..self.subscriptions.flows.len()).map(SubscriptionId) {
            match self.subscriptions.flows[id.0].state {
                FlowState::Backoff(until) if until <= now => self.try_next_node(now, id),
                FlowState::Backoff(until) => self.schedule_tick(until),
                FlowState::AwaitingAcks | FlowState::Connecting(_) | FlowState::Requested(..) => {}
            }
        }
    }

    /// Subscribes at the next node. Backs off once every address has failed or is in backoff.
    fn try_next_node(&mut self, now: Moment, id: SubscriptionId) {
        if self.phase != Phase::Running {
            return;
        }

        let has_untried = self.subscriptions.flows[id.0].failures < self.addresses().len();
        let flow = &mut self.subscriptions.flows[id.0];
        let engine = flow.feed.engine();
        let rotation = flow.rotation;
        flow.rotation += 1;

        let next = if has_untried { self.any_link(now, engine, rotation) } else { None };
        match next {
            Some(link) if self.links[link.0].is_up => self.send_subscribe(now, link, id),
            Some(link) => self.subscriptions.flows[id.0].state = FlowState::Connecting(link),
            None => self.delay_subscription(now, id),
        }
    }

    fn delay_subscription(&mut self, now: Moment, id: SubscriptionId) {
        let again = now + self.rng.jitter(BACKOFF_MAX);
        self.schedule_tick(again);
        let flow = &mut self.subscriptions.flows[id.0];
        flow.state = FlowState::Backoff(again);
        // Report an outage only if an attempt to subscribe has failed. This point is also reached
        // without any attempt, when every address is in reconnection backoff.

        let has_failed = flow.failures > 0;
        flow.failures = 0;
        if let Outage::Since(since) = flow.outage
            && has_failed
        {
            flow.outage = Outage::Reported;
            let tried = self.tried(now, since);
            self.event(Event::Untold { subscription: id, tried });
        }
    }

    fn send_subscribe(&mut self, now: Moment, on: LinkId, id: SubscriptionId) {
        let Flow { feed, cursor, credit, .. } = self.subscriptions.flows[id.0];
        let header = Header::new(feed.kind(), 0);
        let purpose = Purpose::Subscription(id);
        let request =
            self.send_own_request(now, on, header, purpose, |out| feed.encode(cursor, credit, out));
        self.links.get_mut(on.0).expect("it was just sent on it").has_subscription = true;

        let flow = &mut self.subscriptions.flows[id.0];
        assert!(flow.unacknowledged.is_empty(), "all notifications are acknowledged first");
        flow.state = FlowState::Requested(on, request);
    }

    /// Sends the subscription requests that were waiting for the handshake of `link` to finish.
    pub(in crate::core) fn subscribe_on(&mut self, now: Moment, link: LinkId) {
        for id in self.subscriptions.on(link) {
            self.send_subscribe(now, link, id);
        }
    }

    /// Handles a node's acceptance of a subscription.
    pub(in crate::core) fn on_subscribed(&mut self, link: LinkId, id: SubscriptionId) {
        let flow = &mut self.subscriptions.flows[id.0];
        flow.failures = 0;
        flow.outage = Outage::No;

        let link = &self.links[link.0];
        let node = link.node;
        let address = Arc::clone(&link.key.address);
        self.event(Event::Subscribed { subscription: id, node, address });
    }

    /// Handles a frame that matches no unanswered request: a notification, the end of a
    /// subscription, or a late frame, which is ignored.
    pub(in crate::core) fn on_unsolicited(
        &mut self,
        now: Moment,
        link: LinkId,
        header: &Header,
        refusal: Option<Refusal<'_>>,
        body: &[u8],
    ) {
        // A notification carries the request id of its subscription.
        let requested = FlowState::Requested(link, header.request);
        let is_addressed = |id: &SubscriptionId| self.subscriptions.flows[id.0].state == requested;
        let Some(id) = self.subscriptions.on(link).into_iter().find(is_addressed) else { return };
        if let Some(refusal) = refusal {
            return self.on_subscription_refused(now, link, id, &refusal);
        }

        let flow = &mut self.subscriptions.flows[id.0];
        let cursor = match flow.feed.cursor(header.kind, body) {
            Ok(Some(cursor)) => cursor,
            // Ignore an unknown kind of notification, which a newer server may send.
            Ok(None) => return,
            Err(error) => return self.disconnect(now, link, ConnectionError::Malformed(error)),
        };
        if flow.unacknowledged.len() >= flow.credit as usize {
            return self.disconnect(now, link, ConnectionError::PushedTooMuch);
        }

        flow.unacknowledged.push_back(cursor);
        flow.cursor = cursor;
        self.event(Event::Pushed { subscription: id, cursor, body: Box::from(body) });
    }

    /// Handles a node's refusal or termination of a subscription.
    pub(in crate::core) fn on_subscription_refused(
        &mut self,
        now: Moment,
        link: LinkId,
        id: SubscriptionId,
        why: &Refusal<'_>,
    ) {
        let last_error = ConnectionError::Said(NodeError::of(why).into_owned());
        self.links.get_mut(link.0).expect("it was heard on it").last_error = Some(last_error);
        self.resubscribe(now, id);

        let has_subscription = !self.subscriptions.on(link).is_empty();
        if let Some(link) = self.links.get_mut(link.0) {
            link.has_subscription = has_subscription;
        }
    }

    /// Moves the subscriptions of a lost connection to other nodes.
    pub(in crate::core) fn on_subscription_link_lost(&mut self, now: Moment, link: LinkId) {
        for id in self.subscriptions.on(link) {
            self.resubscribe(now, id);
        }
    }

    /// Subscribes at the next node, once all delivered notifications are acknowledged.
    fn resubscribe(&mut self, now: Moment, id: SubscriptionId) {
        let flow = &mut self.subscriptions.flows[id.0];
        if !flow.unacknowledged.is_empty() {
            flow.state = FlowState::AwaitingAcks;
            return;
        }

        match flow.outage {
            Outage::No => flow.outage = Outage::Since(now),
            Outage::Since(_) | Outage::Reported => flow.failures += 1,
        }
        self.try_next_node(now, id);
    }
}
