//! The part of the status document that shows where the node's memory and disk space are.

use super::Gathered;
use crate::pool::Pool;
use engine::budget::node::{Room, Shortage};
use serde::Serialize;
use std::collections::BTreeMap;

/// The state of the node's memory pool, in bytes.
#[derive(Clone, Default, Debug)]
pub struct PoolStatus {
    /// The size of the pool.
    pub bytes_max: u64,
    /// The reservations of each use.
    pub uses: Vec<(&'static str, u64)>,
    /// The kernel's socket buffers that count against the node's memory, and so reduce the pool.
    pub socket_bytes: u64,
}

impl PoolStatus {
    pub(crate) fn of(pool: &Pool) -> PoolStatus {
        let size = pool.size();
        PoolStatus {
            bytes_max: size.total() as u64,
            uses: pool.uses(),
            socket_bytes: size.occupied.sockets as u64,
        }
    }
}

#[derive(Serialize, Debug)]
pub(super) struct ResourcesRow {
    memory_budget_bytes: u64,
    /// The part of the budget that replicated state may take.
    state_max_bytes: u64,
    memory_bytes: BTreeMap<&'static str, u64>,
    /// The part of the budget that buffers and scripts may take at present.
    pool_max_bytes: u64,
    pool_bytes: BTreeMap<&'static str, u64>,
    /// The free disk space below which the node accepts no more data.
    disk_reserve_bytes: u64,
    /// The writes that the node refuses, and the remedy.
    shortage: Option<String>,
    /// The refusals for lack of room, for each reason that has occurred.
    refusals: BTreeMap<&'static str, RefusalsRow>,
}

/// The requests that the node has refused for one reason.
#[derive(Serialize, Default, Debug)]
pub struct RefusalsRow {
    /// The number of refusals since startup.
    pub count: u64,
    /// The time since the last refusal, in milliseconds.
    last_ms: Option<u64>,
}

impl Gathered {
    /// The node's use of memory and disk space, at the last measurement.
    pub fn room(&self) -> Room {
        self.engines.first().map(|it| *it.room).unwrap_or_default()
    }

    /// Each use of memory, in bytes. `other` has buffers, scripts, and freed memory that the
    /// allocator still holds.
    pub fn memory_uses(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let sockets = ("sockets", self.pool.socket_bytes);
        let uses = self.room().used.memory_uses().into_iter().chain([sockets]);
        let attributed = uses.clone().map(|(_, bytes)| bytes).sum();
        let other = self.room().host.resident.saturating_sub(attributed);
        uses.chain([("other", other)])
    }

    /// The refusals for lack of room of all engines, for every reason.
    pub fn refusals(&self) -> BTreeMap<&'static str, RefusalsRow> {
        let mut rows = BTreeMap::<_, RefusalsRow>::new();
        for refused in self.engines.iter().flat_map(|engine| &engine.refusals) {
            let last_ms = refused.since_last.map(|it| it.as_millis() as u64);
            let row = rows.entry(refused.reason).or_default();
            row.count += refused.count;
            row.last_ms = row.last_ms.into_iter().chain(last_ms).min();
        }
        rows
    }
}

/// Describes this node's shortage and its remedy, if it has one.
pub fn describe_shortage(shortage: Shortage, disk_lacking: u64) -> Option<String> {
    let text = (shortage != Shortage::NONE).then(|| shortage.explain("the node"))?;
    Some(match disk_lacking {
        0 => text,
        bytes => format!("{text}: at least {bytes} bytes ({} MiB)", bytes.div_ceil(1 << 20)),
    })
}

/// Says that the node refuses writes because of its resident memory, if it does.
fn describe_critical_memory(room: &Room) -> Option<String> {
    let resident_mib = room.host.resident >> 20;
    let budget_mib = room.host.memory >> 20;
    room.is_critical().then(|| {
        format!(
            "the node has {resident_mib} of its {budget_mib} MiB resident, and accepts no values until it has freed some. If this lasts, delete data, lower the load, or raise --memory"
        )
    })
}

/// Says that the node limits the cache because its memory has run short, if it does.
fn describe_shrunk_cache(gathered: &Gathered) -> Option<String> {
    let cache_mib = gathered.engines.iter().filter_map(|it| it.shrunk_cache_bytes).min()? >> 20;
    Some(format!(
        "the node's memory ran short, so it limits its cache to {cache_mib} MiB for up to 10 minutes. If this recurs, raise --memory, or lower --engines or the load"
    ))
}

impl ResourcesRow {
    pub(super) fn of(gathered: &Gathered) -> ResourcesRow {
        let room = gathered.room();
        ResourcesRow {
            memory_budget_bytes: room.host.memory,
            state_max_bytes: room.state_max,
            memory_bytes: gathered.memory_uses().collect(),
            pool_max_bytes: gathered.pool.bytes_max,
            pool_bytes: gathered.pool.uses.iter().copied().collect(),
            disk_reserve_bytes: room.disk_reserve(),
            shortage: describe_shortage(room.shortage, room.disk_lacking())
                .or_else(|| describe_critical_memory(&room))
                .or_else(|| describe_shrunk_cache(gathered)),
            refusals: gathered.refusals().into_iter().filter(|(_, it)| it.count > 0).collect(),
        }
    }
}
