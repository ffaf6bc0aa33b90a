import java.util.ArrayList;
import java.util.Collections;
import java.util.Iterator;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.function.BiConsumer;
import java.util.logging.Logger;
import org.apache.catalina.Context;
import org.apache.catalina.Host;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.Manager;
import org.apache.catalina.Valve;
import org.apache.catalina.authenticator.SingleSignOn;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.valves.rewrite.RewriteValve;

/**
 * The same requests for DeltaManager and for our manager. docs/reference/tomcat-manager.md lists the
 * differences.
 */
final class Comparisons {
    interface Story {
        Object tell(Pair pair) throws Exception;
    }

    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final int USERS = 20;
    private static final int POLLS = 50;

    /** A running request may miss the changes of another Tomcat for 200 ms. */
    static final long SLOW_REQUEST_MS = 250;

    /** Each entry is one request. Together they use the whole of HttpSession. */
    private static final List<String> TOUR = List.of("create state", "state names",
            "set:user:ada get:user", "set:user:bea names", "set:other:1", "set:other: get:other",
            "remove:missing get:missing", "badge:card:1", "again:other get:card",
            "badge:card:3", "remove:card names", "object:thing get:thing", "timeout:600", "state",
            "rotate get:user", "timeout:0", "state", "badge:card:4",
            "invalidate get:user names set:user:late remove:user state invalidate", "get:user",
            "create names");

    private final Pair delta;
    private final Pair ours;

    Comparisons(Pair delta, Pair ours) {
        this.delta = delta;
        this.ours = ours;
    }

    void run() {
        equal("the API with sticky routing", Comparisons::stickyTour);
        equal("the API without sticky routing", Comparisons::alternatingTour);
        both("single sign-on ends with a timeout", 0, Comparisons::signOnAfterTimeout);
        both("single sign-on ends with a logout elsewhere", "form form", Comparisons::signOnAfterLogout);
        // With DeltaManager, the logout itself waits for the listeners of the other Tomcat.
        Probe.check("single sign-on ends although a listener is slow",
                () -> Probe.expect("form", signOnDuringListener(ours)));
        both("single sign-on outlives a timeout of one application", "ada",
                Comparisons::signOnOfTwoApplications);
        both("single sign-on forgets an application that stops", "form", Comparisons::signOnAfterStop);
        both("a timeout lets the user sign in again", USERS, Comparisons::admissionAfterTimeout);
        both("a new id and a logout elsewhere let the user sign in again", "locked admitted",
                Comparisons::admissionAfterLogout);
        both("a login does not open another Service", "form nobody ada", Comparisons::twoServices);
        both("parallel requests of a guest get the login form", 0, Comparisons::parallelForms);
        both("a list that a worker changes fails no poll", "[job] [job]", Comparisons::worker);
        both("a real worker thread fails no poll", 0, Comparisons::failedPolls);
        both("an old version stays while it has a session", "ada true false", Comparisons::oldVersion);
        both("a value that cannot be serialised stays", "[1] 1", pair -> keeps(pair, "inner:x:1", "get"));
        both("one object in two attributes stays one", "true [1, 2] true false", Comparisons::twins);
        both("a running request gets an attribute from elsewhere", "here", Comparisons::waiting);
        both("a failover changes the route", "a b ada b ada a", Comparisons::failover);
        both("a listener of new sessions resets nothing", "second second", Comparisons::greeting);
        both("a change in place unbinds nothing", List.of(), pair -> bindings(pair, "add:card:2"));
        both("a change in place undoes no removal", "null null",
                pair -> overlap(pair, "badge:x:1", "add:x:2 hold", "remove:x"));
        both("a change in place undoes no replacement", "[3] [3]",
                pair -> overlap(pair, "badge:x:1", "add:x:2 hold", "badge:x:3"));
        both("a list that a worker changes can be removed elsewhere", "null", Comparisons::removedJob);
        both("a slow request sets the earlier value again", "1 1",
                pair -> overlap(pair, "set:x:1", "hold set:x:1", "set:x:2"));
        both("a slow request removes what was set elsewhere", "null null",
                pair -> overlap(pair, "names", "hold remove:x", "set:x:2"));
        both("a missing class inside of a value fails no request", "", Comparisons::missingClass);
        both("RewriteValve keeps routes and applications apart", "ada b nobody",
                pair -> withRoutes(pair, Comparisons::rewrite));

        differ("a change in place is shared before a flush", "[0]", "[0, 1]", Comparisons::flushedBean);
        differ("a value that stays holds no other value back", "null", "1", Comparisons::neighbour);
        differ("setting the same object again unbinds nothing", List.of("bound [1, 2]", "unbound [1]"),
                List.of(), pair -> bindings(pair, "add:card:2 again:card"));
        differ("a Tomcat without requests of a session hears nothing",
                List.of("created", "added user"), List.of(), Comparisons::bystander);
        differ("an object inside of another attribute is a copy", "true", "false", Comparisons::nested);
        differ("a write under a replaced id is dropped", "late", "ada", Comparisons::lateWrite);
        differ("a value that stays removes the older one", "old", "null", Comparisons::olderValue);
        Probe.check("a failover keeps parallel requests and other applications", this::parallelFailover);
        Probe.check("the login form that loses a race leaves the cookie alone", this::lostForm);
        Probe.check("applicationName keeps applications with one path apart", this::applicationNames);
        Probe.check("an embedded Tomcat does not start without applicationName", () -> {
            startWithoutName("ReplicaManager", (context, it) -> context.setManager((Manager) it));
            startWithoutName("SwitchValve", (context, it) -> context.getPipeline().addValve((Valve) it));
        });
        Probe.check("listeners can be told once", this::listenersOnce);
        Probe.check("the log names each value that stays", this::warnings);
    }

    private void equal(String name, Story story) {
        Probe.check(name, () -> Probe.expect(story.tell(delta), story.tell(ours)));
    }

    void both(String name, Object expected, Story story) {
        differ(name, expected, expected, story);
    }

    void differ(String name, Object withDelta, Object withOurs, Story story) {
        Probe.check(name + " (DeltaManager)", () -> Probe.expect(withDelta, story.tell(delta)));
        Probe.check(name, () -> Probe.expect(withOurs, story.tell(ours)));
    }

    private static Object stickyTour(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        List<String> lines = new ArrayList<>();
        for (String steps : TOUR) {
            lines.add(steps + " -> " + browser.run(A, steps) + " " + site.takeEvents(A) + "\n");
        }
        return lines;
    }

    /** After each request, the other Tomcat serves one too, and so has heard all events. */
    private static Object alternatingTour(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        List<String> lines = new ArrayList<>();
        int side = A;
        for (String steps : TOUR) {
            String answer = browser.run(side, steps);
            side = 1 - side;
            String names = browser.run(side, "names");
            for (int each = A; each <= B; each++) {
                // Another thread may still be telling the listeners.
                Application application = site.application(each);
                if (steps.startsWith("invalidate")) {
                    Probe.await("all is unbound", () -> application.events.size() >= 4);
                } else if (steps.startsWith("rotate")) {
                    Probe.await("the id is known", () -> !application.events.isEmpty());
                }
                List<String> events = site.takeEvents(each);
                Collections.sort(events);
                lines.add(steps + " -> " + answer + " " + names + " " + events + "\n");
            }
        }
        return lines;
    }

    private static Object withSignOn(Pair pair, Story story) throws Exception {
        List<Valve> valves = List.of(new SingleSignOn(), new SingleSignOn());
        for (int side = A; side <= B; side++) {
            pair.tomcats.get(side).getHost().getPipeline().addValve(valves.get(side));
        }
        try {
            return story.tell(pair);
        } finally {
            for (int side = A; side <= B; side++) {
                pair.tomcats.get(side).getHost().getPipeline().removeValve(valves.get(side));
            }
        }
    }

    /** Lets the sessions of A time out, and lets B look for timeouts first. */
    private static void timeOut(Site site) throws Exception {
        site.manager(A).setProcessExpiresFrequency(Integer.MAX_VALUE);
        Probe.await("B has ended the sessions", () -> site.takeEvents(B).stream()
                .anyMatch(event -> event.startsWith("destroyed")));
        site.manager(A).setProcessExpiresFrequency(1);
        Probe.await("A has no sessions", () -> site.manager(A).getActiveSessions() == 0);
    }

    private static Object signOnAfterTimeout(Pair pair) throws Exception {
        return withSignOn(pair, same -> {
            Site site = pair.deploy();
            site.manager(A).setProcessExpiresFrequency(Integer.MAX_VALUE);
            List<Browser> users = new ArrayList<>();
            for (int user = 0; user < USERS; user++) {
                users.add(site.browser().signIn(A, A));
                users.get(user).run(A, "timeout:1");
            }
            timeOut(site);
            int signedIn = 0;
            for (Browser user : users) {
                signedIn += user.get(A, "account").equals("form") ? 0 : 1;
            }
            return signedIn;
        });
    }

    private static Object signOnAfterLogout(Pair pair) throws Exception {
        return withSignOn(pair, same -> {
            Site first = pair.deploy().withoutBackground();
            Site second = pair.deploy().withoutBackground();
            Browser browser = first.browser().signIn(A, A);
            Browser other = browser.copyFor(second);
            Probe.expect("ada", other.get(A, "account"));
            // The valve of B would remove the cookie that it does not know.
            browser.copyFor(first).run(B, "invalidate");
            String answer = browser.get(A, "account");
            Probe.await("the other session ends", () -> second.manager(A).getActiveSessions() == 0);
            return answer + " " + other.get(A, "account");
        });
    }

    private static Object signOnDuringListener(Pair pair) throws Exception {
        return withSignOn(pair, same -> {
            Site site = pair.deploy().withoutBackground();
            Browser browser = site.browser().signIn(A, A);
            Semaphore listener = new Semaphore(0);
            site.application(A).atEnd = listener::acquireUninterruptibly;
            Future<String> answer;
            try {
                browser.copyFor(site).run(B, "invalidate");
                Probe.await("the listener of A runs", listener::hasQueuedThreads);
                answer = browser.getInBackground(A, "account");
                // The request must arrive while the listener runs.
                Thread.sleep(SLOW_REQUEST_MS);
            } finally {
                site.application(A).atEnd = () -> {};
                listener.release();
            }
            return answer.get();
        });
    }

    private static Object signOnOfTwoApplications(Pair pair) throws Exception {
        return withSignOn(pair, same -> {
            Site first = pair.deploy();
            Browser browser = first.browser().signIn(A, A);
            Browser other = browser.copyFor(pair.deploy());
            Probe.expect("ada", other.get(A, "account"));
            browser.run(A, "timeout:1");
            timeOut(first);
            return other.get(A, "account");
        });
    }

    private static Object signOnAfterStop(Pair pair) throws Exception {
        return withSignOn(pair, same -> {
            Site site = pair.deploy();
            Browser browser = site.browser().signIn(A, A);
            site.contexts.get(A).stop();
            return browser.copyFor(pair.deploy()).get(A, "account");
        });
    }

    private static Object admissionAfterTimeout(Pair pair) throws Exception {
        Site site = pair.deploy();
        site.manager(A).setProcessExpiresFrequency(Integer.MAX_VALUE);
        for (int user = 0; user < USERS; user++) {
            Probe.expect("admitted", site.browser().run(A, "create admit:" + user + " timeout:1"));
        }
        timeOut(site);
        Probe.await("the registry is empty", () -> site.application(A).registry.isEmpty());
        int admitted = 0;
        for (int user = 0; user < USERS; user++) {
            admitted += site.browser().run(A, "create admit:" + user).equals("admitted") ? 1 : 0;
        }
        return admitted;
    }

    private static Object admissionAfterLogout(Pair pair) throws Exception {
        Site site = pair.deploy().withoutBackground();
        Browser browser = site.browser();
        browser.run(A, "create admit:ada");
        browser.run(B, "rotate");
        Probe.await("A has the new id", () -> site.application(A).registry.containsKey(browser.id()));
        String meanwhile = site.browser().run(A, "create admit:ada");
        browser.run(B, "invalidate");
        Probe.await("A has heard of the end", () -> site.application(A).registry.isEmpty());
        return meanwhile + " " + site.browser().run(A, "create admit:ada");
    }

    private static Object twoServices(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser().signIn(B, B);
        return pair.inSecondService(A, site, second -> browser.copyFor(second).get(A, "account") + " "
                + browser.copyFor(second).run(A, "invalidate") + " " + browser.get(A, "account"));
    }

    private static Object parallelForms(Pair pair) throws Exception {
        Site site = pair.deploy();
        int failed = 0;
        for (int guest = 0; guest < POLLS; guest++) {
            Browser browser = site.browser();
            browser.run(A, "create");
            Future<String> first = browser.copyFor(site).getInBackground(A, "account");
            if (!(browser.get(B, "account") + " " + first.get()).equals("form form")) {
                failed++;
            }
        }
        return failed;
    }

    private void lostForm() throws Exception {
        Relay relay = new Relay(ours.nodes.get(A));
        relay.mode = Relay.Mode.GATE_AT_WRITES;
        Site site = ours.deployWithRelayAt(A, relay);
        Browser winner = site.browser();
        winner.run(A, "create set:cart:full");
        String oldId = winner.id();
        Browser loser = winner.copyFor(site);
        relay.gate.acquire();
        Future<String> form = loser.getInBackground(A, "account");
        Probe.await("A has found the session", relay.gate::hasQueuedThreads);
        Probe.expect("form", winner.get(B, "account"));
        relay.gate.release();
        Probe.expect("form " + oldId, form.get() + " " + loser.id());
        winner.get(A, "j_security_check?j_username=ada&j_password=secret");
        Probe.expect("ada full", winner.get(A, "account") + " " + winner.run(B, "get:cart"));
        Probe.expect("nobody", loser.run(A, "names"));
    }

    private void applicationNames() throws Exception {
        for (String other : List.of("shop", "office", "")) {
            Iterator<String> names = List.of("shop", other).iterator();
            Site site = ours.deploy(Pair.newPath(),
                    context -> Pair.configure(context, "applicationName", names.next()));
            Browser browser = site.browser().signIn(A, A);
            Probe.expect(other.equals("shop") ? "ada" : "form", browser.get(B, "account"));
        }
    }

    private void startWithoutName(String element, BiConsumer<Context, Object> add) throws Exception {
        Tomcat tomcat = new Tomcat();
        tomcat.setBaseDir(ours.folder.toString());
        tomcat.setConnector(Pair.connector("HTTP/1.1"));
        Object unnamed = Pair.create(ours.jars.get(A), element, ours.nodes.get(A));
        unnamed.getClass().getMethod("setApplicationName", String.class).invoke(unnamed, (Object) null);
        add.accept(tomcat.addContext("", null), unnamed);
        Throwable failure = new AssertionError("Tomcat has started with " + element);
        try {
            tomcat.start();
        } catch (LifecycleException e) {
            failure = e;
        } finally {
            tomcat.stop();
        }
        while (failure.getCause() != null) {
            failure = failure.getCause();
        }
        Probe.require(failure.getMessage().contains("setApplicationName(\"\")"), failure.toString());
    }

    private static Object worker(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create job:list");
        browser.run(A, "work:list");
        String poll = browser.run(A, "get:list");
        browser.run(A, "rest:list again:list");
        return poll + " " + browser.run(B, "get:list");
    }

    @SuppressWarnings("unchecked")
    private static Object failedPolls(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create job:list");
        Object job = site.manager(A).findSession(browser.id()).getSession().getAttribute("list");
        List<Object> list = (List<Object>) job;
        list.addAll(Collections.nCopies(1_000, "line"));
        Thread worker = new Thread(() -> {
            while (!Thread.interrupted()) {
                synchronized (list) {
                    list.add(list.remove(0));
                }
            }
        });
        worker.start();
        int failed = 0;
        try {
            for (int poll = 0; poll < POLLS; poll++) {
                if (!browser.run(A, "poll:list").equals("1000")) {
                    failed++;
                }
            }
        } finally {
            worker.interrupt();
        }
        return failed;
    }

    private static Object removedJob(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create job:list");
        browser.run(A, "work:list");
        browser.run(B, "remove:list");
        return browser.run(A, "get:list");
    }

    private static Object missingClass(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create job:list");
        return browser.run(A, "unlinked:list");
    }

    /** B serves a request while one on A holds. Returns the attribute `x` of both Tomcats. */
    private static Object overlap(Pair pair, String first, String onA, String onB) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create " + first);
        Future<String> slow = browser.runInBackground(A, onA);
        awaitHold(site, A);
        browser.run(B, onB);
        Thread.sleep(SLOW_REQUEST_MS);
        site.application(A).released.release();
        Probe.expect("", slow.get());
        return browser.run(A, "get:x") + " " + browser.run(B, "get:x");
    }

    private static Site deployVersion(Pair pair, String path, int version) throws Exception {
        return pair.deploy(path, context -> {
            context.setName(path + "##" + version);
            context.setWebappVersion(Integer.toString(version));
        });
    }

    private static Object oldVersion(Pair pair) throws Exception {
        String path = Pair.newPath();
        Site old = deployVersion(pair, path, 1);
        Browser browser = old.browser();
        browser.run(A, "create set:user:ada");
        deployVersion(pair, path, 2);
        Host host = pair.tomcats.get(B).getHost();
        pair.deployers.get(B).checkUndeploy();
        String answer = browser.run(B, "get:user") + " " + (host.findChild(path + "##1") != null);
        browser.run(B, "invalidate");
        pair.deployers.get(B).checkUndeploy();
        return answer + " " + (host.findChild(path + "##1") != null);
    }

    private static Object keeps(Pair pair, String step, String read) throws Exception {
        Browser browser = pair.deploy().browser();
        Probe.expect("", browser.run(A, "create " + step));
        browser.run(B, "set:other:1");
        return browser.run(A, read + ":x get:other");
    }

    private void warnings() throws Exception {
        Site site = ours.deploy();
        List<String> lines = new CopyOnWriteArrayList<>();
        Logger log = Logger.getLogger(site.contexts.get(A).getLogName());
        log.setFilter(line -> lines.add(line.getMessage()));
        site.addPage("report", (session, steps) -> {
            ((Application.Badge) session.getAttribute("report")).items.add("x".repeat(2_000_000));
        });
        site.browser().run(A, "create inner:socket:1 badge:report:1 page:report set:theme:dark");
        lines.removeIf(line -> !line.contains("stays on this Tomcat"));
        String text = lines.toString();
        Probe.require(lines.size() == 2 && text.contains("socket") && text.contains("report"), text);
    }

    private static Object twins(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create badge:card:1 twin:card");
        String first = browser.run(B, "same:card add:card:2 again:card again:twin");
        String second = browser.run(A, "get:twin same:card badge:twin:1");
        return first + " " + second + " " + browser.run(B, "same:card");
    }

    static void awaitHold(Site site, int side) throws InterruptedException {
        Probe.require(site.application(side).held.tryAcquire(1, TimeUnit.MINUTES), "no request holds");
    }

    private static Object waiting(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create fill:large:5000");
        Future<String> waiting = browser.runInBackground(A, "await:news");
        awaitHold(site, A);
        browser.run(B, "set:news:here");
        return waiting.get();
    }

    private static Object withRoutes(Pair pair, Story story) throws Exception {
        pair.tomcats.get(A).getEngine().setJvmRoute("a");
        pair.tomcats.get(B).getEngine().setJvmRoute("b");
        try {
            return story.tell(pair);
        } finally {
            pair.tomcats.forEach(tomcat -> tomcat.getEngine().setJvmRoute(null));
        }
    }

    private static String route(Browser browser) {
        return browser.id().substring(browser.id().indexOf('.') + 1);
    }

    /** The first failover comes between the form and its answer. */
    private static Object failover(Pair pair) throws Exception {
        return withRoutes(pair, same -> {
            Site site = pair.deploy();
            Browser browser = site.browser();
            browser.get(A, "account");
            site.awaitForm(B, browser);
            String story = route(browser);
            browser.get(B, "j_security_check?j_username=ada&j_password=secret");
            story += " " + route(browser) + " " + browser.get(B, "account") + " " + route(browser);
            return story + " " + browser.get(A, "account") + " " + route(browser);
        });
    }

    private static Object rewrite(Pair pair) throws Exception {
        Site front = pair.deploy();
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create set:user:ada");
        Browser stranger = front.browser();
        stranger.run(B, "create set:user:bea");
        RewriteValve valve = new RewriteValve();
        Host host = pair.tomcats.get(B).getHost();
        host.getPipeline().addValve(valve);
        try {
            valve.setConfiguration("RewriteRule ^" + front.path + "(.*)$ " + site.path + "$1");
            Browser rewritten = browser.copyFor(front);
            return rewritten.run(B, "get:user") + " " + route(rewritten) + " "
                    + stranger.run(B, "get:user");
        } finally {
            host.getPipeline().removeValve(valve);
        }
    }

    private void parallelFailover() throws Exception {
        withRoutes(ours, same -> {
            Site site = ours.deploy(Pair.newPath(), context -> context.setSessionCookiePath("/"));
            Site other = ours.deploy(Pair.newPath(), context -> context.setSessionCookiePath("/"));
            Browser browser = site.browser();
            browser.run(A, "create set:user:ada");
            browser.copyFor(other).run(A, "create set:user:bea");
            Browser late = browser.copyFor(site);
            Future<String> slow = browser.copyFor(site).runInBackground(A, "hold set:slow:1");
            awaitHold(site, A);
            List<Future<String>> parallel = new ArrayList<>();
            for (int i = 0; i < 6; i++) {
                parallel.add(browser.copyFor(site).runInBackground(B, "get:user set:" + i + ":1"));
            }
            for (Future<String> answer : parallel) {
                Probe.expect("ada", answer.get());
            }
            site.application(A).released.release();
            Probe.expect("", slow.get());
            Probe.expect("[0, 1, 2, 3, 4, 5, slow, user]", late.run(B, "names"));
            Probe.expect("b", route(late));
            Probe.expect("bea", late.copyFor(other).run(B, "get:user"));
            // The secret part of a new id stays secret.
            late.run(B, "rotate");
            Probe.expect("nobody", browser.run(A, "get:user"));
            return null;
        });
    }

    private static Object greeting(Pair pair) throws Exception {
        Site site = pair.deploy();
        site.application(A).greetsSessions = true;
        site.application(B).greetsSessions = true;
        Browser browser = site.browser();
        browser.run(A, "create set:greeting:second");
        return browser.run(B, "get:greeting") + " " + browser.run(A, "get:greeting");
    }

    private static Object bindings(Pair pair, String steps) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create badge:card:1");
        browser.run(B, "names");
        site.takeEvents(B);
        browser.run(A, steps);
        browser.run(B, "names");
        List<String> events = site.takeEvents(B);
        events.removeIf(event -> !event.contains("bound"));
        return events;
    }

    private static Object flushedBean(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create badge:bean:0");
        try {
            Probe.expect("ok", browser.run(A, "add:bean:1 flush hold"));
            return browser.run(B, "get:bean");
        } finally {
            site.application(A).released.release();
        }
    }

    private static Object neighbour(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create inner:x:1 fill:y:2000000 set:other:1");
        return browser.run(B, "get:other");
    }

    private static Object bystander(Pair pair) throws Exception {
        Site site = pair.deploy();
        site.browser().run(A, "create set:user:ada");
        return site.takeEvents(B);
    }

    private static Object nested(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create badge:card:1 nest:card");
        return browser.run(B, "unnest same:card");
    }

    private static Object lateWrite(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(A, "create set:user:ada");
        Future<String> slow = browser.copyFor(site).runInBackground(A, "hold set:user:late");
        awaitHold(site, A);
        browser.run(B, "rotate");
        site.application(A).released.release();
        slow.get();
        return browser.run(A, "get:user");
    }

    private static Object olderValue(Pair pair) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create set:x:old");
        browser.run(A, "inner:x:1");
        return browser.run(B, "get:x");
    }

    private void listenersOnce() throws Exception {
        withSignOn(ours, same -> {
            Site site = ours.deploy(Pair.newPath(), context -> {
                Pair.configure(context, "notifySessionListenersOnReplication", false);
                Pair.configure(context, "notifyListenersOnReplication", false);
            });
            Browser browser = site.browser().signIn(A, A);
            site.takeEvents(A);
            browser.run(A, "set:user:ada");
            browser.copyFor(site).run(B, "invalidate");
            browser.cookies.remove("JSESSIONID");
            Probe.await("A has no copy", () -> site.manager(A).getExpiredSessions() == 1);
            Probe.expect(List.of("added user"), site.takeEvents(A));
            Probe.expect(List.of("destroyed ada", "removed user"), site.takeEvents(B));
            Probe.expect("form", browser.get(A, "account"));
            return null;
        });
    }
}
