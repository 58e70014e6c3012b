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

/// What can be subscribed to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Feed {
    /// Where everything is, as an engine knows it: [`TopologyPush`].
    Topology {
        /// Which engine, of whichever node.
        engine: u32,
    },
}

impl Feed {
    fn engine(self) -> u32 {
        match self {
            Feed::Topology { engine } => engine,
        }
    }

    /// The kind of what subscribes to it.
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

    /// Vets a push, and gives its cursor; none: it is of no kind that this feed pushes.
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
    /// Of the last push that was given out.
    cursor: u64,
    /// The cursors of those that were given out and not read yet, all by one node.
    unread: VecDeque<u64>,
    place: Place,
    /// Whose turn it is to be asked.
    turn: usize,
    /// How many were asked in vain, in a row.
    vain: usize,
    untold: Untold,
}

/// Where a subscription is.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    /// Nobody is asked before that moment.
    Nowhere(Moment),
    /// Nobody tells any more. Somebody is asked again once all that was given out is read.
    Unread,
    /// The connection is being made.
    Waits(LinkId),
    /// It was asked for by that request, whose id its pushes have.
    On(LinkId, u64),
}

/// Whether somebody tells.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Untold {
    No,
    Since(Moment),
    /// And whoever subscribed knows.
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
    /// Subscribes to a feed, from the last push on that was read, by this core or another; 0: from what there is now.
    /// So many pushes may be unread.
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

    /// Whoever subscribed has read the pushes up to a cursor: there is room for as many more.
    pub fn ack_notifications(&mut self, now: Moment, id: SubscriptionId, cursor: u64) {
        let flow = &mut self.pushes.flows[id.0];
        // What was read already gives nothing back.
        let read = flow.unread.iter().position(|unread| *unread == cursor);
        let Some(last) = read else { return };
        flow.unread.drain(..=last);
        let Place::On(link, request) = flow.place else { return self.go_on_elsewhere(now, id) };
        let read = PushesRead { subscription: request, cursor };
        let header = Header::new(PushesRead::KIND, 0);
        self.send_prompt(now, link, header, What::PushesRead, |out| read.encode(out));
    }

    /// Asks again for what nobody tells, if it is time.
    pub(in crate::core) fn tick_pushes(&mut self, now: Moment) {
        for id in (0..self.pushes.flows.len()).map(SubscriptionId) {
            match self.pushes.flows[id.0].place {
                Place::Nowhere(until) if until <= now => self.find_teller(now, id),
                Place::Nowhere(until) => self.due(until),
                Place::Unread | Place::Waits(_) | Place::On(..) => {}
            }
        }
    }

    /// Asks the next node. Once each was asked in vain, or rests, it pauses.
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
        // Whoever told a moment ago may only rest.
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

    /// A connection was welcomed: what waits for it is asked for.
    pub(in crate::core) fn subscribe_on(&mut self, now: Moment, link: LinkId) {
        for id in self.pushes.on(link) {
            self.ask_for(now, link, id);
        }
    }

    /// A node tells from now on.
    pub(in crate::core) fn on_subscribed(&mut self, link: LinkId, id: SubscriptionId) {
        let flow = &mut self.pushes.flows[id.0];
        (flow.vain, flow.untold) = (0, Untold::No);
        let link = &self.links[link.0];
        let (node, address) = (link.node, Arc::clone(&link.key.address));
        self.event(Event::Subscribed { subscription: id, node, address });
    }

    /// A frame came that answers nothing: a push, the end of a subscription, or something that is too late.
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
            // Of a kind that a later version pushes.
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

    /// A node does not tell, or not any more.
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

    /// A connection is gone, with what was told on it.
    pub(in crate::core) fn on_teller_lost(&mut self, now: Moment, link: LinkId) {
        for id in self.pushes.on(link) {
            self.go_on_elsewhere(now, id);
        }
    }

    /// Nobody tells any more: the next node is asked, once all is read.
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
