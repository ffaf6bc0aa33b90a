package replica.tomcat;

/**
 * What this Tomcat knows about a session's timer, which runs on the node.
 *
 * <p>A request restarts the timer only after some slack, so most reads write nothing. The timer
 * runs longer by that slack, so no session ends early.
 *
 * @param interval the session's timeout in seconds; it has none unless this is positive
 * @param deadlineMs when the session times out, on this process's monotonic clock
 */
record SessionTimer(int interval, long deadlineMs) {
    /** The slack is 30 s for the usual 30 minutes, and less for shorter intervals. */
    private static final int SLACKS_PER_INTERVAL = 60;
    private static final long SLACK_MS_MAX = 30_000;

    static SessionTimer start(int interval) {
        return resume(interval, lifeMs(interval));
    }

    static SessionTimer resume(int interval, long remainingMs) {
        return new SessionTimer(interval, nowMs() + remainingMs);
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

    /** The idle time is negative if the timer was started for a longer interval. */
    boolean needsRestart() {
        return Math.abs(idleMs()) > slackMs(interval);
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

    private static long nowMs() {
        return System.nanoTime() / 1_000_000;
    }
}
