"""Measures Celery's rate of empty tasks on Tercet and on one Valkey that syncs every write, in alternating rounds.

A round sends the tasks from one thread while a prefork worker runs them, and ends when the caller has all results.
"""

import argparse
import contextlib
import statistics
import time

from harness.celery import tasks
from harness.celery.deployment import Deployment, deployed, start_valkey
from harness.compat.tools.nodes import build


def rate(deployment: Deployment, count: int) -> float:
    deployment.app.set_current()
    began = time.perf_counter()
    for result in [tasks.nothing.delay() for _ in range(count)]:
        result.get(timeout=120)
    return count / (time.perf_counter() - began)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=2000)
    parser.add_argument("--concurrency", type=int, default=4)
    flags = parser.parse_args()
    with build() as built, contextlib.ExitStack() as stack:
        built.cluster(flags.nodes)
        urls = f"tercet://{','.join(built.servers)}", start_valkey(built, built.address())
        both = [stack.enter_context(deployed(url)) for url in urls]
        for deployment in both:
            deployment.worker(f"--concurrency {flags.concurrency}")
            rate(deployment, flags.tasks // 10)
        ratios = []
        for number in range(flags.rounds):
            rates = {it: rate(it, flags.tasks) for it in (both if number % 2 else both[::-1])}
            tercet, valkey = (rates[it] for it in both)
            ratios.append(tercet / valkey)
            print(f"Tercet {tercet:6.0f} tasks/s   Valkey {valkey:6.0f} tasks/s   ratio {ratios[-1]:.3f}", flush=True)
        print(f"median ratio {statistics.median(ratios):.3f}, from {min(ratios):.3f} to {max(ratios):.3f}")


if __name__ == "__main__":
    main()
