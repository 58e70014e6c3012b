"""Helpers that let one blocking test drive both APIs."""

import asyncio
import contextlib
import inspect
import subprocess
import sys
import textwrap
import threading
from collections.abc import AsyncGenerator

import tercet.asyncio
from harness.compat.tools.nodes import TIMEOUT

# With the default timeouts, unoptimized nodes on a busy machine hold elections that no test asked for.
PATIENT = "--election-timeout-min-ms 600 --election-timeout-max-ms 1200"
DEADLINE = 30


class Blocking:
    """An object of the asyncio API, whose coroutines run on an event loop in another thread."""

    def __init__(self, target, loop):
        self.target, self.loop = target, loop

    def wrap(self, value):
        if inspect.isawaitable(value):
            value = asyncio.run_coroutine_threadsafe(asyncio.wait_for(value, TIMEOUT), self.loop).result()
        is_api = type(value).__module__.startswith("tercet.asyncio") or inspect.isasyncgen(value)
        return Blocking(value, self.loop) if is_api or callable(value) else value

    def __getattr__(self, name):
        return self.wrap(getattr(self.target, name))

    def __call__(self, *args, **kwargs):
        return self.wrap(self.target(*map(unwrap, args), **{name: unwrap(it) for name, it in kwargs.items()}))

    def __enter__(self):
        return self.__aenter__()

    def __exit__(self, *error):
        return self.__aexit__(*error)

    def __iter__(self):
        return self.__aiter__()

    def __next__(self):
        # An event loop finalizes only the generators that began on its thread.
        async def step():
            return await anext(self.target)

        try:
            return self.wrap(step())
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self):
        return self.aclose() if isinstance(self.target, AsyncGenerator) else self.wrap(self.target.close())


def unwrap(value):
    return value.target if isinstance(value, Blocking) else value


@contextlib.contextmanager
def asyncio_clients():
    """A constructor of asyncio clients that look like blocking ones."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    try:
        yield Blocking(tercet.asyncio.Client, loop)
        asyncio.run_coroutine_threadsafe(loop.shutdown_asyncgens(), loop).result()
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@contextlib.contextmanager
def script(cluster, text):
    """Runs a Python program that has `client`, and whose output is piped."""
    head = f"import tercet\nclient = tercet.Client({cluster.servers!r}, deadline={DEADLINE}, session_ttl=300)\n"
    command = [sys.executable, "-u", "-c", head + textwrap.dedent(text)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


def waiters(cluster, name):
    return cluster.tool(f"lock show {name}")["waiters"]
