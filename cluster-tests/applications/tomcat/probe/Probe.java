import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.logging.Level;
import java.util.logging.Logger;
import java.util.regex.Pattern;
import org.apache.catalina.util.ServerInfo;
import org.apache.tomcat.util.modeler.Registry;

/**
 * Sends the same requests to two Tomcats with DeltaManager and to two with our manager, and then
 * checks what only our manager promises. All Tomcats are embedded in this process.
 *
 * <p>Arguments: a folder for files, our jar, the Redis ports of two nodes, and perhaps the jar
 * of the latest release. The property `only` is a regular expression that selects checks by
 * their names. The property `recorded` is the folder for {@link RecordedSession}, and {@link Hangs}
 * needs two more.
 */
public final class Probe {
    interface Check {
        void run() throws Exception;
    }

    private static final long WAIT_MS_MAX = 30_000;
    private static final long POLL_MS = 50;

    /** A logger loses its level unless a reference is kept. */
    private static final Logger ROOT = Logger.getLogger("");

    private static final List<String> FAILED = new ArrayList<>();
    private static int checks;

    /** After their check, these must not keep the nodes busy with a search in each second. */
    static final List<Site> SITES = new ArrayList<>();

    public static void main(String[] arguments) {
        try {
            run(arguments);
        } catch (Exception e) {
            e.printStackTrace();
            FAILED.add("the start: " + e);
        }
        System.out.println(ServerInfo.getServerInfo() + " on Java " + Runtime.version().feature()
                + ": " + (checks - FAILED.size()) + " of " + checks + " checks pass");
        Runtime.getRuntime().halt(FAILED.isEmpty() && checks > 0 ? 0 : 1);
    }

    private static void run(String[] arguments) throws Exception {
        ROOT.setLevel(Level.WARNING);
        Registry.disableRegistry();
        Path folder = Path.of(arguments[0]);
        ClassLoader jar = Pair.load(arguments[1]);
        List<String> nodes = List.of(arguments[2], arguments[3]);
        Pair delta = Pair.withDeltaManager(folder);
        Pair ours = Pair.withJars(folder, nodes, jar, jar);
        new Comparisons(delta, ours).run();
        new Outages(ours).run();
        new Costs(ours).run();
        new ChangesInPlace(ours).run();
        new Locks(delta, ours).run();
        new Readers(delta, ours).run();
        new NextClicks(delta, ours).run();
        new ManagerApplication(delta, ours).run();
        new Switches(delta, ours).run();
        new Sizes(delta, ours).run();
        new Passwords(delta, ours).run();
        if (arguments.length > 4) {
            new Upgrades(Pair.withJars(folder, nodes, Pair.load(arguments[4]), jar)).run();
            new RecordedSession(ours, Path.of(System.getProperty("recorded"))).run();
        }
        new Hangs(ours).run();
    }

    static void check(String name, Check check) {
        if (!Pattern.compile(System.getProperty("only", "")).matcher(name).find()) {
            return;
        }
        checks++;
        try {
            check.run();
            System.out.println("ok      " + name);
        } catch (Exception | AssertionError e) {
            FAILED.add(name);
            System.out.println("FAILED  " + name + ": " + e);
            e.printStackTrace();
        }
        SITES.forEach(Site::withoutBackground);
        SITES.clear();
    }

    static void expect(Object expected, Object found) {
        if (!expected.equals(found)) {
            throw new AssertionError("expected\n  " + expected + "\nbut found\n  " + found);
        }
    }

    static void require(boolean condition, String failure) {
        if (!condition) {
            throw new AssertionError(failure);
        }
    }

    static void await(String what, Callable<Boolean> condition) throws Exception {
        long deadline = System.nanoTime() + WAIT_MS_MAX * 1_000_000;
        while (!condition.call()) {
            require(System.nanoTime() < deadline, "waited in vain until " + what);
            Thread.sleep(POLL_MS);
        }
    }
}
