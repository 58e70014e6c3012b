//! A simulated well-behaved tenant. It holds a lock for a while, and keeps holding it even if the
//! tenant's credential changes meanwhile.

use super::caller::{Caller, Identity};
use super::{Leak, Shared};
use crate::workload::auth::{HELD, Id, LEAVES, ONCE, body_of};
use engine::time::Time;
use wire::auth::Credential;
use wire::limits::SESSION_TTL_MS_MIN;
use wire::message::*;
use wire::queues::Receipt;
use wire::{Call, Code};

/// The longest wait for the lock, in milliseconds.
const WAIT_MS: u32 = 200;
/// All holders use the same idempotency key, and switch to a new one at this interval, in
/// nanoseconds.
const KEY_PERIOD: u64 = 500_000_000;

pub(super) struct Holder {
    caller: Caller,
    claim: Option<Claim>,
    work_at: Time,
}

/// One use of the lock, from the acquire to the release.
struct Claim {
    slot: u32,
    /// The call's identity, which a retry of the acquire repeats.
    call: Call,
    /// The id of the lock's owner: a lease if the caller is a gateway, otherwise the caller's
    /// session.
    owner: Id,
    grant: Option<Grant>,
    /// The request id of the last acquire or release, and the time of the next attempt.
    asked: (Option<u64>, Time),
}

struct Grant {
    fence: u64,
    credential: Option<Credential>,
}

impl Holder {
    pub(super) fn new(mut caller: Caller) -> Holder {
        caller.is_holder = true;
        Holder { caller, claim: None, work_at: Time(0) }
    }

    pub(super) fn step(&mut self, shared: &mut Shared) {
        let answers = self.caller.step(shared);
        for answer in answers.iter().filter(|it| it.kind == QueuePop::KIND) {
            if let Ok(Ok(it)) = answer.result.as_deref().map(Delivery::decode) {
                let receipt = Receipt { id: it.id, number: it.delivery };
                shared.receipt = Some((self.caller.tenant, answer.slot, receipt));
            }
        }
        self.claim.take_if(|claim| claim.call.session != self.caller.session);
        let awaited = self.claim.as_ref().and_then(|claim| claim.asked.0);
        if let Some(answer) = answers.into_iter().find(|it| Some(it.request) == awaited) {
            self.on_answer(shared, answer.result);
        }
        let slot = shared.any_slot();
        if self.claim.is_none() && self.caller.is_open(slot) {
            let call = self.caller.call(shared);
            let owner = match self.caller.identity {
                Identity::Gateway => self.caller.new_id(shared),
                _ => call.session,
            };
            self.claim = Some(Claim { slot, call, owner, grant: None, asked: (None, Time(0)) });
        }
        if let Some(mut claim) = self.claim.take() {
            if shared.cluster.now >= claim.asked.1 {
                let asked = self.ask(shared, &claim);
                claim.asked = (asked, shared.soon(if asked.is_some() { 300..400 } else { 20..40 }));
            }
            if claim.grant.is_some() && shared.cluster.now >= self.work_at {
                self.work_at = shared.soon(150..300);
                self.work(shared, &claim);
            }
            self.claim = Some(claim);
        }
    }

    fn on_answer(&mut self, shared: &mut Shared, result: Result<Vec<u8>, Option<Code>>) {
        use Code::{Busy, NotAllowed, NotLeader, Unavailable};
        let Some(mut claim) = self.claim.take() else { return };
        match (result, &claim.grant) {
            (Ok(body), None) => {
                let fence = Done::decode(&body).expect("a grant is confirmed so").token;
                let leak = Leak { session: claim.owner, sequence: claim.call.sequence, fence };
                shared.leaks.insert(self.caller.actor, leak);
                if shared.one_in(6) {
                    return self.caller.abandon_session(shared);
                }
                claim.grant = Some(Grant { fence, credential: self.caller.credential.clone() });
                claim.asked = (None, shared.soon(50..1_200));
            }
            (Ok(_), Some(grant)) => {
                let is_rotated = grant.credential != self.caller.credential;
                let how = if is_rotated { "released after a rotation" } else { "released" };
                return shared.cells.add("holder's lock", how);
            }
            (Err(None | Some(Busy | NotLeader | Unavailable | NotAllowed)), _) => {
                claim.asked = (None, shared.soon(20..80));
            }
            (Err(_), _) => return,
        }
        self.claim = Some(claim);
    }

    /// Sends the claim's next request: a release if the lock has been granted, and otherwise an
    /// acquire.
    fn ask(&self, shared: &mut Shared, claim: &Claim) -> Option<u64> {
        let (caller, &Claim { slot, owner, call, .. }) = (&self.caller, claim);
        let name = &shared.names.name(caller.tenant, slot, HELD)[..];
        let (wait_ms, lease_ms, mode) = (WAIT_MS, 0, LockMode::Exclusive);
        match (claim.grant.as_ref().map(|it| it.fence), owner == call.session) {
            (None, true) => {
                caller.send(shared, slot, LockAcquire { call, wait_ms, lease_ms, mode, name })
            }
            (None, false) => {
                #[rustfmt::skip]
                let request = &body_of(LockAcquireFor {
                    call, transaction: 1, begun_ms: 0, wait_ms, lease_ms, hold_min_ms: 0,
                    ahead_max: u32::MAX, permits: 0, weight: 0, mode, name, note: b"",
                });
                let (key, is_callers_key, ttl_ms, keep_ms) = (owner, 0, SESSION_TTL_MS_MIN, 0);
                #[rustfmt::skip]
                let acquire = LockAcquireAs { call, owner, key, is_callers_key, ttl_ms, keep_ms, wait_ms, name, request };
                caller.send(shared, slot, acquire)
            }
            (Some(fence), true) => {
                let call = caller.call(shared);
                caller.send(shared, slot, LockRelease { call, fence, name })
            }
            (Some(fence), false) => {
                let (call, scope) = (caller.call(shared), ReleaseScope::Owner);
                let release =
                    LockReleaseAs { call, owner, fence, scope, stores: 0, name, value: b"" };
                caller.send(shared, slot, release)
            }
        }
    }

    /// Does some work while the lock is held. Renews the lease, if there is one. Then, at random,
    /// appends to a key, pushes and pops a message, or increments a key under the idempotency key
    /// that all holders share.
    fn work(&self, shared: &mut Shared, &Claim { slot, owner, .. }: &Claim) {
        let caller = &self.caller;
        if owner != caller.session {
            let call = caller.call(shared);
            caller.send(shared, slot, OwnerRenew { call, owner });
        }
        let (call, period) = (caller.call(shared), shared.cluster.now.0 / KEY_PERIOD);
        let name = &shared.names.name(caller.tenant, slot, LEAVES[0])[..];
        match shared.rng.u32(..4) {
            0 => caller.send(shared, slot, CacheAppend { call, key: name, value: b"v" }),
            1 => {
                let name = &shared.names.name(caller.tenant, slot, HELD)[..];
                caller.send(shared, slot, QueuePush { call, priority: 0, name, payload: b"m" });
                // Use a long visibility timeout, so that the delivery lasts as long as the session.
                let call = caller.call(shared);
                caller.send(
                    shared,
                    slot,
                    QueuePop { call, wait_ms: 0, visibility_ms: 60_000, name },
                )
            }
            _ => {
                let name = &shared.names.name(caller.tenant, slot, &format!("{ONCE}{period}"))[..];
                let by = shared.policy.named(caller.tenant).map_or(0, |it| it.id.0.into());
                let request = &body_of(CacheIncrement { call, by, ttl_ms: 0, key: name });
                let (key, kind) = (u128::from(period + 1).to_le_bytes(), CacheIncrement::KIND.0);
                caller.send(shared, slot, CacheOnce { call, key, kind, name, request })
            }
        };
    }
}
