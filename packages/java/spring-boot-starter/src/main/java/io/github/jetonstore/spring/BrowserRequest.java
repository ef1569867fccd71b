package io.github.jetonstore.spring;

import static org.springframework.security.web.context.HttpSessionSecurityContextRepository.SPRING_SECURITY_CONTEXT_KEY;

import jakarta.servlet.ServletContext;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpSession;
import java.util.Enumeration;
import java.util.Optional;
import java.util.function.Supplier;
import org.springframework.security.core.Authentication;
import org.springframework.web.util.WebUtils;

/**
 * A request that knows the cluster's position from before it checked any credentials. Its session
 * stores that position with each login, whichever filter or controller saves the login.
 */
final class BrowserRequest extends HttpServletRequestWrapper {
  /** Stands in for an unknown position. Every revocation is later. */
  static final long OLDEST_POSITION = 1;

  private static final String ATTRIBUTE = BrowserRequest.class.getName();

  private final Supplier<Long> position;
  private final BrowserLogin unverified;
  private final Optional<OwnedSession> owned;
  private boolean hidesLogin;
  private SessionView view;

  /**
   * Wraps a request.
   *
   * @param position always returns the same position
   * @param unverified the session's login if a suspension or an outage may conceal its revocation,
   *     or null. Such a login must never get a newer position
   */
  BrowserRequest(HttpServletRequest request, Supplier<Long> position, BrowserLogin unverified) {
    super(request);
    this.position = position;
    this.unverified = unverified;
    this.owned = OwnedSession.find(request);
    request.setAttribute(ATTRIBUTE, this);
  }

  /** Returns the position after which revocations apply to what this thread stores for a user. */
  static Optional<Long> currentPosition(String user) {
    return CurrentRequest.get()
        .map(request -> (BrowserRequest) request.getAttribute(ATTRIBUTE))
        .map(request -> request.positionFor(user));
  }

  private long positionFor(String user) {
    if (unverified != null && unverified.users().contains(user)) {
      return unverified.authenticatedAt().orElse(OLDEST_POSITION);
    }
    return position.get();
  }

  /** Makes this request anonymous. The login stays in the session, and a logout still ends it. */
  void hideLogin() {
    hidesLogin = true;
  }

  @Override
  public HttpSession getSession() {
    return getSession(true);
  }

  @Override
  public HttpSession getSession(boolean create) {
    HttpSession session = super.getSession(create);
    if (session == null) {
      return null;
    }
    if (view == null || view.session != session) {
      view = new SessionView(session);
    }
    return view;
  }

  private final class SessionView implements HttpSession {
    private final HttpSession session;

    SessionView(HttpSession session) {
      this.session = session;
    }

    @Override
    public Object getAttribute(String name) {
      if (hidesLogin && SPRING_SECURITY_CONTEXT_KEY.equals(name)) {
        return null;
      }
      // All requests of a session must lock the same object, and each has its own view.
      return WebUtils.SESSION_MUTEX_ATTRIBUTE.equals(name)
          ? WebUtils.getSessionMutex(session)
          : session.getAttribute(name);
    }

    @Override
    public void setAttribute(String name, Object value) {
      Optional<Authentication> saved = BrowserLogin.authenticationIn(value);
      if (SPRING_SECURITY_CONTEXT_KEY.equals(name) && saved.isPresent()) {
        saveLogin(BrowserLogin.actor(saved.get()), value);
      } else {
        session.setAttribute(name, value);
      }
    }

    private void saveLogin(Authentication actor, Object context) {
      long authenticatedAt = positionFor(actor.getName());
      synchronized (WebUtils.getSessionMutex(session)) {
        owned.ifPresent(login -> login.onSave(session, actor, authenticatedAt));
        BrowserLogin.setAuthenticatedAt(session, authenticatedAt);
        session.setAttribute(SPRING_SECURITY_CONTEXT_KEY, context);
      }
    }

    @Override
    public void removeAttribute(String name) {
      if (SPRING_SECURITY_CONTEXT_KEY.equals(name)) {
        owned.ifPresent(OwnedSession::onChange);
      }
      session.removeAttribute(name);
    }

    @Override
    public Enumeration<String> getAttributeNames() {
      return session.getAttributeNames();
    }

    @Override
    public String getId() {
      return session.getId();
    }

    @Override
    public long getCreationTime() {
      return session.getCreationTime();
    }

    @Override
    public long getLastAccessedTime() {
      return session.getLastAccessedTime();
    }

    @Override
    public int getMaxInactiveInterval() {
      return session.getMaxInactiveInterval();
    }

    @Override
    public void setMaxInactiveInterval(int seconds) {
      session.setMaxInactiveInterval(seconds);
      owned.ifPresent(login -> login.onTimeoutChange(session));
    }

    @Override
    public ServletContext getServletContext() {
      return session.getServletContext();
    }

    @Override
    public HttpSession.Accessor getAccessor() {
      return session.getAccessor();
    }

    @Override
    public void invalidate() {
      owned.ifPresent(OwnedSession::onChange);
      session.invalidate();
    }

    @Override
    public boolean isNew() {
      return session.isNew();
    }

    @Override
    public boolean equals(Object other) {
      return other instanceof SessionView view && session.equals(view.session);
    }

    @Override
    public int hashCode() {
      return session.hashCode();
    }
  }
}
