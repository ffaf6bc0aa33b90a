import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.Socket;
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
        Probe.expect(":" + (write.size() / 2 - 1), send(write));
        Probe.expect(":1", send(List.of("PEXPIRE", key, TTL_MS)));
        Browser browser = site.browser();
        browser.cookies.put("JSESSIONID", ID);
        return browser;
    }

    /** Returns the first line of the reply. */
    private String send(List<String> words) throws IOException {
        StringBuilder command = new StringBuilder("*" + words.size() + "\r\n");
        for (String word : words) {
            command.append("$" + word.length() + "\r\n" + word + "\r\n");
        }
        String[] address = pair.nodes.get(Pair.A).split(":");
        try (Socket node = new Socket(address[0], Integer.parseInt(address[1]))) {
            node.getOutputStream().write(command.toString().getBytes(ISO_8859_1));
            return new BufferedReader(new InputStreamReader(node.getInputStream(), ISO_8859_1)).readLine();
        }
    }
}
