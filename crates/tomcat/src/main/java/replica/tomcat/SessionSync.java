package replica.tomcat;

import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Supplier;
import replica.tomcat.SessionContent.Arrival;
import replica.tomcat.SessionContent.Change;
import replica.tomcat.SessionStore.End;
import replica.tomcat.SessionStore.Snapshot;

/** Decides when the copy of a session is read from the node, and when changes are written there. */
final class SessionSync {
    /** What a thread has learned under the lock, and tells the listeners afterwards. */
    private static final class News {
        final List<Arrival> arrivals = new ArrayList<>();
        final List<Arrival> reverted = new ArrayList<>();
        String oldId;
        boolean hasEnded;
    }

    /** A request may finish undisturbed for this long, although the session has ended elsewhere. */
    private static final long REQUEST_MS_MAX = 60_000;

    /** A running request sees the changes of other Tomcats at most this late. */
    private static final long COPY_AGE_MS_MAX = 200;

    /**
     * After this many changes in place without a change from another Tomcat, the routing counts as
     * sticky. Announcements then stop, because each one costs about as much as a small change.
     */
    private static final int STICKY_CHANGES_MIN = 3;

    final SessionContent content;

    private final ReplicaSession session;
    private final ReplicaManager manager;
    private final ObjectsInUse inUse = new ObjectsInUse();

    /**
     * Orders the reads and writes on the node, and guards changes of the record, the content and
     * the next eight fields. The holder calls no listener and serialises no object in use, because
     * both may wait for other locks.
     */
    private final Object lock = new Object();
    private volatile SessionRecord record;
    private volatile long checkedMs;
    private volatile boolean hasEnded;
    private volatile boolean tellsEnd;
    private volatile NodeUnavailableException lastFailure;
    private boolean hasHadArrivals;
    private long changesInPlace;

    /** How often a failure has undone changes, which may be those of a parallel request. */
    volatile int reverts;

    /** The id has become invalid during a request, so the end of that request checks again. */
    private volatile boolean isStale;

    SessionSync(ReplicaSession session, ReplicaManager manager) {
        this.session = session;
        this.manager = manager;
        this.content = new SessionContent(session, manager, inUse);
    }

    /** A request stores a new session together with the first attributes. */
    void create(String id) {
        record = new SessionRecord(manager.store(), id, session.getCreationTimeInternal());
        checkedMs = SessionTimer.nowMs();
        session.assignId(id);
        RequestScope.join(this);
        if (!RequestScope.defersWritesOf(this)) {
            savePending();
        }
        manager.add(session);
    }

    /** Makes a new object the copy of an existing session, and returns the attributes. */
    List<Arrival> restore(Snapshot snapshot) {
        synchronized (lock) {
            record = new SessionRecord(manager.store(), snapshot);
            session.assignId(snapshot.id);
            session.setCreationTime(snapshot.created);
            session.setValid(true);
            noteCheck();
            return content.apply(snapshot.fields, record.precedence);
        }
    }

    /** Keeps a session without a Service from the other Services of this Tomcat. */
    void claimForService() {
        Map<String, byte[]> owner = Map.of(Fields.SERVICE, manager.store().service.bytes());
        exchange(() -> record.write(owner, List.of(), false));
    }

    /** Keeps {@link SwitchValve} from overwriting the session with the state of an old Tomcat. */
    void takeOver() {
        exchange(() -> record.write(Map.of(), List.of(Fields.EXPORTED), false));
    }

    String id() {
        return session.getIdInternal();
    }

    boolean isStored() {
        return record.isStored();
    }

    /** Reads what other Tomcats have changed, also the id. Returns false after the session's end. */
    boolean refresh() {
        if (!hasEnded && record.isStored()) {
            read(true);
        }
        return !hasEnded;
    }

    /**
     * A long request, a WebSocket or a list of signed-in users keeps a session without another
     * lookup. A write needs a recent copy too, because only a difference from the copy is stored.
     */
    void refreshIfOld() {
        boolean isOld = inUse.requests() == 0 || SessionTimer.nowMs() - checkedMs > COPY_AGE_MS_MAX;
        if (isOld && record != null && record.isStored() && !hasEnded && !Thread.holdsLock(lock)) {
            read(!isBusy());
        }
    }

    /** A tool such as the Manager application asks for some twenty attributes of each session. */
    void refreshToRead() {
        ClassLoader caller = Thread.currentThread().getContextClassLoader();
        if (inUse.requests() > 0 || SessionTimer.nowMs() - checkedMs > COPY_AGE_MS_MAX
                || caller == manager.getContext().getLoader().getClassLoader()) {
            refreshIfOld();
        }
    }

    /** Handles a hint that the session has timed out, ended or got another id. */
    void check() {
        isStale = true;
        if (!isBusy() && refresh()) {
            session.isValid();
        }
    }

    /** Another Tomcat may have restarted the timer, so this asks the node before it says yes. */
    boolean hasTimedOut() {
        return record != null && record.isStored() && record.timer().hasRunOut()
                && !Thread.holdsLock(lock) && refresh() && record.timer().hasRunOut();
    }

    void beginRequest() {
        inUse.countRequests(1);
        RequestScope.join(this);
        touch();
    }

    void endRequest() {
        try {
            saveAll(true);
            // During a long request, another Tomcat may have changed the interval.
            if (!hasEnded && record.isStored() && record.timer().needsRestart()) {
                read(false);
                touch();
            }
        } finally {
            inUse.countRequests(-1);
        }
        saveLeftovers();
        if (isStale) {
            check();
        }
    }

    void touch() {
        if (hasEnded || !record.isStored() || !record.timer().needsRestart()) {
            return;
        }
        NodeUnavailableException known = lastFailure;
        synchronized (lock) {
            try {
                if (lastFailure == known && !hasEnded && record.timer().needsRestart()) {
                    record.restartTimer();
                }
            } catch (NodeUnavailableException e) {
                // A request that only reads goes on, and the next one tries again.
                lastFailure = e;
                manager.log().warn(e.getMessage());
            }
        }
    }

    /** Changes a field, and stores it unless the request does that before its response leaves. */
    void call(String field, Object value, Runnable change) {
        call(field, value, 0, change);
    }

    /**
     * The same for setAttribute.
     *
     * @throws IllegalArgumentException if the session would be too large for the node
     */
    void callIfItFits(String field, Object value, Runnable change) {
        int bytes = hasEnded ? 0 : content.measure(field, value);
        long size = bytes > content.sizeOf(field) ? content.sizeWith(field, bytes) : 0;
        SessionStore store = manager.store();
        long limit = store.isKnownToFit(size) ? size : exchange(store::readSizeLimit);
        if (size > limit) {
            undoChangeInPlace(field, value);
            throw new IllegalArgumentException("The session's " + Fields.describe(field) + " is too "
                    + "large: the session would take " + size + " bytes, and the node's limit is "
                    + limit + " bytes. Store less, or raise the node's resp.key_bytes_max.");
        }
        call(field, value, bytes, change);
    }

    /** Otherwise each later request that sets the session's own object again would fail too. */
    private void undoChangeInPlace(String field, Object value) {
        if (value != session.valueOf(field)) {
            return;
        }
        List<Change> changes = content.findChangesToUndo(field);
        News news = new News();
        synchronized (lock) {
            news.reverted.addAll(content.revert(changes));
        }
        tell(news);
    }

    private void call(String field, Object value, int bytes, Runnable change) {
        int revertsBefore = reverts;
        content.beginCall(field, value);
        try {
            change.run();
        } finally {
            // An attribute is gone even if valueUnbound has failed.
            content.endCall(field, bytes);
            if (record != null && !RequestScope.defersWritesOf(this)) {
                savePending();
                requireNoRevertSince(revertsBefore);
            }
        }
    }

    /** True if a call leaves the session as it is; see {@link SessionContent#isRepeated}. */
    boolean skipsCall(String field, Object value) {
        if (!content.isRepeated(field, value)) {
            return false;
        }
        content.use(field);
        if (RequestScope.defersWritesOf(this)) {
            RequestScope.current().repeatedCalls.put(field, () -> {
                if (!hasEnded && !content.isRepeated(field, value)) {
                    call(field, value, () -> session.assign(field, value));
                }
            });
        }
        return true;
    }

    /** This never waits for the response: a long request may need the longer timeout itself. */
    void setInterval(int interval) {
        if (interval == session.getMaxInactiveInterval()) {
            return;
        }
        News news = new News();
        exchange(() -> {
            Map<String, byte[]> values = Map.of(Fields.INTERVAL, SessionRecord.encodeInterval(interval));
            boolean isDone = hasEnded || !record.isStored();
            while (!isDone) {
                isDone = record.write(values, List.of(), session.isInFirstRequest()) != null
                        || !followRoute(news);
            }
            session.assignInterval(interval);
            return null;
        });
        tell(news);
    }

    void savePending() {
        save(content.pending());
    }

    /** Also stores the objects that have changed without a call of setAttribute. */
    void saveAll(boolean isEndOfRequest) {
        Set<String> fields = inUse.fields(isEndOfRequest);
        fields.addAll(content.pending());
        save(fields);
    }

    /** Stores an object that another thread kept changing or locking during the last request. */
    void saveLeftovers() {
        if (inUse.requests() == 0 && record.isStored()) {
            savePending();
        }
    }

    /** Stores an object that was locked at the last attempt. No request may follow. */
    void saveUnlocked(String field) {
        try {
            if (manager.getState().isAvailable()) {
                save(List.of(field));
            }
        } catch (NodeUnavailableException e) {
            manager.log().warn(e.getMessage());
        }
    }

    void requireNoRevertSince(int revertsBefore) {
        if (reverts != revertsBefore) {
            throw RequestScope.fail(lastFailure);
        }
    }

    /** Returns false if a parallel request has changed the id, or ended the session. */
    boolean rename(String newId) {
        News news = new News();
        boolean isRenamed = exchange(() -> {
            if (hasEnded) {
                return false;
            }
            while (!record.rename(newId)) {
                if (!followRoute(news)) {
                    return false;
                }
            }
            manager.move(session, newId);
            return true;
        });
        tell(news);
        return isRenamed;
    }

    /** Ends the session on all Tomcats. */
    void end(End end, boolean notify) {
        if (!hasEnded) {
            exchange(() -> {
                if (!hasEnded) {
                    boolean isFirst = record.delete(end);
                    noteEnd(notify && (isFirst || manager.isNotifySessionListenersOnReplication()));
                }
                return null;
            });
        }
        session.endCopy(tellsEnd);
    }

    /** True while a request uses this copy, unless the request lasts like a stream of events. */
    private boolean isBusy() {
        long sinceMs = System.currentTimeMillis() - session.getThisAccessedTimeInternal();
        return inUse.requests() > 0 && sinceMs < REQUEST_MS_MAX;
    }

    /**
     * Runs work on the node under the lock. A thread that has waited for the lock shares the
     * failure of the holder, so parallel requests do not wait for a hanging node one after another.
     */
    private <T> T exchange(Supplier<T> work) {
        RequestScope.requireNoFailure();
        NodeUnavailableException known = lastFailure;
        synchronized (lock) {
            if (lastFailure != known) {
                throw RequestScope.fail(lastFailure);
            }
            try {
                return work.get();
            } catch (NodeUnavailableException e) {
                lastFailure = e;
                throw RequestScope.fail(e);
            }
        }
    }

    /** Unless the copy may be disturbed, an end or a new secret id waits for the request's end. */
    private void read(boolean mayDisturb) {
        News news = new News();
        exchange(() -> {
            if (!hasEnded) {
                readLocked(mayDisturb, news);
            }
            return null;
        });
        tell(news);
    }

    private void readLocked(boolean mayDisturb, News news) {
        if (record.isCurrent()) {
            isStale = false;
            noteCheck();
            return;
        }
        Snapshot snapshot = record.read();
        if (snapshot == null) {
            snapshot = record.follow(mayDisturb ? (from, to) -> true : Routes::differOnlyInRoute);
        }
        if (snapshot != null) {
            apply(snapshot, news);
        } else if (mayDisturb) {
            if (manager.store().hasLoggedOut(id(), session.getCreationTimeInternal())) {
                session.assignAccessTime(System.currentTimeMillis());
            }
            noteEnd(manager.isNotifySessionListenersOnReplication());
            news.hasEnded = true;
        } else {
            isStale = true;
            checkedMs = SessionTimer.nowMs();
        }
    }

    /** A failover changes the id, but must not drop what a running request writes. */
    private boolean followRoute(News news) {
        Snapshot snapshot = record.follow(Routes::differOnlyInRoute);
        if (snapshot == null) {
            isStale = true;
            return false;
        }
        apply(snapshot, news);
        return true;
    }

    private void apply(Snapshot snapshot, News news) {
        if (!snapshot.id.equals(id())) {
            news.oldId = id();
            manager.move(session, snapshot.id);
        }
        isStale = false;
        noteCheck();
        news.arrivals.addAll(content.apply(snapshot.fields, record.precedence));
        hasHadArrivals |= !news.arrivals.isEmpty();
    }

    private void noteCheck() {
        SessionTimer timer = record.timer();
        checkedMs = SessionTimer.nowMs();
        session.assignInterval(timer.interval);
        session.assignAccessTime(System.currentTimeMillis() - Math.max(0, timer.idleMs()));
    }

    private void noteEnd(boolean tellsApplication) {
        tellsEnd = tellsApplication;
        hasEnded = true;
        manager.beginEnd(session);
    }

    private void tell(News news) {
        if (news.oldId != null || !news.arrivals.isEmpty() || !news.reverted.isEmpty()) {
            Replay replay = new Replay(session, manager);
            replay.activate(news.reverted);
            replay.activate(news.arrivals);
            if (news.oldId != null) {
                replay.tellNewId(news.oldId);
            }
            replay.tellAttributes(news.arrivals);
        }
        // A second thread would wait for the listeners, and may hold a lock that they need.
        if (news.hasEnded) {
            session.endCopy(tellsEnd);
        }
    }

    /** After a failure, the fields have their old values again. */
    private void save(Collection<String> fields) {
        boolean isSaved = fields.isEmpty() && record.isStored();
        while (!isSaved && !hasEnded) {
            List<Change> changes = content.findChanges(fields);
            News news = new News();
            try {
                isSaved = trySave(changes, news);
            } catch (NodeUnavailableException e) {
                synchronized (lock) {
                    lastFailure = e;
                    reverts++;
                    news.reverted.addAll(content.revert(changes));
                    if (!record.isStored() && !hasEnded) {
                        // Listeners have heard only of a session that the manager has.
                        noteEnd(manager.copyOf(id()) == session);
                        news.hasEnded = true;
                    }
                }
                throw e;
            } finally {
                tell(news);
            }
        }
    }

    /** Returns false if a parallel request has made the bytes out of date. */
    private boolean trySave(List<Change> changes, News news) {
        if (record.isStored() && changes.stream().anyMatch(Change::isWriteInPlace)) {
            return exchange(() -> !hasEnded && content.areCurrent(changes) && writeInPlace(changes, news));
        }
        if (!record.isStored() || changes.stream().anyMatch(change -> change.needsWrite)) {
            return exchange(() -> !hasEnded && content.areCurrent(changes) && write(changes, news));
        }
        synchronized (lock) {
            if (!content.areCurrent(changes)) {
                return false;
            }
            content.accept(changes, Set.of());
            return true;
        }
    }

    /**
     * An earlier change in place wins, and so does a call that has no guard, so this reads first.
     * Each Tomcat announces its change before that read. If the read after the write shows no
     * announcement, no older state can arrive any more, and a call need not send the object again.
     */
    private boolean writeInPlace(List<Change> changes, News news) {
        boolean isShared = hasHadArrivals || changesInPlace++ < STICKY_CHANGES_MIN;
        record.announce(isShared);
        readLocked(false, news);
        boolean isWritten = content.areCurrent(changes) && write(changes, news);
        record.announce(false);
        if (isShared) {
            readLocked(false, news);
        }
        if (!isShared || !record.hasAnnouncements()) {
            content.settle();
        }
        return isWritten;
    }

    /** Returns false if the write has to be repeated under the id of another route. */
    private boolean write(List<Change> changes, News news) {
        Map<String, byte[]> values = new HashMap<>();
        List<String> removals = new ArrayList<>(record.precedence.takeSurplus());
        for (Change change : changes) {
            if (!change.needsWrite) {
                continue;
            }
            if (change.isWriteInPlace()) {
                change.bytes = record.precedence.markInPlace(change.field, change.bytes);
            }
            if (change.bytes == null) {
                removals.add(change.field);
            } else {
                values.put(change.field, change.bytes);
            }
            if (!change.isWriteInPlace() && manager.isSaveChangesInPlace()) {
                record.precedence.guard(change.field, change.wasMutable(), values);
            }
        }
        if (!record.isStored()) {
            values.put(Fields.INTERVAL, SessionRecord.encodeInterval(session.getMaxInactiveInterval()));
        }
        removals.removeAll(values.keySet());
        Set<String> refused = record.write(values, removals, session.isInFirstRequest());
        if (refused != null) {
            content.accept(changes, refused);
        } else if (followRoute(news)) {
            return false;
        } else {
            news.reverted.addAll(content.revert(changes));
        }
        return true;
    }
}
