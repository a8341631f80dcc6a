// Checks that the client-side cache of node-redis sees each write that goes through another node.

const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { BasicClientSideCache, createClient } = require("redis");

const KEY = "node-redis";
const connect = (options) => createClient(options).on("error", console.error).connect();

async function main() {
  const cache = new BasicClientSideCache();
  const reader = await connect({ url: process.env.REDIS_URL, RESP: 3, clientSideCache: cache });
  const writer = await connect({ url: process.env.OTHER_REDIS_URL });
  const read = () => reader.get(KEY).catch(console.error);

  for (let number = 0; ; number++) {
    while (!(await writer.set(KEY, number).catch(console.error))) await sleep(100);
    // Without an invalidation, the round never ends.
    while ((await read()) !== String(number)) await sleep(10);

    const hits = cache.stats().hitCount;
    await read();
    if (cache.stats().hitCount > hits) fs.appendFileSync("node-redis.done", `${number}\n`);
    await sleep(100);
  }
}

main();
