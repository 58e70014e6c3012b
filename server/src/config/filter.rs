//! The setting `log`: a level, or a filter such as `info,engine=debug`.
//!
//! `tracing` treats any word that is not a level as a module name, and then logs only that module.
//! A misspelt level would turn the log off, so unknown words are dropped with a warning.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The log targets: the crates that log, and `audit` for the audit log.
const CRATES: [&str; 3] = ["node", "server", "audit"];
/// The log targets that a filter may name in addition to `CRATES`. A prefix of one, such as
/// `tercet`, is accepted too. `engine` is an alias for `node` and `server`.
const ROOTS: [&str; 3] = ["engine", "tercetd", "glommio"];

/// Parses `text` into a log filter. A directive that can match nothing is left out, with a warning.
pub(super) fn parse(text: &str, warnings: &mut Vec<String>) -> Result<String, String> {
    let mut kept = Vec::new();
    let mut unknown = Vec::new();
    let mut has_default_level = false;
    for directive in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        if let Some(level) = parse_level(directive) {
            kept.push(level);
            has_default_level = true;
        } else if has_known_target(directive) {
            kept.push(respell_level(directive));
        } else {
            unknown.push(directive);
        }
    }

    // Fall back to `info` if nothing is left, or if a dropped word may be a misspelt level.
    let may_have_misspelt_level = !has_default_level && !unknown.is_empty();
    if kept.is_empty() || may_have_misspelt_level {
        kept.insert(0, String::from("info"));
    }

    let filter = kept.join(",");
    let advice = "The levels are off, error, warn, info, debug and trace; the modules begin with node, server, tercetd or engine";
    EnvFilter::builder().parse(&filter).map_err(|e| format!("log is {text:?}: {e}. {advice}"))?;

    warnings.extend(unknown.iter().map(|directive| {
        format!(
            "log: {directive:?} names no level and no module, so the filter is {filter:?}. {advice}"
        )
    }));
    Ok(filter)
}

/// Returns the level that `word` names, spelt as `tracing` expects it.
fn parse_level(word: &str) -> Option<String> {
    match word.trim().to_ascii_lowercase().as_str() {
        "warning" => Some(String::from("warn")),
        word => word.parse::<LevelFilter>().is_ok().then(|| word.to_owned()),
    }
}

/// True if a directive such as `node::net=debug` starts with one of `CRATES` or `ROOTS`.
fn has_known_target(directive: &str) -> bool {
    let target = directive.split([':', '=', '[']).next().unwrap_or_default().trim();
    CRATES.contains(&target) || ROOTS.iter().any(|name| name.starts_with(target))
}

/// Normalizes the level in `TARGET=LEVEL`. Any other directive is returned unchanged.
fn respell_level(directive: &str) -> String {
    if let Some((target, word)) = directive.rsplit_once('=')
        && let Some(level) = parse_level(word)
    {
        return format!("{}={level}", target.trim());
    }
    directive.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_level_off_turns_the_log_off() {
        for (text, filter, warned) in [
            ("off", "off", 0),
            ("WARNING", "warn", 0),
            ("info, engine=warning", "info,engine=warn", 0),
            ("engine::edge=debug", "engine::edge=debug", 0),
            ("tercetd", "tercetd", 0),
            ("node::net=debug,server=warn", "node::net=debug,server=warn", 0),
            ("no", "info", 1),
            ("", "info", 0),
            ("dbug", "info", 1),
            ("inof,engine=debug", "info,engine=debug", 1),
            ("warn,raft=debug", "warn", 1),
        ] {
            let mut warnings = Vec::new();
            assert_eq!(parse(text, &mut warnings).as_deref(), Ok(filter));
            assert_eq!(warnings.len(), warned, "{text}: {warnings:?}");
        }
        assert!(parse("engine=dbug", &mut Vec::new()).unwrap_err().contains("The levels are"));
    }
}
