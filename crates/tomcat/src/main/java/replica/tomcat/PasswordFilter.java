package replica.tomcat;

import java.lang.reflect.Field;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.apache.catalina.realm.GenericPrincipal;

/**
 * Keeps the passwords in Tomcat 9's principals out of one serialisation. The principals themselves
 * stay as they are, because a realm may check later logins against them.
 */
final class PasswordFilter {
    /** Both are null from Tomcat 10.1 on, whose principals have no password. */
    private static final Field IN_PRINCIPAL = findField(GenericPrincipal.class.getName());
    private static final Field IN_PROXY =
            findField(GenericPrincipal.class.getName() + "$SerializablePrincipal");

    private final List<String> passwords = new ArrayList<>(0);

    /** Takes each part of a value, and returns the object to write for it. */
    Object apply(Object part) {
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
