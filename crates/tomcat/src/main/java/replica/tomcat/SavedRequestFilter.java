package replica.tomcat;

import java.lang.reflect.Field;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;

/**
 * Keeps the headers with a password or a token out of one serialisation, if a form login has saved
 * a request. The saved request itself stays as it is.
 */
final class SavedRequestFilter {
    /** Each has all headers of the request in a map, in the field {@code headers}. */
    private static final Set<String> SAVED_REQUESTS = Set.of(
            "org.apache.catalina.authenticator.SavedRequest",
            "org.springframework.security.web.savedrequest.DefaultSavedRequest",
            "org.springframework.security.web.savedrequest.SimpleSavedRequest");

    private static final ClassValue<Field> HEADERS = ObjectState.cached(SavedRequestFilter::findHeaders);

    /** The headers of the last saved request, which follow as a part of their own. */
    private Map<?, ?> headers;

    /** Takes each part of a value, and returns the object to write for it. */
    Object apply(Object part) {
        if (part == headers) {
            return withoutCredentials(headers);
        }
        Field field = HEADERS.get(part.getClass());
        if (field != null) {
            try {
                headers = (Map<?, ?>) field.get(part);
            } catch (IllegalAccessException e) {
                throw new IllegalStateException(e);
            }
        }
        return part;
    }

    private static Map<?, ?> withoutCredentials(Map<?, ?> headers) {
        if (headers.keySet().stream().noneMatch(SavedRequestFilter::isCredential)) {
            return headers;
        }
        // Spring Security finds a header in any letter case by the order of its map.
        Map<?, ?> copy = headers instanceof SortedMap
                ? new TreeMap<>((SortedMap<?, ?>) headers) : new HashMap<>(headers);
        copy.keySet().removeIf(SavedRequestFilter::isCredential);
        return copy;
    }

    private static boolean isCredential(Object header) {
        String name = String.valueOf(header);
        return name.equalsIgnoreCase("Authorization") || name.equalsIgnoreCase("Proxy-Authorization");
    }

    /** Returns null for any other class. After an exception, the value stays on its Tomcat. */
    private static Field findHeaders(Class<?> type) {
        Class<?> saved = type;
        while (saved != null && !SAVED_REQUESTS.contains(saved.getName())) {
            saved = saved.getSuperclass();
        }
        if (saved == null) {
            return null;
        }
        try {
            Field field = saved.getDeclaredField("headers");
            field.setAccessible(true);
            return field;
        } catch (NoSuchFieldException e) {
            throw new IllegalStateException("cannot find the headers in " + saved.getName(), e);
        }
    }
}
