"""Checks that the client-side cache of redis-py sees each write that goes through another node."""

import itertools
import os
import time
import traceback

import redis
from progress import note
from redis.cache import CacheConfig

KEY = "redis-py"
reader = redis.from_url(os.environ["REDIS_URL"], protocol=3, cache_config=CacheConfig())
writer = redis.from_url(os.environ["OTHER_REDIS_URL"])


def retry(command, *arguments):
    while True:
        try:
            return command(*arguments)
        except redis.RedisError:
            traceback.print_exc()
            time.sleep(0.1)


for number in itertools.count():
    retry(writer.set, KEY, number)
    # Without an invalidation, the round never ends.
    while retry(reader.get, KEY) != str(number).encode():
        time.sleep(0.01)
    if reader.get_cache().size > 0:
        note("redis-py.done", number)
    time.sleep(0.1)
