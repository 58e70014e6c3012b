//! Warnings about environment variables that resemble a setting's variable.
//!
//! An unknown `TERCET_*` variable is not an error, because clients, Compose and Kubernetes share
//! the prefix.

use super::Arguments;
use clap::CommandFactory;

const PREFIX: &str = "TERCET_";
/// Environment variables of the CLI and of Compose that a node may inherit, without the `TERCET_`
/// prefix.
const OTHERS: [&str; 5] = ["MEMLOCK", "NODES", "QUEUE", "SERVER", "SERVERS"];
/// The Jaro similarity above which a name counts as a misspelling.
const SIMILARITY_MIN: f64 = 0.8;

/// Returns warnings about misspelt environment variables. The warnings omit the values, which may
/// be secrets.
pub(super) fn warnings() -> Vec<String> {
    let known = known_names();
    let warnings = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str()?;
        let meant = likely(name, &value.to_string_lossy(), &known)?;
        let name = name.escape_debug();
        Some(format!("ignoring the unknown variable {name}. Did you mean {PREFIX}{meant}?"))
    });
    warnings.collect()
}

/// The names of the settings' environment variables, without the `TERCET_` prefix.
fn known_names() -> Vec<String> {
    let command = Arguments::command();
    let names = command.get_arguments().filter_map(|it| it.get_env()?.to_str());
    names.filter_map(|it| it.strip_prefix(PREFIX)).map(String::from).collect()
}

/// The known name that was probably meant, if this variable is misspelt.
fn likely<'a>(variable: &str, value: &str, known: &'a [String]) -> Option<&'a str> {
    let normalized = variable.to_ascii_uppercase().replace('-', "_");
    let name = normalized.strip_prefix(PREFIX)?;
    let is_known = normalized == variable && known.iter().any(|it| it == name);
    if is_known || OTHERS.contains(&name) || is_service_link(name, value) {
        return None;
    }

    let scored = known.iter().map(|known| (strsim::jaro(name, known), known.as_str()));
    let close = scored.filter(|(score, known)| {
        *score > SIMILARITY_MIN || known.split('_').any(|word| word == name)
    });
    close.max_by(|(one, _), (other, _)| one.total_cmp(other)).map(|(_, known)| known)
}

/// Whether Kubernetes sets this variable for a service whose name starts with `tercet`.
fn is_service_link(name: &str, value: &str) -> bool {
    ["SERVICE_HOST", "SERVICE_PORT", "_TCP"].iter().any(|part| name.contains(part))
        || (name.ends_with("PORT") && value.starts_with("tcp://"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_variable_gets_the_likely_name() {
        for (variable, meant) in [
            ("TERCET_NODESECRET", "NODE_SECRET"),
            ("TERCET_NODE_SECRET_FILE", "NODE_SECRET"),
            ("tercet_node-secret", "NODE_SECRET"),
            ("TERCET_PEER", "PEERS"),
            ("TERCET_DIR", "DATA_DIR"),
            ("TERCET_HTTP_PORT", "HTTP"),
        ] {
            assert_eq!(likely(variable, "1", &known_names()), Some(meant), "{variable}");
        }
    }

    #[test]
    fn the_variables_of_settings_clients_and_kubernetes_get_no_warning() {
        let names = "PEERS CONFIG SERVERS DEADLINE IMAGE PORT HTTP_PORT NODES_PORT SERVICE_HOST SERVICE_PORT_HTTP PORT_7400_TCP_ADDR NODES_SERVICE_PORT";
        for name in names.split(' ') {
            let variable = format!("{PREFIX}{name}");
            assert_eq!(likely(&variable, "tcp://10.0.0.1:7400", &known_names()), None, "{name}");
        }
    }
}
