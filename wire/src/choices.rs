//! What a field of a message offers to choose from.

use crate::declare::choice;
use crate::layout::{Field, WireError};
use alloc::vec::Vec;

choice! {
    /// How a lock is held.
    LockMode {
        /// Others may hold it, too, in this mode.
        1 Shared level 1,
        /// Nobody else may hold it.
        2 Exclusive level 1,
        /// Others may hold it, too, as long as there are permits: it is a semaphore.
        3 Counted level 6,
    }
}

impl LockMode {
    /// Whether who holds a lock in this mode may do what `other` allows.
    pub fn covers(self, other: LockMode) -> bool {
        self == other || (self, other) == (LockMode::Exclusive, LockMode::Shared)
    }
}

choice! {
    /// What is listed of a shard's locks.
    Listed {
        /// Each lock that is held, or closed after its grant, with its oldest grant.
        0 Held level 6,
        /// Each lock that somebody waits for, with its oldest grant.
        1 Awaited level 6,
        /// Each call that waits for a lock.
        2 Waits level 6,
    }
}

choice! {
    /// What a journal of locks tells.
    Told {
        /// What happened to one lock.
        0 Lock level 7,
        /// Which locks are the busiest.
        1 Busiest level 7,
        /// The deadlocks that were broken.
        2 Deadlocks level 7,
        /// The locks that were taken away by force.
        3 Taken level 7,
    }
}

choice! {
    /// What a line must be for a write to be done.
    Expect {
        /// Whatever is there.
        0 Any level 1,
        /// Nothing may be there.
        1 Absent level 1,
        /// The version that the request names must be there.
        2 Version level 1,
    }
}

choice! {
    /// What agents may do with the lines of a namespace.
    Sharing {
        /// They keep copies. A write is durable before it is answered.
        0 WriteThrough level 11,
        /// Who writes a line may also own it: it writes the line in its own memory, and back later.
        1 WriteBack level 11,
        /// Nobody keeps a copy, so no write waits for an agent.
        2 Uncopied level 11,
    }
}

choice! {
    /// Which lines go when a budget runs out.
    Eviction {
        /// New lines that nobody read, before old ones. A scan does not push out what is wanted.
        0 S3Fifo level 11,
        /// Those that nobody read for longest, about.
        1 Lru level 11,
    }
}

choice! {
    /// What a cache namespace does when its budget is used up.
    OnFull {
        /// It evicts entries, as its [`Eviction`] says.
        0 Evict level 14,
        /// It never evicts, and refuses the writes that would grow it.
        1 Refuse level 14,
    }
}

choice! {
    /// What the owner of a line does with it.
    Back {
        /// It gives the line up, as the shard has it.
        0 Unchanged level 11,
        /// It writes the line, and gives it up.
        1 Written level 11,
        /// It writes the line, and owns it for another lease.
        2 Kept level 11,
    }
}
