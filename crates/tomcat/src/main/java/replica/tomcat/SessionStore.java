package replica.tomcat;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.security.SecureRandom;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import org.apache.catalina.Container;
import org.apache.catalina.Context;
import org.apache.catalina.LifecycleException;

/**
 * The keys of one web application on the node. Later releases must read this layout.
 *
 * <ul>
 *   <li>{@code tomcat:HOST/CONTEXT:ID} is a session: a hash of {@link Fields}. The expiry of the
 *       key is the {@link SessionTimer}, so the clocks of the Tomcats do not matter.
 *   <li>{@code tomcat-end:HOST/CONTEXT:ID:CREATED} says for some minutes why a session has ended.
 *   <li>{@code tomcat-moved:HOST/CONTEXT:ID} has the next id of a session for as long.
 *   <li>{@code tomcat-scan:…} and {@code tomcat-route:…} give a task to one Tomcat.
 * </ul>
 *
 * <p>The channel {@code tomcat-end:HOST/CONTEXT} announces each id that is no longer valid. With
 * an {@code applicationName}, {@code NAME@} comes before each {@code HOST}.
 */
final class SessionStore {
    /** A session as the node has it. */
    static final class Snapshot {
        final String id;
        final long created;
        final SessionTimer timer;
        final Map<String, byte[]> fields;

        Snapshot(String id, long created, SessionTimer timer, Map<String, byte[]> fields) {
            this.id = id;
            this.created = created;
            this.timer = timer;
            this.fields = fields;
        }
    }

    /** Why a session has ended. The names are stored. */
    enum End { LOGOUT, TIMEOUT }

    private static final String FIRST_PAGE = "0";

    /** Commands or keys in one exchange. The port takes 1,024 commands before it is read. */
    private static final int BATCH_SIZE = 500;

    /** A session leaves one route at most once in this time, so parallel requests cannot fork it. */
    private static final long ROUTE_CLAIM_MS = 60_000;

    /** The range of resp.key_bytes_max. */
    private static final int SIZE_LIMIT_MIN = 16 << 10;
    static final int SIZE_LIMIT_MAX = 2 << 20;

    final ServiceName service;

    /** The field that only this store writes. */
    final String marker = Fields.MARKER + Long.toUnsignedString(new SecureRandom().nextLong(), 36);

    private final NodeClient node;
    private final String application;

    /** The node has said that a session may have this size. */
    private volatile long knownSizeLimit = SIZE_LIMIT_MIN;

    SessionStore(NodeClient node, Context context, String name) throws LifecycleException {
        requireName(context, name);
        this.node = node;
        this.service = new ServiceName(context);
        String host = context.getParent().getName();
        String prefix = name == null || name.isEmpty() ? host : name + "@" + host;
        // Otherwise a client's id could name a session of an application with a longer name.
        this.application = (prefix + context.getName()).replace(":", "%3A");
    }

    /** Embedded applications mostly have the same host and path, so those cannot keep them apart. */
    static void requireName(Context context, String name) throws LifecycleException {
        if (name == null && Container.getService(context).getServer().getCatalina() == null) {
            throw new LifecycleException("An embedded Tomcat needs an applicationName, or it would "
                    + "accept the logins of other applications on the same nodes. Call "
                    + "setApplicationName with a name that only this application has. To keep the "
                    + "sessions that it has stored without a name, call setApplicationName(\"\").");
        }
    }

    /** Returns null if there is no such session, or if the session belongs to another Service. */
    Snapshot read(String id) {
        List<Object> replies = send(List.of("HGETALL", key(id)), List.of("PTTL", key(id)));
        List<?> pairs = (List<?>) replies.get(0);
        Map<String, byte[]> fields = new HashMap<>();
        for (int i = 0; i < pairs.size(); i += 2) {
            fields.put(text(pairs.get(i)), (byte[]) pairs.get(i + 1));
        }
        byte[] created = fields.get(Fields.CREATED);
        byte[] interval = fields.get(Fields.INTERVAL);
        if (created == null || interval == null || service.isSibling(fields.get(Fields.SERVICE))) {
            return null;
        }
        long ttlMs = (Long) replies.get(1);
        SessionTimer timer = SessionTimer.resume(Integer.parseInt(text(interval)), ttlMs);
        return new Snapshot(id, Long.parseLong(text(created)), timer, fields);
    }

    /** Returns the reply of PTTL, or null unless the session has just these fields and markers. */
    Long ttlIfUnchanged(String id, Set<String> fields, Map<String, byte[]> markers) {
        String key = key(id);
        List<Object> get = new ArrayList<>(List.of("HMGET", key));
        get.addAll(markers.keySet());
        List<Object> replies = send(List.of("HKEYS", key), get, List.of("PTTL", key));
        List<?> names = (List<?>) replies.get(0);
        boolean isUnchanged = names.size() == fields.size()
                && names.stream().allMatch(name -> fields.contains(text(name)))
                && Arrays.deepEquals(markers.values().toArray(), ((List<?>) replies.get(1)).toArray());
        return isUnchanged ? (Long) replies.get(2) : null;
    }

    boolean isKnownToFit(long sessionBytes) {
        return sessionBytes <= knownSizeLimit;
    }

    /** Asks for the largest size of a session. A node of release 0.3.9 does not tell it. */
    long readSizeLimit() {
        List<?> setting = (List<?>) send(List.of("CONFIG", "GET", "proto-max-bulk-len")).get(0);
        long limit = setting.isEmpty() ? SIZE_LIMIT_MAX : Long.parseLong(text(setting.get(1)));
        knownSizeLimit = limit;
        return limit;
    }

    /** The node has refused a write, so it may have restarted with a lower limit. */
    void forgetSizeLimit() {
        knownSizeLimit = SIZE_LIMIT_MIN;
    }

    boolean belongsToSibling(String id) {
        return service.hasSiblings()
                && service.isSibling((byte[]) send(List.of("HGET", key(id), Fields.SERVICE)).get(0));
    }

    /**
     * Sets and removes fields in one round trip, and starts the timer unless that is null.
     *
     * @return the field {@code created} afterwards, or null if there is no session
     * @throws IllegalArgumentException if the session would be too large; no field is set then
     */
    Long write(String id, Map<String, byte[]> values, Collection<String> removals,
            SessionTimer timer) {
        List<List<?>> commands = new ArrayList<>();
        // A Tomcat that sees the guard of a removal must not see the removed object any more.
        if (!removals.isEmpty()) {
            List<Object> remove = new ArrayList<>(List.of("HDEL", key(id)));
            remove.addAll(removals);
            commands.add(remove);
        }
        if (!values.isEmpty()) {
            List<Object> set = new ArrayList<>(List.of("HSET", key(id)));
            for (Map.Entry<String, byte[]> value : values.entrySet()) {
                set.add(value.getKey());
                set.add(value.getValue());
            }
            commands.add(set);
        }
        if (timer != null) {
            commands.add(expire(id, timer));
        }
        Object created = values.get(Fields.CREATED);
        if (created == null) {
            commands.add(List.of("HGET", key(id), Fields.CREATED));
            created = node.send(commands).get(commands.size() - 1);
        } else {
            // In a transaction, the key has its expiry from the first write on.
            commands.add(0, List.of("MULTI"));
            commands.add(List.of("EXEC"));
            node.send(commands);
        }
        return created == null ? null : Long.valueOf(text(created));
    }

    void startTimer(String id, SessionTimer timer) {
        send(expire(id, timer));
    }

    /** Returns false if a parallel request has ended or renamed the session. */
    boolean rename(String id, String newId) {
        // The port finishes earlier commands first, so the new id is known when the old one goes.
        List<Object> replies = node.sendExpecting("no such key", List.of(
                List.of("GET", movedKey(id)), noteMove(id, newId),
                List.of("RENAME", key(id), key(newId)), announce(id)));
        boolean isRenamed = !(replies.get(2) instanceof NodeConnection.ErrorReply);
        if (!isRenamed && replies.get(0) != null) {
            // The copies on other Tomcats must follow the request that has won.
            send(noteMove(id, text(replies.get(0))));
        }
        return isRenamed;
    }

    /** The id that has replaced this one in the last minutes, or null. */
    String nextId(String id) {
        Object next = send(List.of("GET", movedKey(id))).get(0);
        return next == null ? null : text(next);
    }

    /** Returns false if there was no such key. Two Tomcats may both get true. */
    boolean delete(String id) {
        return !send(List.of("DEL", key(id))).get(0).equals(0L);
    }

    /** Follows a deletion. Of all Tomcats that have deleted the session, one gets true. */
    boolean claimEnd(String id, long created, End end) {
        try {
            List<?> claim = claim(endKey(id, created), end.name(), SessionTimer.GRACE_MS);
            return send(claim, announce(id)).get(0) != null;
        } catch (NodeUnavailableException e) {
            // The session is gone, and a rival is less likely than none.
            return true;
        }
    }

    /** Notes the logout first, so that a parallel {@link SessionExport} cannot undo the deletion. */
    void logOut(String id, long created) {
        send(claim(endKey(id, created), End.LOGOUT.name(), SessionTimer.GRACE_MS));
        send(List.of("DEL", key(id)), announce(id));
    }

    /** True if a Tomcat has invalidated the session in the last minutes. */
    boolean hasLoggedOut(String id, long created) {
        Object end = send(List.of("GET", endKey(id, created))).get(0);
        return end != null && text(end).equals(End.LOGOUT.name());
    }

    /** Of all Tomcats that ask during this time, one gets true. */
    boolean claimScan(long periodMs) {
        String key = "tomcat-scan:" + application + (service.hasSiblings() ? ":" + service : "");
        return send(claim(key, "", periodMs)).get(0) != null;
    }

    /** Of all Tomcats that want to give this id their route, one gets true. */
    boolean claimRoute(String id) {
        String key = "tomcat-route:" + application + ":" + id;
        return send(claim(key, "", ROUTE_CLAIM_MS)).get(0) != null;
    }

    String channel() {
        return "tomcat-end:" + application;
    }

    /** Passes the ids of all sessions on, a page at a time. */
    void scan(Consumer<List<String>> visitor) {
        String prefix = key("");
        String pattern = prefix.replaceAll("[\\\\*?\\[]", "\\\\$0") + "*";
        String cursor = FIRST_PAGE;
        do {
            List<?> scan = List.of("SCAN", cursor, "MATCH", pattern, "COUNT", BATCH_SIZE);
            List<?> reply = (List<?>) send(scan).get(0);
            List<String> ids = new ArrayList<>();
            for (Object key : (List<?>) reply.get(1)) {
                ids.add(text(key).substring(prefix.length()));
            }
            visitor.accept(ids);
            cursor = text(reply.get(0));
        } while (!cursor.equals(FIRST_PAGE));
    }

    /** Selects the ids whose sessions are gone, or may have timed out at least so long ago. */
    List<String> selectEnded(List<String> ids, long agoMs) {
        List<String> ended = new ArrayList<>();
        for (int start = 0; start < ids.size(); start += BATCH_SIZE) {
            List<List<?>> commands = new ArrayList<>();
            for (String id : ids.subList(start, Math.min(start + BATCH_SIZE, ids.size()))) {
                commands.add(List.of("PTTL", key(id)));
            }
            List<Object> replies = node.send(commands);
            for (int i = 0; i < replies.size(); i++) {
                long ttlMs = (Long) replies.get(i);
                if (ttlMs != SessionTimer.NO_EXPIRY && ttlMs <= SessionTimer.GRACE_MS - agoMs) {
                    ended.add(ids.get(start + i));
                }
            }
        }
        return ended;
    }

    private static List<?> claim(String key, String value, long lifeMs) {
        return List.of("SET", key, value, "NX", "PX", lifeMs);
    }

    private List<?> noteMove(String id, String newId) {
        return List.of("SET", movedKey(id), newId, "PX", SessionTimer.GRACE_MS);
    }

    private List<?> announce(String id) {
        return List.of("PUBLISH", channel(), id);
    }

    private List<?> expire(String id, SessionTimer timer) {
        return List.of("PEXPIRE", key(id), timer.ttlMs());
    }

    private String key(String id) {
        return "tomcat:" + application + ":" + id;
    }

    private String endKey(String id, long created) {
        return "tomcat-end:" + application + ":" + id + ":" + created;
    }

    private String movedKey(String id) {
        return "tomcat-moved:" + application + ":" + id;
    }

    private List<Object> send(List<?>... commands) {
        return node.send(List.of(commands));
    }

    private static String text(Object reply) {
        return new String((byte[]) reply, UTF_8);
    }
}
