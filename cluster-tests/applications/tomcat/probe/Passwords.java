import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectOutputStream;
import java.security.Principal;
import java.util.List;
import java.util.function.Consumer;
import org.apache.catalina.Context;
import org.apache.catalina.Valve;
import org.apache.catalina.authenticator.FormAuthenticator;
import org.apache.catalina.authenticator.SingleSignOn;
import org.apache.catalina.util.ServerInfo;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.AuthenticationException;
import org.springframework.security.web.savedrequest.DefaultSavedRequest;

/** No password reaches a node. On Tomcat 9, the realm puts the user's password into the principal. */
final class Passwords {
    private static final class Login implements Authentication {
        private static final long serialVersionUID = 1L;
        private final String password;

        Login(String password) {
            this.password = password;
        }

        @Override
        public Object getCredentials() {
            return password;
        }

        @Override
        public String toString() {
            return "login with " + getCredentials();
        }
    }

    private static final class Failure extends AuthenticationException {
        private static final long serialVersionUID = 1L;

        Failure(String reason, Failure cause) {
            super(reason, cause);
            request = new Login(PASSWORD);
        }

        @Override
        public String toString() {
            return getMessage();
        }
    }

    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final String PASSWORD = "secret";
    private static final String FAILED_LOGIN = "SPRING_SECURITY_LAST_EXCEPTION";
    private static final boolean IS_TOMCAT_9 = ServerInfo.getServerInfo().contains("Tomcat/9.");

    private final Pair delta;
    private final Pair ours;

    /** What has passed between the node and the Tomcats of the running check. */
    private StringBuffer sent;

    Passwords(Pair delta, Pair ours) {
        this.delta = delta;
        this.ours = ours;
    }

    void run() {
        check("a login stores no password", this::login);
        check("a principal in an attribute stores no password", () -> inAttribute(principal()));
        if (IS_TOMCAT_9) {
            check("a realm's own class of principal stores no password", this::subclass);
        }
        check("single sign-on needs no stored password", () -> signOn(false));
        check("single sign-on that asks the realm again needs no stored password", () -> signOn(true));
        check("an authenticator without its cache needs no stored password", this::withoutCache);
        check("a failed login of Spring Security stores no password", this::failedLogin);
        check("a login of Spring Security that has not failed is shared whole", this::successfulLogin);
        check("the request that a form login saves stores no password", this::savedByTomcat);
        check("the request that Spring Security saves stores no password", this::savedBySpring);
        check("the switch copies no password of a login", () -> switchOver("names"));
        check("the switch copies no password of a failed login", () -> switchOver("page:fail"));
        Probe.check("a session that was stored with its password opens", this::storedPassword);
    }

    private void check(String name, Probe.Check story) {
        Probe.check(name, () -> {
            sent = new StringBuffer();
            story.run();
            Probe.require(sent.indexOf("tomcat:localhost") >= 0, "the relay has seen no session");
            Probe.require(sent.indexOf(PASSWORD) < 0, "the node has got the password");
        });
    }

    private Relay relay() throws IOException {
        Relay relay = new Relay(ours.nodes.get(A));
        relay.listener = sent::append;
        return relay;
    }

    private Site deploy(Consumer<Context> customise) throws IOException {
        String node = relay().address();
        return ours.deploy(Pair.newPath(),
                customise.andThen(context -> Pair.configure(context, "node", node)));
    }

    private Principal principal() {
        return ours.tomcats.get(A).getEngine().getRealm().authenticate("ada", PASSWORD);
    }

    private void login() throws Exception {
        Site site = deploy(context -> {});
        Browser browser = site.browser().signIn(A, A);
        Probe.expect("ada", browser.get(B, "account"));
        site.restartManager(A);
        Probe.expect("ada", browser.get(A, "account"));
    }

    /** Returns the copy on the other Tomcat. */
    private Object inAttribute(Principal principal) throws Exception {
        Site site = deploy(context -> {});
        Browser browser = site.browserWith("users", List.of(principal));
        Probe.expect(List.of(principal).toString(), browser.run(B, "get:users"));
        return site.manager(B).findSession(browser.id()).getSession().getAttribute("users");
    }

    private void subclass() throws Exception {
        Class<?> type = Class.forName("Tomcat9Principal");
        Principal principal = (Principal) type.getConstructor(String.class).newInstance(PASSWORD);
        Probe.expect(type, ((List<?>) inAttribute(principal)).get(0).getClass());
        Probe.expect(PASSWORD, type.getMethod("getPassword").invoke(principal));
        // The name, the role and the department are the same objects as these passwords.
        for (String password : List.of("ada", "user", "")) {
            inAttribute((Principal) type.getConstructor(String.class).newInstance(password));
        }
    }

    private void signOn(boolean asksRealm) throws Exception {
        SingleSignOn valve = new SingleSignOn();
        valve.setRequireReauthentication(asksRealm);
        ours.tomcats.get(A).getHost().getPipeline().addValve(valve);
        try {
            Site first = deploy(context -> {});
            Browser browser = first.browser().signIn(A, A);
            browser.run(B, "set:theme:dark");
            Probe.expect("ada ada", browser.get(B, "account") + " " + browser.get(A, "account"));
            Browser other = browser.copyFor(deploy(context -> {}));
            other.cookies.remove("JSESSIONID");
            Probe.expect("ada", other.get(A, "account"));
        } finally {
            ours.tomcats.get(A).getHost().getPipeline().removeValve(valve);
        }
    }

    /** Tomcat then keeps the password in a note, and asks the realm at each request. */
    private void withoutCache() throws Exception {
        Site site = deploy(context -> {});
        for (Valve valve : site.contexts.get(A).getPipeline().getValves()) {
            if (valve instanceof FormAuthenticator) {
                ((FormAuthenticator) valve).setCache(false);
            }
        }
        Browser browser = site.browser().signIn(A, A);
        browser.run(B, "set:theme:dark");
        Probe.expect("ada", browser.get(A, "account"));
    }

    private static Application.Page failWith(String reason) {
        return (session, steps) ->
                session.setAttribute(FAILED_LOGIN, new Failure(reason, new Failure("cause", null)));
    }

    /** The login form shows the latest reason on each Tomcat. */
    private void failedLogin() throws Exception {
        Site site = deploy(context -> {});
        Browser browser = site.browser();
        for (String reason : List.of("Bad credentials", "Locked")) {
            site.addPage("fail", failWith(reason));
            browser.run(A, "create page:fail");
            Probe.expect(reason, browser.run(B, "get:" + FAILED_LOGIN));
            Probe.expect(reason, browser.run(A, "get:" + FAILED_LOGIN));
        }
        browser.run(B, "remove:" + FAILED_LOGIN);
        Probe.expect("[]", browser.run(A, "names"));
    }

    private void successfulLogin() throws Exception {
        Browser browser = deploy(context -> {}).browserWith("context", List.of(new Login("nothing")));
        Probe.expect("[login with nothing]", browser.run(B, "get:context"));
    }

    private void savedByTomcat() throws Exception {
        Browser browser = deploy(context -> {}).browser();
        browser.headers.put("Authorization", "Bearer " + PASSWORD);
        browser.headers.put("X-Order", "tea-for-two");
        browser.signIn(A, B);
        Probe.require(sent.indexOf("tea-for-two") >= 0, "the other headers are not shared");
    }

    private void savedBySpring() throws Exception {
        Object saved = new DefaultSavedRequest().with("accept", "text/html")
                .with("authorization", PASSWORD).with("PROXY-AUTHORIZATION", PASSWORD);
        Browser browser = deploy(context -> {}).browserWith("saved", saved);
        Probe.expect("[text/html] null", browser.run(B, "get:saved"));
        Probe.expect("[text/html] [" + PASSWORD + "]", browser.run(A, "get:saved"));
    }

    private void switchOver(String steps) throws Exception {
        Site copying = new Switches(delta, ours).restartWithValve(delta.deploy(), relay());
        copying.addPage("fail", failWith("Bad credentials"));
        Browser browser = copying.browser().signIn(A, A);
        browser.run(A, steps + " set:theme:dark");
        Browser switched = browser.copyFor(ours.deploy(copying.path, context -> {}));
        Probe.await("the valve has copied", () -> switched.run(A, "get:theme").equals("dark"));
        Probe.expect("ada", switched.get(A, "account"));
    }

    private void storedPassword() throws Exception {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        try (ObjectOutputStream output = new ObjectOutputStream(bytes)) {
            output.writeObject(principal());
        }
        String stored = bytes.toString(ISO_8859_1);
        Probe.expect(IS_TOMCAT_9, stored.contains(PASSWORD));
        Site site = ours.deploy();
        Browser browser = site.browser();
        browser.run(A, "create");
        String key = "tomcat:localhost" + site.path + ":" + browser.id();
        Probe.expect(":1", ours.sendToNode(List.of("HSET", key, "principal", stored)));
        Probe.expect("ada", browser.get(B, "account"));
    }
}
