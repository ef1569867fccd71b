package io.github.jetonstore.session;

import jakarta.servlet.Filter;
import jakarta.servlet.http.HttpServletRequest;
import java.util.List;
import org.springframework.boot.web.servlet.FilterRegistrationBean;
import org.springframework.context.annotation.Bean;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.server.authorization.client.InMemoryRegisteredClientRepository;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClient;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;

/** Makes the starter treat the {@link Shop} as an authorization server, and guard its logins. */
class StarterLogins {
  @Bean
  RegisteredClientRepository clients() {
    return new InMemoryRegisteredClientRepository(
        RegisteredClient.withId("web")
            .clientId("web")
            .authorizationGrantType(AuthorizationGrantType.CLIENT_CREDENTIALS)
            .build());
  }

  /** Logs in the user "early" long before Spring Security runs, and ends the request. */
  @Bean
  FilterRegistrationBean<Filter> earlyLogin() {
    Filter filter =
        (request, response, chain) -> {
          String user = request.getParameter("early");
          if (user == null) {
            chain.doFilter(request, response);
            return;
          }
          var login = UsernamePasswordAuthenticationToken.authenticated(user, null, List.of());
          ((HttpServletRequest) request)
              .getSession()
              .setAttribute("SPRING_SECURITY_CONTEXT", new SecurityContextImpl(login));
        };
    FilterRegistrationBean<Filter> registration = new FilterRegistrationBean<>(filter);
    registration.setOrder(-1000);
    return registration;
  }
}
