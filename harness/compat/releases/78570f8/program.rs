//! A program written against 78570f8. It takes a node's address. Once released, it is never edited.

use client::{Client, Code, Config, Error, Line};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;
use wire::message::{CacheGet, Hello, Value, Welcome};
use wire::{HEADER_BYTES, Header, Kind};

const LONG: Duration = Duration::from_secs(60);

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn main() -> Outcome {
    let address = std::env::args().nth(1).ok_or("give a node's address")?;
    let config = || Config::new([&address]).name("78570f8").deadline(LONG).session_ttl(LONG);
    let (client, other) = (config().connect()?, config().connections_per_engine(2).connect()?);
    locks(&client, &other)?;
    queues(&client)?;
    cache(&client)?;
    frames(&client, &address)?;

    let guard = other.lock("old/kept").acquire().wait()?;
    let (session, fence) = (guard.session(), guard.fence());
    guard.leave();
    other.detach();
    assert_eq!(code(client.lock("old/kept").try_once().acquire().wait()), Some(Code::LockHeld));
    config().resume(session).connect()?.release_lock("old/kept", fence).wait()?;
    client.lock("old/kept").try_once().acquire().wait()?.release().wait()?;

    assert_eq!(client::admin::topology(&[address])?.nodes.len(), client.topology().0.len());
    client.close();
    Ok(())
}

fn code<T>(result: Result<T, Error>) -> Option<Code> {
    match result {
        Err(Error::Refused { code, .. }) => Some(code),
        _ => None,
    }
}

fn locks(client: &Client, other: &Client) -> Outcome {
    let first = client.lock("old/lock").lease(LONG).wait(LONG).acquire().wait()?;
    assert!(first.is_valid() && first.lost().is_none());
    assert_eq!(code(other.lock("old/lock").try_once().acquire().wait()), Some(Code::LockHeld));
    let short = other.lock("old/lock").wait(Duration::from_millis(20));
    assert_eq!(code(short.acquire().wait()), Some(Code::LockTimeout));
    let (waiting, fence) = (other.lock("old/lock").wait(LONG).acquire(), first.fence());
    drop(first);
    let second = waiting.wait()?;
    assert!(second.fence() > fence);
    second.release().wait()?;
    assert_eq!(code(client.release_lock("old/lock", fence).wait()), Some(Code::NotHolder));

    let readers = [client, other].map(|it| it.lock("old/shared").shared().acquire().wait());
    for reader in readers {
        reader?.release().wait()?;
    }
    Ok(())
}

fn queues(client: &Client) -> Outcome {
    let queue = client.queue("old/queue");
    queue.push("later").wait()?;
    let id = client.queue("old/queue").priority(0).push("first").wait()?;
    let message = queue.pop(LONG, Duration::ZERO).wait()?.ok_or("no message")?;
    assert_eq!((message.id, message.delivery, &message.payload[..]), (id, 1, &b"first"[..]));
    message.nack(Duration::ZERO).wait()?;
    let message = queue.pop(LONG, LONG).wait()?.ok_or("no message")?;
    assert_eq!((message.id, message.delivery), (id, 2));
    message.ack().wait()?;
    assert_eq!(code(queue.ack(id, 2).wait()), Some(Code::MessageUnknown));
    let message = queue.pop(LONG, Duration::ZERO).wait()?.ok_or("no message")?;
    assert_eq!(message.priority, client::PRIORITY);
    message.ack().wait()?;
    assert!(queue.pop(LONG, Duration::ZERO).wait()?.is_none());
    Ok(())
}

fn cache(client: &Client) -> Outcome {
    let cache = client.cache();
    let first = cache.put("old/key", "one").if_absent().ttl(LONG).wait()?;
    let second = cache.put("old/key", "two").if_version(first).wait()?;
    let stale = cache.put("old/key", "three").if_version(first);
    assert_eq!(code(stale.wait()), Some(Code::VersionMismatch));
    let Line { value, version } = cache.get("old/key").wait()?.ok_or("no value")?;
    assert_eq!((&value[..], version), (&b"two"[..], second));
    assert_eq!(cache.delete("old/key").if_version(second).wait()?, Some(second));
    assert!(cache.get("old/key").wait()?.is_none());
    Ok(())
}

/// Speaks version 1 of the protocol through `wire` alone. The node must lead every shard.
fn frames(client: &Client, address: &str) -> Outcome {
    let version = client.cache().put("old/raw", "bytes").wait()?;
    let mut stream = TcpStream::connect(address)?;
    let (cluster, client, name, credentials) = ([0; 16], [0; 16], &b"raw"[..], &b""[..]);
    let hello =
        Hello { cluster, client, engine: 0, version_min: 1, version_max: 1, name, credentials };
    let (_, body) = ask(&mut stream, &Header::new(Hello::KIND, 1), |out| hello.encode(out))?;
    let welcome = Welcome::decode(&body)?;
    assert_eq!(welcome.version, 1);

    let shard = wire::name::shard(b"old/raw", welcome.shards);
    let header = Header { shard, ..Header::new(CacheGet::KIND, 2) };
    let (kind, body) = ask(&mut stream, &header, |out| CacheGet { key: b"old/raw" }.encode(out))?;
    assert_eq!((kind, Value::decode(&body)?), (Value::KIND, Value { version, value: b"bytes" }));
    Ok(())
}

fn ask(
    stream: &mut TcpStream,
    header: &Header,
    body: impl FnOnce(&mut Vec<u8>),
) -> std::io::Result<(Kind, Vec<u8>)> {
    let mut request = Vec::new();
    wire::frame(&mut request, header, body);
    stream.write_all(&request)?;
    let mut head = [0; HEADER_BYTES];
    stream.read_exact(&mut head)?;
    let mut body = vec![0; u32::from_le_bytes([head[8], head[9], head[10], head[11]]) as usize];
    stream.read_exact(&mut body)?;
    Ok((Kind(u16::from_le_bytes([head[14], head[15]])), body))
}
