package replica.tomcat;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/**
 * The sessions of one web application on the node. Later releases must read this layout.
 *
 * <p>A session is the hash {@code tomcat:HOST/CONTEXT:ID}. Its fields {@code created} (Unix time in
 * milliseconds) and {@code interval} (seconds) are decimal numbers. {@link ReplicaSession} names
 * the other fields, and each holds one serialised object.
 *
 * <p>Only {@link #create} writes {@code created}, and a hash without it is no session. So a late
 * write cannot undo a logout or bring back an old id.
 *
 * <p>The expiry of the key is the session's timer, so the clocks of the Tomcats do not matter.
 */
final class SessionStore {
    /** A session as the node has it. */
    record Snapshot(long created, SessionTimer timer, Map<String, byte[]> fields) {}

    /** The ids of a part of all sessions, and where the scan goes on; null at its end. */
    record Page(List<String> ids, String cursor) {}

    static final String FIRST_PAGE = "0";

    /** Commands or keys in one exchange. The port takes 1,024 commands before it is read. */
    private static final int BATCH_SIZE = 500;

    /** A key outlives its session for this long, so that a Tomcat can still tell the listeners. */
    private static final long GRACE_MS = 600_000;

    /** Longer than two Tomcats take to delete one session at the same time. */
    private static final long CLAIM_MS = 60_000;

    /** The highest value of resp.key_bytes_max. Far beyond it, the port would just disconnect. */
    private static final int VALUE_BYTES_MAX = 2 << 20;

    /** What PTTL answers for a key without an expiry: its creation is not finished. */
    private static final long NO_EXPIRY = -1;

    private static final String CREATED = "created";
    private static final String INTERVAL = "interval";

    private final NodeClient node;
    private final String application;

    SessionStore(NodeClient node, String application) {
        this.node = node;
        // Otherwise a client's id could name a session of an application with a longer name.
        this.application = application.replace(":", "%3A");
    }

    SessionTimer create(String id, long created, int interval) {
        SessionTimer timer = SessionTimer.start(interval);
        send(List.of("HSET", key(id), CREATED, created, INTERVAL, interval), expire(id, timer));
        return timer;
    }

    /** Returns null if there is no such session. */
    Snapshot read(String id) {
        List<Object> replies = send(List.of("HGETALL", key(id)), List.of("PTTL", key(id)));
        List<?> pairs = (List<?>) replies.get(0);
        Map<String, byte[]> fields = new HashMap<>();
        for (int i = 0; i < pairs.size(); i += 2) {
            fields.put(text(pairs.get(i)), (byte[]) pairs.get(i + 1));
        }
        byte[] created = fields.remove(CREATED);
        byte[] interval = fields.remove(INTERVAL);
        if (created == null || interval == null) {
            return null;
        }
        long remainingMs = remainingMs(replies.get(1));
        SessionTimer timer = SessionTimer.resume(Integer.parseInt(text(interval)), remainingMs);
        return new Snapshot(Long.parseLong(text(created)), timer, fields);
    }

    /**
     * Sets a field, and takes it back if the session has ended. Applications that share a cookie
     * use an id again; then {@code created} tells the sessions apart, unless it is null.
     */
    void write(String id, Long created, String field, byte[] value) {
        if (value.length > VALUE_BYTES_MAX) {
            throw new IllegalArgumentException("It is too large: " + value.length + " bytes.");
        }
        List<?> write = List.of("HSET", key(id), field, value);
        Object found = send(write, List.of("HGET", key(id), CREATED)).get(1);
        if (found == null || (created != null && !text(found).equals(created.toString()))) {
            remove(id, field);
        }
    }

    void remove(String id, String field) {
        send(List.of("HDEL", key(id), field));
    }

    SessionTimer setInterval(String id, int interval) {
        write(id, null, INTERVAL, Integer.toString(interval).getBytes(UTF_8));
        return restartTimer(id, interval);
    }

    SessionTimer restartTimer(String id, int interval) {
        SessionTimer timer = SessionTimer.start(interval);
        send(expire(id, timer));
        return timer;
    }

    /** Fails as unavailable if a parallel request has ended or renamed the session. */
    void rename(String id, String newId) {
        try {
            send(List.of("RENAME", key(id), key(newId)));
        } catch (NodeUnavailableException e) {
            if (e.getMessage().endsWith("no such key")) {
                throw new NodeUnavailableException("Cannot change the id of a session, because a "
                        + "parallel request has changed it or ended the session.", e);
            }
            throw e;
        }
    }

    /** Deletes a session. Of all Tomcats that do so, one gets true. */
    boolean delete(String id, long created) {
        if (send(List.of("DEL", key(id))).get(0).equals(0L)) {
            return false;
        }
        try {
            // Two nodes may both report that they have deleted the key.
            return claim("tomcat-end:" + application + ":" + id + ":" + created, CLAIM_MS);
        } catch (NodeUnavailableException e) {
            // The session is gone, and a rival is less likely than none.
            return true;
        }
    }

    /** Of all Tomcats that ask during this time, one gets true. */
    boolean claimScan(long periodMs) {
        return claim("tomcat-scan:" + application, periodMs);
    }

    Page scan(String cursor) {
        String prefix = key("");
        String pattern = prefix.replaceAll("[\\\\*?\\[]", "\\\\$0") + "*";
        List<?> scan = List.of("SCAN", cursor, "MATCH", pattern, "COUNT", BATCH_SIZE);
        List<?> reply = (List<?>) send(scan).get(0);
        List<String> ids = new ArrayList<>();
        for (Object key : (List<?>) reply.get(1)) {
            ids.add(text(key).substring(prefix.length()));
        }
        String next = text(reply.get(0));
        return new Page(ids, next.equals(FIRST_PAGE) ? null : next);
    }

    /** Selects the ids whose sessions have timed out or are gone. */
    List<String> selectEnded(List<String> ids) {
        List<String> ended = new ArrayList<>();
        for (int start = 0; start < ids.size(); start += BATCH_SIZE) {
            List<List<?>> commands = new ArrayList<>();
            for (String id : ids.subList(start, Math.min(start + BATCH_SIZE, ids.size()))) {
                commands.add(List.of("PTTL", key(id)));
            }
            List<Object> replies = node.send(commands);
            for (int i = 0; i < replies.size(); i++) {
                if (remainingMs(replies.get(i)) <= 0) {
                    ended.add(ids.get(start + i));
                }
            }
        }
        return ended;
    }

    private boolean claim(String key, long lifeMs) {
        return send(List.of("SET", key, "", "NX", "PX", lifeMs)).get(0) != null;
    }

    private List<?> expire(String id, SessionTimer timer) {
        return List.of("PEXPIRE", key(id), timer.remainingMs() + GRACE_MS);
    }

    private static long remainingMs(Object ttlReply) {
        long ttlMs = (Long) ttlReply;
        return ttlMs == NO_EXPIRY ? GRACE_MS : ttlMs - GRACE_MS;
    }

    private String key(String id) {
        return "tomcat:" + application + ":" + id;
    }

    private List<Object> send(List<?>... commands) {
        return node.send(List.of(commands));
    }

    private static String text(Object reply) {
        return new String((byte[]) reply, UTF_8);
    }
}
