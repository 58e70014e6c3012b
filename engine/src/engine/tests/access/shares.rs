//! Tests that when one tenant fills a shared table, another tenant and the administrator are still
//! served.

use super::*;
use crate::limits::*;
use crate::machine::SharedTable::{self, *};
use crate::share::Fill;
use wire::message::*;
use wire::queues::subscription::Address;
use wire::queues::{
    Draft, Envelope, Label, Missed, PolicyAction, Receipt, Row, Settlement, SubQueue, Subscription,
    SubscriptionAction,
};

/// Starts a node on which each tenant may use every namespace that starts with the tenant's name.
fn site() -> Site {
    let mut site = Site::new();
    site.change(|policy| {
        for name in ["a", "b"] {
            let verbs = Verb::ALL
                .iter()
                .filter(|it| it.takes_prefix())
                .map(|it| Permission::new(*it, name));
            policy.set_role(name, verbs.chain([Permission::new(Verb::ClusterRead, "")]).collect());
        }
    });
    site
}

fn bytes_of<'a>(row: &impl Row<'a>) -> Vec<u8> {
    let mut bytes = Vec::new();
    row.write(&mut bytes);
    bytes
}

fn id(client: Client, nth: usize) -> [u8; 16] {
    wire::bytes::array_at(format!("{client}{nth:x<15}").as_bytes(), 0)
}

fn name(client: Client, nth: usize) -> Vec<u8> {
    format!("{}{nth}", ["x", "a", "b"][usize::from(client - ADMIN)]).into_bytes()
}

fn budget(namespace: &[u8], bytes_max: u64) -> CacheConfigure<'_> {
    wire::cache::namespaces::Policy {
        bytes_max,
        ttl_ms: 1,
        ..wire::cache::namespaces::Policy::DEFAULT
    }
    .request(CALL, namespace)
}

impl Site {
    /// Sends a request that uses more of `table`. `nth` makes the new name or id unique for this
    /// client.
    fn grow(&mut self, table: SharedTable, client: Client, nth: usize) {
        let (name, id, call) = (&name(client, nth)[..], id(client, nth), CALL);
        match table {
            Sessions => self.send(client, SessionOpen { session: id, ttl_ms: 60_000 }),
            RecentSessions => {
                self.grow(Sessions, client, nth);
                self.send(client, SessionClose { session: id });
            }
            Leases => {
                let inner = encoded(acquire_in(name, 0, 0));
                self.send(client, LockAcquireAs { owner: id, ..acquire_as(9, name, &inner) });
            }
            Records => {
                let (kind, request) = (CachePut::KIND.0, &encoded(put(name))[..]);
                self.send(client, CacheOnce { call, key: id, kind, name, request });
            }
            WaitingCalls => {
                let (sequence, answered_below) =
                    (Call::WAIT_WINDOW_START + 1 + nth as u64, Call::WAIT_WINDOW_START + 1);
                let call = Call { session: [client; 16], sequence, answered_below };
                self.send_raw(client, LockAcquireFor { call, ..acquire_in(name, 0, 1_000) }.into());
            }
            Locks | Grants => self.send(client, acquire(name, 0)),
            Queues | QueueMemory | QueueDisk => {
                self.send(client, QueuePush { call, priority: 0, name, payload: &[0; 100] })
            }
            Partitions | TopicChanges => {
                let partitions = if table == Partitions { 1 } else { 2 };
                let policy = &bytes_of(&wire::queues::Policy {
                    partitions,
                    settled: 1,
                    ..wire::queues::Policy::DEFAULT
                });
                self.send(
                    client,
                    QueueConfigure {
                        call,
                        version: 0,
                        partition: 0,
                        how: PolicyAction::Set,
                        name,
                        policy,
                    },
                );
            }
            Schedules => {
                let (missed, when, zone, payload) = (Missed::Once, b"@daily", b"", b"");
                self.send(
                    client,
                    QueueSchedule {
                        call,
                        priority: 0,
                        missed,
                        name,
                        label: name,
                        when,
                        zone,
                        payload,
                    },
                );
            }
            QueueNamespaces => self.set_quota(client, name, 10),
            CacheNamespaces => self.send(client, budget(name, 0)),
            CacheBudgets => self.send(client, budget(name, 100)),
        }
    }

    fn set_quota(&mut self, client: Client, namespace: &[u8], bytes_max: u64) {
        let quota = &bytes_of(&wire::queues::Quota { bytes_max, ..wire::queues::Quota::NONE });
        self.send(client, QueueQuota { call: CALL, namespace, quota });
    }

    fn used(&self, table: SharedTable) -> u64 {
        self.machine().fill_of(table).used
    }

    fn shrink(&mut self, table: SharedTable, capacity: u64) {
        self.node.engine.shared.conns.access.small_table = Some((table, capacity));

        // The leader notices the new capacity of these at its next report.
        if matches!(table, QueueMemory | QueueDisk) {
            self.node.pass(Duration::from_millis(1_100));
        }
    }

    /// Ends the event loop iteration, and returns the number of requests refused because their
    /// tenant had used up its share of a table.
    fn refusals(&mut self) -> usize {
        self.node
            .answers()
            .iter()
            .filter(|it| it.code == BUSY && it.text().contains("its share"))
            .count()
    }
}

#[test]
fn a_tenant_gets_three_quarters_of_what_the_others_leave_of_each_table_of_a_shard() {
    #[rustfmt::skip]
    let tables: [_; SharedTable::COUNT] = [
        Sessions, RecentSessions, Leases, Records, WaitingCalls, Locks, Grants, Queues, Partitions, TopicChanges, Schedules, QueueMemory,
        QueueDisk, QueueNamespaces, CacheNamespaces, CacheBudgets,
    ];
    for table in tables {
        let mut site = site();
        let before = site.used(table);
        site.grow(table, ADMIN, 0);
        site.node.answers();
        let unit = site.used(table) - before;
        assert!(unit > 0, "{table:?} grows");
        site.shrink(table, site.used(table) + 32 * unit);
        let added = [(A, 40), (B, 40), (ADMIN, 2)].map(|(client, tries)| {
            let before = site.used(table);
            for nth in 1..=tries {
                site.grow(table, client, nth);
                site.node.answers();
            }
            (site.used(table) - before) / unit
        });
        // Of the 32 free rows, A gets 24, B gets 6, and the admin gets the last 2. Only the session
        // tables start non-empty (`before > 0`). There, A's existing session counts towards its
        // share, so A adds one row fewer.
        assert_eq!(added, if before > 0 { [23, 6, 2] } else { [24, 6, 2] }, "{table:?}");
    }
}

#[test]
fn a_flood_of_sessions_leaves_room_for_others_and_for_the_tenants_own_gateway() {
    let mut site = site();
    for burst in 0..SESSIONS_MAX / 1000 {
        (0..1000).for_each(|nth| site.grow(Sessions, A, burst * 1000 + nth));
        site.node.answers();
        site.node.pass(Duration::from_millis(10));
    }
    let share = SESSIONS_MAX as u64 / 4 * 3;
    assert!(site.used(Sessions).abs_diff(share) <= share / u64::from(SHARE_SLOTS_MAX) + 1);
    (0..1000).for_each(|nth| site.grow(Sessions, B, nth));
    assert_eq!(site.refusals(), 0);
    site.connect(10, &Credential::Delegated(PrincipalId(2)));
    for (client, session, code) in
        [(A, 20, BUSY), (ADMIN, 21, None), (10, 22, BUSY), (10, 10, None)]
    {
        let open = SessionOpen { session: [session; 16], ttl_ms: 1000 };
        assert_eq!(site.ask(client, open).code, code, "{session}");
    }
    site.sequence = 0;
    site.ask(A, put(b"a/key")).token();
}

#[test]
fn a_tenant_at_its_share_repeats_and_releases_and_then_has_room_again() {
    let mut site = site();
    site.shrink(Locks, 8);
    let fence = site.ask(A, acquire(b"a", 0)).token();
    (0..20).for_each(|nth| site.grow(Locks, A, nth));
    assert_eq!(site.refusals(), 15, "unapplied writes count");
    site.ask(B, acquire(b"b", 0)).token();
    assert_eq!(site.ask(A, acquire(b"a", 0)).token(), fence);
    assert_eq!(site.ask(A, release(b"a", fence)).code, None);
    site.ask(A, SessionClose { session: [A; 16] }).token();
    (0..20).for_each(|nth| site.grow(Locks, B, nth));
    assert_eq!(site.refusals(), 15);
}

/// Starts a node on which tenant `a` has a topic whose only subscription reads nothing.
fn site_with_stalled_subscription(drops_oldest: bool) -> Site {
    let (mut site, call, topic) = (site(), CALL, &name(A, 0)[..]);
    site.grow(Partitions, A, 0);
    let mut subscribe = |subscription, how, settings: Subscription<'_>| {
        let name = &Address { topic, subscription, partition: 0 }.name();
        let subscription = &bytes_of(&settings);
        site.send(A, QueueSubscribe { call, version: 0, how, name, subscription });
    };
    let settings = Subscription { drops_oldest, ..Subscription::DEFAULT };
    subscribe(b"stalled", SubscriptionAction::Set, settings);
    subscribe(b"default", SubscriptionAction::Delete, Subscription::DEFAULT);
    assert_eq!(site.node.codes(), [None; 3]);
    site
}

impl Site {
    /// Sends `count` messages of 1,000 bytes, each up to four times while it gets `Busy`. Returns
    /// the number that were accepted.
    fn sends(&mut self, client: Client, name: &[u8], count: usize) -> usize {
        let drafts = &bytes_of(&Draft::of(&[0; 1_000]));
        let mut attempt = || {
            self.send(client, QueueSend { call: CALL, version: 0, name, drafts });
            self.node.pass(Duration::from_millis(20));
            self.only_answer().code
        };
        let mut outcome = || (0..4).map(|_| attempt()).find(|code| *code != BUSY);
        (0..count).filter(|_| outcome() == Some(None)).count()
    }
}

#[test]
fn a_subscription_that_drops_messages_gives_way_at_its_tenants_share() {
    let [dropping, keeping] = [true, false].map(|drops_oldest| {
        let mut site = site_with_stalled_subscription(drops_oldest);
        site.shrink(QueueDisk, 70_000);
        site.sends(A, &name(A, 0), 100)
    });
    assert!(dropping == 100 && (45..55).contains(&keeping), "{dropping}, {keeping}");
}

#[test]
fn a_subscription_that_drops_messages_gives_way_to_another_queue() {
    let [dropping, keeping] = [true, false].map(|drops_oldest| {
        let mut site = site_with_stalled_subscription(drops_oldest);
        site.node.engine.config.queue_budget.disk_bytes = 70_000;
        site.node.engine.divide_queue_budget();
        for _ in 0..30 {
            site.node.now = site.node.now + Duration::from_millis(100);
            site.node.answers();
        }
        assert_eq!(site.machine().fill_of(QueueDisk).capacity, 70_000);

        site.sends(ADMIN, &name(A, 0), 100);
        site.sends(ADMIN, b"other", 50)
    });
    assert!(dropping == 50 && keeping < 10, "{dropping}, {keeping}");
}

#[test]
fn a_tenants_dead_letters_stop_at_its_share() {
    const CAPACITY: u64 = 400_000;
    let mut site = site();
    let name = &name(A, 0)[..];
    site.grow(Partitions, A, 0);
    site.node.answers();
    site.shrink(QueueMemory, CAPACITY);

    let drafts = &bytes_of(&Draft::of(b"m")).repeat(100);
    for _ in 0..40 {
        assert_eq!(site.ask(A, QueueSend { call: CALL, version: 0, name, drafts }).code, None);
    }

    let receive = receive(name, 20);
    let last = loop {
        let answer = site.ask(A, receive);
        if answer.code.is_some() {
            break answer;
        }
        let rows = QueueRows::decode(&answer.body).unwrap().rows;
        let receipts = &Vec::from_iter(Envelope::each(rows).flat_map(|it| {
            let Label { id, delivery: number, .. } = it.unwrap().label;
            bytes_of(&Receipt { id, number })
        }));
        site.ask(
            A,
            QueueSettle { call: CALL, time_ms: 0, how: Settlement::Reject, name, receipts },
        );
    };

    assert!(last.text().contains("Dead letters"), "{}", last.text());
    let percent = site.used(QueueMemory) * 100 / CAPACITY;
    assert!((79..=83).contains(&percent), "three quarters and a sixteenth of that: {percent}");
    assert_eq!(site.sends(B, b"b", 10), 10);
    assert_eq!(site.ask(A, QueueReceive { side: SubQueue::Dead, ..receive }).code, None);
}

const SMALL_QUEUES_CAPACITY: u64 = 400_000;

impl Site {
    /// Sends a call of tenant `a` that acknowledges all but its last 100 replies.
    fn send_in_window<'a>(&mut self, request: impl Into<Request<'a>>) {
        self.sequence += 1;
        let answered_below = self.sequence.saturating_sub(100).max(1);
        let mut request = request.into();
        request.set_call(Call { session: [A; 16], sequence: self.sequence, answered_below });
        self.send_raw(A, request);
    }

    /// Has tenant `a` fill its share of the queues' memory with queues of 20 messages. Returns
    /// their names.
    fn fill_small_queues(&mut self) -> Vec<Vec<u8>> {
        self.shrink(QueueMemory, SMALL_QUEUES_CAPACITY);
        let drafts = &bytes_of(&Draft::of(b"m")).repeat(20);
        let names = (0..).map(|nth| name(A, nth));
        let filled = names.take_while(|name| {
            self.send_in_window(QueueSend { call: CALL, version: 0, name, drafts });
            self.only_answer().code.is_none()
        });
        filled.collect()
    }

    /// Has tenant `a` receive up to `most` messages, and returns their receipts.
    fn receipts(&mut self, name: &[u8], most: u32) -> Vec<Receipt> {
        self.send_in_window(receive(name, most));
        let answer = self.only_answer();
        if answer.code.is_some() {
            return Vec::new();
        }

        let rows = QueueRows::decode(&answer.body).unwrap().rows;
        let labels = Envelope::each(rows).map(|it| it.unwrap().label);
        labels.map(|it| Receipt { id: it.id, number: it.delivery }).collect()
    }

    fn settle(&mut self, name: &[u8], how: Settlement, receipts: &[Receipt]) {
        let receipts = &Vec::from_iter(receipts.iter().flat_map(bytes_of));
        self.send_in_window(QueueSettle { call: CALL, time_ms: 0, how, name, receipts });
        assert_eq!(self.only_answer().code, None);
    }
}

fn receive(name: &[u8], most: u32) -> QueueReceive<'_> {
    QueueReceive {
        call: CALL,
        wait_ms: 0,
        visibility_ms: 60_000,
        most,
        side: SubQueue::Live,
        fill: wire::queues::Fill::Spread,
        ahead: 0,
        overflow: 0,
        name,
    }
}

#[test]
fn a_tenants_deliveries_from_many_small_queues_stop_near_its_share() {
    for at_once in [1, 50] {
        let mut site = site();
        for names in site.fill_small_queues().chunks(at_once) {
            names.iter().for_each(|name| site.send_in_window(receive(name, 20)));
            site.node.answers();
        }

        let percent = site.used(QueueMemory) * 100 / SMALL_QUEUES_CAPACITY;
        assert!((79..=84).contains(&percent), "{at_once} at once: {percent} %");

        // Each session numbers its own calls.
        site.sequence = 1;
        assert_eq!(site.sends(B, b"b", 10), 10);
    }
}

#[test]
fn a_redelivery_beyond_the_share_brings_no_new_message_with_it() {
    let mut site = site();
    let names = site.fill_small_queues();
    let first = site.receipts(&names[0], 1);
    names[1..].iter().for_each(|name| _ = site.receipts(name, 20));
    assert_eq!(site.receipts(&names[0], 20), []);

    site.settle(&names[0], Settlement::Nack, &first);
    let again = site.receipts(&names[0], 20);

    assert_eq!(again, [Receipt { number: 2, ..first[0] }]);
}

#[test]
fn a_tenant_at_its_share_that_acknowledges_drains_its_queues() {
    let mut site = site();
    for name in site.fill_small_queues() {
        let receipts = site.receipts(&name, 20);
        assert_eq!(receipts.len(), 20);
        site.settle(&name, Settlement::Ack, &receipts);
    }
    assert_eq!(site.used(QueueMemory), 0);
}

#[test]
fn a_tenant_that_others_leave_no_queue_memory_is_not_told_that_it_has_used_its_share() {
    let mut site = site();
    site.grow(QueueMemory, B, 0);
    (0..100).for_each(|nth| site.grow(QueueMemory, ADMIN, nth));
    site.node.answers();
    site.shrink(QueueMemory, site.used(QueueMemory) / 2);

    site.grow(QueueMemory, B, 0);
    let text = site.only_answer().text().to_string();

    assert!(text.starts_with("other principals have filled the queue memory"), "{text}");
    assert!(text.contains("this principal 48 bytes") && text.contains("--queue-memory"), "{text}");
}

#[test]
fn a_tenant_without_keys_is_told_that_others_have_filled_the_cache() {
    let mut site = site();
    let default = wire::cache::namespaces::Policy::DEFAULT;
    site.ask(ADMIN, default.request_with(OnFull::Refuse, CALL, b"b")).token();
    let nearly_all = wire::cache::namespaces::Policy { bytes_max: (56 << 20) - 500_000, ..default };
    site.ask(ADMIN, nearly_all.request_with(OnFull::Refuse, CALL, b"x")).token();

    let refusal = site.ask(B, put(b"b/key"));

    let text = refusal.text();
    assert_eq!(refusal.code, Some(Code::StateFull));
    assert!(text.starts_with("other principals have filled the cache"), "{text}");
}

#[test]
fn a_tenant_cannot_pass_its_share_by_forbidding_the_eviction_of_keys_that_it_has() {
    let mut site = site();
    let value = vec![0; 500_000];
    for (namespace, count) in [("a-large", 105), ("a-small", 5)] {
        for nth in 0..count {
            let key = format!("{namespace}/{nth}");
            site.ask(A, put_of([0; 16], 0, key.as_bytes(), &value)).token();
        }
    }

    let codes = ["a-large", "a-small"].map(|namespace| {
        let default = wire::cache::namespaces::Policy::DEFAULT;
        let policy = wire::cache::namespaces::Policy { bytes_max: 4 << 20, ..default };
        site.ask(A, policy.request_with(OnFull::Refuse, CALL, namespace.as_bytes())).code
    });
    assert_eq!(codes, [DENIED, None]);
}

#[test]
fn a_refusal_at_a_budget_names_the_namespace() {
    let mut site = site();
    let default = wire::cache::namespaces::Policy::DEFAULT;
    let policy = wire::cache::namespaces::Policy { bytes_max: 1 << 20, ..default };
    for namespace in ["a", "b"] {
        site.ask(ADMIN, policy.request_with(OnFull::Refuse, CALL, namespace.as_bytes())).token();
    }

    let mut put = |key| site.ask(A, put_of([0; 16], 0, key, &[0; 600_000]));
    put(b"a/1").token();
    let refusal = put(b"a/2");

    assert!(refusal.text().starts_with("namespace \"a\" never evicts"), "{}", refusal.text());
}

#[test]
fn locks_that_only_keep_a_value_count_for_the_tenant_that_may_use_them() {
    let mut site = site();
    site.shrink(Locks, 8);
    for name in &Vec::from_iter((0..6).map(|nth| name(A, nth))) {
        let fence = site.ask(A, acquire(name, 0)).token();
        site.ask(A, LockReleaseWith { call: CALL, fence, name, value: b"kept" }).token();
    }
    assert_eq!(
        [(A, b"a"), (B, b"b")].map(|(client, name)| site.ask(client, acquire(name, 0)).code),
        [BUSY, None]
    );
}

#[test]
fn watches_subscriptions_and_status_requests_are_shared_over_all_connections() {
    let watch = CacheWatch { cursor: 0, wait_ms: 60_000, prefix: b"" };
    let mut first = site();
    let cursor = CacheChanges::decode(&first.ask(A, watch).body).unwrap().cursor;
    let tables: [(Request<'_>, _); 3] = [
        (CacheWatch { cursor, ..watch }.into(), WATCHES_MAX),
        (Watch { cursor: 0, credit: 1 }.into(), SUBSCRIPTIONS_MAX),
        (Status { reserved: 0 }.into(), STATUS_WAITERS_MAX),
    ];
    for (request, capacity) in tables {
        let mut site = site();
        (10..74).for_each(|client| _ = site.connect(client, &token(A)));
        let round = |_| {
            (10..74).for_each(|client| site.send_raw(client, request));
            site.refusals()
        };
        assert_eq!((0..capacity / 64).map(round).sum::<usize>(), capacity / 4, "{request}");
        [B, ADMIN].into_iter().for_each(|client| site.send_raw(client, request));
        assert!(site.node.codes().iter().all(Option::is_none), "{request}");
    }
}

#[test]
fn near_caches_are_shared() {
    let mut site = site();
    let mut has_lease = |client, nth| {
        let poll = CacheFollow { agent: id(client, nth), epoch: 1, dropped: 0, wait_ms: 0 };
        // Poll twice: the first poll only makes the leader register the near cache in the log.
        let [_, updates] = [(); 2].map(|()| site.ask(client, poll));
        CacheNews::decode(&updates.body).unwrap().lease_ms > 0
    };
    (0..NEAR_CACHES_MAX).for_each(|nth| _ = has_lease(A, nth));
    let last = NEAR_CACHES_MAX / 4 * 3 - 1;
    let polls = [(A, last), (A, last + 1), (B, 0), (ADMIN, 0)];
    assert_eq!(polls.map(|(client, nth)| has_lease(client, nth)), [true, false, true, true]);
}

#[test]
fn connections_are_shared() {
    let (mut site, mut open) = (site(), 4);
    let totals = [token(A), token(B), initial()].map(|credential| {
        while open < 67 {
            site.node.engine.set_client_slots(Fill::of(open.into(), 67));
            if site.connect(open + 1, &credential).code == BUSY {
                break;
            }
            open += 1;
        }
        open
    });
    assert_eq!(totals, [51, 62, 67]);
    site.node.engine.set_client_slots(Fill::of(62, 67));
    let codes = [(80, 9), (81, A)]
        .map(|(client, session)| site.connect_in(client, session, &token(A)).code);
    assert_eq!(codes, [BUSY, None], "a live session can still be renewed");
}

#[test]
fn a_tenant_raises_only_a_quota_or_budget_that_nobody_else_has_set() {
    type Set = fn(&mut Site, Client, &[u8], u64);
    let setters: [Set; 2] =
        [Site::set_quota, |site, client, name, bytes| site.send(client, budget(name, bytes))];
    for set in setters {
        let mut site = site();
        for (client, bytes, code) in [
            (A, 100, None),
            (A, 900, None),
            (ADMIN, 500, None),
            (A, 501, DENIED),
            (A, 400, None),
            (A, 900, DENIED),
            (ADMIN, 900, None),
        ] {
            set(&mut site, client, b"a", bytes);
            assert_eq!(site.node.codes(), [code], "{client} sets {bytes}");
        }
        set(&mut site, ADMIN, b"a", 100);
        set(&mut site, A, b"a", 900);
        assert_eq!(site.node.codes(), [BUSY, None], "the lower limit is not applied yet");
    }
}

#[test]
fn a_snapshot_keeps_who_may_raise_or_remove_a_limit() {
    let (mut site, mut snapshot) = (site(), Vec::new());
    let names = [(A, b"a1"), (ADMIN, b"a2")].map(|(client, name)| {
        site.set_quota(client, name, 100);
        site.only_answer().token();
        site.ask(client, budget(name, 100)).token();
        name
    });
    site.machine().snapshot(&mut snapshot);
    let EngineConfig { cluster, cache_bytes_max, secret, .. } = config();
    let restored =
        Machine::restore(machine_config(cluster, cache_bytes_max, secret), &snapshot).unwrap();
    let denied = names.map(|namespace| {
        let raises: [Request<'_>; 2] = [
            QueueQuota { call: CALL, namespace, quota: b"" }.into(),
            budget(namespace, 200).into(),
        ];
        raises.map(|it| {
            restored.raises_foreign_limit(PrincipalId(2), &wire::command::Command::from(it).op)
        })
    });
    assert_eq!(denied, [[false; 2], [true; 2]]);
}
