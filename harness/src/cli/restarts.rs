//! `tercet-bench restarts` and `watchers`: what a rolling restart costs a client, and what those who watch do.

use super::bench::{cluster_config, data_dir};
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::restarts::{self, Patience};
use crate::crowds::{Figure, watchers};
use std::time::Duration;

const TARGET: Patience = Patience { deadline: Duration::from_millis(200), gap_ms: 50.0 };

/// Prints each figure with its limit. Gives how many miss theirs.
pub(super) fn restarts(arguments: &ClusterArguments) -> Result<u64, Failure> {
    let (config, _) = cluster_config(arguments, &data_dir(arguments)?);
    Ok(tell(&restarts::restarts(&mut Cluster::start(config)?, TARGET)?))
}

/// The same.
pub(super) fn watchers(arguments: &ClusterArguments) -> Result<u64, Failure> {
    let (config, _) = cluster_config(arguments, &data_dir(arguments)?);
    Ok(tell(&watchers::watchers(&Cluster::start(config)?)?))
}

/// Prints each figure with its limit. Returns the number of missed limits.
pub(super) fn tell(figures: &[Figure]) -> u64 {
    figures.iter().for_each(|figure| println!("{}", figure.line()));
    figures.iter().filter(|figure| !figure.holds()).count() as u64
}
