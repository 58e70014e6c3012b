//! Tests which events reach the audit log.

use super::*;
use crate::audit::{Event, Outcome};
use crate::limits::AUDIT_DENIALS_PER_SECOND_MAX;
use wire::message::{BackupBegin, LockTake, NodeDrain};

fn events(site: &mut Site) -> Vec<Event> {
    site.node.answers();
    core::mem::take(&mut site.node.effects.audit)
}

fn descriptions(site: &mut Site) -> Vec<String> {
    let describe =
        |it: Event| format!("{}|{}|{}|{:?}", it.principal, it.action, it.target, it.outcome);
    events(site).into_iter().map(describe).collect()
}

#[test]
fn administration_is_reported_with_its_outcome_and_ordinary_requests_are_not() {
    let mut site = Site::new();
    site.ask(A, acquire(b"a/lock", 0)).token();
    site.ask(A, LockTake { call: CALL, fence: 0, name: b"a/lock", reason: b"stuck\n" }).token();
    site.ask(ANONYMOUS, NodeDrain { node: 1 });
    site.ask(ADMIN, LeaderMove { group: 1, node: 7 });
    site.ask(ADMIN, LeaderMove { group: u32::MAX, node: 7 });
    site.send(ADMIN, BackupBegin { backup: [1; 16], group: 0 });
    for _ in 0..10 {
        site.node.turn();
        site.node.engine.work(site.node.now, Slice::WHOLE, &mut site.node.effects);
    }
    assert_eq!(
        descriptions(&mut site),
        [
            "a|revoke lock|\"a/lock\", the oldest grant: stuck\\n|Done",
            "anonymous|drain node|node 1|Failed(LastNode)",
            "admin|transfer leadership|shard 0 to node 7|Failed(NodeUnknown)",
            "admin|begin backup|the meta shard|Done",
        ]
    );
}

#[test]
fn a_policy_change_is_described_with_the_ids_of_its_tokens() {
    let mut site = Site::new();
    site.change(|policy| {
        policy.set_role("a", vec![Permission::new(Verb::CacheRead, "a/")]);
        policy.roles.remove(1);
        policy.principals.remove(1);
        policy.principals[0].tokens[0].hash = TokenHash([0xab; 32]);
        policy.add_principal("c").unwrap().quota.locks = 5;
    });
    let event = events(&mut site).remove(0);
    assert_eq!((&event.principal[..], event.outcome), ("admin", Outcome::Done));
    assert_eq!(event.token, Some(TokenHash([ADMIN; 32])));
    assert_eq!(
        event.target.split("; ").collect::<Vec<_>>(),
        [
            "version 2: set role a to [cache:read=a/]",
            "remove role b",
            "add token abababababab of a",
            "revoke token 020202020202 of a",
            "add principal c",
            "set the quota of c to 0 connections, 0 requests/s, 0 bytes/s, 5 locks, 0 waiters",
            "remove principal b",
        ]
    );
}

#[test]
fn neither_a_reused_request_id_nor_hanging_up_hides_a_forced_release() {
    let mut site = Site::new();
    let take = LockTake { call: CALL, fence: 0, name: b"a/lock", reason: b"test" };
    site.ask(A, acquire(b"a/lock", 0)).token();
    site.send(A, take);
    site.node.request -= 1;
    site.send(A, take);
    site.input(Input::Closed { conn: conn(A) });
    assert_eq!(
        descriptions(&mut site),
        ["Unknown", "Done"]
            .map(|it| format!("a|revoke lock|\"a/lock\", the oldest grant: test|{it}"))
    );
}

#[test]
fn denials_are_sampled_and_the_rest_are_counted() {
    let mut site = Site::new();
    site.connect(10, &token(9));
    site.ask(A, put(b"b/key"));
    assert_eq!(
        descriptions(&mut site),
        [
            "|connect||Denied(CredentialRevoked)",
            "a|put|cache:write on \"b/key\"|Denied(NotAllowed)"
        ]
    );
    (0..98).for_each(|_| site.send(A, CacheGet { key: b"b/key" }));
    site.calendar(UNIX_MS);
    assert_eq!(events(&mut site).len(), AUDIT_DENIALS_PER_SECOND_MAX as usize - 2);
    site.node.pass(Duration::from_secs(1));
    site.calendar(UNIX_MS + 1000);
    let skipped: Vec<_> = events(&mut site).iter().map(|event| event.skipped).collect();
    assert_eq!(skipped, [100 - u64::from(AUDIT_DENIALS_PER_SECOND_MAX) - 1]);
}
