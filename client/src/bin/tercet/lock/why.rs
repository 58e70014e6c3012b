//! `tercet lock why`: who holds a lock, and what its holder waits for, over all locks and shards.
//!
//! Each lock is looked at by itself, and what is between two looks may change. So a circle is looked at once more: if each of
//! its grants and waits is still there, all of them stood together at one moment.

use super::past;
use super::see::{RED, count, holder, shown, span, state, who};
use crate::Done;
use crate::args::Common;
use crate::output::{Failure, Output, exit, name};
use client::locks::{Deadlock, Listed, Party, Seen};
use client::{Client, Error};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use wire::Detail;

/// The way is followed over so many locks.
const LOCKS_MAX: usize = 32;
/// Of those who share a lock so many are followed.
const HOLDERS_MAX: usize = 8;
/// A holder's transaction may wait for nothing while others of its client do: so many of these are followed.
const OTHER_WAITS_MAX: usize = 4;

pub fn why(common: &Common, lock: &OsStr, output: &Output) -> Done {
    let client = common.connect()?;
    let mut way = Way::new(&client, output);
    way.follow(lock.as_bytes())?;
    let free = way.locks.first().is_none_or(|(_, seen)| seen.is_free());
    let broken = last_broken(&client, lock.as_bytes()).unwrap_or_else(|error| {
        way.say(&format!("which deadlocks were broken is not known: {error}"));
        None
    });
    if let Some(Deadlock { ended, circle }) = &broken {
        way.say(&format!("a deadlock was broken {} ago: {circle}", span(*ended)));
    }
    let mut document = way.document();
    document["broken"] = broken.as_ref().map(past::document_of_broken).into();
    output.result(&document, &way.text.join("\n"))?;
    client.close();
    Ok(ExitCode::from(if free { exit::NOT_THERE } else { 0 }))
}

/// The last deadlock in which somebody waited for a lock, as far as the nodes remember.
fn last_broken(client: &Client, lock: &[u8]) -> Result<Option<Deadlock>, Error> {
    let has_it = |it: &Deadlock| match &it.circle {
        Detail::Circle { members, .. } => members.iter().any(|member| *member.lock == *lock),
        _ => false,
    };
    Ok(past::broken(client)?.into_iter().find(has_it))
}

/// Somebody who holds a lock and waits for another one.
#[derive(Clone)]
struct Hop {
    lock: Vec<u8>,
    holder: Party,
    wait: Listed,
}

impl Hop {
    /// Whether one transaction does both. If not, the same client does, and perhaps the same thread.
    fn is_one(&self) -> bool {
        self.holder.transaction == self.wait.party.transaction
    }

    /// Whether any of those who have permits may end the wait, and not each of them must.
    fn is_for_any(&self) -> bool {
        self.wait.party.weight > 0
    }
}

/// What is found on the way.
struct Way<'a> {
    client: &'a Client,
    output: &'a Output,
    text: Vec<String>,
    /// The locks, in the order in which they were found.
    locks: Vec<(Vec<u8>, Seen)>,
    /// From the first lock to where it is.
    path: Vec<Hop>,
    hops: Vec<Hop>,
    circles: Vec<Vec<Hop>>,
    /// What each owner waits for.
    waits: BTreeMap<u64, Vec<Listed>>,
}

impl<'a> Way<'a> {
    fn new(client: &'a Client, output: &'a Output) -> Way<'a> {
        let (text, locks, path, hops) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let (circles, waits) = (Vec::new(), BTreeMap::new());
        Way { client, output, text, locks, path, hops, circles, waits }
    }

    fn say(&mut self, what: &str) {
        let indent = "  ".repeat(self.path.len());
        self.text.push(format!("{indent}{what}"));
    }

    /// Tells who holds a lock, and goes on with what they wait for.
    fn follow(&mut self, lock: &[u8]) -> Result<(), Failure> {
        let seen = self.client.locks().show(lock).wait()?;
        self.locks.push((lock.to_vec(), seen.clone()));
        let shown = lock.escape_ascii().to_string();
        if seen.is_free() {
            self.say(&format!("{shown} is free"));
            return Ok(());
        }
        let line = match seen.line.first() {
            None => String::from("nobody waits for it"),
            Some(Party { since: None, .. }) => format!("{} for it", count(seen.waiters)),
            Some(Party { since: Some(since), .. }) => {
                format!("{} for it, the next one for {}", count(seen.waiters), span(*since))
            }
        };
        self.say(&format!("{shown} is {}, and {line}", state(&seen)));
        for party in seen.held.iter().take(HOLDERS_MAX) {
            self.say(&format!("by {}", holder(party, self.output)));
            self.follow_holder(lock, party)?;
        }
        let others = (seen.holders as usize).saturating_sub(HOLDERS_MAX);
        if others > 0 {
            self.say(&format!("and by {others} others"));
        }
        Ok(())
    }

    /// Tells what somebody waits for who holds a lock.
    fn follow_holder(&mut self, lock: &[u8], party: &Party) -> Result<(), Failure> {
        let all = self.waits_of(party.owner)?;
        let own = |wait: &Listed| wait.party.transaction == party.transaction;
        let (own, others): (Vec<Listed>, Vec<Listed>) = all.into_iter().partition(own);
        let most = if own.is_empty() { OTHER_WAITS_MAX } else { 0 };
        let waits: Vec<Listed> = own.into_iter().chain(others.into_iter().take(most)).collect();
        if waits.is_empty() {
            self.say("  which waits for no lock: it is free once that one gives it back, or its session ends");
        }
        for wait in waits {
            let hop = Hop { lock: lock.to_vec(), holder: party.clone(), wait };
            let name = hop.wait.name.escape_ascii().to_string();
            let who = if hop.is_one() { "which" } else { "whose client" };
            let since =
                hop.wait.party.since.map_or(String::new(), |it| format!(", for {}", span(it)));
            if hop.wait.name == lock && hop.is_one() {
                self.say(&format!("  which waits to have it alone{since}"));
                continue;
            }
            self.say(&format!("  {who} waits for {name}{since}"));
            self.hops.push(hop.clone());
            self.path.push(hop);
            let followed = self.follow_wait();
            self.path.pop();
            followed?;
        }
        Ok(())
    }

    /// Goes on with the lock for which the last one on the path waits.
    fn follow_wait(&mut self) -> Result<(), Failure> {
        let next = self.path.last().expect("somebody waits").wait.name.clone();
        if let Some(begins) = self.path.iter().position(|hop| hop.lock == next) {
            let circle = self.path[begins..].to_vec();
            return self.tell_circle(circle);
        }
        let shown = next.escape_ascii();
        if self.locks.iter().any(|(lock, _)| *lock == next) {
            self.say(&format!("{shown} is told of above"));
            return Ok(());
        }
        if self.locks.len() >= LOCKS_MAX {
            self.say(&format!("{shown} is not looked at: the way is too long"));
            return Ok(());
        }
        self.follow(&next)
    }

    /// The way came back.
    fn tell_circle(&mut self, circle: Vec<Hop>) -> Result<(), Failure> {
        if !self.stands(&circle)? {
            self.say("which closed a circle that is gone by now");
            return Ok(());
        }
        let members: Vec<String> = circle.iter().map(|hop| who(&hop.holder)).collect();
        let members = members.join(", ");
        let what = match (circle.len(), circle.iter().all(Hop::is_one)) {
            _ if circle.iter().any(Hop::is_for_any) => {
                "they wait for each other, unless somebody else gives permits back"
            }
            (1, _) => "its own client waits for it, unless another thread of it goes on",
            (_, true) => "they wait for each other, until one is refused or its wait is over",
            (_, false) => "their clients wait for each other, unless other threads of them go on",
        };
        let told = self.output.paint(&format!("a circle: {members}: {what}"), RED);
        self.say(&told);
        self.circles.push(circle);
        Ok(())
    }

    /// Whether each grant and each wait of a circle is still there.
    fn stands(&self, circle: &[Hop]) -> Result<bool, Error> {
        for Hop { lock, holder, wait } in circle {
            let held = self.client.locks().show(lock).wait()?.held;
            let waits = waits_of(self.client, holder.owner)?;
            let waits = waits
                .iter()
                .any(|now| now.party.number == wait.party.number && now.name == wait.name);
            if !waits || !held.iter().any(|now| now.number == holder.number) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn waits_of(&mut self, owner: u64) -> Result<Vec<Listed>, Error> {
        if let Some(known) = self.waits.get(&owner) {
            return Ok(known.clone());
        }
        let waits = waits_of(self.client, owner)?;
        self.waits.insert(owner, waits.clone());
        Ok(waits)
    }

    fn document(&self) -> Value {
        let hop = |hop: &Hop| {
            json!({
                "holds": name(&hop.lock),
                "owner": format!("{:016x}", hop.holder.owner),
                "transaction": hop.holder.transaction.to_string(),
                "fence": hop.holder.number,
                "waits_for": name(&hop.wait.name),
                "same_transaction": hop.is_one(),
            })
        };
        let circle = |circle: &Vec<Hop>| circle.iter().map(hop).collect::<Vec<_>>();
        json!({
            "locks": self.locks.iter().map(|(lock, seen)| shown(lock, seen)).collect::<Vec<_>>(),
            "waits": self.hops.iter().map(hop).collect::<Vec<_>>(),
            "circles": self.circles.iter().map(circle).collect::<Vec<_>>(),
        })
    }
}

/// All that an owner waits for: each lock once for each of its transactions.
fn waits_of(client: &Client, owner: u64) -> Result<Vec<Listed>, Error> {
    let mut told = BTreeSet::new();
    let mut waits = Vec::new();
    for wait in client.locks().list().waits().owner(owner).each() {
        let wait = wait?;
        if told.insert((wait.name.clone(), wait.party.transaction)) {
            waits.push(wait);
        }
    }
    Ok(waits)
}
