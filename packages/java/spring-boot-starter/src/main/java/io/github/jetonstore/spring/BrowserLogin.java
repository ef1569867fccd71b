package io.github.jetonstore.spring;

import static org.springframework.security.web.context.HttpSessionSecurityContextRepository.SPRING_SECURITY_CONTEXT_KEY;

import io.github.jetonstore.AccessClaims;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.time.Instant;
import java.util.List;
import java.util.Optional;
import java.util.stream.Stream;
import org.springframework.security.core.Authentication;
import org.springframework.security.core.GrantedAuthority;
import org.springframework.security.core.authority.FactorGrantedAuthority;
import org.springframework.security.core.context.SecurityContext;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.web.authentication.switchuser.SwitchUserGrantedAuthority;

/**
 * A user's login at the authorization server itself, which Spring keeps in the web session.
 *
 * @param authenticatedAt revocations after this position end the login. It is empty if an earlier
 *     release has stored the login
 */
record BrowserLogin(
    HttpSession session, Authentication authentication, Optional<Long> authenticatedAt) {
  // The value is a string, which every serializer of Spring Session can read.
  private static final String POSITION_ATTRIBUTE = "jeton.authenticated-at";

  static Optional<BrowserLogin> find(HttpServletRequest request) {
    HttpSession session = request.getSession(false);
    if (session == null) {
      return Optional.empty();
    }
    try {
      Optional<Authentication> stored =
          authenticationIn(session.getAttribute(SPRING_SECURITY_CONTEXT_KEY));
      Optional<Long> position =
          Optional.ofNullable((String) session.getAttribute(POSITION_ATTRIBUTE)).map(Long::valueOf);
      return stored.map(authentication -> new BrowserLogin(session, authentication, position));
    } catch (IllegalStateException invalidatedByAnotherRequest) {
      return Optional.empty();
    }
  }

  /** Returns the authentication in a session's attribute, if that is a user's security context. */
  static Optional<Authentication> authenticationIn(Object attribute) {
    if (attribute instanceof SecurityContext context) {
      return Optional.ofNullable(context.getAuthentication())
          .filter(authentication -> authentication.getName() != null);
    }
    return Optional.empty();
  }

  /** Returns the administrator who has switched to this user, or else the user herself. */
  static Authentication actor(Authentication authentication) {
    for (GrantedAuthority authority : authentication.getAuthorities()) {
      if (authority instanceof SwitchUserGrantedAuthority switched) {
        return switched.getSource();
      }
    }
    return authentication;
  }

  static void setAuthenticatedAt(HttpSession session, long position) {
    session.setAttribute(POSITION_ATTRIBUTE, Long.toString(position));
  }

  /** Returns the names of the login's actor and, during an impersonation, of its target. */
  List<String> users() {
    return Stream.of(actor(authentication).getName(), authentication.getName()).distinct().toList();
  }

  /** Returns the claims by which the cluster decides whether one of the users was logged out. */
  AccessClaims claims(String user) {
    AccessClaims claims = AccessClaims.of(user, "");
    return authenticatedAt
        .map(claims::withPosition)
        .orElseGet(() -> claims.withIssuedAt(startedAt()));
  }

  private Instant startedAt() {
    return actor(authentication).getAuthorities().stream()
        .filter(FactorGrantedAuthority.class::isInstance)
        .map(factor -> ((FactorGrantedAuthority) factor).getIssuedAt())
        .min(Instant::compareTo)
        .orElseGet(() -> Instant.ofEpochMilli(session.getCreationTime()));
  }

  /** Logs the user out. The session stays, because an open login form needs its CSRF token. */
  void end() {
    if (isCurrent()) {
      session.removeAttribute(SPRING_SECURITY_CONTEXT_KEY);
      session.removeAttribute(POSITION_ATTRIBUTE);
    }
  }

  /** Returns the administrator to her own login. */
  void endImpersonation() {
    if (isCurrent()) {
      session.setAttribute(
          SPRING_SECURITY_CONTEXT_KEY, new SecurityContextImpl(actor(authentication)));
    }
  }

  /** Returns false if another request has replaced or ended this login. */
  boolean isCurrent() {
    try {
      return authenticationIn(session.getAttribute(SPRING_SECURITY_CONTEXT_KEY)).orElse(null)
          == authentication;
    } catch (IllegalStateException invalidatedByAnotherRequest) {
      return false;
    }
  }
}
