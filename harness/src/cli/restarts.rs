//! `tercet-bench restarts` measures how a rolling restart affects clients, and
//! `tercet-bench watchers` measures how HTTP monitoring affects them.

use super::cluster::{cluster_config, data_dir};
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::restarts::{self, RestartLimits};
use crate::crowds::{Figure, watchers};
use std::time::Duration;

const TARGET: RestartLimits = RestartLimits { deadline: Duration::from_millis(200), gap_ms: 50.0 };

/// Measures a rolling restart. Returns the number of measurements that violate their limits.
pub(super) fn restarts(arguments: &ClusterArguments) -> Result<u64, Failure> {
    let (config, _) = cluster_config(arguments, &data_dir(arguments)?);
    Ok(print_figures(&restarts::restarts(&mut Cluster::start(config)?, TARGET)?))
}

/// Measures the effect of HTTP monitoring. Returns the number of measurements that violate their
/// limits.
pub(super) fn watchers(arguments: &ClusterArguments) -> Result<u64, Failure> {
    let (config, _) = cluster_config(arguments, &data_dir(arguments)?);
    Ok(print_figures(&watchers::watchers(&Cluster::start(config)?)?))
}

/// Prints each measurement with its limit. Returns the number of measurements that violate their
/// limits.
pub(super) fn print_figures(figures: &[Figure]) -> u64 {
    figures.iter().for_each(|figure| println!("{}", figure.line()));
    figures.iter().filter(|figure| !figure.holds()).count() as u64
}
