//! Arguments of `tercet init`, and of the hidden `tercet provision`.

use clap::{Args as Group, Subcommand, ValueEnum};
use std::path::PathBuf;

/// Create the node secret and the first admin token, or change an existing node secret
///
/// The command contacts no node. It writes three files, and overwrites none: node-secret.pem for
/// every node, admin.tercet with the administrator's connection string for the addresses in
/// --servers, and ca.pem for HTTP clients. Only their owner can read the first two.
///
/// The other options rewrite these files. Copy node-secret.pem to every node after each change;
/// nodes reload it without a restart. To rotate the CA, use --add-ca, --promote-ca and
/// --retire-ca in this order.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet init --servers 10.0.0.1,10.0.0.2,10.0.0.3\n  \
    tercet init --dir /etc/tercet/security --reset-admin")]
pub struct Init {
    /// Directory of the files; created if it does not exist
    #[arg(long, default_value = ".")]
    pub dir: PathBuf,
    /// Replace the initial admin token, and write the new one to admin.tercet
    #[arg(long, group = "change")]
    pub reset_admin: bool,
    /// Add a CA, which nodes trust but do not use for their certificates yet
    #[arg(long, group = "change")]
    pub add_ca: bool,
    /// Issue the nodes' certificates from the added CA; clients must trust it first
    #[arg(long, group = "change")]
    pub promote_ca: bool,
    /// Stop trusting the CA that no longer issues certificates
    #[arg(long, group = "change")]
    pub retire_ca: bool,
}

/// The set-up steps of `docker/compose.yaml`. They are subcommands because the image has no shell.
/// Each is idempotent.
#[derive(Subcommand, Debug)]
pub enum Provision {
    Nodes(Nodes),
    /// Give Prometheus a token for reading metrics, unless the cluster is open
    Scraper {
        /// Directory for the file `token`
        #[arg(long)]
        dir: PathBuf,
    },
}

/// Create the files of `tercet init` for a new cluster, and leave an existing cluster as it is
#[derive(Group, Debug)]
pub struct Nodes {
    /// Directory for the files of `tercet init`, the nodes' `defaults.toml` and the tool's
    /// `servers`
    #[arg(long)]
    pub dir: PathBuf,
    /// Directory for a copy of ca.pem
    #[arg(long)]
    pub scraper_dir: PathBuf,
    /// Settings that `defaults.toml` starts with
    #[arg(long)]
    pub defaults: PathBuf,
    /// Data directory of an initial member; the cluster is new if all are empty
    #[arg(long, required = true)]
    pub data_dir: Vec<PathBuf>,
    /// The nodes' security mode, which overrides the check of the data directories
    #[arg(long, env = "TERCET_SECURITY", value_enum, ignore_case = true)]
    pub security: Option<Mode>,
}

/// A node's security mode.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    Open,
    Optional,
    Required,
}
