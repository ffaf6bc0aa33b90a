package replica.tomcat;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;

class SessionTimerTest {
    private static final int HALF_HOUR = 1_800;

    private static SessionTimer after(int interval, long idleSeconds) {
        long ttlMs = SessionTimer.start(interval).ttlMs();
        return SessionTimer.resume(interval, ttlMs - 1_000 * idleSeconds);
    }

    @Test
    void aSessionLastsItsIntervalAndAtMostThirtySecondsMore() {
        assertFalse(after(HALF_HOUR, HALF_HOUR).hasRunOut());
        assertTrue(after(HALF_HOUR, HALF_HOUR + 30).hasRunOut());
    }

    @Test
    void onlyARequestAfterTheSlackRestartsTheTimer() {
        assertFalse(after(HALF_HOUR, 1).needsRestart());
        assertTrue(after(HALF_HOUR, 31).needsRestart());
    }

    @Test
    void aSessionWithoutATimeoutLastsForYears() {
        assertFalse(after(0, 10L * 365 * 86_400).hasRunOut());
    }
}
