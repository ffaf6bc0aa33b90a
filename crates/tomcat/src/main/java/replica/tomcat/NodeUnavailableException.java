package replica.tomcat;

/**
 * The node cannot read or store a session now. The request gets the status 503.
 *
 * <p>It is no {@code IOException}, because Tomcat would take that for a missing session and create
 * a new one.
 */
public final class NodeUnavailableException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    NodeUnavailableException(String message, Throwable cause) {
        super(message, cause);
    }
}
