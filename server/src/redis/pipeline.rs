//! Consecutive scripts of a pipeline. Some libraries send all calls of a process over one connection, so these must share commits.
//!
//! The scripts of one hash tag form a job, and so keep their order. The jobs of different tags have no key in common, and run at once.

use super::login::Permit;
use super::scripts;
use super::store::Store;
use super::transactions::{self, Job};
use resp::{Part, Reply, errors};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The number of scripts that run together.
pub const SCRIPTS_MAX: usize = 64;
/// The size of a job's replies for each of its scripts, in bytes. Larger replies are produced one by one, as the client reads them.
const REPLY_BYTES: usize = 64 << 10;

/// Whether a command is a script whose keys have one hash tag.
pub fn may_join(parts: &[Part]) -> bool {
    let [script @ Part::Script(_)] = parts else { return false };
    let keys = script.keys();
    !keys.is_empty() && keys.iter().all(|key| wire::name::tag(key) == script.tag())
}

/// Runs scripts, and returns their replies. Those with `None` have had no effect, and must run one by one.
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
        let job = Job { parts, scripts, reply_bytes_max, watched: Vec::new(), permit };
        (places, transactions::submit(store, job))
    };
    for (places, submitted) in by_tag.into_values().map(submit).collect::<Vec<_>>() {
        let done = match transactions::result(submitted).await {
            Ok(done) => done.expect("no key is watched"),
            Err(error) if is_over_limit(&error) => continue,
            Err(error) => vec![error; places.len()],
        };
        places.into_iter().zip(done).for_each(|(at, reply)| replies[at] = Some(reply));
    }
    replies
}

/// Whether a job has had no effect, and some of its scripts may succeed alone.
fn is_over_limit(error: &Reply) -> bool {
    [errors::REPLY_TOO_LARGE, errors::TRANSACTION_TOO_SLOW, errors::GROUP_TOO_LARGE, errors::OOM]
        .contains(error)
}
