//! The explanation of why a lock is unavailable: its holders and the locks that they wait for, across all shards.
//!
//! Each lock is read separately, and locks can change between reads, so the search can find a cycle of waits that never
//! existed. It therefore reads the locks of a cycle a second time. If all of the cycle's grants and waits still exist,
//! they all existed at one instant between the two passes.

use super::{Deadlock, Listed, LockInfo, Locks, Party};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use wire::Detail;

/// The maximum number of locks that the search inspects.
const LOCKS_MAX: usize = 32;
/// The maximum number of holders per lock whose own waits the search follows.
const HOLDERS_MAX: usize = 8;
/// The maximum number of waits per holder that the search follows in other transactions of the holder's client. It
/// follows them only if the transaction that holds the lock is not itself waiting.
const OTHER_WAITS_MAX: usize = 4;

/// An explanation of why a lock is unavailable: the chain of holders and the locks that they wait
/// for.
#[derive(Clone, Debug)]
pub struct Explanation {
    /// The findings, in the order of the search. The first is the requested lock.
    pub steps: Vec<Step>,
    /// The most recent retained deadlock that involved a wait for the lock, or the error that
    /// prevented reading it.
    pub broken: Result<Option<Deadlock>, Error>,
}

/// One step of the search along a lock's wait chains.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The number of waits followed to reach this step.
    pub depth: usize,
    /// The lock, holder, wait or cycle that the search found at this step.
    pub found: Finding,
}

/// One finding of the search along a lock's wait chains.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finding {
    /// A lock's name and state.
    Lock(Vec<u8>, LockInfo),
    /// A holder of the lock that is being inspected.
    Holder(Party),
    /// The number of remaining holders, whose waits the search does not follow.
    OtherHolders(usize),
    /// The holder is not waiting for any lock.
    NoWait,
    /// The holder is waiting to upgrade the same lock to exclusive mode.
    Upgrade(Hop),
    /// The holder, or its client, is waiting for a lock.
    Wait(Hop),
    /// The awaited lock was already inspected in an earlier step.
    Earlier(Vec<u8>),
    /// The awaited lock is not inspected, because the search has reached its limit of 32 locks.
    TooFar(Vec<u8>),
    /// The wait closes a deadlock cycle, which a second read confirmed.
    Circle(Cycle),
    /// The wait appeared to complete a deadlock cycle, but the cycle no longer existed when its locks were read again.
    CircleGone,
}

/// A link in a wait chain: a holder of one lock that is waiting for another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hop {
    /// The name of the held lock.
    pub lock: Vec<u8>,
    /// The party that holds `lock`.
    pub holder: Party,
    /// The awaited lock, with the waiting request.
    pub wait: Listed,
}

/// A deadlock cycle, in which each holder waits for the next one's lock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cycle {
    /// The links of the cycle, starting with the lock that the search reached twice.
    pub hops: Vec<Hop>,
}

impl Locks {
    /// Explains why a lock is unavailable by following its holders, the locks that they wait for,
    /// the holders of those locks, and so on.
    pub fn explain(&self, name: impl AsRef<[u8]>) -> Operation<Explanation> {
        let (inspector, lock) = (self.clone(), name.as_ref().to_vec());
        Operation::new(async move {
            let (steps, path, waits) = (Vec::new(), Vec::new(), BTreeMap::new());
            let mut search = Search { inspector, steps, path, visited: BTreeSet::new(), waits };
            search.follow(lock.clone()).await?;
            let broken = last_broken(&search.inspector, &lock).await;
            Ok(Explanation { steps: search.steps, broken })
        })
    }
}

impl Explanation {
    /// Returns whether the requested lock is free.
    pub fn is_free(&self) -> bool {
        self.locks().next().is_none_or(|(_, seen)| seen.is_free())
    }

    /// Returns the locks that were inspected.
    pub fn locks(&self) -> impl Iterator<Item = (&[u8], &LockInfo)> {
        self.steps.iter().filter_map(|step| match &step.found {
            Finding::Lock(name, seen) => Some((&name[..], seen)),
            _ => None,
        })
    }

    /// Returns the waits that were followed.
    pub fn hops(&self) -> impl Iterator<Item = &Hop> {
        self.steps.iter().filter_map(|step| match &step.found {
            Finding::Wait(hop) => Some(hop),
            _ => None,
        })
    }

    /// Returns the confirmed deadlock cycles.
    pub fn cycles(&self) -> impl Iterator<Item = &Cycle> {
        self.steps.iter().filter_map(|step| match &step.found {
            Finding::Circle(cycle) => Some(cycle),
            _ => None,
        })
    }
}

impl Hop {
    /// Returns true if the holder and the waiter are the same transaction. If false, they are different transactions of
    /// one client, which may or may not run on the same thread.
    pub fn is_same_transaction(&self) -> bool {
        self.holder.transaction == self.wait.party.transaction
    }

    /// Returns whether the wait is for semaphore permits, so that any holder's release may end it.
    pub fn is_for_permits(&self) -> bool {
        self.wait.party.weight > 0
    }
}

impl Cycle {
    /// Returns a human-readable explanation of the cycle and of what can end it.
    pub fn description(&self) -> &'static str {
        match (self.hops.len(), self.hops.iter().all(Hop::is_same_transaction)) {
            _ if self.hops.iter().any(Hop::is_for_permits) => {
                "they wait for each other, unless another holder releases permits"
            }
            (1, _) => "its own client waits for it, unless another of its threads releases it",
            (_, true) => "they wait for each other, until one is refused or times out",
            (_, false) => {
                "their clients wait for each other, unless one of their other threads releases a lock"
            }
        }
    }
}

/// The state of the depth-first search along wait chains.
struct Search {
    inspector: Locks,
    steps: Vec<Step>,
    /// The hops from the requested lock to the current one.
    path: Vec<Hop>,
    visited: BTreeSet<Vec<u8>>,
    /// Maps an owner number to that owner's waiting requests, so that each owner is queried once.
    waits: BTreeMap<u64, Vec<Listed>>,
}

impl Search {
    fn note(&mut self, found: Finding) {
        self.steps.push(Step { depth: self.path.len(), found });
    }

    /// Records a lock's holders and follows their waits. The future is boxed because it is recursive.
    fn follow(
        &mut self,
        lock: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        Box::pin(async move {
            let seen = self.inspector.show(&lock).await?;
            self.visited.insert(lock.clone());
            self.note(Finding::Lock(lock.clone(), seen.clone()));
            for party in seen.held.iter().take(HOLDERS_MAX) {
                self.note(Finding::Holder(party.clone()));
                self.follow_holder(&lock, party).await?;
            }
            let others = (seen.holders as usize).saturating_sub(HOLDERS_MAX);
            if others > 0 {
                self.note(Finding::OtherHolders(others));
            }
            Ok(())
        })
    }

    /// Records and follows the waits of one holder.
    async fn follow_holder(&mut self, lock: &[u8], party: &Party) -> Result<(), Error> {
        if !self.waits.contains_key(&party.owner) {
            self.waits.insert(party.owner, waits_of(&self.inspector, party.owner).await?);
        }
        let all = self.waits[&party.owner].iter().cloned();
        let (own, others): (Vec<Listed>, Vec<Listed>) =
            all.partition(|wait| wait.party.transaction == party.transaction);
        let most = if own.is_empty() { OTHER_WAITS_MAX } else { 0 };
        let waits: Vec<Listed> = own.into_iter().chain(others.into_iter().take(most)).collect();
        if waits.is_empty() {
            self.note(Finding::NoWait);
        }
        for wait in waits {
            let hop = Hop { lock: lock.to_vec(), holder: party.clone(), wait };
            if hop.wait.name == lock && hop.is_same_transaction() {
                self.note(Finding::Upgrade(hop));
                continue;
            }
            self.note(Finding::Wait(hop.clone()));
            self.path.push(hop);
            self.follow_wait().await?;
            self.path.pop();
        }
        Ok(())
    }

    /// Continues the search at the lock that the last holder on the path is waiting for.
    async fn follow_wait(&mut self) -> Result<(), Error> {
        let next = self.path.last().expect("somebody waits").wait.name.clone();
        let found = if let Some(begins) = self.path.iter().position(|hop| hop.lock == next) {
            let cycle = Cycle { hops: self.path[begins..].to_vec() };
            match still_exists(&self.inspector, &cycle).await? {
                true => Finding::Circle(cycle),
                false => Finding::CircleGone,
            }
        } else if self.visited.contains(&next) {
            Finding::Earlier(next)
        } else if self.visited.len() >= LOCKS_MAX {
            Finding::TooFar(next)
        } else {
            return self.follow(next).await;
        };
        self.note(found);
        Ok(())
    }
}

/// Returns whether every grant and wait of a cycle still exists.
async fn still_exists(inspector: &Locks, cycle: &Cycle) -> Result<bool, Error> {
    for Hop { lock, holder, wait } in &cycle.hops {
        let held = inspector.show(lock).await?.held;
        let waits = waits_of(inspector, holder.owner).await?;
        let waits =
            waits.iter().any(|now| now.party.number == wait.party.number && now.name == wait.name);
        if !waits || !held.iter().any(|now| now.number == holder.number) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Lists an owner's waits, at most one per lock and transaction.
async fn waits_of(inspector: &Locks, owner: u64) -> Result<Vec<Listed>, Error> {
    let mut seen = BTreeSet::new();
    let mut waits = inspector.list().waits().owner(owner).first(usize::MAX).await?;
    waits.retain(|wait| seen.insert((wait.name.clone(), wait.party.transaction)));
    Ok(waits)
}

/// Returns the most recent deadlock that involved a wait for `lock`.
async fn last_broken(inspector: &Locks, lock: &[u8]) -> Result<Option<Deadlock>, Error> {
    let has_it = |it: &Deadlock| match &it.circle {
        Detail::Circle { members, .. } => members.iter().any(|member| *member.lock == *lock),
        _ => false,
    };
    let mut broken = Vec::new();
    for shard in inspector.deadlocks() {
        broken.extend(shard.await?.into_iter().filter(has_it));
    }
    Ok(broken.into_iter().min_by_key(|it| it.ended))
}
