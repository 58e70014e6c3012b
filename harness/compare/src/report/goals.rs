//! The performance goals, as ratios of Tercet's throughput to another system's, with 64 clients.

use super::summary::{Row, Spread};
use crate::limits::CLIENTS_MAX;
use crate::plan::{Operation, System};
use serde::Serialize;

const QUEUES: &[System] = &[System::Nats, System::Rabbitmq];

/// The goals, as (operation, peers, minimum throughput ratio). Tercet is compared with the fastest
/// of a goal's peers.
const GOALS: [(Operation, &[System], f64); 8] = [
    (Operation::Put, &[System::Etcd], 8.0),
    (Operation::Get, &[System::Etcd], 12.0),
    (Operation::LockPair, &[System::Etcd], 10.0),
    (Operation::Publish, QUEUES, 5.0),
    (Operation::Consume, QUEUES, 5.0),
    (Operation::FanOutConsume, &[System::Rabbitmq], 6.0),
    (Operation::Put, &[System::Valkey], 1.0),
    (Operation::Get, &[System::Valkey], 1.0),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Met,
    Missed,
    /// The result is incomplete. Tercet meets the goal against every product that was measured, but
    /// at least one product that the goal names has no measured throughput ratio.
    NotJudged,
}

/// A goal and its result.
#[derive(Serialize)]
pub struct Judgement {
    pub operation: Operation,
    /// The product that Tercet is compared with. Among the products that the goal names, it is the
    /// fastest one with a measured throughput ratio, or the first one if none was measured.
    pub peer: System,
    pub ratio_min: f64,
    pub ratio: Option<Spread>,
    pub verdict: Verdict,
}

/// Decides whether each goal is met, using the median of the per-round throughput ratios.
pub fn judge(rows: &[Row]) -> Vec<Judgement> {
    let judge = |(operation, peers, ratio_min): (Operation, &[System], f64)| {
        let ratios: Vec<(System, Spread)> = rows
            .iter()
            .filter(|row| row.case.operation == operation && row.case.clients == CLIENTS_MAX)
            .filter(|row| peers.contains(&row.case.system))
            .filter_map(|row| Some((row.case.system, row.ratio?)))
            .collect();
        let fastest = ratios.iter().copied().min_by(|a, b| a.1.median.total_cmp(&b.1.median));
        let (peer, ratio) = fastest.unzip();
        let verdict = match ratio {
            Some(ratio) if ratio.median < ratio_min => Verdict::Missed,
            Some(_) if ratios.len() == peers.len() => Verdict::Met,
            _ => Verdict::NotJudged,
        };
        Judgement { operation, peer: peer.unwrap_or(peers[0]), ratio_min, ratio, verdict }
    };
    GOALS.map(judge).into()
}
