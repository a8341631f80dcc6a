"""The Sentinel client of redis-py. See faults/scenarios/sentinel_clients.rs for its interface."""

import itertools
import sys
import time

import redis

name, key, *hosts = sys.argv[1:]
timeouts = {"socket_timeout": 1, "socket_connect_timeout": 1}
sentinel = redis.Sentinel([(host, 26379) for host in hosts], **timeouts)
primary = sentinel.master_for(name, db=3)
for number in itertools.count():
    try:
        primary.rpush(key, number)
        print(number, flush=True)
    except redis.RedisError as error:
        print(number, repr(error), file=sys.stderr, flush=True)
    time.sleep(0.005)
