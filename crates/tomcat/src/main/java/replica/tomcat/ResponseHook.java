package replica.tomcat;

import java.io.IOException;
import java.lang.reflect.Field;
import java.nio.ByteBuffer;
import org.apache.catalina.connector.Request;
import org.apache.coyote.ActionCode;
import org.apache.coyote.ActionHook;
import org.apache.coyote.OutputBuffer;
import org.apache.coyote.Response;
import org.apache.juli.logging.LogFactory;

/**
 * Stores the changes of a request just before the first byte of the response leaves, and sends 503
 * instead if that fails.
 *
 * <p>Tomcat has no listener for that moment, and a wrapper of the servlet response would miss what
 * Tomcat sends itself. So this class stands between Coyote's response and the connection.
 */
final class ResponseHook implements ActionHook, OutputBuffer {
    static final int UNAVAILABLE = 503;

    private static final Field HOOK = find("hook", ActionHook.class);
    private static final Field OUTPUT = find("outputBuffer", OutputBuffer.class);

    private final Request request;
    private final Response response;
    private final ActionHook hook;
    private final OutputBuffer output;

    private ResponseHook(Request request, ActionHook hook, OutputBuffer output) {
        this.request = request;
        this.response = request.getResponse().getCoyoteResponse();
        this.hook = hook;
        this.output = output;
    }

    /** Tomcat reuses a response for later requests. Returns false if this Tomcat has no such hook. */
    static boolean install(Request request) {
        if (HOOK == null || OUTPUT == null) {
            return false;
        }
        Response response = request.getResponse().getCoyoteResponse();
        try {
            ActionHook hook = (ActionHook) HOOK.get(response);
            OutputBuffer output = (OutputBuffer) OUTPUT.get(response);
            if (hook instanceof ResponseHook) {
                return output == hook;
            }
            if (hook == null || output == null) {
                return false;
            }
            ResponseHook installed = new ResponseHook(request, hook, output);
            HOOK.set(response, installed);
            response.setOutputBuffer(installed);
            return true;
        } catch (IllegalAccessException e) {
            return false;
        }
    }

    @Override
    public void action(ActionCode code, Object parameter) {
        if (code != ActionCode.COMMIT && code != ActionCode.CLIENT_FLUSH
                && code != ActionCode.CLOSE) {
            hook.action(code, parameter);
            return;
        }
        RequestScope scope = RequestScope.of(request);
        if (scope != null && !response.isCommitted()) {
            beforeCommit(scope);
        } else if (scope != null && code == ActionCode.CLOSE) {
            beforeEnd(scope);
        }
        hook.action(code, parameter);
        if (scope != null && scope.isRefused && code == ActionCode.CLIENT_FLUSH) {
            // Otherwise a stream of events would run for ever.
            response.setErrorException(new IOException(scope.failure()));
        }
    }

    /** AJP commits a response here, without an action. */
    @Override
    public int doWrite(ByteBuffer chunk) throws IOException {
        RequestScope scope = RequestScope.of(request);
        if (scope != null && !response.isCommitted()) {
            beforeCommit(scope);
        }
        if (scope == null || !scope.isRefused) {
            return output.doWrite(chunk);
        }
        int dropped = chunk.remaining();
        chunk.position(chunk.limit());
        return dropped;
    }

    @Override
    public long getBytesWritten() {
        return output.getBytesWritten();
    }

    private void beforeCommit(RequestScope scope) {
        if (!scope.isFinished) {
            scope.save(session -> session.saveAll(false));
        }
        if (scope.unusedId != null) {
            scope.removeCookie(scope.unusedId);
        }
        if (scope.failure() == null) {
            return;
        }
        if (response.getStatus() != UNAVAILABLE) {
            scope.isRefused = true;
            scope.prepareUnavailable();
            response.setStatus(UNAVAILABLE);
            response.setContentLength(0);
            if (request.getProtocol().startsWith("HTTP/1")) {
                // The application may keep the connection busy for long.
                response.setHeader("Connection", "close");
            }
            hook.action(ActionCode.COMMIT, response);
            response.setCommitted(true);
        }
    }

    /** No valve sees the end of an asynchronous request. */
    private void beforeEnd(RequestScope scope) {
        if (!scope.isFinished && scope.failure() == null
                && request.getAsyncContextInternal() != null) {
            scope.save(session -> session.saveAll(true));
            if (scope.failure() != null) {
                // The client sees that the response is incomplete.
                hook.action(ActionCode.CLOSE_NOW, scope.failure());
            }
        }
    }

    private static Field find(String name, Class<?> type) {
        try {
            Field field = Response.class.getDeclaredField(name);
            field.getType().asSubclass(type);
            field.setAccessible(true);
            return field;
        } catch (NoSuchFieldException | RuntimeException e) {
            LogFactory.getLog(ResponseHook.class).warn("Cannot see when this Tomcat sends a response ("
                    + e + "), so each setAttribute waits for the node. Look for a newer jar.");
            return null;
        }
    }
}
