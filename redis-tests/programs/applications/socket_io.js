// Two Socket.IO servers with the sharded adapter, on different nodes. In each round, one server
// sends to the rooms of a client of the other, and looks that client up.

const fs = require("node:fs");
const http = require("node:http");
const { once } = require("node:events");
const { setTimeout: sleep } = require("node:timers/promises");
const { createShardedAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");

// Each room has its own channel, and there are enough of them for all shards.
const ROOMS = Array.from({ length: 12 }, (_, index) => `room${index}`);

async function serve(url) {
  const connect = () => createClient({ url }).on("error", console.error).connect();
  const adapter = createShardedAdapter(await connect(), await connect());
  const listener = http.createServer();
  const server = new Server(listener, { adapter });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  server.on("connection", (socket) => socket.join(ROOMS));
  return server;
}

async function main() {
  const sender = await serve(process.env.OTHER_REDIS_URL);
  const receiver = await serve(process.env.REDIS_URL);
  const client = io(`ws://127.0.0.1:${receiver.httpServer.address().port}`);
  const latest = {};
  client.on("chat", (room, number) => {
    if (number <= latest[room]) throw new Error(`${room} gets ${number} after ${latest[room]}`);
    latest[room] = number;
  });

  // Pub/Sub may lose messages in a failover, so an incomplete round merely does not count.
  for (let number = 0; ; number++) {
    for (const room of ROOMS) sender.to(room).emit("chat", room, number);
    const sockets = await sender.fetchSockets().catch(console.error);
    await sleep(200);
    if (sockets?.length === 1 && ROOMS.every((room) => latest[room] === number)) {
      fs.appendFileSync("socket.io.done", `${number}\n`);
    }
  }
}

main();
