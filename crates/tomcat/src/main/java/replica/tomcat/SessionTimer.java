package replica.tomcat;

/**
 * What this Tomcat knows about a session's timer, which is the expiry of the key on the node.
 *
 * <p>A request restarts the timer only after some slack, so most reads write nothing. The timer
 * runs longer by that slack, so no session ends early.
 */
final class SessionTimer {
    /** A key outlives its session by about this time, so that a Tomcat can tell the listeners. */
    static final long GRACE_MS = 600_000;

    /** What PTTL answers for a key without an expiry: the creation is not finished. */
    static final long NO_EXPIRY = -1;

    /** The slack is 30 s for the usual 30 minutes, and less for shorter intervals. */
    private static final int SLACKS_PER_INTERVAL = 60;
    private static final long SLACK_MS_MAX = 30_000;

    /** The session's timeout in seconds. There is no timeout unless the number is positive. */
    final int interval;

    /** When the session times out, on this process's monotonic clock. */
    private final long deadlineMs;

    private SessionTimer(int interval, long remainingMs) {
        this.interval = interval;
        this.deadlineMs = nowMs() + remainingMs;
    }

    static SessionTimer start(int interval) {
        return new SessionTimer(interval, lifeMs(interval));
    }

    /** Takes the reply of PTTL. */
    static SessionTimer resume(int interval, long ttlMs) {
        if (ttlMs == NO_EXPIRY) {
            return start(interval);
        }
        return new SessionTimer(interval, ttlMs - graceMs(interval));
    }

    static long nowMs() {
        return System.nanoTime() / 1_000_000;
    }

    /** The argument for PEXPIRE. */
    long ttlMs() {
        return remainingMs() + graceMs(interval);
    }

    long remainingMs() {
        return deadlineMs - nowMs();
    }

    /** The time since any Tomcat has restarted the timer. */
    long idleMs() {
        return lifeMs(interval) - remainingMs();
    }

    boolean hasRunOut() {
        return remainingMs() <= 0;
    }

    /** The idle time is far below zero if the timer was started for a longer interval. */
    boolean needsRestart() {
        long idleMs = idleMs();
        return idleMs > slackMs(interval) || idleMs < -3 * slackMs(interval);
    }

    /** Stored expiries depend on this figure. */
    private static long graceMs(int interval) {
        return GRACE_MS - slackMs(interval) * 3 / 2;
    }

    /** A session without a timeout gets the longest interval, 68 years. */
    private static long lifeMs(int interval) {
        return 1_000L * (interval > 0 ? interval : Integer.MAX_VALUE) + slackMs(interval);
    }

    private static long slackMs(int interval) {
        if (interval <= 0) {
            return SLACK_MS_MAX;
        }
        return Math.min(1_000L * interval / SLACKS_PER_INTERVAL, SLACK_MS_MAX);
    }
}
