//! Shows that a near cache stays fresh while a plain map goes stale. One client, the shop, caches a
//! price in both. Another client, the office, then changes the price.
//!
//! Run `cargo run -p client --example prices`, with a node at 127.0.0.1:7400 or at
//! `TERCET_SERVERS`.

use client::{Client, Entry, Error};
use std::collections::HashMap;

const TEA: &str = "price/tea";

fn shown(entry: Option<&Entry>) -> String {
    entry.map_or("nothing".into(), |entry| entry.value.escape_ascii().to_string())
}

fn main() -> Result<(), Error> {
    let servers = std::env::var("TERCET_SERVERS").unwrap_or_else(|_| "127.0.0.1:7400".into());
    let (shop, office) =
        (Client::connect(servers.split(','))?, Client::connect(servers.split(','))?);
    let (near, mut map) = (shop.near_cache(1 << 20)?, HashMap::new());
    for price in ["3", "4"] {
        office.cache().put(TEA, price).wait()?;
        if !map.contains_key(TEA) {
            map.extend(shop.cache().get(TEA).wait()?.map(|entry| (TEA, entry)));
        }
        let (by_map, by_near) = (shown(map.get(TEA)), shown(near.get(TEA)?.as_ref()));
        println!("the office writes {price}: the map says {by_map}, the near cache says {by_near}");
    }
    shop.close();
    office.close();
    Ok(())
}
