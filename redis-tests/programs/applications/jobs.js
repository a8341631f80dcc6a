// The workers and the producers for Bull and BullMQ.
// See redis-tests/faults/scenarios/applications.rs.

const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const Bull = require("bull");
const { Queue, Worker } = require("bullmq");

const [library, role] = process.argv.slice(2);
const url = process.env.REDIS_URL;
const options = { connection: { url } };
const note = (state, number) => fs.appendFileSync(`${library}.${state}`, `${number}\n`);

async function work({ data: { number } }) {
  note("begun", number);
  while (fs.existsSync("hold")) await sleep(50);
  note("done", number);
}

async function produce(queue) {
  queue.on("error", console.error);
  for (let number = 0; number < 10000; number++) {
    await sleep(100);
    await queue.add("job", { number }).then(() => note("accepted", number), console.error);
  }
}

if (role === "produce") produce(library === "bull" ? new Bull("jobs", url) : new Queue("jobs", options));
else if (library === "bull") new Bull("jobs", url).on("error", console.error).process("job", work);
else new Worker("jobs", work, options).on("error", console.error);
