package io.github.jetonstore.spring;

import io.github.jetonstore.Access;
import io.github.jetonstore.AccessClaims;
import io.github.jetonstore.Answer;
import io.github.jetonstore.JetonException;
import io.github.jetonstore.RevocationCause;
import io.github.jetonstore.Tenant;
import io.github.jetonstore.spring.LoginCheck.Status;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.function.Supplier;
import org.springframework.core.annotation.Order;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.server.authorization.settings.AuthorizationServerSettings;
import org.springframework.security.web.util.OnCommittedResponseWrapper;
import org.springframework.util.function.SingletonSupplier;

/**
 * Applies revocations and suspensions to the {@link BrowserLogin}. Before Spring Security sees a
 * request, the filter checks the session's login. If there is no login, the filter reads the
 * cluster's position instead, so that later revocations apply to a login that the request creates.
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

  /**
   * The last position that the cluster has reported. It is used if the current one can't be read.
   */
  private volatile long lastPosition = LoginGuard.OLDEST_POSITION;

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
    guard(request, response, chain, LoginGuard::checkNow);
  }

  /**
   * Returns a filter that guards the session while the application's own filters run ahead of this
   * filter. The returned filter calls the cluster only if an application filter reads or saves the
   * login.
   */
  Filter forEarlierFilters() {
    OutageFilter outages = new OutageFilter();
    return (request, response, chain) ->
        outages.doFilter(
            request,
            response,
            (same, output) -> guard((HttpServletRequest) same, output, chain, guard -> {}));
  }

  private void guard(
      HttpServletRequest request,
      ServletResponse response,
      FilterChain chain,
      Consumer<LoginGuard> preparation)
      throws IOException, ServletException {
    LoginGuard guard = LoginGuard.attach(request, this::checkAsNeeded, sessions.get());
    try {
      preparation.accept(guard);
      chain.doFilter(
          new BrowserRequest(request, guard), flushBeforeCommit(request, response, guard));
    } finally {
      guard.finish(request);
    }
  }

  /**
   * Wraps a response, so that it is sent only after the cluster has stored the request's logout.
   */
  private static ServletResponse flushBeforeCommit(
      HttpServletRequest request, ServletResponse response, LoginGuard guard) {
    if (!(response instanceof HttpServletResponse http)) {
      return response;
    }
    return new OnCommittedResponseWrapper(http) {
      @Override
      protected void onResponseCommitted() {
        guard.flush(request);
      }
    };
  }

  /**
   * Checks a login, which may be null. The kind of request decides how long the check waits for the
   * cluster, and whether a failed check fails the request.
   */
  private LoginCheck checkAsNeeded(HttpServletRequest request, BrowserLogin login) {
    boolean isOwned = login != null && sessions.get().isPresent();
    if (isOwned || isAuthorizing(request) || isFor(request, settings.get().getTokenEndpoint())) {
      return check(request, login, tenant.get());
    }
    if (!SAFE_METHODS.contains(request.getMethod())) {
      return checkIfAvailable(request, login, tenant.get());
    }
    if (login == null && !mayCarryCredentials(request)) {
      return new LoginCheck(Status.ACTIVE, SingletonSupplier.of(this::readOrLastPosition));
    }

    Tenant reader = tenant.get().withTimeout(PAGE_VIEW_TIMEOUT);
    if (!isClusterDown) {
      return checkIfAvailable(request, login, reader);
    }
    if (!isProbing.compareAndSet(false, true)) {
      return new LoginCheck(Status.UNVERIFIED, lastPosition);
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

  private LoginCheck checkIfAvailable(
      HttpServletRequest request, BrowserLogin login, Tenant reader) {
    try {
      return check(request, login, reader);
    } catch (JetonException e) {
      isClusterDown = e.retriable();
      return new LoginCheck(Status.UNVERIFIED, lastPosition);
    }
  }

  /** Ends the login if it was revoked, and hides it if it is suspended. The login may be null. */
  private LoginCheck check(HttpServletRequest request, BrowserLogin login, Tenant reader) {
    if (login == null) {
      return new LoginCheck(Status.ACTIVE, track(reader.position()));
    }
    Optional<OwnedSession> owned = OwnedSession.find(request);
    if (!login.users().stream().allMatch(BrowserLogin::isSubject)) {
      long position = track(reader.position());
      return owned.isPresent() ? end(login, position) : new LoginCheck(Status.UNVERIFIED, position);
    }

    AccessClaims[] claims = login.users().stream().map(login::claims).toArray(AccessClaims[]::new);
    Answer<List<Access>> answer = reader.access().check(claims);
    List<Access> decisions = answer.orElseThrow();
    long position = track(answer.position());
    boolean isImpersonating = decisions.size() > 1;
    if (decisions.get(0) instanceof Access.Denied denial) {
      if (denial.cause() == RevocationCause.SUSPENSION) {
        owned.ifPresent(session -> session.track(login, login.recordId().orElse(null)));
        // Hide a suspended user's login, except at two kinds of endpoint. An authorization request
        // may see the login, because the cluster will refuse to store the user's code. A logout
        // must see the login, so that it can end it.
        boolean isRefusedLater = isAuthorizing(request) && !isImpersonating;
        boolean isVisible =
            isRefusedLater || isFor(request, settings.get().getOidcLogoutEndpoint());
        return new LoginCheck(isVisible ? Status.UNVERIFIED : Status.HIDDEN, position);
      }
      return end(login, position);
    }
    if (owned.isPresent() && !owned.get().verify(login, position)) {
      return end(login, position);
    }
    if (isImpersonating && !decisions.get(1).isActive()) {
      login.endImpersonation();
      // Only the impersonation has ended. LoginGuard now finds the administrator's own login in the
      // session, and checks that login next.
      return new LoginCheck(Status.ENDED, position);
    }
    if (login.authenticatedAt().isEmpty()) {
      login.complete(position, Optional.empty());
    }
    return new LoginCheck(Status.ACTIVE, position);
  }

  private static LoginCheck end(BrowserLogin login, long position) {
    login.end();
    return new LoginCheck(Status.ENDED, position);
  }

  private long track(long position) {
    lastPosition = position;
    isClusterDown = false;
    return position;
  }

  /**
   * Returns whether a request may log a user in. Other requests, such as health checks, must not
   * wait for the cluster.
   */
  private static boolean mayCarryCredentials(HttpServletRequest request) {
    return request.getQueryString() != null
        || request.getCookies() != null
        || Objects.toString(request.getHeader("Accept")).contains("text/html");
  }

  private boolean isAuthorizing(HttpServletRequest request) {
    return isFor(request, settings.get().getAuthorizationEndpoint())
        || isFor(request, settings.get().getDeviceVerificationEndpoint());
  }

  /** Returns whether the request comes directly from an OAuth client, and can't log a user in. */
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
