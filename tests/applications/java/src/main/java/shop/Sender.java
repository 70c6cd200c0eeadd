package shop;

import java.util.Arrays;
import software.amazon.awssdk.services.sns.SnsClient;
import software.amazon.awssdk.services.sqs.SqsClient;

/** Sends each argument to a queue and to a topic with the SDK's default retries: QUEUE_URL TOPIC_ARN BODY... */
public class Sender {
  public static void main(String[] arguments) {
    try (var sqs = SqsClient.create(); var sns = SnsClient.create()) {
      for (var body : Arrays.copyOfRange(arguments, 2, arguments.length)) {
        sqs.sendMessage(request -> request.queueUrl(arguments[0]).messageBody(body));
        sns.publish(request -> request.topicArn(arguments[1]).message(body));
      }
    }
  }
}
