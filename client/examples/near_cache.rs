//! Compares a near cache with a map that a watch invalidates:
//! `cargo run -p client --example near_cache`, with a node at 127.0.0.1:7400.
//!
//! The program changes a price 1,000 times, and counts how often each of them then returns the old
//! price.

use client::cache::Change;
use client::{Cache, Client, Entry, Error};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;

/// The cache key whose value this example updates.
pub const TEA: &str = "price/tea";

/// A local map in front of the cache, which the application must invalidate.
pub struct ByHand {
    cache: Cache,
    entries: Mutex<HashMap<Vec<u8>, Entry>>,
}

impl ByHand {
    /// Creates an empty map.
    pub fn new(client: &Client) -> ByHand {
        ByHand { cache: client.cache(), entries: Mutex::default() }
    }

    /// Reads a key from the map, or from the cluster on a miss.
    pub fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        if let Some(entry) = self.entries().get(key.as_bytes()) {
            return Ok(Some(entry.clone()));
        }
        let entry = self.cache.get(key).wait()?;
        if let Some(entry) = &entry {
            self.entries().insert(key.into(), entry.clone());
        }
        Ok(entry)
    }

    /// Invalidates each changed key until `changes` ends.
    pub fn follow(&self, changes: impl Iterator<Item = Result<Change, Error>>) {
        for change in changes {
            match change {
                Ok(change) => drop(self.entries().remove(&change.key)),
                // The watch may have missed changes, so any entry may be stale.
                Err(_) => self.entries().clear(),
            }
        }
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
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
        // The write was acknowledged, so a read that returns an older version is stale.
        let shown = [near.get(TEA)?, by_hand.get(TEA)?];
        for (old, entry) in old.iter_mut().zip(shown) {
            *old += u32::from(entry.is_none_or(|entry| entry.version < written));
        }
    }
    println!("old prices after 1000 changes: {} by the near cache, {} by hand", old[0], old[1]);
    shop.close();
    Ok(())
}
