//! Tracks the clients that recently used a node without a credential. An operator reviews this list
//! before making credentials mandatory.

use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

/// The maximum number of clients in an `AnonymousClients` list.
const LISTED_MAX: usize = 64;
/// The time for which a client is listed after its last connection has closed.
const LISTED_FOR: Duration = Duration::from_secs(3600);

/// The identity of a client without a credential.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Label {
    /// The name in the client's hello, or the name of the protocol that it uses.
    pub name: String,
    /// The client's IP address, or empty if it is unknown.
    pub address: String,
}

/// A client that has recently connected without a credential.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AnonymousClient {
    /// The client's name and address.
    pub label: Label,
    /// The time since the client's last connection closed; zero while it is connected.
    pub absent_for: Duration,
}

/// Maps each anonymous client to its number of open connections and the time at which one last
/// closed.
#[derive(Default)]
pub struct AnonymousClients(BTreeMap<Label, (u32, Time)>);

impl AnonymousClients {
    /// Records a new anonymous connection. Returns false, and records nothing, if the list is full
    /// and all its clients are still connected.
    pub fn open(&mut self, label: &Label) -> bool {
        if self.0.len() >= LISTED_MAX && !self.0.contains_key(label) {
            let absent = self.0.iter().filter(|(_, (open, _))| *open == 0);
            let Some((oldest, _)) = absent.min_by_key(|(_, (_, closed_at))| *closed_at) else {
                return false;
            };
            self.0.remove(&oldest.clone());
        }
        self.0.entry(label.clone()).or_insert((0, Time::ZERO)).0 += 1;
        true
    }

    /// Records the close of a connection for which `open` returned true.
    pub fn close(&mut self, now: Time, label: &Label) {
        let row = self.0.get_mut(label).expect("a connected client stays in the list");
        *row = (row.0 - 1, now);
    }

    /// Lists the anonymous clients that are connected now or were connected within the last hour.
    pub fn list(&self, now: Time) -> Vec<AnonymousClient> {
        let rows = self.0.iter().map(|(label, (open, closed_at))| AnonymousClient {
            label: label.clone(),
            absent_for: if *open > 0 { Duration::ZERO } else { now.since(*closed_at) },
        });
        rows.filter(|it| it.absent_for < LISTED_FOR).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn a_client_is_listed_for_an_hour_after_it_leaves_unless_a_connected_one_needs_its_place() {
        let label = |n: usize| Label { name: n.to_string(), address: String::new() };
        let mut clients = AnonymousClients::default();
        assert_eq!((0..100).filter(|n| clients.open(&label(*n))).count(), LISTED_MAX);
        clients.close(Time(1), &label(0));
        clients.close(Time(2), &label(1));
        assert!(clients.open(&label(100)));
        let first = AnonymousClient { label: label(1), absent_for: Duration::from_nanos(5) };
        assert_eq!(clients.list(Time(7))[0], first);
        assert_eq!(clients.list(Time(2) + LISTED_FOR).len(), LISTED_MAX - 1);
    }
}
