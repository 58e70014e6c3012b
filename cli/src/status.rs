//! `tercet status` shows node reachability and shard leaders, either once or as a stream of
//! changes. It can also fetch the status from a node's HTTP port.

use crate::Done;
use crate::args::{Common, Status};
use crate::cluster::table::{self, show_phi, state_name};
use crate::http::{Endpoint, Limits};
use crate::output::colour::{RED, YELLOW};
use crate::output::{Failure, Output, exit};
use crate::probes::probe_all;
use crate::usage;
use client::admin::Change;
use client::survey::{Group, Growth, State, View, messages_lost, statuses};
use client::text::format_ranges;
use client::{Code, Error, Node, Placement, Probe};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wire::text::Readable;

/// The maximum size of a node's status document, in bytes.
const STATUS_BYTES_MAX: u64 = 16 << 20;
/// The time for which a refusal for lack of room causes a warning, in milliseconds.
const REFUSAL_SHOWN_MS: u64 = 60_000;
/// The duration of one long poll for changes.
const WATCH_WAIT: Duration = Duration::from_secs(60);
/// The pause before a retry when no node has answered.
const WATCH_PAUSE: Duration = Duration::from_millis(500);

pub fn status(common: &Common, status: &Status, output: &Output) -> Done {
    if let Some(url) = &status.http {
        return print_fetched(common, url, output);
    }
    if status.watch {
        return watch(common, output);
    }

    let topology = common.transport.topology(&common.servers)?;
    let probes = probe_all(&common.transport, &topology.nodes)?;
    if probes.iter().all(Result::is_err) {
        output.note("tercet: the cluster answers at --servers, but at none of the addresses that its nodes advertise. Check their --advertise or --peers")?;
    }

    let view = View::new(&topology, &probes);
    let state = Growth::new(&statuses(&probes)).state(&view);
    let mut document = document(&topology.nodes, &view, &probes);
    let mut text = table(&topology.nodes, &view, &probes, status, output);

    // A read of the usage would wait for every shard that has no leader.
    let is_served = !matches!(state, State::NoLeader | State::NoMajority);
    let usage = if is_served { usage::read(common) } else { Ok(None) };
    match usage {
        Ok(Some(usage)) => {
            document["limit_warnings"] = usage::warnings_json(&usage);
            text += &usage::warnings(&usage, output);
        }
        Ok(None) => {}
        Err(error) => output.note(&format!("tercet: the limits were not checked: {error}"))?,
    }

    output.result(&document, text.trim_end())?;
    Ok(ExitCode::from(exit::of_state(state)))
}

/// Prints the status document that a node serves over HTTP.
fn print_fetched(common: &Common, url: &str, output: &Output) -> Done {
    let body = fetch(common, url)
        .map_err(|why| Failure::Other(exit::UNAVAILABLE, format!("{url}: {why}")))?;
    let document: Value = serde_json::from_str(&body).map_err(|why| {
        Failure::Other(exit::FAILED, format!("{url} did not return valid JSON: {why}"))
    })?;

    let text = serde_json::to_string_pretty(&document).unwrap_or(body);
    output.result(&document, &text)?;
    Ok(ExitCode::SUCCESS)
}

/// Prints the cluster's changes until interrupted.
fn watch(common: &Common, output: &Output) -> Done {
    let begun = Instant::now();
    let mut watch = common.transport.watch(common.servers.clone());
    let mut is_outage_reported = false;

    // The first failure is not retried, because the addresses are probably wrong.
    let mut changes = watch.next(WATCH_WAIT)?;
    loop {
        for change in &changes {
            let after = begun.elapsed();
            let seconds = after.as_secs_f64();
            let document =
                json!({ "after_ms": after.as_millis() as u64, "change": change_json(change) });
            output.result(&document, &format!("{seconds:9.3}  {}", change_text(change)))?;
        }

        changes = match watch.next(WATCH_WAIT) {
            Ok(changes) => {
                is_outage_reported = false;
                changes
            }
            Err(error) => {
                if !is_outage_reported {
                    is_outage_reported = true;
                    let seconds = begun.elapsed().as_secs_f64();
                    output.note(&format!("{seconds:9.3}  no node answers; waiting: {error}"))?;
                }
                std::thread::sleep(WATCH_PAUSE);
                Vec::new()
            }
        };
    }
}

/// Converts a cluster change to JSON.
fn change_json(change: &Change) -> Value {
    match change {
        Change::Told { node, address } => {
            json!({ "kind": "told-by", "node": node, "address": address })
        }
        Change::Node(node) => {
            json!({ "kind": "node", "node": node.id, "address": node.address, "engines": node.engines })
        }
        Change::Gone(node) => json!({ "kind": "gone", "node": node.id, "address": node.address }),
        Change::Shard { was, is } => {
            // Leader 0 means that no leader is known.
            let leader = |placement: &Placement| (placement.leader > 0).then_some(placement.leader);
            json!({
                "kind": "shard",
                "shard": is.shard,
                "leader": leader(is),
                "replicas": is.replicas,
                "was_leader": was.as_ref().and_then(leader),
                "was_replicas": was.as_ref().map(|was| &was.replicas),
            })
        }
    }
}

/// Formats a cluster change as text.
fn change_text(change: &Change) -> String {
    let leader_text = |leader: u32| match leader {
        0 => String::from("no leader"),
        leader => format!("leader {leader}"),
    };
    match change {
        Change::Told { node, address } => format!("watching through node {node} at {address}"),
        Change::Node(node) => format!("node {} is at {}", node.id, node.address),
        Change::Gone(node) => format!("node {} was removed", node.id),
        Change::Shard { was: None, is } => {
            format!("shard {}: {}, replicas {:?}", is.shard, leader_text(is.leader), is.replicas)
        }
        Change::Shard { was: Some(was), is } => {
            let mut text = format!("shard {}:", is.shard);
            if was.leader != is.leader {
                let _ =
                    write!(text, " {} (was {})", leader_text(is.leader), leader_text(was.leader));
            }
            if was.replicas != is.replicas {
                let _ = write!(text, " replicas {:?} (was {:?})", is.replicas, was.replicas);
            }
            text
        }
    }
}

/// Converts the cluster's status to JSON. `probes` has one result for each of `nodes`.
fn document(nodes: &[Node], view: &View, probes: &[Result<Probe, Error>]) -> Value {
    let statuses = statuses(probes);
    let lost = messages_lost(&statuses);
    let growth = Growth::new(&statuses);

    let mut node_rows = Vec::new();
    for ((node, probe), status) in nodes.iter().zip(probes).zip(&statuses) {
        node_rows.push(node_json(node, probe, status.as_ref(), view, &growth));
    }

    // Group 0 is the meta shard, which appears only in "groups".
    let shard_rows = view.groups.iter().skip(1).map(|group| shard_json(group, &lost));

    json!({
        "cluster": view.cluster,
        "state": growth.state(view).name(),
        "nodes": node_rows,
        "shards": shard_rows.collect::<Vec<_>>(),
        "split": table::split(&growth),
        "critical_zones": growth.critical_zones(view),
        "reverts": table::reverts(view, &growth),
        "groups": view.groups.iter().map(|it| table::group(it, &growth)).collect::<Vec<_>>(),
    })
}

fn node_json(
    node: &Node,
    probe: &Result<Probe, Error>,
    status: Option<&Value>,
    view: &View,
    growth: &Growth,
) -> Value {
    let seen = view.node(node.id);
    let mut row = json!({
        "id": node.id,
        "address": node.address,
        "engines": node.engines,
        "up": probe.is_ok(),
        "health": seen.map(|seen| table::health(seen, growth)),
        "cordoned": growth.cordoned.contains(&node.id),
        "phi": seen.and_then(|seen| seen.phi),
        "peer_round_trip_us": seen.and_then(|seen| seen.round_trip_us),
        "leads": led_by(node.id, view),
    });

    match probe {
        Ok(probe) => {
            row["round_trip_us"] = json!(probe.round_trip.as_secs_f64() * 1e6);
            row["security"] = json!(status.map(security_mode));
            row["status"] = json!(status);
        }
        Err(error) => row["error"] = json!(error.to_string()),
    }
    row
}

/// Converts a data shard to JSON. `messages_lost` maps a group to its number of lost messages.
fn shard_json(group: &Group, messages_lost: &BTreeMap<u32, u64>) -> Value {
    let replicas: Vec<u32> = group.members.iter().map(|member| member.node).collect();
    json!({
        "shard": group.group - 1,
        "leader": group.leader,
        "replicas": replicas,
        "lacks_pages": group.lacks_pages(),
        "messages_lost": messages_lost.get(&group.group).unwrap_or(&0),
    })
}

/// Describes a node's use of memory and disk space, and warns of a shortage. Returns `None` for a
/// node of an older release, which does not report them.
fn resources(node: u32, status: &Value, output: &Output) -> Option<String> {
    let resources = &status["resources"];
    let mib = |bytes: &Value| bytes.as_u64().unwrap_or(0) >> 20;

    // List the categories of at least 1 MiB: the largest first, and "other" last.
    let bytes_by_category = resources["memory_bytes"].as_object()?;
    let mut categories =
        Vec::from_iter(bytes_by_category.iter().filter(|(_, bytes)| mib(bytes) > 0));
    categories.sort_by_key(|(name, bytes)| (*name == "other", std::cmp::Reverse(mib(bytes))));
    let breakdown = categories
        .iter()
        .map(|(name, bytes)| format!("{} {}", name.replace('_', " ").readable(), mib(bytes)));

    let mut text = format!(
        "memory of node {node}: {} of {} MiB ({}); disk: {} MiB free, {} reserved\n",
        mib(&status["resident_anon_bytes"]),
        mib(&resources["memory_budget_bytes"]),
        Vec::from_iter(breakdown).join(", "),
        mib(&status["disk_free_bytes"]),
        mib(&resources["disk_reserve_bytes"])
    );

    if let Some(shortage) = resources["shortage"].as_str() {
        let warning = format!("warning: node {node}: {}", shortage.readable());
        let _ = writeln!(text, "{}", output.paint(&warning, YELLOW));
    }
    Some(text)
}

/// Describes the last check of a node's files, once there is one to report.
fn scrub(node: u32, status: &Value, output: &Output) -> Option<String> {
    let scrub = &status["scrub"];
    let pass = scrub["last_pass_ms"].as_u64().map(|ms| format!("verified {} s ago", ms / 1000));

    let line = match scrub["damaged_files"].as_u64()? {
        0 => format!("files of node {node}: {}", pass?),
        damaged => {
            let pass = pass.unwrap_or_else(|| String::from("being verified"));
            let repair = if scrub["repairing"] == true { "being replaced" } else { "replaced" };
            let text = format!(
                "files of node {node}: {pass}; {damaged} found damaged since its start, and {repair}. Check its disk"
            );
            output.paint(&text, YELLOW)
        }
    };
    Some(line + "\n")
}

/// Returns one line for each reason for which a node has lately refused a request for lack of room.
fn refusals(node: u32, status: &Value, output: &Output) -> String {
    let line = |(reason, refused): (&String, &Value)| {
        let last_ms = refused["last_ms"].as_u64().filter(|ms| *ms < REFUSAL_SHOWN_MS)?;

        // Clients retry after the remaining reason, `node-busy`, and a shortage has its own line.
        let advice = match Code::ALL.iter().find(|code| code.slug() == reason) {
            Some(code) => code.advice(),
            None if reason == "share" => {
                "a principal has used three quarters of what the others leave of a limit. Its error names the limit"
            }
            None => return None,
        };

        let seconds = last_ms / 1000;
        let text = format!(
            "warning: node {node} refused a request for lack of room {seconds} s ago [{reason}]: {advice}"
        );
        Some(output.paint(&text, YELLOW) + "\n")
    };
    status["resources"]["refusals"].as_object().into_iter().flatten().filter_map(line).collect()
}

/// Formats the cluster's status as text: the table of nodes, then notes and problems.
fn table(
    nodes: &[Node],
    view: &View,
    probes: &[Result<Probe, Error>],
    options: &Status,
    output: &Output,
) -> String {
    let mut out = format!("cluster {}, {} shards\n", view.cluster, table::shard_count(view));
    let statuses = statuses(probes);
    let growth = Growth::new(&statuses);
    out.push_str(&node_table(nodes, view, &growth, probes, &statuses, output));

    for (node, status) in nodes.iter().zip(&statuses) {
        let Some(status) = status else { continue };
        out.push_str(&node_notes(node.id, status, output));
    }

    out.push_str(&anonymous_clients(&statuses));
    out.push_str(&table::problems(view, output));
    out.push_str(&table::notices(view, &growth, output));
    out.push_str(&page_problems(view, probes, output));

    if options.shards {
        let groups_after_meta = view.groups.iter().skip(1);
        out.extend(groups_after_meta.map(shard_line));
    }
    out
}

/// Returns a heading, and one line for each node.
fn node_table(
    nodes: &[Node],
    view: &View,
    growth: &Growth,
    probes: &[Result<Probe, Error>],
    statuses: &[Option<Value>],
    output: &Output,
) -> String {
    let longest_address = nodes.iter().map(|it| it.address.len()).max().unwrap_or(0);
    let width = longest_address.max("address".len());
    let head = "state  phi     peer rtt  client rtt  engines  security  leads shards";
    let mut out = format!("node  {:<width$}  {head}\n", "address");

    let ms = |us: Option<f64>| us.map_or(String::from("-"), |us| format!("{:.2} ms", us / 1e3));
    for ((node, probe), status) in nodes.iter().zip(probes).zip(statuses) {
        let Node { id, address, engines, .. } = node;
        let seen = view.node(node.id).expect("the view was built from these nodes");
        let state = table::node_state(seen, growth, output);

        let phi = show_phi(seen.phi);
        let peer_rtt = ms(seen.round_trip_us);
        let client_rtt = ms(probe.as_ref().ok().map(|probe| probe.round_trip.as_secs_f64() * 1e6));

        let security = status.as_ref().map_or("-", security_mode).readable();
        let leads = format_ranges(&led_by(node.id, view));
        let _ = writeln!(
            out,
            "{id:<4}  {address:<width$}  {state}  {phi:<4}  {peer_rtt:>10}  {client_rtt:>10}  {engines:>7}  {security:<8}  {leads}"
        );
    }
    out
}

/// Returns the lines about one node that follow the table: its resources, files and warnings.
fn node_notes(node: u32, status: &Value, output: &Output) -> String {
    let mut out = String::new();
    out.extend(resources(node, status, output));
    out.extend(scrub(node, status, output));
    out.push_str(&refusals(node, status, output));

    if let Some(count @ 1..) = status["notes"]["replicas_diverged"].as_u64() {
        let text = format!(
            "warning: node {node}: {count} replicas have diverged since its start. Check its hardware"
        );
        let _ = writeln!(out, "{}", output.paint(&text, YELLOW));
    }

    // Mention only epoll, because io_uring is the normal I/O backend. `--json` reports the
    // backend of every node.
    if status["io"] == "epoll" {
        let why = status["io_why"].as_str().unwrap_or_default().readable();
        let _ = writeln!(out, "node {node} uses epoll: {why}");
    }

    let warnings = [&status["disk_advice"], &status["security"]["warning"]];
    for warning in warnings.into_iter().filter_map(Value::as_str) {
        let text = format!("warning: node {node}: {}", warning.readable());
        let _ = writeln!(out, "{}", output.paint(&text, YELLOW));
    }
    out
}

fn shard_line(group: &Group) -> String {
    let shard = group.group - 1;
    let leader = group.leader.map_or(String::from("-"), |leader| leader.to_string());
    let state = state_name(group.state());
    let replicas: Vec<u32> = group.members.iter().map(|member| member.node).collect();
    format!("shard {shard:<4} leader {leader:<4} {state:<11} replicas {replicas:?}\n")
}

/// Returns one line for each recent anonymous client. Such clients would be refused if security
/// were required.
fn anonymous_clients(statuses: &[Option<Value>]) -> String {
    // Several nodes can report the same client. Keep the most recent sighting.
    let lists = statuses.iter().flatten().map(|it| &it["security"]["anonymous_clients"]);
    let mut clients = BTreeMap::new();
    for client in lists.filter_map(Value::as_array).flatten() {
        let label =
            ["name", "address"].map(|key| client[key].as_str().unwrap_or_default().readable());
        let absent_ms = client["absent_ms"].as_u64().unwrap_or(0);
        let shortest = clients.entry(label).or_insert(absent_ms);
        *shortest = absent_ms.min(*shortest);
    }

    let mut out = String::new();
    for ([name, address], absent_ms) in clients {
        let seen = match absent_ms {
            0 => String::from("connected"),
            _ => format!("last seen {} s ago", absent_ms / 1000),
        };
        let _ = writeln!(out, "client without a credential: \"{name}\" at {address}, {seen}");
    }
    out
}

/// Returns a node's security mode. Older releases report none, and count as open.
fn security_mode(status: &Value) -> &str {
    status["security"]["mode"].as_str().unwrap_or("open")
}

/// Returns one line for each shard that cannot read a page of messages, and one for each shard that
/// has lost messages.
fn page_problems(view: &View, probes: &[Result<Probe, Error>], output: &Output) -> String {
    let lacking = view.groups(Group::lacks_pages).into_iter().map(|group| {
        (group, String::from("its leader can't read a page of messages, and no other replica has sent it. Start every replica, and read the leader's log"))
    });
    let lost = messages_lost(&statuses(probes)).into_iter().map(|(group, count)| {
        (group, format!("{count} messages were lost with damaged pages. They are listed in the log of the node that led the shard at the time"))
    });

    let line = |(group, what): (u32, String)| {
        output.paint(&format!("shard {}: {what}", group.saturating_sub(1)), RED) + "\n"
    };
    lacking.chain(lost).map(line).collect()
}

fn led_by(node: u32, view: &View) -> Vec<u32> {
    let led = view.groups(|group| group.group > 0 && group.leader == Some(node));
    led.into_iter().map(|group| group - 1).collect()
}

/// Fetches a node's status document. The URL's path defaults to /status.
fn fetch(common: &Common, url: &str) -> Result<String, String> {
    let (endpoint, path) = Endpoint::parse(url, &common.transport)?;
    let path = if path.is_empty() { "status" } else { path };

    let limits = Limits { deadline: common.deadline, bytes_max: STATUS_BYTES_MAX };
    let body = endpoint.get(path, limits)?.into_body()?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}
