"""The job and the producers for Celery and RQ. See redis-tests/faults/scenarios/applications.rs."""

import os
import sys
import time
import traceback

import celery
import redis
import rq
from progress import job, note

URL = os.environ["REDIS_URL"]
app = celery.Celery(broker=URL)
task = app.task(job, name="job")


def produce(name):
    queue = rq.Queue(connection=redis.from_url(URL))
    for number in range(10_000):
        time.sleep(0.25)
        try:
            if name == "celery":
                task.delay(name, number)
            else:
                queue.enqueue("jobs.job", name, number)
            note(f"{name}.accepted", number)
        except Exception:
            traceback.print_exc()


if __name__ == "__main__":
    produce(sys.argv[1])
