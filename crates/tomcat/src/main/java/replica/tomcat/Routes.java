package replica.tomcat;

import org.apache.catalina.Container;
import org.apache.catalina.Context;
import org.apache.catalina.Manager;
import org.apache.catalina.Session;
import org.apache.catalina.authenticator.Constants;
import org.apache.catalina.connector.Request;
import org.apache.catalina.valves.rewrite.RewriteValve;
import replica.tomcat.SessionStore.Snapshot;

/** Gives a session the {@code jvmRoute} of this Tomcat after a failover, so that the user stays. */
final class Routes {
    /** The request attribute in which Tomcat's JvmRouteBinderValve leaves the old id. */
    private static final String OLD_ID = "org.apache.catalina.ha.session.JvmRouteOriginalSessionID";

    /** The route may change again between the search and the lookup. */
    private static final int ATTEMPTS_MAX = 4;

    private Routes() {}

    /** The secret part of such ids is the same, so the holder of one may learn the other. */
    static boolean differOnlyInRoute(String id, String other) {
        int dot = id.indexOf('.');
        return dot > 0 && other.startsWith(id.substring(0, dot + 1));
    }

    /** Does nothing unless both this Tomcat and the requested id have a route. */
    static void bind(Request request, ReplicaManager manager) {
        String route = manager.getJvmRoute();
        String requested = request.getRequestedSessionId();
        int dot = requested.indexOf('.');
        if (route == null || dot <= 0 || !manager.mayHave(requested)) {
            return;
        }
        Session session = find(request, manager);
        if (session == null) {
            return;
        }
        String local = requested.substring(0, dot + 1) + route;
        String found = session.getId();
        if (!found.equals(local) && differOnlyInRoute(found, local)
                && manager.store().claimRoute(found)) {
            changeId(session, local);
            changeIdInOtherApplications(request, found, local);
        }
        String current = session.getId();
        if (!current.equals(requested) && differOnlyInRoute(requested, current)) {
            request.changeSessionId(current);
            request.setAttribute(OLD_ID, requested);
        }
    }

    /** A parallel request may have changed the route, before the browser could learn of that. */
    private static Session find(Request request, ReplicaManager manager) {
        String requested = request.getRequestedSessionId();
        Session session = lookUp(request, manager);
        for (int attempt = 0; session == null && attempt < ATTEMPTS_MAX; attempt++) {
            Snapshot moved = SessionRecord.follow(
                    manager.store(), request.getRequestedSessionId(), Routes::differOnlyInRoute);
            if (moved == null) {
                break;
            }
            request.setRequestedSessionId(moved.id);
            session = lookUp(request, manager);
        }
        if (session == null) {
            request.setRequestedSessionId(requested);
        }
        return session;
    }

    /**
     * A request keeps the session that it has found, which saves a second lookup. But some Tomcats
     * would pass that session on to another application after a rewrite.
     */
    private static Session lookUp(Request request, ReplicaManager manager) {
        if (ScopeValve.hasValve(request.getHost(), RewriteValve.class)) {
            return manager.findSession(request.getRequestedSessionId());
        }
        return request.getSessionInternal(false);
    }

    /** Applications with one cookie have the same id, and the browser keeps only the new one. */
    private static void changeIdInOtherApplications(Request request, String id, String newId) {
        for (Container context : request.getHost().findChildren()) {
            Manager manager = ((Context) context).getManager();
            if (context != request.getContext() && manager instanceof ReplicaManager) {
                Session session = ((ReplicaManager) manager).findSession(id);
                if (session != null && ((ReplicaManager) manager).store().claimRoute(id)) {
                    changeId(session, newId);
                }
            }
        }
    }

    private static void changeId(Session session, String newId) {
        String oldId = session.getId();
        ApplicationLoader loader = ApplicationLoader.bind(session.getManager().getContext());
        try {
            session.getManager().changeSessionId(session, newId);
        } finally {
            loader.unbind();
        }
        // A FORM login refuses a session whose id differs from this note.
        if (oldId.equals(session.getNote(Constants.SESSION_ID_NOTE))) {
            session.setNote(Constants.SESSION_ID_NOTE, newId);
        }
    }
}
