package io.github.jetonstore.spring;

import io.github.jetonstore.JetonClient;
import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.core.Ordered;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.core.authority.FactorGrantedAuthority;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.web.context.HttpSessionSecurityContextRepository;

/**
 * The authorization server that conformance/adapters/providers tests. The README there lists its
 * environment variables.
 */
class TableServer {
  public static void main(String[] arguments) {
    Map<String, Object> settings = new HashMap<>();
    settings.put("server.address", "127.0.0.1");
    settings.put("server.port", System.getenv("PORT"));
    settings.put("jeton.tenant", System.getenv("TENANT"));
    settings.put("jeton.secret", "a secret that all instances have");
    for (String id : List.of("web", "other")) {
      String client = "spring.security.oauth2.authorizationserver.client." + id + ".";
      settings.put(client + "registration.client-id", id);
      settings.put(client + "registration.client-secret", "secret of " + id);
      settings.put(client + "registration.client-authentication-methods", "client_secret_post");
      settings.put(
          client + "registration.authorization-grant-types", "authorization_code,refresh_token");
      settings.put(client + "registration.redirect-uris", "http://127.0.0.1:1/back");
      settings.put(client + "registration.scopes", "openid");
      settings.put(client + "token.reuse-refresh-tokens", "false");
      settings.put(client + "token.access-token-time-to-live", System.getenv("LIFETIME_S") + "s");
      settings.put(client + "token.refresh-token-time-to-live", System.getenv("LIFETIME_S") + "s");
    }

    SpringApplication application = new SpringApplication(TestServer.class, TableServer.class);
    application.setDefaultProperties(settings);
    application.run();
  }

  @Bean
  JetonClient clientOfTheProxy() {
    return JetonClient.builder(System.getenv("NODE")).onlyEndpoints(true).build();
  }

  /**
   * Creates a filter that logs in a user without a password. The request parameter {@code user}
   * contains the user's name.
   */
  @Bean
  FilterRegistrationBean<Filter> logIn() {
    Filter filter =
        (request, response, chain) -> {
          String user = request.getParameter("user");
          if (user != null) {
            var factor =
                FactorGrantedAuthority.fromAuthority(FactorGrantedAuthority.PASSWORD_AUTHORITY);
            var login = new UsernamePasswordAuthenticationToken(user, null, List.of(factor));
            ((HttpServletRequest) request)
                .getSession()
                .setAttribute(
                    HttpSessionSecurityContextRepository.SPRING_SECURITY_CONTEXT_KEY,
                    new SecurityContextImpl(login));
          }
          chain.doFilter(request, response);
        };
    FilterRegistrationBean<Filter> registration = new FilterRegistrationBean<>(filter);
    registration.setOrder(Ordered.HIGHEST_PRECEDENCE);
    return registration;
  }
}
