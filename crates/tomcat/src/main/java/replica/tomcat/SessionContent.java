package replica.tomcat;

import static replica.tomcat.StoredValue.identityIn;
import static replica.tomcat.StoredValue.withIdentity;

import java.io.IOException;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.ConcurrentModificationException;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.UnaryOperator;

/**
 * Translates between the objects of a session and the bytes on the node, and finds the changes.
 * {@link #apply}, {@link #accept} and {@link #revert} need the lock of the session.
 */
final class SessionContent {
    /** A field as this Tomcat has last read or written it. */
    static final class Field {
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

        /** Whether this is a change in place that a parallel one may still overwrite. */
        volatile boolean isContested;

        Field(byte[] stored, byte[] baseline, Object value) {
            this.stored = stored;
            this.baseline = StoredValue.areEqual(stored, baseline) ? stored : baseline;
            this.value = value;
        }

        /** True for a change in place that the node has refused, or may still lose. */
        boolean isUnsafe() {
            return isContested || (baseline != stored && StoredValue.isChangeInPlace(baseline));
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

        boolean wasMutable() {
            return known != null
                    && (identityIn(known.stored) != null || ObjectState.isMutable(known.value));
        }

        private byte[] storedBefore() {
            return known == null ? null : known.stored;
        }
    }

    /** An attribute that another Tomcat has changed. Either value may be null. */
    static final class Arrival {
        final String name;
        final Object old;
        final Object value;
        final boolean isChangeInPlace;

        Arrival(String name, Object old, Object value, boolean isChangeInPlace) {
            this.name = name;
            this.old = old;
            this.value = value;
            this.isChangeInPlace = isChangeInPlace;
        }
    }

    /** The mark of one call. */
    private static final class Call {
        /** The size of its value at that time; 0 if that is unknown. */
        final int bytes;

        Call(int bytes) {
            this.bytes = bytes;
        }
    }

    /** What the node counts for a field besides its name and its object, with the identity. */
    private static final int FIELD_OVERHEAD_BYTES = 64;

    /** Room for the fields that are no content, such as the markers of a few Tomcats. */
    private static final int BOOKKEEPING_BYTES = 1_024;

    /** Stands for the bytes of a value that another thread is changing, or has locked. */
    private static final byte[] BUSY = {};

    /** Another thread may change an object while this thread serialises the object. */
    private static final int ENCODE_ATTEMPTS = 3;

    /** The mark of a change in place that has to be serialised again. */
    private static final Object RETRY = new Object();

    private final ReplicaSession session;
    private final ReplicaManager manager;
    private final Map<String, Field> fields = new ConcurrentHashMap<>();

    /** The fields that have been set or removed and are not stored yet. Each call has a new mark. */
    private final Map<String, Object> pending = new ConcurrentHashMap<>();

    /** The fields whose serialisation waits for a lock of the application. */
    private final Map<String, DetachedEncoding> locked = new ConcurrentHashMap<>();

    /** Its monitor also guards {@link #calls}, and orders calls and arrivals. */
    private final ObjectsInUse inUse;

    /** The field of each call that is still running, and so has no mark yet. */
    private final List<String> calls = new ArrayList<>(0);

    SessionContent(ReplicaSession session, ReplicaManager manager, ObjectsInUse inUse) {
        this.session = session;
        this.manager = manager;
        this.inUse = inUse;
    }

    /** Returns a value for the application, which may then change the value in place. */
    Object use(String field) {
        synchronized (inUse) {
            Object value = session.valueOf(field);
            boolean isWatched = manager.isSaveChangesInPlace() && hasIdentity(field, value);
            return isWatched && !calls.contains(field) ? inUse.use(field, value) : value;
        }
    }

    /**
     * True if a call sets an object again whose state the nodes have had already, as Spring does
     * after the response. The next click may have changed that state, and the call must not undo this.
     */
    boolean isRepeated(String field, Object value) {
        RequestScope scope = RequestScope.current();
        Field latest = fields.get(field);
        if (scope == null || !hasIdentity(field, value)) {
            return false;
        }
        Field known = value == session.valueOf(field) ? latest : scope.superseded.get(field);
        if (known == null || known.value != value || known.isUnsafe()) {
            return false;
        }
        // Before the response, a call gives way only to a later state of the same object.
        if (RequestScope.defersWritesOf(session.sync)
                && (known == latest || !hasIdentityOf(latest, known.baseline))) {
            return false;
        }
        Change change = new Change(field, null, known, value);
        return examine(change, new IdentityHashMap<>(), identityIn(known.baseline))
                && StoredValue.areEqual(change.bytes, known.baseline);
    }

    void beginCall(String field, Object value) {
        RequestScope scope = RequestScope.current();
        if (scope != null) {
            scope.hasCalls = true;
            scope.repeatedCalls.remove(field);
            scope.superseded.remove(field);
        }
        synchronized (inUse) {
            calls.add(field);
            if (value != session.valueOf(field)) {
                locked.remove(field);
            }
            if (inUse.has(field, value)) {
                // The application sets the same object again, so Tomcat must not unbind a later copy.
                session.assign(field, value);
            }
        }
    }

    void endCall(String field, int bytes) {
        synchronized (inUse) {
            pending.put(field, new Call(bytes));
            calls.remove(field);
            inUse.replace(field, session.valueOf(field));
            use(field);
        }
    }

    /** The size of a value for a call; 0 if the value stays on this Tomcat, or is locked. */
    int measure(String field, Object value) {
        if (!(value instanceof Serializable) || session.isFiltered(field, value)) {
            return 0;
        }
        byte[] bytes = serialiseSafely(new Change(field, null, null, value), ObjectState.OPAQUE);
        return bytes == null ? 0 : bytes.length;
    }

    /** The size of a field on the node, once the calls so far are stored. */
    int sizeOf(String field) {
        Object mark = pending.get(field);
        if (mark instanceof Call) {
            return ((Call) mark).bytes;
        }
        Field known = fields.get(field);
        return known == null || known.stored == null ? 0 : known.stored.length;
    }

    /** About the size of the session on the node, if one more call gives a field these bytes. */
    long sizeWith(String changed, int bytes) {
        Set<String> all = new HashSet<>(fields.keySet());
        all.addAll(pending.keySet());
        all.add(changed);
        long size = BOOKKEEPING_BYTES;
        for (String field : all) {
            size += FIELD_OVERHEAD_BYTES + field.length() + (field.equals(changed) ? bytes : sizeOf(field));
        }
        return size;
    }

    /** What {@link #revert} needs to give a field and its aliases their stored values again. */
    List<Change> findChangesToUndo(String field) {
        List<Change> changes = findChanges(List.of(field));
        changes.forEach(change -> change.needsWrite = true);
        return changes;
    }

    Set<String> pending() {
        return pending.keySet();
    }

    boolean isOnNode(String field) {
        Field known = fields.get(field);
        return known != null && known.stored != null;
    }

    /**
     * Serialises those of these fields, and of their aliases, that may have changed. The caller does
     * not hold the lock of the session, because the code of the application may wait for other locks.
     */
    List<Change> findChanges(Collection<String> selected) {
        Map<Object, byte[]> encoded = new IdentityHashMap<>();
        Map<Object, Long> identities = new IdentityHashMap<>();
        List<Change> changes = new ArrayList<>();
        for (String field : withAliases(selected, identities)) {
            Change change =
                    new Change(field, pending.get(field), fields.get(field), session.valueOf(field));
            long identity = identities.computeIfAbsent(change.value, value -> newIdentity());
            if (examine(change, encoded, identity)) {
                changes.add(change);
            } else {
                // The node keeps the last whole state until a later attempt succeeds.
                pending.putIfAbsent(field, RETRY);
            }
        }
        return changes;
    }

    /** Finds the bytes of a change, and whether they need a write. Returns false for a busy value. */
    private boolean examine(Change change, Map<Object, byte[]> encoded, long identity) {
        // Bytes confirm only a state that was taken before them.
        ObjectState state = encoded.containsKey(change.value) ? ObjectState.OPAQUE : stateOf(change);
        if (state.isConfirmed()) {
            // With this, areCurrent notices that a parallel request is storing another state.
            change.bytes = change.known.baseline;
            return true;
        }
        if (change.value != null && !session.isFiltered(change.field, change.value)) {
            change.bytes = encoded.computeIfAbsent(change.value, value -> serialiseSafely(change, state));
            if (change.bytes == BUSY) {
                return false;
            }
            if (change.bytes != null && hasIdentity(change.field, change.value)) {
                change.bytes = withIdentity(change.bytes, identity);
            }
        }
        change.needsWrite = needsWrite(change);
        if (!change.needsWrite) {
            state.confirm();
        }
        return true;
    }

    /** The present state of a value that can only have changed in place. Any other is opaque. */
    private static ObjectState stateOf(Change change) {
        Field known = change.known;
        if (change.mark != null || known == null || known.value == null || known.value != change.value) {
            return ObjectState.OPAQUE;
        }
        ObjectState state = known.state;
        if (state == null || (state != ObjectState.OPAQUE && !state.isCurrent())) {
            state = ObjectState.of(known.value);
            known.state = state;
        }
        return state;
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
                byte[] kept = change.isWriteInPlace() ? change.storedBefore() : null;
                fields.put(change.field, new Field(kept, change.bytes, change.value));
            } else if (change.bytes == null && (change.needsWrite || !isOnNode(change.field))) {
                fields.remove(change.field);
            } else if (change.needsWrite) {
                Field written = new Field(change.bytes, change.bytes, change.value);
                written.isContested = change.isWriteInPlace();
                fields.put(change.field, written);
            }
            pending.remove(change.field, change.mark);
        }
    }

    /** Notes that the node has what this Tomcat knows, and that no change in place is under way. */
    void settle() {
        fields.values().forEach(known -> known.isContested = false);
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
            load(change.field, change.storedBefore(), change.isWriteInPlace(), arrivals);
        }
        return arrivals;
    }

    /** Takes over the fields that differ from the known ones. */
    List<Arrival> apply(Map<String, byte[]> stored, Precedence precedence) {
        Set<String> renewed = precedence.resolve(stored);
        List<String> names = new ArrayList<>(fields.keySet());
        names.removeAll(stored.keySet());
        names.addAll(stored.keySet());
        List<Arrival> arrivals = new ArrayList<>();
        for (String field : names) {
            byte[] bytes = stored.get(field);
            Field known = fields.get(field);
            if (Fields.isContent(field) && !Arrays.equals(known == null ? null : known.stored, bytes)) {
                boolean isInPlace = StoredValue.isChangeInPlace(bytes) && !renewed.contains(field)
                        && hasIdentityOf(known, bytes) && known.value != null;
                load(field, bytes, isInPlace, arrivals);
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
        for (Map.Entry<String, Field> field : fields.entrySet()) {
            Field known = field.getValue();
            if (identities.containsKey(known.value)) {
                identities.put(known.value, identityIn(known.baseline));
                all.add(field.getKey());
            }
        }
        return all;
    }

    private boolean needsWrite(Change change) {
        Field known = change.known;
        boolean differs = known == null || !StoredValue.areEqual(change.bytes, known.baseline);
        if (!isCall(change.mark)) {
            // A change in place never takes an attribute away.
            return differs && identityIn(change.bytes) != null;
        }
        if (change.bytes != null) {
            return differs || known.isUnsafe();
        }
        // A value that the filters leave out stays for the other Tomcats.
        return change.storedBefore() != null && !session.isFiltered(change.field, null);
    }

    /** Only a request that has made a call waits for a lock, after the application has returned. */
    private byte[] serialiseSafely(Change change, ObjectState state) {
        RequestScope scope = RequestScope.current();
        boolean isInValve = scope != null && scope.isInValve;
        if (!ObjectState.isMutable(change.value) || (isInValve && scope.hasCalls && isCall(change.mark))
                || state != ObjectState.OPAQUE || ObjectState.of(change.value) != ObjectState.OPAQUE) {
            return serialise(change, part -> part);
        }
        DetachedEncoding earlier = locked.get(change.field);
        if (earlier != null && !earlier.await()) {
            return BUSY;
        }
        DetachedEncoding encoding = new DetachedEncoding(manager.codec().threads,
                visitor -> serialise(change, visitor),
                () -> inUse.requests() <= (isInValve ? 1 : 0)
                        || (isInValve && inUse.usersOf(change.value).equals(Set.of(scope))));
        if (encoding.await()) {
            return encoding.bytes();
        }
        locked.put(change.field, encoding);
        encoding.abandon(() -> {
            locked.remove(change.field, encoding);
            session.sync.saveUnlocked(change.field);
        });
        return BUSY;
    }

    /** Returns null for a value that stays on this Tomcat. */
    private byte[] serialise(Change change, UnaryOperator<Object> visitor) {
        for (int attempt = 1; ; attempt++) {
            try {
                return manager.codec().encode(change.value, visitor);
            } catch (ConcurrentModificationException e) {
                if (attempt == ENCODE_ATTEMPTS) {
                    return BUSY;
                }
            } catch (IOException | RuntimeException | LinkageError | StackOverflowError e) {
                if (attempt == ENCODE_ATTEMPTS || !(e instanceof RuntimeException)) {
                    manager.warnOnce("The session's " + Fields.describe(change.field) + " stays on this "
                            + "Tomcat (" + e + "). To share the value, make it Serializable with "
                            + "all that it refers to.");
                    return null;
                }
            }
        }
    }

    /**
     * Gives a field the value that the node has, or none. A value that is left out stays there, and
     * a call on this Tomcat wins.
     */
    private void load(String field, byte[] stored, boolean isInPlace, List<Arrival> arrivals) {
        Field known = fields.get(field);
        Field loaded = stored == null ? null : decode(field, stored);
        boolean isSame = hasIdentityOf(known, stored);
        if (isInPlace && isSame && (loaded.value == null || readsTheSame(field, known, loaded))) {
            fields.put(field, new Field(stored, known.baseline, known.value));
            return;
        }
        synchronized (inUse) {
            if (calls.contains(field) || isCall(pending.get(field))) {
                fields.put(field, new Field(stored, stored, null));
                return;
            }
            Object old = session.valueOf(field);
            Object value = loaded == null ? null : loaded.value;
            for (RequestScope user : inUse.usersOf(old)) {
                if (user != null && known != null) {
                    user.superseded.putIfAbsent(field, known);
                }
            }
            fields.compute(field, (name, replaced) -> loaded);
            session.assign(field, value);
            if (!isInPlace) {
                inUse.replace(field, value);
            }
            if (field.startsWith(Fields.ATTRIBUTE) && old != value) {
                boolean staysBound = isSame && old != null && value != null;
                arrivals.add(new Arrival(Fields.nameIn(field), old, value, staysBound));
            }
        }
    }

    /** A lock has other bytes while it is held, but Java reads each lock as a free one. */
    private boolean readsTheSame(String field, Field known, Field loaded) {
        return StoredValue.lengthWithoutBase(known.stored) == StoredValue.lengthWithoutBase(loaded.stored)
                && StoredValue.areEqual(deserialise(field, known.stored).baseline, loaded.baseline);
    }

    private Field decode(String field, byte[] stored) {
        if (identityIn(stored) != null && !session.isFiltered(field, null)) {
            for (Field alias : fields.values()) {
                if (alias.value != null && StoredValue.areEqual(alias.stored, stored)) {
                    return new Field(stored, alias.baseline, alias.value);
                }
            }
        }
        return deserialise(field, stored);
    }

    private Field deserialise(String field, byte[] stored) {
        Field leftOut = new Field(stored, null, null);
        if (session.isFiltered(field, null)) {
            return leftOut;
        }
        Long identity = identityIn(stored);
        try {
            ValueCodec codec = manager.codec();
            Object value = codec.decode(field, stored);
            if (value == null || session.isFiltered(field, value)) {
                return leftOut;
            }
            byte[] baseline = ObjectState.isMutable(value) ? codec.encode(value, part -> part) : stored;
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
        return mark instanceof Call;
    }

    private static boolean hasIdentity(String field, Object value) {
        return field.startsWith(Fields.ATTRIBUTE) && ObjectState.isMutable(value);
    }

    private static boolean hasIdentityOf(Field known, byte[] stored) {
        Long identity = identityIn(stored);
        return known != null && identity != null && identity.equals(identityIn(known.stored));
    }

    private static long newIdentity() {
        return ThreadLocalRandom.current().nextLong();
    }
}
