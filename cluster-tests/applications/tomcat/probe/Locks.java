import jakarta.servlet.http.HttpSession;
import java.io.Serializable;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Vector;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReentrantLock;

/** Pages that hold locks inside of their session. */
final class Locks {
    /** Notes the threads that serialise it. */
    private static final class Witness implements Serializable {
        private static final long serialVersionUID = 1L;
        private final transient List<Thread> threads = new Vector<>();

        private Object writeReplace() {
            threads.add(Thread.currentThread());
            return "witness";
        }
    }

    private static final int A = Pair.A;
    private static final int B = Pair.B;

    private final Comparisons comparisons;
    private final Pair ours;

    Locks(Pair delta, Pair ours) {
        this.comparisons = new Comparisons(delta, ours);
        this.ours = ours;
    }

    void run() {
        comparisons.both("locks: two pages show two Vectors", "[] []", pair -> twoVectors(pair, false));
        comparisons.both("locks: two pages set two Vectors", "[x] [y]", pair -> twoVectors(pair, true));
        comparisons.both("locks: a reader does not wait for another page", "[x]", Locks::bystander);
        comparisons.both("locks: a page takes the inner lock first", "1", Locks::innerFirst);
        comparisons.both("locks: a ReentrantLock stays while it is held", "true", Locks::heldLock);
        comparisons.both("locks: a request keeps a bean with a lock", "",
                pair -> lockInBean(pair, "page:locked"));
        comparisons.both("locks: a request keeps its lock across a new id", "",
                pair -> lockInBean(pair, "rotate"));
        comparisons.both("locks: a call does not wait for the old value", "[]", Locks::replaced);
        Probe.check("locks: a Vector is stored before a flush", this::flushedVector);
        Probe.check("locks: what a worker sets under a lock is stored afterwards", this::worker);
        Probe.check("locks: a slow request delays no change under nested locks", this::nestedLocks);
        Probe.check("locks: a locked value does not delay its successor", this::successor);
        Probe.check("locks: no thread of a stopped manager is kept busy", this::renewedThreads);
    }

    @SuppressWarnings("unchecked")
    private static List<Object> list(HttpSession session, String name) {
        return (List<Object>) session.getAttribute(name);
    }

    private static Object twoVectors(Pair pair, boolean sets) throws Exception {
        Site site = pair.deploy();
        CyclicBarrier bothHold = new CyclicBarrier(2);
        Browser browser = site.browserWith("x", new Vector<>());
        site.addPage("second", (session, steps) -> session.setAttribute("y", new Vector<>()));
        browser.run(A, "page:second");
        for (String name : List.of("x", "y")) {
            site.addPage(name, (session, steps) -> {
                List<Object> vector = list(session, name);
                synchronized (vector) {
                    if (sets) {
                        vector.add(name);
                        session.setAttribute(name, vector);
                    }
                    bothHold.await(1, TimeUnit.MINUTES);
                    steps.take("commit");
                    bothHold.await(1, TimeUnit.MINUTES);
                }
            });
        }
        Future<String> first = browser.runInBackground(A, "page:x");
        Future<String> second = browser.runInBackground(A, "page:y");
        Probe.await("both pages end", () -> first.isDone() && second.isDone());
        Probe.expect("", first.get() + second.get());
        return browser.run(B, "get:x get:y");
    }

    private static Object bystander(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browserWith("x", new Vector<>());
        site.addPage("slow", (session, steps) -> {
            synchronized (list(session, "x")) {
                steps.take("hold");
            }
        });
        browser.runInBackground(A, "page:slow");
        Comparisons.awaitHold(site, A);
        Future<String> reader = browser.runInBackground(A, "names");
        Probe.await("the reader ends", reader::isDone);
        site.application(A).released.release();
        return reader.get();
    }

    /** Comparing the two Vectors would take the monitor of the old one. */
    private static Object replaced(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browserWith("x", new Vector<>(List.of(1)));
        site.addPage("slow", (session, steps) -> {
            synchronized (list(session, "x")) {
                steps.take("hold");
                session.getAttribute("x");
            }
        });
        site.addPage("replace", (session, steps) -> session.setAttribute("x", new Vector<>()));
        browser.runInBackground(A, "page:slow");
        Comparisons.awaitHold(site, A);
        Future<String> writer = browser.runInBackground(A, "page:replace");
        Probe.await("the writer ends", writer::isDone);
        site.application(A).released.release();
        return writer.get() + browser.run(B, "get:x");
    }

    /** The list holds its own monitor while it writes its elements. */
    private static Object innerFirst(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browserWith("x", Collections.synchronizedList(List.of(new Vector<>())));
        site.addPage("nested", (session, steps) -> {
            synchronized (list(session, "x").get(0)) {
                steps.take("commit");
                steps.take("hold");
                steps.answer(list(session, "x").size());
            }
        });
        Future<String> page = browser.runInBackground(A, "page:nested");
        Comparisons.awaitHold(site, A);
        Future<String> reader = browser.runInBackground(A, "names");
        Probe.await("the reader ends", reader::isDone);
        site.application(A).released.release();
        Probe.await("the page ends", page::isDone);
        return page.get();
    }

    private static Object heldLock(Pair pair) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browserWith("x", new ReentrantLock());
        site.addPage("locked", (session, steps) -> {
            ((Lock) session.getAttribute("x")).lock();
            steps.take("commit");
            steps.take("hold");
            ((Lock) session.getAttribute("x")).unlock();
        });
        site.addPage("ask", (session, steps) -> {
            steps.answer(((ReentrantLock) session.getAttribute("x")).isLocked());
        });
        Future<String> slow = browser.runInBackground(A, "page:locked");
        Comparisons.awaitHold(site, A);
        site.application(B).released.release();
        Probe.expect("", browser.run(B, "page:locked"));
        String isLocked = browser.run(A, "page:ask");
        site.application(A).released.release();
        return isLocked + slow.get();
    }

    private static Object lockInBean(Pair pair, String onB) throws Exception {
        Site site = pair.deploy();
        Browser browser = site.browserWith("x", new ArrayList<>(List.of(new ReentrantLock())));
        site.addPage("locked", (session, steps) -> {
            ((Lock) list(session, "x").get(0)).lock();
            list(session, "x").add("visit");
            steps.take("hold");
            steps.take("commit");
            ((Lock) list(session, "x").get(0)).unlock();
        });
        Future<String> slow = browser.runInBackground(A, "page:locked");
        Comparisons.awaitHold(site, A);
        site.application(B).released.release();
        browser.run(B, onB);
        Thread.sleep(Comparisons.SLOW_REQUEST_MS);
        site.application(A).released.release();
        return slow.get();
    }

    private void flushedVector() throws Exception {
        Site site = ours.deploy();
        Browser browser = site.browserWith("x", new Vector<>());
        site.addPage("free", (session, steps) -> list(session, "x").add(1));
        site.addPage("held", (session, steps) -> {
            synchronized (list(session, "x")) {
                list(session, "x").add(2);
                steps.take("flush");
                steps.take("hold");
            }
        });
        Probe.expect("ok [1]", browser.run(A, "page:free flush hold") + " " + browser.run(B, "get:x"));
        site.application(A).released.release();
        Probe.expect("ok [1, 2]", browser.run(A, "page:held") + " " + browser.run(B, "get:x"));
        site.application(A).released.release();
    }

    private void nestedLocks() throws Exception {
        Site site = ours.deploy();
        Browser browser = site.browserWith("x", Collections.synchronizedList(new ArrayList<>()));
        site.addPage("row", (session, steps) -> list(session, "x").add(new Vector<>()));
        Future<String> slow = browser.runInBackground(A, "names hold");
        Comparisons.awaitHold(site, A);
        browser.run(A, "page:row");
        browser.run(A, "page:row");
        String found = browser.run(B, "get:x");
        site.application(A).released.release();
        slow.get();
        Probe.expect("[[], []]", found);
    }

    private void successor() throws Exception {
        Site site = ours.deploy();
        Browser browser = site.browserWith("x", new StringBuffer("old"));
        HttpSession session = site.manager(A).findSession(browser.id()).getSession();
        synchronized (session.getAttribute("x")) {
            site.addPage("touch", (same, steps) -> same.getAttribute("x"));
            browser.run(A, "page:touch");
            session.setAttribute("x", new StringBuffer("new"));
            Probe.expect("new", browser.run(B, "get:x"));
        }
    }

    /** A thread refers to the classes that have started it, and ends only if it is idle. */
    private void renewedThreads() throws Exception {
        Site site = ours.deploy().withoutBackground();
        Browser browser = site.browserWith("x", "old");
        Witness before = new Witness();
        Witness after = new Witness();
        for (Witness witness : List.of(before, after)) {
            site.restartManager(A);
            site.manager(A).findSession(browser.id()).getSession().setAttribute("x", witness);
            Probe.await("it is serialised", () -> !witness.threads.isEmpty());
        }
        Probe.require(Collections.disjoint(before.threads, after.threads), "a thread serves both");
    }

    private void worker() throws Exception {
        Site site = ours.deploy().withoutBackground();
        Browser browser = site.browserWith("x", "old");
        HttpSession session = site.manager(A).findSession(browser.id()).getSession();
        StringBuffer text = new StringBuffer("new");
        synchronized (text) {
            session.setAttribute("x", text);
        }
        Probe.await("the value arrives", () -> browser.run(B, "get:x").equals("new"));
    }
}
