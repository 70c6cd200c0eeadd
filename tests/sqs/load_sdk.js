// Sends with the AWS SDK for JavaScript until stdin closes, then checks that each send arrived
// once. The SDK verifies the MD5 of every message.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { QueueDoesNotExist, SQS } from "@aws-sdk/client-sqs";

// Only the retries of the SDK itself are at work: an error that arrives here fails the test.
const sqs = new SQS({ maxAttempts: 10 });
await assert.rejects(sqs.getQueueUrl({ QueueName: "missing" }), QueueDoesNotExist);
const { QueueUrl } = await sqs.createQueue({
  QueueName: "js",
  Attributes: { VisibilityTimeout: "2" },
});

let isStopped = false;
process.stdin.on("end", () => (isStopped = true)).resume();
const MessageAttributes = { raw: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) } };
const sent = new Map();
while (!isStopped) {
  const MessageBody = `é${sent.size}`;
  const { MessageId } = await sqs.sendMessage({ QueueUrl, MessageBody, MessageAttributes });
  sent.set(MessageId, MessageBody);
  console.log("progress");
  await sleep(20);
}

const received = new Map();
const deadline = Date.now() + 60_000;
for (;;) {
  assert(Date.now() < deadline, "the queue does not become empty");
  const { Messages } = await sqs.receiveMessage({
    QueueUrl,
    MaxNumberOfMessages: 10,
    WaitTimeSeconds: 1,
    MessageAttributeNames: ["All"],
  });
  if (Messages) {
    for (const message of Messages) {
      assert.deepEqual([...(message.MessageAttributes?.raw.BinaryValue ?? [])], [0, 255]);
      received.set(message.MessageId, message.Body);
    }
    const Entries = Messages.map(({ MessageId, ReceiptHandle }) => ({
      Id: MessageId,
      ReceiptHandle,
    }));
    assert.equal((await sqs.deleteMessageBatch({ QueueUrl, Entries })).Failed, undefined);
    continue;
  }
  const { Attributes } = await sqs.getQueueAttributes({
    QueueUrl,
    AttributeNames: ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"],
  });
  if (Object.values(Attributes ?? {}).join() === "0,0") break;
}
assert.deepEqual(received, sent);
