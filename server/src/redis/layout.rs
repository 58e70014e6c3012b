//! The layout that this node's commands use, and the thread that changes it.
//!
//! [`resp::convert`] has the steps of a conversion. The node that leads the meta shard runs them,
//! so another node continues after a crash. `--resp-layout single` asks for a conversion too, but
//! only while the databases have never been used.

use super::store::Cluster;
use crate::config::Config;
use crate::gateway::{self, Problem};
use crate::http::{Serving, Site};
use client::Client;
use engine::ids::GroupId;
use engine::machine::meta::Meta;
use engine::machine::new_entry_cost;
use futures_lite::future::block_on;
use resp::convert::Conversion;
use resp::staged::Support;
use resp::{Fault, Shards};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tracing::{info, warn};
use wire::auth::PrincipalId;
use wire::cache::redis::{Epoch, KeyLayout};
use wire::cluster::Change;

/// The pause of a node that waits for another, or after a failure.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The interval at which a change of the meta shard is awaited, and the time after which it is made
/// again.
const POLL: (Duration, Duration) = (Duration::from_millis(2), Duration::from_secs(2));
/// The longest time for which a command waits for a new cluster's layout. It then gets `LOADING`.
const START_WITHIN: Duration = Duration::from_secs(1);
/// The minimum interval between two warnings about a conversion that is stuck.
const WARN_EVERY: Duration = Duration::from_secs(10);

const ADVICE: &str = "the Redis databases have the layout spread, in which a transaction or a script is atomic only for keys with one {tag}. In the layout single, all commands of a database are atomic and in order, as on one Redis server, but it uses one shard. `tercet cluster resp-layout single` converts them, and `--resp-layout spread` ends this notice";

/// The state of the databases for which a command is parsed.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct View {
    /// The databases' epoch.
    pub epoch: Epoch,
    /// The requests that the cluster's feature level has.
    pub support: Support,
    /// True if commands must wait for a conversion.
    pub is_converting: bool,
}

/// Keeps the databases in the wanted layout.
pub struct Keeper {
    site: Arc<Site>,
    /// The value of `--resp-layout`, until it has been compared with the cluster's layout.
    asked: Mutex<Option<KeyLayout>>,
    /// True until the node has said what the single layout would give, if it should.
    must_advise: AtomicBool,
    /// True while `--resp-layout single` may still take effect.
    is_choosing: AtomicBool,
    /// True until the databases first serve after a start with `--resp-layout single`.
    is_starting: AtomicBool,
    /// True while the thread runs.
    is_running: Mutex<bool>,
}

impl Keeper {
    pub fn new(site: Arc<Site>, config: &Config) -> Arc<Keeper> {
        let asked = config.resp_layout;
        let is_single = asked == Some(KeyLayout::Single);
        Arc::new(Keeper {
            site,
            asked: Mutex::new(asked),
            must_advise: (config.resp.is_some() && asked.is_none()).into(),
            is_choosing: is_single.into(),
            is_starting: is_single.into(),
            is_running: Mutex::default(),
        })
    }

    pub fn view(&self) -> View {
        // The flag is cleared only after the result of the choice is in `nodes`, so read it first.
        let (is_choosing, meta) = (self.is_choosing.load(SeqCst), self.site.nodes.load());
        let epoch = meta.resp_layout().epoch;
        let rules = meta.level().rules();
        View {
            epoch,
            support: Support::of(rules.layouts, rules.steps),
            is_converting: !epoch.is_serving() || (is_choosing && epoch == Epoch::FIRST),
        }
    }

    /// Waits while a new cluster takes the layout of `--resp-layout single`, which it does just
    /// after it has become ready.
    pub async fn await_start(&self) {
        if !self.is_starting.load(SeqCst) || self.site.serving.get().is_none() {
            return;
        }
        let began = Instant::now();
        while self.view().is_converting {
            if began.elapsed() >= START_WITHIN {
                return;
            }
            crate::http::sleep(POLL.0).await;
        }
        self.is_starting.store(false, SeqCst);
    }

    /// Starts the thread if it has work.
    pub fn on_members(self: &Arc<Keeper>) {
        let mut is_running = self.is_running.lock().unwrap_or_else(PoisonError::into_inner);
        if *is_running || !self.has_work() {
            return;
        }
        let keeper = Arc::clone(self);
        match std::thread::Builder::new().name("tercet-layout".into()).spawn(move || keeper.run()) {
            Ok(_) => *is_running = true,
            Err(why) => warn!("cannot start the thread that converts the Redis databases: {why}"),
        }
    }

    fn has_work(&self) -> bool {
        let (meta, mut asked) =
            (self.site.nodes.load(), self.asked.lock().unwrap_or_else(PoisonError::into_inner));
        let state = meta.resp_layout();
        // A new cluster goes from the lowest level straight to the highest that its nodes support.
        if !meta.level().rules().redis || !meta.has_settings() {
            return false;
        }
        if !meta.level().rules().layouts || state.epoch != Epoch::FIRST || !state.refusal.is_empty()
        {
            self.is_choosing.store(false, SeqCst);
        }
        if !state.is_settled() || self.is_choosing.load(SeqCst) {
            return true;
        }

        let may_convert = meta.level().rules().layouts;
        let must_advise = may_convert && self.must_advise.swap(false, SeqCst);
        if must_advise && state.epoch == Epoch::FIRST {
            info!("{ADVICE}");
        }
        if let Some(asked) = asked.take().filter(|it| *it != state.wanted) {
            warn!(
                "--resp-layout {asked} is ignored: it applies only to a new cluster, and this one has the layout {}. Convert it with `tercet cluster resp-layout {asked}`",
                state.wanted
            );
        }
        false
    }

    fn run(&self) {
        let (serving, mut client, mut warn_at) =
            (self.site.serving.get().expect("the node has started"), None, Instant::now() + POLL.1);
        loop {
            let mut is_running = self.is_running.lock().unwrap_or_else(PoisonError::into_inner);
            *is_running = self.has_work() && !self.site.is_stopping();
            if !*is_running {
                return;
            }
            drop(is_running);
            let meta = self.site.nodes.load_full();
            match block_on(self.step(serving, &meta, &mut client)) {
                Ok(patience) => {
                    let began = Instant::now();
                    while self.site.nodes.load().epoch() == meta.epoch()
                        && began.elapsed() < patience
                    {
                        sleep(POLL.0);
                    }
                }
                Err(fault) => {
                    if Instant::now() >= warn_at && !self.site.is_stopping() {
                        warn_at = Instant::now() + WARN_EVERY;
                        let other = meta.resp_layout().wanted.other();
                        warn!(
                            "the layout of the Redis databases is not settled yet: {}. To give up a conversion, run `tercet cluster resp-layout {other}`",
                            fault.text
                        );
                    }
                    sleep(RETRY_AFTER);
                }
            }
        }
    }

    /// Takes this node's next step, if it has one. Returns how long to wait for the meta shard to
    /// change.
    async fn step(
        &self,
        serving: &Serving,
        meta: &Meta,
        client: &mut Option<Client>,
    ) -> Result<Duration, Fault> {
        let (state, facts) = (meta.resp_layout(), &serving.facts);
        if !state.is_settled() && !leads_meta(serving).await {
            return Ok(RETRY_AFTER);
        }
        let client = match client {
            Some(client) => client,
            None => client.insert(
                gateway::client_config(&self.site, facts, PrincipalId::ADMIN)
                    .start()
                    .await
                    .map_err(Problem::from)?,
            ),
        };
        let (shards, layout) = (&Cluster(client.delegate()), meta.layout());
        let changes = if !state.is_settled() {
            let (epoch, wanted, policy) = (state.epoch, state.wanted, meta.policy());
            let has_collections = self.view().support >= Support::Steps;
            let entry_cost = new_entry_cost;
            Conversion { shards, layout, epoch, wanted, has_collections, policy, entry_cost }
                .step()
                .await?
        } else if shards
            .usage(layout.count(), u16::MAX)
            .await?
            .iter()
            .all(|(_, all)| all.iter().all(|it| it.used == 0))
        {
            vec![Change::RespLayout(KeyLayout::Single)]
        } else {
            self.is_choosing.store(false, SeqCst);
            return Ok(Duration::ZERO);
        };
        let addresses = Vec::from_iter(
            [&facts.listen].into_iter().chain(meta.nodes().map(|it| &it.address)).cloned(),
        );
        gateway::transport(&self.site, PrincipalId::ADMIN)
            .cluster_configure(&addresses, &changes)
            .map_err(Problem::from)?;
        for change in changes {
            match change {
                Change::RespEpoch(epoch) if epoch.is_serving() => {
                    info!("the Redis databases have the layout {}", epoch.layout())
                }
                Change::RespRefusal(why) => warn!("the Redis databases are not converted: {why}"),
                _ => {}
            }
        }
        Ok(POLL.1)
    }
}

async fn leads_meta(serving: &Serving) -> bool {
    let state = (serving.gather)().await;
    let mut groups = state.engines.iter().flat_map(|engine| &engine.groups);
    groups.any(|it| it.group == GroupId::META && it.leader == Some(serving.facts.node))
}
