//! Commits under a *hold*, which keeps all other clients away from the keys of one database that
//! share a hash tag. In the single layout, that is the whole database.
//!
//! The groups take the hold, read their keys, stage their writes, and commit. A hold that is not
//! committed ends without effect.

use super::lists::Translator;
use super::{Groups, JobRunner, Setback, Staging, Support, write_row};
use crate::plan::decoded;
use crate::shards::{apply_each, outcomes};
use crate::{Fault, Shards, errors};
use bytes::Bytes;
use futures_lite::future::or;
use std::time::Duration;
use wire::cache::ops::{Op, When};
use wire::cache::redis::Epoch;
use wire::limits::HOLD_IDLE_MS;
use wire::message::{CacheHold, CacheRequest, HoldStep};
use wire::{Call, Code};

const RENEW_EVERY: Duration = Duration::from_millis(HOLD_IDLE_MS as u64 / 4);

/// A hold, and the client that has it.
pub(super) struct Hold<'a, S> {
    shards: &'a S,
    epoch: Epoch,
    /// One of the keys that it covers.
    name: &'a [u8],
    pub id: u64,
}

impl<S: Shards, R: JobRunner> Staging<'_, S, R> {
    pub(super) async fn run_under_hold(&self, groups: Groups<'_, '_>) -> Result<Vec<u8>, Setback> {
        let hold = Hold::begin(self.shards, self.epoch, groups[0][0].key.name).await?;
        hold.commit_after(self.evaluate_and_stage(groups, &hold)).await
    }

    /// Returns the groups' rows, and true if it has staged a write.
    async fn evaluate_and_stage(
        &self,
        groups: Groups<'_, '_>,
        hold: &Hold<'_, S>,
    ) -> Result<(Vec<u8>, bool), Setback> {
        let ran = self.evaluate(groups, hold.id).await?;
        let steps = Vec::from_iter(decoded(&ran.effects));

        // The hold makes the checks unnecessary.
        let when_keeping = (self.support >= Support::Steps).then_some(When::Present);
        let mut translator = Translator::new(&ran, when_keeping);
        let writes =
            steps.iter().filter_map(|it| translator.operation(it)).filter(|it| it.1.writes());
        let has_writes = hold.stage(writes).await?;

        let mut rows = Vec::new();
        steps.chunk_by(|_, next| next.joins).for_each(|effects| write_row(effects, &mut rows));
        Ok((rows, has_writes))
    }
}

impl<'a, S: Shards> Hold<'a, S> {
    pub async fn begin(
        shards: &'a S,
        epoch: Epoch,
        name: &'a [u8],
    ) -> Result<Hold<'a, S>, Setback> {
        let hold = Hold { shards, epoch, name, id: 0 };
        let begun = hold.step(HoldStep::Begin, &[]).await;
        match begun.and_then(|(_, rows)| outcomes(&rows)).map_err(unapplied)?[..] {
            [Ok(id)] => Ok(Hold { id, ..hold }),
            _ => Err(unapplied(Fault::unreadable())),
        }
    }

    /// Renews the hold while `work` runs. Commits if that has staged a write, and otherwise aborts.
    pub async fn commit_after<T>(
        &self,
        work: impl Future<Output = Result<(T, bool), Setback>>,
    ) -> Result<T, Setback> {
        let renew = async {
            loop {
                self.shards.pause(RENEW_EVERY).await;
                // After a failure, the next step of the work fails too.
                let _ = self.step(HoldStep::Stage, &[]).await;
            }
        };
        match or(work, renew).await {
            Ok((result, true)) => {
                let committed = self.step(HoldStep::Commit, &[]).await;
                committed.map(|_| result).map_err(|fault| Setback::Failed(fault.into()))
            }
            other => {
                // Wait only briefly, because the hold also ends by itself.
                let abort = self.step(HoldStep::Abort, &[]);
                or(async { _ = abort.await }, self.shards.pause(RENEW_EVERY / 4)).await;
                other.map(|(result, _)| result)
            }
        }
    }

    /// Stages writes. Returns false if there are none.
    async fn stage<'w>(
        &self,
        writes: impl Iterator<Item = (&'w [u8], Op<&'w [u8]>)>,
    ) -> Result<bool, Setback> {
        let staged = apply_each(writes, |_, list| self.step(HoldStep::Stage, list)).await;
        Ok(!staged.map_err(unapplied)?.is_empty())
    }

    fn step(
        &self,
        step: HoldStep,
        ops: &[u8],
    ) -> impl Future<Output = Result<(u64, Bytes), Fault>> + use<S> {
        let Hold { epoch: Epoch(epoch), name, id, .. } = *self;
        let request = CacheHold { call: Call::NONE, epoch, hold: id, step, name, ops };
        self.shards.request(None, CacheRequest::CacheHold(request))
    }
}

/// Classifies the failure of a request before the commit.
fn unapplied(fault: Fault) -> Setback {
    match fault.code {
        Code::TooLarge => Setback::Refused(errors::STAGED_TOO_LARGE),
        Code::StateFull => Setback::Refused(errors::explained(errors::OOM, fault.text.as_bytes())),
        _ => Setback::of_read(fault.into()),
    }
}
