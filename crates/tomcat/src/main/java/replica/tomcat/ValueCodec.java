package replica.tomcat;

import jakarta.servlet.http.Cookie;
import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import org.apache.catalina.Context;
import org.apache.catalina.util.CustomObjectInputStream;

/** Java's serialisation, with the class loader and the class filter of a web application. */
final class ValueCodec {
    private static final class VisitingStream extends ObjectOutputStream {
        private final Consumer<Object> visitor;

        VisitingStream(ByteArrayOutputStream bytes, Consumer<Object> visitor) throws IOException {
            super(bytes);
            this.visitor = visitor;
            enableReplaceObject(true);
        }

        @Override
        protected Object replaceObject(Object part) {
            if (part != null) {
                visitor.accept(part);
            }
            return part;
        }
    }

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

    /** The visitor sees each part of the value before that part is written. */
    byte[] encode(Object value, Consumer<Object> visitor) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        ApplicationLoader loader = ApplicationLoader.bind(context);
        try (ObjectOutputStream output = new VisitingStream(bytes, visitor)) {
            output.writeObject(value);
        } finally {
            loader.unbind();
        }
        return bytes.toByteArray();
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
