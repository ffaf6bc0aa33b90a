/** Tomcat A has the jar of the latest release, and B the current one. */
final class Upgrades {
    private static final int OLD = Pair.A;
    private static final int NEW = Pair.B;

    private final Pair pair;

    Upgrades(Pair pair) {
        this.pair = pair;
    }

    void run() {
        for (int first = OLD; first <= NEW; first++) {
            int creator = first;
            String name = "upgrade: a session of the " + (first == OLD ? "old" : "new") + " jar ";
            Probe.check(name + "has each change on both", () -> changes(creator));
            Probe.check(name + "signs in and out on both", () -> logins(creator));
            Probe.check(name + "lives while the other jar uses it", () -> timeouts(creator));
        }
        Probe.check("upgrade: a session stays with the Service that uses it", this::services);
        Probe.check("upgrade: a guard hides no later write of either jar", this::guards);
        // After these calls, the guard has the value.
        Probe.check("upgrade: each jar reads the objects that the other one replaces", () -> {
            Browser browser = pair.deploy().browser();
            browser.run(OLD, "create fill:large:5000 badge:card:0");
            for (int writer : new int[] {NEW, OLD, NEW}) {
                for (String steps : new String[] {"badge:card:1", "add:card:2 again:card",
                    "add:card:3 commit again:card", "remove:card", "set:card:text"}) {
                    String value = browser.run(writer, steps + " get:card");
                    Probe.expect(value, browser.run(1 - writer, "get:card"));
                }
            }
        });
    }

    private void guards() throws Exception {
        Browser browser = pair.deploy().browser();
        browser.run(NEW, "create fill:large:5000 badge:card:0");
        for (int remover : new int[] {NEW, OLD}) {
            for (int setter : new int[] {NEW, OLD}) {
                browser.run(remover, "remove:card");
                Probe.expect("[large]", browser.run(1 - remover, "names"));
                browser.run(setter, "badge:card:1");
                browser.run(NEW, "add:card:2");
                browser.run(OLD, "add:card:3");
                browser.run(NEW, "add:card:4");
                Probe.expect("[1, 2, 3, 4]", browser.run(OLD, "get:card"));
                Probe.expect("[1, 2, 3, 4]", browser.run(NEW, "get:card"));
            }
        }
    }

    private void services() throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser().signIn(OLD, OLD);
        Probe.expect("ada form ada", pair.inSecondService(NEW, site, second -> {
            return browser.get(NEW, "account") + " " + browser.copyFor(second).get(NEW, "account")
                    + " " + browser.get(OLD, "account");
        }));
    }

    /** The session is large, so the new jar reads only after a sign of a change. */
    private void changes(int creator) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(creator, "create fill:large:5000 badge:card:0 set:count:0");
        StringBuilder items = new StringBuilder("0");
        for (int count = 1; count <= 12; count++) {
            int writer = count % 3 == 0 ? NEW : OLD;
            browser.run(NEW, "get:count");
            browser.run(writer, "add:card:" + count + " set:count:" + count);
            items.append(", ").append(count);
            Probe.expect(count + " [" + items + "]", browser.run(1 - writer, "get:count get:card"));
        }
        Probe.expect(browser.run(OLD, "created"), browser.run(NEW, "created"));
    }

    private void logins(int creator) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browser().signIn(creator, 1 - creator);
        browser.run(NEW, "fill:large:5000");
        Probe.expect("ada", browser.get(creator, "account"));
        browser.run(creator, "logout");
        Probe.expect("form", browser.get(1 - creator, "account"));
        browser = site.browser().signIn(1 - creator, creator);
        Probe.expect("ada", browser.get(1 - creator, "account"));
        browser.run(creator, "invalidate");
        Probe.expect("nobody", browser.run(1 - creator, "names"));
    }

    private void timeouts(int creator) throws Exception {
        final int seconds = 4;
        Site site = pair.deploy();
        Browser browser = site.browser();
        browser.run(creator, "create set:user:ada timeout:" + seconds);
        long end = System.nanoTime() + seconds * 1_500_000_000L;
        Probe.await("the timeout has passed", () -> {
            Probe.expect("ada", browser.run(1 - creator, "get:user"));
            return System.nanoTime() > end;
        });
        Probe.await("the session ends", () -> site.manager(OLD).getActiveSessions() == 0
                && site.manager(NEW).getActiveSessions() == 0);
        Probe.expect("nobody nobody", browser.run(OLD, "names") + " " + browser.run(NEW, "names"));
    }
}
