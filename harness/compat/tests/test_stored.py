"""Data directories and backups that releases wrote open whole. harness/compat/tools/stored.py says what is in them."""

import base64
import json
import re
import struct
import tarfile
import time
import unittest

from harness.compat.tools import nodes, stored
from harness.compat.tools.session import EXCLUSIVE, Session, raw
from harness.compat.tools.stored import CENTURY_MS, COPIES, EVERY_BYTE, HOUR_MS, MONTH_MS, NO_EXPIRY, redis_key

ARCHIVES = {int(re.search(r"\d+", it.name)[0]): it for it in stored.STORED.glob("level-*.tar.xz")}
OUTAGES_LEVEL = 14
HOLDS_COUNT_OUTAGES_LEVEL = 24
SESSION_UNKNOWN, LOCK_HELD, QUEUE_EMPTY, TAKEN, KEY_UNKNOWN = 12, 20, 30, 34, 40
STATE_FULL, NAMESPACE_FULL, CREDENTIAL_REVOKED, NOT_ALLOWED = 50, 85, 102, 103
WAITERS_FULL, CHANGES_FORGOTTEN = 24, 44
LATER = 1000
"""A sequence number above those that the stored sessions used."""


class Archives(unittest.TestCase):
    def test_each_is_small_and_has_every_kind_of_file(self):
        self.assertLessEqual({2, 13}, set(ARCHIVES))
        for level, file in ARCHIVES.items():
            with self.subTest(level), tarfile.open(file) as archive:
                self.assertLessEqual(file.stat().st_size, stored.BYTES_MAX)
                names = " ".join(archive.getnames())
                pages = [".page"] if level >= stored.KINDS[stored.topics] else []
                for part in ["backup", "MANIFEST", "/wal/", ".snap", *pages]:
                    self.assertIn(part, names)

    def test_the_newest_level_has_one(self):
        with nodes.build() as build:
            self.assertIn(stored.newest_level(build), ARCHIVES, "run `make golden`, and commit what it writes")


class Opened:
    """One archive, opened by this build from its data directory or from its backup."""

    level: int
    is_restored: bool

    @classmethod
    def setUpClass(cls):
        cls.build = cls.enterClassContext(nodes.build())
        address = stored.address(cls.level)
        with tarfile.open(ARCHIVES[cls.level]) as archive:
            wanted = [it for it in archive if not (cls.is_restored and it.name.startswith("node-1"))]
            archive.extractall(cls.build.scratch, wanted)
        cls.written = json.loads((cls.build.scratch / "written.json").read_text())
        if cls.is_restored:
            cls.build.rows("cluster backup --verify backup")
            done = cls.build.run(f"tercetd restore backup --data-dir node-1 --listen {address} {nodes.SMALL}")
            assert done.returncode == 0, done.stderr.decode()
        # This waits until the node has raised the level to the newest.
        stored.start(cls.build, cls.level)
        counts_outage = cls.level >= OUTAGES_LEVEL and not cls.is_restored
        cls.outage_ms = max(time.time() - cls.written["unix"], 0) * 1000 if counts_outage else 0
        cls.visitor = Session(cls.build, "visitor").open()

    def each(self, kind):
        if self.level < stored.KINDS[getattr(stored, kind)]:
            self.skipTest(f"level {self.level} has no {kind}")
        return [(copy, self.written[copy][kind]) for copy in COPIES]

    def again(self, label, sequence=LATER):
        return Session(self.build, label, sequence)

    def assert_left(self, left_ms, of_ms=MONTH_MS):
        """Checks what is left of a time that began when the archive was written. 0: it is over."""
        self.assertAlmostEqual(left_ms, max(of_ms - self.outage_ms, 0), delta=HOUR_MS)

    def assert_contains(self, found, expected, path=""):
        """`found` may have fields that `expected` lacks."""
        if isinstance(expected, dict):
            for key, value in expected.items():
                self.assert_contains(found.get(key), value, f"{path}.{key}")
        elif isinstance(expected, list):
            self.assertEqual(len(found), len(expected), path)
            for n, (one, other) in enumerate(zip(found, expected, strict=True)):
                self.assert_contains(one, other, f"{path}[{n}]")
        else:
            self.assertEqual(found, expected, path)

    def holders(self, name):
        """The fence, remaining lease, acquires, weight and note of each holder."""
        parties = raw.read_parties(self.visitor.ask("LockShow", name)["held"])
        return [(it[2], it[4], it[5], it[6], it[8]) for it in parties]

    def test_split_shards_and_cluster_settings_stay(self):
        for _, settings in self.each("growth"):
            self.assert_contains(self.build.tool("cluster config get"), settings)
        self.assertEqual(self.visitor.client.shards, 4)
        self.visitor.ask("LockAcquire", "limited", mode=EXCLUSIVE)
        Session(self.build, "one waiter").open().leave_waiting("LockAcquire", "limited", mode=EXCLUSIVE)
        second = Session(self.build, "two waiters").open()
        self.assertEqual(second.refusal("LockAcquire", "limited", mode=EXCLUSIVE, wait_ms=1000), WAITERS_FULL)

    def test_sessions_remember_their_calls_and_ended_ones_stay_ended(self):
        for copy, facts in self.each("sessions"):
            with self.assertRaises(raw.Refused) as refused:
                self.again(f"{copy} ended").open()
            self.assertEqual(refused.exception.error["code"], SESSION_UNKNOWN)
            retry, key = self.again(f"{copy} retry", 1), f"{copy}/once"
            if self.is_restored:
                self.assertEqual(retry.refusal("CachePut", key, value=b"once"), SESSION_UNKNOWN)
            else:
                self.assertEqual(retry.token("CachePut", key, value=b"once"), facts["remembered"])
            self.assertEqual(self.visitor.ask("CacheGet", key), {"version": facts["remembered"], "value": b"once"})

    def test_a_namespace_keeps_the_eviction_policy_auto(self):
        for copy, facts in self.each("auto_eviction"):
            (row,) = (it for it in self.build.rows("cache namespace ls") if it["namespace"] == f"{copy}-auto")
            self.assert_contains(row, facts | {"eviction": "auto"})

    def test_cordons_and_pins_are_kept_unless_restored(self):
        for _, facts in self.each("chosen_leaders"):
            status = self.build.tool("cluster status")
            self.assertEqual(status["nodes"][0]["cordoned"], not self.is_restored)
            self.assertEqual(status["groups"][facts["group"]]["pinned_to"], None if self.is_restored else 1)

    def test_every_call_of_a_run_is_applied(self):
        for copy, facts in self.each("runs"):
            self.assertEqual(self.visitor.ask("CacheGet", f"{copy}/run"), facts | {"value": b"abcde"})

    def test_locks_keep_their_holders_and_waiters_unless_restored_and_fences_rise(self):
        for copy, fences in self.each("locks"):
            name = f"{copy}/exclusive"
            if self.is_restored:
                self.assertEqual(self.holders(f"{copy}/shared") + self.holders(f"{copy}/leased"), [])
                self.assertGreater(self.visitor.token("LockAcquire", name, mode=EXCLUSIVE), fences["exclusive"])
                continue
            self.assertEqual([it[0] for it in self.holders(f"{copy}/shared")], fences["shared"])
            ((fence, left_ms, *_),) = self.holders(f"{copy}/leased")
            self.assertEqual(fence, fences["leased"])
            self.assertTrue(HOUR_MS / 2 < left_ms <= HOUR_MS, left_ms)
            self.again(f"{copy} holder").ask("LockRelease", name, fence=fences["exclusive"])
            ((fence, *_),) = self.holders(name)
            self.assertGreater(fence, fences["exclusive"])
            self.assertEqual(self.again(f"{copy} waiter", 1).token("LockAcquire", name, mode=EXCLUSIVE), fence)

    def test_idempotency_records_stay_and_leases_keep_their_line_unless_restored(self):
        for copy, facts in self.each("gateways"):
            name = f"{copy}/lease"
            self.assertEqual(stored.keyed_increment(self.visitor, copy), 1)
            if self.is_restored:
                self.assertEqual(self.holders(name), [])
                continue
            first, second = (stored.lease_fields(self.visitor, copy, it) for it in ("first", "second"))
            self.assertEqual(self.visitor.token("LockAcquireAs", name, **first), facts["fence"])
            self.visitor.ask("LockReleaseAs", name, owner=first["owner"], fence=facts["fence"])
            ((fence, *_),) = self.holders(name)
            self.assertEqual(self.visitor.token("LockAcquireAs", name, **second), fence)

    def test_a_provisional_grant_can_be_claimed_unless_restored(self):
        for copy, facts in self.each("claims"):
            name, poll = f"{copy}/ticket", stored.lease_fields(self.visitor, copy, "polled", "ticket")
            if self.is_restored:
                self.assertEqual(self.holders(name), [])
                continue
            ((_, left_ms, *_),) = self.holders(name)
            self.assertGreater(left_ms, 0)
            self.assertEqual(self.visitor.token("LockAcquireAs", name, **poll), facts["fence"])
            self.assertEqual(self.holders(name), [(facts["fence"], 0, 1, 0, b"")])

    def test_principals_keep_their_tokens_and_rights_and_their_sessions_unless_restored(self):
        for copy, facts in self.each("principals"):
            self.assert_contains(self.build.rows(f"{stored.ADMIN} auth principal show {copy}-app"), facts["shown"])
            with self.assertRaises(raw.Refused) as refused:
                Session(self.build, f"{copy} revoked", version=3, token=facts["revoked"])
            self.assertEqual(refused.exception.error["code"], CREDENTIAL_REVOKED)
            owner, name = Session(self.build, f"{copy} app", LATER, 3, facts["token"]), f"{copy}/app/lock"
            self.assertEqual(owner.refusal("CacheGet", f"{copy}/absent"), KEY_UNKNOWN)
            self.assertEqual(owner.refusal("CacheGet", "elsewhere"), NOT_ALLOWED)
            if self.is_restored:
                self.assertEqual(self.holders(name), [])
                continue
            (other,) = (self.written[it]["principals"]["token"] for it in COPIES if it != copy)
            with self.assertRaises(raw.Refused) as refused:
                Session(self.build, f"{copy} app", LATER, 3, other).open()
            self.assertEqual(refused.exception.error["code"], NOT_ALLOWED)
            self.assertIsNone(owner.refusal("LockRelease", name, fence=facts["fence"]))

    def test_a_tenant_raises_its_own_budget_and_not_the_administrators_quota(self):
        for copy, facts in self.each("setters"):
            manager = Session(self.build, f"{copy} raiser", version=3, token=facts["token"]).open()
            # It ends with the stored budget, which another test reads.
            for size in (2_000, 1_000):
                self.assertEqual(stored.set_limits(manager, f"{copy}-managed", size), [None, NOT_ALLOWED])

    def test_queues_deliver_each_message_once_and_in_order(self):
        for copy, ids in self.each("queues"):
            name = f"{copy}/queue"
            (delayed,) = (it for it in self.build.rows(f"queue peek {name}") if it["id"] == ids["delayed"])
            self.assert_left(delayed["due_ms"], 12 * HOUR_MS)
            expected = [("first", 1), ("second", 1), ("last", 1)]
            expected = [("delayed", 2)] * (delayed["due_ms"] == 0) + expected
            if self.is_restored:
                expected.insert(0, ("flying", 2))
            for payload, delivery in expected:
                got = self.visitor.ask("QueuePop", name, visibility_ms=HOUR_MS)
                self.assertEqual((got["id"], got["payload"].decode()), (ids[payload], payload))
                self.assertEqual(got["delivery"], delivery)
            self.assertEqual(self.visitor.refusal("QueuePop", name, visibility_ms=HOUR_MS), QUEUE_EMPTY)
            if not self.is_restored:
                self.again(f"{copy} worker").ask("QueueAck", name, id=ids["flying"], delivery=1)
            # The consumer that was waiting gets the next message, unless its session was ended by the restore.
            self.visitor.ask("QueuePush", f"{copy}/awaited", payload=b"next")
            refusal = self.visitor.refusal("QueuePop", f"{copy}/awaited", visibility_ms=HOUR_MS)
            self.assertEqual(refusal, None if self.is_restored else QUEUE_EMPTY)

    def test_the_cache_keeps_values_versions_and_times_to_live(self):
        for copy, versions in self.each("cache"):
            for key, value in [("bytes", EVERY_BYTE), ("empty", b"")]:
                found = self.visitor.ask("CacheGet", f"{copy}/{key}")
                self.assertEqual(found, {"version": versions[key], "value": value})
            self.assertEqual(self.visitor.refusal("CacheGet", f"{copy}/deleted"), KEY_UNKNOWN)
            shown = self.visitor.ask("CacheShow", f"{copy}/ttl")
            self.assert_left(shown["left_ms"])
            self.assertEqual(shown["version"], versions["ttl"] if shown["left_ms"] else 0)
            replaced = self.visitor.token("CachePut", f"{copy}/bytes", expect=2, version=versions["bytes"])
            self.assertGreater(replaced, versions["bytes"])

    def test_transactions_semaphores_and_what_stays_with_a_free_lock(self):
        for copy, fences in self.each("transactions"):
            value = self.visitor.ask("LockValue", f"{copy}/valued")
            self.assertEqual(value, {"version": fences["valued"], "value": b"a value"})
            counted_ms = self.outage_ms if self.level >= HOLDS_COUNT_OUTAGES_LEVEL else 0
            # Near the end of the minimum hold, the lock may be either closed or open.
            if abs(HOUR_MS - counted_ms) > HOUR_MS / 4:
                refusal = self.visitor.refusal("LockAcquire", f"{copy}/closed", mode=EXCLUSIVE)
                self.assertEqual(refusal, LOCK_HELD if counted_ms < HOUR_MS else None)
            if self.is_restored:
                self.assertEqual(self.holders(f"{copy}/twice") + self.holders(f"{copy}/permits"), [])
                continue
            self.assertEqual(self.holders(f"{copy}/twice"), [(fences["twice"], 0, 2, 0, b"a note")])
            self.assertEqual(self.visitor.ask("LockShow", f"{copy}/twice")["waiters"], 1)
            self.assert_contains(self.visitor.ask("LockShow", f"{copy}/permits"), {"permits": 5, "taken": 3})
            with self.assertRaises(raw.Refused) as refused:
                self.again(f"{copy} owner").ask("LockRelease", f"{copy}/revoked", fence=fences["revoked"])
            self.assertEqual(refused.exception.error["code"], TAKEN)
            self.assertIn(b"a reason", refused.exception.error["detail"])

    def test_topics_keep_their_messages_policies_schedules_and_quotas(self):
        for copy, views in self.each("topics"):
            for view, expected in views.items():
                if self.is_restored and "live" in view:
                    expected = [it | {"state": "ready"} for it in expected]
                self.assert_contains(stored.stable(self.build.rows(view)), expected, view)
            self.check_topics_in_use(copy)

    def check_topics_in_use(self, copy):
        build, jobs = self.build, f"{copy}/jobs"

        def drain(name):
            while (done := build.run(f"tercet --json queue pop {name} --ack")).returncode == 0:
                yield base64.b64decode(json.loads(done.stdout)["payload_base64"])
            self.assertEqual(done.returncode, 3, done.stderr)

        self.assertEqual([it["payload"] for it in build.rows(f"queue replay {jobs} --reader audit")], ["unread"])
        self.assertEqual(build.tool(f"queue push {jobs} twice --dedup once")["fate"], "duplicate")
        build.rows(f"queue redrive {jobs}")
        delivered = list(drain(jobs))
        ordered = [b"ordered-0", b"ordered-1", b"ordered-2"]
        self.assertCountEqual(delivered, [*ordered, b"once", b"dead"] + [b"flying"] * self.is_restored)
        self.assertEqual([it for it in delivered if it in ordered], ordered)
        self.assertTrue(list(drain(f"{copy}/large")) == [stored.large(n) for n in range(3)])

        self.assertEqual(list(drain(f"{copy}/paused")), [])
        build.rows(f"queue resume {copy}/paused")
        self.assertEqual(list(drain(f"{copy}/paused")), [b"waiting"])
        (delayed,) = (it for it in build.rows(f"queue peek {copy}/timed") if it["payload"] == "delayed")
        self.assert_left(delayed["due_ms"])
        if abs(MONTH_MS - self.outage_ms) > HOUR_MS:
            self.assertEqual(list(drain(f"{copy}/timed")), [b"expiring" if delayed["due_ms"] else b"delayed"])
        self.assertEqual(self.visitor.refusal("QueuePush", f"{copy}-quota/full", payload=b"more"), NAMESPACE_FULL)

    def test_subscriptions_keep_their_messages_filters_and_policies(self):
        for _, facts in self.each("subscriptions"):
            name = facts["name"]
            self.build.rows(f"queue push {name} later --group g --header type=user.gone")
            for view, expected in [
                ("peek --subscription orders", ["order.new", "order.paid"]),
                ("peek --subscription newest", ["later"]),
                ("peek --subscription all", ["user.new", "order.paid", "later"]),
                ("dlq --subscription all", ["order.new"]),
                ("peek", []),
            ]:
                self.assertEqual([it["payload"] for it in self.build.rows(f"queue {view} {name}")], expected, view)

    def test_namespaces_keep_their_policies_and_dead_near_caches_block_no_write(self):
        for copy, facts in self.each("namespaces"):
            found = {it["namespace"]: it for it in self.build.rows("cache namespace ls")}
            for policy in facts["policies"]:
                # Up to 0.4.0, the tool wrongly counted the shards that have no key of a Redis database.
                is_implicit = policy["namespace"].startswith("redis") and policy["budget_bytes"] == 0
                corrected = {"shards_apart": 0} if is_implicit else {}
                self.assert_contains(found[policy["namespace"]], policy | corrected)
            self.assert_left(self.visitor.ask("CacheShow", f"{copy}-lru/key")["left_ms"])
            self.assertEqual(self.visitor.token("CacheIncrement", f"{copy}/counter", by=1), 42)
            self.build.rows(f"cache put {copy}-owned/key --if-absent mine")

    def test_a_namespace_that_never_evicts_still_refuses_writes_when_it_is_full(self):
        for copy, facts in self.each("never_evict"):
            keys = [f"{copy}-never/{{a}}{n}" for n in range(8)]
            self.assertIn(STATE_FULL, [self.visitor.refusal("CachePut", key, value=bytes(900)) for key in keys])
            self.assertEqual(self.visitor.ask("CacheGet", f"{copy}-never/{{a}}kept")["version"], facts["version"])

    def test_a_namespace_without_a_budget_still_never_evicts(self):
        for copy, facts in self.each("lending"):
            found = {it["namespace"]: it for it in self.build.rows("cache namespace ls")}
            self.assertEqual(found[f"{copy}-free"]["eviction"], "never")
            self.assertEqual(self.visitor.ask("CacheGet", f"{copy}-free/key")["version"], facts["version"])

    def test_the_redis_databases_keep_their_epoch_and_what_was_staged(self):
        for copy, facts in self.each("layouts"):
            self.assertEqual(stored.epoch_of(self.visitor), facts["epoch"])
            self.assertEqual(stored.fetch(self.visitor, redis_key(copy, "staged"))[2], b"held")

    def test_lists_of_operations_keep_their_keys_results_budgets_and_the_permission_to_run_scripts(self):
        for copy, facts in self.each("lists"):
            if not self.is_restored:
                self.assertEqual(stored.apply_list(self.again(f"{copy} lists", 1), copy), facts["results"])
            version, left_ms, value = stored.fetch(self.visitor, redis_key(copy, "century"))
            self.assertEqual((version, value), (facts["version"], b"long lived"))
            self.assert_left(left_ms, CENTURY_MS)
            self.assertEqual(stored.fetch(self.visitor, redis_key(copy, "count"))[1:], (NO_EXPIRY, b"41"))
            self.assertEqual(stored.fetch(self.visitor, redis_key(copy, "deleted")), (0, 0, b""))
            database = redis_key(copy, "").partition("/")[0]
            shard = self.visitor.shard(redis_key(copy, "").encode())
            never_evicting = self.visitor.client.ask("CacheNeverEvicting", shard, reserved=0)["rows"]
            self.assertIn(database.encode(), never_evicting)
            runner = Session(self.build, f"{copy} scripts", version=3, token=facts["token"])
            self.assertEqual(runner.refusal("CacheGet", "redis-scripts/absent"), KEY_UNKNOWN)
            self.assertEqual(runner.refusal("CacheGet", redis_key(copy, "count")), NOT_ALLOWED)

    def test_collections_keep_their_elements_times_to_live_and_last_ids(self):
        def bulks(*texts):
            return [f"$'{it}'" for it in texts]

        for copy, _ in self.each("collections"):
            client = stored.collections_client(self.build, copy, self.level)

            def elements(command, client=client):
                return [str(it) for it in client.call(command).items]

            def fields(key):
                found = elements(f"HGETALL {key}")
                return sorted(zip(found[::2], found[1::2], strict=True))

            lasting = ["list", "hash", "set", "zset", "stream", "long-list", "long-zset"]
            self.assertCountEqual(elements("KEYS *"), bulks(*lasting, "expiring"))
            self.assertEqual(elements("LRANGE list 0 -1"), bulks("a", "b", "", "b", copy))
            self.assertEqual(fields("hash"), [("$'copy'", f"$'{copy}'"), ("$'count'", "$'41'"), ("$'empty'", "$''")])
            self.assertCountEqual(elements("SMEMBERS set"), bulks("7", "", copy))
            scored = bulks("bottom", "-inf", "negative", "-2", "a", "1.5", copy, "1.5", "top", "inf")
            self.assertEqual(elements("ZRANGE zset 0 -1 WITHSCORES"), scored)

            self.assertEqual(elements("LRANGE long-list 0 -1"), bulks(*range(1, 301)))
            scored = [it for n in range(300, 0, -1) for it in bulks(n, -n)]
            self.assertEqual(elements("ZRANGE long-zset 0 -1 WITHSCORES"), scored)
            members = " ".join(str(n) for n in range(1, 301))
            self.assertEqual(elements(f"ZMSCORE long-zset {members}"), bulks(*range(-1, -301, -1)))

            self.assertEqual(fields("expiring"), [("$'copy'", f"$'{copy}'")])
            self.assert_left(int(client.call("PTTL expiring").text), CENTURY_MS)
            for key in lasting:
                self.assertEqual(str(client.call(f"PTTL {key}")), ":-1", key)

            entries = [f"*[$'1-1', *[$'copy', $'{copy}', $'empty', $'']]", "*[$'2-0', *[$'n', $'2']]"]
            self.assertEqual(elements("XRANGE stream - +"), entries)
            self.assertEqual(str(client.call("XADD stream * n 4")), "$'9000000000000-6'")

    def test_a_published_message_is_replayed_from_the_log_or_reported_as_forgotten(self):
        for copy, facts in self.each("collections"):
            shard, channel = facts["shard"], f"{copy}-news".encode()
            if copy == "log" and not self.is_restored:
                row = struct.pack("<BH", 1, len(channel)) + channel + struct.pack("<I", 5) + b"hello"
                self.assertEqual(stored.published(self.visitor, shard, facts["before"])["rows"][8:], row)
            else:
                # A snapshot has only the number of the last message.
                with self.assertRaises(raw.Refused) as refused:
                    stored.published(self.visitor, shard, facts["before"])
                self.assertEqual(refused.exception.error["code"], CHANGES_FORGOTTEN)
            if copy == "log":
                self.assertEqual(stored.published(self.visitor, shard, facts["after"])["rows"], b"")


for level in ARCHIVES:
    for source, is_restored in [("Directory", False), ("Backup", True)]:
        name = f"Level{level}{source}"
        globals()[name] = type(name, (Opened, unittest.TestCase), {"level": level, "is_restored": is_restored})
