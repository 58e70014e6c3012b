//! Locks, semaphores and lock transactions.
//!
//! [`Lock`] and [`Semaphore`] acquire, and a [`LockGuard`] holds the grant. A [`Transaction`] owns
//! several locks. [`Locks`] inspects and revokes the locks of any client.
//!
//! Holders and waiters are identified by an owner number, which is derived from the session's id
//! but cannot be used in its place.
//!
//! ```no_run
//! # fn main() -> Result<(), client::Error> {
//! # let client = client::Client::connect(["127.0.0.1:7400"])?;
//! let nightly = client.locks().show("jobs/nightly").wait()?;
//! if let Some(holder) = nightly.held.first() {
//!     println!("held under fence {}, and {} wait", holder.number, nightly.waiters);
//! }
//! for lock in client.locks().list().prefix("jobs/").each() {
//!     println!("{}", lock?.name.escape_ascii());
//! }
//! # Ok(())
//! # }
//! ```

mod inspect;
mod acquire;
pub(crate) mod text;
mod revocations;
mod watch;

pub use acquire::{Lock, LockGuard, Semaphore, Transaction};
pub use inspect::{
    Activity, Cycle, Deadlock, Explanation, Finding, Graph, History, HistoryRecord, Hop, PartyId,
    Revocation, Step,
};
pub use inspect::{List, Listed, LockInfo, Locks, Page, Party, owner};
pub use watch::Contention;
pub use wire::locks::history::EndReason;

// Aliases for the names that earlier releases exported.
#[doc(hidden)]
pub use self::{
    Activity as Busy, Cycle as Circle, Explanation as Why, Finding as Found, History as Journal,
    HistoryRecord as Stay, LockInfo as Seen, PartyId as Who, Revocation as Forced,
};
#[doc(hidden)]
pub use EndReason as Ended;

pub(crate) use acquire::{Owner, full_note, multi};
