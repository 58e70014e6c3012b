//! A program written against 3e211d3. It takes a node's address. Once released, it is never edited.

use client::namespaces::{self, Sharing};
use client::topic::{Consume, Outgoing, Policy, Selection, Side};
use client::{Client, Code, Config, Detail, Filled, Freshness};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(60);

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn main() -> Outcome {
    let address = std::env::args().nth(1).ok_or("give a node's address")?;
    let client = Config::new([address]).deadline(LONG).session_ttl(LONG).connect()?;
    locks(&client)?;
    topics(&client)?;
    cache(&client)?;
    near_cache(&client)?;
    let probes = client::survey::look(&client.topology().0);
    assert!(client::survey::statuses(&probes).iter().all(Option::is_some));
    client.close();
    Ok(())
}

fn code<T>(result: Result<T, client::Error>) -> Option<Code> {
    result.err().and_then(|error| error.code())
}

fn locks(client: &Client) -> Outcome {
    let guard = client.lock("new/{a}").note("first").acquire().wait()?;
    let refused = client.lock("new/{a}").try_once().acquire().wait().err().ok_or("granted")?;
    assert!(
        matches!(refused.detail(), Some(Detail::Holder { fence, .. }) if *fence == guard.fence())
    );
    client.cache().put("guarded/{a}", "1").under(&guard).wait()?;
    guard.release_with("left").wait()?;

    let guard = client.lock("new/{a}").shared().acquire().wait()?.upgrade(LONG).wait()?;
    assert_eq!(guard.value().wait()?, "left");
    let fence = guard.fence();
    client.locks().take("new/{a}", Some(fence), "revoked").wait()?;
    assert_eq!(guard.until_lost().wait()?.code(), Some(Code::Taken));
    assert_eq!(code(guard.release().wait()), Some(Code::Taken));
    let late = client.cache().put("guarded/{a}", "2").under_fence("new/{a}", fence);
    assert!(late.wait().is_err());

    let transaction = client.transaction();
    let outer = transaction.lock("new/b").acquire().wait()?;
    assert_eq!(transaction.lock("new/b").acquire().wait()?.fence(), outer.fence());
    let both = client.acquire_all([client.lock("new/c"), client.lock("new/d")], LONG).wait()?;
    assert_eq!(both.len(), 2);

    let permits = || client.semaphore("new/permits", 3).weight(2).try_once().acquire().wait();
    let held = permits()?;
    assert_eq!(code(permits()), Some(Code::LockHeld));
    held.release().wait()?;
    assert!(client.locks().show("new/permits").wait()?.is_free());
    Ok(())
}

fn topics(client: &Client) -> Outcome {
    let topic = client.topic("new/topic");
    topic.create(Policy { partitions: 2, deliveries_max: 1, ..Policy::DEFAULT }).wait()?;
    for payload in ["one", "two"] {
        topic.send(Outgoing::new(payload).group("ada")).wait()?;
    }
    let next = || topic.pop(Consume::DEFAULT, LONG).wait();
    let first = next()?.ok_or("no message")?;
    assert_eq!(first.payload, "one");
    first.ack().wait()?;
    next()?.ok_or("no message")?.reject().wait()?;
    assert_eq!(topic.redrive(Selection::of(Side::Dead), None).wait()?, 1);

    assert_eq!(topic.grow(3).wait()?.partitions, 3);
    let mut consumer = topic.consumer(Consume { prefetch: 4, ..Consume::DEFAULT });
    let second = consumer.next(LONG).wait()?.ok_or("no message")?;
    assert_eq!(second.payload, "two");
    second.ack().wait()?;
    consumer.drain().wait()?;
    topic.delete().wait()?;
    assert!(topic.policy().wait()?.is_none());
    Ok(())
}

fn cache(client: &Client) -> Outcome {
    let cache = client.cache();
    let mut changes = cache.watch("counter/").wait()?;
    assert_eq!(cache.increment("counter/{b}", 2, LONG).wait()?, 2);
    assert_eq!(changes.next().ok_or("no change")??.key, b"counter/{b}");

    let queue = client.queue("outbox/{b}");
    client.batch().put(cache.put("state/{b}", "paid").if_absent()).push(&queue, "mail").wait()?;
    let version = cache.append("state/{b}", "!").wait()?;
    let read = cache.read(["state/{b}", "none/{b}"], Freshness::AtLeast(version)).wait()?;
    assert_eq!(read[0].as_ref().map(|line| &line.value[..]), Some(&b"paid!"[..]));
    assert!(read[1].is_none());
    assert_eq!(queue.pop(LONG, LONG).wait()?.ok_or("no message")?.payload, "mail");

    let Filled::Missing(filler) = cache.get_or_fill("report", LONG).wait()? else {
        return Err("the report exists already".into());
    };
    filler.put("text", LONG).wait()?;
    assert!(matches!(cache.get_or_fill("report", LONG).wait()?, Filled::Line(_)));
    Ok(())
}

fn near_cache(client: &Client) -> Outcome {
    let policy = namespaces::Policy { sharing: Sharing::WriteBack, ..namespaces::Policy::DEFAULT };
    client.cache().namespaces().set("seen", policy).wait()?;
    assert_eq!(client.cache().namespaces().list().wait()?.len(), 1);
    let near = client.near_cache(1 << 20)?;
    for price in ["1", "2"] {
        client.cache().put("price/tea", price).wait()?;
        assert_eq!(near.get("price/tea")?.ok_or("no value")?.value, price);
    }
    near.put("written/ada", "home")?;
    near.update("written/ada", |before| [before.unwrap_or_default(), b",shop"].concat())?;
    assert!(near.flush().is_ok());
    assert_eq!(client.cache().get("written/ada").wait()?.ok_or("no value")?.value, "home,shop");
    Ok(())
}
