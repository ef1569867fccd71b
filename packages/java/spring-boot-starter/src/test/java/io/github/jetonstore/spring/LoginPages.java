package io.github.jetonstore.spring;

import io.github.jetonstore.Tenant;
import jakarta.servlet.Filter;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.security.Principal;
import java.time.Instant;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Stream;
import org.springframework.beans.factory.ObjectProvider;
import org.springframework.boot.web.error.ErrorPage;
import org.springframework.boot.web.error.ErrorPageRegistrar;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.core.annotation.Order;
import org.springframework.http.HttpStatus;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.config.annotation.web.builders.HttpSecurity;
import org.springframework.security.core.authority.FactorGrantedAuthority;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.web.SecurityFilterChain;
import org.springframework.security.web.authentication.rememberme.InMemoryTokenRepositoryImpl;
import org.springframework.web.servlet.ModelAndView;
import org.springframework.web.servlet.function.RouterFunction;
import org.springframework.web.servlet.function.RouterFunctions;
import org.springframework.web.servlet.function.ServerRequest;
import org.springframework.web.servlet.function.ServerResponse;

/** A {@link TestServer}'s own pages. Those below /persistent use remember-me with a repository. */
class LoginPages {
  @Bean
  @Order(0)
  SecurityFilterChain persistentRememberMe(HttpSecurity http) {
    return http.securityMatcher("/persistent/**")
        .formLogin(form -> form.loginProcessingUrl("/persistent/login"))
        .logout(logout -> logout.logoutUrl("/persistent/logout"))
        .rememberMe(
            remember ->
                remember
                    .rememberMeCookieName("series")
                    .tokenRepository(new InMemoryTokenRepositoryImpl()))
        .csrf(csrf -> csrf.disable())
        .build();
  }

  @Bean
  RouterFunction<ServerResponse> pages(ObjectProvider<Tenant> tenant) {
    return RouterFunctions.route()
        .GET("/pages/session", request -> ServerResponse.ok().body(request.session().getId()))
        .GET("/pages/error", request -> ServerResponse.ok().build(LoginPages::sendError))
        .GET("/pages/me", LoginPages::showUser)
        .GET("/persistent/pages/me", LoginPages::showUser)
        .GET("/pages/callback", request -> logIn(request, tenant.getObject()))
        .GET("/pages/logout", LoginPages::logOut)
        .GET("/pages/downgrade", LoginPages::removePosition)
        .build();
  }

  /**
   * Creates a filter that runs before the starter's filters, and logs in the user whom the request
   * parameter "early" names. The parameter "factor" gives the authentication time: "none", "now" or
   * a timestamp. If the parameter "only" is present, the request ends in this filter.
   */
  @Bean
  FilterRegistrationBean<Filter> earlyLogin() {
    Filter filter =
        (request, response, chain) -> {
          String user = request.getParameter("early");
          if (user != null) {
            var factors =
                Stream.of(request.getParameter("factor"))
                    .filter(time -> !time.equals("none"))
                    .map(time -> time.equals("now") ? Instant.now() : Instant.parse(time))
                    .map(
                        time ->
                            FactorGrantedAuthority.withFactor("PASSWORD").issuedAt(time).build())
                    .toList();
            var login = UsernamePasswordAuthenticationToken.authenticated(user, null, factors);
            ((HttpServletRequest) request)
                .getSession()
                .setAttribute("SPRING_SECURITY_CONTEXT", new SecurityContextImpl(login));
          }
          if (request.getParameter("only") == null) {
            chain.doFilter(request, response);
          }
        };
    FilterRegistrationBean<Filter> registration = new FilterRegistrationBean<>(filter);
    registration.setOrder(Ordered.HIGHEST_PRECEDENCE);
    return registration;
  }

  @Bean
  ErrorPageRegistrar errorPageWithUser() {
    return pages -> pages.addErrorPages(new ErrorPage(HttpStatus.GONE, "/pages/me"));
  }

  private static ModelAndView sendError(HttpServletRequest request, HttpServletResponse response)
      throws IOException {
    response.sendError(HttpStatus.GONE.value());
    return null;
  }

  private static ServerResponse showUser(ServerRequest request) {
    return ServerResponse.ok().body(request.principal().map(Principal::getName).orElse("nobody"));
  }

  /**
   * Logs a user in with a GET request. If the parameter "overtaken" is present, another thread logs
   * her out everywhere just before the login is saved.
   */
  private static ServerResponse logIn(ServerRequest request, Tenant tenant) {
    String user = request.param("user").orElseThrow();
    if (request.param("overtaken").isPresent()) {
      CompletableFuture.runAsync(() -> tenant.logOut(user), task -> new Thread(task).start())
          .join();
    }
    var login = UsernamePasswordAuthenticationToken.authenticated(user, null, List.of());
    request.session().setAttribute("SPRING_SECURITY_CONTEXT", new SecurityContextImpl(login));
    return ServerResponse.ok().build();
  }

  private static ServerResponse logOut(ServerRequest request) throws ServletException {
    request.servletRequest().logout();
    return ServerResponse.ok().body("logged out");
  }

  /** Makes the session look as release 0.3.0 has stored it. */
  private static ServerResponse removePosition(ServerRequest request) {
    request.session().removeAttribute("jeton.authenticated-at");
    request.session().removeAttribute("jeton.login-record");
    return ServerResponse.ok().build();
  }
}
