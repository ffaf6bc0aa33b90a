package org.springframework.security.core;

import java.io.Serializable;

/** Stands in for Spring Security's type of this name. The manager knows only the name. */
public interface Authentication extends Serializable {
    Object getCredentials();
}
