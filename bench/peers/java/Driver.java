import java.io.BufferedInputStream;
import java.io.BufferedOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.LinkedBlockingQueue;

/** Lends a system's own Java client to the load generator. ../src/driver.rs describes the protocol. */
abstract class Driver {
    static final String QUEUE = "bench";
    static final String GROUP = "workers";
    static final int POLL_MS = 200;

    private static final int HEADER_BYTES = 32;
    private static final int BUFFER_BYTES = 64 * 1024;

    /** One thread uses it at a time. */
    interface Consumer {
        /** Returns bodies, after at most about {@link #POLL_MS}. */
        List<byte[]> receive() throws Exception;

        /** Returns when the server has confirmed the acknowledgements of the last receive. */
        void acknowledge() throws Exception;
    }

    private record Confirmation(long call, Throwable error) {}

    /** They outlive a phase, because joining a group takes seconds. */
    private final Queue<Consumer> idleConsumers = new ConcurrentLinkedQueue<>();

    /** It is repeated until it succeeds. */
    abstract void createQueue() throws Exception;

    /** The port of the server that leads the queue. */
    abstract int leaderPort() throws Exception;

    abstract CompletableFuture<?> send(List<byte[]> bodies) throws Exception;

    abstract Consumer newConsumer();

    final void listen(int port) throws IOException {
        try (var listener = new ServerSocket(port, 0, InetAddress.getLoopbackAddress())) {
            while (true) {
                var socket = listener.accept();
                new Thread(() -> serve(socket)).start();
            }
        }
    }

    private void serve(Socket socket) {
        try (socket) {
            socket.setTcpNoDelay(true);
            var in = new DataInputStream(new BufferedInputStream(socket.getInputStream(), BUFFER_BYTES));
            var out = new DataOutputStream(new BufferedOutputStream(socket.getOutputStream(), BUFFER_BYTES));

            switch (in.readByte()) {
                case 'C' -> {
                    createQueue();
                    out.writeShort(leaderPort());
                }
                case 'L' -> out.writeShort(leaderPort());
                case 'S' -> serveSends(in, out);
                case 'R' -> serveReceives(in, out);
                default -> throw new IOException("unknown request");
            }
            out.flush();
        } catch (EOFException end) {
            // The load generator needs this connection no more.
        } catch (Exception error) {
            error.printStackTrace();
        }
    }

    private void serveSends(DataInputStream in, DataOutputStream out) throws IOException {
        var confirmations = new LinkedBlockingQueue<Confirmation>();
        var writer = new Thread(() -> writeConfirmations(confirmations, out));
        writer.start();

        try {
            while (true) {
                long call = in.readLong();
                var bodies = new ArrayList<byte[]>();
                for (int left = in.readInt(); left > 0; left--) {
                    var body = new byte[in.readInt()];
                    in.readFully(body);
                    bodies.add(body);
                }

                try {
                    send(bodies).whenComplete((sent, error) -> confirmations.add(new Confirmation(call, error)));
                } catch (Exception error) {
                    confirmations.add(new Confirmation(call, error));
                }
            }
        } finally {
            writer.interrupt();
        }
    }

    private static void writeConfirmations(BlockingQueue<Confirmation> confirmations, DataOutputStream out) {
        try {
            while (true) {
                var confirmation = confirmations.take();
                out.writeLong(confirmation.call);
                out.writeUTF(confirmation.error == null ? "" : confirmation.error.toString());
                if (confirmations.isEmpty()) {
                    out.flush();
                }
            }
        } catch (InterruptedException | IOException end) {
            // The connection has ended.
        }
    }

    private void serveReceives(DataInputStream in, DataOutputStream out) throws Exception {
        var consumer = idleConsumers.poll();
        if (consumer == null) {
            consumer = newConsumer();
        }

        try {
            while (in.available() == 0) {
                receiveOnce(consumer, out);
            }
            in.readByte();
        } finally {
            idleConsumers.add(consumer);
        }
    }

    private static void receiveOnce(Consumer consumer, DataOutputStream out) throws Exception {
        var bodies = consumer.receive();
        out.writeInt(bodies.size());
        for (var body : bodies) {
            out.write(body, 0, HEADER_BYTES);
        }
        out.flush();

        var outcome = "";
        try {
            if (!bodies.isEmpty()) {
                consumer.acknowledge();
            }
        } catch (Exception error) {
            outcome = error.toString();
        }
        out.writeUTF(outcome);
        out.flush();
    }
}
