//! The catalog of planted bugs, which is read from the files in `bugs/`.

use crate::Result;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// All planted bugs, by name.
pub type Catalog = BTreeMap<String, Bug>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bug {
    pub description: String,
    /// The detectors that must each catch the bug.
    pub caught_by: Vec<Detector>,
    /// The scope that a model check explores, in the syntax that `make model` accepts.
    pub scope: Option<String>,
    /// The simulator seed at which the search starts. It caught the bug when `--renew` last ran.
    #[serde(default)]
    pub seed: u64,
    /// If true, the simulator draws no further features. A seed then runs several times faster,
    /// which suits a bug that few seeds catch.
    #[serde(default)]
    pub alone: bool,
    #[serde(rename = "edit")]
    pub edits: Vec<Edit>,
}

/// A check that detects a planted bug by failing when the bug is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Detector {
    /// The simulator, with native clients forced on. The next detectors each force another feature
    /// on.
    Sim,
    NearCaches,
    Topics,
    Subscriptions,
    Gateways,
    Auth,
    Redis,
    Tight,
    Splits,
    Upgrades,
    /// The simulator with little room, and with tenants.
    Tenants,
    /// The simulator's drill of a half-broken node.
    SickNode,
    /// The simulation of Raft alone, with membership changes.
    Members,
    /// The simulation of bootstrap and repair.
    Bootstrap,
    /// The model checker for Raft.
    Raft,
    /// The model checker for the near-cache protocol.
    Cache,
    /// The engine's scripted tests of copies, restarts, room, sessions, splits, time,
    /// subscriptions, lingering and the journal, for cases that random seeds rarely reach.
    Engine,
    /// The client core's scripted tests of splits, gateways and silent connections.
    Client,
}

/// One change of source text. Matching ignores white space, comments and trailing commas.
#[derive(Deserialize)]
pub struct Edit {
    pub file: String,
    /// The name of the function that contains `find`.
    pub function: String,
    /// The source text directly before `find`. It selects one match when `find` occurs several
    /// times.
    #[serde(default)]
    pub after: String,
    pub find: String,
    #[serde(flatten)]
    pub change: Change,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// Code that runs instead of the text in `find`. That text must be a whole expression or whole
    /// statements.
    Replace(String),
    /// Statements that run before the statement that begins with `find`.
    Insert(String),
}

/// Reads the catalog of the source tree at `root`.
pub fn load(root: &Path) -> Result<Catalog> {
    let mut catalog = Catalog::new();
    for file in fs::read_dir(root.join("harness/mutants/bugs"))? {
        let path = file?.path();
        let bugs: Catalog = toml::from_str(&fs::read_to_string(&path)?)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        for (name, bug) in bugs {
            if bug.caught_by.is_empty() || bug.edits.is_empty() {
                return Err(format!("{name} needs a detector in `caught_by`, and an edit").into());
            }
            if catalog.insert(name.clone(), bug).is_some() {
                return Err(format!("two bugs are named {name}").into());
            }
        }
    }
    Ok(catalog)
}

/// Writes a bug's new first seed into the catalog of the source tree at `root`.
pub fn renew_seed(root: &Path, name: &str, seed: u64) -> Result<()> {
    for file in fs::read_dir(root.join("harness/mutants/bugs"))? {
        let path = file?.path();
        if let Some(text) = with_seed(&fs::read_to_string(&path)?, name, seed) {
            return Ok(fs::write(path, text)?);
        }
    }
    Err(format!("harness/mutants/bugs has no bug named {name}").into())
}

/// Returns a catalog file's text with another seed for the bug `name`, or `None` if the file lacks
/// that bug.
pub fn with_seed(text: &str, name: &str, seed: u64) -> Option<String> {
    let start = text.find(&format!("[{name}]\n"))?;
    let end = start + text[start..].find(&format!("[[{name}.edit]]"))?;

    let fields = text[start..end].lines().filter(|line| !line.starts_with("seed = "));
    let fields: String = fields.map(|line| format!("{line}\n")).collect();
    Some(format!("{}{fields}seed = {seed}\n{}", &text[..start], &text[end..]))
}
