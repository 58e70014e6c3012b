//! Loans of budget between shards.

use super::*;
use wire::cache::namespaces::Policy;
use wire::message::{CacheConfigure, CacheSetPolicy, OnFull};

/// The shard that borrows. It runs on another engine than the meta shard.
const BORROWER: u32 = 1;

/// Sends a request to the borrower, and returns its id.
fn send(cluster: &mut Cluster, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> u64 {
    cluster.send(GroupId::of_shard(BORROWER), kind, body).expect("the shard has a leader")
}

/// Runs the cluster for `ms`, and returns true if a request has succeeded by then. The request must
/// not fail.
#[track_caller]
fn succeeds_within(cluster: &mut Cluster, request: u64, ms: u32) -> bool {
    (0..ms).for_each(|_| cluster.step());

    let Some(answer) = cluster.answers.remove(&request) else { return false };
    assert_eq!(answer.code, None, "request {request}: {}", answer.body.escape_ascii());
    true
}

#[test]
fn a_write_gets_its_loan_although_the_first_report_is_lost() {
    let mut cluster = Cluster::new(1, 2, 2);
    (0..2_000).for_each(|_| cluster.step());
    let open = SessionOpen { session: SESSION, ttl_ms: 60_000 };
    let opened = send(&mut cluster, SessionOpen::KIND, |b| open.encode(b));
    assert!(succeeds_within(&mut cluster, opened, 20));

    let call = Call { session: SESSION, sequence: 1, answered_below: 1 };
    let pin = Policy::DEFAULT.request_with(OnFull::Refuse, call, b"filler");
    let pinned = send(&mut cluster, CacheSetPolicy::KIND, |b| pin.encode(b));
    assert!(succeeds_within(&mut cluster, pinned, 20));

    cluster.across_loss = 1;
    let value = vec![0; 100_000];
    let keys = (0..).map(|number| name("filler", number));
    let keys = keys.filter(|key| wire::name::shard(key.as_bytes(), 2) == BORROWER);
    let waiting = (2..1_000).zip(keys).find_map(|(sequence, key)| {
        let put = put_of(SESSION, sequence, key.as_bytes(), &value);
        let request = send(&mut cluster, CachePut::KIND, |b| put.encode(b));
        (!succeeds_within(&mut cluster, request, 20)).then_some(request)
    });

    cluster.across_loss = 0;
    let waiting = waiting.expect("a write waits for a loan");
    assert!(succeeds_within(&mut cluster, waiting, 100), "the write still waits");
}

/// Fills the borrower from the namespace `filler`, until it has borrowed nearly all of the cache.
/// Then asks the other shard for half of its share as a budget, and returns the final answer.
fn set_budget_in_lender(on_full: OnFull) -> Option<Code> {
    let mut cluster = Cluster::with_cache(1, 2, 2, 1 << 20);
    (0..2_000).for_each(|_| cluster.step());
    let ask = |cluster: &mut Cluster, shard, kind, body: &dyn Fn(&mut Vec<u8>)| {
        let request = cluster.send(GroupId::of_shard(shard), kind, body).unwrap();
        loop {
            (0..20).for_each(|_| cluster.step());
            if let Some(answer) = cluster.answers.remove(&request) {
                return answer.code;
            }
        }
    };

    let open = SessionOpen { session: SESSION, ttl_ms: 600_000 };
    let call = Call { session: SESSION, sequence: 1, answered_below: 1 };
    for shard in [0, BORROWER] {
        assert_eq!(ask(&mut cluster, shard, SessionOpen::KIND, &|b| open.encode(b)), None);
    }
    let filler = Policy::DEFAULT.request_with(on_full, call, b"filler");
    assert_eq!(ask(&mut cluster, BORROWER, CacheSetPolicy::KIND, &|b| filler.encode(b)), None);

    let lender = |cluster: &Cluster| {
        let (_, shard) = cluster.replicas(GroupId::of_shard(0)).next().unwrap();
        let machine = shard.state().machine();
        (machine.cache_limit(), machine.cache_bytes_max())
    };
    let (_, share) = lender(&cluster);
    let value = vec![0; 10_000];
    let keys = (0..).map(|number| name("filler", number));
    let keys = keys.filter(|key| wire::name::shard(key.as_bytes(), 2) == BORROWER);
    for (sequence, key) in (2..250).zip(keys) {
        let put = put_of(SESSION, sequence, key.as_bytes(), &value);
        let code = ask(&mut cluster, BORROWER, CachePut::KIND, &|b| put.encode(b));
        assert!(matches!(code, None | Some(Code::StateFull)), "put {sequence}: {code:?}");
    }
    let (limit, _) = lender(&cluster);
    assert!(limit < share / 2, "the shard has kept {limit} of {share}");

    let budget = Policy { bytes_max: share / 2, ..Policy::DEFAULT }.request(call, b"shop");
    ask(&mut cluster, 0, CacheConfigure::KIND, &|b| budget.encode(b))
}

#[test]
fn a_new_budget_recalls_room_from_keys_that_can_be_evicted() {
    assert_eq!(set_budget_in_lender(OnFull::Evict), None);
}

#[test]
fn a_new_budget_is_refused_if_keys_that_never_evict_have_its_room() {
    assert_eq!(set_budget_in_lender(OnFull::Refuse), Some(Code::BudgetUnfit));
}
