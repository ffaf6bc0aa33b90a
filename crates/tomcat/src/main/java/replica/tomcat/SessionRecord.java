package replica.tomcat;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.BiPredicate;
import replica.tomcat.SessionStore.Snapshot;

/**
 * Reads and writes the hash of one session, and knows whether the last read is still current. One
 * thread at a time uses a record; any thread may ask for the timer.
 *
 * <p>Each write changes the marker of its Tomcat, so the markers and the names of the fields reveal
 * every change. One version field would not: of two parallel writes, the later would hide the
 * earlier. A new name for each write would fill the node, which remembers removed names.
 *
 * <p>Only the first write has {@code created}, so a late write cannot undo a logout or bring back
 * an old id.
 */
final class SessionRecord {
    static final byte[] SERIALISED_NULL = {(byte) 0xac, (byte) 0xed, 0, 5, 0x70};

    private static final int MARKER_BYTES = SERIALISED_NULL.length + Long.BYTES;

    /** Reading a session of up to this size costs less than asking first whether it has changed. */
    private static final int SMALL_BYTES_MAX = 1_024;

    /** Far beyond this size, the port would just disconnect. */
    private static final int WRITE_BYTES_MAX = SessionStore.SIZE_LIMIT_MAX;

    /** A login changes the id twice, and each failover once. The ids of routes can form a circle. */
    private static final int MOVES_MAX = 16;

    final Precedence precedence = new Precedence();

    private final SessionStore store;
    private final long created;
    private String id;

    /** Null until the node has the session. */
    private volatile SessionTimer timer;

    /** The fields on the node after the last read and the writes since, with their sizes. */
    private final Map<String, Integer> sizes = new HashMap<>();
    private final Map<String, byte[]> markers = new HashMap<>(2);

    /** Whether the names and the markers would show every write since the last read. */
    private boolean isTraceable;

    /** A session that the node does not have yet. */
    SessionRecord(SessionStore store, String id, long created) {
        this.store = store;
        this.id = id;
        this.created = created;
    }

    SessionRecord(SessionStore store, Snapshot snapshot) {
        this(store, snapshot.id, snapshot.created);
        adopt(snapshot);
    }

    /** Finds the session that had this id, across the changes of the id that the test accepts. */
    static Snapshot follow(SessionStore store, String id, BiPredicate<String, String> isAccepted) {
        String current = id;
        for (int moves = 0; moves < MOVES_MAX; moves++) {
            String next = store.nextId(current);
            if (next == null || !isAccepted.test(current, next)) {
                return null;
            }
            Snapshot snapshot = store.read(next);
            if (snapshot != null) {
                return snapshot;
            }
            current = next;
        }
        return null;
    }

    SessionTimer timer() {
        return timer;
    }

    boolean isStored() {
        return timer != null;
    }

    /** False means that the session may have changed or ended, and needs a {@link #read}. */
    boolean isCurrent() {
        if (!isTraceable || sizes.values().stream().mapToLong(size -> size).sum() <= SMALL_BYTES_MAX) {
            return false;
        }
        Long ttlMs = store.ttlIfUnchanged(id, sizes.keySet(), markers);
        if (ttlMs == null) {
            return false;
        }
        timer = SessionTimer.resume(timer.interval, ttlMs);
        return true;
    }

    /** Returns null if the session no longer has this id. */
    Snapshot read() {
        return adoptIfSame(store.read(id));
    }

    /** Reads the session under a later id, which this record then has. Returns null without one. */
    Snapshot follow(BiPredicate<String, String> isAccepted) {
        return adoptIfSame(follow(store, id, isAccepted));
    }

    /**
     * Stores changes, and creates the session if the node lacks it. A field that does not fit is
     * removed from the node, unless it has only changed in place.
     *
     * @param isNew whether another Tomcat may be creating the same session, by a shared cookie
     * @return the fields that did not fit, or null if the session no longer has this id
     */
    Set<String> write(Map<String, byte[]> values, Collection<String> removals, boolean isNew) {
        try {
            return send(values, removals, isNew) ? Set.of() : null;
        } catch (IllegalArgumentException e) {
            store.forgetSizeLimit();
            // Some of the fields may still fit.
            return writeSingly(new HashMap<>(values), removals, isNew);
        }
    }

    /** Shows in the marker whether this Tomcat is about to write in place. Any write ends that. */
    void announce(boolean isAnnounced) {
        if (isAnnounced != isAnnouncement(markers.get(store.marker))) {
            write(Map.of(store.marker, newMarker(isAnnounced)), List.of(), false);
        }
    }

    boolean hasAnnouncements() {
        return markers.values().stream().anyMatch(SessionRecord::isAnnouncement);
    }

    /** The value of the field {@code interval}. Writing that field restarts the timer. */
    static byte[] encodeInterval(int interval) {
        return Integer.toString(interval).getBytes(UTF_8);
    }

    void restartTimer() {
        SessionTimer started = SessionTimer.start(timer.interval);
        store.startTimer(id, started);
        timer = started;
    }

    /** Returns false if the session no longer has the old id. */
    boolean rename(String newId) {
        if (isStored() && !store.rename(id, newId)) {
            return false;
        }
        id = newId;
        return true;
    }

    /** Also finds the session under a later id. Of all Tomcats that do this, one gets true. */
    boolean delete(SessionStore.End end) {
        if (!isStored()) {
            return true;
        }
        for (int moves = 0; moves < MOVES_MAX; moves++) {
            if (store.delete(id)) {
                return store.claimEnd(id, created, end);
            }
            if (follow((from, to) -> true) == null) {
                break;
            }
        }
        return false;
    }

    private Snapshot adoptIfSame(Snapshot snapshot) {
        // Applications that share a cookie use an id again.
        if (snapshot == null || snapshot.created != created) {
            isTraceable = false;
            return null;
        }
        adopt(snapshot);
        return snapshot;
    }

    private void adopt(Snapshot snapshot) {
        id = snapshot.id;
        timer = snapshot.timer;
        sizes.clear();
        markers.clear();
        note(snapshot.fields);
        isTraceable = !markers.isEmpty();
    }

    /** Begins with the interval and the smallest fields, so that as many as possible fit. */
    private Set<String> writeSingly(Map<String, byte[]> values, Collection<String> removals,
            boolean isNew) {
        isTraceable = false;
        if (!removals.isEmpty() && !send(Map.of(), removals, isNew)) {
            return null;
        }
        // Attributes matter more than guards. The next read shows which guards are left.
        Snapshot latest = store.read(id);
        Map<String, byte[]> held = latest == null ? Map.of() : latest.fields;
        Precedence found = new Precedence();
        found.resolve(held);
        if (!found.spareGuards().isEmpty() && !send(Map.of(), found.spareGuards(), isNew)) {
            return null;
        }
        found.resolve(values);
        List<String> fields = new ArrayList<>(values.keySet());
        fields.removeIf(field -> field.startsWith(Fields.GUARD));
        fields.sort(Comparator.comparingInt(
                field -> field.equals(Fields.INTERVAL) ? 0 : values.get(field).length));
        Set<String> refused = new HashSet<>();
        for (String field : fields) {
            Map<String, byte[]> single = new HashMap<>(Map.of(field, values.get(field)));
            if (field.startsWith(Fields.ATTRIBUTE) && held.containsKey(Fields.guardOf(field))) {
                // The guard may have the only copy of the old value, so both change in one step.
                single.put(Fields.guardOf(field), SERIALISED_NULL);
            }
            try {
                if (!send(single, List.of(), isNew)) {
                    return null;
                }
            } catch (IllegalArgumentException e) {
                refused.add(field);
            }
        }
        List<String> outdated = new ArrayList<>(refused);
        outdated.removeIf(
                field -> !Fields.isContent(field) || StoredValue.isChangeInPlace(values.get(field)));
        return outdated.isEmpty() || send(Map.of(), outdated, isNew) ? refused : null;
    }

    private boolean send(Map<String, byte[]> changed, Collection<String> removals, boolean isNew) {
        if (changed.values().stream().mapToLong(value -> value.length).sum() > WRITE_BYTES_MAX) {
            throw new IllegalArgumentException("the fields are too large for any node");
        }
        Map<String, byte[]> values = new HashMap<>(changed);
        if (!isStored()) {
            values.put(Fields.CREATED, Long.toString(created).getBytes(UTF_8));
            values.put(Fields.SERVICE, store.service.bytes());
        }
        if (!values.isEmpty()) {
            values.putIfAbsent(store.marker, newMarker(false));
        }
        SessionTimer started = null;
        if (values.containsKey(Fields.INTERVAL)) {
            byte[] interval = values.get(Fields.INTERVAL);
            started = SessionTimer.start(Integer.parseInt(new String(interval, UTF_8)));
        }
        // After a failure, the node may have any part of the write. A new timer hides the old one.
        boolean staysTraceable = !isStored() || (isTraceable && started == null);
        isTraceable = false;
        Long found = store.write(id, values, removals, started);
        if (found == null || (found != created && !isNew)) {
            takeBack(values.keySet(), found != null);
            return false;
        }
        isTraceable = staysTraceable && found == created;
        if (started != null) {
            timer = started;
        }
        note(values);
        for (String field : removals) {
            sizes.remove(field);
        }
        return true;
    }

    /** A later session with the same id needs its bookkeeping. */
    private void takeBack(Set<String> written, boolean hasSuccessor) {
        List<String> fields = new ArrayList<>(written);
        if (hasSuccessor) {
            fields.removeIf(field -> !Fields.isContent(field));
        }
        if (!fields.isEmpty()) {
            store.write(id, Map.of(), fields, null);
        }
    }

    private void note(Map<String, byte[]> fields) {
        for (Map.Entry<String, byte[]> field : fields.entrySet()) {
            sizes.put(field.getKey(), field.getValue().length);
            if (field.getKey().startsWith(Fields.MARKER)) {
                markers.put(field.getKey(), field.getValue());
            }
        }
    }

    private static boolean isAnnouncement(byte[] marker) {
        return marker != null && marker.length > MARKER_BYTES;
    }

    private static byte[] newMarker(boolean isAnnouncement) {
        ByteBuffer marker = ByteBuffer.allocate(isAnnouncement ? MARKER_BYTES + 1 : MARKER_BYTES);
        return marker.put(SERIALISED_NULL).putLong(ThreadLocalRandom.current().nextLong()).array();
    }
}
