//! Limits that hold for all shards together, and sizes that follow the nodes' memory.

use super::*;
use crate::budget::accounts::Account;
use wire::cache::namespaces::Policy;
use wire::cluster::{Change, Measure, Total};
use wire::message::{
    CacheSetPolicy, ClusterConfigure, ClusterPreview, OnFull, QueueConfigure, QueuePush,
    QueueQuota, QueueSend, QueueSubscribe,
};
use wire::queues::subscription::Address;
use wire::queues::{self, Draft, PolicyAction, Quota, Row, Subscription, SubscriptionAction};

const MIB: u64 = 1 << 20;

/// A cluster in whose every shard one session is open.
struct Site {
    cluster: Cluster,
    sequence: u64,
}

impl Site {
    fn new(mut cluster: Cluster) -> Site {
        (0..2_000).for_each(|_| cluster.step());
        let mut site = Site { cluster, sequence: 0 };

        let open = SessionOpen { session: SESSION, ttl_ms: 600_000 };
        for shard in 0..site.shards() {
            let answer = site.ask(GroupId::of_shard(shard), SessionOpen::KIND, &|b| open.encode(b));
            assert_eq!(answer.code, None);
        }
        site
    }

    fn shards(&self) -> u32 {
        self.cluster.layout().count()
    }

    fn run(&mut self, ms: u32) {
        (0..ms).for_each(|_| self.cluster.step());
    }

    /// Sends a request until its answer is not `Busy`.
    fn ask(&mut self, group: GroupId, kind: Kind, body: &dyn Fn(&mut Vec<u8>)) -> Answer {
        for _attempt in 0..100 {
            let request = self.cluster.send(group, kind, body).expect("the group has a leader");
            while !self.cluster.answers.contains_key(&request) {
                self.cluster.step();
            }

            let answer = self.cluster.answers.remove(&request).unwrap();
            if answer.code != Some(Code::Busy) {
                return answer;
            }
            self.run(20);
        }
        panic!("the request stays busy");
    }

    fn call(&mut self) -> Call {
        self.sequence += 1;
        Call { session: SESSION, sequence: self.sequence, answered_below: self.sequence }
    }

    fn group_of(&self, name: &str) -> GroupId {
        GroupId::of_shard(self.cluster.layout().shard(name.as_bytes()))
    }

    fn configure(&mut self, change: Change) -> Option<Code> {
        let changes = &Change::encode_all(&[change]);
        let request = ClusterConfigure { changes };
        let code = self.ask(GroupId::META, ClusterConfigure::KIND, &|b| request.encode(b)).code;
        self.run(100);
        code
    }

    fn limit(&mut self, namespace: &str, measure: Measure, limit: u64) -> Option<Code> {
        self.configure(Change::Total(Total { namespace: namespace.into(), measure, limit }))
    }

    fn forbid_eviction(&mut self, namespace: &str) {
        for shard in 0..self.shards() {
            let pin =
                Policy::DEFAULT.request_with(OnFull::Refuse, self.call(), namespace.as_bytes());
            let answer =
                self.ask(GroupId::of_shard(shard), CacheSetPolicy::KIND, &|b| pin.encode(b));
            assert_eq!(answer.code, None);
        }
    }

    fn push(&mut self, queue: &str) -> Answer {
        let push =
            QueuePush { call: self.call(), priority: 0, name: queue.as_bytes(), payload: b"x" };
        self.ask(self.group_of(queue), QueuePush::KIND, &|b| push.encode(b))
    }

    /// Creates a topic with one partition.
    fn create_topic(&mut self, name: &str, policy: queues::Policy) {
        let policy = &queues::Policy { partitions: 1, settled: 1, ..policy }.to_bytes();
        let call = self.call();
        let how = PolicyAction::Set;
        let request =
            QueueConfigure { call, version: 0, partition: 0, how, name: name.as_bytes(), policy };
        let answer = self.ask(self.group_of(name), QueueConfigure::KIND, &|b| request.encode(b));
        assert_eq!(answer.code, None);
    }

    fn subscribe(
        &mut self,
        (topic, subscription): (&str, &str),
        how: SubscriptionAction,
        settings: Subscription<'_>,
    ) -> Option<Code> {
        let address = Address {
            topic: topic.as_bytes(),
            subscription: subscription.as_bytes(),
            partition: 0,
        };
        let name = &address.name();
        let subscription = &settings.to_bytes();
        let request = QueueSubscribe { call: self.call(), version: 0, how, name, subscription };
        self.ask(self.group_of(topic), QueueSubscribe::KIND, &|b| request.encode(b)).code
    }

    /// Creates a topic whose only subscription drops its oldest messages.
    fn create_dropping_topic(&mut self, topic: &str) {
        self.create_topic(topic, queues::Policy::DEFAULT);
        let dropping = Subscription { drops_oldest: true, ..Subscription::DEFAULT };
        assert_eq!(self.subscribe((topic, "stalled"), SubscriptionAction::Set, dropping), None);
        let deleted =
            self.subscribe((topic, "default"), SubscriptionAction::Delete, Subscription::DEFAULT);
        assert_eq!(deleted, None);
    }

    fn send(&mut self, topic: &str, count: usize) -> Option<Code> {
        let drafts = &Draft::of(b"x").to_bytes().repeat(count);
        let send = QueueSend { call: self.call(), version: 0, name: topic.as_bytes(), drafts };
        self.ask(self.group_of(topic), QueueSend::KIND, &|b| send.encode(b)).code
    }

    fn put(&mut self, key: &str) -> Option<Code> {
        let sequence = self.call().sequence;
        let put = put_of(SESSION, sequence, key.as_bytes(), &[0; 30_000]);
        self.ask(self.group_of(key), CachePut::KIND, &|b| put.encode(b)).code
    }

    /// Puts keys that begin with `prefix` until one is refused, and returns their number.
    fn fill(&mut self, prefix: &str) -> usize {
        (0..1_000).take_while(|number| self.put(&format!("{prefix}{number}")).is_none()).count()
    }

    fn used(&self, namespace: &str, measure: Measure) -> u64 {
        let account = Account::new(namespace.as_bytes(), measure);
        let leaders =
            (0..self.shards()).filter_map(|it| self.cluster.leader(GroupId::of_shard(it)));
        leaders.filter_map(|it| Some(it.state().machine().balances().get(&account)?.used)).sum()
    }

    fn cache_total(&self) -> u64 {
        self.cluster.engines().next().unwrap().nodes().settings().cache_total_bytes
    }
}

#[test]
fn a_namespace_takes_exactly_its_total_in_one_queue_or_in_many() {
    for (shards, queues) in [(1, 1), (6, 1), (6, 20)] {
        let mut site = Site::new(Cluster::new(1, 1, shards));
        assert_eq!(site.limit("shop", Measure::QueueMessages, 50), None);

        let answers = Vec::from_iter((0..60).map(|it| site.push(&format!("shop/{}", it % queues))));
        let (taken, refused) = answers.split_at(50);
        assert!(taken.iter().all(|it| it.code.is_none()), "{shards} shards, {queues} queues");
        assert!(refused.iter().all(|it| it.code == Some(Code::NamespaceFull)));

        let text = refused[0].body.escape_ascii().to_string();
        assert!(text.contains("may hold 50 messages in total"), "{text}");
        assert_eq!(site.push("other/0").code, None);
    }
}

#[test]
fn a_total_counts_the_messages_that_precede_it_and_ends_when_it_is_removed() {
    let mut site = Site::new(Cluster::new(1, 1, 4));
    (0..30).for_each(|_| assert_eq!(site.push("shop/old").code, None));

    assert_eq!(site.limit("shop", Measure::QueueMessages, 20), None);
    assert!((0..8).all(|it| site.push(&format!("shop/{it}")).code == Some(Code::NamespaceFull)));
    assert_eq!(site.used("shop", Measure::QueueMessages), 30);

    assert_eq!(site.limit("shop", Measure::QueueMessages, 0), None);
    assert_eq!(site.push("shop/old").code, None);
}

#[test]
fn a_subscription_that_drops_messages_gives_way_to_every_queue_under_its_total() {
    for shards in [1, 6] {
        let mut site = Site::new(Cluster::new(1, 1, shards));
        assert_eq!(site.limit("shop", Measure::QueueMessages, 200), None);
        site.create_dropping_topic("shop/events");
        (0..300).for_each(|_| assert_eq!(site.send("shop/events", 1), None));

        for number in 0..200 {
            assert_eq!(site.push(&format!("shop/{}", number % 10)).code, None, "push {number}");
            let used = site.used("shop", Measure::QueueMessages);
            assert!((190..=200).contains(&used), "{used} messages are left");
        }
        assert_eq!(site.push("shop/0").code, Some(Code::NamespaceFull));
    }
}

#[test]
fn a_subscription_that_drops_messages_gives_way_to_every_queue_under_its_quota() {
    let mut site = Site::new(Cluster::new(1, 1, 1));
    site.create_dropping_topic("shop/events");
    let quota = &Quota { messages_max: 10, ..Quota::NONE }.to_bytes();
    let request = QueueQuota { call: site.call(), namespace: b"shop", quota };
    assert_eq!(site.ask(GroupId::of_shard(0), QueueQuota::KIND, &|b| request.encode(b)).code, None);

    (0..20).for_each(|_| assert_eq!(site.send("shop/events", 1), None));
    (0..10).for_each(|_| assert_eq!(site.push("shop/jobs").code, None));
    assert_eq!(site.push("shop/jobs").code, Some(Code::NamespaceFull));
}

#[test]
fn concurrent_sends_to_subscriptions_that_drop_messages_are_never_refused_at_a_total() {
    let mut site = Site::new(Cluster::new(1, 1, 3));
    assert_eq!(site.limit("shop", Measure::QueueBytes, MIB), None);
    let topics = Vec::from_iter((0..8).map(|it| format!("shop/{it}")));
    topics.iter().for_each(|it| site.create_dropping_topic(it));

    let drafts = &Draft::of(&[0; 50_000]).to_bytes();
    let mut codes = Vec::new();
    for _round in 0..40 {
        let answered_below = site.sequence + 1;
        let requests = Vec::from_iter(topics.iter().map(|topic| {
            let call = Call { answered_below, ..site.call() };
            let send = QueueSend { call, version: 0, name: topic.as_bytes(), drafts };
            site.cluster.send(site.group_of(topic), QueueSend::KIND, |b| send.encode(b)).unwrap()
        }));
        while !requests.iter().all(|it| site.cluster.answers.contains_key(it)) {
            site.cluster.step();
        }
        codes.extend(requests.iter().map(|it| site.cluster.answers.remove(it).unwrap().code));
    }

    assert!(codes.iter().flatten().all(|it| *it == Code::Busy), "{codes:?}");
    assert!(codes.iter().flatten().count() < codes.len() / 4, "{codes:?}");
}

#[test]
fn a_backfill_is_refused_if_it_would_pass_its_namespaces_total() {
    let mut site = Site::new(Cluster::new(1, 1, 3));
    assert_eq!(site.limit("shop", Measure::QueueMessages, 250), None);
    site.create_topic("shop/orders", queues::Policy::DEFAULT);
    assert_eq!(site.send("shop/orders", 100), None);

    let from_retained = Subscription { from_retained: true, ..Subscription::DEFAULT };
    let codes = ["a", "b"].map(|name| {
        let code = site.subscribe(("shop/orders", name), SubscriptionAction::Set, from_retained);
        site.run(100);
        code
    });
    assert_eq!(codes, [None, Some(Code::NamespaceFull)]);
}

#[test]
fn a_second_namespace_gets_what_a_full_one_leaves_in_another_shard() {
    let mut site = Site::new(Cluster::with_cache(1, 1, 3, 16 * MIB));
    ["first", "second"].iter().for_each(|it| site.forbid_eviction(it));
    let tags = (0..).map(|number| format!("{{{number}}}"));
    let other = tags.clone().find(|it| site.group_of(it) != site.group_of("{0}")).unwrap();

    while site.put(&format!("first/{{0}}{}", site.sequence)).is_none() {}
    site.fill(&format!("second/{other}"));

    let left = 42 * MIB - site.used("first", Measure::CacheBytes);
    let used = site.used("second", Measure::CacheBytes);
    assert!(used > left / 3 * 2, "{used} of {left}");
}

#[test]
fn a_denial_for_one_limit_does_not_keep_a_shard_from_borrowing_for_another() {
    let cluster = Cluster::adjusted(1, 1, 3, |_, it| it.queue_budget.disk_bytes = 300_000);
    let mut site = Site::new(cluster);
    assert_eq!(site.limit("shop", Measure::QueueMessages, 1), None);
    assert_eq!(site.push("shop/{0}").code, None);

    let group = site.group_of("{0}");
    let large = &vec![0; 100_000][..];
    let answered_below = site.sequence + 1;
    let requests = [(&b"shop/{0}"[..], &b"x"[..]), (b"other/{0}", large)].map(|(name, payload)| {
        let call = Call { answered_below, ..site.call() };
        let push = QueuePush { call, priority: 0, name, payload };
        site.cluster.send(group, QueuePush::KIND, |b| push.encode(b)).unwrap()
    });
    while !requests.iter().all(|it| site.cluster.answers.contains_key(it)) {
        site.cluster.step();
    }
    assert_eq!(
        requests.map(|it| site.cluster.answers[&it].code),
        [Some(Code::NamespaceFull), None]
    );

    let push = QueuePush { call: site.call(), priority: 0, name: b"other/{0}", payload: large };
    assert_eq!(site.ask(group, QueuePush::KIND, &|b| push.encode(b)).code, None);
}

#[test]
fn the_wait_for_a_backfill_borrows_its_room_or_is_refused() {
    let mut site = Site::new(Cluster::adjusted(1, 1, 8, |_, it| it.queue_budget.rows_bytes = MIB));
    site.create_topic("orders", queues::Policy::DEFAULT);
    (0..60).for_each(|_| assert_eq!(site.send("orders", 100), None));

    // The topic and each subscription need 28 % of the memory.
    let from_retained = Subscription { from_retained: true, ..Subscription::DEFAULT };
    let codes = ["a", "b", "c"].map(|name| {
        assert_eq!(site.subscribe(("orders", name), SubscriptionAction::Set, from_retained), None);
        let code = site.subscribe(("orders", name), SubscriptionAction::Await, from_retained);
        site.run(1_000);
        code
    });
    assert!(codes[0].is_none() && codes[2] == Some(Code::QueueMemory), "{codes:?}");
    assert_eq!(site.send("orders", 100), None);
}

#[test]
fn totals_that_were_removed_leave_room_for_policies_and_for_every_redis_database() {
    let mut site = Site::new(Cluster::with_cache(1, 1, 1, MIB));
    for number in 0..5 {
        assert_eq!(site.limit(&format!("old{number}"), Measure::CacheBytes, MIB / 2), None);
        assert_eq!(site.limit(&format!("old{number}"), Measure::CacheBytes, 0), None);
    }

    (0..crate::limits::NAMESPACES_MAX).for_each(|it| site.forbid_eviction(&format!("new{it}")));
    (0..16).for_each(|database| site.forbid_eviction(&format!("redis{database}")));
}

#[test]
fn a_total_outlasts_a_split_and_a_restart() {
    let mut load = Load::new(Cluster::new(1, 1, 2));
    let changes = &Change::encode_all(&[Change::Total(Total {
        namespace: b"shop".into(),
        measure: Measure::QueueMessages,
        limit: 40,
    })]);
    load.cluster
        .send(GroupId::META, ClusterConfigure::KIND, |b| ClusterConfigure { changes }.encode(b));
    (0..2_000).for_each(|_| load.cluster.step());
    load.split(4);
    load.until("the split ends", |it| it.engines().all(|it| it.nodes().splitting().is_none()));

    let mut cluster = load.cluster;
    cluster.crash(0);
    cluster.start(0);
    let mut site = Site::new(cluster);
    site.sequence = 1 << 20;
    let taken = (0..50).filter(|it| site.push(&format!("shop/{it}")).code.is_none()).count();
    assert_eq!(taken, 40);
}

#[test]
fn a_total_of_the_cache_is_reserved_and_one_hash_tag_can_use_it() {
    let mut site = Site::new(Cluster::with_cache(1, 1, 4, MIB));
    site.forbid_eviction("shop");
    site.forbid_eviction("filler");
    assert_eq!(site.limit("shop", Measure::CacheBytes, 2 * MIB), None);

    assert!(site.fill("filler/") > 30);
    site.fill("shop/{one}");
    let used = site.used("shop", Measure::CacheBytes);
    assert!((2 * MIB - 50_000..=2 * MIB).contains(&used), "{used}");
}

#[test]
fn a_total_is_refused_if_keys_that_never_evict_have_its_room() {
    let mut site = Site::new(Cluster::with_cache(1, 1, 4, MIB));
    site.forbid_eviction("filler");
    site.fill("filler/");
    site.run(1_100);

    assert_eq!(site.limit("shop", Measure::CacheBytes, MIB), Some(Code::Unaffordable));
    assert_eq!(
        site.limit("filler", Measure::CacheBytes, 13 * MIB / 4),
        None,
        "its own keys count once"
    );
}

#[test]
fn a_namespace_that_evicts_stays_within_its_total() {
    let mut site = Site::new(Cluster::with_cache(1, 1, 4, MIB));
    assert_eq!(site.limit("pages", Measure::CacheBytes, MIB), None);

    (0..100).for_each(|number| assert_eq!(site.put(&format!("pages/{{one}}{number}")), None));
    site.run(2_000);
    let used = site.used("pages", Measure::CacheBytes);
    assert!((MIB * 3 / 4..=MIB).contains(&used), "{used}");
}

#[test]
fn a_write_at_the_limit_is_busy_while_a_lender_cannot_answer() {
    let mut site = Site::new(Cluster::with_cache(1, 2, 2, MIB));
    site.forbid_eviction("filler");
    site.cluster.across_loss = 1;

    // Shard 1 runs on another engine than the meta shard.
    let keys = (0..).map(|number| format!("filler/{number}"));
    let mut keys = keys.filter(|key| wire::name::shard(key.as_bytes(), 2) == 1).take(60);
    let refusal = keys.find_map(|key| {
        let put = put_of(SESSION, site.call().sequence, key.as_bytes(), &[0; 30_000]);
        let request = site.cluster.send(GroupId::of_shard(1), CachePut::KIND, |b| put.encode(b))?;
        site.run(300);
        site.cluster.answers.remove(&request).unwrap().code
    });
    assert_eq!(refusal, Some(Code::Busy));

    site.cluster.across_loss = 0;
    assert_eq!(site.put(&keys.next().unwrap()), None);
}

#[test]
fn a_shard_that_cannot_ask_for_a_loan_drops_messages_only_for_a_write_that_has_waited() {
    let cluster = Cluster::adjusted(1, 2, 2, |_, it| it.queue_budget.disk_bytes = 600_000);
    let mut site = Site::new(cluster);
    let group = GroupId::of_shard(1);
    let topic = &(0..).map(|it| format!("t{it}")).find(|it| site.group_of(it) == group).unwrap();
    site.create_dropping_topic(topic);
    site.cluster.across_loss = 1;
    site.run(3_500);

    let drafts = &Draft::of(&[0; 5_000]).to_bytes();
    let mut send = |count| {
        for _ in 0..count {
            let send = QueueSend { call: site.call(), version: 0, name: topic.as_bytes(), drafts };
            assert_eq!(site.ask(group, QueueSend::KIND, &|b| send.encode(b)).code, None);
        }
        site.run(2_000);
        site.cluster.leader(group).unwrap().state().machine().bodies_bytes()
    };

    // The shard's limit is 300,000 bytes, so it is nearly full from 240,000.
    assert!(send(49) > 245_000);
    assert!(send(20) < 300_000);
}

impl Site {
    /// Puts `count` keys of 30,000 bytes. Returns the number of keys that the cluster then keeps.
    fn keys_after_puts(&mut self, prefix: &str, count: usize) -> u64 {
        (0..count).for_each(|number| assert_eq!(self.put(&format!("{prefix}{number}")), None));
        self.run(1_500);

        let leaders =
            (0..self.shards()).filter_map(|it| self.cluster.leader(GroupId::of_shard(it)));
        leaders.map(|it| it.state().status().cache_entries).sum()
    }
}

#[test]
fn no_key_is_evicted_while_other_shards_have_room_in_the_cache() {
    let mut site = Site::new(Cluster::with_cache(1, 2, 8, MIB));
    site.cluster.across_delay = Duration::from_millis(20);
    assert_eq!(site.keys_after_puts("{a}", 100), 100);
    assert_eq!(site.keys_after_puts("spread", 90), 190);
}

#[test]
fn no_key_is_evicted_while_other_shards_have_room_in_its_total() {
    for prefix in ["shop/", "shop/{a}"] {
        let mut site = Site::new(Cluster::with_cache(1, 2, 24, MIB));
        assert_eq!(site.limit("shop", Measure::CacheBytes, MIB), None);
        site.run(500);
        assert_eq!(site.keys_after_puts(prefix, 24), 24, "{prefix}");
    }
}

#[test]
fn a_full_cache_and_a_shard_that_cannot_borrow_evict_without_a_wait_for_each_write() {
    for across_loss in [0, 1] {
        let mut site = Site::new(Cluster::with_cache(1, 2, 2, MIB));
        site.cluster.across_loss = across_loss;
        site.keys_after_puts("old", 100);

        let began_at = site.cluster.now;
        let kept = site.keys_after_puts("new", 300);
        let took = site.cluster.now.since(began_at);
        assert!((50..70).contains(&kept), "{kept} keys");
        assert!(took < Duration::from_secs(4), "{took:?}");
    }
}

#[test]
fn a_preview_of_a_smaller_cache_names_a_namespace_although_it_is_full_already() {
    let mut site = Site::new(Cluster::with_cache(1, 1, 2, 2 * MIB));
    for namespace in ["first", "second"] {
        site.forbid_eviction(namespace);
        site.fill(&format!("{namespace}/"));
    }

    let warnings = [Change::CacheTotal(2 * MIB), Change::LocksMax(1_000)].map(|change| {
        let changes = &Change::encode_all(&[change]);
        let preview = ClusterPreview { shards: 0, joining: 0, removed: &[], changes };
        let answer = site.ask(GroupId::META, ClusterPreview::KIND, &|b| preview.encode(b));
        answer.body.escape_ascii().to_string()
    });

    assert!(warnings[0].contains("first\\\" would be full"), "{}", warnings[0]);
    assert!(!warnings[1].contains("would be full"), "{}", warnings[1]);
}

/// Three nodes with 256 MiB, 1 GiB and 2 GiB of memory.
fn with_unequal_memory(node: usize, config: &mut EngineConfig) {
    config.profile.memory_bytes = [256 * MIB, 1_024 * MIB, 2_048 * MIB][node];
}

#[test]
fn a_new_clusters_cache_is_half_of_the_majoritys_memory_until_a_size_is_set() {
    let mut site = Site::new(Cluster::adjusted(3, 1, 2, |node, config| {
        with_unequal_memory(node, config);
        config.has_default_cache = node == 0;
    }));
    assert_eq!(site.cache_total(), 512 * MIB);

    let leaders = (0..2).map(|it| site.cluster.leader(GroupId::of_shard(it)).unwrap());
    let limits: u64 = leaders.map(|it| it.state().machine().cache_limit()).sum();
    assert_eq!(limits, 512 * MIB, "the smallest node does not lower the limits");

    assert_eq!(site.configure(Change::CacheTotal(100 * MIB)), None);
    site.run(2_000);
    assert_eq!(site.cache_total(), 100 * MIB);
}

#[test]
fn an_automatic_cache_follows_a_node_that_is_resized_while_it_runs() {
    let mut site = Site::new(Cluster::adjusted(3, 1, 2, with_unequal_memory));
    assert_eq!(site.configure(Change::CacheAutomatic), None);
    assert_eq!(site.cache_total(), 512 * MIB);

    let budgets = crate::engine::Budgets {
        memory_bytes: 2_048 * MIB,
        disk_bytes: 0,
        queues: crate::engine::QueueBudget::AMPLE,
        log_bytes: 256 * MIB,
        segments_max: 0,
        segments_ceiling: None,
    };
    site.cluster.tell((1, 0), Input::Resized(&budgets));
    site.run(3_000);

    assert_eq!(site.cache_total(), 1_024 * MIB);
}

#[test]
fn a_new_clusters_cache_becomes_automatic_although_another_setting_changed_first() {
    let mut site = Site::new(Cluster::adjusted(3, 1, 2, with_unequal_memory));
    assert_eq!(site.configure(Change::LocksMax(1_000)), None);

    site.cluster.adjust_running(0, |config| config.has_default_cache = true);
    site.run(2_000);
    assert_eq!(site.cache_total(), 512 * MIB);
}

#[test]
fn another_cluster_keeps_its_size_until_its_operator_chooses_the_automatic_one() {
    let mut site = Site::new(Cluster::adjusted(3, 1, 2, with_unequal_memory));
    assert_eq!(site.cache_total(), 128 * MIB);

    assert_eq!(site.configure(Change::CacheAutomatic), None);
    assert_eq!(site.cache_total(), 512 * MIB);
}

#[test]
fn a_shard_borrows_from_a_second_while_a_third_is_gone_also_under_a_new_meta_leader() {
    for restarts in [false, true] {
        let mut site = Site::new(Cluster::with_cache(1, 1, 3, MIB));
        site.forbid_eviction("filler");
        if restarts {
            site.cluster.crash(0);
            site.cluster.start(0);
        }
        site.cluster.remove_replicas(GroupId::of_shard(2));
        site.run(4_000);

        // One shard's even share holds 26 of these keys.
        let tag = (0..).map(|number| format!("filler/{{{number}}}"));
        let tag = tag.take(100).find(|it| site.group_of(it) == GroupId::of_shard(0)).unwrap();
        (0..40).for_each(|number| assert_eq!(site.put(&format!("{tag}{number}")), None));

        let leaders = (0..2).map(|it| site.cluster.leader(GroupId::of_shard(it)).unwrap());
        let limits: u64 = leaders.map(|it| it.state().machine().cache_limit()).sum();
        assert!(limits <= 2 * MIB, "{limits}");
        assert!(site.cluster.leader(GroupId::of_shard(2)).is_none());
    }
}
