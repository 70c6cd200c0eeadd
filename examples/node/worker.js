// Prints the id and the body of each message of a queue: node worker.js QUEUE

import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { connect, isTemporary } from "./connection.js";

// Your work goes here. A message can come twice, so doing it again must be harmless.
async function handle(message) {
  console.log(`${message.messageId} ${message.body}`);
}

async function processMessage(stub, queue, message) {
  try {
    await handle(message);
    await promisify(stub.Ack).call(stub, { queue, receipts: [message.receipt] });
  } catch (error) {
    console.error(`message ${message.messageId} may come again: ${error.message}`);
  }
}

// Processes messages until the stream breaks. Each credit asks for one more.
async function consume(stub, queue) {
  const stream = stub.Consume();
  stream.write({ queue, credits: 1 });

  for await (const reply of stream) {
    for (const message of reply.messages) {
      await processMessage(stub, queue, message);
      stream.write({ credits: 1 });
    }
  }
}

const queue = process.argv[2];
if (!queue) throw new Error("usage: node worker.js QUEUE");

const stub = connect();
while (true) {
  try {
    await consume(stub, queue);
  } catch (error) {
    if (!isTemporary(error)) throw error;
    console.error(`opening the stream again: ${error.message}`);
  }
  await sleep(1000);
}
