import io.grpc.StatusException;
import tercet.queue.v1.AckRequest;
import tercet.queue.v1.ConsumeRequest;
import tercet.queue.v1.Message;
import tercet.queue.v1.QueueGrpc.QueueBlockingV2Stub;

/** Prints the id and the body of each message of a queue. */
public final class Worker {
  /** Your work goes here. A message can come twice, so doing it again must be harmless. */
  static void handle(Message message) {
    System.out.println(message.getMessageId() + " " + message.getBody().toStringUtf8());
  }

  static void process(QueueBlockingV2Stub stub, String queue, Message message) {
    try {
      handle(message);
      stub.ack(AckRequest.newBuilder().setQueue(queue).addReceipts(message.getReceipt()).build());
    } catch (Exception error) {
      System.err.println("message " + message.getMessageId() + " may come again: " + error);
    }
  }

  /** Processes messages until the stream breaks. Each credit asks for one more. */
  static void consume(QueueBlockingV2Stub stub, String queue)
      throws StatusException, InterruptedException {
    var stream = stub.consume();
    stream.write(ConsumeRequest.newBuilder().setQueue(queue).setCredits(1).build());

    while (stream.hasNext()) {
      for (var message : stream.read().getMessagesList()) {
        process(stub, queue, message);
        stream.write(ConsumeRequest.newBuilder().setCredits(1).build());
      }
    }
  }

  public static void main(String[] args) throws Exception {
    if (args.length != 1) {
      throw new IllegalArgumentException("usage: Worker QUEUE");
    }
    var stub = Connection.connect();

    while (true) {
      try {
        consume(stub, args[0]);
      } catch (StatusException error) {
        if (!Connection.isTemporary(error)) {
          throw error;
        }
        System.err.println("opening the stream again: " + error.getMessage());
      }
      Thread.sleep(1000);
    }
  }
}
