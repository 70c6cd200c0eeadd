import com.google.gson.Gson;
import com.google.gson.reflect.TypeToken;
import io.grpc.CallCredentials;
import io.grpc.CompositeChannelCredentials;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusException;
import io.grpc.TlsChannelCredentials;
import java.io.File;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Base64;
import java.util.Map;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import tercet.queue.v1.QueueGrpc;
import tercet.queue.v1.QueueGrpc.QueueBlockingV2Stub;

/** Connects to Tercet. examples/README.md explains the variables. */
final class Connection {
  static QueueBlockingV2Stub connect() throws IOException {
    var json = Files.readString(Path.of("proto/service-config.json"));
    var serviceConfig = new Gson().fromJson(json, new TypeToken<Map<String, ?>>() {});

    var channel =
        channelBuilder(System.getenv().getOrDefault("QUEUE_ADDRESS", "127.0.0.1:7101"))
            .defaultServiceConfig(serviceConfig)
            // By default, large calls are not retried.
            .perRpcBufferLimit(20 * 1024 * 1024)
            // Without pings, an idle worker would never notice that its load balancer has died.
            .keepAliveTime(30, TimeUnit.SECONDS)
            .build();
    return QueueGrpc.newBlockingV2Stub(channel);
  }

  /** Whether the same call may succeed later. */
  static boolean isTemporary(StatusException error) {
    return switch (error.getStatus().getCode()) {
      case UNAVAILABLE, DEADLINE_EXCEEDED, RESOURCE_EXHAUSTED -> true;
      // A connection that breaks in the middle of a call can cause these.
      case CANCELLED, INTERNAL, UNKNOWN -> true;
      default -> false;
    };
  }

  private static ManagedChannelBuilder<?> channelBuilder(String address) throws IOException {
    var folder = System.getenv("QUEUE_CERTS");
    if ((folder == null) != (System.getenv("QUEUE_KEY") == null)) {
      throw new IllegalArgumentException("set both QUEUE_CERTS and QUEUE_KEY, or neither");
    }
    if (folder == null) {
      return Grpc.newChannelBuilder(address, InsecureChannelCredentials.create());
    }

    var tls = TlsChannelCredentials.newBuilder().trustManager(new File(folder, "ca.crt")).build();
    return Grpc.newChannelBuilder(address, CompositeChannelCredentials.create(tls, new KeyFile()));
  }

  /** The file is read for each call, so that a rotated secret needs no restart. */
  private static final class KeyFile extends CallCredentials {
    @Override
    public void applyRequestMetadata(RequestInfo call, Executor executor, MetadataApplier applier) {
      try {
        var pair = Files.readString(Path.of(System.getenv("QUEUE_KEY"))).strip().replace(' ', ':');
        var headers = new Metadata();
        headers.put(
            Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER),
            "Basic " + Base64.getEncoder().encodeToString(pair.getBytes()));
        applier.apply(headers);
      } catch (IOException error) {
        applier.fail(Status.UNAUTHENTICATED.withCause(error));
      }
    }
  }
}
