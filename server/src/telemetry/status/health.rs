//! The node's health, which is that of its worst engine. Readiness, Redis's `PING`, the status
//! document and the metrics all take it from here.

use super::{Gathered, millis};
use engine::health::{Ailment, Vitals};
use engine::ids::NodeId;
use serde::Serialize;
use std::time::Duration;

/// The `health` field of the status document.
#[derive(Serialize, Debug)]
pub(super) struct HealthRow {
    /// "healthy", or the name of an ailment.
    state: &'static str,
    /// The cause of the ailment, and its remedy.
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<String>,
    /// True if the node is much further from a majority than the others.
    far: bool,
    /// True if it hears fewer voting nodes than another node does.
    broken_link: bool,
    /// The time by which its wall clock is ahead of the majority's, if they differ.
    clock_ahead_ms: Option<i64>,
    /// The duration of its longest recent WAL write.
    write_ms: u64,
    /// The mean time by which its event loops miss a timer.
    loop_delay_ms: u64,
    /// The round trip within which it reaches a majority.
    distance_ms: u64,
}

impl HealthRow {
    pub(super) fn of(own: NodeId, gathered: &Gathered) -> HealthRow {
        let reports = || gathered.engines.iter().map(|engine| engine.health);
        let longest = |time: fn(Vitals) -> Duration| {
            millis(reports().map(|it| time(it.vitals)).max().unwrap_or_default())
        };

        HealthRow {
            state: gathered.ailment().map_or("healthy", Ailment::name),
            cause: gathered.why_sick(own),
            far: reports().any(|it| it.verdict.is_far),
            broken_link: reports().any(|it| it.verdict.has_broken_link),
            clock_ahead_ms: gathered.clock_ahead_ms(),
            write_ms: longest(|it| it.write_time),
            loop_delay_ms: longest(|it| it.loop_delay),
            distance_ms: longest(|it| it.distance),
        }
    }
}

impl Gathered {
    /// The gravest ailment of any engine.
    pub fn ailment(&self) -> Option<Ailment> {
        self.engines.iter().filter_map(|engine| engine.health.verdict.ailment).min()
    }

    /// The milliseconds by which the node's wall clock is ahead of the majority's, if they differ.
    pub fn clock_ahead_ms(&self) -> Option<i64> {
        self.engines.iter().find_map(|engine| engine.clock_ahead_ms)
    }

    /// Describes the ailment of this node, `own`, if it has one.
    pub fn why_sick(&self, own: NodeId) -> Option<String> {
        let ailment = self.ailment()?;
        if !matches!(ailment, Ailment::Isolated | Ailment::NoLeader) {
            return Some(ailment.explain().into());
        }

        let groups = self.engines.iter().flat_map(|engine| &engine.groups);
        let mut text = match groups.filter(|group| group.leader.is_none()).count() {
            0 => String::from(ailment.explain()),
            leaderless => format!("{leaderless} shards have no known leader"),
        };
        for peer in self.nodes.nodes().filter(|it| it.node != own && !self.hears(it.node)) {
            text += &format!("; node {} at {} is not heard", peer.node, peer.address);
        }
        Some(text)
    }

    /// True if any engine has a link to `node` and does not suspect it of having failed.
    pub fn hears(&self, node: NodeId) -> bool {
        let mut peers = self.engines.iter().flat_map(|engine| &engine.peers);
        peers.any(|peer| peer.node == node && peer.linked && peer.phi < engine::SUSPECTED)
    }
}
