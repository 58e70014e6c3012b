//! Requests are checked against their principal's rights before they reach the log.

use super::*;
use wire::message::{
    AuthPolicy, AuthRead, CacheBatch, LockGuarded, NodeDrain, QueueSchedule, SessionOpenFor,
};
use wire::queues::Missed;

#[test]
fn a_denial_names_the_verb_and_the_name_and_proposes_nothing() {
    let mut site = Site::new();
    let last = site.node.engine.shards[1].raft().last_index();
    let denied = site.ask(A, put(b"b/key"));
    assert_eq!(denied.code, DENIED);
    assert!(denied.text().ends_with("cache:write on \"b/key\""), "{}", denied.text());
    assert_eq!(site.ask(A, CacheGet { key: b"b/key" }).code, DENIED);
    assert_eq!(site.ask(A, NodeDrain { node: 1 }).code, DENIED);
    assert_eq!(site.ask(A, Status { reserved: 0 }).code, DENIED);
    assert_eq!((site.node.engine.shards[1].raft().last_index(), site.status().denials), (last, 4));
    for client in [B, ADMIN, ANONYMOUS] {
        site.ask(client, put(b"b/key")).token();
    }
}

#[test]
fn the_denial_of_the_longest_name_fits_its_frame() {
    let mut site = Site::new();
    for name in [vec![0xff; 512], "é".repeat(256).into(), format!("x{}", "é".repeat(255)).into()]
    {
        assert!(site.ask(A, put(&name)).text().starts_with("not allowed"));
    }
}

#[test]
fn each_write_of_a_batch_and_the_lock_of_a_guard_need_their_rights() {
    let mut site = Site::new();
    let mut writes = Vec::new();
    for key in [b"a/{x}", b"b/{x}"] {
        wire::batch::put(CachePut::KIND, &encoded(put(key)), &mut writes);
    }
    assert_eq!(
        site.ask(A, CacheBatch { call: CALL, name: b"a/{x}", writes: &writes }).code,
        DENIED
    );
    let fence = site.ask(B, acquire(b"b/{x}", 0)).token();
    let request = &encoded(put(b"a/{x}"));
    let guarded =
        LockGuarded { call: CALL, fence, kind: CachePut::KIND.0, name: b"b/{x}", request };
    assert_eq!([A, B].map(|client| site.ask(client, guarded).code), [DENIED; 2]);
    assert_eq!(site.machine().status().cache_entries, 0);
    site.ask(ADMIN, guarded).token();
}

#[test]
fn a_schedule_needs_the_right_to_push() {
    let mut site = Site::new();
    site.change(|policy| {
        policy.roles[0].permissions.push(Permission::new(Verb::QueueManage, "b/"))
    });
    let schedule = |name| QueueSchedule {
        call: CALL,
        priority: 0,
        missed: Missed::Once,
        name,
        label: b"tick",
        when: b"@daily",
        zone: b"",
        payload: b"",
    };
    assert_eq!(site.ask(A, schedule(b"b/queue")).code, DENIED);
    assert_eq!(site.ask(A, schedule(b"a/queue")).code, None);
}

#[test]
fn no_client_names_the_principal_of_a_session() {
    let mut site = Site::new();
    for client in [ANONYMOUS, A, ADMIN] {
        let open = SessionOpenFor { session: [9; 16], ttl_ms: 10_000, principal: 3 };
        assert_eq!(site.ask(client, open).code, Some(Code::BadMessage));
    }
}

#[test]
fn only_an_admin_reads_or_writes_the_policy() {
    let mut site = Site::new();
    let policy = site.policy().to_bytes();
    for (client, code) in [(ANONYMOUS, Some(Code::CredentialMissing)), (A, DENIED)] {
        assert_eq!(site.ask(client, AuthRead { reserved: 0 }).code, code);
        assert_eq!(site.ask(client, AuthWrite { policy: &policy }).code, code);
    }
    let read = site.ask(ADMIN, AuthRead { reserved: 0 });
    assert_eq!(AuthPolicy::decode(&read.body).unwrap().policy, policy);
}

#[test]
fn an_invalid_policy_is_explained_and_a_stale_one_replaces_nothing() {
    let mut site = Site::new();
    let (first, last) = (site.policy(), site.node.engine.shards[0].raft().last_index());
    let (mut dangling, mut renamed) = (first.clone(), first.clone());
    dangling.roles.clear();
    renamed.principals[0].name = "c".into();
    for (policy, text) in [
        (dangling.to_bytes(), "does not exist"),
        (renamed.to_bytes(), "renames"),
        (vec![7], "decoded"),
    ] {
        let refused = site.ask(ADMIN, AuthWrite { policy: &policy });
        assert_eq!(refused.code, Some(Code::BadMessage));
        assert!(refused.text().contains(text), "{}", refused.text());
    }
    assert_eq!(site.node.engine.shards[0].raft().last_index(), last);

    let mut second = first.clone();
    second.set_role("new", Vec::new());
    for policy in [&second, &first] {
        site.send(ADMIN, AuthWrite { policy: &policy.to_bytes() });
    }
    assert_eq!(site.node.codes(), [BUSY, None], "one change is validated at a time");
    assert_eq!(site.ask(ADMIN, AuthWrite { policy: &second.to_bytes() }).token(), 2, "a retry");
    let stale = site.ask(ADMIN, AuthWrite { policy: &first.to_bytes() });
    assert_eq!((stale.code, site.status().policy_version), (Some(Code::VersionMismatch), 2));
}
