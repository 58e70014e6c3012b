//! What administrative calls remember about reaching nodes through other nodes.

use crate::limits::DIRECT_AVOIDED_FOR;
use std::collections::BTreeMap;
use std::time::Instant;

/// The number of relays that an administrative call tries.
const RELAYS_MAX: usize = 2;

/// The nodes that can relay, and those that need a relay.
#[derive(Default)]
pub(super) struct Relays {
    /// The addresses that last answered directly, newest first.
    addresses: Vec<String>,
    /// The cluster of the nodes at those addresses.
    cluster: [u8; 16],
    /// The addresses at which only a relay has helped, each with the time of the direct attempt.
    detours: BTreeMap<String, Instant>,
}

impl Relays {
    /// Returns the relays to try for `address`.
    pub fn towards(&self, address: &str) -> Vec<String> {
        self.addresses.iter().filter(|it| *it != address).cloned().collect()
    }

    /// True if the direct way to `address` has failed lately, so that a relay is tried first.
    pub fn is_needed_for(&self, address: &str) -> bool {
        self.detours.get(address).is_some_and(|at| at.elapsed() < DIRECT_AVOIDED_FOR)
    }

    /// True if the relays belong to another cluster than `cluster`.
    pub fn is_foreign(&self, cluster: [u8; 16]) -> bool {
        !self.addresses.is_empty() && cluster != self.cluster
    }

    /// Records that a node of `cluster` has answered directly at `address`.
    pub fn on_direct(&mut self, address: &str, cluster: [u8; 16]) {
        self.detours.remove(address);
        if self.is_foreign(cluster) {
            return;
        }

        self.cluster = cluster;
        self.addresses.retain(|it| it != address);
        self.addresses.insert(0, address.to_owned());
        self.addresses.truncate(RELAYS_MAX);
    }

    /// Records that the direct way to `address` has failed, so that a relay is needed.
    pub fn on_detour(&mut self, address: &str) {
        self.addresses.retain(|it| it != address);
        self.detours.retain(|_, at| at.elapsed() < DIRECT_AVOIDED_FOR);
        self.detours.insert(address.to_owned(), Instant::now());
    }
}
