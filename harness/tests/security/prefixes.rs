//! Tests that a tenant needs permissions on only one prefix to use cache fills and request-reply.
//! The client library creates auxiliary keys and queues for both, and their names must stay under
//! that prefix.

use super::secure::{Secure, everything_under};
use client::topic::{Condition, ConsumerOptions, Policy, SubscriptionOptions};
use client::{Client, Error, Filled, Filler};
use fixture::Setup;
use std::time::Duration;
use wait::TIMEOUT;
use wire::Code;
use wire::auth::{Permission, Quota, Verb};

const HOUR: Duration = Duration::from_secs(3600);

fn connect(secure: &Secure, name: &str, permissions: &[Permission]) -> Client {
    secure.client(&secure.principal(name, permissions, Quota::default()))
}

fn filler(client: &Client, key: &str) -> Result<Filler, Error> {
    match client.cache().get_or_fill(key, TIMEOUT).wait()? {
        Filled::Missing(filler) => Ok(filler),
        _ => panic!("{key} is not missing"),
    }
}

#[test]
fn a_fill_keeps_its_auxiliary_keys_under_the_tenants_prefix() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node());
    let (shop, admin) = (secure.client(&secure.tenant("shop")), secure.client(secure.admin()));
    for key in ["shop/plain", "shop/{7}/tagged"] {
        filler(&shop, key)?.keep_stale(HOUR).put("private", HOUR).wait()?;
        shop.cache().delete(key).wait()?;
        let _filling = filler(&shop, key)?;
        let stale = shop.cache().get_stale_or_fill(key, TIMEOUT).wait()?;
        assert!(matches!(stale, Filled::Stale(entry) if entry.value == "private"));
    }
    filler(&shop, "shop/none")?.put_absent(HOUR).wait()?;
    let reader = connect(secure, "reader", &[Permission::new(Verb::CacheRead, "shop/")]);
    assert!(matches!(reader.cache().get_or_fill("shop/none", TIMEOUT).wait()?, Filled::Absent));
    for entry in admin.cache().list().each() {
        assert!(entry?.key.starts_with(b"shop/.tercet/fill/"));
    }

    filler(&admin, "report")?.put_absent(HOUR).wait()?;
    assert!(admin.cache().get("fill/{report}").wait()?.is_some());
    Ok(())
}

#[test]
fn a_subscription_has_its_own_rights() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node());
    let orders = secure.client(&secure.tenant("store")).topic("store/orders");
    for name in ["billing", "billing2"] {
        orders.subscribe(name, Default::default()).wait()?;
    }
    let topic_for = |name, verb, prefix| {
        connect(secure, name, &[Permission::new(verb, prefix)]).topic("store/orders")
    };
    let billing = topic_for("billing", Verb::QueuePop, "store/orders@billing{");
    let listener = topic_for("listener", Verb::QueuePop, "store/");
    let manager = topic_for("manager", Verb::QueueManage, "store/");
    let own = listener.listen(Default::default()).wait()?;
    orders.send("paid").wait()?;
    let pop = |it: &client::topic::Topic| it.pop(ConsumerOptions::DEFAULT, TIMEOUT).wait();
    for allowed in [&billing.subscription("billing"), &own] {
        pop(allowed)?.expect("it has a copy").ack().wait()?;
    }
    for refused in [
        pop(&billing).map(drop),
        pop(&billing.subscription("billing2")).map(drop),
        listener.subscribe("durable", Default::default()).wait().map(drop),
        listener.subscription("billing").delete().wait(),
        manager.subscribe("unread", Default::default()).wait().map(drop),
    ] {
        assert_eq!(refused.err().and_then(|it| it.code()), Some(Code::NotAllowed));
    }
    own.delete().wait()
}

#[test]
fn a_service_manages_its_own_subscription_and_cannot_widen_its_filter() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node());
    let of_types = |types: &[&str]| {
        SubscriptionOptions::new().filter(types.iter().map(|it| Condition::equals("type", *it)))
    };
    let orders = secure.client(secure.admin()).topic("orders");
    orders.create(Policy { partitions: 3, ..Policy::DEFAULT }).wait()?;
    orders.subscribe("billing", of_types(&["paid", "refunded"])).wait()?;
    let own = [Verb::QueuePop, Verb::QueueManage].map(|it| Permission::new(it, "orders@billing"));
    let service = connect(secure, "billing", &own).topic("orders");

    let billing = service.subscribe("billing", of_types(&["paid", "refunded"])).wait()?;
    service.subscribe("billing", of_types(&["paid"]).policy(|it| it.deliveries_max = 3)).wait()?;
    billing.pause().wait()?;
    let policy = billing.subscription_stats().wait()?.stats.total.policy;
    assert_eq!((policy.paused, policy.deliveries_max), (true, 3));

    for refused in [
        service.subscribe("billing", of_types(&["paid", "new"])).wait().map(drop),
        service.subscribe("billing", of_types(&[])).wait().map(drop),
        service.subscribe("billing2", of_types(&["paid"])).wait().map(drop),
        service.pause().wait().map(drop),
    ] {
        assert_eq!(refused.err().and_then(|it| it.code()), Some(Code::NotAllowed));
    }
    Ok(())
}

#[test]
fn a_listener_needs_no_right_to_take_the_messages_of_others() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node());
    let orders = secure.client(secure.admin()).topic("orders");
    orders.subscribe("billing", Default::default()).wait()?;
    let rights = [
        Permission::new(Verb::QueueSubscribe, "orders"),
        Permission::new(Verb::QueuePop, "orders@session-"),
    ];
    let listener = connect(secure, "listener", &rights).topic("orders");

    let own = listener.listen(Default::default()).wait()?;
    orders.send("paid").wait()?;
    let pop = |it: &client::topic::Topic| it.pop(ConsumerOptions::DEFAULT, TIMEOUT).wait();
    pop(&own)?.expect("it has a copy").ack().wait()?;

    for others in [&listener, &listener.subscription("billing")] {
        assert_eq!(pop(others).err().and_then(|it| it.code()), Some(Code::NotAllowed));
    }
    let can = |what: &str| secure.tool(&format!("auth can listener {what} --json"));
    assert!(can("queue:subscribe orders").contains(r#""allowed":true"#));
    assert!(can("queue:pop orders@session-1").contains(r#""allowed":true"#));
    Ok(())
}

#[test]
fn the_list_of_clients_names_only_what_the_viewer_may_see() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node().shards(1));
    let shop = secure.client(&secure.tenant("shop"));
    let _held = ["shop/open", "shop/secret"].map(|it| shop.lock(it).acquire().wait());
    let rights =
        [Permission::new(Verb::ClusterRead, ""), Permission::new(Verb::LockInspect, "shop/open")];
    let viewer = connect(secure, "viewer", &rights);

    let locks_of_shop = || {
        let all = viewer.connected(0, 100).wait()?.into_iter();
        Ok::<_, Error>(all.filter(|it| it.principal == b"shop").flat_map(|it| it.locks).collect())
    };
    wait::until_eq("its lock is listed", locks_of_shop, Ok(vec![b"shop/open".to_vec()]));
    assert_eq!(
        shop.connected(0, 100).wait().err().and_then(|it| it.code()),
        Some(Code::NotAllowed)
    );
    Ok(())
}

#[test]
fn a_reply_queue_is_under_a_prefix_that_the_requester_may_pop() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node());
    let (mail, admin) = (secure.client(&secure.tenant("mail")), secure.client(secure.admin()));
    let outside =
        [Permission::new(Verb::QueuePush, "mail/rpc"), Permission::new(Verb::QueuePop, "blog/")];
    let blog = connect(secure, "blog", &outside);
    let worker = connect(secure, "worker", &everything_under("mail/rpc"));
    for (requester, responder, replies) in [
        (&mail, &worker, "mail/rpc/.tercet/replies/"),
        (&blog, &admin, "blog/.tercet/replies/"),
        (&admin, &admin, "replies/"),
    ] {
        let topic = requester.topic("mail/rpc");
        let asked = std::thread::spawn(move || topic.request("ping", TIMEOUT).wait());
        let request = responder.topic("mail/rpc").pop(ConsumerOptions::DEFAULT, TIMEOUT).wait()?;
        let request = request.expect("a request arrives");
        assert!(request.header("reply-to").is_some_and(|it| it.starts_with(replies.as_bytes())));
        request.reply("pong").wait()?;
        let reply = asked.join().expect("the requester does not panic")?;
        assert_eq!(reply.expect("a reply arrives").payload, "pong");
    }
    Ok(())
}

#[test]
fn an_own_key_is_under_the_only_prefix_that_can_be_private() -> Result<(), Error> {
    let secure = &Secure::start(Setup::one_node());
    let own_key = |name: &str, prefixes: [&str; 2]| {
        let client = connect(secure, name, &prefixes.map(everything_under).concat());
        client.cache().own_key("cached/f").wait()
    };
    assert_eq!(own_key("nested", ["a/b/", "a/"])?, b"a/.tercet/cached/f");
    assert_eq!(own_key("granted", ["a/", "cached/"])?, b"cached/f");
    let refused = own_key("ambiguous", ["a/", "common/"]).expect_err("either may be shared");
    assert_eq!(refused.code(), Some(Code::NotAllowed));
    Ok(())
}
