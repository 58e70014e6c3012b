//! Tests that each kind of quota or share refuses the tenant that exceeds it with `busy`, and
//! affects no other tenant.

use super::secure::{Secure, code_of, everything_under, printed, tercet};
use super::steady::waiters;
use client::usage::{Entry, Resource, Scope};
use fixture::Setup;
use harness::cluster::Credentials;
use harness::cluster::ask::Ask;
use harness::cluster::resp::{Reply, Resp};
use harness::load::flood;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use wire::auth::{Permission, Quota, Verb};
use wire::message::{CacheGet, LockAcquire, LockMode, SessionOpen};
use wire::{Call, Code};

#[test]
fn one_tenants_http_buffers_leave_room_for_the_others() {
    let secure = Secure::start(Setup::one_node().flags(&["--memory", "128MiB"]));
    let [greedy, other] = ["greedy", "other"].map(|name| tenant(&secure, name, Quota::default()));
    let (put, get, value) =
        ("PUT /v1/cache/quota/key", "GET /v1/cache/quota/key", "x".repeat(900_000));
    secure.client(&greedy).cache().put("quota/large", vec![0; 1_000_000]).wait().expect("it fits");
    let auth = format!("HTTP/1.1\r\nAuthorization: Bearer {}", greedy.token());
    let unfinished = format!("{put} {auth}\r\nContent-Length: 1000000\r\n\r\n{value}");
    let unread = format!("GET /v1/cache/quota/large {auth}\r\n\r\n").repeat(30);
    for (filler, line, body) in [(unfinished, put, value.as_str()), (unread, get, "")] {
        let mut open = Vec::new();
        wait::until("the greedy tenant is refused", || {
            // About 50 connections reach the limit, and the node closes each after 20 seconds. They
            // are opened in batches, because the request that follows can be slow.
            for _ in 0..16 {
                let mut http = secure.http(1, &greedy);
                let _refused = http.write(filler.as_bytes());
                open.push(http);
            }
            secure.http(1, &greedy).ask(line, body.as_bytes()).is_ok_and(|it| it.status == 429)
        });
        for credentials in [&other, secure.admin()] {
            let status = secure.ask(credentials, line, body).status;
            assert!((200..300).contains(&status), "{line}: {status}");
        }
    }
}

fn tenant(secure: &Secure, name: &str, quota: Quota) -> Credentials {
    secure.principal(name, &everything_under("quota/"), quota)
}

/// Opens a connection that, unlike the library, does not retry after `busy`.
fn connect(secure: &Secure, credentials: &Credentials) -> Ask {
    secure.hello(1, credentials).expect("the token is valid")
}

fn with_session(secure: &Secure, credentials: &Credentials, session: [u8; 16]) -> Ask {
    let (mut ask, open) = (connect(secure, credentials), SessionOpen { session, ttl_ms: 60_000 });
    ask.call(SessionOpen::KIND, 0, |out| open.encode(out)).expect("the session is opened");
    ask
}

fn send_acquire(ask: &mut Ask, session: [u8; 16], sequence: u64, name: &str, wait_ms: u32) {
    let (call, name) = (Call { session, sequence, answered_below: 1 }, name.as_bytes());
    let acquire = LockAcquire { call, wait_ms, lease_ms: 0, mode: LockMode::Exclusive, name };
    ask.send(LockAcquire::KIND, 0, |out| acquire.encode(out)).expect("the node reads");
}

#[test]
fn a_quota_of_connections_limits_only_its_tenant() {
    let secure = &Secure::start(Setup::one_node());
    let limited = tenant(secure, "connections", Quota { connections: 2, ..Quota::default() });
    let open = [(); 2].map(|()| secure.hello(1, &limited).expect("it is within the quota"));
    assert_eq!(secure.refusal(&limited), Some(Code::Busy));
    assert_eq!(secure.refusal(secure.admin()), None);
    drop(open);
    wait::until("a connection is accepted again", || secure.refusal(&limited).is_none());

    let mut open = [(); 3].map(|()| secure.http(1, &limited));
    let answers =
        open.each_mut().map(|it| it.ask("GET /v1/cache/quota/none", b"").expect("it answers"));
    assert_eq!(answers.map(|it| it.text("/title")), ["key-unknown", "key-unknown", "busy"]);
}

#[test]
fn a_quota_of_requests_limits_only_its_tenant() {
    let secure = &Secure::start(Setup::one_node());
    const RATE: u32 = 50;
    let limited =
        tenant(secure, "requests", Quota { requests_per_second: RATE, ..Quota::default() });
    let (noisy, other) = (secure.servers(&limited), secure.client(&secure.tenant("unlimited")));
    let stop = AtomicBool::new(false);
    let flood = std::thread::scope(|scope| {
        let flood = scope.spawn(|| flood::run(&noisy, "quota/", 40 * RATE, &stop));
        let put = |_| {
            std::thread::sleep(Duration::from_millis(10));
            other.cache().put("unlimited/key", "x").wait().map(drop)
        };
        let served = (0..100).try_for_each(put);
        stop.store(true, Ordering::Relaxed);
        served.expect("the other tenant is served");
        flood.join().expect("it does not panic").expect("its connection stays open")
    });
    // The tenant may be served `RATE` requests for each second of the flood. Add 1.5 seconds: one
    // for the unused quota that a tenant can save up and spend in a burst, and half a second of
    // margin.
    let most = f64::from(RATE) * (flood.seconds + 1.5);
    assert!(
        flood.served > 0 && (flood.served as f64) < most && flood.refused > flood.served,
        "{flood:?}"
    );
}

#[test]
fn a_quota_of_requests_cuts_off_no_redis_command_on_many_tags() {
    let secure = &Secure::start(Setup::one_node().redis());
    let quota = Quota { requests_per_second: 100, ..Quota::default() };
    let limited = secure.principal("limited", &everything_under("redis0/"), quota);
    let [mut limited, mut admin] = [&limited, secure.admin()].map(|credentials| {
        let address = secure.cluster.nodes()[0].resp.expect("it has a Redis port");
        let mut redis = Resp::connect(address, credentials, wait::TIMEOUT).expect("it listens");
        redis.call(&["AUTH", credentials.token()]).expect("it answers");
        redis
    });

    // Each command needs the quota of 12 seconds, which is far beyond its deadline.
    let keys = Vec::from_iter((0..1_200).map(|number| number.to_string()));
    let pairs = keys.iter().flat_map(|key| [key.as_str(), "value"]);
    let set_all = Vec::from_iter(["MSET"].into_iter().chain(pairs));
    for (command, size) in [(&set_all[..], 1_200), (&["FLUSHDB"], 0)] {
        let mut call = |command: &[&str]| limited.call(command).expect("it answers");
        wait::until("the debt is paid", || call(&["GET", "absent"]) == Reply::Nil);

        assert_eq!(call(command), Reply::Text("OK".into()));
        assert_eq!(admin.call(&["DBSIZE"]).expect("it answers"), Reply::Integer(size));
    }
}

#[test]
fn a_quota_of_bytes_limits_only_its_tenant() {
    let secure = &Secure::start(Setup::one_node());
    let limited = tenant(secure, "bytes", Quota { bytes_per_second: 10_000, ..Quota::default() });
    secure.is(200, secure.admin(), "PUT /v1/cache/quota/large", &"x".repeat(100_000));
    let get = |ask: &mut Ask| {
        code_of(ask.call(CacheGet::KIND, 0, |out| CacheGet { key: b"quota/large" }.encode(out)))
    };
    let (mut limited, mut other) = (connect(secure, &limited), connect(secure, secure.admin()));
    assert_eq!([get(&mut limited), get(&mut limited)], [None, Some(Code::Busy)]);
    assert_eq!([get(&mut other), get(&mut other)], [None, None]);
}

#[test]
fn a_quota_of_locks_limits_only_its_tenant() {
    let secure = &Secure::start(Setup::one_node());
    let limited = tenant(secure, "locks", Quota { locks: 2, ..Quota::default() });
    let mut ask = with_session(secure, &limited, [1; 16]);
    let codes = [1, 2, 3].map(|number| {
        send_acquire(&mut ask, [1; 16], number, &format!("quota/{number}"), 0);
        code_of(ask.receive())
    });
    assert_eq!(codes, [None, None, Some(Code::Busy)]);
    // The quota applies per principal, so a second session gets no additional allowance.
    let mut ask = with_session(secure, &limited, [2; 16]);
    send_acquire(&mut ask, [2; 16], 1, "quota/3", 0);
    assert_eq!(code_of(ask.receive()), Some(Code::Busy));
    let admin = secure.client(secure.admin());
    drop(admin.lock("quota/3").acquire().wait().expect("others are not limited"));
}

#[test]
fn a_quota_of_waiters_limits_only_its_tenant() {
    let secure = &Secure::start(Setup::one_node());
    let limited = tenant(secure, "waiters", Quota { waiters: 1, ..Quota::default() });
    let admin = secure.client(secure.admin());
    let guard = admin.lock("quota/awaited").acquire().wait().expect("the lock is free");
    let [mut first, mut second] = [3, 4].map(|id| with_session(secure, &limited, [id; 16]));
    send_acquire(&mut first, [3; 16], 1, "quota/awaited", 60_000);
    wait::until_eq("it waits", || waiters(&admin, "quota/awaited"), 1);
    send_acquire(&mut second, [4; 16], 1, "quota/awaited", 60_000);
    assert_eq!(code_of(second.receive()), Some(Code::Busy));
    guard.release().wait().expect("the lock is released");
    assert_eq!(code_of(first.receive()), None);
}

#[test]
fn a_wait_at_a_quota_of_locks_lasts_until_its_limit_and_names_the_quota() {
    let secure = &Secure::start(Setup::one_node());
    let client = secure.client(&tenant(secure, "waits", Quota { locks: 1, ..Quota::default() }));
    let held = client.lock("quota/held").acquire().wait().expect("it is within the quota");
    let next = || client.lock("quota/next");

    for (wait, code) in [(Duration::ZERO, Code::Busy), (Duration::from_secs(1), Code::LockTimeout)]
    {
        let error = next().acquire_within(wait).wait().expect_err("it is beyond the quota");
        assert_eq!(error.code(), Some(code), "{error}");
        assert!(error.to_string().contains("quota of locks"), "{error}");
    }

    let fill = client.cache().get_or_fill("quota/key", Duration::from_secs(1)).wait();
    assert_eq!(fill.err().and_then(|error| error.code()), Some(Code::LockTimeout));

    let waiting = next().wait(wait::TIMEOUT).acquire();
    drop(held);
    drop(waiting.wait().expect("the quota has room again"));
}

/// Runs the tool as a tenant. Returns its exit status, and all that it has printed.
fn tool_as(secure: &Secure, credentials: &Credentials, line: &str) -> (Option<i32>, String) {
    let output = tercet(&secure.dir, &secure.servers(credentials).connection_string(), line);
    (output.status.code(), printed(&output))
}

/// Starts a node on which the tenant `shop` has 40 MB of the 48 MiB of disk space in its share.
fn shop_near_its_share() -> (Secure, Credentials) {
    let secure = Secure::start(Setup::one_node().shards(4).flags(&["--queue-disk", "64MiB"]));

    // The names under both prefixes count once.
    let permissions = [everything_under("shop/"), everything_under("shop/1")].concat();
    let shop = secure.principal("shop", &permissions, Quota::default());

    let client = secure.client(&shop);
    for number in 0..82 {
        client
            .queue(format!("shop/{}", number % 16))
            .push(vec![0; 500_000])
            .wait()
            .expect("it fits");
    }
    (secure, shop)
}

#[test]
fn a_share_warns_at_80_percent_and_only_administrators_see_the_tenants_name() {
    let (secure, shop) = shop_near_its_share();
    let other = secure.tenant("other");
    let monitor =
        secure.principal("monitor", &[Permission::new(Verb::ClusterRead, "")], Quota::default());

    // The shards' limits may add up to 1/64 less than the budget.
    let warns_of = |who: &str, text: &str| {
        let warning = |it| format!("{who} is at {it} % of its share of queue disk space: 39.1 MiB");
        (81..=83).any(|percent| text.contains(&warning(percent)))
    };
    let named = "tenant \"shop\"";
    wait::until_seen("status warns", || secure.tool("status"), |text| warns_of(named, text));
    let (_, own) = tool_as(&secure, &shop, "usage");
    assert!(warns_of(named, &own), "{own}");

    let page = secure.is(200, secure.admin(), "GET /console/usage", "").body;
    let page = String::from_utf8_lossy(&page);
    assert!(page.contains("tenant shop") && !page.contains("tercet tercet"), "{page}");

    let (_, monitored) = tool_as(&secure, &monitor, "usage");
    assert!(warns_of("a tenant that you may not see", &monitored), "{monitored}");
    assert!(!monitored.contains("shop"), "{monitored}");

    let metrics = secure.is(200, &monitor, "GET /v1/metrics/usage", "").body;
    let ratio = r#"tercet_usage_ratio{scope="tenant",name="",resource="queue_disk"} 0.8"#;
    assert!(String::from_utf8_lossy(&metrics).contains(ratio));

    let (status, foreign) = tool_as(&secure, &other, "usage");
    assert!(status == Some(0) && !foreign.contains("shop"), "{foreign}");
    assert!(!foreign.contains("a tenant that you may not see"), "{foreign}");
}

#[test]
fn a_push_at_the_share_names_the_limit_and_the_remedy() {
    let (secure, shop) = shop_near_its_share();

    // An administrator's messages count for the tenant whose names they have.
    let admin = secure.client(secure.admin());
    for number in 0..24 {
        admin.queue(format!("shop/{}", number % 16)).push(vec![0; 500_000]).wait().unwrap();
    }

    let reason = "its share of the queue disk space: three quarters of what the others leave. \
                  Consume or purge messages, or have --queue-disk raised";
    for options in ["", " --topic"] {
        let line = format!("--deadline 2s queue push shop/more order{options}");
        let push = || tool_as(&secure, &shop, &line);

        let (_, text) = wait::until_seen("it is refused", push, |(status, _)| *status == Some(4));
        assert!(text.contains(reason), "{text}");
    }
}

#[test]
fn a_tenant_that_sets_a_limit_is_told_the_permission_that_suffices() {
    let secure = Secure::start(Setup::one_node());
    let shop = secure.tenant("shop");

    for line in ["cluster limit shop --cache 1MiB", "cluster config set locks-max 1000"] {
        let (_, text) = tool_as(&secure, &shop, line);
        assert!(text.contains("needs the permission cluster:admin"), "{text}");
    }
}

/// Returns a tenant's own entry in the usage.
fn share_of(client: &client::Client, resource: Resource) -> Entry {
    let mut entries = client.usage().wait().expect("the shards have leaders").entries.into_iter();
    entries.find(|it| it.scope == Scope::Tenant && it.resource == resource).expect("it has data")
}

#[test]
fn a_tenants_use_counts_each_queue_once_in_a_report_of_several_pages() {
    let secure = Secure::start(Setup::one_node());
    let shop = secure.client(&secure.tenant("shop"));
    let admin = secure.client(secure.admin());

    let push = |name: String| admin.queue(name).push([0; 100]);
    let names = (0..2_500).flat_map(|it| [format!("shop/{it}"), format!("shops/{it}")]);
    for pending in Vec::from_iter(names.map(push)) {
        pending.wait().unwrap();
    }

    // The cluster's entries come first, and the tenant has half of its queues.
    let entries = admin.usage().wait().unwrap().entries;
    let cluster = entries.iter().find(|it| it.resource == Resource::QueueDisk).unwrap();
    assert_eq!(share_of(&shop, Resource::QueueDisk).used, cluster.used / 2);
}

#[test]
fn a_tenants_share_of_the_cache_is_shown_as_full_when_its_writes_are_refused() {
    let secure = Secure::start(Setup::one_node().flags(&["--cache-size", "8MiB"]));
    secure.tool("cache namespace set shop --eviction never");
    let shop = secure.client(&secure.tenant("shop"));

    let put = |key: u32| shop.cache().put(format!("shop/{key}"), [0; 10_000]).wait().err();
    let refusal = (0..1_000).find_map(put).expect("the share is smaller");

    assert!(refusal.to_string().contains("its share of the cache"), "{refusal}");
    let share = share_of(&shop, Resource::UnevictableMemory);
    assert!(share.is_full(), "{share:?}");
}
