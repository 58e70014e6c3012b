//! `tercet lock why`: follows the chain of a lock's holders and the locks that they wait for,
//! across shards.

use super::history;
use super::inspect::{count, holder, shown};
use crate::Done;
use crate::args::Common;
use crate::output::colour::RED;
use crate::output::{Output, exit, name};
use client::locks::{Cycle, Deadlock, Explanation, Finding, Hop, LockInfo, Party, Step};
use client::text::{format_duration, lock_state, party_id};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use wire::text::Readable;

pub fn why(common: &Common, lock: &OsStr, output: &Output) -> Done {
    let client = common.connect()?;
    let why = client.locks().explain(lock.as_bytes()).wait()?;
    client.close();

    let line = |step: &Step| "  ".repeat(step.depth) + &describe(&step.found, output);
    let mut text: Vec<String> = why.steps.iter().map(line).collect();
    match &why.broken {
        Ok(None) => {}
        Ok(Some(Deadlock { ended, circle: cycle })) => {
            text.push(format!("a deadlock was broken {} ago: {cycle}", format_duration(*ended)));
        }
        Err(error) => text.push(format!("the deadlock history is unavailable: {error}")),
    }

    output.result(&document(&why), &text.join("\n"))?;
    Ok(ExitCode::from(if why.is_free() { exit::NOT_THERE } else { 0 }))
}

/// Formats one step of the explanation, as a line that continues the sentence of the lines above.
fn describe(found: &Finding, output: &Output) -> String {
    let since = |hop: &Hop| {
        hop.wait.party.since.map_or(String::new(), |it| format!(", for {}", format_duration(it)))
    };

    match found {
        Finding::Lock(lock, seen) if seen.is_free() => format!("{} is free", lock.readable()),
        Finding::Lock(lock, seen) => {
            format!("{} is {}, with {}", lock.readable(), lock_state(seen), waiters(seen))
        }
        Finding::Holder(party) => format!("by {}", holder(party, output)),
        Finding::OtherHolders(others) => format!("and by {others} other holder(s)"),
        Finding::NoWait => String::from(
            "  which is not waiting: it holds the lock until it releases it or its session ends",
        ),
        Finding::Upgrade(hop) => format!("  which waits to upgrade to exclusive{}", since(hop)),
        Finding::Wait(hop) => {
            let who = if hop.is_nested() {
                format!("whose nested run {}", party_id(&hop.wait.party))
            } else if hop.is_same_transaction() {
                String::from("which")
            } else {
                // The waiter is another transaction of the holder's client.
                String::from("whose client")
            };
            format!("  {who} waits for {}{}", hop.wait.name.readable(), since(hop))
        }
        Finding::Earlier(lock) => format!("{} is explained above", lock.readable()),
        Finding::TooFar(lock) => {
            format!("{} was not inspected: the chain is too long", lock.readable())
        }
        Finding::Circle(cycle) => {
            let members: Vec<String> = cycle.hops.iter().map(|hop| party_id(&hop.holder)).collect();
            let what = if cycle.is_certain() { "a" } else { "the probable cause is a" };
            let text =
                format!("{what} deadlock cycle: {}: {}", members.join(", "), cycle.description());
            output.paint(&text, RED)
        }
        Finding::CircleGone => {
            String::from("which was part of a deadlock cycle that has since ended")
        }
    }
}

/// Summarizes a lock's wait queue.
fn waiters(seen: &LockInfo) -> String {
    match seen.line.first() {
        None => String::from("no waiters"),
        Some(Party { since: None, .. }) => count(seen.waiters),
        Some(Party { since: Some(since), .. }) => {
            format!("{}, the first waiting for {}", count(seen.waiters), format_duration(*since))
        }
    }
}

fn document(why: &Explanation) -> Value {
    let hop = |hop: &Hop| {
        json!({
            "holds": name(&hop.lock),
            "owner": format!("{:016x}", hop.holder.owner),
            "transaction": hop.holder.transaction.to_string(),
            "fence": hop.holder.number,
            "waits_for": name(&hop.wait.name),
            "same_transaction": hop.is_same_transaction(),
            "nested": hop.is_nested(),
        })
    };
    let cycle = |cycle: &Cycle| cycle.hops.iter().map(hop).collect::<Vec<_>>();
    json!({
        "locks": why.locks().map(|(lock, seen)| shown(lock, seen)).collect::<Vec<_>>(),
        "waits": why.hops().map(hop).collect::<Vec<_>>(),
        "circles": why.cycles().map(cycle).collect::<Vec<_>>(),
        "broken": why.broken.iter().flatten().next().map(history::document_of_broken),
    })
}
