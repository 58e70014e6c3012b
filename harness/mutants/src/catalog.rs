//! The planted bugs, as the files in `bugs/` describe them.

use crate::Result;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

/// All bugs, by name.
pub type Catalog = BTreeMap<String, Bug>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Bug {
    pub description: String,
    /// Each of these must catch the bug.
    pub caught_by: Vec<Detector>,
    /// The scope that a model check explores, as `make model` takes it.
    pub scope: Option<String>,
    #[serde(rename = "edit")]
    pub edits: Vec<Edit>,
}

/// A check that fails when a bug is enabled.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Detector {
    /// The simulator with ordinary clients.
    Sim,
    /// The simulator's seeds that use topics.
    Topics,
    /// The simulator with gateways.
    Gateways,
    /// The simulator with principals.
    Auth,
    /// The simulator with splits.
    Splits,
    /// The simulation of Raft alone, with membership changes.
    Members,
    /// The simulation of bootstrap and repair.
    Bootstrap,
    /// The model check of Raft.
    Raft,
    /// The model check of near caches.
    Cache,
}

/// One change of source text. Matching ignores white space, comments and trailing commas.
#[derive(Deserialize)]
pub struct Edit {
    pub file: String,
    /// The name of the function that contains `find`.
    pub function: String,
    /// The text directly before `find`, if `find` alone is ambiguous.
    #[serde(default)]
    pub after: String,
    pub find: String,
    #[serde(flatten)]
    pub change: Change,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// Code that runs instead of `find`, which is a whole expression or whole statements.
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
