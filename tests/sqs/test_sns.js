// SNS through the AWS SDK for JavaScript. Run against `tercet dev`, with the usual AWS_* variables.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { test } from "node:test";
import { SNS } from "@aws-sdk/client-sns";
import { SQS } from "@aws-sdk/client-sqs";

const sns = new SNS();
const sqs = new SQS();

/** Creates a topic and a queue, and subscribes the queue with these attributes. */
async function createSubscribedQueue(Attributes, isFifo = false) {
  const name = randomUUID() + (isFifo ? ".fifo" : "");
  const { TopicArn } = await sns.createTopic({
    Name: name,
    Attributes: isFifo ? { FifoTopic: "true", ContentBasedDeduplication: "true" } : undefined,
  });
  const { QueueUrl } = await sqs.createQueue({
    QueueName: name,
    Attributes: isFifo ? { FifoQueue: "true" } : undefined,
  });
  const queue = await sqs.getQueueAttributes({ QueueUrl, AttributeNames: ["QueueArn"] });
  const Endpoint = queue.Attributes?.QueueArn;
  await sns.subscribe({ TopicArn, Protocol: "sqs", Endpoint, Attributes });
  return { TopicArn, QueueUrl };
}

/** A short poll. The SDK verifies the MD5 of each body. */
async function receive(QueueUrl) {
  const { Messages = [] } = await sqs.receiveMessage({
    QueueUrl,
    MaxNumberOfMessages: 10,
    MessageAttributeNames: ["All"],
    MessageSystemAttributeNames: ["All"],
  });
  return Messages;
}

test("a filter selects raw messages by their attributes", async () => {
  const { TopicArn, QueueUrl } = await createSubscribedQueue({
    RawMessageDelivery: "true",
    FilterPolicy: JSON.stringify({ kg: [{ numeric: [">", 30] }] }),
  });
  const attributesOf = (kg) => ({
    kg: { DataType: "Number", StringValue: String(kg) },
    raw: { DataType: "Binary", BinaryValue: Uint8Array.of(0, 255) },
  });
  for (const kg of [30, 31]) {
    await sns.publish({ TopicArn, Message: `é ${kg}`, MessageAttributes: attributesOf(kg) });
  }
  const found = (await receive(QueueUrl)).map((each) => [each.Body, each.MessageAttributes]);
  assert.deepEqual(found, [["é 31", attributesOf(31)]]);
});

test("a batch succeeds although a filter on the body drops some of it", async () => {
  const { TopicArn, QueueUrl } = await createSubscribedQueue({
    FilterPolicyScope: "MessageBody",
    FilterPolicy: JSON.stringify({ order: { depot: [{ prefix: "east-" }] } }),
  });
  const entries = ["north", "east-1", "south"].map((depot) => ({
    Id: depot,
    Message: JSON.stringify({ order: { depot } }),
  }));
  const { Successful = [], Failed = [] } = await sns.publishBatch({
    TopicArn,
    PublishBatchRequestEntries: entries,
  });
  assert.deepEqual([Successful.map(({ Id }) => Id), Failed], [entries.map(({ Id }) => Id), []]);
  const envelopes = (await receive(QueueUrl)).map(({ Body = "" }) => JSON.parse(Body));
  assert.deepEqual(
    envelopes.map((envelope) => [envelope.TopicArn, envelope.MessageId, envelope.Message]),
    [[TopicArn, Successful[1].MessageId, entries[1].Message]],
  );
});

test("a FIFO topic deduplicates and keeps the order", async () => {
  const { TopicArn, QueueUrl } = await createSubscribedQueue({ RawMessageDelivery: "true" }, true);
  const numbers = [];
  for (const Message of "abac") {
    const { SequenceNumber } = await sns.publish({ TopicArn, Message, MessageGroupId: "g" });
    numbers.push(BigInt(SequenceNumber ?? "no number"));
  }
  assert(numbers[0] < numbers[1] && numbers[1] < numbers[3], `${numbers}`);
  const found = (await receive(QueueUrl)).map((m) => `${m.Attributes?.MessageGroupId}:${m.Body}`);
  assert.deepEqual(found, ["g:a", "g:b", "g:c"]);
});

test("errors have the names of the SDK's classes", async () => {
  const { TopicArn } = await createSubscribedQueue({});
  const missing = `${TopicArn}-missing`;
  const publish = (params) => sns.publish({ TopicArn, Message: "m", ...params });
  const batch = (...ids) => {
    const PublishBatchRequestEntries = ids.map((Id) => ({ Id, Message: "m".repeat(100_000) }));
    return sns.publishBatch({ TopicArn, PublishBatchRequestEntries });
  };
  const number = { DataType: "Number", StringValue: "one" };
  const Tags = Array.from({ length: 51 }, (_, index) => ({ Key: `k${index}`, Value: "" }));
  const calls = {
    NotFoundException: () => publish({ TopicArn: missing }),
    ResourceNotFoundException: () => sns.listTagsForResource({ ResourceArn: missing }),
    InvalidParameterException: () => publish({ Message: "" }),
    InvalidParameterValueException: () => publish({ MessageAttributes: { number } }),
    TagLimitExceededException: () => sns.tagResource({ ResourceArn: TopicArn, Tags }),
    EmptyBatchRequestException: () => batch(),
    BatchEntryIdsNotDistinctException: () => batch("a", "a"),
    InvalidBatchEntryIdException: () => batch("a.b"),
    BatchRequestTooLongException: () => batch("a", "b", "c"),
  };
  for (const [name, call] of Object.entries(calls)) await assert.rejects(call, { name });
});
