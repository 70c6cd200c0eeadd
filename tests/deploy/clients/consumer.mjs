// sqs-consumer fails a job by setting its visibility timeout to 0. That has to back off.

import assert from "node:assert/strict";
import { SQS } from "@aws-sdk/client-sqs";
import { Consumer } from "sqs-consumer";

const sqs = new SQS();
const tags = { "tercet:backoff": "1s..1s" };
const { QueueUrl } = await sqs.createQueue({ QueueName: "client-consumer", tags });
await sqs.sendMessage({ QueueUrl, MessageBody: "fails twice" });

const attempts = [];
const consumer = Consumer.create({
  queueUrl: String(QueueUrl),
  sqs,
  terminateVisibilityTimeout: true,
  handleMessage: async (message) => {
    if (attempts.push(Date.now()) < 3) throw new Error("not yet");
    return message;
  },
});
consumer.on("processing_error", () => {});
await new Promise((resolve) => consumer.on("message_processed", resolve).start());
consumer.stop({ abort: true });
assert(attempts[2] - attempts[1] > 900, `no backoff: ${attempts}`);
