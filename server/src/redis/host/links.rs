//! The connections from a data thread's front to engines: local ones to the thread's own, and
//! sockets to all others. Each tenant has its own.

use super::mail::Message;
use super::{Host, Use};
use crate::gateway;
use crate::http::relay::connect_through;
use crate::http::{Stream, spawn, within};
use crate::redis::Port;
use crate::telemetry::status::Facts;
use engine::ids::{ConnId, SessionId};
use engine::time::Time;
use front::Tenant;
use front::core::{ConnectionError, Event, LinkId, Moment, NodeError};
use node::data_plane::FrontIo;
use node::net::Socket;
use resp::Reply;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use wire::auth::{Credential, PrincipalId};
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{DetailedError, Error, Hello, Welcome};
use wire::{Header, WireError};

const DIAL_WITHIN: Duration = Duration::from_secs(2);
/// The time in which a node must answer the hello. The kernel accepts connections even for a
/// process that has stalled.
const WELCOME_WITHIN: Duration = Duration::from_secs(1);

/// A tenant's connections.
#[derive(Default)]
pub struct Links(Vec<Link>);

/// A connection that a tenant's client has asked for.
struct Link {
    id: LinkId,
    /// The connection, or `None` while it is being dialled.
    conn: Option<ConnId>,
    is_local: bool,
    is_welcomed: bool,
    /// The time by which the welcome is due, once the hello has been sent on a socket.
    welcome_by: Time,
    /// True once the client has no use for it any more.
    is_over: bool,
    /// The start of a frame whose rest has not arrived.
    partial: Vec<u8>,
}

/// A data thread's request for a socket to an engine.
pub struct Dial {
    thread: usize,
    /// The position and the number of the tenant that wants it, and its link there.
    tenant: (usize, u64),
    link: LinkId,
    engine: u32,
    address: Arc<str>,
    /// The address of a node to go through.
    relay: Option<Arc<str>>,
    /// The credential for TLS, or `None` for plain text.
    credential: Option<String>,
}

impl Links {
    #[inline]
    fn position(&self, id: LinkId) -> Option<usize> {
        self.0.iter().position(|it| it.id == id)
    }
}

impl Host {
    #[inline]
    fn tenant(&mut self, at: usize) -> &mut Tenant<Links> {
        self.front.tenant(at).expect("a tenant outlives its links")
    }

    fn facts(&self) -> Arc<Facts> {
        Arc::clone(&self.port.site.serving.get().expect("a tenant exists").facts)
    }

    pub(super) fn on_link_input(&mut self, now: Moment, at: usize, id: LinkId, bytes: &[u8]) {
        let links = &mut self.tenant(at).links;
        let Some(link) = links.position(id) else { return };
        let mut partial = std::mem::take(&mut links.0[link].partial);
        if partial.is_empty() {
            let used = self.read_frames(now, at, link, bytes);
            partial.extend_from_slice(&bytes[used..]);
        } else {
            partial.extend_from_slice(bytes);
            let used = self.read_frames(now, at, link, &partial);
            partial.drain(..used);
        }

        let tenant = self.tenant(at);
        if !partial.is_empty() {
            tenant.core.on_bytes(now, id);
            tenant.links.0[link].partial = partial;
        }
    }

    /// Handles the whole frames at the start of `bytes`, and returns their size.
    #[inline]
    fn read_frames(&mut self, now: Moment, at: usize, link: usize, bytes: &[u8]) -> usize {
        let mut used = 0;
        loop {
            let tenant = self.tenant(at);
            let Link { id, is_over, ref mut is_welcomed, .. } = tenant.links.0[link];
            let frame = match wire::split(&bytes[used..], FRAME_BYTES_MAX) {
                Ok(Some(frame)) if !is_over => frame,
                Ok(_) => return used,
                Err(error) => {
                    fail(tenant, now, link, ConnectionError::Malformed(error));
                    return bytes.len();
                }
            };
            used += frame.used;

            let was_welcomed = std::mem::replace(is_welcomed, true);
            if was_welcomed {
                self.front.on_frame(now, at, id, &frame.header, frame.body);
                continue;
            }
            match welcome(&frame.header, frame.body) {
                Ok(welcome) => tenant.core.on_connected(now, id, &welcome),
                Err(why) => fail(tenant, now, link, why),
            }
        }
    }

    pub(super) fn on_link_ended(&mut self, now: Moment, at: usize, id: LinkId) {
        let tenant = self.tenant(at);
        if let Some(link) = tenant.links.position(id) {
            fail(
                tenant,
                now,
                link,
                ConnectionError::World("the node closed the connection".into()),
            );
        }
    }

    /// Opens and closes the connections that the tenants ask for, and sends their output. Returns
    /// true if a local engine has got input.
    #[inline]
    pub(super) fn serve_links(&mut self, io: &mut FrontIo<'_>) -> bool {
        let mut has_local_input = false;
        for at in 0..self.front.tenant_slots() {
            if self.front.tenant(at).is_some() {
                has_local_input |= self.serve_tenant(io, at);
            }
        }
        has_local_input
    }

    fn serve_tenant(&mut self, io: &mut FrontIo<'_>, at: usize) -> bool {
        let mut has_local_input = false;
        while let Some(event) = self.tenant(at).core.next_event() {
            match event {
                Event::Connect { link, address, engine } => {
                    has_local_input |= self.connect(io, at, link, address, engine);
                }
                Event::Close { link } => {
                    self.tenant(at).links.0.iter_mut().for_each(|it| it.is_over |= it.id == link);
                }
                Event::Unreached { .. } | Event::Left => {
                    self.remove_tenant(io, at, &event);
                    return has_local_input;
                }
                _ => {}
            }
        }

        while let Some(over) = self.tenant(at).links.0.iter().position(|it| it.is_over) {
            let link = self.tenant(at).links.0.swap_remove(over);
            self.close_link(io, &link);
        }

        let Tenant { core, links, .. } = self.tenant(at);
        while let Some(id) = core.next_to_send() {
            let link = links.0.iter().find(|it| it.id == id && it.is_welcomed);
            if let Some(&Link { conn: Some(conn), is_local, .. }) = link
                && let Some(bytes) = core.bytes_of(id)
            {
                io.send(conn, bytes);
                has_local_input |= is_local;
            }
        }
        has_local_input
    }

    /// Removes a tenant whose client has ended.
    #[cold]
    fn remove_tenant(&mut self, io: &mut FrontIo<'_>, at: usize, event: &Event) {
        let links = self.front.remove_tenant(Moment(io.now.0), at, &error_of(event));
        for link in links.expect("it exists").0 {
            self.close_link(io, &link);
        }
    }

    fn close_link(&mut self, io: &mut FrontIo<'_>, link: &Link) {
        if let Some(conn) = link.conn {
            io.close(conn);
            self.end_use(conn);
        }
    }

    /// Starts to connect. Returns true if the engine runs on this thread.
    #[cold]
    fn connect(
        &mut self,
        io: &mut FrontIo<'_>,
        at: usize,
        link: LinkId,
        address: Arc<str>,
        engine: u32,
    ) -> bool {
        let facts = self.facts();
        let thread = self.thread;
        let Tenant { core, links, principal, number, .. } = self.tenant(at);

        let own = core.map().and_then(|map| map.nodes.get(&facts.node.0));
        let is_own = *address == facts.advertise || own.is_some_and(|it| *it.address == *address);
        let principal = Some(*principal).filter(|it| *it != PrincipalId::ANONYMOUS);
        let credential = principal.map_or(Credential::Anonymous, Credential::Delegated);
        let session = SessionId(core.hello(engine, "").client);
        let name = gateway::client_name(&facts);

        let conn = is_own.then(|| io.connect(engine, &credential, session, &name)).flatten();
        links.0.push(Link {
            id: link,
            conn,
            is_local: conn.is_some(),
            is_welcomed: false,
            welcome_by: Time::MAX,
            is_over: false,
            partial: Vec::new(),
        });
        if let Some(conn) = conn {
            self.set_use(conn, Use::Link(at, link));
            return true;
        }

        let dial = Dial {
            thread,
            tenant: (at, *number),
            link,
            engine,
            address: if is_own { facts.listen[..].into() } else { address },
            relay: core.relay_of(link).cloned().filter(|_| !is_own),
            credential: principal.map(gateway::credential),
        };
        let _never_closed = self.port.hosts.dials.0.try_send(dial);
        false
    }

    /// Sends the hello on a new socket, unless nobody wants it any more.
    pub(super) fn on_dialed(
        &mut self,
        io: &mut FrontIo<'_>,
        dial: &Dial,
        socket: io::Result<Socket>,
    ) {
        let name = gateway::client_name(&self.facts());
        let (at, number) = dial.tenant;
        let Some(tenant) = self.front.tenant(at).filter(|it| it.number == number) else { return };
        let Some(link) = tenant.links.position(dial.link) else { return };

        let conn = match socket {
            Ok(socket) => io.adopt(socket),
            Err(why) => {
                let why = ConnectionError::World(why.to_string().into());
                return fail(tenant, Moment(io.now.0), link, why);
            }
        };
        let welcome_by = io.now + WELCOME_WITHIN;
        tenant.links.0[link].conn = Some(conn);
        tenant.links.0[link].welcome_by = welcome_by;

        let credentials = dial.credential.as_deref().unwrap_or_default().as_bytes();
        let hello = Hello { credentials, ..tenant.core.hello(dial.engine, &name) };
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header::new(Hello::KIND, 1), |body| hello.encode(body));
        io.send(conn, &mut frame);
        self.set_use(conn, Use::Link(at, dial.link));
        self.check_at = self.check_at.min(welcome_by);
    }

    /// Gives up the connections whose welcome is overdue, so that their clients look for another
    /// leader. Returns the time at which the next one is due.
    pub(super) fn check_welcomes(&mut self, now: Time) -> Time {
        let mut next = Time::MAX;
        for at in 0..self.front.tenant_slots() {
            let Some(tenant) = self.front.tenant(at) else { continue };
            for link in 0..tenant.links.0.len() {
                match tenant.links.0[link] {
                    Link { is_welcomed: true, .. } => {}
                    Link { welcome_by, .. } if now < welcome_by => next = next.min(welcome_by),
                    _ => {
                        fail(tenant, Moment(now.0), link, ConnectionError::NoAnswer(WELCOME_WITHIN))
                    }
                }
            }
        }
        next
    }
}

fn fail(tenant: &mut Tenant<Links>, now: Moment, link: usize, why: ConnectionError) {
    let link = &mut tenant.links.0[link];
    let was_over = std::mem::replace(&mut link.is_over, true);
    if !was_over {
        tenant.core.on_closed(now, link.id, why);
    }
}

/// The error for the commands of a tenant whose client has ended with this event.
fn error_of(event: &Event) -> Reply {
    match event {
        Event::Unreached { .. } => Reply::error("TRYAGAIN this node cannot reach its cluster"),
        _ => resp::errors::OVERDUE,
    }
}

/// Decodes the reply to a hello.
fn welcome(header: &Header, body: &[u8]) -> Result<Welcome, ConnectionError> {
    let refusal = match header.kind {
        Welcome::KIND => return Welcome::decode(body).map_err(ConnectionError::Malformed),
        Error::KIND => Error::decode(body).map(DetailedError::from),
        DetailedError::KIND => DetailedError::decode(body),
        _ => Err(WireError::Malformed),
    };
    let refusal = refusal.map_err(ConnectionError::Malformed)?;
    Err(ConnectionError::Said(NodeError::of(&refusal).into_owned()))
}

/// Opens the sockets that data threads ask for, so that those never resolve a name or run a TLS
/// handshake. It runs on each gateway thread that has had a Redis connection.
pub async fn dial(port: Arc<Port>) {
    while let Ok(dial) = port.hosts.dials.1.recv().await {
        let port = Arc::clone(&port);
        spawn(async move {
            let socket = within(DIAL_WITHIN, open(&port, &dial)).await;
            let socket = socket.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()));
            port.hosts.send(dial.thread, Message::Dialed(Box::new(dial), socket));
        });
    }
}

async fn open(port: &Port, dial: &Dial) -> io::Result<Socket> {
    let security = port.site.guard.tls().filter(|_| dial.credential.is_some()).map(|it| &**it);
    let credential = dial.credential.as_deref().unwrap_or_default();
    let stream = match &dial.relay {
        Some(relay) => connect_through(relay, &dial.address, security, credential).await?,
        None => Stream::connect(&dial.address, security).await?,
    };
    stream.into_socket(&mut Vec::new())
}
