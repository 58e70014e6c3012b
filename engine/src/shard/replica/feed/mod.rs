//! The *feed* copies a shard's data for a split. The shard that splits is the *parent*, and the new
//! shard is the *child*. Before and during the split, each replica of the parent sends its state
//! and log to the child's replica on the same node.
//!
//! The two replicas may be on different engines, so they exchange frames that can be lost, delayed
//! or reordered. The child's requests drive the copy:
//!
//! 1. The parent sends [`FeedOffer`](wire::peer::FeedOffer) until a child asks. The first offer
//!    creates the child's replica.
//! 2. The child sends [`FeedAsk`](wire::peer::FeedAsk) with its position (how much it has received)
//!    whenever that changes, and every [`ASK_EVERY`].
//! 3. The parent answers with the entries after that position, as soon as it has applied any. If
//!    they have left its memory, it answers with the next piece of a snapshot, the *seed*, and
//!    keeps all log entries after that snapshot in memory.
//! 4. The child fetches the pages of message bodies that the seed refers to from the parent, as a
//!    follower would from its leader.
//!
//! One frame is in flight at a time, and the child asks only for what its WAL has room for.
//!
//! # Invariants
//!
//! - The parent sends no entry that follows the `SPLIT` entry, and no state or page that such a
//!   later entry has changed.
//! - A child's log always starts with a seed, so it never replays an earlier split of its parent.

mod child;
mod parent;

pub(in crate::shard) use child::Forming;
pub(in crate::shard) use parent::Feeder;

use crate::time::Duration;

/// The interval at which a split's child replica repeats its request for the parent's data. A lost
/// frame delays the copy by this much.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// A value of [`FeedAsk::accepts`](wire::peer::FeedAsk): the child accepts nothing, because it is
/// installing a snapshot.
const ACCEPTS_NOTHING: u8 = 0;
/// A value of `FeedAsk::accepts`: the child accepts only entries, because the child shard already
/// has a leader, which sends a snapshot if one is needed.
const ACCEPTS_ENTRIES: u8 = 1;
/// A value of `FeedAsk::accepts`: the child accepts entries or a snapshot from the parent.
const ACCEPTS_ALL: u8 = 2;
