//! Tests that a principal that has reached its quota gets `busy`, and that other principals are
//! unaffected.

use super::*;
use wire::cache::ops::{Keyed, Op};
use wire::message::{CacheApply, CacheFetch, CacheList, QueuePop, QueuePush};

#[test]
fn connections_are_limited_except_those_of_gateways() {
    let mut site = Site::new();
    site.limit("a", Quota { connections: 2, ..Quota::default() });
    let gateway = Credential::Delegated(PrincipalId(2));
    let hellos =
        [(10, gateway.clone()), (11, token(A)), (12, token(A)), (13, gateway), (14, token(B))];
    let codes = hellos.map(|(client, credential)| site.connect(client, &credential).code);
    assert_eq!((codes, site.take_closes()), ([None, None, BUSY, None, None], vec![conn(12)]));
    site.input(Input::Closed { conn: conn(12) });
    assert_eq!(site.connect(15, &token(A)).code, BUSY, "a refused connection frees no place");
    site.input(Input::Closed { conn: conn(11) });
    assert_eq!(site.connect(16, &token(A)).code, None);
    assert_eq!(site.status().quota_refusals.connections, 2);
}

#[test]
fn a_principal_at_its_rate_keeps_and_releases_its_locks_and_slows_nobody_else() {
    let mut site = Site::new();
    let fence = site.ask(A, acquire(b"a/lock", 0)).token();
    for name in ["a", "b"] {
        site.limit(name, Quota { requests_per_second: 5, ..Quota::default() });
    }
    let codes: Vec<_> = (0..7).map(|_| site.ask(A, put(b"a/key")).code).collect();
    assert_eq!(codes, [None, None, None, None, None, BUSY, BUSY]);
    site.connect(10, &token(A));
    let refused = site.ask(10, CacheGet { key: b"a/key" });
    assert_eq!(refused.text(), "at the quota of requests a second", "on any connection");
    assert!(Error::decode(&refused.body).unwrap().retry_ms > 0);
    assert_eq!(site.ask(A, Heartbeat { session: [A; 16] }).code, None);
    site.ask(A, release(b"a/lock", fence)).token();
    site.ask(B, put(b"b/key")).token();
    site.node.pass(Duration::from_millis(200));
    assert_eq!([0; 2].map(|_| site.ask(A, put(b"a/key")).code), [None, BUSY]);
    assert_eq!(site.status().quota_refusals.requests, 4);
}

#[test]
fn each_operation_and_each_key_of_a_list_counts_as_a_request() {
    let (key, mut ops, mut more) = (&b"a/key"[..], Vec::new(), Vec::new());
    (0..3).for_each(|_| Keyed { joins: false, key, op: Op::Add(1) }.write(&mut ops));
    (1..3).for_each(|_| wire::cache::put_key(&mut more, key));
    let lists: [Request<'_>; 2] = [
        CacheApply { call: CALL, name: key, ops: &ops }.into(),
        CacheFetch { key, more: &more }.into(),
    ];
    for list in lists {
        let mut site = Site::new();
        site.limit("a", Quota { requests_per_second: 5, ..Quota::default() });
        assert_eq!([list; 3].map(|it| site.ask(A, it).code), [None, None, BUSY]);
        site.node.pass(Duration::from_millis(150));
        assert_eq!(site.ask(A, put(key)).code, BUSY, "the second list left a debt of one request");
        site.node.pass(Duration::from_millis(100));
        assert_eq!(site.ask(A, put(key)).code, None, "a refused list costs nothing");
    }
}

#[test]
fn replies_count_towards_the_rate_of_bytes_and_refusals_do_not() {
    let mut site = Site::new();
    site.ask(A, CachePut { value: &[7; 15_000], ..put(b"a/key") }).token();
    site.limit("a", Quota { bytes_per_second: 10_000, ..Quota::default() });
    let get = CacheGet { key: b"a/key" };
    assert_eq!(site.ask(A, get).code, None);
    site.node.pass(Duration::from_millis(400));
    (0..100).for_each(|_| assert_eq!(site.ask(A, get).code, BUSY));
    site.node.pass(Duration::from_millis(200));
    assert_eq!((site.ask(A, get).code, site.status().quota_refusals.bytes), (None, 100));
}

/// The number of puts that tenant `a` may still send now.
fn puts_left(site: &mut Site) -> usize {
    (0..100).take_while(|_| site.ask(A, put(b"a/key")).code.is_none()).count()
}

/// Sends tenant `a`'s request to a shard that does not exist, and returns the error code.
fn misroute(site: &mut Site, request: Request<'_>) -> Option<Code> {
    let header = Header { shard: u32::MAX, ..Header::new(request.facts().kind(), 9) };
    site.input(Input::Frame { conn: conn(A), header, body: &encoded(request) });
    site.only_answer().code
}

#[test]
fn attempts_that_must_be_retried_leave_the_quota_to_other_calls() {
    let mut more = Vec::new();
    (1..3).for_each(|_| wire::cache::put_key(&mut more, b"a/key"));
    let requests: [Request<'_>; 2] = [
        put_of([A; 16], 1_000, b"a/key", b"value").into(),
        CacheFetch { key: b"a/key", more: &more }.into(),
    ];
    let quotas = [
        Quota { requests_per_second: 5, ..Quota::default() },
        Quota { bytes_per_second: 1_000, ..Quota::default() },
    ];

    for quota in quotas {
        let mut unused = Site::new();
        unused.limit("a", quota);
        let mut site = Site::new();
        site.limit("a", quota);

        for request in [requests; 50].concat() {
            assert_eq!(misroute(&mut site, request), Some(Code::WrongShard));
        }
        assert_eq!(puts_left(&mut site), puts_left(&mut unused));
    }
}

#[test]
fn an_attempt_that_the_state_machine_refuses_is_refunded_when_it_is_answered() {
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 5, ..Quota::default() });
    let unopened_session = 9;

    for _ in 0..20 {
        site.send_in(A, unopened_session, put(b"a/key"));
        assert_eq!(site.only_answer().code, Some(Code::SessionUnknown));
    }
    assert_eq!(puts_left(&mut site), 5);
}

#[test]
fn provoked_refusals_use_up_the_quota_once_the_allowance_for_retries_is_gone() {
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 5, ..Quota::default() });

    let get = CacheGet { key: b"a/key" }.into();
    let admitted = (0..2_000).take_while(|_| misroute(&mut site, get) != BUSY).count();
    assert_eq!(admitted, 1_020 + 5);
}

#[test]
fn a_call_whose_reply_was_lost_is_charged_once_and_answered_even_at_the_quota() {
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 5, ..Quota::default() });
    site.sequence += 1;
    let call = put_of([A; 16], site.sequence, b"a/key", b"value");
    let attempt = |site: &mut Site| {
        site.send_raw(A, call.into());
        site.only_answer().token()
    };

    let version = attempt(&mut site);
    assert_eq!([(); 20].map(|()| attempt(&mut site)), [version; 20]);
    assert_eq!(puts_left(&mut site), 4);
    assert_eq!(attempt(&mut site), version);
}

#[test]
fn attempts_that_arrive_before_the_first_is_applied_are_charged_once() {
    let key = &b"a/key"[..];
    let mut ops = Vec::new();
    (0..2).for_each(|_| Keyed { joins: false, key, op: Op::Add(1) }.write(&mut ops));
    let call = Call { session: [A; 16], sequence: 1, answered_below: 1 };
    let requests: [(Request<'_>, usize); 2] = [
        (put_of([A; 16], 1, key, b"value").into(), 1),
        (CacheApply { call, name: key, ops: &ops }.into(), 2),
    ];

    for (mut request, charge) in requests {
        let mut site = Site::new();
        site.limit("a", Quota { requests_per_second: 10, ..Quota::default() });
        site.sequence += 1;
        request.set_call(Call { sequence: site.sequence, ..call });

        (0..4).for_each(|_| site.send_raw(A, request));
        assert_eq!(site.node.codes(), [None; 4]);
        assert_eq!(puts_left(&mut site), 10 - charge);
    }
}

#[test]
fn an_attempt_that_runs_because_the_first_one_failed_is_charged() {
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 10, ..Quota::default() });
    let call = put_of([9; 16], 1, b"a/key", b"value").into();

    site.send_raw(A, call);
    site.send_raw(A, SessionOpen { session: [9; 16], ttl_ms: 10_000 }.into());
    site.send_raw(A, call);

    assert_eq!(site.node.codes(), [Some(Code::SessionUnknown), None, None]);
    assert_eq!(puts_left(&mut site), 10 - 2);
}

#[test]
fn a_read_that_the_leader_asks_to_retry_is_refunded() {
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 90, ..Quota::default() });

    let served = crate::limits::CACHE_SCANS_TURN_MAX;
    let scan = CacheList { cursor: 0, rows_max: 1, prefix: b"a/" }.into();
    (0..served + 5).for_each(|_| site.send_raw(A, scan));
    let codes = site.node.codes();

    assert_eq!(codes[served..], [BUSY; 5]);
    assert_eq!(puts_left(&mut site), 90 - served);
}

#[test]
fn each_acquire_of_a_lock_that_is_already_held_is_a_call_of_its_own() {
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 2, ..Quota::default() });
    let codes = [(); 3].map(|()| site.ask(A, acquire_in(b"a/lock", 0, 0)).code);
    assert_eq!(codes, [None, None, BUSY]);
}

#[test]
fn a_refused_list_is_not_refunded_the_charge_of_a_longer_one_with_its_request_id() {
    let key = &b"a/key"[..];
    let mut site = Site::new();
    site.limit("a", Quota { requests_per_second: 10, ..Quota::default() });

    let mut ops = Vec::new();
    (0..6).for_each(|_| Keyed { joins: false, key, op: Op::Add(1) }.write(&mut ops));
    site.send(A, CacheApply { call: CALL, name: key, ops: &ops });

    let mut more = Vec::new();
    wire::cache::put_key(&mut more, key);
    let header = Header { shard: 7, ..Header::new(CacheFetch::KIND, site.node.request) };
    let body = &encoded(CacheFetch { key, more: &more });
    site.input(Input::Frame { conn: conn(A), header, body });

    assert_eq!(site.node.codes(), [Some(Code::WrongShard), None]);
    assert_eq!(puts_left(&mut site), 10 - 6 - 2);
}

#[test]
fn a_pipelined_burst_of_acquires_stops_at_the_quota_of_locks() {
    let mut site = Site::new();
    site.limit("a", Quota { locks: 3, ..Quota::default() });
    (0..10).for_each(|n| site.send(A, acquire(&[b'a', b'/', n], 0)));
    let answers = site.node.answers();
    let granted: Vec<_> = answers.iter().filter(|it| it.code != BUSY).map(Answer::token).collect();
    assert_eq!((granted.len(), site.status().quota_refusals.locks), (3, 7));
    site.ask(B, acquire(b"b/lock", 0)).token();
    assert_eq!(site.ask(A, acquire(b"a/more", 0)).code, BUSY);
    site.ask(A, release(b"a/\0", granted[0])).token();
    site.ask(A, acquire(b"a/more", 0)).token();
    site.ask(A, SessionClose { session: [A; 16] }).token();
    assert_eq!(site.machine().usage(PrincipalId(2)), Default::default());
    site.machine().verify();
}

#[test]
fn a_new_quota_counts_acquires_that_are_not_applied_yet() {
    let mut site = Site::new();
    let mut policy = site.policy();
    policy.named_mut("a").unwrap().quota = Quota { locks: 3, ..Quota::default() };
    site.send(ADMIN, AuthWrite { policy: &policy.to_bytes() });
    let policy_written = site.node.end_turn().unwrap();

    (0..3).for_each(|n| site.send(A, acquire(&[b'a', b'/', n], 0)));
    site.input(policy_written);
    let acquires_written = site.node.end_turn().unwrap();
    assert_eq!(site.policy().version, policy.version + 1);
    assert_eq!(site.machine().usage(PrincipalId(2)).locks, 0);

    site.send(A, acquire(b"a/more", 0));
    site.input(acquires_written);
    site.node.turn();
    assert_eq!(site.machine().usage(PrincipalId(2)).locks, 3);
    assert_eq!(site.status().quota_refusals.locks, 1);
}

#[test]
fn the_acquire_that_filled_the_quota_can_be_retried_and_repeated() {
    let mut site = Site::new();
    site.limit("a", Quota { locks: 2, ..Quota::default() });
    let inner = encoded(acquire_in(b"a/leased", 0, 0));
    let leased = site.ask(A, acquire_as(9, b"a/leased", &inner)).token();
    let fence = site.ask(A, acquire(b"a/lock", 0)).token();
    site.sequence -= 1;
    assert_eq!(site.ask(A, acquire(b"a/lock", 0)).token(), fence, "a retry");
    assert_eq!(site.ask(A, acquire(b"a/lock", 0)).token(), fence, "a reentrant acquire");
    assert_eq!(site.ask(A, acquire_as(9, b"a/leased", &inner)).token(), leased, "a keyed retry");
    assert_eq!(site.ask(A, acquire_as(10, b"a/leased", &inner)).code, BUSY);
}

#[test]
fn waits_for_locks_and_messages_share_the_quota_of_waiters() {
    let mut site = Site::new();
    site.limit("a", Quota { waiters: 2, ..Quota::default() });
    site.ask(ADMIN, acquire(b"a/lock", 0)).token();
    let pop = |wait_ms| QueuePop { call: CALL, wait_ms, visibility_ms: 5000, name: b"a/queue" };
    site.send(A, acquire(b"a/lock", 5000));
    site.send(A, pop(5000));
    assert_eq!(site.ask(A, pop(5000)).code, BUSY, "they count while in flight");
    assert_eq!(site.ask(A, pop(5000)).code, BUSY, "and while they wait");
    assert_eq!(site.ask(A, pop(0)).code, Some(Code::QueueEmpty));
    site.send(A, QueuePush { call: CALL, priority: 0, name: b"a/queue", payload: b"" });
    assert_eq!(site.node.codes(), [None, None]);
    site.send(A, pop(5000));
    assert_eq!((site.node.codes(), site.status().quota_refusals.waiters), (vec![], 2));
    site.machine().verify();
}

#[test]
fn a_tenant_at_its_quota_of_waiters_takes_a_free_lock() {
    let mut site = Site::new();
    site.limit("a", Quota { waiters: 1, ..Quota::default() });
    site.ask(ADMIN, acquire(b"a/held", 0)).token();
    site.send(A, acquire(b"a/held", 5000));

    site.ask(A, acquire(b"a/free", 5000)).token();
    assert_eq!(site.ask(A, acquire(b"a/held", 5000)).code, BUSY);

    site.send(ADMIN, acquire(b"a/raced", 0));
    site.send(A, acquire(b"a/raced", 5000));
    assert!(site.node.codes().contains(&BUSY), "an acquire is in flight");
}

#[test]
fn a_client_with_a_live_session_connects_beyond_the_quota() {
    let mut site = Site::new();
    site.limit("a", Quota { connections: 1, ..Quota::default() });
    site.ask(A, SessionOpen { session: [9; 16], ttl_ms: 10_000 }).token();
    let hellos = [(10, 8), (11, B), (12, 9), (13, 9), (14, 9)];
    let codes = hellos.map(|(client, session)| site.connect_in(client, session, &token(A)).code);
    assert_eq!(codes, [BUSY, BUSY, None, None, BUSY]);
    assert_eq!(site.ask(12, Heartbeat { session: [9; 16] }).code, None);
}
