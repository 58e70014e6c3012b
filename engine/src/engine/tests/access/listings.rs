//! Tests that listings and reports show a principal only its own names.

use super::*;
use wire::Detail;
use wire::cache::namespaces;
use wire::message::{
    CacheChanges, CacheList, CacheNamespaces, CacheWatch, HistoryReport, LockFilter, LockJournal,
    LockList, LockListOwned, LockTake, QueueList, QueuePush,
};

fn contains(answer: &Answer, text: &[u8]) -> bool {
    answer.body.windows(text.len()).any(|window| window == text)
}

#[test]
fn every_listing_leaves_out_the_names_of_other_tenants() {
    let mut site = Site::new();
    let cursor = site.ask(ADMIN, put(b"first")).token();
    for (client, name) in [(A, b"a/mine/x"), (B, b"b/your/x")] {
        site.ask(client, put(name)).token();
        site.ask(client, QueuePush { call: CALL, priority: 0, name, payload: b"" }).token();
        let fence = site.ask(client, acquire(name, 0)).token();
        site.ask(client, LockTake { call: CALL, fence, name, reason: b"test" }).token();
        site.ask(ANONYMOUS, acquire(name, 0)).token();
    }
    let (prefix, listed) = (&[][..], LockFilter::Held);
    let listings: [Request<'_>; 7] = [
        LockList { cursor: 0, owner: 0, rows_max: 100, listed, prefix }.into(),
        LockListOwned { owner: [ANONYMOUS; 16], cursor: 0 }.into(),
        LockJournal { told: HistoryReport::Busiest, lock: b"" }.into(),
        LockJournal { told: HistoryReport::Taken, lock: b"" }.into(),
        QueueList { cursor: 0, prefix }.into(),
        CacheList { cursor: 0, rows_max: 100, prefix }.into(),
        CacheWatch { cursor, wait_ms: 0, prefix }.into(),
    ];
    for listing in listings {
        for (client, sees) in [(A, [true, false]), (B, [false, true]), (ADMIN, [true, true])] {
            let answer = site.ask(client, listing);
            let seen = [b"a/mine", b"b/your"].map(|name| contains(&answer, name));
            assert_eq!(seen, sees, "{} for {client}", listing.facts().message.name);
        }
    }
}

#[test]
fn a_namespace_is_listed_for_those_who_may_use_a_name_in_it() {
    let mut site = Site::new();
    site.change(|policy| policy.roles[0].permissions.push(Permission::new(Verb::CacheRead, "c/x")));
    for namespace in [&b"a"[..], b"ab", b"b", b"c"] {
        let policy = namespaces::Policy { ttl_ms: 1000, ..namespaces::Policy::DEFAULT };
        site.ask(ADMIN, policy.request(CALL, namespace)).token();
    }
    let answer = site.ask(A, CacheNamespaces { reserved: 0 });
    let rows = wire::message::CachePolicies::decode(&answer.body).unwrap().rows;
    let mut names: Vec<_> = namespaces::read_rows(rows).unwrap().iter().map(|it| it.name).collect();
    names.sort_unstable();
    assert_eq!(names, [b"a", b"c"]);
}

#[test]
fn a_watch_sleeps_through_hidden_changes_and_its_cursor_passes_them() {
    let mut site = Site::new();
    let cursor = site.ask(B, put(b"b/key")).token();
    site.send(A, CacheWatch { cursor, wait_ms: 100, prefix: b"" });
    let hidden = site.ask(B, put(b"b/key")).token();
    site.node.pass(Duration::from_millis(110));
    let answer = site.only_answer();
    let changes = CacheChanges::decode(&answer.body).unwrap();
    assert_eq!((changes.cursor, changes.rows), (hidden + 1, &[][..]));

    site.send(A, CacheWatch { cursor, wait_ms: 100, prefix: b"" });
    assert_eq!(site.node.codes(), []);
    site.send(ADMIN, put(b"a/key"));
    let answer = site.node.answers().pop().unwrap();
    assert_eq!((contains(&answer, b"a/key"), contains(&answer, b"b/key")), (true, false));
}

#[test]
fn a_deadlock_names_only_the_locks_that_its_reader_may_see() {
    let mut site = Site::sharing();
    // Build a cycle: A waits for B on `s/two`, B for the admin on `b/three`, and the admin for A on
    // `a/one`.
    for (client, name, begun_ms) in
        [(A, &b"a/one"[..], 10), (B, b"s/two", 9), (ADMIN, b"b/three", 5)]
    {
        site.ask(client, acquire_in(name, begun_ms, 0)).token();
    }
    site.send(ADMIN, acquire_in(b"a/one", 5, 5000));
    site.send(B, acquire_in(b"b/three", 9, 5000));
    let refused = site.ask(A, acquire_in(b"s/two", 10, 5000));
    assert_eq!(refused.code, Some(Code::Deadlock));
    let detail = Detail::decode(DetailedError::decode(&refused.body).unwrap().detail);
    let Ok(Some(Detail::Circle { length: 3, members })) = detail else { panic!("{detail:?}") };
    let shown: Vec<_> = members.iter().map(|it| (&it.lock[..], it.owner > 0)).collect();
    assert_eq!(shown, [(&b"s/two"[..], true), (b"", false), (b"a/one", true)]);

    let report = site.ask(B, LockJournal { told: HistoryReport::Deadlocks, lock: b"" });
    assert_eq!((contains(&report, b"b/three"), contains(&report, b"a/one")), (true, false));
}
