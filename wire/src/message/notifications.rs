//! The notifications that a node sends to subscribers.

use crate::error::WireError;
use crate::header::Kind;
use crate::schema::declare::messages;
use crate::schema::layout::Field;
use alloc::vec::Vec;

messages! { NOTIFICATIONS:
    /// A notification of the topology changes since the previous notification. Intermediate states
    /// are omitted: each changed item appears once, with its current state. For the row format, see
    /// [`crate::topology`].
    0x86 TopologyPush<'a> {
        /// The notification's cursor. Cursors increase, and a restarted node uses different ones.
        cursor: u64 = 0x0a0b_0c0d_0000_0008,
        /// The placement epoch.
        epoch: u64 = 9,
        /// The cluster's number of shards. While the shards are being doubled, it is still the
        /// number before the doubling.
        shards: u32 = 1,
        /// The scope: 1 = the full topology, which replaces everything that the client knew, 0 =
        /// only the changes.
        whole: u8 = 0,
        /// All nodes, one row each; empty = the nodes are unchanged.
        nodes: bytes = b"",
        /// The changed shards with their replicas and leaders, one row each.
        placement: bytes = b"\0\0\0\0\x02\0\0\0\x01\x02\0\0\0",
    }
}
