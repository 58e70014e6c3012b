//! Computes what a change to the cluster would cost each node, from the findings of a
//! [survey](super::survey).

use super::lending::{announced_memory, cache_share, configured_bytes, shards_by_node};
use super::survey::{Findings, Holder};
use crate::budget::ledger::Bound;
use crate::budget::log::SplitLog;
use crate::budget::node::state_max;
use crate::budget::{CACHE, RESOURCES, SHARE_OF_CACHE};
use crate::engine::Engine;
use crate::ids::NodeId;
use crate::machine::meta::Meta;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use wire::cluster::{Cost, NodeCost};
use wire::peer::ShardUsage;
use wire::text::Readable;

/// Besides its copy, a split needs a quarter of the shard's size for data in transit. A small shard
/// needs its whole size again, up to this many bytes.
const SPLIT_SLACK_BYTES: u64 = 64 << 20;
/// The maximum number of warnings about one change.
const WARNINGS_MAX: usize = 16;

/// The memory and disk space that a set of shards uses, in bytes.
#[derive(Default)]
struct Size {
    memory: u64,
    disk: u64,
}

/// The effect of a change to the cluster on one node.
struct NodeChange {
    node: NodeId,
    /// The size of the node's shards before the change.
    old: Size,
    /// The size of the node's shards after the change.
    new: Size,
    /// The node's share of the cache after the change, in bytes.
    cache_bytes: u64,
}

impl Findings {
    /// The cost of a split. It copies one shard at a time, so a node needs room for a copy of its
    /// largest shard, and for the log that is written meanwhile.
    pub(super) fn split_cost(&self, meta: &Meta) -> Cost {
        let mut cost = self.empty_cost_with_survey_warning(meta);
        for (node, shards) in shards_by_node(meta) {
            let Some(free) = self.nodes.get(&node) else { continue };
            let Some(largest) = self.of(&shards).max_by_key(|it| it.memory_bytes) else { continue };

            let bytes = largest.memory_bytes;
            let memory = announced_memory(meta, node).unwrap_or(0);
            let log = SplitLog::of(memory);

            // The node begins no copy that would exhaust its memory, so the split would wait.
            let unusable_bytes = bytes / 8 + memory / 16;
            let slack_bytes = (bytes / 4).max(bytes.min(SPLIT_SLACK_BYTES)).max(unusable_bytes);
            let needs = NodeCost {
                id: node.0,
                memory_bytes: bytes + slack_bytes + log.bytes,
                memory_free_bytes: free.memory_bytes,
                disk_bytes: self.of(&shards).map(|it| it.disk_bytes).fold(0, u64::max),
                disk_free_bytes: free.disk_bytes,
            };
            add_node(&mut cost, needs, &format!("to split shard {}", largest.shard));
        }
        cost
    }

    /// An empty cost, with a warning if a node or shard did not answer.
    fn empty_cost_with_survey_warning(&self, meta: &Meta) -> Cost {
        Cost {
            warnings: Vec::from_iter(self.check_complete(meta).err().map(|it| it.text)),
            ..Cost::default()
        }
    }

    /// The queue or namespace that needs the most of `resource` in `shard`.
    fn holder(&self, shard: usize, resource: usize) -> Option<&Holder> {
        self.holders.get(&(shard as u32, resource))
    }

    /// The largest [holder](Findings::holder) of `resource` in the shards of `bound`, if the
    /// holders of those shards together need more than the bound allows. Also returns the bytes
    /// that they lack.
    fn largest_holder_if_exceeded(&self, bound: &Bound, resource: usize) -> Option<(&Holder, u64)> {
        let holders = || bound.shards.iter().filter_map(|shard| self.holder(*shard, resource));
        let needed_bytes: u64 = holders().map(|it| it.bytes).sum();
        let lacking = needed_bytes.saturating_sub(bound.bytes);
        holders().max().filter(|_| lacking > 0).map(|largest| (largest, lacking))
    }

    fn size_of(&self, shards: &[usize]) -> Size {
        let mut size = Size::default();
        for usage in self.of(shards) {
            size.memory += usage.memory_bytes;
            size.disk += usage.disk_bytes;
        }
        size
    }

    fn of<'a>(&'a self, shards: &'a [usize]) -> impl Iterator<Item = &'a ShardUsage> {
        shards.iter().filter_map(|shard| self.shards.get(&(*shard as u32)))
    }
}

impl Engine {
    /// The cost of going from the placement and settings of `before` to those of `after`.
    pub(super) fn change_cost(&self, findings: &Findings, before: &Meta, after: &Meta) -> Cost {
        let mut cost = findings.empty_cost_with_survey_warning(after);

        // Warn of the queues and namespaces that this change would fill, or leave with even less.
        let full_before = self.full_names(findings, before);
        let mut full_after = self.full_names(findings, after);
        full_after.retain(|warning, lacking| full_before.get(warning) < Some(lacking));
        cost.warnings.extend(full_after.into_keys().take(WARNINGS_MAX));

        let placement_before = shards_by_node(before);
        for (node, new_shards) in shards_by_node(after) {
            let old_shards = placement_before.get(&node).map_or(&[][..], Vec::as_slice);

            // Warn if the node's share of the cache grows, and becomes too large for its disk.
            let cache_bytes = cache_share(after, &new_shards);
            let has_larger_cache = cache_bytes > cache_share(before, old_shards);
            if has_larger_cache && cost.warnings.len() < WARNINGS_MAX {
                cost.warnings.extend(outgrown_disk(after, node, cache_bytes));
            }

            let old = findings.size_of(old_shards);
            let new = findings.size_of(&new_shards);
            let change = NodeChange { node, old, new, cache_bytes };
            if let Some(needs) = self.growth_cost(findings, after, change) {
                add_node(&mut cost, needs, "for its new replicas");
            }
        }
        cost
    }

    /// The additional memory and disk space that a node needs for a change, and what it has free.
    /// `None` if the node did not answer the survey, or if its data does not grow.
    fn growth_cost(
        &self,
        findings: &Findings,
        after: &Meta,
        change: NodeChange,
    ) -> Option<NodeCost> {
        let NodeChange { node, old, new, cache_bytes } = change;
        let free = findings.nodes.get(&node)?;
        let grows = new.memory > old.memory || new.disk > old.disk;
        if !grows {
            return None;
        }

        // The new replicas must fit the free memory. If the node's memory size is known, they must
        // also fit its limit on replicated state, which depends on its cache and queue budgets.
        let budgets_bytes =
            configured_bytes(after, cache_bytes, self.room_of(node).queue_memory_bytes);
        let memory_free_bytes = match announced_memory(after, node) {
            Some(memory) => {
                let left_for_state = state_max(memory, budgets_bytes).saturating_sub(old.memory);
                free.memory_bytes.min(left_for_state)
            }
            None => free.memory_bytes,
        };

        Some(NodeCost {
            id: node.0,
            memory_bytes: new.memory.saturating_sub(old.memory),
            memory_free_bytes,
            disk_bytes: new.disk.saturating_sub(old.disk),
            disk_free_bytes: free.disk_bytes,
        })
    }

    /// Returns a warning for each queue or namespace that its present data would fill under the
    /// placement and settings of `meta`, with the bytes that it would lack. Each exceeded limit
    /// names only its largest one.
    pub(super) fn full_names(&self, findings: &Findings, meta: &Meta) -> BTreeMap<String, u64> {
        let mut full = BTreeMap::<String, u64>::new();
        let mut add = |resource, holder: &Holder, lacking: u64| {
            let most = full.entry(describe_full(resource, &holder.name)).or_default();
            *most = lacking.max(*most);
        };

        // A bound limits how much of a resource a set of shards may use together.
        for (resource, bounds) in RESOURCES.into_iter().zip(self.bounds(meta)) {
            for bound in bounds {
                if let Some((largest, lacking)) =
                    findings.largest_holder_if_exceeded(&bound, resource)
                {
                    add(resource, largest, lacking);
                }
            }
        }

        // The budgets of namespaces must also fit each shard's own share of the cache.
        for shard in 0..meta.layout().count() as usize {
            let share = cache_share(meta, &[shard]);
            if let Some(namespace) = findings.holder(shard, SHARE_OF_CACHE)
                && namespace.bytes > share
            {
                add(CACHE, namespace, namespace.bytes - share);
            }
        }
        full
    }
}

/// The warning that the namespace or queue `name` would run out of one of the [`RESOURCES`].
fn describe_full(resource: usize, name: &[u8]) -> String {
    let (what, setting) =
        [("namespace", "cache-total"), ("queue", "--queue-memory"), ("queue", "--queue-disk")]
            [resource];
    format!("{what} \"{}\" would be full. Delete data, or raise {setting}", name.readable())
}

/// Warns if two snapshots of a node's full cache would not fit its disk.
fn outgrown_disk(meta: &Meta, node: NodeId, cache: u64) -> Option<String> {
    let disk = meta.profile(node)?.disk_bytes;
    (disk > 0 && cache > disk / 2).then(|| format!(
        "node {node} has {} MiB of disk space, and may refuse writes before its {} MiB of cache are full. Enlarge its volume",
        disk >> 20,
        cache >> 20
    ))
}

fn add_node(cost: &mut Cost, node: NodeCost, purpose: &str) {
    let resources = [
        ("memory", node.memory_bytes, node.memory_free_bytes),
        ("disk space", node.disk_bytes, node.disk_free_bytes),
    ];

    if let Some((what, needs, free)) = resources.into_iter().find(|(_, needs, free)| needs > free) {
        cost.refusal.get_or_insert(format!(
            "node {} needs {} MiB of {what} {purpose}, and has {} MiB free. Add {what}, or delete data",
            node.id,
            needs.div_ceil(1 << 20),
            free >> 20
        ));
    }

    cost.nodes.push(node);
}
