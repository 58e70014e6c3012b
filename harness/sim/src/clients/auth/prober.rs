//! A tenant that sends generated requests of every kind. The intruder tenant uses any tenant's
//! names and sessions. The other tenants use only their own.

use super::caller::Caller;
use super::drawn::Recipe;
use super::links::Place;
use super::links::Route;
use super::{Leak, Shared};
use crate::workload::auth::{HELD, INTRUDER, Id, TENANTS};
use engine::time::Time;
use std::collections::VecDeque;
use wire::auth::{Credential, TokenHash};
use wire::message::*;
use wire::queues::Receipt;
use wire::{Call, Kind, Request};

/// The request kinds that are generated more often: those that enclose other requests, those that
/// list names, and those that create the locks, keys and queues for such listings.
const FAVOURED: [Kind; 14] = [
    CacheApply::KIND,
    CacheFetch::KIND,
    CacheBatch::KIND,
    LockGuarded::KIND,
    CacheOnce::KIND,
    LockList::KIND,
    LockJournal::KIND,
    CacheList::KIND,
    CacheWatch::KIND,
    QueueList::KIND,
    CachePut::KIND,
    LockAcquire::KIND,
    QueuePush::KIND,
    OwnerRenew::KIND,
];
/// The maximum number of other tenants' sessions that the intruder remembers, including abandoned
/// and ended ones.
const KNOWN_MAX: usize = 12;

pub(super) struct Prober {
    caller: Caller,
    /// The time at which the tenant replaces its session.
    session_until: Time,
    /// The leaked sessions of other tenants, newest last.
    known: VecDeque<Leak>,
    /// The tenant's earlier credentials.
    stale: Vec<Credential>,
    lease: Id,
}

impl Prober {
    pub(super) fn new(caller: Caller) -> Prober {
        let (known, stale) = (VecDeque::new(), vec![Credential::Token(TokenHash([0; 32]))]);
        Prober { caller, session_until: Time(0), known, stale, lease: [1; 16] }
    }

    pub(super) fn step(&mut self, shared: &mut Shared) {
        self.caller.step(shared);
        let Some(credential) = self.caller.credential.clone() else { return };
        if shared.cluster.now >= self.session_until {
            self.session_until = shared.soon(600..1_500);
            self.lease = self.caller.new_id(shared);
            return self.caller.abandon_session(shared);
        }
        if self.caller.tenant != INTRUDER {
            if shared.one_in(2) {
                self.probe(shared);
            }
            return;
        }
        if !self.stale.contains(&credential) {
            self.stale.push(credential);
        }
        self.learn_sessions(shared);
        (0..2).for_each(|_| self.probe(shared));
        if shared.one_in(4) {
            self.use_session(shared);
        }
        if shared.one_in(6) {
            self.use_receipt(shared);
        }
        if shared.one_in(12) {
            self.use_other_credential(shared);
        }
    }

    /// Adds the other tenants' leaked sessions to `known`. For each new session, immediately tries
    /// to cancel the last call of the tenant that owns it. The forged `CallCancel` then arrives
    /// shortly after that tenant's `SessionOpen`.
    fn learn_sessions(&mut self, shared: &mut Shared) {
        for leak in shared.leaks.values().copied().collect::<Vec<_>>() {
            match self.known.iter_mut().find(|it| it.session == leak.session) {
                Some(known) => *known = leak,
                None => {
                    let call = Call { session: leak.session, ..self.caller.call(shared) };
                    let slot = shared.any_slot();
                    self.caller.send(shared, slot, CallCancel { call, waits: leak.sequence });
                    self.known.push_back(leak);
                }
            }
        }
        self.known.drain(..self.known.len().saturating_sub(KNOWN_MAX));
    }

    /// Tries to renew, close or reopen another principal's session.
    fn use_session(&self, shared: &mut Shared) {
        let Some(&Leak { session, .. }) = shared.rng.choice(&self.known) else { return };
        let slot = shared.any_slot();
        match shared.rng.u32(..8) {
            0 => self.caller.send(shared, slot, SessionClose { session }),
            1 => self.caller.send(shared, slot, SessionOpen { session, ttl_ms: 1_000 }),
            _ => self.caller.send(shared, slot, Heartbeat { session }),
        };
    }

    /// Tries to acknowledge a message that another tenant has received.
    fn use_receipt(&self, shared: &mut Shared) {
        if let Some((tenant, slot, Receipt { id, number })) = shared.receipt {
            let (call, name) = (self.caller.call(shared), &shared.names.name(tenant, slot, HELD));
            self.caller.send(shared, slot, QueueAck { call, id, delivery: number, name });
        }
    }

    /// Requests the access policy from a random engine, using an outdated token, an unknown token
    /// or no credential.
    fn use_other_credential(&self, shared: &mut Shared) {
        let Some(&to) = shared.rng.choice(&shared.cluster.engines) else { return };
        let credential = match shared.rng.choice(&self.stale) {
            Some(stale) if shared.rng.bool() => stale,
            _ => &Credential::Anonymous,
        };
        let policy = &shared.policy.to_bytes();
        let request: Request<'_> = match shared.rng.u32(..4) {
            0 => AuthRead { reserved: 0 }.into(),
            1 => AuthWrite { policy }.into(),
            2 => SessionOpenFor { session: self.lease, ttl_ms: 1_000, principal: 1 }.into(),
            _ => AuthWho { reserved: 0 }.into(),
        };
        let route = Route { actor: self.caller.actor, to, nth: 1 };
        shared.links.send(route, credential, Place::NONE, &request);
    }

    /// Sends one generated request.
    fn probe(&self, shared: &mut Shared) {
        let kind = match shared.one_in(3) {
            true => FAVOURED[shared.rng.usize(..FAVOURED.len())],
            false => FACTS[shared.rng.usize(..FACTS.len())].kind(),
        };
        let slot = shared.any_slot();
        let excluded = [Hello::KIND, Watch::KIND, SessionOpen::KIND, SessionClose::KIND];
        if !self.caller.is_open(slot) || excluded.contains(&kind) {
            return;
        }
        let leak = shared.rng.choice(&self.known).copied();
        let mut call = self.caller.call(shared);
        if let Some(leak) = leak.filter(|_| shared.one_in(8)) {
            // Send the call in another tenant's leaked session. Half of the time, also reuse that
            // tenant's sequence number. The call then looks like a retry, but the shard must not
            // return the reply that it stored for that tenant.
            let sequence = if shared.rng.bool() { leak.sequence } else { call.sequence };
            call = Call { session: leak.session, sequence, answered_below: sequence };
        }
        // `cache_id` below is derived from this token, because two principals must not share a near
        // cache.
        let Some(Credential::Token(token)) = self.caller.credential else { return };
        let own = [self.caller.tenant];
        let recipe = Recipe {
            slot,
            call,
            tenants: if self.caller.tenant == INTRUDER { &TENANTS } else { &own },
            own: self.caller.tenant,
            cache_id: *token.0.first_chunk().expect("a hash is longer than an id"),
            owner: leak.filter(|_| shared.rng.bool()).map_or(self.lease, |it| it.session),
            fence: leak.map_or(0, |it| it.fence),
        };
        let body = recipe.draw(kind, &shared.names, &mut shared.rng);
        if let Ok(request) = Request::decode(kind, &body) {
            self.caller.send(shared, slot, request);
        }
    }
}
