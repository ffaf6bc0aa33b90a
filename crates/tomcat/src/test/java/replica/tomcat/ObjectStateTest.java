package replica.tomcat;

import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.sql.Timestamp;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.Vector;
import org.junit.jupiter.api.Test;

class ObjectStateTest {
    @Test
    void commonClassesShowTheirChangesWithoutSerialisation() {
        Timestamp time = new Timestamp(0);
        byte[] bytes = {-2};
        Object value = List.of(Map.of("time", time), Set.of("a", "b", "c"), List.of(bytes));
        for (Runnable change : List.<Runnable>of(() -> time.setNanos(1), () -> bytes[0]++)) {
            ObjectState state = ObjectState.of(value);
            assertTrue(state.isCurrent());
            change.run();
            assertFalse(state.isCurrent());
        }
    }

    @Test
    void onlyTheHolderOfItsMonitorExaminesAVector() {
        Vector<String> vector = new Vector<>();
        assertSame(ObjectState.OPAQUE, ObjectState.of(vector));
        synchronized (vector) {
            assertTrue(ObjectState.of(vector).isCurrent());
        }
    }
}
