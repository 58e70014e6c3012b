"""Has a build write a data directory and a backup with every kind of state.

    python3 -m harness.compat.tools.stored PROGRAMS

The result is harness/compat/stored/level-N.tar.xz, named after the build's feature level. It also holds `written.json`,
with the fences, versions and ids that were given out. Everything is written twice: the first copy ends up in snapshots,
and the second stays in the write-ahead log. harness/compat/tests/test_stored.py checks each item.
"""

import hashlib
import json
import struct
import sys
import tarfile
import time
import tomllib
from pathlib import Path
from typing import Any

from harness.compat.tools import nodes, redis_port
from harness.compat.tools.nodes import Build
from harness.compat.tools.session import COUNTED, EXCLUSIVE, LONGEST_MS, SHARED, Session, raw

STORED = nodes.ROOT / "harness/compat/stored"
BYTES_MAX = 65_000
COPIES = ["snap", "log"]
HOUR_MS = 3_600_000
MONTH_MS = 30 * 24 * HOUR_MS
"""The longest time to live or delay."""
CENTURY_MS = 36_525 * 24 * HOUR_MS
"""The longest time to live in a list of operations."""
NO_EXPIRY = 2**64 - 1
EVERY_BYTE = bytes(range(256))
ANY_WAITERS = 0xFFFFFFFF
ADMIN = "--servers @admin.tercet"

Facts = dict[str, Any]


def address(level: int) -> str:
    """A data directory remembers its node's address, so each has a fixed one."""
    return f"127.77.0.{level}:21400"


def redis_address(level: int) -> str:
    """The Redis port, which is reserved together with the node's address."""
    return f"127.77.0.{level}:21401"


def start(build: Build, level: int) -> nodes.Node:
    """Starts the node of an archive. From the level of principals on it takes tokens, under a new node secret."""
    flags = ""
    if level >= KINDS[principals]:
        build.rows(f"init --servers {address(level)}")
        flags = "--security optional --node-secret node-secret.pem"
    if level >= KINDS[collections]:
        flags += f" --resp {redis_address(level)}"
    (node,) = build.cluster(1, flags, build.reserve(address(level)))
    return node


def large(n: int) -> bytes:
    """A payload that compresses well. Two of them fill a page."""
    return bytes([n]) * 600_000


def sessions(build: Build, copy: str) -> Facts:
    Session(build, f"{copy} ended").open().everywhere("SessionClose")
    return {"remembered": Session(build, f"{copy} retry").open().token("CachePut", f"{copy}/once", value=b"once")}


def locks(build: Build, copy: str) -> Facts:
    holder, reader = Session(build, f"{copy} holder").open(), Session(build, f"{copy} reader").open()
    fences = {
        "exclusive": holder.token("LockAcquire", f"{copy}/exclusive", mode=EXCLUSIVE),
        "leased": holder.token("LockAcquire", f"{copy}/leased", mode=EXCLUSIVE, lease_ms=HOUR_MS),
        "shared": [it.token("LockAcquire", f"{copy}/shared", mode=SHARED) for it in (holder, reader)],
    }
    Session(build, f"{copy} waiter").open().leave_waiting("LockAcquire", f"{copy}/exclusive", mode=EXCLUSIVE)
    return fences


def queues(build: Build, copy: str) -> Facts:
    worker, name = Session(build, f"{copy} worker").open(), f"{copy}/queue"
    messages = [("acked", 0), ("flying", 1), ("delayed", 2), ("last", 200), ("first", 3), ("second", 3)]
    ids = {it: worker.token("QueuePush", name, priority=priority, payload=it.encode()) for it, priority in messages}
    for _ in range(3):
        worker.ask("QueuePop", name, visibility_ms=HOUR_MS)
    worker.ask("QueueAck", name, id=ids["acked"], delivery=1)
    worker.ask("QueueNack", name, id=ids["delayed"], delivery=1, delay_ms=12 * HOUR_MS)
    Session(build, f"{copy} idle").open().leave_waiting("QueuePop", f"{copy}/awaited", visibility_ms=HOUR_MS)
    return ids


def cache(build: Build, copy: str) -> Facts:
    writer = Session(build, f"{copy} writer").open()
    for key in ["deleted", "bytes"]:
        writer.ask("CachePut", f"{copy}/{key}", value=b"old")
    writer.ask("CacheDelete", f"{copy}/deleted")
    return {
        "bytes": writer.token("CachePut", f"{copy}/bytes", value=EVERY_BYTE),
        "empty": writer.token("CachePut", f"{copy}/empty"),
        "ttl": writer.token("CachePut", f"{copy}/ttl", value=b"ttl", ttl_ms=MONTH_MS),
    }


def transactions(build: Build, copy: str) -> Facts:
    owner = Session(build, f"{copy} owner").open()
    common = {"transaction": 7, "begun_ms": 1, "ahead_max": ANY_WAITERS, "mode": EXCLUSIVE, "note": b"a note"}

    def acquire(name: str, **fields: int) -> int:
        return owner.token("LockAcquireFor", f"{copy}/{name}", **(common | fields))

    fences = {name: acquire(name) for name in ["twice", "twice", "valued", "revoked"]}
    fences["permits"] = acquire("permits", mode=COUNTED, permits=5, weight=3)
    owner.ask("LockReleaseWith", f"{copy}/valued", fence=fences["valued"], value=b"a value")
    owner.ask("LockRelease", f"{copy}/closed", fence=acquire("closed", hold_min_ms=HOUR_MS))
    build.rows(f"lock break {copy}/revoked --reason 'a reason'")
    # A transaction that holds and waits sends a cross-shard message to its home shard.
    other = Session(build, f"{copy} other").open()
    for n in range(4):
        other.ask("LockAcquireFor", f"{copy}/held-{n}", **common)
    other.leave_waiting("LockAcquireFor", f"{copy}/twice", **common)
    return fences


def stable(row: Any) -> Any:
    """A document of the tool without its times, and with a digest in place of a payload."""
    if isinstance(row, list):
        return [stable(it) for it in row]
    if not isinstance(row, dict):
        return row
    digest = {"digest": hashlib.sha256(row["payload_base64"].encode()).hexdigest()} if "payload_base64" in row else {}
    changing = ("age_ms", "due_ms", "next_ms", "skipped", "payload", "payload_base64", "hits", "misses", "bytes")
    return {key: stable(value) for key, value in row.items() if key not in changing} | digest


def topics(build: Build, copy: str) -> Facts:
    jobs = f"{copy}/jobs"
    build.rows(f"queue create {jobs} --partitions 3 --deliveries-max 1 --retain 1d --dedup 1h --backoff 2s")
    for payload, settle in [("read", "ack"), ("unread", "ack"), ("dead", "nack"), ("flying", None)]:
        build.rows(f"queue push {jobs} {payload} --group {payload} --header from={copy}")
        message = build.tool(f"queue pop {jobs} --wait 1m --visibility 560s")
        if settle:
            build.rows(f"queue {settle} {jobs} {message['id']} --delivery 1")
        if payload == "read":
            build.rows(f"queue replay {jobs} --reader audit")
    for n in range(3):
        build.rows(f"queue push {jobs} ordered-{n} --group ordered --priority 9")
    build.rows(f"queue push {jobs} once --dedup once --tag tagged")
    build.rows(f"queue create {copy}/timed --partitions 1")
    build.rows(f"queue push {copy}/timed delayed --delay 30d")
    build.rows(f"queue push {copy}/timed expiring --ttl 30d")
    build.rows(f"queue create {copy}/paused --partitions 1")
    build.rows(f"queue push {copy}/paused waiting")
    build.rows(f"queue pause {copy}/paused")
    build.rows(f"queue create {copy}/large --partitions 1")
    for n in range(3):
        build.rows(f"queue push {copy}/large -", stdin=large(n))
    build.rows(f"queue schedule set {copy}/clock zoned go --cron '30 6 29 2 *' --zone Europe/Berlin --missed skip")
    build.rows(f"queue schedule set {copy}/clock often tick --every 20d --missed skip --priority 7")
    build.rows(f"queue quota {copy}-quota --messages 1 --deliveries-max 4")
    build.rows(f"queue push {copy}-quota/full only")
    views = [f"queue peek {jobs} --side {side}" for side in ("live", "dead", "kept")]
    views += [f"queue configure {jobs}", f"queue configure {copy}/paused", f"queue peek {copy}/large"]
    views += [f"queue schedule ls {copy}/clock", f"queue quota {copy}-quota"]
    return {view: stable(build.rows(view)) for view in views}


def namespaces(build: Build, copy: str) -> Facts:
    build.rows(f"cache namespace set {copy}-lru --ttl 1h --jitter 1m --budget 64KiB --eviction lru")
    build.rows(f"cache namespace set {copy}-owned --sharing write-back")
    build.rows(f"cache put {copy}-lru/key budgeted --ttl 30d")
    build.rows(f"cache incr {copy}/counter --by 41")
    near = Session(build, f"{copy} near").open()
    near.ask("CacheFill", f"{copy}/counter", agent=near.id, epoch=1)
    near.ask("CacheOwn", f"{copy}-owned/key", agent=near.id, value=b"owned")
    return {"policies": stable(build.rows("cache namespace ls"))}


def never_evict(build: Build, copy: str) -> Facts:
    build.rows(f"cache namespace set {copy}-never --budget 4KiB --eviction never")
    return {"version": build.tool(f"cache put {copy}-never/{{a}}kept kept")["version"]}


def keyed_increment(gateway: Session, copy: str) -> int:
    name, key = f"{copy}/keyed", f"{copy} increment".encode().ljust(16, b".")
    request = gateway.enclosed("CacheIncrement", name, by=1)
    return gateway.token("CacheOnce", name, key=key, kind=raw.MESSAGES["CacheIncrement"][0], request=request)


def lease_fields(gateway: Session, copy: str, label: str, leaf: str = "lease") -> dict[str, Any]:
    """The fields of a keyed acquire for the lease named `label`."""
    owner = f"{copy} {label}".encode().ljust(16, b".")
    request = gateway.enclosed("LockAcquireFor", f"{copy}/{leaf}", transaction=1, ahead_max=ANY_WAITERS, mode=EXCLUSIVE)
    return {"owner": owner, "key": owner[::-1], "is_callers_key": 1, "ttl_ms": LONGEST_MS, "request": request}


def gateways(build: Build, copy: str) -> Facts:
    gateway, name = Session(build, f"{copy} gateway").open(), f"{copy}/lease"
    keyed_increment(gateway, copy)
    fence = gateway.token("LockAcquireAs", name, **lease_fields(gateway, copy, "first"))
    gateway.leave_waiting("LockAcquireAs", name, keep_ms=LONGEST_MS, **lease_fields(gateway, copy, "second"))
    return {"fence": fence}


def claims(build: Build, copy: str) -> Facts:
    """Leaves a provisional grant."""
    gateway, name = Session(build, f"{copy} claims").open(), f"{copy}/ticket"
    fence = gateway.token("LockAcquire", name, mode=EXCLUSIVE)
    poll = lease_fields(gateway, copy, "polled", "ticket")
    gateway.refusal("LockAcquireAs", name, wait_ms=1, keep_ms=LONGEST_MS, **poll)
    gateway.ask("LockRelease", name, fence=fence)
    return {"fence": raw.read_parties(gateway.ask("LockShow", name)["held"])[0][2]}


def principals(build: Build, copy: str) -> Facts:
    name = f"{copy}-app"
    build.rows(f"{ADMIN} auth role set {copy}-reader --allow cache:read={copy}/")
    build.rows(f"{ADMIN} auth principal add {name} --role {copy}-reader --allow lock:use={copy}/app/")
    build.rows(f"{ADMIN} auth quota {name} --connections 70 --requests 7000 --bytes 7MiB --locks 7 --waiters 7")
    valid, revoked = (build.tool(f"{ADMIN} auth token create {name}") for _ in range(2))
    build.rows(f"{ADMIN} auth token revoke {revoked['id']}")
    owner = Session(build, f"{copy} app", token=valid["token"]).open()
    return {
        "token": valid["token"],
        "revoked": revoked["token"],
        "fence": owner.token("LockAcquire", f"{copy}/app/lock", mode=EXCLUSIVE),
        "shown": build.rows(f"{ADMIN} auth principal show {name}"),
    }


def set_limits(manager: Session, namespace: str, size: int) -> list[int | None]:
    """Sets a namespace's cache budget, and then removes its queue quota. Returns the code of each refusal."""
    name = f"{namespace}/x"
    return [
        manager.refusal("CacheConfigure", name, namespace=namespace.encode(), bytes_max=size),
        manager.refusal("QueueQuota", name, namespace=namespace.encode()),
    ]


def setters(build: Build, copy: str) -> Facts:
    """Leaves a budget that only a tenant has set, and a quota that the administrator has set."""
    name = f"{copy}-managed"
    build.rows(f"{ADMIN} auth principal add {name} --allow queue:manage,cache:manage={name}/")
    token = build.tool(f"{ADMIN} auth token create {name}")["token"]
    build.rows(f"{ADMIN} queue quota {name} --bytes 1MiB")
    set_limits(Session(build, f"{copy} setter", token=token).open(), name, 1_000)
    return {"token": token}


def redis_key(copy: str, leaf: str) -> str:
    """A key in the Redis database of a copy. All of them are in one shard."""
    return f"redis{COPIES.index(copy)}/{{a}}{leaf}"


def apply_list(session: Session, copy: str) -> list[list[int]]:
    """Sends every kind of operation, and returns the result and the failure of each."""
    check, put, delete, add, append, expire, persist, ttl, length, absent_since = range(1, 11)
    joins, if_absent, always = 0x80, 1, 15
    operations = [
        (check, 0, 0, "century", b""),
        (put | joins, if_absent, CENTURY_MS, "century", b"long"),
        (append | joins, 0, 0, "century", b" lived"),
        (add, 0, 41, "count", b""),
        (expire, always, HOUR_MS, "count", b""),
        (persist, 0, 0, "count", b""),
        (ttl, 0, 0, "count", b""),
        (add, 0, 1, "century", b""),
        (put, 0, NO_EXPIRY, "deleted", b"old"),
        (length, 0, 0, "deleted", b""),
        (delete, 0, 0, "deleted", b""),
        (put, 0, NO_EXPIRY, "deleted", b"refused"),
        (check | joins, 0, 0, "count", b""),
        (absent_since, 0, 0, "deleted", b""),
    ]
    ops = b""
    for kind, condition, number, leaf, value in operations:
        key = redis_key(copy, leaf).encode()
        ops += struct.pack("<BBQH", kind, condition, number, len(key)) + key + struct.pack("<I", len(value)) + value
    rows = session.ask("CacheApply", redis_key(copy, ""), ops=ops)["rows"]
    return [list(row) for row in struct.iter_unpack("<QI", rows)]


def fetch(session: Session, key: str) -> tuple[int, int, bytes]:
    """The version, the remaining time to live and the value of a key."""
    row = session.ask("CacheFetch", key)["rows"]
    version, _, left_ms = struct.unpack_from("<QIQ", row)
    return version, left_ms, row[20:]


def lists(build: Build, copy: str) -> Facts:
    session = Session(build, f"{copy} lists").open()
    results = apply_list(session, copy)
    build.rows(f"{ADMIN} auth principal add {copy}-scripts --allow script:run")
    return {
        "results": results,
        "version": fetch(session, redis_key(copy, "century"))[0],
        "token": build.tool(f"{ADMIN} auth token create {copy}-scripts")["token"],
    }


def growth(build: Build, copy: str) -> Facts:
    """Comes first, so that all other state is written to shards that were split."""
    build.rows("cluster split --shards 4 --ignore-old-clients")
    setting, value = {"snap": ("locks-max", 12_345), "log": ("waiters-max", 1)}[copy]
    build.rows(f"cluster config set {setting} {value}")
    return {setting: value}


def lending(build: Build, copy: str) -> Facts:
    """Leaves a namespace that never evicts and has no budget."""
    build.rows(f"{ADMIN} cache namespace set {copy}-free --eviction never")
    return {"version": build.tool(f"cache put {copy}-free/key kept")["version"]}


def runs(build: Build, copy: str) -> Facts:
    """Sends calls of two sessions in one packet, so that they share a log entry."""
    one, other = Session(build, f"{copy} run").open(), Session(build, f"{copy} run 2").open()
    key, frames = f"{copy}/run", b""
    for writer, confirmed, value in [(one, 1, b"a"), (one, 1, b"b"), (one, 3, b"c"), (other, 1, b"d")]:
        fields = writer.numbered("CacheAppend", key, {"value": value}) | {"answered_below": confirmed}
        body = raw.encode("CacheAppend", **fields)
        frames += raw.frame(raw.MESSAGES["CacheAppend"][0], 1 << 40, body, one.shard(key.encode()), 60_000)
    one.connection.socket.sendall(frames)
    return {"version": one.token("CacheAppend", key, value=b"e")}


def epoch_of(session: Session) -> int:
    return int(session.client.ask("CacheUsage", 0, databases=0)["version"])


def layouts(build: Build, copy: str) -> Facts:
    """Converts the Redis databases there and back while they are empty, and writes a key under a hold."""
    if copy == COPIES[0]:
        for layout in ("single", "spread"):
            build.rows(f"cluster resp-layout {layout}")
    session, key = Session(build, f"{copy} hold").open(), redis_key(copy, "staged")
    while (epoch := epoch_of(session)) & 7:
        time.sleep(0.05)
    (hold,) = struct.unpack_from("<Q", session.ask("CacheHold", key, epoch=epoch)["rows"])
    put = struct.pack("<BBQH", 2, 0, NO_EXPIRY, len(key)) + key.encode() + struct.pack("<I", 4) + b"held"
    stage, commit = 1, 2
    session.ask("CacheHold", key, epoch=epoch, hold=hold, step=stage, ops=put)
    session.ask("CacheHold", key, epoch=epoch, hold=hold, step=commit)
    return {"epoch": epoch}


def subscriptions(build: Build, copy: str) -> Facts:
    """Leaves a topic without a default subscription, whose bodies are shared by messages and a dead letter."""
    name = f"{copy}/events"
    build.rows(f"queue create {name} --partitions 2 --retain 1d")
    build.rows(f"queue subscribe {name} orders --filter type^=order.")
    build.rows(f"queue subscribe {name} newest --drop-oldest --messages-max 1")
    build.rows(f"queue unsubscribe {name} default")
    for kind in ("order.new", "user.new", "order.paid"):
        build.rows(f"queue push {name} {kind} --group g --header type={kind}")
    build.rows(f"queue subscribe {name} all --from-retained --deliveries-max 1")
    message = build.tool(f"queue pop {name} --subscription all --wait 1m")
    build.rows(f"queue nack {name} {message['id']} --subscription all --delivery 1")
    return {"name": name}


def auto_eviction(build: Build, copy: str) -> Facts:
    """Leaves a namespace that chooses its eviction algorithm."""
    policy: Facts = build.tool(f"{ADMIN} cache namespace set {copy}-auto --budget 4KiB --eviction auto")
    return policy


def chosen_leaders(build: Build, copy: str) -> Facts:
    """Leaves a shard that is pinned to the node, and the node cordoned."""
    group = 1 + COPIES.index(copy)
    build.tool(f"{ADMIN} cluster uncordon 1")
    build.tool(f"{ADMIN} cluster transfer-leader {group} 1")
    build.tool(f"{ADMIN} cluster cordon 1")
    return {"group": group}


def collections_client(build: Build, copy: str, level: int) -> redis_port.Client:
    """A connection to the database with a copy's collections, which no other kind of state uses."""
    client = redis_port.Client(build, redis_address(level))
    client.call(f"SELECT {len(COPIES) + COPIES.index(copy)}")
    return client


def published(session: Session, shard: int, cursor: int) -> Any:
    """A shard's messages from `cursor` on, and the next cursor. With 0, only the current cursor."""
    return session.client.ask("ChannelWatch", shard, cursor=cursor, wait_ms=0, modulus=session.client.shards)


def collections(build: Build, copy: str) -> Facts:
    """Leaves a small collection of each type, two that are trees, and a published message."""
    client, watcher = collections_client(build, copy, newest_level(build)), Session(build, f"{copy} channel")
    before = [published(watcher, shard, 0)["cursor"] for shard in range(watcher.client.shards)]
    for command in [
        f"RPUSH list b '' b {copy}",
        "LPUSH list a",
        f"HSET hash copy {copy} empty '' count 40 deleted x",
        "HINCRBY hash count 1",
        "HDEL hash deleted",
        f"SADD set 7 '' {copy} deleted",
        "SREM set deleted",
        f"ZADD zset inf top 1.5 {copy} 1.5 a -2 negative -inf bottom",
        f"XADD stream 1-1 copy {copy} empty ''",
        "XADD stream 2-0 n 2",
        # This id is far ahead of the clock, so it alone decides the next one.
        "XADD stream 9000000000000-5 n 3",
        "XDEL stream 9000000000000-5",
        "RPUSH long-list " + " ".join(str(n) for n in range(301)),
        "LPOP long-list",
        "ZADD long-zset " + " ".join(f"{-n} {n}" for n in range(301)),
        "ZREM long-zset 0",
        f"HSET expiring copy {copy}",
        f"PEXPIRE expiring {CENTURY_MS}",
        f"PUBLISH {copy}-news hello",
    ]:
        if (reply := client.call(command)).marker == "-":
            raise RuntimeError(f"{command}: {reply}")
    after = [published(watcher, shard, cursor) for shard, cursor in enumerate(before)]
    (shard,) = (n for n, it in enumerate(after) if it["rows"])
    return {"shard": shard, "before": before[shard], "after": after[shard]["cursor"]}


KINDS = {
    growth: 17,
    layouts: 22,
    sessions: 1,
    locks: 1,
    queues: 1,
    cache: 1,
    transactions: 6,
    topics: 12,
    namespaces: 11,
    never_evict: 14,
    gateways: 15,
    principals: 16,
    lists: 18,
    claims: 19,
    setters: 19,
    lending: 20,
    runs: 21,
    subscriptions: 23,
    auto_eviction: 24,
    chosen_leaders: 24,
    collections: 24,
}
"""Each kind of state, and the level from which it exists."""


def fill_log(build: Build, data: Path) -> None:
    """Writes until the log has been reclaimed, so that each shard has a snapshot of all that was written so far."""
    filler = Session(build, "filler").open()
    keys = {filler.shard(f"filler-{n}".encode()): f"filler-{n}" for n in range(20)}.values()
    # A new log is small, so there may be snapshots from before the last write.
    earlier = set(data.rglob("*.snap"))
    for _ in range(100):
        snapshots = set(data.rglob("*.snap"))
        if len(snapshots) >= 1 + len(keys) and len(snapshots - earlier) >= len(keys) and len(snapshots & earlier) <= 1:
            break
        for key in keys:
            build.rows(f"cache put {key} -", stdin=bytes(1 << 20))
    else:
        raise RuntimeError("the node made no snapshots")
    for key in keys:
        filler.ask("CacheDelete", key)


def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    member.uid, member.gid, member.uname, member.gname, member.mtime = 0, 0, "", "", 0
    return member


def newest_level(build: Build) -> int:
    return int(tomllib.loads(build.run("tercetd --check-config").stdout.decode())["level-max"])


def write(build: Build) -> Path:
    level = newest_level(build)
    node = start(build, level)
    written: Facts = {"level": level, "unix": int(time.time())}
    for copy in COPIES:
        written[copy] = {kind.__name__: kind(build, copy) for kind, since in KINDS.items() if since <= level}
        if copy == "snap":
            fill_log(build, build.scratch / "node-1")
    build.rows("cluster backup backup")
    if node.stop() != 0:
        raise RuntimeError(node.log.read_text())
    (build.scratch / "written.json").write_text(json.dumps(written, indent=1))

    file = STORED / f"level-{level}.tar.xz"
    # The dictionary of this preset spans the log, so what the snapshots and the backup repeat takes little room.
    with tarfile.open(file, "w:xz", preset=9) as archive:
        for name in ["written.json", "backup", "node-1"]:
            archive.add(build.scratch / name, name, filter=anonymous)
    return file


if __name__ == "__main__":
    with nodes.build(Path(sys.argv[1])) as programs:
        print(file := write(programs), file.stat().st_size, "bytes")
