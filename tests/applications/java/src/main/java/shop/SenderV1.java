package shop;

import com.amazonaws.client.builder.AwsClientBuilder.EndpointConfiguration;
import com.amazonaws.services.sns.AmazonSNSClientBuilder;
import com.amazonaws.services.sqs.AmazonSQSClientBuilder;
import java.util.Arrays;

/** As Sender, with version 1 of the SDK. That one ignores AWS_ENDPOINT_URL. */
public class SenderV1 {
  public static void main(String[] arguments) {
    var endpoint = new EndpointConfiguration(System.getenv("AWS_ENDPOINT_URL"), "us-east-1");
    var sqs = AmazonSQSClientBuilder.standard().withEndpointConfiguration(endpoint).build();
    var sns = AmazonSNSClientBuilder.standard().withEndpointConfiguration(endpoint).build();

    for (var body : Arrays.copyOfRange(arguments, 2, arguments.length)) {
      sqs.sendMessage(arguments[0], body);
      sns.publish(arguments[1], body);
    }
  }
}
