//! Why a lock is not to be had: who holds it, and what its holder waits for, over all locks and shards.
//!
//! Each lock is looked at by itself, and what is between two looks may change. So a circle is looked at once more: if each of
//! its grants and waits is still there, all of them stood together at one moment.

use super::{Deadlock, Listed, Locks, Party, Seen};
use crate::error::Error;
use crate::several::Several;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use wire::Detail;

/// The way is followed over so many locks.
const LOCKS_MAX: usize = 32;
/// Of those who share a lock so many are followed.
const HOLDERS_MAX: usize = 8;
/// A holder's transaction may wait for nothing while others of its client do: so many of these are followed.
const OTHER_WAITS_MAX: usize = 4;

/// What was found on the way from a lock to those who keep it from others.
#[derive(Clone, Debug)]
pub struct Why {
    /// In the order in which it was found. The first is the lock that was asked for.
    pub steps: Vec<Step>,
    /// The last deadlock in which somebody waited for the lock, as far as the nodes remember; or why that is not known.
    pub broken: Result<Option<Deadlock>, Error>,
}

/// One thing that was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// Over how many waits the way came here.
    pub depth: usize,
    /// What it is.
    pub found: Found,
}

/// What may be found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// A lock, and how it is.
    Lock(Vec<u8>, Seen),
    /// Somebody who holds it.
    Holder(Party),
    /// So many others hold it, who are not followed.
    OtherHolders(usize),
    /// The holder waits for no lock.
    NoWait,
    /// The holder waits to have the same lock alone.
    Upgrade(Hop),
    /// The holder, or its client, waits for a lock.
    Wait(Hop),
    /// That lock stands in an earlier step.
    Earlier(Vec<u8>),
    /// That lock is not looked at: the way is too long.
    TooFar(Vec<u8>),
    /// That wait closes a circle.
    Circle(Circle),
    /// That wait closed a circle that was gone at the second look.
    CircleGone,
}

/// Somebody who holds a lock and waits for another one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Hop {
    /// The lock that is held.
    pub lock: Vec<u8>,
    /// Who holds it.
    pub holder: Party,
    /// What is waited for.
    pub wait: Listed,
}

/// Those who wait for each other: each for the lock of the next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Circle {
    /// From the first lock that the way came back to.
    pub hops: Vec<Hop>,
}

impl Locks {
    /// Who holds a lock, what they wait for, who holds that, and so on.
    pub fn why(&self, name: impl AsRef<[u8]>) -> Several<Why> {
        let (looks, lock) = (self.clone(), name.as_ref().to_vec());
        Several::new(async move {
            let (steps, path, waits) = (Vec::new(), Vec::new(), BTreeMap::new());
            let mut way = Way { looks, steps, path, looked_at: BTreeSet::new(), waits };
            way.follow(lock.clone()).await?;
            let broken = last_broken(&way.looks, &lock).await;
            Ok(Why { steps: way.steps, broken })
        })
    }
}

impl Why {
    /// Whether the lock is free.
    pub fn is_free(&self) -> bool {
        self.locks().next().is_none_or(|(_, seen)| seen.is_free())
    }

    /// The locks that were looked at.
    pub fn locks(&self) -> impl Iterator<Item = (&[u8], &Seen)> {
        self.steps.iter().filter_map(|step| match &step.found {
            Found::Lock(name, seen) => Some((&name[..], seen)),
            _ => None,
        })
    }

    /// The waits that were followed.
    pub fn hops(&self) -> impl Iterator<Item = &Hop> {
        self.steps.iter().filter_map(|step| match &step.found {
            Found::Wait(hop) => Some(hop),
            _ => None,
        })
    }

    /// The circles that stood.
    pub fn circles(&self) -> impl Iterator<Item = &Circle> {
        self.steps.iter().filter_map(|step| match &step.found {
            Found::Circle(circle) => Some(circle),
            _ => None,
        })
    }
}

impl Hop {
    /// Whether one transaction does both. If not, the same client does, and perhaps the same thread.
    pub fn is_one(&self) -> bool {
        self.holder.transaction == self.wait.party.transaction
    }

    /// Whether any of those who have permits may end the wait, and not each of them must.
    pub fn is_for_any(&self) -> bool {
        self.wait.party.weight > 0
    }
}

impl Circle {
    /// What it means for those in it, for people.
    pub fn meaning(&self) -> &'static str {
        match (self.hops.len(), self.hops.iter().all(Hop::is_one)) {
            _ if self.hops.iter().any(Hop::is_for_any) => {
                "they wait for each other, unless somebody else gives permits back"
            }
            (1, _) => "its own client waits for it, unless another thread of it goes on",
            (_, true) => "they wait for each other, until one is refused or its wait is over",
            (_, false) => "their clients wait for each other, unless other threads of them go on",
        }
    }
}

/// The search.
struct Way {
    looks: Locks,
    steps: Vec<Step>,
    /// From the first lock to where it is.
    path: Vec<Hop>,
    looked_at: BTreeSet<Vec<u8>>,
    /// What each owner waits for.
    waits: BTreeMap<u64, Vec<Listed>>,
}

impl Way {
    fn note(&mut self, found: Found) {
        self.steps.push(Step { depth: self.path.len(), found });
    }

    /// Notes who holds a lock, and goes on with what they wait for. It comes back to itself, so its future is boxed.
    fn follow(
        &mut self,
        lock: Vec<u8>,
    ) -> Pin<Box<dyn Future<Output = Result<(), Error>> + Send + '_>> {
        Box::pin(async move {
            let seen = self.looks.show(&lock).await?;
            self.looked_at.insert(lock.clone());
            self.note(Found::Lock(lock.clone(), seen.clone()));
            for party in seen.held.iter().take(HOLDERS_MAX) {
                self.note(Found::Holder(party.clone()));
                self.follow_holder(&lock, party).await?;
            }
            let others = (seen.holders as usize).saturating_sub(HOLDERS_MAX);
            if others > 0 {
                self.note(Found::OtherHolders(others));
            }
            Ok(())
        })
    }

    /// Notes what somebody waits for who holds a lock.
    async fn follow_holder(&mut self, lock: &[u8], party: &Party) -> Result<(), Error> {
        if !self.waits.contains_key(&party.owner) {
            self.waits.insert(party.owner, waits_of(&self.looks, party.owner).await?);
        }
        let all = self.waits[&party.owner].iter().cloned();
        let (own, others): (Vec<Listed>, Vec<Listed>) =
            all.partition(|wait| wait.party.transaction == party.transaction);
        let most = if own.is_empty() { OTHER_WAITS_MAX } else { 0 };
        let waits: Vec<Listed> = own.into_iter().chain(others.into_iter().take(most)).collect();
        if waits.is_empty() {
            self.note(Found::NoWait);
        }
        for wait in waits {
            let hop = Hop { lock: lock.to_vec(), holder: party.clone(), wait };
            if hop.wait.name == lock && hop.is_one() {
                self.note(Found::Upgrade(hop));
                continue;
            }
            self.note(Found::Wait(hop.clone()));
            self.path.push(hop);
            self.follow_wait().await?;
            self.path.pop();
        }
        Ok(())
    }

    /// Goes on with the lock for which the last one on the path waits.
    async fn follow_wait(&mut self) -> Result<(), Error> {
        let next = self.path.last().expect("somebody waits").wait.name.clone();
        let found = if let Some(begins) = self.path.iter().position(|hop| hop.lock == next) {
            let circle = Circle { hops: self.path[begins..].to_vec() };
            match stands(&self.looks, &circle).await? {
                true => Found::Circle(circle),
                false => Found::CircleGone,
            }
        } else if self.looked_at.contains(&next) {
            Found::Earlier(next)
        } else if self.looked_at.len() >= LOCKS_MAX {
            Found::TooFar(next)
        } else {
            return self.follow(next).await;
        };
        self.note(found);
        Ok(())
    }
}

/// Whether each grant and each wait of a circle is still there.
async fn stands(looks: &Locks, circle: &Circle) -> Result<bool, Error> {
    for Hop { lock, holder, wait } in &circle.hops {
        let held = looks.show(lock).await?.held;
        let waits = waits_of(looks, holder.owner).await?;
        let waits =
            waits.iter().any(|now| now.party.number == wait.party.number && now.name == wait.name);
        if !waits || !held.iter().any(|now| now.number == holder.number) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// All that an owner waits for: each lock once for each of its transactions.
async fn waits_of(looks: &Locks, owner: u64) -> Result<Vec<Listed>, Error> {
    let mut told = BTreeSet::new();
    let mut waits = looks.list().waits().owner(owner).first(usize::MAX).await?;
    waits.retain(|wait| told.insert((wait.name.clone(), wait.party.transaction)));
    Ok(waits)
}

/// The last deadlock in which somebody waited for a lock.
async fn last_broken(looks: &Locks, lock: &[u8]) -> Result<Option<Deadlock>, Error> {
    let has_it = |it: &Deadlock| match &it.circle {
        Detail::Circle { members, .. } => members.iter().any(|member| *member.lock == *lock),
        _ => false,
    };
    let mut broken = Vec::new();
    for shard in looks.deadlocks() {
        broken.extend(shard.await?.into_iter().filter(has_it));
    }
    Ok(broken.into_iter().min_by_key(|it| it.ended))
}
