package replica.tomcat;

/**
 * Handles a failed lookup in the two places where no valve could catch an exception. The connector
 * looks sessions up before the valves, to choose among several cookies or versions of an
 * application. The access log does so after the valves.
 */
final class ConnectorLookups {
    private static final class Failure {
        final NodeUnavailableException cause;
        final long timeMs = SessionTimer.nowMs();

        Failure(NodeUnavailableException cause) {
            this.cause = cause;
        }
    }

    /** An older failure belongs to an earlier request, which the connector has answered itself. */
    private static final long FAILURE_AGE_MS_MAX = 1_000;

    private static final ThreadLocal<Failure> FAILURE = new ThreadLocal<>();

    private ConnectorLookups() {}

    /** True if the caller must get no session instead of the exception. */
    static boolean absorb(NodeUnavailableException cause) {
        if (Caller.MAPPING.isOnStack()) {
            FAILURE.set(new Failure(cause));
            return true;
        }
        return Caller.ACCESS_LOG.isOnStack();
    }

    /** True if the connector has already waited in vain for this request. */
    static boolean hasFailed() {
        return recentFailure() != null && Caller.MAPPING.isOnStack();
    }

    /** After a failure, the connector may have chosen the wrong version. Returns null without one. */
    static NodeUnavailableException takeFailure() {
        NodeUnavailableException cause = recentFailure();
        FAILURE.set(null);
        return cause;
    }

    private static NodeUnavailableException recentFailure() {
        Failure failure = FAILURE.get();
        if (failure == null || SessionTimer.nowMs() - failure.timeMs > FAILURE_AGE_MS_MAX) {
            return null;
        }
        return failure.cause;
    }
}
