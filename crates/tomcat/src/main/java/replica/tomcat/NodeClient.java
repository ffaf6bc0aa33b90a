package replica.tomcat;

import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.SocketTimeoutException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Deque;
import java.util.List;
import java.util.concurrent.ConcurrentLinkedDeque;
import org.apache.catalina.Context;
import replica.tomcat.NodeConnection.ErrorReply;

/** Sends commands to the node through a pool with at most one connection for each thread. */
final class NodeClient {
    static final String DEFAULT_NODE = "127.0.0.1:6379";

    /** By default, a node answers or gives up within this time. */
    static final int DEFAULT_TIMEOUT_MS = 10_000;

    private static final String UNIX = "unix:";

    private final String node;
    private final SocketAddress address;
    private final Path passwordFile;
    private final int timeoutMs;
    private final Deque<NodeConnection> idle = new ConcurrentLinkedDeque<>();

    /** The password file is null if the port has no password. */
    NodeClient(Context context, String node, String passwordFile, int timeoutMs) {
        this.node = node;
        this.address = parse(node);
        if (passwordFile == null || passwordFile.isEmpty()) {
            this.passwordFile = null;
        } else {
            this.passwordFile = context.getCatalinaBase().toPath().resolve(passwordFile);
        }
        this.timeoutMs = timeoutMs;
    }

    /**
     * Sends the commands at once, and returns their replies. They may arrive twice.
     *
     * @throws IllegalArgumentException if the node will always refuse one of them
     * @throws NodeUnavailableException for any other failure
     */
    List<Object> send(List<List<?>> commands) {
        return sendExpecting(null, commands);
    }

    /** Like {@link #send}, but returns an error with this ending as a reply. */
    List<Object> sendExpecting(String errorEnding, List<List<?>> commands) {
        List<Object> replies;
        try {
            replies = exchange(commands);
        } catch (IOException e) {
            throw new NodeUnavailableException("Cannot use the node at " + node + " (" + e
                    + "). Check that replica-node runs with this address as resp.listen.", e);
        }
        throwErrors(replies, errorEnding);
        return replies;
    }

    private void throwErrors(List<?> replies, String errorEnding) {
        for (Object reply : replies) {
            if (reply instanceof List) {
                // The reply of EXEC has the errors of the transaction.
                throwErrors((List<?>) reply, errorEnding);
            } else if (reply instanceof ErrorReply) {
                ErrorReply error = (ErrorReply) reply;
                if (errorEnding == null || !error.text.endsWith(errorEnding)) {
                    throw toException(error);
                }
            }
        }
    }

    void closeIdleConnections() {
        for (NodeConnection next = idle.poll(); next != null; next = idle.poll()) {
            next.close();
        }
    }

    private static SocketAddress parse(String node) {
        if (node.startsWith(UNIX)) {
            return UnixSockets.address(node.substring(UNIX.length()));
        }
        if (node.matches(".+:[0-9]{1,5}")) {
            int colon = node.lastIndexOf(':');
            int port = Integer.parseInt(node.substring(colon + 1));
            InetSocketAddress address = new InetSocketAddress(node.substring(0, colon), port);
            if (!address.isUnresolved()) {
                return address;
            }
        }
        throw new IllegalArgumentException("node=\"" + node + "\" is no address. Write the node's "
                + "resp.listen, such as 127.0.0.1:6379 or unix:/run/replica/resp.sock.");
    }

    private List<Object> exchange(List<List<?>> commands) throws IOException {
        NodeConnection pooled = idle.poll();
        if (pooled != null) {
            try {
                return exchange(pooled, commands);
            } catch (SocketTimeoutException e) {
                throw e;
            } catch (IOException e) {
                // The node may have restarted since the last use of the pool.
                closeIdleConnections();
            }
        }
        return exchange(connect(), commands);
    }

    private List<Object> exchange(NodeConnection connection, List<List<?>> commands)
            throws IOException {
        try {
            List<Object> replies = connection.send(commands);
            idle.push(connection);
            return replies;
        } catch (IOException | RuntimeException e) {
            connection.close();
            throw e;
        }
    }

    /** Opens a connection outside of the pool. */
    NodeConnection connect() throws IOException {
        if (passwordFile == null) {
            return new NodeConnection(address, timeoutMs);
        }
        List<?> auth = List.of("AUTH", readPassword());
        NodeConnection connection = new NodeConnection(address, timeoutMs);
        try {
            Object reply = connection.send(List.of(auth)).get(0);
            if (reply instanceof ErrorReply) {
                throw wrongPassword((ErrorReply) reply);
            }
            return connection;
        } catch (IOException | RuntimeException e) {
            connection.close();
            throw e;
        }
    }

    private String readPassword() {
        try {
            return Files.readString(passwordFile).strip();
        } catch (IOException e) {
            throw new NodeUnavailableException("Cannot read the passwordFile (" + e
                    + "). Check its path, and that Tomcat's user may read it.", e);
        }
    }

    private RuntimeException toException(ErrorReply error) {
        if (error.text.startsWith("NOAUTH")) {
            return wrongPassword(error);
        }
        String message = "The node at " + node + " answers: " + error.text;
        if (error.text.matches("ERR .*(too large|too many fields).*")) {
            return new IllegalArgumentException(message);
        }
        return new NodeUnavailableException(message, null);
    }

    private NodeUnavailableException wrongPassword(ErrorReply error) {
        return new NodeUnavailableException("The node at " + node + " answers: " + error.text
                + " The Manager's passwordFile must match the node's resp.password_file.", null);
    }
}
