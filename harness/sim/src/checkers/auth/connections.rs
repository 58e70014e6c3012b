//! Checks that an engine accepts, refuses and closes connections as the policy demands.

use super::requests::{Refusal, refusal_of};
use super::{AuthChecker, Scope};
use crate::layout::EngineId;
use engine::engine::Engine;
use engine::ids::ConnId;
use engine::time::Time;
use wire::Code;
use wire::auth::{Credential, PrincipalId};
use wire::frames::Frame;

/// The checker's record of a client connection that is open at an engine.
pub(super) struct Connection {
    pub(super) id: ConnId,
    pub(super) credential: Credential,
    /// The principal that the credential identifies, or `None` if every policy version that the
    /// engine may have used rejects it. Set at the end of the loop iteration that received the
    /// hello.
    pub(super) principal: Option<PrincipalId>,
    opened: Time,
    /// The connection's `Hello` request. `None` once the engine has answered it.
    hello: Option<Hello>,
    /// Whether the engine has sent an error that ends the connection.
    is_refused: bool,
}

struct Hello {
    request: u64,
    /// The credentials of the other connections that were open when the hello arrived. They are
    /// used to check the principal's connection quota.
    others: Vec<Credential>,
    /// True if the engine had not accepted or rejected any credential yet, so it may answer
    /// `not-ready`.
    may_wait: bool,
}

impl AuthChecker {
    /// Records a hello before the engine receives it.
    pub(super) fn on_opened(
        &mut self,
        now: Time,
        at: EngineId,
        engine: &Engine,
        id: ConnId,
        request: u64,
        credential: &Credential,
    ) {
        let observed = self.scope(now, at).engine;
        let (may_wait, connections) = (!observed.has_judged, &mut observed.connections);
        let open = connections.values().filter(|it| engine.is_connected(it.id));
        let hello = Some(Hello {
            request,
            may_wait,
            others: open.map(|it| it.credential.clone()).collect(),
        });
        let (credential, principal) = (credential.clone(), None);
        let connection =
            Connection { id, credential, principal, opened: now, hello, is_refused: false };
        connections.insert(id.index, connection);
    }
}

impl Scope<'_> {
    /// Determines the principal of each connection that was opened in this event loop iteration.
    pub(super) fn identify_connections(&mut self) {
        for connection in self.engine.connections.values_mut().filter(|it| it.hello.is_some()) {
            let outcomes = self.policies.outcomes(&connection.credential, &self.engine.window);
            connection.principal = outcomes.into_iter().flatten().next();
        }
    }

    /// Checks a connection-level frame: a reply to a hello, or an error that ends the connection.
    /// Returns true for such a frame. Returns false for any other frame, which the caller checks as
    /// a reply.
    pub(super) fn on_connection_frame(
        &mut self,
        index: u32,
        frame: &Frame<'_>,
    ) -> Result<bool, String> {
        let Some(connection) = self.engine.connections.get_mut(&index) else { return Ok(false) };
        let hello = connection.hello.take_if(|it| it.request == frame.header.request);
        if hello.is_none() && frame.header.request != 0 {
            return Ok(false);
        }
        let refusal = refusal_of(frame)?;
        connection.is_refused = refusal.is_some();
        let (credential, principal) = (connection.credential.clone(), connection.principal);
        let outcomes = self.policies.outcomes(&credential, &self.engine.window);
        let what = if hello.is_some() { "hello" } else { "open connection" };
        if credential != Credential::Anonymous {
            self.engine.has_judged |= refusal.is_none_or(|it| it.code != Code::NotReady);
        }
        match (refusal, hello, principal) {
            (Some(Refusal { code: Code::NotReady, .. }), Some(Hello { may_wait: true, .. }), _) => {
            }
            (Some(Refusal { code, .. }), ..) if outcomes.contains(&Err(code)) => {
                self.cells.add(what, code.slug());
            }
            (None | Some(Refusal { code: Code::Busy, .. }), Some(hello), Some(principal)) => {
                self.check_connection_quota(principal, &hello, refusal.is_none())?;
            }
            _ => {
                let answer = refusal.map_or("a welcome", |it| it.code.slug());
                return Err(format!("{what} with {credential:?} gets {answer}, not {outcomes:?}"));
            }
        }
        Ok(true)
    }

    fn check_connection_quota(
        &mut self,
        principal: PrincipalId,
        hello: &Hello,
        is_accepted: bool,
    ) -> Result<(), String> {
        let window = &self.engine.window;
        let is_own = |it: &&Credential| self.policies.outcomes(it, window).contains(&Ok(principal));
        let open = hello.others.iter().filter(is_own).count() as u32;
        let subjects = self.policies.subjects(window.versions.clone(), principal);
        let quotas: Vec<u32> = subjects.map(|it| it.quota().connections).collect();
        let answer = if is_accepted { "accepted" } else { "refused at the quota" };
        hold!(
            quotas.iter().any(|most| is_accepted == (*most == 0 || open < *most)),
            "a connection of principal {} is {answer} beside {open} of {quotas:?}",
            principal.0
        );
        self.cells.add("hello", answer);
        Ok(())
    }

    /// Returns true if the principal lost a permission in this loop iteration. The engine may learn
    /// several policy versions in one iteration. If `at_any_step` is true, a permission that one
    /// version removed and a later one restored also counts. Otherwise only the first and the last
    /// version are compared.
    fn has_shrunk(&self, principal: PrincipalId, at_any_step: bool) -> bool {
        let (first, last) = self.engine.window.versions.clone().into_inner();
        let subject = |version| self.policies.subject(version, principal);
        let shrinks = |from, to| subject(to).has_less_than(subject(from));
        match at_any_step {
            true => (first..last).any(|from| shrinks(from, from + 1)),
            false => first < last && shrinks(first, last),
        }
    }

    /// Checks that the engine closes a connection only after sending it an error, or because its
    /// principal has lost rights.
    pub(super) fn on_close(&mut self, id: ConnId) -> Result<(), String> {
        let closed = self.engine.forget(id);

        if let Some(Connection { credential, principal, is_refused: false, .. }) = closed {
            let has_shrunk = principal.is_some_and(|it| self.has_shrunk(it, true));
            hold!(has_shrunk, "a connection with {credential:?} is closed without a reason");
            self.cells.add("open connection", "closed with fewer rights");
        }
        Ok(())
    }

    /// Checks the connections that stay open after an iteration.
    pub(super) fn check_open_connections(&mut self) -> Result<(), String> {
        let mut window = self.engine.window.clone();
        let (first, last) = window.versions.clone().into_inner();
        window.versions = last..=last;
        for connection in self.engine.connections.values() {
            let credential = &connection.credential;
            hold!(connection.hello.is_none(), "a hello with {credential:?} is not answered");
            hold!(!connection.is_refused, "a refused connection with {credential:?} stays open");
            if let Err(code) = self.policies.outcomes(credential, &window)[0] {
                return Err(format!(
                    "a connection with {credential:?} stays open: {}",
                    code.slug()
                ));
            }
        }
        // Check that the engine has closed every connection whose principal lost a permission.
        // Exempt connections that were opened in this iteration, because they may have been
        // accepted after the policy changed.
        let older = self.engine.connections.values().filter(|it| it.opened < self.now);
        for principal in older.filter(|_| first < last).filter_map(|it| it.principal) {
            let (has_shrunk, id) = (self.has_shrunk(principal, false), principal.0);
            hold!(!has_shrunk, "a connection of principal {id} stays open with fewer rights");
        }
        Ok(())
    }
}
