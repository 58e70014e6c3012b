//! Tests that freed memory returns to the operating system, even while the thread that freed it is
//! idle. Also tests fragmentation: after most cache entries are removed, the remaining ones must
//! not keep much freed memory resident.
#![allow(clippy::unwrap_used)] // in a test a panic is the finding, in its helpers too

use engine::entry::kind;
use engine::level::Level;
use engine::machine::{Machine, MachineConfig, View, new_entry_cost};
use engine::secret::Secret;
use engine::time::Elapsed;
use std::collections::BTreeSet;
use wire::message::{CacheDelete, CachePut, Expect, SessionOpen};
use wire::{Call, Request};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BLOCK: usize = 1 << 20;
const BLOCKS: usize = 256;

/// The resident memory of this process, in bytes.
fn resident() -> usize {
    let text = std::fs::read_to_string("/proc/self/statm").unwrap();
    4096 * text.split(' ').nth(1).unwrap().parse::<usize>().unwrap()
}

#[test]
fn freed_memory_goes_back_while_the_thread_that_freed_it_sleeps() {
    node::host::allocator::start(u64::MAX).unwrap();
    let blocks: Vec<Vec<u8>> = (0..BLOCKS).map(|_| vec![7; BLOCK]).collect();
    let before = resident();
    assert!(before > BLOCKS * BLOCK, "all of it was touched: {before}");
    drop(blocks);
    wait::until_seen("the memory is returned", resident, |&it| it <= before / 4);
}

/// A state machine with one session.
struct Cache {
    machine: Machine,
    sequence: u64,
}

impl Cache {
    const SESSION: [u8; 16] = [1; 16];

    fn new(cache_bytes_max: u64) -> Cache {
        let config = MachineConfig { cluster: 1, cache_bytes_max, secret: Secret::new([7; 16]) };
        let mut cache = Cache { machine: Machine::new(config), sequence: 0 };
        cache.machine.apply(Elapsed::ZERO, kind::LEVEL, &Level::NEWEST.encode(), &mut Vec::new());
        cache.ask(SessionOpen { session: Cache::SESSION, ttl_ms: 60_000 }.into());
        cache
    }

    fn ask(&mut self, mut request: Request<'_>) {
        self.sequence += 1;
        let (sequence, mut body) = (self.sequence, Vec::new());
        request.set_call(Call { session: Cache::SESSION, sequence, answered_below: sequence });
        request.encode(&mut body);
        self.machine.apply(Elapsed::ZERO, request.facts().kind(), &body, &mut Vec::new());
    }

    /// The total size of the allocator's 64 KiB slices that contain the values of these keys, in
    /// bytes.
    fn pinned<'k>(&self, keys: impl Iterator<Item = &'k String>) -> usize {
        const SLICE: usize = 64 << 10;
        let slice_of = |key: &String| match self.machine.get(key.as_bytes(), Elapsed::ZERO) {
            View::Entry { value, .. } => value.as_ptr().addr() / SLICE,
            other => panic!("{key} is {other:?}"),
        };
        keys.map(slice_of).collect::<BTreeSet<usize>>().len() * SLICE
    }
}

#[test]
fn survivors_of_earlier_value_sizes_do_not_pin_their_memory() {
    const BUDGET: usize = 4 << 20;
    let (mut cache, mut survivors) = (Cache::new(BUDGET as u64), Vec::new());
    let (call, version, expect) = (Call::NONE, 0, Expect::Any);
    for size in [125, 190, 300, 430, 620, 750, 1_000] {
        let count = BUDGET as u64 * 3 / 4 / new_entry_cost(12 + size);
        let keys: Vec<String> = (0..count).map(|number| format!("{size:04}/{number:07}")).collect();
        let value = &vec![0; size][..];
        for key in keys.iter().map(String::as_bytes) {
            cache.ask(CachePut { call, version, ttl_ms: 0, expect, key, value }.into());
        }
        let pinned = cache.pinned(survivors.iter().chain(&keys));
        println!("values of {size} bytes: {pinned} bytes are pinned");
        assert!(pinned <= BUDGET * 3 / 2, "{pinned} bytes at values of {size}");
        for (number, key) in keys.into_iter().enumerate() {
            match number % 64 {
                0 => survivors.push(key),
                _ => cache.ask(CacheDelete { call, version, expect, key: key.as_bytes() }.into()),
            }
        }
    }
}
