//! `tercet lock why`: follows the chain of a lock's holders and the locks that they wait for, across shards.

use super::history;
use super::inspect::{RED, count, holder, shown};
use crate::Done;
use crate::args::Common;
use crate::output::{Output, exit, name};
use client::locks::{Circle, Deadlock, Found, Hop, Party, Seen, Step, Why};
use client::words::{span, state, who};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use wire::text::Readable;

pub fn why(common: &Common, lock: &OsStr, output: &Output) -> Done {
    let client = common.connect()?;
    let why = client.locks().why(lock.as_bytes()).wait()?;
    client.close();
    let line = |step: &Step| "  ".repeat(step.depth) + &told(&step.found, output);
    let mut text: Vec<String> = why.steps.iter().map(line).collect();
    match &why.broken {
        Ok(None) => {}
        Ok(Some(Deadlock { ended, circle })) => {
            text.push(format!("a deadlock was broken {} ago: {circle}", span(*ended)));
        }
        Err(error) => text.push(format!("the deadlock history is unavailable: {error}")),
    }
    output.result(&document(&why), &text.join("\n"))?;
    Ok(ExitCode::from(if why.is_free() { exit::NOT_THERE } else { 0 }))
}

fn told(found: &Found, output: &Output) -> String {
    let since =
        |hop: &Hop| hop.wait.party.since.map_or(String::new(), |it| format!(", for {}", span(it)));
    match found {
        Found::Lock(lock, seen) if seen.is_free() => format!("{} is free", lock.readable()),
        Found::Lock(lock, seen) => {
            format!("{} is {}, with {}", lock.readable(), state(seen), waiters(seen))
        }
        Found::Holder(party) => format!("by {}", holder(party, output)),
        Found::OtherHolders(others) => format!("and by {others} other holder(s)"),
        Found::NoWait => String::from(
            "  which is not waiting: it holds the lock until it releases it or its session ends",
        ),
        Found::Upgrade(hop) => format!("  which waits to upgrade to exclusive{}", since(hop)),
        Found::Wait(hop) => {
            let who = if hop.is_one() { "which" } else { "whose client" };
            format!("  {who} waits for {}{}", hop.wait.name.readable(), since(hop))
        }
        Found::Earlier(lock) => format!("{} is explained above", lock.readable()),
        Found::TooFar(lock) => {
            format!("{} was not inspected: the chain is too long", lock.readable())
        }
        Found::Circle(circle) => {
            let members: Vec<String> = circle.hops.iter().map(|hop| who(&hop.holder)).collect();
            output.paint(
                &format!("a deadlock cycle: {}: {}", members.join(", "), circle.meaning()),
                RED,
            )
        }
        Found::CircleGone => {
            String::from("which was part of a deadlock cycle that has since ended")
        }
    }
}

/// Summarizes a lock's wait queue.
fn waiters(seen: &Seen) -> String {
    match seen.line.first() {
        None => String::from("no waiters"),
        Some(Party { since: None, .. }) => count(seen.waiters),
        Some(Party { since: Some(since), .. }) => {
            format!("{}, the first waiting for {}", count(seen.waiters), span(*since))
        }
    }
}

fn document(why: &Why) -> Value {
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
    let circle = |circle: &Circle| circle.hops.iter().map(hop).collect::<Vec<_>>();
    json!({
        "locks": why.locks().map(|(lock, seen)| shown(lock, seen)).collect::<Vec<_>>(),
        "waits": why.hops().map(hop).collect::<Vec<_>>(),
        "circles": why.circles().map(circle).collect::<Vec<_>>(),
        "broken": why.broken.iter().flatten().next().map(history::document_of_broken),
    })
}
