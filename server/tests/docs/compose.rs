//! Checks that every server setting is listed in `docker/.env.example`, and that Compose passes it
//! to the nodes.

use super::pages::check_generated;
use super::server::help;
use clap::{Arg, CommandFactory};
use server::config::Arguments;

/// The settings that are hard-coded in the Compose file or the image, because ports, volumes and
/// the other nodes depend on them.
const DECIDED: &[&str] =
    &["config", "defaults", "node", "peers", "data-dir", "listen", "advertise", "http", "resp"];

/// Returns each setting with the name of its environment variable.
fn settings() -> Vec<(Arg, String)> {
    let named = |arg: &Arg| Some((arg.clone(), arg.get_env()?.to_str()?.to_owned()));
    Arguments::command().get_arguments().filter_map(named).collect()
}

fn is_decided(arg: &Arg) -> bool {
    arg.get_long().is_some_and(|name| DECIDED.contains(&name))
}

#[test]
fn every_setting_is_in_the_example_environment() {
    let entry = |(arg, name): &(Arg, String)| {
        let (what, default) = help(arg);
        let value = arg.get_value_names().map_or("", |names| names[0].as_str());
        format!("\n# {what}.\n# Default: {default}.\n#{name}={value}\n")
    };
    let (decided, free): (Vec<_>, Vec<_>) =
        settings().into_iter().partition(|it| is_decided(&it.0));
    assert_eq!(decided.len(), DECIDED.len(), "each of them is a setting");
    check_generated("docker/.env.example", "settings", |_| free.iter().map(entry).collect());
    check_generated("docker/.env.example", "decided", |_| decided.iter().map(entry).collect());
}

#[test]
fn compose_hands_every_setting_to_the_nodes_that_it_does_not_decide() {
    let free = settings().into_iter().filter(|(arg, _)| !is_decided(arg));
    check_generated("docker/compose.yaml", "settings", |_| {
        free.map(|(_, name)| format!("  {name}:\n")).collect()
    });
}
