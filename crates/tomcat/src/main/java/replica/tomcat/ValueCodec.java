package replica.tomcat;

import jakarta.servlet.http.Cookie;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.function.UnaryOperator;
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
            Pattern.quote(Cookie.class.getName()),
            "org\\.apache\\.catalina\\.authenticator\\.SavedRequest",
            "org\\.apache\\.catalina\\.realm\\.GenericPrincipal\\$SerializablePrincipal",
            "org\\.apache\\.tomcat\\.util\\.buf\\.(AbstractChunk|ByteChunk)");

    /** A thread keeps the application's classes until it has idled for a minute, so none is shared. */
    final Executor threads = Executors.newCachedThreadPool(DetachedEncoding::newThread);

    private final Context context;
    private final Pattern attributeClasses;
    private final Pattern loginClasses;

    /** Without a filter, every class is allowed. */
    ValueCodec(Context context, Pattern filter) {
        this.context = context;
        this.attributeClasses = filter;
        this.loginClasses = filter == null ? null : Pattern.compile(LOGIN_CLASSES + "|" + filter);
    }

    /** The visitor gets each part of the value first, and returns the object to write for it. */
    static byte[] write(Object value, UnaryOperator<Object> visitor) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        PasswordFilter passwords = new PasswordFilter(value);
        SavedRequestFilter headers = new SavedRequestFilter();
        try (ObjectOutputStream output = new ObjectOutputStream(bytes) {
            {
                enableReplaceObject(true);
            }

            @Override
            protected Object replaceObject(Object part) {
                Object visited = part == null ? null : visitor.apply(part);
                return visited == null ? null : passwords.apply(headers.apply(visited));
            }
        }) {
            output.writeObject(value);
        }
        return bytes.toByteArray();
    }

    byte[] encode(Object value, UnaryOperator<Object> visitor) throws IOException {
        ApplicationLoader loader = ApplicationLoader.bind(context);
        try {
            return write(value, visitor);
        } finally {
            loader.unbind();
        }
    }

    Object decode(String field, byte[] bytes) throws IOException, ClassNotFoundException {
        Pattern allowed = field.startsWith(Fields.ATTRIBUTE) ? attributeClasses : loginClasses;
        ApplicationLoader loader = ApplicationLoader.bind(context);
        try (ObjectInputStream input = new CustomObjectInputStream(new ByteArrayInputStream(bytes),
                context.getLoader().getClassLoader(), context.getLogger(), allowed, false)) {
            return input.readObject();
        } finally {
            loader.unbind();
        }
    }
}
