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
  // The values of these session attributes are strings, which every serializer of Spring Session
  // can read. Each value ends with the user's name, so that a leftover value never applies to
  // another user who logs in with the same session.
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

  /** Returns the session's security context if no user is logged in with it, and null otherwise. */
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

  /**
   * Returns whether the cluster accepts this user name as a subject. The cluster can neither store
   * nor revoke the login of a user with any other name.
   */
  static boolean isSubject(String user) {
    try {
      AccessClaims.of(user, "");
      return true;
    } catch (IllegalArgumentException invalid) {
      return false;
    }
  }

  /**
   * Returns the name of the user who logged in. During an impersonation, that is the administrator.
   */
  String user() {
    return actor(authentication).getName();
  }

  /**
   * Returns the name of the user who logged in, followed by the name of the user whom she
   * impersonates, if any.
   */
  List<String> users() {
    return Stream.of(user(), authentication.getName()).distinct().toList();
  }

  /**
   * Returns the claims with which to ask the cluster whether {@code user} was logged out since this
   * login began.
   */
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
    return factorTimes(authentication).min(Instant::compareTo);
  }

  /** Returns when the user has presented each of her credentials. */
  static Stream<Instant> factorTimes(Authentication authentication) {
    return actor(authentication).getAuthorities().stream()
        .filter(FactorGrantedAuthority.class::isInstance)
        .map(factor -> ((FactorGrantedAuthority) factor).getIssuedAt());
  }

  /** Returns whether this login's position is earlier than the given one, or unknown. */
  boolean isBefore(long position) {
    return authenticatedAt.orElse(LoginGuard.OLDEST_POSITION) < position;
  }

  /** Replaces the session's login with this one. The caller holds the session's mutex. */
  void store() {
    // Store the security context last, so that a parallel request that finds the login also finds
    // the login's position.
    setAttribute(RECORD_ATTRIBUTE, recordId);
    setAttribute(POSITION_ATTRIBUTE, authenticatedAt);
    session.setAttribute(SPRING_SECURITY_CONTEXT_KEY, context);
  }

  private void setAttribute(String name, Optional<?> value) {
    value.ifPresentOrElse(
        present -> session.setAttribute(name, present + " " + user()),
        () -> session.removeAttribute(name));
  }

  /**
   * Adds the position, and the record id if one is given, to a login that was stored without them.
   */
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

  /** Ends the impersonation, so that the administrator is logged in as herself again. */
  void endImpersonation() {
    SecurityContext own = new SecurityContextImpl(actor(authentication));
    ifCurrent(() -> session.setAttribute(SPRING_SECURITY_CONTEXT_KEY, own));
  }

  /**
   * Returns whether both logins have the same users, position and record, so that one check for
   * revocations covers both. {@code other} may be null.
   */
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
