//! The connections from a data thread's fronts to engines: local ones to the thread's own, and
//! sockets to all others.

use super::visit::Dial;
use super::{Host, Tenant, Use};
use crate::gateway;
use engine::ids::{ConnId, SessionId};
use front::core::{ConnectionError, Event, LinkId, Moment, NodeError};
use node::data_plane::FrontIo;
use node::net::Socket;
use std::io;
use std::sync::Arc;
use wire::auth::{Credential, PrincipalId};
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{DetailedError, Error, Hello, Welcome};
use wire::{Header, WireError};

/// A connection that a front's client has asked for.
pub struct Link {
    id: LinkId,
    /// The connection, or `None` while it is being dialled.
    conn: Option<ConnId>,
    is_local: bool,
    is_welcomed: bool,
    /// True once the client has no use for it any more.
    is_over: bool,
    /// The start of a frame whose rest has not arrived.
    partial: Vec<u8>,
}

impl Tenant {
    pub(super) fn on_link_input(&mut self, now: Moment, id: LinkId, bytes: &[u8]) {
        let Some(at) = self.links.iter().position(|it| it.id == id) else { return };
        let mut partial = std::mem::take(&mut self.links[at].partial);
        if !partial.is_empty() {
            partial.extend_from_slice(bytes);
        }
        let mut rest = if partial.is_empty() { bytes } else { &partial };
        while !self.links[at].is_over {
            let frame = match wire::split(rest, FRAME_BYTES_MAX) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(error) => return self.fail_link(now, at, ConnectionError::Malformed(error)),
            };
            rest = &rest[frame.used..];
            if std::mem::replace(&mut self.links[at].is_welcomed, true) {
                self.front.on_frame(now, id, &frame.header, frame.body);
                continue;
            }
            match welcome(&frame.header, frame.body) {
                Ok(welcome) => self.front.core.on_connected(now, id, &welcome),
                Err(why) => self.fail_link(now, at, why),
            }
        }
        match partial.len().checked_sub(rest.len()).filter(|_| !partial.is_empty()) {
            Some(used) => drop(partial.drain(..used)),
            None => partial = rest.to_vec(),
        }
        if !partial.is_empty() {
            self.front.core.on_bytes(now, id);
        }
        self.links[at].partial = partial;
    }

    pub(super) fn on_link_ended(&mut self, now: Moment, id: LinkId) {
        if let Some(at) = self.links.iter().position(|it| it.id == id) {
            self.fail_link(
                now,
                at,
                ConnectionError::World("the node closed the connection".into()),
            );
        }
    }

    fn fail_link(&mut self, now: Moment, at: usize, why: ConnectionError) {
        if !std::mem::replace(&mut self.links[at].is_over, true) {
            self.front.core.on_closed(now, self.links[at].id, why);
        }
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
    Err(refusal.map_or_else(ConnectionError::Malformed, |it| {
        ConnectionError::Said(NodeError::of(&it).into_owned())
    }))
}

impl Host {
    /// Opens and closes the connections that a tenant's client asks for, and sends its output.
    /// Returns true if a local engine has got input.
    pub(super) fn serve_links(&mut self, io: &mut FrontIo<'_>, at: usize) -> bool {
        let mut has_local_input = false;
        while let Some(event) = self.tenant(at).front.core.next_event() {
            let tenant = self.tenant(at);
            match event {
                Event::Connect { link, address, engine } => {
                    has_local_input |= self.connect(io, at, link, address, engine)
                }
                Event::Close { link } => {
                    tenant.links.iter_mut().for_each(|it| it.is_over |= it.id == link)
                }
                Event::Unreached { .. } | Event::Left => {
                    (tenant.is_retired, tenant.has_ended) = (true, true);
                    tenant.front.ids().into_iter().for_each(|id| tenant.front.dismiss(id));
                }
                _ => {}
            }
        }
        self.close_links(io, at);
        let Tenant { front, links, .. } = self.tenant(at);
        while let Some(id) = front.core.next_to_send() {
            let link = links.iter().find(|it| it.id == id && it.is_welcomed);
            if let (Some(&Link { conn: Some(conn), is_local, .. }), Some(bytes)) =
                (link, front.core.bytes_of(id))
            {
                io.send(conn, bytes);
                has_local_input |= is_local;
            }
        }
        has_local_input
    }

    /// Starts to connect. Returns true if the engine runs on this thread.
    fn connect(
        &mut self,
        io: &mut FrontIo<'_>,
        at: usize,
        link: LinkId,
        address: Arc<str>,
        engine: u32,
    ) -> bool {
        let (site, thread) = (Arc::clone(&self.port.site), self.thread);
        let (facts, tenant) =
            (&site.serving.get().expect("the tenant was made for it").facts, self.tenant(at));
        let own = tenant.front.core.map().and_then(|it| it.nodes.get(&facts.node.0));
        let is_own = *address == facts.advertise || own.is_some_and(|it| *it.address == *address);
        let is_anonymous = tenant.principal == PrincipalId::ANONYMOUS;
        let credential = if is_anonymous {
            Credential::Anonymous
        } else {
            Credential::Delegated(tenant.principal)
        };
        let session = SessionId(tenant.front.core.hello(engine, "").client);
        let conn = is_own
            .then(|| io.connect(engine, &credential, session, &gateway::client_name(facts)))
            .flatten();
        tenant.links.push(Link {
            id: link,
            conn,
            is_local: conn.is_some(),
            is_welcomed: false,
            is_over: false,
            partial: Vec::new(),
        });
        let relay = tenant.front.core.relay_of(link).cloned().filter(|_| !is_own);
        let dial_credential = (!is_anonymous).then(|| gateway::credential(tenant.principal));
        let (tenant, address) =
            (tenant.number, if is_own { facts.listen[..].into() } else { address });
        match conn {
            Some(conn) => self.set_use(conn, Use::Link(at, link)),
            None => self.port.hosts.ask_to_dial(Dial {
                thread,
                tenant,
                link,
                engine,
                address,
                relay,
                credential: dial_credential,
            }),
        }
        conn.is_some()
    }

    /// Sends the hello on a new socket, unless nobody wants it any more.
    pub(super) fn on_dialed(
        &mut self,
        io: &mut FrontIo<'_>,
        dial: &Dial,
        socket: io::Result<Socket>,
    ) {
        let Some(at) = self
            .tenants
            .iter()
            .position(|it| it.as_ref().is_some_and(|it| it.number == dial.tenant))
        else {
            return;
        };
        let name = gateway::client_name(
            &self.port.site.serving.get().expect("the tenant was made for it").facts,
        );
        let tenant = self.tenant(at);
        let Some(link) = tenant.links.iter().position(|it| it.id == dial.link) else { return };
        let conn = match socket {
            Ok(socket) => io.adopt(socket),
            Err(why) => {
                return tenant.fail_link(
                    Moment(io.now.0),
                    link,
                    ConnectionError::World(why.to_string().into()),
                );
            }
        };
        tenant.links[link].conn = Some(conn);
        let credential = dial.credential.as_deref().unwrap_or_default();
        let mut frame = Vec::new();
        let hello = Hello {
            credentials: credential.as_bytes(),
            ..tenant.front.core.hello(dial.engine, &name)
        };
        wire::frame(&mut frame, &Header::new(Hello::KIND, 1), |body| hello.encode(body));
        io.send(conn, &mut frame);
        self.set_use(conn, Use::Link(at, dial.link));
    }

    fn close_links(&mut self, io: &mut FrontIo<'_>, at: usize) {
        while let Some(over) = self.tenant(at).links.iter().position(|it| it.is_over) {
            if let Some(conn) = self.tenant(at).links.swap_remove(over).conn {
                io.close(conn);
                self.end_use(conn);
            }
        }
    }

    /// Removes a tenant whose client has ended, once its visitors have left.
    pub(super) fn remove_if_ended(&mut self, io: &mut FrontIo<'_>, at: usize) {
        let tenant = self.tenant(at);
        if tenant.has_ended && tenant.front.is_empty() {
            tenant.links.iter_mut().for_each(|it| it.is_over = true);
            self.close_links(io, at);
            self.tenants[at] = None;
        }
    }
}
