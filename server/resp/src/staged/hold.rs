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
use wire::cache::ops::When;
use wire::limits::HOLD_IDLE_MS;
use wire::message::{CacheHold, CacheRequest, HoldStep};
use wire::{Call, Code};

const RENEW_EVERY: Duration = Duration::from_millis(HOLD_IDLE_MS as u64 / 4);

/// A hold's id, and one of the keys that it covers.
#[derive(Clone, Copy)]
struct Hold<'a> {
    id: u64,
    name: &'a [u8],
}

impl<S: Shards, R: JobRunner> Staging<'_, S, R> {
    pub(super) async fn run_under_hold(&self, groups: Groups<'_, '_>) -> Result<Vec<u8>, Setback> {
        let name = groups[0][0].key.name;
        let begun = self.step(Hold { id: 0, name }, HoldStep::Begin, &[]).await;
        let [Ok(id)] = begun.and_then(|(_, rows)| outcomes(&rows)).map_err(unapplied)?[..] else {
            return Err(unapplied(Fault::unreadable()));
        };
        let hold = Hold { id, name };

        let renew = async {
            loop {
                self.shards.pause(RENEW_EVERY).await;
                // After a failure, the next step of the work fails too.
                let _ = self.step(hold, HoldStep::Stage, &[]).await;
            }
        };
        match or(self.evaluate_and_stage(groups, hold), renew).await {
            Ok((rows, true)) => {
                let committed = self.step(hold, HoldStep::Commit, &[]).await;
                committed.map(|_| rows).map_err(|fault| Setback::Failed(fault.into()))
            }
            other => {
                // Wait only briefly, because the hold also ends by itself.
                let abort = self.step(hold, HoldStep::Abort, &[]);
                or(async { _ = abort.await }, self.shards.pause(RENEW_EVERY / 4)).await;
                other.map(|(rows, _)| rows)
            }
        }
    }

    /// Returns the groups' rows, and true if it has staged a write.
    async fn evaluate_and_stage(
        &self,
        groups: Groups<'_, '_>,
        hold: Hold<'_>,
    ) -> Result<(Vec<u8>, bool), Setback> {
        let ran = self.evaluate(groups, hold.id).await?;
        let steps = Vec::from_iter(decoded(&ran.effects));

        // The hold makes the checks unnecessary.
        let when_keeping = (self.support >= Support::Steps).then_some(When::Present);
        let mut translator = Translator::new(&ran, when_keeping);
        let writes =
            steps.iter().filter_map(|it| translator.operation(it)).filter(|it| it.1.writes());
        let staged = apply_each(writes, |_, list| self.step(hold, HoldStep::Stage, list));
        let has_writes = !staged.await.map_err(unapplied)?.is_empty();

        let mut rows = Vec::new();
        steps.chunk_by(|_, next| next.joins).for_each(|effects| write_row(effects, &mut rows));
        Ok((rows, has_writes))
    }

    fn step(
        &self,
        Hold { id, name }: Hold<'_>,
        step: HoldStep,
        ops: &[u8],
    ) -> impl Future<Output = Result<(u64, Bytes), Fault>> + use<S, R> {
        let request =
            CacheHold { call: Call::NONE, epoch: self.epoch.0, hold: id, step, name, ops };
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
