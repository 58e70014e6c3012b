//! The peers' addresses. A resolver thread looks up host names, and data threads only read the
//! results.
//!
//! A peer has up to two `host:port` names: the one from `--peers`, which is tried first, and the
//! one in the cluster's member list. A name can resolve to several IP addresses. If a data thread
//! fails to reach a peer, it calls `mark_stale`. The next attempt then uses the next IP address,
//! and the resolver thread looks the name up again. A numeric address needs no lookup.

use crossbeam::atomic::AtomicCell;
use engine::ids::NodeId;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::thread;
use std::time::Duration;

/// The interval between DNS lookups of a peer's name while its addresses are marked stale.
const RETRY: Duration = Duration::from_secs(1);

/// One of a peer's "host:port" names, with the addresses that it resolves to.
struct Name {
    text: String,
    /// The addresses from the last successful lookup. The lock is held only while they are copied.
    addresses: RwLock<Vec<SocketAddr>>,
    stale: AtomicBool,
}

impl Name {
    fn new(text: &str) -> Name {
        let addresses = Vec::from_iter(text.parse().ok());
        Name {
            text: text.to_owned(),
            stale: AtomicBool::new(addresses.is_empty()),
            addresses: RwLock::new(addresses),
        }
    }

    fn addresses(&self) -> Vec<SocketAddr> {
        self.addresses.read().expect("the lock is not poisoned").clone()
    }

    fn is_literal(&self) -> bool {
        self.text.parse::<SocketAddr>().is_ok()
    }

    fn is_stale(&self) -> bool {
        self.stale.load(Ordering::Acquire)
    }

    fn resolve(&self) {
        // After a failed lookup the name stays stale, and is retried.
        let found = Vec::from_iter(self.text.to_socket_addrs().into_iter().flatten());
        if !found.is_empty() {
            *self.addresses.write().expect("the lock is not poisoned") = found;
            self.stale.store(false, Ordering::Release);
        }
    }
}

struct Entry {
    node: NodeId,
    names: Vec<Name>,
    /// The address to try next. `None` until an attempt has failed.
    current: AtomicCell<Option<SocketAddr>>,
}

impl Entry {
    fn new(node: NodeId, names: &[&str]) -> Entry {
        let names = names.iter().map(|name| Name::new(name)).collect();
        Entry { node, names, current: AtomicCell::new(None) }
    }

    fn is_of(&self, names: &[&str]) -> bool {
        self.names.iter().map(|name| name.text.as_str()).eq(names.iter().copied())
    }

    /// The distinct addresses of all the peer's names, starting with the one to try next.
    fn addresses(&self) -> Vec<SocketAddr> {
        let mut all = Vec::new();
        for address in self.names.iter().flat_map(Name::addresses) {
            if !all.contains(&address) {
                all.push(address);
            }
        }

        let current = self.current.load();
        let at = all.iter().position(|address| Some(*address) == current);
        all.rotate_left(at.unwrap_or(0));
        all
    }
}

struct Shared {
    /// One entry per peer. The lock is held only briefly, and never during a lookup.
    entries: RwLock<Vec<Arc<Entry>>>,
    closed: AtomicBool,
}

/// The address of every peer.
pub struct AddressBook {
    shared: Arc<Shared>,
    resolver: thread::Thread,
    /// The addresses from `--peers`.
    configured: Vec<(NodeId, String)>,
}

impl AddressBook {
    /// Creates the address book, and resolves every host name once. A failed lookup is not an
    /// error. `configured` has the addresses from `--peers`, which are tried first. `peers` has the
    /// addresses from the cluster's member list.
    ///
    /// # Errors
    /// When the resolver's thread can't be started.
    pub fn new<'a>(
        configured: &[(NodeId, String)],
        peers: impl Iterator<Item = (NodeId, &'a str)>,
    ) -> io::Result<AddressBook> {
        let shared =
            Arc::new(Shared { entries: RwLock::default(), closed: AtomicBool::new(false) });

        let of_thread = Arc::clone(&shared);
        let thread = thread::Builder::new().name("tercet-resolver".to_owned());
        let thread = thread.spawn(move || of_thread.serve())?;

        let configured = configured.to_vec();
        let book = AddressBook { shared, resolver: thread.thread().clone(), configured };
        book.set_peers(peers);

        for entry in book.shared.entries() {
            for name in entry.names.iter().filter(|name| name.is_stale()) {
                name.resolve();
            }
        }
        Ok(book)
    }

    /// Replaces the peers and their stored addresses. New names are resolved in the background.
    pub fn set_peers<'a>(&self, peers: impl Iterator<Item = (NodeId, &'a str)>) {
        let mut entries = self.shared.write();
        let old = std::mem::take(&mut *entries);
        for (node, known) in peers {
            let configured = self.configured.iter().find(|(peer, _)| *peer == node);
            let mut names: Vec<&str> =
                configured.map(|(_, name)| name.as_str()).into_iter().collect();
            if !known.is_empty() && !names.contains(&known) {
                names.push(known);
            }

            // An unchanged entry is reused, so that it keeps its resolved addresses.
            let same = old.iter().find(|entry| entry.node == node && entry.is_of(&names));
            entries.push(same.map_or_else(|| Arc::new(Entry::new(node, &names)), Arc::clone));
        }
        drop(entries);

        self.resolver.unpark();
    }

    /// The address at which to try a peer next, if any is known.
    pub fn get(&self, peer: NodeId) -> Option<SocketAddr> {
        let entries = self.shared.read();
        entries.iter().find(|entry| entry.node == peer)?.addresses().first().copied()
    }

    /// Records that `peer` was not found at the address `tried`. The peer's host name is resolved
    /// again, and the next attempt uses the peer's next address.
    pub fn mark_stale(&self, peer: NodeId, tried: SocketAddr) {
        let entries = self.shared.read();
        let Some(entry) = entries.iter().find(|entry| entry.node == peer) else { return };

        let asked_for = entry.names.iter().filter(|name| !name.is_literal());
        for name in asked_for.filter(|name| name.addresses().contains(&tried)) {
            name.stale.store(true, Ordering::Release);
            self.resolver.unpark();
        }

        // Advance to the next address, unless another thread has done so after the same failure.
        if let [first, next, ..] = entry.addresses()[..]
            && first == tried
        {
            entry.current.store(Some(next));
        }
    }
}

impl Drop for AddressBook {
    fn drop(&mut self) {
        // The thread is not joined, because a lookup can block for seconds.
        self.shared.closed.store(true, Ordering::Release);
        self.resolver.unpark();
    }
}

impl Shared {
    fn read(&self) -> RwLockReadGuard<'_, Vec<Arc<Entry>>> {
        self.entries.read().expect("the lock is not poisoned")
    }

    fn write(&self) -> RwLockWriteGuard<'_, Vec<Arc<Entry>>> {
        self.entries.write().expect("the lock is not poisoned")
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        self.read().clone()
    }

    fn serve(&self) {
        while !self.closed.load(Ordering::Acquire) {
            let entries = self.entries();
            let names = entries.iter().flat_map(|entry| &entry.names);
            let mut asked = false;
            for name in names.filter(|name| name.is_stale()) {
                asked = true;
                name.resolve();
            }

            if asked {
                thread::park_timeout(RETRY);
                // Limits the rate of lookups when failures keep unparking the thread.
                thread::sleep(RETRY / 10);
            } else {
                thread::park();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_known_at_once_and_names_are_resolved() {
        let peers = [(NodeId(2), "127.0.0.1:9000"), (NodeId(3), "localhost:9001")];
        let book = AddressBook::new(&[], peers.into_iter()).unwrap();
        assert_eq!(book.get(NodeId(2)), Some("127.0.0.1:9000".parse().unwrap()));
        assert_eq!(book.get(NodeId(3)).map(|address| address.port()), Some(9001));
        assert_eq!(book.get(NodeId(4)), None);
        book.mark_stale(NodeId(3), book.get(NodeId(3)).unwrap());
        assert!(book.get(NodeId(3)).is_some());
    }

    #[test]
    fn addresses_follow_the_nodes() {
        let book = AddressBook::new(&[], [(NodeId(2), "127.0.0.1:9000")].into_iter()).unwrap();
        book.set_peers([(NodeId(3), "127.0.0.1:9001"), (NodeId(4), "localhost:9002")].into_iter());
        assert_eq!(book.get(NodeId(2)), None);
        assert_eq!(book.get(NodeId(3)), Some("127.0.0.1:9001".parse().unwrap()));
        wait::until("the new name is resolved", || book.get(NodeId(4)).is_some());
    }

    #[test]
    fn each_address_of_a_name_has_its_turn() {
        let book = AddressBook::new(&[], [(NodeId(2), "[::1]:1")].into_iter()).unwrap();
        let meant =
            ["[::1]:1", "10.0.0.1:1", "[::1]:1", "10.0.0.2:1"].map(|it| it.parse().unwrap());
        *book.shared.entries()[0].names[0].addresses.write().unwrap() = meant.into();
        for at in [0, 1, 3, 0] {
            assert_eq!(book.get(NodeId(2)), Some(meant[at]));
            book.mark_stale(NodeId(2), meant[at]);
        }
    }

    #[test]
    fn the_configured_address_comes_first_and_the_known_one_when_it_leads_nowhere() {
        let configured = [(NodeId(2), "127.0.0.1:1".to_owned())];
        let peers = [(NodeId(2), "127.0.0.1:2")];
        let book = AddressBook::new(&configured, peers.into_iter()).unwrap();
        for port in [1, 2, 1] {
            let tried = book.get(NodeId(2)).unwrap();
            assert_eq!(tried.port(), port);
            // Report the same failure twice, as two threads might. The book must advance by only
            // one address.
            book.mark_stale(NodeId(2), tried);
            book.mark_stale(NodeId(2), tried);
        }
        book.set_peers(peers.into_iter());
        assert_eq!(book.get(NodeId(2)).map(|address| address.port()), Some(2), "nothing changed");
    }
}
