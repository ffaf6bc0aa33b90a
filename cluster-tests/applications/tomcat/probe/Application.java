import jakarta.servlet.AsyncContext;
import jakarta.servlet.ServletContext;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequestEvent;
import jakarta.servlet.ServletRequestListener;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import jakarta.servlet.http.HttpSessionAttributeListener;
import jakarta.servlet.http.HttpSessionBindingEvent;
import jakarta.servlet.http.HttpSessionBindingListener;
import jakarta.servlet.http.HttpSessionEvent;
import jakarta.servlet.http.HttpSessionIdListener;
import jakarta.servlet.http.HttpSessionListener;
import java.io.IOException;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.Semaphore;
import org.apache.catalina.Context;
import org.apache.catalina.authenticator.FormAuthenticator;
import org.apache.catalina.core.StandardContext;
import org.apache.catalina.servlets.DefaultServlet;
import org.apache.catalina.startup.Tomcat;
import org.apache.tomcat.util.descriptor.web.LoginConfig;
import org.apache.tomcat.util.descriptor.web.SecurityCollection;
import org.apache.tomcat.util.descriptor.web.SecurityConstraint;

/** The servlet and the listeners of the probe. The query of `/run` is a list of {@link Steps}. */
final class Application extends HttpServlet implements HttpSessionListener, HttpSessionIdListener,
        HttpSessionAttributeListener, ServletRequestListener {
    private static final long serialVersionUID = 1L;

    final BlockingQueue<String> events = new LinkedBlockingQueue<>();

    /** The user of each session id, as Spring Security keeps them to allow one session each. */
    final Map<String, String> registry = new ConcurrentHashMap<>();

    /** The step `hold` releases the first and waits for the second. */
    final Semaphore held = new Semaphore(0);
    final Semaphore released = new Semaphore(0);

    /** What the step `page:NAME` runs. */
    final Map<String, Page> pages = new ConcurrentHashMap<>();

    interface Page {
        void show(HttpSession session, Steps steps) throws Exception;
    }

    /** Whether each new session gets a first attribute from a listener. */
    volatile boolean greetsSessions;

    /** What a listener does before the end of a session is noted. */
    volatile Runnable atEnd = () -> {};

    /** An attribute that notes its own events. */
    static final class Badge implements HttpSessionBindingListener, Serializable {
        private static final long serialVersionUID = 1L;
        final List<String> items = new ArrayList<>();

        @Override
        public void valueBound(HttpSessionBindingEvent event) {
            of(event.getSession().getServletContext()).events.add("bound " + items);
        }

        @Override
        public void valueUnbound(HttpSessionBindingEvent event) {
            of(event.getSession().getServletContext()).events.add("unbound " + items);
        }

        @Override
        public String toString() {
            return items.toString();
        }
    }

    static Application of(ServletContext context) {
        return (Application) context.getAttribute("application");
    }

    static void install(Context context) {
        Application application = new Application();
        context.addServletContainerInitializer(
                (classes, started) -> started.setAttribute("application", application), null);
        ((StandardContext) context).addApplicationLifecycleListener(application);
        ((StandardContext) context).addApplicationEventListener(application);
        Tomcat.addServlet(context, "application", application).setAsyncSupported(true);
        context.addServletMappingDecoded("/", "application");
        Tomcat.addServlet(context, "files", new DefaultServlet());
        context.addServletMappingDecoded("*.txt", "files");

        SecurityCollection account = new SecurityCollection();
        account.addPattern("/account");
        SecurityConstraint constraint = new SecurityConstraint();
        constraint.addCollection(account);
        constraint.addAuthRole("user");
        context.addConstraint(constraint);
        context.addSecurityRole("user");
        context.setLoginConfig(new LoginConfig("FORM", null, "/form", "/form"));
        // Tomcat adds its own authenticator this late too, after the valves of context.xml.
        context.addLifecycleListener(event -> {
            if (event.getType().equals(Context.BEFORE_START_EVENT)) {
                context.getPipeline().addValve(new FormAuthenticator());
            }
        });
    }

    @Override
    protected void service(HttpServletRequest request, HttpServletResponse response)
            throws IOException, ServletException {
        switch (request.getServletPath()) {
            case "/form":
                response.getWriter().print("form");
                break;
            case "/account":
                response.getWriter().print(request.getRemoteUser());
                break;
            case "/sorry":
                response.getWriter().print("sorry");
                break;
            case "/sorry-to-user":
                HttpSession session = request.getSession(false);
                response.getWriter().print("sorry " + (session == null ? "guest" : session.getAttribute("user")));
                break;
            case "/sorry-with-cookies":
                response.getWriter().print("sorry " + RememberMe.cookiesOf(request).keySet());
                break;
            case "/sorry-with-session":
                response.getWriter().print("sorry " + request.getSession().getId());
                break;
            default:
                run(request, response, Arrays.asList(request.getQueryString().split("&")));
        }
    }

    private void run(HttpServletRequest request, HttpServletResponse response, List<String> steps) {
        Steps runner = new Steps(this, request, response);
        if (!steps.get(0).equals("async")) {
            runner.run(steps);
            return;
        }
        AsyncContext async = request.startAsync();
        new Thread(() -> {
            try {
                runner.run(steps.subList(1, steps.size()));
            } finally {
                async.complete();
            }
        }).start();
    }

    @Override
    public void requestInitialized(ServletRequestEvent event) {
        HttpServletRequest request = (HttpServletRequest) event.getServletRequest();
        if (request.getServletPath().equals("/listener")) {
            request.getSession();
        }
    }

    @Override
    public void sessionCreated(HttpSessionEvent event) {
        events.add("created");
        if (greetsSessions) {
            event.getSession().setAttribute("greeting", "first");
        }
    }

    @Override
    public void sessionIdChanged(HttpSessionEvent event, String oldId) {
        events.add("new id");
        String user = registry.remove(oldId);
        if (user != null) {
            registry.put(event.getSession().getId(), user);
        }
    }

    @Override
    public void sessionDestroyed(HttpSessionEvent event) {
        atEnd.run();
        HttpSession session = event.getSession();
        events.add("destroyed " + session.getAttribute("user"));
        registry.remove(session.getId());
    }

    @Override
    public void attributeAdded(HttpSessionBindingEvent event) {
        events.add("added " + event.getName());
    }

    @Override
    public void attributeReplaced(HttpSessionBindingEvent event) {
        events.add("replaced " + event.getName());
    }

    @Override
    public void attributeRemoved(HttpSessionBindingEvent event) {
        events.add("removed " + event.getName());
    }
}
