//! The simulated tenants' connections. They bypass the client core, so that they can also send
//! frames that a real client never would.

use crate::clients::sends::{Send, Sent, encode};
use crate::layout::EngineId;
use engine::ids::ConnId;
use std::collections::BTreeMap;
use std::ops::Range;
use wire::auth::Credential;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{DetailedError, Error, Hello, LayoutFollow};
use wire::{Code, Kind, Request};

/// The connection indexes reserved for tenants. New connections to an engine cycle through this
/// range, so that the engine has to reuse its connection slots.
pub(crate) const TENANT_CONNECTIONS: Range<u32> = 600..648;
/// The maximum number of unanswered requests on a connection.
const UNANSWERED_MAX: usize = 128;

/// The destination of a request: the slot of its names, and the shard that has them.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) slot: u32,
    pub(super) shard: u32,
}

impl Place {
    /// The destination of a request that concerns no data shard.
    pub(super) const NONE: Place = Place { slot: 0, shard: 0 };
}

/// The result of a request. If `kind` is that of [`Hello`], it is the result of opening a
/// connection.
pub(super) struct Answer {
    pub(super) request: u64,
    pub(super) kind: Kind,
    pub(super) slot: u32,
    /// The reply's body, or the error code. `Err(None)` if the connection ended before the reply.
    pub(super) result: Result<Vec<u8>, Option<Code>>,
}

/// One connection of an actor to an engine.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Route {
    pub(super) actor: usize,
    pub(super) to: EngineId,
    /// Distinguishes an actor's connections to one engine. The actor's session uses number 0.
    pub(super) nth: u32,
}

struct Link {
    route: Route,
    conn: ConnId,
    credential: Credential,
    /// The kind and the slot of each unanswered request.
    asked: BTreeMap<u64, (Kind, u32)>,
    hello: u64,
}

/// The connections of all actors to the engines.
#[derive(Default)]
pub(crate) struct Links {
    links: Vec<Link>,
    /// The number of connections opened to each engine so far.
    opened: BTreeMap<EngineId, u32>,
    /// The last request id. All connections share the numbering.
    pub(crate) requests: u64,
    pub(crate) sends: Vec<Send>,
    /// The unread answers, by actor.
    answers: BTreeMap<usize, Vec<Answer>>,
}

impl Links {
    /// Sends a request, on a new connection if the credential has changed. Returns the request id,
    /// or `None` if the connection already has `UNANSWERED_MAX` unanswered requests.
    pub(super) fn send(
        &mut self,
        route: Route,
        credential: &Credential,
        place: Place,
        request: &Request<'_>,
    ) -> Option<u64> {
        if self.links.iter().any(|it| it.route == route && it.credential != *credential) {
            self.close(route);
        }
        let known = self.links.iter().position(|it| it.route == route);
        let at = known.unwrap_or_else(|| self.open(route, credential));
        let link = &mut self.links[at];
        if link.asked.len() >= UNANSWERED_MAX {
            return None;
        }
        self.requests += 1;
        link.asked.insert(self.requests, (request.facts().kind(), place.slot));
        let what = Sent::frame(encode(place.shard, self.requests, request));
        self.sends.push(Send { to: route.to, conn: link.conn, what });
        Some(self.requests)
    }

    fn open(&mut self, route: Route, credential: &Credential) -> usize {
        let opened = self.opened.entry(route.to).or_default();
        let is_used =
            |index| self.links.iter().any(|it| (it.route.to, it.conn.index) == (route.to, index));
        let conn = loop {
            *opened += 1;
            let index = TENANT_CONNECTIONS.start + *opened % TENANT_CONNECTIONS.len() as u32;
            if !is_used(index) {
                break ConnId { index, generation: *opened };
            }
        };
        self.requests += 1;
        let (hello, credential) = (self.requests, credential.clone());
        let what = Sent::OpensAs { request: hello, credential: credential.clone() };
        self.sends.push(Send { to: route.to, conn, what });

        // Without this, a shard that has split would stop renewing the connection's sessions.
        self.requests += 1;
        let follow = encode(0, self.requests, &LayoutFollow { reserved: 0 }.into());
        self.sends.push(Send { to: route.to, conn, what: Sent::frame(follow) });

        let asked = BTreeMap::from([(hello, (Hello::KIND, 0))]);
        self.links.push(Link { route, conn, credential, asked, hello });
        self.links.len() - 1
    }

    /// Closes a connection if all its unanswered requests are of kinds that can wait, such as
    /// acquires. Does nothing while its `Hello` or any other request is unanswered.
    pub(super) fn close(&mut self, route: Route) {
        let waits = |kind| Request::facts_of(kind).is_some_and(|it| it.grants || it.apart);
        let is_idle = |link: &Link| link.asked.values().all(|(kind, _)| waits(*kind));
        let link = self.links.iter().find(|it| it.route == route && is_idle(it));
        if let Some(conn) = link.map(|it| it.conn) {
            self.sends.push(Send { to: route.to, conn, what: Sent::Closes });
            self.on_closed(route.to, conn);
        }
    }

    /// Forgets a connection that has ended, and fails its requests.
    pub(crate) fn on_closed(&mut self, at: EngineId, conn: ConnId) {
        for link in self.links.extract_if(.., |it| (it.route.to, it.conn) == (at, conn)) {
            let lost = |(request, (kind, slot))| Answer { request, kind, slot, result: Err(None) };
            self.answers
                .entry(link.route.actor)
                .or_default()
                .extend(link.asked.into_iter().map(lost));
        }
    }

    pub(crate) fn on_bytes(&mut self, from: EngineId, index: u32, mut bytes: &[u8]) {
        let link = self.links.iter_mut().find(|it| (it.route.to, it.conn.index) == (from, index));
        let Some(link) = link else { return };
        while let Ok(Some(frame)) = wire::split(bytes, FRAME_BYTES_MAX) {
            bytes = &bytes[frame.used..];
            let (request, asked) = match frame.header.request {
                0 => (link.hello, Some((Hello::KIND, 0))),
                request => (request, link.asked.remove(&request)),
            };
            let Some((kind, slot)) = asked else { continue };
            let code = match frame.header.kind {
                Error::KIND => Error::decode(frame.body).ok().map(|it| it.code),
                DetailedError::KIND => DetailedError::decode(frame.body).ok().map(|it| it.code),
                _ => None,
            };
            let result =
                code.map_or_else(|| Ok(frame.body.into()), |it| Err(Code::from_number(it)));
            let answer = Answer { request, kind, slot, result };
            self.answers.entry(link.route.actor).or_default().push(answer);
        }
    }

    pub(super) fn take_answers(&mut self, actor: usize) -> Vec<Answer> {
        self.answers.remove(&actor).unwrap_or_default()
    }
}
