import java.io.Serializable;
import java.text.SimpleDateFormat;
import java.util.ArrayList;
import java.util.Date;
import java.util.List;
import java.util.concurrent.Future;

/** A request that calls neither setAttribute nor removeAttribute undoes no other request. */
final class Readers {
    /** Showing this bean changes its bytes. */
    private static final class Dated implements Serializable {
        private static final long serialVersionUID = 1L;
        private final SimpleDateFormat format = new SimpleDateFormat();
        private int number;

        @Override
        public String toString() {
            format.format(new Date(System.nanoTime()));
            return Integer.toString(number);
        }
    }

    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final int RACES = Integer.getInteger("races", 30);

    private final Comparisons comparisons;
    private final Pair delta;
    private final Pair ours;

    Readers(Pair delta, Pair ours) {
        this.comparisons = new Comparisons(delta, ours);
        this.delta = delta;
        this.ours = ours;
    }

    void run() {
        losesNoRace("no write is lost", "page:count", "1");
        losesNoRace("no write after a flush is lost", "page:late", "1");
        losesNoRace("no removal is undone", "remove:x", "null");
        comparisons.both("readers: Spring's write at the end of a request stays", "[1, 2] []",
                Readers::lateCall);
        comparisons.both("readers: a part that is not serialisable removes nothing", "[]",
                pair -> grows(pair, new Object()));
        comparisons.both("readers: a part that is too large removes nothing", "[]",
                pair -> grows(pair, "x".repeat(1_500_000)));
        delayed("[2]", "badge:x:2");
        delayed("[1, 2]", "add:x:2 again:x");
        delayed("[1, 2]", "add:x:2 commit again:x");
        delayed("text", "set:x:text");
        delayed("null", "remove:x");
        delayed("text", "remove:x commit set:x:text");
        Probe.check("readers: a change after a call with an old object stays",
                () -> Probe.expect("[1, 3]", slowCall(List.of("3"))));
        Probe.check("readers: a slow Spring page that only reads undoes nothing",
                () -> Probe.expect("[1, 2]", slowCall(List.of())));
        Probe.check("readers: a call stores a change in place that did not fit", this::refusedChange);
        Probe.check("readers: a slow one hides no change in place", this::slowReader);
        Probe.check("readers: guards leave the whole room to attributes", this::fullSession);
        Probe.check("readers: a guarded object that fills the session changes", this::largeObject);
        Probe.check("readers: saveChangesInPlace=false stores only calls", this::switchedOff);
    }

    /** DeltaManager loses a few: a message that arrives discards the unsent changes of its session. */
    private void losesNoRace(String name, String call, String expected) {
        Probe.check("readers: " + name, () -> {
            System.out.println("        DeltaManager loses " + races(delta, call, expected) + " of " + RACES);
            Probe.expect(0, races(ours, call, expected));
        });
    }

    private static Object races(Pair pair, String call, String expected) throws Exception {
        Site site = pair.deploy();
        site.addPage("count", (session, steps) -> {
            Dated bean = (Dated) session.getAttribute("x");
            bean.number++;
            session.setAttribute("x", bean);
        });
        site.addPage("late", (session, steps) -> {
            Dated bean = (Dated) session.getAttribute("x");
            bean.number++;
            steps.take("commit");
            session.setAttribute("x", bean);
        });
        int lost = 0;
        for (int race = 0; race < RACES; race++) {
            Browser browser = site.browserWith("x", new Dated());
            browser.run(B, "names");
            Future<String> reader = browser.runInBackground(A, "get:x");
            Probe.expect("", browser.run(B, call));
            Probe.require(List.of("0", expected).contains(reader.get()), reader.get());
            if (!browser.run(B, "get:x").equals(expected) || !browser.run(A, "get:x").equals(expected)) {
                lost++;
            }
        }
        return lost;
    }

    /** The change in place reaches the nodes last, although A has just found the object unchanged. */
    private void delayed(String expected, String call) {
        Probe.check("readers: a delayed change in place loses to " + call, () -> {
            Relay relay = new Relay(ours.nodes.get(A));
            relay.mode = Relay.Mode.GATE_AT_WRITES;
            relay.gatedText = "attribute:x";
            Site site = ours.deployWithRelayAt(A, relay);
            Browser browser = site.browser();
            browser.run(A, "create fill:large:5000 badge:x:1");
            relay.gate.acquire();
            Future<String> reader = browser.runInBackground(A, "add:x:stale");
            Probe.await("A writes", relay.gate::hasQueuedThreads);
            browser.run(B, call);
            relay.gate.release();
            Probe.expect("", reader.get());
            Probe.expect(expected, browser.run(A, "get:x"));
            Probe.expect(expected, browser.run(B, "get:x"));
            site.restartManager(B);
            Probe.expect(expected, browser.run(B, "get:x"));

            browser.run(B, "badge:x:3");
            browser.run(A, "add:x:4");
            Probe.expect("[3, 4]", browser.run(B, "get:x"));
        });
    }

    /** Spring sets a session bean again only if the session still has the same object. */
    private static Object lateCall(Pair pair) throws Exception {
        Site site = pair.deploy();
        site.addPage("spring", (session, steps) -> {
            Application.Badge bean = (Application.Badge) session.getAttribute("x");
            steps.take("hold");
            bean.items.add("2");
            if (session.getAttribute("x") == bean) {
                session.setAttribute("x", bean);
            }
        });
        Browser browser = site.browser();
        browser.run(A, "create badge:x:1");
        site.takeEvents(A);
        Future<String> writer = browser.runInBackground(A, "page:spring");
        Comparisons.awaitHold(site, A);
        browser.run(B, "add:x:shown");
        browser.run(A, "names");
        site.application(A).released.release();
        Probe.expect("", writer.get());
        List<String> events = site.takeEvents(A);
        events.removeIf(event -> !event.contains("bound"));
        return browser.run(B, "get:x") + " " + events;
    }

    @SuppressWarnings("unchecked")
    private static Object grows(Pair pair, Object part) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browserWith("x", new ArrayList<>());
        site.addPage("cache", (session, steps) -> ((List<Object>) session.getAttribute("x")).add(part));
        Probe.expect("", browser.run(A, "page:cache"));
        Probe.expect("1", browser.run(A, "poll:x"));
        return browser.run(B, "get:x");
    }

    private String slowCall(List<String> laterItems) throws Exception {
        Site site = ours.deploy();
        site.addPage("slow", (session, steps) -> {
            Application.Badge bean = (Application.Badge) session.getAttribute("x");
            steps.take("hold");
            session.setAttribute("x", bean);
            bean.items.addAll(laterItems);
        });
        Browser browser = site.browser();
        browser.run(A, "create badge:x:1");
        Future<String> slow = browser.runInBackground(A, "page:slow");
        Comparisons.awaitHold(site, A);
        browser.run(B, "add:x:2 commit again:x");
        browser.run(A, "names");
        site.application(A).released.release();
        Probe.expect("", slow.get());
        return browser.run(B, "get:x");
    }

    private Site deployWithGrowth() throws Exception {
        Site site = ours.deploy();
        site.addPage("grow", (session, steps) -> {
            ((Application.Badge) session.getAttribute("x")).items.add("x".repeat(750_000));
        });
        return site;
    }

    private void refusedChange() throws Exception {
        Browser browser = deployWithGrowth().browser();
        browser.run(A, "create badge:x:1 fill:y:750000");
        String length = browser.run(A, "page:grow commit remove:y again:x length:x");
        Probe.await("the object arrives", () -> browser.run(B, "length:x").equals(length));
    }

    private void slowReader() throws Exception {
        Site site = ours.deploy();
        Browser browser = site.browser();
        browser.run(A, "create badge:x:1");
        Future<String> slow = browser.runInBackground(A, "get:x hold get:x");
        Comparisons.awaitHold(site, A);
        browser.run(B, "add:x:2");
        browser.run(A, "add:x:3");
        browser.run(B, "add:x:4 again:x");
        browser.run(B, "add:x:5");
        browser.run(A, "names");
        site.application(A).released.release();
        Probe.expect("[1] [1, 2, 3, 4, 5]", slow.get());
    }

    private void fullSession() throws Exception {
        Browser browser = ours.deploy().browser();
        browser.run(A, "create badge:x:1 badge:y:1");
        browser.run(A, "fill:x:500000");
        browser.run(B, "fill:y:700000");
        // On a busy machine, a large write goes on without a slow node.
        Probe.await("both arrive", () -> browser.run(A, "length:x length:y").equals("500000 700000"));
    }

    private void largeObject() throws Exception {
        Browser browser = deployWithGrowth().browser();
        browser.run(A, "create badge:x:1 badge:y:1");
        browser.run(A, "badge:y:2");
        for (String steps : List.of("page:grow again:x", "add:x:2", "add:x:3 again:x", "add:x:4")) {
            String length = browser.run(A, steps + " length:x");
            Probe.await(steps, () -> browser.run(B, "length:x get:y").equals(length + " [2]"));
        }
        String length = browser.run(A, "add:x:5 again:x length:x");
        Probe.expect("IllegalArgumentException", browser.run(A, "page:grow again:x"));
        Probe.await("the old value stays", () -> browser.run(B, "length:x get:y").equals(length + " [2]"));
    }

    private void switchedOff() throws Exception {
        Site site = ours.deploy(Pair.newPath(),
                context -> Pair.configure(context, "saveChangesInPlace", false));
        Browser browser = site.browser();
        browser.run(A, "create badge:x:1");
        browser.run(A, "add:x:2");
        Probe.expect("[1] [1, 2]", browser.run(B, "get:x") + " " + browser.run(A, "get:x again:x"));
        Probe.expect("[1, 2]", browser.run(B, "get:x"));
    }
}
