package io.github.jetonstore.spring;

import io.github.jetonstore.RevokeWhere;
import io.github.jetonstore.Tenant;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServletRequest;
import java.time.Instant;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.event.EventListener;
import org.springframework.security.authentication.UsernamePasswordAuthenticationToken;
import org.springframework.security.authentication.event.AuthenticationSuccessEvent;
import org.springframework.security.authentication.event.InteractiveAuthenticationSuccessEvent;
import org.springframework.security.core.authority.FactorGrantedAuthority;
import org.springframework.security.core.context.SecurityContextHolder;
import org.springframework.security.core.context.SecurityContextImpl;
import org.springframework.security.oauth2.core.AuthorizationGrantType;
import org.springframework.security.oauth2.server.authorization.OAuth2Authorization;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationCode;
import org.springframework.security.oauth2.server.authorization.OAuth2AuthorizationService;
import org.springframework.security.oauth2.server.authorization.client.RegisteredClientRepository;
import org.springframework.web.servlet.function.RouterFunction;
import org.springframework.web.servlet.function.RouterFunctions;
import org.springframework.web.servlet.function.ServerResponse;

/**
 * Handlers of a {@link TestServer} that run the steps which a request parameter lists. A revocation
 * with the prefix "other:" is made outside the request.
 */
class RevokingHandlers {
  private final ApplicationContext beans;

  RevokingHandlers(ApplicationContext beans) {
    this.beans = beans;
  }

  @Bean
  RouterFunction<ServerResponse> stepsPage() {
    return RouterFunctions.route()
        .GET(
            "/pages/steps",
            request -> {
              runSteps("steps");
              return ServerResponse.ok().build();
            })
        .build();
  }

  @EventListener(AuthenticationSuccessEvent.class)
  void beforeLoginIsSaved() throws ServletException {
    runSteps("before");
  }

  @EventListener(InteractiveAuthenticationSuccessEvent.class)
  void afterLoginIsSaved() throws ServletException {
    runSteps("after");
  }

  private void runSteps(String parameter) throws ServletException {
    HttpServletRequest request = CurrentRequest.get().orElse(null);
    if (request == null || request.getParameter(parameter) == null) {
      return;
    }
    String user = request.getParameter("username");
    for (String step : request.getParameter(parameter).split(" ")) {
      switch (step) {
        case "logout" -> request.logout();
        case "login" -> request.login(user, Login.PASSWORD);
        case "new-id" -> request.changeSessionId();
        case "invalidate" -> request.getSession().invalidate();
        case "save" -> saveLogin(request, user);
        case "save-again" ->
            request
                .getSession()
                .setAttribute("SPRING_SECURITY_CONTEXT", SecurityContextHolder.getContext());
        case "code" -> saveCode(user);
        default -> revoke(step, user);
      }
    }
  }

  private static void saveLogin(HttpServletRequest request, String user) {
    var earlierFactor =
        FactorGrantedAuthority.withFactor("PASSWORD").issuedAt(Instant.now().minusSeconds(600));
    var login =
        UsernamePasswordAuthenticationToken.authenticated(
            user, null, List.of(earlierFactor.build()));
    request.getSession().setAttribute("SPRING_SECURITY_CONTEXT", new SecurityContextImpl(login));
  }

  private void saveCode(String user) {
    var client = beans.getBean(RegisteredClientRepository.class).findByClientId("web");
    Instant now = Instant.now();
    var code = new OAuth2AuthorizationCode(UUID.randomUUID().toString(), now, now.plusSeconds(300));
    OAuth2Authorization authorization =
        OAuth2Authorization.withRegisteredClient(client)
            .principalName(user)
            .authorizationGrantType(AuthorizationGrantType.AUTHORIZATION_CODE)
            .token(code)
            .build();
    beans.getBean(OAuth2AuthorizationService.class).save(authorization);
  }

  private static Instant requestedTime() {
    return Instant.parse(CurrentRequest.get().orElseThrow().getParameter("time"));
  }

  private void revoke(String step, String user) {
    if (step.startsWith("other:")) {
      Runnable revocation = () -> revoke(step.substring("other:".length()), user);
      CompletableFuture.runAsync(revocation, task -> new Thread(task).start()).join();
      return;
    }
    var revocations = beans.getBean(Tenant.class).strict().revocations();
    RevokeWhere ofUser = new RevokeWhere().subject(user);
    var answer =
        switch (step) {
          case "reauthenticate" -> revocations.requireReauthentication(user, "");
          case "user" -> revocations.revoke(ofUser);
          case "address" -> revocations.revoke(ofUser.ip("127.0.0.0/8"));
          case "network" -> revocations.revoke(ofUser.ip("2001:db8::/32"));
          case "client" -> revocations.revoke(ofUser.client("web"));
          case "older" -> revocations.revoke(ofUser.createdBefore(Instant.now().minusSeconds(40)));
          case "earlier" -> revocations.revoke(ofUser.createdBefore(requestedTime()));
          case "device" -> revocations.revoke(ofUser.device("old"));
          case "stranger" -> revocations.revoke(new RevokeWhere().subject("stranger"));
          default -> throw new IllegalArgumentException(step);
        };
    answer.orElseThrow();
  }
}
