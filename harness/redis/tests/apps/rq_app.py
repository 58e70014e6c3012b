"""RQ: `check` tries its features, and `produce FIRST END` prints each job that the server has acknowledged."""

import sys
import time
from datetime import timedelta

import redis
from common import TIMEOUT, URL, acknowledge, numbers, recorded, until
from rq import Queue, Retry, Worker
from rq.command import send_stop_job_command

connection = redis.Redis.from_url(URL, socket_timeout=TIMEOUT)
queue = Queue(connection=connection)


def check():
    jobs = [queue.enqueue("common.record", n) for n in range(10)]
    queue.enqueue("common.record", 10, depends_on=jobs)
    queue.enqueue_in(timedelta(seconds=1), "common.record", 11)
    assert queue.enqueue("operator.add", 2, 3).latest_result(timeout=TIMEOUT).return_value == 5

    failing = queue.enqueue("operator.truediv", 1, 0, retry=Retry(max=2))
    until("the retries", lambda: failing in queue.failed_job_registry)
    assert failing.get_status() == "failed" and "ZeroDivisionError" in failing.latest_result().exc_string

    # The command reaches the worker through a channel.
    endless = queue.enqueue(time.sleep, 600)
    until("the job to start", lambda: Worker.all(queue=queue)[0].get_current_job_id() == endless.id)
    until("the job to have a worker", lambda: queue.fetch_job(endless.id).worker_name)
    send_stop_job_command(connection, endless.id)
    until("the job to stop", lambda: endless.get_status() == "stopped")

    until("all jobs", lambda: queue.finished_job_registry.count == 13)
    assert (recorded(), len(queue), Worker.count(queue=queue)) == (list(range(12)), 0, 1)


def produce():
    for number in numbers():
        queue.enqueue("common.record", number)
        acknowledge(number)


if __name__ == "__main__":
    {"check": check, "produce": produce}[sys.argv[1]]()
