package replica.tomcat;

import java.util.ArrayList;
import java.util.List;
import org.apache.catalina.Session;
import replica.tomcat.SessionStore.Snapshot;

/** Ends sessions that have timed out, and the copies of sessions that have ended elsewhere. */
final class SessionExpiry {
    private final ReplicaManager manager;
    private final SessionStore store;

    SessionExpiry(ReplicaManager manager) {
        this.manager = manager;
        this.store = manager.store();
    }

    /** Each Tomcat calls this once in each period. */
    void run(long periodMs) {
        try {
            List<String> ids = new ArrayList<>();
            for (Session copy : manager.findSessions()) {
                ids.add(copy.getIdInternal());
                catchListeners(((ReplicaSession) copy).sync::saveLeftovers);
            }
            for (String id : store.selectEnded(ids, 0)) {
                catchListeners(() -> checkCopy(id));
            }
            // After a restart, there are sessions of which no Tomcat has a copy. The delay leaves
            // all other sessions to the Tomcats whose listeners know them.
            if (store.claimScan(periodMs)) {
                long delayMs = Math.min(periodMs * 3 / 2, SessionTimer.GRACE_MS / 2);
                store.scan(page -> endOrphans(page, delayMs));
            }
        } catch (NodeUnavailableException e) {
            manager.log().warn(e.getMessage());
        }
    }

    /** Takes a message of {@link EndSubscriber}. */
    void handleEnd(String id) {
        try {
            catchListeners(() -> checkCopy(id));
        } catch (NodeUnavailableException e) {
            manager.log().warn(e.getMessage());
        }
    }

    private void checkCopy(String id) {
        ReplicaSession copy = manager.copyOf(id);
        if (copy != null) {
            copy.sync.check();
        }
    }

    private void endOrphans(List<String> ids, long delayMs) {
        for (String id : store.selectEnded(ids, delayMs)) {
            Snapshot snapshot = manager.copyOf(id) == null ? store.read(id) : null;
            if (snapshot != null && snapshot.timer.remainingMs() <= -delayMs) {
                // The lookup ends a session that has timed out.
                catchListeners(() -> manager.findSession(id));
            }
        }
    }

    private void catchListeners(Runnable work) {
        try {
            work.run();
        } catch (NodeUnavailableException e) {
            throw e;
        } catch (RuntimeException | LinkageError e) {
            manager.log().error("A listener has failed at the end of a session.", e);
        }
    }
}
