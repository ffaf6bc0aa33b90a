import jakarta.servlet.AsyncContext;
import jakarta.servlet.ServletException;
import jakarta.servlet.annotation.WebListener;
import jakarta.servlet.annotation.WebServlet;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import jakarta.servlet.http.HttpSessionEvent;
import jakarta.servlet.http.HttpSessionIdListener;
import jakarta.servlet.http.HttpSessionListener;
import jakarta.websocket.HandshakeResponse;
import jakarta.websocket.OnMessage;
import jakarta.websocket.Session;
import jakarta.websocket.server.HandshakeRequest;
import jakarta.websocket.server.ServerEndpoint;
import jakarta.websocket.server.ServerEndpointConfig;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.Serializable;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/**
 * A web application that knows only the Servlet API. With the parameter `before` or `after`, a
 * request connects to that port before or after its work, and waits until the test disconnects.
 */
@WebServlet(urlPatterns = "/", asyncSupported = true)
public final class Shop extends HttpServlet {
    private static final long serialVersionUID = 1L;
    private static final Queue<String> EVENTS = new ConcurrentLinkedQueue<>();

    @Override
    protected void service(HttpServletRequest request, HttpServletResponse response)
            throws IOException, ServletException {
        response.setContentType("text/plain;charset=utf-8");
        switch (request.getServletPath()) {
            case "/plain", "/form" -> response.getWriter().print(request.getServletPath());
            case "/events" -> response.getWriter().print(String.join("\n", EVENTS));
            case "/error" -> request.getSession().setAttribute("error", "shown");
            case "/account" -> response.getWriter().print(request.getRemoteUser() + " "
                    + request.getAuthType() + " " + request.getParameter("order"));
            case "/leave" -> leave(request, response);
            case "/login" -> {
                request.getSession().setAttribute("user", request.getParameter("user"));
                response.getWriter().print(request.getSession().getId());
            }
            default -> {
                HttpSession session = request.getSession(false);
                response.getWriter().print(session == null ? "nobody" : use(request, session));
            }
        }
    }

    private static String use(HttpServletRequest request, HttpSession session)
            throws ServletException {
        String name = request.getParameter("k");
        String value = request.getParameter("v");
        Object old = session.getAttribute(name);
        pause(request.getParameter("before"));
        switch (request.getServletPath()) {
            case "/get" -> {}
            case "/set" -> session.setAttribute(name, value);
            case "/remove" -> session.removeAttribute(name);
            case "/fill" -> session.setAttribute(name, "x".repeat(Integer.parseInt(value)));
            case "/cart" -> session.setAttribute(name, new Cart());
            case "/wrapped" -> session.setAttribute(name, new ArrayList<>(List.of(new Cart())));
            case "/add" -> ((Cart) old).items.put(value, value);
            case "/break" -> ((Cart) old).items.put(value, new Object());
            case "/object" -> session.setAttribute(name, new Object());
            case "/objects" -> session.setAttribute(name, List.of(new Object()));
            case "/timeout" -> session.setMaxInactiveInterval(Integer.parseInt(value));
            case "/rotate" -> request.changeSessionId();
            case "/logout" -> session.invalidate();
            case "/deauthenticate" -> request.logout();
            default -> throw new ServletException("no such path");
        }
        return String.valueOf(old);
    }

    /** Sets an attribute, and sends the response in the way that the attribute is named for. */
    private static void leave(HttpServletRequest request, HttpServletResponse response)
            throws IOException, ServletException {
        String way = request.getParameter("k");
        String gate = request.getParameter("after");
        if (way.equals("async")) {
            AsyncContext async = request.startAsync();
            new Thread(() -> {
                request.getSession().setAttribute(way, "set");
                async.complete();
                pause(gate);
            }).start();
            return;
        }
        request.getSession().setAttribute(way, "set");
        switch (way) {
            case "flush" -> response.flushBuffer();
            case "close" -> response.getWriter().close();
            case "large" -> response.getWriter().print("x".repeat(100_000));
            case "redirect" -> response.sendRedirect("plain");
            case "forward" -> request.getRequestDispatcher("/plain").forward(request, response);
            default -> response.sendError(HttpServletResponse.SC_CONFLICT);
        }
        pause(gate);
    }

    private static void pause(String port) {
        if (port != null) {
            try (Socket gate = new Socket("127.0.0.1", Integer.parseInt(port))) {
                gate.getInputStream().read();
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
        }
    }

    /** Its bytes change when it is read and written again, because its map loses capacity. */
    static final class Cart implements Serializable {
        private static final long serialVersionUID = 1L;
        final HashMap<String, Object> items = new HashMap<>(1_024);

        private void readObject(ObjectInputStream input)
                throws IOException, ClassNotFoundException {
            input.defaultReadObject();
            EVENTS.add("deserialised");
        }

        @Override
        public String toString() {
            return items.keySet().stream().sorted().toList().toString();
        }
    }

    @WebListener
    public static final class Events implements HttpSessionListener, HttpSessionIdListener {
        @Override
        public void sessionCreated(HttpSessionEvent event) {
            EVENTS.add("created " + event.getSession().getId());
        }

        @Override
        public void sessionIdChanged(HttpSessionEvent event, String oldId) {
            EVENTS.add("changed " + oldId);
        }

        @Override
        public void sessionDestroyed(HttpSessionEvent event) {
            EVENTS.add("destroyed " + event.getSession().getAttribute("user"));
        }
    }

    /** Stores each message in the HTTP session, and answers with the value before. */
    @ServerEndpoint(value = "/socket", configurator = Chat.Handshake.class)
    public static final class Chat {
        @OnMessage
        public String receive(String message, Session socket) {
            HttpSession session = (HttpSession) socket.getUserProperties().get("session");
            String old = String.valueOf(session.getAttribute("message"));
            session.setAttribute("message", message);
            return old;
        }

        public static final class Handshake extends ServerEndpointConfig.Configurator {
            @Override
            public void modifyHandshake(ServerEndpointConfig config, HandshakeRequest request,
                    HandshakeResponse response) {
                Map<String, Object> properties = config.getUserProperties();
                properties.put("session", request.getHttpSession());
            }
        }
    }
}
