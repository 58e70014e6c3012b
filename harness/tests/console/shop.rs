//! An example workload that imitates an online shop, so that every console page has data to show.

use client::namespaces::{NearCacheMode, Policy as Namespace};
use client::topic::{
    Condition, Consumer, ConsumerOptions, Outgoing, Policy, Schedule, SubscriptionOptions, Topic,
};
use client::{Client, Config, Error, LockGuard, NearCache};
use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use wait::TIMEOUT;

const WARES: [&str; 8] = ["cups", "honey", "jam", "kettle", "milk", "scones", "sugar", "tea"];
const HOUR: Duration = Duration::from_secs(3600);

/// A sample online-shop workload that gives the console something to show. Its locks and waits last
/// until it is dropped.
pub struct Shop {
    _kept: Vec<Box<dyn Any>>,
    closes: Arc<AtomicBool>,
    work: Option<JoinHandle<()>>,
}

impl Shop {
    pub fn open(servers: &[String]) -> Result<Shop, Error> {
        let names = ["billing", "ledger", "reports", "export", "storefront"];
        let clients: Result<Vec<_>, _> = names.iter().map(|it| connect_as(servers, it)).collect();
        let (clients, mut kept) = (clients?, Vec::new());
        locks(&clients, &mut kept)?;
        queues(&clients[0], &mut kept)?;
        let near = cache(&clients)?;
        let (closes, client) = (Arc::new(AtomicBool::new(false)), clients[4].clone());
        let orders = client.topic("orders");
        orders.create(Policy { partitions: 6, ..Policy::DEFAULT }).wait()?;
        let consumer =
            orders.consumer(ConsumerOptions { prefetch: 12, ..ConsumerOptions::DEFAULT });
        let mut orders = (orders, consumer);
        let closed = Arc::clone(&closes);
        let work = std::thread::spawn(move || {
            for round in (0..).take_while(|_| !closed.load(Ordering::Relaxed)) {
                // A round may fail during an election, which does not matter here.
                let _ = work(&client, &mut orders, &near, round);
                std::thread::sleep(Duration::from_millis(40));
            }
        });
        Ok(Shop { _kept: kept, closes, work: Some(work) })
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.closes.store(true, Ordering::Relaxed);
        let _ = self.work.take().map(JoinHandle::join);
    }
}

/// Connects a client whose session TTL and call deadline are long enough for a busy host.
pub fn connect(servers: &[String]) -> Result<Client, Error> {
    connect_as(servers, "test")
}

fn connect_as(servers: &[String], name: &str) -> Result<Client, Error> {
    Config::new(servers).name(name).session_ttl(TIMEOUT).deadline(TIMEOUT).connect()
}

/// Creates a deadlock between two transactions, one of which is refused as the victim.
pub fn deadlock(client: &Client, locks: [&[u8]; 2]) -> Result<(), Error> {
    let (older, younger) = (client.transaction(), client.transaction());
    let _first = older.lock(locks[0]).acquire().wait()?;
    let _second = younger.lock(locks[1]).acquire().wait()?;
    let waits = [older.lock(locks[1]).wait(TIMEOUT), younger.lock(locks[0]).wait(TIMEOUT)];
    let [first, second] = waits.map(|lock| lock.acquire());
    let refused = futures_lite::future::block_on(futures_lite::future::or(first, second));
    assert!(refused.is_err(), "one of them is refused");
    Ok(())
}

/// Makes two clients wait for each other's locks, and queues the other clients behind them.
fn locks(clients: &[Client], kept: &mut Vec<Box<dyn Any>>) -> Result<(), Error> {
    let notes = ["billing", "ledger", "reports", "export"];
    let lock = |who: usize, name: &str| clients[who].lock(name).note(notes[who]).wait(HOUR / 6);
    deadlock(&clients[4], [b"stock/tea", b"stock/cups"])?;
    for who in [2, 1, 3] {
        lock(who, "accounts/1042").acquire().wait()?.release().wait()?;
    }
    let held = [
        lock(0, "accounts/1042"),
        lock(1, "ledger/2026-12"),
        lock(2, "jobs/nightly").lease(HOUR),
        lock(0, "config/prices").shared(),
        lock(1, "config/prices").shared(),
    ];
    let held: Result<Vec<LockGuard>, Error> =
        held.map(|it| it.acquire().wait()).into_iter().collect();
    kept.push(Box::new(held?));
    kept.push(Box::new(clients[3].semaphore("converters", 4).note(notes[3]).acquire().wait()?));
    for (who, name) in
        [(0, "ledger/2026-12"), (1, "accounts/1042"), (2, "accounts/1042"), (3, "jobs/nightly")]
    {
        kept.push(Box::new(lock(who, name).acquire()));
    }
    Ok(())
}

fn queues(client: &Client, kept: &mut Vec<Box<dyn Any>>) -> Result<(), Error> {
    let [mail, images] = ["mail", "images/resize"].map(|name| client.topic(name));
    mail.create(Policy { partitions: 1, deliveries_max: 5, ..Policy::DEFAULT }).wait()?;
    images.create(Policy { partitions: 3, ..Policy::DEFAULT }).wait()?;
    for to in ["ada", "grace", "edsger", "barbara", "leslie", "nancy"] {
        mail.send(format!(r#"{{"to": "{to}@example.com", "template": "invoice"}}"#)).wait()?;
    }
    let consume = ConsumerOptions { visibility: HOUR, ..ConsumerOptions::DEFAULT };
    for _ in 0..3 {
        mail.pop(consume, TIMEOUT).wait()?.expect("it was sent").reject().wait()?;
    }
    kept.push(Box::new(mail.pop(consume, TIMEOUT).wait()?));
    mail.send(Outgoing::new(r#"{"to": "tony@example.com", "template": "reminder"}"#).delay(HOUR))
        .wait()?;
    mail.schedule("digest", Schedule::cron("0 7 1 1 *", "digest")).wait()?;
    images.send_all((0..240).map(|number| format!("photo-{number}.jpg"))).wait()?;
    images.pause().wait()?;

    let payments = client.topic("payments");
    let refunds = SubscriptionOptions::new().filter([Condition::equals("type", "refund")]);
    payments.subscribe("ledger", SubscriptionOptions::new()).wait()?;
    payments.subscribe("refunds", refunds).wait()?;
    payments.subscription("default").delete().wait()?;
    payments.send_all((0..700).map(|number| format!(r#"{{"order": {number}}}"#))).wait()?;
    client.queue("audit").push("the shop opened").wait().map(drop)
}

fn cache(clients: &[Client]) -> Result<[NearCache; 2], Error> {
    let cache = clients[0].cache();
    cache
        .namespaces()
        .set("price", Namespace { ttl_ms: 3_600_000, ..Namespace::DEFAULT })
        .wait()?;
    cache
        .namespaces()
        .set("visits", Namespace { sharing: NearCacheMode::WriteBack, ..Namespace::DEFAULT })
        .wait()?;
    for ware in WARES {
        cache.put(format!("price/{ware}"), "4.20").wait()?;
    }
    Ok([clients[0].near_cache(1 << 20)?, clients[1].near_cache(1 << 20)?])
}

fn work(
    client: &Client,
    (orders, consumer): &mut (Topic, Consumer),
    near: &[NearCache; 2],
    round: u32,
) -> Result<(), Error> {
    let guard = client.lock(format!("cart/{}", round % 8)).acquire().wait()?;
    orders.send("tea").wait()?;
    if let Some(order) = consumer.next_or_error(Duration::from_secs(1)).wait()? {
        order.ack().wait()?;
    }
    client
        .cache()
        .get(if round.is_multiple_of(9) { "price/coffee" } else { "price/tea" })
        .wait()?;
    if round.is_multiple_of(5) {
        client.cache().put("stock/tea", round.to_string()).wait()?;
    }
    for (at, ware) in WARES.iter().enumerate().filter(|(at, _)| at % 3 > 0) {
        near[at % 2].get(format!("price/{ware}"))?;
    }
    near.iter().try_for_each(|near| near.get("stock/tea").map(drop))?;
    near[1].put("visits/shop", round.to_string())?;
    guard.release().wait()
}
