//! The handling of *denials*: a node refuses the client's credential, or a call is not allowed.
//!
//! A refused connection is retried like any failed one, with the driver's current credential. So
//! the client recovers once its token is rotated, and its session continues. Calls wait only
//! briefly for a new token: once an address has refused for [`CREDENTIAL_GRACE`], each further
//! refusal fails the calls that are routed there.
//!
//! # Invariants
//! - A denial shows only that one attempt was not applied. If an earlier attempt may have been
//!   applied, the call's outcome is reported as unknown.
//! - A denial ends no session, and no call that releases a lock or a message.

use super::calls::Call;
use super::routes::Startup;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{ConnectionError, Event, NodeError, Obstacle};
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Caller, Core};
use crate::limits::{CREDENTIAL_GRACE, REST_MAX};
use alloc::sync::Arc;
use wire::Code;

/// A series of consecutive connection attempts in which one address refused the client's
/// credential.
pub(in crate::core) struct Denial {
    since: Moment,
    last_at: Moment,
    node_error: NodeError<'static>,
}

impl Denial {
    /// Returns an address's record of credential refusals after a connection ended with `why`. It
    /// extends `earlier` if that is recent, and starts a new record otherwise. Returns `None` if
    /// `why` is not a denial of access.
    pub fn after(earlier: Option<&Denial>, now: Moment, why: &ConnectionError) -> Option<Denial> {
        let (_, node_error) = why.denial()?;
        let since = earlier.filter(|it| it.is_recent(now)).map_or(now, |it| it.since);
        Some(Denial { since, last_at: now, node_error: node_error.clone() })
    }

    /// Returns the latest time at which to reconnect to the refusing address: the end of
    /// `CREDENTIAL_GRACE`, or `Moment::MAX` once that has passed. The calls that wait for this
    /// address fail only when a connection is refused after the grace period, so a longer backoff
    /// would delay their error.
    pub fn retry_by(&self, now: Moment) -> Moment {
        Some(self.since + CREDENTIAL_GRACE).filter(|end| now < *end).unwrap_or(Moment::MAX)
    }

    fn is_recent(&self, now: Moment) -> bool {
        now <= self.last_at + 2 * REST_MAX
    }
}

impl NodeError<'_> {
    /// Returns this error's code if the error is a denial: the credential is missing, expired or
    /// revoked, or the request is not allowed.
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
    /// Fails the calls that are routed to `address`, if it has refused the credential for at least
    /// `CREDENTIAL_GRACE`. Called when a connection to it closes.
    ///
    /// A client that is still starting then also reports `Event::Unreached`, provided that every
    /// seed address has failed and no connection is open.
    pub(in crate::core) fn fail_calls_if_denied(&mut self, now: Moment, address: &Arc<str>) {
        let denial = self.backoffs.get(address).and_then(|backoff| backoff.denial.as_ref());
        if denial.is_none_or(|denial| now < denial.since + CREDENTIAL_GRACE) {
            return;
        }

        // Give up the wait for the first topology, if no seed is left that could supply it.
        let has_failed = |seed: &Arc<str>| self.backoffs.contains_key(seed);
        if let Some(Startup { begun, .. }) = self.startup
            && self.settings.addresses.iter().all(has_failed)
            && !self.has_open_link()
        {
            self.startup = None;
            let tried = self.tried(now, begun);
            self.event(Event::Unreached { tried });
        }

        // Fail the calls that this address blocks, if they have a caller or a deadline. The others
        // release a lock or a message, and are retried until their session ends.
        let can_end = |call: &Call<A>| call.caller == Caller::Waits || call.deadline != Moment::MAX;
        for id in self.calls_that(can_end) {
            let denial = self.calls.get(id.0).and_then(|call| self.denial_of(now, call));
            if let Some((denied_by, node_error)) = denial
                && denied_by == *address
            {
                self.deny(now, id, denied_by, node_error);
            }
        }
    }

    /// If a call is blocked because a node refused the client's credential, returns that node's
    /// address and error.
    pub(in crate::core) fn denial_of(
        &self,
        now: Moment,
        call: &Call<A>,
    ) -> Option<(Arc<str>, NodeError<'static>)> {
        // A call is not blocked while it has an open connection to use: its own, one to its shard's
        // leader, or, if the leader is unknown, any on which to ask for the topology.
        let own_link = call.link().and_then(|id| self.links.get(id.0));
        if own_link.is_some_and(|link| link.is_up) {
            return None;
        }

        let denial_at = |address: &Arc<str>| {
            let denial =
                self.backoffs.get(address)?.denial.as_ref().filter(|it| it.is_recent(now))?;
            Some((Arc::clone(address), denial.node_error.clone()))
        };
        match self.route(call.shard) {
            Ok(key) if self.link_by_key.get(&key).is_some_and(|link| self.links[link.0].is_up) => {
                None
            }
            Ok(key) if self.has_open_link() => denial_at(&key.address),
            // The leader may be reachable only through the nodes that refuse.
            Ok(key) => denial_at(&key.address).or_else(|| self.backoffs.keys().find_map(denial_at)),
            Err(_) if self.has_open_link() => None,
            // The client does not know where the shard's leader is, and has no connection on which
            // to ask. Any node could tell it, so report a recent denial from any address as the
            // cause.
            Err(_) => self.backoffs.keys().find_map(denial_at),
        }
    }

    /// Returns the shard's error if the shard has denied this client permission to open the call's
    /// session.
    pub(in crate::core) fn denied_opening(&mut self, id: CallId) -> Option<NodeError<'static>> {
        let call = &self.calls[id.0];
        let in_shard = self.sessions[call.session.0 as usize].in_shard_mut(call.shard)?;
        let node_error =
            in_shard.last_error.as_deref().filter(|node_error| node_error.denial().is_some())?;
        (!in_shard.opening.is_known_to_shard()).then(|| node_error.clone())
    }

    /// Handles an access denial from node `by` for a call with no attempt in flight. If an earlier
    /// attempt may have been applied, the call's outcome is left in doubt.
    pub(in crate::core) fn deny(
        &mut self,
        now: Moment,
        id: CallId,
        by: Arc<str>,
        node_error: NodeError<'static>,
    ) {
        let call = &self.calls[id.0];
        if call.request.is_owed() || call.may_be_applied() {
            return self.leave_in_doubt(now, id, Obstacle::Refused(Arc::new((by, node_error))));
        }

        let code = node_error.denial().expect("the caller checked the code");
        let finished = self.on_final_refusal(now, id, code, by, node_error);
        self.out.finished.extend(finished);
    }

    fn has_open_link(&self) -> bool {
        self.links.iter().any(|(_, link)| link.is_up)
    }
}
