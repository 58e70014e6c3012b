//! Runs a front's [`Emulation`] on a gateway thread, with [`resp::staged`].

use super::login::Permit;
use super::store::{Store, WAIT_FOR};
use super::workers::{Owner, Worker};
use super::{Port, failure, interpreter};
use crate::http::within;
use crate::pool::{Share, Use};
use front::Emulation;
use futures_lite::future::or;
use keyspace::job::{self, Effects, Job};
use resp::script::Purpose;
use resp::staged::{JobRunner, Staging};
use resp::{Reply, errors};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;
use wire::auth::Rights;

/// The time after an emulation's limit for which a request that is in flight is still awaited.
const GRACE: Duration = Duration::from_millis(300);

/// The Lua threads. Even a job without scripts runs there, because it may have many commands.
struct LuaThreads<'a> {
    port: &'a Arc<Port>,
    owner: Owner,
}

/// Returns the rows of an emulation's first groups, or the error for all of them.
pub async fn run(
    port: &Arc<Port>,
    store: &Store,
    permit: &Permit,
    emulation: &Emulation,
) -> Result<Vec<u8>, Reply> {
    let shards = &store.cluster().await?;
    let principal = permit.caller.principal();
    let rights = &permit.login().rights.unwrap_or_else(Rights::anonymous);
    let share = RefCell::new(Share::new(&*port.site.pool, Use::Redis, principal));

    let staging = Staging {
        shards,
        layout: shards.0.layout(),
        support: store.view.support,
        epoch: emulation.epoch,
        principal,
        rights,
        runner: &LuaThreads { port, owner: permit.owner() },
        sources: &emulation.sources,
        reserve: &|bytes| failure::reserve(&mut share.borrow_mut(), bytes),
    };
    let rows = staging.run(&emulation.steps);
    match emulation.limit {
        Some(limit) => within(limit + GRACE, rows).await.unwrap_or(Err(errors::UNFINISHED)),
        None => rows.await,
    }
}

impl JobRunner for LuaThreads<'_> {
    async fn run(
        &self,
        job: Job,
        mut fetch: impl AsyncFnMut(&[u8]) -> Result<job::Copy, Reply>,
    ) -> Result<Effects, Reply> {
        // Dropping this future closes the channels, which cancels the job.
        let (ask, asked) = async_channel::bounded::<Box<[u8]>>(1);
        let (supply, supplied) = async_channel::bounded(1);
        let (start, started) = async_channel::bounded::<!>(1);

        let port = Arc::clone(self.port);
        let task = move |worker: &mut Worker<'_>| {
            drop(start);
            let mut fetch = |name: &[u8]| {
                ask.send_blocking(name.into()).ok()?;
                supplied.recv_blocking().ok()
            };
            interpreter::run(&port, worker, job, Purpose::Staging, &mut fetch)?.pop()
        };
        let effects = async {
            let ran = self.port.scripts.workers.run(self.owner, task).await?;
            ran.ok_or(errors::OVERDUE)
        };

        let serve_keys = async {
            let _has_started = within(WAIT_FOR, started.recv()).await.ok_or(errors::OVERDUE)?;
            while let Ok(name) = asked.recv().await {
                let _has_ended = supply.try_send(fetch(&name).await?);
            }
            std::future::pending().await
        };
        or(effects, serve_keys).await
    }
}
