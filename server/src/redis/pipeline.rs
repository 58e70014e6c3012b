//! Runs consecutive scripts from one pipelined Redis connection together, so that they share commits. Otherwise each
//! script would wait for the previous script's commit. That matters because some client libraries send all calls of a
//! process over one connection.
//!
//! Scripts with the same hash tag run in order, as one transaction (a `Job`). Jobs with different tags have no key in
//! common, so they run concurrently.

use super::job::Job;
use super::login::Permit;
use super::scripts;
use super::store::Store;
use super::transactions;
use resp::{Part, Reply, errors};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum number of pipelined scripts that run together.
pub const SCRIPTS_MAX: usize = 64;
/// The average reply size allowed for scripts that run together as one `Job`, in bytes. If the replies of `n` scripts
/// total more than `n * REPLY_BYTES`, the job is aborted without effect. Its scripts are then rerun one at a time, so
/// that a client that reads slowly can hold back further replies.
const REPLY_BYTES: usize = 64 << 10;

/// True if a command may share a job with other pipelined commands: it must be a script whose keys all have the same
/// hash tag.
pub fn may_join(parts: &[Part]) -> bool {
    let [script @ Part::Script(_)] = parts else { return false };
    !script.keys().is_empty() && script.has_one_tag()
}

/// Runs scripts, and returns their replies. A script whose reply is `None` had no effect, and must be run again by
/// itself.
pub async fn run(store: &Rc<Store>, permit: &Permit, parts: &[Part]) -> Vec<Option<Reply>> {
    let (mut replies, mut by_tag) = (vec![None; parts.len()], BTreeMap::new());
    for (at, part) in parts.iter().enumerate() {
        let Part::Script(eval) = part else { unreachable!("only scripts have joined") };
        match scripts::of_call(store, eval).await {
            Ok(script) => by_tag.entry(part.tag()).or_insert_with(Vec::new).push((at, script)),
            Err(error) => replies[at] = Some(error),
        }
    }
    let submit = |group: Vec<_>| {
        let (places, scripts): (Vec<usize>, _) = group.into_iter().unzip();
        let parts = places.iter().map(|at| parts[*at].clone()).collect();
        let (reply_bytes_max, permit) = (places.len() * REPLY_BYTES, permit.clone());
        let job =
            Job { parts, scripts, reply_bytes_max, watched: Vec::new(), permit, is_dry: false };
        (places, transactions::submit(store, job))
    };
    for (places, submitted) in by_tag.into_values().map(submit).collect::<Vec<_>>() {
        let done = match submitted.result().await {
            Ok(done) => done.expect("no key is watched"),
            Err(error) if is_over_limit(&error) => continue,
            Err(error) => vec![error; places.len()],
        };
        places.into_iter().zip(done).for_each(|(at, reply)| replies[at] = Some(reply));
    }
    replies
}

/// True if the error means that a job exceeded a limit and had no effect, so its scripts may succeed individually.
fn is_over_limit(error: &Reply) -> bool {
    [
        errors::REPLY_TOO_LARGE,
        errors::TRANSACTION_TOO_SLOW,
        errors::GROUP_TOO_LARGE,
        errors::ENTRY_TOO_LARGE,
        errors::OOM,
    ]
    .contains(error)
}
