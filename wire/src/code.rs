//! Error codes: stable numbers, each with a slug and advice.

macro_rules! codes {
    ($($(#[$doc:meta])* $number:literal $name:ident $slug:literal $advice:literal,)*) => {
        /// The reason for refusing a request. The numbers are stable and never reused.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        #[repr(u16)]
        pub enum Code { $($(#[$doc])* $name = $number,)* }

        impl Code {
            /// Every code.
            pub const ALL: &[Code] = &[$(Code::$name,)*];

            /// The code with this number, or `None` if this version does not know it.
            pub fn from_number(number: u16) -> Option<Code> {
                match number { $($number => Some(Code::$name),)* _ => None }
            }

            /// The stable number.
            pub fn number(self) -> u16 {
                self as u16
            }

            /// A short stable name, for logs and scripts.
            pub fn slug(self) -> &'static str {
                match self { $(Code::$name => $slug,)* }
            }

            /// The cause and the remedy, for people. The wording may change between releases.
            pub fn advice(self) -> &'static str {
                match self { $(Code::$name => $advice,)* }
            }
        }
    };
}

codes! {
    /// The byte stream is not a sequence of frames.
    1 BadFrame "bad-frame" "the bytes are not a Tercet frame, so the connection closes. Check that the client speaks the Tercet protocol",
    /// Client and node share no protocol version.
    2 WrongVersion "wrong-version" "the client and the node have no protocol version in common. Upgrade the older one",
    /// A frame or value exceeds its size limit.
    3 TooLarge "too-large" "the frame or value exceeds its size limit. Store large data elsewhere and keep a reference to it",
    /// The node does not know the request kind.
    4 UnknownKind "unknown-kind" "this node does not support the request. Upgrade the node, or use an older client",
    /// The request body is malformed, or a field is out of range.
    5 BadMessage "bad-message" "a field of the request is malformed or out of range. Correct the request",
    /// The client belongs to another cluster.
    6 WrongCluster "wrong-cluster" "this node belongs to another cluster. Check the address",
    /// Another node or engine leads the shard.
    7 NotLeader "not-leader" "another node leads this shard. Send the request to the node named in the error, or refresh the topology",
    /// The name does not belong to the shard in the header.
    8 WrongShard "wrong-shard" "the name belongs to another shard. Refresh the topology",
    /// A limit is reached; the request may be retried.
    9 Busy "busy" "the node has reached a limit, and nothing was done. Retry after the delay given in the error",
    /// No leader is known, or the leader cannot confirm its leadership.
    10 Unavailable "unavailable" "the shard has no confirmed leader right now. Retry; an election normally takes less than a second",
    /// The request's deadline passed.
    11 DeadlineExceeded "deadline-exceeded" "the deadline passed before the request was started, and nothing was done. Retry, or allow a longer deadline",
    /// The session has ended or was never opened.
    12 SessionUnknown "session-unknown" "the session has ended or was never opened on this shard. Everything it held is released, and its unanswered calls may or may not have been applied. Open a new session",
    /// The call may or may not have been applied.
    13 OutcomeUnknown "outcome-unknown" "it is not known whether the call was applied. Check the current state before sending it again as a new call",
    /// The sequence number is below the client's acknowledged one, or belongs to a cancelled wait.
    14 SequenceStale "sequence-stale" "the call was already answered and its reply discarded, or its wait was cancelled. Use a new sequence number",
    /// The node is starting, or is not part of a cluster yet.
    15 NotReady "not-ready" "the node is starting. If it has no cluster yet, start the other initial members, or add the node to a cluster",
    /// The request needs a higher feature level than the shard has.
    16 LevelTooLow "level-too-low" "the request needs a higher feature level than the cluster has, and nothing was done. Upgrade every node and remove any lower --level-max; the level then rises automatically",
    /// A subscriber read its notifications too slowly.
    17 PushesUnread "pushes-unread" "the subscription ended because its notifications were not read in time. Subscribe again with the cursor of the last notification that was read",
    /// The lock that guards a write is not held with this fencing token.
    18 GuardStale "guard-stale" "the lock that guards the write is not held exclusively with this fencing token, and nothing was written. A shared lock or a permit cannot guard a write. If the lock was exclusive, it has ended: stop the work that it protected",
    /// The lock that guards a write has no hash tag in common with the target.
    19 GuardApart "guard-apart" "the guarding lock and the target of the write have no {tag} in common, and nothing was written. Put the same {tag} in both names",
    /// The lock is held, and the acquire did not ask to wait.
    20 LockHeld "lock-held" "the lock is held by another owner. Acquire it with a wait time, or retry later",
    /// The wait for the lock timed out.
    21 LockTimeout "lock-timeout" "the lock was not granted within the wait time. Retry, or wait longer",
    /// The caller does not hold the lock.
    22 NotHolder "not-holder" "the lock is not held, or not by this session. It may have been released, or its lease may have expired",
    /// The fencing token is not that of the current grant.
    23 StaleFence "stale-fence" "this session holds the lock with a different fencing token; the grant with this token has ended. Stop the work that it protected",
    /// The name has too many waiters.
    24 WaitersFull "waiters-full" "too many callers are waiting for this name. Retry later",
    /// The transaction was the youngest in a deadlock cycle.
    25 Deadlock "deadlock" "this transaction is the youngest in a deadlock cycle. Release all its locks, and start it again",
    /// An exclusive acquire of a lock that the transaction holds in shared mode.
    26 HeldShared "held-shared" "this transaction holds the lock in shared mode. Convert its grant to exclusive instead of acquiring the lock again",
    /// The grant covers several reentrant acquires, or has a pending conversion.
    27 HeldAgain "held-again" "the lock is held through several reentrant acquires, or its conversion is pending. Release the other acquires first, or wait for the conversion",
    /// The request asks for more permits than the semaphore has, or than the transaction already
    /// holds.
    28 WeightTooLarge "weight-too-large" "the request asks for more permits than the semaphore has, or than this transaction already holds. Ask for fewer",
    /// A lock operation was applied to a semaphore permit, or the reverse.
    29 HeldCounted "held-counted" "a semaphore permit is not a lock: it cannot be converted, store a value, or be combined with a lock of the same name. Release the grant, then acquire the mode that you need",
    /// The queue has no ready message.
    30 QueueEmpty "queue-empty" "no message is ready. Receive with a wait time, or retry later",
    /// The queue is full.
    31 QueueFull "queue-full" "the queue is full: a partition has reached its messages-max or bytes-max. Consume messages, purge dead letters or retained ones, or raise that limit with tercet queue configure",
    /// The message does not exist.
    32 MessageUnknown "message-unknown" "the queue no longer has this message: it was dead-lettered, expired, was removed, or was acknowledged through another delivery. Check the dead letters",
    /// The message has been delivered again since this delivery.
    33 StaleDelivery "stale-delivery" "the visibility timeout expired and the message was delivered again. Only the later delivery can be acknowledged",
    /// The lock was revoked from its holder.
    34 Taken "taken" "the lock was taken away from this session, and may have a new holder. Stop the work that it protected",
    /// The target of a hand-over is not waiting for the lock.
    35 NotWaiting "not-waiting" "the target of the hand-over is not waiting for the lock, or is too far back in the wait queue. The lock is still held: check its waiters, or release it",
    /// The session or lease on whose behalf a gateway made the call has ended.
    36 OwnerUnknown "owner-unknown" "the session or lease that this call names has ended or never existed, so it holds no locks or messages. Open a new session, or acquire the lock again",
    /// The idempotency key was used, and its result is no longer valid.
    37 KeyUsed "key-used" "this idempotency key was already used for this request, and its result has expired. Use a new key",
    /// The key does not exist.
    40 KeyUnknown "key-unknown" "the cache has no such key",
    /// The entry's version is not the expected one.
    41 VersionMismatch "version-mismatch" "the entry's version is not the expected one. Read the key again before retrying",
    /// The entry alone exceeds its cache budget.
    42 OverBudget "over-budget" "the entry is larger than the whole cache budget that applies to its key. Store a smaller value, or use a namespace with a larger budget",
    /// The value is not an integer, or the result would overflow.
    43 NotANumber "not-a-number" "the value is not an integer from -2^63 to 2^63 - 1, or the result would overflow that range. The value is unchanged; write an integer to the key first",
    /// The change history does not reach back to the cursor.
    44 ChangesForgotten "changes-forgotten" "the node's change history does not reach back that far. Read the keys again, and watch from the current position",
    /// The names in a batch have no hash tag in common.
    45 BatchApart "batch-apart" "the names in the batch have no {tag} in common, and nothing was done. Put the same {tag} in all names",
    /// The caller does not own the entry at this version.
    46 NotOwner "not-owner" "the caller does not own the entry at this version, and nothing was written: the ownership lease expired, or the entry was already written back. Read the key again, or recompute its value",
    /// The budget is not valid for the namespace.
    47 BudgetUnfit "budget-unfit" "the namespace budget has no room or is invalid. It applies to each shard, where budgets and keys that never evict must leave 1/8 of the cache. Set a smaller one, raise cache-total, or set one total for all shards with tercet cluster limit. To remove a budget, set the eviction policy never; lru and auto need one",
    /// The request was made for a layout that the Redis databases no longer have.
    48 LayoutChanged "layout-changed" "the Redis databases have another layout, or are being converted, and nothing was done. Use the key names of the present layout",
    /// The hold has ended.
    49 HoldEnded "hold-ended" "the hold on the keys has timed out, and its staged writes were discarded. Start the group again",
    /// The shard's state is at a limit.
    50 StateFull "state-full" "the shard's state is at its limit, or a cache namespace that never evicts has used its budget. Delete data, or raise the limit or the budget",
    /// The node is shutting down.
    51 Stopping "stopping" "the node is stopping. Send the request to another node",
    /// The key holds a collection.
    52 WrongType "wrong-type" "the key holds a list, hash, set, sorted set or stream, and this request needs a plain value. Use the Redis port, or overwrite or delete the key",
    /// The node id belongs to another data directory.
    60 NodeKnown "node-known" "the cluster already has a node with this id and a different data directory. Give the new node another id, or use tercet cluster replace-node",
    /// The node is not in the cluster, or has no replica of the shard.
    61 NodeUnknown "node-unknown" "the node is not a member of the cluster, or has no replica of this shard. Check the node id",
    /// The change would leave no node.
    62 LastNode "last-node" "the change would leave the cluster without a node. Add another node first",
    /// The node is not drained.
    63 NodeInUse "node-in-use" "the node may still hold replicas. Drain it, and wait until they have moved",
    /// The cluster has its maximum number of nodes.
    64 NodesFull "nodes-full" "the cluster has the maximum number of nodes. Remove a node first",
    /// The replica cannot take over leadership.
    65 NodeBehind "node-behind" "the node cannot lead the shard now: it is unreachable or too far behind. Wait until it has caught up, or choose another node",
    /// The node does not have the backup's snapshot.
    70 BackupGone "backup-gone" "this node no longer has the shard's snapshot for this backup: it went unread for too long, or the node restarted. Start the backup of this shard again",
    /// The topic does not exist.
    80 TopicUnknown "topic-unknown" "the topic does not exist, and this request does not create it. Create it first",
    /// The partition has an older policy than the sender.
    81 TopicBehind "topic-behind" "the partition does not have the topic's current policy yet, and nothing was done. Have it adopt the policy of the first partition, then retry",
    /// The topic's policy differs from the one that the caller read.
    82 TopicChanged "topic-changed" "the topic's policy has changed, and nothing was done. Read the policy again, then retry",
    /// The topic policy is invalid.
    83 PolicyUnfit "policy-unfit" "the policy is invalid: a field is out of range, the number of partitions would shrink, or a partition name (NAME#1, NAME#2, ...) is too long or belongs to another queue. Nothing was changed",
    /// The topic still has messages or schedules.
    84 TopicInUse "topic-in-use" "the topic still has messages or schedules. Stop its producers, empty it, and delete it again",
    /// The namespace has reached its quota.
    85 NamespaceFull "namespace-full" "the queues of this namespace have reached their shared quota or total. Consume messages, or raise the limit that tercet usage shows",
    /// The queue has used its share of queue memory.
    86 QueueMemory "queue-memory" "the queue has used its share of the memory budget for queues. Acknowledge or purge messages, or raise --queue-memory",
    /// The delivery belongs to another session.
    87 NotConsumer "not-consumer" "the message was delivered to another session. Only that session can ack or nack it",
    /// The session has too many messages in flight.
    88 CreditExceeded "credit-exceeded" "the session has the maximum number of messages in flight. Ack or nack some before receiving more",
    /// The schedule is invalid.
    89 BadSchedule "bad-schedule" "the schedule or its time zone is invalid, or the schedule never fires. Use five cron fields such as 30 6 * * mon-fri, or @daily, or @every 5m, and a zone such as Europe/Berlin",
    /// The schedule does not exist.
    90 ScheduleUnknown "schedule-unknown" "the queue has no schedule with this label. List its schedules to check the label",
    /// A unique message with this key is already queued.
    91 NotUnique "not-unique" "a message with this key is already queued, so this one was refused. Wait until that one is delivered, or replace it",
    /// The queue has used its share of the disk.
    92 QueueDisk "queue-disk" "the queue has used its share of the disk budget for queues. Consume messages, or raise --queue-disk",
    /// The subscription does not exist.
    93 SubscriptionUnknown "subscription-unknown" "the topic has no subscription with this name: it was never created, was deleted, or ended with its session. Subscribe first",
    /// The request is invalid for a subscription.
    94 SubscriptionUnfit "subscription-unfit" "the subscription's name, filter or policy is invalid, another queue has the name of one of its partitions, or the request works only on a topic. Nothing was changed",
    /// The topic has its maximum number of subscriptions.
    95 SubscriptionsFull "subscriptions-full" "the topic has 1,000 subscriptions, or the session has 256 in this shard. Delete one first",
    /// The subscription has another owner.
    96 SubscriptionOwned "subscription-owned" "a subscription with this name exists, and belongs to another session or to none. Choose another name",
    /// A send would make too many copies.
    97 SendTooWide "send-too-wide" "the number of messages multiplied by the topic's subscriptions exceeds 32,000, and nothing was sent. Send fewer messages at once",
    /// The request needs a credential, and has none.
    100 CredentialMissing "credential-missing" "a credential is missing. Connect over TLS with a token, a client certificate or a JWT; tercet auth token create prints a connection string",
    /// The credential has expired.
    101 CredentialExpired "credential-expired" "the credential has expired. Get a new one",
    /// The credential was revoked, or was never valid.
    102 CredentialRevoked "credential-revoked" "the credential was revoked, or is not known to this cluster. Ask an administrator for a new one",
    /// The principal lacks a permission, or does not own the session.
    103 NotAllowed "not-allowed" "the principal is not allowed to do this, and nothing was done: it lacks a permission, or the session belongs to another principal. Check with tercet auth can",
    /// Another change of the cluster is in progress.
    104 ChangeInProgress "change-in-progress" "another change of the cluster is in progress, and nothing was changed. Wait until it has finished; tercet cluster plan shows what is left",
    /// A node lacks the memory or disk space for a change of the cluster.
    105 Unaffordable "unaffordable" "a node lacks the memory or disk space for this change, and nothing was changed. Ask for less, or add capacity",
    /// The cluster has too few voting nodes or zones for a setting.
    106 TooFewZones "too-few-zones" "the cluster has too few voting nodes or zones for this setting, and nothing was changed. Add nodes in other zones",
    /// A cluster setting or shard count is out of range.
    107 SettingInvalid "setting-invalid" "the setting or shard count is not valid for this cluster, and nothing was changed. Correct the value",
}
