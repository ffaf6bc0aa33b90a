package org.springframework.security.web.savedrequest;

import java.io.Serializable;
import java.util.List;
import java.util.TreeMap;

/** Stands in for the request that Spring Security saves while it shows the login form. */
public class DefaultSavedRequest implements Serializable {
    private static final long serialVersionUID = 1L;

    private final TreeMap<String, List<String>> headers = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);

    public DefaultSavedRequest with(String header, String value) {
        headers.put(header, List.of(value));
        return this;
    }

    @Override
    public String toString() {
        return headers.get("Accept") + " " + headers.get("Authorization");
    }
}
