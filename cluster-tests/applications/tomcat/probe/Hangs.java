import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Future;

/**
 * The node of the first Tomcat hangs, while the users go on at the second. The property `firstNode`
 * is the process id of that node, and `secondHttp` is the HTTP address of the other node.
 */
final class Hangs {
    private static final int A = Pair.A;
    private static final int B = Pair.B;
    private static final int USERS = 10;

    private final Pair pair;

    Hangs(Pair pair) {
        this.pair = pair;
    }

    void run() {
        Probe.check("a purchase that has waited for a hanging node keeps the later items", this::carts);
    }

    private void carts() throws Exception {
        Relay relay = new Relay(pair.nodes.get(A));
        Site site = pair.deployWithRelayAt(A, relay).withoutBackground();
        site.addPage("buy", (session, steps) -> session.setAttribute("cart", session.getAttribute("cart") + "+"));
        List<Browser> browsers = new ArrayList<>();
        for (int user = 0; user < USERS; user++) {
            browsers.add(site.browser());
            browsers.get(user).run(A, "create set:cart:items");
        }
        List<Future<String>> purchases = new ArrayList<>();
        signal("STOP");
        try {
            Probe.await("the hanging node is removed", () -> metrics().contains("\nreplica_members 2\n"));
            for (Browser browser : browsers) {
                Probe.expect("items+", browser.run(B, "page:buy get:cart"));
            }
            for (Browser browser : browsers) {
                long sent = relay.bytesToNode.get();
                purchases.add(browser.runInBackground(A, "page:buy get:cart"));
                Probe.await("the purchase waits for the node", () -> relay.bytesToNode.get() > sent);
            }
        } finally {
            signal("CONT");
        }
        for (int user = 0; user < USERS; user++) {
            Probe.expect("items++", purchases.get(user).get());
            Probe.expect("items++", browsers.get(user).run(B, "get:cart"));
        }
    }

    private static void signal(String name) throws Exception {
        Process kill = new ProcessBuilder("kill", "-" + name, System.getProperty("firstNode")).start();
        Probe.expect(0, kill.waitFor());
    }

    private static String metrics() throws Exception {
        URI uri = URI.create("http://" + System.getProperty("secondHttp") + "/metrics");
        HttpRequest request = HttpRequest.newBuilder(uri).version(HttpClient.Version.HTTP_1_1).build();
        return HttpClient.newHttpClient().send(request, HttpResponse.BodyHandlers.ofString()).body();
    }
}
