// A worker of sqs-consumer: worker.mjs QUEUE_URL

import { Consumer } from "sqs-consumer";

const consumer = Consumer.create({
  queueUrl: process.argv[2],
  handleMessage: async (message) => {
    if (message.Body?.startsWith("poison")) throw new Error("a poison message");
    console.log("done", message.Body);
    return message;
  },
});
consumer.on("error", (error) => console.error("sqs-consumer:", error.message));
consumer.start();
