package replica.tomcat;

import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.CountDownLatch;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;

@Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class DetachedEncodingTest {
    private final byte[] value = {1};

    private DetachedEncoding start() {
        return new DetachedEncoding(work -> DetachedEncoding.newThread(work).start(), visitor -> {
            synchronized (value) {
                return value;
            }
        }, () -> true);
    }

    @Test
    void anInterruptedCallerGetsTheBytesAndKeepsItsInterrupt() {
        Thread.currentThread().interrupt();
        DetachedEncoding encoding = start();
        assertTrue(encoding.await());
        assertTrue(Thread.interrupted());
        assertArrayEquals(value, encoding.bytes());
    }

    @Test
    void theCallerLeavesALockedValueAndHearsWhenItIsFree() throws InterruptedException {
        CountDownLatch unlocked = new CountDownLatch(1);
        synchronized (value) {
            DetachedEncoding encoding = start();
            assertFalse(encoding.await());
            encoding.abandon(unlocked::countDown);
        }
        unlocked.await();
    }
}
