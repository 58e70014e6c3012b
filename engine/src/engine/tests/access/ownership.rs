//! Tests that sessions, leases, deliveries, idempotency records and near caches belong to their
//! principal.

use super::*;
use crate::ids::SessionId;
use wire::message::{
    CacheAnnounce, CacheBatch, CacheFill, CacheFollow, CacheIncrement, CacheOnce, Delivery,
    LockCancelAs, LockConvertAs, LockListOwned, LockReleaseAs, LockResume, LockWatch, OwnerRenew,
    QueueAck, QueuePop, QueuePush, QueueSettle, QueueSettleAs, ReleaseScope,
};
use wire::queues::Settlement;

const LOCK: &[u8] = b"s/lock";

#[test]
fn no_request_may_name_another_principals_session() {
    let mut site = Site::sharing();
    let fence = site.ask(A, acquire(LOCK, 0)).token();
    let (call, session, name, mode) = (CALL, [A; 16], LOCK, LockMode::Shared);
    let inner = encoded(acquire_in(name, 0, 0));
    let settlement = QueueSettle { call, time_ms: 0, how: Settlement::Ack, name, receipts: &[] };
    let (settlement, scope) = (encoded(settlement), ReleaseScope::Owner);
    #[rustfmt::skip]
    let requests: [Request<'_>; 12] = [
        Heartbeat { session }.into(),
        SessionOpen { session, ttl_ms: 10_000 }.into(),
        SessionClose { session }.into(),
        OwnerRenew { call, owner: session }.into(),
        LockWatch { session, fence, waiters_min: 1, wait_ms: 0, name }.into(),
        LockListOwned { owner: session, cursor: 0 }.into(),
        LockResume { call, from: session, fence, transaction: 1, begun_ms: 0, lease_ms: 0, name, note: b"" }.into(),
        acquire_as(A, name, &inner).into(),
        LockConvertAs { call, owner: session, key: [0; 16], fence, wait_ms: 0, mode, name }.into(),
        LockReleaseAs { call, owner: session, fence, scope, stores: 0, name, value: b"" }.into(),
        LockCancelAs { call, owner: session, key: [1; 16], transaction: 1, name }.into(),
        QueueSettleAs { call, owner: session, leases: 0, name, request: &settlement }.into(),
    ];
    site.node.pass(Duration::from_secs(2));
    let deadline = site.machine().session_deadline(SessionId(session));
    for client in [B, ADMIN] {
        for request in requests {
            assert_eq!(site.ask(client, request).code, DENIED, "{}", request.facts().message.name);
        }
        site.send_in(client, A, release(name, fence));
        assert_eq!(site.node.codes(), [DENIED]);
    }
    assert_eq!(site.machine().session_deadline(SessionId(session)), deadline, "it was not renewed");
    assert_eq!(site.ask(A, Heartbeat { session }).kind, Alive::KIND);
    site.ask(A, release(name, fence)).token();
}

#[test]
fn a_session_that_was_opened_without_a_credential_stays_open_to_all() {
    let mut site = Site::sharing();
    let fence = site.ask(ANONYMOUS, acquire(LOCK, 0)).token();
    site.ask(A, SessionOpen { session: [ANONYMOUS; 16], ttl_ms: 10_000 }).token();
    site.send_in(B, ANONYMOUS, release(LOCK, fence));
    assert_eq!(site.node.codes(), [None]);
}

#[test]
fn a_session_is_owned_from_the_proposal_that_opens_it() {
    let mut site = Site::sharing();
    site.send(A, SessionOpen { session: [9; 16], ttl_ms: 10_000 });
    site.send_in(A, 9, put(b"s/own"));
    site.send_in(B, 9, put(b"s/other"));
    site.send(B, SessionClose { session: [9; 16] });
    assert_eq!(site.node.codes(), [BUSY, BUSY, None, None]);
    site.send_in(B, 9, put(b"s/other"));
    site.send_in(B, 10, put(b"s/other"));
    assert_eq!(site.node.codes(), [DENIED, Some(Code::SessionUnknown)]);
}

#[test]
fn a_lease_belongs_to_the_principal_that_created_it_also_after_a_snapshot() {
    let mut site = Site::sharing();
    let (inner, renew) =
        (encoded(acquire_in(LOCK, 0, 0)), OwnerRenew { call: CALL, owner: [9; 16] });
    site.send(A, acquire_as(9, LOCK, &inner));
    site.send(B, renew);
    assert_eq!(site.node.codes(), [BUSY, None]);
    assert_eq!([B, A].map(|client| site.ask(client, renew).code), [DENIED, None]);

    site.send(B, acquire(LOCK, 5000));
    assert_eq!(site.node.codes(), []);
    let restored = restore(site.machine());
    let principals = [9, A, B, ANONYMOUS].map(|id| restored.principal_of(SessionId([id; 16])));
    assert_eq!(principals, [2, 2, 3, 0].map(|id| Some(PrincipalId(id))));
    let usage = [2, 3].map(|id| restored.usage(PrincipalId(id))).map(|it| (it.locks, it.waiters));
    assert_eq!(usage, [(1, 0), (1, 1)]);
}

fn restore(machine: &Machine) -> Machine {
    let EngineConfig { cluster, cache_bytes_max, secret, .. } = config();
    let (mut bytes, mut again) = (Vec::new(), Vec::new());
    machine.snapshot(&mut bytes);
    let restored =
        Machine::restore(machine_config(cluster, cache_bytes_max, secret), &bytes).unwrap();
    restored.verify();
    restored.snapshot(&mut again);
    assert_eq!((wire::bytes::u32_at(&bytes, 4), &bytes), (21, &again));
    restored
}

#[test]
fn each_principal_has_its_own_idempotency_keys() {
    let mut site = Site::sharing();
    let (name, kind) = (&b"s/count"[..], CacheIncrement::KIND.0);
    let request = &encoded(CacheIncrement { call: CALL, by: 1, ttl_ms: 0, key: name });
    let once = |key| CacheOnce { call: CALL, key: [key; 16], kind, name, request };
    assert_eq!([A, B, A, B].map(|client| site.ask(client, once(9)).token()), [1, 2, 1, 2]);
    let upgraded = [ANONYMOUS, A].map(|client| site.ask(client, once(10)).token());
    assert_eq!(upgraded, [3, 3], "a retry with a new credential finds its record");
    // The admin uses an idempotency key that equals B's session id. B's own call with the same
    // sequence number must still increment the counter, and not be taken for a retry.
    site.sequence = 0;
    assert_eq!(site.ask(ADMIN, once(B)).token(), 4);
    site.sequence = 0;
    assert_eq!(site.ask(B, CacheIncrement { call: CALL, by: 1, ttl_ms: 0, key: name }).token(), 5);
    restore(site.machine());
}

#[test]
fn a_delivery_is_acknowledged_only_by_its_principal() {
    let (mut site, name) = (Site::sharing(), &b"s/queue"[..]);
    site.ask(A, QueuePush { call: CALL, priority: 0, name, payload: b"" }).token();
    let popped = site.ask(A, QueuePop { call: CALL, wait_ms: 0, visibility_ms: 5000, name });
    let Delivery { id, delivery, .. } = Delivery::decode(&popped.body).unwrap();
    let (ack, mut writes) = (QueueAck { call: CALL, id, delivery, name }, Vec::new());
    wire::batch::put(QueueAck::KIND, &encoded(ack), &mut writes);
    assert_eq!(site.ask(B, CacheBatch { call: CALL, name, writes: &writes }).code, DENIED);
    assert_eq!([B, A].map(|client| site.ask(client, ack).code), [DENIED, None]);
}

#[test]
fn a_near_cache_is_polled_and_filled_only_by_its_principal() {
    let (mut site, near_cache) = (Site::sharing(), [9; 16]);
    let follow = |epoch| CacheFollow { agent: near_cache, epoch, dropped: 0, wait_ms: 0 };
    assert_eq!(site.ask(A, follow(1)).code, None);
    assert_eq!(site.ask(B, follow(2)).code, DENIED);
    assert_eq!(site.ask(B, CacheFill { agent: near_cache, epoch: 1, key: b"s/key" }).code, DENIED);
    assert_eq!(site.ask(B, CacheAnnounce { agent: near_cache, tenure: 1 }).code, DENIED);
    assert_eq!([A, B].map(|client| site.ask(client, follow(2)).code), [None, DENIED]);
}
