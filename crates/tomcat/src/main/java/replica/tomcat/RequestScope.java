package replica.tomcat;

import jakarta.servlet.DispatcherType;
import jakarta.servlet.http.Cookie;
import java.io.IOException;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;
import org.apache.catalina.Context;
import org.apache.catalina.Globals;
import org.apache.catalina.connector.Request;
import org.apache.tomcat.util.http.MimeHeaders;

/**
 * The sessions that one request uses, and whether the node has failed that request. While a thread
 * is in the scope, the changes of those sessions wait until the response is about to leave.
 */
final class RequestScope {
    private static final ThreadLocal<RequestScope> CURRENT = new ThreadLocal<>();
    private static final String NOTE = RequestScope.class.getName();

    /** These describe the page of the application, which a 503 replaces. */
    private static final List<String> PAGE_HEADERS = List.of("Content-Disposition",
            "Content-Encoding", "Content-Range", "ETag", "Expires", "Last-Modified", "Location");

    /** Whether {@link ResponseHook} has replaced the response by an empty 503. */
    volatile boolean isRefused;

    /** Whether all changes are stored, and the application has no more work. */
    volatile boolean isFinished;

    /** The application of the last pass through the engine. RewriteValve may choose another. */
    volatile Context context;

    /** Whether the request has set or removed anything. */
    volatile boolean hasCalls;

    /** Whether a valve is saving, so that the thread holds no lock of the application. */
    volatile boolean isInValve;

    /** A new id that the session has not got, and that the browser must not get either. */
    volatile String unusedId;

    /** By field, the last stored state of an object of this request that another Tomcat has changed. */
    final Map<String, SessionContent.Field> superseded = new ConcurrentHashMap<>();

    /** By field, the calls that count only if the page changes their object before the next save. */
    final Map<String, Runnable> repeatedCalls = new ConcurrentHashMap<>();

    private final Request request;
    private final boolean hasHook;

    /** Each session, with the number of reverts before this request. */
    private final Map<SessionSync, Integer> sessions = new ConcurrentHashMap<>(2);

    private volatile NodeUnavailableException failure;

    private RequestScope(Request request) {
        this.request = request;
        this.hasHook = ResponseHook.install(request);
    }

    /** Puts this thread into the scope of a request. An asynchronous request enters repeatedly. */
    static RequestScope enter(Request request) {
        RequestScope scope = of(request);
        if (scope == null) {
            scope = new RequestScope(request);
            request.setNote(NOTE, scope);
        }
        CURRENT.set(scope);
        return scope;
    }

    /** Returns null on a thread that is in no scope. */
    static RequestScope current() {
        return CURRENT.get();
    }

    static void leave() {
        CURRENT.set(null);
    }

    /** Returns null for a request to an application with another manager. */
    static RequestScope of(Request request) {
        return (RequestScope) request.getNote(NOTE);
    }

    static void join(SessionSync session) {
        RequestScope scope = CURRENT.get();
        if (scope != null) {
            scope.sessions.putIfAbsent(session, session.reverts);
        }
    }

    static boolean defersWritesOf(SessionSync session) {
        RequestScope scope = CURRENT.get();
        return scope != null && scope.hasHook && scope.sessions.containsKey(session)
                && !scope.request.getResponse().isCommitted();
    }

    /** Gives the request of this thread a 503, even if the application catches the exception. */
    static NodeUnavailableException fail(NodeUnavailableException failure) {
        RequestScope scope = CURRENT.get();
        if (scope != null) {
            scope.noteFailure(failure);
        }
        return failure;
    }

    /** An error page must not wait for a hanging node once more. */
    static void requireNoFailure() {
        RequestScope scope = CURRENT.get();
        if (scope != null && scope.failure != null) {
            throw scope.failure;
        }
    }

    static boolean isInErrorPageAfterFailure() {
        RequestScope scope = CURRENT.get();
        return scope != null && scope.failure != null
                && scope.request.getDispatcherType() == DispatcherType.ERROR;
    }

    /** Returns null if the node has not failed this request. */
    NodeUnavailableException failure() {
        return failure;
    }

    void noteFailure(NodeUnavailableException cause) {
        if (failure == null) {
            failure = cause;
            request.getContext().getLogger().warn(cause.getMessage());
            hideRememberMeCookies();
        }
    }

    /**
     * The error page finds no session, so Spring Security would sign the user in by such a cookie.
     * It would replace its stored token, fail to tell the browser, and later take the old token for
     * a theft. The page still needs the other cookies, such as those for the language and for CSRF.
     */
    private void hideRememberMeCookies() {
        Cookie[] cookies = request.getCookies();
        if (cookies == null) {
            return;
        }
        request.clearCookies();
        for (Cookie cookie : cookies) {
            if (!cookie.getName().toLowerCase(Locale.ROOT).contains("remember")) {
                request.addCookie(cookie);
            }
        }
    }

    /** Saves each session in the given way. This only notes a failure. */
    void save(Consumer<SessionSync> way) {
        for (Map.Entry<SessionSync, Integer> session : sessions.entrySet()) {
            try {
                repeatedCalls.values().forEach(Runnable::run);
                repeatedCalls.clear();
                way.accept(session.getKey());
                session.getKey().requireNoRevertSince(session.getValue());
            } catch (NodeUnavailableException e) {
                noteFailure(e);
            }
        }
    }

    void saveInValve(Consumer<SessionSync> way) {
        isInValve = true;
        save(way);
        isInValve = false;
    }

    /** Replaces a response that has not left by the error page for 503. */
    void sendUnavailable() throws IOException {
        request.getResponse().resetBuffer(true);
        prepareUnavailable();
        request.getResponse().sendError(ResponseHook.UNAVAILABLE);
    }

    /** Keeps other headers, because one may have the new id of a session that the node has. */
    void prepareUnavailable() {
        org.apache.coyote.Response response = request.getResponse().getCoyoteResponse();
        response.setContentLength(-1);
        request.removeAttribute(Globals.SENDFILE_FILENAME_ATTR);
        MimeHeaders headers = response.getMimeHeaders();
        for (String name : PAGE_HEADERS) {
            headers.removeHeader(name);
        }
        response.setHeader("Cache-Control", "no-store");
        response.setHeader("Retry-After", "1");
        for (SessionSync session : sessions.keySet()) {
            if (!session.isStored()) {
                removeCookie(session.id());
            }
        }
    }

    void removeCookie(String id) {
        MimeHeaders headers = request.getResponse().getCoyoteResponse().getMimeHeaders();
        for (int i = headers.size() - 1; i >= 0; i--) {
            if (headers.getName(i).equalsIgnoreCase("Set-Cookie")
                    && headers.getValue(i).toString().contains(id)) {
                headers.removeHeader(i);
            }
        }
    }
}
