//! Clients that set a cache namespace's policy, take ownership of the namespace's entries, and read
//! from any replica.
//!
//! A client that *owns* an entry reads and writes it locally (`client::core::OwnedEntries`), and
//! writes it back to the shard later. It does so even while it is partitioned. The model checks
//! each local read and write (`model/ownership.rs`).

use super::driver::{Client, Open, moment};
use crate::checkers::history::History;
use crate::model::OwnedUse;
use crate::workload::calls::{Action, Expect, KEYS, POLICY_KEYS, key_name};
use client::core::{
    Freshness, Outcome, OwnedEntries, Reply, Watermarks, WriteBack, WriteBackOutcome, WriteOutcome,
};
use engine::time::{Duration, Time};
use wire::cache::namespaces::Policy;
use wire::message::{Eviction, NearCacheMode, OnFull};

/// The length of a period of the ownership workload, in nanoseconds. In every third period, clients
/// contend for all of `POLICY_KEYS`. In the other periods, each client uses only the key that
/// matches its id.
const PERIOD_NANOS: u64 = 1_500_000_000;
/// One in this many writes by a client that owns keys sets a TTL.
const TTL_ONE_IN: u32 = 64;

impl Client {
    /// Chooses a call on the cache namespace that has a policy. Applies only to runs that test key
    /// ownership.
    pub(crate) fn choose_policy_call(&mut self, now: Time, value: u64) -> Option<Action> {
        if !self.load.owns {
            return None;
        }
        if !std::mem::replace(&mut self.near_cache.as_mut()?.may_own, true) {
            let policy = Policy { sharing: NearCacheMode::WriteBack, ..self.policy() };
            return Some(self.configure(policy));
        }
        let is_calm = !(now.0 / PERIOD_NANOS).is_multiple_of(3);
        let key =
            if is_calm { { POLICY_KEYS }.nth(self.id as usize)? } else { self.rng.u8(POLICY_KEYS) };
        Some(match self.rng.u32(..22) {
            0 => {
                let policy = self.policy();
                self.configure(policy)
            }
            1..6 => self.claim_key(now, key, value)?,
            6..10 => {
                let key = self.rng.u8(..KEYS);
                self.stale_read(now, key)?
            }
            20 => Action::InspectKey { key: self.rng.u8(POLICY_KEYS) },
            21 => Action::Policies,
            _ if is_calm => self.claim_key(now, key, value)?,
            10..12 => self.stale_read(now, key)?,
            12..15 => self.read_key(now, key),
            15 => self.put(key, value),
            16 => Action::Delete { key, expect: Expect::Any },
            _ => return None,
        })
    }

    /// Chooses one of the requests that set a policy.
    fn configure(&mut self, policy: Policy) -> Action {
        let choice = self.rng.usize(..4);
        if choice == 3 && policy.eviction == Eviction::S3Fifo {
            return Action::ConfigureAuto { policy };
        }
        Action::Configure { policy, on_full: OnFull::ALL.get(choice).copied() }
    }

    fn policy(&mut self) -> Policy {
        let sharing =
            *NearCacheMode::ALL.get(self.rng.usize(..8)).unwrap_or(&NearCacheMode::WriteBack);
        // Choose the namespace's budget: none, enough for two short entries, or enough for many.
        let bytes_max = [0, 0, 230, 50_000][self.rng.usize(..4)];
        // In runs with eviction the cache is small. Give the namespace no budget of its own, so
        // that room remains for keys outside the namespace.
        let bytes_max = if self.load.evicts { 0 } else { bytes_max };
        let eviction = if self.rng.u32(..4) == 0 { Eviction::Lru } else { Eviction::S3Fifo };
        let (ttl_ms, jitter_ms) = (self.zero_or(100..1_200), self.zero_or(1..300));
        // Make some TTLs much longer, because an update takes ownership of an entry only if its TTL
        // outlasts two near-cache leases.
        let ttl_ms = if ttl_ms > 1_000 { 5 * ttl_ms } else { ttl_ms };
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction }
    }

    /// Writes a key that the client does not own, and claims ownership if it can.
    fn claim_key(&mut self, now: Time, key: u8, value: u64) -> Option<Action> {
        let (cache, name) = (self.near_cache.as_mut()?, key_name(key));
        if cache.owned.get(moment(now), &name).is_some() {
            return None;
        }
        cache.entries.listen(moment(now), self.core.layout().shard(&name));
        Some(match cache.owned.write(moment(now), &name, &value.to_le_bytes()) {
            WriteOutcome::Claims => {
                let cache_id = cache.entries.id();
                let expect = if self.rng.bool() { Expect::Any } else { self.expect(key, true) };
                Action::Own { key, value, cache_id, expect, keeps_ttl: self.rng.bool() }
            }
            WriteOutcome::Through => Action::put(key, value),
            WriteOutcome::Here => unreachable!("it is not owned"),
        })
    }

    /// Builds a read that allows bounded staleness.
    fn stale_read(&mut self, now: Time, key: u8) -> Option<Action> {
        let age_nanos = u64::from(self.zero_or(1..1_500)) * 1_000_000;
        let (freshness, since) = match self.memory.versions[usize::from(key)].back() {
            Some(version) if self.rng.bool() => (Freshness::AtLeast(*version), Time(0)),
            _ => (
                Freshness::AtMost(Duration::from_nanos(age_nanos)),
                Time(now.0.saturating_sub(age_nanos)),
            ),
        };
        let shard = Watermarks::key(self.core.layout(), &key_name(key));
        let at_least = self.near_cache.as_ref()?.marks.at_least(moment(now), shard, freshness);
        Some(Action::Read { key, at_least, since: if at_least == 0 { now } else { since } })
    }

    /// Reads a key right after writing it, when followers may not have the write yet.
    pub(crate) fn read_back(&mut self, now: Time, key: u8) {
        if self.load.owns
            && let Some(read) = self.stale_read(now, key)
        {
            self.submit(now, self.request(read));
        }
    }

    /// Reads the client's owned entries locally, and writes some of them.
    pub(crate) fn use_owned(&mut self, at: Time, values: &mut u64, history: &mut History) {
        let Some(cache) = self.near_cache.as_mut().filter(|_| self.load.owns) else { return };
        let mut through = Vec::new();
        for (number, key) in POLICY_KEYS.map(|number| (number, key_name(number))) {
            let Some((_, read)) = cache.owned.get(moment(at), &key) else { continue };
            let read = u64::from_le_bytes(*read);
            *values += 1;
            let wrote = (self.rng.u32(..3) == 0).then_some(*values);
            let has_ttl = wrote.is_some() && self.rng.u32(..TTL_ONE_IN) == 0;
            if let Some(value) = wrote {
                let write =
                    if has_ttl { OwnedEntries::write_with_ttl } else { OwnedEntries::write };
                let outcome = write(&mut cache.owned, moment(at), &key, &value.to_le_bytes());
                if has_ttl && outcome == WriteOutcome::Through {
                    history.cells.count_owned_use("written with a TTL");
                    let (ttl_ms, expect) = (self.rng.u32(100..1_200), Expect::Any);
                    through.push(Action::Put { key: number, value, ttl_ms, expect });
                    continue;
                }
                assert_eq!(outcome, WriteOutcome::Here);
            }
            history.cells.count_owned_use(if wrote.is_some() { "written" } else { "read" });
            let cache_id = cache.entries.id();
            history.owned.push(OwnedUse { cache_id, key, at, read, wrote, has_ttl });
        }
        for action in through {
            self.submit(at, self.request(action));
        }
    }

    /// Sends the write-backs that are due.
    pub(crate) fn write_back(&mut self, now: Time) {
        let Some(cache) = &mut self.near_cache else { return };
        for WriteBack { key: name, version, back, value } in cache.owned.take_sends(moment(now)) {
            let key = POLICY_KEYS
                .into_iter()
                .find(|key| key_name(*key) == *name)
                .expect("it owns no others");
            let value = u64::from_le_bytes(value);
            self.submit(now, self.request(Action::WriteBack { key, value, version, back }));
        }
    }

    /// Updates ownership and read watermarks after a call has finished.
    pub(crate) fn on_policy_call(&mut self, now: Time, open: &Open, outcome: &Outcome<'_>) {
        let Some(cache) = &mut self.near_cache else { return };
        match (&open.action, outcome) {
            (Action::Own { key, .. } | Action::WriteBack { key, .. }, _) => {
                let answer = match outcome {
                    Outcome::Done { reply: Reply::Done { token, .. }, .. } => {
                        WriteBackOutcome::Done(*token)
                    }
                    Outcome::Failed(_) => WriteBackOutcome::Unanswered,
                    _ => WriteBackOutcome::Refused,
                };
                cache.may_own &= answer != WriteBackOutcome::Done(0)
                    || !matches!(open.action, Action::Own { .. });
                cache.owned.on_answer(moment(now), &key_name(*key), answer);
            }
            (
                Action::Read { at_least: 0, .. },
                Outcome::Done { reply: Reply::Values(read), .. },
            ) if open.invoked > self.following.since => {
                let shard = Watermarks::key(self.core.layout(), &open.action.name());
                cache.marks.on_watermark(moment(open.invoked), shard, read.mark);
            }
            _ => {}
        }
    }
}
