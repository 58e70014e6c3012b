//! A gateway thread that runs groups of steps with [`resp::staged`].

use super::interpreter::{Execution, Progress};
use super::tasks::Client;
use keyspace::job::{self, Effects, Job};
use resp::script::Purpose;
use resp::staged::{JobRunner, Staging, Support};
use resp::{Command, Context, Plan, Reply, Shape, Shards, Spec, errors};
use std::time::Duration;
use wire::Call;
use wire::auth::{PrincipalId, Rights};
use wire::bytes::Reader;
use wire::cache::ops::parse_integer;
use wire::cache::redis::Epoch;
use wire::cache::steps::Step;
use wire::cache::steps::results::{Row, Status};
use wire::message::{CacheCommands, CacheRequest};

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

    /// Stages commands as one group, and returns their replies as numbers.
    pub async fn transact(
        &self,
        database: u8,
        lines: impl Iterator<Item = String>,
    ) -> Result<Vec<i64>, Reply> {
        let (steps, shapes) = self.plan(database, lines);
        numbers(&self.run(&steps, &[]).await?, shapes)
    }

    /// Like [`Gateway::transact`], but sends the group to its shard as it is. The layout must be
    /// single.
    pub async fn transact_in_shard(
        &self,
        database: u8,
        lines: impl Iterator<Item = String>,
    ) -> Result<Vec<i64>, Reply> {
        let (steps, shapes) = self.plan(database, lines);
        let request = CacheCommands {
            call: Call::NONE,
            epoch: self.epoch.0,
            after: 0,
            round: 0,
            name: self.epoch.layout().prefix(database),
            steps: &steps,
        };

        let (_, rows) = self.client.request(None, CacheRequest::CacheCommands(request)).await?;
        numbers(&rows, shapes)
    }

    /// Returns the encoded steps of commands as one group, and the shapes of their replies.
    fn plan(&self, database: u8, lines: impl Iterator<Item = String>) -> (Vec<u8>, Vec<Shape>) {
        let mut plan = Plan::default();
        plan.reset(Context { database, layout: self.epoch.layout(), now_us: 0 });
        let shapes = Vec::from_iter(lines.map(|line| {
            let words = Vec::from_iter(line.split(' ').map(str::as_bytes));
            match Spec::of(&words).and_then(|spec| spec.parse(&words, &mut plan)) {
                Ok(Command::Data(shape)) => shape,
                other => panic!("{line} is {other:?}"),
            }
        }));

        let mut steps = Vec::new();
        for (at, step) in plan.steps().enumerate() {
            Step { joins: at > 0, ..step }.write(&mut steps);
        }
        (steps, shapes)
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

/// Converts the results of a group to the replies of its commands, as numbers.
fn numbers(rows: &[u8], shapes: Vec<Shape>) -> Result<Vec<i64>, Reply> {
    let Some(Ok(Row { status: Status::Done, results })) = Row::each(rows).next() else {
        return Err(errors::CONTENDED);
    };
    let mut results = Reader::new(results);
    Ok(shapes.into_iter().map(|shape| number(&shape.reply(&mut results))).collect())
}

fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        Reply::Integer(it) => *it,
        Reply::Bulk(it) => parse_integer(it).expect("a key has a number"),
        other => panic!("{other:?} is not a number"),
    }
}
