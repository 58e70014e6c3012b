//! The reply type for server-sent events, and the route `GET /v1/cluster/events`, which streams
//! this node's view of the cluster whenever the view changes.
//!
//! One task polls the node for all open streams of that route. A stream gets the newest view
//! whenever its reader is ready for more. A slow reader therefore skips views, and builds no
//! backlog.

use super::route::{Reply, RequestContext};
use super::values::Span;
use crate::gateway::events::{self, MEDIA_TYPE, event};
use crate::gateway::{Gateway, Problem};
use crate::http::{Answer, Serving, sleep, spawn};
use event_listener::Event;
use futures_lite::stream;
use hyper::body::Bytes;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The interval at which the node's state is polled.
const POLL_EVERY: Duration = Duration::from_millis(250);

/// The state that all streams of cluster events share.
#[derive(Default)]
pub struct Events {
    latest: RefCell<Weak<LatestEvent>>,
}

/// The most recent cluster event, and a notifier that wakes the streams when it changes.
#[derive(Default)]
struct LatestEvent {
    newest: RefCell<Bytes>,
    changed: Event,
}

/// A response that is a stream of server-sent events.
pub struct Stream(Answer);

/// Encodes an error as the final event of a stream.
pub(super) fn problem(why: &Problem) -> Bytes {
    let document =
        json!({ "title": why.code.slug(), "code": why.code.number(), "detail": why.to_string() });
    event("problem", &document.to_string())
}

impl Stream {
    pub(super) fn new(
        gateway: &Rc<Gateway>,
        events: impl stream::Stream<Item = Bytes> + 'static,
        within: Option<Span>,
    ) -> Result<Stream, Problem> {
        events::stream(gateway, events, within.map(|span| span.0)).map(Stream)
    }
}

impl Reply for Stream {
    fn describe(_: &mut SchemaGenerator) -> Value {
        json!({ "200": { "description": "A stream of server-sent events with JSON data.", "content": { MEDIA_TYPE: {} } } })
    }

    fn answer(self) -> Answer {
        self.0
    }
}

#[derive(Deserialize, JsonSchema)]
pub(super) struct Follow {
    /// The time after which the stream ends. By default it stays open.
    within: Option<Span>,
}

/// Streams this node's view of the cluster, at once and whenever it changes.
pub(super) async fn follow(ctx: RequestContext, follow: Follow, (): ()) -> Result<Stream, Problem> {
    // Fail while the node is starting, because it has no view of the cluster yet.
    ctx.gateway.serving()?;

    let latest = ctx.api.events.subscribe(&ctx.gateway);
    let nothing_sent = Bytes::new();
    let events = stream::unfold((latest, nothing_sent), async |(latest, last_sent)| {
        let event = latest.next_after(&last_sent).await;
        Some((event.clone(), (latest, event)))
    });
    Stream::new(&ctx.gateway, events, follow.within)
}

impl Events {
    /// Returns the event that all open streams share. The first stream starts the task that keeps
    /// the event up to date.
    fn subscribe(&self, gateway: &Rc<Gateway>) -> Rc<LatestEvent> {
        if let Some(latest) = self.latest.borrow().upgrade() {
            return latest;
        }

        let latest = Rc::<LatestEvent>::default();
        self.latest.replace(Rc::downgrade(&latest));
        spawn(poll_node(Rc::clone(gateway), Rc::downgrade(&latest)));
        latest
    }
}

impl LatestEvent {
    /// Waits until the newest event differs from `last_sent`, and returns it.
    async fn next_after(&self, last_sent: &Bytes) -> Bytes {
        while *self.newest.borrow() == *last_sent {
            self.changed.listen().await;
        }
        self.newest.borrow().clone()
    }
}

/// Polls the node's state for as long as any stream is open.
async fn poll_node(gateway: Rc<Gateway>, latest: Weak<LatestEvent>) {
    while let (Ok(serving), Some(latest)) = (gateway.serving(), latest.upgrade()) {
        let newest = event("cluster", &local_view(serving).await.to_string());
        let previous = latest.newest.replace(newest.clone());
        if previous != newest {
            latest.changed.notify(usize::MAX);
        }

        drop(latest);
        sleep(POLL_EVERY).await;
    }
}

/// Builds this node's view of the cluster, without querying other nodes.
async fn local_view(serving: &Serving) -> Value {
    let gathered = (serving.gather)().await;

    let nodes = gathered.nodes.nodes().map(|peer| {
        let heard = peer.node == serving.facts.node || gathered.hears(peer.node);
        json!({ "node": peer.node.0, "address": peer.address, "heard": heard })
    });
    let groups = gathered.engines.iter().flat_map(|engine| &engine.groups).map(|status| {
        let leader = status.leader.map(|leader| leader.0);
        let term = status.term.0.to_string();
        let members: Vec<u32> = status.members.iter().map(|member| member.node.0).collect();
        json!({ "group": status.group.0, "leader": leader, "term": term, "members": members })
    });

    json!({
        "node": serving.facts.node.0,
        "not_ready_because": gathered.why_not_ready(&serving.facts),
        "nodes": nodes.collect::<Value>(),
        "groups": groups.collect::<Value>(),
    })
}
