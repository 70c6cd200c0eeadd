// Sends each line of its input to a queue, and prints the id of the message: node producer.js QUEUE

import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { connect, isTemporary } from "./connection.js";

// The server remembers an idempotency key for five minutes, so all attempts must end before that.
const REPEAT_FOR_MS = 180_000;

async function send(stub, queue, body) {
  // All attempts have the same key, so the message is stored once.
  const request = { queue, messages: [{ body }], idempotencyKey: randomUUID() };
  const deadline = performance.now() + REPEAT_FOR_MS;

  while (true) {
    try {
      const reply = await promisify(stub.Send).call(stub, request);
      return reply.messageIds[0];
    } catch (error) {
      if (!isTemporary(error) || performance.now() > deadline) throw error;
      console.error(`repeating a send: ${error.message}`);
      await sleep(1000);
    }
  }
}

const queue = process.argv[2];
if (!queue) throw new Error("usage: node producer.js QUEUE");

const stub = connect();
for await (const line of createInterface({ input: process.stdin })) {
  if (line === "") continue;
  console.log(await send(stub, queue, Buffer.from(line)));
}
stub.close();
