//! The cache requests.
//!
//! All requests must be declared in one invocation of `requests!`. The macro here inserts the cache
//! requests into that invocation, so that they can have their own file.

/// Declares all requests, beginning with those in `$first`.
macro_rules! requests_first { ([$($first:tt)*]) => { super::admin::requests_before! { [$($first)*] [
    /// A cache request.
    Cache CacheRequest<'a> {
        /// Reads an entry, linearizably. Answered with [`Value`].
        0x40 CacheGet<'a> "get": level 1, reads -> Value {
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Writes an entry. Answered with [`Done`], whose token is the new version.
        0x41 CachePut<'a> "put": level 1 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(12, 12),
            /// The version that the entry must have if `expect` is 2.
            version: u64 = 79,
            /// The entry's TTL, in milliseconds; 0 = the namespace's default TTL, or no expiry if
            /// it has none.
            ttl_ms: u32 in (0..=CACHE_TTL_MS_MAX) = 60_000,
            /// The condition: 0 = none, 1 = the entry must be absent, 2 = the entry must have
            /// `version`.
            expect: Expect = Expect::Version,
            /// The entry's key.
            key: name = b"user/1",
            /// The value.
            value: value = b"Ada",
        }

        /// Deletes an entry. Answered with [`Done`], whose token is the deleted version.
        0x42 CacheDelete<'a> "delete": level 1 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(14, 13),
            /// The version that the entry must have if `expect` is 2.
            version: u64 = 80,
            /// The condition: 0 = none, 2 = the entry must have `version`.
            expect: Expect in (Expect::Any | Expect::Version) = Expect::Version,
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Sets an entry's TTL without changing its value. Answered with [`Done`], whose token is
        /// the new version.
        0x43 CacheTouch<'a> "touch": level 9 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(25, 24),
            /// The new TTL, in milliseconds from now; 0 = no expiry.
            ttl_ms: u32 in (0..=CACHE_TTL_MS_MAX) = 60_000,
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Adds to an entry whose value is a decimal integer. A missing entry counts as 0 and is
        /// created; an existing entry keeps its TTL. Answered with [`Done`], whose token is the
        /// sum.
        0x44 CacheIncrement<'a> "increment": level 9 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(26, 25),
            /// The amount to add. Like the sum, it is a signed 64-bit integer in two's complement.
            by: u64 = 1,
            /// The TTL of a newly created entry, in milliseconds; 0 = the namespace's default TTL,
            /// or no expiry if it has none.
            ttl_ms: u32 in (0..=CACHE_TTL_MS_MAX) = 60_000,
            /// The entry's key.
            key: name = b"visits/1",
        }

        /// Lists one page of a shard's entries, in no particular order. The header selects the
        /// shard. An entry that exists throughout the listing appears exactly once. Answered with
        /// [`CacheRows`].
        0x45 CacheList<'a> "list keys": level 9, reads -> CacheRows {
            /// The cursor returned with the previous page; 0 = start at the beginning.
            cursor: u64 = 0x0000_0005_0000_0400,
            /// The maximum number of rows. A page with fewer rows, or none, is not necessarily the
            /// last.
            rows_max: u32 in (1..=CACHE_ROWS_MAX) = 256,
            /// A filter: only entries whose keys start with this prefix.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"user/",
        }

        /// Reads the changes to a shard's entries after a cursor, in order, and waits if there are
        /// none yet. The header selects the shard. Changes are never skipped: if the node's history
        /// does not reach back to the cursor, the request fails with `changes-forgotten`. Answered
        /// with [`CacheChanges`].
        0x46 CacheWatch<'a> "watch keys": level 9, reads, apart -> CacheChanges {
            /// The cursor of the previous reply, which may have come from another node; 0 = return
            /// only the current cursor.
            cursor: u64 = 80,
            /// The maximum time to wait for a change, in milliseconds; 0 = do not wait.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 30_000,
            /// A filter: only entries whose keys start with this prefix.
            prefix: bytes in (0..=NAME_BYTES_MAX) = b"user/",
        }

        /// Appends to an entry's value. A missing entry is created; an existing entry keeps its
        /// TTL. Answered with [`Done`], whose token is the new version.
        0x47 CacheAppend<'a> "append": level 11 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(29, 28),
            /// The entry's key.
            key: name = b"user/1",
            /// The bytes to append.
            value: value = b" Lovelace",
        }

        /// Reads an entry, linearizably, for a near cache that intends to cache it. Answered with
        /// [`CacheCopy`].
        0x48 CacheFill<'a> "fill near cache": level 8, reads -> CacheCopy {
            /// The near cache's id, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The near cache's epoch for this shard, as in [`CacheFollow`].
            epoch: u64 in (1..=u64::MAX) = 3,
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Acknowledges a near cache's invalidations for one shard, and waits for the next ones.
        /// The reply renews the near cache's lease, so its entries stay valid only while replies
        /// arrive in time. The header selects the shard. Answered with [`CacheNews`].
        0x49 CacheFollow "poll for invalidations": level 8, reads, apart -> CacheNews {
            /// The near cache's id, which it chooses at random.
            agent: session = id(0x60),
            /// The epoch of the near cache's entries from this shard. The near cache adds 1
            /// whenever it drops all of them. A request with an earlier epoch has no effect.
            /// `u64::MAX` closes the near cache: it has dropped all entries and will cache no more,
            /// so no leader needs to wait for it.
            epoch: u64 in (1..=u64::MAX) = 3,
            /// The number of the last invalidation that the near cache has applied in this epoch; 0
            /// = none.
            dropped: u64 = 17,
            /// The maximum time to wait for an invalidation, in milliseconds; 0 = do not wait.
            wait_ms: u32 in (0..=INVALIDATION_WAIT_MS_MAX) = 150,
        }

        /// Checks a condition on an entry and changes nothing. If the condition is false, the
        /// request fails, and so does an enclosing [`CacheBatch`]. Answered with [`Done`], whose
        /// token is the entry's version, or 0 if there is no entry.
        0x4a CacheCheck<'a> "check": level 10 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(27, 26),
            /// The version that the entry must have if `expect` is 2.
            version: u64 = 80,
            /// The condition: 0 = none, 1 = the entry must be absent, 2 = the entry must have
            /// `version`.
            expect: Expect = Expect::Version,
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Applies several writes atomically. Each is a [`CachePut`], [`CacheDelete`],
        /// [`CacheTouch`], [`CacheIncrement`], [`CacheCheck`], [`QueuePush`], [`QueueSend`],
        /// [`QueueAck`] or [`QueueNack`], optionally guarded by a lock ([`LockGuarded`]). All names
        /// must have the batch's `{tag}`, and each entry or message may be addressed only once. If
        /// a write is rejected, the error's detail identifies it. Answered with [`Done`], whose
        /// token is 0.
        0x4b CacheBatch<'a> "write batch": level 10 -> Done {
            /// The identity of this call. The call fields of the enclosed writes are ignored.
            call: call = call(28, 27),
            /// A name with the `{tag}` that all writes share.
            name: name = b"cart/{7}",
            /// The writes, 1 to 64, concatenated. Each is a u16 kind, a u32 body length and the
            /// body.
            writes: bytes = b"",
        }

        /// Reads up to 64 entries with the same `{tag}` at a single point in time. Any replica that
        /// has reached `at_least` can answer; other replicas redirect to the leader. Answered with
        /// [`CacheLines`].
        0x4c CacheRead<'a> "read": level 11, reads -> CacheLines {
            /// The result must be at least as recent as this version or watermark of the shard; 0 =
            /// read linearizably from the leader.
            at_least: u64 = 79,
            /// The first key.
            key: name = b"cart/{7}",
            /// The other keys, each preceded by its length as a u16.
            more: bytes = b"\x09\0total/{7}",
        }

        /// Writes an entry like [`CachePut`]. In a write-back namespace, the near cache also
        /// becomes the entry's owner, under a 2 s lease. Other requests for the entry then get
        /// `busy`, and the owner receives an invalidation for its key. An entry that is not
        /// released before the lease expires is lost. Answered with [`Done`], whose token is the
        /// version under which the entry is owned, or 0 if it was written without ownership.
        0x4d CacheOwn<'a> "put with ownership": level 11 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(30, 29),
            /// The near cache's id, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The version that the entry must have if `expect` is 2.
            version: u64 = 79,
            /// The condition: 0 = none, 1 = the entry must be absent, 2 = the entry must have
            /// `version`.
            expect: Expect = Expect::Version,
            /// The entry's key.
            key: name = b"visits/1",
            /// The value.
            value: value = b"1",
        }

        /// Writes an owned entry back, releases its ownership, or both. It may use the wait window,
        /// because other calls of its session may be waiting for it. Answered with [`Done`], whose
        /// token is the version under which the entry is now owned, or 0 if it was released.
        0x4e CacheWriteBack<'a> "write back": level 11, apart -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(31, 30),
            /// The version under which the entry is owned.
            version: u64 = 80,
            /// The action: 0 = release unchanged, 1 = write and release, 2 = write and keep
            /// ownership for another 2 s.
            back: WriteBackAction = WriteBackAction::Kept,
            /// The entry's key.
            key: name = b"visits/1",
            /// The value to write. It is ignored if `back` is 0 (release unchanged).
            value: value = b"4711",
        }

        /// Reports to a new leader that a near cache has dropped all entries that it received from
        /// earlier leaders. Writes resume once every near cache has reported this. The header
        /// selects the shard. Answered with [`Done`], whose token is 0.
        0x4f CacheAnnounce "register near cache": level 11, reads -> Done {
            /// The near cache's id, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The new leader's `tenure`, from [`CacheNews`].
            tenure: u64 = 6,
        }

        /// Sets a namespace's policy in one shard. The header selects the shard, so send the
        /// request to every shard. Answered with [`Done`], whose token is 0.
        0x70 CacheConfigure<'a> "configure namespace": level 11 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(32, 31),
            /// The namespace's part of the shard's cache budget, in bytes; 0 = it shares the
            /// unassigned remainder.
            bytes_max: u64 = 1 << 20,
            /// The default TTL of entries written without one, in milliseconds; 0 = no expiry.
            ttl_ms: u32 in (0..=CACHE_TTL_MS_MAX) = 60_000,
            /// The maximum jitter added to the default TTL, in milliseconds, so that entries
            /// written together do not expire together.
            jitter_ms: u32 in (0..=LEASE_MS_MAX) = 5_000,
            /// The near cache mode: 0 = write-through, 1 = write-back, 2 = not cached.
            sharing: NearCacheMode = NearCacheMode::WriteBack,
            /// The eviction algorithm within the namespace's own budget: 0 = S3-FIFO, 1 = LRU.
            eviction: Eviction = Eviction::Lru,
            /// The namespace: the part of a key before the first `/`.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"visits",
        }

        /// Lists the namespaces that have a policy in a shard. The header selects the shard.
        /// Answered with [`CachePolicies`].
        0x71 CacheNamespaces "list namespaces": level 11, reads -> CachePolicies {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Reads which near caches hold an entry, and what a write to it is waiting for. It causes
        /// no invalidation or write-back. Answered with [`CacheState`].
        0x72 CacheShow<'a> "show key": level 11, reads -> CacheState {
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Sets a namespace's policy like [`CacheConfigure`], and also sets `on_full`, which
        /// [`CacheConfigure`] leaves unchanged. Answered with [`Done`], whose token is 0.
        0x74 CacheSetPolicy<'a> "set namespace policy": level 14 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(33, 32),
            /// The namespace's budget in bytes, as in [`CacheConfigure`].
            bytes_max: u64 = 1 << 20,
            /// The default TTL in milliseconds, as in [`CacheConfigure`].
            ttl_ms: u32 in (0..=CACHE_TTL_MS_MAX) = 60_000,
            /// The maximum TTL jitter in milliseconds, as in [`CacheConfigure`].
            jitter_ms: u32 in (0..=LEASE_MS_MAX) = 5_000,
            /// The near cache mode, as in [`CacheConfigure`].
            sharing: NearCacheMode = NearCacheMode::WriteThrough,
            /// The eviction algorithm, as in [`CacheConfigure`].
            eviction: Eviction = Eviction::S3Fifo,
            /// The behaviour when the budget is reached: 0 = evict, 1 = never evict, so that a
            /// write that would exceed the budget fails with `state-full`.
            on_full: OnFull = OnFull::Refuse,
            /// The namespace: the part of a key before the first `/`.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"counters",
        }

        /// Lists a shard's namespaces that never evict. There are none below feature level 14. The
        /// header selects the shard. Answered with [`CachePolicies`].
        0x75 CacheNeverEvicting "list namespaces that never evict": level 11, reads -> CachePolicies {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Writes an entry like [`CacheOwn`], but an existing entry keeps its TTL, also across
        /// later write-backs. Ownership is not granted for an entry that expires within 4 s.
        /// Answered with [`Done`], whose token is as for [`CacheOwn`].
        0x76 CacheUpdate<'a> "update": level 14 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(34, 33),
            /// The near cache's id, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The version that the entry must have if `expect` is 2.
            version: u64 = 79,
            /// The condition: 0 = none, 1 = the entry must be absent, 2 = the entry must have
            /// `version`.
            expect: Expect = Expect::Version,
            /// The ownership request: 0 = only write, 1 = also take ownership if the namespace
            /// allows it.
            claims: u8 in (0..=1) = 1,
            /// The key.
            key: name = b"visits/1",
            /// The value.
            value: value = b"2",
        }

        /// Reads an entry like [`CacheFill`], but also lets the near cache keep the fact that the
        /// key is missing. Answered with [`CacheCopy`], whose version is 0 for a missing key. A
        /// node that answers `unknown-kind` still accepts [`CacheFill`].
        0x77 CacheLookup<'a> "look up for near cache": level 8, reads -> CacheCopy {
            /// The near cache's id, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// The near cache's epoch for this shard, as in [`CacheFollow`].
            epoch: u64 in (1..=u64::MAX) = 3,
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Applies a write once per idempotency key, whichever session sends it. The shard
        /// remembers the result for at least 22 min, and fails with `state-full` rather than forget
        /// it earlier. Answered with [`Done`], as the write would be.
        0x78 CacheOnce<'a> "write": level 15 -> Done {
            /// The identity of this call. The call fields of the enclosed write are ignored.
            call: call = call(45, 44),
            /// The idempotency key: a random number, or a hash of the caller's key and the request.
            key: session = id(0x90),
            /// The kind of the write: a put, delete, touch, increment, append, [`CacheBatch`] or
            /// [`LockGuarded`].
            kind: u16 = 0x44,
            /// The same name as in the enclosed write.
            name: name = b"visits/1",
            /// The encoded body of the write.
            request: bytes = b"",
        }

        /// Applies up to 256 operations to entries of one shard, in order and in atomic groups. If
        /// a key belongs to another shard, the request fails with `batch-apart`. The first write to
        /// a Redis database gives its namespace a budget that never evicts. Answered with
        /// [`QueueRows`], which has one result for each operation. If one lacked room, the reply's
        /// body may begin with a text that names the limit. The reply's cursor is its length.
        0x79 CacheApply<'a> "write": level 18 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(46, 45),
            /// A name that selects the shard, such as the first key.
            name: name = b"user/1",
            /// The operations, concatenated. For their format, see [`crate::cache::ops`].
            ops: bytes = &crate::cache::ops::example(),
        }

        /// Reads up to 256 entries of one shard with their TTLs, linearizably and at a single point
        /// in time. If a key belongs to another shard, the request fails with `batch-apart`.
        /// Answered with [`CacheLines`], in which each value is preceded by its remaining TTL as a
        /// u64. The reply ends before the entry that would take it past 1 MiB.
        0x7a CacheFetch<'a> "read": level 18, reads -> CacheLines {
            /// The first key.
            key: name = b"cart/{7}",
            /// The other keys, each preceded by its length as a u16.
            more: bytes = b"\x09\0total/{7}",
        }

        /// Like [`CacheApply`], for a Redis gateway: operations may have a condition on their
        /// entry's value, the call may follow an earlier one, and it fails with `layout-changed` if
        /// the databases have a later epoch. Answered with [`QueueRows`].
        0x7b CacheExecute<'a> "write": level 22 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(47, 46),
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// The sequence number of an unanswered call of this session that must have been
            /// applied first; 0 = none. Until then, the request fails with `busy`.
            after: u64 = 46,
            /// A name that selects the shard, such as the first key.
            name: name = b"user/1",
            /// The operations, concatenated. For their format, see [`crate::cache::ops`].
            ops: bytes = &crate::cache::ops::example(),
            /// The conditions, in the order of their operations. For their format, see
            /// [`crate::cache::ops::IfValue`].
            conditions: bytes = b"\0\0\x03\0\0\0Bob",
        }

        /// Like [`CacheFetch`], for a Redis gateway. It fails with `layout-changed` if the
        /// databases have a later epoch. Answered with [`CacheLines`].
        0x7c CacheFetchIn<'a> "read": level 22, reads -> CacheLines {
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// The id of the [`CacheHold`] that covers the keys; 0 = none.
            hold: u64 = 0,
            /// The first key.
            key: name = b"cart/{7}",
            /// The other keys, each preceded by its length as a u16.
            more: bytes = b"\x09\0total/{7}",
        }

        /// One step of an atomic group that is too large for one request. A *hold* covers the keys
        /// of one Redis database that share a hash tag, and other requests for them fail with
        /// `busy` until it ends. It ends without effect 2 s after its last step, or after 60 s.
        /// Answered with [`QueueRows`].
        0x7d CacheHold<'a> "write group": level 22 -> QueueRows {
            /// The identity of this call. All steps of a hold are in one session.
            call: call = call(48, 47),
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// The hold's id; 0 when it begins.
            hold: u64 = 0,
            /// The step.
            step: HoldStep = HoldStep::Begin,
            /// A key that the hold covers.
            name: name = b"redis0/cart/{7}",
            /// Up to 256 deletions, and puts that have no condition and do not keep a TTL. From
            /// feature level 24, also puts that keep the TTL of a key that must exist. Empty unless
            /// they are staged.
            ops: bytes = b"",
        }

        /// Reads the size and the counters of Redis databases in the shard that the header names.
        /// Answered with [`Value`], whose version is the shard's epoch, and whose value has a row
        /// for each database: see [`crate::cache::redis::Usage`].
        0x7e CacheUsage "read usage": level 22, reads -> Value {
            /// The databases, as a bit set. With none, the request needs no permission.
            databases: u32 in (0..=0xffff) = 1,
        }

        /// Asks the near cache that owns an entry whether it has modified it. It causes no
        /// write-back. Answered with [`Done`], whose token is 1 for an unmodified entry, 2 for a
        /// modified one, and 0 if no owner has answered within 400 ms.
        0x62 CacheAskOwner<'a> "ask owner": level 24, reads -> Done {
            /// The entry's key.
            key: name = b"user/1",
        }

        /// Reports a near cache's modified entries, when a [`CacheNews`] has asked for them. The
        /// header selects the shard. Answered with [`Done`], whose token is 0.
        0x63 CacheReport<'a> "report modified keys": level 24, reads -> Done {
            /// The near cache's id, as in [`CacheFollow`].
            agent: session = id(0x60),
            /// For each entry with writes that the shard has not confirmed, the XXH64 of its key
            /// with seed 0, as a u64.
            modified: bytes = &crate::cache::key_digest(b"user/1"),
        }

        /// Sets a namespace's policy like [`CacheSetPolicy`], with the eviction policy `auto`: the
        /// shard evicts by S3-FIFO or LRU, whichever has lately had more hits. The namespace is
        /// listed with S3-FIFO. A later [`CacheSetPolicy`] ends `auto`, and so does a
        /// [`CacheConfigure`] with LRU. Answered with [`Done`], whose token is 0.
        0x64 CacheSetAutoEviction<'a> "set namespace policy": level 24 -> Done {
            /// The identity of this call, which makes retries safe.
            call: call = call(35, 34),
            /// The namespace's budget in bytes, as in [`CacheConfigure`].
            bytes_max: u64 = 1 << 20,
            /// The default TTL in milliseconds, as in [`CacheConfigure`].
            ttl_ms: u32 in (0..=CACHE_TTL_MS_MAX) = 60_000,
            /// The maximum TTL jitter in milliseconds, as in [`CacheConfigure`].
            jitter_ms: u32 in (0..=LEASE_MS_MAX) = 5_000,
            /// The near cache mode, as in [`CacheConfigure`].
            sharing: NearCacheMode = NearCacheMode::WriteThrough,
            /// The namespace: the part of a key before the first `/`.
            namespace: bytes in (0..=NAME_BYTES_MAX) = b"pages",
        }

        /// Lists a shard's namespaces with the eviction policy `auto`. The header selects the
        /// shard. Answered with [`CachePolicies`].
        0x65 CacheAutoEvicting "list namespaces with automatic eviction": level 24, reads -> CachePolicies {
            /// Reserved; must be 0.
            reserved: u32 in (0..=0) = 0,
        }

        /// Runs groups of steps on the entries of one shard, in order, and returns their values.
        /// The shard may stop before any group, and the sender then sends the rest in another call.
        /// If a key belongs to another shard, the request fails with `batch-apart`. Answered with
        /// [`QueueRows`], which has a row for each group that ran, and may begin with a text as for
        /// [`CacheApply`].
        0x66 CacheCommands<'a> "write": level 24 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(49, 48),
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// The sequence number of an unanswered call of this session, all of whose groups must
            /// have run first; 0 = none. Until it is applied, the request fails with `busy`.
            after: u64 = 48,
            /// The leader's round of scripts whose effects the steps are; 0 = none.
            round: u64 = 0,
            /// A name that selects the shard, such as the first key.
            name: name = b"redis0/visits",
            /// The steps, concatenated. For their format, see [`crate::cache::steps`].
            steps: bytes = &crate::cache::steps::example(crate::cache::steps::Action::Add(1)),
        }

        /// Like [`CacheCommands`], but it stops before the first group that would change something,
        /// and takes no flush or message. It is linearizable, and is not logged. Answered with
        /// [`QueueRows`].
        0x67 CacheQueries<'a> "read": level 24, reads -> QueueRows {
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// The first key.
            name: name = b"redis0/visits",
            /// The steps, concatenated.
            steps: bytes = &crate::cache::steps::example(crate::cache::steps::Action::Get),
        }

        /// Like [`CacheCommands`], for steps that include scripts. The leader runs them once, and
        /// logs their effects as a [`CacheCommands`] of the same call. It stops before a script
        /// whose source it lacks. Answered with [`QueueRows`].
        0x68 CacheScripts<'a> "run scripts": level 24 -> QueueRows {
            /// The identity of this call, which makes retries safe.
            call: call = call(50, 49),
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// 1 if this call has been sent before. The result of a first attempt that only reads
            /// is not logged.
            is_retry: u8 in (0..=1) = 0,
            /// A name that selects the shard, such as the first key.
            name: name = b"redis0/visits",
            /// The steps, concatenated.
            steps: bytes = &crate::cache::steps::example(crate::cache::steps::Action::Get),
            /// The sources of scripts that the leader may lack, each preceded by its length as a
            /// u32.
            sources: bytes = b"\x08\0\0\0return 1",
        }

        /// Waits until a collection can serve a blocked command, which its sender then repeats. It
        /// changes nothing. Answered with [`QueueRows`] without rows, whose cursor is 1, or 0 if
        /// the wait has ended first.
        0x69 CacheAwait<'a> "wait for a collection": level 24, reads, apart -> QueueRows {
            /// The epoch of the Redis databases, as the sender knows it.
            epoch: u64 = 0,
            /// The Unix time at which the command began to wait, in microseconds. The earliest
            /// waiter of a list or sorted set is answered first.
            since_us: u64 = 1_800_000_000_000_000,
            /// The maximum time to wait, in milliseconds; 0 = do not wait.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 5_000,
            /// The first key.
            name: name = b"redis0/visits",
            /// A step with [`Op::IsReady`](crate::cache::steps::collections::Op::IsReady) for each
            /// key, concatenated.
            steps: bytes = &crate::cache::steps::example_of_wait(),
        }

        /// Reads the messages that were published in a shard after a cursor, in order, and waits if
        /// there are none yet. The header selects the shard. No message that the caller may read is
        /// skipped: if one is forgotten, the request fails with `changes-forgotten`. Answered with
        /// [`CacheChanges`], whose keys are channels and whose values are messages.
        0x6a ChannelWatch "watch channels": level 24, reads, apart -> CacheChanges {
            /// The cursor of the previous reply, which may have come from another node; 0 = return
            /// only the current cursor.
            cursor: u64 = 80,
            /// The maximum time to wait for a message, in milliseconds; 0 = do not wait.
            wait_ms: u32 in (0..=WAIT_MS_MAX) = 10_000,
            /// The modulus of the shard's range, as the sender knows it. If a split has changed it,
            /// the request fails with `wrong-shard`.
            modulus: u32 = 3,
        }
    }
]}}}
pub(super) use requests_first;
