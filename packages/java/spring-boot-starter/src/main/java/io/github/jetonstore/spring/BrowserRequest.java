package io.github.jetonstore.spring;

import static org.springframework.security.web.context.HttpSessionSecurityContextRepository.SPRING_SECURITY_CONTEXT_KEY;

import jakarta.servlet.ServletContext;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpSession;
import java.util.Enumeration;
import org.springframework.security.core.context.SecurityContext;
import org.springframework.web.util.WebUtils;

/** A request whose session passes each read and write of the login to a {@link LoginGuard}. */
final class BrowserRequest extends HttpServletRequestWrapper {
  private final LoginGuard guard;
  private SessionView view;

  BrowserRequest(HttpServletRequest request, LoginGuard guard) {
    super(request);
    this.guard = guard;
  }

  @Override
  public HttpSession getSession() {
    return getSession(true);
  }

  @Override
  public HttpSession getSession(boolean create) {
    HttpSession session = super.getSession(create);
    if (session == null || session instanceof SessionView) {
      return session;
    }
    if (view == null || view.session != session) {
      view = new SessionView(session);
    }
    return view;
  }

  @Override
  public String changeSessionId() {
    String id = super.changeSessionId();
    guard.onSessionReplaced();
    return id;
  }

  private final class SessionView implements HttpSession {
    private final HttpSession session;

    SessionView(HttpSession session) {
      this.session = session;
    }

    @Override
    public Object getAttribute(String name) {
      if (isGuarded(name)) {
        return guard.read(session);
      }
      // Return the mutex of the underlying session, so that all its requests lock the same object.
      // Otherwise Spring could lock this view, which belongs to one request only.
      return WebUtils.SESSION_MUTEX_ATTRIBUTE.equals(name)
          ? WebUtils.getSessionMutex(session)
          : session.getAttribute(name);
    }

    @Override
    public void setAttribute(String name, Object value) {
      if (isGuarded(name) && BrowserLogin.authenticationIn(value).isPresent()) {
        guard.save(session, (SecurityContext) value);
      } else {
        session.setAttribute(name, value);
      }
    }

    private boolean isGuarded(String name) {
      return SPRING_SECURITY_CONTEXT_KEY.equals(name) && !guard.isCalling();
    }

    @Override
    public void removeAttribute(String name) {
      if (isGuarded(name)) {
        guard.owned().ifPresent(OwnedSession::onChange);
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
      guard.owned().ifPresent(login -> login.onTimeoutChange(session));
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
      session.invalidate();
      guard.onSessionReplaced();
      guard.owned().ifPresent(OwnedSession::onChange);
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
