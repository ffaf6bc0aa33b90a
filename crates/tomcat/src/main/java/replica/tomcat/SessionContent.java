package replica.tomcat;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.ConcurrentModificationException;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;

/**
 * Translates between the objects of a session and the bytes on the node, and finds the changes.
 * {@link #apply}, {@link #accept} and {@link #revert} need the lock of the session.
 *
 * <p>A mutable attribute is stored with an identity after the serialised object: eight random bytes
 * and a tag. The identity stays while the object changes in place, and two attributes with one
 * object share it. Release 0.3.0 does not read beyond the object.
 */
final class SessionContent {
    /** A field as this Tomcat has last read or written it. */
    private static final class Field {
        /** The bytes on the node; null for a value that was too large. */
        final byte[] stored;

        /**
         * How this Tomcat serialises the unchanged value, which differs from the stored bytes for
         * classes such as {@code HashMap}. Null for a value that was left out.
         */
        final byte[] baseline;

        final Object value;

        /** The last state that was seen, or null. A confirmed state serialises to the baseline. */
        volatile ObjectState state;

        Field(byte[] stored, byte[] baseline, Object value) {
            this.stored = stored;
            this.baseline = Arrays.equals(stored, baseline) ? stored : baseline;
            this.value = value;
        }
    }

    /** A field that has been serialised. Without bytes, the node must not have the field. */
    static final class Change {
        final String field;
        byte[] bytes;
        boolean needsWrite;
        private final Object mark;
        private final Field known;
        private final Object value;

        private Change(String field, Object mark, Field known, Object value) {
            this.field = field;
            this.mark = mark;
            this.known = known;
            this.value = value;
        }

        /** True if the application has not asked for this write. */
        boolean isWriteInPlace() {
            return needsWrite && !isCall(mark);
        }
    }

    /** An attribute that another Tomcat has changed. Either value may be null. */
    static final class Arrival {
        final String name;
        final Object old;
        final Object value;
        final boolean isChangeInPlace;

        private Arrival(String name, Object old, Object value, boolean isChangeInPlace) {
            this.name = name;
            this.old = old;
            this.value = value;
            this.isChangeInPlace = isChangeInPlace;
        }
    }

    private static final int IDENTITY_TAG = 0xff1de271;
    private static final int IDENTITY_BYTES = Long.BYTES + Integer.BYTES;

    /** Another thread may change an object while this thread serialises the object. */
    private static final int ENCODE_ATTEMPTS = 3;

    /** The mark of a change in place that has to be serialised again. */
    private static final Object RETRY = new Object();

    private final ReplicaSession session;
    private final ReplicaManager manager;
    private final Map<String, Field> fields = new ConcurrentHashMap<>();

    /** The fields that have been set or removed and are not stored yet. Each call has a new mark. */
    private final Map<String, Object> pending = new ConcurrentHashMap<>();

    SessionContent(ReplicaSession session, ReplicaManager manager) {
        this.session = session;
        this.manager = manager;
    }

    void markPending(String field) {
        pending.put(field, new Object());
    }

    Set<String> pending() {
        return pending.keySet();
    }

    boolean isOnNode(String field) {
        Field known = fields.get(field);
        return known != null && known.stored != null;
    }

    /**
     * Serialises those of these fields that may have changed. The caller holds no lock, because the
     * code of the application may wait for other locks.
     */
    List<Change> findChanges(Collection<String> selected) {
        List<String> suspects = new ArrayList<>();
        Map<String, Change> skipped = new HashMap<>();
        Map<Field, ObjectState> states = new HashMap<>();
        for (String field : selected) {
            Field known = fields.get(field);
            if (known == null || known.value == null || known.value != session.valueOf(field)
                    || known.state == ObjectState.OPAQUE || pending.containsKey(field)) {
                suspects.add(field);
                continue;
            }
            ObjectState state = known.state;
            if (state == null || !state.isCurrent()) {
                state = ObjectState.of(known.value);
                known.state = state;
            }
            if (state.isConfirmed()) {
                Change none = new Change(field, null, known, known.value);
                none.bytes = known.baseline;
                skipped.put(field, none);
            } else {
                suspects.add(field);
                states.put(known, state);
            }
        }
        List<Change> changes = encode(suspects);
        for (Change change : changes) {
            skipped.remove(change.field);
            ObjectState state = states.get(change.known);
            if (state != null && !change.needsWrite && change.value == change.known.value) {
                state.confirm();
            }
        }
        // With these, areCurrent notices that a parallel request is storing another state.
        changes.addAll(skipped.values());
        return changes;
    }

    /** Serialises these fields, and those that share an object with them. */
    private List<Change> encode(Collection<String> selected) {
        Map<Object, byte[]> encoded = new IdentityHashMap<>();
        Map<Object, Long> identities = new IdentityHashMap<>();
        List<Change> changes = new ArrayList<>();
        for (String field : withAliases(selected, identities)) {
            Change change =
                    new Change(field, pending.get(field), fields.get(field), session.valueOf(field));
            if (change.value != null && !session.isFiltered(field, change.value)) {
                try {
                    if (!encoded.containsKey(change.value)) {
                        encoded.put(change.value, serialise(field, change.value));
                    }
                } catch (ConcurrentModificationException e) {
                    // The node keeps the last whole state until a later attempt succeeds.
                    pending.putIfAbsent(field, RETRY);
                    continue;
                }
                change.bytes = encoded.get(change.value);
                if (change.bytes != null && hasIdentity(field, change.value)) {
                    long identity = identities.computeIfAbsent(change.value, value -> newIdentity());
                    change.bytes = withIdentity(change.bytes, identity);
                }
            }
            change.needsWrite = needsWrite(change);
            changes.add(change);
        }
        return changes;
    }

    /** False if a parallel request has stored, read or replaced a field since the encoding. */
    boolean areCurrent(List<Change> changes) {
        for (Change change : changes) {
            if (fields.get(change.field) != change.known
                    || session.valueOf(change.field) != change.value) {
                return false;
            }
        }
        return true;
    }

    /** Notes that the node has these changes, except for the refused fields. */
    void accept(List<Change> changes, Set<String> refused) {
        for (Change change : changes) {
            if (refused.contains(change.field)) {
                manager.warnOnce("The session's " + Fields.describe(change.field) + " stays on this "
                        + "Tomcat, because the session would be too large for the node. Store less, "
                        + "or raise the node's resp.key_bytes_max.");
                fields.put(change.field, new Field(null, change.bytes, change.value));
            } else if (change.bytes == null && (change.needsWrite || !isOnNode(change.field))) {
                fields.remove(change.field);
            } else if (change.needsWrite) {
                fields.put(change.field, new Field(change.bytes, change.bytes, change.value));
            }
            pending.remove(change.field, change.mark);
        }
    }

    /** Gives the fields of a failed write their old values again, and returns those. */
    List<Arrival> revert(List<Change> changes) {
        List<Arrival> arrivals = new ArrayList<>();
        List<Change> failed = new ArrayList<>();
        for (Change change : changes) {
            if (change.needsWrite && areCurrent(List.of(change))) {
                failed.add(change);
                // Otherwise a second name of the object would bring the changed object back.
                fields.remove(change.field);
                pending.remove(change.field, change.mark);
            }
        }
        for (Change change : failed) {
            load(change.field, change.known == null ? null : change.known.stored, arrivals);
        }
        return arrivals;
    }

    /** Takes over the fields that differ from the known ones. A pending call wins. */
    List<Arrival> apply(Map<String, byte[]> stored) {
        List<String> changed = new ArrayList<>();
        for (String field : fields.keySet()) {
            if (isOnNode(field) && !stored.containsKey(field)) {
                changed.add(field);
            }
        }
        for (Map.Entry<String, byte[]> field : stored.entrySet()) {
            Field known = fields.get(field.getKey());
            if (Fields.isContent(field.getKey())
                    && (known == null || !Arrays.equals(known.stored, field.getValue()))) {
                changed.add(field.getKey());
            }
        }
        List<Arrival> arrivals = new ArrayList<>();
        for (String field : changed) {
            byte[] bytes = stored.get(field);
            if (isCall(pending.get(field))) {
                fields.put(field, new Field(bytes, bytes, null));
            } else {
                load(field, bytes, arrivals);
            }
        }
        return arrivals;
    }

    /** Also notes the identities that the objects of the selected fields have so far. */
    private Set<String> withAliases(Collection<String> selected, Map<Object, Long> identities) {
        Set<String> all = new HashSet<>(selected);
        for (String field : selected) {
            Object value = session.valueOf(field);
            if (hasIdentity(field, value)) {
                identities.put(value, null);
            }
        }
        if (!identities.isEmpty()) {
            for (Map.Entry<String, Field> field : fields.entrySet()) {
                Field known = field.getValue();
                if (identities.containsKey(known.value)) {
                    identities.put(known.value, identityIn(known.baseline));
                    all.add(field.getKey());
                }
            }
        }
        return all;
    }

    private boolean needsWrite(Change change) {
        Field known = change.known;
        if (change.bytes != null) {
            return known == null || !Arrays.equals(change.bytes, known.baseline);
        }
        if (known == null || known.stored == null) {
            return false;
        }
        // A value that the filters leave out stays for the other Tomcats.
        return known.baseline != null
                || (isCall(change.mark) && !session.isFiltered(change.field, null));
    }

    /** Returns null for a value that stays on this Tomcat. */
    private byte[] serialise(String field, Object value) {
        for (int attempt = 1; ; attempt++) {
            try {
                return manager.codec().encode(value);
            } catch (ConcurrentModificationException e) {
                if (attempt == ENCODE_ATTEMPTS) {
                    throw e;
                }
            } catch (IOException | RuntimeException | LinkageError | StackOverflowError e) {
                if (attempt == ENCODE_ATTEMPTS || !(e instanceof RuntimeException)) {
                    manager.warnOnce("The session's " + Fields.describe(field) + " stays on this "
                            + "Tomcat (" + e + "). To share the value, make it Serializable with "
                            + "all that it refers to.");
                    return null;
                }
            }
        }
    }

    /** Gives a field the value that the node has, or none. A value that is left out stays there. */
    private void load(String field, byte[] stored, List<Arrival> arrivals) {
        Object old = session.valueOf(field);
        Field loaded = stored == null ? null : decode(field, stored);
        Field known = loaded == null ? fields.remove(field) : fields.put(field, loaded);
        Object value = loaded == null ? null : loaded.value;
        session.assign(field, value);
        if (field.startsWith(Fields.ATTRIBUTE) && old != value) {
            Long identity = identityIn(stored);
            boolean isInPlace = old != null && value != null && known != null && identity != null
                    && identity.equals(identityIn(known.stored));
            arrivals.add(new Arrival(Fields.nameIn(field), old, value, isInPlace));
        }
    }

    private Field decode(String field, byte[] stored) {
        Field leftOut = new Field(stored, null, null);
        if (session.isFiltered(field, null)) {
            return leftOut;
        }
        Long identity = identityIn(stored);
        if (identity != null) {
            for (Field alias : fields.values()) {
                if (alias.value != null && Arrays.equals(alias.stored, stored)) {
                    return new Field(alias.stored, alias.baseline, alias.value);
                }
            }
        }
        try {
            ValueCodec codec = manager.codec();
            Object value = field.startsWith(Fields.ATTRIBUTE)
                    ? codec.decodeAttribute(stored) : codec.decodeLoginState(stored);
            if (value == null || session.isFiltered(field, value)) {
                return leftOut;
            }
            byte[] baseline = ObjectState.isMutable(value) ? codec.encode(value) : stored;
            if (hasIdentity(field, value)) {
                baseline = withIdentity(baseline, identity == null ? newIdentity() : identity);
            }
            return new Field(stored, baseline, value);
        } catch (IOException | ClassNotFoundException | LinkageError | StackOverflowError
                | RuntimeException e) {
            manager.warnOnce("Cannot read the session's " + Fields.describe(field) + ", so this "
                    + "Tomcat leaves it out (" + e + "). Check the class and the Manager's filters.");
            return leftOut;
        }
    }

    private static boolean isCall(Object mark) {
        return mark != null && mark != RETRY;
    }

    private static boolean hasIdentity(String field, Object value) {
        return field.startsWith(Fields.ATTRIBUTE) && ObjectState.isMutable(value);
    }

    private static long newIdentity() {
        return ThreadLocalRandom.current().nextLong();
    }

    private static byte[] withIdentity(byte[] object, long identity) {
        ByteBuffer bytes = ByteBuffer.allocate(object.length + IDENTITY_BYTES);
        return bytes.put(object).putLong(identity).putInt(IDENTITY_TAG).array();
    }

    /** Returns null for bytes without an identity. */
    private static Long identityIn(byte[] bytes) {
        if (bytes == null || bytes.length < IDENTITY_BYTES) {
            return null;
        }
        ByteBuffer end = ByteBuffer.wrap(bytes, bytes.length - IDENTITY_BYTES, IDENTITY_BYTES);
        long identity = end.getLong();
        return end.getInt() == IDENTITY_TAG ? Long.valueOf(identity) : null;
    }
}
