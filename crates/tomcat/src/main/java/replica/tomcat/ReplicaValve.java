package replica.tomcat;

import jakarta.servlet.RequestDispatcher;
import jakarta.servlet.ServletException;
import java.io.IOException;
import org.apache.catalina.Context;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.valves.ValveBase;

/**
 * Stores the changes of a request when the application returns. If the node is unavailable, the
 * application's error page for 503 can still answer. {@link ReplicaManager} installs this valve in
 * the context.
 */
final class ReplicaValve extends ValveBase {
    /** Frameworks wrap an exception a few times. Causes may form a circle. */
    private static final int CAUSES_MAX = 20;

    ReplicaValve() {
        super(true);
    }

    @Override
    public void invoke(Request request, Response response) throws IOException, ServletException {
        RequestScope scope = RequestScope.of(request);
        if (scope == null) {
            getNext().invoke(request, response);
            return;
        }
        try {
            if (scope.failure() == null || request.isAsync()) {
                getNext().invoke(request, response);
            }
            // Tomcat has caught the exceptions of the application.
            noteCause(scope, request.getAttribute(RequestDispatcher.ERROR_EXCEPTION));
        } catch (NodeUnavailableException e) {
            scope.noteFailure(e);
        }
        if (request.isAsync()) {
            return;
        }
        scope.saveInValve(session -> session.saveAll(true));
        if (scope.failure() == null || scope.isRefused) {
            return;
        }
        if (response.isCommitted()) {
            // Tomcat breaks the connection, so the client sees that the response is incomplete.
            throw scope.failure();
        }
        request.removeAttribute(RequestDispatcher.ERROR_EXCEPTION);
        scope.sendUnavailable();
    }

    /** Tomcat only logs the failure of a manager, but fails to start with that of a valve. */
    @Override
    protected void startInternal() throws LifecycleException {
        Context context = (Context) getContainer();
        if (context.getManager() instanceof ReplicaManager) {
            SessionStore.requireName(context, ((ReplicaManager) context.getManager()).getApplicationName());
        }
        super.startInternal();
    }

    /** The exception may come from another thread, which is not in the scope. */
    private static void noteCause(RequestScope scope, Object exception) {
        Object cause = exception;
        for (int i = 0; i < CAUSES_MAX && cause instanceof Throwable; i++) {
            if (cause instanceof NodeUnavailableException) {
                scope.noteFailure((NodeUnavailableException) cause);
            }
            cause = ((Throwable) cause).getCause();
        }
    }
}
