import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;

/** A session as the first jar has stored it: without markers, identities or a Service. */
final class RecordedSession {
    private static final String ID = "0123456789ABCDEF0123456789ABCDEF";

    /** What that jar sets for a timeout of 30 minutes. */
    private static final String TTL_MS = "2430000";

    private final Pair pair;

    /** Each line has the name of a field, and its value in base64. */
    private final Path file;

    RecordedSession(Pair pair, Path file) {
        this.pair = pair;
        this.file = file;
    }

    void run() {
        Probe.check("upgrade: a recorded session has its user and attributes", () -> {
            Browser browser = restore(pair.deploy());
            for (int side = Pair.A; side <= Pair.B; side++) {
                Probe.expect("ada", browser.get(side, "account"));
                Probe.expect("dark [1]", browser.run(side, "get:theme get:card"));
            }
            browser.run(Pair.A, "add:card:2");
            Probe.expect("[1, 2]", browser.run(Pair.B, "get:card"));
            browser.run(Pair.B, "logout");
            Probe.expect("form", browser.get(Pair.A, "account"));
        });
        Probe.check("upgrade: a recorded session stays with the Service that uses it", () -> {
            Site site = pair.deploy();
            Browser browser = restore(site);
            Probe.expect("ada form", pair.inSecondService(Pair.B, site, second -> {
                return browser.get(Pair.B, "account") + " "
                        + browser.copyFor(second).get(Pair.B, "account");
            }));
        });
    }

    private Browser restore(Site site) throws IOException {
        String key = "tomcat:localhost" + site.path + ":" + ID;
        List<String> write = new ArrayList<>(List.of("HSET", key));
        for (String line : Files.readAllLines(file)) {
            String[] field = line.split(" ");
            write.add(field[0]);
            write.add(new String(Base64.getDecoder().decode(field[1]), ISO_8859_1));
        }
        Probe.expect(":" + (write.size() / 2 - 1), pair.sendToNode(write));
        Probe.expect(":1", pair.sendToNode(List.of("PEXPIRE", key, TTL_MS)));
        Browser browser = site.browser();
        browser.cookies.put("JSESSIONID", ID);
        return browser;
    }
}
