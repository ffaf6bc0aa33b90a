import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;

/** Sessions as earlier jars have stored them, one for each stored format. */
final class RecordedSession {
    private static final String ID = "0123456789ABCDEF0123456789ABCDEF";

    /** What the first jar sets for a timeout of 30 minutes, and what the later ones set. */
    private static final String PLAIN_TTL_MS = "2430000";
    private static final String GUARDED_TTL_MS = "2385000";

    private final Pair pair;

    /** Each line of a file there has the name of a field, and its value in base64. */
    private final Path folder;

    RecordedSession(Pair pair, Path folder) {
        this.pair = pair;
        this.folder = folder;
    }

    void run() {
        Probe.check("upgrade: a recorded session has its user and attributes", () -> {
            Browser browser = restore(pair.deploy(), "plain", PLAIN_TTL_MS);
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
            Browser browser = restore(site, "plain", PLAIN_TTL_MS);
            Probe.expect("ada form", pair.inSecondService(Pair.B, site, second -> {
                return browser.get(Pair.B, "account") + " "
                        + browser.copyFor(second).get(Pair.B, "account");
            }));
        });
        for (String format : List.of("guards", "placeholders")) {
            String name = "upgrade: a recorded session with " + format;
            Probe.check(name + " has its latest values", () -> guardedValues(format));
            Probe.check(name + " stays with the Service that it names", () -> namedService(format));
        }
    }

    /**
     * The recorded pages have replaced `card` and `cart`, removed `gone`, and then changed `cart` in
     * place. With placeholders, only the guard has the value of `card`.
     */
    private void guardedValues(String format) throws Exception {
        Browser browser = restore(pair.deploy(), format, GUARDED_TTL_MS);
        for (int side = Pair.A; side <= Pair.B; side++) {
            Probe.expect("ada", browser.get(side, "account"));
            Probe.expect("[card, cart, theme] dark [1] [1, 2]",
                    browser.run(side, "names get:theme get:card get:cart"));
        }
        browser.run(Pair.A, "add:card:2 add:cart:3 badge:gone:4");
        Probe.expect("[1, 2] [1, 2, 3] [4]", browser.run(Pair.B, "get:card get:cart get:gone"));
        browser.run(Pair.B, "logout");
        Probe.expect("form", browser.get(Pair.A, "account"));
    }

    /** The other Service asks first, and would claim a session without a name. */
    private void namedService(String format) throws Exception {
        Site site = pair.deploy();
        Browser browser = restore(site, format, GUARDED_TTL_MS);
        Probe.expect("form ada", pair.inSecondService(Pair.B, site, second -> {
            return browser.copyFor(second).get(Pair.B, "account") + " "
                    + browser.get(Pair.B, "account");
        }));
    }

    private Browser restore(Site site, String format, String ttlMs) throws IOException {
        String key = "tomcat:localhost" + site.path + ":" + ID;
        List<String> write = new ArrayList<>(List.of("HSET", key));
        for (String line : Files.readAllLines(folder.resolve(format + ".txt"))) {
            String[] field = line.split(" ");
            write.add(field[0]);
            write.add(new String(Base64.getDecoder().decode(field[1]), ISO_8859_1));
        }
        Probe.expect(":" + (write.size() / 2 - 1), pair.sendToNode(write));
        Probe.expect(":1", pair.sendToNode(List.of("PEXPIRE", key, ttlMs)));
        Browser browser = site.browser();
        browser.cookies.put("JSESSIONID", ID);
        return browser;
    }
}
