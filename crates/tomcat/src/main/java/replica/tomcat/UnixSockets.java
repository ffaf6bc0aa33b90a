package replica.tomcat;

import java.io.IOException;
import java.net.ProtocolFamily;
import java.net.SocketAddress;
import java.net.StandardProtocolFamily;
import java.nio.channels.SocketChannel;

/** The Unix sockets of Java 16, for a jar that also loads on Java 11. */
final class UnixSockets {
    private UnixSockets() {}

    static SocketAddress address(String path) {
        try {
            Class<?> type = Class.forName("java.net.UnixDomainSocketAddress");
            return (SocketAddress) type.getMethod("of", String.class).invoke(null, path);
        } catch (ReflectiveOperationException e) {
            throw new IllegalArgumentException("Cannot use the Unix socket " + path + ". That needs "
                    + "a valid path and Java 16 or later. Otherwise, use a TCP address.", e);
        }
    }

    static SocketChannel open() throws IOException {
        try {
            return (SocketChannel) SocketChannel.class.getMethod("open", ProtocolFamily.class)
                    .invoke(null, StandardProtocolFamily.valueOf("UNIX"));
        } catch (ReflectiveOperationException e) {
            throw new IOException("cannot open a Unix socket: " + e.getCause(), e);
        }
    }
}
