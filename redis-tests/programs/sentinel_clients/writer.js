// The Sentinel client of ioredis. See faults/scenarios/sentinel_clients.rs for its interface.
const Redis = require("ioredis");

const [name, key, ...hosts] = process.argv.slice(2);
const redis = new Redis({
  name,
  db: 3,
  sentinels: hosts.map(host => ({ host, port: 26379 })),
  connectTimeout: 1000,
  sentinelCommandTimeout: 1000,
  // Commands have no timeout. So only the event +switch-master ends the wait for a silent primary.
  failoverDetector: true,
});
redis.on("error", error => console.error(error.message));

(async () => {
  for (let number = 0; ; number++) {
    await redis.rpush(key, number).then(() => console.log(`${number}`), error => console.error(number, error.message));
    await new Promise(next => setTimeout(next, 5));
  }
})();
