//! Server-sent events, and the node's own: what it knows of its cluster, whenever that changes.
//!
//! One task looks at the node for all streams, while there are any. A stream is sent the newest state when it can take one. So a
//! slow reader skips states, and nothing piles up for it.

use super::Problem;
use super::route::{Ask, Reply};
use super::values::Span;
use crate::gateway::Gateway;
use crate::http::{Answer, Body, Serving, respond, sleep, spawn};
use event_listener::Event;
use futures_lite::future::or;
use futures_lite::{StreamExt, stream};
use hyper::StatusCode;
use hyper::body::Bytes;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Value, json};
use std::cell::RefCell;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};
use wire::Code;

/// Streams of one node. Those that watch lines have a call open in each shard.
pub const STREAMS_MAX: usize = 2_048;
/// How long a stream is silent at most: a proxy would end it, and a reader that is gone is noticed.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// How often the node is looked at.
const LOOK_EVERY: Duration = Duration::from_millis(250);
const MEDIA_TYPE: &str = "text/event-stream";

/// What all streams share.
#[derive(Default)]
pub struct Events {
    /// Each stream has a clone.
    streams: Rc<()>,
    news: RefCell<Weak<News>>,
}

/// The newest event of the cluster.
#[derive(Default)]
struct News {
    newest: RefCell<Bytes>,
    changed: Event,
}

/// An answer that goes on.
pub struct Stream(Answer);

/// One event.
pub fn event(name: &str, data: &str) -> Bytes {
    let lines: String = data.split(['\r', '\n']).map(|line| format!("data: {line}\n")).collect();
    format!("event: {name}\n{lines}\n").into()
}

/// The last event of a stream that fails.
pub(super) fn problem(why: &Problem) -> Bytes {
    let document =
        json!({ "title": why.code.slug(), "code": why.code.number(), "detail": why.to_string() });
    event("problem", &document.to_string())
}

/// Answers with events, until they end or the node stops.
pub fn stream(
    gateway: &Rc<Gateway>,
    events: impl stream::Stream<Item = Bytes> + 'static,
) -> Result<Answer, Problem> {
    Stream::new(gateway, events, None).map(Reply::answer)
}

impl Stream {
    pub(super) fn new(
        gateway: &Rc<Gateway>,
        events: impl stream::Stream<Item = Bytes> + 'static,
        within: Option<Span>,
    ) -> Result<Stream, Problem> {
        let seat = Rc::clone(&gateway.api.events.streams);
        if Rc::strong_count(&seat) > STREAMS_MAX + 1 {
            let why = format!(
                "this node is at its limit of {STREAMS_MAX} event streams. Use another node"
            );
            return Err(Problem::of(Code::Busy, why));
        }
        let until = within.and_then(|span| Instant::now().checked_add(span.0));
        let state = (Box::pin(events), Rc::clone(gateway), seat);
        let pieces = stream::unfold(state, move |mut state| async move {
            let left = until.map_or(SILENCE_MAX, |it| it.saturating_duration_since(Instant::now()));
            let silence = async {
                sleep(left.min(SILENCE_MAX)).await;
                Ok((left >= SILENCE_MAX).then_some(Bytes::from_static(b":\n\n")))
            };
            let (events, gateway, _seat) = &mut state;
            let next = or(async { Ok(events.next().await) }, silence);
            let piece = gateway.unless_stopping(next).await.ok()??;
            (!left.is_zero()).then_some((piece, state))
        });
        let mut answer = respond(StatusCode::OK, MEDIA_TYPE, "").map(|_| Body::stream(pieces));
        // nginx would gather them.
        super::route::set(&mut answer, "X-Accel-Buffering", "no".into());
        Ok(Stream(answer))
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

pub(super) async fn follow(ask: Ask, follow: Follow, (): ()) -> Result<Stream, Problem> {
    ask.gateway.serving()?;
    let known = ask.gateway.api.events.news.borrow().upgrade();
    let news = known.unwrap_or_else(|| {
        let news = Rc::<News>::default();
        ask.gateway.api.events.news.replace(Rc::downgrade(&news));
        spawn(look(Rc::clone(&ask.gateway), Rc::downgrade(&news)));
        news
    });
    let events = stream::unfold((news, Bytes::new()), async |(news, sent)| {
        while *news.newest.borrow() == sent {
            news.changed.listen().await;
        }
        let newest = news.newest.borrow().clone();
        Some((newest.clone(), (news, newest)))
    });
    Stream::new(&ask.gateway, events, follow.within)
}

/// Looks at the node as long as somebody reads the news.
async fn look(gateway: Rc<Gateway>, news: Weak<News>) {
    while let (Ok(serving), Some(news)) = (gateway.serving(), news.upgrade()) {
        let newest = event("cluster", &known(serving).await.to_string());
        if news.newest.replace(newest.clone()) != newest {
            news.changed.notify(usize::MAX);
        }
        drop(news);
        sleep(LOOK_EVERY).await;
    }
}

/// What the node knows without asking another one.
async fn known(serving: &Serving) -> Value {
    let gathered = (serving.gather)().await;
    let nodes = gathered.nodes.nodes().map(|it| {
        let heard = it.node == serving.facts.node || gathered.hears(it.node);
        json!({ "node": it.node.0, "address": it.address, "heard": heard })
    });
    let groups = gathered.engines.iter().flat_map(|engine| &engine.groups).map(|it| {
        let (leader, term) = (it.leader.map(|leader| leader.0), it.term.0.to_string());
        let members: Vec<u32> = it.members.iter().map(|member| member.node.0).collect();
        json!({ "group": it.group.0, "leader": leader, "term": term, "members": members })
    });
    json!({
        "node": serving.facts.node.0,
        "not_ready_because": gathered.unready(&serving.facts),
        "nodes": nodes.collect::<Value>(),
        "groups": groups.collect::<Value>(),
    })
}
