//! Clients that set a namespace policy, own its entries (`client::core::Owned`), and read from any replica.
//!
//! They read and write their owned entries even while they are partitioned. The model checks each use (`model/ownership.rs`).

use super::driver::{Client, Open, moment};
use crate::checkers::history::History;
use crate::model::OwnedUse;
use crate::workload::calls::{Did, Expect, KEYS, RULED, key_name};
use client::core::{Backed, Freshness, Marks, Outcome, Owned, Reply, WriteBack, Wrote};
use engine::time::{Duration, Time};
use wire::cache::namespaces::Policy;
use wire::message::{Eviction, NearCacheMode, OnFull};

/// For so long at a time clients get in each other's way, and then for twice as long each leaves the others' lines alone, in nanoseconds.
const SEASON_NANOS: u64 = 1_500_000_000;
/// An owner gives a TTL to 1 of this many writes.
const TTL_ONE_IN: u32 = 64;

impl Client {
    /// What it wants of the namespace, if something.
    pub(crate) fn want_ruled(&mut self, now: Time, value: u64) -> Option<Did> {
        if !self.load.owns {
            return None;
        }
        if !std::mem::replace(&mut self.copies.as_mut()?.may_own, true) {
            let policy = Policy { sharing: NearCacheMode::WriteBack, ..self.policy() };
            return Some(Did::Configure { policy, on_full: self.on_full() });
        }
        let is_calm = !(now.0 / SEASON_NANOS).is_multiple_of(3);
        let key = if is_calm { { RULED }.nth(self.id as usize)? } else { self.chance.u8(RULED) };
        Some(match self.chance.u32(..22) {
            0 => Did::Configure { policy: self.policy(), on_full: self.on_full() },
            1..6 => self.claim_line(now, key, value)?,
            6..10 => {
                let key = self.chance.u8(..KEYS);
                self.read_lately(now, key)?
            }
            20 => Did::Why { key: self.chance.u8(RULED) },
            21 => Did::Policies,
            _ if is_calm => self.claim_line(now, key, value)?,
            10..12 => self.read_lately(now, key)?,
            12..15 => self.read_line(now, key),
            15 => self.put(key, value),
            16 => Did::Delete { key, expect: Expect::Any },
            _ => return None,
        })
    }

    fn on_full(&mut self) -> Option<OnFull> {
        OnFull::ALL.get(self.chance.usize(..4)).copied()
    }

    fn policy(&mut self) -> Policy {
        let sharing =
            *NearCacheMode::ALL.get(self.chance.usize(..8)).unwrap_or(&NearCacheMode::WriteBack);
        // Room for two short lines, or for many.
        let bytes_max = [0, 0, 230, 50_000][self.chance.usize(..4)];
        // Others would lose lines when it is not their turn.
        let bytes_max = if self.load.evicts { 0 } else { bytes_max };
        let eviction = if self.chance.u32(..4) == 0 { Eviction::Lru } else { Eviction::S3Fifo };
        let (ttl_ms, jitter_ms) = (self.upto(100..1_200), self.upto(1..300));
        // An update owns only a line that outlasts two leases.
        let ttl_ms = if ttl_ms > 1_000 { 5 * ttl_ms } else { ttl_ms };
        Policy { bytes_max, ttl_ms, jitter_ms, sharing, eviction }
    }

    /// Writes a line that it does not own.
    fn claim_line(&mut self, now: Time, key: u8, value: u64) -> Option<Did> {
        let (keeper, name) = (self.copies.as_mut()?, key_name(key));
        if keeper.owned.get(moment(now), &name).is_some() {
            return None;
        }
        keeper.copies.listen(moment(now), self.core.layout().shard(&name));
        Some(match keeper.owned.write(moment(now), &name, &value.to_le_bytes()) {
            Wrote::Claims => {
                let agent = keeper.copies.agent();
                let expect = if self.chance.bool() { Expect::Any } else { self.expect(key, true) };
                Did::Own { key, value, agent, expect, keeps_ttl: self.chance.bool() }
            }
            Wrote::Through => Did::put(key, value),
            Wrote::Here => unreachable!("it is not owned"),
        })
    }

    /// Reads a line that may be a little old.
    fn read_lately(&mut self, now: Time, key: u8) -> Option<Did> {
        let age_nanos = u64::from(self.upto(1..1_500)) * 1_000_000;
        let (freshness, since) = match self.memory.versions[usize::from(key)].back() {
            Some(version) if self.chance.bool() => (Freshness::AtLeast(*version), Time(0)),
            _ => (
                Freshness::AtMost(Duration::from_nanos(age_nanos)),
                Time(now.0.saturating_sub(age_nanos)),
            ),
        };
        let shard = Marks::key(self.core.layout(), &key_name(key));
        let at_least = self.copies.as_ref()?.marks.at_least(moment(now), shard, freshness);
        Some(Did::Read { key, at_least, since: if at_least == 0 { now } else { since } })
    }

    /// Reads what it wrote just now: followers may not know of that yet.
    pub(crate) fn read_back(&mut self, now: Time, key: u8) {
        if self.load.owns
            && let Some(read) = self.read_lately(now, key)
        {
            self.submit(now, self.want(read));
        }
    }

    /// Reads the lines that it owns, and writes some of them.
    pub(crate) fn use_owned(&mut self, at: Time, values: &mut u64, history: &mut History) {
        let Some(keeper) = self.copies.as_mut().filter(|_| self.load.owns) else { return };
        let mut through = Vec::new();
        for (number, key) in RULED.map(|number| (number, key_name(number))) {
            let Some((_, read)) = keeper.owned.get(moment(at), &key) else { continue };
            let read = u64::from_le_bytes(*read);
            *values += 1;
            let wrote = (self.chance.u32(..3) == 0).then_some(*values);
            let has_ttl = wrote.is_some() && self.chance.u32(..TTL_ONE_IN) == 0;
            if let Some(value) = wrote {
                let write = if has_ttl { Owned::write_with_ttl } else { Owned::write };
                let outcome = write(&mut keeper.owned, moment(at), &key, &value.to_le_bytes());
                if has_ttl && outcome == Wrote::Through {
                    history.cells.used_owned("written with a TTL");
                    let (ttl_ms, expect) = (self.chance.u32(100..1_200), Expect::Any);
                    through.push(Did::Put { key: number, value, ttl_ms, expect });
                    continue;
                }
                assert_eq!(outcome, Wrote::Here);
            }
            history.cells.used_owned(if wrote.is_some() { "written" } else { "read" });
            let agent = keeper.copies.agent();
            history.owned.push(OwnedUse { agent, key, at, read, wrote, has_ttl });
        }
        for did in through {
            self.submit(at, self.want(did));
        }
    }

    /// Writes back what is due.
    pub(crate) fn write_back(&mut self, now: Time) {
        let Some(keeper) = &mut self.copies else { return };
        for WriteBack { key: name, version, back, value } in keeper.owned.take_sends(moment(now)) {
            let key =
                RULED.into_iter().find(|key| key_name(*key) == *name).expect("it owns no others");
            let value = u64::from_le_bytes(value);
            self.submit(now, self.want(Did::WriteBack { key, value, version, back }));
        }
    }

    /// A call came to its end.
    pub(crate) fn on_ruled(&mut self, now: Time, open: &Open, outcome: &Outcome<'_>) {
        let Some(keeper) = &mut self.copies else { return };
        match (&open.did, outcome) {
            (Did::Own { key, .. } | Did::WriteBack { key, .. }, _) => {
                let answer = match outcome {
                    Outcome::Done { reply: Reply::Done { token, .. }, .. } => Backed::Done(*token),
                    Outcome::Failed(_) => Backed::Unanswered,
                    _ => Backed::Refused,
                };
                keeper.may_own &= answer != Backed::Done(0) || !matches!(open.did, Did::Own { .. });
                keeper.owned.on_answer(moment(now), &key_name(*key), answer);
            }
            (Did::Read { at_least: 0, .. }, Outcome::Done { reply: Reply::Values(read), .. })
                if open.invoked > self.following.since =>
            {
                let shard = Marks::key(self.core.layout(), &open.did.name());
                keeper.marks.on_marked(moment(open.invoked), shard, read.mark);
            }
            _ => {}
        }
    }
}
