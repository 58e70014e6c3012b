//! Transactions: locks that belong together.

use crate::handle::Handle;
use crate::lock::{Grants, Lock};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Locks that belong together. Made by [`Client::transaction`](crate::Client::transaction).
///
/// What a transaction holds it is granted again at once, and the lock is free when each of its guards is gone. Guards of
/// [`Client::lock`](crate::Client::lock) and of other transactions exclude it, also in the same thread.
///
/// Transactions may come to wait for each other in a circle. The youngest of them is refused with the code
/// [`Deadlock`](wire::Code::Deadlock): let it drop its guards, and begin anew. That comes at once if their locks live in one
/// shard, as names with one `{tag}` do, and a little later if not.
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

/// Whose a lock is to be, as the cluster is told.
#[derive(Clone, Copy)]
pub(crate) struct Owner {
    /// The transaction's number.
    pub transaction: u64,
    /// When it began, in milliseconds since 1970; 0 = it holds one lock at most.
    pub begun_ms: u64,
}

impl Transaction {
    /// One that begins now.
    pub(crate) fn new(handle: Arc<Handle>) -> Transaction {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let begun_ms = u64::try_from(since.as_millis()).unwrap_or(u64::MAX).max(1);
        let transaction = handle.shared().with(|inner, _| inner.core.new_transaction());
        Transaction { handle, owner: Owner { transaction, begun_ms }, grants: Arc::default() }
    }

    /// Whose its locks are.
    pub(crate) fn owner(&self) -> Owner {
        self.owner
    }

    /// Its guards.
    pub(crate) fn grants(&self) -> Arc<Grants> {
        Arc::clone(&self.grants)
    }

    /// The lock of this name, to be held by the transaction.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), None).within(self)
    }
}
