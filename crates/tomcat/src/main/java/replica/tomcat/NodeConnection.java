package replica.tomcat;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayOutputStream;
import java.io.EOFException;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ProtocolException;
import java.net.SocketAddress;
import java.net.SocketTimeoutException;
import java.net.StandardSocketOptions;
import java.nio.ByteBuffer;
import java.nio.channels.SelectionKey;
import java.nio.channels.Selector;
import java.nio.channels.SocketChannel;
import java.util.ArrayList;
import java.util.List;

/**
 * One connection to the Redis port of a node, for one thread at a time. It waits with a selector,
 * because a blocking Unix socket has no timeout.
 */
final class NodeConnection {
    /** A reply that refuses a command. Its first word is the kind of the error. */
    static final class ErrorReply {
        final String text;

        ErrorReply(String text) {
            this.text = text;
        }
    }

    private static final int BUFFER_BYTES = 8192;
    private static final byte[] LINE_END = {'\r', '\n'};

    private final ByteBuffer input = ByteBuffer.allocate(BUFFER_BYTES).flip();
    private final int timeoutMs;
    private SocketChannel channel;
    private Selector selector;
    private SelectionKey key;

    NodeConnection(SocketAddress address, int timeoutMs) throws IOException {
        this.timeoutMs = timeoutMs;
        try {
            if (address instanceof InetSocketAddress) {
                channel = SocketChannel.open().setOption(StandardSocketOptions.TCP_NODELAY, true);
            } else {
                channel = UnixSockets.open();
            }
            selector = Selector.open();
            key = channel.configureBlocking(false).register(selector, 0);
            channel.connect(address);
            while (!channel.finishConnect()) {
                await(SelectionKey.OP_CONNECT);
            }
        } catch (IOException e) {
            close();
            throw e;
        }
    }

    /**
     * Sends all commands at once, and returns a reply for each: a {@code Long}, a {@code byte[]}, a
     * list, an {@link ErrorReply} or null. An argument that is no {@code byte[]} is sent as text.
     */
    List<Object> send(List<List<?>> commands) throws IOException {
        ByteBuffer output = ByteBuffer.wrap(encode(commands));
        channel.write(output);
        while (output.hasRemaining()) {
            await(SelectionKey.OP_WRITE);
            channel.write(output);
        }
        return readReplies(commands.size());
    }

    /** Waits without a limit for a message to a subscriber. {@link #close} ends the wait. */
    Object receive() throws IOException {
        key.interestOps(SelectionKey.OP_READ);
        while (!input.hasRemaining() && selector.select(ready -> {}) == 0) {
            // An interrupt would end each further wait at once.
            Thread.interrupted();
        }
        return readReply();
    }

    void close() {
        try {
            if (selector != null) {
                selector.close();
            }
            if (channel != null) {
                channel.close();
            }
        } catch (IOException ignored) {
            // Nothing waits to be sent.
        }
    }

    private static byte[] encode(List<List<?>> commands) {
        ByteArrayOutputStream output = new ByteArrayOutputStream(256);
        for (List<?> command : commands) {
            writeLine(output, utf8("*" + command.size()));
            for (Object argument : command) {
                byte[] bytes = argument instanceof byte[] ? (byte[]) argument : utf8(argument);
                writeLine(output, utf8("$" + bytes.length));
                writeLine(output, bytes);
            }
        }
        return output.toByteArray();
    }

    private static byte[] utf8(Object text) {
        return text.toString().getBytes(UTF_8);
    }

    private static void writeLine(ByteArrayOutputStream output, byte[] line) {
        output.writeBytes(line);
        output.writeBytes(LINE_END);
    }

    private List<Object> readReplies(int count) throws IOException {
        List<Object> replies = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            replies.add(readReply());
        }
        return replies;
    }

    private Object readReply() throws IOException {
        switch (readByte()) {
            case '+':
                return utf8(readLine());
            case '-':
                return new ErrorReply(readLine());
            case ':':
                return Long.valueOf(readLine());
            case '$':
                return readString(Integer.parseInt(readLine()));
            case '*':
                return readReplies(Integer.parseInt(readLine()));
            default:
                throw new ProtocolException("this is not a Redis port");
        }
    }

    private byte[] readString(int length) throws IOException {
        if (length < 0) {
            return null;
        }
        ByteBuffer string = ByteBuffer.allocate(length);
        while (string.hasRemaining()) {
            fill();
            int count = Math.min(input.remaining(), string.remaining());
            string.put(input.array(), input.position(), count);
            input.position(input.position() + count);
        }
        readLine();
        return string.array();
    }

    private String readLine() throws IOException {
        StringBuilder line = new StringBuilder();
        for (byte next = readByte(); next != '\r'; next = readByte()) {
            line.append((char) next);
        }
        readByte();
        return line.toString();
    }

    private byte readByte() throws IOException {
        fill();
        return input.get();
    }

    private void fill() throws IOException {
        while (!input.hasRemaining()) {
            await(SelectionKey.OP_READ);
            if (channel.read(input.clear()) < 0) {
                throw new EOFException("it has closed the connection");
            }
            input.flip();
        }
    }

    /** An interrupt does not end the wait: an application does not expect that of a session. */
    private void await(int operation) throws IOException {
        key.interestOps(operation);
        boolean isInterrupted = false;
        try {
            while (selector.select(ready -> {}, timeoutMs) == 0) {
                if (!Thread.interrupted()) {
                    throw new SocketTimeoutException("no answer for " + timeoutMs + " ms");
                }
                isInterrupted = true;
            }
        } finally {
            if (isInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
