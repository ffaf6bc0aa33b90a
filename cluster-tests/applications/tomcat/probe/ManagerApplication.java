import java.util.ArrayList;
import java.util.List;
import org.apache.catalina.Session;
import org.apache.catalina.manager.JspHelper;
import org.apache.catalina.manager.ManagerServlet;
import org.apache.catalina.startup.Tomcat;

/** What an operator does with Tomcat's Manager application. */
final class ManagerApplication {
    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final int USERS = 20;

    private final Pair delta;
    private final Pair ours;

    ManagerApplication(Pair delta, Pair ours) {
        this.delta = delta;
        this.ours = ours;
    }

    void run() {
        Probe.check("the Manager application asks about once for each session", this::list);
        new Comparisons(delta, ours).both("the Manager application expires sessions after a reload",
                USERS + " 0", ManagerApplication::expire);
    }

    /** Makes the calls of sessionsList.jsp. */
    private void list() throws Exception {
        Relay relay = new Relay(ours.nodes.get(A));
        Site site = ours.deployWithRelayAt(A, relay).withoutBackground();
        for (int user = 0; user < USERS; user++) {
            Browser browser = site.browser();
            browser.run(A, "create");
            browser.run(B, "set:userName:ada");
        }
        Thread.sleep(Comparisons.SLOW_REQUEST_MS);
        long before = relay.roundTrips.get();
        for (Session session : site.manager(A).findSessions()) {
            JspHelper.guessDisplayLocaleFromSession(session);
            Probe.expect("ada", JspHelper.guessDisplayUserFromSession(session));
        }
        long messages = relay.roundTrips.get() - before;
        System.out.println("        " + messages + " messages for " + USERS + " sessions");
        Probe.require(USERS <= messages && messages <= USERS * 3 / 2, messages + " messages");
    }

    @SuppressWarnings("deprecation") // Earlier Tomcats have no other method for the mapping.
    private static Object expire(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser operator = pair.deploy(Pair.newPath(), context -> {
            context.setPrivileged(true);
            Tomcat.addServlet(context, "manager", ManagerServlet.class.getName());
            context.addServletMappingDecoded("/text/*", "manager");
        }).browser();
        List<Browser> users = new ArrayList<>();
        for (int user = 0; user < USERS; user++) {
            users.add(site.browser().signIn(A, A));
        }
        List<String> counts = new ArrayList<>();
        for (String command : List.of("expire?idle=10&", "expire?idle=0&")) {
            site.contexts.get(A).reload();
            String answer = operator.get(A, "text/" + command + "path=" + site.path);
            Probe.require(answer.startsWith("OK") && !answer.contains("FAIL"), answer);
            int signedIn = 0;
            for (Browser user : users) {
                signedIn += user.get(B, "account").equals("ada") ? 1 : 0;
            }
            counts.add(Integer.toString(signedIn));
        }
        return String.join(" ", counts);
    }
}
