package replica.tomcat;

import jakarta.servlet.RequestDispatcher;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import org.apache.catalina.connector.Request;
import org.apache.catalina.connector.Response;
import org.apache.catalina.valves.ValveBase;

/**
 * Stores the attributes that a request has changed in place, and answers 503 if the node is
 * unavailable. {@link ReplicaManager} installs it.
 */
final class ReplicaValve extends ValveBase {
    /** Frameworks wrap an exception a few times. Causes may form a circle. */
    private static final int CAUSES_MAX = 20;

    ReplicaValve() {
        super(true);
    }

    @Override
    public void invoke(Request request, Response response) throws IOException, ServletException {
        try {
            getNext().invoke(request, response);
            // Tomcat has caught the exceptions of the application.
            if (isUnavailable(request.getAttribute(RequestDispatcher.ERROR_EXCEPTION))) {
                sendUnavailable(request, response);
            } else if (!request.isAsync()
                    && request.getSessionInternal(false) instanceof ReplicaSession session) {
                saveChangesInPlace(session, response);
            }
        } catch (NodeUnavailableException e) {
            if (response.isCommitted()) {
                // Tomcat breaks the connection, so the client sees that the response is incomplete.
                throw e;
            }
            containerLog.warn(e.getMessage());
            sendUnavailable(request, response);
        }
    }

    private static void saveChangesInPlace(ReplicaSession session, Response response) {
        try {
            session.saveChangesInPlace();
        } catch (IllegalArgumentException e) {
            // Otherwise Tomcat would send the application's page in place of the error.
            if (!response.isCommitted()) {
                response.resetBuffer(true);
                response.setContentLength(-1);
            }
            throw e;
        }
    }

    private static boolean isUnavailable(Object failure) {
        for (int i = 0; i < CAUSES_MAX && failure instanceof Throwable thrown; i++) {
            if (thrown instanceof NodeUnavailableException) {
                return true;
            }
            failure = thrown.getCause();
        }
        return false;
    }

    /** Keeps the headers, because one may have the new id of the session. */
    private static void sendUnavailable(Request request, Response response) throws IOException {
        if (!response.isCommitted()) {
            request.removeAttribute(RequestDispatcher.ERROR_EXCEPTION);
            response.setContentLength(-1);
            response.setHeader("Retry-After", "1");
            response.sendError(HttpServletResponse.SC_SERVICE_UNAVAILABLE);
        }
    }
}
