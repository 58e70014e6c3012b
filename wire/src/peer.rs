//! The messages exchanged between nodes. Each engine communicates with those engines of a peer that
//! can host one of its shards.
//!
//! The header's `shard` field holds the Raft group: 0 is the meta shard, and shard `s` is group
//! `s + 1`. The consensus messages and their fields follow Raft (Ongaro and Ousterhout, In Search
//! of an Understandable Consensus Algorithm, 2014; Ongaro's thesis, section 9.6 for pre-vote).

use crate::error::WireError;
use crate::header::Kind;
use crate::request::id;
use crate::schema::declare::messages;
use crate::schema::layout::Field;
use alloc::vec::Vec;

/// The lowest kind number that a peer message can have.
pub const PEER_FIRST: Kind = Kind(0x100);

messages! { PEERS:
    /// The first frame of a connection between nodes. The other side answers with its own
    /// `PeerHello`. If the two nodes have different numbers of engines, two header fields are
    /// reused: `shard` is the recipient's engine to connect to, and `epoch` is the recipient's
    /// number of engines.
    0x100 PeerHello {
        /// The cluster's id; all zero = the cluster is not bootstrapped yet.
        cluster: id = id(0x10),
        /// The sender's incarnation: a random id generated when its data directory was created.
        incarnation: id = id(0x80),
        /// The sender's node id.
        node: u32 = 2,
        /// The sender's engine that the connection belongs to.
        engine: u32 = 3,
        /// The sender's number of engines.
        engines: u32 = 4,
        /// The highest protocol version that the sender supports.
        version: u8 = 1,
    }

    /// The announcement of a newly bootstrapped cluster, which the node that created it sends to an
    /// empty node.
    0x101 Birth<'a> {
        /// The new cluster's id.
        cluster: id = id(0x10),
        /// The cluster's number of shards.
        shards: u32 = 12,
        /// The cache budget per shard, in bytes.
        cache_bytes_max: u64 = 64 << 20,
        /// The initial members, one row each: a little-endian u32 node id and a 16-byte
        /// incarnation.
        founders: bytes = &[1; 20],
    }

    /// The cluster's nodes as the sender knows them. It is sent to a newly initialized node, and
    /// whenever the nodes change.
    0x102 Nodes<'a> {
        /// The meta shard's state in its snapshot format. A newer state replaces an older one.
        nodes: bytes = b"TCMM",
    }

    /// The Raft groups that the sender's engine leads, sent periodically and on each change. A node
    /// without a replica of a group uses it to redirect clients.
    0x103 Leads<'a> {
        /// The groups, one row each: u32 group, u64 term, u8 member count, and a u32 node id per
        /// member.
        rows: bytes = b"\x03\0\0\0\x05\0\0\0\0\0\0\0\x01\x02\0\0\0",
    }

    /// The highest feature level that the sender supports, sent every 1 s until the cluster has
    /// reached it. A node that never sends it supports only level 1.
    0x104 FeatureLevel {
        /// The highest supported feature level.
        newest: u32 = 2,
    }

    /// A heartbeat between engines, sent every 100 ms regardless of Raft activity. It is used to
    /// detect failures and measure clock drift.
    0x105 Pulse {
        /// The sender's clock at the time of sending, in nanoseconds.
        sent_at: u64 = 123_456_789,
        /// The latest `sent_at` that the sender has received from the recipient; 0 = none.
        echo: u64 = 987_654_321,
        /// The time since the sender received the pulse that `echo` refers to, in nanoseconds.
        held: u64 = 50_000_000,
    }

    /// Asks a node to connect to `address` and report which node answers there. Anyone may send it,
    /// as the first and only frame of a connection. Answered with the [`PeerHello`] of the node at
    /// `address`, or with `unavailable`. If the node at `address` already belongs to a cluster, the
    /// reply's `incarnation` is all zero.
    0x106 Reach<'a> {
        /// The address to connect to, as UTF-8 "host:port".
        address: bytes = b"10.0.0.4:7400",
    }

    /// Asks a peer which cluster it belongs to. A member sends it to a peer that it has no
    /// connection to, as the first and only frame of a new connection. A recipient that runs alone
    /// stops if the caller belongs to another cluster and `to` is the recipient's node id. Answered
    /// with [`RollCallReply`].
    0x107 RollCall {
        /// The caller's cluster id.
        cluster: id = id(0x10),
        /// The caller's node id.
        from: u32 = 2,
        /// The id of the member that the caller expects at this address.
        to: u32 = 1,
    }

    /// The reply to [`RollCall`].
    0x108 RollCallReply {
        /// The called node's cluster id; all zero = none yet.
        cluster: id = id(0x10),
        /// The id of the cluster from whose backup the node's data directory was restored; all zero
        /// = none.
        restored_from: id = id(0x20),
        /// The contact flag: 1 = the node has been connected to a peer since it started.
        was_linked: u8 = 1,
    }

    /// A warning that follows each [`Pulse`] while the sender's engine is close to its limit of
    /// client connections. Leaders avoid transferring leadership to the sender.
    0x109 ClientsFull {
        /// The time for which the warning applies unless it is repeated, in milliseconds.
        valid_ms: u32 = 300,
    }

    /// The expiry clocks of the Raft groups that the sender leads, sent every 1 s from feature
    /// level 14 on.
    0x10b ExpiryClocks<'a> {
        /// The groups, one row each: u32 group, u64 term, u64 expiry clock in nanoseconds.
        rows: bytes = b"\x03\0\0\0\x05\0\0\0\0\0\0\0\x00\xca\x9a\x3b\0\0\0\0",
    }

    /// Asks a node to relay this connection to a member of its cluster. A client sends it as the
    /// first frame, and nothing more until the answer: [`RelayReady`], or an error.
    0x10c Relay<'a> {
        /// The member's advertised address, exactly as in the topology.
        address: bytes = b"10.0.0.3:7400",
        /// The client's credentials, as in its hello.
        credentials: bytes = b"",
    }

    /// Tells a member that the sender relays this connection for a client. It is the first frame,
    /// and is answered with [`RelayReady`].
    0x10d Relayed<'a> {
        /// The cluster's id.
        cluster: id = id(0x10),
        /// The id of the member that the sender expects at this address.
        to: u32 = 3,
        /// The client's address, as UTF-8 "ip:port".
        caller: bytes = b"10.0.9.1:50312",
    }

    /// The reply to [`Relay`] and [`Relayed`]. It ends their TLS session, if there is one, without
    /// a closing alert. From the next byte on, the socket is a new connection from the client to
    /// the member, with a TLS handshake and a hello of its own.
    0x10e RelayReady {
        /// The member's node id.
        node: u32 = 3,
    }

    /// A Raft request for a vote or a pre-vote.
    0x110 Vote {
        /// The term that the candidate is campaigning for.
        term: u64 = 5,
        /// The index of the candidate's last log entry.
        last_index: u64 = 100,
        /// The term of the candidate's last log entry.
        last_term: u64 = 4,
        /// The candidate's incarnation.
        incarnation: id = id(0x80),
        /// The election phase: 0 = vote, 1 = pre-vote.
        pre: u8 = 1,
        /// The transfer flag: 1 = the leader requested this election, and has given up its lease.
        transfer: u8 = 0,
    }

    /// The reply to [`Vote`].
    0x111 VoteReply {
        /// The election's term if the vote is granted, otherwise the voter's term.
        term: u64 = 5,
        /// The voter's incarnation.
        incarnation: id = id(0x90),
        /// The election phase: 0 = vote, 1 = pre-vote.
        pre: u8 = 1,
        /// The result: 1 = granted.
        granted: u8 = 1,
    }

    /// A Raft request to append log entries. Without entries, it is a heartbeat.
    0x112 Append<'a> {
        /// The leader's term.
        term: u64 = 5,
        /// The index of the log entry that precedes these entries.
        prev_index: u64 = 100,
        /// The term of the log entry at `prev_index`.
        prev_term: u64 = 4,
        /// The leader's commit index.
        commit: u64 = 99,
        /// The leader's clock at the time of sending, which the reply echoes.
        sent_at: u64 = 123_456_789,
        /// The number of log entries.
        count: u32 = 1,
        /// The log entries in their WAL format, concatenated. Each is a header followed by a
        /// payload.
        entries: bytes = &[0xee; 48],
    }

    /// The reply to [`Append`] and to [`Snapshot`].
    0x113 AppendReply {
        /// The follower's term.
        term: u64 = 5,
        /// The highest index that is durable on the follower and matches the leader's log. If
        /// `reject` is 1, the index that the leader should probe next.
        index: u64 = 101,
        /// The term of the follower's log entry at `index`, if `reject` is 1.
        index_term: u64 = 4,
        /// The latest `sent_at` received from this leader.
        sent_at: u64 = 123_456_789,
        /// The follower's incarnation.
        incarnation: id = id(0x90),
        /// The result: 1 = the preceding log entry did not match.
        reject: u8 = 1,
    }

    /// A chunk of a snapshot, for a follower that needs entries already compacted from the leader's
    /// log.
    0x114 Snapshot<'a> {
        /// The leader's term.
        term: u64 = 5,
        /// The last log index that the snapshot includes.
        index: u64 = 90,
        /// The term of the last log entry that the snapshot covers.
        index_term: u64 = 3,
        /// The leader's clock at the time of sending.
        sent_at: u64 = 323_456_789,
        /// The chunk's offset in the snapshot, in bytes.
        offset: u64 = 4,
        /// The snapshot's total size, in bytes.
        total: u64 = 7,
        /// The chunk's data.
        bytes: bytes = b"abc",
    }

    /// The progress of a snapshot transfer. The leader sends the next chunk from this offset.
    0x115 SnapshotReply {
        /// The follower's term.
        term: u64 = 5,
        /// The snapshot's index.
        index: u64 = 90,
        /// The number of bytes received so far.
        received: u64 = 7,
        /// The latest `sent_at` received from this leader.
        sent_at: u64 = 323_456_789,
    }

    /// Asks a follower to start an election immediately, as part of a leadership transfer.
    0x116 TimeoutNow {
        /// The leader's term.
        term: u64 = 5,
    }

    /// Asks a node to create an empty replica of the group, which the leader is about to add as a
    /// learner.
    0x120 Join {
        /// The leader's term.
        term: u64 = 5,
        /// The replica's incarnation.
        incarnation: id = id(0x90),
    }

    /// The reply to [`Append`] or [`Snapshot`] from a node that has no replica of the group.
    0x121 Absent {
        /// The `sent_at` of the request.
        sent_at: u64 = 123_456_789,
    }

    /// Asks whether the sender's replica is still a member of its group. A replica that hears from
    /// no leader sends it to every node.
    0x122 Stray {
        /// The replica's term.
        term: u64 = 5,
        /// The replica's incarnation.
        incarnation: id = id(0x90),
    }

    /// The leader's notice that a replica is not in the group's committed configuration. It is sent
    /// in response to [`Stray`], or to a reply from an unknown replica. The replica removes itself
    /// unless it knows of a higher term.
    0x123 Leave {
        /// The leader's term.
        term: u64 = 6,
        /// The replica's incarnation.
        incarnation: id = id(0x90),
    }

    /// A new leader's request that a voter report the lower bound it has measured for the group's
    /// expiry clock.
    0x124 OutageAsk {
        /// The leader's term.
        term: u64 = 6,
    }

    /// The reply to [`OutageAsk`].
    0x125 OutageReply {
        /// The term of the request.
        term: u64 = 6,
        /// The lower bound on the expiry clock, in nanoseconds; 0 = the voter has no measurement.
        time: u64 = 31_000_000_000,
    }

    /// Cross-shard messages, sent to the leader of the destination group. The destination ignores
    /// messages that it has already accepted. The header's `shard` is the destination group.
    0x130 Mail<'a> {
        /// The source group.
        from: u32 = 3,
        /// The sequence number of the first message.
        first: u64 = 41,
        /// The messages in order, each preceded by its length as a u32.
        mails: bytes = b"\x02\0\0\0ab",
    }

    /// An acknowledgement of cross-shard messages, sent to the leader of the source group. The
    /// header's `shard` is the source group.
    0x131 MailTaken {
        /// The group that accepted the messages.
        by: u32 = 4,
        /// The sequence number of the last accepted message.
        upto: u64 = 41,
    }

    /// A best-effort message between the leaders of two groups, which is never stored. The header's
    /// `shard` is the destination group.
    0x132 Probe<'a> {
        /// The source group.
        from: u32 = 3,
        /// The payload.
        bytes: bytes = b"abc",
    }

    /// An offer from a replica of a splitting shard (the parent) to copy its state to the new shard
    /// (the child). Receiving it creates the child's replica. Like the other `Feed` messages, it is
    /// used from feature level 17 on, and passes only between the engines of one node.
    0x150 FeedOffer {
        /// The Raft group of the parent shard.
        parent: u32 = 1,
    }

    /// A child replica's report of its progress in a split, and its request for the parent's next
    /// log entries or snapshot chunk. The header's `shard` is the parent's group.
    0x151 FeedAsk {
        /// The incarnation of the child's replica.
        incarnation: id = id(0x90),
        /// The request's sequence number. A request supersedes those with lower numbers.
        number: u64 = 7,
        /// The last index of the child's log.
        last: u64 = 100,
        /// The last log index that is durable in the child, together with all its pages of message
        /// bodies; 0 = none.
        durable: u64 = 98,
        /// The index of the snapshot that is being received or installed; 0 = none.
        seed: u64 = 90,
        /// The number of bytes received so far of the snapshot at index `seed`.
        received: u64 = 4,
        /// The Raft group of the child shard.
        child: u32 = 4,
        /// The maximum total size of the log entries that the child accepts in one reply, in bytes.
        room: u32 = 1 << 20,
        /// The replies that the child accepts: 0 = none, 1 = log entries, 2 = log entries or a
        /// snapshot.
        accepts: u8 = 2,
    }

    /// A chunk of the parent's snapshot, in reply to [`FeedAsk`].
    0x152 FeedPiece<'a> {
        /// The last log index that the snapshot includes.
        index: u64 = 90,
        /// The term of the last log entry that the snapshot covers.
        term: u64 = 3,
        /// The chunk's offset in the snapshot, in bytes.
        offset: u64 = 4,
        /// The snapshot's total size, in bytes.
        total: u64 = 7,
        /// The role of the parent shard's replica: 1 = leader or candidate.
        leads: u8 = 1,
        /// The chunk's data.
        bytes: bytes = b"abc",
    }

    /// Committed log entries of a split's parent shard, in reply to [`FeedAsk`].
    0x153 FeedEntries<'a> {
        /// The role of the parent shard's replica: 1 = leader or candidate.
        leads: u8 = 1,
        /// The log entries, as in [`Append`].
        entries: bytes = &[0xee; 48],
    }

    /// A parent replica's report on the progress of its local child replica. It is repeated to the
    /// parent's leader until the split's cutover.
    0x154 SplitReady {
        /// The incarnation of the parent's replica.
        replica: id = id(0x80),
        /// The incarnation of the child's replica.
        incarnation: id = id(0x90),
        /// The Raft group of the child shard.
        child: u32 = 4,
        /// The readiness flag: 1 = the child's replica is durable and has nearly caught up.
        ready: u8 = 0,
        /// The requested level of write throttling at the leader; 0 = none.
        pressure: u8 = 2,
    }

    /// Asks a child's leader whether the child has committed its half of the split. The parent's
    /// leader sends it while the parent is frozen for the cutover. Answered with [`SplitLive`] once
    /// the child has committed.
    0x155 SplitAsk {
        /// The Raft group of the parent shard.
        parent: u32 = 1,
    }

    /// The notice that a child has committed its half of the split. The header's `shard` is the
    /// parent's group.
    0x156 SplitLive {
        /// The Raft group of the child shard.
        child: u32 = 4,
    }

    /// The notice that a child has finished its part of the split. It is repeated to the meta
    /// shard's leader until the meta shard has recorded it.
    0x157 SplitDone {
        /// The number of the parent shard.
        shard: u32 = 0,
        /// The parent's hash modulus before the split: the parent owned the names whose hash modulo
        /// `modulus` equals `shard`.
        modulus: u32 = 3,
    }

    /// A node's profile, repeated to the meta shard's leader until the meta shard has recorded it.
    /// It is used from feature level 17 on.
    0x160 NodeProfile<'a> {
        /// The node's id.
        node: u32 = 4,
        /// The profile: u32 engines, u8 voting flag, u64 memory, u64 disk, u16 length and UTF-8
        /// text of the zone.
        profile: bytes = b"\x02\0\0\0\x01\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x01\0a",
    }

    /// A request for resource usage, which the meta shard's leader sends before a split or an
    /// increase of the replication factor. With group 0 in the header it is answered with
    /// [`NodeHeadroom`], and otherwise by that group's leader with [`ShardUsage`].
    0x161 UsageAsk {
        /// The id of this round of requests, which the reply echoes: the sender's clock when the
        /// round began.
        survey: u64 = 123_456_789,
    }

    /// The size of a shard, sent to the leader of the meta shard.
    0x162 ShardUsage {
        /// The `survey` field of the `UsageAsk`.
        survey: u64 = 123_456_789,
        /// The memory that one replica uses, in bytes.
        memory_bytes: u64 = 64 << 20,
        /// The disk space that one replica needs for a snapshot and its pages, in bytes.
        disk_bytes: u64 = 96 << 20,
        /// The shard's number.
        shard: u32 = 2,
        /// The move flag: 1 = the shard's voters differ from its placement.
        is_moving: u8 = 0,
    }

    /// A node's free memory and disk space.
    0x163 NodeHeadroom {
        /// The `survey` field of the `UsageAsk`.
        survey: u64 = 123_456_789,
        /// The available memory, in bytes.
        memory_bytes: u64 = 1 << 30,
        /// The free space in the data directory's file system, in bytes.
        disk_bytes: u64 = 8 << 30,
    }

    /// A leader's report that it cannot reach a node to which one of its group's voting replicas
    /// should move. It is repeated to the meta shard's leader, and used from feature level 19 on.
    0x164 MoveBlocked<'a> {
        /// The group's number.
        group: u32 = 4,
        /// The nodes that currently have a voting replica: a u32 id for each.
        voters: bytes = b"\x01\0\0\0\x03\0\0\0",
    }

    /// A node's budgets for queues, and what it is short of. It is sent to all peers every second
    /// and after each change, from feature level 20 on.
    0x165 NodeRoom {
        /// The node's memory budget, in bytes.
        memory_bytes: u64 = 256 << 20,
        /// The part of the memory for replicated state that the cache cannot have now, in bytes.
        taken_bytes: u64 = 20 << 20,
        /// The memory for the rows of all queues on the node, in bytes.
        queue_memory_bytes: u64 = 48 << 20,
        /// The disk space for all message bodies on the node, in bytes.
        queue_disk_bytes: u64 = 8 << 30,
        /// The state that must not grow, as bits: 1 = keys and messages, 2 = locks, 4 = sessions, 8
        /// = idempotency records. 16 = the cause is disk space.
        shortage: u8 = 17,
        /// The flag for resident memory: 1 = it is so high that writes of values get `busy`.
        is_critical: u8 = 0,
    }

    /// A shard's limits and demand, which its leader repeats to the meta shard's leader from
    /// feature level 20 on.
    0x166 BudgetReport<'a> {
        /// The shard's group.
        group: u32 = 4,
        /// Numbers of type u64: term, version, settings version and modulus; then limit, floor,
        /// need and want for each of the cache, queue memory and queue disk. From feature level 24
        /// on, the use of namespaces and tenants follows.
        report: bytes = &[0; 128],
    }

    /// New limits for the group in the header, from the meta shard's leader.
    0x167 BudgetGrant<'a> {
        /// Numbers of type u64: the sender's term, the reported version, and the limits of the
        /// cache, queue memory and queue disk. From feature level 24 on, the shard's parts of the
        /// namespaces' totals follow.
        grant: bytes = &[0; 40],
    }

    /// The use of the other shards, for the group in the header, from the meta shard's leader. It
    /// is sent from feature level 24 on.
    0x170 BudgetStatement<'a> {
        /// The denied request, a flag that asks for a report, the use and capacity of each
        /// resource, the use of the active tenants, and the limits at which the shard must drop
        /// messages or evict keys.
        statement: bytes = &[0; 61],
    }

    /// Asks the meta shard's leader to size the cache automatically, unless a size has been set.
    /// The node that chose a new cluster's default size sends it, from feature level 24 on.
    0x171 SizeAutomatically {
        /// The sender's id.
        node: u32 = 1,
    }

    /// A replica's hash of its state, sent to the other members of the group. It is used from
    /// feature level 17 on.
    0x168 StateHash {
        /// The index of the log entry that asked for the hash.
        index: u64 = 120_034,
        /// The hash of the replica's state after applying the log entry at `index`.
        hash: u64 = 0x0102_0304_0506_0708,
        /// The replica's incarnation.
        incarnation: id = id(0x80),
    }

    /// Asks a group's leader to replace the sender's replica, whose state differs from that of a
    /// majority of the voters. It is repeated every 1 s. Older versions ignore it.
    0x16a Rebuild {
        /// The replica's incarnation.
        incarnation: id = id(0x80),
    }

    /// The measurements and the health of the sender's engine. It follows about every second
    /// [`Pulse`], and shows that the sender knows [`LinkMark`] and [`Fragment`].
    0x16b Vitals {
        /// The sender's wall clock, in milliseconds since 1970; 0 = unknown.
        unix_ms: u64 = 1_700_000_000_000,
        /// The duration of its longest recent WAL write, in microseconds.
        write_us: u32 = 400,
        /// The mean delay of its event loop, in microseconds.
        loop_us: u32 = 60,
        /// The round trip within which it reaches a majority of the voting nodes, in microseconds.
        distance_us: u32 = 250,
        /// The number of voting nodes that it hears, including itself.
        reach: u32 = 3,
        /// Bits: 1 = it has little room left, 2 = a replica is behind, 4 = it is far from a
        /// majority, 8 = a link is broken that other nodes have.
        flags: u8 = 4,
        /// The reason why it is sick: 0 = none, 1 = isolated, 2 = stalled disk, 3 = full, 4 =
        /// starved of CPU time, 5 = behind, 6 = no leader.
        ailment: u8 = 0,
    }

    /// A position in the bulk data on a link: log entries, snapshots and pages. Answered at once
    /// with [`LinkAck`], on the same group.
    0x16c LinkMark {
        /// The bytes of bulk data that the sender has sent on the link.
        offset: u64 = 1 << 20,
        /// The part of them that was not acknowledged, in bytes; 0 = the mark measures no rate.
        in_flight: u64 = 64 << 10,
        /// The sender's clock at the time of sending, in nanoseconds.
        sent_at: u64 = 123_456_789,
        /// The backlog flag: 1 = data for catching up still waits for the link.
        has_backlog: u8 = 1,
    }

    /// The reply to [`LinkMark`], which repeats its fields.
    0x16d LinkAck {
        /// The mark's `offset`.
        offset: u64 = 1 << 20,
        /// The mark's `in_flight`.
        in_flight: u64 = 64 << 10,
        /// The mark's `sent_at`.
        sent_at: u64 = 123_456_789,
    }

    /// A part of a large frame of the group in the header. A group's fragments are sent in order,
    /// and other frames may pass between them.
    0x16e Fragment<'a> {
        /// The part's offset in the frame, in bytes.
        offset: u32 = 4,
        /// The frame's size with its header, in bytes.
        total: u32 = 7,
        /// The part's data.
        bytes: bytes = b"abc",
    }

    /// The size of a replica on a node that is full. It is sent to the leader every 1 s, which
    /// lets the replica catch up once the leader's state is smaller.
    0x16f ReplicaSize {
        /// The memory of the replica's state plus its message bodies, in bytes.
        bytes: u64 = 64 << 20,
    }

    /// The largest holder of one of a shard's resources. These messages precede [`ShardUsage`].
    0x169 ShardHolder<'a> {
        /// The `survey` field of the `UsageAsk`.
        survey: u64 = 123_456_789,
        /// The limit below which the holder would be full, in bytes.
        bytes: u64 = 64 << 20,
        /// The shard's number.
        shard: u32 = 2,
        /// The limit: 0 = cache, 1 = queue memory, 2 = queue disk, 3 = the shard's share of the
        /// cache.
        resource: u8 = 1,
        /// The queue or namespace.
        name: bytes = b"jobs",
    }

    /// Asks another replica of the group for a page of message bodies that the sender lacks.
    0x140 PageAsk {
        /// The page's number.
        page: u64 = 12,
    }

    /// The reply to [`PageAsk`]. A replica that also lacks the page does not reply.
    0x141 PageGive<'a> {
        /// The page's number.
        page: u64 = 12,
        /// The contents of the page's file; empty = committed log entries have removed all of the
        /// page's messages.
        file: bytes = b"TCPG",
    }

    /// The leader's query, to every other replica, about a page that the leader cannot read: is
    /// that replica's copy unreadable too? It is used from feature level 14 on. A follower asks its
    /// leader the same about the pages of a snapshot that no replica has supplied.
    0x142 PageCensus {
        /// The page's number.
        page: u64 = 12,
        /// The leader's clock at the time of sending, which the reply echoes.
        sent_at: u64 = 123_456_789,
    }

    /// The reply to [`PageCensus`] from a replica whose copy is missing or damaged. Other replicas
    /// do not reply.
    0x143 PageMissing {
        /// The page's number.
        page: u64 = 12,
        /// The `sent_at` of the request.
        sent_at: u64 = 123_456_789,
    }
}
