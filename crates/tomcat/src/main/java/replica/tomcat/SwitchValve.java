package replica.tomcat;

import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpSessionEvent;
import jakarta.servlet.http.HttpSessionIdListener;
import jakarta.servlet.http.HttpSessionListener;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.Manager;
import org.apache.catalina.Session;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.core.StandardContext;
import org.apache.catalina.valves.ValveBase;

/**
 * Keeps the sessions of another manager, such as DeltaManager, copied to the node, so that
 * {@link ReplicaManager} can take over. docs/use/tomcat.md has the steps.
 *
 * <p>No request fails because of this valve. What the node has missed is repeated in the background.
 */
public final class SwitchValve extends ValveBase {
    /** The Tomcats of a cluster see the timeout of a session at slightly different idle times. */
    private static final long IDLE_TOLERANCE_MS = 500;

    /** The ids whose state on the node is out of date. Each has the call to repeat. */
    private final Map<String, Runnable> backlog = new ConcurrentHashMap<>();

    private String node = NodeClient.DEFAULT_NODE;
    private String passwordFile;
    private String applicationName;

    private StandardContext context;
    private NodeClient client;
    private SessionExport export;
    private boolean hasCopiedAll;

    /** True after a failure, until the background has emptied the backlog. Requests do not wait. */
    private volatile boolean isBehind;

    public SwitchValve() {
        super(true);
    }

    /** See {@link ReplicaManager#setNode}. */
    public void setNode(String node) {
        this.node = node;
    }

    /** See {@link ReplicaManager#setPasswordFile}. */
    public void setPasswordFile(String passwordFile) {
        this.passwordFile = passwordFile;
    }

    /** See {@link ReplicaManager#setApplicationName}. */
    public void setApplicationName(String applicationName) {
        this.applicationName = applicationName;
    }

    @Override
    public void invoke(Request request, Response response) throws IOException, ServletException {
        if (!isActive()) {
            getNext().invoke(request, response);
            return;
        }
        endIfLoggedOut(request.getSessionInternal(false));
        Session session = request.getSessionInternal(false);
        Map<String, byte[]> before = session == null ? null : export.encode(session);
        try {
            getNext().invoke(request, response);
        } finally {
            copy(request.getSessionInternal(false), before);
        }
        if (request.isAsync()) {
            request.getAsyncContext().addListener(new Completion(request, before));
        }
    }

    /** The first call comes when the manager has received the sessions of the other Tomcats. */
    @Override
    public void backgroundProcess() {
        if (!isActive() || (hasCopiedAll && !isBehind && backlog.isEmpty())) {
            return;
        }
        try {
            client.send(List.of(List.of("PING")));
            if (!hasCopiedAll) {
                for (Session session : context.getManager().findSessions()) {
                    export.copy(session, null);
                }
                hasCopiedAll = true;
            }
            isBehind = false;
            for (String id : backlog.keySet()) {
                backlog.remove(id).run();
                if (isBehind) {
                    return;
                }
            }
            containerLog.info("The node has all sessions of [" + context.getName() + "]");
        } catch (NodeUnavailableException e) {
            fallBehind(e);
        }
    }

    @Override
    protected synchronized void startInternal() throws LifecycleException {
        if (!(getContainer() instanceof StandardContext)) {
            throw new LifecycleException("SwitchValve belongs into <Context>, as in context.xml.");
        }
        context = (StandardContext) getContainer();
        client = new NodeClient(context, node, passwordFile, NodeClient.DEFAULT_TIMEOUT_MS);
        export = new SessionExport(context, new SessionStore(client, context, applicationName));
        hasCopiedAll = false;
        Ends ends = new Ends();
        context.addApplicationLifecycleListener(ends);
        context.addApplicationEventListener(ends);
        super.startInternal();
    }

    @Override
    protected synchronized void stopInternal() throws LifecycleException {
        super.stopInternal();
        if (client != null) {
            client.closeIdleConnections();
        }
    }

    private boolean isActive() {
        Manager manager = context.getManager();
        return context.getState().isAvailable() && manager != null
                && !(manager instanceof ReplicaManager);
    }

    /** The user may have signed out on a Tomcat that has switched already. */
    private void endIfLoggedOut(Session session) {
        try {
            if (session != null && !isBehind && export.hasEndedOnNode(session)) {
                session.expire();
            }
        } catch (NodeUnavailableException e) {
            fallBehind(e);
        }
    }

    private void copy(Session session, Map<String, byte[]> before) {
        if (session != null) {
            update(session.getIdInternal(), before);
        }
    }

    /** The update goes to the backlog if the node cannot answer. */
    private void update(String id, Map<String, byte[]> before) {
        try {
            if (!isBehind) {
                Session session = context.getManager().findSession(id);
                if (session != null) {
                    export.copy(session, before);
                } else if (!export.isTakenOver(id)) {
                    export.store.delete(id);
                }
                return;
            }
        } catch (IOException | NodeUnavailableException e) {
            fallBehind(e);
        }
        // An earlier update covers this one, and a deletion must stay.
        backlog.putIfAbsent(id, () -> update(id, before));
    }

    /** The deletion goes to the backlog if the node cannot answer. */
    private void delete(String id, Runnable deletion) {
        try {
            if (!isBehind) {
                deletion.run();
                return;
            }
        } catch (NodeUnavailableException e) {
            fallBehind(e);
        }
        backlog.put(id, () -> delete(id, deletion));
    }

    private void fallBehind(Exception cause) {
        isBehind = true;
        containerLog.warn("The node lacks changes of [" + context.getName() + "], so do not switch "
                + "yet. " + cause.getMessage());
    }

    /** Also hears of logouts on other Tomcats, and of those that no request of the user causes. */
    private final class Ends implements HttpSessionListener, HttpSessionIdListener {
        /** Timeouts and shutdowns stay here, because the user may be on a switched Tomcat. */
        @Override
        public void sessionDestroyed(HttpSessionEvent event) {
            if (!isActive()) {
                return;
            }
            String id = event.getSession().getId();
            if (hasTimedOut(id)) {
                // Frees the fields that a waiting update holds.
                backlog.replace(id, () -> update(id, null));
                return;
            }
            long created = event.getSession().getCreationTime();
            boolean isFromOtherTomcat = Caller.OTHER_TOMCAT.isOnStack();
            delete(id, () -> logOut(id, created, isFromOtherTomcat));
        }

        @Override
        public void sessionIdChanged(HttpSessionEvent event, String oldId) {
            if (isActive()) {
                delete(oldId, () -> export.store.delete(oldId));
            }
        }

        private boolean hasTimedOut(String id) {
            try {
                Session session = context.getManager().findSession(id);
                long intervalMs = session == null ? 0 : 1_000L * session.getMaxInactiveInterval();
                return intervalMs > 0
                        && session.getIdleTimeInternal() >= intervalMs - IDLE_TOLERANCE_MS;
            } catch (IOException e) {
                return false;
            }
        }

        /**
         * A restart resets the idle times, so a timeout on another Tomcat may look like a logout.
         * Once sessions are taken over, that Tomcat has a valve too, and knows better.
         */
        private void logOut(String id, long created, boolean isFromOtherTomcat) {
            if (!isFromOtherTomcat || !export.isTakenOver(id)) {
                export.store.logOut(id, created);
            }
        }
    }

    /** No valve sees the end of an asynchronous request. */
    private final class Completion implements AsyncListener {
        private final Request request;
        private final Map<String, byte[]> before;

        Completion(Request request, Map<String, byte[]> before) {
            this.request = request;
            this.before = before;
        }

        @Override
        public void onComplete(AsyncEvent event) {
            copy(request.getSessionInternal(false), before);
        }

        @Override
        public void onTimeout(AsyncEvent event) {}

        @Override
        public void onError(AsyncEvent event) {}

        @Override
        public void onStartAsync(AsyncEvent event) {}
    }
}
