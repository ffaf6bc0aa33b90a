package replica.tomcat;

import java.nio.file.Path;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.catalina.Authenticator;
import org.apache.catalina.Context;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.LifecycleState;
import org.apache.catalina.Session;
import org.apache.catalina.Valve;
import org.apache.catalina.session.ManagerBase;
import org.apache.catalina.session.StandardSession;
import org.apache.juli.logging.Log;

/**
 * Keeps the sessions of a web application on the {@code replica-node} beside this Tomcat.
 * docs/use/tomcat.md is its manual.
 *
 * <p>The inherited map has a copy of each session that this Tomcat has served. Parallel requests
 * share that copy, as with any manager, and each lookup brings it up to date.
 */
public final class ReplicaManager extends ManagerBase {
    /** Tomcat's ids have 32 characters and a route. The port refuses names beyond 1 KiB. */
    private static final int ID_LENGTH_MAX = 256;

    /** Bounds the memory for warnings that are logged once. */
    private static final int WARNINGS_MAX = 1_000;

    private final Set<String> warnings = ConcurrentHashMap.newKeySet();

    private String node = "127.0.0.1:6379";
    private String passwordFile;
    /** By default, a node answers or gives up within this time. */
    private int timeout = 10_000;

    private NodeClient client;
    private SessionStore store;
    private ValueCodec codec;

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

    public int getTimeout() {
        return timeout;
    }

    /** Sets the longest wait for the node, in milliseconds. */
    public void setTimeout(int timeout) {
        this.timeout = timeout;
    }

    @Override
    public String getName() {
        return "ReplicaManager";
    }

    /** Adds the valve now, so that it comes before the authenticator, which also uses sessions. */
    @Override
    public void setContext(Context context) {
        super.setContext(context);
        if (context != null && indexOfValve(ReplicaValve.class) < 0) {
            context.getPipeline().addValve(new ReplicaValve());
        }
    }

    @Override
    protected void startInternal() throws LifecycleException {
        super.startInternal();
        if (timeout <= 0) {
            throw new LifecycleException("timeout=\"" + timeout + "\" must be at least 1 (ms).");
        }
        int authenticator = indexOfValve(Authenticator.class);
        if (authenticator >= 0 && authenticator < indexOfValve(ReplicaValve.class)) {
            log().warn("Requests will get 500 instead of 503 while the node is unavailable. In "
                    + "context.xml, put the <Manager> before the <Valve> of the authenticator.");
        }
        Context context = getContext();
        Path password = null;
        if (passwordFile != null && !passwordFile.isEmpty()) {
            password = context.getCatalinaBase().toPath().resolve(passwordFile);
        }
        client = new NodeClient(node, password, timeout);
        store = new SessionStore(client, context.getParent().getName() + context.getName());
        codec = new ValueCodec(context, getSessionAttributeValueClassNamePattern());
        try {
            client.send(List.of(List.of("PING")));
            log().info("The sessions of [" + context.getName() + "] are on the node at " + node);
        } catch (NodeUnavailableException e) {
            // The node may start later.
            log().warn(e.getMessage());
        }
        setState(LifecycleState.STARTING);
    }

    /** The sessions live on, so no listener is told. */
    @Override
    protected void stopInternal() throws LifecycleException {
        setState(LifecycleState.STOPPING);
        sessions.clear();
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

    /** Throws {@link NodeUnavailableException} rather than call a session absent that may exist. */
    @Override
    public Session findSession(String id) {
        if (id == null || id.length() > ID_LENGTH_MAX || !getState().isAvailable()) {
            return null;
        }
        ReplicaSession session = (ReplicaSession) sessions.get(id);
        if (session == null || !session.refresh()) {
            session = fetch(id);
        }
        // A parallel request may have changed the id meanwhile.
        boolean isFound = session != null && session.isValid() && id.equals(session.getId());
        return isFound ? session : null;
    }

    /** Ends sessions that have timed out, and drops the copies of sessions that ended elsewhere. */
    @Override
    public void processExpires() {
        long start = System.currentTimeMillis();
        client.closeIdleConnections();
        try {
            endSessions(List.copyOf(sessions.keySet()));
            // After a restart, there are sessions of which no Tomcat has a copy.
            if (store.claimScan(expiryPeriodMs())) {
                String cursor = SessionStore.FIRST_PAGE;
                while (cursor != null) {
                    SessionStore.Page page = store.scan(cursor);
                    endSessions(page.ids());
                    cursor = page.cursor();
                }
            }
        } catch (NodeUnavailableException e) {
            log().warn(e.getMessage());
        }
        processingTime += System.currentTimeMillis() - start;
    }

    @Override
    protected StandardSession getNewSession() {
        return new ReplicaSession(this, store, codec);
    }

    /** Unlike {@link #remove}, this leaves a later session with the same id alone. */
    void forget(ReplicaSession session) {
        sessions.remove(session.getIdInternal(), session);
    }

    Log log() {
        return getContext().getLogger();
    }

    void warnOnce(String message) {
        if (warnings.size() < WARNINGS_MAX && warnings.add(message)) {
            log().warn(message);
        }
    }

    private int indexOfValve(Class<?> kind) {
        Valve[] valves = getContext().getPipeline().getValves();
        for (int i = 0; i < valves.length; i++) {
            if (kind.isInstance(valves[i])) {
                return i;
            }
        }
        return -1;
    }

    private ReplicaSession fetch(String id) {
        SessionStore.Snapshot snapshot = store.read(id);
        if (snapshot == null) {
            return null;
        }
        ReplicaSession fetched = new ReplicaSession(this, store, codec);
        fetched.restore(id, snapshot);
        ReplicaSession rival = (ReplicaSession) sessions.putIfAbsent(id, fetched);
        if (rival == null) {
            return fetched;
        }
        return rival.refresh() ? rival : null;
    }

    private void endSessions(List<String> ids) {
        for (String id : store.selectEnded(ids)) {
            if (sessions.get(id) instanceof ReplicaSession copy && copy.isBusy()) {
                continue;
            }
            try {
                // The lookup ends a session that has timed out, and drops a copy that is left over.
                findSession(id);
            } catch (NodeUnavailableException e) {
                throw e;
            } catch (RuntimeException e) {
                log().error("A listener has failed at the end of a session.", e);
            }
        }
    }

    private long expiryPeriodMs() {
        int delay = Math.max(1, getEngine().getBackgroundProcessorDelay());
        return 1_000L * delay * getProcessExpiresFrequency();
    }
}
