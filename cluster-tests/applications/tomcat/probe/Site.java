import java.util.ArrayList;
import java.util.List;
import org.apache.catalina.Context;
import org.apache.catalina.Session;
import org.apache.catalina.authenticator.Constants;
import org.apache.catalina.session.ManagerBase;
import org.apache.tomcat.util.IntrospectionUtils;

/** One application on both Tomcats of a {@link Pair}. */
final class Site {
    final String path;
    final List<Context> contexts;
    final int[] ports;

    Site(String path, List<Context> contexts, int[] ports) {
        this.path = path;
        this.contexts = contexts;
        this.ports = ports;
        Probe.SITES.add(this);
        for (Context context : contexts) {
            // Only with this does the DeltaManager of Tomcat 9 share a login that has begun.
            IntrospectionUtils.setProperty(context.getManager(), "persistAuthenticationNotes", "true");
        }
    }

    Browser browser() {
        return new Browser(path, ports);
    }

    Application application(int side) {
        return Application.of(contexts.get(side).getServletContext());
    }

    /** A user whose session on the first Tomcat has this object. */
    Browser browserWith(String name, Object value) throws Exception {
        addPage("first", (session, steps) -> session.setAttribute(name, value));
        Browser browser = browser();
        Probe.expect("", browser.run(Pair.A, "create page:first"));
        return browser;
    }

    /** The manager forgets its copies. */
    void restartManager(int side) throws Exception {
        manager(side).stop();
        manager(side).start();
    }

    void addPage(String name, Application.Page page) {
        for (int side = 0; side < contexts.size(); side++) {
            application(side).pages.put(name, page);
        }
    }

    ManagerBase manager(int side) {
        return (ManagerBase) contexts.get(side).getManager();
    }

    /** Returns and forgets what the listeners of one Tomcat have heard. */
    List<String> takeEvents(int side) {
        List<String> events = new ArrayList<>();
        application(side).events.drainTo(events);
        return events;
    }

    /** DeltaManager sends the login form before it tells the other Tomcat. */
    void awaitForm(int side, Browser browser) throws Exception {
        Probe.await("the other Tomcat knows the form", () -> {
            Session session = manager(side).findSession(browser.id());
            return session != null && browser.id().equals(session.getNote(Constants.SESSION_ID_NOTE));
        });
    }

    /** From now on, only the check decides when a Tomcat looks for timeouts. */
    Site withoutBackground() {
        for (Context context : contexts) {
            if (context.getManager() != null) {
                ((ManagerBase) context.getManager()).setProcessExpiresFrequency(Integer.MAX_VALUE);
            }
        }
        return this;
    }
}
