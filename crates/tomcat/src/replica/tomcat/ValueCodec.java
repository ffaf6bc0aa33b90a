package replica.tomcat;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.util.regex.Pattern;
import org.apache.catalina.Context;
import org.apache.catalina.util.CustomObjectInputStream;

/** Java's serialisation, with the class loader and the class filter of a web application. */
final class ValueCodec {
    /** The classes in Tomcat's principal and in the saved request of a FORM login. */
    private static final String LOGIN_CLASSES = String.join("|",
            "java\\.lang\\.(Integer|Number|String\\$CaseInsensitiveComparator)",
            "java\\.util\\.(ArrayList|HashMap|Locale|TreeMap)",
            "\\[B|\\[Ljava\\.lang\\.String;",
            "jakarta\\.servlet\\.http\\.Cookie",
            "org\\.apache\\.catalina\\.authenticator\\.SavedRequest",
            "org\\.apache\\.catalina\\.realm\\.GenericPrincipal\\$SerializablePrincipal",
            "org\\.apache\\.tomcat\\.util\\.buf\\.(AbstractChunk|ByteChunk)");

    private final Context context;
    private final Pattern attributeClasses;
    private final Pattern loginClasses;

    /** Without a filter, every class is allowed. */
    ValueCodec(Context context, Pattern filter) {
        this.context = context;
        this.attributeClasses = filter;
        this.loginClasses = filter == null ? null : Pattern.compile(LOGIN_CLASSES + "|" + filter);
    }

    byte[] encode(Object value) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        try (ObjectOutputStream output = new ObjectOutputStream(bytes)) {
            output.writeObject(value);
        }
        return bytes.toByteArray();
    }

    Object decodeAttribute(byte[] bytes) throws IOException, ClassNotFoundException {
        return decode(bytes, attributeClasses);
    }

    Object decodeLoginState(byte[] bytes) throws IOException, ClassNotFoundException {
        return decode(bytes, loginClasses);
    }

    private Object decode(byte[] bytes, Pattern allowed)
            throws IOException, ClassNotFoundException {
        ClassLoader previous = context.bind(false, null);
        try (ObjectInputStream input = new CustomObjectInputStream(new ByteArrayInputStream(bytes),
                context.getLoader().getClassLoader(), context.getLogger(), allowed, false)) {
            return input.readObject();
        } finally {
            context.unbind(false, previous);
        }
    }
}
