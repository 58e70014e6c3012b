//! Replays a trace of cache keys against the engine's real state machine.

use engine::entry::kind;
use engine::level::Level;
use engine::machine::{EvictionRound, Machine, MachineConfig, View, new_entry_cost};
use engine::secret::Secret;
use engine::status::MachineStatus;
use engine::time::Elapsed;
use wire::cache::namespaces::{EvictionPolicy, Policy};
use wire::message::{CacheConfigure, CachePut, CacheSetAutoEviction, Expect, SessionOpen};
use wire::request::Call;

/// The number of requests between two checks for eviction. It models one loop iteration of a shard
/// leader.
const TURN: usize = 32;
const SESSION: [u8; 16] = [1; 16];
const VALUE: [u8; 100] = [7; 100];

/// Replays the trace on Tercet's cache with a capacity of `room` entries, and returns the number of
/// hits.
pub fn tercet(trace: &[u32], room: usize) -> usize {
    serve(trace, room, EvictionPolicy::S3Fifo).0
}

/// Like [`tercet`], but replays the trace in a namespace whose eviction policy is LRU.
pub fn tercet_lru(trace: &[u32], room: usize) -> usize {
    serve(trace, room, EvictionPolicy::Lru).0
}

/// Like [`tercet`], but replays the trace in a namespace whose eviction policy is `auto`.
pub fn tercet_auto(trace: &[u32], room: usize) -> usize {
    serve(trace, room, EvictionPolicy::Auto).0
}

/// Replays the trace with the given eviction policy and a capacity of `room` entries. Returns the
/// number of hits, and the state machine's status at the end.
pub(super) fn serve(
    trace: &[u32],
    room: usize,
    eviction: EvictionPolicy,
) -> (usize, MachineStatus) {
    let bytes_max = room as u64 * new_entry_cost(6 + VALUE.len());
    let secret = Secret::new([7; 16]);
    let config = MachineConfig { cluster: 1, cache_bytes_max: 2 * bytes_max, secret };
    let (mut machine, now, mut wakes) = (Machine::new(config), Elapsed::ZERO, Vec::new());
    let mut body = Vec::new();
    machine.apply(now, kind::LEVEL, &Level::NEWEST.encode(), &mut wakes);
    SessionOpen { session: SESSION, ttl_ms: 60_000 }.encode(&mut body);
    machine.apply(now, SessionOpen::KIND, &body, &mut wakes);
    let (mut hits, mut sequence) = (0, 1);
    let call = |sequence| Call { session: SESSION, sequence, answered_below: sequence };
    body.clear();
    let policy = Policy { bytes_max, eviction: eviction.algorithm(), ..Policy::DEFAULT };
    if eviction == EvictionPolicy::Auto {
        policy.request_auto(call(1), b"t").encode(&mut body);
        machine.apply(now, CacheSetAutoEviction::KIND, &body, &mut wakes);
    } else {
        policy.request(call(1), b"t").encode(&mut body);
        machine.apply(now, CacheConfigure::KIND, &body, &mut wakes);
    }
    for (at, key) in trace.iter().enumerate() {
        let key = &[&b"t/"[..], &key.to_le_bytes()].concat()[..];
        if matches!(machine.get(key, now), View::Entry { .. }) {
            hits += 1;
        } else {
            sequence += 1;
            let call = call(sequence);
            let (expect, value) = (Expect::Any, &VALUE[..]);
            body.clear();
            CachePut { call, version: 0, ttl_ms: 0, expect, key, value }.encode(&mut body);
            machine.apply(now, CachePut::KIND, &body, &mut wakes);
        }
        while at % TURN == 0 && machine.needs_eviction() {
            let (mut choice, mut adopted) =
                (EvictionRound { victims: vec![0; 8], ..EvictionRound::default() }, vec![0; 8]);
            machine.choose_victims(|_| false, &mut choice);
            machine.apply(now, kind::EVICT, &choice.victims, &mut wakes);
            if machine.choose_adopted(&mut adopted) {
                machine.apply(now, kind::ADOPT, &adopted, &mut wakes);
            }
        }
    }
    assert!(wakes.is_empty(), "nobody waits");
    (hits, machine.status())
}
