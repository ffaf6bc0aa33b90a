package replica.tomcat;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import org.apache.catalina.Context;
import org.apache.catalina.DistributedManager;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.LifecycleState;
import org.apache.catalina.Session;
import org.apache.catalina.session.ManagerBase;
import org.apache.catalina.session.StandardSession;
import org.apache.juli.logging.Log;
import replica.tomcat.SessionContent.Arrival;
import replica.tomcat.SessionStore.Snapshot;

/**
 * Keeps the sessions of a web application on the {@code replica-node} beside this Tomcat.
 * docs/use/tomcat.md is its manual.
 *
 * <p>The inherited map has a copy of each session that this Tomcat has served. Parallel requests
 * share that copy, as with any manager, and each lookup brings it up to date.
 */
public final class ReplicaManager extends ManagerBase implements DistributedManager {
    /** Tomcat's ids have 32 characters and a route. The port refuses names beyond 1 KiB. */
    private static final int ID_LENGTH_MAX = 256;

    /** Bounds the memory for warnings that are logged once. */
    private static final int WARNINGS_MAX = 1_000;

    private final Set<String> warnings = ConcurrentHashMap.newKeySet();

    /** The copies by their time of creation, which stays when another Tomcat changes the id. */
    private final Map<Long, List<ReplicaSession>> copiesByCreation = new ConcurrentHashMap<>();

    /** The copies that have left the inherited map, and whose listeners may still run. */
    private final Map<String, ReplicaSession> endingCopies = new ConcurrentHashMap<>();

    private String node = NodeClient.DEFAULT_NODE;
    private String passwordFile;
    private String applicationName;
    private boolean saveChangesInPlace = true;
    private int timeout = NodeClient.DEFAULT_TIMEOUT_MS;
    private boolean notifySessionListenersOnReplication = true;
    private boolean notifyListenersOnReplication = true;

    private NodeClient client;
    private SessionStore store;
    private ValueCodec codec;
    private SessionExpiry expiry;
    private EndSubscriber subscriber;

    public String getNode() {
        return node;
    }

    /** Sets the node's {@code resp.listen}: an address with a port, or {@code unix:} and a path. */
    public void setNode(String node) {
        this.node = node;
    }

    public String getPasswordFile() {
        return passwordFile;
    }

    /** Sets the file with the port's password. A relative path begins at {@code CATALINA_BASE}. */
    public void setPasswordFile(String passwordFile) {
        this.passwordFile = passwordFile;
    }

    public String getApplicationName() {
        return applicationName;
    }

    /**
     * Keeps the sessions apart from those of other applications with the same host and path. An
     * embedded Tomcat needs this call. An empty name selects the sessions without a name.
     */
    public void setApplicationName(String applicationName) {
        this.applicationName = applicationName;
    }

    public boolean isSaveChangesInPlace() {
        return saveChangesInPlace;
    }

    /** Sets whether an object is also stored if it changes without a call of setAttribute. */
    public void setSaveChangesInPlace(boolean save) {
        this.saveChangesInPlace = save;
    }

    public int getTimeout() {
        return timeout;
    }

    /** Sets the longest wait for the node, in milliseconds. */
    public void setTimeout(int timeout) {
        this.timeout = timeout;
    }

    public boolean isNotifySessionListenersOnReplication() {
        return notifySessionListenersOnReplication;
    }

    /** Sets whether listeners hear of a creation, a new id or an end on another Tomcat. */
    public void setNotifySessionListenersOnReplication(boolean notify) {
        this.notifySessionListenersOnReplication = notify;
    }

    public boolean isNotifyListenersOnReplication() {
        return notifyListenersOnReplication;
    }

    /** Sets whether listeners hear of the attributes that another Tomcat sets or removes. */
    public void setNotifyListenersOnReplication(boolean notify) {
        this.notifyListenersOnReplication = notify;
    }

    @Override
    public String getName() {
        return "ReplicaManager";
    }

    /** Adds the valve now, so that it comes before the authenticator, which also uses sessions. */
    @Override
    public void setContext(Context context) {
        super.setContext(context);
        if (context != null && !ScopeValve.hasValve(context, ReplicaValve.class)) {
            context.getPipeline().addValve(new ReplicaValve());
        }
    }

    @Override
    protected void startInternal() throws LifecycleException {
        super.startInternal();
        if (timeout <= 0) {
            throw new LifecycleException("timeout=\"" + timeout + "\" must be at least 1 (ms).");
        }
        Context context = getContext();
        client = new NodeClient(context, node, passwordFile, timeout);
        store = new SessionStore(client, context, applicationName);
        codec = new ValueCodec(context, getSessionAttributeValueClassNamePattern());
        expiry = new SessionExpiry(this);
        ScopeValve.install(getEngine());
        subscriber = new EndSubscriber(client, store.channel(), expiry::handleEnd);
        subscriber.start();
        try {
            client.send(List.of(List.of("PING")));
            log().info("The sessions of [" + context.getName() + "] are on the node at " + node);
        } catch (NodeUnavailableException e) {
            // The node may start later.
            log().warn(e.getMessage());
        }
        setState(LifecycleState.STARTING);
    }

    /** The sessions live on, so no listener of the application is told. */
    @Override
    protected void stopInternal() throws LifecycleException {
        setState(LifecycleState.STOPPING);
        if (subscriber != null) {
            subscriber.stop();
        }
        for (Session copy : findSessions()) {
            // Single sign-on would otherwise wait for the end of this copy for ever.
            ((ReplicaSession) copy).fireSessionEvent(Session.SESSION_DESTROYED_EVENT, null);
        }
        sessions.clear();
        copiesByCreation.clear();
        endingCopies.clear();
        if (client != null) {
            client.closeIdleConnections();
        }
        super.stopInternal();
    }

    @Override
    public void load() {
        // Sessions are read when they are needed.
    }

    @Override
    public void unload() {
        // The node has every change already.
    }

    /** Applications that share a cookie ask for an id, and other Tomcats may know that id. */
    @Override
    public Session createSession(String id) {
        RequestScope.requireNoFailure();
        if (id == null || store.belongsToSibling(id)) {
            return super.createSession(null);
        }
        ReplicaSession session = (ReplicaSession) super.createSession(id);
        session.sync.savePending();
        return session;
    }

    /**
     * Throws {@link NodeUnavailableException} rather than call a session absent that may exist. The
     * error page for that failure gets no session, or it would fail too. It cannot create one either.
     */
    @Override
    public Session findSession(String id) {
        if (!mayHave(id) || ConnectorLookups.hasFailed() || RequestScope.isInErrorPageAfterFailure()) {
            return null;
        }
        try {
            ReplicaSession session = copyOf(id);
            if (session == null || !session.sync.refresh() || !id.equals(session.getId())) {
                session = fetch(id);
            }
            // A parallel request may have changed the id meanwhile.
            boolean isFound = session != null && session.isValid() && id.equals(session.getId());
            return isFound ? session : null;
        } catch (NodeUnavailableException e) {
            if (ConnectorLookups.absorb(e)) {
                return null;
            }
            throw RequestScope.fail(e);
        }
    }

    /** The Manager application must expire all sessions, and by their present idle times. */
    @Override
    public Session[] findSessions() {
        if (Caller.EXPIRE_COMMAND.isOnStack() || Caller.EXPIRE_BUTTON.isOnStack()) {
            getSessionIdsFull().forEach(this::findSession);
        }
        return super.findSessions();
    }

    /**
     * Tomcat changes the id for each login form. If a parallel request has done that first, the
     * browser keeps that request's id. This request must not learn it, because a login may follow.
     */
    @Override
    public String rotateSessionId(Session session) {
        String oldId = session.getIdInternal();
        String newId = generateSessionId();
        RequestScope scope = RequestScope.current();
        if (((ReplicaSession) session).sync.rename(newId)) {
            session.tellChangedSessionId(newId, oldId, true, true);
        } else if (scope != null && Caller.LOGIN_FORM.isOnStack()) {
            scope.unusedId = newId;
        } else {
            throw ReplicaSession.failRename();
        }
        return newId;
    }

    /** Tomcat undeploys an old version at 0, so a node that cannot answer counts as a session. */
    @Override
    public int getActiveSessionsFull() {
        try {
            return getSessionIdsFull().size();
        } catch (NodeUnavailableException e) {
            log().warn(e.getMessage());
            return Math.max(1, getActiveSessions());
        }
    }

    @Override
    public Set<String> getSessionIdsFull() {
        Set<String> ids = new HashSet<>(sessions.keySet());
        if (getState().isAvailable()) {
            store.scan(ids::addAll);
        }
        return ids;
    }

    @Override
    public void processExpires() {
        long start = System.currentTimeMillis();
        client.closeIdleConnections();
        int delay = Math.max(1, getEngine().getBackgroundProcessorDelay());
        expiry.run(1_000L * delay * getProcessExpiresFrequency());
        processingTime += System.currentTimeMillis() - start;
    }

    @Override
    public void add(Session session) {
        super.add(session);
        index((ReplicaSession) session);
    }

    /** Leaves a later session with the same id alone. */
    @Override
    public void remove(Session session, boolean update) {
        if (sessions.getOrDefault(session.getIdInternal(), session) == session) {
            super.remove(session, update);
        }
        copiesByCreation.computeIfPresent(session.getCreationTimeInternal(), (created, copies) -> {
            List<ReplicaSession> left = new ArrayList<>(copies);
            left.remove(session);
            return left.isEmpty() ? null : left;
        });
    }

    @Override
    protected StandardSession getNewSession() {
        return new ReplicaSession(this);
    }

    /** Gives a copy another id. A lookup of either id finds the copy, and waits for the lock. */
    void move(ReplicaSession copy, String newId) {
        String oldId = copy.getIdInternal();
        sessions.put(newId, copy);
        copy.assignId(newId);
        if (!oldId.equals(newId)) {
            sessions.remove(oldId, copy);
        }
    }

    /** Removes a copy whose listeners are about to hear of its end. */
    void beginEnd(ReplicaSession copy) {
        endingCopies.put(copy.getIdInternal(), copy);
        remove(copy);
    }

    void completeEnd(ReplicaSession copy) {
        endingCopies.remove(copy.getIdInternal(), copy);
        copy.listenersDone.countDown();
    }

    /** If the copy with this id is ending, waits until its listeners have heard of that. */
    void awaitEnd(String id) {
        ReplicaSession copy = endingCopies.get(id);
        try {
            if (copy != null && !copy.listenersDone.await(timeout, TimeUnit.MILLISECONDS)) {
                throw new NodeUnavailableException("The listeners of an ended session have run for "
                        + timeout + " ms. Make sessionDestroyed return sooner.", null);
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new NodeUnavailableException("Interrupted while a session ends.", e);
        }
    }

    boolean mayHave(String id) {
        return id != null && id.length() <= ID_LENGTH_MAX && getState().isAvailable();
    }

    ReplicaSession copyOf(String id) {
        return (ReplicaSession) sessions.get(id);
    }

    SessionStore store() {
        return store;
    }

    ValueCodec codec() {
        return codec;
    }

    Log log() {
        return getContext().getLogger();
    }

    void warnOnce(String message) {
        if (warnings.size() < WARNINGS_MAX && warnings.add(message)) {
            log().warn(message);
        }
    }

    private void index(ReplicaSession copy) {
        copiesByCreation.merge(copy.getCreationTimeInternal(), List.of(copy), (copies, added) -> {
            List<ReplicaSession> all = new ArrayList<>(copies);
            all.addAll(added);
            return all;
        });
    }

    private ReplicaSession fetch(String id) {
        RequestScope.requireNoFailure();
        Snapshot snapshot = store.read(id);
        if (snapshot == null) {
            return null;
        }
        // This Tomcat may have the session under an earlier id.
        for (ReplicaSession copy : copiesByCreation.getOrDefault(snapshot.created, List.of())) {
            if (copy.sync.refresh() && id.equals(copy.getId())) {
                return copy;
            }
        }
        ReplicaSession fetched = new ReplicaSession(this);
        List<Arrival> attributes = fetched.sync.restore(snapshot);
        if (!snapshot.fields.containsKey(Fields.SERVICE) && store.service.hasSiblings()) {
            fetched.sync.claimForService();
        }
        if (snapshot.fields.containsKey(Fields.EXPORTED)) {
            fetched.sync.takeOver();
        }
        ReplicaSession rival = (ReplicaSession) sessions.putIfAbsent(id, fetched);
        if (rival != null) {
            return rival.sync.refresh() ? rival : null;
        }
        index(fetched);
        Replay replay = new Replay(fetched, this);
        replay.activate(attributes);
        // A listener must not take a session that has timed out for the latest login of a user.
        if (!snapshot.timer.hasRunOut()) {
            replay.tellCreation();
            replay.tellAttributes(attributes);
        }
        return fetched;
    }
}
