import jakarta.servlet.http.HttpSession;
import java.io.ByteArrayOutputStream;
import java.io.DataInputStream;
import java.io.DataOutputStream;
import java.io.IOException;
import java.net.Socket;
import java.net.http.HttpClient;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.function.Consumer;
import org.apache.catalina.Context;
import org.apache.catalina.DistributedManager;
import org.apache.catalina.connector.Connector;
import org.apache.catalina.valves.AccessLogValve;
import org.apache.coyote.http2.Http2Protocol;
import org.apache.tomcat.util.descriptor.web.ErrorPage;

/** Requests while the node is down or hangs. */
final class Outages {
    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final List<String> WAYS = List.of("names", "flush", "close", "large", "redirect", "forward");

    private final Pair pair;
    private final Relay relay;
    private final Path log;

    Outages(Pair pair) throws IOException {
        this.pair = pair;
        this.relay = new Relay(pair.nodes.get(A));
        this.log = pair.folder.resolve("access");
    }

    void run() {
        check("a node that is down gives 503 on every path", () -> everyPath(deploy(context -> {})));
        check("an error page with a session gives 503", () -> everyPath(deploy(errorPage("/sorry-with-session"))));
        check("two versions give 503", this::twoVersions);
        check("the application's page for 503 is shown", this::ownErrorPage);
        check("an error page that looks for the session is shown", this::errorPageForUser);
        for (RememberMe.Tokens tokens : RememberMe.Tokens.values()) {
            check("a failed request leaves remember-me alone, with " + tokens + " tokens", () -> rememberMe(tokens));
        }
        check("a failed write gives 503 however the response leaves", this::failedWrites);
        check("a failed write gives 503 with HTTP/2 and AJP", this::otherProtocols);
        check("a failed write fails the parallel request that made it", this::parallelWrite);
        check("parallel requests wait for a hanging node together", this::hang);
        check("a creation that is cut short leaves no session without a timeout", this::cutCreation);
        check("a reader with a lock of the application waits for no listener", this::lockedReader);
    }

    private void check(String name, Probe.Check check) {
        Probe.check(name, check);
        relay.mode = Relay.Mode.PASS;
    }

    private Site deploy(Consumer<Context> customise) throws IOException {
        return deploy(Pair.newPath(), customise);
    }

    private Site deploy(String path, Consumer<Context> customise) throws IOException {
        return pair.deploy(path, context -> {
            Pair.configure(context, "node", relay.address());
            context.getPipeline().addValve(accessLog());
            customise.accept(context);
        }).withoutBackground();
    }

    private AccessLogValve accessLog() {
        AccessLogValve valve = new AccessLogValve();
        valve.setDirectory(pair.folder.toString());
        valve.setPrefix("access");
        valve.setRotatable(false);
        valve.setBuffered(false);
        valve.setPattern("%s %U %S %{user}s");
        return valve;
    }

    private static Consumer<Context> errorPage(String location) {
        return context -> {
            ErrorPage page = new ErrorPage();
            page.setLocation(location);
            context.addErrorPage(page);
        };
    }

    private void expectUnavailable(Site site, Browser browser, String page) throws Exception {
        String line = "503 " + site.path + "/" + page.split("\\?")[0] + " ";
        long before = Files.readAllLines(log).stream().filter(it -> it.startsWith(line)).count();
        HttpResponse<String> response = browser.send(A, page);
        Probe.expect(page + ": 503 []", page + ": " + response.statusCode() + " "
                + response.headers().allValues("Set-Cookie"));
        Probe.await("the access log has " + line,
                () -> Files.readAllLines(log).stream().filter(it -> it.startsWith(line)).count() > before);
    }

    private void everyPath(Site site) throws Exception {
        Browser browser = site.browser().signIn(A, A);
        Browser twoCookies = site.browser();
        twoCookies.cookies.put("JSESSIONID", "other; JSESSIONID=" + browser.id());
        relay.mode = Relay.Mode.CLOSE;
        for (String page : List.of("run?names", "account", "logo.txt", "listener?names", "missing.txt")) {
            expectUnavailable(site, browser, page);
            expectUnavailable(site, twoCookies, page);
        }
        for (String page : List.of("run?create", "run?try-create", "account", "listener?names")) {
            expectUnavailable(site, site.browser(), page);
        }
        Probe.expect("logo", site.browser().get(A, "logo.txt"));
        relay.mode = Relay.Mode.PASS;
        Probe.expect("ada ada", browser.get(A, "account") + " " + twoCookies.get(A, "account"));
    }

    private void twoVersions() throws Exception {
        String path = Pair.newPath();
        Site old = deploy(path, context -> context.setName(path + "##"));
        Browser browser = old.browser().signIn(B, B);
        deploy(path, context -> {
            context.setName(path + "##2");
            context.setWebappVersion("2");
        });
        relay.mode = Relay.Mode.CLOSE;
        expectUnavailable(old, browser, "account");
        pair.deployers.get(A).checkUndeploy();
        relay.mode = Relay.Mode.PASS;
        Probe.expect("ada", browser.get(A, "account"));
    }

    private void ownErrorPage() throws Exception {
        Site site = deploy(errorPage("/sorry"));
        relay.mode = Relay.Mode.CLOSE;
        HttpResponse<String> response = site.browser().send(A, "run?create&names");
        Probe.expect("503 sorry", response.statusCode() + " " + response.body());
        Probe.expect(0, site.manager(A).getActiveSessions());
    }

    /** Under Spring Boot, the filters of Spring Security look for the session before each error page. */
    private void errorPageForUser() throws Exception {
        Site site = deploy(errorPage("/sorry-to-user"));
        Browser browser = site.browser();
        browser.run(A, "create set:user:ada");
        Probe.expect("404 sorry ada []", describe(browser.send(A, "missing.txt")));
        relay.mode = Relay.Mode.CLOSE;
        for (String page : List.of("run?names", "account", "logo.txt", "missing.txt")) {
            Probe.expect(page + ": 503 sorry guest []", page + ": " + describe(browser.send(A, page)));
        }
        relay.mode = Relay.Mode.PASS;
        Probe.expect("ada", browser.run(A, "get:user"));
    }

    private void rememberMe(RememberMe.Tokens tokens) throws Exception {
        for (String cookie : List.of("remember-me", "SPRING_SECURITY_REMEMBER_ME_COOKIE")) {
            RememberMe filter = new RememberMe(cookie, tokens);
            Site site = deploy(errorPage("/sorry-with-cookies").andThen(filter::install));
            Browser phone = filter.newDevice(site);
            failRememberedUser(filter.newDevice(site), Relay.Mode.CLOSE, "run?names", "logo.txt", "missing.txt");
            // The node fails after the filter has found the user in the session.
            failRememberedUser(filter.newDevice(site), Relay.Mode.CLOSE_AT_WRITES, "run?set:cart:lost");
            failClosedBrowser(filter.newDevice(site));
            Probe.expect("ada", phone.run(A, "get:user"));
        }
    }

    private void failRememberedUser(Browser browser, Relay.Mode outage, String... pages) throws Exception {
        browser.cookies.put("language", "de");
        Probe.expect("ada", browser.run(A, "get:user"));
        relay.mode = outage;
        List<String> answers = new ArrayList<>();
        for (String page : pages) {
            answers.add(describe(browser.send(A, page)));
        }
        relay.mode = Relay.Mode.PASS;
        browser.cookies.remove("JSESSIONID");
        Probe.expect("ada", browser.run(A, "get:user"));
        for (String answer : answers) {
            Probe.expect("503 sorry [JSESSIONID, language] []", answer);
        }
    }

    /** The filter signs the user in before the node fails, so the browser must get the new token. */
    private void failClosedBrowser(Browser browser) throws Exception {
        relay.mode = Relay.Mode.CLOSE;
        for (String steps : List.of("get:user", "flush", "async get:user")) {
            Probe.expect("status 503", browser.run(A, steps));
        }
        relay.mode = Relay.Mode.PASS;
        Probe.expect("ada", browser.run(A, "get:user"));
    }

    private static String describe(HttpResponse<String> response) {
        return response.statusCode() + " " + response.body() + " " + response.headers().allValues("Set-Cookie");
    }

    private void failedWrites() throws Exception {
        Site site = deploy(context -> {});
        Browser browser = site.browser();
        browser.run(A, "create set:user:ada badge:card:1");
        relay.mode = Relay.Mode.CLOSE_AT_WRITES;
        for (String way : WAYS) {
            expectUnavailable(site, browser, "run?set:user:lost&" + way);
            expectUnavailable(site, browser, "run?add:card:lost&" + way);
        }
        expectUnavailable(site, browser, "run?async&add:card:lost&names");
        Probe.expect("ada [1]", browser.run(A, "get:user get:card"));
    }

    private void otherProtocols() throws Exception {
        Site site = deploy(context -> {});
        Connector http2 = Pair.connector("HTTP/1.1");
        http2.addUpgradeProtocol(new Http2Protocol());
        Connector ajp = Pair.connector("AJP/1.3");
        ajp.setProperty("secretRequired", "false");
        pair.tomcats.get(A).getService().addConnector(http2);
        pair.tomcats.get(A).getService().addConnector(ajp);
        Browser browser = new Browser(site.path, new int[] {http2.getLocalPort(), site.ports[B]});
        browser.client = HttpClient.newHttpClient();
        Probe.expect(HttpClient.Version.HTTP_2, browser.send(A, "run?create").version());
        for (String way : WAYS) {
            relay.mode = Relay.Mode.CLOSE_AT_WRITES;
            Probe.expect("status 503", browser.run(A, "set:way:lost " + way));
            Probe.expect(503, askByAjp(ajp, site, browser, "set:way:lost&" + way));
            relay.mode = Relay.Mode.PASS;
            browser.run(A, "set:way:" + way + " " + way);
            Probe.require(askByAjp(ajp, site, browser, "set:ajp:" + way + "&" + way) < 400, way);
            Probe.expect(way + " " + way, browser.copyFor(site).run(B, "get:way get:ajp"));
        }
    }

    /** Sends a GET of AJP 1.3, and returns the status. */
    private static int askByAjp(Connector ajp, Site site, Browser browser, String query)
            throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        DataOutputStream packet = new DataOutputStream(bytes);
        // A forwarded request, with the method GET.
        packet.write(new byte[] {2, 2});
        for (String text : List.of("HTTP/1.1", site.path + "/run", Pair.LOOPBACK, "", "localhost")) {
            writeAjp(packet, text);
        }
        // The port, no TLS, and one header, which is Cookie.
        packet.write(new byte[] {0, 80, 0, 0, 1, (byte) 0xa0, 9});
        writeAjp(packet, "JSESSIONID=" + browser.id());
        // The query is attribute 5, and 0xff ends the attributes.
        packet.write(5);
        writeAjp(packet, query);
        packet.write(0xff);
        try (Socket socket = new Socket(Pair.LOOPBACK, ajp.getLocalPort())) {
            DataOutputStream output = new DataOutputStream(socket.getOutputStream());
            output.writeShort(0x1234);
            output.writeShort(bytes.size());
            bytes.writeTo(output);
            DataInputStream input = new DataInputStream(socket.getInputStream());
            // "AB", the length and the kind of the packet.
            input.readNBytes(5);
            return input.readShort();
        }
    }

    private static void writeAjp(DataOutputStream packet, String text) throws IOException {
        packet.writeUTF(text);
        packet.write(0);
    }

    private void parallelWrite() throws Exception {
        Site site = deploy(context -> {});
        Browser browser = site.browser();
        browser.run(A, "create");
        Future<String> slow = browser.runInBackground(A, "set:slow:1 hold");
        Comparisons.awaitHold(site, A);
        relay.mode = Relay.Mode.CLOSE_AT_WRITES;
        Probe.expect("status 503", browser.run(A, "set:fast:1"));
        relay.mode = Relay.Mode.PASS;
        site.application(A).released.release();
        String answer = slow.get();
        Probe.expect(answer.isEmpty() ? "[slow]" : "[]", browser.run(B, "names"));
    }

    private void cutCreation() throws Exception {
        Site site = deploy(context -> {});
        relay.mode = Relay.Mode.CLOSE_AT_EXPIRY;
        Probe.expect("status 503", site.browser().run(A, "create"));
        relay.mode = Relay.Mode.PASS;
        Probe.expect(0, ((DistributedManager) site.manager(A)).getActiveSessionsFull());
    }

    /** An application lists its users under a lock, which its listener of ends takes too. */
    private void lockedReader() throws Exception {
        Site site = deploy(context -> {});
        Browser browser = site.browser();
        browser.run(A, "create");
        HttpSession session = site.manager(A).findSession(browser.id()).getSession();
        List<HttpSession> users = new ArrayList<>(List.of(session));
        site.application(A).atEnd = () -> {
            synchronized (users) {
                users.clear();
            }
        };
        Thread finder = new Thread(new FutureTask<>(() -> session.getAttribute("user")));
        Thread reader = new Thread(new FutureTask<>(() -> {
            synchronized (users) {
                return session.getAttribute("user");
            }
        }));
        finder.setContextClassLoader(site.contexts.get(A).getLoader().getClassLoader());
        reader.setContextClassLoader(finder.getContextClassLoader());
        // This manager does not use the relay.
        Context direct = pair.newContext(B, site.path);
        pair.tomcats.get(B).getHost().removeChild(site.contexts.get(B));
        pair.tomcats.get(B).getHost().addChild(direct);
        relay.gate.acquire();
        try {
            browser.run(B, "invalidate");
            long before = relay.roundTrips.get();
            finder.start();
            Probe.await("the finder asks the node", () -> relay.roundTrips.get() > before);
            reader.start();
            Probe.await("the reader waits", () -> reader.getState() == Thread.State.BLOCKED);
        } finally {
            relay.gate.release();
        }
        Probe.await("both threads end", () -> !finder.isAlive() && !reader.isAlive());
        Probe.expect(List.of(), users);
    }

    private void hang() throws Exception {
        final int requests = 6;
        Site site = deploy(context -> Pair.configure(context, "timeout", 2_000));
        Browser browser = site.browser().signIn(A, A);
        relay.mode = Relay.Mode.HANG;
        long start = System.nanoTime();
        long before = relay.roundTrips.get();
        List<Future<String>> answers = new ArrayList<>();
        for (int i = 0; i < requests; i++) {
            answers.add(browser.runInBackground(A, "names"));
        }
        for (Future<String> answer : answers) {
            Probe.expect("status 503", answer.get());
        }
        long waits = relay.roundTrips.get() - before;
        System.out.println("        " + requests + " requests have waited " + waits + " times, "
                + (System.nanoTime() - start) / 1_000_000 + " ms in all");
        Probe.require(waits <= requests / 2, "the requests have waited one after another");
    }
}
