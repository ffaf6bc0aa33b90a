package replica.tomcat;

import org.apache.catalina.Context;

/** Gives a thread the class loader of a web application, before the thread runs code from there. */
@SuppressWarnings("deprecation") // Only Tomcat 11 has the methods that replace these two.
final class ApplicationLoader {
    private final Context context;
    private final ClassLoader previous;

    private ApplicationLoader(Context context, ClassLoader previous) {
        this.context = context;
        this.previous = previous;
    }

    static ApplicationLoader bind(Context context) {
        return new ApplicationLoader(context, context.bind(false, null));
    }

    void unbind() {
        context.unbind(false, previous);
    }
}
