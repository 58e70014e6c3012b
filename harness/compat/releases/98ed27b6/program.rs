//! A program written against 98ed27b6. It takes a node's address. Once released, it is never edited.

use std::pin::pin;
use std::time::Duration;
use tercet::namespaces::{self, OnFull};
use tercet::topic::{AckKind, Consume, Outgoing, Policy};
use tercet::{Client, Code, Config, ConnectionString};

const LONG: Duration = Duration::from_secs(60);

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;

fn main() -> Outcome {
    let address = std::env::args().nth(1).ok_or("give a node's address")?;
    connection_strings(&address)?;
    let client = Config::new([address]).zone("east").deadline(LONG).session_ttl(LONG).connect()?;
    assert!(!client.transport().is_tls());
    locks(&client)?;
    topics(&client)?;
    watches(&client)?;
    near_cache(&client)?;
    block_on(client.close_async())
}

fn block_on<T>(future: impl Future<Output = T>) -> Outcome<T> {
    Ok(tercet::wait_timeout(&mut pin!(future), LONG).ok_or("timed out")?)
}

fn connection_strings(address: &str) -> Outcome {
    let token = tercet::tls::new_token();
    let text = format!("tercets://{token}@{address}?ca={}", "07".repeat(32));
    let parsed: ConnectionString = text.parse()?;
    assert_eq!(parsed.addresses(), [address]);
    assert_eq!(parsed.token(), Some(token.as_str()));
    assert_eq!(parsed.fingerprints(), [[7; 32]]);
    assert_eq!(parsed.reveal(), text);
    assert!(!parsed.to_string().contains(&token));
    assert!(parsed.transport()?.is_tls());
    Ok(())
}

fn locks(client: &Client) -> Outcome {
    let guard = client.lock("deploy").max_waiters_ahead(0).acquire().wait()?;
    client.locks().revoke("deploy", Some(guard.fence()), "stuck").wait()?;
    assert_eq!(guard.until_lost().wait()?.code(), Some(tercet::wire::Code::Taken));

    let permits = || client.lock("permits").permits(2, 3).try_once().acquire().wait();
    let held = permits()?;
    assert_eq!(permits().err().and_then(|error| error.code()), Some(Code::LockHeld));
    held.release().wait()?;
    Ok(())
}

fn topics(client: &Client) -> Outcome {
    let topic = client.topic("jobs");
    topic.create(Policy { partitions: 2, ..Policy::DEFAULT }).wait()?;
    topic.send(Outgoing::new("job")).wait()?;
    for kind in [AckKind::GiveBack, AckKind::Ack] {
        let message = topic.pop(Consume::DEFAULT, LONG).wait()?.ok_or("no message")?;
        assert_eq!(message.payload, "job");
        message.ack_with(kind).wait()?;
    }
    assert!(topic.pop(Consume::DEFAULT, Duration::ZERO).wait()?.is_none());
    Ok(())
}

fn watches(client: &Client) -> Outcome {
    let cache = client.cache();
    let watch = cache.watch("state/").wait()?;
    let position = watch.position();
    let version = cache.put("state/order", "paid").wait()?;
    let mut resumed = cache.watch_from("state/", &position).wait()?;
    let change = resumed.next_within(LONG)?.ok_or("no change")?;
    assert_eq!((&change.key[..], change.number), (&b"state/order"[..], version));
    Ok(())
}

fn near_cache(client: &Client) -> Outcome {
    let policy = namespaces::Policy { bytes_max: 1 << 20, ..namespaces::Policy::DEFAULT };
    client.cache().namespaces().set_with("price", policy, OnFull::Refuse).wait()?;
    let listed = client.cache().namespaces().list_with_on_full().wait()?;
    assert!(matches!(listed[..], [(_, OnFull::Refuse)]));

    let near = client.near_cache(1 << 20)?.with_ttl(10 * LONG);
    block_on(near.put_async("price/tea", "1"))??;
    assert_eq!(block_on(near.get_async("price/tea"))??.ok_or("no value")?.value, "1");
    client.cache().put("price/tea", "2").wait()?;
    assert_eq!(near.get("price/tea")?.ok_or("no value")?.value, "2");
    Ok(())
}
