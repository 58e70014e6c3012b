//! `tercet-bench soak`.

use super::Failure;
use super::cluster::{NodeArguments, create_data_dir};
use super::restarts::print_figures;
use super::signals::interrupts;
use crate::soak::{self, Plan};
use clap::{Args, value_parser};
use std::time::Duration;

#[derive(Args, Debug)]
pub(super) struct SoakArguments {
    /// Give each node 2 GiB of memory and 4 GiB of disk, in place of 256 MiB of each, and store 3
    /// million keys.
    #[arg(long)]
    large: bool,
    /// Give each node 16 engines, 1 GiB of memory and 4 GiB of disk, use two tenants, and end with
    /// a backup and its restore.
    #[arg(long, conflicts_with = "large")]
    wide: bool,
    /// Give each node 2 GiB of memory and 4 GiB of disk, keep a Redis list and a sorted set of a
    /// million elements, and end with a backup and its restore.
    #[arg(long, conflicts_with_all = ["large", "wide"])]
    typed: bool,
    /// The length of the run [default: 10; 30 with --large].
    #[arg(long, value_parser = value_parser!(u32).range(1..))]
    minutes: Option<u32>,
    #[command(flatten)]
    node: NodeArguments,
}

/// Runs the soak test, and returns the number of figures that missed their limit.
pub(super) fn soak(arguments: &SoakArguments) -> Result<u64, Failure> {
    let mut plan = match arguments {
        SoakArguments { large: true, .. } => Plan::LARGE,
        SoakArguments { wide: true, .. } => Plan::WIDE,
        SoakArguments { typed: true, .. } => Plan::TYPED,
        _ => Plan::SMALL,
    };
    plan.length = arguments.minutes.map_or(plan.length, |it| Duration::from_secs(60) * it);
    let node = &arguments.node;
    let dir = create_data_dir(node.data_dir.clone())?;
    eprintln!(
        "the nodes' logs and volumes are in {}, and stay there if the run fails",
        dir.display()
    );
    let figures = soak::run(&plan, node.config(soak::NODES, &dir), &interrupts());
    let missed = print_figures(&figures.map_err(|why| Failure::Soak(why.to_string()))?);
    if missed == 0 && !node.keep && node.data_dir.is_none() {
        std::fs::remove_dir_all(&dir).map_err(|why| Failure::File { path: dir, why })?;
    }
    Ok(missed)
}
