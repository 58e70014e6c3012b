//! The node's contact with the other replicas, as `PING`, `ROLE` and `WAIT` report it.

use super::failure;
use crate::gateway::Gateway;
use crate::http::{GATHERED_FOR, sleep};
use crate::telemetry::status::Gathered;
use engine::ids::NodeId;
use engine::raft::Suffrage;
use resp::Reply;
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
pub struct Health(async_lock::Mutex<Option<(Assessment, Instant)>>);

#[derive(Clone, Copy)]
struct Assessment {
    /// True if none of the node's replicas knows a leader or hears a majority. An ordinary election
    /// does not count.
    is_cut_off: bool,
    /// The number of replicas besides the leader that are certain to have an acknowledged write.
    copies: usize,
}

impl Health {
    /// Fails if the node is starting, or cannot reach a majority.
    pub async fn check(&self, gateway: &Gateway) -> Result<(), Reply> {
        if self.assess(gateway).await?.is_cut_off { Err(Reply::error(NO_MAJORITY)) } else { Ok(()) }
    }

    /// Runs `WAIT`. The connection's acknowledged writes are on a majority already.
    pub async fn wait(&self, gateway: &Gateway) -> Result<Reply, Reply> {
        Ok(Reply::Integer(self.assess(gateway).await?.copies as i64))
    }

    async fn assess(&self, gateway: &Gateway) -> Result<Assessment, Reply> {
        let serving = gateway.serving().map_err(failure::of)?;
        let mut last = self.0.lock().await;
        if let Some((assessment, _)) = last.filter(|(_, at)| at.elapsed() < VALID_FOR) {
            return Ok(assessment);
        }
        let mut assessment = Assessment { is_cut_off: true, copies: 0 };
        for _ in 0..QUERIES_MAX {
            let state = (serving.gather)().await;
            if !state.engines.is_empty() {
                assessment = Assessment::of(&state, serving.facts.node);
                break;
            }
            sleep(GATHERED_FOR).await;
        }
        *last = Some((assessment, Instant::now()));
        Ok(assessment)
    }
}

impl Assessment {
    fn of(state: &Gathered, own: NodeId) -> Assessment {
        let groups = state.engines.iter().flat_map(|engine| &engine.groups);
        // A new replica knows no members until its first snapshot arrives.
        let each = groups.filter(|group| !group.members.is_empty()).map(|group| {
            let voters = || group.members.iter().filter(|it| it.suffrage == Suffrage::Voter);
            let heard = voters().filter(|it| it.node == own || state.hears(it.node));
            let copies = voters().count() / 2;
            Assessment { is_cut_off: group.leader.is_none() && heard.count() <= copies, copies }
        });
        let both = |a: Assessment, b: Assessment| Assessment {
            is_cut_off: a.is_cut_off && b.is_cut_off,
            copies: a.copies.min(b.copies),
        };
        each.reduce(both).unwrap_or_else(|| {
            // A node without replicas serves through the others.
            let is_cut_off = !state.nodes.nodes().any(|it| state.hears(it.node));
            Assessment { is_cut_off, copies: 0 }
        })
    }
}
