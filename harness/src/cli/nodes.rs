//! `tercet-bench nodes`: starts a cluster for manual experiments.

use super::cluster::{cluster_config, data_dir};
use super::signals::interrupts;
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::cluster::resp::layout_flag;
use clap::Args;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::Duration;
use wire::cache::redis::KeyLayout;

/// The interval for polling the nodes and Ctrl-C.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args, Debug)]
pub(super) struct NodesArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The first client port. The first HTTP port is this number plus 80, and the first Redis port
    /// is this number minus 21.
    #[arg(long, default_value_t = 7400, value_name = "PORT")]
    port: u16,
}

/// Starts nodes and keeps them until Ctrl-C.
pub(super) fn nodes(arguments: &NodesArguments) -> Result<u64, Failure> {
    let interrupted = interrupts();
    let dir = data_dir(&arguments.cluster)?;
    let (mut config, placement) = cluster_config(&arguments.cluster, &dir);
    config.first_port = Some(arguments.port);
    let has_flag = |flag| config.tercetd.as_deref().is_none_or(|it| has_flag(it, flag));
    let is_chosen = std::env::var_os("TERCET_RESP_LAYOUT").is_some()
        || config.flags.iter().any(|it| it.contains("--resp-layout"));
    let layout = layout_flag(KeyLayout::Single).filter(|_| has_flag("--resp-layout") && !is_chosen);
    config.resp = has_flag("--resp");
    config.flags.extend(layout);
    let mut cluster = Cluster::start(config)?;
    println!("{}; data and logs in {}", placement.description, dir.display());
    for node in cluster.nodes() {
        println!(
            "node {}: {}   http://{}/status   {}ready after {:.0} ms, process {}",
            node.node,
            node.address,
            node.http,
            node.resp.map(|resp| format!("redis://{resp}   ")).unwrap_or_default(),
            node.startup_ms,
            cluster.pid(node.node).unwrap_or_default()
        );
    }
    let all: Vec<String> = cluster.addresses().iter().map(ToString::to_string).collect();
    println!("\nTry, in another shell:");
    let this = std::env::current_exe().ok();
    if let Some(programs) = this.as_deref().and_then(Path::parent) {
        println!("  export PATH={}:$PATH", programs.display());
    }
    println!("  export TERCET_SERVERS={}", all.join(","));
    println!("  tercet status");
    println!("  tercet lock run demo -- sleep 1");
    println!("  tercet queue push jobs hello && tercet queue pop jobs --ack");
    if let Some(resp) = cluster.nodes()[0].resp {
        println!("  redis-cli -p {} set greeting hello", resp.port());
    }
    println!(
        "\nCtrl-C stops them{}.",
        if arguments.cluster.node.keep { "" } else { " and removes their data" }
    );
    while !interrupted.load(Ordering::Relaxed) {
        for node in 1..=arguments.cluster.nodes {
            cluster.check(node)?;
        }
        sleep(POLL_INTERVAL);
    }
    cluster.stop()?;
    Ok(0)
}

/// True if this `tercetd` has a flag. An older build would reject it.
fn has_flag(tercetd: &Path, flag: &str) -> bool {
    let help = Command::new(tercetd).arg("--help").output();
    help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains(flag))
}
