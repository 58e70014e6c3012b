//! `tercet cluster`: membership changes, splits, settings, leadership transfers, backups and
//! replica placement.
//!
//! The cluster does the work: once a node is registered or drained, each shard's leader moves its
//! own replicas. The tool only requests the change and polls for its completion. An interrupted
//! change therefore continues, and repeating the command resumes the wait.
//!
//! `join` and `addresses` validate a node before it is added or moved, `remove` removes nodes,
//! `leaders` moves leadership, `backup`, `encryption` and `rotation` write backups, and `table`
//! prints the status.

mod addresses;
mod backup;
mod config;
mod limit;
mod cost;
mod encryption;
mod join;
mod leaders;
mod locate;
mod plan;
mod remove;
mod resp_layout;
mod rotation;
mod split;
pub mod table;

use crate::Done;
use crate::args::growth::Config;
use crate::args::{Cluster, Common, Leader};
use crate::output::{Failure, Output, exit, hex};
use crate::probes::probe_all;
use client::admin::{JoinMode, NewNode, NodeIdentity, Topology};
use client::survey::{self, Group, Growth, MemberKind, State, View};
use client::text::format_ranges;
use client::{Code, Error, Transport};
use rotation::Rotation;
use serde_json::{Value, json};
use std::num::NonZeroUsize;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use wire::auth::Verb;

/// The interval at which a waiting command polls the cluster.
const POLL_EVERY: Duration = Duration::from_millis(250);
/// The time allowed for a newly started node to begin listening.
const STARTED_WITHIN: Duration = Duration::from_secs(5);
/// The time for which a change must look complete in every poll before the tool reports success.
const STABLE_FOR: Duration = Duration::from_secs(1);
/// The longer time used instead of [`STABLE_FOR`] if a new node has no replica yet and no node
/// reports the intended placement. The tool then cannot tell whether replicas are still going to
/// move to the new node.
const STABLE_FOR_UNKNOWN_PLACEMENT: Duration = Duration::from_secs(5);

pub fn cluster(common: &Common, command: &Cluster, output: &Output) -> Done {
    let mut done = run(common, command, output);

    // A change begins by reading the cluster's state. A principal that is denied that would be
    // denied again after it has obtained `cluster:read`.
    if let Err(Failure::Client(Error::Refused { code: Code::NotAllowed, text, .. })) = &mut done
        && needs_administrator(command)
    {
        *text = text.replace(Verb::ClusterRead.slug(), Verb::ClusterAdmin.slug());
    }
    done
}

/// True if a command changes the cluster, or previews a change.
fn needs_administrator(command: &Cluster) -> bool {
    match command {
        Cluster::Status
        | Cluster::Locate { .. }
        | Cluster::Plan
        | Cluster::CanStop { .. }
        | Cluster::Backup { .. } => false,
        Cluster::Config(config) => matches!(config, Config::Set { .. }),
        Cluster::RespLayout(command) => command.layout.is_some(),
        Cluster::Split(_)
        | Cluster::Limit(_)
        | Cluster::AddNode { .. }
        | Cluster::RemoveNode { .. }
        | Cluster::ReplaceNode { .. }
        | Cluster::MoveNode { .. }
        | Cluster::TransferLeader { .. }
        | Cluster::Cordon { .. }
        | Cluster::Uncordon { .. } => true,
    }
}

fn run(common: &Common, command: &Cluster, output: &Output) -> Done {
    let mut tool = Tool {
        output,
        transport: &common.transport,
        servers: common.servers.clone(),
        servers_ever_listed: common.servers.clone(),
        cluster_id: None,
        resume_advice: String::from("run the same again"),
    };

    let outcome = match command {
        Cluster::Status => return tool.status(),
        Cluster::Locate { name } => tool.locate(name.as_encoded_bytes())?,
        Cluster::Plan => tool.plan()?,
        Cluster::Split(split) => tool.split(common, split)?,
        Cluster::RespLayout(command) => tool.resp_layout(command)?,
        Cluster::Config(config) => tool.config(config)?,
        Cluster::Limit(limit) => tool.limit(limit)?,
        Cluster::AddNode { address, no_wait, timeout } => {
            tool.add(address, Wait::of(*no_wait, *timeout))?
        }
        Cluster::RemoveNode { nodes, dry_run: true, .. } => tool.preview_removal(nodes)?,
        Cluster::RemoveNode { nodes, no_wait, timeout, force, .. } => {
            if !force {
                tool.check_removal(nodes)?;
            }
            tool.remove(nodes, Wait::of(*no_wait, *timeout))?
        }
        Cluster::ReplaceNode { node, address, timeout } => {
            tool.replace(*node, address, *timeout)?
        }
        Cluster::MoveNode { node, address, timeout } => tool.relocate(*node, address, *timeout)?,
        Cluster::TransferLeader { group, node: Leader::Node(id) } => tool.transfer(*group, *id)?,
        Cluster::TransferLeader { group, node: Leader::Auto } => tool.hand_back(*group)?,
        Cluster::Cordon { node, timeout } => tool.cordon(*node, *timeout)?,
        Cluster::Uncordon { node } => tool.uncordon(*node)?,
        Cluster::CanStop { nodes } => return tool.can_stop(nodes),
        Cluster::Backup { path, verify: true, identity, .. } => backup::verify(path, identity)?,
        Cluster::Backup { path, keep, every, timeout, encrypt_to, .. } => {
            let recipients = encryption::recipients(encrypt_to)?;
            let job = backup::Job { common, recipients, timeout: *timeout };
            return back_up(&job, path, *keep, *every, output);
        }
    };

    outcome.print(output)
}

/// Runs `tercet cluster backup`. With `keep`, `path` is a directory that retains that many backups,
/// and `every` repeats the backup forever.
fn back_up(
    job: &backup::Job<'_>,
    path: &Path,
    keep: Option<NonZeroUsize>,
    every: Option<Duration>,
    output: &Output,
) -> Done {
    match (keep, every) {
        (None, _) if backup::is_standard_output(path) => job.print(path, output),
        (None, _) => job.take(path, output)?.print(output),
        (Some(keep), None) => Rotation::open(path, keep)?.take(job, output)?.print(output),
        (Some(keep), Some(period)) => {
            let rotation = Rotation::open(path, keep)?;
            rotation.repeat(period, || rotation.take(job, output), output)
        }
    }
}

/// The time to wait for a requested change to complete.
#[derive(Clone, Copy)]
enum Wait {
    No,
    AtMost(Duration),
}

impl Wait {
    fn of(no_wait: bool, timeout: Duration) -> Wait {
        if no_wait { Wait::No } else { Wait::AtMost(timeout) }
    }
}

/// The result of a command, as JSON and as text.
struct Outcome {
    document: Value,
    text: String,
}

impl Outcome {
    /// Prints the result, and returns the exit status for success.
    fn print(&self, output: &Output) -> Done {
        output.result(&self.document, &self.text)?;
        Ok(ExitCode::SUCCESS)
    }
}

struct Tool<'a> {
    output: &'a Output,
    transport: &'a Transport,
    /// The node addresses to contact: those from `--servers`, and those learnt from the topology.
    servers: Vec<String>,
    /// Every address that was ever in `servers`. An address is removed from `servers` if the node
    /// there belongs to another cluster, and this list prevents it from being added again.
    servers_ever_listed: Vec<String>,
    /// The cluster's ID, as first reported by a node in `--servers`.
    cluster_id: Option<[u8; 16]>,
    /// The text that tells the user how to resume waiting after a timeout.
    resume_advice: String,
}

/// The identity reported by a node that is about to join the cluster.
struct Candidate {
    node: u32,
    incarnation: [u8; 16],
    engines: u32,
    /// The ID of the cluster that the node is joining.
    cluster: [u8; 16],
    /// True if the node reports that it already belongs to this cluster.
    is_in_cluster: bool,
}

impl Tool<'_> {
    fn topology(&mut self) -> Result<Topology, Error> {
        let topology = match self.cluster_id {
            None => self.transport.topology(&self.servers)?,
            Some(cluster) => self.transport.topology_of(cluster, &mut self.servers)?,
        };
        self.cluster_id = Some(topology.cluster);

        for node in &topology.nodes {
            if !self.servers_ever_listed.contains(&node.address) {
                self.servers_ever_listed.push(node.address.clone());
                self.servers.push(node.address.clone());
            }
        }
        Ok(topology)
    }

    fn view(&mut self) -> Result<View, Error> {
        let (view, _) = self.survey()?;
        Ok(view)
    }

    fn survey(&mut self) -> Result<(View, Growth), Error> {
        let topology = self.topology()?;
        let probes = probe_all(self.transport, &topology.nodes)?;
        Ok((View::new(&topology, &probes), Growth::new(&survey::statuses(&probes))))
    }

    /// Reads the meta shard's state. All known nodes are queried, because a single node may be out
    /// of date.
    fn state(&mut self) -> Result<wire::cluster::State, Error> {
        self.topology()?;
        self.transport.cluster_state(&self.servers)
    }

    fn status(&mut self) -> Done {
        let (view, growth) = self.survey()?;
        let text = table::table(&view, &growth, self.output);
        self.output.result(&table::document(&view, &growth), &text)?;
        Ok(ExitCode::from(exit::of_state(growth.state(&view))))
    }

    /// Runs `tercet cluster add-node`. For a node that is already a member, it resumes the wait.
    fn add(&mut self, address: &str, wait: Wait) -> Result<Outcome, Failure> {
        let view = self.view()?;
        check_meta_majority(&view)?;

        let topology = self.topology()?;
        let candidate = identify_candidate(self.transport, address, &topology, &view)?;
        join::check_id(&candidate, &topology)?;
        self.check_sole_member_reachable(&topology, address)?;

        // An existing member keeps its registered address.
        let id = candidate.node;
        let mut address = address;
        if candidate.is_in_cluster
            && let Some(member) = topology.nodes.iter().find(|node| node.id == id)
        {
            address = &member.address;
            self.output.note(&format!(
                "node {id} is already a member of this cluster, at {address}. Use move-node to change its address"
            ))?;
        }

        self.join(&candidate, address, JoinMode::New)?;
        self.recommend_peers_option(&topology, id, address)?;

        let warning = self.warn_of_placement(id)?;

        // Unlike a replacement, an added node need not become a voter in any particular group.
        let required_groups = &[];
        let mut outcome = self.await_joined(&candidate, address, required_groups, wait)?;
        outcome.document["warning"] = json!(warning);
        Ok(outcome)
    }

    fn join(
        &mut self,
        candidate: &Candidate,
        address: &str,
        joins: JoinMode,
    ) -> Result<(), Failure> {
        self.check_reach(candidate, address)?;

        let Candidate { node, incarnation, engines, .. } = *candidate;
        let joiner = NewNode { node, incarnation, engines, address };
        let mut added = self.transport.node_add(&self.servers, &joiner, joins);

        if let Err(Error::Refused { code: Code::NodeKnown, text, .. }) = &mut added {
            *text += &format!(
                ". If its data directory was lost: tercet cluster replace-node {node} {}",
                wire::text::shell_word(address.as_bytes())
            );
        }
        self.add_cause_to_error(added)
    }

    /// Converts the error of a cluster change to a `Failure`, and appends its likely cause, if one
    /// is found:
    ///
    /// - for a timeout or an unknown outcome, the reason why the meta shard cannot make changes;
    /// - for `ChangeInProgress`, the unresponsive nodes that the earlier change is waiting for.
    fn add_cause_to_error(&mut self, done: Result<(), Error>) -> Result<(), Failure> {
        let error = match done {
            Ok(()) => return Ok(()),
            Err(error @ (Error::Deadline { .. } | Error::OutcomeUnknown { .. })) => error,
            Err(mut error) => {
                if let Error::Refused { code: Code::ChangeInProgress, text, .. } = &mut error
                    && let Ok((view, growth)) = self.survey()
                {
                    *text += &remove::blocked_by_dead_nodes(&view, &growth);
                }
                return Err(error.into());
            }
        };

        let Some(why) = self.view().ok().and_then(|view| view.membership_blocker()) else {
            return Err(error.into());
        };
        let failure = Failure::from(error);
        Err(Failure::Other(failure.status(), format!("{failure}. {why}")))
    }

    /// Waits until the new node responds, all shards have their intended replicas, and the node is
    /// a voter in each of `required_groups`. With `Wait::No`, returns immediately.
    fn await_joined(
        &mut self,
        candidate: &Candidate,
        address: &str,
        required_groups: &[u32],
        wait: Wait,
    ) -> Result<Outcome, Failure> {
        let id = candidate.node;
        let Wait::AtMost(timeout) = wait else {
            return Ok(Outcome {
                document: json!({ "node": id, "address": address, "settled": false }),
                text: format!(
                    "node {id} is added; replicas move to it automatically. Follow them with `tercet cluster status`"
                ),
            });
        };

        let expected_incarnation = hex(&candidate.incarnation);

        // A node without replicas may be meant to have none, or may be about to get some. Unless
        // the nodes report the intended placement, only a longer wait can distinguish the two.
        let stable_for = |view: &View| {
            let has_replicas = !view.groups_of(id).is_empty();
            let is_placement_reported = view.is_exact();
            if has_replicas || is_placement_reported {
                STABLE_FOR
            } else {
                STABLE_FOR_UNKNOWN_PLACEMENT
            }
        };

        let terms = PollTerms {
            timeout,
            timeout_error_prefix: format!("node {id} was added"),
            must_stay_done_for: &stable_for,
        };
        let (view, growth) = self.poll_until(&terms, |view, _| {
            has_joined(view, id, address, &expected_incarnation, required_groups)
        })?;

        let replicas = table::replicas_of(id, &view, &growth);
        Ok(Outcome {
            text: format!(
                "node {id} at {address} has joined and stores {} replicas",
                replicas.len()
            ),
            document: json!({ "node": id, "address": address, "settled": true, "replicas": replicas }),
        })
    }

    /// Replaces node `id` with the node at `address`, which may have the same ID or a new one.
    fn replace(&mut self, id: u32, address: &str, timeout: Duration) -> Result<Outcome, Failure> {
        let view = self.view()?;
        check_member(&view, id)?;
        check_meta_majority(&view)?;

        let topology = self.topology()?;
        let candidate = identify_candidate(self.transport, address, &topology, &view)?;

        // A node with another ID is added first, and the old node is then removed.
        if candidate.node != id {
            let new = candidate.node;
            self.output
                .note(&format!("adding node {new} at {address}, then removing node {id}"))?;
            self.add(address, Wait::AtMost(timeout))?;
            self.check_removal(&[id])?;
            self.remove(&[id], Wait::AtMost(timeout))?;
            return Ok(Outcome {
                document: json!({ "node": new, "address": address, "replaced": id, "settled": true }),
                text: format!("node {new} at {address} has replaced node {id}. Stop node {id}"),
            });
        }

        // A node with the same ID takes the old one's place, and must rejoin all of its groups.
        let groups = view.groups_of(id);
        self.join(&candidate, address, JoinMode::InPlace)?;
        self.await_joined(&candidate, address, &groups, Wait::AtMost(timeout))
    }

    /// Polls the cluster until `is_done` has returned `Ok` in every poll for as long as `terms`
    /// requires. Returns the survey of the last poll.
    ///
    /// An `Err` from `is_done` describes the remaining work, and is printed whenever it changes.
    fn poll_until(
        &mut self,
        terms: &PollTerms<'_>,
        is_done: impl Fn(&View, &Growth) -> Result<(), String>,
    ) -> Result<(View, Growth), Failure> {
        let begun = Instant::now();
        let mut done_since: Option<Instant> = None;
        let mut last_printed = String::new();
        loop {
            let polled_at = Instant::now();
            match self.survey_if_done(&is_done) {
                Ok((view, growth)) => {
                    let since = *done_since.get_or_insert(polled_at);
                    if polled_at - since >= (terms.must_stay_done_for)(&view) {
                        return Ok((view, growth));
                    }
                }
                Err(remaining) => {
                    done_since = None;
                    if remaining != last_printed {
                        self.output.note(&remaining)?;
                        last_printed = remaining;
                    }
                }
            }

            if begun.elapsed() >= terms.timeout {
                let pending =
                    if done_since.is_some() { "a final stability check" } else { &last_printed };
                return Err(self.timeout_error(terms, pending));
            }
            std::thread::sleep(POLL_EVERY);
        }
    }

    /// Returns the error for a wait that has timed out.
    fn timeout_error(&self, terms: &PollTerms<'_>, pending: &str) -> Failure {
        let PollTerms { timeout, timeout_error_prefix, .. } = terms;
        let text = format!(
            "{timeout_error_prefix}, but the operation is not finished after {timeout:?}; pending: {pending}. Check `tercet cluster status`, and {} to continue",
            self.resume_advice
        );
        Failure::Other(exit::UNFINISHED, text)
    }

    /// Surveys the cluster once, and returns the survey if `is_done` accepts it. The error
    /// describes the remaining work, or the reason why the survey failed.
    fn survey_if_done(
        &mut self,
        is_done: impl Fn(&View, &Growth) -> Result<(), String>,
    ) -> Result<(View, Growth), String> {
        let (view, growth) = self.survey().map_err(|error| error.to_string())?;
        match is_done(&view, &growth) {
            Ok(()) => Ok((view, growth)),
            Err(remaining) => Err(remaining + &remove::blocked_by_dead_nodes(&view, &growth)),
        }
    }
}

/// The conditions under which [`Tool::poll_until`] gives up or reports success.
struct PollTerms<'a> {
    timeout: Duration,
    /// The start of the error after a timeout. It says what the command has already achieved, such
    /// as "node 4 was added".
    timeout_error_prefix: String,
    /// Returns the time for which the change must look complete in every poll. With zero, a single
    /// poll is enough.
    must_stay_done_for: &'a dyn Fn(&View) -> Duration,
}

/// Succeeds if node `id` responds with the expected incarnation, all shards are healthy, and the
/// node is a voter in each of `groups`. The error describes the remaining work.
fn has_joined(
    view: &View,
    id: u32,
    address: &str,
    incarnation: &str,
    groups: &[u32],
) -> Result<(), String> {
    let node = view.node(id).ok_or(format!("node {id} is not in the topology yet"))?;
    if let Some(why) = &node.error {
        return Err(format!("node {id} does not answer yet: {why}"));
    }

    let reported = node.incarnation.as_ref();
    let reported = reported.ok_or(format!("node {id} has not reported its status yet"))?;
    if reported != incarnation {
        return Err(format!("{address} has a different data directory, incarnation {reported}"));
    }

    all_healthy(view)?;

    // The group must list the node as a voter, and the node itself must report the replica.
    let has_rejoined = |group: u32| {
        let is_voter = view.groups[group as usize].member(id).is_some_and(|member| member.voter);
        let reports_replica = node.keeps.contains(&group);
        is_voter && reports_replica
    };
    let missing: Vec<u32> = groups.iter().copied().filter(|group| !has_rejoined(*group)).collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!("node {id} has not rejoined groups {} yet", format_ranges(&missing))),
    }
}

/// Queries the identity of the node at `address`. Retries while the node is starting, or has yet to
/// adopt the cluster's engine count, `engines`.
fn await_identity(
    transport: &Transport,
    address: &str,
    engines: Option<u32>,
) -> Result<NodeIdentity, Error> {
    let since = Instant::now();
    loop {
        let answer = transport.identify(address);
        let is_early = match &answer {
            Ok(node) => {
                node.cluster.is_none() && engines.is_some_and(|engines| engines != node.engines)
            }
            Err(error) => matches!(error, Error::Connect { .. }),
        };
        if !is_early || since.elapsed() >= STARTED_WITHIN {
            return answer;
        }
        std::thread::sleep(POLL_EVERY);
    }
}

/// Queries the identity of the node at `address`, and checks that the node can belong to this
/// cluster.
fn identify_candidate(
    transport: &Transport,
    address: &str,
    topology: &Topology,
    view: &View,
) -> Result<Candidate, Failure> {
    let fail = |text: String| Err(Failure::Other(exit::FAILED, text));
    let no_answer = |error| {
        let text = format!(
            "the joining node does not answer at {}. Start it first, and check the address",
            survey::describe_error(&error)
        );
        Failure::Other(exit::UNAVAILABLE, text)
    };

    let required_engines = required_engine_count(topology, view);
    let identity = await_identity(transport, address, required_engines).map_err(no_answer)?;
    let node = identity.node;

    if let Some(other) = identity.cluster.filter(|cluster| *cluster != topology.cluster) {
        let other = hex(&other);
        let ours = hex(&topology.cluster);
        return fail(format!(
            "node {node} at {address} belongs to cluster {other}, not to {ours}. Start it with an empty data directory, and with nodes of this cluster in --peers"
        ));
    }

    let engines = identity.engines;
    if let Some(required) = required_engines
        && engines != required
    {
        return fail(format!(
            "node {node} at {address} has {engines} engines, but the nodes of this cluster have {required}, and below feature level 17 they must be equal. Start it without --engines and with a running node of the cluster in --peers, or with --engines {required}"
        ));
    }

    // A node that already belongs to a cluster reports its incarnation only in its status.
    let incarnation = match identity.incarnation {
        Some(incarnation) => Some(incarnation),
        None => reported_incarnation(transport, address)?,
    };
    let Some(incarnation) = incarnation else {
        return fail(format!("{address} did not report its status. Try again"));
    };

    let is_in_cluster = identity.cluster.is_some();
    Ok(Candidate { node, incarnation, engines, cluster: topology.cluster, is_in_cluster })
}

/// Returns the number of engines that a joining node must have: that of the other nodes. From the
/// feature level [`plan::GROWTH_LEVEL`] on, any number is allowed, and the result is `None`.
fn required_engine_count(topology: &Topology, view: &View) -> Option<u32> {
    let may_differ = view.level.is_some_and(|level| level >= plan::GROWTH_LEVEL.into());
    if may_differ { None } else { topology.nodes.first().map(|first| first.engines) }
}

/// Reads a member's incarnation from its status document.
fn reported_incarnation(transport: &Transport, address: &str) -> Result<Option<[u8; 16]>, Failure> {
    let status = transport.probe(address)?.status;
    let status: Option<Value> = status.and_then(|status| serde_json::from_str(&status).ok());
    let reported = status.as_ref().and_then(|status| status["incarnation"].as_str());
    Ok(reported.and_then(|reported| u128::from_str_radix(reported, 16).ok()).map(u128::to_be_bytes))
}

/// Returns an error if node `id` is not a member of the cluster.
fn check_member(view: &View, id: u32) -> Result<(), Failure> {
    if view.node(id).is_some() {
        return Ok(());
    }
    let ids: Vec<u32> = view.nodes.iter().map(|node| node.id).collect();
    let text = format!("the cluster has no node {id}; its nodes are {}", format_ranges(&ids));
    Err(Failure::Other(exit::NOT_THERE, text))
}

/// Fails if the meta shard has no majority. Commands call this before requesting a change, because
/// without a majority the request would end with an unknown outcome instead of a clear error.
fn check_meta_majority(view: &View) -> Result<(), Failure> {
    match view.membership_blocker() {
        Some(why) if view.groups[0].state() == State::NoMajority => {
            Err(Failure::Other(exit::UNAVAILABLE, format!("nothing was done: {why}")))
        }
        _ => Ok(()),
    }
}

/// Succeeds if all shards are healthy. The error describes the remaining work.
fn all_healthy(view: &View) -> Result<(), String> {
    let leaderless = view.leaderless();
    if !leaderless.is_empty() {
        return Err(no_leader(&leaderless));
    }

    let outdated_leaders = view.lagging_leaders();
    if !outdated_leaders.is_empty() {
        return Err(format!(
            "nodes {} do not know of the change yet",
            format_ranges(&outdated_leaders)
        ));
    }

    let moving = view.groups(|group: &Group| !group.is_placed());
    if moving.is_empty() {
        return Ok(());
    }

    let learners: usize =
        view.groups.iter().map(|group| group.member_ids(MemberKind::Learners).len()).sum();
    Err(format!(
        "{} of {} groups are moving ({learners} learners): {}",
        moving.len(),
        view.groups.len(),
        format_ranges(&moving)
    ))
}

fn no_leader(groups: &[u32]) -> String {
    format!("groups {} have no reachable leader", format_ranges(groups))
}
