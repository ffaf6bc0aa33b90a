package replica.tomcat;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.catalina.realm.GenericPrincipal;

/**
 * Keeps the passwords in Tomcat 9's principals, and in Spring Security's failed login, out of one
 * serialisation. The objects themselves stay as they are, because a realm may check later logins
 * against a principal.
 */
final class PasswordFilter {
    /** Both are null from Tomcat 10.1 on, whose principals have no password. */
    private static final Field IN_PRINCIPAL = findField(GenericPrincipal.class.getName());
    private static final Field IN_PROXY =
            findField(GenericPrincipal.class.getName() + "$SerializablePrincipal");

    private static final ClassValue<Boolean> IS_FAILED_LOGIN = ObjectState.cached(
            type -> isA(type, "org.springframework.security.core.AuthenticationException"));

    /** Such an object has what the user has typed. The form needs only the reason of a failure. */
    private static final ClassValue<Boolean> IS_LOGIN = ObjectState.cached(
            type -> isA(type, "org.springframework.security.core.Authentication"));

    private final List<String> passwords = new ArrayList<>(0);
    private final boolean isFailedLogin;

    PasswordFilter(Object value) {
        isFailedLogin = value != null && IS_FAILED_LOGIN.get(value.getClass());
    }

    /** Takes each part of the value, and returns the object to write for it. */
    Object apply(Object part) {
        if (isFailedLogin && IS_LOGIN.get(part.getClass())) {
            return null;
        }
        try {
            if (IN_PROXY != null && IN_PROXY.getDeclaringClass().isInstance(part)) {
                // Tomcat has created the proxy for this serialisation.
                IN_PROXY.set(part, null);
            } else if (IN_PRINCIPAL != null && part instanceof GenericPrincipal) {
                // A subclass has no proxy, so its password follows as a part of its own.
                notePassword((GenericPrincipal) part);
            }
        } catch (IllegalAccessException e) {
            throw new IllegalStateException(e);
        }
        for (String password : passwords) {
            if (password == part) {
                return null;
            }
        }
        return part;
    }

    private void notePassword(GenericPrincipal principal) throws IllegalAccessException {
        String password = (String) IN_PRINCIPAL.get(principal);
        // Equal literals are one object, and the other fields must keep their value.
        if (password != null && !password.isEmpty() && password != principal.getName()
                && Arrays.stream(principal.getRoles()).noneMatch(role -> role == password)) {
            passwords.add(password);
        }
    }

    /** Compares names, because the classes of an application are out of our reach. */
    private static boolean isA(Class<?> type, String name) {
        return type != null && (type.getName().equals(name) || isA(type.getSuperclass(), name)
                || Arrays.stream(type.getInterfaces()).anyMatch(parent -> isA(parent, name)));
    }

    private static Field findField(String className) {
        try {
            Class<?> type = Class.forName(className, false, GenericPrincipal.class.getClassLoader());
            Field field = type.getDeclaredField("password");
            field.setAccessible(true);
            return field;
        } catch (ClassNotFoundException | NoSuchFieldException e) {
            return null;
        }
    }
}
