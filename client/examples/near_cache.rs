//! Prices in memory, by a near cache and by a map that is invalidated by hand: `cargo run -p client --example near_cache`, with a node at
//! 127.0.0.1:7400.
//!
//! It changes a price a thousand times, and counts how often each of them shows the old one after that.

use client::cache::Change;
use client::{Cache, Client, Entry, Error};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

/// The line that changes.
pub const TEA: &str = "price/tea";

/// A map in front of the cache. Somebody has to tell it what changed.
pub struct ByHand {
    cache: Cache,
    copies: Mutex<HashMap<Vec<u8>, Entry>>,
}

impl ByHand {
    /// An empty one.
    pub fn new(client: &Client) -> ByHand {
        ByHand { cache: client.cache(), copies: Mutex::default() }
    }

    /// Reads a line: from the map, if it is there.
    pub fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        if let Some(line) = self.copies().get(key.as_bytes()) {
            return Ok(Some(line.clone()));
        }
        let line = self.cache.get(key).wait()?;
        if let Some(line) = &line {
            self.copies().insert(key.into(), line.clone());
        }
        Ok(line)
    }

    /// Drops what changed, as long as there is somebody who tells it.
    pub fn follow(&self, changes: impl Iterator<Item = Result<Change, Error>>) {
        for change in changes {
            match change {
                Ok(change) => drop(self.copies().remove(&change.key)),
                // Anything may have changed meanwhile.
                Err(_) => self.copies().clear(),
            }
        }
    }

    fn copies(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Entry>> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn main() -> Result<(), Error> {
    let [shop, office] =
        [Client::connect(["127.0.0.1:7400"])?, Client::connect(["127.0.0.1:7400"])?];
    let near = shop.near_cache(1 << 20)?;
    let by_hand = Arc::new(ByHand::new(&shop));
    let (follower, changes) = (Arc::clone(&by_hand), shop.cache().watch("price/").wait()?);
    thread::spawn(move || follower.follow(changes));
    let mut old = [0, 0];
    for price in 0..1000 {
        let written = office.cache().put(TEA, price.to_string()).wait()?;
        // Whoever shows another price from here on shows an old one.
        let shown = [near.get(TEA)?, by_hand.get(TEA)?];
        for (old, line) in old.iter_mut().zip(shown) {
            *old += u32::from(line.is_none_or(|line| line.version < written));
        }
    }
    println!("old prices after 1000 changes: {} by the near cache, {} by hand", old[0], old[1]);
    shop.close();
    Ok(())
}
