//! The report: samples are summarized over the rounds, judged against the goals, and written as
//! text, Markdown, JSON and SVG.

mod document;
mod goals;
mod picture;
mod python;
mod setup;
mod summary;
mod table;

#[cfg(test)]
mod tests;

pub use python::PythonRow;
pub use setup::Setup;
pub use summary::{Measurement, Sample};

use crate::plan::System;
use crate::systems::Product;
use anyhow::{Context, Result};
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use table::Format;

/// The raw results of a run.
#[derive(Default)]
pub struct Observations {
    pub products: BTreeMap<System, Product>,
    pub samples: Vec<Sample>,
    pub python: Vec<PythonRow>,
    /// One line of installation instructions for each compared system that is not installed.
    pub not_installed: Vec<String>,
    pub errors: Vec<String>,
}

/// A finished comparison. It is serialized as `compare.json`.
#[derive(Serialize)]
pub struct Report {
    setup: Setup,
    products: BTreeMap<System, Product>,
    not_installed: Vec<String>,
    /// Errors from systems, operations and checks. Any error fails the run.
    pub errors: Vec<String>,
    goals: Vec<goals::Judgement>,
    rows: Vec<summary::Row>,
    python: Vec<PythonRow>,
    samples: Vec<Sample>,
}

impl Report {
    pub fn new(setup: Setup, observations: Observations) -> Report {
        let Observations { products, samples, python, not_installed, errors } = observations;
        let rows = summary::rows(&samples);
        let goals = goals::judge(&rows);
        Report { setup, products, not_installed, errors, goals, rows, python, samples }
    }

    pub fn text(&self) -> String {
        document::render(self, Format::Text)
    }

    /// Writes the report in every format into `dir`.
    pub fn write(&self, dir: &Path) -> Result<()> {
        let files = [
            ("compare.txt", self.text()),
            ("compare.md", document::render(self, Format::Markdown)),
            ("compare.json", serde_json::to_string_pretty(self)? + "\n"),
            ("compare.svg", picture::draw(self)?),
        ];
        for (name, text) in files {
            let path = dir.join(name);
            std::fs::write(&path, text)
                .with_context(|| format!("cannot write {}", path.display()))?;
        }
        Ok(())
    }

    /// Returns the name of the product that ran as `system`, which may be Redis instead of Valkey.
    fn name(&self, system: System) -> &'static str {
        self.products.get(&system).map_or(system.name(), |product| product.name)
    }
}
