//! A record of acknowledged cache writes, for checking that they survive faults.

use client::Client;
use std::collections::BTreeMap;

/// The last acknowledged version and value of each key.
#[derive(Default)]
pub struct WrittenKeys(BTreeMap<String, (u64, Vec<u8>)>);

impl WrittenKeys {
    /// Writes `count` keys with distinct values.
    pub fn put_many(client: &Client, count: u32) -> WrittenKeys {
        let mut written_keys = WrittenKeys::default();
        (0..count)
            .for_each(|key| written_keys.put(client, key, format!("value {key}").into_bytes()));
        written_keys
    }

    /// Writes a key, and waits for the acknowledgement.
    pub fn put(&mut self, client: &Client, key: u32, value: Vec<u8>) {
        let key = format!("key/{key}");
        let put = client.cache().put(key.clone(), value.clone());
        self.0.insert(key, (put.wait().expect("a put is acknowledged"), value));
    }

    /// Asserts that every key has its last acknowledged version and value.
    pub fn assert_present(&self, client: &Client) {
        for (key, (version, value)) in &self.0 {
            let entry = client.cache().get(key.clone()).wait().expect("a get is answered");
            let entry = entry.unwrap_or_else(|| panic!("{key} was acknowledged and is gone"));
            assert!(entry.version == *version && entry.value == value, "{key}");
        }
    }
}
