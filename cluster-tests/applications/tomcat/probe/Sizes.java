import java.util.List;

/** A call that would make a session too large for the node throws, and changes nothing. */
final class Sizes {
    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final String REFUSED = "IllegalArgumentException";

    /** The default of resp.key_bytes_max. */
    private static final int LIMIT_BYTES = 1_280 << 10;

    private final Comparisons comparisons;
    private final Pair ours;

    Sizes(Pair delta, Pair ours) {
        this.comparisons = new Comparisons(delta, ours);
        this.ours = ours;
    }

    void run() {
        for (int bytes : List.of(LIMIT_BYTES, 2_000_000)) {
            comparisons.differ("sizes: a value of " + bytes + " bytes", List.of("", bytes, bytes),
                    List.of(REFUSED, 3, 3), pair -> replace(pair, "fill:x:" + bytes));
        }
        // DeltaManager can need over a minute for this one.
        Probe.check("sizes: a value of 9000000 bytes",
                () -> Probe.expect(List.of(REFUSED, 3, 3), replace(ours, "fill:x:9000000")));
        Probe.check("sizes: a call after the response has begun throws",
                () -> Probe.expect(List.of(REFUSED, 3, 3), replace(ours, "commit fill:x:2000000")));
        Probe.check("sizes: the exception has the cause, and no listener is told", this::cause);
        Probe.check("sizes: the calls of one request count together", this::together);
        Probe.check("sizes: each value is either refused or shared", this::nearTheLimit);
        Probe.check("sizes: an object that has grown gets its stored state back", this::grown);
        Probe.check("sizes: an object that is filled after the call stays on its Tomcat", this::late);
    }

    /** Returns the answer to the steps, and then the length of the value on both Tomcats. */
    private static List<Object> replace(Pair pair, String steps) throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(A, "create set:x:old");
        String answer = browser.run(A, steps + " set:other:1");
        Probe.await("the other call arrives", () -> browser.run(B, "get:other").equals("1"));
        List<Object> found = List.of(answer, Integer.valueOf(browser.run(A, "length:x")),
                Integer.valueOf(browser.run(B, "length:x")));
        Probe.expect("", browser.run(A, "invalidate"));
        Probe.await("the logout arrives", () -> browser.run(B, "names").equals("nobody"));
        return found;
    }

    private void cause() throws Exception {
        Site site = ours.deploy();
        site.addPage("report", (session, steps) -> {
            try {
                session.setAttribute("report", new byte[LIMIT_BYTES]);
            } catch (IllegalArgumentException e) {
                steps.answer(e.getMessage());
            }
        });
        String message = site.browser().run(A, "create page:report");
        for (String part : List.of("[report]", LIMIT_BYTES + " bytes", "resp.key_bytes_max")) {
            Probe.require(message.contains(part), message);
        }
        Probe.expect(List.of("created"), site.takeEvents(A));
    }

    private void together() throws Exception {
        Browser browser = ours.deploy().browser();
        Probe.expect(REFUSED, browser.run(A, "create fill:x:700000 fill:y:700000"));
        Probe.await("the first arrives", () -> browser.run(B, "names").equals("[x]"));
        Probe.expect(REFUSED, browser.run(B, "fill:y:700000"));
        Probe.expect("", browser.run(B, "fill:x:700001 fill:x:700002"));
        Probe.expect("", browser.run(B, "remove:x fill:y:700000"));
        Probe.await("the second arrives", () -> browser.run(A, "names").equals("[y]"));
    }

    private void nearTheLimit() throws Exception {
        Site site = ours.deploy();
        for (int room : List.of(100, 300, 600, 1_000, 2_000)) {
            Browser browser = site.browser();
            boolean isRefused = !browser.run(A, "create fill:x:" + (LIMIT_BYTES - room)).isEmpty();
            Probe.require(!isRefused || room < 2_000, "a value that fits is refused");
            String names = isRefused ? "[]" : "[x]";
            Probe.await("the other Tomcat has " + names, () -> browser.run(B, "names").equals(names));
        }
    }

    private Site deployWithGrowth() throws Exception {
        Site site = ours.deploy();
        site.addPage("grow", (session, steps) -> {
            ((Application.Badge) session.getAttribute("x")).items.add("x".repeat(LIMIT_BYTES));
        });
        return site;
    }

    /** As Spring does, each request sets the object again. */
    private void grown() throws Exception {
        for (String growth : List.of("page:grow again:x", "page:grow commit again:x")) {
            Browser browser = deployWithGrowth().browser();
            browser.run(A, "create badge:x:1");
            Probe.expect(REFUSED, browser.run(A, growth));
            Probe.expect("[1, 2]", browser.run(A, "add:x:2 again:x get:x"));
            Probe.expect("[1, 2]", browser.run(B, "get:x"));
        }
    }

    private void late() throws Exception {
        Browser browser = deployWithGrowth().browser();
        Probe.expect("", browser.run(A, "create badge:x:1 page:grow set:other:1"));
        Probe.expect("[other]", browser.run(B, "names"));
        Probe.expect("[other, x]", browser.run(A, "set:other:2 names"));
    }
}
