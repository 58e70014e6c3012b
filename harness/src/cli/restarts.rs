//! `tercet-bench restarts`: what a rolling restart costs a client.

use super::bench::{cluster_config, data_dir};
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::restarts::{self, Patience};
use std::time::Duration;

const TARGET: Patience = Patience { deadline: Duration::from_millis(200), gap_ms: 50.0 };

/// Prints each figure with its limit. Gives how many miss theirs.
pub(super) fn restarts(arguments: &ClusterArguments) -> Result<u64, Failure> {
    let (config, _) = cluster_config(arguments, &data_dir(arguments)?);
    let figures = restarts::restarts(&mut Cluster::start(config)?, TARGET)?;
    figures.iter().for_each(|figure| println!("{}", figure.line()));
    Ok(figures.iter().filter(|figure| !figure.holds()).count() as u64)
}
