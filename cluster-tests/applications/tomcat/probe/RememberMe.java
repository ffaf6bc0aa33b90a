import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.Cookie;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpSession;
import java.io.IOException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.catalina.Context;
import org.apache.tomcat.util.descriptor.web.FilterDef;
import org.apache.tomcat.util.descriptor.web.FilterMap;

/** Signs Ada in by a cookie if the request has no session, as Spring Security does before each dispatch. */
final class RememberMe implements Filter {
    /** Each use replaces a stored token. A signed token stays. */
    enum Tokens { STORED, SIGNED }

    private final String cookieName;
    private final Tokens kind;

    /** The token of each device. */
    private final Set<String> tokens = ConcurrentHashMap.newKeySet();

    RememberMe(String cookieName, Tokens kind) {
        this.cookieName = cookieName;
        this.kind = kind;
    }

    void install(Context context) {
        FilterDef definition = new FilterDef();
        definition.setFilterName("remember-me");
        definition.setFilter(this);
        definition.setAsyncSupported("true");
        context.addFilterDef(definition);
        FilterMap mapping = new FilterMap();
        mapping.setFilterName("remember-me");
        mapping.addURLPattern("/*");
        List.of("REQUEST", "ASYNC", "ERROR").forEach(mapping::setDispatcher);
        context.addFilterMap(mapping);
    }

    /** A browser with a token, and without a session. */
    Browser newDevice(Site site) {
        Browser browser = site.browser();
        browser.cookies.put(cookieName, newToken());
        return browser;
    }

    static Map<String, String> cookiesOf(HttpServletRequest request) {
        Map<String, String> cookies = new TreeMap<>();
        if (request.getCookies() != null) {
            for (Cookie cookie : request.getCookies()) {
                cookies.put(cookie.getName(), cookie.getValue());
            }
        }
        return cookies;
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        signIn((HttpServletRequest) request, (HttpServletResponse) response);
        chain.doFilter(request, response);
    }

    private void signIn(HttpServletRequest request, HttpServletResponse response) {
        HttpSession session = request.getSession(false);
        String token = cookiesOf(request).get(cookieName);
        if (token == null || (session != null && session.getAttribute("user") != null)) {
            return;
        }
        if (!tokens.contains(token)) {
            // A token that was replaced counts as stolen, which signs all devices out.
            tokens.clear();
            return;
        }
        if (kind == Tokens.STORED) {
            tokens.remove(token);
            response.addCookie(new Cookie(cookieName, newToken()));
        }
        request.getSession().setAttribute("user", "ada");
    }

    private String newToken() {
        String token = UUID.randomUUID().toString();
        tokens.add(token);
        return token;
    }
}
