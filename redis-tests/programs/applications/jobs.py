"""The job and the producers for Celery and RQ. See redis-tests/faults/scenarios/applications.rs."""

import os
import sys
import time
import traceback

import celery
import redis
import rq

URL = os.environ["REDIS_URL"]
app = celery.Celery(broker=URL)


def note(file, number):
    with open(file, "a") as out:
        print(number, file=out)


def job(name, number):
    note(f"{name}.begun", number)
    while os.path.exists("hold"):
        time.sleep(0.05)
    note(f"{name}.done", number)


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
