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
import org.springframework.web.util.WebUtils;

/**
 * A user's login at the authorization server itself, which Spring keeps in the web session.
 *
 * @param authenticatedAt revocations after this position end the login. It is empty if an earlier
 *     release has stored the login, or a filter that runs before the starter's
 * @param recordId the login's id in the {@link SessionRecords}, if it has one
 */
record BrowserLogin(
    HttpSession session,
    Authentication authentication,
    Optional<Long> authenticatedAt,
    Optional<String> recordId) {
  // The values are strings, which every serializer of Spring Session can read.
  private static final String POSITION_ATTRIBUTE = "jeton.authenticated-at";
  private static final String RECORD_ATTRIBUTE = "jeton.login-record";
  private static final String LAST_END_ATTRIBUTE = "jeton.last-login-end";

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
      return stored.map(
          authentication ->
              new BrowserLogin(
                  session,
                  authentication,
                  position.or(() -> positionOfLastEnd(session, authentication)),
                  recordId(session, authentication)));
    } catch (IllegalStateException invalidatedByAnotherRequest) {
      return Optional.empty();
    }
  }

  /** Returns the position at which the session's last login ended, unless this one is older. */
  private static Optional<Long> positionOfLastEnd(
      HttpSession session, Authentication authentication) {
    Instant startedAt = firstFactorTime(authentication).orElse(Instant.MAX);
    return Optional.ofNullable((String) session.getAttribute(LAST_END_ATTRIBUTE))
        .map(value -> value.split(" ", 2))
        .filter(parts -> startedAt.isAfter(Instant.parse(parts[1])))
        .map(parts -> Long.valueOf(parts[0]));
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

  static void setRecordId(HttpSession session, String user, String id) {
    session.setAttribute(RECORD_ATTRIBUTE, id + " " + user);
  }

  /** Ignores the record of a former user, which an instance without the setting leaves behind. */
  private static Optional<String> recordId(HttpSession session, Authentication authentication) {
    return Optional.ofNullable((String) session.getAttribute(RECORD_ATTRIBUTE))
        .map(value -> value.split(" ", 2))
        .filter(parts -> parts[1].equals(actor(authentication).getName()))
        .map(parts -> parts[0]);
  }

  /** Returns false for a name that the cluster can neither store nor revoke. */
  static boolean isSubject(String user) {
    try {
      AccessClaims.of(user, "");
      return true;
    } catch (IllegalArgumentException invalid) {
      return false;
    }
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

  /** Stores a position with this login, and returns the result. */
  BrowserLogin savePosition(long position) {
    if (isCurrent()) {
      setAuthenticatedAt(session, position);
    }
    return new BrowserLogin(session, authentication, Optional.of(position), recordId);
  }

  /** Returns the earliest time at which the user can have logged in. */
  Instant startedAt() {
    return firstFactorTime(authentication)
        .orElseGet(() -> Instant.ofEpochMilli(session.getCreationTime()));
  }

  private static Optional<Instant> firstFactorTime(Authentication authentication) {
    return actor(authentication).getAuthorities().stream()
        .filter(FactorGrantedAuthority.class::isInstance)
        .map(factor -> ((FactorGrantedAuthority) factor).getIssuedAt())
        .min(Instant::compareTo);
  }

  /** Logs the user out. The session stays, because an open login form needs its CSRF token. */
  void end(long position) {
    if (!isCurrent()) {
      return;
    }
    // A parallel save must not lose its position, or it would count as a later login.
    synchronized (WebUtils.getSessionMutex(session)) {
      if (isCurrent()) {
        session.removeAttribute(SPRING_SECURITY_CONTEXT_KEY);
        session.removeAttribute(POSITION_ATTRIBUTE);
        session.removeAttribute(RECORD_ATTRIBUTE);
        session.setAttribute(LAST_END_ATTRIBUTE, position + " " + Instant.now());
      }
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
