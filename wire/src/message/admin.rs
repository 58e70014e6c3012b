//! The cluster administration requests.
//!
//! All requests must be declared in one invocation of `requests!`. The macro here appends the
//! administration requests to that invocation, so that they can have their own file.

/// Declares all requests, in this order: those in `$first`, the queue requests, those in `$second`,
/// and the administration requests below.
macro_rules! requests_before { ([$($first:tt)*] [$($second:tt)*]) => { super::queues::requests_around! { [$($first)*] [
    $($second)*

    /// A cluster administration request.
    Admin AdminRequest<'a> {
        /// Requests a node's status. Answered with [`StatusReply`].
        0x04 Status "get status": level 1 -> StatusReply {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Adds a node to the cluster, or readmits a node id with a new data directory. Send it to
        /// the leader of the meta shard; the header's shard is ignored. The request is idempotent.
        /// Answered with [`Done`].
        0x50 NodeAdd<'a> "add node": level 1 -> Done {
            /// The incarnation of the node's data directory.
            incarnation: id = id(0x80),
            /// The node's id.
            node: u32 = 4,
            /// The node's number of engines, which must be the same on all nodes below feature
            /// level 17.
            engines: u32 = 2,
            /// The replacement flag: 0 = the id must be new, 1 = the node may replace one with the
            /// same id whose data directory is lost.
            replaces: u8 = 0,
            /// The node's address, as UTF-8 "host:port".
            address: bytes = b"10.0.0.4:7400",
        }

        /// Starts moving a node's replicas to other nodes, as far as others are available. Send it
        /// like [`NodeAdd`]. Answered with [`Done`] immediately; each node's status shows where the
        /// replicas are.
        0x51 NodeDrain "drain node": level 1 -> Done {
            /// The node's id.
            node: u32 = 4,
        }

        /// Removes a drained node from the cluster, after which no member communicates with it.
        /// Send it like [`NodeAdd`]. Answered with [`Done`].
        0x52 NodeForget "forget node": level 1 -> Done {
            /// The node's id.
            node: u32 = 4,
        }

        /// Asks a shard's leader to transfer leadership. The balancer may undo that,
        /// unless [`ClusterConfigure`] has pinned the leader. The request fails with `node-behind`
        /// if the target is unreachable, sick, cordoned or too far behind, and with `busy` within
        /// 1 s of the leader's election or of the last transfer. Answered with [`Done`] once the
        /// transfer has started.
        0x53 LeaderMove "transfer leadership": level 1 -> Done {
            /// The Raft group: 0 is the meta shard, and shard `s` is group `s + 1`.
            group: u32 = 3,
            /// The node id of the target replica.
            node: u32 = 2,
        }

        /// Asks a shard's leader for a snapshot of everything committed so far, to be read in
        /// chunks. A repeated request for the same backup, on any connection, refers to the same
        /// snapshot. Answered with [`BackupReady`] once the snapshot is complete.
        0x60 BackupBegin "begin backup": level 1 -> BackupReady {
            /// The backup's id: 16 random bytes, the same for all shards of the backup.
            backup: id = id(0xb0),
            /// The Raft group: 0 is the meta shard, and shard `s` is group `s + 1`.
            group: u32 = 3,
        }

        /// Reads a chunk of a snapshot from the node that answered [`BackupBegin`]. The last chunk
        /// can be read only once, because the node then discards the snapshot. Answered with
        /// [`BackupPiece`].
        0x61 BackupRead "read backup": level 1 -> BackupPiece {
            /// The backup's id.
            backup: id = id(0xb0),
            /// The Raft group, as in [`BackupBegin`].
            group: u32 = 3,
            /// The chunk's offset in the snapshot, in bytes.
            offset: u64 = 262_144,
        }

        /// Reads the policy of principals and roles. Send it to the leader of the meta shard; the
        /// header's shard is ignored. Answered with [`AuthPolicy`].
        0x54 AuthRead "read policy": level 1 -> AuthPolicy {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Replaces the policy if it still has the version in the document, and otherwise fails
        /// with `version-mismatch`. Send it like [`AuthRead`]. Answered with [`Done`], whose token
        /// is the new version.
        0x55 AuthWrite<'a> "change policy": level 16 -> Done {
            /// The encoded policy.
            policy: bytes in (0..=POLICY_BYTES_MAX) = b"\x01\0\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0",
        }

        /// Asks which principal this connection is authenticated as. Answered with
        /// [`AuthIdentity`].
        0x56 AuthWho "show principal": level 1 -> AuthIdentity {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Reads the cluster's settings, layout, node profiles and wanted placement, as any node
        /// knows them. Answered with [`ClusterState`].
        0x57 ClusterRead "read cluster state": level 1 -> ClusterState {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Changes cluster settings atomically. Send it to the meta shard's leader, like
        /// [`NodeAdd`], and retry after a `busy` error. The request is idempotent. Answered with
        /// [`Done`], whose token is the epoch of the changed state.
        0x58 ClusterConfigure<'a> "change cluster settings": level 17 -> Done {
            /// The changes, each a u8 setting and a u64 value: 1 = cache-total, 2 = cache-size, 3 =
            /// locks-max, 4 = queues-max, 5 = waiters-max, 6 = replicas. Setting 7, leader-zone,
            /// has a u16 length and UTF-8 text instead. From feature level 24, 11 cordons the node
            /// with this id and 12 uncordons it. Setting 13 pins a leader: the value's high half
            /// is the group, and its low half the node, or 0 to end the pin.
            changes: bytes in (0..=1024) = b"\x06\x05\0\0\0\0\0\0\0",
        }

        /// Starts splitting the shards, one at a time. Send it like [`ClusterConfigure`]. The
        /// request is idempotent. Answered with [`Done`] once the target is recorded;
        /// [`ClusterRead`] shows the progress.
        0x59 ClusterSplit "split shards": level 17 -> Done {
            /// The new number of shards: the current number times a power of two.
            shards: u32 = 12,
        }

        /// Asks any node which nodes are in a zone. It needs no permission. Answered with
        /// [`ZoneMembers`].
        0x5a ZoneNodes<'a> "list nodes of zone": level 1 -> ZoneMembers {
            /// The zone's name, in UTF-8.
            zone: bytes in (0..=63) = b"eu-west-1a",
        }

        /// Lists one page of an engine's client connections. Send it to the leader of each shard:
        /// an engine lists its connections only for the first shard that it leads. Answered with
        /// [`QueueRows`]: a `Connection` for each, and the cursor of the next page (0 = finished).
        0x5d ClientList "list clients": level 1 -> QueueRows {
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 0,
            /// The shard for which the engine is asked.
            shard: u32 = 3,
        }

        /// Asks what a change would cost, without making it. Set one field, and send it like
        /// [`ClusterConfigure`]. Answered with [`ClusterCost`].
        0x5b ClusterPreview<'a> "preview cluster change": level 17 -> ClusterCost {
            /// The number of shards to split to; 0 = no split.
            shards: u32 = 12,
            /// An added node that has no replicas yet; 0 = none.
            joining: u32 = 0,
            /// The nodes to remove, a u32 each.
            removed: bytes in (0..=4096) = b"\x04\0\0\0",
            /// The changes of settings, as in [`ClusterConfigure`].
            changes: bytes in (0..=1024) = b"\x06\x05\0\0\0\0\0\0\0",
        }

        /// Pauses the split in progress after the current shard, or resumes it. Send it like
        /// [`ClusterConfigure`]. The request is idempotent. Answered with [`Done`].
        0x5c SplitPause "pause or resume split": level 20 -> Done {
            /// The action: 1 = pause, 0 = resume.
            pauses: u32 in (0..=1) = 1,
        }
    }
]}}}
pub(super) use requests_before;
