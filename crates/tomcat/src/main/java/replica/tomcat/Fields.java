package replica.tomcat;

import java.util.Set;
import org.apache.catalina.authenticator.Constants;

/**
 * The fields in the hash of a session. Later releases must read this layout.
 *
 * <p>The first two fields are decimal numbers. Every other field begins with one serialised object.
 */
final class Fields {
    /** Unix time in milliseconds. A hash without this field is no session. */
    static final String CREATED = "created";

    /** The timeout in seconds. */
    static final String INTERVAL = "interval";

    /** The {@link ServiceName} of the session. A session of release 0.3.0 has none. */
    static final String SERVICE = "service";

    /** Only {@link SwitchValve} has used the session so far. The value is a serialised null. */
    static final String EXPORTED = "exported";

    static final String PRINCIPAL = "principal";
    static final String AUTH_TYPE = "authType";

    /** A name follows. {@link StoredValue} has the format of a mutable object. */
    static final String ATTRIBUTE = "attribute:";

    /**
     * The name of an attribute follows. A guard has a serialised null, eight bytes as its
     * version, and what the last call has set: nothing after a removal. A guard without a version
     * counts as absent. See {@link Precedence}.
     */
    static final String GUARD = "guard:";

    /** One of {@link #SHARED_NOTES} follows. */
    static final String NOTE = "note:";

    /**
     * The random name of a running manager follows. Each write of that manager sets this marker to
     * a serialised null and eight new random bytes. One more byte announces a change in place. The
     * port stores a very long command in the order of the names, so the marker comes last.
     */
    static final String MARKER = "write:";

    /** The state of a FORM login. Other notes stay on their Tomcat: one can be a password. */
    static final Set<String> SHARED_NOTES =
            Set.of(Constants.FORM_REQUEST_NOTE, Constants.SESSION_ID_NOTE);

    /** Begins the name of the attribute that closes this Tomcat's WebSockets after a logout. */
    private static final String WEBSOCKET_ATTRIBUTE = "org.apache.tomcat.websocket.";

    private Fields() {}

    /** False for the bookkeeping, and for the fields of later releases. */
    static boolean isContent(String field) {
        return field.startsWith(ATTRIBUTE) || field.startsWith(NOTE) || field.equals(PRINCIPAL)
                || field.equals(AUTH_TYPE);
    }

    /** True for the name of an attribute that never leaves its Tomcat. */
    static boolean isLocalAttribute(String name) {
        return name.startsWith(WEBSOCKET_ATTRIBUTE);
    }

    /** The name of an attribute or a note. */
    static String nameIn(String field) {
        return field.substring(field.indexOf(':') + 1);
    }

    static String guardOf(String attribute) {
        return GUARD + nameIn(attribute);
    }

    /** A client may have chosen the name, and must not be able to forge a line of the log. */
    static String describe(String field) {
        return field.replaceFirst(":(?s)(.*)", " [$1]").replaceAll("\\p{Cntrl}", "?");
    }
}
