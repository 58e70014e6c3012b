//! Tests of the pool's size, and of its division among principals and uses.

use super::*;
use crate::config::MemoryBudget;
use engine::budget::node::state_max;
use engine::engine::QueueBudget;

const ANONYMOUS: PrincipalId = PrincipalId::ANONYMOUS;

/// Returns a pool whose shares have `mib` together.
fn pool(mib: usize) -> Pool {
    let pool = Pool::new(0);
    set_shared(&pool, mib);
    pool
}

fn set_shared(pool: &Pool, mib: usize) {
    pool.size.store(Size { shared: mib << 20, ..pool.size() });
}

fn redis(pool: &Pool, principal: u32) -> Share<&Pool> {
    Share::new(pool, Use::Redis, PrincipalId(principal))
}

/// Grows a share until it is refused, and returns its last accepted size in MiB.
fn fill(share: &mut Share<&Pool>) -> usize {
    let free_bytes = share.kind.free_bytes();
    let most = (1..).take_while(|mib| share.resize(free_bytes + (mib << 20))).count();
    assert!(share.resize(free_bytes + (most << 20)), "it may always shrink");
    most
}

#[test]
fn the_pool_and_the_data_stay_within_the_memory_at_every_fill() {
    for memory in [128, 192, 256, 1 << 10, 2 << 10, 1 << 20].map(|mib| mib << 20) {
        let budget = MemoryBudget(memory);
        let bodies = QueueBudget::of(budget.queues(), 0).pages_bytes;
        let full = (state_max(memory, 0) + bodies + budget.logs()) as usize;

        let memory = memory as usize;
        for data in (0..=16).map(|sixteenths| full / 16 * sixteenths) {
            let size = Size::of(memory, Occupied { data, ..Occupied::default() });
            assert!(data + size.total() + memory / 16 <= memory, "{size:?}");
            assert!(size.total() >= memory / 8, "{size:?}");
        }
    }
}

#[test]
fn sockets_and_the_excess_of_the_wire_port_reduce_the_room_for_shares() {
    let shared_mib = |sockets: usize, wire: usize| {
        let occupied = Occupied { data: 640 << 20, sockets: sockets << 20, wire: wire << 20 };
        Size::of(1 << 30, occupied).shared >> 20
    };
    assert_eq!([shared_mib(0, 0), shared_mib(0, 64), shared_mib(0, 80)], [176, 176, 160]);
    assert_eq!([shared_mib(100, 0), shared_mib(1_000, 0)], [101, 4]);
}

#[test]
fn a_principal_can_send_the_largest_request_to_the_smallest_documented_node() {
    let empty = Pool::new(256 << 20);
    assert!(fill(&mut redis(&empty, 2)) >= 64);
    assert_eq!(Share::new(&empty, Use::Scripts, PrincipalId(2)).reserve_free(128 << 20), 128 << 20);

    let overfull = Pool::new(0);
    let mut body = Share::new(&overfull, Use::HttpRequests, PrincipalId(2));
    assert!(body.try_reserve(2 * wire::limits::VALUE_BYTES_MAX));
}

#[test]
fn a_spent_pool_refuses_only_growth_beyond_the_free_bytes() {
    let pool = pool(512);
    let [mut large, mut small] = [ANONYMOUS; 2].map(|it| Share::new(&pool, Use::Redis, it));
    assert_eq!(fill(&mut large), 384);
    assert!(small.resize(Use::Redis.free_bytes()));
    assert!(!small.resize(Use::Redis.free_bytes() + 1));
    drop(large);
    assert!(small.resize(Use::Redis.free_bytes() + 2));
}

#[test]
fn a_use_at_its_limit_leaves_some_to_each_other() {
    let pool = pool(512);
    let kinds = [Use::Redis, Use::HttpResponses, Use::HttpRequests, Use::Scripts];
    let mut shares = kinds.map(|kind| Share::new(&pool, kind, ANONYMOUS));
    assert_eq!(shares.each_mut().map(fill), [384, 96, 24, 6]);
    drop(shares);
    assert!(pool.charges().is_empty());
}

#[test]
fn a_principal_leaves_a_quarter_to_the_others_whatever_it_uses() {
    let pool = pool(1024);
    let kinds = [Use::Redis, Use::HttpResponses, Use::HttpRequests, Use::Scripts];
    let mut greedy = kinds.map(|kind| Share::new(&pool, kind, PrincipalId(2)));
    assert_eq!(greedy.each_mut().map(fill), [576, 144, 36, 9]);
    assert_eq!([2, 3].map(|id| fill(&mut redis(&pool, id))), [0, 146]);
}

#[test]
fn a_connection_takes_its_bytes_to_its_next_principal() {
    let pool = pool(512);
    let [mut moved, mut other] = [2, 3].map(|id| redis(&pool, id));
    assert!(moved.resize(Use::Redis.free_bytes() + (200 << 20)));
    moved.assign(PrincipalId(3));
    assert!(moved.resize(Use::Redis.free_bytes() + (200 << 20)));
    assert_eq!(fill(&mut other), 88);
}

#[test]
fn a_principal_that_jumps_past_the_whole_pool_leaves_room_for_another() {
    let pool = pool(64);
    let [mut large, mut other] = [2, 3].map(|id| redis(&pool, id));
    assert!(large.resize(128 << 20) && large.is_spent());
    assert_eq!(fill(&mut other), 9);
    assert_eq!([&large, &other].map(Share::exceeded_limit_alone), [Some(36 << 20), None]);
}

#[test]
fn a_reservation_never_exceeds_the_free_room() {
    let pool = pool(64);
    let mut buffer = Share::new(&pool, Use::Relays, ANONYMOUS);
    let mut script = Share::new(&pool, Use::Scripts, ANONYMOUS);
    assert!(buffer.resize(24 << 20));

    assert_eq!([31, 30].map(|mib| script.try_reserve(mib << 20)), [false, true]);
    assert_eq!(script.reserve_free(128 << 20), 40 << 20);
}

#[test]
fn a_pool_that_shrinks_recalls_shares_until_the_rest_fit() {
    let pool = pool(512);
    let mut shares = [2, 2, 3].map(|id| redis(&pool, id));
    for (share, mib) in shares.iter_mut().zip([100, 100, 1]) {
        assert!(share.resize(mib << 20) && !share.is_recalled());
    }

    set_shared(&pool, 128);
    assert_eq!(shares.each_ref().map(Share::is_recalled), [true, true, false]);
    shares[0].shrink(0);
    assert_eq!(shares.each_ref().map(Share::is_recalled), [false; 3]);
}

#[test]
fn a_further_limit_on_one_use_is_divided_like_the_pool() {
    let pool = pool(512);
    let admit = |principal| {
        let mut share = Share::new(&pool, Use::Relays, PrincipalId(principal));
        (share.resize(1) && share.is_within(64)).then_some(share)
    };
    let admitted = [2, 3].map(|id| Vec::from_iter(std::iter::from_fn(|| admit(id))));
    assert_eq!(admitted.each_ref().map(Vec::len), [48, 12]);
}
