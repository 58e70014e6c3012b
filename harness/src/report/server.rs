//! The build and the settings of the measured servers, as their nodes report them.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use wire::text::Readable;

/// The settings that a report leaves out. They identify a node or lead to its credentials, and say
/// nothing about its speed.
const OMITTED: [&str; 18] = [
    "node",
    "peers",
    "data-dir",
    "listen",
    "advertise",
    "http",
    "resp",
    "cors-origins",
    "node-secret",
    "tls-names",
    "tls-cert",
    "tls-key",
    "client-ca",
    "jwt-keys",
    "jwt-issuer",
    "jwt-audience",
    "audit-log",
    "otlp",
];

/// The build and the settings of one node.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
#[serde(default)]
pub struct Server {
    /// The node's id.
    pub node: u64,
    /// The version. For a local process, it includes the commit.
    pub build: String,
    /// The values that the node chose for itself, such as its I/O backend and its WAL writer.
    pub effective: BTreeMap<String, String>,
    /// The node's configuration, with the keys of its TOML file.
    pub settings: BTreeMap<String, String>,
}

impl Server {
    /// Describes a node from its status document.
    pub fn of(status: &Value) -> Server {
        let effective = [
            ("level", &status["level"]),
            ("threads", &status["threads"]),
            ("engines", &status["engines"]),
            ("io", &status["io"]),
            ("wal", &status["writer"]),
            ("group-commit", &status["group_commit"]),
            ("security", &status["security"]["mode"]),
        ];
        let settings = status["config"].as_object().into_iter().flatten();
        let settings = settings.map(|(key, value)| (key.as_str(), value));

        Server {
            node: status["node"].as_u64().unwrap_or_default(),
            build: status["version"].as_str().unwrap_or("unknown").into(),
            effective: texts(effective.into_iter()),
            settings: texts(settings.filter(|(key, _)| !OMITTED.contains(key))),
        }
    }

    /// Returns one line for each group of nodes that have the same build and effective values.
    pub fn describe_all(servers: &[Server]) -> Vec<String> {
        let mut nodes = BTreeMap::<String, Vec<String>>::new();
        for server in servers {
            let values = server.effective.iter().map(|(key, value)| format!(", {key} {value}"));
            let description = format!("tercetd {}{}", server.build, values.collect::<String>());
            nodes.entry(description.readable()).or_default().push(server.node.to_string());
        }

        let line = |(description, nodes): (String, Vec<String>)| {
            let noun = if nodes.len() == 1 { "Node" } else { "Nodes" };
            format!("{noun} {}: {description}", nodes.join(", "))
        };
        nodes.into_iter().map(line).collect()
    }
}

/// Converts values to text, and drops those that are absent.
fn texts<'a>(values: impl Iterator<Item = (&'a str, &'a Value)>) -> BTreeMap<String, String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), String::from);
    values.filter(|(_, value)| !value.is_null()).map(|(key, it)| (key.into(), text(it))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn server(node: u32, version: &str) -> Server {
        let config =
            json!({"node": node, "tls-key": "key.pem", "cache-size": "1GiB", "zone": null});
        Server::of(&json!({"node": node, "version": version, "io": "uring", "config": config}))
    }

    #[test]
    fn only_settings_that_can_affect_speed_are_kept() {
        assert_eq!(server(1, "0.4.0").settings, [("cache-size".into(), "1GiB".into())].into());
    }

    #[test]
    fn nodes_that_differ_are_listed_separately() {
        let servers = [server(1, "0.4.0"), server(2, "0.5.0\x1b"), server(3, "0.4.0")];

        assert_eq!(
            Server::describe_all(&servers),
            ["Nodes 1, 3: tercetd 0.4.0, io uring", r"Node 2: tercetd 0.5.0\x1b, io uring"]
        );
    }
}
