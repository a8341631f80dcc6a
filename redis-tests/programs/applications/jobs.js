// The worker and the producer for BullMQ. See redis-tests/faults/scenarios/applications.rs.

const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { Queue, Worker } = require("bullmq");

const options = { connection: { url: process.env.REDIS_URL } };
const note = (state, number) => fs.appendFileSync(`bullmq.${state}`, `${number}\n`);

async function work({ data: { number } }) {
  note("begun", number);
  while (fs.existsSync("hold")) await sleep(50);
  note("done", number);
}

async function produce() {
  const queue = new Queue("jobs", options).on("error", console.error);
  for (let number = 0; number < 10000; number++) {
    await sleep(100);
    await queue.add("job", { number }).then(() => note("accepted", number), console.error);
  }
}

if (process.argv[2] === "produce") produce();
else new Worker("jobs", work, options).on("error", console.error);
