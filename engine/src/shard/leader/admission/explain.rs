//! Words a refusal for lack of room. The text names the limit, its largest user as far as the
//! caller may know it, and the remedy.

use super::Admission;
use super::limits::Limit;
use super::tenants::ClusterFill;
use crate::budget::accounts::Balance;
use crate::budget::node::Shortage;
use crate::budget::{CACHE, PerResource, QUEUE_DISK, QUEUE_MEMORY, scale, size};
use crate::ids::Index;
use crate::limits::{NAMESPACE_ROWS_MAX, NAMESPACES_MAX};
use crate::machine::Machine;
use crate::shard::clients::caller::{CallId, Caller};
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::{Shared, Step};
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::{Need, PrincipalId, Rights, Scope, Verb, Verbs};
use wire::cache::redis;
use wire::cluster::Measure;
use wire::command::{CacheOp, Command, Op};
use wire::text::Readable;

/// The text of a `Busy` for a write whose request for room has had no answer.
pub(super) const UNANSWERED: &str = "the shard waits for more room, and nothing was done. Retry. If this persists, check in tercet status that every shard has a leader";

/// The remedy at a limit on messages. An expired message stays as a dead letter.
const CONSUME: &str = "Consume messages, purge dead letters or retained ones";

/// The number of admitted calls whose lack of room is remembered.
const CALLS_MAX: usize = 1024;
/// The interval at which the shard's largest queues are searched for again.
const SEARCH_EVERY: Duration = Duration::from_secs(1);
/// The length at which a name is cut, so that the remedy still fits an error's text.
const NAME_BYTES_SHOWN: usize = 48;
/// The permissions with which a caller may know of a queue, and of a namespace.
const VERBS_THAT_SEE_QUEUES: Verbs =
    Verbs::of(&[Verb::QueuePush, Verb::QueuePop, Verb::QueueManage]);
const VERBS_THAT_SEE_KEYS: Verbs =
    Verbs::of(&[Verb::CacheRead, Verb::CacheWrite, Verb::CacheManage]);

/// The leader's knowledge of why writes may be refused.
#[derive(Default)]
pub(super) struct Explanations {
    /// The limits in which the inspected write lacks room.
    pub lacking: Vec<Limit>,
    /// The latest calls that were proposed although a limit lacked room.
    calls: VecDeque<(CallId, Limit)>,
    /// The name that has the most of each resource in the shard, and when that is outdated.
    largest: PerResource<Option<Box<[u8]>>>,
    search_at: Time,
}

impl Explanations {
    /// Remembers the narrowest limit in which the inspected write lacks room, if there is one.
    pub fn note_lacking(&mut self, call: CallId) {
        let Some(limit) = self.lacking.iter().max() else { return };
        if self.calls.len() == CALLS_MAX {
            self.calls.pop_front();
        }
        self.calls.push_back((call, *limit));
    }

    pub fn forget(&mut self) {
        self.calls.clear();
    }

    fn take(&mut self, call: CallId) -> Option<Limit> {
        let at = self.calls.iter().rposition(|(id, _)| *id == call)?;
        self.calls.remove(at).map(|(_, limit)| limit)
    }

    /// Says who uses the most of a resource in the shard, unless other shards use more of it.
    fn largest_user(
        &mut self,
        machine: &Machine,
        now: Time,
        resource: usize,
        fill: ClusterFill,
        rights: &Rights,
    ) -> String {
        if fill.used_elsewhere > fill.whole.used / 2 {
            return String::from(" Other shards have most of it: tercet usage shows who uses it.");
        }

        if now >= self.search_at {
            let [cache, rows, bodies, _] = machine.holders();
            self.largest = [cache, rows, bodies].map(|it| it.map(|(_, name)| name.into()));
            self.search_at = now + SEARCH_EVERY;
        }

        let Some(name) = self.largest[resource].as_deref() else { return String::new() };
        let (kind, verbs, scope) = match resource {
            CACHE => ("namespace", VERBS_THAT_SEE_KEYS, Scope::Namespace(name)),
            _ => ("queue", VERBS_THAT_SEE_QUEUES, Scope::Name(name)),
        };
        if rights.meets(Need { verbs, scope }) {
            format!(" In this shard, {kind} {} uses the most.", quoted(name))
        } else {
            format!(" In this shard, another principal's {kind} uses the most.")
        }
    }
}

impl Admission {
    /// The text for a call in the entry at `index` that the state machine has refused with `code`,
    /// or `None` if the code's own text says all that is known.
    #[cold]
    pub fn explain(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        (caller, call, index): (Caller, CallId, Index),
        code: Code,
    ) -> Option<String> {
        let State::Data(machine) = &replica.state else { return None };
        let lacking = self.explanations.take(call);
        if let Some(text) = explain_shortage(replica, step, code) {
            return Some(text);
        }

        let resource = match (code, lacking) {
            (Code::QueueMemory, Some(Limit::Backfill)) => {
                let fill = self.tenants.fill(machine, step, QUEUE_MEMORY)?.whole;
                return Some(format!(
                    "the memory for queues has no room for this subscription's copies of the topic's messages: {} of {} are used. Use a filter, purge retained messages, or raise --queue-memory on every node",
                    size(fill.used),
                    size(fill.capacity)
                ));
            }
            (Code::QueueMemory, _) => QUEUE_MEMORY,
            (Code::QueueDisk, _) => QUEUE_DISK,
            (Code::NamespaceFull | Code::StateFull, Some(Limit::Total(at))) => {
                return self.explain_total(step, at);
            }
            (Code::StateFull | Code::BudgetUnfit, Some(Limit::Share(principal, CACHE))) => {
                let of_others = self.explain_filled_by_others(machine, step, principal, CACHE);
                return of_others.or_else(|| self.explain_share_of_cache(machine, principal));
            }
            (Code::StateFull, Some(Limit::Shard(CACHE)))
            | (Code::BudgetUnfit, Some(Limit::Reservation)) => CACHE,
            (Code::StateFull, _) => {
                let (command, bytes) = replica.logged_call(step.shared.kinds, index, call)?;
                return explain_in_shard(machine, &command, bytes);
            }
            _ => return None,
        };

        let fill = self.tenants.fill(machine, step, resource)?;
        let rights = &step.shared.conns.tenant_of(caller.conn).rights;
        let user = self.explanations.largest_user(machine, step.now, resource, fill, rights);
        Some(explain_full(resource, code, fill.whole, &user))
    }

    fn explain_share_of_cache(&self, machine: &Machine, principal: PrincipalId) -> Option<String> {
        let own = scale(self.tenants.use_of(machine, principal, CACHE)?, 7, 8);
        Some(format!(
            "this principal has used its share of the cache, which is three quarters of what the others leave: its budgets and the keys that never evict take {}. Delete keys, lower a budget, allow eviction, or have cache-total raised",
            size(own)
        ))
    }

    /// Words the refusal of a tenant whose share lacks room because of what the others use. Returns
    /// `None` if its own use is the cause.
    pub(super) fn explain_filled_by_others(
        &self,
        machine: &Machine,
        step: &Step<'_>,
        principal: PrincipalId,
        resource: usize,
    ) -> Option<String> {
        let Fill { used, capacity } = self.tenants.fill(machine, step, resource)?.whole;
        let own = self.tenants.use_of(machine, principal, resource)?.min(used);
        let others = used - own;

        let is_full_for_all = Fill { used, capacity }.room(0) == 0;
        let share = Fill { used: others, capacity }.room(0);
        if own >= others || (own > share / 2 && !is_full_for_all) {
            return None;
        }

        // A claim on the cache is counted as the size of the cache that covers it.
        let shown = |bytes| size(if resource == CACHE { scale(bytes, 7, 8) } else { bytes });
        let (what, setting) = match resource {
            CACHE => ("cache's room for budgets and keys that never evict", "cache-total"),
            QUEUE_MEMORY => ("queue memory", "--queue-memory"),
            _ => ("queue disk space", "--queue-disk"),
        };
        Some(format!(
            "other principals have filled the {what}: they use {} of {}, and this principal {}. The last 1/64 is for administrators. Have room freed, or {setting} raised",
            shown(others),
            shown(capacity),
            shown(own)
        ))
    }

    fn explain_total(&self, step: &Step<'_>, at: usize) -> Option<String> {
        let account = &self.allowed[at].account;
        let total = *step.shared.capacity.totals.get(account)?;
        let (limit, remedy) = match account.measure {
            Measure::CacheBytes => (format!("{} of keys", size(total)), "Delete keys"),
            Measure::QueueMessages => (format!("{total} messages"), CONSUME),
            _ => (format!("{} of messages", size(total)), CONSUME),
        };
        Some(format!(
            "namespace {} may hold {limit} in total, and has no room for this write. {remedy}, or raise that with tercet cluster limit --{}",
            quoted(&account.namespace),
            account.measure.name()
        ))
    }
}

/// Words a refusal at the cluster's limit on a resource. `user` says who uses the most.
fn explain_full(resource: usize, code: Code, fill: Fill, user: &str) -> String {
    let capacity = size(fill.capacity);
    match resource {
        CACHE if code == Code::BudgetUnfit => format!(
            "the cache has no room for this budget in every shard: budgets and keys that never evict take {} of {capacity}, and may take 7/8 of it.{user} Set a smaller budget, raise cache-total, or set one total for all shards with tercet cluster limit",
            size(scale(fill.used, 7, 8))
        ),
        CACHE => format!(
            "the cache is full: budgets and keys that never evict take {} of {capacity}. They may take 7/8 of it, and one namespace without a budget 7/8 of what the others leave.{user} Delete keys, allow eviction, or raise cache-total",
            size(scale(fill.used, 7, 8))
        ),
        _ => {
            let flag = if resource == QUEUE_DISK { "--queue-disk" } else { "--queue-memory" };
            let what = if resource == QUEUE_DISK { "disk space" } else { "memory" };
            format!(
                "the {what} for queues is full: {} of {capacity} are used, and one queue may take 8/9 of what the others leave.{user} {CONSUME}, or raise {flag} on every node",
                size(fill.used)
            )
        }
    }
}

/// Names the shard's own limit that a cache request has reached, if that is known.
fn explain_in_shard(machine: &Machine, command: &Command<'_>, bytes: u64) -> Option<String> {
    if let Op::Cache(CacheOp::Configure(_)) = command.op {
        return Some(format!(
            "the shard has {NAMESPACES_MAX} namespaces with a policy, or {} that have a policy or have ever had a budget or a total. Reset a policy, or use one of those namespaces",
            NAMESPACE_ROWS_MAX - usize::from(redis::DATABASES)
        ));
    }

    let mut found = None;
    machine.namespace_growth(command, bytes, &mut |namespace, measure, amount| {
        let is_at_budget = |it: &Balance| !it.evicts && it.used + amount > it.cap;
        let balance = machine.balance(namespace, measure).filter(is_at_budget);
        if let Some(balance) = balance.filter(|_| measure == Measure::CacheBytes) {
            found = Some((quoted(namespace), balance));
        }
    });

    let (namespace, Balance { used, cap, .. }) = found?;
    Some(format!(
        "namespace {namespace} never evicts, and has used {} of its budget of {} in this shard. Delete keys, allow eviction, or raise the budget with tercet cache namespace set",
        size(used),
        size(cap)
    ))
}

/// Names the node and the budget, if a node's shortage has caused a refusal.
fn explain_shortage(replica: &Replica, step: &Step<'_>, code: Code) -> Option<String> {
    let shortage = replica.state.machine().shortage().without(Shortage::SHARE);
    let is_cause = match code {
        Code::StateFull => shortage != Shortage::NONE,
        Code::QueueMemory | Code::QueueDisk => shortage.has(Shortage::DATA),
        _ => false,
    };
    if !is_cause {
        return None;
    }

    let Shared { fitness, rooms, .. } = &*step.shared;
    let node = replica.storing_nodes(fitness).find(|node| rooms.shortage(*node) == shortage);
    let name = node.map_or("a node of this shard".into(), |node| format!("node {node}"));
    Some(shortage.explain(&name))
}

fn quoted(name: &[u8]) -> String {
    let shown = &name[..name.len().min(NAME_BYTES_SHOWN)];
    let ellipsis = if shown.len() < name.len() { "..." } else { "" };
    format!("\"{}{ellipsis}\"", shown.readable())
}
