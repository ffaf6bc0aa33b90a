package replica.tomcat;

import jakarta.servlet.ServletException;
import java.io.IOException;
import org.apache.catalina.Container;
import org.apache.catalina.Context;
import org.apache.catalina.Engine;
import org.apache.catalina.Valve;
import org.apache.catalina.authenticator.SingleSignOn;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.valves.ValveBase;

/**
 * Gives a request a {@link RequestScope}. This valve is in the engine, so that the scope also
 * covers the valves of the host, request listeners and error pages.
 */
final class ScopeValve extends ValveBase {
    private ScopeValve() {
        super(true);
    }

    /** All applications of an engine share one valve. */
    static synchronized void install(Engine engine) {
        if (hasValve(engine, ScopeValve.class)) {
            return;
        }
        Valve valve = new ScopeValve();
        // Tomcat would link the valve only after a running request can reach the valve.
        valve.setNext(engine.getPipeline().getBasic());
        engine.getPipeline().addValve(valve);
    }

    @Override
    public void invoke(Request request, Response response) throws IOException, ServletException {
        NodeUnavailableException earlier = ConnectorLookups.takeFailure();
        Context context = request.getContext();
        if (context == null || !(context.getManager() instanceof ReplicaManager)) {
            getNext().invoke(request, response);
            return;
        }
        RequestScope scope = RequestScope.enter(request);
        boolean isFirstPass = scope.context != context;
        scope.context = context;
        try {
            if (earlier != null) {
                scope.noteFailure(earlier);
            } else if (isFirstPass && request.getRequestedSessionId() != null) {
                prepareSession(request, scope);
            }
            getNext().invoke(request, response);
        } catch (NodeUnavailableException e) {
            scope.noteFailure(e);
        } finally {
            try {
                scope.saveInValve(SessionSync::savePending);
            } finally {
                RequestScope.leave();
            }
        }
        if (!request.isAsync()) {
            finish(request, response, scope);
        }
    }

    private static void prepareSession(Request request, RequestScope scope) {
        try {
            ReplicaManager manager = (ReplicaManager) request.getContext().getManager();
            Routes.bind(request, manager);
            if (hasValve(request.getHost(), SingleSignOn.class)) {
                // That valve trusts its cookie until this Tomcat learns of the session's end.
                String id = request.getRequestedSessionId();
                if (id != null && manager.findSession(id) == null) {
                    manager.awaitEnd(id);
                }
            }
        } catch (NodeUnavailableException e) {
            scope.noteFailure(e);
        }
    }

    static boolean hasValve(Container container, Class<? extends Valve> type) {
        Valve valve = container.getPipeline().getFirst();
        while (valve != null && !type.isInstance(valve)) {
            valve = valve.getNext();
        }
        return valve != null;
    }

    private static void finish(Request request, Response response, RequestScope scope)
            throws IOException {
        scope.isFinished = true;
        if (scope.failure() == null) {
            return;
        }
        // The access log must not wait for the node once more.
        request.setRequestedSessionId(null);
        if (scope.isRefused) {
            // An exception after the refusal has changed the status that the access log shows.
            response.getCoyoteResponse().setStatus(ResponseHook.UNAVAILABLE);
        } else if (!response.isCommitted() && response.getStatus() != ResponseHook.UNAVAILABLE) {
            scope.sendUnavailable();
            response.setSuspended(false);
        }
    }
}
