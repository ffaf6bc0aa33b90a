import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Consumer;

/** Stands between a manager and its node, counts, and fails on request. */
final class Relay {
    enum Mode { PASS, HANG, CLOSE, CLOSE_AT_WRITES, CLOSE_AT_EXPIRY, GATE_AT_WRITES }

    final AtomicLong roundTrips = new AtomicLong();
    final AtomicLong bytesFromNode = new AtomicLong();
    final AtomicLong bytesToNode = new AtomicLong();
    volatile Mode mode = Mode.PASS;

    /** While a check holds the permit, all bytes wait, or with GATE_AT_WRITES only writes. */
    final Semaphore gate = new Semaphore(1);

    /** With GATE_AT_WRITES, only the writes that contain this text wait. */
    volatile String gatedText = "";

    /** Gets all bytes of both directions. */
    volatile Consumer<String> listener = text -> {};

    private final ServerSocket server;

    Relay(String node) throws IOException {
        String[] address = node.split(":");
        server = new ServerSocket(0, 0, InetAddress.getByName(Pair.LOOPBACK));
        new Thread(() -> accept(address[0], Integer.parseInt(address[1]))).start();
    }

    String address() {
        return Pair.LOOPBACK + ":" + server.getLocalPort();
    }

    private void accept(String host, int port) {
        try {
            while (true) {
                Socket manager = server.accept();
                Socket node = new Socket(host, port);
                AtomicBoolean isAnswered = new AtomicBoolean(true);
                new Thread(() -> pass(manager, node, true, isAnswered)).start();
                new Thread(() -> pass(node, manager, false, isAnswered)).start();
            }
        } catch (IOException e) {
            throw new IllegalStateException(e);
        }
    }

    private void pass(Socket from, Socket to, boolean isToNode, AtomicBoolean isAnswered) {
        byte[] buffer = new byte[65_536];
        try (from; to) {
            to.setTcpNoDelay(true);
            for (int count; (count = from.getInputStream().read(buffer)) > 0; ) {
                String text = new String(buffer, 0, count, StandardCharsets.ISO_8859_1);
                listener.accept(text);
                (isToNode ? bytesToNode : bytesFromNode).addAndGet(count);
                if (!isToNode) {
                    isAnswered.set(true);
                } else if (isAnswered.getAndSet(false) && !text.contains("SUBSCRIBE")) {
                    roundTrips.incrementAndGet();
                }
                if (mode == Mode.CLOSE || (mode == Mode.CLOSE_AT_WRITES && text.contains("HSET"))) {
                    return;
                }
                if (mode == Mode.CLOSE_AT_EXPIRY && text.contains("PEXPIRE")) {
                    // The node gets the commands before that one, and its answer closes the sockets.
                    count = text.indexOf("PEXPIRE");
                } else if (mode == Mode.CLOSE_AT_EXPIRY && !isToNode) {
                    return;
                }
                if (mode != Mode.HANG) {
                    boolean isWrite = text.contains("HSET") || text.contains("RENAME");
                    if (mode != Mode.GATE_AT_WRITES || (isWrite && text.contains(gatedText))) {
                        gate.acquireUninterruptibly();
                        gate.release();
                    }
                    to.getOutputStream().write(buffer, 0, count);
                }
            }
        } catch (IOException e) {
            // The other direction has closed both sockets.
        }
    }
}
