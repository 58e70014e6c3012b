//! Subscriptions to notifications that a node sends when something changes.
//!
//! # How it works
//! [`Core::subscribe`] requests a [`Feed`] from a node. Each notification becomes an
//! [`Event::Pushed`] with a cursor. The reader acknowledges it with [`Core::ack_notifications`],
//! which returns its credit. A slow reader is therefore notified less often, and nothing is
//! buffered for it.
//!
//! If the connection breaks, falls silent or is refused, or the node ends the subscription, the
//! core subscribes at the next node from the last cursor that it delivered. It first waits until
//! all delivered notifications are acknowledged.
//!
//! # Invariants
//! - Each notification is delivered once, in the order in which the node sent it.
//! - A subscription never has more unacknowledged notifications than its credit, across all nodes.
//!   A node that exceeds the credit is dropped.

use super::links::What;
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
    /// The topology as one engine knows it, sent as [`TopologyPush`].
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

    /// Validates a notification and returns its cursor, or `None` if its kind is not this feed's.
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

/// A subscription.
struct Flow {
    feed: Feed,
    credit: u32,
    /// The cursor of the last delivered notification.
    cursor: u64,
    /// The cursors of delivered but unacknowledged notifications. All come from the same node.
    unread: VecDeque<u64>,
    place: Place,
    /// The round-robin position of the next address to try.
    turn: usize,
    /// The number of consecutive failed attempts to subscribe.
    vain: usize,
    untold: Untold,
}

/// The connection state of a subscription.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Backing off until this time.
    Nowhere(Moment),
    /// Interrupted. The core subscribes again once all delivered notifications are acknowledged.
    Unread,
    /// The connection is being made.
    Waits(LinkId),
    /// Requested on this connection with this request id, which the notifications also carry.
    On(LinkId, u64),
}

/// The outage state of a subscription. An outage is a period in which no node serves it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Untold {
    No,
    Since(Moment),
    /// The outage has been reported to the subscriber.
    Known,
}

/// All subscriptions.
#[derive(Default)]
pub(in crate::core) struct Pushes {
    flows: Vec<Flow>,
}

impl Pushes {
    /// The subscriptions on a connection.
    fn on(&self, link: LinkId) -> Vec<SubscriptionId> {
        let is_on = |flow: &Flow| match flow.place {
            Place::Nowhere(_) | Place::Unread => false,
            Place::Waits(on) | Place::On(on, _) => on == link,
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
        let id = SubscriptionId(self.pushes.flows.len());
        self.pushes.flows.push(Flow {
            feed,
            credit,
            cursor,
            unread: VecDeque::new(),
            place: Place::Nowhere(now),
            turn: 0,
            vain: 0,
            untold: Untold::Since(now),
        });
        self.find_teller(now, id);
        id
    }

    /// Acknowledges the notifications up to and including `cursor`, which frees their credit.
    pub fn ack_notifications(&mut self, now: Moment, id: SubscriptionId, cursor: u64) {
        let flow = &mut self.pushes.flows[id.0];
        // A repeated acknowledgement frees no credit.
        let read = flow.unread.iter().position(|unread| *unread == cursor);
        let Some(last) = read else { return };
        flow.unread.drain(..=last);
        let Place::On(link, request) = flow.place else { return self.go_on_elsewhere(now, id) };
        let read = PushesRead { subscription: request, cursor };
        let header = Header::new(PushesRead::KIND, 0);
        self.send_prompt(now, link, header, What::PushesRead, |out| read.encode(out));
    }

    /// Retries the subscriptions whose backoff has ended.
    pub(in crate::core) fn tick_pushes(&mut self, now: Moment) {
        for id in (0..self.pushes.flows.len()).map(SubscriptionId) {
            match self.pushes.flows[id.0].place {
                Place::Nowhere(until) if until <= now => self.find_teller(now, id),
                Place::Nowhere(until) => self.due(until),
                Place::Unread | Place::Waits(_) | Place::On(..) => {}
            }
        }
    }

    /// Subscribes at the next node. Backs off once every address has failed or is in backoff.
    fn find_teller(&mut self, now: Moment, id: SubscriptionId) {
        if self.phase != Phase::Running {
            return;
        }
        let asks_on = self.pushes.flows[id.0].vain < self.addresses().len();
        let flow = &mut self.pushes.flows[id.0];
        let (engine, turn) = (flow.feed.engine(), flow.turn);
        flow.turn += 1;
        let next = if asks_on { self.any_link(now, engine, turn) } else { None };
        match next {
            Some(link) if self.links[link.0].up => self.ask_for(now, link, id),
            Some(link) => self.pushes.flows[id.0].place = Place::Waits(link),
            None => self.pause_asking(now, id),
        }
    }

    fn pause_asking(&mut self, now: Moment, id: SubscriptionId) {
        let again = now + self.chance.part_of(BACKOFF_MAX);
        self.due(again);
        let flow = &mut self.pushes.flows[id.0];
        flow.place = Place::Nowhere(again);
        // Report an outage only after a failed attempt: the last node may merely be in backoff.
        let vain = core::mem::take(&mut flow.vain) > 0;
        if let Untold::Since(since) = flow.untold
            && vain
        {
            flow.untold = Untold::Known;
            let tried = self.tried(now, since);
            self.event(Event::Untold { subscription: id, tried });
        }
    }

    fn ask_for(&mut self, now: Moment, on: LinkId, id: SubscriptionId) {
        let Flow { feed, cursor, credit, .. } = self.pushes.flows[id.0];
        let (header, what) = (Header::new(feed.kind(), 0), What::Subscription(id));
        let request =
            self.send_prompt(now, on, header, what, |out| feed.encode(cursor, credit, out));
        self.links.get_mut(on.0).expect("it was just sent on it").tells = true;
        let flow = &mut self.pushes.flows[id.0];
        assert!(flow.unread.is_empty(), "nobody is asked while something is unread");
        flow.place = Place::On(on, request);
    }

    /// Requests the subscriptions that were waiting for a connection's handshake.
    pub(in crate::core) fn subscribe_on(&mut self, now: Moment, link: LinkId) {
        for id in self.pushes.on(link) {
            self.ask_for(now, link, id);
        }
    }

    /// Handles a node's acceptance of a subscription.
    pub(in crate::core) fn on_subscribed(&mut self, link: LinkId, id: SubscriptionId) {
        let flow = &mut self.pushes.flows[id.0];
        (flow.vain, flow.untold) = (0, Untold::No);
        let link = &self.links[link.0];
        let (node, address) = (link.node, Arc::clone(&link.key.address));
        self.event(Event::Subscribed { subscription: id, node, address });
    }

    /// Handles a frame that matches no unanswered request: a notification, the end of a
    /// subscription, or a late frame, which is ignored.
    pub(in crate::core) fn on_unasked(
        &mut self,
        now: Moment,
        link: LinkId,
        header: &Header,
        refusal: Option<Refusal<'_>>,
        body: &[u8],
    ) {
        let place = Place::On(link, header.request);
        let Some(id) =
            self.pushes.on(link).into_iter().find(|id| self.pushes.flows[id.0].place == place)
        else {
            return;
        };
        if let Some(refusal) = refusal {
            return self.on_cut_off(now, link, id, &refusal);
        }
        let flow = &mut self.pushes.flows[id.0];
        let cursor = match flow.feed.cursor(header.kind, body) {
            Ok(Some(cursor)) => cursor,
            // Ignore a kind of notification from a later version.
            Ok(None) => return,
            Err(error) => return self.break_off(now, link, ConnectionError::Malformed(error)),
        };
        if flow.unread.len() >= flow.credit as usize {
            return self.break_off(now, link, ConnectionError::PushedTooMuch);
        }
        flow.unread.push_back(cursor);
        flow.cursor = cursor;
        self.event(Event::Pushed { subscription: id, cursor, body: Box::from(body) });
    }

    /// Handles a node's refusal or termination of a subscription.
    pub(in crate::core) fn on_cut_off(
        &mut self,
        now: Moment,
        link: LinkId,
        id: SubscriptionId,
        why: &Refusal<'_>,
    ) {
        let complaint = ConnectionError::Said(NodeError::of(why).into_owned());
        self.links.get_mut(link.0).expect("it was heard on it").complaint = Some(complaint);
        self.go_on_elsewhere(now, id);
        let tells = !self.pushes.on(link).is_empty();
        if let Some(link) = self.links.get_mut(link.0) {
            link.tells = tells;
        }
    }

    /// Moves the subscriptions of a lost connection to other nodes.
    pub(in crate::core) fn on_teller_lost(&mut self, now: Moment, link: LinkId) {
        for id in self.pushes.on(link) {
            self.go_on_elsewhere(now, id);
        }
    }

    /// Subscribes at the next node, once all delivered notifications are acknowledged.
    fn go_on_elsewhere(&mut self, now: Moment, id: SubscriptionId) {
        let flow = &mut self.pushes.flows[id.0];
        if !flow.unread.is_empty() {
            flow.place = Place::Unread;
            return;
        }
        match flow.untold {
            Untold::No => flow.untold = Untold::Since(now),
            Untold::Since(_) | Untold::Known => flow.vain += 1,
        }
        self.find_teller(now, id);
    }
}
