import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import java.io.IOException;
import java.io.Serializable;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Timestamp;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.apache.catalina.Context;
import org.apache.catalina.Manager;
import org.apache.catalina.connector.Connector;
import org.apache.catalina.ha.session.BackupManager;
import org.apache.catalina.ha.session.DeltaManager;
import org.apache.catalina.ha.tcp.SimpleTcpCluster;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.tribes.group.GroupChannel;
import org.apache.catalina.tribes.membership.StaticMember;
import org.apache.catalina.tribes.membership.StaticMembershipService;
import org.apache.catalina.tribes.transport.nio.NioReceiver;
import org.apache.tomcat.util.IntrospectionUtils;

/**
 * A node of a Tomcat cluster with the benchmark's endpoints. Everything that is not set here has
 * Tomcat's default.
 *
 * Arguments: the manager (delta, delta-sync or backup), the index of this node, and the address of
 * each node. For our manager: replica, and the address of the Redis port.
 */
public final class SessionService extends HttpServlet {
    private static final String USER = "user";
    private static final String COUNT = "count";
    private static final int POLL_MS = 20;

    /** A filled session has ten further attributes, of 5 kB each. */
    private static final List<String> PARTS = List.of("0 1 2 3 4 5 6 7 8 9".split(" "));
    private static final int LINES_PER_PART = 50;
    private static final int LINE_BYTES = 100;

    /** Half of its bytes are in the list, and half in the array. */
    private static final class Bean implements Serializable {
        private static final long serialVersionUID = 1L;
        final List<String> lines;
        final Timestamp changed = new Timestamp(System.currentTimeMillis());
        final byte[] picture = new byte[LINES_PER_PART / 2 * LINE_BYTES];

        Bean(List<String> lines) {
            this.lines = List.of(lines.subList(0, LINES_PER_PART / 2).toArray(new String[0]));
        }
    }

    public static void main(String[] arguments) throws Exception {
        // Loggers are garbage collected, and lose their level, unless a reference is kept.
        Logger root = Logger.getLogger("");
        root.setLevel(Level.WARNING);

        Path folder = Files.createTempDirectory("tomcat");
        Tomcat tomcat = new Tomcat();
        tomcat.setBaseDir(folder.toString());
        Connector connector = new Connector();
        connector.setProperty("address", "127.0.0.1");
        connector.setPort(0);
        // The default closes a connection after 100 requests.
        connector.setProperty("maxKeepAliveRequests", "-1");
        tomcat.setConnector(connector);
        Context context = tomcat.addContext("", folder.toString());
        context.setDistributable(true);
        // Java runs this file from its source, so the class path lacks Bean.
        context.setParentClassLoader(Bean.class.getClassLoader());
        SimpleTcpCluster cluster = null;
        if (arguments[0].equals("replica")) {
            context.setManager(replicaManager(arguments[1]));
        } else {
            cluster = cluster(arguments);
            tomcat.getEngine().setCluster(cluster);
        }
        Tomcat.addServlet(context, "service", new SessionService());
        context.addServletMappingDecoded("/", "service");
        tomcat.start();
        // The next node may start now. Nodes that start together wait for each other's sessions.
        System.out.println("started");
        while (cluster != null && cluster.getMembers().length < arguments.length - 3) {
            Thread.sleep(POLL_MS);
        }
        System.out.println("ready http=127.0.0.1:" + connector.getLocalPort());
        // The benchmark closes the input when it ends.
        System.in.read();
        System.exit(0);
    }

    /** By name, as context.xml does it, so that the other managers run without our jar. */
    private static Manager replicaManager(String node) throws ReflectiveOperationException {
        Class<?> type = Class.forName("replica.tomcat.ReplicaManager");
        Object manager = type.getConstructor().newInstance();
        IntrospectionUtils.setProperty(manager, "node", node);
        IntrospectionUtils.setProperty(manager, "applicationName", "");
        return (Manager) manager;
    }

    private static SimpleTcpCluster cluster(String[] arguments) throws IOException {
        SimpleTcpCluster cluster = new SimpleTcpCluster();
        boolean isBackup = arguments[0].equals("backup");
        cluster.setManagerTemplate(isBackup ? new BackupManager() : new DeltaManager());
        if (arguments[0].equals("delta-sync")) {
            // Each request waits until the other nodes have applied its changes.
            cluster.setChannelSendOptions(6);
        }
        cluster.setChannel(channel(Integer.parseInt(arguments[1]), arguments));
        return cluster;
    }

    private static GroupChannel channel(int self, String[] arguments) throws IOException {
        StaticMembershipService membership = new StaticMembershipService();
        membership.setUseThread(true);
        NioReceiver receiver = new NioReceiver();
        for (int node = 0; node < arguments.length - 2; node++) {
            String[] address = arguments[node + 2].split(":");
            int port = Integer.parseInt(address[1]);
            byte[] id = new byte[16];
            id[15] = (byte) (node + 1);
            StaticMember member = new StaticMember(address[0], port, 0, id);
            if (node == self) {
                membership.setLocalMember(member);
                receiver.setAddress(address[0]);
                receiver.setPort(port);
                receiver.setAutoBind(0);
            } else {
                membership.addStaticMember(member);
            }
        }
        GroupChannel channel = new GroupChannel();
        channel.setMembershipService(membership);
        channel.setChannelReceiver(receiver);
        return channel;
    }

    @Override
    protected void doGet(HttpServletRequest request, HttpServletResponse response)
            throws IOException {
        String path = request.getServletPath();
        HttpSession session = request.getSession(false);
        if (path.equals("/mem")) {
            System.gc();
            Runtime runtime = Runtime.getRuntime();
            answer(response, 200, Long.toString(runtime.totalMemory() - runtime.freeMemory()));
        } else if (path.equals("/health")) {
            answer(response, 200, "ok");
        } else if (path.equals("/login")) {
            login(request, session);
            answer(response, 200, "ok");
        } else if (session == null || session.getAttribute(USER) == null) {
            answer(response, 401, "no session");
        } else {
            serve(path, request, response, session);
        }
    }

    private static void login(HttpServletRequest request, HttpSession old) {
        HttpSession session = request.getSession(true);
        if (old != null) {
            request.changeSessionId();
        }
        request.getParameterMap().forEach((name, values) -> session.setAttribute(name, values[0]));
    }

    private static void serve(
            String path,
            HttpServletRequest request,
            HttpServletResponse response,
            HttpSession session)
            throws IOException {
        Integer count = (Integer) session.getAttribute(COUNT);
        if (session.getAttribute(PARTS.get(0)) != null) {
            useParts(session, path.equals("/set") || path.equals("/incr"));
        }
        switch (path) {
            case "/strings":
            case "/lists":
            case "/beans":
                for (String name : PARTS) {
                    session.setAttribute(name, newPart(path));
                }
                answer(response, 200, "ok");
                break;
            case "/set":
                session.setAttribute(request.getParameter("k"), request.getParameter("v"));
                answer(response, 200, "ok");
                break;
            case "/get":
                Object value = session.getAttribute(request.getParameter("k"));
                answer(response, value == null ? 404 : 200, value == null ? "not set" : "" + value);
                break;
            case "/incr":
                count = count == null ? 1 : count + 1;
                session.setAttribute(COUNT, count);
                answer(response, 200, count.toString());
                break;
            case "/count":
                answer(response, 200, count == null ? "0" : count.toString());
                break;
            case "/logout":
                session.invalidate();
                answer(response, 200, "ok");
                break;
            default:
                answer(response, 404, "not found");
        }
    }

    /** Reads all parts. A request that writes also replaces one part. */
    private static void useParts(HttpSession session, boolean writes) {
        String kind = "/strings";
        for (String name : PARTS) {
            Object part = session.getAttribute(name);
            if (!(part instanceof String)) {
                kind = part instanceof Bean ? "/beans" : "/lists";
            }
        }
        if (writes) {
            String name = PARTS.get(ThreadLocalRandom.current().nextInt(PARTS.size()));
            session.setAttribute(name, newPart(kind));
        }
    }

    private static Object newPart(String kind) {
        List<String> lines = new ArrayList<>();
        for (int line = 0; line < LINES_PER_PART; line++) {
            String number = Integer.toString(ThreadLocalRandom.current().nextInt());
            lines.add(number + "x".repeat(LINE_BYTES - number.length()));
        }
        if (kind.equals("/beans")) {
            return new Bean(lines);
        }
        return kind.equals("/lists") ? lines : String.join("", lines);
    }

    private static void answer(HttpServletResponse response, int status, String text)
            throws IOException {
        byte[] body = text.getBytes(StandardCharsets.UTF_8);
        response.setStatus(status);
        response.setContentType("text/plain;charset=utf-8");
        response.setContentLength(body.length);
        response.getOutputStream().write(body);
    }
}
