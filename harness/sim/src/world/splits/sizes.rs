//! The nodes' memory in a run with automatic sizes, and the check of the cache that results.

use engine::ids::NodeId;
use engine::limits::CACHE_BYTES_MIN;
use engine::machine::meta::Meta;

/// The memory that a node announces, in bytes. No two nodes have the same.
pub(super) fn memory_of(node: NodeId) -> u64 {
    [256, 64, 128, 512, 96][node.0 as usize - 1] << 20
}

/// Checks that an automatic cache is the largest that fits into half of the memory of a majority of
/// each shard's voters.
pub(super) fn check(meta: &Meta) -> Result<(), String> {
    let Some(placement) = meta.placement() else { return Ok(()) };
    let shards = &placement[1..];

    let holds = |node: NodeId, total: u64| {
        let hosted =
            shards.iter().filter(|it| it.nodes.contains(&node) || it.observers.contains(&node));
        total * hosted.count() as u64 <= memory_of(node) / 2 * shards.len() as u64
    };
    let fits = |total: u64| {
        shards.iter().all(|shard| {
            let holders = shard.nodes.iter().filter(|node| holds(**node, total));
            2 * holders.count() > shard.nodes.len()
        })
    };

    let total = meta.settings().cache_total_bytes;
    hold!(fits(total), "a majority cannot hold an automatic cache of {total} bytes");
    hold!(!fits(total + CACHE_BYTES_MIN), "an automatic cache could have more than {total} bytes");
    Ok(())
}
