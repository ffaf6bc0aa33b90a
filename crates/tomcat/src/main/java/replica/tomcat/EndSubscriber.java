package replica.tomcat;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.IOException;
import java.nio.channels.CancelledKeyException;
import java.nio.channels.ClosedSelectorException;
import java.util.List;
import java.util.function.Consumer;

/**
 * Hears at once of each id that another Tomcat has ended or replaced. A message may get lost; the
 * next lookup or {@link SessionExpiry} then finds the change.
 */
final class EndSubscriber {
    private static final long RECONNECT_PAUSE_MS = 1_000;

    /** How long a stop waits for a listener of the application. */
    private static final long STOP_WAIT_MS = 2_000;

    private final NodeClient client;
    private final String channel;
    private final Consumer<String> receiver;
    private final Thread thread;

    private volatile boolean isStopped;
    private volatile NodeConnection connection;

    /** The receiver gets the ids, and throws nothing. */
    EndSubscriber(NodeClient client, String channel, Consumer<String> receiver) {
        this.client = client;
        this.channel = channel;
        this.receiver = receiver;
        thread = new Thread(this::run, "replica-" + channel);
        thread.setDaemon(true);
        // With the loader of the application, Tomcat would report the thread as a leak.
        thread.setContextClassLoader(EndSubscriber.class.getClassLoader());
    }

    void start() {
        thread.start();
    }

    void stop() {
        isStopped = true;
        NodeConnection open = connection;
        if (open != null) {
            open.close();
        }
        synchronized (this) {
            notifyAll();
        }
        try {
            thread.join(STOP_WAIT_MS);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    private void run() {
        while (!isStopped) {
            try {
                listen();
            } catch (IOException | NodeUnavailableException | ClosedSelectorException
                    | CancelledKeyException e) {
                // Requests and the search for timeouts report a missing node.
                pause();
            }
        }
    }

    private void listen() throws IOException {
        connection = client.connect();
        try {
            if (!(connection.send(List.of(List.of("SUBSCRIBE", channel))).get(0) instanceof List)) {
                throw new IOException("the node refuses the subscription");
            }
            while (!isStopped) {
                Object message = connection.receive();
                if (!(message instanceof List)) {
                    throw new IOException("the node ends the subscription");
                }
                receiver.accept(new String((byte[]) ((List<?>) message).get(2), UTF_8));
            }
        } finally {
            connection.close();
        }
    }

    private synchronized void pause() {
        try {
            if (!isStopped) {
                wait(RECONNECT_PAUSE_MS);
            }
        } catch (InterruptedException e) {
            // Only a stop ends this thread.
        }
    }
}
