import com.sun.management.ThreadMXBean;
import java.io.Externalizable;
import java.io.IOException;
import java.io.ObjectInput;
import java.io.ObjectInputStream;
import java.io.ObjectOutput;
import java.io.ObjectOutputStream;
import java.io.ObjectStreamField;
import java.io.Serializable;
import java.lang.management.ManagementFactory;
import java.sql.Timestamp;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.Date;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Vector;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.apache.catalina.Session;

/**
 * The manager does not serialise a value that looks unchanged. These checks change each kind of
 * object in place, after some requests that only read the object.
 */
@SuppressWarnings("serial")
final class ChangesInPlace {
    /** The value of each attribute: a bean around a sample, with a circular reference. */
    private static final class Holder implements Serializable {
        final Holder self = this;
        Object sample;

        @Override
        public String toString() {
            return Arrays.deepToString(new Object[] {sample});
        }
    }

    private static class Item implements Serializable {
        private long count = 1_000;
        private String note;

        @Override
        public String toString() {
            return count + " " + note;
        }

        /** Like an entity that compares only its id. */
        @Override
        public boolean equals(Object other) {
            return other instanceof Item;
        }

        @Override
        public int hashCode() {
            return 0;
        }
    }

    private static final class Book extends Item {}

    private static final class Page extends ArrayList<String> {
        int number;

        @Override
        public String toString() {
            return "page " + number;
        }
    }

    /** Java does not serialise the count. Each subclass does that in another way. */
    static class Hidden {
        int count;

        @Override
        public String toString() {
            return Integer.toString(count);
        }
    }

    private static final class Written extends Hidden implements Serializable {
        private void writeObject(ObjectOutputStream output) throws IOException {
            output.writeInt(count);
        }

        private void readObject(ObjectInputStream input) throws IOException {
            count = input.readInt();
        }
    }

    static class Replacing extends Hidden {
        Object writeReplace() {
            Written written = new Written();
            written.count = count;
            return written;
        }
    }

    private static final class Replaced extends Replacing implements Serializable {}

    public static final class External extends Hidden implements Externalizable {
        @Override
        public void writeExternal(ObjectOutput output) throws IOException {
            output.writeInt(count);
        }

        @Override
        public void readExternal(ObjectInput input) throws IOException {
            count = input.readInt();
        }
    }

    private static final class Listed implements Serializable {
        private static final ObjectStreamField[] serialPersistentFields = {
            new ObjectStreamField("count", int.class)
        };
        transient int count;

        @Override
        public String toString() {
            return Integer.toString(count);
        }
    }

    /** Enough for the manager to stop serialising a value. */
    private static final int READS = 3;

    private static final int LARGE_BYTES = 100_000;

    private static final Map<String, Supplier<?>> SAMPLES = new LinkedHashMap<>();
    private static final Map<String, Consumer<Object>> CHANGES = new HashMap<>();

    static {
        add("primitive", Item::new, item -> item.count++);
        add("reference", Item::new, item -> item.note = item.note == null ? "gift" : null);
        add("inherited", Book::new, (Item item) -> item.count++);
        add("large", () -> new ArrayList<>(List.of("x".repeat(LARGE_BYTES))), list -> list.add("a"));
        add("order", () -> new ArrayList<>(List.of("a", "b")), Collections::reverse);
        add("element", () -> new HashSet<>(List.of(new Item())), set -> set.iterator().next().count++);
        add("equal-element", () -> new ArrayList<>(List.of(new Item())), list -> {
            Item next = new Item();
            next.count = list.get(0).count + 1;
            list.set(0, next);
        });
        add("map-value", () -> new HashMap<>(Map.of("a", 1)), map -> map.merge("a", 1, Integer::sum));
        add("map-key", () -> new HashMap<>(Map.of(new Item(), 1)),
                map -> map.keySet().iterator().next().count++);
        add("array", () -> new String[] {"a"}, array -> array[0] += "a");
        add("bytes", () -> new byte[1], bytes -> bytes[0]++);
        add("date", () -> new Date(0), date -> date.setTime(date.getTime() + 1_000));
        add("timestamp", () -> new Timestamp(0), time -> time.setNanos(time.getNanos() + 1));
        add("fixed-list", () -> List.of(new Item()), list -> list.get(0).count++);
        add("vector", Vector<String>::new, vector -> vector.add("a"));
        add("nested-locks", () -> Collections.synchronizedList(List.of(new Vector<String>())),
                list -> list.get(0).add("a"));
        add("atomic", AtomicInteger::new, AtomicInteger::incrementAndGet);
        add("subclass", Page::new, page -> page.number++);
        add("writeObject", Written::new, hidden -> hidden.count++);
        add("writeReplace", Replaced::new, (Hidden hidden) -> hidden.count++);
        add("writeExternal", External::new, hidden -> hidden.count++);
        add("serialPersistentFields", Listed::new, listed -> listed.count++);
    }

    private final Pair pair;

    ChangesInPlace(Pair pair) {
        this.pair = pair;
    }

    static Object create(String name) {
        Holder holder = new Holder();
        holder.sample = SAMPLES.get(name).get();
        return holder;
    }

    static void alter(String name, Object holder) {
        CHANGES.get(name).accept(((Holder) holder).sample);
    }

    void run() throws IOException {
        Site site = pair.deploy();
        for (String name : SAMPLES.keySet()) {
            Probe.check("a change in place is shared: " + name, () -> isShared(site, name));
        }
        Probe.check("a change in place that undoes a running write is shared", this::undoesWrite);
        Probe.check("a bean that has not changed in place is not serialised", () -> isSkipped(site));
    }

    @SuppressWarnings("unchecked")
    private static <T> void add(String name, Supplier<T> sample, Consumer<T> change) {
        SAMPLES.put(name, sample);
        CHANGES.put(name, (Consumer<Object>) change);
    }

    private static void isShared(Site site, String name) throws Exception {
        Browser browser = site.browser();
        String read = "get:" + name;
        browser.run(Pair.A, "create sample:" + name);
        for (int writer : List.of(Pair.A, Pair.A, Pair.B)) {
            int reader = writer == Pair.A ? Pair.B : Pair.A;
            String before = readOften(browser, writer, name);
            String after = browser.run(writer, "alter:" + name + " " + read);
            Probe.require(!after.equals(before) && after.startsWith("["), "no change: " + after);
            Probe.await("the change arrives", () -> browser.run(reader, read).equals(after));
        }
    }

    private void undoesWrite() throws Exception {
        Relay relay = new Relay(pair.nodes.get(Pair.A));
        relay.mode = Relay.Mode.GATE_AT_WRITES;
        Site site = pair.deploy(Pair.newPath(),
                context -> Pair.configure(context, "node", relay.address()));
        Browser browser = site.browser();
        browser.run(Pair.A, "create sample:order");
        String before = readOften(browser, Pair.A, "order");
        Future<String> second = browser.runInBackground(Pair.A, "hold alter:order flush hold");
        Comparisons.awaitHold(site, Pair.A);
        relay.gate.acquire();
        Future<String> first = browser.runInBackground(Pair.A, "alter:order flush hold");
        Probe.await("the first request writes", relay.gate::hasQueuedThreads);
        site.application(Pair.A).released.release();
        Probe.await("the second request waits for that write", ChangesInPlace::isRequestBlocked);
        relay.gate.release();
        try {
            Probe.expect("ok ok", first.get() + " " + second.get());
            Probe.expect(before, browser.run(Pair.B, "get:order"));
        } finally {
            site.application(Pair.A).released.release(2);
        }
    }

    private static boolean isRequestBlocked() {
        for (Map.Entry<Thread, StackTraceElement[]> thread : Thread.getAllStackTraces().entrySet()) {
            if (thread.getKey().getState() == Thread.State.BLOCKED
                    && Arrays.toString(thread.getValue()).contains("Steps.take")) {
                return true;
            }
        }
        return false;
    }

    /** A hook in the bean would switch the saving off, so this counts the allocated bytes. */
    private static void isSkipped(Site site) throws Exception {
        Browser browser = site.browser();
        browser.run(Pair.A, "create sample:large");
        Session copy = site.manager(Pair.A).findSession(browser.id());
        ThreadMXBean threads = (ThreadMXBean) ManagementFactory.getThreadMXBean();
        long thread = Thread.currentThread().getId();
        List<Long> bytes = new ArrayList<>();
        for (int read = 0; read < 2 * READS; read++) {
            long before = threads.getThreadAllocatedBytes(thread);
            copy.access();
            copy.getSession().getAttribute("large");
            copy.endAccess();
            bytes.add(threads.getThreadAllocatedBytes(thread) - before);
        }
        long least = Collections.min(bytes);
        Probe.require(0 < least && least < LARGE_BYTES / 2, "the reads have allocated " + bytes);
    }

    private static String readOften(Browser browser, int side, String name) throws Exception {
        String value = browser.run(side, "get:" + name);
        for (int read = 0; read < READS; read++) {
            Probe.expect(value, browser.run(side, "get:" + name));
        }
        return value;
    }
}
