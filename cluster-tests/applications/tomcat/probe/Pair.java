import static java.nio.charset.StandardCharsets.ISO_8859_1;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URL;
import java.net.URLClassLoader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import java.util.function.Consumer;
import org.apache.catalina.Context;
import org.apache.catalina.LifecycleException;
import org.apache.catalina.Manager;
import org.apache.catalina.connector.Connector;
import org.apache.catalina.core.StandardContext;
import org.apache.catalina.core.StandardEngine;
import org.apache.catalina.core.StandardHost;
import org.apache.catalina.core.StandardService;
import org.apache.catalina.ha.session.DeltaManager;
import org.apache.catalina.ha.tcp.SimpleTcpCluster;
import org.apache.catalina.realm.NullRealm;
import org.apache.catalina.session.ManagerBase;
import org.apache.catalina.startup.HostConfig;
import org.apache.catalina.startup.Tomcat;
import org.apache.catalina.tribes.group.GroupChannel;
import org.apache.catalina.tribes.membership.StaticMember;
import org.apache.catalina.tribes.membership.StaticMembershipService;
import org.apache.catalina.tribes.transport.nio.NioReceiver;
import org.apache.tomcat.util.IntrospectionUtils;

/** Two embedded Tomcats that share their sessions. */
final class Pair {
    interface Visit {
        String make(Site site) throws Exception;
    }

    static final int A = 0;
    static final int B = 1;
    static final String LOOPBACK = "127.0.0.1";

    /** A request waits until the other Tomcat has applied the changes. */
    private static final int WAITING_SEND_OPTIONS = 6;

    /** Busy machines must not look like failures to the cluster. */
    private static final int CLUSTER_TIMEOUT_MS = 60_000;

    final List<Tomcat> tomcats = new ArrayList<>();
    final List<HostConfig> deployers = new ArrayList<>();
    final Path folder;

    /** Both are empty with DeltaManager. */
    final List<String> nodes;
    final List<ClassLoader> jars;

    private Pair(Path parent, List<String> nodes, List<ClassLoader> jars) throws IOException {
        this.folder = Files.createTempDirectory(parent, "pair");
        this.nodes = nodes;
        this.jars = jars;
        for (int side = A; side <= B; side++) {
            Tomcat tomcat = new Tomcat();
            tomcat.setBaseDir(folder.toString());
            tomcat.setConnector(connector("HTTP/1.1"));
            tomcat.getEngine().setBackgroundProcessorDelay(1);
            tomcat.addUser("ada", "secret");
            tomcat.addRole("ada", "user");
            StandardHost host = (StandardHost) tomcat.getHost();
            host.setAutoDeploy(false);
            host.setDeployOnStartup(false);
            deployers.add(new HostConfig());
            host.addLifecycleListener(deployers.get(side));
            tomcats.add(tomcat);
        }
    }

    static Pair withJars(Path folder, List<String> nodes, ClassLoader a, ClassLoader b)
            throws IOException, LifecycleException {
        Pair pair = new Pair(folder, nodes, List.of(a, b));
        for (Tomcat tomcat : pair.tomcats) {
            tomcat.start();
        }
        return pair;
    }

    static Pair withDeltaManager(Path folder) throws Exception {
        Pair pair = new Pair(folder, List.of(), List.of());
        int[] ports = {freePort(), freePort()};
        List<SimpleTcpCluster> clusters = List.of(cluster(A, ports), cluster(B, ports));
        for (int side = A; side <= B; side++) {
            pair.tomcats.get(side).getEngine().setCluster(clusters.get(side));
            pair.tomcats.get(side).start();
        }
        for (SimpleTcpCluster cluster : clusters) {
            Probe.await("the Tomcats meet", () -> cluster.getMembers().length == 1);
        }
        return pair;
    }

    static ClassLoader load(String jar) throws IOException {
        return new URLClassLoader(new URL[] {Path.of(jar).toUri().toURL()});
    }

    static Connector connector(String protocol) {
        Connector connector = new Connector(protocol);
        connector.setProperty("address", LOOPBACK);
        connector.setPort(0);
        return connector;
    }

    static String newPath() {
        return "/" + UUID.randomUUID();
    }

    /** Creates an element of the jar by name, as context.xml does. */
    static Object create(ClassLoader jar, String name, String node) {
        try {
            Object element = jar.loadClass("replica.tomcat." + name).getConstructor().newInstance();
            IntrospectionUtils.setProperty(element, "node", node);
            IntrospectionUtils.setProperty(element, "applicationName", "");
            return element;
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
    }

    /** Sets an attribute of our {@code <Manager>}, before the start. */
    static void configure(Context context, String name, Object value) {
        IntrospectionUtils.setProperty(context.getManager(), name, value.toString());
    }

    Site deploy() throws IOException {
        return deploy(newPath(), context -> {});
    }

    Site deployWithRelayAt(int side, Relay relay) throws IOException {
        List<String> addresses = new ArrayList<>(nodes);
        addresses.set(side, relay.address());
        return deploy(newPath(), context -> configure(context, "node", addresses.remove(0)));
    }

    /** Deploys {@link Application} on both Tomcats. */
    Site deploy(String path, Consumer<Context> customise) throws IOException {
        List<Context> contexts = new ArrayList<>();
        for (int side = A; side <= B; side++) {
            Context context = newContext(side, path);
            customise.accept(context);
            deployers.get(side).manageApp(context);
            Probe.require(context.getState().isAvailable(), path + " has not started");
            contexts.add(context);
        }
        return new Site(path, contexts, new int[] {port(A), port(B)});
    }

    Context newContext(int side, String path) throws IOException {
        StandardContext context = new StandardContext();
        context.setName(path);
        context.setPath(path);
        Path files = Files.createTempDirectory(folder, "files");
        Files.writeString(files.resolve("logo.txt"), "logo");
        context.setDocBase(files.toString());
        context.setDistributable(true);
        context.addLifecycleListener(new Tomcat.FixContextListener());
        Application.install(context);
        if (!jars.isEmpty()) {
            context.setManager((Manager) create(jars.get(side), "ReplicaManager", nodes.get(side)));
            ((ManagerBase) context.getManager()).setProcessExpiresFrequency(1);
        }
        return context;
    }

    /** Gives one Tomcat a second Service with the same application, and a realm without users. */
    String inSecondService(int side, Site site, Visit visit) throws Exception {
        StandardHost host = new StandardHost();
        host.setName("localhost");
        Context context = newContext(side, site.path);
        host.addChild(context);
        StandardEngine engine = new StandardEngine();
        engine.setName("Second");
        engine.setDefaultHost("localhost");
        engine.setRealm(new NullRealm());
        engine.addChild(host);
        Connector connector = connector("HTTP/1.1");
        StandardService service = new StandardService();
        service.setName("Second");
        service.setContainer(engine);
        service.addConnector(connector);
        tomcats.get(side).getServer().addService(service);
        try {
            int port = connector.getLocalPort();
            return visit.make(new Site(site.path, List.of(context), new int[] {port, port}));
        } finally {
            tomcats.get(side).getServer().removeService(service);
        }
    }

    /** Returns the first line of the reply. */
    String sendToNode(List<String> words) throws IOException {
        StringBuilder command = new StringBuilder("*" + words.size() + "\r\n");
        for (String word : words) {
            command.append("$" + word.length() + "\r\n" + word + "\r\n");
        }
        String[] address = nodes.get(A).split(":");
        try (Socket node = new Socket(address[0], Integer.parseInt(address[1]))) {
            node.getOutputStream().write(command.toString().getBytes(ISO_8859_1));
            return new BufferedReader(new InputStreamReader(node.getInputStream(), ISO_8859_1)).readLine();
        }
    }

    int port(int side) {
        return tomcats.get(side).getConnector().getLocalPort();
    }

    private static int freePort() throws IOException {
        try (ServerSocket socket = new ServerSocket(0, 1, InetAddress.getByName(LOOPBACK))) {
            return socket.getLocalPort();
        }
    }

    private static SimpleTcpCluster cluster(int self, int[] ports) throws IOException {
        StaticMembershipService membership = new StaticMembershipService();
        membership.setExpirationTime(CLUSTER_TIMEOUT_MS);
        membership.setUseThread(true);
        for (int side = A; side <= B; side++) {
            byte[] id = new byte[16];
            id[0] = (byte) (side + 1);
            StaticMember member = new StaticMember(LOOPBACK, ports[side], 0, id);
            if (side == self) {
                membership.setLocalMember(member);
            } else {
                membership.addStaticMember(member);
            }
        }
        NioReceiver receiver = new NioReceiver();
        receiver.setAddress(LOOPBACK);
        receiver.setPort(ports[self]);
        receiver.setAutoBind(0);
        GroupChannel channel = new GroupChannel();
        channel.setMembershipService(membership);
        channel.setChannelReceiver(receiver);
        DeltaManager template = new DeltaManager();
        template.setProcessExpiresFrequency(1);
        SimpleTcpCluster cluster = new SimpleTcpCluster();
        cluster.setManagerTemplate(template);
        cluster.setChannelSendOptions(WAITING_SEND_OPTIONS);
        cluster.setChannel(channel);
        return cluster;
    }
}
