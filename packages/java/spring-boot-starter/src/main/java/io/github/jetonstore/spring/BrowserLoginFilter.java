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
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.function.Supplier;
import org.springframework.context.ApplicationListener;
import org.springframework.core.annotation.Order;
import org.springframework.security.authentication.event.InteractiveAuthenticationSuccessEvent;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.server.authorization.settings.AuthorizationServerSettings;

/**
 * Makes revocations reach the {@link BrowserLogin}, which could otherwise get new codes after a
 * logout. The filter reads the cluster's position before a request can check credentials, and
 * records it with the login. Before the login authorizes an OAuth client, the filter ends it if its
 * user was revoked after that position.
 */
@Order(-101) // Between OutageFilter and Spring Security's filters.
final class BrowserLoginFilter
    implements Filter, ApplicationListener<InteractiveAuthenticationSuccessEvent> {
  private static final String START_ATTRIBUTE = RequestStart.class.getName();
  private static final Set<String> SAFE_METHODS = Set.of("GET", "HEAD", "OPTIONS");
  private static final Set<String> GRANTS_WITHOUT_LOGIN =
      Set.of(
          AuthorizationGrantType.AUTHORIZATION_CODE.getValue(),
          AuthorizationGrantType.REFRESH_TOKEN.getValue(),
          AuthorizationGrantType.CLIENT_CREDENTIALS.getValue(),
          AuthorizationGrantType.DEVICE_CODE.getValue());

  /** Stands in for a position that couldn't be read. Every revocation is later. */
  private static final long OLDEST_POSITION = 1;

  /**
   * The state before Spring has handled a request.
   *
   * @param position revocations after this position apply to the logins that the request creates
   * @param user the user who was logged in, or null
   */
  private record RequestStart(long position, String user) {}

  private final Supplier<Tenant> tenant;
  private final Supplier<AuthorizationServerSettings> settings;

  BrowserLoginFilter(Supplier<Tenant> tenant, Supplier<AuthorizationServerSettings> settings) {
    this.tenant = tenant;
    this.settings = settings;
  }

  /** Returns the position after which revocations apply to what a request authorizes for a user. */
  static Optional<Long> authenticatedAt(HttpServletRequest request, String user) {
    if (request.getAttribute(START_ATTRIBUTE) instanceof RequestStart start) {
      return Optional.of(start.position());
    }
    return BrowserLogin.find(request)
        .filter(login -> login.user().equals(user))
        .flatMap(BrowserLogin::authenticatedAt);
  }

  @Override
  public void doFilter(ServletRequest servletRequest, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    HttpServletRequest request = (HttpServletRequest) servletRequest;
    boolean isAuthorizing = isAuthorizing(request);
    if (!isAuthorizing && !mayCheckCredentials(request)) {
      chain.doFilter(request, response);
      return;
    }

    long position = OLDEST_POSITION;
    try {
      position =
          BrowserLogin.find(request).map(this::endIfRevoked).orElseGet(tenant.get()::position);
    } catch (JetonException e) {
      // The application's own pages keep working during an outage.
      if (isAuthorizing || isFor(request, settings.get().getTokenEndpoint())) {
        throw e;
      }
    }
    String user = BrowserLogin.find(request).map(BrowserLogin::user).orElse(null);
    request.setAttribute(START_ATTRIBUTE, new RequestStart(position, user));
    chain.doFilter(request, response);
    // A controller that logs a user in publishes no event.
    recordLogin(request);
  }

  /** Records a login before its response lets the browser continue. */
  @Override
  public void onApplicationEvent(InteractiveAuthenticationSuccessEvent event) {
    CurrentRequest.get().ifPresent(this::recordLogin);
  }

  private void recordLogin(HttpServletRequest request) {
    BrowserLogin login = BrowserLogin.find(request).orElse(null);
    if (login == null) {
      return;
    }
    if (!(request.getAttribute(START_ATTRIBUTE) instanceof RequestStart start)) {
      // The login came with a GET, such as the callback of another identity provider. Don't leave
      // it
      // without a position if the read fails.
      login.setAuthenticatedAt(OLDEST_POSITION);
      login.setAuthenticatedAt(tenant.get().position());
    } else if (!login.user().equals(start.user()) || login.authenticatedAt().isEmpty()) {
      login.setAuthenticatedAt(start.position());
    }
  }

  /** Ends a login if it was revoked, and returns the position up to which that was checked. */
  private long endIfRevoked(BrowserLogin login) {
    Optional<Long> authenticatedAt = login.authenticatedAt();
    if (authenticatedAt.isEmpty()) {
      return tenant.get().position();
    }

    AccessClaims claims = AccessClaims.of(login.user(), "").withPosition(authenticatedAt.get());
    Answer<Access> answer = tenant.get().access().check(claims);
    if (answer.orElseThrow() instanceof Access.Denied denial) {
      if (denial.cause() == RevocationCause.SUSPENSION) {
        // The login returns after the suspension. Until then, the cluster refuses its codes.
        return authenticatedAt.get();
      }
      login.end();
    }
    return answer.position();
  }

  private boolean isAuthorizing(HttpServletRequest request) {
    return isFor(request, settings.get().getAuthorizationEndpoint())
        || isFor(request, settings.get().getDeviceVerificationEndpoint());
  }

  private boolean mayCheckCredentials(HttpServletRequest request) {
    if (SAFE_METHODS.contains(request.getMethod())) {
      return false;
    }
    AuthorizationServerSettings endpoints = settings.get();
    if (isFor(request, endpoints.getTokenEndpoint())) {
      return !GRANTS_WITHOUT_LOGIN.contains(Objects.toString(request.getParameter("grant_type")));
    }
    return !isFor(request, endpoints.getTokenIntrospectionEndpoint())
        && !isFor(request, endpoints.getTokenRevocationEndpoint())
        && !isFor(request, endpoints.getDeviceAuthorizationEndpoint())
        && !isFor(request, endpoints.getPushedAuthorizationRequestEndpoint());
  }

  private static boolean isFor(HttpServletRequest request, String endpoint) {
    return request.getRequestURI().endsWith(endpoint);
  }
}
