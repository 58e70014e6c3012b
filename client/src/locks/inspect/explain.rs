//! The explanation of why a lock is unavailable: its holders and the locks that they wait for,
//! across all shards.
//!
//! Each lock is read separately, and locks can change between reads, so the search can find a cycle
//! of waits that never existed. It therefore reads the locks of a cycle a second time. If all of
//! the cycle's grants and waits still exist, they all existed at one instant between the two
//! passes.

use super::nesting::is_inside;
use super::{Deadlock, Listed, LockInfo, Locks, Party};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::collections::BTreeSet;
use std::fmt;
use std::pin::Pin;
use wire::Detail;
use wire::text::Readable;

/// The maximum number of locks that the search inspects.
const LOCKS_MAX: usize = 32;
/// The number of holders per lock that the search reports even if they do not wait.
const HOLDERS_MAX: usize = 8;
/// The maximum number of waits per holder that the search follows in other transactions of the
/// holder's client. It follows them only if the transaction that holds the lock is not itself
/// waiting.
const OTHER_WAITS_MAX: usize = 4;
/// The maximum number of waits that the search lists at its start. If there are more, it lists each
/// holder's own waits separately, and may miss those of nested requests.
const WAITS_LISTED_MAX: usize = 4_096;

/// The waits that a search follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waits {
    All,
    /// Only those that keep a holder from releasing its lock, and that no other holder can end.
    Certain,
}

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
    /// The number of remaining holders. They do not wait, or come after the 64 that a lock shows.
    OtherHolders(usize),
    /// The holder is not waiting for any lock.
    NoWait,
    /// The holder is waiting to upgrade the same lock to exclusive mode.
    Upgrade(Hop),
    /// The holder, its client, or a request nested inside it is waiting for a lock.
    Wait(Hop),
    /// The awaited lock was already inspected in an earlier step.
    Earlier(Vec<u8>),
    /// The awaited lock is not inspected, because the search has reached its limit of 32 locks.
    TooFar(Vec<u8>),
    /// The wait closes a deadlock cycle, which a second read confirmed.
    Circle(Cycle),
    /// The wait appeared to complete a deadlock cycle, but the cycle no longer existed when its
    /// locks were read again.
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
        let inspector = self.clone();
        let lock = name.as_ref().to_vec();
        Operation::new(async move {
            let steps = Search::run(&inspector, &lock, Waits::All).await?;
            let broken = last_broken(&inspector, &lock).await;
            Ok(Explanation { steps, broken })
        })
    }

    /// Finds a cycle that contains the wait of `owner` for the lock `name`.
    pub(crate) async fn find_cycle(
        &self,
        name: &[u8],
        owner: u64,
        follows: Waits,
    ) -> Result<Option<Cycle>, Error> {
        let is_own = |hop: &Hop| hop.wait.party.owner == owner && hop.wait.name == name;
        let steps = Search::run(self, name, follows).await?;

        Ok(steps.into_iter().find_map(|step| match step.found {
            Finding::Circle(cycle) if cycle.hops.last().is_some_and(is_own) => Some(cycle),
            _ => None,
        }))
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
    /// Returns true if the holder and the waiter are the same transaction. Otherwise the waiter is
    /// [nested](Hop::is_nested), or another transaction of the same client, which may or may not
    /// run on the same thread.
    pub fn is_same_transaction(&self) -> bool {
        self.holder.id() == self.wait.party.id()
    }

    /// Returns true if the waiter is a `tercet lock run` inside the command of the holder.
    pub fn is_nested(&self) -> bool {
        self.holder.owner != self.wait.party.owner
    }

    /// True if the holder keeps its lock until all holders of the awaited lock have released that
    /// one.
    fn is_certain(&self) -> bool {
        (self.is_same_transaction() || self.is_nested()) && !self.is_for_permits()
    }

    /// Returns whether the wait is for semaphore permits, so that any holder's release may end it.
    pub fn is_for_permits(&self) -> bool {
        self.wait.party.weight > 0
    }
}

impl Cycle {
    /// Returns a human-readable explanation of the cycle and of what can end it.
    pub fn description(&self) -> &'static str {
        match (self.hops.len(), self.is_certain()) {
            _ if self.hops.iter().any(Hop::is_for_permits) => {
                "they wait for each other, unless another holder releases permits"
            }
            (1, true) => "a run inside it waits for its lock, until that run gives up",
            (1, false) => "its own client waits for it, unless another of its threads releases it",
            (_, true) => "they wait for each other, until one is refused or times out",
            (_, false) => {
                "their clients wait for each other, unless one of their other threads releases a lock"
            }
        }
    }

    /// Returns true if the cycle lasts until one of its waits fails. Otherwise it is only a
    /// probable deadlock, because another thread of a client, or another holder of a semaphore, may
    /// still end it.
    pub fn is_certain(&self) -> bool {
        self.hops.iter().all(Hop::is_certain)
    }

    /// The owner number of the nested request that gives up to break the cycle. All who see the
    /// cycle choose the same.
    pub(crate) fn victim(&self) -> Option<u64> {
        self.hops.iter().filter(|hop| hop.is_nested()).map(|hop| hop.wait.party.owner).max()
    }
}

impl fmt::Display for Cycle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a deadlock cycle")?;
        for (at, Hop { lock, holder, wait }) in self.hops.iter().enumerate() {
            let separator = if at == 0 { ":" } else { ";" };
            let holder = format!("{:016x} [{}]", holder.owner, holder.note.readable());
            let awaited = wait.name.readable();
            write!(
                f,
                "{separator} {holder} holds \"{}\" and waits for \"{awaited}\"",
                lock.readable()
            )?;
        }
        Ok(())
    }
}

/// The state of the depth-first search along wait chains.
struct Search {
    inspector: Locks,
    follows: Waits,
    steps: Vec<Step>,
    /// The hops from the requested lock to the current one.
    path: Vec<Hop>,
    visited: BTreeSet<Vec<u8>>,
    /// The first `WAITS_LISTED_MAX` waits in the cluster, once a holder's waits were needed.
    waits: Option<Vec<Listed>>,
}

impl Search {
    async fn run(inspector: &Locks, lock: &[u8], follows: Waits) -> Result<Vec<Step>, Error> {
        let mut search = Search {
            inspector: inspector.clone(),
            follows,
            steps: Vec::new(),
            path: Vec::new(),
            visited: BTreeSet::new(),
            waits: None,
        };
        search.follow(lock.to_vec()).await?;
        Ok(search.steps)
    }

    fn record(&mut self, found: Finding) {
        self.steps.push(Step { depth: self.path.len(), found });
    }

    /// Records a lock's holders and follows their waits. The future is boxed because it is
    /// recursive.
    fn follow(
        &mut self,
        lock: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        Box::pin(async move {
            let info = self.inspector.show(&lock).await?;
            self.visited.insert(lock.clone());
            self.record(Finding::Lock(lock.clone(), info.clone()));

            // Report the first holders, and any later one that waits. The rest are only counted.
            let mut unreported = info.holders as usize;
            for (position, holder) in info.held.iter().enumerate() {
                let hops = self.hops_from(&lock, holder).await?;
                let is_waiting = !hops.is_empty();
                if position < HOLDERS_MAX || is_waiting {
                    unreported -= 1;
                    self.record(Finding::Holder(holder.clone()));
                    self.follow_hops(hops).await?;
                }
            }

            if unreported > 0 {
                self.record(Finding::OtherHolders(unreported));
            }
            Ok(())
        })
    }

    /// Returns the waits of one holder that the search follows.
    async fn hops_from(&mut self, lock: &[u8], party: &Party) -> Result<Vec<Hop>, Error> {
        let hop = |wait| Hop { lock: lock.to_vec(), holder: party.clone(), wait };
        let waits = self.waits_for(party).await?;
        let (own, others): (Vec<Hop>, Vec<Hop>) = waits
            .into_iter()
            .map(hop)
            .filter(|hop| self.follows == Waits::All || hop.is_certain())
            .partition(|hop| hop.is_same_transaction() || hop.is_nested());

        let most = if own.is_empty() { OTHER_WAITS_MAX } else { 0 };
        Ok(own.into_iter().chain(others.into_iter().take(most)).collect())
    }

    /// Records and follows the waits of one holder.
    async fn follow_hops(&mut self, hops: Vec<Hop>) -> Result<(), Error> {
        if hops.is_empty() {
            self.record(Finding::NoWait);
        }

        for hop in hops {
            if hop.wait.name == hop.lock && hop.is_same_transaction() {
                self.record(Finding::Upgrade(hop));
                continue;
            }

            self.record(Finding::Wait(hop.clone()));
            self.path.push(hop);
            self.follow_wait().await?;
            self.path.pop();
        }
        Ok(())
    }

    /// Lists the waits of a holder's client, at most one per lock and transaction, and those of the
    /// requests inside it.
    async fn waits_for(&mut self, holder: &Party) -> Result<Vec<Listed>, Error> {
        let listed = match self.waits.take() {
            Some(listed) => listed,
            None => self.inspector.list().waits().first(WAITS_LISTED_MAX).await?,
        };

        let mut waits = match listed.len() < WAITS_LISTED_MAX {
            true => {
                listed.iter().filter(|wait| wait.party.owner == holder.owner).cloned().collect()
            }
            false => waits_of(&self.inspector, holder.owner).await?,
        };
        waits.extend(listed.iter().filter(|wait| is_inside(&wait.party, holder)).cloned());
        self.waits = Some(listed);

        // Keep only the first wait of each transaction for each lock.
        let mut seen = BTreeSet::new();
        waits.retain(|wait| seen.insert((wait.name.clone(), wait.party.id())));
        Ok(waits)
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

        self.record(found);
        Ok(())
    }
}

/// Returns whether every grant and wait of a cycle still exists.
async fn still_exists(inspector: &Locks, cycle: &Cycle) -> Result<bool, Error> {
    for Hop { lock, holder, wait } in &cycle.hops {
        let held = inspector.show(lock).await?.held;
        let waits = waits_of(inspector, wait.party.owner).await?;

        let still_waits =
            waits.iter().any(|now| now.party.number == wait.party.number && now.name == wait.name);
        if !still_waits || !held.iter().any(|now| now.number == holder.number) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn waits_of(inspector: &Locks, owner: u64) -> Result<Vec<Listed>, Error> {
    inspector.list().waits().owner(owner).first(usize::MAX).await
}

/// Returns the most recent deadlock that involved a wait for `lock`.
async fn last_broken(inspector: &Locks, lock: &[u8]) -> Result<Option<Deadlock>, Error> {
    let involves_lock = |deadlock: &Deadlock| match &deadlock.circle {
        Detail::Circle { members, .. } => members.iter().any(|member| *member.lock == *lock),
        _ => false,
    };

    let mut broken = Vec::new();
    for shard in inspector.deadlocks() {
        broken.extend(shard.await?.into_iter().filter(involves_lock));
    }
    Ok(broken.into_iter().min_by_key(|it| it.ended))
}
