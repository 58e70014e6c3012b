//! Runs a group that only its shard can run, because it uses collections or channels.
//!
//! Such a group gets here for one of two reasons:
//!
//! - It exceeds one request or reply. Its steps are then uploaded to a hold, and its row is
//!   downloaded from there.
//! - The shard was unsure whether a watched key has stayed absent. The shard's recent changes then
//!   settle that up to the present, and the group is sent again.

use super::hold::Hold;
use super::{JobRunner, Setback, Staging};
use crate::shape::next;
use crate::{Fault, Shards, errors};
use bytes::Bytes;
use wire::Call;
use wire::bytes::Reader;
use wire::cache::steps::results::{Row, Status, Value};
use wire::cache::steps::{Action, Key, Staged, Step};
use wire::limits::{APPLY_BYTES_MAX, STAGED_STEPS_BYTES_MAX, STAGED_STEPS_MAX, STEPS_MAX};
use wire::message::{CacheCommands, CacheQueries, CacheRequest, CacheScripts};

/// The maximum number of attempts of a group that watches an absent key, and the number of them
/// that are made without a hold.
const ATTEMPTS_MAX: u32 = 8;
const UNHELD_ATTEMPTS: u32 = 3;

impl<S: Shards, R: JobRunner> Staging<'_, S, R> {
    /// Returns the row of a group.
    pub(super) async fn run_at_shard(&self, group: &[Step<'_>]) -> Result<Vec<u8>, Setback> {
        let encoded = encode(group);
        if encoded.len() > STAGED_STEPS_BYTES_MAX || group.len() > STAGED_STEPS_MAX {
            return Err(Setback::Refused(errors::COLLECTIONS_TOO_LARGE));
        }

        let has_script = group.iter().any(|it| matches!(it.action, Action::Script(_)));
        let is_watched = group.iter().any(watches_absence);
        let may_hold = !has_script && self.can_hold(&[group]);
        let fits =
            encoded.len() + self.sources.len() <= APPLY_BYTES_MAX && group.len() <= STEPS_MAX;

        for attempt in 0..ATTEMPTS_MAX {
            let holds = may_hold && !(fits && is_watched && attempt < UNHELD_ATTEMPTS);
            let rows = match (holds, fits) {
                (true, _) => self.upload_and_run(group).await?,
                (false, true) => self.send_again(group, has_script).await?,
                (false, false) => break,
            };

            let status = Row::each(&rows).next().and_then(Result::ok).map(|row| row.status);
            match status {
                Some(Status::Declined) if !is_watched => break,
                Some(Status::Declined) | None => {}
                Some(_) => return Ok(rows),
            }
        }
        Err(Setback::Refused(errors::COLLECTIONS_TOO_LARGE))
    }

    async fn send_again(&self, group: &[Step<'_>], has_script: bool) -> Result<Vec<u8>, Setback> {
        let steps = &encode(&self.with_recent_marks(group).await?);
        let name = group[0].key.name;
        if !has_script {
            return Ok(self.command(name, steps).await.map_err(failed)?.into());
        }

        // It counts as a retry, because the client may repeat the request without saying so.
        let Staging { epoch, sources, .. } = *self;
        let request =
            CacheScripts { call: Call::NONE, epoch: epoch.0, is_retry: 1, name, steps, sources };
        let request = CacheRequest::CacheScripts(request);
        let (_, rows) = self.shards.request(None, request).await.map_err(failed)?;
        Ok(rows.into())
    }

    async fn upload_and_run(&self, group: &[Step<'_>]) -> Result<Vec<u8>, Setback> {
        let name = group[0].key.name;
        let group = self.with_recent_marks(group).await?;
        let hold = Hold::begin(self.shards, self.epoch, name).await?;

        let run = async {
            if let Some(refusal) = self.upload(name, hold.id, &group).await? {
                return Ok(refusal.into());
            }
            let ran = self.command(name, &encode(&[staged(name, Staged::Run(hold.id))])).await;
            let ran = ran.map_err(failed)?;

            let writes = group.iter().any(|it| it.action.writes());
            self.download(name, hold.id, &ran, writes).await
        };
        hold.commit_after(async { run.await.map(|rows| (rows, false)) }).await
    }

    /// Adds steps to a hold, in order. Returns the row of a request that the shard has not
    /// accepted.
    async fn upload(
        &self,
        name: &[u8],
        hold: u64,
        group: &[Step<'_>],
    ) -> Result<Option<Bytes>, Setback> {
        let mut rest = group;
        while !rest.is_empty() {
            let mut steps = encode(&[staged(name, Staged::Add(hold))]);
            let mut count = 0;
            for step in rest.iter().take(STEPS_MAX - 1) {
                let length = steps.len();
                step.write(&mut steps);
                if steps.len() > APPLY_BYTES_MAX {
                    steps.truncate(length);
                    break;
                }
                count += 1;
            }
            if count == 0 {
                return Err(Setback::Refused(errors::ELEMENT_TOO_LARGE));
            }

            rest = &rest[count..];
            let rows = self.command(name, &steps).await.map_err(unapplied)?;
            if results_of(&rows).is_none() {
                return Ok(Some(rows));
            }
        }
        Ok(None)
    }

    /// Returns the row that a hold keeps, given the reply to the request that has run its steps.
    async fn download(
        &self,
        name: &[u8],
        hold: u64,
        ran: &[u8],
        writes: bool,
    ) -> Result<Vec<u8>, Setback> {
        let Some(mut results) = results_of(ran) else { return Ok(ran.to_vec()) };
        let lost = || Setback::Failed(if writes { errors::UNFINISHED } else { errors::OVERDUE });
        let Value::Number(pages) = next(&mut results) else { return Err(lost()) };
        let Value::Bytes(token) = next(&mut results) else { return Err(lost()) };

        let mut row = Vec::new();
        for at in 0..pages as u32 {
            let rows = self
                .query(staged(name, Staged::Page(hold, at, token)))
                .await
                .map_err(|_| lost())?;
            let Some(Value::Bytes(page)) = results_of(&rows).map(|mut it| next(&mut it)) else {
                return Err(lost());
            };

            // The reply to a write that has taken effect is not given up.
            if !writes {
                (self.reserve)(row.len() + page.len()).map_err(Setback::Refused)?;
            }
            row.extend_from_slice(page);
        }
        Ok(row)
    }

    /// Returns a group in which each watched key that was absent is watched from now on, or else
    /// counts as changed.
    async fn with_recent_marks<'s>(&self, group: &[Step<'s>]) -> Result<Vec<Step<'s>>, Setback> {
        let mut steps = group.to_vec();
        let Some(first) = group.iter().find(|it| watches_absence(it)) else { return Ok(steps) };

        let rows = self.query(Step::joined(first.key, Action::Mark)).await.map_err(unapplied)?;
        let Some(Value::Number(now)) = results_of(&rows).map(|mut it| next(&mut it)) else {
            return Err(unapplied(Fault::unreadable()));
        };

        for step in &mut steps {
            if let Action::Watch { mark, existed: existed @ false } = &mut step.action {
                let changed =
                    self.may_have_changed(step.key.name, *mark, now.cast_unsigned()).await;
                *existed = changed.map_err(unapplied)?;
                if !*existed {
                    *mark = now.cast_unsigned();
                }
            }
        }
        Ok(steps)
    }

    async fn command(&self, name: &[u8], steps: &[u8]) -> Result<Bytes, Fault> {
        let epoch = self.epoch.0;
        let request = CacheCommands { call: Call::NONE, epoch, after: 0, round: 0, name, steps };
        let (_, rows) = self.shards.request(None, CacheRequest::CacheCommands(request)).await?;
        Ok(rows)
    }

    async fn query(&self, step: Step<'_>) -> Result<Bytes, Fault> {
        let request =
            CacheQueries { epoch: self.epoch.0, name: step.key.name, steps: &encode(&[step]) };
        let (_, rows) = self.shards.request(None, CacheRequest::CacheQueries(request)).await?;
        Ok(rows)
    }
}

fn watches_absence(step: &Step<'_>) -> bool {
    matches!(step.action, Action::Watch { existed: false, .. })
}

fn staged<'a>(name: &'a [u8], part: Staged<'a>) -> Step<'a> {
    Step::joined(Key::named(name), Action::Staged(part))
}

fn encode(steps: &[Step<'_>]) -> Vec<u8> {
    let mut encoded = Vec::new();
    steps.iter().for_each(|step| step.write(&mut encoded));
    encoded
}

/// The results of the first row, if its group has run.
fn results_of(rows: &[u8]) -> Option<Reader<'_>> {
    let row = Row::each(rows).next()?.ok()?;
    (row.status == Status::Done).then(|| Reader::new(row.results))
}

/// Classifies the failure of the request that runs a group.
fn failed(fault: Fault) -> Setback {
    Setback::Failed(fault.into())
}

/// Classifies the failure of an earlier request.
fn unapplied(fault: Fault) -> Setback {
    Setback::of_read(fault.into())
}
