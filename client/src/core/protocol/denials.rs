//! The handling of nodes that refuse the client's credential, and of calls that are not allowed.
//!
//! A refused connection is retried like any failed one, with whatever credential the driver has by
//! then. So a rotated token heals the client, and its session continues. Callers do not wait for
//! that: once an address has refused for [`CREDENTIAL_GRACE`], each further refusal fails the calls
//! that are routed there.
//!
//! # Invariants
//! - A denial describes one attempt. A call that an earlier attempt may have applied ends as unknown.
//! - A denial ends no session, and no call that gives something back.

use super::calls::Call;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{ConnectionError, Event, NodeError, Obstacle};
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Caller, Core};
use crate::limits::{CREDENTIAL_GRACE, REST_MAX};
use alloc::sync::Arc;
use wire::Code;

/// An unbroken series of refusals by one address.
pub(in crate::core) struct Denial {
    since: Moment,
    last_at: Moment,
    node_error: NodeError<'static>,
}

impl Denial {
    /// Returns the series after a connection has ended, or `None` if it ended for another reason.
    pub fn after(earlier: Option<&Denial>, now: Moment, why: &ConnectionError) -> Option<Denial> {
        let node_error = why.denial()?.1.clone();
        let since = earlier.filter(|it| it.is_recent(now)).map_or(now, |it| it.since);
        Some(Denial { since, last_at: now, node_error })
    }

    /// Returns the latest time for the next attempt, so that one is made when the grace ends.
    pub fn retry_by(&self, now: Moment) -> Moment {
        Some(self.since + CREDENTIAL_GRACE).filter(|end| now < *end).unwrap_or(Moment::MAX)
    }

    fn is_recent(&self, now: Moment) -> bool {
        now <= self.last_at + 2 * REST_MAX
    }
}

impl NodeError<'_> {
    /// Returns the code if it says that a credential is missing, expired or revoked, or that the
    /// request is not allowed.
    pub(crate) fn denial(&self) -> Option<Code> {
        Code::from_number(self.code).filter(|code| is_denial(*code))
    }
}

impl ConnectionError {
    /// Returns the code and the node's error if the node denied access.
    pub(crate) fn denial(&self) -> Option<(Code, &NodeError<'static>)> {
        let ConnectionError::Said(node_error) = self else { return None };
        Some((node_error.denial()?, node_error))
    }
}

pub(crate) fn is_denial(code: Code) -> bool {
    matches!(
        code,
        Code::CredentialMissing
            | Code::CredentialExpired
            | Code::CredentialRevoked
            | Code::NotAllowed
    )
}

impl<A: ShardRequest> Core<A> {
    /// Fails the calls, and any startup, that depend on an address that has just refused the
    /// credential, if the grace period is over.
    pub(in crate::core) fn on_denied(&mut self, now: Moment, address: &Arc<str>) {
        let denial = self.backoffs.get(address).and_then(|backoff| backoff.denial.as_ref());
        if denial.is_none_or(|denial| now < denial.since + CREDENTIAL_GRACE) {
            return;
        }
        if let Some((begun, _)) = self.unready
            && self.settings.addresses.iter().all(|seed| self.backoffs.contains_key(seed))
            && !self.has_open_link()
        {
            self.unready = None;
            let tried = self.tried(now, begun);
            self.event(Event::Unreached { tried });
        }
        // A call with neither caller nor deadline gives something back, and goes on until its session ends.
        let can_end = |call: &Call<A>| call.caller == Caller::Waits || call.deadline != Moment::MAX;
        for id in self.calls_that(can_end) {
            let denial = self.calls.get(id.0).and_then(|call| self.denial_of(now, call));
            if let Some((by, node_error)) = denial.filter(|(by, _)| by == address) {
                self.deny(now, id, by, node_error);
            }
        }
    }

    /// Returns the address that blocks a call by refusing the credential, and its error.
    pub(in crate::core) fn denial_of(
        &self,
        now: Moment,
        call: &Call<A>,
    ) -> Option<(Arc<str>, NodeError<'static>)> {
        if call.link().is_some_and(|link| self.links.get(link.0).is_some_and(|link| link.up)) {
            return None;
        }
        let denial_at = |address: &Arc<str>| {
            let denial =
                self.backoffs.get(address)?.denial.as_ref().filter(|it| it.is_recent(now))?;
            Some((Arc::clone(address), denial.node_error.clone()))
        };
        match self.route(call.shard) {
            Ok(key) if self.by_key.get(&key).is_some_and(|link| self.links[link.0].up) => None,
            Ok(key) => denial_at(&key.address),
            Err(_) if self.has_open_link() => None,
            // Without any connection, the client cannot learn the leader.
            Err(_) => self.backoffs.keys().find_map(denial_at),
        }
    }

    /// Returns the shard's error if it does not allow this client to open a call's session.
    pub(in crate::core) fn denied_opening(&mut self, id: CallId) -> Option<NodeError<'static>> {
        let call = &self.calls[id.0];
        let in_shard = self.sessions[call.session.0 as usize].in_shard_mut(call.shard)?;
        let node_error =
            in_shard.last_error.as_deref().filter(|node_error| node_error.denial().is_some())?;
        (!in_shard.opening.is_known()).then(|| node_error.clone())
    }

    /// Reports a denial to the caller of a call that has no attempt in flight.
    pub(in crate::core) fn deny(
        &mut self,
        now: Moment,
        id: CallId,
        by: Arc<str>,
        node_error: NodeError<'static>,
    ) {
        let call = &self.calls[id.0];
        if call.ask.is_owed() || call.may_be_applied() {
            return self.leave_in_doubt(now, id, Obstacle::Refused(Arc::new((by, node_error))));
        }
        let code = node_error.denial().expect("the caller checked the code");
        let finished = self.on_final_refusal(now, id, code, by, node_error);
        self.out.finished.extend(finished);
    }

    fn has_open_link(&self) -> bool {
        self.links.iter().any(|(_, link)| link.up)
    }
}
