import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.Map;
import java.util.StringJoiner;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;

/** The cookies of one user. Each request names its Tomcat. */
final class Browser {
    private static final Duration TIMEOUT = Duration.ofSeconds(60);
    private static final HttpClient HTTP_1 =
            HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    final Map<String, String> cookies = new ConcurrentHashMap<>();
    final Map<String, String> headers = new ConcurrentHashMap<>();
    HttpClient client = HTTP_1;

    private final String path;
    private final int[] ports;

    Browser(String path, int[] ports) {
        this.path = path;
        this.ports = ports;
    }

    /** Another browser with the cookies that this one has now. */
    Browser copyFor(Site site) {
        Browser copy = site.browser();
        copy.cookies.putAll(cookies);
        return copy;
    }

    /** A page that goes on after its response would delay the next request on its connection. */
    Browser withOwnConnection() {
        Browser copy = new Browser(path, ports);
        copy.cookies.putAll(cookies);
        copy.client = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
        return copy;
    }

    String id() {
        return cookies.get("JSESSIONID");
    }

    /** Lets {@link Application} take these steps, and returns their answers. */
    String run(int side, String steps) throws IOException, InterruptedException {
        return get(side, "run?" + steps.replace(' ', '&'));
    }

    Future<String> runInBackground(int side, String steps) {
        return getInBackground(side, "run?" + steps.replace(' ', '&'));
    }

    Future<String> getInBackground(int side, String page) {
        FutureTask<String> task = new FutureTask<>(() -> get(side, page));
        new Thread(task).start();
        return task;
    }

    /** The body, or the status if that is not 200. */
    String get(int side, String page) throws IOException, InterruptedException {
        HttpResponse<String> response = send(side, page);
        return response.statusCode() == 200 ? response.body() : "status " + response.statusCode();
    }

    HttpResponse<String> send(int side, String page) throws IOException, InterruptedException {
        URI uri = URI.create("http://" + Pair.LOOPBACK + ":" + ports[side] + path + "/" + page);
        HttpRequest.Builder request = HttpRequest.newBuilder(uri).timeout(TIMEOUT);
        if (page.startsWith("j_security_check")) {
            request.POST(HttpRequest.BodyPublishers.noBody());
        }
        headers.forEach(request::header);
        StringJoiner header = new StringJoiner("; ");
        cookies.forEach((name, value) -> header.add(name + "=" + value));
        if (header.length() > 0) {
            request.header("Cookie", header.toString());
        }
        HttpResponse<String> response =
                client.send(request.build(), HttpResponse.BodyHandlers.ofString());
        for (String cookie : response.headers().allValues("Set-Cookie")) {
            String[] parts = cookie.split("[=;]", 3);
            cookies.put(parts[0], parts[1]);
        }
        return response;
    }

    /** Gets the form from one Tomcat, and sends it to another. */
    Browser signIn(int first, int second) throws IOException, InterruptedException {
        Probe.expect("form", get(first, "account"));
        Probe.expect("status 303", get(second, "j_security_check?j_username=ada&j_password=secret"));
        Probe.expect("ada", get(second, "account"));
        return this;
    }
}
