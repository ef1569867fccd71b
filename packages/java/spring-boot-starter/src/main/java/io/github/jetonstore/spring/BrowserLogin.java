package io.github.jetonstore.spring;

import static org.springframework.security.web.context.HttpSessionSecurityContextRepository.SPRING_SECURITY_CONTEXT_KEY;

import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpSession;
import java.util.Optional;
import org.springframework.security.core.context.SecurityContext;

/** A user's login at the authorization server itself, which Spring keeps in the web session. */
record BrowserLogin(HttpSession session, String user) {
  // Both values are strings, which every serializer of Spring Session can read.
  private static final String USER_ATTRIBUTE = "jeton.authenticated-user";
  private static final String POSITION_ATTRIBUTE = "jeton.authenticated-at";

  static Optional<BrowserLogin> find(HttpServletRequest request) {
    HttpSession session = request.getSession(false);
    if (session != null
        && session.getAttribute(SPRING_SECURITY_CONTEXT_KEY) instanceof SecurityContext context
        && context.getAuthentication() != null) {
      return Optional.ofNullable(context.getAuthentication().getName())
          .map(user -> new BrowserLogin(session, user));
    }
    return Optional.empty();
  }

  /** Returns the position from before the user's credentials were checked, if it was recorded. */
  Optional<Long> authenticatedAt() {
    if (user.equals(session.getAttribute(USER_ATTRIBUTE))
        && session.getAttribute(POSITION_ATTRIBUTE) instanceof String position) {
      return Optional.of(Long.parseLong(position));
    }
    return Optional.empty();
  }

  void setAuthenticatedAt(long position) {
    session.setAttribute(POSITION_ATTRIBUTE, Long.toString(position));
    session.setAttribute(USER_ATTRIBUTE, user);
  }

  /** Logs the user out. The session stays, because an open login form needs its CSRF token. */
  void end() {
    session.removeAttribute(SPRING_SECURITY_CONTEXT_KEY);
    session.removeAttribute(USER_ATTRIBUTE);
  }
}
