import com.google.protobuf.ByteString;
import io.grpc.StatusException;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.time.Instant;
import java.util.UUID;
import tercet.queue.v1.NewMessage;
import tercet.queue.v1.QueueGrpc.QueueBlockingV2Stub;
import tercet.queue.v1.SendRequest;

/** Sends each line of its input to a queue, and prints the id of the message. */
public final class Producer {
  /** The server remembers an idempotency key for five minutes, so all attempts must end before that. */
  private static final Duration REPEAT_FOR = Duration.ofMinutes(3);

  static String send(QueueBlockingV2Stub stub, String queue, ByteString body)
      throws StatusException, InterruptedException {
    // All attempts have the same key, so the message is stored once.
    var request =
        SendRequest.newBuilder()
            .setQueue(queue)
            .addMessages(NewMessage.newBuilder().setBody(body))
            .setIdempotencyKey(UUID.randomUUID().toString())
            .build();
    var deadline = Instant.now().plus(REPEAT_FOR);

    while (true) {
      try {
        return stub.send(request).getMessageIds(0);
      } catch (StatusException error) {
        if (!Connection.isTemporary(error) || Instant.now().isAfter(deadline)) {
          throw error;
        }
        System.err.println("repeating a send: " + error.getMessage());
        Thread.sleep(1000);
      }
    }
  }

  public static void main(String[] args) throws Exception {
    if (args.length != 1) {
      throw new IllegalArgumentException("usage: Producer QUEUE");
    }
    var stub = Connection.connect();

    var lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (var line = lines.readLine(); line != null; line = lines.readLine()) {
      if (!line.isEmpty()) {
        System.out.println(send(stub, args[0], ByteString.copyFromUtf8(line)));
      }
    }
  }
}
