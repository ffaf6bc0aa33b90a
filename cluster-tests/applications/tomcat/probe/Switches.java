import java.util.Arrays;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.logging.Handler;
import java.util.logging.Level;
import java.util.logging.LogRecord;
import java.util.logging.Logger;
import org.apache.catalina.Context;
import org.apache.catalina.Valve;

/** The steps of docs/use/tomcat.md that lead from DeltaManager to our manager. */
final class Switches {
    private static final int A = Pair.A;
    private static final int B = Pair.B;

    private final Pair delta;
    private final Pair ours;

    Switches(Pair delta, Pair ours) {
        this.delta = delta;
        this.ours = ours;
    }

    void run() {
        Probe.check("the switch keeps logins and logouts", this::switchOver);
        Probe.check("a request across the switch stores only its own changes", this::slowRequest);
        Probe.check("a request during a logout copies nothing for the switch", this::slowLogout);
        Probe.check("a timeout on one old Tomcat ends no session after the switch", this::oldTimeout);
        Probe.check("an outage in the switch neither ends a session nor undoes a logout", this::outage);
    }

    private Site deployWithValve() throws Exception {
        return restartWithValve(delta.deploy(), new Relay(ours.nodes.get(A)));
    }

    private void slowRequest() throws Exception {
        Site copying = deployWithValve();
        Browser browser = copying.browser().signIn(A, A);
        Future<String> slow = browser.runInBackground(A, "hold set:slow:1");
        Comparisons.awaitHold(copying, A);
        Browser switched = browser.copyFor(ours.deploy(copying.path, context -> {}));
        switched.run(A, "set:fast:1 logout");
        copying.application(A).released.release();
        Probe.expect("", slow.get());
        Probe.expect("[fast, slow] form", switched.run(A, "names") + " " + switched.get(A, "account"));
    }

    /** A session is valid until its last listener has returned. B is restarting, and deletes nothing. */
    private void slowLogout() throws Exception {
        Site copying = deployWithValve();
        copying.contexts.get(B).stop();
        Browser browser = copying.browser().signIn(A, A);
        Future<String> slow = browser.runInBackground(A, "hold");
        Comparisons.awaitHold(copying, A);
        // A listener of web.xml hears of an end after the listener of the valve.
        Object[] listeners = copying.contexts.get(A).getApplicationLifecycleListeners();
        Arrays.sort(listeners, Comparator.comparing(each -> !(each instanceof Application)));
        copying.contexts.get(A).setApplicationLifecycleListeners(listeners);
        Semaphore listener = new Semaphore(0);
        copying.application(A).atEnd = listener::acquireUninterruptibly;
        Future<String> logout = browser.runInBackground(A, "invalidate");
        try {
            Probe.await("the listener runs", listener::hasQueuedThreads);
            copying.application(A).released.release();
            slow.get();
        } finally {
            listener.release();
        }
        logout.get();
        Site after = ours.deploy(copying.path, context -> {});
        Probe.expect("form", browser.copyFor(after).get(A, "account"));
    }

    /** Only A finds the session idle, as after a restart of B. */
    private void oldTimeout() throws Exception {
        Site copying = deployWithValve();
        Browser browser = copying.browser().signIn(A, A);
        Browser switched = browser.copyFor(ours.deploy(copying.path, context -> {}));
        Probe.expect("ada", switched.get(A, "account"));
        copying.manager(A).findSession(browser.id()).setMaxInactiveInterval(1);
        Probe.await("B hears of the end", () -> copying.manager(B).findSession(browser.id()) == null);
        Probe.expect("ada", switched.get(A, "account"));
    }

    /** The old Tomcats lose their node while the new ones serve already. */
    private void outage() throws Exception {
        Site before = delta.deploy();
        Relay relay = new Relay(ours.nodes.get(A));
        List<String> log = listenTo(before);
        Site copying = restartWithValve(before, relay);
        Probe.await("both have copied", () -> log.size() >= 2);
        Browser staying = copying.browser().signIn(A, A);
        Browser leaving = copying.browser().signIn(A, A);
        Site after = ours.deploy(copying.path, context -> {});
        Probe.expect("ada", staying.copyFor(after).get(A, "account"));
        Probe.expect("ada", leaving.copyFor(after).get(A, "account"));

        relay.mode = Relay.Mode.CLOSE;
        leaving.run(A, "logout");
        copying.manager(A).findSession(staying.id()).setMaxInactiveInterval(1);
        Probe.await("B hears of the end", () -> copying.manager(B).findSession(staying.id()) == null);
        log.clear();
        relay.mode = Relay.Mode.PASS;
        Probe.await("both have caught up", () -> log.size() >= 2);
        Probe.expect("ada form", staying.copyFor(after).get(A, "account") + " "
                + leaving.copyFor(after).get(A, "account"));
    }

    private void switchOver() throws Exception {
        Site before = delta.deploy();
        Browser idle = before.browser().signIn(A, A);
        idle.run(A, "badge:card:1 timeout:600");
        Browser active = before.browser().signIn(B, B);
        Browser early = before.browser().signIn(A, A);
        Browser unheard = before.browser().signIn(A, A);
        Browser late = before.browser().signIn(A, A);

        Relay relay = new Relay(ours.nodes.get(A));
        List<String> log = listenTo(before);
        Site copying = restartWithValve(before, relay);
        Probe.await("both have copied", () -> log.size() >= 2);
        Browser fresh = copying.browser().signIn(B, B);
        Browser halfway = copying.browser();
        halfway.get(A, "account");
        copying.awaitForm(B, halfway);
        Browser replaced = active.copyFor(copying);
        active.run(B, "rotate badge:card:1");
        active.run(B, "add:card:2");
        early.run(B, "invalidate");

        relay.mode = Relay.Mode.CLOSE;
        Probe.expect("", unheard.run(A, "invalidate"));
        Probe.expect("", fresh.run(A, "set:outage:1"));
        log.clear();
        relay.mode = Relay.Mode.PASS;
        Probe.await("both have caught up", () -> log.size() >= 2);

        Site after = ours.deploy(before.path, context -> {});
        for (Browser user : List.of(idle, active, fresh, late)) {
            Probe.expect("ada", user.copyFor(after).get(B, "account"));
        }
        for (Browser user : List.of(early, unheard, replaced)) {
            Probe.expect("nobody", user.copyFor(after).run(B, "names"));
        }
        Probe.expect("[1] new=false interval=600 valid=true true",
                idle.copyFor(after).run(A, "get:card state"));
        Probe.expect("[1, 2]", active.copyFor(after).run(A, "get:card"));
        Probe.expect("1", fresh.copyFor(after).run(A, "get:outage"));
        Browser arriving = halfway.copyFor(after);
        arriving.get(B, "j_security_check?j_username=ada&j_password=secret");
        Probe.expect("ada", arriving.get(B, "account"));

        // A request that still reaches an old Tomcat undoes no logout.
        late.copyFor(after).run(B, "invalidate");
        Probe.expect("nobody", late.run(A, "names"));
        Probe.expect("nobody", late.copyFor(after).run(B, "names"));

        // Neither a timeout on the old Tomcats nor their stop ends a session.
        copying.manager(A).findSession(idle.id()).setMaxInactiveInterval(1);
        copying.manager(B).findSession(idle.id()).setMaxInactiveInterval(1);
        Probe.await("the old Tomcats time out", () -> copying.manager(A).findSession(idle.id()) == null);
        for (Context context : copying.contexts) {
            context.stop();
        }
        for (Browser user : List.of(idle, active, fresh)) {
            Probe.expect("ada", user.copyFor(after).get(A, "account"));
        }
    }

    /** Each application gets the sessions back from the other Tomcat, as after a restart. */
    Site restartWithValve(Site site, Relay relay) throws Exception {
        Context[] contexts = new Context[2];
        for (int side = A; side <= B; side++) {
            delta.tomcats.get(side).getHost().removeChild(site.contexts.get(side));
            contexts[side] = delta.newContext(side, site.path);
            Object valve = Pair.create(ours.jars.get(side), "SwitchValve", relay.address());
            contexts[side].getPipeline().addValve((Valve) valve);
            delta.tomcats.get(side).getHost().addChild(contexts[side]);
        }
        return new Site(site.path, List.of(contexts), site.ports);
    }

    /** Collects the lines for which the manual lets the operator wait. Both Tomcats log there. */
    private static List<String> listenTo(Site site) {
        List<String> lines = new CopyOnWriteArrayList<>();
        Logger logger = Logger.getLogger(site.contexts.get(A).getLogName());
        logger.setLevel(Level.INFO);
        logger.addHandler(new Handler() {
            @Override
            public void publish(LogRecord record) {
                if (record.getMessage().startsWith("The node has all sessions of")) {
                    lines.add(record.getMessage());
                }
            }

            @Override
            public void flush() {}

            @Override
            public void close() {}
        });
        return lines;
    }
}
