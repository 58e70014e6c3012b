//! Runs groups of steps with the requests of feature levels 18 and 22. That is needed for a group
//! that its shard has declined or that exceeds one request, and for all groups below level 24.
//!
//! Plain writes are translated into a list of operations. Any other group runs here, on fetched
//! entries, as a leader's [scripts](crate::script) do. Its effects are committed as one list, with
//! a check of each key. If they exceed that, or keep meeting conflicts, the group runs again under
//! a [hold], which keeps other clients away while its writes are staged.
//!
//! Collections cannot be fetched. A group that turns out to use one goes back to its [shard].
//!
//! # Invariants
//!
//! - Only a failure of the commit leaves the outcome unknown, and only that is a `TIMEOUT`.

mod hold;
mod lists;
mod shard;

use crate::plan::decoded;
use crate::shards::fetch_each;
use crate::{Fault, GROUP_BYTES_MAX, Reply, Shards, errors};
use keyspace::MILLISECOND;
use keyspace::job::{self, Effects, Job, Request};
use std::cell::Cell;
use std::collections::BTreeMap;
use wire::auth::{PrincipalId, Rights};
use wire::cache::ops::NO_EXPIRY;
use wire::cache::redis::Epoch;
use wire::cache::steps::results::{Row, Status};
use wire::cache::steps::{Action, NEVER, Step};
use wire::cache::{ChangeKind, read_changes};
use wire::layout::Layout;
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX};
use wire::message::{CacheRequest, CacheWatch};
use wire::{Code, name};

/// The time on a job's clock. Only the distance of a deadline from it matters.
const NOW: u64 = MILLISECOND;
/// The number of conflicts after which groups take a hold, and after which they fail without one.
const CONFLICTS_BEFORE_HOLD: u32 = 8;
const CONFLICTS_MAX: u32 = 200;

/// The requests that a cluster's feature level has.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum Support {
    /// Lists of operations, and reads with TTLs.
    #[default]
    Lists,
    /// Also epochs and holds.
    Holds,
    /// Also steps, and staged writes that keep a TTL.
    Steps,
}

impl Support {
    /// The support of a feature level with or without layouts and steps.
    pub fn of(has_layouts: bool, has_steps: bool) -> Support {
        match (has_layouts, has_steps) {
            (_, true) => Support::Steps,
            (true, false) => Support::Holds,
            (false, false) => Support::Lists,
        }
    }
}

/// The thread that runs a job.
pub trait JobRunner {
    /// Runs a job with one request, for [`Purpose::Staging`](crate::script::Purpose::Staging).
    /// `fetch` loads a key that the job lacks.
    fn run(
        &self,
        job: Job,
        fetch: impl AsyncFnMut(&[u8]) -> Result<job::Copy, Reply>,
    ) -> impl Future<Output = Result<Effects, Reply>>;
}

/// A caller's means to run groups.
pub struct Staging<'a, S, R> {
    /// The cluster.
    pub shards: &'a S,
    /// Its shards.
    pub layout: Layout,
    /// Its feature level.
    pub support: Support,
    /// The epoch for which the keys were named.
    pub epoch: Epoch,
    /// The caller.
    pub principal: PrincipalId,
    /// Its rights.
    pub rights: &'a Rights,
    /// The thread for jobs.
    pub runner: &'a R,
    /// The encoded sources of the groups' scripts.
    pub sources: &'a [u8],
    /// Called with the size of all values that were read so far. It fails if there is no memory for
    /// them.
    pub reserve: &'a dyn Fn(usize) -> Result<(), Reply>,
}

type Groups<'g, 's> = &'g [&'g [Step<'s>]];

/// The reason why an attempt had no effect.
enum Setback {
    Conflict,
    /// Only this many groups may run together.
    TooMany(usize),
    /// The first group's effects exceed one list.
    TooLarge,
    /// A group uses a collection or a channel.
    NeedsShard,
    /// The attempt's only group gets this error.
    Refused(Reply),
    /// A request has failed.
    Failed(Reply),
}

/// The effects of groups, and what they were computed from.
struct Ran {
    effects: Vec<u8>,
    /// The deadline of each fetched key that exists.
    deadlines: BTreeMap<Box<[u8]>, u64>,
    reads: Reads,
}

/// The requests that have fetched a job's keys.
#[derive(Clone, Copy, Default)]
struct Reads {
    /// The lowest and the highest mark of their replies.
    marks: Option<(u64, u64)>,
    bytes: usize,
}

impl<S: Shards, R: JobRunner> Staging<'_, S, R> {
    /// Runs the first groups of encoded steps, and returns their rows. There is at least one,
    /// unless a split has separated the keys, which must then be routed again.
    ///
    /// # Errors
    /// The reply for all groups, if a request has failed.
    pub async fn run(&self, encoded: &[u8]) -> Result<Vec<u8>, Reply> {
        match self.run_in_shard(encoded).await {
            Err(error) if error == errors::MOVED => Ok(Vec::new()),
            result => result,
        }
    }

    async fn run_in_shard(&self, encoded: &[u8]) -> Result<Vec<u8>, Reply> {
        let steps = Vec::from_iter(decoded(encoded));
        let all = Vec::from_iter(steps.chunk_by(|_, next| next.joins));
        match self.apply_plain_writes(&all).await {
            Ok(Some(rows)) => return Ok(rows),
            Err(error) if error != errors::WRONG_TYPE => return Err(error),
            _ => {}
        }

        let mut groups = &all[..count_for_one_list(&all)];
        let mut needs_shard = all[0].iter().any(|step| step.action.needs_shard());
        let mut conflicts = 0;
        let mut holds = encoded.len() > APPLY_BYTES_MAX && self.can_hold(groups);
        loop {
            let attempt = match holds {
                _ if needs_shard && self.support < Support::Steps => {
                    Err(Setback::Refused(errors::NEEDS_STEPS))
                }
                _ if needs_shard => self.run_at_shard(groups[0]).await,
                true => self.run_under_hold(groups).await,
                false => self.run_with_checks(groups).await,
            };

            let error = match attempt {
                Ok(rows) => return Ok(rows),
                Err(Setback::Failed(error)) => return Err(error),
                Err(Setback::TooMany(count)) => {
                    groups = &groups[..count];
                    continue;
                }
                Err(Setback::Conflict) if conflicts < CONFLICTS_MAX => {
                    conflicts += 1;
                    holds = conflicts >= CONFLICTS_BEFORE_HOLD && self.can_hold(groups);
                    continue;
                }
                Err(Setback::Conflict) => return Err(errors::CONTENDED),
                Err(Setback::TooLarge | Setback::NeedsShard | Setback::Refused(_))
                    if groups.len() > 1 =>
                {
                    groups = &groups[..1];
                    continue;
                }
                Err(Setback::NeedsShard) if !needs_shard => {
                    needs_shard = true;
                    continue;
                }
                Err(Setback::NeedsShard) => errors::WRONG_TYPE,
                Err(Setback::TooLarge) if !holds && self.can_hold(groups) => {
                    holds = true;
                    continue;
                }
                Err(Setback::TooLarge) => errors::GROUP_TOO_LARGE,
                Err(Setback::Refused(error)) => error,
            };

            let mut rows = Vec::new();
            let results = error.error_text().unwrap_or_default();
            Row { status: Status::Failed, results }.write(&mut rows);
            return Ok(rows);
        }
    }

    /// True if one hold covers all keys of the groups.
    fn can_hold(&self, groups: Groups<'_, '_>) -> bool {
        let first = groups[0][0].key.name;
        let is_with_first = |other: &[u8]| {
            name::namespace(other) == name::namespace(first) && name::tag(other) == name::tag(first)
        };
        let mut names = groups.iter().copied().flatten().flat_map(Step::names);
        self.support >= Support::Holds && names.all(is_with_first)
    }

    /// Fetches the groups' keys, and runs the groups on them. `hold` is 0 if there is none.
    async fn evaluate(&self, groups: Groups<'_, '_>, hold: u64) -> Result<Ran, Setback> {
        let reads = Cell::new(Reads::default());
        let keys = self.fetch_keys(groups, hold, &reads).await?;
        let mark = reads.get().marks.map_or(0, |(lowest, _)| lowest);

        let deadline_of =
            |(name, copy): &(Box<[u8]>, job::Copy)| Some((name.clone(), copy.as_ref()?.deadline));
        let mut deadlines = BTreeMap::from_iter(keys.iter().filter_map(deadline_of));
        let steps = self.encode_with_history(groups, mark).await?;
        let request =
            Request { session: [0; 16], sequence: 0, steps, sources: self.sources.into() };
        let job = Job {
            principal: self.principal,
            rights: self.rights.clone(),
            now: NOW,
            mark,
            keys,
            requests: vec![request],
        };

        let fetch = async |name: &[u8]| {
            let mut found = None;
            self.fetch(&[name], hold, &reads, |_, copy| found = copy).await?;
            deadlines.extend(found.as_ref().map(|it| (name.into(), it.deadline)));
            Ok(found)
        };
        let effects = self.runner.run(job, fetch).await.map_err(Setback::of_read)?.steps;

        let refusal = errors::NEEDS_STEPS;
        let needing_shard =
            Action::Answer(Status::Failed, refusal.error_text().unwrap_or_default());
        if decoded(&effects).any(|step| step.action == needing_shard) {
            return Err(Setback::NeedsShard);
        }
        Ok(Ran { effects, deadlines, reads: reads.get() })
    }

    /// Fetches the keys on which the groups' steps depend.
    async fn fetch_keys(
        &self,
        groups: Groups<'_, '_>,
        hold: u64,
        reads: &Cell<Reads>,
    ) -> Result<Vec<(Box<[u8]>, job::Copy)>, Setback> {
        // The value of a key that is only deleted or watched is dropped at once, unless a script
        // might read it.
        let all = || groups.iter().copied().flatten();
        let has_script = all().any(|step| matches!(step.action, Action::Script(_)));
        let mut needs_value = BTreeMap::new();
        for step in all().filter(|it| !it.is_blind() && !matches!(it.action, Action::Script(_))) {
            let is_presence = step.key.header.is_empty()
                && matches!(
                    step.action,
                    Action::Delete | Action::Ttl | Action::Mark | Action::Watch { .. }
                );
            for name in step.names() {
                *needs_value.entry(name).or_insert(false) |= has_script || !is_presence;
            }
        }

        let names = Vec::from_iter(needs_value.keys().copied());
        let mut keys = Vec::with_capacity(names.len());
        let keep = |at: usize, mut copy: job::Copy| {
            if let Some(entry) = copy.as_mut().filter(|_| !needs_value[names[at]]) {
                let bytes = reads.get().bytes - std::mem::take(&mut entry.value).len();
                reads.set(Reads { bytes, ..reads.get() });
            }
            keys.push((names[at].into(), copy));
        };
        self.fetch(&names, hold, reads, keep).await.map_err(Setback::of_read)?;

        // Several groups run together only if they are small.
        let shrinks = groups.len() > 1 && reads.get().bytes > 4 * APPLY_BYTES_MAX;
        if shrinks { Err(Setback::TooMany(1)) } else { Ok(keys) }
    }

    /// Reads entries, passes each to `each` with its index, and records the reads.
    async fn fetch(
        &self,
        names: &[&[u8]],
        hold: u64,
        reads: &Cell<Reads>,
        mut each: impl FnMut(usize, job::Copy),
    ) -> Result<(), Reply> {
        fetch_each(self.shards, self.known_epoch(), hold, names, |at, mark, entry| {
            let Reads { marks, bytes } = reads.get();
            let (lowest, highest) = marks.unwrap_or((mark, mark));
            let marks = Some((lowest.min(mark), highest.max(mark)));
            reads.set(Reads { marks, bytes: bytes + entry.value.len() });

            let deadline = match entry.left_ms {
                NO_EXPIRY => NEVER,
                left_ms => NOW.saturating_add(left_ms.saturating_mul(MILLISECOND)),
            };
            let value = entry.value.to_vec();
            let copy = job::Entry { version: entry.version, deadline, value, collection: None };
            each(at, entry.exists().then_some(copy));

            let bytes = reads.get().bytes;
            if bytes > GROUP_BYTES_MAX {
                Err(errors::REPLY_TOO_LARGE)
            } else {
                (self.reserve)(bytes)
            }
        })
        .await
    }

    /// Encodes the groups. A watched key that was absent, and may have existed before `mark`,
    /// counts as changed.
    async fn encode_with_history(
        &self,
        groups: Groups<'_, '_>,
        mark: u64,
    ) -> Result<Vec<u8>, Setback> {
        let mut encoded = Vec::new();
        for mut step in groups.iter().copied().flatten().copied() {
            if let Action::Watch { mark: since, existed: existed @ false } = &mut step.action {
                let changed = self.may_have_changed(step.key.name, *since, mark).await;
                *existed = changed.map_err(|fault| Setback::of_read(fault.into()))?;
            }
            step.write(&mut encoded);
        }
        Ok(encoded)
    }

    /// True unless the shard's recent changes show that a key was not written after mark `from`, up
    /// to mark `to`. A removal alone only frees an entry that was flushed or expired before.
    async fn may_have_changed(&self, name: &[u8], from: u64, to: u64) -> Result<bool, Fault> {
        let mut cursor = from + 1;
        while cursor <= to {
            let watch = CacheRequest::CacheWatch(CacheWatch { cursor, wait_ms: 0, prefix: name });
            let (next, rows) = match self.shards.request(Some(self.layout.shard(name)), watch).await
            {
                Err(fault) if fault.code == Code::ChangesForgotten => return Ok(true),
                read => read?,
            };

            // The read also returns the changes of longer keys. If its cursor does not advance,
            // `to` is a position in another shard.
            let changes = read_changes(&rows).map_err(|_| Fault::unreadable())?;
            let removals = [ChangeKind::Deleted, ChangeKind::Expired, ChangeKind::Evicted];
            let is_written = changes
                .iter()
                .any(|change| change.key == name && !removals.contains(&change.became));
            if is_written || next <= cursor {
                return Ok(true);
            }
            cursor = next;
        }
        Ok(false)
    }

    /// The epoch, if the cluster's requests can carry one.
    fn known_epoch(&self) -> Option<Epoch> {
        (self.support >= Support::Holds).then_some(self.epoch)
    }
}

impl Setback {
    /// Classifies an error before the commit.
    fn of_read(error: Reply) -> Setback {
        if errors::is_timeout(&error) {
            Setback::Failed(errors::OVERDUE)
        } else if error == errors::WRONG_TYPE {
            Setback::NeedsShard
        } else if error == errors::REPLY_TOO_LARGE || errors::is_memory_shortage(&error) {
            Setback::Refused(error)
        } else {
            Setback::Failed(error)
        }
    }
}

/// The number of groups whose keys fit into one list with a check and a write for each. It is at
/// least 1.
fn count_for_one_list(groups: Groups<'_, '_>) -> usize {
    let mut steps = 0;
    let fits = |group: &&&[Step<'_>]| {
        steps += group.len();
        steps <= APPLY_OPS_MAX
    };
    groups.iter().take_while(fits).count().max(1)
}

/// Appends the row of a group of effects.
fn write_row(effects: &[Step<'_>], rows: &mut Vec<u8>) {
    let Action::Answer(status, results) = effects[0].action else {
        unreachable!("a group of effects begins with its answer")
    };
    Row { status, results }.write(rows);
}
