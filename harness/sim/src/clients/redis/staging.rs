//! A gateway thread that runs groups of steps with [`resp::staged`].

use super::interpreter::{Execution, Progress};
use super::tasks::Client;
use keyspace::job::{self, Effects, Job};
use resp::Reply;
use resp::script::Purpose;
use resp::staged::{JobRunner, Staging, Support};
use std::time::Duration;
use wire::auth::{PrincipalId, Rights};
use wire::cache::redis::Epoch;

/// A client, with its knowledge of the cluster.
pub(super) struct Gateway {
    pub client: Client,
    pub support: Support,
    pub epoch: Epoch,
}

impl Gateway {
    /// Runs the first groups of encoded steps, and returns their rows.
    pub async fn run(&self, steps: &[u8], sources: &[u8]) -> Result<Vec<u8>, Reply> {
        let staging = Staging {
            shards: &self.client,
            layout: self.client.layout(),
            support: self.support,
            epoch: self.epoch,
            principal: PrincipalId::ANONYMOUS,
            rights: &Rights::anonymous(),
            runner: self,
            sources,
            reserve: &|_| Ok(()),
        };
        staging.run(steps).await
    }
}

impl JobRunner for Gateway {
    async fn run(
        &self,
        job: Job,
        mut fetch: impl AsyncFnMut(&[u8]) -> Result<job::Copy, Reply>,
    ) -> Result<Effects, Reply> {
        let mut execution = Execution::new(job, Purpose::Staging, Duration::ZERO);
        loop {
            match execution.run(&mut Vec::new()) {
                Progress::Asks(key) => execution.supply(fetch(&key).await?),
                Progress::Ended(mut effects) => return Ok(effects.remove(0)),
            }
        }
    }
}
