package replica.tomcat;

import jakarta.servlet.http.HttpSession;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.catalina.Context;
import org.apache.catalina.Session;
import replica.tomcat.SessionStore.Snapshot;

/** Writes the sessions of another manager to the node, for {@link SwitchValve}. */
final class SessionExport {
    /** A session may change during the write, so the copy is compared again. */
    private static final int ROUNDS_MAX = 3;

    /** Bounds the memory for warnings that are logged once. */
    private static final int WARNINGS_MAX = 1_000;

    final SessionStore store;
    private final Context context;
    private final ValueCodec codec;
    private final Set<String> warnedFields = ConcurrentHashMap.newKeySet();

    SessionExport(Context context, SessionStore store) {
        this.context = context;
        this.store = store;
        this.codec = new ValueCodec(context, null);
    }

    /** True for some minutes after {@link ReplicaManager} has invalidated or replaced the id. */
    boolean hasEndedOnNode(Session session) {
        String id = session.getIdInternal();
        return store.hasLoggedOut(id, session.getCreationTimeInternal()) || store.nextId(id) != null;
    }

    /** True if a {@link ReplicaManager} has used the session. */
    boolean isTakenOver(String id) {
        Snapshot stored = store.read(id);
        return stored != null && !stored.fields.containsKey(Fields.EXPORTED);
    }

    /**
     * @param before the fields at the start of the request, or null outside of a request. A session
     *     that is taken over gets only the changes since then.
     */
    void copy(Session session, Map<String, byte[]> before) {
        String id = session.getIdInternal();
        boolean hasWritten = false;
        for (int round = 0; round <= ROUNDS_MAX; round++) {
            Map<String, byte[]> fields = encode(session);
            if (fields == null || !id.equals(session.getIdInternal())) {
                // The write may have come after the deletion by a parallel logout.
                if (hasWritten) {
                    store.delete(id);
                }
                return;
            }
            if (round == ROUNDS_MAX || !write(session, id, fields, before)) {
                return;
            }
            hasWritten = true;
        }
    }

    /** Returns false if there is no more to write. */
    private boolean write(Session session, String id, Map<String, byte[]> fields,
            Map<String, byte[]> before) {
        Snapshot stored = store.read(id);
        if (stored == null && hasEndedOnNode(session)) {
            return false;
        }
        if (stored == null || stored.created != session.getCreationTimeInternal()) {
            if (stored != null) {
                store.delete(id);
            }
            SessionRecord record = new SessionRecord(store, id, session.getCreationTimeInternal());
            fields.put(Fields.EXPORTED, SessionRecord.SERIALISED_NULL);
            warnIfRefused(record.write(fields, List.of(), true));
            if (hasEndedOnNode(session)) {
                store.delete(id);
                return false;
            }
            return true;
        }
        boolean isTakenOver = !stored.fields.containsKey(Fields.EXPORTED);
        Map<String, byte[]> known = isTakenOver ? before : stored.fields;
        if (known == null) {
            return false;
        }
        List<String> removals = new ArrayList<>();
        for (Map.Entry<String, byte[]> field : known.entrySet()) {
            if (Arrays.equals(fields.get(field.getKey()), field.getValue())) {
                fields.remove(field.getKey());
            } else if (Fields.isContent(field.getKey()) && !fields.containsKey(field.getKey())) {
                removals.add(field.getKey());
            }
        }
        SessionRecord record = new SessionRecord(store, stored);
        if (stored.timer.needsRestart() && session.getIdleTimeInternal() < stored.timer.idleMs()) {
            record.restartTimer();
        }
        if (fields.isEmpty() && removals.isEmpty()) {
            return false;
        }
        warnIfRefused(record.write(fields, removals, false));
        return !isTakenOver;
    }

    /** Returns null for a session that is invalid. */
    Map<String, byte[]> encode(Session session) {
        Map<String, Object> values = new HashMap<>();
        try {
            HttpSession attributes = session.getSession();
            for (String name : Collections.list(attributes.getAttributeNames())) {
                Object value = attributes.getAttribute(name);
                if (!Fields.isLocalAttribute(name)
                        && session.getManager().willAttributeDistribute(name, value)) {
                    values.put(Fields.ATTRIBUTE + name, value);
                }
            }
        } catch (IllegalStateException e) {
            return null;
        }
        for (String name : Fields.SHARED_NOTES) {
            values.put(Fields.NOTE + name, session.getNote(name));
        }
        values.put(Fields.PRINCIPAL, session.getPrincipal());
        values.put(Fields.AUTH_TYPE, session.getAuthType());

        Map<String, byte[]> fields = new HashMap<>();
        fields.put(Fields.INTERVAL, SessionRecord.encodeInterval(session.getMaxInactiveInterval()));
        for (Map.Entry<String, Object> value : values.entrySet()) {
            try {
                if (value.getValue() != null) {
                    fields.put(value.getKey(), codec.encode(value.getValue(), part -> part));
                }
            } catch (IOException | RuntimeException | LinkageError | StackOverflowError e) {
                warn(value.getKey(), e.toString());
            }
        }
        return fields;
    }

    private void warnIfRefused(Set<String> refused) {
        if (refused != null) {
            for (String field : refused) {
                warn(field, "the session would exceed the node's resp.key_bytes_max");
            }
        }
    }

    private void warn(String field, String cause) {
        if (warnedFields.size() < WARNINGS_MAX && warnedFields.add(field)) {
            context.getLogger().warn("Cannot copy the session's " + Fields.describe(field) + " ("
                    + cause + "). The value will be missing after the switch.");
        }
    }
}
