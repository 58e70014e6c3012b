//! The part that all tenants have in common: a credential, and a session that is open in the shard
//! of every slot.

use super::links::Place;
use super::links::{Answer, Route};
use super::{Leak, Shared};
use crate::workload::auth::{HOLDER_MARK, INTRUDER, Id};
use engine::time::Time;
use std::collections::BTreeSet;
use wire::auth::Credential;
use wire::limits::SESSION_TTL_MS_MIN;
use wire::message::{Heartbeat, Hello, SessionOpen};
use wire::{Call, Code, Request};

/// The way in which a tenant authenticates.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Identity {
    Token,
    /// A short-lived client certificate.
    Certificate,
    /// A gateway that acts for the tenant.
    Gateway,
}

/// A simulated client process of one tenant.
pub(super) struct Caller {
    pub(super) actor: usize,
    pub(super) tenant: &'static str,
    pub(super) identity: Identity,
    pub(super) credential: Option<Credential>,
    /// The time of the next credential refresh.
    refresh_at: Time,
    /// The session's id; all zeros = no session.
    pub(super) session: Id,
    /// True if this caller's session ids carry `HOLDER_MARK`, by which the checker recognizes a
    /// `Holder`.
    pub(super) is_holder: bool,
    /// The slots whose shards have confirmed the session.
    opened: BTreeSet<u32>,
    heartbeat_at: Time,
    /// The id of the last request sent before the previous session was abandoned. `step` discards
    /// the answers to that request and all earlier ones.
    earlier: u64,
}

impl Caller {
    pub(super) fn new(actor: usize, tenant: &'static str, identity: Identity) -> Caller {
        Caller {
            actor,
            tenant,
            identity,
            credential: None,
            refresh_at: Time(0),
            session: [0; 16],
            is_holder: false,
            opened: BTreeSet::new(),
            heartbeat_at: Time(0),
            earlier: 0,
        }
    }

    /// Keeps the credential and the session alive. Returns the answers to the requests of the
    /// current session.
    pub(super) fn step(&mut self, shared: &mut Shared) -> Vec<Answer> {
        let mut answers = shared.links.take_answers(self.actor);
        for answer in &answers {
            self.on_answer(shared, answer);
        }
        if shared.cluster.now >= self.refresh_at {
            self.refresh_at = shared.soon(100..600);
            self.refresh(shared);
        }
        if self.credential.is_some() && shared.cluster.now >= self.heartbeat_at {
            self.maintain_session(shared);
        }
        answers.retain(|answer| answer.request > self.earlier);
        answers
    }

    fn on_answer(&mut self, shared: &mut Shared, answer: &Answer) {
        match (answer.kind, &answer.result) {
            (Hello::KIND, Err(Some(code))) if *code != Code::Busy => {
                self.refresh_at = self.refresh_at.min(shared.soon(20..60));
                self.credential.take_if(|_| self.identity == Identity::Certificate);
            }
            _ if answer.request <= self.earlier => {}
            (SessionOpen::KIND, Ok(_)) => drop(self.opened.insert(answer.slot)),
            // The intruder ignores the session errors below, because they mostly concern other
            // tenants' sessions.
            (_, Err(Some(Code::SessionUnknown))) if self.tenant == INTRUDER => {}
            (SessionOpen::KIND, Err(Some(Code::NotAllowed))) if self.tenant == INTRUDER => {}
            (_, Err(Some(Code::SessionUnknown)))
            | (SessionOpen::KIND, Err(Some(Code::NotAllowed))) => {
                self.abandon_session(shared);
            }
            _ => {}
        }
    }

    /// Switches to the tenant's newest credential. A revoked credential stays in use until a
    /// replacement exists.
    fn refresh(&mut self, shared: &mut Shared) {
        let expires_unix_ms = shared.cluster.unix_ms + shared.rng.u64(1_000..4_000);
        let Some(principal) = shared.policy.named(self.tenant) else { return };
        let newest = match self.identity {
            Identity::Token => principal.tokens.last().map(|token| Credential::Token(token.hash)),
            Identity::Gateway => Some(Credential::Delegated(principal.id)),
            Identity::Certificate if self.credential.is_some() => None,
            Identity::Certificate => {
                Some(Credential::Named { name: self.tenant.into(), expires_unix_ms })
            }
        };
        self.credential = newest.or(self.credential.take());
    }

    fn maintain_session(&mut self, shared: &mut Shared) {
        if self.session == [0; 16] {
            self.session = self.new_id(shared);
            if self.tenant != INTRUDER {
                shared
                    .leaks
                    .insert(self.actor, Leak { session: self.session, sequence: 1, fence: 1 });
            }
        }
        let (session, slots) = (self.session, shared.names.slots());
        for slot in 0..slots {
            match self.is_open(slot) {
                true => self.send(shared, slot, Heartbeat { session }),
                false => {
                    self.send(shared, slot, SessionOpen { session, ttl_ms: SESSION_TTL_MS_MIN })
                }
            };
        }
        let is_complete = self.opened.len() as u32 == slots;
        self.heartbeat_at = shared.soon(if is_complete { 120..250 } else { 30..80 });
    }

    /// Generates a new id for a session or a lease.
    pub(super) fn new_id(&self, shared: &mut Shared) -> Id {
        let mut id = shared.rng.id();
        id[15] = if self.is_holder { HOLDER_MARK } else { !HOLDER_MARK };
        id
    }

    /// Stops renewing the session, as a crashed process would. The next call to `step` opens a new
    /// session.
    pub(super) fn abandon_session(&mut self, shared: &Shared) {
        (self.session, self.earlier, self.heartbeat_at) = ([0; 16], shared.links.requests, Time(0));
        self.opened.clear();
    }

    pub(super) fn is_open(&self, slot: u32) -> bool {
        self.opened.contains(&slot)
    }

    /// Allocates the sequence number of a new call. `answered_below` tells the shard that the
    /// client no longer waits for any call with a lower number. It trails by 200, so that it does
    /// not cover recent calls that are still waiting.
    pub(super) fn call(&self, shared: &mut Shared) -> Call {
        shared.sequence += 1;
        let sequence = shared.sequence;
        Call {
            session: self.session,
            sequence,
            answered_below: sequence.saturating_sub(200).max(1),
        }
    }

    /// Sends a request to a leader of a slot's shard. Returns the request's id, or `None` if
    /// nothing was sent.
    pub(super) fn send<'a>(
        &self,
        shared: &mut Shared,
        slot: u32,
        request: impl Into<Request<'a>>,
    ) -> Option<u64> {
        let route = Route { actor: self.actor, to: shared.leader_of(slot)?, nth: 0 };
        let place = Place { slot, shard: shared.shard_of(slot) };
        shared.links.send(route, self.credential.as_ref()?, place, &request.into())
    }
}
