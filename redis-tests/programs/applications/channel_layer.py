"""Sends group messages of Django Channels from one node to consumers on another."""

import asyncio
import itertools
import os
import traceback

import redis
from channels_redis.core import RedisChannelLayer
from progress import note


async def main():
    sender = RedisChannelLayer([os.environ["OTHER_REDIS_URL"]])
    consumers = {}
    for _ in range(3):
        layer = RedisChannelLayer([os.environ["REDIS_URL"]])
        channel = await layer.new_channel()
        await layer.group_add("room", channel)
        consumers[channel] = layer

    for number in itertools.count():
        await asyncio.sleep(0.1)
        try:
            await sender.group_send("room", {"type": "chat", "number": number})
            for channel, layer in consumers.items():
                # An interrupted round may have left its message behind.
                while (await layer.receive(channel))["number"] != number:
                    pass
            note("channels.done", number)
        except redis.RedisError:
            traceback.print_exc()


asyncio.run(main())
