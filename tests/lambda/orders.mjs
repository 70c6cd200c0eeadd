// A handler as it is written for AWS Lambda. An order that asks for it fails at its first delivery.

import { appendFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { BatchProcessor, EventType, processPartialResponse } from "@aws-lambda-powertools/batch";

const processor = new BatchProcessor(EventType.SQS);

async function book(record) {
  const order = JSON.parse(record.body);
  if (order.fails && record.attributes.ApproximateReceiveCount === "1") throw new Error("not yet");
  await sleep(50);
  appendFileSync("booked", `${order.number} ${process.pid}\n`);
}

export const handler = (event, context) =>
  processPartialResponse(event, book, processor, { context });
