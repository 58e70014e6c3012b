//! Support for log filters that use the module paths of earlier releases, such as `engine=debug` or
//! `engine::edge::birth=debug`.
//!
//! A directive `TARGET=LEVEL` applies to every log target that starts with `TARGET`, and the
//! longest match wins. In earlier releases, all targets but `tercetd` started with
//! `engine::edge::`. For a directive that matches such an old target, this module adds one for the
//! current target, as listed in `TARGETS`. For example, `engine::edge::birth=debug` adds
//! `node::bootstrap=debug`.

/// The common prefix of the log targets of earlier releases.
const EDGE: &str = "engine::edge::";

/// Maps each log target of earlier releases, without the `EDGE` prefix, to its current target.
const TARGETS: &[(&str, &str)] = &[
    ("birth", "node::bootstrap"),
    ("birth::prober", "node::bootstrap::probe"),
    ("control", "server::control"),
    ("control::pages", "server::control::pages"),
    ("control::systemd", "server::control::systemd"),
    ("control::timings", "server::control::timings"),
    ("control::works", "server::control::writers"),
    ("core", "node::data_plane::worker"),
    ("core::effects", "node::data_plane::worker::effects"),
    ("core::peers", "node::data_plane::worker::peers"),
    ("core::seat", "node::data_plane::worker::hosted"),
    ("core::sockets", "node::data_plane::worker::sockets"),
    ("data", "node::data_plane::common"),
    ("files", "node::storage::files"),
    ("http", "server::http"),
    ("otlp", "server::telemetry::otlp"),
    ("recover", "server::restore::recover"),
    ("repair", "node::data_plane::repair"),
    ("restore", "server::restore"),
    ("wal", "node::storage::wal"),
    ("wal::trial", "node::storage::wal::trial"),
];

/// Returns the filter, with each directive for an old log target copied for the corresponding
/// current targets.
pub(super) fn extend(filter: &str) -> String {
    let split = |directive| str::split_at(directive, target_len(directive));
    let mut directives: Vec<(&str, &str)> = filter.split(',').map(split).collect();
    // Sort the most specific directives last, because the last directive for a target wins.
    directives.sort_by_key(|(target, _)| target.len());

    let mut extended = String::new();
    for (target, rest) in directives {
        for present in present_targets(target) {
            extended += &format!("{present}{rest},");
        }
    }
    extended + filter
}

fn target_len(directive: &str) -> usize {
    directive.find(['=', '[']).unwrap_or(directive.len())
}

fn present_targets(target: &str) -> Vec<&'static str> {
    if !target.is_empty() && EDGE.starts_with(target) {
        return vec!["node", "server"];
    }
    let Some(module) = target.strip_prefix(EDGE) else { return Vec::new() };
    let matching = TARGETS.iter().filter(|(released, _)| released.starts_with(module));
    matching.map(|(_, present)| *present).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;
    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    #[test]
    fn a_released_filter_selects_the_same_log_lines() {
        let (probe, peers) = ("node::bootstrap::probe", "node::data_plane::worker::peers");
        for (filter, target, is_selected) in [
            ("info,engine=debug", peers, true),
            ("info,engine=debug", "server::control", true),
            ("info,engine=debug", "tercetd", false),
            ("engine", probe, true),
            ("engine::edge=debug", probe, true),
            ("engine::edge::birth=debug", probe, true),
            ("engine::edge::birth=debug", peers, false),
            ("engine::edge::core::peers=debug", peers, true),
            ("engine::edge::data=debug", peers, false),
            ("engine::edge=off,engine=debug", peers, false),
            ("engine::edge::core::peers=off,engine::edge::core=debug", peers, false),
            ("node=off,engine=debug", peers, false),
            ("engine::raft=debug", peers, false),
            ("tercetd=debug", peers, false),
            ("debug", peers, true),
        ] {
            let targets: Targets = extend(filter).parse().unwrap();
            assert_eq!(targets.would_enable(target, &Level::DEBUG), is_selected, "{filter}");
        }
    }

    #[test]
    fn every_present_target_is_a_module() {
        for (_, target) in TARGETS {
            let path = target.replacen("::", "/src/", 1).replace("::", "/");
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
            assert!(path.is_dir() || path.with_extension("rs").is_file(), "{target}");
        }
    }
}
