//! Finds the reasons why a load's figures may not mean what they seem to.

use super::{ScenarioReport, grouped};
use crate::load::Via;
use crate::scenario::Scenario;

/// Retries or unserved requests are mentioned if they exceed one in this many operations.
const MENTIONED_PART: u64 = 100;

/// Returns a warning for each caveat of `load`, which ran on a cluster of `shards` shards.
pub fn of(load: &ScenarioReport, shards: u32) -> Vec<String> {
    let count = |number: u64| grouped(number as f64);
    let is_frequent = |number: u64| number > load.operations / MENTIONED_PART;
    let mut warnings = Vec::new();

    if load.operations == 0 {
        warnings.push("no request was answered during the measurement. Raise --seconds".into());
    }
    if let Some(refusal) = &load.refusal
        && (load.errors_total > 0 || is_frequent(load.retries))
    {
        let errors = count(load.errors_total);
        let retries = count(load.retries);
        warnings
            .push(format!("errors: {errors}, retries: {retries}. The first refusal: {refusal}"));
    }
    if is_frequent(load.unserved) {
        warnings.push(format!(
            "the rate was not reached: {} requests were never sent. Lower --rate, or raise \
             --connections or --depth",
            count(load.unserved)
        ));
    }

    warnings.extend(unused_shards(load, shards));
    warnings
}

/// Warns if the load has too few connections to use the keys of every shard.
fn unused_shards(load: &ScenarioReport, shards: u32) -> Option<String> {
    let scenario: Scenario = load.name.parse().ok()?;
    let used = if load.via == Via::Wire { load.connections } else { load.connections * load.depth };
    if !scenario.uses_keys() || scenario.is_by_clients() || used >= shards as usize {
        return None;
    }

    let keys = grouped(load.keys as f64 * used as f64 / f64::from(shards));
    Some(format!(
        "it used only {used} of the {shards} shards, and about {keys} of the keys. A connection \
         uses one shard, so raise --connections"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{LoadConfig, LoadReport};

    #[test]
    fn each_caveat_has_its_warning_and_a_plain_load_has_none() {
        let config = LoadConfig::new(Scenario::CacheGet, (4, 1));
        let empty = ScenarioReport::of(&config, &LoadReport::default(), &[], None);
        let refusal = Some("over the quota".into());
        let plain =
            ScenarioReport { operations: 1_000, retries: 10, unserved: 10, refusal, ..empty };
        assert_eq!(of(&plain, 4), [""; 0]);

        for (load, shards, warning) in [
            (ScenarioReport { retries: 11, ..plain.clone() }, 4, "over the quota"),
            (ScenarioReport { errors_total: 1, ..plain.clone() }, 4, "over the quota"),
            (ScenarioReport { unserved: 11, ..plain.clone() }, 4, "11 requests were never sent"),
            (plain.clone(), 16, "4 of the 16 shards, and about 25,000 of the keys"),
        ] {
            let warnings = of(&load, shards);
            assert!(matches!(&warnings[..], [it] if it.contains(warning)), "{warnings:?}");
        }
    }
}
