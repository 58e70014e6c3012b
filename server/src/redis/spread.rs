//! Runs commands that read and write keys of several hash tags, as separate transactions.
//!
//! If there are several transactions, each has a dry run first. So one that exceeds a limit is
//! divided, or fails the whole command, before any other has written.

use super::failure;
use super::job::Job;
use super::login::Permit;
use super::multi::{READ_BYTES_MAX, job};
use super::store::Store;
use super::transactions;
use resp::{Part, Reply, errors};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wire::layout::Layout;

/// The number of hash tags per transaction, when a large `MULTI` is split into several
/// transactions.
const TAGS_PER_JOB: usize = 32;
/// The maximum number of one command's transactions that run concurrently.
const JOBS_AT_ONCE: usize = 16;

/// The indexes of the parts that run as one transaction, in order.
type Group = Vec<usize>;

/// The progress of [`run`].
struct Run<'a> {
    store: &'a Rc<Store>,
    permit: &'a Permit,
    parts: &'a [Part],
    /// Each part's latest reply, which may be from a dry run.
    replies: Vec<Option<Reply>>,
    /// The size by which `replies` may still grow.
    bytes_left: usize,
}

/// Runs `parts`, and returns their replies. Parts with the same hash tag run atomically.
pub async fn run(store: &Rc<Store>, permit: &Permit, parts: &[Part]) -> Result<Vec<Reply>, Reply> {
    let mut due = group_by_shard(parts, store.delegate().await?.layout())?;
    let replies = vec![None; parts.len()];
    let mut run = Run { store, permit, parts, replies, bytes_left: READ_BYTES_MAX };
    let (mut is_dry, mut writers) = (due.len() > 1, Vec::new());
    while !due.is_empty() {
        let groups = due.split_off(due.len().saturating_sub(JOBS_AT_ONCE));
        for (outcome, group) in run.concurrently(&groups, is_dry).await?.into_iter().zip(groups) {
            if outcome == errors::GROUP_TOO_LARGE {
                due.extend(halve(parts, &group).ok_or(outcome)?);
            } else if outcome.is_error() {
                return Err(outcome);
            } else if is_dry && group.iter().any(|at| parts[*at].writes()) {
                writers.push(group);
            }
        }
        is_dry = true;
    }
    let mut outcomes = Vec::new();
    for groups in writers.chunks(JOBS_AT_ONCE) {
        outcomes.extend(run.concurrently(groups, false).await.unwrap_or_else(|error| vec![error]));
        failure::of_transactions(&outcomes).map_or(Ok(()), Err)?;
    }
    Ok(run.replies.into_iter().map(|reply| reply.expect("every group has run")).collect())
}

impl Run<'_> {
    /// Runs a transaction for each group, and stores its replies. Returns `OK` or an error for
    /// each, or fails without starting any.
    async fn concurrently(&mut self, groups: &[Group], is_dry: bool) -> Result<Vec<Reply>, Reply> {
        let (spare, mut jobs, mut outcomes) =
            (self.bytes_left / groups.len(), Vec::new(), Vec::new());
        for group in groups {
            let earlier = group.iter().filter_map(|at| self.replies[*at].take());
            let freed: usize = earlier.map(|reply| reply.size()).sum();
            self.bytes_left += freed;
            let parts = group.iter().map(|at| self.parts[*at].clone()).collect();
            let job = job(self.store, self.permit, parts, Vec::new()).await?;
            jobs.push(Job { reply_bytes_max: freed + spare, is_dry, ..job });
        }
        let started =
            Vec::from_iter(jobs.into_iter().map(|it| transactions::submit(self.store, it)));
        for (group, submitted) in groups.iter().zip(started) {
            let result = submitted.result().await;
            outcomes.push(result.as_ref().map_or_else(Reply::clone, |_| Reply::OK));
            for (at, reply) in group.iter().zip(result.into_iter().flatten().flatten()) {
                self.bytes_left -= reply.size();
                self.replies[*at] = Some(reply);
            }
        }
        Ok(outcomes)
    }
}

/// Makes one group for each shard. If each part uses only one hash tag, a group has at most
/// [`TAGS_PER_JOB`] tags.
fn group_by_shard(parts: &[Part], layout: Layout) -> Result<Vec<Group>, Reply> {
    let may_divide = parts.len() > TAGS_PER_JOB && parts.iter().all(Part::has_one_tag);
    let (mut groups, mut chunks) = (BTreeMap::<_, Group>::new(), BTreeMap::new());
    for (at, part) in parts.iter().enumerate() {
        let mut shards = part.keys().iter().map(|key| layout.shard(key));
        let shard = part.name().map(|it| layout.shard(it));
        if shards.any(|other| Some(other) != shard) {
            return Err(errors::CROSSSLOT);
        }
        let next = chunks.len() / TAGS_PER_JOB;
        let chunk = may_divide.then(|| *chunks.entry(part.tag()).or_insert(next));
        groups.entry((shard, chunk)).or_default().push(at);
    }
    Ok(groups.into_values().collect())
}

/// Divides a group's hash tags between two groups. Returns `None` if it has only one, or a part
/// that uses several.
fn halve(parts: &[Part], group: &[usize]) -> Option<[Group; 2]> {
    let tags = group.iter().map(|at| parts[*at].has_one_tag().then(|| parts[*at].tag()));
    let tags = tags.collect::<Option<BTreeSet<_>>>().filter(|tags| tags.len() > 1)?;
    let middle = *tags.iter().nth(tags.len() / 2)?;
    let (low, high) = group.iter().partition(|at| parts[**at].tag() < middle);
    Some([low, high])
}
