//! Decides which requests the audit log records, and describes each request's target. Policy
//! changes are described in `policy.rs`.

use crate::ids::GroupId;
use alloc::format;
use alloc::string::{String, ToString};
use wire::cache::namespaces::EvictionPolicy;
use wire::command::{CacheOp, Configure, LockOp, Op, QueueOp};
use wire::message::{AdminRequest, LockTake, QueueChange};
use wire::queues::{Action, Policy, PolicyAction, Quota, Row, SubQueue};
use wire::text::Readable;

/// Returns the Raft group that executes an audited request, and a description of the request's
/// target for the audit log.
pub(super) fn target_of(request: AdminRequest<'_>) -> Option<(GroupId, String)> {
    let name = |group| match GroupId(group).shard() {
        Some(shard) => format!("shard {shard}"),
        None => "the meta shard".into(),
    };

    Some(match request {
        AdminRequest::NodeAdd(it) => {
            (GroupId::META, format!("node {} at {}", it.node, it.address.readable()))
        }
        AdminRequest::NodeDrain(it) => (GroupId::META, format!("node {}", it.node)),
        AdminRequest::NodeForget(it) => (GroupId::META, format!("node {}", it.node)),
        AdminRequest::LeaderMove(it) => {
            (GroupId(it.group), format!("{} to node {}", name(it.group), it.node))
        }
        AdminRequest::BackupBegin(it) => (GroupId(it.group), name(it.group)),
        // Reads are not audited. A change of the access policy, the settings or the shard count is
        // audited by its own handler, after validation.
        AdminRequest::AuthWrite(_)
        | AdminRequest::ClusterConfigure(_)
        | AdminRequest::ClusterSplit(_)
        | AdminRequest::ClusterPreview(_)
        | AdminRequest::SplitPause(_)
        | AdminRequest::ClusterRead(_)
        | AdminRequest::ZoneNodes(_)
        | AdminRequest::ClientList(_)
        | AdminRequest::AuthRead(_)
        | AdminRequest::AuthWho(_)
        | AdminRequest::Status(_)
        | AdminRequest::BackupRead(_) => return None,
    })
}

/// Describes the target of a shard write for the audit log. Returns `None` if the write is not
/// audited, or if its policy or quota cannot be decoded.
#[cold]
pub(super) fn target_of_write(op: &Op<'_>) -> Option<String> {
    let (name, change) = match op {
        Op::Lock(LockOp::Revoke(it)) => return Some(revocation_of(it)),
        Op::Queue(QueueOp::Change(it)) => (it.name, change_of(it)),
        Op::Queue(QueueOp::Configure(it)) => match it.how {
            PolicyAction::Set => (it.name, format!("set {:?}", Policy::only(it.policy).ok()?)),
            PolicyAction::Delete => (it.name, "delete".into()),
            PolicyAction::Open | PolicyAction::Adopt => return None,
        },
        // A request with an empty `when` removes the schedule.
        Op::Queue(QueueOp::Schedule(it)) => match it.when {
            [] => (it.name, format!("remove \"{}\"", it.label.readable())),
            when => (it.name, format!("set \"{}\" to {}", it.label.readable(), when.readable())),
        },
        // A request without a quota row removes the quota.
        Op::Queue(QueueOp::Quota(it)) => match it.quota {
            [] => (it.namespace, "remove".into()),
            row => (it.namespace, limits_of(&Quota::only(row).ok()?)),
        },
        Op::Cache(CacheOp::Configure(Configure { namespace, policy, eviction, .. })) => {
            let change = match eviction {
                None => format!("set {policy:?}"),
                Some(EvictionPolicy::Auto) => format!("set {policy:?}, with automatic eviction"),
                Some(fixed) => format!("set {policy:?}, when full: {:?}", fixed.on_full()),
            };
            (*namespace, change)
        }
        _ => return None,
    };

    Some(format!("\"{}\": {change}", name.readable()))
}

fn change_of(change: &QueueChange<'_>) -> String {
    let verb = match change.action {
        Action::Remove => "remove",
        Action::Redrive => "redrive",
        Action::Delay => "delay",
        Action::Prioritize => "reprioritize",
    };
    let messages = match change.side {
        SubQueue::Live => "messages",
        SubQueue::Dead => "dead letters",
        SubQueue::Kept => "retained messages",
    };

    let most = change.to.saturating_sub(change.from).saturating_add(1).min(change.most.into());
    format!("{verb} up to {most} {messages} from id {}", change.from)
}

fn limits_of(quota: &Quota) -> String {
    let [messages, bytes] = [quota.messages_max, quota.bytes_max]
        .map(|most| if most == u64::MAX { "unlimited".into() } else { most.to_string() });
    let creation = if quota.creates { "on" } else { "off" };
    format!("{messages} messages and {bytes} bytes in one shard, creation on first use {creation}")
}

fn revocation_of(take: &LockTake<'_>) -> String {
    let name = take.name.readable();
    let reason = take.reason.readable();
    match take.fence {
        0 => format!("\"{name}\", the oldest grant: {reason}"),
        fence => format!("\"{name}\", fencing token {fence}: {reason}"),
    }
}
