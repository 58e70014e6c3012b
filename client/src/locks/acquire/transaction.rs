//! Lock transactions: owners of several locks, and the unit of deadlock detection.

use super::{Grants, Lock};
use crate::runtime::handle::Handle;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// An owner of several locks, and the unit of deadlock detection. It writes no data. Created by
/// [`Client::transaction`](crate::Client::transaction).
///
/// Locks are reentrant within a transaction: a repeated acquire succeeds immediately, and the lock
/// is released with its last guard. Guards from [`Client::lock`](crate::Client::lock) and from
/// other transactions conflict with it, even in the same thread.
///
/// If transactions wait for each other in a cycle, the youngest fails with the code
/// [`Deadlock`](wire::Code::Deadlock). Drop its guards and begin a new one. A cycle within one
/// shard, such as among names with the same `{tag}`, is broken immediately. A cross-shard cycle
/// takes slightly longer.
///
/// ```no_run
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let moved = client.transaction();
/// let from = moved.lock("account/{eu}/1").acquire().wait()?;
/// let to = moved.lock("account/{eu}/2").acquire().wait()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Transaction {
    handle: Arc<Handle>,
    owner: Owner,
    grants: Arc<Grants>,
}

/// A lock's owner within a session, as sent to the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Owner {
    /// The transaction's number.
    pub transaction: u64,
    /// The transaction's start time in Unix milliseconds, or 0 for an owner that holds at most one
    /// lock.
    pub begun_ms: u64,
}

impl Transaction {
    /// Begins a transaction now.
    pub(crate) fn new(handle: Arc<Handle>) -> Transaction {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let begun_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1);
        let transaction = handle.shared().with(|inner, _| inner.core.new_transaction());
        Transaction { handle, owner: Owner { transaction, begun_ms }, grants: Arc::default() }
    }

    pub(crate) fn owner(&self) -> Owner {
        self.owner
    }

    pub(super) fn grants(&self) -> Arc<Grants> {
        Arc::clone(&self.grants)
    }

    /// Returns a builder for acquiring the named lock within this transaction.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), None).within(self)
    }
}
