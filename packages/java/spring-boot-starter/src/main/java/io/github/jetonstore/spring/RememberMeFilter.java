package io.github.jetonstore.spring;

import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.Cookie;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.io.IOException;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Supplier;
import org.springframework.beans.DirectFieldAccessor;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.core.annotation.Order;
import org.springframework.security.oauth2.server.authorization.settings.AuthorizationServerSettings;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.authentication.rememberme.AbstractRememberMeServices;
import org.springframework.security.web.authentication.rememberme.RememberMeAuthenticationFilter;

/**
 * Installs a {@link RevocableRememberMe} in each filter chain that uses remember-me, and reports to
 * it the cookies that the application sets.
 */
@Order(-101) // Between BrowserLoginFilter and Spring Security's filters.
final class RememberMeFilter implements Filter, SmartInitializingSingleton {
  private final ObjectProvider<SecurityFilterChain> chains;
  private final Supplier<RememberedLogins> logins;
  private final Supplier<AuthorizationServerSettings> settings;
  private final List<RevocableRememberMe> installed = new CopyOnWriteArrayList<>();

  RememberMeFilter(
      ObjectProvider<SecurityFilterChain> chains,
      Supplier<RememberedLogins> logins,
      Supplier<AuthorizationServerSettings> settings) {
    this.chains = chains;
    this.logins = logins;
    this.settings = settings;
  }

  @Override
  public void afterSingletonsInstantiated() {
    for (SecurityFilterChain chain : chains) {
      for (Filter filter : chain.getFilters()) {
        if (filter instanceof RememberMeAuthenticationFilter rememberMe
            && rememberMe.getRememberMeServices() instanceof AbstractRememberMeServices services) {
          RevocableRememberMe revocable = new RevocableRememberMe(services, logins.get());
          // The field has no setter. If Spring renames it, the application fails at startup.
          new DirectFieldAccessor(filter).setPropertyValue("rememberMeServices", revocable);
          installed.add(revocable);
        }
      }
    }
  }

  @Override
  public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
      throws IOException, ServletException {
    if (installed.isEmpty()) {
      chain.doFilter(request, response);
    } else {
      for (RevocableRememberMe services : installed) {
        OwnedSession.find(request)
            .ifPresent(
                session ->
                    session.beforeLogin(
                        user -> services.onLogin((HttpServletRequest) request, user)));
      }
      chain.doFilter(
          request,
          new CookieResponse((HttpServletRequest) request, (HttpServletResponse) response));
    }
  }

  private final class CookieResponse extends HttpServletResponseWrapper {
    private final HttpServletRequest request;

    CookieResponse(HttpServletRequest request, HttpServletResponse response) {
      super(response);
      this.request = request;
    }

    @Override
    public void addCookie(Cookie cookie) {
      boolean isAccepted =
          installed.stream()
              .filter(services -> services.cookieName().equals(cookie.getName()))
              .findFirst()
              .map(services -> services.onSetCookie(request, cookie))
              .orElse(true);
      if (isAccepted) {
        super.addCookie(cookie);
      }
    }

    @Override
    public void sendRedirect(String location) throws IOException {
      // Delete the remember-me cookie after an OpenID Connect logout. Spring leaves the cookie in
      // place, and it would log the user in again.
      if (request.getRequestURI().endsWith(settings.get().getOidcLogoutEndpoint())
          && BrowserLogin.find(request).isEmpty()) {
        installed.forEach(services -> services.loginFail(request, this));
      }
      super.sendRedirect(location);
    }
  }
}
