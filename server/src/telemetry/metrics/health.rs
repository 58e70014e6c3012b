//! The metrics of the node's health.

use super::Families;
use crate::telemetry::status::{Facts, Gathered};
use engine::health::Ailment;
use std::fmt;

/// Encodes the node's ailment, its clock's skew, and whether it is cordoned.
pub(super) fn encode(facts: &Facts, gathered: &Gathered, out: &mut Families<'_>) -> fmt::Result {
    let ailment = gathered.ailment();
    let causes = Ailment::ALL.map(|it| ([("cause", it.name())], f64::from(ailment == Some(it))));
    out.gauge("node_sick", "1 for the cause by which the node is sick, if it is", causes)?;

    let ahead_ms = gathered.clock_ahead_ms().unwrap_or(0);
    let help = "Time by which the wall clock is ahead of the majority's; 0 within 2 s";
    out.single_gauge("node_clock_ahead_seconds", help, ahead_ms as f64 / 1e3)?;

    let is_cordoned = gathered.nodes.leadership().cordoned.contains(&facts.node);
    let help = "1 while an operator keeps leadership off the node";
    out.single_gauge("node_cordoned", help, f64::from(is_cordoned))
}
