//! Takes one key through the four MESI states, between the near caches of two clients.
//!
//! Run `cargo run -p client --example mesi`, with a node at 127.0.0.1:7400 or at `TERCET_SERVERS`.

use client::namespaces::{NearCacheMode, Policy};
use client::{Client, Error, MesiState, NearCache};

const KEY: &str = "scores/ada";

fn main() -> Result<(), Error> {
    let servers = std::env::var("TERCET_SERVERS").unwrap_or_else(|_| "127.0.0.1:7400".into());
    let first = Client::connect(servers.split(','))?;
    let second = Client::connect(servers.split(','))?;
    let write_back = Policy { sharing: NearCacheMode::WriteBack, ..Policy::DEFAULT };
    first.cache().namespaces().set("scores", write_back).wait()?;
    first.cache().put(KEY, "0").wait()?;

    let a = first.near_cache(1 << 20)?;
    let b = second.near_cache(1 << 20)?;
    let show = |step: &str| println!("{step:<28} A: {:<10} B: {}", a.state(KEY), b.state(KEY));
    show("nobody has read the key");

    read_until_cached(&a)?;
    read_until_cached(&b)?;
    show("A and B read it");

    a.put(KEY, "1")?;
    show("A writes, and owns it");

    a.put(KEY, "2")?;
    show("A writes again, in memory");

    let seen = read_until_cached(&b)?;
    show(&format!("B reads {seen}, which recalls it"));

    first.close();
    second.close();
    Ok(())
}

/// Reads the key until the near cache keeps it. A new near cache gets its lease only after its
/// first read.
fn read_until_cached(near: &NearCache) -> Result<String, Error> {
    loop {
        let entry = near.get(KEY)?;
        if near.state(KEY) == MesiState::Shared {
            return Ok(
                entry.map_or("nothing".into(), |entry| entry.value.escape_ascii().to_string())
            );
        }
    }
}
