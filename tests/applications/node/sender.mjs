// Sends each argument to a queue and to a topic with the SDK's default retries:
// sender.mjs QUEUE_URL TOPIC_ARN BODY...

import { SNS } from "@aws-sdk/client-sns";
import { SQS } from "@aws-sdk/client-sqs";

const [QueueUrl, TopicArn, ...bodies] = process.argv.slice(2);
for (const body of bodies) {
  await new SQS().sendMessage({ QueueUrl, MessageBody: body });
  await new SNS().publish({ TopicArn, Message: body });
}
