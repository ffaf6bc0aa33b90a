package replica.tomcat;

/** The parts of Tomcat that need a special answer, and that only the stack reveals. */
enum Caller {
    MAPPING("connector.CoyoteAdapter.postParseRequest"),
    ACCESS_LOG("core.ContainerBase.logAccess"),
    LOGIN_FORM("authenticator.FormAuthenticator.forwardToLoginPage"),
    EXPIRE_COMMAND("manager.ManagerServlet.expireSessions"),
    EXPIRE_BUTTON("manager.HTMLManagerServlet.expireSessions"),
    OTHER_TOMCAT("tribes.");

    private final String prefix;

    Caller(String prefix) {
        this.prefix = "org.apache.catalina." + prefix;
    }

    boolean isOnStack() {
        return StackWalker.getInstance().walk(frames -> frames.anyMatch(
                frame -> (frame.getClassName() + "." + frame.getMethodName()).startsWith(prefix)));
    }
}
