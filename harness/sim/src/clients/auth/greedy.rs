//! A tenant that stays within its permissions and exceeds each of its quotas.

use super::Shared;
use super::caller::Caller;
use super::links::Place;
use super::links::Route;
use engine::time::Time;
use std::collections::BTreeMap;
use wire::message::*;

pub(super) struct Greedy {
    caller: Caller,
    next_at: Time,
    /// The time at which the current flood of requests ends, and the time at which the next one
    /// starts.
    flood: (Time, Time),
    /// The lock name of each unanswered acquire, by request id.
    acquires: BTreeMap<u64, Vec<u8>>,
    /// The slot, name and fencing token of each grant.
    held: Vec<(u32, Vec<u8>, u64)>,
}

impl Greedy {
    pub(super) fn new(caller: Caller) -> Greedy {
        let (acquires, held) = Default::default();
        Greedy { caller, next_at: Time(0), flood: (Time(0), Time(0)), acquires, held }
    }

    pub(super) fn step(&mut self, shared: &mut Shared) {
        for answer in self.caller.step(shared) {
            if let (Some(name), Ok(body)) = (self.acquires.remove(&answer.request), answer.result) {
                let fence = Done::decode(&body).expect("a grant is confirmed so").token;
                self.held.push((answer.slot, name, fence));
            }
        }
        let (now, slot) = (shared.cluster.now, shared.any_slot());
        if now < self.next_at || !self.caller.is_open(slot) {
            return;
        }
        self.next_at = shared.soon(30..90);
        if now >= self.flood.1 {
            self.flood = (shared.soon(200..500), shared.soon(1_500..3_000));
        }
        if now < self.flood.0 {
            self.flood(shared);
        }
        match shared.rng.u32(..8) {
            0 => (0..6).for_each(|_| self.acquire(shared, slot)),
            1 => (0..3).for_each(|_| self.wait(shared, slot)),
            2 => self.connect(shared, slot),
            3 => self.acquire(shared, slot),
            _ => self.release(shared),
        }
    }

    /// Sends many small requests and a large one, always to the first slot.
    fn flood(&self, shared: &mut Shared) {
        let key = &shared.names.name(self.caller.tenant, 0, "flood")[..];
        let (call, value) = (self.caller.call(shared), &[7; 3_000][..]);
        if self.caller.is_open(0) {
            let put = CachePut { call, version: 0, ttl_ms: 0, expect: Expect::Absent, key, value };
            self.caller.send(shared, 0, put);
        }
        for _ in 0..30 {
            self.caller.send(shared, 0, LockValue { name: key });
        }
    }

    /// Acquires a lock under a new name each time. Reusing a name would make the acquire reentrant,
    /// and quotas do not apply to reentrant acquires.
    fn acquire(&mut self, shared: &mut Shared, slot: u32) {
        let (call, mode) = (self.caller.call(shared), LockMode::Exclusive);
        let name = shared.names.name(self.caller.tenant, slot, &call.sequence.to_string());
        let acquire = LockAcquire { call, wait_ms: 0, lease_ms: 700, mode, name: &name };
        if let Some(request) = self.caller.send(shared, slot, acquire) {
            self.acquires.insert(request, name);
        }
    }

    fn wait(&self, shared: &mut Shared, slot: u32) {
        let name = &shared.names.name(self.caller.tenant, slot, "empty")[..];
        let call = self.caller.call(shared);
        self.caller.send(shared, slot, QueuePop { call, wait_ms: 150, visibility_ms: 100, name });
    }

    fn release(&mut self, shared: &mut Shared) {
        if let Some((slot, name, fence)) = self.held.pop() {
            let call = self.caller.call(shared);
            self.caller.send(shared, slot, LockRelease { call, fence, name: &name });
        }
    }

    /// Closes the tenant's extra connections to the shard's leader, and reopens a random subset of
    /// them.
    fn connect(&self, shared: &mut Shared, slot: u32) {
        let (Some(to), Some(credential)) = (shared.leader_of(slot), &self.caller.credential) else {
            return;
        };
        for nth in 1..4 {
            let route = Route { actor: self.caller.actor, to, nth };
            shared.links.close(route);
            if shared.rng.bool() {
                shared.links.send(route, credential, Place::NONE, &AuthWho { reserved: 0 }.into());
            }
        }
    }
}
