package replica.tomcat;

import java.io.Serializable;
import java.security.Principal;
import java.util.Enumeration;
import java.util.concurrent.CountDownLatch;
import org.apache.catalina.authenticator.Constants;
import org.apache.catalina.session.StandardSession;
import replica.tomcat.SessionStore.End;

/**
 * This Tomcat's copy of a session, as Tomcat and the application see it. Each method tells
 * {@link SessionSync} what has changed, or lets that class bring the copy up to date first.
 */
final class ReplicaSession extends StandardSession {
    private static final long serialVersionUID = 1L;

    final transient SessionSync sync;

    /** Opens when this copy has ended, and its listeners have returned. */
    final transient CountDownLatch listenersDone = new CountDownLatch(1);

    private final transient ReplicaManager owner;

    ReplicaSession(ReplicaManager owner) {
        super(owner);
        this.owner = owner;
        this.sync = new SessionSync(this, owner);
    }

    @Override
    public void setId(String newId, boolean notify) {
        if (id == null) {
            sync.create(newId);
        } else if (!sync.rename(newId)) {
            throw failRename();
        }
        if (notify) {
            tellNew();
        }
    }

    @Override
    public Object getAttribute(String name) {
        Replay replay = Replay.of(this);
        if (replay != null) {
            return replay.writes.getOrDefault(name, super.getAttribute(name));
        }
        sync.refreshToRead();
        Object value = super.getAttribute(name);
        return ObjectState.isMutable(value) ? sync.content.use(Fields.ATTRIBUTE + name) : value;
    }

    @Override
    public Enumeration<String> getAttributeNames() {
        if (Replay.of(this) == null) {
            sync.refreshToRead();
        }
        return super.getAttributeNames();
    }

    @Override
    public void setAttribute(String name, Object value, boolean notify) {
        Replay replay = Replay.of(this);
        if (replay == null) {
            sync.refreshIfOld();
            String field = Fields.ATTRIBUTE + name;
            if (!isValid || owner.getNotifyBindingListenerOnUnchangedValue()
                    || !sync.skipsCall(field, value)) {
                sync.callIfItFits(field, value, () -> super.setAttribute(name, value, notify));
            } else if (notify && owner.getNotifyAttributeListenerOnUnchangedValue()) {
                new Replay(this, owner).tellRepeatedCall(name, value);
            }
        } else if (value == null || (value instanceof Serializable && !exclude(name, value))) {
            replay.writes.put(name, value);
        } else {
            // No other Tomcat can pass this value on.
            attributes.putIfAbsent(name, value);
        }
    }

    @Override
    public void removeAttribute(String name, boolean notify) {
        Replay replay = Replay.of(this);
        if (replay != null) {
            replay.writes.put(name, null);
            return;
        }
        sync.refreshIfOld();
        sync.call(Fields.ATTRIBUTE + name, null, () -> super.removeAttribute(name, notify));
    }

    @Override
    public void setPrincipal(Principal principal) {
        sync.call(Fields.PRINCIPAL, principal, () -> super.setPrincipal(principal));
    }

    @Override
    public void setAuthType(String authType) {
        sync.call(Fields.AUTH_TYPE, authType, () -> super.setAuthType(authType));
    }

    @Override
    public void setNote(String name, Object value) {
        // The id of a request that has lost against a parallel login form would fail the login.
        boolean isLostId = name.equals(Constants.SESSION_ID_NOTE) && value != null && !value.equals(id);
        if (!Fields.SHARED_NOTES.contains(name)) {
            assign(Fields.NOTE + name, value);
        } else if (!isLostId) {
            sync.call(Fields.NOTE + name, value, () -> assign(Fields.NOTE + name, value));
        }
    }

    @Override
    public void removeNote(String name) {
        setNote(name, null);
    }

    @Override
    public void setMaxInactiveInterval(int interval) {
        if (id == null) {
            assignInterval(interval);
        } else if (Replay.of(this) == null) {
            sync.setInterval(interval);
        }
    }

    @Override
    public void access() {
        super.access();
        sync.beginRequest();
    }

    /** Tomcat calls this after each response, also an error page or an asynchronous one. */
    @Override
    public void endAccess() {
        try {
            sync.endRequest();
        } finally {
            super.endAccess();
        }
    }

    @Override
    public boolean isValid() {
        if (isValid && accessCount != null && accessCount.get() > 0) {
            // With sessionActivityCheck, a running request prevents the timeout.
            sync.touch();
        } else if (isValid && sync.hasTimedOut()) {
            sync.end(End.TIMEOUT, true);
        }
        return isValid;
    }

    @Override
    public void expire(boolean notify) {
        if (id != null) {
            sync.end(End.LOGOUT, notify);
        }
    }

    static NodeUnavailableException failRename() {
        return RequestScope.fail(new NodeUnavailableException("Cannot change the id of a session, "
                + "because a parallel request has changed it or ended the session.", null));
    }

    /** Invalidates this copy of a session that the node no longer has. */
    synchronized void endCopy(boolean tellsApplication) {
        if (expiring) {
            return;
        }
        try {
            if (isValid && !tellsApplication) {
                // Single sign-on and WebSockets keep state on each Tomcat.
                fireSessionEvent(SESSION_DESTROYED_EVENT, null);
                unbindLocalAttributes();
            }
            // This ignores a copy that is no longer valid.
            super.expire(tellsApplication);
        } finally {
            owner.completeEnd(this);
        }
    }

    /** Single sign-on takes the end of a session that looks idle for a timeout. */
    void assignAccessTime(long accessedMs) {
        lastAccessedTime = Math.max(lastAccessedTime, accessedMs);
        thisAccessedTime = Math.max(thisAccessedTime, accessedMs);
    }

    /** Like the other methods with this verb, this changes only the copy and tells no listener. */
    void assignId(String newId) {
        id = newId;
    }

    void assignInterval(int interval) {
        maxInactiveInterval = interval;
    }

    void assign(String field, Object value) {
        if (field.startsWith(Fields.ATTRIBUTE)) {
            attributes.compute(Fields.nameIn(field), (name, old) -> value);
        } else if (field.startsWith(Fields.NOTE)) {
            notes.compute(Fields.nameIn(field), (name, old) -> value);
        } else if (field.equals(Fields.PRINCIPAL)) {
            principal = (Principal) value;
        } else {
            authType = (String) value;
        }
    }

    Object valueOf(String field) {
        if (field.startsWith(Fields.ATTRIBUTE)) {
            return attributes.get(Fields.nameIn(field));
        }
        if (field.startsWith(Fields.NOTE)) {
            return notes.get(Fields.nameIn(field));
        }
        return field.equals(Fields.PRINCIPAL) ? principal : authType;
    }

    /** Without a value, this asks only about the name. */
    boolean isFiltered(String field, Object value) {
        return field.startsWith(Fields.ATTRIBUTE) && exclude(Fields.nameIn(field), value);
    }

    /** Unlike {@link #isNew}, this also answers for an invalid session. */
    boolean isInFirstRequest() {
        return isNew;
    }

    @Override
    protected boolean exclude(String name, Object value) {
        return Fields.isLocalAttribute(name) || super.exclude(name, value);
    }

    private void unbindLocalAttributes() {
        ApplicationLoader loader = ApplicationLoader.bind(owner.getContext());
        try {
            for (String name : keys()) {
                if (!sync.content.isOnNode(Fields.ATTRIBUTE + name)) {
                    removeAttributeInternal(name, true);
                }
            }
        } finally {
            loader.unbind();
        }
    }
}
