//! The cluster routes: status, members, leadership transfers and backups.

use super::events;
use super::route::{Document, Plain, RAW, Reply, RequestContext, Route};
use super::values::{Count, Decimal, Within};
use crate::gateway::Problem;
use crate::http::{Answer, Body, respond, spawn};
use crate::security::Access;
use client::backup;
use client::survey::{self, MemberKind, State, View};
use futures_lite::{StreamExt, stream};
use hyper::StatusCode;
use hyper::body::Bytes;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::io;
use std::time::Duration;
use wire::Code;

/// A backup fails if a shard sends no data for this long.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(20);

pub fn routes() -> Vec<Route> {
    vec![
        Route::new(
            "GET /v1/cluster",
            "status",
            Access::ClusterRead,
            "Returns the cluster's status, collected from all nodes. It works even without a \
             majority.",
            status,
        ),
        Route::new(
            "GET /v1/cluster/members",
            "members",
            Access::ClusterRead,
            "Lists the cluster's nodes.",
            members,
        ),
        Route::new(
            "GET /v1/cluster/moves",
            "moves",
            Access::ClusterRead,
            "Lists the shards whose replicas are not yet on their assigned nodes.",
            moves,
        ),
        Route::new(
            "POST /v1/cluster/moves",
            "transfer_leader",
            Access::Admin,
            "Transfers a shard's leadership to another node. It stays there while that node is \
             healthy, until it is handed back.",
            transfer,
        ),
        Route::new(
            "DELETE /v1/cluster/moves",
            "hand_back_leader",
            Access::Admin,
            "Ends a transfer of a shard's leadership, so that the cluster chooses the leader again.",
            hand_back,
        ),
        Route::new(
            "GET /v1/cluster/backup",
            "backup",
            Access::Backup,
            "Streams a backup for tercetd restore. If the backup fails midway, the connection is \
             aborted. A node streams one backup at a time.",
            back_up,
        ),
        Route::new(
            "GET /v1/cluster/events",
            "events",
            Access::ClusterRead,
            "Streams this node's view of the cluster as server-sent events. A cluster event is \
             sent immediately, and again whenever a leader, a member or the node's readiness \
             changes.",
            events::follow,
        ),
    ]
}

/// A node.
#[derive(Serialize, JsonSchema)]
struct Node {
    node: u32,
    /// The address at which nodes and clients reach the node.
    address: String,
    /// The membership state: `in` if the node hosts replicas, or `drained`.
    standing: Option<String>,
    /// The reason that the node does not respond; null if it does.
    error: Option<String>,
    /// The failure detector's suspicion level. At 8 the node counts as down.
    phi: Option<f64>,
    /// The group numbers of the shards that the node leads.
    leads: Vec<u32>,
}

/// A shard and its replicas. Group 0 is the meta shard, and shard s is group s + 1.
#[derive(Serialize, JsonSchema)]
struct Group {
    group: u32,
    /// The shard's health: `settled` (healthy), `moving`, `degraded`, `no-leader` or `no-majority`.
    state: &'static str,
    leader: Option<u32>,
    voters: Vec<u32>,
    learners: Vec<u32>,
    /// The voters that are unreachable or are catching up.
    missing: Vec<u32>,
    /// The nodes to which the placement assigns the shard.
    wanted: Vec<u32>,
}

/// The current state of the cluster.
#[derive(Serialize, JsonSchema)]
struct Cluster {
    /// The cluster's id.
    cluster: String,
    /// The worst state of any shard.
    state: &'static str,
    /// A counter that increases with each membership change.
    epoch: Decimal,
    /// The cluster's feature level.
    level: Option<u64>,
    nodes: Vec<Node>,
    groups: Vec<Group>,
}

/// The cluster's nodes.
#[derive(Serialize, JsonSchema)]
struct Members {
    nodes: Vec<Node>,
}

/// The shards whose replicas are being moved.
#[derive(Serialize, JsonSchema)]
struct Moves {
    groups: Vec<Group>,
}

impl Document for Cluster {}
impl Document for Members {}
impl Document for Moves {}

impl From<&survey::Group> for Group {
    fn from(it: &survey::Group) -> Group {
        Group {
            group: it.group,
            state: it.state().name(),
            leader: it.leader,
            voters: it.member_ids(MemberKind::Voters),
            learners: it.member_ids(MemberKind::Learners),
            missing: it.missing.clone(),
            wanted: it.wanted.iter().flatten().copied().collect(),
        }
    }
}

async fn view(ctx: &RequestContext) -> Result<View, Problem> {
    let cluster = ctx.gateway.serving()?.facts.cluster.0;
    let mut addresses = ctx.gateway.addresses().await?;
    let transport = ctx.gateway.transport();
    let look = move || {
        let topology = transport.topology_of(cluster, &mut addresses);
        topology.map(|it| View::new(&it, &transport.probe_all(&it.nodes)))
    };
    Ok(ctx.gateway.blocking(look).await??)
}

fn nodes(view: &View) -> Vec<Node> {
    let node = |it: &survey::Node| Node {
        node: it.id,
        address: it.address.clone(),
        standing: it.standing.clone(),
        error: it.error.clone(),
        phi: it.phi,
        leads: view.groups(|group| group.leader == Some(it.id)),
    };
    view.nodes.iter().map(node).collect()
}

async fn status(ctx: RequestContext, _: Plain, (): ()) -> Result<Cluster, Problem> {
    let view = view(&ctx).await?;
    let nodes = nodes(&view);
    let groups = view.groups.iter().map(Group::from).collect();
    let state = view.state().name();
    let epoch = Decimal(view.epoch);
    let level = view.level;
    Ok(Cluster { cluster: view.cluster, state, epoch, level, nodes, groups })
}

async fn members(ctx: RequestContext, _: Plain, (): ()) -> Result<Members, Problem> {
    Ok(Members { nodes: nodes(&view(&ctx).await?) })
}

async fn moves(ctx: RequestContext, _: Plain, (): ()) -> Result<Moves, Problem> {
    let view = view(&ctx).await?;
    let moving = view.groups.iter().filter(|it| it.state() < State::NoLeader && !it.is_placed());
    Ok(Moves { groups: moving.map(Group::from).collect() })
}

#[derive(Deserialize, JsonSchema)]
struct Transfer {
    /// The shard's group number: 0 is the meta shard, and shard s is group s + 1.
    #[schemars(example = 1)]
    group: Count,
    /// The id of the node that should become the leader.
    #[schemars(example = 2)]
    to: Within<1, { u32::MAX }>,
}

async fn transfer(
    ctx: RequestContext,
    Transfer { group, to }: Transfer,
    (): (),
) -> Result<(), Problem> {
    let can_pin = check_group(&ctx, group.0).await?;
    let addresses = ctx.gateway.addresses().await?;
    let transport = ctx.gateway.transport();

    let move_and_pin = move || {
        transport.leader_move(&addresses, group.0, to.0)?;
        if can_pin { transport.leader_pin(&addresses, group.0, Some(to.0)) } else { Ok(()) }
    };
    Ok(ctx.gateway.blocking(move_and_pin).await??)
}

#[derive(Deserialize, JsonSchema)]
struct HandBack {
    /// The shard's group number: 0 is the meta shard, and shard s is group s + 1.
    #[schemars(example = 1)]
    group: Count,
}

async fn hand_back(
    ctx: RequestContext,
    HandBack { group }: HandBack,
    (): (),
) -> Result<(), Problem> {
    let can_pin = check_group(&ctx, group.0).await?;
    if !can_pin {
        return Ok(());
    }

    let addresses = ctx.gateway.addresses().await?;
    let transport = ctx.gateway.transport();
    Ok(ctx.gateway.blocking(move || transport.leader_pin(&addresses, group.0, None)).await??)
}

/// Fails if the cluster has no such group. Returns whether its feature level has lasting transfers.
async fn check_group(ctx: &RequestContext, group: u32) -> Result<bool, Problem> {
    let meta = (ctx.gateway.serving()?.gather)().await.nodes;
    let shards = meta.layout().count();
    if group > shards {
        return Err(Problem::invalid(format!("group must be from 0 to {shards}")));
    }
    Ok(meta.level().rules().chosen_leaders)
}

/// The response body that streams a backup. It is created once the backup's first bytes have
/// arrived.
struct Backup(Body);

impl Reply for Backup {
    fn describe(_: &mut SchemaGenerator) -> Value {
        let content = json!({ RAW: { "schema": { "type": "string", "format": "binary" } } });
        json!({ "200": { "description": "The backup file.", "content": content } })
    }

    fn answer(self) -> Answer {
        let mut answer = respond(StatusCode::OK, RAW, "").map(|_| self.0);
        let named = "attachment; filename=\"tercet.backup\"";
        super::route::set(&mut answer, "Content-Disposition", named.into());
        answer
    }
}

/// Streams a backup. A separate thread produces it, and passes it in pieces through a channel to
/// the response's body. If the backup fails, its error is the channel's last item.
async fn back_up(ctx: RequestContext, _: Plain, (): ()) -> Result<Backup, Problem> {
    let gateway = ctx.gateway;
    let addresses = gateway.addresses().await?;
    let transport = gateway.transport();

    let busy =
        || Problem::of(Code::Busy, "this node is already streaming a backup. Use another node");
    let permit = ctx.api.limits.backups.try_lock_arc().ok_or_else(busy)?;

    // The bounded channel slows the backup to the speed at which the caller reads.
    let (piece_sender, pieces) = async_channel::bounded(1);
    let error_sender = piece_sender.clone();
    let stream_backup = move || {
        // No other backup can start until this one has ended.
        let _permit = permit;
        let mut out = |bytes: &[u8]| {
            piece_sender
                .send_blocking(Ok(Bytes::copy_from_slice(bytes)))
                .map_err(|_| io::ErrorKind::BrokenPipe.into())
        };
        transport.stream_backup(&addresses, &mut out, BACKUP_TIMEOUT)
    };

    // Run the backup on its own thread, and await that thread in a background task.
    spawn(async move {
        let outcome = gateway.blocking(stream_backup).await;
        if let Some(problem) = backup_problem(outcome) {
            // The send fails only if the caller has disconnected.
            let _gone = error_sender.send(Err(problem)).await;
        }
    });

    // Wait for the first piece, so that an early failure still gets an error status.
    let first = match pieces.recv().await {
        Ok(piece) => piece?,
        Err(_closed) => return Err(Problem::of(Code::Stopping, Code::Stopping.advice())),
    };
    let rest = pieces.map(|piece| piece.map_err(|why: Problem| io::Error::other(why.to_string())));
    Ok(Backup(Body::fallible(stream::once(Ok(first)).chain(rest))))
}

/// Returns the error to report for a backup, or `None` if the backup succeeded. `outcome` is `Err`
/// if the backup's thread could not be started, and otherwise contains that thread's result.
fn backup_problem<T>(outcome: Result<Result<T, backup::Failure>, Problem>) -> Option<Problem> {
    match outcome {
        Err(not_started) => Some(not_started),
        Ok(Err(backup::Failure::Cluster(error))) => Some(error.into()),
        Ok(Err(other)) => Some(Problem::of(Code::BackupGone, other.to_string())),
        Ok(Ok(_)) => None,
    }
}
