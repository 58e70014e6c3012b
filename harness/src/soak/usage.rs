//! The nodes' use of memory and disk over a run, and the check that it does not keep growing.

use super::{NODES, Plan};
use crate::crowds::Figure;
use std::time::Duration;

/// One node's use at one time.
pub(super) struct Sample {
    pub node: u32,
    pub at: Duration,
    /// The use of memory and of disk.
    pub mib: [f64; 2],
    /// True from a kill until the node is ready again.
    pub is_restarting: bool,
}

/// Use is flat if its mean in the last quarter exceeds that in the third by at most 5 % of the
/// limit.
///
/// The means leave out restarts. A node holds only part of its state then, so a slow restart in the
/// third quarter would look like growth.
pub(super) fn figures(samples: &[Sample], plan: &Plan) -> Vec<Figure> {
    let mut figures = Vec::new();
    for (what, name, limit) in
        [(0, "memory", plan.memory_mib as f64), (1, "disk", plan.disk_mib as f64)]
    {
        for node in 1..=NODES {
            let own = || samples.iter().filter(|it| it.node == node);
            let mean = |quarter: u32| {
                let period = plan.length * (quarter - 1) / 4..plan.length * quarter / 4;
                let within = || own().filter(|it| period.contains(&it.at) && !it.is_restarting);
                within().map(|it| it.mib[what]).sum::<f64>() / within().count() as f64
            };
            let peak = own().map(|it| it.mib[what]).fold(0.0, f64::max);
            figures.extend([
                Figure::of(&format!("{name} of node {node}: peak, MiB"), peak),
                Figure::of("  mean in the third quarter", mean(3)),
                Figure::at_most("  mean in the last quarter", mean(4), mean(3) + limit / 20.0),
            ]);
        }
    }
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks a run of 600 s. `node_2` gives that node's memory at each second, and whether it is
    /// restarting.
    fn is_flat(node_2: impl Fn(u64) -> (f64, bool)) -> bool {
        let sample = |node, second| {
            let (memory, is_restarting) = if node == 2 { node_2(second) } else { (200.0, false) };
            Sample { node, at: Duration::from_secs(second), mib: [memory, 100.0], is_restarting }
        };
        let samples: Vec<_> =
            (0..600).flat_map(|second| (1..=NODES).map(move |node| sample(node, second))).collect();
        figures(&samples, &Plan::SMALL).iter().all(Figure::holds)
    }

    #[test]
    fn a_slow_restart_is_not_growth() {
        assert!(is_flat(|at| if (320..360).contains(&at) { (20.0, true) } else { (200.0, false) }));
    }

    #[test]
    fn growth_fails_the_check() {
        assert!(!is_flat(|at| (100.0 + at as f64 / 10.0, false)));
    }

    #[test]
    fn a_node_that_is_never_ready_again_fails_the_check() {
        assert!(!is_flat(|at| (200.0, at > 400)));
    }
}
