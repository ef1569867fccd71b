package io.github.jetonstore.spring;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Answer;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.Tenant;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Supplier;
import org.springframework.core.annotation.Order;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.server.authorization.settings.AuthorizationServerSettings;
import org.springframework.util.function.SingletonSupplier;

/**
 * Makes revocations and suspensions reach the {@link BrowserLogin}. Before Spring Security sees a
 * request, the filter checks the session's login, or reads the position for a new login.
 *
 * <p>During an outage, the filter refuses requests that could issue codes or tokens. The
 * application's own pages keep working, except for a logged-in user with an {@link OwnedSession}.
 */
@Order(-102) // Between OutageFilter and RememberMeFilter.
final class BrowserLoginFilter implements Filter {
  private static final Duration PAGE_VIEW_TIMEOUT = Duration.ofSeconds(2);
  private static final Set<String> SAFE_METHODS = Set.of("GET", "HEAD", "OPTIONS");
  private static final Set<String> GRANTS_WITHOUT_LOGIN =
      Set.of(
          AuthorizationGrantType.AUTHORIZATION_CODE.getValue(),
          AuthorizationGrantType.REFRESH_TOKEN.getValue(),
          AuthorizationGrantType.CLIENT_CREDENTIALS.getValue(),
          AuthorizationGrantType.DEVICE_CODE.getValue());

  private final Supplier<Tenant> tenant;
  private final Supplier<AuthorizationServerSettings> settings;
  private final Supplier<Optional<SessionRecords>> sessions;

  /** Stands in for a position that can't be read. */
  private volatile long lastPosition = BrowserRequest.OLDEST_POSITION;

  // During an outage, only one page view at a time waits for the cluster.
  private volatile boolean isClusterDown;
  private final AtomicBoolean isProbing = new AtomicBoolean();

  BrowserLoginFilter(
      Supplier<Tenant> tenant,
      Supplier<AuthorizationServerSettings> settings,
      Supplier<Optional<SessionRecords>> sessions) {
    this.tenant = tenant;
    this.settings = settings;
    this.sessions = sessions;
  }

  @Override
  public void doFilter(ServletRequest servletRequest, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    HttpServletRequest request = (HttpServletRequest) servletRequest;
    if (isBackChannel(request)) {
      chain.doFilter(request, response);
      return;
    }
    sessions.get().ifPresent(records -> OwnedSession.attach(request, records));
    try {
      chain.doFilter(prepare(request), response);
    } finally {
      OwnedSession.find(request).ifPresent(OwnedSession::finish);
    }
  }

  private BrowserRequest prepare(HttpServletRequest request) {
    BrowserLogin login = BrowserLogin.find(request).orElse(null);
    boolean isOwned = login != null && sessions.get().isPresent();
    if (isOwned || isAuthorizing(request) || isFor(request, settings.get().getTokenEndpoint())) {
      return check(request, login, tenant.get());
    }
    if (!SAFE_METHODS.contains(request.getMethod())) {
      return checkIfAvailable(request, login, tenant.get());
    }
    if (login == null && !mayCarryCredentials(request)) {
      return new BrowserRequest(request, SingletonSupplier.of(this::readOrLastPosition), null);
    }

    Tenant reader = tenant.get().withTimeout(PAGE_VIEW_TIMEOUT);
    if (!isClusterDown) {
      return checkIfAvailable(request, login, reader);
    }
    if (!isProbing.compareAndSet(false, true)) {
      return wrap(request, lastPosition, login);
    }
    try {
      return checkIfAvailable(request, login, reader);
    } finally {
      isProbing.set(false);
    }
  }

  private long readOrLastPosition() {
    try {
      return track(tenant.get().position());
    } catch (JetonException e) {
      return lastPosition;
    }
  }

  private BrowserRequest checkIfAvailable(
      HttpServletRequest request, BrowserLogin login, Tenant reader) {
    try {
      return check(request, login, reader);
    } catch (JetonException e) {
      isClusterDown = e.retriable();
      return wrap(request, lastPosition, login);
    }
  }

  /** Ends the login if it was revoked, and hides it if it is suspended. The login may be null. */
  private BrowserRequest check(HttpServletRequest request, BrowserLogin login, Tenant reader) {
    if (login == null) {
      return wrap(request, track(reader.position()), null);
    }
    Optional<OwnedSession> owned = OwnedSession.find(request);
    if (!login.users().stream().allMatch(BrowserLogin::isSubject)) {
      long position = track(reader.position());
      if (owned.isPresent()) {
        login.end(position);
      }
      return wrap(request, position, login);
    }
    if (login.authenticatedAt().isEmpty() && RequestTimer.isDuring(request, login.startedAt())) {
      // An earlier filter has just made this login. Judged by its time, it would also end with the
      // revocations of the last seconds, because the cluster allows for clock skew.
      return check(request, login.savePosition(reader.position()), reader);
    }

    AccessClaims[] claims = login.users().stream().map(login::claims).toArray(AccessClaims[]::new);
    Answer<List<Access>> answer = reader.access().check(claims);
    List<Access> decisions = answer.orElseThrow();
    long position = track(answer.position());
    boolean isImpersonating = decisions.size() > 1;
    if (decisions.get(0) instanceof Access.Denied denial) {
      if (denial.cause() == RevocationCause.SUSPENSION) {
        owned.ifPresent(session -> session.track(login, login.recordId().orElse(null)));
        BrowserRequest suspended = wrap(request, position, login);
        // The cluster itself refuses a suspended user's codes, and a logout must see its user.
        boolean isRefusedLater = isAuthorizing(request) && !isImpersonating;
        if (!isRefusedLater && !isFor(request, settings.get().getOidcLogoutEndpoint())) {
          suspended.hideLogin();
        }
        return suspended;
      }
      login.end(position);
    } else if (owned.isPresent() && !owned.get().verify(login, position)) {
      login.end(position);
    } else if (isImpersonating && !decisions.get(1).isActive()) {
      login.endImpersonation();
    } else if (login.authenticatedAt().isEmpty()) {
      login.savePosition(position);
    }
    return wrap(request, position, null);
  }

  private long track(long position) {
    lastPosition = position;
    isClusterDown = false;
    return position;
  }

  private static BrowserRequest wrap(
      HttpServletRequest request, long position, BrowserLogin unverified) {
    return new BrowserRequest(request, () -> position, unverified);
  }

  /** Returns false for requests such as health checks, which must not wait for the cluster. */
  private static boolean mayCarryCredentials(HttpServletRequest request) {
    return request.getQueryString() != null
        || request.getCookies() != null
        || Objects.toString(request.getHeader("Accept")).contains("text/html");
  }

  private boolean isAuthorizing(HttpServletRequest request) {
    return isFor(request, settings.get().getAuthorizationEndpoint())
        || isFor(request, settings.get().getDeviceVerificationEndpoint());
  }

  /** Returns whether an OAuth client sends the request, and no user logs in with it. */
  private boolean isBackChannel(HttpServletRequest request) {
    if (!request.getMethod().equals("POST") || request.getSession(false) != null) {
      return false;
    }
    AuthorizationServerSettings endpoints = settings.get();
    if (isFor(request, endpoints.getTokenEndpoint())) {
      return GRANTS_WITHOUT_LOGIN.contains(Objects.toString(request.getParameter("grant_type")));
    }
    return isFor(request, endpoints.getTokenIntrospectionEndpoint())
        || isFor(request, endpoints.getTokenRevocationEndpoint())
        || isFor(request, endpoints.getDeviceAuthorizationEndpoint())
        || isFor(request, endpoints.getPushedAuthorizationRequestEndpoint());
  }

  private static boolean isFor(HttpServletRequest request, String endpoint) {
    return request.getRequestURI().endsWith(endpoint);
  }
}
