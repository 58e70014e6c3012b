"""Clients and helpers for the tests."""

import contextlib
import itertools
import socket
import ssl
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from docs.examples.raw_client import shard_of
from harness.compat.tools.nodes import wait_for
from harness.redis.cluster import token_of

SHARDS = 3
MIB = 1 << 20
DAY = 86_400
TIMEOUT = 30
# A script that starts with this has no shortcut, and so runs on a Lua thread.
NEEDS_LUA = "do end "
ONE_FROM_LUA = NEEDS_LUA + "return 1"
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"


def connect(node, **options):
    """A redis-py client that never retries, so that it neither hides an error nor repeats a write."""
    return redis.Redis("127.0.0.1", node.port, retry=Retry(NoBackoff(), 0), socket_timeout=TIMEOUT, **options)


def key_in(shard, stem="key", shards=SHARDS):
    """A key of database 0 that belongs to this shard."""
    keys = (f"{stem}{n}" for n in itertools.count())
    return next(key for key in keys if shard_of(f"redis0/{key}".encode(), shards) == shard)


def in_parallel(work, arguments):
    with ThreadPoolExecutor(len(arguments)) as pool:
        return list(pool.map(work, arguments))


@contextlib.contextmanager
def repeating(steps):
    """Calls each step in a loop on its own thread until the block ends, and then raises what any of them raised."""
    stop = threading.Event()

    def repeat(step):
        while not stop.is_set():
            step()

    with ThreadPoolExecutor(len(steps)) as pool:
        loops = [pool.submit(repeat, step) for step in steps]
        try:
            yield
        finally:
            stop.set()
            for loop in loops:
                loop.result()


def encode(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Raw:
    """A RESP2 connection. Statuses and errors are `str` with their first character, and bulk strings are `bytes`."""

    def __init__(self, node, tls=None):
        self.socket = socket.create_connection(("127.0.0.1", node.port), TIMEOUT)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost")
        self.input = self.socket.makefile("rb")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.input.close()
        self.socket.close()

    def __call__(self, *words):
        self.send(*words)
        return self.read()

    def send(self, *words):
        self.socket.sendall(encode(*words))

    def info(self, section):
        return dict(line.split(":", 1) for line in self("INFO", section).decode().splitlines() if ":" in line)

    def transaction(self, *commands):
        return self.pipeline(("MULTI",), *commands, ("EXEC",))[-1]

    def pipeline(self, *commands):
        self.socket.sendall(b"".join(encode(*command) for command in commands))
        return [self.read() for _ in commands]

    def read(self):
        line = self.input.readline()
        if not line:
            raise ConnectionResetError("the server closed the connection")
        kind, rest = line[:1], line[1:-2]
        if kind in b"+-":
            return line[:-2].decode()
        number = int(rest)
        if kind == b":":
            return number
        if number < 0:
            return None
        return self.input.read(number + 2)[:-2] if kind == b"$" else [self.read() for _ in range(number)]


def add_tenant(cluster, permissions):
    """Adds a principal, with a role of the same name. Returns that name and a token."""
    name = f"app-{uuid.uuid4().hex}"
    cluster.tool(f"auth principal add {name} " + " ".join(f"--allow {it}" for it in permissions))
    return name, token_of(cluster.build.run(f"tercet auth token create {name}").stdout.decode())


def logged_in(node, token):
    """A connection to a node of a secure cluster."""
    raw = Raw(node, ssl.create_default_context(cafile=node.cluster.ca))
    wait_for("the node to learn of the token", lambda: raw("AUTH", token) == "+OK")
    return raw
