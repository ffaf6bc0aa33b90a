package org.springframework.security.core;

/** Stands in for Spring Security's failed login, which refers to what the user has typed. */
public abstract class AuthenticationException extends RuntimeException {
    private static final long serialVersionUID = 1L;

    public Authentication request;

    protected AuthenticationException(String reason, Throwable cause) {
        super(reason, cause);
    }
}
