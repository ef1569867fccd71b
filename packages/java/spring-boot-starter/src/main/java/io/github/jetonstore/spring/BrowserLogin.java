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
 *     release has stored the login, or if its position is unknown
 * @param recordId the login's id in the {@link SessionRecords}, if it has one
 */
record BrowserLogin(
    HttpSession session,
    SecurityContext context,
    Authentication authentication,
    Optional<Long> authenticatedAt,
    Optional<String> recordId) {
  // The values are strings, which every serializer of Spring Session can read. Each ends with its
  // user's name, so that it never applies to another user's login.
  private static final String POSITION_ATTRIBUTE = "jeton.authenticated-at";
  private static final String RECORD_ATTRIBUTE = "jeton.login-record";

  static Optional<BrowserLogin> find(HttpServletRequest request) {
    return Optional.ofNullable(request.getSession(false)).flatMap(BrowserLogin::find);
  }

  static Optional<BrowserLogin> find(HttpSession session) {
    try {
      Object context = session.getAttribute(SPRING_SECURITY_CONTEXT_KEY);
      return authenticationIn(context)
          .map(
              authentication ->
                  new BrowserLogin(
                      session,
                      (SecurityContext) context,
                      authentication,
                      attribute(session, POSITION_ATTRIBUTE, authentication).map(Long::valueOf),
                      attribute(session, RECORD_ATTRIBUTE, authentication)));
    } catch (IllegalStateException invalidatedByAnotherRequest) {
      return Optional.empty();
    }
  }

  private static Optional<String> attribute(
      HttpSession session, String name, Authentication authentication) {
    return Optional.ofNullable((String) session.getAttribute(name))
        .map(value -> value.split(" ", 2))
        .filter(parts -> parts.length == 2 && parts[1].equals(actor(authentication).getName()))
        .map(parts -> parts[0]);
  }

  /** Returns the session's security context, or null if that has a user. */
  static Object contextWithoutLogin(HttpSession session) {
    Object context = session.getAttribute(SPRING_SECURITY_CONTEXT_KEY);
    return authenticationIn(context).isPresent() ? null : context;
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

  /** Returns false for a name that the cluster can neither store nor revoke. */
  static boolean isSubject(String user) {
    try {
      AccessClaims.of(user, "");
      return true;
    } catch (IllegalArgumentException invalid) {
      return false;
    }
  }

  /** Returns the name of the login's actor. */
  String user() {
    return actor(authentication).getName();
  }

  /** Returns the names of the login's actor and, during an impersonation, of its target. */
  List<String> users() {
    return Stream.of(user(), authentication.getName()).distinct().toList();
  }

  /** Returns the claims by which the cluster decides whether one of the users was logged out. */
  AccessClaims claims(String user) {
    AccessClaims claims = AccessClaims.of(user, "");
    return authenticatedAt
        .map(claims::withPosition)
        .orElseGet(() -> claims.withIssuedAt(startedAt()));
  }

  /** Returns the earliest time at which the user can have logged in. */
  private Instant startedAt() {
    return firstFactorTime(authentication)
        .orElseGet(() -> Instant.ofEpochMilli(session.getCreationTime()));
  }

  static Optional<Instant> firstFactorTime(Authentication authentication) {
    return actor(authentication).getAuthorities().stream()
        .filter(FactorGrantedAuthority.class::isInstance)
        .map(factor -> ((FactorGrantedAuthority) factor).getIssuedAt())
        .min(Instant::compareTo);
  }

  /** Replaces the session's login with this one. The caller holds the session's mutex. */
  void store() {
    // The context comes last, so that a parallel request never finds it without its position.
    setAttribute(RECORD_ATTRIBUTE, recordId);
    setAttribute(POSITION_ATTRIBUTE, authenticatedAt);
    session.setAttribute(SPRING_SECURITY_CONTEXT_KEY, context);
  }

  private void setAttribute(String name, Optional<?> value) {
    value.ifPresentOrElse(
        present -> session.setAttribute(name, present + " " + user()),
        () -> session.removeAttribute(name));
  }

  /** Adds the position and the record to a login that lacks one of them. */
  void complete(long position, Optional<String> id) {
    ifCurrent(
        () -> {
          setAttribute(RECORD_ATTRIBUTE, id.or(() -> recordId));
          setAttribute(POSITION_ATTRIBUTE, Optional.of(position));
        });
  }

  /** Logs the user out. The session stays, because an open login form needs its CSRF token. */
  void end() {
    ifCurrent(
        () -> {
          session.removeAttribute(SPRING_SECURITY_CONTEXT_KEY);
          session.removeAttribute(POSITION_ATTRIBUTE);
          session.removeAttribute(RECORD_ATTRIBUTE);
        });
  }

  /** Returns the administrator to her own login. */
  void endImpersonation() {
    SecurityContext own = new SecurityContextImpl(actor(authentication));
    ifCurrent(() -> session.setAttribute(SPRING_SECURITY_CONTEXT_KEY, own));
  }

  /** Returns whether a check of the other login, which may be null, also decides this one. */
  boolean isSameAs(BrowserLogin other) {
    return other != null
        && users().equals(other.users())
        && authenticatedAt.equals(other.authenticatedAt)
        && recordId.equals(other.recordId);
  }

  /** Changes the session, unless another request has replaced or ended this login. */
  private void ifCurrent(Runnable change) {
    try {
      synchronized (WebUtils.getSessionMutex(session)) {
        if (isSameAs(find(session).orElse(null))) {
          change.run();
        }
      }
    } catch (IllegalStateException invalidatedByAnotherRequest) {
      // The login has ended with its session.
    }
  }
}
