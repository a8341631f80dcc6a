"""Uses Django's cache with keys on all shards."""

import os

from django.conf import settings
from django.core.cache import cache

BACKEND = "django.core.cache.backends.redis.RedisCache"
settings.configure(CACHES={"default": {"BACKEND": BACKEND, "LOCATION": os.environ["REDIS_URL"]}})

values = {f"key{number}": number for number in range(100)}
cache.set_many(values, timeout=600)
assert cache.get_many(values) == values
for key, value in values.items():
    assert not cache.add(key, 0) and cache.touch(key, 900) and cache.incr(key) == value + 1
cache.delete_many(list(values)[:50])
assert list(cache.get_many(values)) == list(values)[50:]
cache.clear()
assert cache.get_many(values) == {}
