//! Tests the files in docker/monitoring with a real Prometheus that scrapes three nodes.

use client::{Client, Error};
use fixture::{Nodes, Setup};
use harness::cluster::ask::http_get;
use serde_json::Value;
use std::fs::{self, File};
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use wait::TIMEOUT;

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docker/monitoring");
const INSTALL: &str = "it is installed: apt-get install prometheus";

#[test]
fn each_alert_is_silent_while_all_is_well_and_fires_when_it_is_not() {
    promtool(&["check", "config", "prometheus.yml"], Stdio::null()).unwrap();
    promtool(&["test", "rules", "rules.test.yml"], Stdio::null()).unwrap();
    for (_, alert) in read("rules.yml").lines().filter_map(|line| line.split_once("alert: ")) {
        assert!(read("rules.test.yml").contains(alert), "{alert} has no test");
    }
}

#[test]
fn prometheus_has_data_for_each_panel_and_each_rule_and_likes_the_names() {
    let cluster = Setup::replicated(3).start();
    let (prometheus, client) = (Prometheus::of(&cluster), cluster.client());
    let topic = client.topic("\"stays\"");
    topic.subscribe("audit", Default::default()).wait().unwrap();
    topic.send("x").wait().unwrap();
    let queries = queries();
    assert!(queries.len() > 30, "the queries were not found");
    for query in queries {
        wait::until(&format!("there is data for {query}"), || {
            load(&client).unwrap();
            prometheus.has(&query)
        });
    }
    let scraped = cluster.data_dir().join("scraped");
    for node in cluster.nodes() {
        for path in ["/metrics", "/v1/metrics/queues", "/v1/metrics/usage"] {
            fs::write(&scraped, http_get(node.http, path, TIMEOUT).unwrap().1).unwrap();
            promtool(&["check", "metrics"], File::open(&scraped).unwrap().into()).unwrap();
        }
    }
}

/// Returns the PromQL queries that must yield data:
/// - a few comparisons with values that this test's cluster must report;
/// - the queries of every Grafana panel;
/// - the name of each metric that `rules.yml` uses.
fn queries() -> Vec<String> {
    let dashboard: Value =
        serde_json::from_str(&read("grafana/dashboards/tercet.json")).expect("it is JSON");
    let panels = dashboard["panels"].as_array().expect("it has panels").iter();
    let shown = panels
        .flat_map(|it| it["targets"].as_array().expect("each has queries"))
        .map(|it| it["expr"].as_str().expect("each is text"));
    let rules = read("rules.yml");
    let named = rules
        .split(|c: char| !c.is_alphanumeric() && !"_:".contains(c))
        // Skip the certificate metrics, because these nodes run without TLS.
        .filter(|it| it.contains("tercet_") && !it.starts_with("tercet_tls_certificate_"));
    let known = [
        "sum(up) == 9",
        r#"sum(tercet_topic_messages{topic='"stays"',state='ready'}) == 1"#,
        "max(tercet_topic_oldest_message_seconds) > 0.5",
        "kind:tercet_request_duration_seconds:p50_1m{kind='CachePut'} > 0.00001 < 5",
    ];
    known.into_iter().chain(shown).chain(named).map(String::from).collect()
}

fn load(client: &Client) -> Result<(), Error> {
    client.lock("a").acquire().wait()?.release().wait()?;
    client.queue("a").push("x").wait()?;
    client.queue("a").pop(TIMEOUT, TIMEOUT).wait()?.expect("it was pushed").ack().wait()?;
    client.cache().put("a", "x").wait()?;
    client.cache().get("a").wait().map(drop)
}

/// A Prometheus process, which is killed on drop.
struct Prometheus {
    child: Child,
    url: String,
}

impl Prometheus {
    fn of(cluster: &Nodes) -> Prometheus {
        let mut config = read("prometheus.yml")
            .replace("5s", "1s")
            .replace("rules.yml", &format!("'{FILES}/rules.yml'"));
        for (id, node) in (1..).zip(cluster.nodes()) {
            config = config.replace(&format!("tercet{id}:7480"), &node.http.to_string());
        }
        let (dir, address) = (
            cluster.data_dir(),
            TcpListener::bind("127.0.0.90:0")
                .and_then(|it| it.local_addr())
                .expect("a port is free"),
        );
        fs::write(dir.join("prometheus.yml"), config).expect("it is written");
        let child = Command::new("prometheus")
            .args([
                "--config.file=prometheus.yml",
                "--storage.tsdb.path=prometheus",
                "--log.level=error",
            ])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(dir)
            .spawn();
        Prometheus { child: child.expect(INSTALL), url: format!("http://{address}") }
    }

    /// Returns true if a PromQL query yields at least one value other than NaN.
    fn has(&self, query: &str) -> bool {
        let printed = promtool(&["query", "instant", &self.url, query], Stdio::null());
        printed.is_ok_and(|rows| rows.lines().any(|row| row.contains("=>") && !row.contains("NaN")))
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // Ignore errors, because the process may already have exited.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn read(file: &str) -> String {
    fs::read_to_string(format!("{FILES}/{file}")).expect("it is there")
}

/// Runs `promtool`, and returns its output.
fn promtool(words: &[&str], input: Stdio) -> Result<String, String> {
    let output = Command::new("promtool")
        .args(words)
        .current_dir(FILES)
        .env("NO_PROXY", "*")
        .stdin(input)
        .output()
        .expect(INSTALL);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}
