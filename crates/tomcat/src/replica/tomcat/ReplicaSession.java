package replica.tomcat;

import jakarta.servlet.http.HttpSessionActivationListener;
import jakarta.servlet.http.HttpSessionEvent;
import java.io.IOException;
import java.security.Principal;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.ConcurrentModificationException;
import java.util.Enumeration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.catalina.Context;
import org.apache.catalina.authenticator.Constants;
import org.apache.catalina.session.StandardSession;
import replica.tomcat.SessionStore.Snapshot;

/**
 * This Tomcat's copy of a session. Each method that changes the session returns only after the node
 * has stored the change. So no response can leave before the write, whichever way it takes.
 */
final class ReplicaSession extends StandardSession {
    /**
     * A field as the node has it, and as this Tomcat serialises the unchanged value. The two differ
     * for classes such as {@code HashMap}. The baseline is null for a value that was left out.
     */
    private record Field(byte[] stored, byte[] baseline) {}

    private static final long serialVersionUID = 1L;

    // The names of the fields. A name follows the first two.
    private static final String ATTRIBUTE = "attribute:";
    private static final String NOTE = "note:";
    private static final String PRINCIPAL = "principal";
    private static final String AUTH_TYPE = "authType";

    /** The state of a FORM login. Other notes stay here: one of them can be a password. */
    private static final Set<String> SHARED_NOTES =
            Set.of(Constants.FORM_REQUEST_NOTE, Constants.SESSION_ID_NOTE);

    /** Begins the name of the attribute that closes this Tomcat's WebSockets after a logout. */
    private static final String WEBSOCKET_ATTRIBUTE = "org.apache.tomcat.websocket.";

    private static final Set<Class<?>> IMMUTABLE_CLASSES =
            Set.of(String.class, Boolean.class, Integer.class, Long.class);

    /** A request may finish undisturbed for this long, although its session has ended elsewhere. */
    private static final long REQUEST_MS_MAX = 60_000;

    private final transient ReplicaManager owner;
    private final transient SessionStore store;
    private final transient ValueCodec codec;

    /**
     * Orders the reads and writes on the node, and guards changes of the fields below. Its holder
     * calls no listener and serialises no object in use, because both may wait for other locks.
     */
    private final transient Object lock = new Object();
    private final transient Map<String, Field> fields = new ConcurrentHashMap<>();
    private transient volatile SessionTimer timer;
    private transient volatile boolean hasEnded;

    /** The requests that use this copy now. */
    private final transient AtomicInteger requests = new AtomicInteger();

    /** The attributes that those requests have got or set, and so may change in place. */
    private final transient Set<String> exposed = ConcurrentHashMap.newKeySet();

    ReplicaSession(ReplicaManager owner, SessionStore store, ValueCodec codec) {
        super(owner);
        this.owner = owner;
        this.store = store;
        this.codec = codec;
    }

    /** Makes this new object the copy of an existing session. */
    void restore(String id, Snapshot snapshot) {
        this.id = id;
        setCreationTime(snapshot.created());
        setValid(true);
        activate(apply(snapshot));
    }

    /** Reads what other Tomcats have changed. Returns false if the session has ended. */
    boolean refresh() {
        List<Object> arrived = List.of();
        boolean isGone;
        synchronized (lock) {
            if (hasEnded) {
                return false;
            }
            Snapshot snapshot = store.read(id);
            isGone = snapshot == null || snapshot.created() != creationTime;
            if (isGone) {
                hasEnded = true;
            } else {
                arrived = apply(snapshot);
            }
        }
        if (isGone) {
            discard();
        }
        activate(arrived);
        return !isGone;
    }

    /** True while a request uses this copy, unless it lasts as long as a stream of events. */
    boolean isBusy() {
        return requests.get() > 0 && System.currentTimeMillis() - thisAccessedTime < REQUEST_MS_MAX;
    }

    /** Stores the attributes whose objects have changed without a call of setAttribute. */
    void saveChangesInPlace() {
        if (exposed.isEmpty()) {
            return;
        }
        List<String> names;
        synchronized (lock) {
            names = List.copyOf(exposed);
            if (requests.get() <= 1) {
                exposed.clear();
            }
        }
        for (String name : names) {
            save(ATTRIBUTE + name);
        }
    }

    @Override
    public void setId(String newId, boolean notify) {
        synchronized (lock) {
            if (id == null) {
                timer = store.create(newId, creationTime, maxInactiveInterval);
            } else {
                store.rename(id, newId);
            }
            super.setId(newId, false);
        }
        if (notify) {
            tellNew();
        }
    }

    @Override
    public Object getAttribute(String name) {
        refreshOutsideOfRequests();
        Object value = super.getAttribute(name);
        expose(name, value);
        return value;
    }

    @Override
    public Enumeration<String> getAttributeNames() {
        refreshOutsideOfRequests();
        return super.getAttributeNames();
    }

    @Override
    public void setAttribute(String name, Object value, boolean notify) {
        refreshOutsideOfRequests();
        super.setAttribute(name, value, notify);
        expose(name, value);
        save(ATTRIBUTE + name);
    }

    @Override
    public void removeAttribute(String name, boolean notify) {
        refreshOutsideOfRequests();
        super.removeAttribute(name, notify);
        if (name != null) {
            save(ATTRIBUTE + name);
        }
    }

    @Override
    public void setPrincipal(Principal principal) {
        super.setPrincipal(principal);
        save(PRINCIPAL);
    }

    @Override
    public void setAuthType(String authType) {
        super.setAuthType(authType);
        save(AUTH_TYPE);
    }

    @Override
    public void setNote(String name, Object value) {
        super.setNote(name, value);
        if (SHARED_NOTES.contains(name)) {
            save(NOTE + name);
        }
    }

    @Override
    public void removeNote(String name) {
        super.removeNote(name);
        if (SHARED_NOTES.contains(name)) {
            save(NOTE + name);
        }
    }

    @Override
    public void setMaxInactiveInterval(int interval) {
        synchronized (lock) {
            if (id != null && !hasEnded && interval != maxInactiveInterval) {
                timer = store.setInterval(id, interval);
            }
            super.setMaxInactiveInterval(interval);
        }
    }

    @Override
    public void access() {
        synchronized (lock) {
            requests.incrementAndGet();
        }
        super.access();
        touch();
    }

    /** Tomcat calls this after each response, also an error page or an asynchronous one. */
    @Override
    public void endAccess() {
        try {
            saveChangesInPlace();
            // During a long request, another Tomcat may have changed the interval.
            if (timer.needsRestart() && refresh()) {
                touch();
            }
        } finally {
            requests.decrementAndGet();
            super.endAccess();
        }
    }

    @Override
    public boolean isValid() {
        // Another Tomcat may have restarted the timer.
        if (isValid && timer.hasRunOut() && refresh() && timer.hasRunOut()) {
            expire(true);
        }
        return isValid;
    }

    /** Only the Tomcat that deletes the session tells the listeners. */
    @Override
    public synchronized void expire(boolean notify) {
        boolean isFirst;
        synchronized (lock) {
            if (hasEnded) {
                return;
            }
            isFirst = store.delete(id, creationTime);
            hasEnded = true;
        }
        if (isFirst) {
            super.expire(notify);
        } else {
            discard();
        }
    }

    /** Drops this copy. It unbinds only the attributes that no other Tomcat has. */
    private void discard() {
        owner.forget(this);
        setValid(false);
        Context context = owner.getContext();
        ClassLoader previous = context.bind(false, null);
        try {
            for (String name : keys()) {
                removeAttributeInternal(name, !fields.containsKey(ATTRIBUTE + name));
            }
        } finally {
            context.unbind(false, previous);
        }
    }

    /** A WebSocket or a list of signed-in users keeps a session, and never looks it up again. */
    private void refreshOutsideOfRequests() {
        if (requests.get() == 0 && !Thread.holdsLock(lock)) {
            refresh();
        }
    }

    private void expose(String name, Object value) {
        if (value != null && !isImmutable(value)) {
            exposed.add(name);
        }
    }

    private static boolean isImmutable(Object value) {
        return IMMUTABLE_CLASSES.contains(value.getClass());
    }

    private void touch() {
        synchronized (lock) {
            if (hasEnded || !timer.needsRestart()) {
                return;
            }
            try {
                timer = store.restartTimer(id, maxInactiveInterval);
            } catch (NodeUnavailableException e) {
                // A request that only reads goes on, and the next one tries again.
                owner.log().warn(e.getMessage());
            }
        }
    }

    /** Takes over the fields that differ from the known ones, and returns their new values. */
    private List<Object> apply(Snapshot snapshot) {
        timer = snapshot.timer();
        maxInactiveInterval = timer.interval();
        long accessed = System.currentTimeMillis() - Math.max(0, timer.idleMs());
        lastAccessedTime = Math.max(lastAccessedTime, accessed);
        thisAccessedTime = Math.max(thisAccessedTime, accessed);

        for (String field : fields.keySet()) {
            if (!snapshot.fields().containsKey(field)) {
                load(field, null);
            }
        }
        List<Object> arrived = new ArrayList<>();
        for (Map.Entry<String, byte[]> stored : snapshot.fields().entrySet()) {
            Field known = fields.get(stored.getKey());
            if (known == null || !Arrays.equals(known.stored(), stored.getValue())) {
                arrived.add(load(stored.getKey(), stored.getValue()));
            }
        }
        return arrived;
    }

    private void activate(List<Object> values) {
        for (Object value : values) {
            if (value instanceof HttpSessionActivationListener listener) {
                try {
                    listener.sessionDidActivate(new HttpSessionEvent(getSession()));
                } catch (RuntimeException e) {
                    owner.log().error("sessionDidActivate has failed.", e);
                }
            }
        }
    }

    /** Gives a field the value that the node has, or none. A value that is left out stays there. */
    private Object load(String field, byte[] stored) {
        if (stored == null) {
            fields.remove(field);
            assign(field, null);
            return null;
        }
        Object value = null;
        byte[] baseline = null;
        try {
            value = decode(field, stored);
            if (value != null) {
                baseline = isImmutable(value) ? stored : codec.encode(value);
            }
        } catch (IOException | ClassNotFoundException | LinkageError | RuntimeException e) {
            value = null;
            owner.warnOnce("Cannot read the session's " + describe(field) + ", so this Tomcat "
                    + "leaves it out (" + e + "). Check the class and the Manager's filters.");
        }
        fields.put(field, new Field(stored, Arrays.equals(baseline, stored) ? stored : baseline));
        assign(field, value);
        return value;
    }

    private Object decode(String field, byte[] bytes) throws IOException, ClassNotFoundException {
        if (!field.startsWith(ATTRIBUTE)) {
            return codec.decodeLoginState(bytes);
        }
        String name = field.substring(ATTRIBUTE.length());
        if (exclude(name, null)) {
            return null;
        }
        Object value = codec.decodeAttribute(bytes);
        return exclude(name, value) ? null : value;
    }

    /** Stores a field if it has changed. After a failure, the field has its old value again. */
    private void save(String field) {
        try {
            while (!hasEnded && !trySave(field)) {
                // A parallel request has changed the field, and the bytes may be out of date.
            }
        } catch (ConcurrentModificationException e) {
            // A parallel request is changing the object, and stores it when it ends.
            if (requests.get() <= 1) {
                throw e;
            }
        } catch (IOException | IllegalArgumentException e) {
            revert(field);
            throw new IllegalArgumentException("Cannot store the session's " + describe(field)
                    + " (" + e + "). It must be Serializable with all that it refers to, and fit "
                    + "into the node's resp.key_bytes_max with the rest of the session.", e);
        } catch (RuntimeException e) {
            revert(field);
            throw e;
        }
    }

    private boolean trySave(String field) throws IOException {
        Field known = fields.get(field);
        Object value = valueOf(field);
        byte[] bytes = encode(field, value);
        synchronized (lock) {
            if (hasEnded || fields.get(field) != known || valueOf(field) != value) {
                return false;
            }
            if (Arrays.equals(bytes, known == null ? null : known.baseline())) {
                return true;
            }
            if (bytes == null) {
                store.remove(id, field);
                fields.remove(field);
            } else {
                // With a shared cookie, two Tomcats may create the same session at the same time.
                store.write(id, isNew ? null : Long.valueOf(creationTime), field, bytes);
                fields.put(field, new Field(bytes, bytes));
            }
            return true;
        }
    }

    /** Returns null for a value that stays on this Tomcat. */
    private byte[] encode(String field, Object value) throws IOException {
        if (value == null) {
            return null;
        }
        if (field.startsWith(ATTRIBUTE) && exclude(field.substring(ATTRIBUTE.length()), value)) {
            return null;
        }
        try {
            return codec.encode(value);
        } catch (IOException e) {
            if (owner.getContext().getDistributable()) {
                throw e;
            }
            owner.warnOnce("Cannot serialise the session's " + describe(field) + " (" + e + "). It "
                    + "stays on this Tomcat, because the application is not <distributable/>.");
            return null;
        }
    }

    private void revert(String field) {
        Object value;
        synchronized (lock) {
            Field known = fields.get(field);
            value = load(field, known == null ? null : known.stored());
        }
        activate(Arrays.asList(value));
    }

    @Override
    protected boolean exclude(String name, Object value) {
        return name.startsWith(WEBSOCKET_ATTRIBUTE) || super.exclude(name, value);
    }

    private Object valueOf(String field) {
        if (field.startsWith(ATTRIBUTE)) {
            return attributes.get(field.substring(ATTRIBUTE.length()));
        }
        if (field.startsWith(NOTE)) {
            return notes.get(field.substring(NOTE.length()));
        }
        return field.equals(PRINCIPAL) ? principal : authType;
    }

    /** Changes only this copy, and tells no listener. Ignores the fields of later releases. */
    private void assign(String field, Object value) {
        if (field.startsWith(ATTRIBUTE)) {
            attributes.compute(field.substring(ATTRIBUTE.length()), (name, old) -> value);
        } else if (field.startsWith(NOTE)) {
            notes.compute(field.substring(NOTE.length()), (name, old) -> value);
        } else if (field.equals(PRINCIPAL)) {
            principal = (Principal) value;
        } else if (field.equals(AUTH_TYPE)) {
            authType = (String) value;
        }
    }

    /** A client may have chosen the name, so it must not be able to forge a line of the log. */
    private static String describe(String field) {
        return field.replaceFirst(":(?s)(.*)", " [$1]").replaceAll("\\p{Cntrl}", "?");
    }
}
