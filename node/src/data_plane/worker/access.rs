//! The security checks of a data thread: it limits the time spent on TLS handshakes, handles TLS
//! failures, and verifies client credentials.

use super::sockets::{ClientHello, ClientKind};
use super::{EngineFailure, Worker};
use crate::host::clock;
use crate::net::Role;
use crate::net::gate::{self, Cause, Refusal};
use engine::engine::Input;
use engine::time::{Duration, Time};
use std::io;
use tls::{ErrorKind, Handshake, Remote, Security, Verified};
use wire::Code;
use wire::auth::{Credential, PrincipalId, Verb};

/// The time that one loop iteration may spend on TLS handshakes. It is checked between calls of
/// `advance_handshake`, so the last call may overrun it.
const HANDSHAKE_BUDGET: Duration = Duration::from_millis(1);
/// The placeholder TLS server name for connections to peers. It is never verified, because a peer
/// is identified by the node id in its certificate.
const PEER_HOST: &str = "tercet.internal";

impl Worker {
    pub(super) fn security(&self) -> Option<&Security> {
        self.common.plan.security.as_deref()
    }

    /// True if the security mode refuses connections without TLS.
    pub(super) fn requires_tls(&self) -> bool {
        self.security().is_some_and(Security::is_required)
    }

    /// Advances queued TLS handshakes until `HANDSHAKE_BUDGET` is used up. If any remain, the next
    /// loop iteration starts without sleeping.
    pub(super) fn advance_handshakes(&mut self, now: Time) -> Result<(), EngineFailure> {
        let waiting = self.net.handshakes_waiting();
        if waiting == 0 {
            return Ok(());
        }

        let until = clock::now() + HANDSHAKE_BUDGET;
        for _ in 0..waiting {
            let Some((index, received)) = self.net.advance_handshake(now) else { break };
            self.on_io_outcome(now, index, received).map_err(|error| self.ring_failed(error))?;
            if clock::now() >= until {
                break;
            }
        }

        let waiting = self.net.handshakes_waiting();
        self.skip_next_sleep |= waiting > 0;
        self.counters.tls_handshakes_waiting.set(waiting as u64);
        Ok(())
    }

    /// Starts TLS on a connection that this node has dialled to a peer. Does nothing if this node
    /// runs without security, or if the link is falling back to plain text because the peer
    /// answered the previous attempt without TLS.
    pub(super) fn secure_dialed(&mut self, index: u32, link: usize) {
        let Some(security) = &self.common.plan.security else { return };
        let falls_back = self.links.take_fallback(link);
        if falls_back {
            return;
        }

        let session = security.peer_connector().connect(PEER_HOST);
        self.net.secure(index, session.expect("the node's own configuration is valid"));
    }

    /// Handles the failure of a connection's TLS session: sends the TLS alert, and closes the
    /// connection.
    pub(super) fn on_tls_failed(&mut self, now: Time, index: u32) -> io::Result<()> {
        let error = self.net.session(index).and_then(|session| session.error().cloned());
        let error = error.expect("the session has just failed");
        let may_fall_back = !self.requires_tls();

        match self.net.role(index) {
            // The peer does not use TLS, and this node does not insist on it, so dial again
            // without.
            Role::Dialed { link } if error.kind() == ErrorKind::PlainText && may_fall_back => {
                self.links.fall_back(now, link, self.net.id(index));
                return self.net.close(now, &mut self.ring, index);
            }
            Role::Dialed { link } => {
                self.counters.tls_handshakes_failed.add(1);
                self.log_link_refusal(link, &error.to_string());
            }
            // An incoming connection, or an established one.
            role => {
                let was_in_handshake = role == Role::Greeting;
                self.counters.tls_handshakes_failed.add(u64::from(was_in_handshake));
                self.counters.connections_bad.add(1);
                gate::log(Cause::Handshake, || self.net.address(index), &error.to_string());
            }
        }

        self.notify_closed(now, index);
        self.net.close_gracefully(now, index);
        Ok(())
    }

    /// Reports a connection that timed out, if it was still in its TLS handshake.
    pub(super) fn note_slow_handshake(&mut self, index: u32) {
        if !self.net.session(index).is_some_and(tls::Session::is_handshaking) {
            return;
        }

        let text = "the TLS handshake did not complete in time. Check the network, and the load of both sides";
        match self.net.role(index) {
            Role::Greeting => gate::log(Cause::Handshake, || self.net.address(index), text),
            Role::Dialed { link } => self.log_link_refusal(link, text),
            _ => return,
        }
        self.counters.tls_handshakes_failed.add(1);
    }

    /// Closes a connection with an error frame, and counts and logs the refusal.
    pub(super) fn deny(&mut self, now: Time, index: u32, cause: Cause, refusal: &Refusal) {
        match (cause, refusal.code) {
            (Cause::Mode, Code::CredentialMissing) => self.counters.plain_text_refused.add(1),
            (Cause::Identity, _) => self.counters.credentials_refused.add(1),
            _ => self.counters.connections_bad.add(1),
        }

        match self.net.role(index) {
            Role::Dialed { link } => self.log_link_refusal(link, &refusal.text),
            _ => gate::log(cause, || self.net.address(index), &refusal.text),
        }

        self.notify_closed(now, index);
        self.net.refuse(now, index, refusal.code, &refusal.text);
    }

    /// Verifies a connection's credential. `presented` is the credentials field of its hello. A
    /// node without security treats every client as anonymous.
    pub(super) fn credential(&self, index: u32, presented: &[u8]) -> Result<Verified, Refusal> {
        let Some(security) = self.security() else { return Ok(Credential::Anonymous.into()) };
        let session = self.net.session(index);
        let handshake = session.map_or(Handshake::ANONYMOUS, |it| security.handshake(it));
        let credential = security.verify(&handshake, presented, clock::unix_ms());
        credential.map_err(|(code, text)| Refusal { code, text })
    }

    /// Registers a client connection with the engine that its hello names.
    pub(super) fn open_client(&mut self, now: Time, index: u32, hello: &ClientHello) {
        let &ClientHello { engine, request, version, session, .. } = hello;
        let engine_index = self.index_of_engine(engine);
        let conn = self.net.id(index);
        self.engines[engine_index].engine.set_client_slots(self.net.client_slots());
        self.net.set_role(now, index, Role::Client { engine_index });
        self.net.set_anchor(index, hello.credential.anchor);

        let input = match &hello.credential.credential {
            Credential::Anonymous => Input::Opened { conn, request, version },
            credential => Input::OpenedAs { conn, request, version, credential, session },
        };
        self.engines[engine_index].on(now, input);
        if let ClientKind::Application { name } = &hello.kind {
            self.engines[engine_index]
                .on(now, Input::Named { conn, name, host: &self.net.host(index) });
        }
    }

    /// Returns the principal of a connection that no engine serves.
    pub(super) fn authenticate(
        &self,
        index: u32,
        presented: &[u8],
    ) -> Result<PrincipalId, Refusal> {
        let credential = self.credential(index, presented)?.credential;
        let authenticated =
            self.identity.nodes.policy().authenticate(&credential, clock::unix_ms());
        let refusal = |code: Code| Refusal { code, text: code.advice().to_owned() };
        authenticated.map(|(principal, _)| principal).map_err(refusal)
    }

    /// Checks that a connection may ask this node to probe an address. Only nodes and
    /// administrators may.
    pub(super) fn admit_reach(&self, index: u32, presented: &[u8]) -> Result<(), Refusal> {
        if presented.is_empty() && matches!(self.net.remote(index), Some(Remote::Node(_))) {
            return Ok(());
        }

        let principal = self.authenticate(index, presented)?;
        if self.identity.nodes.policy().rights(principal).allows_all(Verb::ClusterAdmin) {
            return Ok(());
        }

        let text = "probing an address needs the right to administer the cluster".to_owned();
        Err(Refusal { code: Code::NotAllowed, text })
    }

    /// Closes the client connections that `self.engines[engine_index]` has asked to close. Their
    /// last replies are already queued.
    pub(super) fn close_clients(&mut self, now: Time, engine_index: usize) {
        for conn in std::mem::take(&mut self.engines[engine_index].effects.closes) {
            let served_roles = [Role::Client { engine_index }, Role::Local { engine_index }];
            if self.net.is_open(conn) && served_roles.contains(&self.net.role(conn.index)) {
                self.notify_closed(now, conn.index);
                self.net.close_gracefully(now, conn.index);
                self.skip_next_sleep = true;
            }
        }
    }
}
