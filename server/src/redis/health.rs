//! The node's health, as `PING`, `ROLE` and `WAIT` report it.

use super::failure;
use crate::gateway::Gateway;
use crate::http::{GATHERED_FOR, sleep};
use crate::telemetry::status::Gathered;
use engine::health::Ailment;
use engine::raft::Suffrage;
use node::host::clock;
use resp::Reply;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// The time for which an assessment is reused, so that frequent checks put no load on the engines.
const VALID_FOR: Duration = Duration::from_secs(1);
/// The number of status queries that all engines must miss before the node fails its check. A busy
/// node can miss one.
const QUERIES_MAX: usize = 3;
const NO_MAJORITY: &str =
    "MASTERDOWN this node cannot reach a majority of the cluster. Use another node";

/// The last assessment of the node, with its time.
#[derive(Default)]
pub struct Health {
    last: async_lock::Mutex<Option<(Assessment, Instant)>>,
    /// The time on the node's clock until which it is known to be healthy.
    healthy_until: AtomicU64,
}

#[derive(Clone, Copy)]
struct Assessment {
    /// The reason why clients should use another node.
    ailment: Option<Ailment>,
    /// The number of replicas besides the leader that are certain to have an acknowledged write.
    copies: usize,
}

impl Health {
    /// True if [`Health::check`] would succeed without a new assessment.
    pub fn is_known_healthy(&self) -> bool {
        clock::now().0 < self.healthy_until.load(Relaxed)
    }

    /// Fails if the node is starting, or is sick.
    pub async fn check(&self, gateway: &Gateway) -> Result<(), Reply> {
        match self.assess(gateway).await?.ailment {
            None => Ok(()),
            Some(Ailment::Isolated) => Err(Reply::error(NO_MAJORITY)),
            Some(ailment) => Err(Reply::error(format!("MASTERDOWN {}", ailment.explain()))),
        }
    }

    /// Runs `WAIT`. The connection's acknowledged writes are on a majority already.
    pub async fn wait(&self, gateway: &Gateway) -> Result<Reply, Reply> {
        Ok(Reply::Integer(self.assess(gateway).await?.copies as i64))
    }

    async fn assess(&self, gateway: &Gateway) -> Result<Assessment, Reply> {
        let serving = gateway.serving().map_err(failure::of)?;
        let mut last = self.last.lock().await;
        if let Some((assessment, _)) = last.filter(|(_, at)| at.elapsed() < VALID_FOR) {
            return Ok(assessment);
        }
        let mut assessment = Assessment { ailment: Some(Ailment::Isolated), copies: 0 };
        for _ in 0..QUERIES_MAX {
            let state = (serving.gather)().await;
            if !state.engines.is_empty() {
                assessment = Assessment::of(&state);
                break;
            }
            sleep(GATHERED_FOR).await;
        }
        *last = Some((assessment, Instant::now()));
        if assessment.ailment.is_none() {
            self.healthy_until.store((clock::now() + VALID_FOR).0, Relaxed);
        }
        Ok(assessment)
    }
}

impl Assessment {
    fn of(state: &Gathered) -> Assessment {
        // A new replica knows no members until its first snapshot arrives.
        let groups = state.engines.iter().flat_map(|engine| &engine.groups);
        let copies = groups.filter(|group| !group.members.is_empty()).map(|group| {
            group.members.iter().filter(|it| it.suffrage == Suffrage::Voter).count() / 2
        });

        // Another node would serve a shard without a leader no better.
        let ailment = state.ailment().filter(|it| *it != Ailment::NoLeader);
        Assessment { ailment, copies: copies.min().unwrap_or(0) }
    }
}
