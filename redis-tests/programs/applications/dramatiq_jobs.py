"""The actor and the producer for Dramatiq."""

import os
import time
import traceback

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from progress import job, note

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"]))
actor = dramatiq.actor(job)

if __name__ == "__main__":
    for number in range(10_000):
        time.sleep(0.25)
        try:
            actor.send("dramatiq", number)
            note("dramatiq.accepted", number)
        except Exception:
            traceback.print_exc()
