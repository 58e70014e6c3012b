//! Runs consecutive scripts from one pipelined Redis connection together, so that they share
//! commits. Otherwise each script would wait for the previous script's commit. That matters because
//! some client libraries send all calls of a process over one connection.
//!
//! Scripts with the same hash tag run in order, as one transaction (a `Job`). Jobs with different
//! tags have no key in common, so they run concurrently. If all scripts of a tag have a
//! [`Shortcut`], they are sent as one list of operations instead.

use super::batch::{Size, Ticket};
use super::failure;
use super::job::Job;
use super::login::Permit;
use super::scripts;
use super::store::{Store, is_moved};
use super::transactions;
use client::gateway::{Delegate, Results};
use lua::Script;
use resp::shortcut::Plan;
use resp::{Key, Part, Reply, Shortcut, errors};
use std::collections::BTreeMap;
use std::rc::Rc;
use wire::auth::Verb;
use wire::cache::redis::KeyLayout;

/// The maximum number of pipelined scripts that run together.
pub const SCRIPTS_MAX: usize = 64;
/// The average reply size allowed for scripts that run together as one `Job`, in bytes. If the
/// replies of `n` scripts total more than `n * REPLY_BYTES`, the job is aborted without effect. Its
/// scripts are then rerun one at a time, so that a client that reads slowly can hold back further
/// replies.
const REPLY_BYTES: usize = 64 << 10;

/// True if a command may share a job with other pipelined commands: it must be a script whose keys
/// all have the same hash tag.
pub fn may_join(parts: &[Part]) -> bool {
    let [script @ Part::Script(_)] = parts else { return false };
    !script.keys().is_empty() && script.has_one_tag()
}

/// Runs scripts, and returns their replies. A script whose reply is `None` had no effect, and must
/// be run again by itself.
pub async fn run(store: &Rc<Store>, permit: &Permit, parts: &[Part]) -> Vec<Option<Reply>> {
    let (mut replies, mut by_tag) = (vec![None; parts.len()], BTreeMap::new());
    for (at, part) in parts.iter().enumerate() {
        let Part::Script(eval) = part else { unreachable!("only scripts have joined") };
        match scripts::of_call(store, eval).await {
            Ok(script) => by_tag.entry(part.tag()).or_insert_with(Vec::new).push((at, script)),
            Err(error) => replies[at] = Some(error),
        }
    }
    let delegate = match store.delegate().await {
        Ok(delegate) => delegate,
        Err(error) => return replies.into_iter().map(|it| it.or(Some(error.clone()))).collect(),
    };
    let (mut lists, mut jobs) = (Vec::new(), Vec::new());
    for group in by_tag.values() {
        let plans = group.iter().map(|(at, script)| {
            plan(permit, &parts[*at], script.as_ref()?).filter(|_| store.view.is_current)
        });
        if let Some(calls) = plans.collect::<Option<Vec<_>>>() {
            lists.push((group, send(store, delegate, &calls), calls));
        } else if group.len() > 1 || by_tag.len() > 1 {
            let (parts, scripts) =
                group.iter().map(|(at, script)| (parts[*at].clone(), script.clone())).unzip();
            let (reply_bytes_max, permit) = (group.len() * REPLY_BYTES, permit.clone());
            jobs.push((
                group,
                transactions::submit(
                    store,
                    Job {
                        parts,
                        scripts,
                        reply_bytes_max,
                        watched: Vec::new(),
                        permit,
                        is_dry: false,
                    },
                ),
            ));
        }
    }
    for (group, ticket, calls) in lists {
        let result = ticket.result().await;
        let mut offset = ticket.offset;
        for ((at, _), call) in group.iter().zip(calls) {
            replies[*at] = match result {
                Ok(results) => Some(reply_to(&call, results, offset)),
                Err(error) => (!is_moved(error)).then(|| failure::of(error.clone())),
            };
            offset += call.1.operations();
        }
    }
    for (group, submitted) in jobs {
        let done = match submitted.first_result().await {
            Ok(done) => done.expect("no key is watched"),
            Err(error)
                if is_over_limit(&error)
                    || (error == errors::CONTENDED && store.layout() == KeyLayout::Single) =>
            {
                continue;
            }
            Err(error) => vec![error; group.len()],
        };
        group.iter().zip(done).for_each(|((at, _), reply)| replies[*at] = Some(reply));
    }
    replies
}

/// A call of a shortcut.
type Call<'a> = (&'a Key, &'a Shortcut, Plan<'a>);

/// Returns a script's call as operations, if it has that form and the caller may write its key.
fn plan<'a>(permit: &Permit, part: &'a Part, script: &'a Script) -> Option<Call<'a>> {
    let (Part::Script(eval), [key]) = (part, part.keys()) else { return None };
    let may_write =
        permit.caller.identity().is_none_or(|it| it.rights.allows(Verb::CacheWrite, key));
    let shortcut =
        script.shortcut().filter(|_| may_write && !eval.is_read_only && !key.is_abbreviated())?;
    Some((key, shortcut, shortcut.plan(&eval.args)?))
}

fn send(store: &Store, delegate: &Delegate, calls: &[Call<'_>]) -> Ticket<Results> {
    let sizes = calls.iter().map(|(key, shortcut, plan)| Size {
        items: shortcut.operations(),
        bytes: plan.bytes(key.len()),
    });
    store.apply_encoded(
        delegate,
        calls[0].0,
        sizes.fold(Size::default(), |sum, it| sum + it),
        |out, mut before| {
            for (key, shortcut, plan) in calls {
                plan.write(key, before, &mut out.items, &mut out.conditions);
                before += shortcut.operations();
            }
        },
    )
}

/// Builds the reply to a call, whose operations begin at `offset` in its list.
fn reply_to((_, shortcut, plan): &Call<'_>, results: &Results, offset: usize) -> Reply {
    let mut outcomes = results.outcomes[offset..].iter().copied();
    let next = || outcomes.next().expect("each operation has a result");
    errors::explained(shortcut.reply(plan.limit, next), results.explanation.as_bytes())
}

/// True if the error means that a job exceeded a limit and had no effect, so its scripts may
/// succeed individually.
fn is_over_limit(error: &Reply) -> bool {
    let limits = [
        errors::REPLY_TOO_LARGE,
        errors::TRANSACTION_TOO_SLOW,
        errors::GROUP_TOO_LARGE,
        errors::STAGED_TOO_LARGE,
        errors::ENTRY_TOO_LARGE,
    ];
    limits.contains(error) || errors::is_oom(error)
}
