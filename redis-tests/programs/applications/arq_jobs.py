"""The worker and the producer for arq."""

import asyncio
import os
import sys
import traceback

# arq needs an older redis-py than the other programs.
sys.path.insert(0, os.environ["ARQ_PATH"])

import arq
from progress import job, note

SETTINGS = arq.connections.RedisSettings.from_dsn(os.environ["REDIS_URL"])


async def work(_context, number):
    await asyncio.to_thread(job, "arq", number)


async def produce():
    pool = await arq.create_pool(SETTINGS)
    for number in range(10_000):
        await asyncio.sleep(0.25)
        try:
            # The result is None if the slot moves or the connection breaks between WATCH and EXEC.
            if await pool.enqueue_job("work", number):
                note("arq.accepted", number)
        except Exception:
            traceback.print_exc()


if sys.argv[1] == "produce":
    asyncio.run(produce())
else:
    arq.Worker([work], redis_settings=SETTINGS, max_jobs=1, poll_delay=0.05).run()
